"""What commands cost the server, in processor time and in instructions. Rivals run on a server without the module.

To tune the module, run this file by itself. It needs no libraries, and saves nothing:

    PYTHONPATH=tests REDISLOCK_SERVERS=redis-8.8 python3 benches/peers/server_cost.py time pipelined before.so

The first argument is `time` or `instructions`. Names of comparisons select them, and each path is another build of the
module, which gets rows of its own.
"""

import os
import re
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import mean, median
from typing import NamedTuple

import commands
from commands import KEY, Command, at_key
from cores import CLIENT_CORES, CORES, SERVER_CORES, on
from effort import SMOKE, repeats
from figures import Column, Table, print_table
from sampling import in_turns, median_ratio, relative_error, typical

from kit.paths import MODULE, VERSIONS
from kit.resp import Connection, encode, info_fields
from kit.server import Server

# Two processes of one server differ by some percent, since each has its own addresses and its own secret for hashing.
# So the servers are started anew for each round.
TIMED_ROUNDS = repeats(20)
COUNTED_ROUNDS = repeats(3)
# Filling the servers or waiting takes most of the time of such a round.
CROWDED_ROUNDS = repeats(8)
MANY_LOCKS = 10_000 if SMOKE else 1_000_000
# How often each load runs in a round. A turn takes milliseconds, so that all loads meet the same speed of the machine.
TURNS = 7
# Without other keys, the server would grow and shrink its hash tables all the time.
OTHER_KEYS = 600
# Counts don't scatter as times do, and callgrind is slow.
MOST_COUNTED_KEYS = 200

APPEND_ONLY = ("--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0")
# LASTSAVE makes callgrind write its count to a file.
CALLGRIND_WITH_CRON = ["valgrind", "--tool=callgrind", "--callgrind-out-file=count", "--dump-before=lastsaveCommand"]
# The server's periodic work is left out: under callgrind it would have far more than its true share.
CALLGRIND = [*CALLGRIND_WITH_CRON, "--toggle-collect=serverCron", "--collect-atstart=yes"]


class Load(NamedTuple):
    """Commands that are sent for each key, on a server with this module or without one."""

    module: Path | None
    steps: list[Command]
    # What is sent once for each key, before the measurement.
    setup: Command | None = None


class Comparison(NamedTuple):
    """Loads that do the same job. The cost of each is divided by that of the first."""

    loads: dict[str, Load]
    keys: int = 1_000
    # How many commands are sent before their replies are read.
    pipeline: int = 100
    options: tuple[str, ...] = ()
    is_refused: bool = False
    # How many other locks are held. On a server without the module, they are strings.
    held_locks: int = 1
    # Whether the time of other threads is left out. They may do the work of one load during the turn of the next.
    is_main_thread_only: bool = False
    # How many seconds pass between the setup and the first command.
    age: float = 0
    # For how many seconds after its last reply a turn goes on, so that the work of other threads counts, too.
    settling_time: float = 0


LOCKS = {
    "SET": Load(None, [commands.SET_NX, commands.LUA_RELEASE]),
    "redislock": Load(MODULE, [commands.LIBRARY_ACQUIRE, commands.LIBRARY_RELEASE]),
    "bare": Load(MODULE, [commands.BARE_ACQUIRE, commands.BARE_RELEASE]),
    "SET DELEX": Load(None, [commands.SET_NX, commands.DELEX]),
    "Lua token": Load(None, [commands.LUA_TOKEN_ACQUIRE, commands.LUA_RELEASE]),
    "Lua reentrant": Load(None, [commands.LUA_REENTRANT_ACQUIRE, commands.LUA_REENTRANT_RELEASE]),
}
LEASES = {
    "30 s": LOCKS["redislock"],
    "redislock": Load(MODULE, [commands.LONG_ACQUIRE, commands.LIBRARY_RELEASE]),
}
REFUSALS = {
    "SET": Load(None, [commands.SET_NX], setup=commands.SET_NX),
    "redislock": Load(MODULE, [commands.LIBRARY_ACQUIRE], setup=commands.ANOTHER_ACQUIRES),
    "bare": Load(MODULE, [commands.BARE_ACQUIRE], setup=commands.ANOTHER_ACQUIRES),
}
RENEWALS = {
    "SET": Load(None, [commands.LUA_RENEW], setup=commands.SET_NX),
    "redislock": Load(MODULE, [commands.LIBRARY_RENEW], setup=commands.LIBRARY_ACQUIRE),
}
SET_EX = ("SET", KEY, "value", "EX", 9_000)


def other_application(command: Command) -> dict[str, Load]:
    return {"without": Load(None, [command], setup=SET_EX), "with": Load(MODULE, [command], setup=SET_EX)}


COMPARISONS = {
    "pipelined": Comparison(LOCKS),
    "not pipelined": Comparison(LOCKS, keys=100, pipeline=1),
    "append-only file": Comparison(LOCKS, options=APPEND_ONLY),
    "long lease": Comparison(LEASES, is_main_thread_only=True),
    "refused": Comparison(REFUSALS, is_refused=True),
    "renewal": Comparison(RENEWALS),
    "GET": Comparison(other_application(("GET", KEY)), keys=3_000),
    "SET EX": Comparison(other_application(SET_EX), keys=3_000),
    "EXPIRE": Comparison(other_application(("EXPIRE", KEY, 9_000)), keys=3_000),
    "SET EX, not pipelined": Comparison(other_application(SET_EX), keys=200, pipeline=1),
}
BESIDE_MANY_LOCKS = {title: COMPARISONS[title]._replace(held_locks=MANY_LOCKS) for title in ["SET EX", "EXPIRE"]}
# The module writes a lease to its file if that changes at an age above a second, as in every real renewal.
OLDER_RENEWALS = {"older leases": Comparison(RENEWALS, keys=10_000, age=1.1, settling_time=0.15)}


class Meter:
    """A server, and a connection that sends loads to it and reads what they have cost."""

    def __init__(self, server: Server, connection: Connection, has_module: bool) -> None:
        self.server = server
        self.connection = connection
        self.has_module = has_module
        self.counts_written = 0

    def prepare(self, load: Load, comparison: Comparison) -> None:
        setup: list[Command] = [("FLUSHALL",), ("SET", commands.COUNTER, 0)]
        setup += [("SCRIPT", "LOAD", script) for script in commands.SCRIPTS]
        setup += [("SET", f"other:{number}", "value", "EX", 9_000) for number in range(OTHER_KEYS)]

        # The module watches other applications' commands only once a lock exists.
        acquire = commands.BARE_ACQUIRE if self.has_module else commands.SET_NX
        setup.append(commands.for_many_keys(acquire, comparison.held_locks))

        if load.setup:
            setup += [at_key(load.setup, number) for number in range(comparison.keys)]

        self.send([b"".join(encode(*command) for command in setup)], len(setup))

        if self.connection.call("DBSIZE") <= OTHER_KEYS + comparison.held_locks:
            raise RuntimeError("keys are missing before the measurement")

    def send(self, pipelines: list[bytes], size: int) -> list[object]:
        replies = []
        for pipeline in pipelines:
            self.connection.socket.sendall(pipeline)
            replies += [self.connection.read() for _ in range(size)]
        return replies

    def cost(self, pipelines: list[bytes], comparison: Comparison, counts_instructions: bool) -> float:
        """The cost for each key. The outcome is checked, so that nothing is cheap because it has failed."""
        keys_before = self.connection.call("DBSIZE")

        main_only = comparison.is_main_thread_only
        before = self.instructions() if counts_instructions else self.microseconds(main_only)
        replies = self.send(pipelines, comparison.pipeline)
        if comparison.settling_time:
            time.sleep(comparison.settling_time)
        cost = self.instructions() if counts_instructions else self.microseconds(main_only) - before

        if any((reply is None) != comparison.is_refused for reply in replies):
            raise RuntimeError(f"unexpected replies to {pipelines[0][:200]!r}")
        if self.connection.call("DBSIZE") != keys_before:
            raise RuntimeError(f"locks were not released by {pipelines[-1][:200]!r}")

        return cost / comparison.keys

    def microseconds(self, is_main_thread_only: bool = False) -> float:
        """The processor time since the start, in the program and in the kernel."""
        cpu = info_fields(self.connection.call("INFO", "cpu"))
        threads = "_main_thread" if is_main_thread_only else ""
        return (float(cpu[f"used_cpu_user{threads}"]) + float(cpu[f"used_cpu_sys{threads}"])) * 1e6

    def instructions(self) -> float:
        """The instructions since the last call. Those of the kernel are not counted."""
        self.connection.call("LASTSAVE")
        self.counts_written += 1

        count = (self.server.folder / f"count.{self.counts_written}").read_text()
        return int(re.findall(r"^(?:summary|totals): (\d+)", count, re.MULTILINE)[0])


@contextmanager
def meter(module: Path | None, options: Sequence[str], wrapper: Sequence[str]) -> Iterator[Meter]:
    with (
        Server(VERSIONS[0], *options, module=module, wrapper=wrapper) as server,
        closing(Connection(server.port, timeout=300)) as connection,
    ):
        yield Meter(server, connection, has_module=module is not None)


def pipelines_of(load: Load, comparison: Comparison) -> list[bytes]:
    """With pipelines of 100, this acquires 100 locks, releases them, and goes on with the next 100."""
    return [
        b"".join(encode(*at_key(step, number)) for number in range(first, first + comparison.pipeline))
        for first in range(0, comparison.keys, comparison.pipeline)
        for step in load.steps
    ]


# The cost of each load in each turn of one round.
Round = dict[str, list[float]]


def play_rounds(comparisons: dict[str, Comparison], rounds: int, counts_instructions: bool) -> dict[str, list[Round]]:
    wrapper = [*on(CORES), *CALLGRIND] if counts_instructions else on(SERVER_CORES)
    # Under callgrind, the usual ten ticks a second keep even an idle server busy.
    ticks = ("--hz", "1", "--dynamic-hz", "no") if counts_instructions else ()
    turns = 1 if counts_instructions else TURNS
    pipelines = {
        title: {name: pipelines_of(load, comparison) for name, load in comparison.loads.items()}
        for title, comparison in comparisons.items()
    }
    kinds = {(load.module, each.options) for each in comparisons.values() for load in each.loads.values()}
    played = defaultdict(list)

    for _ in range(rounds):
        with ExitStack() as stack:
            meters = {
                (module, options): stack.enter_context(meter(module, [*options, *ticks], wrapper))
                for module, options in kinds
            }

            for title, comparison in comparisons.items():
                chosen = {name: meters[load.module, comparison.options] for name, load in comparison.loads.items()}
                played[title].append(play_round(comparison, chosen, pipelines[title], turns, counts_instructions))

    return played


def play_round(
    comparison: Comparison,
    meters: dict[str, Meter],
    pipelines: dict[str, list[bytes]],
    turns: int,
    counts_instructions: bool,
) -> Round:
    # Loads that share a server have the same setup.
    for each, load in {meters[name]: load for name, load in comparison.loads.items()}.items():
        each.prepare(load, comparison)
    time.sleep(comparison.age)

    # This lets the servers finish growing their hash tables and buffers.
    for name in comparison.loads:
        meters[name].send(pipelines[name], comparison.pipeline)

    costs: Round = {name: [] for name in comparison.loads}
    for name in in_turns(list(costs), turns):
        costs[name].append(meters[name].cost(pipelines[name], comparison, counts_instructions))

    return costs


def times(rounds: list[Round]) -> Column:
    """Each turn is compared with the same turn of the first load, which cancels a drift of the machine's speed."""
    first = next(iter(rounds[0]))
    first_time = typical([median(costs[first]) for costs in rounds])
    column = {}

    for name in rounds[0]:
        ratios = [median_ratio(costs[name], costs[first]) for costs in rounds]
        column[name] = {
            "time": round(first_time * typical(ratios), 3),
            "ratio": round(typical(ratios), 3),
            "standard error": round(typical(ratios) * relative_error(ratios), 3),
        }

    return column


def counts(rounds: list[Round]) -> Column:
    means = {name: mean(count for costs in rounds for count in costs[name]) for name in rounds[0]}
    first = next(iter(means.values()))

    return {name: {"instructions": round(count), "ratio": round(count / first, 3)} for name, count in means.items()}


def processor_time(comparisons: dict[str, Comparison] = COMPARISONS, round_count: int = TIMED_ROUNDS) -> Table:
    played = play_rounds(comparisons, round_count, counts_instructions=False)
    return {title: times(rounds) for title, rounds in played.items()}


def beside_many_locks() -> Table:
    return processor_time(BESIDE_MANY_LOCKS, CROWDED_ROUNDS)


def older_renewals() -> Table:
    return processor_time(OLDER_RENEWALS, CROWDED_ROUNDS)


def instructions(comparisons: dict[str, Comparison] = COMPARISONS) -> Table:
    shorter = {title: each._replace(keys=min(each.keys, MOST_COUNTED_KEYS)) for title, each in comparisons.items()}
    played = play_rounds(shorter, COUNTED_ROUNDS, counts_instructions=True)
    return {title: counts(rounds) for title, rounds in played.items()}


def with_builds(comparison: Comparison, builds: list[str]) -> Comparison:
    further = {
        f"{name}, {build}": load._replace(module=Path(build).resolve())
        for build in builds
        for name, load in comparison.loads.items()
        if load.module
    }
    return comparison._replace(loads=comparison.loads | further)


def main() -> None:
    measures = {"time": processor_time, "instructions": instructions}
    measure, *words = sys.argv[1:] or [""]
    known = COMPARISONS | OLDER_RENEWALS
    titles = [word for word in words if word in known] or list(COMPARISONS)
    builds = [word for word in words if word not in known]

    if measure not in measures or not all(map(os.path.isfile, builds)):
        sys.exit(f"{__doc__}\nThe comparisons are: {'; '.join(known)}")

    os.sched_setaffinity(0, CLIENT_CORES)
    print_table(measures[measure]({title: with_builds(known[title], builds) for title in titles}))


if __name__ == "__main__":
    main()
