"""Under gevent and eventlet, a thread renews the locks of a greenlet that blocks, and no lock that should expire."""

import os
import time
from pathlib import Path

import pytest
from kit.paths import VERSIONS
from kit.ports import reserved_port
from kit.proxy import Proxy
from kit.waiting import until
from programs import running
from servers import Server, make_certificate

KEY = "orders:42"
# In seconds.
TTL = 4

both_patches = pytest.mark.parametrize("patch", ["gevent", "eventlet"])
all_pairs = pytest.mark.parametrize(
    ("patch", "library"),
    [
        ("gevent", "redis"),
        ("eventlet", "valkey"),
        pytest.param("gevent", "valkey", marks=pytest.mark.slow),
        pytest.param("eventlet", "redis", marks=pytest.mark.slow),
    ],
)

# Before the program makes its client, this has each patched lock note the threads that take it.
SPY_ON_LOCKS = """
        users = {}

        def spy_on(kind):
            class Spy:
                def __init__(self):
                    self._lock = kind()
                def __getattr__(self, name):
                    return getattr(self._lock, name)
                def acquire(self, *arguments, **options):
                    users.setdefault(self, set()).add(get_native_id())
                    return self._lock.acquire(*arguments, **options)
                __enter__ = acquire
                def __exit__(self, *_):
                    self._lock.release()
            return Spy

        threading.Lock, threading.RLock = spy_on(threading.Lock), spy_on(threading.RLock)
"""
HOLD_AND_BLOCK = """
        with redislock.Lock(client, key, ttl=ttl) as lock:
            block()
            assert not lock.lost

        assert users and all(len(threads) == 1 for threads in users.values()), "two threads share a patched lock"
"""


def outlast_the_lease() -> None:
    time.sleep(TTL + 0.5)


def options(library: str, port: int, ttl: float) -> dict[str, object]:
    return {"library": library, "port": port, "key": KEY, "ttl": ttl}


def is_free(server: Server, key: str = KEY) -> bool:
    return not server.holders(key)


@both_patches
def test_no_rival_enters_during_a_blocking_call(one_server: Server, patch: str) -> None:
    body = """
        client = redislock.Redis(port=port)
        selected = redislock.Redis(port=port, single_connection_client=True)
        selected.select(1)
        locks = [
            client.lock("plain", ttl=ttl),
            client.lock("session", ttl=ttl, session=True),
            client.lock(["first", "second"], ttl=ttl),
            client.lock("semaphore", ttl=ttl, limit=1),
            client.lock("reentrant", ttl=ttl, reentrant=True),
        ]
        elsewhere = selected.lock("elsewhere", ttl=ttl)
        assert all(lock.acquire() for lock in locks) and elsewhere.acquire(token="job-7")

        block()
        time.sleep(0.2)
        for lock in [*locks, elsewhere]:
            lock.release()
    """
    with running(patch, body, port=one_server.port, ttl=TTL) as program:
        with program.blocked():
            outlast_the_lease()
            for key in ("plain", "session", "first", "second", "semaphore", "reentrant"):
                assert one_server.call("LOCK.ACQUIRE", key, "rival", 1000) is None

        assert program.finish() == ""


@both_patches
def test_a_blocking_call_keeps_no_lock_that_should_end(one_server: Server, patch: str) -> None:
    body = """
        client = redislock.Redis(port=port)
        told = []
        locks = {name: client.lock(name, ttl=ttl) for name in ("kept", "released", "dropped")}
        locks["timeout"] = client.lock("timeout", timeout=ttl, on_lost=list)
        locks["broken"] = client.lock("broken", ttl=ttl, on_lost=lambda: told.append(get_native_id()))
        locks["handed over"] = client.lock("handed over", ttl=ttl)
        assert all(lock.acquire() for lock in locks.values())

        block()
        locks["released"].release()
        client.lock("handed over").do_release(locks["handed over"].local.token)
        # A renewal that is under way refers to its lease.
        dropped = weakref.ref(locks.pop("dropped").local.lease)
        while dropped():
            time.sleep(0.01)
        block()

        while not told:
            time.sleep(0.01)
        locks["kept"].release()
        assert told == [get_native_id()] and locks["broken"].lost
    """
    with running(patch, body, port=one_server.port, ttl=TTL) as program:
        with program.blocked():
            renewals = one_server.calls("lock.renew")
            until(lambda: one_server.calls("lock.renew") > renewals)

        with program.blocked():
            one_server.call("LOCK.BREAK", "broken")
            outlast_the_lease()
            until(lambda: one_server.admin.keys() == ["kept"])

        assert "'dropped' was dropped" in program.finish()


@both_patches
def test_a_short_lease_is_renewed_just_after_the_stall_of_a_long_one(one_server: Server, patch: str) -> None:
    body = """
        client = redislock.Redis(port=port)
        for seconds in (3 * ttl, ttl / 2):
            with client.lock(key, ttl=seconds):
                block()
    """
    with running(patch, body, port=one_server.port, key=KEY, ttl=TTL) as program:
        with program.blocked():
            renewals = one_server.calls("lock.renew")
            until(lambda: one_server.calls("lock.renew") > renewals)
        with program.blocked():
            time.sleep(TTL / 2)

        assert program.finish() == ""


@all_pairs
def test_the_thread_connects_with_tls_and_the_clients_login(tmp_path: Path, patch: str, library: str) -> None:
    files, tls = make_certificate(tmp_path)
    connect = """
        client = sys.modules[library].Redis(port=port, username="app", password="secret", db=3, ssl=True, **tls)
    """
    config = "user app on >secret ~* +@all\nrequirepass another"

    with (
        reserved_port() as port,
        Server(VERSIONS[0], "--tls-port", port, *files, config=config),
        running(patch, SPY_ON_LOCKS + connect + HOLD_AND_BLOCK, **options(library, port, TTL), tls=tls) as program,
    ):
        with program.blocked():
            outlast_the_lease()
        assert program.finish() == ""


@all_pairs
def test_the_thread_follows_a_failover_by_sentinel(patch: str, library: str) -> None:
    connect = """
        client = sys.modules[library].Sentinel([("127.0.0.1", port)]).master_for("orders")
    """
    with Server(VERSIONS[0]) as old, Server(VERSIONS[0], "--replicaof", old.host, old.port) as new:
        until(lambda: old.admin.info("replication").get("slave0", {}).get("state") == "online")

        with Server(VERSIONS[0], is_sentinel=True, config=f"sentinel monitor orders {old.host} {old.port} 1") as watch:
            until(lambda: [it for it in watch.admin.sentinel_slaves("orders") if it["master-link-status"] == "ok"])

            with running(patch, SPY_ON_LOCKS + connect + HOLD_AND_BLOCK, **options(library, watch.port, 3 * TTL)) as it:
                with it.blocked():
                    until(new.admin.dbsize)
                    watch.call("SENTINEL", "FAILOVER", "orders")
                    until(lambda: int(watch.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "orders")[1]) == new.port)
                    old.kill()

                    new.admin.config_resetstat()
                    until(lambda: new.calls("lock.renew") or is_free(new))
                    assert not is_free(new)

                it.finish()
                assert is_free(new)


@all_pairs
def test_the_thread_follows_a_failover_in_a_cluster(cluster: tuple[Server, Server], patch: str, library: str) -> None:
    old, new = cluster
    old.admin.config_set("repl-ping-replica-period", 1)
    new.call("CLUSTER", "REPLICATE", old.call("CLUSTER", "MYID"))
    until(lambda: str(new.port) in str(old.call("CLUSTER", "SLOTS")))
    connect = """
        client = (redis.RedisCluster if library == "redis" else valkey.ValkeyCluster)("127.0.0.1", port)
    """

    with running(patch, SPY_ON_LOCKS + connect + HOLD_AND_BLOCK, **options(library, old.port, 3 * TTL)) as program:
        with program.blocked():
            until(new.admin.dbsize)
            old.kill()
            new.call("CLUSTER", "FAILOVER", "TAKEOVER")

            until(lambda: new.calls("lock.renew") or not new.admin.dbsize())
            assert new.admin.dbsize()

        program.finish()


@both_patches
def test_the_thread_uses_a_copy_of_a_providers_credentials(patch: str) -> None:
    body = """
        class Provider(redis.CredentialProvider):
            def get_credentials(self):
                callers.add(get_native_id())
                return ("secret",)

        callers = set()
        with redislock.Redis(port=port, credential_provider=Provider()).lock(key, ttl=ttl):
            block()
        assert callers == {get_native_id()}
    """
    with (
        Server(VERSIONS[0], "--requirepass", "secret") as server,
        running(patch, body, port=server.port, key=KEY, ttl=TTL) as program,
    ):
        with program.blocked():
            outlast_the_lease()
        assert program.finish() == ""


@both_patches
def test_the_greenlets_log_the_failures_of_the_thread(proxy: Proxy, patch: str) -> None:
    body = """
        lines = []
        logging.getLogger("redislock").addFilter(lambda it: lines.append((get_native_id(), it.getMessage())))

        with redislock.Redis(port=port).lock(key, ttl=ttl):
            block()
            while not lines:
                time.sleep(0.01)

        [(thread, line)] = lines
        assert thread == get_native_id() and "not now" in line, lines
    """
    with running(patch, body, port=proxy.port, key=KEY, ttl=2 * TTL) as program:
        with program.blocked():
            proxy.answers[b"LOCK.RENEW"] = ["{err = 'ERR not now'}"]
            until(lambda: proxy.count(b"LOCK.RENEW") >= 2)
        assert program.finish() == ""


@both_patches
def test_greenlets_that_run_handle_an_outage_without_the_thread(proxy: Proxy, patch: str) -> None:
    body = """
        class Noting(redis.Connection):
            def connect(self):
                threads.add(get_native_id())
                super().connect()

        threads = set()
        client = redislock.Redis(connection_pool=redis.ConnectionPool(connection_class=Noting, port=port))
        with client.lock(key) as lock:
            granted_until = lock.local.lease.until
            while lock.local.lease.until == granted_until:
                time.sleep(0.05)
        assert threads == {get_native_id()}
    """
    proxy.answers[b"LOCK.RENEW"] = ["{err = 'NOREPLICAS not now'}"]

    with running(patch, body, port=proxy.port, key=KEY) as program:
        assert "NOREPLICAS" in program.finish()


@pytest.mark.parametrize("patch", ["gevent", "gevent-sockets", "eventlet"])
def test_asyncio_releases_just_after_the_threads_renewal(one_server: Server, patch: str) -> None:
    body = """
        loop = new_loop()
        lock = redislock.asyncio.Redis(port=port).lock(key, ttl=ttl)
        assert loop.run_until_complete(lock.acquire())

        granted_until = lock.local.lease.until
        while lock.local.lease.until == granted_until:
            assert not lock.lost
            time.sleep(0.001)
        loop.run_until_complete(lock.release())

        assert loop.run_until_complete(lock.acquire())
        block()
        loop.run_until_complete(lock.release())
        loop.run_until_complete(lock.redis.aclose())
    """
    with running(patch, body, port=one_server.port, key=KEY, ttl=TTL) as program:
        with program.blocked():
            outlast_the_lease()
        assert program.finish() == ""


@pytest.mark.parametrize(
    ("patch", "is_async"), [("gevent", False), ("eventlet", False), ("gevent", True), ("gevent-sockets", True)]
)
def test_a_stall_leaves_no_thread_or_descriptor(one_server: Server, patch: str, is_async: bool) -> None:
    body = """
        loop = new_loop()
        do = loop.run_until_complete if is_async else lambda result: result
        lock = (redislock.asyncio if is_async else redislock).Redis(port=port).lock(key, ttl=ttl)
        do(lock.locked())
        block()

        for _ in range(2):
            do(lock.acquire())
            block()
            do(lock.release())
            block()
    """
    with running(patch, body, port=one_server.port, key=KEY, ttl=TTL, is_async=is_async) as program:

        def count(kind: str) -> int:
            return len(os.listdir(f"/proc/{program.process.pid}/{kind}"))

        with program.blocked():
            threads = count("task")
            descriptors = count("fd")

        for _ in range(2):
            with program.blocked():
                renewals = one_server.calls("lock.renew")
                until(lambda renewals=renewals: one_server.calls("lock.renew") > renewals, seconds=3 * TTL)
            with program.blocked():
                until(lambda: count("task") <= threads and count("fd") <= descriptors, seconds=20)

        assert program.finish() == ""


@both_patches
def test_a_forked_child_does_none_of_its_parents_work(one_server: Server, patch: str) -> None:
    body = """
        redislock._runtimes.thread_runtime._IDLE = 1
        client = redislock.Redis(port=port)
        locks = [client.lock(key, ttl=ttl), client.lock("bound", ttl=ttl, session=True, on_lost=lambda: print("told"))]
        assert all(lock.acquire() for lock in locks)
        assert not client.lock(key).acquire(blocking_timeout=0.1)

        if os.fork():
            os._exit(0)

        # The parent's leases expire while the child's greenlets run.
        with client.lock(key, ttl=ttl, blocking_timeout=5 * ttl):
            time.sleep(1)
            block()
        print("done")
    """
    with running(patch, body, port=one_server.port, key=KEY, ttl=TTL) as program:
        with program.blocked():
            outlast_the_lease()
            assert one_server.admin.keys() == [KEY]

        program.expect("done")
        assert program.finish() == ""


@both_patches
def test_a_fork_while_the_thread_holds_its_mutex_does_not_stop_the_child(one_server: Server, patch: str) -> None:
    body = """
        from redislock._runtimes.native_threads import native_sleep, spawn_native

        server = redislock.Redis(port=port).lock(key)._link.server()
        command_in_flight = server.gate.try_enter()
        held = []
        spawn_native("holder", lambda: held.append(server.runtime.native_mutex.acquire()) or native_sleep(600))
        while not held:
            time.sleep(0.01)

        if os.fork():
            os._exit(0)

        server.gate.leave(command_in_flight)
        print("done", flush=True)
    """
    with running(patch, body, port=one_server.port, key=KEY) as program:
        program.expect("done")


@pytest.mark.parametrize(("patch", "is_async"), [("gevent", False), ("eventlet", False), ("none", True)])
def test_python_exits_only_when_the_thread_has_left_the_client_library(
    one_server: Server, patch: str, is_async: bool
) -> None:
    """A thread that is inside OpenSSL would crash the exit, though rarely. This one stays in a C call for a second."""
    body = """
        import ctypes
        library = redis.asyncio if is_async else redis
        pause = ctypes.CDLL(None).usleep
        main = get_native_id()
        inside = []

        class Slow(library.Connection):
            def __init__(self, **options):
                super().__init__(**options)
                if get_native_id() != main:
                    inside.append(True)
                    pause(1_000_000)
                    print("left", flush=True)

        lock = redislock.Lock(library.Redis.from_url(url, connection_class=Slow), key, ttl=ttl)
        assert new_loop().run_until_complete(lock.acquire()) if is_async else lock.acquire()
        while not inside and not lock.lost:
            pause(1000)
    """
    with running(patch, body, url=one_server.url, key=KEY, ttl=TTL, is_async=is_async) as program:
        program.expect("left")
        assert program.finish() == ""
