"""Runs scenes side by side on the first server of REDISLOCK_SERVERS, each in namespaces of its own. It needs root."""

import argparse
import logging
import os
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NoReturn

from installation import Installation
from scenes import SCENES
from standin.system import run

from kit.paths import TARGET

LOGS = TARGET / "scenes"
# All processes, mounts and packet filters of a scene end with its first process.
ISOLATED = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
# That is a shell, which collects orphans: a container does not end while it has a zombie.
FIRST_PROCESS = ["sh", "-c", '"$@"; exit', "sh"]
LONGEST_SCENE = 900


def play(name: str, folder: Path, is_released: bool) -> NoReturn:
    """Plays a scene in this process. An error in any thread ends it."""
    assert os.getpid() == 2, "a scene needs namespaces of its own"
    os.setsid()

    def end(error: BaseException | None) -> NoReturn:
        logs = [f"--- {log.name}\n{log.read_text(errors='replace')}" for log in sorted(folder.glob("*.log"))]
        (LOGS / f"{name}.pods").write_text("".join(logs))

        if error:
            traceback.print_exception(error)
        os._exit(1 if error else 0)

    threading.excepthook = lambda failure: end(failure.exc_value)
    threading.Timer(LONGEST_SCENE, end, [TimeoutError("the scene does not end")]).start()
    logging.basicConfig(format="%(asctime)s %(message)s", datefmt="%H:%M:%S")
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "none", folder)

    try:
        site = Installation(folder)
        if is_released:
            site.use_released_files()
        else:
            site.use_current_files()
        SCENES[name](site)
    except BaseException as error:
        end(error)

    end(None)


def passes(name: str, is_released: bool) -> bool:
    began = time.monotonic()
    events = LOGS / f"{name}.events"
    options = ["--released"] if is_released else []

    with tempfile.TemporaryDirectory(prefix="redislock-") as folder, events.open("w") as output:
        command = [*ISOLATED, *FIRST_PROCESS, sys.executable, __file__, name, "--inside", folder, *options]
        status = subprocess.run(command, stdout=output, stderr=output).returncode

    if status:
        print(f"{events.read_text()}FAILED {name}: the pods' logs are in {events.with_suffix('.pods')}", flush=True)
        return False

    verdicts = [line.partition("judged: ")[2] for line in events.read_text().splitlines() if "judged: " in line]
    print(f"ok {name} ({time.monotonic() - began:.0f} s) {'; '.join(verdicts)}", flush=True)
    return True


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", default=[""], help="run only the scenes that have one in their name")
    parser.add_argument("--jobs", type=int, default=4, help="how many scenes run at once")
    parser.add_argument(
        "--released", action="store_true", help="run the files of 0.4.0, whose faults the judge must find"
    )
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()

    if options.inside:
        play(options.words[0], options.inside, options.released)

    for word in options.words:
        if not any(word in name for name in SCENES):
            parser.error(f"no scene has '{word}' in its name")

    LOGS.mkdir(parents=True, exist_ok=True)
    names = [name for name in SCENES if any(word in name for word in options.words)]

    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda name: passes(name, options.released), names))

    return all(results)


if __name__ == "__main__":
    sys.exit(not main())
