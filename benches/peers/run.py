"""Measures the tables that are named, and writes docs/benchmarks.json and its page after each of them.

run.sh starts it. With --needs it only prints what run.sh must bring for these tables.
contestants.py describes the programs that are measured, their orders and their answers.
"""

import json
import os
import resource
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import costs
from contestants import Contestant
from machine import machine, versions
from servers import (
    CLIENT_CORES,
    CORES,
    PACKAGES,
    ROOT,
    Redis,
    Server,
    cores_kept_awake,
    distant_redis_server,
    etcd,
    on,
    postgres,
    redis_server,
)
from timing import SMOKE, Column, after_a_kill, alone, hand_offs, hot_key

# The first contestant of a table is the one that the others are compared with.
LIBRARIES = {
    "rust": ["redislock", "rslock"],
    "node": ["redislock", "redis-semaphore", "node-redlock"],
    "python": ["redislock", "redis-py", "python-redis-lock"],
    "go": ["redislock", "bsm/redislock", "redsync", "rueidislock"],
    "java": ["redislock", "redislock-jedis", "RLock", "RFairLock", "spring-polling", "spring-pubsub"],
}
HOT_WORKERS = 50
Table = dict[str, Column]


def named(language: str, names: list[str], *servers: Server) -> list[Contestant]:
    return [Contestant(language, name, servers) for name in names]


def contest(contestants: list[Contestant], sizes: list[int], only_alone: Sequence[Contestant] = ()) -> Table:
    table = {"free": alone([*contestants, *only_alone])}
    columns = hand_offs(contestants, sizes[-1:] if SMOKE else sizes)

    return table | {f"{size:,}": column for size, column in columns.items()}


def commands() -> Table:
    with redis_server() as server:
        ways = named("rust", ["LOCK", "BLPOP", "SET DELEX", "publish"], server)
        return contest(ways, [1, 10, 100, 1_000], named("rust", ["SET", "PING"], server))


def libraries(language: str) -> Table:
    """A free lock on loopback, where no network hides what the library itself costs."""
    with redis_server() as server:
        return {"free": alone(named(language, LIBRARIES[language], server))}


def over_a_link(language: str) -> Table:
    """What an application sees: a network, waiters in other processes, and a key that is always wanted."""
    with distant_redis_server() as server:
        contestants = named(language, LIBRARIES[language], server)
        # A Java client has dozens of threads, and a hundred of them would measure only the scheduler.
        clients = 3 if SMOKE else 20 if language == "java" else 100

        return {
            f"{clients} clients": hand_offs(contestants, [clients], "apart")[clients],
            "hot key": {contestant.name: hot_key(contestant, HOT_WORKERS) for contestant in contestants},
        }


def pipelined() -> Table:
    table = {}
    for setting in ("no", "yes"):
        with redis_server("--appendonly", setting, "--auto-aof-rewrite-percentage", "0") as server:
            table[f"`appendonly {setting}`"] = costs.pipelined(server)
    return table


@contextmanager
def five_servers() -> Iterator[tuple[list[Contestant], list[Redis]]]:
    with ExitStack() as stack:
        servers = [stack.enter_context(redis_server()) for _ in range(5)]
        yield named("rust", LIBRARIES["rust"], *servers) + named("node", LIBRARIES["node"][1:], *servers), servers


def redlock() -> Table:
    def after(fault: signal.Signals) -> Column:
        with five_servers() as (contestants, servers):
            return alone(contestants, lambda: [server.program.send_signal(fault) for server in servers[3:]])

    with five_servers() as (contestants, _):
        table = contest(contestants, [200])
    return table | {"free, two killed": after(signal.SIGKILL), "free, two hang": after(signal.SIGSTOP)}


def other(name: str, start: Callable[[], Any], *settings: str) -> Table:
    """A server that is no Redis, beside a Redis that writes as much to the disk."""
    with redis_server(*settings) as ours, start() as theirs:
        return contest(named("python", ["redislock"], ours) + named("python", [name], theirs), [1, 100])


def killed() -> Table:
    with redis_server() as server, postgres() as second, etcd() as third:
        ways = named("rust", ["LOCK", "LOCK SESSION", "SET", "publish"], server)
        return {"time": after_a_kill(ways + named("python", ["PostgreSQL"], second) + named("python", ["etcd"], third))}


def memory() -> Table:
    with redis_server() as server:
        return {"bytes": costs.memory(server)}


def growth() -> list[str]:
    """Lines of Markdown."""
    rows = ["DEL key"] if SMOKE else []
    return subprocess.check_output([PACKAGES / "growth", *rows], text=True).strip().splitlines()


def failover(script: str, *arguments: str) -> list[str]:
    """Lines of Markdown. These scripts start many servers, which need all cores."""
    command = [*on(CORES), sys.executable, ROOT / "benches/failover" / script, *arguments]
    return subprocess.check_output(command, text=True).strip().splitlines()


# How each table is measured, and what it needs.
TABLES: dict[str, tuple[Callable[[], object], list[str]]] = {
    "pipelined": (pipelined, []),
    "commands": (commands, ["rust"]),
    **{language: (partial(libraries, language), [language]) for language in LIBRARIES},
    **{f"{language}-link": (partial(over_a_link, language), [language, "delay"]) for language in LIBRARIES},
    "redlock": (redlock, ["rust", "node"]),
    "postgres": (partial(other, "PostgreSQL", postgres), ["python", "debian"]),
    "etcd": (partial(other, "etcd", etcd, "--appendonly", "yes", "--appendfsync", "always"), ["python", "debian"]),
    "killed": (killed, ["rust", "python", "debian"]),
    "failovers": (partial(failover, "overlaps.py", "--all"), ["java"]),
    "price": (partial(failover, "price.py"), ["node", "debian"]),
    "memory": (memory, []),
    "growth": (growth, ["growth"]),
}


def measure(name: str) -> None:
    table, needs = TABLES[name]
    measured: dict[str, object] = {"machine": machine(), "versions": versions(needs), "figures": table()}
    folder = PACKAGES / "smoke" if SMOKE else ROOT / "docs"
    (folder / "pictures").mkdir(parents=True, exist_ok=True)
    path = folder / "benchmarks.json"
    results = json.loads(path.read_text()) if path.exists() else {}

    # The page states how far two runs differ.
    earlier = results.get(name, {})
    if all(earlier.get(part) == measured[part] for part in ("machine", "versions")):
        measured["earlier"] = earlier["figures"]

    path.write_text(json.dumps(results | {name: measured}, indent=1, ensure_ascii=False) + "\n")
    subprocess.run([sys.executable, ROOT / "scripts/benchmarks.py", folder], check=True)


def measure_all(names: list[str]) -> None:
    # So that the servers end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if "growth" not in names:
        os.sched_setaffinity(0, CLIENT_CORES)
    failed = []
    for name in names:
        start = time.monotonic()
        try:
            with cores_kept_awake():
                measure(name)
            print(f"{name}: measured in {time.monotonic() - start:.0f} s", flush=True)
        except Exception:
            traceback.print_exc()
            failed.append(name)
    if failed:
        sys.exit(f"these tables failed: {' '.join(failed)}")


def main() -> None:
    names = [word for word in sys.argv[1:] if word != "--needs"] or [name for name in TABLES if name != "growth"]
    if unknown := [name for name in names if name not in TABLES]:
        sys.exit(f"there is no table {unknown[0]!r}, only: {' '.join(TABLES)}")
    if "--needs" in sys.argv:
        print(*sorted({need for name in names for need in TABLES[name][1]} - {"python"}))
    else:
        measure_all(names)


if __name__ == "__main__":
    main()
