"""The first slot moves to a new shard. Until it has arrived, ASK names a node that the clients don't know."""

import re
from collections.abc import Callable
from typing import Any

import pytest
import redis
import valkey
from conftest import Front, cluster_clients
from servers import Server, move_slot

import redislock
from redislock._connecting.client_library import pool_arguments

KEY = "moving"
Cluster = tuple[Server, Server]


def new_lock(front: Front, cluster: Cluster, **options: Any) -> Any:
    client = front.client(cluster[0].port, host="127.0.0.1")
    return redislock.Lock(client, KEY, thread_local=False, retry_for=60, **options)


def begin_migration(cluster: Cluster) -> None:
    """Moves the lock, if it exists, and leaves its slot open."""
    old, new = cluster
    slot = old.call("CLUSTER", "KEYSLOT", KEY)

    new.call("CLUSTER", "SETSLOT", slot, "IMPORTING", old.call("CLUSTER", "MYID"))
    old.call("CLUSTER", "SETSLOT", slot, "MIGRATING", new.call("CLUSTER", "MYID"))
    old.call("MIGRATE", "127.0.0.1", new.port, KEY, 0, 60_000)


def redirections(cluster: Cluster) -> int:
    found = re.search(r"errorstat_ASK:count=(\d+)", cluster[0].call("INFO", "errorstats"))
    return int(found[1]) if found else 0


def call_during_migration(front: Front, cluster: Cluster, call: Callable[[], Any]) -> Any:
    begin_migration(cluster)
    future = front.start(call)
    front.until(lambda: future.done() or redirections(cluster) >= 3)

    move_slot(cluster, KEY)
    return front.result(future)


@pytest.mark.parametrize("token", [None, "job-7"])
@cluster_clients
def test_a_request_is_retried(front, cluster, token):
    lock = new_lock(front, cluster, timeout=600)

    assert call_during_migration(front, cluster, lambda: lock.acquire(blocking=False, token=token))
    assert cluster[1].holders(KEY)[0]["fence"] == lock.fence


@cluster_clients
def test_a_wait_goes_on(front, cluster):
    cluster[0].call("LOCK.ACQUIRE", KEY, "rival", 600_000)
    waiter = front.start(new_lock(front, cluster, timeout=600).acquire)
    front.until(lambda: cluster[0].waiters(KEY))

    begin_migration(cluster)
    front.until(lambda: waiter.done() or redirections(cluster) >= 3)
    move_slot(cluster, KEY)

    cluster[1].call("LOCK.RELEASE", KEY, "rival")
    assert front.result(waiter)


@cluster_clients
def test_a_renewal_is_retried(front, cluster):
    lock = front.enter(new_lock(front, cluster, timeout=600))

    assert call_during_migration(front, cluster, lambda: lock.extend(300, replace_ttl=True))
    assert 0 < cluster[1].admin.pttl(KEY) <= 300_000


@cluster_clients
def test_a_release_is_retried(front, cluster):
    lock = front.enter(new_lock(front, cluster, timeout=600))

    call_during_migration(front, cluster, lock.release)
    assert not cluster[1].holders(KEY)


@cluster_clients
def test_a_guarded_write_runs_once(front, cluster):
    if not cluster[0].guards:
        pytest.skip("this server has no LOCK.GUARD")

    lock = front.enter(new_lock(front, cluster, timeout=600))

    assert call_during_migration(front, cluster, lambda: lock.guarded("INCR", "{moving}:count")) == 1


@cluster_clients
def test_an_attribute_error_of_the_program_is_not_retried(front, cluster):
    lock = front.enter(new_lock(front, cluster, timeout=600))
    span = None

    lock.redis.set_response_callback("LOCK.RENEW", lambda reply, **_: span.finish())
    with pytest.raises(AttributeError, match="finish"):
        front.do(lock.reacquire())

    assert cluster[0].calls("lock.renew") == 1


@pytest.mark.parametrize("front", [redis.RedisCluster, valkey.ValkeyCluster], indirect=True)
def test_the_pool_gives_no_connection_to_two_threads_afterwards(front, cluster):
    lock = front.enter(new_lock(front, cluster, timeout=600))
    pool = lock._link.source()
    call_during_migration(front, cluster, lock.release)

    connections = {pool.get_connection(*pool_arguments(type(pool))) for _ in range(10)}
    for connection in connections:
        connection.disconnect()

    assert len(connections) == 10
