"""The recipes of docs/patterns.md for SIGTERM, and for passing a lock to a worker, in each language.

Each program of the folder `workers` takes a server's URL and a mode. The modes `request` and `worker` run the two cells
of the page's table. In Python, the mode `handled` runs the page's recipe for SIGTERM, and `cleanup` runs it with work
that takes long to clean up. The other modes do what the manual warns of.

The other languages have their recipes for SIGTERM in docs/examples/sigterm. Rust has all of it in one example.
"""

import functools
import re
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from building import EXAMPLES, Command, build

from kit.paths import ROOT, TARGET, TOOL
from kit.server import Server
from kit.waiting import until


def section(page: str, heading: str) -> str:
    """The text between this heading and the next one."""
    text = (ROOT / page).read_text().split(f"# {heading}\n")[1]

    return text.partition("\n##")[0]


STOPPING = section("docs/patterns.md", "Is my lock released on SIGTERM?")
RECIPES = dict(re.findall(r"^\*\*([\w. ]+?)\.?\*\*[^\n]*(?:\n[^\n]+)*\n\n```\w+\n(?s:(.*?))```", STOPPING, re.M))

PASSING = section("docs/patterns.md", "Passing a lock to a worker")
CALLS = {row[0]: row[1:] for row in re.findall(r"^\| (\S+) \| `(.*?)`.* \| `(.*?)` \|$", PASSING, re.M)}

KEY = "lock:report"
# In seconds. Only a program that hangs needs that long.
TIMEOUT = 120
# In seconds. A program can't show that it has ignored a signal, so a test gives it this long to react.
REACTION_TIME = 0.3

# The other recipes exit with 0. The asyncio program does not catch its CancelledError.
EXIT_STATUSES = {"Python": 143, "Python with asyncio": 1, "Java": 143}

FRAMES = {
    "Python": "worker.py",
    "Python with asyncio": "async_worker.py",
    "Node.js": "worker.mjs",
    "Java": "Worker.java",
    "Go": "worker.go",
    "PHP": "worker.php",
}
SIGTERM_EXAMPLES = {"Node.js": "sigterm.mjs", "Java": "Sigterm.java", "Go": "sigterm.go", "PHP": "sigterm.php"}
LIBRARIES = [*FRAMES, "Rust"]

Programs = Callable[[str], Command]
Recipes = Callable[[str, Server], Command]


def write_program(library: str, folder: Path) -> Path:
    """Writes the page's code into the program that surrounds it."""
    name = FRAMES[library]
    frame = (Path(__file__).with_name("workers") / f"{name}.in").read_text()
    code = re.sub(r"([ \t]*)RECIPE\n", lambda line: textwrap.indent(RECIPES[library], line[1]), frame)

    if library in CALLS:
        request, worker = CALLS[library]
        code = code.replace("REQUEST", request).replace("WORKER", worker)

    file = folder / name
    file.write_text(code)

    return file


def rust() -> Command:
    example = (ROOT / "clients/rust/examples/worker.rs").read_text()
    assert all(f"let {call};" in example for call in CALLS["Rust"])

    return [TARGET / "debug/examples/worker"]


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    """Builds a library's program once, when the first test needs it."""

    @functools.cache
    def program(library: str) -> Command:
        if library == "Rust":
            return rust()

        folder = tmp_path_factory.mktemp("worker")
        return build(write_program(library, folder), folder)

    return program


@pytest.fixture(scope="module")
def recipes(programs: Programs, tmp_path_factory: pytest.TempPathFactory) -> Recipes:
    """Gives the command that runs a library's recipe for SIGTERM on a server."""

    @functools.cache
    def example(name: str) -> Command:
        return build(EXAMPLES / "sigterm" / name, tmp_path_factory.mktemp("example"))

    def recipe(library: str, server: Server) -> Command:
        if library in SIGTERM_EXAMPLES:
            return [*example(SIGTERM_EXAMPLES[library]), server.url]

        return [*programs(library), server.url, "handled"]

    return recipe


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        yield server


@contextmanager
def running(*command: str | Path) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Yields a process and the first line that it prints. That is empty if it has ended without one."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            yield process, process.stdout.readline().strip()
        finally:
            process.kill()


def finish(process: subprocess.Popen[str]) -> int:
    """Closes the input of a process, and returns its exit status."""
    process.communicate(timeout=TIMEOUT)

    return process.returncode


def is_held(server: Server) -> bool:
    return server.call("LOCK.INFO", KEY) is not None


def terminate_holder(server: Server, *command: str | Path) -> int:
    """Sends SIGTERM to a program while it works under the lock, and returns its exit status."""
    with running(*command) as (process, line):
        assert line == "working"
        assert is_held(server)

        process.terminate()
        status = finish(process)

    # A lease that has merely expired must not pass for a release.
    assert is_held(server) or server.info()["lock_releases"] == "1"

    return status


def test_each_library_has_its_recipes() -> None:
    assert RECIPES.keys() == {"Python", "Python with asyncio"}
    assert CALLS.keys() == set(LIBRARIES) - RECIPES.keys()


@pytest.mark.parametrize("library", LIBRARIES)
def test_sigterm_without_a_handler_leaves_the_lock_held(library: str, programs: Programs, server: Server) -> None:
    status = terminate_holder(server, *programs(library), server.url, "unhandled")

    # The JVM catches the signal, to run its shutdown hooks.
    assert status == (143 if library == "Java" else -signal.SIGTERM)
    assert is_held(server)


@pytest.mark.parametrize("library", LIBRARIES)
def test_sigterm_with_the_recipe_releases_the_lock(library: str, recipes: Recipes, server: Server) -> None:
    status = terminate_holder(server, *recipes(library, server))

    assert status == EXIT_STATUSES.get(library, 0)
    assert not is_held(server)


def test_the_node_recipe_also_releases_the_lock_at_sigint(recipes: Recipes, server: Server) -> None:
    with running(*recipes("Node.js", server)) as (process, line):
        assert line == "working"

        process.send_signal(signal.SIGINT)
        assert finish(process) == 0

    assert server.info()["lock_releases"] == "1"


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_second_sigterm_does_not_abort_the_release(library: str, recipes: Recipes, server: Server) -> None:
    with running(*recipes(library, server)) as (process, line):
        assert line == "working"

        # The server discards a paused command if its client disconnects.
        server.call("CLIENT", "PAUSE", TIMEOUT * 1000, "WRITE")
        process.terminate()
        until(lambda: server.info()["blocked_clients"] != "0")

        process.terminate()
        time.sleep(REACTION_TIME)
        server.call("CLIENT", "UNPAUSE")

        assert finish(process) == EXIT_STATUSES.get(library, 0)

    assert server.info()["lock_releases"] == "1"


@pytest.mark.parametrize("library", ["Python", "Python with asyncio"])
def test_a_second_sigterm_does_not_abort_the_cleanup(library: str, programs: Programs, server: Server) -> None:
    with running(*programs(library), server.url, "cleanup") as (process, line):
        assert line == "working"
        assert process.stdout

        process.terminate()
        assert process.stdout.readline() == "cleaning\n"

        process.terminate()
        time.sleep(REACTION_TIME)
        assert is_held(server)

        # The cleanup lasts until its input ends.
        output, _ = process.communicate(timeout=TIMEOUT)

    assert output == "clean\n"
    assert server.info()["lock_releases"] == "1"


@pytest.mark.parametrize("library", ["Node.js", "PHP"])
def test_an_exit_in_the_handler_leaves_the_lock_held(library: str, programs: Programs, server: Server) -> None:
    assert terminate_holder(server, *programs(library), server.url, "exit") == 143
    assert is_held(server)


@pytest.mark.parametrize(("mode", "stays_held"), [("abandoned", True), ("joined", False)])
def test_a_daemon_thread_releases_only_if_it_is_joined(
    mode: str, stays_held: bool, programs: Programs, server: Server
) -> None:
    assert terminate_holder(server, *programs("Python"), server.url, mode) == 143
    assert is_held(server) == stays_held


def test_exec_releases_the_lock_after_sigterm(server: Server) -> None:
    job = ["sh", "-c", "echo working; exec sleep 600"]
    status = terminate_holder(server, TOOL, "--node", server.url, "exec", "--key", KEY, "--", *job)

    assert status != 0
    assert not is_held(server)


@pytest.mark.parametrize("library", CALLS)
def test_a_request_passes_its_lock_to_a_worker(library: str, programs: Programs, server: Server) -> None:
    program = [*programs(library), server.url]

    with running(*program, "request") as (request, owner):
        assert finish(request) == 0

    assert is_held(server)
    token = str(server.call("LOCK.FENCE", KEY, owner, 0))

    with running(*program, "worker", owner) as (worker, line):
        assert line == token

        # The queue delivers the job twice.
        with running(*program, "worker", owner) as (_, line):
            assert line == token

        assert is_held(server)
        assert finish(worker) == 0

    assert not is_held(server)


@pytest.mark.parametrize("library", CALLS)
def test_a_late_worker_does_not_get_the_lock(library: str, programs: Programs, server: Server) -> None:
    server.call("LOCK.ACQUIRE", KEY, "request", 1)
    token = server.call("LOCK.ACQUIRE", KEY, "rival", 600_000, "WAIT", 60_000)

    with running(*programs(library), server.url, "worker", "request") as (worker, line):
        assert line == ""
        assert finish(worker) == 1

    assert server.call("LOCK.FENCE", KEY, "rival", 0) == token


def test_a_python_request_passes_its_lock_to_a_worker(server: Server) -> None:
    example = section("clients/python/README.md", "Acquire here, release there").split("```")[1]
    request, worker = example.removeprefix("python").replace("Redis()", f"Redis(port={server.port})").split("\n#")
    setup = request.partition("\nlock = ")[0]

    with running(sys.executable, "-c", f"{request}print(token)") as (process, token):
        assert finish(process) == 0

    assert server.call("EXISTS", "lock:export:7") == 1

    command = [sys.executable, "-c", f"{setup}\ntoken = {token!r}\n#{worker}"]
    assert subprocess.check_output(command, text=True, timeout=TIMEOUT) == "exporting\n"
    assert server.call("EXISTS", "lock:export:7") == 0

    late = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert "LockNotOwnedError" in late.stderr
    assert late.stdout == ""
