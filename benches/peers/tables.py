"""The tables of the benchmarks: which contestants are compared, and on which servers."""

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import server_cost
from contestants import JAVA_KINDS, LARAVEL_CASES, Contestant
from cores import CORES, on
from effort import SMOKE, repeats
from expiry import expiry
from figures import Table
from memory import memory
from replicas_cost import replicas_cost
from servers import PACKAGES, Redis, Server, StartServer, distant_redis_server, etcd, postgres, redis_server
from timing import alone, contended, holding, in_batches, kill_holders, many_workers, one_queue, taking_turns

from kit.paths import MODULE, ROOT

# Keep redislock first in each list. The page divides the time of each library by the time of the first one.
LIBRARIES = {
    "python": ["redislock", "redis-py", "python-redis-lock"],
    "python-asyncio": ["redislock", "redis-py"],
    "node": ["redislock", "redis-semaphore", "node-redlock"],
    "java": ["redislock", "redislock-jedis", "RLock", "RFairLock", "spring-polling"],
    "go": ["redislock", "bsm/redislock", "redsync", "rueidislock"],
    "rust": ["redislock", "rslock"],
    "php": ["redislock", "Laravel"],
}
MANY_TASKS = 64
MANY_WORKERS = 16
HELD_LOCKS = 100 if SMOKE else 10_000
CONTENDING_WORKERS = 50
CONTENDING_PHP_PROCESSES = 20
REDLOCK_NODES = 3
REDLOCK_WORKERS = 4
GROWTH_SIZES = ["10", "100", "1000"]
SYNCED = ["--appendonly", "yes", "--appendfsync", "always"]

# Takes the argument `module`.
StartRedis = Callable[..., AbstractContextManager[Server]]


class Measurement(NamedTuple):
    measure: Callable[[], Table]
    # What run.sh must bring.
    needs: list[str]


def on_redis(language: str, names: list[str], start: StartRedis = redis_server, nodes: int = 1) -> list[Contestant]:
    """Only our own contestants get servers with the module, since it makes the SET and DEL of the others dearer."""

    def contestant(name: str) -> Contestant:
        module = MODULE if name.startswith(("redislock", "LOCK")) else None
        return Contestant(language, name, (partial(start, module=module),) * nodes)

    return [contestant(name) for name in names]


def runtime_of(language: str) -> str:
    """What run.sh must bring for a key of LIBRARIES."""
    return language.removesuffix("-asyncio")


def queues(contestants: list[Contestant], sizes: list[int]) -> Table:
    """Hand-offs, with one column for each number of waiters."""
    return {
        f"{size:,}": in_batches(contestants, partial(one_queue, waiters=size), repeats(2))
        for size in (sizes[-1:] if SMOKE else sizes)
    }


def commands() -> Table:
    ways = on_redis("rust", ["LOCK", "BLPOP", "SET DELEX", "publish"])
    only_free = on_redis("rust", ["SET", "PING"])

    return {"free": alone(ways + only_free)} | queues(ways, [1, 10, 100, 1_000])


def uncontended(language: str, start: StartRedis = redis_server) -> Table:
    return {"free": alone(on_redis(language, LIBRARIES[language], start))}


def free_locks_of_workers(language: str) -> Table:
    return {"many workers": many_workers(on_redis(language, LIBRARIES[language]), MANY_WORKERS)}


def rust_on_worker_threads() -> Table:
    return {"many workers": many_workers(on_redis("rust-threads", LIBRARIES["rust"]), MANY_WORKERS)}


def kinds_of_locks() -> Table:
    return {
        head: many_workers(on_redis(f"java-{kind}", ["redislock", "Redisson"]), MANY_WORKERS)
        for kind, head in JAVA_KINDS.items()
    }


def held_locks(language: str, names: list[str]) -> Table:
    return {
        "held": holding(on_redis(language, names), HELD_LOCKS),
        "taken gradually": holding(on_redis(f"{language}-gradual", names), HELD_LOCKS),
    }


def python_from_url() -> Table:
    return {"free": alone(on_redis("python-url", ["redis-py", "redislock"]))}


def laravel() -> Table:
    return {
        head: alone(on_redis(f"php-{case}", LIBRARIES["php"], distant_redis_server))
        for case, head in LARAVEL_CASES.items()
    }


def contended_lock(language: str, names: list[str]) -> Table:
    workers = CONTENDING_PHP_PROCESSES if language == "php" else CONTENDING_WORKERS
    contestants = on_redis(language, names, distant_redis_server)

    return {"contended": {each.name: contended(each, workers) for each in contestants}}


def redlock_libraries(start: StartRedis) -> list[Contestant]:
    in_rust = on_redis("rust", ["redislock-redlock", "redislock", "rslock"], start, REDLOCK_NODES)

    return in_rust + on_redis("node", ["redis-semaphore", "node-redlock"], start, REDLOCK_NODES)


def redlock() -> Table:
    contestants = redlock_libraries(redis_server)
    in_rust = [each for each in contestants if each.language == "rust"]

    return {
        "free": alone(contestants),
        "many tasks": alone(in_rust, tasks=MANY_TASKS),
        # Loopback would hide the round trips of a hand-off, and the collisions of waiters that poll.
        **queues(redlock_libraries(distant_redis_server), [1, 200]),
        "free, one killed": alone(contestants, partial(signal_last, signal.SIGKILL)),
        "free, one hangs": alone(contestants, partial(signal_last, signal.SIGSTOP)),
    }


def redlock_turns() -> Table:
    in_rust = [each for each in redlock_libraries(distant_redis_server) if each.language == "rust"]

    return {"turns": taking_turns(in_rust, REDLOCK_WORKERS)}


def signal_last(fault: signal.Signals, servers: list[Server]) -> None:
    assert isinstance(servers[-1], Redis)
    servers[-1].program.send_signal(fault)


def other(name: str, start: StartServer, *settings: str) -> Table:
    """A server that is no Redis, beside a Redis that writes as much to the disk."""
    contestants = on_redis("python", ["redislock"], partial(redis_server, *settings))
    contestants.append(Contestant("python", name, (start,)))

    return {"free": alone(contestants)} | queues(contestants, [1, 100])


def killed() -> Table:
    """All are in Python, since a connection closes only when the kernel has freed the memory of its process."""
    contestants = on_redis("python", ["redislock", "redislock-session", "redis-py"])
    contestants += [Contestant("python", "PostgreSQL", (postgres,)), Contestant("python", "etcd", (etcd,))]

    return {"time": in_batches(contestants, kill_holders, repeats(3))}


def growth() -> Table:
    columns: Table = {size: {} for size in (GROWTH_SIZES[:1] if SMOKE else GROWTH_SIZES)}

    for line in output_of(PACKAGES / "growth", *columns).splitlines():
        curve, size, instructions = line.split()
        columns[size][curve] = {"instructions": int(instructions)}

    return columns


def failover(script: str, *arguments: str) -> Table:
    return json.loads(output_of(sys.executable, ROOT / "benches/failover" / script, *arguments))


def output_of(*command: str | Path) -> str:
    """The program starts its own servers, so it gets all cores."""
    return subprocess.check_output([*on(CORES), *command], text=True)


# They are measured in this order.
TABLES = {
    "server": Measurement(server_cost.processor_time, []),
    "instructions": Measurement(server_cost.instructions, ["valgrind"]),
    "renewals": Measurement(server_cost.older_renewals, []),
    "many-locks": Measurement(server_cost.beside_many_locks, []),
    "replicas-cost": Measurement(replicas_cost, []),
    "memory": Measurement(memory, []),
    "expiry": Measurement(expiry, ["valgrind"]),
    "redlock": Measurement(redlock, ["rust", "node", "delay"]),
    "redlock-turns": Measurement(redlock_turns, ["rust", "delay"]),
    **{name: Measurement(partial(uncontended, name), [runtime_of(name)]) for name in LIBRARIES},
    **{f"{name}-workers": Measurement(partial(free_locks_of_workers, name), [runtime_of(name)]) for name in LIBRARIES},
    "distant": Measurement(partial(uncontended, "python", distant_redis_server), ["python", "delay"]),
    "python-url": Measurement(python_from_url, ["python"]),
    "laravel": Measurement(laravel, ["php", "delay"]),
    "rust-threads": Measurement(rust_on_worker_threads, ["rust"]),
    "java-kinds": Measurement(kinds_of_locks, ["java"]),
    "java-holding": Measurement(partial(held_locks, "java", ["redislock", "redislock-jedis", "RLock"]), ["java"]),
    "go-holding": Measurement(partial(held_locks, "go", ["redislock", "rueidislock"]), ["go"]),
    "commands-contended": Measurement(partial(contended_lock, "rust", ["LOCK"]), ["rust", "delay"]),
    **{
        f"{name}-contended": Measurement(partial(contended_lock, name, libraries), [runtime_of(name), "delay"])
        for name, libraries in LIBRARIES.items()
    },
    "events": Measurement(partial(failover, "measure.py", "events", str(repeats(2))), []),
    "failovers": Measurement(partial(failover, "measure.py", "peers", str(repeats(2))), ["java"]),
    "price": Measurement(partial(failover, "price.py", str(repeats(15))), ["node", "debian"]),
    "killed": Measurement(killed, ["python", "debian"]),
    "postgres": Measurement(partial(other, "PostgreSQL", postgres), ["python", "debian"]),
    "etcd": Measurement(partial(other, "etcd", etcd, *SYNCED), ["python", "debian"]),
    "commands": Measurement(commands, ["rust"]),
    "growth": Measurement(growth, ["growth", "valgrind"]),
}
