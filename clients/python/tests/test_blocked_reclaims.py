"""With `replicas`, the thread of a blocked event loop follows a failover, and reclaims only what it may.

A `Front` runs its event loop only inside its own methods. So the loop stands still during all other steps of a test.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import kit.server
import pytest
import redis.asyncio
from conftest import Front
from kit.group import ServerGroup
from kit.ports import reserved_port
from kit.proxy import Proxy
from kit.resp import ServerError
from kit.waiting import until
from servers import Server, end_first_quarantine, make_certificate

import redislock

KEY = "orders:42"
# In seconds.
TTL = 15
SETTINGS = ["replicas", 2]

pytestmark = pytest.mark.parametrize("front", [redis.asyncio.Redis], ids=["redis"], indirect=True)


@pytest.fixture
def group() -> Iterator[ServerGroup]:
    """A primary and two replicas, which reach it through `network`."""
    with ExitStack() as running:
        group = ServerGroup(running, settings=SETTINGS, has_proxy=True)
        end_first_quarantine(group.primary)
        yield group


@pytest.fixture
def address(group: ServerGroup) -> Iterator[Proxy]:
    """Stands for the DNS name of the primary."""
    with Proxy(group.primary.port) as proxy:
        yield proxy


def cut_off_a_replica(group: ServerGroup, keys: list[str]) -> kit.server.Server:
    """Returns a replica that has these locks, and hears nothing more. Its promotion begins a quarantine."""
    lagging = group.replicas[0]
    until(lambda: lagging.call("EXISTS", *keys) == len(keys), "the replica has the locks")

    for link in group.network.links:
        link.silent = f"\n{lagging.port}\r".encode() in link.requests
    return lagging


def promote(group: ServerGroup, lagging: kit.server.Server, address: Proxy) -> None:
    group.primary.call("LOCK.ACQUIRE", "unseen", "somebody", 30_000)
    group.primary.kill()
    lagging.call("REPLICAOF", "NO", "ONE")
    group.replicas[1].call("REPLICAOF", "127.0.0.1", lagging.port)

    address.target = lagging.port
    address.cut()


def is_in_quarantine(server: kit.server.Server) -> bool:
    try:
        server.call("LOCK.ACQUIRE", "probe", "rival", 1)
    except ServerError as error:
        return str(error).startswith("QUARANTINE")
    return False


def await_renewal(lock: Any) -> None:
    ends = lock.local.lease.ends
    until(lambda: lock.lost or lock.local.lease.ends > ends)
    assert not lock.lost


def reclaims_of(address: Proxy, key: str) -> int:
    commands = [command for link in address.links for command in link.requests.split(b"LOCK.")]
    return sum(b"RECLAIM" in command and f"\n{key}\r".encode() in command for command in commands)


def test_the_thread_reclaims_no_lease_that_may_have_ended(front: Front, group: ServerGroup, address: Proxy) -> None:
    client = front.client(address.port, retry=None)
    doubtful = ["released", "taken over", "own token", "session"]
    locks = {key: redislock.Lock(client, key, ttl=TTL, session=key == "session") for key in [*doubtful, "kept"]}
    for key, lock in locks.items():
        assert front.do(lock.acquire(token="job-7" if key == "own token" else None))
    lagging = cut_off_a_replica(group, [*locks])

    worker = redislock.Lock(client, "taken over")
    worker.local.token = locks["taken over"].local.token
    front.do(worker.release())

    # The loop blocks after it has sent this release, and before it has read the reply.
    address.lose_reply_to = b"LOCK.RELEASE"
    front.start(locks["released"].release)
    front.until(lambda: not group.primary.call("EXISTS", "released"))

    # The failover loses both releases, and these grants.
    for key in ("released", "taken over"):
        assert group.primary.call("LOCK.ACQUIRE", key, "rival", 30_000)
    promote(group, lagging, address)

    until(lambda: is_in_quarantine(lagging))
    until(lambda: all(locks[key].lost for key in doubtful if key != "released"))

    assert not locks["kept"].lost
    assert reclaims_of(address, "kept")
    assert [key for key in doubtful if reclaims_of(address, key)] == []


def test_a_release_during_a_reclaim_ends_the_lease(front: Front, group: ServerGroup, address: Proxy) -> None:
    lock = front.enter(front.lock(address.port, KEY, ttl=TTL))
    lagging = cut_off_a_replica(group, [KEY])
    promote(group, lagging, address)
    lease = lock.local.lease

    # The reply to the reclaim is on its way while the loop releases.
    address.delay = 0.5
    until(lambda: reclaims_of(address, KEY))
    address.delay = 0
    front.leave(lock)

    until(lambda: not lagging.call("EXISTS", KEY))
    assert not lease.is_certain()


def test_the_thread_asks_sentinels_with_their_own_login_and_tls(front: Front, tmp_path: Path) -> None:
    files, tls = make_certificate(tmp_path)

    with ExitStack() as running:
        group = ServerGroup(running, settings=SETTINGS, config="user app on >for-servers ~* +@all")
        end_first_quarantine(group.primary)

        port = running.enter_context(reserved_port())
        config = f"sentinel monitor locks 127.0.0.1 {group.primary.port} 1\nuser finder on >for-sentinels ~* &* +@all"
        sentinel = running.enter_context(
            Server(group.version, "--tls-port", port, *files, is_sentinel=True, config=config)
        )
        until(lambda: [it["master-link-status"] for it in sentinel.admin.sentinel_slaves("locks")] == ["ok", "ok"])

        login = {"username": "finder", "password": "for-sentinels", "ssl": True, **tls}
        manager = redis.asyncio.Sentinel([("127.0.0.1", port)], sentinel_kwargs=login)
        front.adopt(manager.sentinels[0])
        client = front.adopt(manager.master_for("locks", username="app", password="for-servers"))
        lock = front.enter(redislock.Lock(client, KEY, ttl=TTL))
        until(lambda: all(replica.call("EXISTS", KEY) for replica in group.replicas))

        sentinel.call("SENTINEL", "FAILOVER", "locks")
        until(lambda: int(sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks")[1]) != group.primary.port)
        group.primary.kill()
        await_renewal(lock)

        assert any(map(is_in_quarantine, group.replicas))
        assert [node.call("ACL", "LOG") for node in (sentinel, *group.replicas)] == [[], [], []]
        front.leave(lock)
        front.do(client.aclose())
        front.do(manager.sentinels[0].aclose())
