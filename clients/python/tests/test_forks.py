"""A forked child has nothing of its parent's locks, and its own locks work."""

import subprocess
import sys
import textwrap

from servers import Server

# Each program gets these names. `in_child` runs a function in a forked child, and fails if that does.
PRELUDE = """
import asyncio, gc, logging, os, sys, threading, time, traceback
from unittest import mock

import redis.asyncio

with mock.patch.object(os, "register_at_fork", wraps=os.register_at_fork if HAS_HOOKS else None):
    import redislock

port = int(sys.argv[1])
client = redislock.Redis(port=port)

def in_child(work):
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0, "the child has failed"
        return

    try:
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
"""


def run(server: Server, body: str, has_hooks: bool = True) -> str:
    """Runs a program, and returns what it has logged. Without hooks it forks as uWSGI does."""
    program = f"HAS_HOOKS = {has_hooks}" + PRELUDE + textwrap.dedent(body)
    command = [sys.executable, "-W", "ignore", "-c", program, str(server.port)]

    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert done.returncode == 0, done.stderr
    return done.stderr


def test_a_child_gets_no_fencing_token_of_its_parent(one_server: Server):
    body = """
        def child():
            try:
                lock.fence
            except redis.exceptions.LockError:
                return
            raise AssertionError("the child has its parent's token")

        with client.lock("parent") as lock:
            in_child(child)
            assert lock.fence > 0
    """
    run(one_server, body)


def test_a_child_locks_under_its_own_process_id_and_reports_its_events(one_server: Server):
    body = """
        def lock_and_report():
            reported = threading.Event()
            redislock.set_metrics_hook(lambda event: reported.set())

            with client.lock("job") as lock:
                assert lock.holders()[0].process == os.getpid()
                assert reported.wait(30)

        lock_and_report()
        in_child(lock_and_report)
    """
    run(one_server, body)


def test_only_the_parent_warns_of_a_lock_that_both_drop(one_server: Server):
    # Without hooks, the child keeps its parent's schedule, which notices the drop.
    body = """
        locks = [client.lock("parent")]
        assert locks[0].acquire()

        def drop():
            locks.clear()
            gc.collect()

        in_child(drop)

        # For a moment, the thread that renews leases may still refer to it.
        warned = threading.Event()
        logging.getLogger("redislock").addFilter(lambda record: warned.set() or True)
        while not warned.wait(0.01):
            drop()
    """

    assert run(one_server, body, has_hooks=False).count("was dropped") == 1


def test_a_child_that_closes_the_client_leaves_its_parents_session_and_wait_alone(one_server: Server):
    body = """
        client.execute_command("LOCK.ACQUIRE", "busy", "rival", 600_000)
        waiter = threading.Thread(target=client.lock("busy", timeout=600).acquire)
        waiter.start()
        while not client.execute_command("LOCK.WAITERS", "busy"):
            time.sleep(0.01)

        # A close that waited for the parent's threads would never end.
        redislock._connecting.server_state.STALL = 600

        with client.lock("bound", session=True):
            in_child(client.close)

        client.execute_command("LOCK.RELEASE", "busy", "rival")
        waiter.join()
        assert client.lock("busy").holders()[0].process == os.getpid()
    """
    run(one_server, body)


def test_a_child_without_hooks_drops_its_parents_connections_at_its_first_lock(one_server: Server):
    body = """
        assert (lock := client.lock("parent", timeout=600, session=True)).acquire()

        # The child inherits the pipes, so the test waits for its end.
        if os.fork():
            os._exit(0)

        assert client.lock("parent", timeout=600).acquire(blocking_timeout=30)
        print("granted", file=sys.stderr)
    """
    assert "granted" in run(one_server, body, has_hooks=False)


def test_a_child_that_goes_on_with_its_parents_event_loop_renews_only_its_own_lock(one_server: Server):
    # This selector keeps no state in the kernel, which both processes would share.
    # A host name would be resolved in a thread of the loop, which the child lacks.
    body = """
        import selectors
        loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
        renewed = []

        class Noting(redislock.asyncio.Redis):
            async def execute_command(self, *command, **options):
                if command[0] == "LOCK.RENEW":
                    renewed.append(command[1])
                return await super().execute_command(*command, **options)

        parents = Noting(host="127.0.0.1", port=port).lock("parent", ttl=6)
        assert loop.run_until_complete(parents.acquire())

        async def hold_until_renewed():
            async with Noting(host="127.0.0.1", port=port).lock("child", ttl=7):
                while "child" not in renewed:
                    await asyncio.sleep(0.01)

        def child():
            loop.run_until_complete(asyncio.wait_for(hold_until_renewed(), 30))
            assert "parent" not in renewed

        in_child(child)
    """
    run(one_server, body)
