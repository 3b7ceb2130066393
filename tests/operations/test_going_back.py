"""The steps of docs/operate.md that upgrade from the last release, and go back to it."""

import shutil
from pathlib import Path

import pytest
from groups import OLD_SETTINGS, SentinelGroup, SingleServer
from load import LOCK, LongHolder, answer_to, under_load
from nodes import Site, until
from restarts import restart_all

from kit.paths import LAST_MODULE, MODULE


def install(module: Path, site: Site) -> Path:
    """Replaces the module's file without changing the code of a running server. Returns its path."""
    installed = site.folder / "libredislock.so"
    installed.unlink(missing_ok=True)
    shutil.copy(module, installed)

    return installed


@pytest.mark.thorough
@pytest.mark.on_every_server
@pytest.mark.on_redis_7_0
async def test_a_group_is_upgraded_and_goes_back(site: Site) -> None:
    """The configuration files stay, so the last release must accept what CONFIG REWRITE has added to them."""
    group = SentinelGroup(site, f"{install(LAST_MODULE, site)} {OLD_SETTINGS}")
    await group.start()

    async with under_load(group):
        holder = await LongHolder.start(group, LOCK)

        for module in (MODULE, LAST_MODULE):
            install(module, site)
            await restart_all(group)

    (primary,) = await group.primaries()
    assert await answer_to("ben", primary) == "refused"
    await holder.finishes()
    assert await answer_to("ben", primary) == "granted"


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_a_lease_that_the_last_release_has_ended_does_not_return(site: Site) -> None:
    """Both releases use the same lease file, so the way back has no step for it."""
    server = await SingleServer(site, str(install(MODULE, site))).add_server()
    await server.ask("CONFIG", "SET", "appendfsync", "everysec")
    await server.ask("CONFIG", "REWRITE")
    await server.ask("LOCK.ACQUIRE", LOCK, "anna", 600_000)

    async def has_entry() -> bool:
        return any(b"anna" in file.read_bytes() for file in server.server.folder.glob(".redislock-*"))

    # After a clean stop, the file may say that it is not needed.
    await until("the file has the lease", has_entry)
    server.server.kill()
    install(LAST_MODULE, site)
    await server.start()

    assert await server.ask("LOCK.RELEASE", LOCK, "anna") == 0
    await server.stop()
    install(MODULE, site)
    await server.start()

    # The quarantine of the crash goes on through both starts.
    await server.shows(lock_quarantine=0)
    assert await answer_to("ben", server) == "granted"
