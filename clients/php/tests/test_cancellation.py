"""Requests that an error or a signal handler interrupts, and what they must not leave behind."""

import signal
from contextlib import ExitStack

import pytest
from application import Application
from versions import with_each_library

from kit.waiting import until


def test_an_unread_grant_is_released_with_the_next_call(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)

    app.proxy.lose_reply_to = b"LOCK.REENTER"
    app.worker.send("$locks->lock('k')->acquire(0)")
    assert app.worker.answer()["transient"]
    assert app.releases_sent() == 0, "the caller must not wait for a second timeout"

    assert app.worker.run("return $locks->holders('k')") == []
    assert app.releases_sent() == 1


@pytest.mark.parametrize(("ttl", "blocked_for"), [(600, 600), (601, 30), (86_400, 30)])
def test_an_unread_grant_lasts_ten_minutes_at_most(stack: ExitStack, php: str, ttl: int, blocked_for: int) -> None:
    app = Application(stack, php)

    app.proxy.lose_reply_to = b"LOCK.REENTER"
    app.worker.send(f"$locks->lock('k', {ttl})->acquire(0)")
    assert app.worker.answer()["transient"]

    until(lambda: app.server.call("EXISTS", "k"))
    assert 0 < app.server.call("TTL", "k") <= blocked_for


def test_a_wait_asks_for_30_seconds_and_then_extends_the_lease(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.server.call("LOCK.ACQUIRE", "k", "rival", 600_000)

    app.worker.send("$lock = $locks->lock('k', 600); return $lock->acquire(60)")
    until(lambda: app.server.call("LOCK.WAITERS", "k"))

    # A waiter that has died would leave this lease behind.
    app.worker.process.send_signal(signal.SIGSTOP)
    app.server.call("LOCK.RELEASE", "k", "rival")
    assert 0 < app.server.call("TTL", "k") <= 30

    app.worker.process.send_signal(signal.SIGCONT)
    assert app.worker.value()
    assert app.worker.run("return $lock->timeLeft()") > 300
    assert app.server.call("TTL", "k") > 300


def test_a_wait_gives_up_a_mailbox_that_has_failed(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.server.call("LOCK.ACQUIRE", "k", "rival", 600_000)

    app.proxy.answers[b"VIA"] = ["{err = 'NOMAILBOX it has expired'}"]
    app.worker.send("return $locks->lock('k')->acquire(60)")
    until(lambda: app.server.call("LOCK.WAITERS", "k"))

    assert app.mailboxes_created() == 2


def test_the_owner_of_an_unanswered_binding_is_released(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)

    app.proxy.lose_reply_to = b"SESSION"

    assert app.worker.run("$lock = $locks->lock('k', 600, session: true); return $lock->acquire(60)")
    assert app.releases_sent() > 0
    assert app.worker.run("return $lock->isHeld()")


@with_each_library
def test_a_grant_is_released_if_a_handler_throws_at_its_reply(stack: ExitStack, php: str, library: str) -> None:
    app = Application(stack, php, library, retry_for=60)
    app.worker.run("""
        $locks->holders('k');
        pcntl_async_signals(true);
        pcntl_signal(SIGALRM, fn () => throw new Exception('cancelled'))
    """)

    # The handler runs when the grant has come, and before the package has looked at it.
    app.server.call("CLIENT", "PAUSE", 60_000, "WRITE")
    app.worker.send("$lock = $locks->lock('k', 600); $lock->acquire(0)")
    until(lambda: int(app.server.info()["blocked_clients"]))
    app.worker.process.send_signal(signal.SIGALRM)
    app.server.call("CLIENT", "UNPAUSE")

    assert "cancelled" in app.worker.answer()["error"]
    assert app.server.call("EXISTS", "k") == 0
    assert app.releases_sent() == 1


@with_each_library
def test_a_wait_in_a_signal_handler_does_not_swallow_the_outer_grant(stack: ExitStack, php: str, library: str) -> None:
    app = Application(stack, php, library)
    for key in ("outer", "inner"):
        app.server.call("LOCK.ACQUIRE", key, "rival", 600_000)

    app.worker.send("""
        pcntl_async_signals(true);
        pcntl_signal(SIGALRM, fn () => $locks->lock('inner', 600)->acquire(60));
        return $locks->lock('outer', 600)->acquire(60)
    """)
    until(lambda: app.server.call("LOCK.WAITERS", "outer"))
    app.worker.process.send_signal(signal.SIGALRM)
    until(lambda: app.server.call("LOCK.WAITERS", "inner"))

    # Both waits use one mailbox, so the handler reads the outcome of the outer one, and acknowledges it.
    app.server.call("LOCK.RELEASE", "outer", "rival")
    reads = app.proxy.count(b"LOCK.NEXT")
    until(lambda: app.proxy.count(b"LOCK.NEXT") > reads + 1)
    app.server.call("LOCK.RELEASE", "inner", "rival")

    assert app.worker.value()
    assert app.server.call("EXISTS", "outer", "inner") == 2
