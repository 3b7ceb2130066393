"""The remedies of docs/libraries.md for clients that stay at an old primary behind HAProxy, and the failure without."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest
import redis
import redislock
from conftest import NODE

from kit.group import ServerGroup
from kit.haproxy import haproxy
from kit.paths import ROOT, VERSIONS
from kit.polling import ask, says
from kit.waiting import until

SHUTDOWN_SESSIONS = "on-marked-down shutdown-sessions"
CLIENT_KILL = "CLIENT KILL TYPE normal"
RECONNECT_ON_ERROR = 'reconnectOnError: (error) => error.message.startsWith("READONLY")'

# For a moment, HAProxy can take both servers for healthy. The first line keeps clients out until it has decided.
HEALTH_CHECK = r"""
    tcp-request connection reject if { nbsrv(locks) gt 1 }
    option tcp-check
    tcp-check send "INFO replication\r\nQUIT\r\n"
    tcp-check expect string role:master
    timeout check 1m
    default-server check inter 500ms rise 1 fall 2
"""

# For each line of its input, an application takes and releases a lock, and prints the result.
PYTHON_APPLICATION = """
import sys
import redis
import redislock

client = redis.Redis("127.0.0.1", PORT)

for _ in sys.stdin:
    try:
        with redislock.Lock(client, "lock:report", blocking_timeout=5):
            pass
        print("granted", flush=True)
    except redis.ReadOnlyError:
        print("READONLY", flush=True)
"""
NODE_APPLICATION = """
import { createInterface } from "node:readline";
import { Redis } from "ioredis";
import { Locks } from "redislock-client";

const locks = new Locks(new Redis(PORT, "127.0.0.1", { OPTION }));

for await (const _ of createInterface({ input: process.stdin })) {
  try {
    console.log(await locks.using("lock:report", { wait: 5000 }, () => "granted"));
  } catch (error) {
    console.log((error.cause ?? error).message);
  }
}
"""

with_both_clients = pytest.mark.parametrize("library", ["redis-py", "ioredis"])


class MovingAddress:
    """HAProxy in front of the primary `old` and its replica `new`."""

    def __init__(self, running: ExitStack, server_option: str = "") -> None:
        group = ServerGroup(running, replica_count=1)
        self.old = group.primary
        [self.new] = group.replicas

        servers = [f"server {node.port} {node.address} {server_option}" for node in group.nodes]
        self.port = running.enter_context(haproxy(HEALTH_CHECK, *servers))
        until(self._leads_to_the_primary, "HAProxy finds the primary", pause=0.1)

    def fail_over(self) -> None:
        self.old.call("FAILOVER")

        until(lambda: says(self.old, "master_link_status:up"), "the servers swap their roles", pause=0.1)
        until(self._leads_to_the_primary, "the address moves", pause=0.1)

    def _leads_to_the_primary(self) -> bool:
        return "role:master" in (ask(self.port, "INFO", "replication") or "")


@pytest.fixture
def running() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@contextmanager
def application(library: str, port: int, option: str = "") -> Iterator[Callable[[], str]]:
    """Starts an application, and lets it lock once. Yields a function that lets it lock again."""
    if library == "redis-py":
        command = ["python", "-c"]
        template = PYTHON_APPLICATION
    else:
        command = ["node", "--input-type=module", "--eval"]
        template = NODE_APPLICATION

    code = template.replace("PORT", str(port)).replace("OPTION", option)
    process = subprocess.Popen([*command, code], cwd=NODE, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def lock() -> str:
        print(file=process.stdin, flush=True)
        return process.stdout.readline().strip()

    try:
        assert lock() == "granted"
        yield lock
    finally:
        process.kill()
        process.communicate()


@pytest.mark.parametrize("remedy", [SHUTDOWN_SESSIONS, CLIENT_KILL, RECONNECT_ON_ERROR])
def test_the_manual_has_the_tested_remedy(remedy: str) -> None:
    assert f"`{remedy}`" in (ROOT / "docs/libraries.md").read_text()


def test_node_fails_until_the_old_primary_closes_its_connections(running: ExitStack) -> None:
    address = MovingAddress(running)

    with application("ioredis", address.port) as lock:
        address.fail_over()
        assert "READONLY" in lock()

        address.old.call(*CLIENT_KILL.split())
        assert lock() == "granted"


@with_both_clients
def test_locks_go_on_if_haproxy_closes_the_connections(running: ExitStack, library: str) -> None:
    address = MovingAddress(running, SHUTDOWN_SESSIONS)

    with application(library, address.port) as lock:
        address.fail_over()
        assert lock() == "granted"


@pytest.mark.parametrize(("library", "option"), [("redis-py", ""), ("ioredis", RECONNECT_ON_ERROR)])
def test_locks_go_on_if_the_client_reconnects(running: ExitStack, library: str, option: str) -> None:
    address = MovingAddress(running)

    with application(library, address.port, option) as lock:
        address.fail_over()
        assert lock() == "granted"


def test_a_python_holder_keeps_its_lock_without_a_remedy(running: ExitStack) -> None:
    address = MovingAddress(running)
    client = running.enter_context(redis.Redis("127.0.0.1", address.port))

    # Without renewals, the lock that is taken first would also be lost first.
    kept = running.enter_context(redislock.Lock(client, "lock:kept", ttl=15))
    fixed = redislock.Lock(client, "lock:fixed", timeout=15)
    assert fixed.acquire()

    address.fail_over()

    until(lambda: not address.new.call("EXISTS", "lock:fixed"), "the fixed lease expires", pause=0.1)
    assert not kept.lost
    assert address.new.call("EXISTS", "lock:kept")


@pytest.mark.skipif(VERSIONS[0] == "redis-6.2", reason="it has no LOCK.GUARD")
def test_a_guarded_write_fails_once_and_then_reaches_the_new_primary(running: ExitStack) -> None:
    address = MovingAddress(running)
    client = running.enter_context(redis.Redis("127.0.0.1", address.port))

    with redislock.Lock(client, "lock:stock", timeout=600) as lock:
        address.fail_over()
        with pytest.raises(redis.ReadOnlyError):
            lock.guarded("INCR", "stock")

        assert lock.guarded("INCR", "stock") == 1

    assert not address.new.call("EXISTS", "lock:stock")
