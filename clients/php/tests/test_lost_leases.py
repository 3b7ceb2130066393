"""A holder must not rely on a lease that may have ended. These tests need a proxy, which LostLeaseTest.php lacks."""

from contextlib import ExitStack

import pytest
from support import Worker

from kit.proxy import Proxy
from kit.server import Server

# Each of these takes a lock, and leaves it in `$lock`.
PRIVATE_LOCKS = {
    "laravel": "$lock = $cache->lock('k', 600); $lock->get()",
    "symfony": "$lock = $factory->createLock('k', 600); $lock->acquire()",
}
LOCKS_THAT_OTHERS_CAN_RELEASE = {
    "laravel-with-owner": "$lock = $cache->lock('k', 600, 'job-7'); $lock->get()",
    "laravel-restored": "$cache->lock('k', 600, 'job-7')->get(); $lock = $cache->restoreLock('k', 'job-7')",
    "symfony-serialized": r"""
        $key = new Symfony\Component\Lock\Key('k');
        $lock = $factory->createLockFromKey($key, 600);
        $lock->acquire();
        serialize($key)
    """,
}
LOCKS = PRIVATE_LOCKS | LOCKS_THAT_OTHERS_CAN_RELEASE


@pytest.fixture
def proxy(stack: ExitStack) -> Proxy:
    server = stack.enter_context(Server())
    return stack.enter_context(Proxy(server.port))


@pytest.fixture
def worker(stack: ExitStack, php: str, proxy: Proxy) -> Worker:
    address = {"host": "127.0.0.1", "port": proxy.port}
    return Worker(stack, php).boot({"client": "predis", "default": address}, retry_for=60)


@pytest.mark.parametrize("kind", LOCKS)
def test_only_a_private_lock_is_reclaimed(worker: Worker, proxy: Proxy, kind: str) -> None:
    worker.run(LOCKS[kind])

    # A holder that does not reclaim sends a plain renewal again, which succeeds.
    proxy.answers[b"LOCK.RENEW"] = ["{err = 'QUARANTINE not now'}"]
    assert worker.run("return $lock->refresh(600) !== false")

    assert not proxy.answers[b"LOCK.RENEW"]
    assert proxy.count(b"RECLAIM") == (1 if kind in PRIVATE_LOCKS else 0)


def test_the_lease_of_a_session_counts_from_before_its_binding(worker: Worker, proxy: Proxy) -> None:
    proxy.delay = 0.2
    assert worker.run("$lock = $locks->lock('k', 600, session: true); return $lock->acquire(60)")

    # The drift allowance takes 6 seconds. Unlike timeLeft(), isHeld() would ask the server.
    assert 0 < worker.run("return $lock->timeLeft()") <= 594 - proxy.delay
