"""Waiting in the server's line."""

import threading

import pytest
import redis
import redis.asyncio
from servers import VERSIONS, Server, until

import redislock
import redislock.asyncio


def test_a_wait_takes_no_connection_from_the_clients_pool(one_server):
    """With waiters in all of a pool's connections the holder could not release."""
    pool = redis.BlockingConnectionPool(port=one_server.port, max_connections=1, timeout=60)
    client = redis.Redis(connection_pool=pool)
    holder = client.lock("orders:42", timeout=60, lock_class=redislock.Lock)
    holder.acquire()
    granted = []

    def wait():
        with client.lock("orders:42", timeout=60, lock_class=redislock.Lock):
            granted.append(1)

    threads = [threading.Thread(target=wait) for _ in range(4)]
    for thread in threads:
        thread.start()
    until(lambda: one_server.waiters("orders:42") == 4)
    holder.release()
    for thread in threads:
        thread.join()
    assert len(granted) == 4
    client.close()


def test_the_connection_of_a_wait_is_used_again(front, proxy, one_server):
    one_server.admin.execute_command("LOCK.ACQUIRE", "orders:42", "somebody", 60000)
    lock = front.lock(proxy.port, timeout=60)
    assert front.do(lock.locked())
    for _ in range(5):
        assert front.do(lock.acquire(blocking_timeout=0.02)) is False
    assert len(proxy.links) <= 2


def test_a_circle_of_waiters_is_an_error_of_the_lock(one_server):
    """Owners that were chosen can wait for one another, and the server notices."""
    first, second = (redis.Redis(port=one_server.port) for _ in range(2))
    locks = {name: redislock.Lock(first, name, timeout=60) for name in ("fork", "knife")}
    assert locks["fork"].acquire(token="emma")
    other = redislock.Lock(second, "knife", timeout=60)
    assert other.acquire(token="finn")
    thread = threading.Thread(target=locks["knife"].acquire, kwargs={"token": "emma", "blocking_timeout": 60})
    thread.start()
    until(lambda: one_server.waiters("knife") == 1)
    with pytest.raises(redis.exceptions.LockError, match="finn"):
        redislock.Lock(second, "fork", timeout=60).acquire(token="finn")
    other.release()
    thread.join()


def test_only_a_wait_with_a_limit_outlasts_an_error_that_passes(front):
    with Server(VERSIONS[0], "--maxmemory", "1") as server:
        lock = front.lock(server.port, timeout=60)
        for limit in (None, 0.1):
            with pytest.raises(front.errors.exceptions.OutOfMemoryError):
                front.do(lock.acquire(blocking_timeout=limit))
        relief = threading.Timer(0.2, server.admin.config_set, ("maxmemory", 0))
        relief.start()
        assert front.do(lock.acquire(blocking_timeout=60))
        relief.join()
