"""Clients contend for locks while the primary fails. Prints how often two held a lock at once, how many long
holders lost their locks, and the longest pause.

Without arguments it plays the first event with the module alone: `make demo-failover`. `--all RUNS` plays every
event so many times with every lock, and prints JSON.
"""

import contextlib
import itertools
import json
import math
import random
import statistics
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from deployment import OWNER_PREFIX, Deployment, deployment
from redisson import redisson

from kit.paths import MODULE, VERSIONS
from kit.polling import ask, says
from kit.resp import Connection, ServerError
from kit.waiting import until

TTL = 5_000
# In seconds. A lost lease gets a second holder only if the work outlasts the failover, which takes about 3 s.
LONGEST_WORK = 4.5
LONG_TTL = 10_000
LONG_HOLDERS = 4
CLIENTS = 12
KEYS = 8
# A run mostly waits: it needs about an eighth of a core.
RUNS_AT_ONCE = 6

RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end"
RENEW = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end"


# Opens a connection to a port, with a timeout.
Connect = Callable[[int, float], Connection]


def directly(_: Deployment) -> AbstractContextManager[Connect]:
    return contextlib.nullcontext(Connection)


@dataclass
class LongLock:
    """A lock that is held for a whole run. Its key is its owner, too."""

    key: str
    token: int = 0


@dataclass
class Contestant:
    name: str
    settings: str
    acquire: Callable[[Connection, str, str], bool]
    release: Callable[[Connection, str, str], object]
    # Takes a long lock if it has no token yet, and else renews it. Returns its token, or None if it is lost.
    keep: Callable[[Connection, LongLock], int | None]
    start: Callable[[Deployment], AbstractContextManager[Connect]] = directly
    # Rivals run on servers without the module.
    module: Path | None = None


def set_nx(connection: Connection, key: str, owner: str) -> bool:
    return connection.call("SET", key, owner, "NX", "PX", TTL) is not None


def set_nx_and_wait(connection: Connection, key: str, owner: str) -> bool:
    return set_nx(connection, key, owner) and connection.call("WAIT", 1, 1000) >= 1


def delete(connection: Connection, key: str, owner: str) -> object:
    return connection.call("EVAL", RELEASE, 1, key, owner)


def try_lock(connection: Connection, key: str, _: str) -> bool:
    return connection.call("acquire", key, TTL) == 1


def unlock(connection: Connection, key: str, _: str) -> object:
    return connection.call("release", key)


def acquire(connection: Connection, key: str, owner: str) -> bool:
    return connection.call("LOCK.REENTER", key, OWNER_PREFIX + owner, TTL, "HOLD", 1) is not None


def release(connection: Connection, key: str, owner: str) -> object:
    return connection.call("LOCK.RELEASE", key, OWNER_PREFIX + owner, "ALL")


def keep_by_script(connection: Connection, lock: LongLock) -> int | None:
    if lock.token:
        return connection.call("EVAL", RENEW, 1, lock.key, lock.key, LONG_TTL)
    return connection.call("SET", lock.key, lock.key, "NX", "PX", LONG_TTL) and 1


def keep_by_watchdog(connection: Connection, lock: LongLock) -> int | None:
    return connection.call("check" if lock.token else "hold", lock.key) or None


def keep_by_renewal(connection: Connection, lock: LongLock) -> int | None:
    if lock.token:
        return connection.call("LOCK.RENEW", lock.key, lock.key, LONG_TTL, "GT")

    reply = connection.call("LOCK.REENTER", lock.key, lock.key, LONG_TTL, "HOLD", 1)
    return reply and reply[-1]


def keep_by_reclaim(connection: Connection, lock: LongLock) -> int | None:
    try:
        return keep_by_renewal(connection, lock)
    except ServerError as error:
        if not lock.token or not str(error).startswith("QUARANTINE"):
            raise
        return connection.call("LOCK.RENEW", lock.key, lock.key, LONG_TTL, "RECLAIM", lock.token)


SHORT_QUARANTINE = f"quarantine-time {LONG_TTL}"
REPLICAS = f"replicas 2 {SHORT_QUARANTINE} sync-long-leases yes"
WITHOUT_REPLICAS = Contestant("redislock", SHORT_QUARANTINE, acquire, release, keep_by_reclaim, module=MODULE)
WITH_REPLICAS = Contestant("redislock, replicas 2", REPLICAS, acquire, release, keep_by_reclaim, module=MODULE)

CONTESTANTS = [
    Contestant("SET NX PX", "", set_nx, delete, keep_by_script),
    Contestant("SET NX PX, WAIT 1", "", set_nx_and_wait, delete, keep_by_script),
    Contestant("Redisson RLock", "", try_lock, unlock, keep_by_watchdog, redisson),
    WITHOUT_REPLICAS,
    WITH_REPLICAS,
    Contestant("the same, without RECLAIM", REPLICAS, acquire, release, keep_by_renewal, module=MODULE),
]


@dataclass
class Lease:
    """The time for which a client was sure of a lock."""

    key: str
    start: float
    end: float


@dataclass
class Scene:
    """What all clients of one run share."""

    servers: Deployment
    contestant: Contestant
    connect: Connect


@dataclass
class Result:
    overlaps: int
    leases: int
    lost: int
    longest_pause: float
    promotions: int
    had_split_vote: bool


class Client(threading.Thread):
    """Takes a lock, works, and releases it. One that is `near` stays with the first primary for as long as it runs."""

    def __init__(self, scene: Scene, keys: list[str], longest_work: float, near: bool):
        super().__init__(daemon=True)
        self.servers = scene.servers
        self.contestant = scene.contestant
        self.connect = scene.connect
        self.keys = keys
        self.longest_work = longest_work
        self.near = near
        self.leases: list[Lease] = []
        self.is_done = threading.Event()

    def run(self) -> None:
        while not self.is_done.wait(0.02):
            port = self.port()
            with contextlib.suppress(OSError, ServerError), contextlib.closing(self.connect(port, 1.5)) as connection:
                while self.port() == port and not self.is_done.wait(0.02):
                    self.use_a_lock(connection)

    def port(self) -> int:
        is_near = self.near and says(self.servers.primary, "role:master")
        return self.servers.primary.port if is_near else self.servers.primary_port()

    def use_a_lock(self, connection: Connection) -> None:
        key = random.choice(self.keys) if self.keys else f"probe:{random.random()}"
        owner = uuid.uuid4().hex

        asked = time.monotonic()
        if not self.contestant.acquire(connection, key, owner):
            return

        start = time.monotonic()
        self.is_done.wait(random.uniform(0, self.longest_work))
        self.leases.append(Lease(key, start, min(time.monotonic(), asked + 0.99 * TTL / 1000)))
        self.contestant.release(connection, key, owner)


class LongHolder(threading.Thread):
    """Keeps one lock at the primary that the Sentinels name. It renews as the packages do."""

    def __init__(self, scene: Scene, key: str):
        super().__init__(daemon=True)
        self.scene = scene
        self.lock = LongLock(key)
        self.confirmed = 0.0
        self.is_lost = False
        self.is_done = threading.Event()

    def run(self) -> None:
        lease = LONG_TTL / 1000
        pause = 0.0

        while not self.is_lost and not self.is_done.wait(pause):
            asked = time.monotonic()
            deadline = self.confirmed + 0.99 * lease if self.lock.token else math.inf

            try:
                token = self.ask()
            except OSError, ServerError:
                self.is_lost = time.monotonic() > deadline
                pause = lease / 10
                continue

            self.is_lost = token is None or time.monotonic() > deadline
            self.lock.token = token or 0
            self.confirmed = asked
            pause = lease / 3

    def ask(self) -> int | None:
        with contextlib.closing(self.scene.connect(self.scene.servers.primary_port(), 1.5)) as connection:
            return self.scene.contestant.keep(connection, self.lock)


def await_promotion(servers: Deployment) -> None:
    until(lambda: any(says(replica, "role:master") for replica in servers.replicas), "a replica is promoted")


def cut_off(servers: Deployment) -> None:
    """The primary is partitioned, and then killed"""
    servers.network.silent = True
    servers.network.silence()
    await_promotion(servers)

    # The new primary's quarantine would cover a shorter partition, and hide that the old one goes on granting.
    time.sleep(LONG_TTL / 1000 + 3)
    servers.primary.kill()


def crash(servers: Deployment) -> None:
    """The primary is killed"""
    servers.primary.kill()
    await_promotion(servers)


def promote_lagging(servers: Deployment) -> None:
    """A lagging replica is promoted"""
    lagging, other = servers.replicas
    ask(other.port, "CONFIG", "SET", "replica-priority", 0)

    for name in ["masteruser", "masterauth"]:
        ask(lagging.port, "CONFIG", "SET", name, "nobody")
    ask(lagging.port, "CLIENT", "KILL", "TYPE", "master")

    time.sleep(2)
    crash(servers)


def restart_empty(servers: Deployment) -> None:
    """The primary restarts empty"""
    servers.primary.kill()
    (servers.primary.folder / "dump.rdb").unlink(missing_ok=True)
    servers.primary.start()


def switch(servers: Deployment) -> None:
    """A plain SENTINEL FAILOVER"""
    until(lambda: ask(servers.sentinels[0].port, "SENTINEL", "FAILOVER", "locks"), "a failover begins")
    until(lambda: servers.primary_port() != servers.network.port, "the Sentinel names the new primary")


EVENTS = [cut_off, crash, promote_lagging, restart_empty, switch]


def count_overlaps(leases: list[Lease]) -> int:
    pairs = itertools.combinations(leases, 2)
    return sum(one.key == other.key and one.start < other.end and other.start < one.end for one, other in pairs)


def play(contestant: Contestant, event: Callable[[Deployment], None]) -> Result:
    with deployment(contestant.settings, module=contestant.module) as servers, contestant.start(servers) as connect:
        scene = Scene(servers, contestant, connect)
        keys = [f"job:{number}" for number in range(KEYS)]
        clients = [Client(scene, keys, LONGEST_WORK, near=number % 2 == 0) for number in range(CLIENTS)]

        # Its keys are always free, so the time between its grants is the pause.
        probe = Client(scene, [], 0, near=False)

        holders = [LongHolder(scene, f"leader:{number}") for number in range(LONG_HOLDERS)]
        threads = [*clients, probe, *holders]

        for thread in threads:
            thread.start()
        until(lambda: all(holder.lock.token for holder in holders), "the long holders have their locks")
        # The clients have started together. A fixed delay would always meet them in the same phase.
        time.sleep(random.uniform(2, 4))

        event(servers)
        happened = time.monotonic()
        until(lambda: probe.leases[-1].start > happened, "grants go on")
        until(lambda: all(holder.is_lost or holder.confirmed > happened for holder in holders), "the holders know")
        time.sleep(3)

        # After a switch, the old primary may grant for a moment before the pause begins. The run must outlast it.
        waited = time.monotonic()
        until(lambda: probe.leases[-1].start > waited, "grants still go on")

        for thread in threads:
            thread.is_done.set()
        for thread in threads:
            thread.join()

        promotions = servers.promotions()
        had_split_vote = servers.had_split_vote()

    leases = [lease for client in clients for lease in client.leases]
    pause = max(later.start - earlier.start for earlier, later in itertools.pairwise(probe.leases))
    lost = sum(holder.is_lost for holder in holders)
    return Result(count_overlaps(leases), len(leases), lost, pause, promotions, had_split_vote)


def pause_after_promotion(contestant: Contestant) -> float:
    """The seconds from the promotion after a crash until the new primary grants."""
    with deployment(contestant.settings) as servers:
        crash(servers)
        promoted = time.monotonic()

        primary = next(replica for replica in servers.replicas if says(replica, "role:master"))
        until(lambda: ask(primary.port, "LOCK.ACQUIRE", "probe", random.random(), TTL), "the new primary grants")
        return time.monotonic() - promoted


def print_demo() -> None:
    print(f"{VERSIONS[0]}: a primary, two replicas, three Sentinels. {CLIENTS} clients contend for {KEYS} locks.")
    print(f"\n{cut_off.__doc__}:")

    for contestant in [WITHOUT_REPLICAS, WITH_REPLICAS]:
        print(f"  {contestant.name:26}", end="", flush=True)
        result = play(contestant, cut_off)
        print(f"{result.overlaps:3} overlaps in {result.leases:3} leases, longest pause {result.longest_pause:.1f} s")


def row(runs: list[Future[Result]], title: str) -> dict[str, float]:
    """The figures of one lock in one event. A run that fails is reported and counted, and does not spoil the others."""
    results = []

    for run in runs:
        if error := run.exception():
            error.add_note(f"in this row: {title}")
            traceback.print_exception(error)
        else:
            results.append(run.result())

    if not results:
        return {"runs": 0, "failed runs": len(runs)}

    return {
        "runs": len(results),
        "failed runs": len(runs) - len(results),
        "overlaps": sum(result.overlaps for result in results),
        "leases": sum(result.leases for result in results),
        "long leases lost": sum(result.lost for result in results),
        "long leases": LONG_HOLDERS * len(results),
        "pause": round(statistics.median(result.longest_pause for result in results) * 1e6),
        "split votes": sum(result.had_split_vote for result in results),
        "double promotions": sum(result.promotions > 1 for result in results),
    }


def print_figures(runs: int) -> None:
    started: dict[str, dict[str, list[Future[Result]]]] = {str(event.__doc__): {} for event in EVENTS}

    # A worker ends after its run, so it does not linger if this process is killed.
    with ProcessPoolExecutor(RUNS_AT_ONCE, max_tasks_per_child=1) as pool:
        for _, event, contestant in itertools.product(range(runs), EVENTS, CONTESTANTS):
            started[str(event.__doc__)].setdefault(contestant.name, []).append(pool.submit(play, contestant, event))

        crashes = [pool.submit(pause_after_promotion, WITH_REPLICAS) for _ in range(5)]

    table = {
        event: {name: row(its_runs, f"{event}; {name}") for name, its_runs in column.items()}
        for event, column in started.items()
    }

    pauses = [round(crash.result() * 1e6) for crash in crashes if not crash.exception()]
    longest = {"longest pause": max(pauses)} if pauses else {}
    table["after a promotion"] = {WITH_REPLICAS.name: {"runs": len(pauses), **longest}}

    print(json.dumps(table))


def main() -> None:
    match sys.argv[1:]:
        case ["--all", runs]:
            print_figures(int(runs))
        case []:
            print_demo()
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
