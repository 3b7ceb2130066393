"""What the setting `replicas` asks of a client: reclaims in a quarantine, and bursts that share confirmations."""

import threading
import uuid
from functools import partial

import pytest
import redis
from conftest import one_of_each
from proxy import Proxy
from servers import VERSIONS, Server, until

import redislock

QUARANTINE = "{err = 'QUARANTINE not now'}"
SETTINGS = ("replicas", "1", "max-ttl", "600000")


def start_primary():
    return Server(VERSIONS[0], "--repl-diskless-sync-delay", "0", settings=SETTINGS)


def start_replica(port):
    return Server(VERSIONS[0], "--replicaof", "127.0.0.1", port, settings=SETTINGS)


def refusal(primary):
    """The code of the error that a request for a free lock gets, if any."""
    try:
        primary.admin.execute_command("LOCK.ACQUIRE", uuid.uuid4().hex, "probe", 1000)
    except redis.ResponseError as error:
        return str(error).split()[0]
    return None


def end_first_quarantine(primary):
    until(lambda: refusal(primary) == "QUARANTINE")
    primary.admin.execute_command("LOCK.QUARANTINE", "END")
    until(lambda: refusal(primary) is None)


@one_of_each
def test_holders_reclaim_their_leases_after_the_only_replica_was_replaced(front):
    with start_primary() as primary:
        client = front.client(primary.port)
        locks = [redislock.Lock(client, names, timeout=200, blocking_timeout=60) for names in ("a", ["b", "c"])]
        with start_replica(primary.port):
            end_first_quarantine(primary)
            for lock in locks:
                front.enter(lock)

        with start_replica(primary.port):
            until(lambda: refusal(primary) == "QUARANTINE")
            for lock in locks:
                assert front.do(lock.extend(400, replace_ttl=True))
            assert min(primary.admin.pttl(key) for key in "abc") > 200_000

            for lock in locks:
                front.leave(lock)


@one_of_each
@pytest.mark.parametrize("pool", ["free", "exhausted"])
def test_the_background_reclaims(front, proxy, one_server, pool):
    """If the pool is exhausted, it does so on a private connection."""
    client = front.client(proxy.port, max_connections=1, socket_timeout=None)
    lock = front.enter(redislock.Lock(client, "orders:42", ttl=9))
    proxy.answers = {b"RECLAIM": [str(lock.fence)] * 100, b"LOCK.RENEW": [QUARANTINE] * 100}
    one_server.admin.execute_command("LOCK.RENEW", "orders:42", lock.local.token, 600_000)
    popping = front.start(partial(client.blpop, "jobs")) if pool == "exhausted" else None

    granted_until = lock.local.lease.until
    front.until(lambda: lock.lost or lock.local.lease.until > granted_until)
    assert not lock.lost

    if popping:
        one_server.admin.rpush("jobs", "done")
        front.result(popping)
    front.leave(lock)


@one_of_each
@pytest.mark.parametrize("doubt", [None, "chosen", "session", "taken over", "passed on", "released"])
def test_a_lease_is_reclaimed_only_if_it_cannot_have_ended(front, proxy, doubt):
    client = front.client(proxy.port)
    lock, worker = (redislock.Lock(client, "orders:42", timeout=600, session=doubt == "session") for _ in range(2))
    assert front.do(lock.acquire(token="job-7" if doubt == "chosen" else None))

    if doubt in ("taken over", "passed on"):
        worker.local.token = lock.local.token
        assert front.do(worker.owned())
    if doubt == "released":
        proxy.answers[b"LOCK.RELEASE"] = ["{err = 'ERR not now'}"] * 1000
        with pytest.raises(front.errors.ResponseError):
            front.do(lock.release())

    proxy.answers[b"LOCK.RENEW"] = [QUARANTINE]
    assert front.do((worker if doubt == "taken over" else lock).reacquire())
    assert proxy.count(b"RECLAIM") == (doubt is None)
    proxy.answers.clear()


@one_of_each
@pytest.mark.parametrize("reply", ["arrives", "is lost"])
def test_nothing_is_reclaimed_once_an_unanswered_renewal_may_have_ended_the_lease(front, proxy, reply):
    lock = front.enter(front.lock(proxy.port, timeout=4))
    proxy.lose_reply_to = b"LOCK.RENEW" if reply == "is lost" else None
    assert front.do(lock.reacquire())
    assert front.do(lock.extend(600, replace_ttl=True))

    front.sleep(4)
    proxy.answers[b"LOCK.RENEW"] = [QUARANTINE]
    assert front.do(lock.extend(600, replace_ttl=True))
    assert proxy.count(b"RECLAIM") == (reply == "arrives")


@one_of_each
def test_a_module_without_reclaims_has_a_transient_error(front, proxy):
    lock = front.enter(front.lock(proxy.port, timeout=600))
    proxy.answers = {b"RECLAIM": ["{err = 'ERR unknown option RECLAIM'}"], b"LOCK.RENEW": [QUARANTINE]}

    assert front.do(lock.reacquire())
    assert (proxy.count(b"LOCK.RENEW"), proxy.count(b"RECLAIM")) == (3, 1)


@one_of_each
@pytest.mark.parametrize("renewal", ["by hand", "background"])
def test_a_lower_token_is_a_loss(front, proxy, renewal, caplog):
    lock = front.enter(front.lock(proxy.port, "upgraded", **({"timeout": 600} if renewal == "by hand" else {"ttl": 9})))
    fence = lock.fence
    proxy.answers[b"LOCK.RENEW"] = [str(fence - 1)] * 100

    if renewal == "by hand":
        with pytest.raises(front.errors.exceptions.LockNotOwnedError):
            front.do(lock.reacquire())
    front.until(lambda: "'upgraded' is lost: the server no longer has it" in caplog.text)
    assert (lock.lost, lock.fence) == (True, fence)


def acquire_together(front, locks):
    all_started = threading.Barrier(len(locks))

    def acquire(lock):
        if not front.is_async:
            all_started.wait()
        return lock.acquire()

    calls = [front.start(partial(acquire, lock)) for lock in locks]
    front.until(lambda: all(call.done() for call in calls))
    return [call.result() for call in calls]


@one_of_each
@pytest.mark.parametrize(("wait", "timeout"), [(0, 30), (600, 600)])
def test_a_burst_names_the_mailbox_and_so_shares_confirmations(front, wait, timeout):
    """The suite in tests/clients counts the rounds. Without VIA, each request blocks its connection for one."""
    with (
        start_primary() as primary,
        Proxy(primary.port) as replication,
        start_replica(replication.port),
        Proxy(primary.port) as proxy,
    ):
        end_first_quarantine(primary)
        replication.delay = 0.1
        client = front.client(proxy.port)

        locks = [redislock.Lock(client, f"key:{n}", timeout=timeout, blocking_timeout=wait) for n in range(300)]
        assert all(acquire_together(front, locks))
        assert proxy.count(b"VIA") > 50
        assert proxy.count(b"LOCK.RENEW") == 0


@one_of_each
def test_a_burst_of_tries_needs_no_mailbox(front, proxy, one_server):
    user = uuid.uuid4().hex
    one_server.admin.execute_command("ACL", "SETUSER", user, "on", ">secret", "~*", "+@all", "-lock.next")
    client = front.client(proxy.port, username=user, password="secret")
    proxy.delay = 0.01

    locks = [redislock.Lock(client, f"key:{n % 30}", timeout=600, blocking=False) for n in range(60)]
    assert sum(acquire_together(front, locks)) == 30
