"""Runs each scene of scenes.py on the first server of REDISLOCK_SERVERS. It needs root."""

import subprocess
import sys
import tempfile

import play
import pytest
from scenes import SCENES

# All processes, mounts and packet filters of a scene end with its first process.
ISOLATED = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
# That is a shell, which collects orphans: a container does not end while it has a zombie.
FIRST_PROCESS = ["sh", "-c", '"$@"; exit', "sh"]


@pytest.mark.parametrize("name", SCENES)
def test_scene(name: str) -> None:
    play.LOGS.mkdir(parents=True, exist_ok=True)
    events = play.LOGS / f"{name}.events"

    with tempfile.TemporaryDirectory(prefix="redislock-") as folder, events.open("w") as output:
        command = [*ISOLATED, *FIRST_PROCESS, sys.executable, play.__file__, name, folder]
        status = subprocess.run(command, stdout=output, stderr=output).returncode

    if status != 0:
        pytest.fail(f"{events.read_text()}The pods' logs are in {events.with_suffix('.pods')}", pytrace=False)

    for line in events.read_text().splitlines():
        if "judged: " in line:
            print(line)
