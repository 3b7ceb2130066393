"""A unit that is not Debian's. Like RHEL's, it has another name, and stops the server with a command of its own."""

import manual
import pytest
from applications import costing_nothing
from group import Group, concurrently, eventually, info
from hosts import Host

UNIT = """
[Service]
Type=notify
User=redis
Group=redis
RuntimeDirectory=redis
ExecStart=/usr/bin/redis-server /etc/redis/redis.conf --daemonize no --supervised systemd
ExecStop=/usr/bin/redis-cli --no-auth-warning -a a-long-password SHUTDOWN
"""


def install_unit(host: Host) -> None:
    """Replaces Debian's unit for the server by one that is named after the family."""
    manual.install_package(host)
    manual.configure(host)

    host.run(f"systemctl disable {host.family}-server; systemctl mask {host.family}-server")
    host.append(f"/etc/systemd/system/{host.family}.service", manual.for_family(host, UNIT))


@pytest.fixture
def running_group(hosts: list[Host]) -> Group:
    """The recommended setup with that unit, and without the drop-in."""
    concurrently(install_unit, hosts)
    concurrently(lambda host: host.run("systemctl daemon-reload"), hosts)

    group = Group(hosts)
    group.unit = hosts[0].family
    group.start()

    return group


def test_the_hook_runs_in_place_of_the_units_own_stop(running_group: Group) -> None:
    group = running_group
    concurrently(lambda host: manual.install_drop_in(host, group.unit), group.hosts)
    host = group.primary()

    with costing_nothing(group, "the restart"):
        host.run(f"systemctl restart {group.unit}")

    assert f"{group.primary().address}:6379 has taken over, and this server can stop" in host.journal(group.unit)

    # Without the unit's own command, the server must still shut down in order.
    log = host.file(f"/var/log/{host.family}/{host.family}-server.log").read_text()
    assert "Received SIGTERM" in log
    assert "ready to exit" in log


def test_the_check_shows_a_drop_in_for_the_wrong_unit(hosts: list[Host]) -> None:
    host = hosts[0]
    install_unit(host)
    host.run(f"systemctl daemon-reload; systemctl start {host.family} {host.family}-sentinel")
    eventually("the server runs", lambda: info(host))

    manual.install_drop_in(host)
    assert not manual.is_drop_in_listed(host)

    manual.install_drop_in(host, host.family)
    assert manual.is_drop_in_listed(host)


def test_the_drop_in_lifts_the_default_limit_for_a_stop(hosts: list[Host]) -> None:
    host = hosts[0]
    install_unit(host)
    limit = f"systemctl daemon-reload; systemctl show --property TimeoutStopUSec --value {host.family}"
    assert host.run(limit).strip() == "1min 30s"

    manual.install_drop_in(host, host.family)
    assert host.run(limit).strip() == "infinity"
