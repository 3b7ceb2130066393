"""Where Debian's files, units and package manager meet ours."""

from contextlib import closing

import manual
import pytest
from applications import costing_nothing, writing
from group import SENTINEL, Group, ask, concurrently, eventually, info
from hosts import Host

from kit.resp import Connection, ServerError

MODULE = "/usr/lib/redis/modules/libredislock.so"


def restart_primary(group: Group) -> None:
    host = group.primary()

    with costing_nothing(group, "the restart"):
        host.run(f"systemctl restart {group.unit}")

    assert f"{group.primary().address}:6379 has taken over, and this server can stop" in host.journal(group.unit)


def ping_sentinel_without_password(host: Host) -> str:
    with closing(Connection(SENTINEL, host=host.address)) as connection:
        return str(connection.call("PING"))


def restart_all(group: Group, module_line: str) -> None:
    """A rolling restart that replaces all of the module's configuration."""
    for host in [*group.replicas(), group.primary()]:
        host.run(f"""
            {manual.block("operate.md", "export REDISCLI_AUTH")}
            systemctl stop {group.unit}
            sed --in-place -e '/^lock\\./d' -e 's|^loadmodule.*|{module_line}|' {manual.server_file(host)}
            systemctl start {group.unit}
            until /usr/share/redislock/ready-probe.sh --without-module; do sleep 1; done
        """)


def write_plain_files(host: Host) -> None:
    def are_plain() -> bool:
        fields = info(host)

        if fields["lock_aof_plain"] == "0":
            ask(host, "BGREWRITEAOF")
        elif fields["lock_dump_plain"] == "0":
            ask(host, "BGSAVE")

        return fields["lock_aof_plain"] == fields["lock_dump_plain"] == "1"

    eventually(f"the files of {host} are plain", are_plain)


def remove_module(group: Group) -> None:
    """The procedure of operate.md, with the scripts left in place."""
    for host in group.hosts:
        ask(host, "CONFIG", "SET", "lock.retire", "yes")
        ask(host, "CONFIG", "REWRITE")
    eventually("no lock is left", lambda: all(info(host)["lock_held"] == "0" for host in group.hosts))

    restart_all(group, f"loadmodule {MODULE} retire yes")
    concurrently(write_plain_files, group.hosts)
    restart_all(group, "")


def test_systemd_does_not_cut_off_a_raised_wait(group: Group) -> None:
    missing, waiting = group.replicas()

    # This is longer than systemd's default limit for a stop.
    waiting.append(manual.variables_file(waiting), "REDISLOCK_WAIT=92\n")

    with writing(group) as application:
        missing.run(f"systemctl stop {group.unit}")
        waiting.run(f"systemctl restart {group.unit}")
        assert "Try again when that one is ready" in waiting.journal(group.unit)

        missing.run(f"systemctl start {group.unit}")
        assert application.lost() == []


def test_the_server_starts_after_the_module_and_the_package_are_removed(group: Group) -> None:
    with writing(group) as application:
        remove_module(group)

        host = group.replicas()[0]
        host.run(f"apt-get purge --yes redislock; systemctl restart {group.unit}")
        eventually("the replica is in sync", lambda: info(host)["master_link_status"] == "up")

        assert "lock_held" not in info(host)
        assert "delete the drop-in" in host.journal(group.unit)
        assert application.lost() == []


def test_the_hook_finds_its_group_beside_debians_mymaster(stopped_group: Group) -> None:
    # Only one host keeps Debian's lines. Several such Sentinels confuse each other, since each announces 127.0.0.1.
    first = stopped_group.hosts[0]
    ours = first.file(manual.sentinel_file(first))
    debians = first.file(f"{manual.sentinel_file(first)}.debian")
    ours.write_text(debians.read_text() + ours.read_text())

    # The hook gets the answer with two groups last.
    first.append(manual.variables_file(first), 'REDISLOCK_SENTINELS="10.0.0.2 10.0.0.3 10.0.0.1"\n')

    # The group mymaster has no password for the servers.
    for host in stopped_group.hosts:
        host.run(f"sed --in-place /a-long-password/d /etc/{host.family}/*")
        host.append(manual.server_file(host), "protected-mode no\n")

    stopped_group.start()
    restart_primary(stopped_group)

    # This is why the manual says to replace the file.
    assert ping_sentinel_without_password(first) == "PONG"


def test_the_hook_finds_a_server_that_does_not_listen_on_loopback(stopped_group: Group) -> None:
    for host in stopped_group.hosts:
        host.append(manual.server_file(host), f"bind {host.address}\n")

    stopped_group.start()
    restart_primary(stopped_group)


def test_the_setup_of_the_manual_is_sound(group: Group) -> None:
    host = group.primary()

    doctor = manual.block("setup.md", "REDISCLI_AUTH=a-long-password redislock doctor")
    assert host.run(manual.for_group(host, doctor)) == ""
    assert manual.is_drop_in_listed(host)
    with pytest.raises(ServerError, match="NOAUTH"):
        ping_sentinel_without_password(host)

    restart_primary(group)


def test_the_module_does_not_run_without_the_start_wait(hosts: list[Host]) -> None:
    host = hosts[0]
    unit = f"{host.family}-server"
    manual.install_package(host)
    manual.configure(host)
    manual.install_drop_in(host)
    host.file(f"/var/lib/{host.family}/start-empty").touch()

    host.run("mv /usr/share/redislock /root/")
    host.run(f"! systemctl start {unit}")
    eventually("the journal names the cause", lambda: "start-wait.sh: not found" in host.journal(unit))

    host.run(f"mv /root/redislock /usr/share/; systemctl reset-failed; systemctl restart {unit}")
    assert "lock_held" in info(host)


def test_a_copied_address_is_noticed_in_debians_sandbox(hosts: list[Host]) -> None:
    first, host, _ = hosts
    unit = f"{host.family}-server"
    manual.install_package(host)
    manual.configure(host)
    manual.install_drop_in(host)
    host.append(manual.variables_file(host), f"REDISLOCK_ADDRESS={first.address}:6379\n")

    host.run(f"systemctl start --no-block {unit}")

    eventually("the journal names the cause", lambda: f"own address, {host.address}:6379" in host.journal(unit))


def test_debians_unit_loads_the_module_only_from_usr_lib(hosts: list[Host]) -> None:
    host = hosts[0]
    unit = f"{host.family}-server"
    manual.install_package(host)

    configuration = host.file(manual.server_file(host))
    usual = configuration.read_text() + host.file("/usr/share/redislock/redis.conf").read_text()

    configuration.write_text(usual.replace(MODULE, "/usr/local/lib/libredislock.so"))
    host.run(f"cp {MODULE} /usr/local/lib/")
    host.run(f"! systemctl start {unit}")
    assert "failed to map segment" in host.file(f"/var/log/{host.family}/{unit}.log").read_text()

    configuration.write_text(usual)
    host.run(f"systemctl reset-failed; systemctl restart {unit}")
    assert int(host.run(f"{host.family}-cli LOCK.ACQUIRE job anna 1000")) > 0


def test_the_lease_file_works_in_debians_sandbox(hosts: list[Host]) -> None:
    host = hosts[0]
    unit = f"{host.family}-server"
    manual.install_package(host)
    host.append(manual.server_file(host), f"loadmodule {MODULE}\n")

    def send(command: str) -> str:
        return host.run(f"{host.family}-cli {command}")

    host.run(f"systemctl start {unit}")
    assert send("LOCK.ACQUIRE saved anna 600000").isdigit()

    host.run(f"systemctl restart {unit}")
    token = send("LOCK.ACQUIRE unsaved ben 600000")
    assert token.isdigit(), "a clean restart has begun a quarantine"

    lease_file = host.file(f"/var/lib/{host.family}/.redislock-6379.leases")
    eventually("the lease is on disk", lambda: b"unsaved" in lease_file.read_bytes())
    host.run(f"systemctl kill --signal KILL {unit}; systemctl restart {unit}")

    assert send("LOCK.ACQUIRE other carl 1000").startswith("QUARANTINE")
    assert send(f"LOCK.RENEW unsaved ben 600000 RECLAIM {token}") == token
