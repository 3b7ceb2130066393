"""The exception of the work passes through the end of a block, also if the lock is lost or its release fails."""

import asyncio
import signal
import subprocess
import sys
from asyncio import CancelledError
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest
from conftest import Front, one_of_each
from kit.proxy import Proxy
from redis.exceptions import LockNotOwnedError
from servers import Server

import redislock

KEY = "lock:leader"

# The manual's recipes for a leader and for SIGTERM.
LEADER = """
import signal, sys, time
from contextlib import suppress
from redis.exceptions import LockNotOwnedError
import redislock

def stop(*_):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit(143)

signal.signal(signal.SIGTERM, stop)
client = redislock.Redis(port=int(sys.argv[1]))

while True:
    with suppress(LockNotOwnedError), client.lock("lock:leader", blocking_timeout=600) as lock:
        print("leading", flush=True)
        while not lock.lost:
            time.sleep(0.05)
"""


def lose_in_a_block(front: Front, proxy: Proxy, server: Server, release: str, **options: Any) -> Any:
    """Returns a lock whose block is open. Its release finds that the lock is gone, or gets no reply."""
    lock = front.enter(front.lock(proxy.port, KEY, retry_for=0, **options))
    server.call("LOCK.BREAK", KEY)
    assert not front.do(lock.owned())

    if release == "fails":
        proxy.answers[b"LOCK.RELEASE"] = ["{err = 'LOADING not now'}"]
    return lock


@one_of_each
@pytest.mark.parametrize("release", ["is answered", "fails"])
@pytest.mark.parametrize("kind", [ValueError, KeyboardInterrupt, SystemExit, CancelledError])
def test_a_loss_is_a_note_on_the_exception_of_the_work(
    front: Front, proxy: Proxy, one_server: Server, release: str, kind: type[BaseException]
) -> None:
    lock = lose_in_a_block(front, proxy, one_server, release)
    raised = kind(143)

    assert not front.leave(lock, raised)

    (note,) = raised.__notes__
    assert f"'{KEY}' is lost, since the server no longer has it" in note


@one_of_each
def test_the_exception_of_work_that_has_kept_its_lock_gets_no_note(front: Front, one_server: Server) -> None:
    lock = front.enter(front.lock(one_server.port, KEY))
    raised = ValueError()

    assert not front.leave(lock, raised)

    assert not hasattr(raised, "__notes__")
    assert not one_server.holders(KEY)


@one_of_each
def test_an_exception_that_takes_no_note_leaves_the_block(front: Front, proxy: Proxy, one_server: Server) -> None:
    @dataclass(frozen=True)
    class DeclinedError(Exception):
        reason: str

    lock = lose_in_a_block(front, proxy, one_server, "is answered")

    assert not front.leave(lock, DeclinedError("no money"))


@one_of_each
@pytest.mark.parametrize("release", ["is answered", "fails"])
@pytest.mark.parametrize("raised", [None, SystemExit(), SystemExit(0), GeneratorExit(), CancelledError()], ids=repr)
def test_any_other_end_reports_the_loss(
    front: Front, proxy: Proxy, one_server: Server, release: str, raised: BaseException | None
) -> None:
    lock = lose_in_a_block(front, proxy, one_server, release, on_lost=list)

    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.leave(lock, raised)


@one_of_each
@pytest.mark.parametrize("raised", [SystemExit(143), ValueError()], ids=repr)
def test_a_refused_release_does_not_replace_the_exception(front: Front, proxy: Proxy, raised: BaseException) -> None:
    lock = front.enter(front.lock(proxy.port, KEY))
    proxy.answers[b"LOCK.RELEASE"] = ["{err = 'NOPERM not you'}"]

    assert not front.leave(lock, raised)


@pytest.mark.parametrize("on_lost", ["cancels", "only listens"])
def test_a_cancellation_from_outside_leaves_a_block_with_on_lost(one_server: Server, on_lost: str) -> None:
    """That is how Ctrl-C and `asyncio.timeout` end a task."""

    async def work() -> None:
        task = asyncio.current_task()
        client = redislock.asyncio.Redis(port=one_server.port)

        async with client, client.lock(KEY, on_lost=task.cancel if on_lost == "cancels" else list) as lock:
            one_server.call("LOCK.BREAK", KEY)
            assert not await lock.owned()

            asyncio.get_running_loop().call_soon(task.cancel)
            await asyncio.Event().wait()

    with pytest.raises(CancelledError, match="is lost"):
        asyncio.run(work())


def test_a_cancellation_that_on_lost_only_schedules_leaves_the_block(one_server: Server) -> None:
    async def work() -> None:
        schedule_cancel = partial(asyncio.get_running_loop().call_soon_threadsafe, asyncio.current_task().cancel)
        client = redislock.asyncio.Redis(port=one_server.port)

        async with client, client.lock(KEY, on_lost=schedule_cancel) as lock:
            one_server.call("LOCK.BREAK", KEY)
            assert not await lock.owned()
            await asyncio.Event().wait()

    with pytest.raises(CancelledError, match="is lost"):
        asyncio.run(work())


def test_a_task_that_on_lost_cancels_again_and_again_can_go_on(one_server: Server) -> None:
    async def lead(client: Any) -> None:
        cancel = asyncio.current_task().cancel

        async with client.lock(KEY, on_lost=cancel, ttl=3), client.lock("lock:deputy", on_lost=cancel, ttl=3):
            one_server.admin.flushall()
            await asyncio.Event().wait()

    async def main() -> int:
        terms = 0

        async with redislock.asyncio.Redis(port=one_server.port) as client:
            while terms < 2:
                terms += 1
                with suppress(LockNotOwnedError):
                    await lead(client)
        return terms

    assert asyncio.run(main()) == 2


def test_a_leader_that_has_lost_its_lock_ends_at_sigterm(one_server: Server) -> None:
    command = [sys.executable, "-c", LEADER, str(one_server.port)]

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as leader:
        try:
            assert leader.stdout.readline() == "leading\n"
            one_server.call("LOCK.BREAK", KEY)
            leader.send_signal(signal.SIGTERM)

            assert leader.stdout.readline() == ""
            assert leader.wait(60) == 143
        finally:
            leader.kill()
