"""What the end of a lock, a client or an event loop closes, and what it leaves alone."""

import asyncio
import gc
import subprocess
import sys
import uuid
import weakref
from contextvars import ContextVar, copy_context
from typing import Any

import pytest
import redis.asyncio
from conftest import Front, one_of_each, own_clients
from servers import Server

import redislock
from redislock._acquiring import mailbox
from redislock._connecting import server_state
from redislock._holding import session

KEY = "lock:order:42"


def close(front: Front, client: Any) -> None:
    """Closes the client, and fails if that does not end."""
    front.result(front.start(client.aclose if front.is_async else client.close))


def connections_named(server: Server, name: str) -> int:
    return [connection["name"] for connection in server.admin.client_list()].count(name)


@pytest.fixture
def no_time_limits(front: Front, monkeypatch: pytest.MonkeyPatch) -> None:
    """Idle connections stay, and a close does not give up waiting. That ends before `front` closes its clients."""
    monkeypatch.setattr(mailbox, "LINGER", 600)
    monkeypatch.setattr(session, "LINGER", 600)
    monkeypatch.setattr(server_state, "STALL", 600)


@own_clients
@pytest.mark.usefixtures("no_time_limits")
def test_a_close_ends_idle_connections_and_waits_for_no_call_that_is_over(front: Front, one_server: Server):
    name = uuid.uuid4().hex
    client = front.client(one_server.port, client_name=name)
    lock = front.enter(client.lock(KEY, timeout=600, session=True))
    waiter = front.start(client.lock(KEY, timeout=600).acquire)
    front.until(lambda: one_server.waiters(KEY))
    front.leave(lock)
    assert front.result(waiter)

    # A try also uses the mailbox while that is open.
    assert not front.do(client.lock(KEY).acquire(blocking=False))
    assert connections_named(one_server, name) >= 3

    close(front, client)

    front.until(lambda: connections_named(one_server, name) == 0)


@own_clients
@pytest.mark.usefixtures("no_time_limits")
def test_a_close_does_not_wait_for_the_cleanup_of_a_wait_that_is_over(front: Front, one_server: Server):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    client = front.client(one_server.port)
    waiter = front.start(client.lock(KEY, timeout=600).acquire)
    front.until(lambda: one_server.waiters(KEY))

    close(front, client)

    with pytest.raises(redis.ConnectionError):
        front.result(waiter)
    assert one_server.waiters(KEY) == 0


@own_clients
def test_a_close_leaves_held_locks_alone(front: Front, one_server: Server):
    client = front.client(one_server.port)
    renewed = front.enter(client.lock("renewed", ttl=6))
    bound = front.enter(client.lock("bound", timeout=600, session=True))

    close(front, client)

    renewals = one_server.calls("lock.renew")
    front.until(lambda: one_server.calls("lock.renew") > renewals)
    front.leave(renewed)
    front.leave(bound)


@own_clients
def test_a_close_leaves_the_waits_of_another_client_of_the_pool_alone(front: Front, one_server: Server, caplog):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    closing = front.client(one_server.port)
    other = front.kind(connection_pool=closing.connection_pool)

    # The first waiter opens the mailbox that both use.
    ended = front.start(closing.lock(KEY, timeout=600).acquire)
    front.until(lambda: one_server.waiters(KEY) == 1)
    staying = front.start(other.lock(KEY, timeout=600, blocking_timeout=600).acquire)
    front.until(lambda: one_server.waiters(KEY) == 2)

    close(front, closing)

    with pytest.raises(redis.ConnectionError):
        front.result(ended)
    one_server.admin.execute_command("LOCK.RELEASE", KEY, "rival")
    assert front.result(staying)
    assert "the client was closed" not in caplog.text


@pytest.mark.parametrize("front", [redislock.asyncio.Redis], indirect=True)
def test_aclose_ends_the_waits_only_if_it_closes_the_pool(front: Front, one_server: Server):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    client = front.client(one_server.port)
    waiter = front.start(client.lock(KEY, timeout=600).acquire)
    front.until(lambda: one_server.waiters(KEY))
    connection = front.do(client.client_id())

    front.do(client.aclose(close_connection_pool=False))
    assert not waiter.done()
    assert str(connection) in [each["id"] for each in one_server.admin.client_list()]

    front.do(client.aclose(close_connection_pool=True))
    with pytest.raises(redis.ConnectionError):
        front.result(waiter)


def test_a_signal_handler_closes_the_client_on_which_its_thread_waits(one_server: Server):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    program = """if True:
        import signal, sys, threading, time
        import redis, redislock
        from redislock._connecting import server_state

        # A close that waited for the interrupted thread would never end.
        server_state.STALL = 600
        client = redislock.Redis(port=int(sys.argv[1]))
        signal.signal(signal.SIGTERM, lambda *_: client.close())

        def terminate_during_the_wait():
            while not redis.Redis(port=int(sys.argv[1])).execute_command("LOCK.WAITERS", sys.argv[2]):
                time.sleep(0.01)
            signal.raise_signal(signal.SIGTERM)

        threading.Thread(target=terminate_during_the_wait).start()
        try:
            client.lock(sys.argv[2], timeout=600).acquire()
        except redis.ConnectionError:
            print("ended")
    """

    output = subprocess.check_output([sys.executable, "-c", program, str(one_server.port), KEY], text=True, timeout=60)

    assert output == "ended\n"


@one_of_each
def test_the_mailbox_closes_when_nobody_waits(front: Front, one_server: Server, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(mailbox, "LINGER", 0.1)
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    name = uuid.uuid4().hex
    waiter = front.start(redislock.Lock(front.client(one_server.port, client_name=name), KEY, timeout=600).acquire)
    front.until(lambda: one_server.waiters(KEY))
    assert connections_named(one_server, name) == 2

    one_server.admin.execute_command("LOCK.RELEASE", KEY, "rival")
    assert front.result(waiter)

    front.until(lambda: connections_named(one_server, name) == 1)


@one_of_each
def test_a_released_and_a_dropped_session_lock_leave_a_third_one_alone(
    front: Front, one_server: Server, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(session, "LINGER", 0)
    client = front.client(one_server.port)
    names = ["kept", "released", "dropped"]
    locks = {name: front.enter(redislock.Lock(client, name, timeout=600, session=True)) for name in names}

    front.leave(locks["released"])
    del locks["dropped"]

    def is_dropped_one_free() -> bool:
        gc.collect()
        return not one_server.holders("dropped")

    front.until(is_dropped_one_free)
    front.leave(locks["kept"])


class Request:
    """What a web framework keeps in a context variable."""


current_request: ContextVar[Request] = ContextVar("current_request")


# With asyncio, the timer that all leases share keeps the context of one holder.
@pytest.mark.parametrize("front", [redis.Redis], indirect=True)
def test_a_released_lock_does_not_keep_its_holders_context(front: Front, one_server: Server):
    lock = front.lock(one_server.port, KEY, ttl=600, thread_local=False)

    def serve() -> weakref.ref[Request]:
        request = Request()
        current_request.set(request)
        front.leave(front.enter(lock))
        return weakref.ref(request)

    request = copy_context().run(serve)

    def is_collected() -> bool:
        gc.collect()
        return request() is None

    front.until(is_collected)


def test_an_event_loop_keeps_no_task_or_timer_of_calls_that_are_over(one_server: Server):
    def count(kind: type) -> int:
        gc.collect()
        return sum(type(each) is kind for each in gc.get_objects())

    async def main() -> None:
        async with redislock.asyncio.Redis(port=one_server.port) as client:

            async def take_a_turn() -> None:
                async with client.lock(KEY, timeout=20, blocking_timeout=600, retry_for=600):
                    await asyncio.sleep(0)

            tasks_before = count(asyncio.Task)
            timers_before = count(asyncio.TimerHandle)
            await asyncio.wait([asyncio.create_task(take_a_turn()) for _ in range(300)])
            await asyncio.sleep(0)

            assert count(asyncio.Task) - tasks_before < 150
            # The loop keeps up to a hundred cancelled timers.
            assert count(asyncio.TimerHandle) - timers_before < 150

    asyncio.run(main())


def test_an_event_loop_that_shuts_down_ends_the_packages_tasks(one_server: Server):
    loop = asyncio.new_event_loop()
    client = redis.asyncio.Redis(port=one_server.port)
    lock = redislock.asyncio.Lock(client, KEY, timeout=600, session=True)
    assert loop.run_until_complete(lock.acquire())
    assert asyncio.all_tasks(loop)

    # Unlike `asyncio.run`, this program does not cancel the tasks itself.
    loop.run_until_complete(loop.shutdown_asyncgens())
    tasks_left = asyncio.all_tasks(loop)

    loop.run_until_complete(client.aclose())
    loop.close()
    assert not tasks_left


def test_idle_worker_threads_end(one_server: Server):
    program = """if True:
        import sys, threading, redislock
        from redislock._runtimes import thread_runtime

        thread_runtime._IDLE = 1
        client = redislock.Redis(port=int(sys.argv[1]), socket_timeout=None)
        started = []
        threading.setprofile(lambda *_: started.append(threading.current_thread()) or sys.setprofile(None))

        with client.lock(sys.argv[2], timeout=600):
            pass

        workers = [thread for thread in started if thread.name == "redislock-worker"]
        assert workers
        for worker in workers:
            worker.join()
    """

    subprocess.run([sys.executable, "-c", program, str(one_server.port), KEY], timeout=60, check=True)
