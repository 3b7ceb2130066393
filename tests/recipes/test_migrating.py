"""What docs/migrating.md says of old clients, and its programs before and after the change, side by side."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redislock
from conftest import node, output, port_of, serve

from kit.paths import ROOT, VERSIONS
from kit.waiting import until

GUIDE = (ROOT / "docs/migrating.md").read_text()
DIFFS = re.findall(r"```diff\n(.*?)```", GUIDE, re.DOTALL)
CHANGES = dict(zip(["redis-py", "redis-semaphore", "node-redlock"], DIFFS[:3], strict=True))


def run(change, other, client):
    """Runs a program as it was (other is "+"), or as it is after the change (other is "-")."""
    code = "\n".join(line[1:] for line in change.splitlines() if not line.startswith(other))
    if "import {" in code:
        # By default it gives up after about two seconds, and three others may hold the lock before it.
        code = code.replace("new Redlock([redis])", "new Redlock([redis], { retryCount: 300 })")
        output(node(code.replace("new Redis()", "new Redis(process.env.REDIS_URL)"), client))
    else:
        exec(code.replace("redis.Redis()", f"redis.Redis(port={port_of(client)})"), {})


@pytest.mark.parametrize("name", CHANGES)
def test_programs_run_beside_their_successors(mixed_first, name):
    mixed_first.set("stock:7:left", 4)
    with ThreadPoolExecutor() as pool:
        for result in [pool.submit(run, CHANGES[name], other, mixed_first) for other in "+-+-"]:
            result.result()
    assert mixed_first.get("stock:7:left") == "0"


@pytest.mark.parametrize("settings", [(), ("foreign-locks", "yes")])
def test_a_promoted_replica_goes_by_its_own_setting(mixed_first, settings):
    mixed_first.set("promoted", "old token", nx=True, px=60_000)
    with serve(VERSIONS[0], *settings) as replica:
        replica.replicaof("127.0.0.1", port_of(mixed_first))
        until(lambda: replica.exists("promoted"))
        replica.replicaof("NO", "ONE")
        replica.execute_command("LOCK.QUARANTINE", "END")
        if settings:
            assert replica.execute_command("LOCK.ACQUIRE", "promoted", "new", 1000) is None
        else:
            with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                replica.execute_command("LOCK.ACQUIRE", "promoted", "new", 1000)


def test_redis_py_beside_a_new_lock(mixed):
    old = mixed.lock("k", timeout=0.05)
    assert old.acquire()
    time.sleep(0.06)
    with redislock.Lock(mixed, "k", timeout=10):
        other = mixed.lock("k", timeout=10)
        assert other.acquire(blocking_timeout=0.2) is False
        for call in (other.locked, old.owned, old.release, lambda: old.extend(1)):
            with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                call()


def test_redis_semaphore_beside_a_new_lock(mixed_first):
    code = """
import { setTimeout as pause } from "node:timers/promises";
import { Redis } from "ioredis";
import { Mutex } from "redis-semaphore";
import { Locks } from "redislock-client";

const redis = new Redis(process.env.REDIS_URL);
const options = { lockTimeout: 50, refreshInterval: 0, acquireTimeout: 200 };
const mutex = new Mutex(redis, "k", options);
await mutex.acquire();
await pause(60);
const lock = await new Locks(redis).acquire("mutex:k");
await new Mutex(redis, "k", options).acquire().catch((error) => console.log(error.message));
await mutex.release().catch((error) => console.log(error.message));
await lock.release();
await redis.quit();
"""
    waited, released = output(node(code, mixed_first)).splitlines()
    assert waited == "Acquire mutex mutex:k timeout"
    assert "WRONGTYPE" in released
