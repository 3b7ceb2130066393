"""The package's clients accept a `lock_class` that takes its arguments by name, as in redis-py, or by position."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
import valkey.asyncio.lock
import valkey.lock
from conftest import Front, own_clients
from servers import Server

import redislock

if TYPE_CHECKING:
    from redis import Redis

# No two values are equal, so an argument that reaches the wrong parameter shows.
GIVEN = {"timeout": 60, "sleep": 0.5, "blocking": False, "blocking_timeout": 7, "thread_local": True}

pytestmark = own_clients


class OldLock:
    """Has the parameters of the lock of redis-py 5.2."""

    def __init__(self, redis, name, timeout=None, sleep=0.1, blocking=True, blocking_timeout=None, thread_local=True):
        self.got = [timeout, sleep, blocking, blocking_timeout, thread_local]


class TakesOptions(OldLock):
    def __init__(self, redis, name, **options):
        super().__init__(redis, name, **options)


class TakesAnything(OldLock):
    def __init__(self, *args, **options):
        super().__init__(*args, **options)


class TakesKeywordsOnly:
    def __init__(
        self, redis, name, *, timeout, sleep, blocking, blocking_timeout, thread_local, raise_on_release_error
    ):
        self.got = [timeout, sleep, blocking, blocking_timeout, thread_local]


class HasAnotherOrder(OldLock):
    def __init__(self, redis, name, sleep, timeout, blocking, blocking_timeout, thread_local, retries=3):
        super().__init__(redis, name, timeout, sleep, blocking, blocking_timeout, thread_local)


class HasOwnNames:
    def __init__(self, client, key, lease, pause, waits, timeout, is_local, raises):
        self.got = [lease, pause, waits, timeout, is_local]


class HasOwnNamesAndOptions:
    def __init__(self, client, key, lease=None, pause=0, waits=True, limit=None, local=False, raises=True, **options):
        self.got = [lease, pause, waits, limit, local]


class ReadsPositions:
    def __init__(self, *args, **options):
        self.got = list(args[2:7])


class HasNoSignature(ReadsPositions):
    """`inspect.signature` fails for it, as for many compiled classes."""

    __signature__ = "unknown"


BY_NAME = [OldLock, TakesOptions, TakesAnything, TakesKeywordsOnly, HasAnotherOrder]
BY_POSITION = [HasOwnNames, HasOwnNamesAndOptions, ReadsPositions, HasNoSignature]


@pytest.fixture
def make(front: Front, one_server: Server) -> Callable[..., Any]:
    return partial(front.client(one_server.port).lock, "orders:42")


@pytest.fixture
def base(front: Front) -> type:
    return redislock.asyncio.Lock if front.is_async else redislock.Lock


@pytest.mark.parametrize("lock_class", BY_NAME + BY_POSITION)
def test_each_argument_reaches_its_parameter(make: Callable[..., Any], lock_class: type) -> None:
    assert make(lock_class=lock_class, **GIVEN).got == list(GIVEN.values())


def test_the_lock_of_valkey_py_locks(front: Front, one_server: Server, make: Callable[..., Any]) -> None:
    class ValkeyLock(valkey.asyncio.lock.Lock if front.is_async else valkey.lock.Lock):
        """A lock class keeps the scripts of its first client. Other tests must not get those of this one."""

    assert front.do(make(lock_class=ValkeyLock, timeout=60).acquire())
    assert one_server.admin.type("orders:42") == "string"


def test_a_subclass_sets_an_argument_by_name(make: Callable[..., Any], base: type) -> None:
    class AlwaysExpires(base):
        def __init__(self, *args: Any, **options: Any) -> None:
            options["timeout"] = options.get("timeout") or 600
            super().__init__(*args, **options)

    assert make(lock_class=AlwaysExpires).timeout == 600
    assert make(lock_class=AlwaysExpires, timeout=5).timeout == 5


def test_a_subclass_with_options_gets_all_of_them(make: Callable[..., Any], base: type) -> None:
    class Job(base):
        def __init__(self, redis: Any, name: str, **options: Any) -> None:
            super().__init__(redis, f"job:{name}", **options)

    lock = make(lock_class=Job, label="export", raise_on_release_error=False)

    assert lock.name == "job:orders:42"
    assert lock.label == "export"
    assert lock.raise_on_release_error is False


def test_a_further_parameter_of_a_class_for_redis_py_5_keeps_its_default(make: Callable[..., Any]) -> None:
    def prefixed(redis, name, timeout, sleep, blocking, blocking_timeout, thread_local, prefix="job:", **options):
        return f"{prefix}{name}"

    assert make(lock_class=prefixed) == "job:orders:42"


def test_a_renamed_last_parameter_gets_its_argument(make: Callable[..., Any]) -> None:
    def renamed(redis, name, timeout, sleep, blocking, blocking_timeout, thread_local, is_strict=False):
        return is_strict

    assert make(lock_class=renamed) is True


def test_a_positional_only_last_parameter_gets_its_argument(make: Callable[..., Any]) -> None:
    def positional(redis, name, timeout, sleep, blocking, blocking_timeout, thread_local, is_strict=None, /):
        return is_strict

    assert make(lock_class=positional) is True


def test_options_include_the_newest_argument(make: Callable[..., Any]) -> None:
    def reads_options(redis, name, **options):
        return options["raise_on_release_error"]

    assert make(lock_class=reads_options) is True


def test_the_default_of_the_client_overrides_that_of_the_class(make: Callable[..., Any]) -> None:
    def quiet(redis, name, timeout, sleep, blocking, blocking_timeout, thread_local, raise_on_release_error=False):
        return raise_on_release_error

    assert make(lock_class=quiet) is True


@pytest.mark.parametrize("unknown", [{"raise_on_release_error": False}, {"shared": True}], ids=str)
def test_an_argument_that_the_class_lacks_is_an_error(make: Callable[..., Any], unknown: dict[str, bool]) -> None:
    assert make(lock_class=OldLock)

    with pytest.raises(TypeError, match=next(iter(unknown))):
        make(lock_class=OldLock, **unknown)


def test_an_error_of_a_positional_class_is_not_replaced(make: Callable[..., Any]) -> None:
    def refuses(*args: Any) -> None:
        raise TypeError("its own error")

    with pytest.raises(TypeError, match="its own error"):
        make(lock_class=refuses)


def test_a_misspelt_option_of_a_positional_class_is_named(make: Callable[..., Any], base: type) -> None:
    def own_names(client, key, lease, pause, waits, limit, is_local, raises, **options):
        return base(client, key, lease, **options)

    def reads_positions(*args, **options):
        return base(args[0], args[1], args[2], **options)

    for lock_class in (own_names, reads_positions):
        assert make(lock_class=lock_class, shared=True)

        with pytest.raises(TypeError, match="shard"):
            make(lock_class=lock_class, shard=True)


def test_an_annotation_may_name_a_type_that_is_not_imported(make: Callable[..., Any], base: type) -> None:
    def annotated(client: Redis, name: str, **options: Any) -> Any:
        return base(client, name, **options)

    assert make(lock_class=annotated)
