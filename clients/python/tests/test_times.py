"""A time that is no number gets an error that names its option, at the step that needs it."""

from datetime import timedelta
from decimal import Decimal
from fractions import Fraction

import pytest
from conftest import one_of_each

import redislock

no_numbers = pytest.mark.parametrize("time", ["30", timedelta(seconds=30)], ids=["text", "timedelta"])


def names(option, time):
    return pytest.raises(TypeError, match=f"`{option}` must be a number of seconds, not {type(time).__name__}")


@one_of_each
@no_numbers
@pytest.mark.parametrize("option", ["timeout", "blocking_timeout"])
@pytest.mark.parametrize("reentrant", [False, True])
def test_acquire_names_the_option_and_takes_nothing(front, one_server, option, time, reentrant):
    lock = front.lock(one_server.port, reentrant=reentrant, **{option: time})

    with names(option, time):
        front.do(lock.acquire())
    assert not front.do(lock.locked())


@no_numbers
@pytest.mark.parametrize("option", ["ttl", "retry_for"])
def test_the_constructor_names_the_option(one_server, option, time):
    with names(option, time):
        redislock.Lock(one_server.admin, "a", **{option: time})


@no_numbers
def test_the_arguments_of_methods_are_named(one_server, time):
    lock = redislock.Lock(one_server.admin, "a", timeout=600)
    with names("blocking_timeout", time):
        lock.acquire(blocking_timeout=time)

    with lock:
        with names("additional_time", time):
            lock.extend(time)

        lock.timeout = time
        with names("timeout", time):
            lock.reacquire()


@no_numbers
def test_a_time_that_is_not_needed_is_no_error(proxy, time):
    with redislock.Redis(port=proxy.port) as client:
        with client.lock("a", timeout=600, sleep=time, blocking=False, blocking_timeout=time) as lock:
            assert lock.owned()

        proxy.answers[b"LOCK.REENTER"] = ["{err = 'TRYAGAIN not now'}"]
        with names("sleep", time):
            lock.acquire()


@pytest.mark.parametrize("time", [Decimal("600.1"), Fraction(6001, 10)], ids=repr)
@pytest.mark.parametrize("option", ["timeout", "ttl"])
def test_any_kind_of_number_works(one_server, option, time):
    with redislock.Lock(one_server.admin, "a", sleep=time, blocking_timeout=time, **{option: time}) as lock:
        assert 300_000 < one_server.admin.pttl("a") <= 600_101
        if option == "timeout":
            assert lock.extend(time)
            assert lock.reacquire()
