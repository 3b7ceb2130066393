"""The ways to move slots in docs/operate.md, and the faults of which that page warns."""

import asyncio
import re
import shlex

import pytest
from groups import SLOTS, Cluster, key_in, shell_block
from load import LOCK, TTL, under_load
from nodes import BOUND, PASSWORD, Node, Outcome, Site, run, until
from sender import Sender

from kit.resp import ServerError

pytestmark = pytest.mark.on_redis_8_and_valkey_9

SLOT = 0
"""It has `LOCK`, and locks of the load."""
LASTING_TTL = 600_000
"""Outlasts a test."""


class Migration:
    """Moves slots from the primary `old` to the primary `new`."""

    def __init__(self, cluster: Cluster, old: Node, new: Node) -> None:
        self.cluster = cluster
        self.old = old
        self.new = new
        self.is_valkey = cluster.site.server.startswith("valkey")

    @classmethod
    async def in_new_cluster(cls, site: Site) -> Migration:
        cluster = Cluster(site)
        await cluster.start()

        return cls(cluster, old=cluster.servers[0], new=cluster.servers[1])

    async def run_block(self, title: str, slots: str = "0 99") -> Outcome:
        """Runs the manual's commands with this title on these nodes, and stops at the first error."""
        cli = f"{shlex.quote(str(self.cluster.site.cli))} -e"
        replacements = {
            "redis-cli": cli,
            "valkey-cli": cli,
            "0 99": slots,
            "SLOT 42": f"SLOT {SLOT}",
            "10.0.0.1:6379": self.old.address,
            "10.0.0.4 6379": f"127.0.0.1 {self.new.port}",
            "-h 10.0.0.1": f"-p {self.old.port}",
            "-h 10.0.0.4": f"-p {self.new.port}",
            "OLD_ID": await self.old.ask("CLUSTER", "MYID"),
            "NEW_ID": await self.new.ask("CLUSTER", "MYID"),
        }

        examples = "|".join(map(re.escape, replacements))
        script = re.sub(examples, lambda found: replacements[found[0]], shell_block("operate", title))
        assert "10.0.0." not in script, "the manual has an address that this test does not replace"

        return await run("sh", "-ec", script, REDISCLI_AUTH=PASSWORD)

    async def begin_atomically(self, first: int, last: int) -> None:
        for primary in (self.old, self.new):
            await primary.shows(lock_majority=1, lock_quarantine=0)

        server = "Valkey 9" if self.is_valkey else "Redis 8.4"
        outcome = await self.run_block(f"Move slots on {server} or later", slots=f"{first} {last}")
        assert outcome.status == 0, outcome

    async def move_atomically(self, first: int, last: int) -> None:
        await self.begin_atomically(first, last)
        await self.wait_until_moved(last)

    async def wait_until_moved(self, slot: int) -> None:
        key = key_in(slot, "")

        async def has_ended() -> bool:
            return await self.cluster.primary_of(key) is self.new and await self.passes_the_check()

        await until("the slots have moved", has_ended)

    async def move_half(self) -> None:
        """Does what `reshard` does with `SLOT`, and breaks off after `LOCK`."""
        await self.new.ask("CLUSTER", "SETSLOT", SLOT, "IMPORTING", await self.old.ask("CLUSTER", "MYID"))
        await self.old.ask("CLUSTER", "SETSLOT", SLOT, "MIGRATING", await self.new.ask("CLUSTER", "MYID"))

        assert await self.old.ask("MIGRATE", "127.0.0.1", self.new.port, LOCK, 0, 60_000, "AUTH", PASSWORD) == "OK"

    async def fail_over(self) -> None:
        """Hands the old primary's role over with the stop hook. Its successor becomes `old`."""
        hook = await self.old.script("stop-hook.sh")
        assert hook.status == 0, hook

        self.old = self.cluster.at((await self.old.info())["master_port"])
        await self.old.shows(lock_majority=1, lock_quarantine=0)

    async def repair(self) -> None:
        """Finishes the migration by hand. `LOCK` must be held, and a rival asks for it after each step."""
        for title in ("Resume the migration", "Move the remaining keys", "Hand the slot over"):
            outcome = await self.run_block(title)
            assert outcome.status == 0, outcome
            assert not await self.acquire("rival")

        await self.wait_until_moved(SLOT)

    async def passes_the_check(self) -> bool:
        return (await self.run_block("Check the slots")).status == 0

    async def acquire(self, owner: str) -> bool:
        """Whether a client that follows redirections gets `LOCK`."""
        return await Sender(self.cluster, LOCK).send("LOCK.REENTER", owner, LASTING_TTL, "HOLD", 1) is not None

    async def is_held_only_by(self, owner: str) -> None:
        assert not await self.acquire("rival")
        assert await Sender(self.cluster, LOCK).send("LOCK.RENEW", owner, LASTING_TTL)


async def test_holders_keep_their_locks_while_a_shard_is_replaced_atomically(site: Site) -> None:
    cluster = Cluster(site)
    await cluster.start()

    async with under_load(cluster):
        new, *_ = await cluster.add_shard()
        migration = Migration(cluster, old=cluster.servers[0], new=new)

        await migration.move_atomically(SLOT, SLOT)
        await migration.move_atomically(SLOT + 1, SLOTS // 2 - 1)

    await migration.old.shows(role="master", lock_held=0)
    await new.shows(lock_replicas_online=2, lock_majority=1)


async def test_evicted_locks_survive_overlapping_migrations_once_the_node_stops_evicting(site: Site) -> None:
    migration = await Migration.in_new_cluster(site)
    cluster, old, new = migration.cluster, migration.old, migration.new
    slots = range(0, 8, 2)
    locks = [key_in(slot, f"lock:{number}") for slot in slots for number in range(10)]

    async def locks_in_keys() -> int:
        return sum([await old.ask("EXISTS", lock) for lock in locks])

    async def are_all_evicted() -> bool:
        return await locks_in_keys() == 0

    async def are_all_restored() -> bool:
        return await locks_in_keys() == len(locks)

    for lock in locks:
        assert await Sender(cluster, lock).send("LOCK.ACQUIRE", "anna", LASTING_TTL)

    # The server's own buffers are above this limit, so it stays full.
    await old.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", "500kb")
    await until("the locks are evicted", are_all_evicted)

    step = await migration.run_block("Stop evicting")
    assert step.status == 0, step
    await until("the locks are back in their keys", are_all_restored)
    await old.shows(lock_majority=1)

    # On Valkey, each range is a migration of its own, and they overlap. Redis runs only one at a time.
    if migration.is_valkey:
        new_id = await new.ask("CLUSTER", "MYID")
        ranges = [word for slot in slots for word in ("SLOTSRANGE", slot, slot, "NODE", new_id)]
        await old.ask("CLUSTER", "MIGRATESLOTS", *ranges)
        assert len(await old.ask("CLUSTER", "GETSLOTMIGRATIONS")) == len(slots)
    else:
        await new.ask("CLUSTER", "MIGRATION", "IMPORT", *[end for slot in slots for end in (slot, slot)])

    for slot in slots:
        await migration.wait_until_moved(slot)

    for lock in locks:
        assert not await Sender(cluster, lock).send("LOCK.ACQUIRE", "rival", LASTING_TTL)
        assert await Sender(cluster, lock).send("LOCK.RENEW", "anna", LASTING_TTL)


async def test_a_failover_during_an_atomic_migration_gives_no_second_holder(site: Site) -> None:
    migration = await Migration.in_new_cluster(site)
    assert await migration.acquire("anna")

    async def has_failed() -> bool:
        [task] = await migration.new.ask("CLUSTER", "GETSLOTMIGRATIONS")
        return "failed" in task

    # The migration stays in its snapshot until the failover ends it.
    await migration.old.ask("CONFIG", "SET", "rdb-key-save-delay", BOUND * 1_000_000)
    forks = int((await migration.old.info())["total_forks"])
    await migration.begin_atomically(SLOT, SLOT)
    await migration.old.shows(total_forks=forks + 1)

    await migration.fail_over()
    await migration.is_held_only_by("anna")

    # Redis tries again by itself.
    if migration.is_valkey:
        await until("the migration has failed", has_failed)
        await migration.cluster.agrees()
        await migration.begin_atomically(SLOT, SLOT)

    await migration.wait_until_moved(SLOT)
    await migration.is_held_only_by("anna")


async def test_a_failover_with_a_half_moved_slot_gives_a_second_holder_only_on_redis(site: Site) -> None:
    migration = await Migration.in_new_cluster(site)
    assert await migration.acquire("anna")
    await migration.move_half()
    await migration.is_held_only_by("anna")

    await migration.fail_over()

    if migration.is_valkey:
        await migration.is_held_only_by("anna")
        await migration.repair()
        await migration.is_held_only_by("anna")
        return

    assert await migration.acquire("ben")
    assert await migration.new.ask("LOCK.GUARD", LOCK, "anna", "EXISTS", LOCK, is_asking=True)

    # A shorter lease stands in for the wait until Anna's copy expires.
    await until("the lease is shorter", lambda: migration.new.ask("LOCK.RENEW", LOCK, "anna", 5000, is_asking=True))
    await migration.new.shows(lock_held=0)

    await migration.repair()
    await migration.is_held_only_by("ben")


async def test_holders_keep_their_locks_while_a_half_moved_slot_is_repaired(site: Site) -> None:
    migration = await Migration.in_new_cluster(site)
    cluster = migration.cluster
    several_keys = ("LOCK.MACQUIRE", 2, key_in(SLOT, "one"), key_in(SLOT, "other"), "carl", TTL)
    assert await migration.acquire("anna")

    async with under_load(cluster) as load:
        await migration.move_half()
        await load.short_locks_go_on()

        assert not await migration.passes_the_check()
        assert "open-slot" in [finding["rule"] for finding in await cluster.findings()]
        with pytest.raises(ServerError, match="TRYAGAIN"):
            await migration.new.ask(*several_keys, is_asking=True)

        await migration.repair()

    await migration.is_held_only_by("anna")
    await until("several keys are granted", lambda: migration.new.ask(*several_keys))
    await cluster.satisfies_the_doctor()


@pytest.mark.quick
async def test_cluster_fix_cancels_the_migration_and_so_gives_a_second_holder(site: Site) -> None:
    migration = await Migration.in_new_cluster(site)
    assert await migration.acquire("anna")

    # The tool gives the slot to the node that has most of its keys.
    await migration.old.ask("MSET", key_in(SLOT, "one"), 1, key_in(SLOT, "other"), 1)
    await migration.move_half()
    await migration.is_held_only_by("anna")

    # This holds the tool up before it moves Anna's lock back, as many other keys would.
    await migration.new.ask("CLIENT", "PAUSE", LASTING_TTL, "WRITE")

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(run(site.cli, "--cluster", "fix", migration.old.address, REDISCLI_AUTH=PASSWORD))

        await until("Ben gets the lock", lambda: migration.old.ask("LOCK.REENTER", LOCK, "ben", TTL, "HOLD", 1))
        await migration.new.shows(lock_held=1)
        await migration.new.ask("CLIENT", "UNPAUSE")
