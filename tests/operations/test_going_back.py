"""The steps of docs/maintenance.md that upgrade from the last release, and go back to it."""

import shutil
from pathlib import Path

import pytest
from groups import OLD_SETTINGS, SentinelGroup
from load import LOCK, LongHolder, answer_to, under_load
from nodes import Site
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
