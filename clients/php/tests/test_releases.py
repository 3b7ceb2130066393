"""Releases that fail or get no reply. The package keeps them, and sends them with the next call or at shutdown."""

import time
from contextlib import ExitStack

import pytest
from application import Application
from versions import with_each_library


@with_each_library
@pytest.mark.parametrize("is_lost", [True, False], ids=["lost", "held"])
def test_another_locks_unanswered_release_hides_no_loss(
    stack: ExitStack, php: str, library: str, is_lost: bool
) -> None:
    app = Application(stack, php, library)
    app.take("earlier", "later")
    app.fail_to_release("earlier")
    if is_lost:
        app.server.call("DEL", "later")

    app.proxy.lose_reply_to = b"earlier"

    assert app.worker.run("return $later->release()") == (not is_lost)
    assert app.proxy.lose_reply_to is None


@with_each_library
def test_a_release_whose_own_reply_is_lost_is_no_loss(stack: ExitStack, php: str, library: str) -> None:
    app = Application(stack, php, library)
    app.take("mine")

    app.proxy.lose_reply_to = b"LOCK.RELEASE"

    assert app.worker.run("return $mine->release()")
    assert app.proxy.lose_reply_to is None
    assert app.endings() == ["mine released"]


@with_each_library
@pytest.mark.parametrize("is_overwritten", [False, True], ids=["free", "overwritten"])
def test_a_kept_release_whose_reply_is_lost_is_no_loss(
    stack: ExitStack, php: str, library: str, is_overwritten: bool
) -> None:
    app = Application(stack, php, library)
    app.take("kept")
    app.fail_to_release("kept")

    app.proxy.lose_reply_to = b"LOCK.RELEASE"
    assert app.worker.run("return $locks->holders('kept')") == []
    assert app.endings() == []

    if is_overwritten:
        app.server.call("SET", "kept", "the lock of another library")
    app.exit()

    assert app.endings() == ["kept released"]


@with_each_library
def test_each_kept_release_reports_its_own_result(stack: ExitStack, php: str, library: str) -> None:
    app = Application(stack, php, library)
    app.take("unanswered", "deleted")
    app.fail_to_release("unanswered", "deleted")
    app.server.call("DEL", "deleted")

    app.proxy.lose_reply_to = b"unanswered"
    app.worker.run("$locks->holders('any')")
    app.exit()

    assert app.endings() == ["unanswered released", "deleted lost"]


def test_a_release_is_kept_for_one_ttl_after_its_retries(stack: ExitStack, php: str) -> None:
    app = Application(stack, php, retry_for=3)
    app.take("kept", ttl=3)

    # This stands for a renewal that reaches the server late.
    app.server.call("LOCK.RENEW", "kept", app.worker.run("return $kept->handOver()"), 600_000)
    app.fail_to_release("kept")

    assert app.worker.run("return $locks->holders('kept')") == []


def test_an_outage_at_shutdown_costs_one_attempt(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.take("first", "second")
    app.fail_to_release("first", "second")

    app.proxy.rejections = 100
    app.exit()

    assert app.proxy.rejections == 99
    assert app.endings() == ["first lost", "second lost"]


def test_a_kept_release_that_fails_again_is_sent_at_shutdown(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.take("first", "second")
    app.fail_to_release("first", "second")

    app.proxy.answers[b"second"] = ["{err = 'LOADING not now'}"]
    app.worker.run("$locks->holders('any')")
    assert app.server.call("KEYS", "*") == ["second"]

    app.exit()
    assert app.server.call("KEYS", "*") == []


def test_a_kept_release_that_can_never_succeed_blocks_no_other(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.take("denied", "allowed")
    app.fail_to_release("denied", "allowed")

    app.server.call("ACL", "SETUSER", "default", "resetkeys", "~allowed")

    assert app.worker.run("return $locks->holders('allowed')") == []
    assert app.endings() == ["denied lost", "allowed released"]


def test_a_kept_release_is_dropped_after_its_ttl(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.take("kept", ttl=1)
    app.fail_to_release("kept")
    sent = app.releases_sent()

    time.sleep(1.1)
    app.worker.run("$locks->holders('any')")

    assert app.releases_sent() == sent
    assert app.endings() == ["kept expired"]


def test_a_call_of_a_session_sends_the_kept_releases_of_other_locks(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    assert app.worker.run("$session = $locks->lock('session', 600, session: true); return $session->acquire()")
    app.take("kept")
    app.fail_to_release("kept")

    assert app.worker.run("return $session->renew()")
    assert app.server.call("KEYS", "*") == ["session"]
