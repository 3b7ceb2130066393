"""The leader recipe of docs/patterns.md, in each language."""

import re
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from conftest import NODE

from kit.paths import ROOT, TARGET
from kit.server import Server
from kit.waiting import until

SECTION = (ROOT / "docs/patterns.md").read_text().partition("\n## A leader\n")[2]
RECIPES = dict(re.findall(r"```(\w+)\n(.*?)```", SECTION, re.DOTALL))
# In seconds. It is longer than any library's default wait, and than its default time for retries.
OUTAGE = 12

Command = list[str | Path]


def program(language: str, name: str, folder: Path) -> Path:
    """Writes the recipe into the program that surrounds it."""
    frame = (Path(__file__).with_name("leaders") / f"{name}.in").read_text()
    file = folder / name
    file.write_text(frame.replace("RECIPE\n", RECIPES[language]))

    return file


def python(folder: Path) -> Command:
    return [sys.executable, program("python", "leader.py", folder)]


def node(folder: Path) -> Command:
    (folder / "node_modules").symlink_to(NODE / "node_modules")
    (folder.parent / "node_modules").symlink_to(NODE.parent / "node_modules")

    return ["node", program("js", "leader.mjs", folder)]


def node_with_signal(folder: Path) -> Command:
    """Its steps sleep with the lock's signal, so a loss makes them throw."""
    command = node(folder)

    file = folder / "leader.mjs"
    assert "doOneStep()" in file.read_text()
    file.write_text(file.read_text().replace("doOneStep()", "doOneStep(lock.signal)"))

    return command


def java(folder: Path) -> Command:
    classpath = subprocess.check_output([ROOT / "clients/java/build.sh"], text=True).strip()

    return ["java", "-XX:TieredStopAtLevel=1", "-cp", classpath, program("java", "Leader.java", folder)]


def go(folder: Path) -> Command:
    # With the flags of the library's own tests, Go compiles no dependency again.
    build = '. ./versions.sh && with_newest go build -race -o "$0" "$1"'
    source = program("go", "leader.go", folder)
    subprocess.run(["bash", "-c", build, folder / "leader", source], cwd=ROOT / "clients/go/redislock", check=True)

    return [folder / "leader"]


def rust(_: Path) -> Command:
    example = (ROOT / "clients/rust/examples/leader.rs").read_text()
    assert textwrap.indent(RECIPES["rust"], "    ") in example

    return [TARGET / "debug/examples/leader"]


def php(folder: Path) -> Command:
    autoload = ROOT / "clients/php/tests/autoload.php"

    return ["php", "-d", f"auto_prepend_file={autoload}", program("php", "leader.php", folder)]


BUILDERS: dict[str, Callable[[Path], Command]] = {
    "python": python,
    "js": node,
    "java": java,
    "go": go,
    "rust": rust,
    "php": php,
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


def run(build: Callable[[Path], Command], folder: Path) -> None:
    folder.mkdir(parents=True)
    command = build(folder)

    with Server() as server:
        server.stop()

        with closing(Candidate(command, server.url, folder / "log")) as candidate:
            take_turns_with_a_rival(candidate, server)


def test_a_leader_outlasts_an_outage_and_queues_again_after_a_loss(tmp_path: Path, subtests: pytest.Subtests) -> None:
    assert RECIPES.keys() == BUILDERS.keys()
    builders = BUILDERS | {"js with signal": node_with_signal}

    # Each run mostly waits, so all run concurrently.
    with ThreadPoolExecutor(len(builders)) as pool:
        runs = {name: pool.submit(run, build, tmp_path / name / "program") for name, build in builders.items()}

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
        command = [sys.executable, "-c", textwrap.dedent(frame) + RECIPES["python"]]
        leader = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert leader.returncode == 1
    assert f"{error}: the step has failed" in leader.stderr
    assert "'lock:leader' is lost" in leader.stderr


def test_a_php_candidate_that_cannot_connect_says_so_and_a_standby_is_quiet(tmp_path: Path) -> None:
    command = php(tmp_path)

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
