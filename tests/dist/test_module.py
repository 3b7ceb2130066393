"""A module for another platform, in a server of that platform. These tests cover what differs between platforms."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
from foreign import MODULE, PLATFORM, SERVER, ZIG_TARGET
from support import LONG, NATIVE_SERVER, output, serve, wait_until

from kit.paths import MODULE as NATIVE_MODULE
from kit.paths import ROOT

LOAD = ["--loadmodule", MODULE]


def test_it_needs_only_an_old_c_library() -> None:
    needed = set(re.findall(r"Shared library: \[(.*)\]", output("readelf", "--dynamic", MODULE)))
    versions = re.findall(r"GLIBC_([\d.]+)", output("readelf", "--version-info", MODULE))

    if PLATFORM.endswith("musl"):
        assert (needed, versions) == ({"libc.so"}, [])
    else:
        glibc = {"libc.so.6", "libm.so.6", "libdl.so.2", "libpthread.so.0"}
        assert {name for name in needed if not name.startswith("ld-linux-")} <= glibc
        assert max(tuple(map(int, version.split("."))) for version in versions) <= (2, 17)


def test_a_lock_is_handed_off_and_expires(tmp_path: Path) -> None:
    with ThreadPoolExecutor() as threads, serve(SERVER, tmp_path, LOAD) as server:
        annas = server.call("LOCK.ACQUIRE", "k", "anna", LONG)
        bens = threads.submit(server.call, "LOCK.ACQUIRE", "k", "ben", LONG, "WAIT", 0)
        wait_until("Ben waits", lambda: server.info("lock_waiters") == 1)

        server.call("LOCK.RELEASE", "k", "anna")
        assert bens.result() > annas
        assert server.call("LOCK.GUARD", "k", "ben", "SET", "stock", 7) == "OK"

        server.call("LOCK.RENEW", "k", "ben", 1)
        assert server.call("LOCK.ACQUIRE", "k", "cleo", LONG, "WAIT", 0) > bens.result()


def test_hash_tables_work_with_the_servers_allocator(tmp_path: Path) -> None:
    """A server with musl's malloc aligns its blocks to 8 bytes only, and hash tables need 16."""
    keys = [f"key {number}" for number in range(300)]

    with serve(SERVER, tmp_path, LOAD) as server:
        assert server.call("LOCK.MACQUIRE", len(keys), *keys, "anna", LONG)
        assert server.call("EXISTS", *keys) == len(keys)


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_locks_survive_a_crash(tmp_path: Path, preamble: str) -> None:
    settings = [*LOAD, "--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble", preamble]

    with serve(SERVER, tmp_path, settings) as server:
        rewritten = server.call("LOCK.ACQUIRE", "rewritten", "anna", LONG)
        server.call("BGREWRITEAOF")
        wait_until("the rewrite has ended", lambda: server.info("aof_rewrite_in_progress") == 0)
        assert server.info("aof_last_bgrewrite_status") == "ok"
        appended = server.call("LOCK.ACQUIRE", "appended", "anna", LONG)

    with serve(SERVER, tmp_path, settings) as server:
        assert server.call("LOCK.RENEW", "rewritten", "anna", LONG) == rewritten
        assert server.call("LOCK.RENEW", "appended", "anna", LONG) == appended


def test_a_primary_of_this_machine_feeds_it(tmp_path: Path) -> None:
    # The same version of Redis on both sides: an older one can't read a newer one's dump.
    native_server = NATIVE_SERVER.parents[1] / output(ROOT / "scripts/servers.sh", "redis-7.0") / "redis-server"
    primary_settings = ["--loadmodule", NATIVE_MODULE, "--repl-diskless-sync-delay", 0]

    with serve(native_server, tmp_path / "primary", primary_settings) as primary:
        dumped = primary.call("LOCK.ACQUIRE", "dumped", "anna", LONG, "SHARED")

        with serve(SERVER, tmp_path / "replica", [*LOAD, "--replicaof", primary.host, primary.port]) as replica:
            wait_until("the replica is in sync", lambda: replica.info("master_link_status") == "up")
            streamed = primary.call("LOCK.ACQUIRE", "streamed", "ben", LONG)
            wait_until("the replica has the grant", lambda: replica.call("EXISTS", "streamed"))

            replica.call("REPLICAOF", "NO", "ONE")
            assert replica.call("LOCK.RENEW", "dumped", "anna", LONG) == dumped
            assert replica.call("LOCK.RENEW", "streamed", "ben", LONG) == streamed

            replica.call("LOCK.QUARANTINE", "END")
            assert replica.call("LOCK.ACQUIRE", "streamed", "cleo", LONG) is None


def test_a_panic_is_caught(tmp_path: Path) -> None:
    loader = tmp_path / "break_api.so"
    source = Path(__file__).with_name("break_api.c")
    output(ROOT / "scripts/cross.sh", "cc", ZIG_TARGET, "-shared", "-fPIC", "-O1", "-o", loader, source)

    with serve(SERVER, tmp_path, ["--loadmodule", loader], {"REDISLOCK_MODULE": str(MODULE)}) as server:
        token = server.call("LOCK.ACQUIRE", "k", "anna", LONG)

        with pytest.raises(redis.ResponseError, match="redislock: internal error"):
            server.call("LOCK.ACQUIRE", "k", "ben", LONG)

        assert server.info("lock_panics") == 1
        assert server.call("LOCK.RENEW", "k", "anna", LONG) == token
