"""Log lines, the metrics hook, and errors that name their cause."""

import gc
import logging
import subprocess
import sys
import threading
from collections import defaultdict
from functools import partial

import pytest
from conftest import one_of_each
from kit.paths import VERSIONS
from servers import Server

import redislock


@pytest.fixture
def set_hook():
    yield redislock.set_metrics_hook
    redislock.set_metrics_hook(None)


def test_the_hook_hears_of_each_end_once(front, one_server, set_hook, caplog):
    events = []
    set_hook(lambda event: event.name == "measured" and events.append(event))
    lock = front.enter(front.lock(one_server.port, "measured", timeout=60))
    assert not front.do(front.lock(one_server.port, "measured").acquire(blocking_timeout=0.05))
    front.leave(lock)

    front.enter(lock)
    one_server.admin.execute_command("LOCK.BREAK", "measured")
    assert not front.do(lock.owned())
    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.leave(lock)
    front.enter(lock)

    front.until(lambda: len(events) >= 6)
    assert [event.kind for event in events] == ["granted", "refused", "released", "granted", "lost", "granted"]
    assert 0 < events[1].waited <= events[2].held
    front.until(lambda: "'measured' is lost: the server no longer has it" in caplog.text)


@one_of_each
def test_an_error_is_a_failure_and_a_timeout_that_is_over_is_no_loss(front, one_server, set_hook):
    kinds = defaultdict(list)
    set_hook(lambda event: kinds[event.name].append(event.kind))
    lock = partial(redislock.Lock, front.client(one_server.port), timeout=2)

    one_server.admin.set("a string", "text")
    with pytest.raises(front.errors.ResponseError):
        front.do(lock("a string").acquire())

    front.enter(lock("dropped"))
    watched = front.enter(lock("watched", on_lost=list))
    shortened = front.enter(lock("shortened", timeout=600))
    front.do(shortened.extend(1, replace_ttl=True))
    front.until(lambda: all(len(kinds[name]) == 2 for name in ("dropped", "watched", "shortened")))

    for late in (watched, shortened):
        with pytest.raises(front.errors.exceptions.LockNotOwnedError):
            front.leave(late)

    # Events come in order, so this one is the last.
    front.enter(lock("last", timeout=600))
    front.until(lambda: kinds["last"])
    assert kinds["a string"] == ["failed"]
    assert kinds["dropped"] == kinds["watched"] == kinds["shortened"] == ["granted", "expired"]


@one_of_each
def test_a_release_that_never_arrives_is_not_reported_as_one(front, proxy, set_hook, caplog):
    kinds = defaultdict(list)
    set_hook(lambda event: kinds[event.name].append(event.kind))
    lock = partial(redislock.Lock, front.client(proxy.port, retry=None))
    locks = [front.enter(it) for it in (lock("late", timeout=600), lock("fixed", timeout=2), lock("renewed", ttl=2))]

    proxy.rejections = 10**9
    proxy.cut()
    for held in locks:
        held.retry_for = 0
        with pytest.raises((front.errors.ConnectionError, front.errors.TimeoutError)):
            front.do(held.release())
        assert f"The release of {held.name!r} failed, and goes on" in caplog.text

    front.until(lambda: len(kinds["fixed"]) == len(kinds["renewed"]) == 2)
    assert [kinds[it.name][1:] for it in locks] == [[], ["expired"], ["lost"]]

    proxy.rejections = 0
    front.until(lambda: kinds["late"] == ["granted", "released"])


@one_of_each
@pytest.mark.slow
def test_a_hook_and_a_log_handler_that_block_or_fail_stop_no_renewal(front, one_server, set_hook):
    go_on = threading.Event()

    def block_and_fail(_):
        go_on.wait()
        raise RuntimeError("broken")

    set_hook(block_and_fail)
    logging.getLogger("redislock").addFilter(block_and_fail)
    try:
        client = front.client(one_server.port)
        broken, kept = (front.enter(redislock.Lock(client, name, ttl=6)) for name in ("broken", "kept"))
        one_server.admin.execute_command("LOCK.BREAK", "broken")
        front.until(lambda: broken.lost)
        until_now = kept.local.lease.until
        front.until(lambda: kept.lost or kept.local.lease.until > until_now)
        front.leave(kept)
    finally:
        logging.getLogger("redislock").removeFilter(block_and_fail)
        go_on.set()


@one_of_each
@pytest.mark.slow
def test_a_failing_renewal_and_a_wait_on_a_replica_are_logged(front, caplog):
    with Server(VERSIONS[0], settings=["quarantine", "no"]) as server:
        lock = front.enter(front.lock(server.port, "held", ttl=6))
        server.admin.execute_command("REPLICAOF", "127.0.0.1", server.port)
        waiter = front.start(front.lock(server.port, "wanted", timeout=60, blocking_timeout=600).acquire)
        front.until(lambda: "The renewal of 'held' failed, and is tried again: ReadOnlyError" in caplog.text)
        front.until(lambda: "The wait for 'wanted' was interrupted, and goes on: ReadOnlyError" in caplog.text)

        server.admin.execute_command("REPLICAOF", "NO", "ONE")
        assert front.result(waiter)
        lock.raise_on_release_error = False
        front.leave(lock)


@one_of_each
def test_a_lease_that_is_left_to_expire_is_not_logged(front, one_server, caplog):
    told = []
    expiring = front.enter(front.lock(one_server.port, "left", timeout=1, on_lost=lambda: told.append(1)))
    front.until(lambda: told)
    assert expiring.lost

    # Warnings come in order, so this one is the last.
    broken = front.enter(front.lock(one_server.port, "broken-off", timeout=600))
    one_server.admin.execute_command("LOCK.BREAK", "broken-off")
    assert not front.do(broken.owned())
    front.until(lambda: "'broken-off' is lost" in caplog.text)
    assert "'left'" not in caplog.text


def test_only_a_renewed_lock_that_is_dropped_while_held_is_logged(front, one_server, caplog):
    front.leave(front.enter(front.lock(one_server.port, "released")))
    assert front.do(front.lock(one_server.port, "expiring", timeout=60).acquire())
    assert front.do(front.lock(one_server.port, "only-one").acquire())

    def is_logged():
        # For a moment, the thread that renews leases may still refer to it.
        gc.collect()
        return "'only-one' was dropped" in caplog.text

    front.until(is_logged)
    assert "'released'" not in caplog.text
    assert "'expiring'" not in caplog.text


@pytest.mark.parametrize("name", ["stock", ["free", "stock"]], ids=str)
@pytest.mark.parametrize("blocking", [True, False])
def test_a_request_for_a_key_with_data_names_the_key(front, one_server, name, blocking):
    one_server.admin.set("stock", 5)

    with pytest.raises(front.errors.ResponseError, match=r"^WRONGTYPE .*'stock'.* a lock needs its own key"):
        front.do(front.lock(one_server.port, name).acquire(blocking=blocking))
    assert one_server.admin.keys() == ["stock"]
    assert one_server.admin.get("stock") == "5"


def test_a_guarded_command_keeps_its_own_type_error(front, one_server):
    if not one_server.guards:
        pytest.skip("LOCK.GUARD needs Redis 7.0")
    one_server.admin.set("stock", 5)
    lock = front.lock(one_server.port)

    with pytest.raises(front.errors.ResponseError, match=r"^WRONGTYPE Operation against a key"):
        front.do(front.inside(lock, lambda: lock.guarded("LPOP", "stock")))


@pytest.mark.parametrize(("version", "works"), [("4.6.0", False), ("5.0.1", False), ("5.0.2", True), ("99.0b1", True)])
def test_a_library_is_refused_only_for_being_too_old(version, works):
    program = f"import redis, redislock; redis.__version__ = {version!r}; redislock.Lock(redis.Redis(), 'unused')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode == 0) == works
    assert works or "needs version 5.0.2 or later" in done.stderr
