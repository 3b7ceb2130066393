"""Without the setting `replicas`, the stop hook ends the new primary's quarantine, but only if no lease can be lost."""

from contextlib import suppress

import pytest
from faulty_cli import faulty_cli
from groups import SentinelGroup, permissions
from hook_faults import REQUEST
from load import LOCK, TTL, LongHolder, answer_to, beside_rivals, under_load
from nodes import OPERATOR, PASSWORD, Node, Site
from restarts import module_line, restart, restart_all
from slow_replicas import GroupWithSlowLinks

from kit.paths import LAST_MODULE, MODULE
from kit.resp import ServerError

LONG_QUARANTINE = "quarantine-time 600000"
"""It outlasts a test, so a quarantine that has ended was ended by the hook."""
MODES = [LONG_QUARANTINE, f"{LONG_QUARANTINE} quarantine yes"]
LEASE = 600_000


async def start(group: SentinelGroup, settings: str = LONG_QUARANTINE, *, is_permitted: bool = True) -> Node:
    """Starts the group without the setting `replicas`, and returns its primary."""
    group.module = f"{MODULE} {settings}"
    await group.start()

    if is_permitted:
        await permit_the_end(group)

    return group.servers[0]


async def permit_the_end(group: SentinelGroup) -> None:
    rule = permissions("servers under Sentinel without `replicas`, in addition")

    for server in group.servers:
        await server.ask("ACL", "SETUSER", OPERATOR, rule)
        await server.ask("CONFIG", "REWRITE")


async def successor_of(old: Node) -> Node:
    port = int((await old.info())["master_port"])
    return next(node for node in old.site.nodes if node.port == port)


@pytest.mark.quick
@pytest.mark.on_every_server
@pytest.mark.parametrize("settings", MODES, ids=["auto", "yes"])
async def test_a_switch_begins_no_quarantine(site: Site, settings: str) -> None:
    group = SentinelGroup(site)
    old = await start(group, settings)
    await old.ask("LOCK.ACQUIRE", LOCK, "anna", LEASE)

    # The clients that the hook sends to the new primary must not meet the quarantine either.
    async with under_load(group):
        hook = await old.script("stop-hook.sh")
        assert (hook.status, "has ended its quarantine" in hook.output) == (0, True), hook

    assert await answer_to("ben", await successor_of(old)) == "refused"


@pytest.mark.quick
async def test_without_the_permission_the_hook_switches_and_names_it(site: Site) -> None:
    old = await start(SentinelGroup(site), is_permitted=False)

    hook = await old.script("stop-hook.sh")

    assert (hook.status, "+lock.quarantine" in hook.output) == (0, True), hook
    assert await answer_to("ben", await successor_of(old)) == "QUARANTINE"


@pytest.mark.quick
async def test_the_quarantine_stays_if_the_old_primary_had_one(site: Site) -> None:
    old = await start(SentinelGroup(site))
    await old.ask("LOCK.ACQUIRE", LOCK, "anna", LEASE)

    # The crash loses Anna's lease, and the replicas then copy the empty primary.
    await crash_without_data(old)
    assert await answer_to("ben", old) == "QUARANTINE"

    hook = await old.script("stop-hook.sh")

    assert hook.status == 0, hook
    assert await answer_to("ben", await successor_of(old)) == "QUARANTINE"


async def crash_without_data(primary: Node) -> None:
    """Restarts the primary empty, and waits for its replicas."""
    await primary.ask("CONFIG", "SET", "appendonly", "no", "save", "")
    await primary.ask("CONFIG", "REWRITE")
    primary.server.kill()
    (primary.server.folder / "dump.rdb").unlink(missing_ok=True)

    await primary.start()
    await primary.shows(connected_slaves=2)


async def test_the_quarantine_stays_if_the_new_primary_lacks_a_grant(site: Site) -> None:
    group = GroupWithSlowLinks(site, first_priority=10)
    old = await start(group)
    lagging = group.servers[1]

    group.links[0].lag = 600
    await old.ask("LOCK.ACQUIRE", LOCK, "anna", TTL)
    hook = await old.script("stop-hook.sh")

    assert (hook.status, "it had not caught up" in hook.output) == (1, True), hook
    assert await answer_to("ben", lagging) == "QUARANTINE"


@pytest.mark.quick
async def test_the_quarantine_stays_if_the_old_primary_grants_during_the_switch(site: Site) -> None:
    old = await start(SentinelGroup(site))

    # The hook reads the offset for the second time after the promotion, and just before it demotes the server.
    asked = site.folder / "asked"
    as_admin = f'REDISCLI_AUTH={PASSWORD} "$cli" -p {old.port}'
    grant = f'{as_admin} CLIENT UNPAUSE; {as_admin} LOCK.ACQUIRE "{LOCK}" anna {TTL}'
    cases = f'{REQUEST}) : >"{asked}" ;;\n*" ROLE "*) [ ! -e "{asked}" ] || {{ {grant}; }} >/dev/null ;;'

    hook = await old.script("stop-hook.sh", REDISLOCK_CLI=faulty_cli(site, cases))

    assert (hook.status, "ended the pause too early" in hook.output) == (1, True), hook
    assert await answer_to("ben", await successor_of(old)) == "QUARANTINE"


@pytest.mark.quick
@pytest.mark.on_redis_7_0
async def test_an_eviction_just_before_the_pause_gives_no_second_holder(site: Site) -> None:
    """Before Redis 7.2, the pause keeps the module from writing such a lock back, so the replicas lack it."""
    old = await start(SentinelGroup(site))
    keys = [f"lock{number}" for number in range(20)]
    for key in keys:
        await old.ask("LOCK.ACQUIRE", key, "anna", LEASE)
    await old.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")

    evicted = site.folder / "evicted"
    commands = r"CONFIG SET maxmemory 1\r\nCLIENT PAUSE 15000 WRITE\r\nCONFIG SET maxmemory 0\r\n"
    evict = f'''printf "{commands}" | REDISCLI_AUTH={PASSWORD} "$cli" -p {old.port} --pipe >"{evicted}"'''
    cli = faulty_cli(site, f'*" CLIENT PAUSE "*) [ -e "{evicted}" ] || {evict} ;;')

    hook = await old.script("stop-hook.sh", REDISLOCK_CLI=cli)
    assert hook.status == 0, hook
    assert (await old.info())["evicted_keys"] != "0"

    new = await successor_of(old)
    for key in keys:
        with suppress(ServerError):
            assert await new.ask("LOCK.ACQUIRE", key, "ben", TTL) is None, key


@pytest.mark.quick
async def test_the_hook_begins_no_quarantine_of_quarantine_yes(site: Site) -> None:
    group = SentinelGroup(site)
    primary = await start(group, f"{LONG_QUARANTINE} quarantine yes", is_permitted=False)

    async def refuses(advice: str) -> None:
        hook = await primary.script("stop-hook.sh")

        assert (hook.status, "costs a whole quarantine" in hook.output, advice in hook.output) == (1, True, True), hook
        assert "pausing writes" not in hook.output
        assert await group.primaries() == [primary]

    await refuses("+lock.quarantine")
    assert (await group.servers[1].script("stop-hook.sh")).status == 0

    await permit_the_end(group)
    await crash_without_data(primary)
    await refuses("Try again when that is over")


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_an_upgrade_without_replicas_and_the_way_back_begin_no_quarantine(site: Site) -> None:
    """The hook switches from the last release to this module, and later from this module to the last release."""
    group = SentinelGroup(site, str(LAST_MODULE))
    await group.start()
    await permit_the_end(group)

    async with under_load(group):
        for module in (MODULE, LAST_MODULE):
            await restart_all(group, module_line(f"loadmodule {module}"))


@pytest.mark.thorough
@pytest.mark.on_every_server
@pytest.mark.parametrize("is_permitted", [True, False], ids=["hook_ends_quarantine", "quarantine_runs"])
async def test_a_job_keeps_its_lock_through_an_upgrade_with_default_settings(site: Site, is_permitted: bool) -> None:
    """The manual's rolling restart: the replicas first, and then the primary, whose role the stop hook hands over."""
    group = SentinelGroup(site, str(LAST_MODULE))
    await group.start()
    if is_permitted:
        await permit_the_end(group)

    old, *replicas = group.servers
    upgrade = module_line(f"loadmodule {MODULE}")
    job = await LongHolder.start(group, LOCK)

    async with beside_rivals(group):
        for replica in replicas:
            await restart(replica, upgrade)
        await job.renews()
        assert await group.primaries() == [old]

        await restart(old, upgrade)
        await job.renews()

        new = await successor_of(old)
        await new.shows(lock_quarantine=0)
        assert (f"LOCK.QUARANTINE END (user {OPERATOR}" in new.server.log()) == is_permitted

    await job.finishes()
    assert await answer_to("ben", new) == "granted"
