"""An exception that tells the program to end passes through the end of a block, also if the release fails."""

import signal
import subprocess
import sys
from asyncio import CancelledError
from typing import Any

import pytest
from conftest import Front, one_of_each
from kit.proxy import Proxy
from servers import Server

KEY = "lock:leader"

# The manual's recipes for a leader and for SIGTERM.
LEADER = """
import signal, sys, time
from contextlib import suppress
from redis.exceptions import LockError
import redislock

def stop(*_):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit(143)

signal.signal(signal.SIGTERM, stop)
client = redislock.Redis(port=int(sys.argv[1]))

while True:
    with suppress(LockError), client.lock("lock:leader", blocking_timeout=600) as lock:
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
@pytest.mark.parametrize(
    "ending", [KeyboardInterrupt(), SystemExit(143), SystemExit("no disk"), CancelledError()], ids=repr
)
def test_a_loss_does_not_replace_the_order_to_end(
    front: Front, proxy: Proxy, one_server: Server, release: str, ending: BaseException
) -> None:
    lock = lose_in_a_block(front, proxy, one_server, release)

    assert not front.leave(lock, ending)


@one_of_each
@pytest.mark.parametrize("raised", [None, SystemExit(), SystemExit(0), ValueError(), CancelledError()], ids=repr)
def test_any_other_end_reports_the_loss(
    front: Front, proxy: Proxy, one_server: Server, raised: BaseException | None
) -> None:
    lock = lose_in_a_block(front, proxy, one_server, "is answered", on_lost=list)

    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.leave(lock, raised)


@one_of_each
def test_a_refused_release_does_not_replace_the_order_to_end(front: Front, proxy: Proxy) -> None:
    lock = front.enter(front.lock(proxy.port, KEY))
    proxy.answers[b"LOCK.RELEASE"] = ["{err = 'NOPERM not you'}"]

    assert not front.leave(lock, SystemExit(143))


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
