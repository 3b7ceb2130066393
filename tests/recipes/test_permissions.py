"""The permissions that docs/access.md gives to the CLI, and to applications on the Sentinels.

tests/clients/permissions.py takes the client libraries through a failover with the same users.
"""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from typing import Any

import pytest

from kit.paths import TOOL, VERSIONS
from kit.resp import Connection, ServerError
from kit.server import Server
from kit.users import User, printed_permissions, printed_user
from kit.waiting import until

KEY = "lock:report"
LONG = 600_000
# In seconds. Only a program that hangs needs that long.
TIMEOUT = 120
SENTINEL_ADMIN = User("default", "a-sentinel-password", "requirepass a-sentinel-password")


def log_in(server: Server, user: User) -> closing[Connection]:
    connection = Connection(server.port)
    connection.call("AUTH", user.name, user.password)

    return closing(connection)


def ask(server: Server, user: User, *command: object) -> Any:
    with log_in(server, user) as connection:
        return connection.call(*command)


def refusals_in(log: list[list[Any]]) -> set[str]:
    """The commands and channels in a reply of ACL LOG."""
    refused = {entry[entry.index("object") + 1] for entry in log}

    # With these commands, a client only describes itself, and it ignores a refusal.
    return refused - {"client", "client|setinfo", "client|setname"}


def start_cli(url: str, *arguments: str) -> subprocess.Popen[str]:
    command = ["timeout", str(TIMEOUT), str(TOOL), "--node", url, "--node-timeout", "30s", *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def output_of(cli: subprocess.Popen[str], statuses: tuple[int, ...] = (0,)) -> str:
    """Closes the program's input, and waits for its end."""
    printed, _ = cli.communicate()
    assert cli.returncode in statuses, printed

    return printed


@dataclass
class Group:
    """A primary and a replica with the users `orders` and `operator`, and a Sentinel with the user `finder`."""

    primary: Server
    replica: Server
    sentinel: Server

    def url(self, user: User, sentinel_user: User) -> str:
        sentinel_login = f"sentinel_username={sentinel_user.name}&sentinel_password={sentinel_user.password}"
        return f"redis-sentinel://{user.login}@{self.sentinel.address}/locks?{sentinel_login}"

    def administer(self, *command: object) -> Any:
        """Sends a command to the Sentinel, with its own password."""
        return ask(self.sentinel, SENTINEL_ADMIN, *command)

    def accepts_failover(self) -> bool:
        with suppress(ServerError):
            return bool(self.administer("SENTINEL", "FAILOVER", "locks"))
        return False


@pytest.fixture(params=VERSIONS)
def group(request: pytest.FixtureRequest) -> Iterator[Group]:
    version = request.param
    users = f"{printed_user('orders').line}\n{printed_user('operator').line}"

    with ExitStack() as servers:
        primary = servers.enter_context(Server(version, config=users))

        # The quarantine after its promotion must end within the CLI's default wait.
        replica_lines = f"{users}\nreplicaof 127.0.0.1 {primary.port}"
        replica = servers.enter_context(Server(version, config=replica_lines, settings=["quarantine-time", 1000]))
        until(lambda: replica.info()["master_link_status"] == "up", "the replica syncs")

        lines = [SENTINEL_ADMIN.line, f"sentinel monitor locks 127.0.0.1 {primary.port} 1", printed_user("finder").line]
        sentinel = servers.enter_context(Server(version, config="\n".join(lines), is_sentinel=True))

        # A Sentinel rewrites its file, and must also start from that.
        sentinel.stop()
        sentinel.start()

        # After a stall of 2 s, a Sentinel would do nothing for 30 s. Redis 6.2 can't change that.
        with suppress(ServerError):
            ask(sentinel, SENTINEL_ADMIN, "SENTINEL", "DEBUG", "tilt-trigger", 60_000)

        yield Group(primary, replica, sentinel)


def has_a_waiter(server: Server) -> bool:
    # Sentinel closes the clients' connections when it promotes a server.
    with suppress(ConnectionError):
        return server.info()["lock_waiters"] == "1"
    return False


def test_the_cli_holds_and_waits_through_a_failover(group: Group) -> None:
    url = group.url(printed_user("orders"), printed_user("finder"))

    with start_cli(url, "exec", "--key", KEY, "--ttl", "10m", "cat") as holder:
        until(lambda: group.replica.call("EXISTS", KEY), "the replica has the lock")

        with start_cli(url, "exec", "--key", KEY, "echo", "served") as waiter:
            until(lambda: group.primary.call("LOCK.WAITERS", KEY), "the second job waits")

            group.primary.kill()
            until(group.accepts_failover, "the failover begins", pause=0.2)
            until(lambda: has_a_waiter(group.replica), "the second job waits at the new primary")

            output_of(holder)
            assert "served" in output_of(waiter)

    assert refusals_in(group.administer("ACL", "LOG")) == set()


def test_a_later_step_renews_and_releases_several_keys(group: Group) -> None:
    step = User("step", "secret", "")
    permissions = printed_permissions("one key or several")
    group.primary.call("ACL", "SETUSER", step.name, "on", f">{step.password}", "~lock:*", *permissions)
    url = group.url(step, printed_user("finder"))

    # Without its label, the owner has to be looked up.
    owner = "web-7/4121/backup/3f9a0c5e81d24b77"
    keys = [KEY, "lock:archive"]
    for key in keys:
        group.primary.call("LOCK.ACQUIRE", key, f"{owner} nightly run", LONG)

    output_of(start_cli(url, "renew", *keys, "--owner", owner, "--ttl", "1h"))
    assert all(group.primary.call("PTTL", key) > LONG for key in keys)

    output_of(start_cli(url, "release", *keys, "--owner", owner))
    assert group.primary.call("EXISTS", *keys) == 0
    assert refusals_in(group.primary.call("ACL", "LOG")) == set()


def test_an_application_cannot_change_the_group(group: Group) -> None:
    hello = f"127.0.0.1,{group.replica.port},{'a' * 40},0,locks,127.0.0.1,{group.primary.port},0"
    changes = [
        ("SENTINEL", "SET", "locks", "quorum", 1),
        ("SENTINEL", "CONFIG", "SET", "announce-port", 0),
        ("SENTINEL", "MONITOR", "other", "127.0.0.1", group.primary.port, 1),
        ("SENTINEL", "REMOVE", "other"),
        ("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", group.primary.port, 0, "*"),
        ("SENTINEL", "RESET", "locks"),
        ("PUBLISH", "__sentinel__:hello", hello),
        ("ACL", "SETUSER", "other"),
    ]

    for command in changes:
        with pytest.raises(ServerError, match="NOPERM"):
            ask(group.sentinel, printed_user("finder"), *command)
        group.administer(*command)

    with pytest.raises(ServerError, match="NOPERM"):
        ask(group.sentinel, printed_user("finder"), "SENTINEL", "FAILOVER", "locks")
    until(group.accepts_failover, "the failover begins", pause=0.2)


def test_an_application_cannot_listen_for_a_new_password(group: Group) -> None:
    with log_in(group.sentinel, printed_user("finder")) as application:
        for subscription in [("SUBSCRIBE", "+set"), ("PSUBSCRIBE", "*"), ("PSUBSCRIBE", "+s*")]:
            with pytest.raises(ServerError, match="NOPERM"):
                application.call(*subscription)

        assert application.call("SUBSCRIBE", "+switch-master") == ["subscribe", "+switch-master", 1]


def test_an_operator_inspects_and_breaks_a_lock(group: Group) -> None:
    url = group.url(printed_user("operator"), printed_user("finder"))
    group.primary.call("LOCK.ACQUIRE", KEY, "anna", LONG)

    with closing(Connection(group.primary.port)) as waiter:
        waiter.send("LOCK.ACQUIRE", KEY, "ben", LONG, "WAIT", 0)
        until(lambda: group.primary.call("LOCK.WAITERS", KEY), "ben waits")

        assert "anna" in output_of(start_cli(url, "info", KEY))
        assert "ben" in output_of(start_cli(url, "waiters", KEY))
        assert KEY in output_of(start_cli(url, "list"))

    until(lambda: not group.primary.call("LOCK.WAITERS", KEY), "ben has left")
    output_of(start_cli(url, "break", KEY, "--owner", "anna"))

    assert group.primary.call("EXISTS", KEY) == 0
    assert refusals_in(group.primary.call("ACL", "LOG")) == set()


def test_the_doctor_is_refused_nothing(group: Group) -> None:
    on_servers = printed_permissions("`doctor`") + printed_permissions("`doctor`, to try a request (optional)")
    doctor = User("doctor", "secret", "")
    setuser = ("ACL", "SETUSER", doctor.name, "on", f">{doctor.password}")

    for server in (group.primary, group.replica):
        server.call(*setuser, *on_servers)
    group.administer(*setuser, *printed_permissions("`doctor`, on the Sentinels"))

    # This group has findings, since it is not the recommended setup.
    for options in ([], ["--probe"]):
        output_of(start_cli(group.url(doctor, doctor), "doctor", *options), statuses=(0, 1))

    assert group.primary.info()["lock_last_fence"] != "0", "the probe has taken no lock"
    for server in (group.primary, group.replica):
        assert refusals_in(server.call("ACL", "LOG")) == set()
    assert refusals_in(group.administer("ACL", "LOG")) == set()
