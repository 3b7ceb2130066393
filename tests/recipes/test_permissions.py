"""The permissions that docs/access.md gives to the CLI, under Sentinel and in a cluster, and to users of Sentinels.

tests/clients/permissions.py takes the client libraries through a failover with the same users.
"""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from typing import Any

import pytest

from kit.cluster import start_cluster
from kit.paths import TOOL, VERSIONS
from kit.resp import Connection, ServerError
from kit.server import Server
from kit.users import User, printed_permissions, printed_user
from kit.waiting import until

KEY = "lock:report"
# The slot of the first key is in the lower half, and that of the second in the upper half.
KEYS_OF_SHARDS = ["lock:{b}", "lock:{a}"]
LONG = 600_000
# In seconds. Only a program that hangs needs that long.
TIMEOUT = 120
SENTINEL_ADMIN = User("default", "a-sentinel-password", "requirepass a-sentinel-password")
DOCTOR = User("doctor", "secret", "")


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


def assert_the_operator_inspects_and_breaks(url: str, primary: Server, key: str) -> None:
    """Runs each subcommand that the manual gives to `operator`, on a lock of this primary."""
    primary.call("LOCK.ACQUIRE", key, "anna", LONG)

    with closing(Connection(primary.port)) as waiter:
        waiter.send("LOCK.ACQUIRE", key, "ben", LONG, "WAIT", 0)
        until(lambda: primary.call("LOCK.WAITERS", key), "ben waits")

        assert "anna" in output_of(start_cli(url, "info", key))
        assert "ben" in output_of(start_cli(url, "waiters", key))
        assert key in output_of(start_cli(url, "list"))
        assert key in output_of(start_cli(url, "list", "--owner", "ben"))
        assert key in output_of(start_cli(url, "top", "--once"))

        assert "1 requests withdrawn" in output_of(start_cli(url, "break", "--owner", "ben", "--yes"))
        assert not primary.call("LOCK.WAITERS", key)

    output_of(start_cli(url, "break", key, "--owner", "anna"))
    assert primary.call("EXISTS", key) == 0
    assert "free" in output_of(start_cli(url, "info", key))


def test_an_operator_inspects_and_breaks_a_lock(group: Group) -> None:
    url = group.url(printed_user("operator"), printed_user("finder"))

    assert_the_operator_inspects_and_breaks(url, group.primary, KEY)

    assert refusals_in(group.primary.call("ACL", "LOG")) == set()
    assert refusals_in(group.administer("ACL", "LOG")) == set()


def doctors_permissions() -> list[str]:
    return printed_permissions("`doctor`") + printed_permissions("`doctor`, to try a request (optional)")


def test_the_doctor_is_refused_nothing(group: Group) -> None:
    setuser = ("ACL", "SETUSER", DOCTOR.name, "on", f">{DOCTOR.password}")

    for server in (group.primary, group.replica):
        server.call(*setuser, *doctors_permissions())
    group.administer(*setuser, *printed_permissions("`doctor`, on the Sentinels"))

    # This group has findings, since it is not the recommended setup.
    for options in ([], ["--probe"]):
        output_of(start_cli(group.url(DOCTOR, DOCTOR), "doctor", *options), statuses=(0, 1))

    assert group.primary.info()["lock_last_fence"] != "0", "the probe has taken no lock"
    for server in (group.primary, group.replica):
        assert refusals_in(server.call("ACL", "LOG")) == set()
    assert refusals_in(group.administer("ACL", "LOG")) == set()


@dataclass
class Cluster:
    """Two primaries and a replica, with the users `orders` and `operator`."""

    nodes: list[Server]

    def url(self, user: User) -> str:
        return f"redis-cluster://{user.login}@{self.nodes[0].address}"

    def allow(self, user: User, *rules: str) -> None:
        for node in self.nodes:
            node.call("ACL", "SETUSER", user.name, "on", f">{user.password}", *rules)

    def refusals(self) -> set[str]:
        return {refusal for node in self.nodes for refusal in refusals_in(node.call("ACL", "LOG"))}


@pytest.fixture(params=VERSIONS)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    users = f"{printed_user('orders').line}\n{printed_user('operator').line}"

    with ExitStack() as servers:
        yield Cluster(start_cluster(servers, request.param, users))


def test_an_operator_inspects_and_breaks_locks_in_each_shard(cluster: Cluster) -> None:
    for primary, key in zip(cluster.nodes[:2], KEYS_OF_SHARDS, strict=True):
        assert_the_operator_inspects_and_breaks(cluster.url(printed_user("operator")), primary, key)

    assert cluster.refusals() == set()


def test_an_operator_breaks_a_lock_whose_slot_is_moving(cluster: Cluster) -> None:
    source, target, _ = cluster.nodes
    key = KEYS_OF_SHARDS[0]
    slot = source.call("CLUSTER", "KEYSLOT", key)

    source.call("LOCK.ACQUIRE", key, "anna", LONG)
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
    source.call("MIGRATE", target.host, target.port, key, 0, LONG)

    url = cluster.url(printed_user("operator"))
    assert "anna" in output_of(start_cli(url, "info", key))
    assert key in output_of(start_cli(url, "list"))
    output_of(start_cli(url, "break", key, "--owner", "anna"))

    assert target.call("DBSIZE") == 0
    assert cluster.refusals() == set()


def test_the_cli_takes_locks_in_each_shard(cluster: Cluster) -> None:
    orders = printed_user("orders")
    cluster.allow(orders, *printed_permissions("a cluster"))
    url = cluster.url(orders)

    for key in KEYS_OF_SHARDS:
        assert "served" in output_of(start_cli(url, "exec", "--key", key, "echo", "served"))

        for step in (["acquire", "--ttl", "10m"], ["renew", "--ttl", "1h"], ["release"]):
            output_of(start_cli(url, *step, "--key", key, "--owner", "anna"))

    assert cluster.refusals() == set()


def test_the_doctor_is_refused_nothing_in_a_cluster(cluster: Cluster) -> None:
    cluster.allow(DOCTOR, *doctors_permissions())

    # This cluster has findings, since it is not the recommended setup.
    output_of(start_cli(cluster.url(DOCTOR), "doctor"), statuses=(1,))
    output_of(start_cli(cluster.url(DOCTOR), "doctor", "--probe"))

    assert all(primary.info()["lock_last_fence"] != "0" for primary in cluster.nodes[:2]), "the probe has taken no lock"
    assert cluster.refusals() == set()
