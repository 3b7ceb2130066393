"""A program drops a lock object that it has not released."""

import gc
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Front, one_of_each
from kit.waiting import until
from servers import Server

import redislock

WARNING = "was dropped without a release"


@pytest.fixture
def without_garbage_collector() -> Iterator[None]:
    """A program that allocates little may not collect garbage for hours."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def lasting_thread_locals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the GIL, a `threading.local` outlives its last reference. This gives each Python that behavior."""

    class LastingLocal(threading.local):
        def __init__(self) -> None:
            self.cycle = self

    if getattr(sys, "_is_gil_enabled", lambda: True)():
        monkeypatch.setattr(threading, "local", LastingLocal)


def logged_by(server: Server, body: str) -> str:
    """Runs a program that treats warnings as errors, and returns what it has logged."""
    program = f"import os, sys, redislock\nclient = redislock.Redis(port={server.port})\n{textwrap.dedent(body)}"
    # Python itself warns of a fork in a process that has threads.
    filters = ["-W", "error", "-W", "ignore:This process:DeprecationWarning"]

    done = subprocess.run([sys.executable, *filters, "-c", program], capture_output=True, text=True, timeout=60)

    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.usefixtures("without_garbage_collector", "lasting_thread_locals")
def test_renewals_end_without_the_garbage_collector(one_server: Server, caplog: pytest.LogCaptureFixture) -> None:
    kept = redislock.Lock(one_server.admin, "kept")
    assert kept.acquire()
    assert redislock.Lock(one_server.admin, "forgotten", ttl=3).acquire()

    until(lambda: not one_server.holders("forgotten"))

    assert f"'forgotten' {WARNING}" in caplog.text
    assert "'kept'" not in caplog.text
    assert kept.owned()
    kept.release()


@pytest.mark.usefixtures("without_garbage_collector", "lasting_thread_locals")
def test_another_thread_can_drop_a_lock(one_server: Server, caplog: pytest.LogCaptureFixture) -> None:
    locks = [redislock.Lock(one_server.admin, "passed-on")]
    assert locks[0].acquire()

    with ThreadPoolExecutor(1) as pool:
        pool.submit(locks.clear).result()

    until(lambda: f"'passed-on' {WARNING}" in caplog.text)


@one_of_each
@pytest.mark.parametrize("options", [{"ttl": 600}, {"timeout": 600}], ids=str)
def test_a_dropped_session_lock_is_freed_and_logged(
    front: Front, one_server: Server, caplog: pytest.LogCaptureFixture, options: dict[str, int]
) -> None:
    assert front.do(front.lock(one_server.port, "bound", session=True, **options).acquire())

    front.until(lambda: not one_server.holders("bound"))
    front.until(lambda: f"'bound' {WARNING}" in caplog.text)

    (line,) = [message for message in caplog.messages if "'bound'" in message]
    assert "others may get it at once" in line


def test_a_session_lock_is_logged_only_if_it_is_dropped_while_held(one_server: Server) -> None:
    body = """
        import logging, threading

        def lock(name, **options):
            return client.lock(name, session=True, **options)

        released = lock("released")
        assert released.acquire()
        released.release()

        with lock("in-a-block"):
            pass

        is_over = threading.Event()
        expired = lock("expired", timeout=2, on_lost=is_over.set)
        assert expired.acquire()
        assert is_over.wait(30)

        del released, expired

        kept = lock("kept-until-exit")
        assert kept.acquire()

        is_logged = threading.Event()
        logging.getLogger("redislock").addFilter(lambda record: is_logged.set() or True)
        assert lock("forgotten").acquire()
        assert is_logged.wait(30)
    """

    (line,) = [line for line in logged_by(one_server, body).splitlines() if WARNING in line]
    assert "'forgotten'" in line


def test_a_child_drops_its_parents_session_lock_in_silence(one_server: Server) -> None:
    body = """
        lock = client.lock("parent", session=True)
        assert lock.acquire()

        if child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
            assert lock.owned()
            lock.release()
        else:
            del lock
            os._exit(0)
    """

    assert WARNING not in logged_by(one_server, body)
