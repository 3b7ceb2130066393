"""Laravel's `schedule:run` on several machines, after the server has crashed."""

import json
import os
import re
import subprocess
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest
from support import HERE, address_of
from versions import with_each_laravel, with_recent_libraries

from kit.server import Server
from kit.waiting import until

MACHINES = 3
# In milliseconds. It outlasts the 5 seconds for which the library retries other requests.
QUARANTINE = 9000

# A task that has only `withoutOverlapping` works until the two other machines have passed it.
LOCKED_TASKS = {
    "one server": "$schedule->call(fn () => work('one server'))->name('one server')->daily()->onOneServer();",
    "no overlap": "$schedule->call(fn () => work('no overlap', 2))->name('no overlap')->daily()->withoutOverlapping();",
    "both": "$schedule->call(fn () => work('both'))->name('both')->daily()->onOneServer()->withoutOverlapping();",
    "job": r"$schedule->job(new Redislock\Tests\ScheduledJob())->name('job')->daily()->onOneServer();",
    "command": "$schedule->command('work command')->name('command')->daily()->onOneServer();",
    "background": "$schedule->command('work background 2')->name('background')->daily()->withoutOverlapping()"
    "->runInBackground();",
}
UNLOCKED_TASK = "$schedule->call(fn () => work('no lock'))->name('no lock')->daily();"


class Machines:
    """Each has loaded the application, and waits until the test lets its `schedule:run` begin."""

    def __init__(
        self,
        stack: ExitStack,
        php: str,
        server: Server,
        tasks: list[str],
        count: int = MACHINES,
        library: str = "predis",
        store_options: dict[str, int] | None = None,
    ) -> None:
        self._folder = server.folder
        self._processes: list[subprocess.Popen[str]] = []

        redis = {"client": library, "default": address_of(server), "cache": address_of(server)}
        settings = {"redis": redis, "store": store_options or {}, "tasks": "\n".join(tasks)}
        # Laravel starts its commands with the program in PHP_BINARY.
        environment = os.environ | {"MACHINE": json.dumps(settings), "PHP_BINARY": php}

        for number in range(count):
            process = subprocess.Popen(
                [php, "-d", "display_errors=stderr", HERE / "artisan.php", "schedule:run"],
                cwd=self._folder,
                env=environment | {"MACHINE_NAME": str(number)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            self._processes.append(stack.enter_context(process))
            stack.callback(process.kill)

        for process in self._processes:
            assert process.stdout.readline() == "ready\n"

    def begin(self, time: str = "00:00:00") -> None:
        for process in self._processes:
            print(f"2030-01-01 {time}", file=process.stdin, flush=True)

    def finish(self) -> None:
        for process in self._processes:
            output, _ = process.communicate(timeout=120)
            assert process.returncode == 0, output

    def lines(self, file: str) -> list[str]:
        """Those of `runs`, `failures` or `errors`, from all machines."""
        path: Path = self._folder / file
        return path.read_text().splitlines() if path.exists() else []

    def runs(self) -> Counter[str]:
        return Counter(self.lines("runs"))


def start_server(stack: ExitStack, quarantine: int = QUARANTINE) -> Server:
    return stack.enter_context(Server(settings=["quarantine-time", quarantine]))


def crash(server: Server, quarantine: int = QUARANTINE) -> None:
    """The server is back at once, but has lost a lease of this length."""
    server.call("LOCK.ACQUIRE", "lost", "somebody", quarantine)
    server.kill()
    server.start()


def refusals(server: Server) -> int:
    """How many requests have met the quarantine since the server's start."""
    found = re.search(r"errorstat_QUARANTINE:count=(\d+)", server.call("INFO", "errorstats"))
    return int(found[1]) if found else 0


def assert_each_task_has_run_once(machines: Machines, server: Server) -> None:
    until(lambda: machines.runs()["background"] or machines.lines("errors"), "the task in the background runs")

    assert machines.lines("errors") == []
    assert machines.runs() == dict.fromkeys(LOCKED_TASKS, 1) | {"no lock": MACHINES}

    # Only the locks of `onOneServer` stay, and their names end with the minute in which the run began.
    until(lambda: all(key.endswith("0000") for key in server.call("KEYS", "*schedule*")), "the tasks release")


@with_each_laravel
def test_each_task_runs_once_without_a_fault(stack: ExitStack, php: str) -> None:
    server = start_server(stack)
    machines = Machines(stack, php, server, [*LOCKED_TASKS.values(), UNLOCKED_TASK])

    machines.begin()
    machines.finish()

    assert_each_task_has_run_once(machines, server)


@with_each_laravel
@pytest.mark.parametrize("first_task", ["one server", "no overlap"])
def test_each_task_runs_once_after_a_quarantine(stack: ExitStack, php: str, first_task: str) -> None:
    server = start_server(stack)
    tasks = {first_task: ""} | LOCKED_TASKS
    machines = Machines(stack, php, server, [*tasks.values(), UNLOCKED_TASK])

    # The wait ends in the next minute, when the tasks are no longer due.
    crash(server)
    machines.begin("00:00:58")
    machines.finish()

    assert_each_task_has_run_once(machines, server)

    # A machine sleeps once for all its tasks. If it polled, it would not ask at the same moment as the others.
    assert 1 <= refusals(server) <= MACHINES


@with_recent_libraries
def test_a_task_outlasts_a_second_crash_during_its_wait(stack: ExitStack, php: str) -> None:
    server = stack.enter_context(Server(settings=["quarantine", "yes", "quarantine-time", QUARANTINE]))
    machines = Machines(stack, php, server, [LOCKED_TASKS["both"]], count=1, library="phpredis")

    server.kill()
    server.start()
    machines.begin()
    until(lambda: refusals(server), "the task meets the quarantine")

    server.kill()
    server.start()
    machines.finish()

    assert machines.lines("errors") == []
    assert machines.runs() == {"both": 1}


@with_recent_libraries
@pytest.mark.parametrize("lock", ["onOneServer", "withoutOverlapping"])
def test_a_sub_minute_task_resumes_after_a_quarantine(stack: ExitStack, php: str, lock: str) -> None:
    server = start_server(stack)
    task = f"$schedule->call(fn () => work('often'))->name('often')->everySecond()->{lock}();"
    machines = Machines(stack, php, server, [task], count=1)

    crash(server)
    machines.begin()
    until(lambda: machines.runs()["often"] >= 3 or machines.lines("errors"), "the task repeats")

    assert machines.lines("errors") == []


@with_each_laravel
def test_a_long_quarantine_fails_only_the_tasks_with_a_lock(stack: ExitStack, php: str) -> None:
    server = start_server(stack, quarantine=600_000)
    locked = ["one server", "both", "job", "command"]
    machines = Machines(stack, php, server, [*(LOCKED_TASKS[name] for name in locked), UNLOCKED_TASK], count=1)

    crash(server, quarantine=600_000)
    machines.begin()
    machines.finish()

    assert machines.runs() == {"no lock": 1}
    assert machines.lines("failures") == locked
    assert [error.split()[0] for error in machines.lines("errors")] == ["QUARANTINE"] * len(locked)
    assert refusals(server) == len(locked), "no task retries, so no delays add up"


@with_recent_libraries
def test_retry_for_lets_a_task_outlast_a_quarantine_of_over_a_minute(stack: ExitStack, php: str) -> None:
    server = start_server(stack, quarantine=65_000)
    machines = Machines(stack, php, server, [LOCKED_TASKS["one server"]], store_options={"retry_for": 120})

    crash(server, quarantine=65_000)
    machines.begin()
    machines.finish()

    assert machines.lines("errors") == []
    assert machines.runs() == {"one server": 1}


@with_recent_libraries
def test_missing_replicas_fail_only_the_tasks_with_a_lock(stack: ExitStack, php: str) -> None:
    server = stack.enter_context(Server(settings=["replicas", 2]))
    machines = Machines(stack, php, server, [LOCKED_TASKS["one server"], UNLOCKED_TASK], count=1)

    machines.begin()
    machines.finish()

    assert machines.runs() == {"no lock": 1}
    assert [error.split()[0] for error in machines.lines("errors")] == ["NOREPLICAS"]
