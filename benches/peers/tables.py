"""The tables of the benchmarks: which contestants are compared, and on which servers."""

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import costs
from contestants import LARAVEL_CASES, Contestant
from servers import (
    CORES,
    PACKAGES,
    Redis,
    Server,
    StartServer,
    distant_redis_server,
    etcd,
    on,
    postgres,
    redis_server,
)
from timing import (
    SMOKE,
    Column,
    Figures,
    Measurement,
    alone,
    hot_keys,
    in_every_pass,
    kill_holders,
    one_queue,
    side_by_side,
    until_precise,
)

from kit.paths import ROOT

# Keep redislock first in each list. The page divides the time of each library by the time of the first one.
LIBRARIES = {
    "rust": ["redislock", "rslock"],
    "node": ["redislock", "redis-semaphore", "node-redlock"],
    "python": ["redislock", "redis-py", "python-redis-lock"],
    "go": ["redislock", "bsm/redislock", "redsync", "rueidislock"],
    "java": ["redislock", "redislock-jedis", "RLock", "RFairLock", "spring-polling", "spring-pubsub"],
    "php": ["redislock", "Laravel"],
}
# The locks that poll, among those whose hand-offs are measured on loopback.
POLLING = {"SET DELEX", "rslock", "redis-semaphore", "node-redlock"}
BOUND_TO_A_CONNECTION = {"LOCK SESSION", "PostgreSQL"}
FREE_TASKS = 64
HOT_WORKERS = 50
HOT_PHP_PROCESSES = 20

# The measurement of each column, by its head.
Columns = dict[str, Measurement]


class SampledTable(NamedTuple):
    """A table that is measured a little in each pass."""

    columns: Callable[[], Columns]
    # What run.sh must bring.
    needs: list[str]


class WholeTable(NamedTuple):
    """A table that is measured in one piece."""

    measure: Callable[[], object]
    needs: list[str]


def named(language: str, names: list[str], *starts: StartServer) -> list[Contestant]:
    return [Contestant(language, name, starts) for name in names]


def queues(contestants: list[Contestant], sizes: list[int], pace: str = "quick") -> Columns:
    """Hand-offs on loopback, with one column for each number of waiters. `pace` is for the locks that don't poll."""

    def cell(contestant: Contestant, waiters: int) -> Iterator[Figures]:
        if contestant.name in POLLING:
            return until_precise(partial(one_queue, contestant, waiters, "line"))
        return in_every_pass(partial(one_queue, contestant, waiters, pace))

    return {
        f"{size:,}": side_by_side({each.name: cell(each, size) for each in contestants})
        for size in (sizes[-1:] if SMOKE else sizes)
    }


def commands() -> Columns:
    ways = named("rust", ["LOCK", "BLPOP", "SET DELEX", "publish"], redis_server)
    only_free = named("rust", ["SET", "PING"], redis_server)

    return {"free": alone(ways + only_free)} | queues(ways, [1, 10, 100, 1_000])


def free_lock(language: str, start: StartServer) -> Columns:
    contestants = named(language, LIBRARIES[language], start)

    columns = {"free": alone(contestants)}
    if language == "rust":
        columns["many tasks"] = alone(contestants, tasks=FREE_TASKS)
    return columns


def laravel() -> Columns:
    return {head: alone(named(f"php-{case}", LIBRARIES["php"], redis_server)) for case, head in LARAVEL_CASES.items()}


def over_a_link(language: str) -> Columns:
    """What an application sees: a network, waiters in other processes, and a key that is always wanted."""
    contestants = named(language, LIBRARIES[language], distant_redis_server)
    if language == "php":
        return {"hot key": hot_keys(contestants, HOT_PHP_PROCESSES)}

    # A Java client has dozens of threads, and a hundred of them would measure only the scheduler.
    clients = 3 if SMOKE else 20 if language == "java" else 100

    hand_offs = {each.name: until_precise(partial(one_queue, each, clients, "apart")) for each in contestants}
    return {f"{clients} clients": side_by_side(hand_offs), "hot key": hot_keys(contestants, HOT_WORKERS)}


def pipelined() -> Columns:
    def column(setting: str) -> Measurement:
        with redis_server("--appendonly", setting, "--auto-aof-rewrite-percentage", "0") as server:
            yield from costs.pipelined(server)

    return {f"`appendonly {setting}`": column(setting) for setting in ("no", "yes")}


def redlock() -> Columns:
    five = [redis_server] * 5
    contestants = named("rust", LIBRARIES["rust"], *five) + named("node", LIBRARIES["node"][1:], *five)

    return {
        "free": alone(contestants),
        **queues(contestants, [200]),
        "free, two killed": alone(contestants, partial(signal_two, signal.SIGKILL)),
        "free, two hang": alone(contestants, partial(signal_two, signal.SIGSTOP)),
    }


def signal_two(fault: signal.Signals, servers: list[Server]) -> None:
    for server in servers[-2:]:
        assert isinstance(server, Redis)
        server.program.send_signal(fault)


def other(name: str, start: StartServer, pace: str, *settings: str) -> Columns:
    """A server that is no Redis, beside a Redis that writes as much to the disk."""
    contestants = named("python", ["redislock"], partial(redis_server, *settings)) + named("python", [name], start)

    return {"free": alone(contestants)} | queues(contestants, [1, 100], pace)


def killed() -> Columns:
    contestants = [
        *named("rust", ["LOCK", "LOCK SESSION", "SET", "publish"], redis_server),
        *named("python", ["PostgreSQL"], postgres),
        *named("python", ["etcd"], etcd),
    ]

    cells = {}
    for each in contestants:
        sampling = in_every_pass if each.name in BOUND_TO_A_CONNECTION else until_precise
        cells[each.name] = sampling(partial(kill_holders, each))

    return {"time": side_by_side(cells)}


def memory() -> dict[str, Column]:
    with redis_server() as server:
        return {"bytes": costs.memory(server)}


def growth() -> list[str]:
    rows = ["DEL key"] if SMOKE else []
    return markdown_from(PACKAGES / "growth", *rows)


def failover(script: str, *arguments: str) -> list[str]:
    return markdown_from(sys.executable, ROOT / "benches/failover" / script, *arguments)


def markdown_from(*command: str | Path) -> list[str]:
    """Runs a program that prints its tables, and returns the lines. It starts its own servers, so it gets all cores."""
    return subprocess.check_output([*on(CORES), *command], text=True).strip().splitlines()


SYNCED = ["--appendonly", "yes", "--appendfsync", "always"]
TABLES: dict[str, SampledTable | WholeTable] = {
    "pipelined": SampledTable(pipelined, []),
    "commands": SampledTable(commands, ["rust"]),
    **{name: SampledTable(partial(free_lock, name, redis_server), [name]) for name in LIBRARIES},
    "laravel": SampledTable(laravel, ["php"]),
    "distant": SampledTable(partial(free_lock, "python", distant_redis_server), ["python", "delay"]),
    **{f"{name}-link": SampledTable(partial(over_a_link, name), [name, "delay"]) for name in LIBRARIES},
    "redlock": SampledTable(redlock, ["rust", "node"]),
    "postgres": SampledTable(partial(other, "PostgreSQL", postgres, "quick"), ["python", "debian"]),
    # At the quick pace, a single waiter of etcd hears of a release only some 30 ms later.
    "etcd": SampledTable(partial(other, "etcd", etcd, "line", *SYNCED), ["python", "debian"]),
    "killed": SampledTable(killed, ["rust", "python", "debian"]),
    "failovers": WholeTable(partial(failover, "overlaps.py", "--all"), ["java"]),
    "price": WholeTable(partial(failover, "price.py"), ["node", "debian"]),
    "memory": WholeTable(memory, []),
    "growth": WholeTable(growth, ["growth"]),
}
