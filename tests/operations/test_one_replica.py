"""The rolling restart of docs/maintenance.md for a cluster that has one replica in each shard."""

import os

import pytest
from groups import ADVISED_SETTINGS, Cluster, shell_block
from load import under_load
from nodes import OPERATOR, Node, Outcome, Site, run

from kit.paths import MODULE, ROOT

STOPPED = "systemctl was called: stop redis-server"


class ClusterWithOneReplica(Cluster):
    replicas_per_shard = 1


async def try_to_stop(server: Node) -> Outcome:
    """Runs the block of the page. In place of a stop, it prints `STOPPED`."""
    stand_ins = f"""
        systemctl() {{ echo "systemctl was called: $*"; }}
        redis_cli() {{ "{server.site.cli}" -p {server.port} --user {OPERATOR} "$@"; }}
    """
    commands = shell_block("maintenance", "Stop the only replica")
    commands = commands.replace("/usr/share/redislock", str(ROOT / "packaging")).replace("redis-cli", "redis_cli")

    environment = server.script_environment()
    environment["PATH"] += f":{os.environ['PATH']}"
    return await run("sh", "-c", stand_ins + commands, **environment)


@pytest.mark.on_every_server
@pytest.mark.slow
async def test_a_shard_with_one_replica_restarts_and_its_holders_keep_their_locks(site: Site) -> None:
    cluster = ClusterWithOneReplica(site, f"{MODULE} {ADVISED_SETTINGS.replace('replicas 2', 'replicas 1')}")
    await cluster.start()
    primary, _, replica, _ = cluster.servers

    # The hook also exits with 1 if no replica takes over. That primary must not be stopped.
    await replica.ask("ACL", "SETUSER", OPERATOR, "-cluster")
    refused = await try_to_stop(primary)
    assert ("no replica has taken over" in refused.output, STOPPED in refused.output) == (True, False), refused
    await replica.ask("ACL", "SETUSER", OPERATOR, "+cluster")

    async with under_load(cluster, allows_quarantine=True) as load:
        for server, other in ((replica, primary), (primary, replica)):
            outcome = await try_to_stop(server)
            assert STOPPED in outcome.output, outcome
            assert not await server.is_primary()

            await server.stop()
            await server.start()
            await server.becomes_ready()

            await other.shows(lock_majority=1, lock_quarantine_cause="full_sync")
            await other.ask("LOCK.QUARANTINE", "END")
            await load.holders_renew()
