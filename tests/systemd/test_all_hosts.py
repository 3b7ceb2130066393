"""All three hosts go down, and come back."""

import time
from collections.abc import Callable

import pytest
from applications import Application, keeping_a_lock, writing
from group import Group, concurrently, primary_among
from hosts import Host

COLD_START_SECONDS = 90
"""How long the replicas wait for their primary."""

FEW_WRITES = 40
"""Two seconds of writes, doubled for a busy machine. A hook that waits for stopped replicas loses 200."""

Shutdown = Callable[[Group, Application], float]
"""Turns all hosts off. Returns the time at which the last primary began to go down."""


def at_once(group: Group, application: Application) -> float:
    began = time.monotonic()
    concurrently(Host.shut_down, group.hosts)

    return began


def primary_first(group: Group, application: Application) -> float:
    """Each primary hands its role over, so the first host's Sentinel is left with an outdated primary."""
    running = list(group.hosts)

    while running:
        host = primary_among(running)
        application.wait_for_write()
        began = time.monotonic()

        host.shut_down()
        running.remove(host)

    return began


def replicas_first(group: Group, application: Application) -> float:
    primary = group.primary()
    concurrently(Host.shut_down, group.others(primary))
    application.wait_for_write()

    began = time.monotonic()
    primary.shut_down()

    return began


def power_cut(group: Group, application: Application) -> float:
    began = time.monotonic()
    concurrently(Host.cut_power, group.hosts)

    return began


@pytest.mark.parametrize("shut_down", [at_once, replicas_first])
def test_a_primary_that_misses_the_wait_loses_few_writes_to_the_hook(group: Group, shut_down: Shutdown) -> None:
    with writing(group) as application:
        began = shut_down(group, application)
        late = application.last_primary

        concurrently(Host.boot, group.others(late))
        primary_among(group.others(late))
        application.wait_for_write()

        late.boot()
        group.wait_until_complete()

        # Plain Redis loses the earlier ones, too.
        assert len(application.lost(since=began)) <= FEW_WRITES


# The longest delay leaves a busy machine some time for the boot.
@pytest.mark.parametrize(
    ("shut_down", "seconds"), [(replicas_first, COLD_START_SECONDS - 5), (primary_first, 30), (at_once, 30)]
)
def test_a_late_primary_loses_no_write(group: Group, shut_down: Shutdown, seconds: int) -> None:
    with writing(group) as application:
        with keeping_a_lock(group):
            shut_down(group, application)
            late = application.last_primary

            due = time.monotonic() + seconds
            concurrently(Host.boot, group.others(late))
            time.sleep(max(0, due - time.monotonic()))
            late.boot()

        assert application.lost() == []


def seconds_of_start(host: Host, unit: str) -> float:
    """How long systemd has waited for the server."""
    began = int(host.run(f"systemctl show --value --property InactiveExitTimestampMonotonic {unit}"))
    ended = int(host.run(f"systemctl show --value --property ActiveEnterTimestampMonotonic {unit}"))

    assert ended > began
    return (ended - began) / 1e6


def test_an_ordinary_cold_start_does_not_use_up_the_wait(group: Group) -> None:
    for shut_down in [at_once, primary_first, power_cut]:
        group.skip_quarantine()

        with writing(group) as application:
            with keeping_a_lock(group):
                shut_down(group, application)
                concurrently(Host.boot, group.hosts)

            starts = [round(seconds_of_start(host, group.unit)) for host in group.hosts]
            print(f"after {shut_down.__name__}, the servers took {starts} s to start")

            assert max(starts) < COLD_START_SECONDS
            assert application.lost() == []


def test_the_manuals_procedure_for_a_whole_group(group: Group) -> None:
    primary = group.primary()
    replicas = group.others(primary)
    sentinel = f"{primary.family}-sentinel"

    def run_on(hosts: list[Host], command: str) -> None:
        concurrently(lambda host: host.run(command), hosts)

    with writing(group) as application:
        with keeping_a_lock(group):
            run_on(group.hosts, f"systemctl stop {sentinel}")
            run_on([primary], f"systemctl stop {group.unit}")
            run_on(replicas, f"systemctl stop {group.unit}")

            run_on([primary], f"systemctl start {group.unit}")
            run_on(group.hosts, f"systemctl start {sentinel}")
            run_on(replicas, f"systemctl start {group.unit}")

        assert group.primary() is primary
        assert application.lost() == []
