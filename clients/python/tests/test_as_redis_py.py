"""What code that was written for redis-py's Lock relies on, with every client on every server."""

import inspect
import logging
import threading
from unittest import mock

import pytest
import redis
from conftest import Front, one_of_each, own_clients
from servers import Server

import redislock


@pytest.fixture
def make(front: Front, server: Server):
    client = front.client(server.port)
    return lambda lock_class=redislock.Lock, **options: client.lock("orders:42", lock_class=lock_class, **options)


def test_a_lock_is_held_by_one(front, server, make):
    first, second = make(timeout=1000), make(timeout=1000)
    assert front.do(first.acquire(blocking=False)) is True
    assert front.do(second.acquire(blocking=False)) is False
    front.do(first.release())
    assert front.do(second.acquire(blocking=False)) is True
    front.do(second.release())
    assert server.admin.exists("orders:42") == 0


def test_locked_and_owned(front, make):
    mine, other = make(timeout=1000), make(timeout=1000)
    assert (front.do(mine.locked()), front.do(mine.owned())) == (False, False)
    front.do(mine.acquire())
    assert (front.do(mine.locked()), front.do(mine.owned())) == (True, True)
    assert (front.do(other.locked()), front.do(other.owned())) == (True, False)


@pytest.mark.parametrize("token", ["job-7", b"job-7"])
def test_a_token_can_be_chosen_and_passed_on(front, server, make, token):
    lock = make(timeout=1000)
    assert front.do(lock.acquire(token=token))
    assert lock.local.token == b"job-7"
    assert server.holders("orders:42")[0]["owner"] == "job-7"
    assert 900_000 < server.admin.pttl("orders:42") <= 1_000_000
    # The same token elsewhere is no second holder.
    assert front.do(make(timeout=1000).acquire(token=token, blocking=False)) is False
    assert front.do(make(timeout=1000).acquire(token=token, blocking_timeout=0.2)) is False
    elsewhere = make(timeout=1000)
    elsewhere.local.token = b"job-7"
    assert front.do(elsewhere.owned())
    assert front.do(elsewhere.extend(1000))
    assert server.admin.pttl("orders:42") > 1_500_000
    front.do(elsewhere.release())
    assert not front.do(lock.locked())


@pytest.mark.parametrize(("timeout", "ttl"), [(1000, 1_000_000), (99.5, 99_500)])
def test_the_timeout_is_the_time_to_live(front, server, make, timeout, ttl):
    assert front.do(make(timeout=timeout).acquire())
    assert ttl - 60_000 < server.admin.pttl("orders:42") <= ttl


def test_waiting_ends_with_blocking_timeout(front, make):
    front.do(make(timeout=1000).acquire())
    assert front.do(make(blocking_timeout=0.1).acquire()) is False
    assert front.do(make().acquire(blocking_timeout=0.1)) is False
    assert front.do(make().acquire(blocking_timeout=0)) is False
    assert front.do(make(blocking=False).acquire()) is False


def test_a_with_block(front, make):
    lock = make(timeout=1000, blocking_timeout=0.1)
    assert front.enter(lock) is lock
    with pytest.raises(front.errors.exceptions.LockError) as refused:
        front.enter(make(blocking_timeout=0.1))
    assert refused.value.lock_name == "orders:42"
    front.leave(lock)
    assert not front.do(lock.locked())


def test_a_release_without_a_lock(front, make):
    lock = make()
    with pytest.raises(front.errors.exceptions.LockError):
        front.do(lock.release())
    front.do(lock.acquire())
    front.do(lock.release())
    with pytest.raises(front.errors.exceptions.LockError):
        front.do(lock.release())


def test_a_lock_that_is_no_longer_owned(front, server, make):
    lock = make(timeout=1000)
    front.do(lock.acquire())
    server.admin.delete("orders:42")
    other = make(timeout=1000)
    front.do(other.acquire())
    for change in (lambda: lock.extend(1000), lock.reacquire, lock.release):
        with pytest.raises(front.errors.exceptions.LockNotOwnedError):
            front.do(change())
    assert lock.local.token is None
    assert front.do(other.owned())


@pytest.mark.parametrize("harm", [("DEL", "orders:42"), ("SET", "orders:42", "something else")], ids=["DEL", "SET"])
def test_a_loss_is_raised_or_logged_at_the_end_of_a_with_block(front, server, make, caplog, harm):
    lock = make(timeout=1000)
    front.enter(lock)
    server.admin.execute_command(*harm)
    assert not front.do(lock.owned())
    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.leave(lock)
    server.admin.delete("orders:42")
    lock.raise_on_release_error = False
    front.enter(lock)
    server.admin.execute_command(*harm)
    with caplog.at_level(logging.WARNING):
        front.leave(lock)
    assert "no longer owned" in caplog.text


def test_extend(front, server, make):
    lock = make(timeout=1000)
    front.do(lock.acquire())
    assert front.do(lock.extend(1000)) is True
    assert 1_800_000 < server.admin.pttl("orders:42") <= 2_000_000
    assert front.do(lock.extend(550.0, replace_ttl=True)) is True
    assert 450_000 < server.admin.pttl("orders:42") <= 550_000
    # Nothing changes where nothing would be left.
    assert front.do(lock.extend(-10000)) is True
    assert 400_000 < server.admin.pttl("orders:42") <= 550_000
    assert front.do(lock.reacquire()) is True
    assert 900_000 < server.admin.pttl("orders:42") <= 1_000_000


def test_a_long_lock_stays_long_when_it_is_extended(front, server, make):
    lock = make(timeout=3600)
    front.do(lock.acquire())
    for _ in range(20):
        front.do(lock.extend(1))
    assert 3600000 < server.admin.pttl("orders:42") <= 3620000


def test_extend_needs_a_lock_and_a_timeout(front, make):
    lock, endless = make(timeout=1000), make()
    front.do(endless.acquire())
    for change in (lambda: lock.extend(1000), lock.reacquire, lambda: endless.extend(1000), endless.reacquire):
        with pytest.raises(front.errors.exceptions.LockError):
            front.do(change())


@pytest.mark.parametrize("thread_local", [True, False])
def test_tokens_belong_to_threads(front, make, thread_local):
    lock = make(timeout=1000, thread_local=thread_local)
    front.do(lock.acquire())
    seen = []
    thread = threading.Thread(target=lambda: seen.append(lock.local.token))
    thread.start()
    thread.join()
    assert seen == [None if thread_local else lock.local.token]


def test_errors_of_the_server_are_not_refusals(front, server, make):
    server.admin.set("orders:42", "something else")
    with pytest.raises(front.errors.ResponseError, match="WRONGTYPE"):
        front.do(make().acquire())
    server.admin.delete("orders:42")
    with pytest.raises(front.errors.ResponseError, match="ttl must be"):
        front.do(make(timeout=10**9).acquire())
    assert server.admin.dbsize() == 0


@pytest.fixture(params=["redis-py's", "ours"])
def kind(request, front):
    """A test with this fixture shows that both locks do the same."""
    library = redislock if request.param == "ours" else front.errors
    library = library.asyncio if front.is_async else library
    return getattr(library, "lock", library).Lock


def test_it_is_a_lock_of_redis_py(front, make):
    assert isinstance(make(), redis.asyncio.lock.Lock if front.is_async else redis.lock.Lock)


def test_decorators_and_mocks_know_what_is_awaited(front, make):
    for lock in (make(), type(make())):
        assert inspect.iscoroutinefunction(lock.acquire) == front.is_async
    double = mock.create_autospec(lock, instance=True).acquire
    assert isinstance(double, mock.AsyncMock) == front.is_async
    front.do(double())


def test_a_tracer_sees_each_acquire(front, make):
    lock = make(timeout=1000)
    with mock.patch.object(lock.redis, "execute_command", wraps=lock.redis.execute_command) as traced:
        assert [front.do(lock.acquire(blocking=False)) for _ in range(2)] == [True, False]
    assert [call.args[:2] for call in traced.call_args_list] == [("LOCK.REENTER", "orders:42")] * 2


def test_the_steps_can_be_called(front, server, make, kind):
    lock, worker = make(kind, timeout=100), make(kind, timeout=100)
    lock.register_scripts()
    assert front.do(lock.do_acquire("job")) is True
    assert front.do(worker.do_acquire("other")) is False
    assert lock.local.token is None
    lock.local.token = b"job"
    assert front.do(lock.do_extend(1000, False)) is True
    assert server.admin.pttl("orders:42") > 1_000_000
    assert front.do(lock.do_reacquire()) is True
    assert server.admin.pttl("orders:42") <= 100_000
    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.do(worker.do_release("other"))
    front.do(worker.do_release("job"))
    assert not front.do(lock.locked())


@pytest.mark.parametrize("step", ["acquire", "release", "do_acquire", "do_release", "do_extend", "do_reacquire"])
def test_the_steps_can_be_overridden(front, make, kind, step):
    calls = []

    def noted(self, *args):
        calls.append(step)
        return getattr(kind, step)(self, *args)

    lock = front.enter(make(type("Noting", (kind,), {step: noted}), timeout=100))
    front.do(lock.extend(1))
    front.do(lock.reacquire())
    front.leave(lock)
    assert calls == [step]
    assert not front.do(lock.locked())


def test_the_scripts_can_be_called(front, server, make, kind):
    lock = make(kind, timeout=100)
    client = getattr(lock, front.errors.__name__)
    front.do(lock.acquire(token="job"))
    for script, args, ttl in [(lock.lua_extend, [900_000, 0], 1_000_000), (kind.lua_reacquire, [200_000], 200_000)]:
        assert front.do(script(keys=["orders:42"], args=["other", *args], client=client)) == 0
        assert front.do(script(keys=["orders:42"], args=["job", *args], client=client)) == 1
        assert ttl - 60_000 < server.admin.pttl("orders:42") <= ttl
    assert front.do(lock.lua_release(keys=["orders:42"], args=["job"], client=client)) == 1
    assert not front.do(lock.locked())


def test_the_scripts_can_be_replaced(front, server, make, kind):
    check = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end "

    class Counting(kind):
        lua_release = None
        LUA_RELEASE_SCRIPT = check + "redis.call('INCR', 'releases') return redis.call('DEL', KEYS[1])"

    lock = front.enter(make(Counting, timeout=100))
    lock.lua_reacquire = front.client(server.port).register_script(check + "return redis.call('EXPIRE', KEYS[1], 700)")
    front.do(lock.reacquire())
    front.do(lock.extend(100))
    assert 700_000 < server.admin.pttl("orders:42") <= 800_000
    front.leave(lock)
    assert server.admin.keys() == ["releases"]
    front.enter(lock)
    server.admin.set("orders:42", "the token of another lock")
    for call in (lock.reacquire, lock.release):
        with pytest.raises(front.errors.exceptions.LockNotOwnedError):
            front.do(call())


@one_of_each
def test_a_release_clears_the_token(front, make, kind):
    lock = front.enter(make(kind, timeout=100))

    front.leave(lock)

    assert lock.local.token is None


@one_of_each
def test_acquire_waits_if_told_to_although_the_lock_does_not_block(front, server, make):
    server.admin.execute_command("LOCK.ACQUIRE", "orders:42", "rival", 600_000)
    lock = make(timeout=100, blocking=False)

    waiter = front.start(lambda: lock.acquire(blocking=True))
    front.until(lambda: server.waiters("orders:42") or waiter.done())
    server.admin.execute_command("LOCK.RELEASE", "orders:42", "rival")

    assert front.result(waiter)


@one_of_each
def test_the_blocking_timeout_of_acquire_overrides_that_of_the_lock(front, make, kind):
    holder = front.enter(make(kind, timeout=600))
    lock = make(kind, timeout=600, blocking_timeout=600)

    assert front.result(front.start(lambda: lock.acquire(blocking_timeout=0.05))) is False

    front.leave(holder)
    assert front.do(lock.acquire(blocking_timeout=60))


def polling(kind, tries):
    """A subclass with its own `do_acquire`, which notes the token of each try."""

    class Polling(kind):
        def do_acquire(self, token):
            tries.append(token)
            return super().do_acquire(token)

    return Polling


@one_of_each
def test_an_overridden_do_acquire_is_polled_with_the_token_until_the_time_is_over(front, server, make, kind):
    holder = front.enter(make(kind, timeout=100))
    tries = []
    lock = make(polling(kind, tries), timeout=100, sleep=0.01)

    assert front.result(front.start(lambda: lock.acquire(blocking_timeout=0.05))) is False

    tries.clear()
    waiter = front.start(lambda: lock.acquire(token="job-7"))
    front.until(lambda: len(tries) > 1 or waiter.done())
    front.leave(holder)

    assert front.result(waiter)
    assert set(tries) == {b"job-7"}


@pytest.mark.parametrize("front", [redis.Redis], indirect=True)
def test_the_first_argument_of_acquire_is_the_pause_between_tries(front, make, kind):
    holder = front.enter(make(kind, timeout=100))
    tries = []
    lock = make(polling(kind, tries), timeout=100, sleep=600)

    waiter = front.start(lambda: lock.acquire(0.01))
    front.until(lambda: len(tries) > 1)
    front.leave(holder)

    assert front.result(waiter)


@own_clients
def test_the_packages_clients_pass_each_argument_to_the_lock(front, one_server):
    arguments = {
        "timeout": 60,
        "sleep": 0.5,
        "blocking": False,
        "blocking_timeout": 7,
        "thread_local": False,
        "raise_on_release_error": False,
    }

    lock = front.client(one_server.port).lock("orders:42", **arguments)

    assert {name: getattr(lock, name) for name in arguments} == arguments


@one_of_each
@pytest.mark.parametrize(("replace_ttl", "ttl"), [(False, 1_200_000), (True, 200_000)])
def test_a_replaced_extend_script_is_told_whether_to_replace_the_ttl(front, server, make, kind, replace_ttl, ttl):
    class Commented(kind):
        lua_extend = None
        LUA_EXTEND_SCRIPT = "-- The program's own copy\n" + kind.LUA_EXTEND_SCRIPT

    lock = front.enter(make(Commented, timeout=1000))

    assert front.do(lock.extend(200, replace_ttl=replace_ttl))

    assert ttl - 60_000 < server.admin.pttl("orders:42") <= ttl


@one_of_each
@pytest.mark.parametrize("command", ["DEL", "UNLINK"])
def test_a_replaced_release_script_deletes_further_keys_and_only_its_own_lease(front, server, command):
    server.admin.execute_command("LOCK.ACQUIRE", "orders:42", "other reader", 600_000, "SHARED")
    server.admin.set("progress", "half")
    client = front.client(server.port)
    lock = front.enter(redislock.Lock(client, "orders:42", timeout=100, shared=True))
    lock.lua_release = client.register_script(f"return redis.call('{command}', KEYS[1], 'progress')")

    front.leave(lock)

    assert [holder["owner"] for holder in server.holders("orders:42")] == ["other reader"]
    assert not server.admin.exists("progress")


@pytest.mark.parametrize("timeout", [1e-9, 0.001, 0.002])
def test_a_timeout_within_the_drift_allowance_is_an_error(front, make, timeout):
    with pytest.raises(front.errors.exceptions.LockError, match="drift allowance"):
        front.do(make(timeout=timeout).acquire())
