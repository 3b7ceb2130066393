"""Releases that fail or get no reply. The package keeps them, and sends them with the next call or at shutdown."""

from contextlib import ExitStack

import pytest
from support import Worker
from versions import with_each_library

from kit.proxy import Proxy
from kit.server import Server


class Application:
    """A worker whose `$locks` go through a proxy. It notes how each lease has ended."""

    def __init__(self, stack: ExitStack, php: str, library: str = "predis", retry_for: float = 0) -> None:
        self.server = stack.enter_context(Server())
        self.proxy = stack.enter_context(Proxy(self.server.port))
        self.worker = Worker(stack, php)
        self._events = self.server.folder / "events"

        self.worker.run(rf"""
            ini_set('error_log', '{self.server.folder}/warnings');
            $connect = fn () => Redislock\Tests\Clients::connect('{library}', [{self.proxy.port}]);
            $events = '{self._events}';
            $onEvent = fn ($outcome, $key) => file_put_contents($events, "$key $outcome->value\n", FILE_APPEND);
            $locks = new Redislock\Locks($connect, {retry_for}, $onEvent)
        """)

    def take(self, *keys: str, ttl: float = 600) -> None:
        """Each lock is then in the variable that has the name of its key."""
        for key in keys:
            assert self.worker.run(f"${key} = $locks->lock('{key}', {ttl}); return ${key}->acquire()")

    def fail_to_release(self, *keys: str) -> None:
        """The server refuses these releases, so they certainly have not run."""
        self.server.call("CONFIG", "SET", "min-replicas-to-write", 1)

        for key in keys:
            self.worker.send(f"${key}->release()")
            assert "NOREPLICAS" in self.worker.answer()["error"]

        self.server.call("CONFIG", "SET", "min-replicas-to-write", 0)

    def exit(self) -> None:
        self.worker.send("exit")
        assert self.worker.process.wait(60) == 0

    def endings(self) -> list[str]:
        return [line for line in self._events.read_text().splitlines() if not line.endswith("granted")]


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
