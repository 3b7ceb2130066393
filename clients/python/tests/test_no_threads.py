"""If the thread that a lock needs can't start, `acquire` raises and leaves the lock free."""

from programs import running
from servers import Server

CHECKS = """
import redislock

client = redislock.Redis(port=port)

for options in [{}, {"reentrant": True}, {"session": True}, {"timeout": 600, "on_lost": list}, {"name": ["a", "b"]}]:
    for token in [None] if "reentrant" in options else [None, "job-7"]:
        lock = client.lock(**{"name": "a", **options})

        try:
            lock.acquire(token=token)
        except RuntimeError:
            assert client.dbsize() == 0, (options, token)
            assert lock.local.token is None, (options, token)
        else:
            raise AssertionError(f"nothing watches this lock: {options}")

with client.lock("a", timeout=600) as lock:
    try:
        client.lock("a", timeout=600).acquire()
    except RuntimeError:
        assert lock.owned()

assert client.dbsize() == 0
client.close()
"""


def test_a_subinterpreter_leaves_no_lock_that_it_cannot_renew(one_server: Server) -> None:
    body = """
        from concurrent import interpreters

        interpreter = interpreters.create()
        interpreter.prepare_main(port=port)
        interpreter.exec(checks)
        interpreter.close()
    """

    with running("none", body, port=one_server.port, checks=CHECKS) as program:
        program.finish()


def test_a_process_at_its_limit_of_threads_leaves_no_lock_and_recovers(one_server: Server) -> None:
    body = """
        # No machine has the memory for such a stack.
        threading.stack_size(2**50)
        exec(checks)
        threading.stack_size(0)

        with redislock.Redis(port=port) as client, client.lock("a", ttl=6) as lock:
            granted_until = lock.local.lease.until
            while lock.local.lease.until == granted_until and not lock.lost:
                time.sleep(0.05)
    """

    with running("none", body, port=one_server.port, checks=CHECKS) as program:
        program.finish()
