"""One server or host restarts, while the others keep running."""

import manual
from applications import costing_nothing, keeping_a_lock, writing
from group import Group, eventually, info


def test_a_reboot_and_a_crash_of_the_primary(group: Group) -> None:
    rebooted = group.primary()

    with costing_nothing(group, "the reboot"):
        rebooted.shut_down()
        saved_by_sentinel = rebooted.file(manual.sentinel_file(rebooted)).read_text()
        rebooted.boot()

    # The host's Sentinel has run for long enough to see the switch.
    crashed = group.primary()
    assert crashed is not rebooted
    assert f"sentinel monitor {crashed.group_name} {crashed.address} " in saved_by_sentinel

    with writing(group) as application:
        with keeping_a_lock(group):
            run_id = info(crashed)["run_id"]
            crashed.run(f"systemctl kill --signal KILL {group.unit}")
            eventually("systemd has restarted the server", lambda: info(crashed)["run_id"] != run_id)

        # Replication is asynchronous, so a crash can lose the write in flight.
        assert len(application.lost()) <= 1


def test_the_rolling_restart_of_the_manual(group: Group) -> None:
    beginnings = ["export REDISCLI_AUTH", "/usr/share/redislock/stop-hook.sh", "systemctl start redis-server"]
    steps = "".join(manual.block("operate.md", beginning) for beginning in beginnings)

    with costing_nothing(group, "the rolling restart"):
        for host in [*group.replicas(), group.primary()]:
            run_id = info(host)["run_id"]
            output = host.run(manual.for_family(host, steps))
            assert info(host)["run_id"] != run_id, output


def test_a_frozen_server_can_be_restarted(group: Group) -> None:
    host = group.replicas()[0]
    run_id = info(host)["run_id"]

    with costing_nothing(group, "the restart"):
        host.run(f"systemctl kill --signal STOP {group.unit}")
        host.run(f"systemctl restart {group.unit}")

    assert info(host)["run_id"] != run_id
