"""The two repairs of an append-only file in docs/repair.md: of a damaged file, and of a torn transaction."""

import os
import re
import signal
from pathlib import Path

import pytest
from machines import block_for, run_commands
from nodes import PASSWORD, Node, Outcome, Site

from kit.paths import MODULE

pytestmark = [
    pytest.mark.on_every_server,
    pytest.mark.thoroughly_on_redis_7_0,
    pytest.mark.thoroughly_on_valkey_sid,
    pytest.mark.quick,
]

LONG_TTL = 600_000
FIRST_FIXED_VALKEY = (9, 1, 2)


async def rewrite_aof(server: Node) -> None:
    await server.ask("BGREWRITEAOF")
    await server.shows(aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)


async def server_with_a_base_file(site: Site, load_truncated: str = "yes") -> Node:
    """The base of its AOF has the string `customer` and the lock `old`."""
    server = Node(site)
    server.configure(f"""
        loadmodule {MODULE} quarantine yes quarantine-time {LONG_TTL}
        requirepass {PASSWORD}
        appendonly yes
        appendfsync always
        aof-load-truncated {load_truncated}
    """)
    await server.start()
    await server.ask("LOCK.QUARANTINE", "END")

    await server.ask("SET", "customer", "saved")
    await server.ask("LOCK.ACQUIRE", "old", "anna", LONG_TTL)
    await rewrite_aof(server)

    return server


def aof_files(folder: Path) -> dict[Path, bytes]:
    """The contents of the AOF's files, by their paths within the folder."""
    files = [*folder.glob("appendonly.aof"), *folder.glob("appendonlydir/*")]
    return {file.relative_to(folder): file.read_bytes() for file in files}


async def crash_in_a_write(server: Node, *command: object, tail: bytes) -> None:
    """Sends a command that names the key `torn`, and kills the server. `tail` replaces the last 30 written bytes."""
    await server.ask(*command)
    server.server.kill()

    folder = server.server.folder
    [file] = [folder / path for path, content in aof_files(folder).items() if b"\r\ntorn\r\n" in content]
    file.write_bytes(file.read_bytes()[:-30] + tail)


async def crash_with_zeros(server: Node) -> None:
    await crash_in_a_write(server, "LOCK.ACQUIRE", "torn", "anna", LONG_TTL, tail=bytes(30))


async def crash_in_a_transaction(server: Node) -> None:
    await crash_in_a_write(server, "LOCK.MACQUIRE", 2, "torn", "other", "anna", LONG_TTL, tail=b"")


async def repair(server: Node, limits: str = "") -> Outcome:
    """Runs the page's commands as an operator who agrees to every question."""
    commands = block_for(server, "repair", "Repair the AOF")
    return await run_commands(server, f"{limits}\nyes | {{\n{commands}\n}}")


async def starts_only_after_a_repair(server: Node) -> None:
    with pytest.raises(ChildProcessError, match=r"Bad file format|Unexpected end of file|this build can't read"):
        await server.start()

    outcome = await repair(server)
    assert outcome.status == 0, outcome

    await server.start()

    # The failed start has begun a quarantine, which would hide what the repaired file has.
    await server.ask("LOCK.QUARANTINE", "END")


async def keys_of(server: Node) -> set[str]:
    return set(await server.ask("KEYS", "*"))


async def test_a_repair_keeps_a_copy_and_drops_only_the_damaged_write(site: Site) -> None:
    server = await server_with_a_base_file(site)
    await server.ask("LOCK.ACQUIRE", "recent", "anna", LONG_TTL)
    await crash_with_zeros(server)
    damaged_files = aof_files(server.server.folder)

    await starts_only_after_a_repair(server)

    [copy] = server.server.folder.glob("before-repair.*")
    assert aof_files(copy) == damaged_files
    assert await keys_of(server) == {"customer", "old", "recent"}
    assert await server.ask("LOCK.ACQUIRE", "recent", "ben", LONG_TTL) is None

    # This is why the page says to wait: the repair has dropped a grant, and a quarantine may end before its lease.
    assert await server.ask("LOCK.ACQUIRE", "torn", "ben", LONG_TTL)


async def test_a_repair_finds_the_newest_of_several_files(site: Site) -> None:
    server = await server_with_a_base_file(site)
    for _ in range(7):
        await rewrite_aof(server)
    await server.ask("LOCK.ACQUIRE", "recent", "anna", LONG_TTL)

    # The crash interrupts a rewrite. That leaves the files 9 and 10, whose names sort the other way.
    await server.ask("CONFIG", "SET", "rdb-key-save-delay", 60_000_000)
    await server.ask("BGREWRITEAOF")
    *_, child = re.findall(r"rewriting started by pid (\d+)", server.server.log())
    await crash_with_zeros(server)
    os.kill(int(child), signal.SIGKILL)

    if site.server != "redis-6.2":
        names = {file.name for file in server.server.folder.glob("appendonlydir/*.incr.aof")}
        assert names == {"appendonly.aof.9.incr.aof", "appendonly.aof.10.incr.aof"}

    await starts_only_after_a_repair(server)
    assert await keys_of(server) == {"customer", "old", "recent"}


async def test_a_repair_changes_nothing_if_the_copy_fails(site: Site) -> None:
    server = await server_with_a_base_file(site)
    await crash_with_zeros(server)
    damaged_files = aof_files(server.server.folder)

    outcome = await repair(server, limits="trap '' XFSZ; ulimit -f 0")
    assert outcome.status != 0, outcome
    assert aof_files(server.server.folder) == damaged_files

    await starts_only_after_a_repair(server)
    assert await keys_of(server) == {"customer", "old"}


async def test_a_repair_of_a_torn_transaction_protects_later_grants(site: Site) -> None:
    server = await server_with_a_base_file(site, load_truncated="no")
    await crash_in_a_transaction(server)
    await starts_only_after_a_repair(server)

    await server.ask("LOCK.ACQUIRE", "later", "ben", LONG_TTL)
    server.server.kill()
    await server.start()

    assert await keys_of(server) == {"customer", "old", "later"}


async def test_without_a_repair_a_torn_transaction_loses_later_writes_before_valkey_9_1_2(site: Site) -> None:
    server = await server_with_a_base_file(site)
    await server.ask("LOCK.ACQUIRE", "recent", "anna", LONG_TTL)
    await crash_in_a_transaction(server)

    await server.start()
    await server.ask("SET", "later", "written")
    server.server.kill()
    await server.start()

    valkey_version = (await server.info()).get("valkey_version", "0")
    has_fix = tuple(map(int, valkey_version.split("."))) >= FIRST_FIXED_VALKEY
    assert await server.ask("GET", "later") == ("written" if has_fix else None)
    assert await keys_of(server) - {"later"} == {"customer", "old", "recent"}
