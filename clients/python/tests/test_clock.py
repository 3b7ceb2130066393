"""Leases run on the clock that includes a suspend, and a caller checks it before it uses a grant."""

import subprocess
import sys
import time

from conftest import one_of_each

from redislock._acquiring.mailbox import Mailbox

# A suspend of an hour moves only the boot clock.
SUSPEND = """
import sys, time

suspended = 0
read_clock = time.clock_gettime
time.clock_gettime = lambda clock: read_clock(clock) + (suspended if clock == time.CLOCK_BOOTTIME else 0)

import redislock

lock = redislock.Redis(port=int(sys.argv[1])).lock("orders:42", timeout=600)
assert lock.acquire()
assert not lock.lost

suspended = 3600
assert lock.lost
"""


def test_a_lease_expires_during_a_suspend(one_server):
    subprocess.run([sys.executable, "-c", SUSPEND, str(one_server.port)], timeout=120, check=True)


@one_of_each
def test_a_waiter_that_wakes_up_after_its_lease_does_not_use_the_grant(front, one_server, monkeypatch):
    leave = Mailbox.leave
    expired = []

    def leave_late(mailbox, waiter):
        """This is the waiter's first step after the reader has woken it."""
        if not expired:
            expired.append(waiter.outcome.fence)
            time.sleep(3.1)
        leave(mailbox, waiter)

    monkeypatch.setattr(Mailbox, "leave", leave_late)
    one_server.call("LOCK.ACQUIRE", "orders:42", "rival", 600_000)
    lock = front.lock(one_server.port, timeout=3, thread_local=False)
    request = front.start(lock.acquire)

    front.until(lambda: one_server.waiters("orders:42"))
    one_server.call("LOCK.RELEASE", "orders:42", "rival")

    assert front.result(request)
    assert lock.fence > expired[0]
