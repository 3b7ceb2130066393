"""A cluster gains a shard. Until its first slot has moved, no slot map shows it, so ASK names an unknown node."""

from asyncio import sleep
from contextlib import AsyncExitStack
from functools import partial

from deployments import form_cluster
from registry import deployment
from stage import Stage, until

from kit.aio import ask, start

# This tag is in that slot, which the last primary of a cluster serves.
TAG = "{a}"
SLOT = 15495
# The slot stays half moved while so many requests begin, half a second apart.
NEWCOMERS = 8


async def add_primary(new: int, nodes: list[int]) -> None:
    """Adds a node without slots, and waits until it and the others know each other."""
    new_id = await ask(new, "CLUSTER", "MYID")
    for node in nodes:
        await ask(new, "CLUSTER", "MEET", "127.0.0.1", node)

    for node in nodes:
        await until(partial(ask, node, "CLUSTER", "NODES"), lambda text: new_id in text)
    await until(lambda: ask(new, "CLUSTER", "INFO"), lambda text: "state:ok" in text)


@deployment()
async def holders_and_waiters_follow_the_first_slot_of_a_new_shard(s: Stage) -> None:
    async with AsyncExitStack() as servers:
        members = [start(s.server_name, "--cluster-enabled", "yes") for _ in range(4)]
        *others, old, new = [await servers.enter_async_context(member) for member in members]
        await form_cluster([*others, old])

        s.key = TAG + s.key
        await s.connect_directly(old, kind="cluster")
        holder = await s.holding()
        waiter = s.acquire()
        await until(s.waiters, bool)

        # These are the steps of `redis-cli --cluster add-node` and `reshard`.
        await add_primary(new, [*others, old])
        new_id = await ask(new, "CLUSTER", "MYID")
        await ask(new, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", await ask(old, "CLUSTER", "MYID"))
        await ask(old, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", new_id)
        assert await ask(old, "MIGRATE", "127.0.0.1", new, s.key, 0, 30_000) == "OK"

        renewal = s.order("renew", holder)
        newcomers = []
        for number in range(NEWCOMERS):
            newcomers.append(s.acquire(key=f"{s.key}:{number}"))
            await sleep(0.5)
        await until(lambda: ask(old, "INFO", "errorstats"), lambda text: "errorstat_ASK" in text)

        for node in (new, old, *others):
            await ask(node, "CLUSTER", "SETSLOT", SLOT, "NODE", new_id)
        s.network.server = new

        for lock in newcomers:
            await lock.answers("granted")
            await s.order("release", lock).answers("ok")

        # Some Redis libraries reach the node only when it has the slot. A renewal may give up before that.
        await renewal.answers("ok", "error")
        await s.order("renew", holder).answers("ok")
        assert [it["fence"] for it in await s.holders()] == [holder.fence]
        assert not waiter.done(), f"the wait has ended: {waiter.result()}"

        await s.order("release", holder).answers("ok")
        await s.holds_and_releases(waiter)
        assert await ask(new, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0, "a lock is left"
