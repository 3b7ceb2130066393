"""Gives each procedure its servers, and runs it in an event loop of its own."""

import asyncio
import inspect
import os
import tempfile
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from nodes import BOUND, IS_THOROUGH, Site

from kit.paths import VERSIONS

MARKERS = {
    "slow": "takes about a minute, so it starts first",
    "quick": "takes below 20 seconds, so it can follow a slow one",
    "thorough": "needs the last release, or repeats another procedure in a further deployment",
    "on_every_server": "servers behave differently here, so a thorough run uses all of REDISLOCK_SERVERS",
    "on_redis_7_0": "the manual's steps differ on Redis 7.0, which Debian 12 has, so every run adds that server",
    "thoroughly_on_redis_7_0": "only a thorough run adds Redis 7.0",
    "thoroughly_on_valkey_sid": "Valkey 9.1.2 has a fix here, so a thorough run adds the Valkey of Debian's sid",
    "on_redis_8_and_valkey_9": "the two move slots differently, so every run uses exactly these servers",
    "only_on_valkey_9": "needs a command of Valkey 9",
}
# All these servers sync their files to the disk. In memory, that does not stall them or other tests.
MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
EVENT_LOOP = pytest.StashKey[asyncio.Runner]()


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in MARKERS.items():
        config.addinivalue_line("markers", f"{name}: {meaning}")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Repeats a procedure for each of its servers."""
    markers = {marker.name for marker in metafunc.definition.iter_markers()}
    servers = VERSIONS if IS_THOROUGH and "on_every_server" in markers else VERSIONS[:1]

    needs_redis_7_0 = "on_redis_7_0" in markers or (IS_THOROUGH and "thoroughly_on_redis_7_0" in markers)
    if needs_redis_7_0 and "redis-7.0" not in servers:
        servers = [*servers, "redis-7.0"]

    if IS_THOROUGH and "thoroughly_on_valkey_sid" in markers and "valkey-sid" not in servers:
        servers = [*servers, "valkey-sid"]

    if "on_redis_8_and_valkey_9" in markers:
        servers = ["redis-8.8", "valkey-9.1"]

    if "only_on_valkey_9" in markers:
        servers = ["valkey-9.1"]

    metafunc.parametrize("site", servers, indirect=True)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begins with pairs of a slow and a quick test, since xdist gives each worker two adjacent tests at the start."""
    slow = [item for item in items if item.get_closest_marker("slow")]
    quick = [item for item in items if item.get_closest_marker("quick")]
    paired = [item for pair in zip(slow, quick, strict=False) for item in pair]

    items[:] = paired + [item for item in items if item not in paired]


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    """The place for a test's servers. The report of a failure has the ends of their logs."""
    folder = tempfile.TemporaryDirectory(prefix="redislock-", dir=MEMORY, ignore_cleanup_errors=True)

    with folder, asyncio.Runner() as event_loop:
        request.node.stash[EVENT_LOOP] = event_loop
        site = Site(request.param, Path(folder.name), AsyncExitStack())

        yield site

        print(site.logs())
        event_loop.run(site.cleanup.aclose())


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool:
    """Runs a test, which is a coroutine that takes the site."""
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    procedure = pyfuncitem.obj(**arguments)
    pyfuncitem.stash[EVENT_LOOP].run(asyncio.wait_for(procedure, 5 * BOUND))

    return True
