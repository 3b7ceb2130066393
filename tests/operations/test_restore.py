"""The restore of docs/repair.md on a single server, and its failures. test_cold_start.py restores a group."""

import os
import stat
from pathlib import Path

import pytest
from groups import shell_block
from machines import backup_of, block_for, run_block, run_commands
from nodes import PASSWORD, Node, Outcome, Site, succeeds

from kit.paths import MODULE

pytestmark = [pytest.mark.on_every_server, pytest.mark.thoroughly_on_redis_7_0, pytest.mark.quick]

INSTALLED = "The backup is installed"
LONG_TTL = 600_000


async def stopped_server_with_a_backup(site: Site, appendonly: str = "yes") -> Node:
    """The backup has about 200 KB, with Anna's lock. The server's own files have a later write."""
    server = Node(site)
    server.configure(f"loadmodule {MODULE}\nrequirepass {PASSWORD}\nappendonly {appendonly}")
    await server.start()

    await server.ask("MSET", "customer", "saved", "large", os.urandom(100_000).hex())
    await server.ask("LOCK.ACQUIRE", "order", "anna", LONG_TTL)
    await succeeds(site.cli, "-p", server.port, "--rdb", backup_of(server), REDISCLI_AUTH=PASSWORD)

    await server.ask("SET", "customer", "overwritten")
    await server.stop()

    return server


async def move_data_away(server: Node) -> None:
    outcome = await run_block(server, "repair", "Move the data away")
    assert outcome.status == 0, outcome


def installation_for(server: Node) -> str:
    return block_for(server, "repair", "Install the backup")


async def install_backup(server: Node) -> None:
    outcome = await run_commands(server, installation_for(server))
    assert outcome.status == 0, outcome


async def starts_with_the_backup(server: Node) -> None:
    await server.start()

    assert await server.ask("GET", "customer") == "saved"

    # A quarantine would hide whether the lock is there.
    await server.ask("LOCK.QUARANTINE", "END")
    assert await server.ask("LOCK.ACQUIRE", "order", "ben", LONG_TTL) is None


def has_failed(outcome: Outcome) -> bool:
    return outcome.status != 0 and INSTALLED not in outcome.output


def files_of(server: Node) -> set[Path]:
    return {path for path in server.server.folder.rglob("*") if path.is_file()}


async def test_a_restore_makes_only_one_copy_of_the_backup(site: Site) -> None:
    server = await stopped_server_with_a_backup(site)
    await move_data_away(server)
    old_files = files_of(server)

    await install_backup(server)
    await starts_with_the_backup(server)

    added_bytes = sum(file.stat().st_size for file in files_of(server) - old_files)
    assert added_bytes == pytest.approx(backup_of(server).stat().st_size, abs=1000)


async def test_a_backup_from_standard_output_is_restored(site: Site) -> None:
    server = await stopped_server_with_a_backup(site)
    await server.start()
    await server.ask("SET", "customer", "saved")
    await server.ask("CONFIG", "SET", "repl-diskless-sync", "yes")

    await run_commands(server, "redis-cli --rdb - > /var/backups/dump.rdb")
    assert backup_of(server).read_bytes()[-40:].isalnum(), "the backup ends with the marker of a diskless sync"

    await server.stop()
    await move_data_away(server)
    await install_backup(server)
    await starts_with_the_backup(server)


async def test_the_copy_of_a_read_only_backup_is_writable(site: Site) -> None:
    server = await stopped_server_with_a_backup(site)
    backup_of(server).chmod(0o400)

    await move_data_away(server)
    await install_backup(server)

    # Redis 6.2 appends to the copy. A start would not show the fault if the tests run as root.
    assert all(file.stat().st_mode & stat.S_IWUSR for file in files_of(server))


async def test_a_restore_fails_without_a_whole_copy_and_can_be_repeated(site: Site) -> None:
    server = await stopped_server_with_a_backup(site)
    await move_data_away(server)

    commands = installation_for(server)
    empty_file = site.folder / "empty.rdb"
    empty_file.touch()
    mistakes = {
        "a mistyped backup": commands.replace("/var/backups/dump.rdb", "/var/backups/dump.rdb.typo"),
        "a mistyped folder": commands.replace("/var/lib/redis", "/var/lib/redis/typo"),
        "an empty backup": commands.replace("/var/backups/dump.rdb", str(empty_file)),
        "no room for the copy": f"trap '' XFSZ; ulimit -f 10\n{commands}",
    }

    for mistake, wrong_commands in mistakes.items():
        assert has_failed(await run_commands(server, wrong_commands)), mistake
        assert not list(server.server.folder.glob("appendonly*")), mistake

    assert await run_commands(server, commands) == Outcome(0, f"{INSTALLED}\n")
    await starts_with_the_backup(server)


async def test_a_restore_does_not_overwrite_data_that_was_not_moved_away(site: Site) -> None:
    server = await stopped_server_with_a_backup(site)

    assert has_failed(await run_commands(server, installation_for(server)))
    await server.start()
    assert await server.ask("GET", "customer") == "overwritten"

    await server.stop()
    await move_data_away(server)
    await install_backup(server)
    await starts_with_the_backup(server)


async def test_the_server_refuses_a_truncated_backup(site: Site) -> None:
    server = await stopped_server_with_a_backup(site)
    whole = backup_of(server).read_bytes()

    backup_of(server).write_bytes(whole[: len(whole) // 2])
    await move_data_away(server)
    await install_backup(server)
    with pytest.raises(ChildProcessError, match="RDB"):
        await server.start()

    backup_of(server).write_bytes(whole)
    await move_data_away(server)
    await install_backup(server)
    await starts_with_the_backup(server)


async def test_a_restore_without_an_aof(site: Site) -> None:
    server = await stopped_server_with_a_backup(site, appendonly="no")
    await move_data_away(server)

    commands = shell_block("repair", "On Redis 6.2, install the backup").replace("appendonly.aof", "dump.rdb")
    assert await run_commands(server, commands) == Outcome(0, f"{INSTALLED}\n")

    await starts_with_the_backup(server)


async def test_a_long_lease_that_is_younger_than_the_backup_survives_a_restore(site: Site) -> None:
    server = await stopped_server_with_a_backup(site)
    await server.start()
    token = await server.ask("LOCK.ACQUIRE", "report", "carl", LONG_TTL)
    await server.stop()

    await move_data_away(server)
    await install_backup(server)
    await starts_with_the_backup(server)

    assert await server.ask("LOCK.RENEW", "report", "carl", LONG_TTL, "RECLAIM", token) == token
