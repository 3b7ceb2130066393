"""The stop hook starts no second failover, and lets no write reach a primary that the Sentinels have given up."""

import signal

import pytest
from faulty_cli import Breakpoint, faulty_cli
from groups import SentinelGroup
from hook_faults import (
    REQUEST,
    configure_sentinels,
    losing_no_write,
    run_hook_until,
    run_hook_until_it_has_switched,
    started_group,
    wait_for_recovery,
    wait_for_successor,
)
from nodes import Node, Outcome, Site


def count_requests(hook: Outcome) -> int:
    return hook.output.count("asking the Sentinel")


def count_promotions(group: SentinelGroup) -> int:
    return sum(sentinel.server.log().count("+promoted-slave") for sentinel in group.sentinels)


def addresses(sentinels: list[Node]) -> str:
    return " ".join(sentinel.address for sentinel in sentinels)


@pytest.mark.on_every_server
async def test_the_server_stalls_just_before_the_request(site: Site) -> None:
    """The Sentinel has replied that this is the primary. While the hook renews its pause, the Sentinels replace it."""
    group = await started_group(site)
    primary = group.servers[0]
    first, leader, last = group.sentinels
    delay = Breakpoint(site)

    paused = site.folder / "paused"
    checked = site.folder / "checked"
    cases = f"""
        *" PAUSE "*) : >"{paused}"; if [ -e "{checked}" ]; then {delay.commands}; fi ;;
        *" {first.port} INFO "*) [ ! -e "{paused}" ] || : >"{checked}" ;;
    """

    # Only one Sentinel can reach its quorum, so the election can't end in a tie.
    for sentinel in (first, last):
        await sentinel.ask("SENTINEL", "SET", "locks", "quorum", 4)

    async with losing_no_write(group):
        running = await run_hook_until(delay, primary, cases)
        primary.server.process.send_signal(signal.SIGSTOP)
        await configure_sentinels(group, "down-after-milliseconds", 5000)
        promoted = await wait_for_successor(group)

        await configure_sentinels(group, "down-after-milliseconds", 30_000)
        primary.server.process.send_signal(signal.SIGCONT)
        delay.release()
        hook = await running

        assert (hook.status, count_requests(hook)) == (0, 0), hook

    assert "+elected-leader" in leader.server.log()
    assert await group.primaries() == [promoted]


@pytest.mark.parametrize("known_sentinels", [2, pytest.param(3, marks=pytest.mark.thorough)])
async def test_one_connection_to_the_asked_sentinel_fails(site: Site, known_sentinels: int) -> None:
    """That Sentinel has accepted the request, and is slow. So the others know of no failover yet."""
    group = await started_group(site)
    asked = group.sentinels[0]
    process = asked.server.process
    delay = Breakpoint(site)

    accepted = site.folder / "accepted"
    failed = site.folder / "failed"
    slept = site.folder / "slept"
    clock = site.folder / "clock"

    # From the request until the hook first sleeps, its clock stands still. So a busy machine can't use up its wait.
    cases = f"""
        *" {asked.port} "{REQUEST}) "$cli" "$@"; kill -STOP {process.pid}; : >"{accepted}"; exit ;;
        *" {asked.port} "*) if [ -e "{accepted}" ] && [ ! -e "{failed}" ]; then : >"{failed}"; exit 1; fi ;;
        *" PING "*) if [ -e "{failed}" ]; then : >"{slept}"; {delay.commands}; fi ;;
        *" TIME "*)
            if [ ! -e "{accepted}" ] || [ -e "{slept}" ]; then "$cli" "$@" >"{clock}"; fi
            read -r seconds <"{clock}"
            echo "$seconds"
            exit
            ;;
    """

    async with losing_no_write(group):
        sentinels = addresses(group.sentinels[:known_sentinels])
        running = await run_hook_until(delay, group.servers[0], cases, REDISLOCK_SENTINELS=sentinels)

        process.send_signal(signal.SIGCONT)
        await wait_for_successor(group)
        delay.release()
        hook = await running

        assert (hook.status, count_requests(hook)) == (0, 1), hook

    assert count_promotions(group) == 1


@pytest.mark.thorough
async def test_the_next_sentinel_is_asked_if_the_request_has_not_arrived(site: Site) -> None:
    group = await started_group(site)
    cli = faulty_cli(site, f'*" {group.sentinels[0].port} "{REQUEST}) exit 1 ;;')

    async with losing_no_write(group):
        hook = await group.servers[0].script("stop-hook.sh", REDISLOCK_CLI=cli)

    assert (hook.status, count_requests(hook)) == (0, 2), hook
    assert count_promotions(group) == 1


@pytest.mark.thorough
async def test_a_replica_that_leaves_during_the_pause_does_not_prevent_the_switch(site: Site) -> None:
    """It looks like a promotion, but the Sentinels are idle."""
    group = await started_group(site)
    primary, leaving, staying = group.servers
    sentinel = group.sentinels[0]
    delay = Breakpoint(site)

    async with losing_no_write(group):
        cases = f'*" PAUSE "*) {delay.commands} ;;'
        running = await run_hook_until(delay, primary, cases, REDISLOCK_SENTINELS=sentinel.address)

        leaving.server.kill()
        await primary.shows(connected_slaves=1)
        delay.release()

        await staying.shows(role="master")
        await leaving.start()
        hook = await running

    assert count_requests(hook) == 1, hook
    assert await group.primaries() == [staying]


@pytest.mark.thorough
async def test_the_hook_asks_for_no_failover_that_only_a_missing_replica_reveals(site: Site) -> None:
    """The first Sentinel hears of another one's failover only after its reply to INFO."""
    group = await started_group(site)
    first, leader, _ = group.sentinels
    delay = Breakpoint(site)
    cases = f"""
        *" PAUSE "*) {delay.commands} ;;
        *" {first.port} INFO "*) echo sentinel_tilt:0; exit ;;
    """

    async with losing_no_write(group):
        running = await run_hook_until(delay, group.servers[0], cases)
        await leader.ask("SENTINEL", "FAILOVER", "locks")
        promoted = await wait_for_successor(group)
        delay.release()
        hook = await running

        assert (hook.status, count_requests(hook)) == (0, 0), hook

    assert await group.primaries() == [promoted]


@pytest.mark.thorough
async def test_the_hook_asks_for_no_failover_after_one_that_has_left_a_replica_behind(site: Site) -> None:
    """The failover ends before the hook lists its replicas, so it sees none of them leave."""
    group = await started_group(site)
    primary, *replicas = group.servers
    delay = Breakpoint(site)

    running = await run_hook_until(delay, primary, f'*" REPLICAOF localhost "*) {delay.commands} ;;')
    await group.sentinels[1].ask("SENTINEL", "FAILOVER", "locks")
    promoted = await wait_for_successor(group)
    [other] = [replica for replica in replicas if replica is not promoted]

    await other.ask("REPLICAOF", "127.0.0.1", primary.port)
    await other.shows(master_port=primary.port, master_link_status="up")
    delay.release()
    hook = await running

    assert count_requests(hook) == 0, hook
    assert await group.primaries() == [promoted]


@pytest.mark.thorough
async def test_the_hook_warns_of_lost_writes_if_its_server_is_promoted_again(site: Site) -> None:
    group = await started_group(site)
    primary = group.servers[0]
    delay = Breakpoint(site)

    running = await run_hook_until_it_has_switched(delay, group)
    await wait_for_successor(group)

    # Otherwise the Sentinels would soon make it a replica again.
    for sentinel in group.sentinels:
        await sentinel.ask("SENTINEL", "REMOVE", "locks")

    await primary.ask("REPLICAOF", "NO", "ONE")
    delay.release()
    hook = await running

    assert (hook.status, "is a primary again" in hook.output) == (1, True), hook
    assert "has taken over" not in hook.output


async def crash_promoted_replica(group: SentinelGroup) -> Node:
    """Its configuration file names the old primary again, as a read-only file or a container's would."""
    promoted = await wait_for_successor(group)
    promoted.server.kill()

    with promoted.file.open("a") as file:
        file.write(f"\nreplicaof 127.0.0.1 {group.servers[0].port}\n")

    return promoted


async def recovers_without_the_old_primary(group: SentinelGroup, hook: Outcome) -> None:
    assert (hook.status, "is a replica again" in hook.output) == (1, True), hook
    assert not await group.servers[0].is_primary()

    await wait_for_recovery(group)


@pytest.mark.slow
@pytest.mark.on_every_server
@pytest.mark.parametrize("replicas", [2, pytest.param(1, marks=pytest.mark.thorough)])
async def test_the_promoted_replica_restarts_as_a_replica(site: Site, replicas: int) -> None:
    group = await started_group(site, replicas)
    delay = Breakpoint(site)

    async with losing_no_write(group):
        running = await run_hook_until(delay, group.servers[0], f'{REQUEST}) "$cli" "$@"; {delay.commands}; exit ;;')
        promoted = await crash_promoted_replica(group)
        await promoted.start()
        delay.release()

        await recovers_without_the_old_primary(group, await running)


@pytest.mark.slow
@pytest.mark.thorough
async def test_the_promoted_replica_restarts_while_the_only_known_sentinel_is_out_of_reach(site: Site) -> None:
    group = await started_group(site)
    sentinel = group.sentinels[0]
    delay = Breakpoint(site)

    accepted = site.folder / "accepted"
    failed = site.folder / "failed"
    cases = f"""
        {REQUEST}) "$cli" "$@"; : >"{accepted}"; {delay.commands}; exit ;;
        *" {sentinel.port} "*) if [ -e "{accepted}" ] && [ ! -e "{failed}" ]; then : >"{failed}"; exit 1; fi ;;
    """

    async with losing_no_write(group):
        running = await run_hook_until(delay, group.servers[0], cases, REDISLOCK_SENTINELS=sentinel.address)
        promoted = await crash_promoted_replica(group)
        await promoted.start()
        delay.release()

        await recovers_without_the_old_primary(group, await running)


@pytest.mark.slow
@pytest.mark.thorough
async def test_the_promoted_replica_is_back_only_for_the_hooks_last_wait(site: Site) -> None:
    group = await started_group(site)
    primary, *replicas = group.servers
    delay = Breakpoint(site)

    # The hook sleeps for half a second only in its last wait. Until then, it can't reach the promoted replica.
    accepted = site.folder / "accepted"
    is_back = site.folder / "is-back"
    questions = " | ".join(f'*" {replica.port} "*' for replica in replicas)
    cases = f"""
        {REQUEST}) "$cli" "$@"; : >"{accepted}"; {delay.commands}; exit ;;
        *" -i 0.5 PING "*) : >"{is_back}" ;;
        {questions}) if [ -e "{accepted}" ] && [ ! -e "{is_back}" ]; then exit 1; fi ;;
    """

    async with losing_no_write(group):
        running = await run_hook_until(delay, primary, cases)
        promoted = await crash_promoted_replica(group)
        await promoted.start()
        delay.release()

        await recovers_without_the_old_primary(group, await running)
