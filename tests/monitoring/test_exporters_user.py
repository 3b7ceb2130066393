"""The exporter scrapes each kind of server with the permissions that docs/access.md gives it."""

from contextlib import ExitStack
from pathlib import Path

import pytest
from test_metrics import get
from test_recommended import documented_environment, start_exporter

from kit.cluster import start_cluster
from kit.group import ServerGroup
from kit.paths import VERSIONS
from kit.server import Server
from kit.users import printed_permissions
from kit.waiting import until


def scrape(running: ExitStack, folder: Path, server: Server) -> str:
    """Returns the metrics, and checks that the server has refused the exporter nothing."""
    environment = documented_environment() | {"REDIS_USER": "exporter"}
    server.call(
        "ACL", "SETUSER", "exporter", "on", f">{environment['REDIS_PASSWORD']}", *printed_permissions("metrics")
    )

    address = start_exporter(running, folder, server, environment)
    metrics: str = until(lambda: get(f"http://{address}/metrics"), "the exporter answers", pause=0.1)

    assert server.call("ACL", "LOG") == []
    assert 'key="lock_held"} 0' in metrics
    return metrics


@pytest.mark.parametrize("version", VERSIONS)
def test_a_primary_and_its_replica(version: str, tmp_path: Path) -> None:
    with ExitStack() as running:
        for server in ServerGroup(running, version, replica_count=1).nodes:
            scrape(running, tmp_path, server)


@pytest.mark.parametrize("version", VERSIONS)
def test_each_node_of_a_cluster(version: str, tmp_path: Path) -> None:
    with ExitStack() as running:
        for server in start_cluster(running, version):
            assert "redis_cluster_state 1" in scrape(running, tmp_path, server)
