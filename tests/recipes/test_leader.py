"""The leader recipe of docs/patterns.md, and its examples in the other languages."""

import re
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest
from building import EXAMPLES, Command, build

from kit.paths import ROOT, TARGET
from kit.server import Server
from kit.waiting import until

SECTION = (ROOT / "docs/patterns.md").read_text().partition("\n## A leader\n")[2]
[RECIPE] = re.findall(r"```python\n(.*?)```", SECTION, re.DOTALL)
LEADERS = EXAMPLES / "leader"
# In seconds. It is longer than any library's default wait, and than its default time for retries.
OUTAGE = 12


def python(folder: Path) -> Command:
    """Writes the recipe into the program that surrounds it."""
    frame = (Path(__file__).with_name("leaders") / "leader.py.in").read_text()
    source = folder / "leader.py"
    source.write_text(frame.replace("RECIPE\n", RECIPE))

    return build(source, folder)


def node_without_signal(folder: Path) -> Command:
    """Its steps don't get the lock's signal, so a loss does not make them throw."""
    example = (LEADERS / "leader.mjs").read_text()
    assert "doOneStep(lock.signal)" in example

    source = folder / "leader.mjs"
    source.write_text(example.replace("doOneStep(lock.signal)", "doOneStep()"))

    return build(source, folder)


BUILDERS: dict[str, Callable[[Path], Command]] = {
    "python": python,
    "js": partial(build, LEADERS / "leader.mjs"),
    "js without signal": node_without_signal,
    "java": partial(build, LEADERS / "Leader.java"),
    "go": partial(build, LEADERS / "leader.go"),
    "rust": lambda _: [TARGET / "debug/examples/leader"],
    "php": partial(build, LEADERS / "leader.php"),
}


class Candidate:
    """A program that takes a server's URL. It prints `waiting to lead` first, and `leading` for each step."""

    def __init__(self, command: Command, url: str, log: Path) -> None:
        self._log = log

        with log.open("w") as file:
            self.process = subprocess.Popen([*command, url], stdout=file, stderr=file)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def printed(self) -> str:
        text = self._log.read_text()
        assert self.process.poll() is None, f"the candidate has ended:\n{text}"

        return text

    def steps(self) -> int:
        return self.printed().splitlines().count("leading")


def take_turns_with_a_rival(candidate: Candidate, server: Server) -> None:
    def is_queued() -> bool:
        candidate.printed()
        return len(server.call("LOCK.WAITERS", "lock:leader")) == 1

    until(lambda: "waiting to lead" in candidate.printed(), "it starts", 120)
    time.sleep(OUTAGE)
    assert candidate.steps() == 0

    server.start()
    until(candidate.steps, "it leads after the outage")

    take_the_lock = "redis.call('LOCK.BREAK', KEYS[1]); return redis.call('LOCK.ACQUIRE', KEYS[1], 'rival', 600000)"
    assert server.call("EVAL", take_the_lock, 1, "lock:leader") is not None
    until(is_queued, "it notices the loss, and queues again")

    steps = candidate.steps()
    time.sleep(1)
    assert candidate.steps() == steps

    assert server.call("LOCK.RELEASE", "lock:leader", "rival") == 0
    until(lambda: candidate.steps() > steps, "it leads again")


def run(builder: Callable[[Path], Command], folder: Path) -> None:
    folder.mkdir()
    command = builder(folder)

    with Server() as server:
        server.stop()

        with closing(Candidate(command, server.url, folder / "log")) as candidate:
            take_turns_with_a_rival(candidate, server)


def test_a_leader_outlasts_an_outage_and_queues_again_after_a_loss(tmp_path: Path, subtests: pytest.Subtests) -> None:
    # Each run mostly waits, so all run concurrently.
    with ThreadPoolExecutor(len(BUILDERS)) as pool:
        runs = {name: pool.submit(run, builder, tmp_path / name) for name, builder in BUILDERS.items()}

    for language, result in runs.items():
        with subtests.test(language):
            result.result()


@pytest.mark.parametrize("error", ["ValueError", "LockError"])
def test_a_python_leader_ends_with_the_error_of_its_step_although_its_lock_is_lost(error: str) -> None:
    with Server() as server:
        frame = f"""
            import redislock
            from redis.exceptions import LockError

            client = redislock.Redis.from_url("{server.url}")

            def do_one_step():
                if client.incr("steps") > 1:
                    raise SystemExit("the first error was swallowed")

                client.delete("lock:leader")
                raise {error}("the step has failed")
        """
        command = [sys.executable, "-c", textwrap.dedent(frame) + RECIPE]
        leader = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert leader.returncode == 1
    assert f"{error}: the step has failed" in leader.stderr
    assert "'lock:leader' is lost" in leader.stderr


def test_a_php_candidate_that_cannot_connect_says_so_and_a_standby_is_quiet(tmp_path: Path) -> None:
    command = BUILDERS["php"](tmp_path)

    with Server(config="requirepass right") as server, Server() as stopped, ExitStack() as stack:
        stopped.stop()

        def start(name: str, url: str) -> Candidate:
            candidate = stack.enter_context(closing(Candidate(command, url, tmp_path / name)))
            until(candidate.printed, f"the {name} starts")
            return candidate

        leader = start("leader", f"redis://:right@{server.address}")
        until(leader.steps, "it leads")

        standby = start("standby", f"redis://:right@{server.address}")
        wrong_port = start("wrong port", stopped.url)
        wrong_password = start("wrong password", f"redis://:wrong@{server.address}")

        until(lambda: "refused" in wrong_port.printed(), "the wrong port is reported")
        until(lambda: wrong_password.printed() != "waiting to lead\n", "the wrong password is reported")
        assert wrong_password.steps() == 0

        # Its first wait began before theirs, so it has ended, too.
        assert standby.printed() == "waiting to lead\n"
