"""A machine loses power: its servers answer nothing and close nothing, and new connections to them hang.

All drivers play on the same servers, with their libraries' default settings and default leases.
"""

import asyncio
import itertools
import os
import signal
import socket
import time
from contextlib import AsyncExitStack, suppress

from deployments import add_replica, form_cluster
from registry import shared_deployment
from stage import Inconclusive, Order, Stage, each, end_first_quarantine, fields, until, until_promoted

from kit.aio import ask, info, start, start_sentinel
from kit.resp import ServerError

# In seconds. Holders must keep their locks if a new primary grants within this time.
LONGEST_FAILOVER = 12
# Every lease of the old primary is over after 30 s, and each holder then needs further renewals.
WATCHED_FOR = 45
# Five leases begin this far apart, so that the silence meets each phase of the renewal interval.
BETWEEN_LEASES = 2
# This tag is in slot 15495, which the last primary of a cluster serves.
TAG = "{a}"


class Application:
    """The locks of one driver, and their judge."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._locks: dict[str, Order] = {}
        self._notices: list[Order] = []

    async def take_locks(self) -> None:
        s = self._stage
        second_key = f"{TAG}{s.second_key}"

        for number, options in enumerate([[], ["shared"], [f"also={second_key}"], ["label=job"], []]):
            key = f"{TAG}{s.key}:{number}"
            lock = s.acquire("renew", *options, key=key)
            await lock.answers("granted")

            self._locks[key] = lock
            if f"also={second_key}" in options:
                self._locks[second_key] = lock

            self._notices.append(s.order("watch", lock))
            await asyncio.sleep(BETWEEN_LEASES if number < 4 else 0)

        # The waiter's requests hang in the library, and must not hold up the renewals.
        self._waiter = s.acquire("renew", key=key)
        await until(lambda: ask(s.network.server, "LOCK.WAITERS", key), bool)

    async def keeps_its_locks(self, primary: int, end: float) -> None:
        """A rival tries to take each lock until `end`."""
        s = self._stage
        s.network.server = primary
        lost: set[str] = set()

        while time.monotonic() < end:
            await asyncio.sleep(1)

            for key in self._locks.keys() - lost:
                if await grants(primary, key):
                    belief = await s.order("check", self._locks[key]).answers("ok", "lost")
                    assert belief == "lost", f"{key} has two holders"
                    lost.add(key)

        for key, lock in self._locks.items():
            tokens = [holder["fence"] for holder in await s.holders(key)]
            if await s.order("check", lock).answers("ok", "lost") == "lost":
                lost.add(key)
            else:
                assert tokens == [lock.fence], f"the client believes in a lease of {key} that the server lacks"

        if lost:
            raise LocksLost(f"{len(lost)} of {len(self._locks)} keys are lost")

        assert not any(notice.done() for notice in self._notices), "the client told of a loss"
        assert not (self._waiter.done() and self._waiter.result().startswith("granted")), "the waiter holds, too"


class LocksLost(AssertionError):
    """Unlike two holders, this is excused if the failover took too long."""


async def grants(server: int, key: str) -> bool:
    with suppress(ServerError):
        return bool(await ask(server, "LOCK.REENTER", key, "rival", 1000, "HOLD", 1))
    return False


def fill_accept_queue(port: int) -> None:
    """The kernel accepts connections for a stopped process until this queue is full. Then it drops their packets."""
    with suppress(TimeoutError):
        while True:
            socket.create_connection(("127.0.0.1", port), timeout=0.5).close()


async def silence(machine: list[int]) -> None:
    """Unlike a packet filter, this needs no privileges. It is also harsher, since TCP keepalive notices nothing."""
    for process in [int(await info(port, "process_id", "server")) for port in machine]:
        os.kill(process, signal.SIGSTOP)

    await asyncio.gather(*(asyncio.to_thread(fill_accept_queue, port) for port in machine))


async def survive(stages: list[Stage], machine: list[int], successor: int) -> None:
    applications = {stage: Application(stage) for stage in stages}
    await each(stages, lambda stage: applications[stage].take_locks())
    if all(stage.failure for stage in stages):
        return

    # A grant needs only one of the replicas, and that may have been the other one.
    await ask(machine[0], "SET", f"{TAG}replicated", "yes")
    await until(lambda: ask(successor, "KEYS", f"{TAG}replicated"), bool)

    began = time.monotonic()
    await silence(machine)
    await until_promoted(successor)
    await until(lambda: info(successor, "lock_majority"), lambda majority: majority == "1")
    failover = time.monotonic() - began

    await each(stages, lambda stage: applications[stage].keeps_its_locks(successor, began + WATCHED_FOR))
    await until(lambda: grants(successor, f"{TAG}free"), bool)

    excuse_slow_failover(stages, failover)


def excuse_slow_failover(stages: list[Stage], failover: float) -> None:
    """Makes lost locks inconclusive if the failover, in seconds, took longer than holders must survive."""
    for stage in stages:
        if failover > LONGEST_FAILOVER and isinstance(stage.failure, LocksLost):
            stage.failure = Inconclusive(f"{stage.failure}, but the failover took {failover:.0f} s")


def others(ports: list[int]) -> str:
    return "others=" + ",".join(map(str, ports))


@shared_deployment()
async def the_machine_with_the_primary_and_the_first_sentinel_goes_silent(stages: list[Stage]) -> None:
    name = stages[0].server_name

    async with AsyncExitStack() as servers:
        old = await servers.enter_async_context(start(name, replicas=2))
        follows = ("--replicaof", "127.0.0.1", str(old))
        new = await servers.enter_async_context(start(name, *follows, replicas=2))
        await servers.enter_async_context(start(name, *follows, "--replica-priority", "0", replicas=2))
        await end_first_quarantine(old, replicas=2)

        sentinels = [await servers.enter_async_context(start_sentinel(name, "primary", old)) for _ in range(3)]
        first, *rest = sentinels

        # Only the last Sentinel can reach its quorum, so no split vote delays the failover.
        for sentinel, quorum in zip(sentinels, [3, 3, 2], strict=True):
            await ask(sentinel, "SENTINEL", "SET", "primary", "quorum", quorum, "down-after-milliseconds", 5000)

        async def known_peers() -> set[tuple[str, str]]:
            views = [fields(await ask(sentinel, "SENTINEL", "MASTER", "primary")) for sentinel in sentinels]
            return {(view["num-other-sentinels"], view["num-slaves"]) for view in views}

        await until(known_peers, lambda counts: counts == {("2", "2")})

        kind = f"sentinel=primary {others(rest)} defaults"
        await each(stages, lambda stage: stage.connect_directly(old, address=first, kind=kind))
        await survive(stages, machine=[old, first], successor=new)


@shared_deployment()
async def a_primary_of_a_cluster_goes_silent(stages: list[Stage]) -> None:
    name = stages[0].server_name
    options = ("--cluster-enabled", "yes", "--cluster-node-timeout", "5000", "--cluster-allow-replica-migration", "no")

    async with AsyncExitStack() as servers:
        voters = [await servers.enter_async_context(start(name, *options)) for _ in range(2)]
        old, new, other = [await servers.enter_async_context(start(name, *options, replicas=2)) for _ in range(3)]
        await ask(other, "CONFIG", "SET", "cluster-replica-no-failover", "yes")

        await form_cluster([*voters, old])
        await asyncio.gather(add_replica(new, old, voters), add_replica(other, old, [*voters, new]))
        await end_first_quarantine(old, replicas=2)

        # CLUSTER SLOTS hides a replica until the member has heard that it has data.
        async def shard_sizes() -> set[int]:
            views = [await ask(member, "CLUSTER", "SLOTS") for member in (*voters, old)]
            return {len(nodes) for _, _, *nodes in itertools.chain(*views) if nodes[0][1] == old}

        await until(shard_sizes, lambda sizes: sizes == {3})

        await each(stages, lambda stage: stage.connect_directly(old, kind=f"cluster {others(voters)} defaults"))
        await survive(stages, machine=[old], successor=new)
