"""Each row of "Check your code first" in docs/migrating.md: what goes wrong, and that the advice cures it.

Java's ChangeoverTest has Redisson's NameMapper.
"""

import asyncio
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import redis
import redislock
from conftest import port_of, serve
from django.conf import settings
from django.core.cache import CacheHandler

from kit.paths import ROOT, VERSIONS

# In seconds. The short lease outlasts a stall of a busy machine, and no test waits for the end of the long one.
SHORT = 3
LONG = 600

RELEASE_SCRIPT = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"


@pytest.fixture(scope="module")
def server() -> Iterator[redis.Redis]:
    with serve(VERSIONS[0], "foreign-locks", "yes") as client:
        yield client


@pytest.fixture
def client(server: redis.Redis) -> redis.Redis:
    server.flushall()
    return server


@pytest.fixture
def caches(client: redis.Redis) -> Iterator[CacheHandler]:
    """The caches of the Python README, and two that an application has before it follows that README."""
    readme = (ROOT / "clients/python/README.md").read_text()
    [example] = re.findall(r"```python\n(CACHES = .*?)```", readme, re.DOTALL)
    program: dict[str, Any] = {}
    exec(example.replace(":6379", f":{port_of(client)}"), program)

    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{port_of(client)}/0"}
    earlier = {"old": backend, "data and locks": backend | {"OPTIONS": {"REDIS_CLIENT_CLASS": "redislock.Redis"}}}
    if not settings.configured:
        settings.configure()

    handler = CacheHandler(program["CACHES"] | earlier)
    yield handler
    handler.close_all()


def hold(client: redis.Redis, name: str, timeout: float = LONG) -> redislock.Lock:
    lock = redislock.Lock(client, name, timeout=timeout)
    assert lock.acquire(blocking=False)
    return lock


def rival_enters(client: redis.Redis, name: str, wait: float = 0) -> bool:
    return redislock.Lock(client, name, timeout=LONG).acquire(blocking_timeout=wait)


class TenantClient(redis.Redis):
    """Adds a prefix to the commands that it knows."""

    def execute_command(self, command: str, *arguments: Any, **options: Any) -> Any:
        if command in ("SET", "GET"):
            arguments = (f"tenant:{arguments[0]}", *arguments[1:])

        return super().execute_command(command, *arguments, **options)


def test_the_prefix_of_a_wrapper_must_be_written_into_the_name(client: redis.Redis) -> None:
    with TenantClient(port=port_of(client)) as wrapper:
        assert wrapper.lock("job", timeout=LONG).acquire(blocking=False)

        assert rival_enters(wrapper, "job")
        assert not rival_enters(wrapper, "tenant:job")


def test_code_that_extends_a_lock_by_its_key_needs_no_change(client: redis.Redis, caches: CacheHandler) -> None:
    renewals: dict[str, Callable[[], object]] = {
        "expire": lambda: client.expire("expire", LONG),
        "pexpire": lambda: client.pexpire("pexpire", LONG * 1000),
        ":1:touch": lambda: caches["locks"].touch("touch", LONG),
    }
    for key, renew in renewals.items():
        hold(client, key, SHORT)
        assert renew() is True

    # This lease begins last, so the others would have ended before it.
    hold(client, "untouched", SHORT)
    assert rival_enters(client, "untouched", wait=60)

    for key in renewals:
        assert not rival_enters(client, key)


@pytest.mark.parametrize("cure", ["release", "do_release", "LOCK.RELEASE"])
def test_a_script_with_get_and_del_does_not_release(client: redis.Redis, cure: str) -> None:
    lock = hold(client, "job")
    token = lock.local.token

    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.eval(RELEASE_SCRIPT, 1, "job", token)
    assert not rival_enters(client, "job")

    if cure == "release":
        lock.release()
    elif cure == "do_release":
        redislock.Lock(client, "job").do_release(token)
    else:
        client.execute_command("LOCK.RELEASE", "job", token)
    assert rival_enters(client, "job")


def test_get_and_mget_do_not_show_a_holder(client: redis.Redis) -> None:
    token = hold(client, "job").local.token.decode()

    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.get("job")
    assert client.mget("job") == [None]

    assert [holder.owner for holder in redislock.Lock(client, "job").holders()] == [token]
    assert token in str(client.execute_command("LOCK.INFO", "job"))


def test_a_sweep_finds_no_lock_without_an_expiry(client: redis.Redis) -> None:
    assert client.lock("old").acquire()

    with redislock.Lock(client, "new"):
        assert sorted(client.keys()) == ["new", "old"]
        assert [key for key in client.scan_iter() if client.ttl(key) == -1] == ["old"]


def test_blocking_code_under_an_asyncio_lock_needs_no_change(client: redis.Redis) -> None:
    async def main() -> None:
        async with redislock.asyncio.Redis(port=port_of(client)) as async_client, async_client.lock("job", ttl=5):
            # The rival's wait is the blocking code.
            assert not rival_enters(client, "job", wait=6)

    asyncio.run(main())


@pytest.mark.parametrize(("cleared", "survives"), [("data and locks", False), ("default", True)])
def test_clearing_a_cache_deletes_the_locks_in_its_database(caches: CacheHandler, cleared: str, survives: bool) -> None:
    lock = caches["locks"].lock("job", timeout=LONG)
    assert isinstance(lock, redislock.Lock)
    assert lock.acquire(blocking=False)

    caches[cleared].clear()

    assert lock.owned() is survives
    assert caches["locks"].lock("job", timeout=LONG).acquire(blocking=False) is not survives


def test_only_locks_in_the_old_database_exclude_old_applications(client: redis.Redis, caches: CacheHandler) -> None:
    assert caches["old"].lock("job", timeout=LONG).acquire(blocking=False)

    assert not caches["locks"].lock("job", timeout=LONG).acquire(blocking=False)
    with redis.Redis(port=port_of(client), db=2) as another_database:
        assert rival_enters(another_database, ":1:job")
