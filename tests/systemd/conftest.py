"""Each test gets new hosts, once with Redis and once with Valkey."""

import os
from collections.abc import Iterator
from pathlib import Path

import manual
import pytest
from group import Group, concurrently
from hosts import Host, enter_new_network


def pytest_configure() -> None:
    if os.environ.get("REDISLOCK_ISOLATED") != "yes":
        raise pytest.UsageError(
            "these tests make mounts and cgroups: run them with `make systemd`, which isolates them"
        )


@pytest.fixture(params=["redis", "valkey"])
def hosts(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[Host]]:
    """Three hosts that have never run. pytest shows their logs after a failure."""
    enter_new_network()
    hosts = [Host(request.param, number, tmp_path) for number in (1, 2, 3)]

    yield hosts

    concurrently(Host.cut_power, hosts)
    for host in hosts:
        print(host.journal(f"{host.family}-*"))

        for log in host.file(f"/var/log/{host.family}").glob("*.log"):
            print(*log.read_text().splitlines()[-80:], sep="\n")


@pytest.fixture
def stopped_group(hosts: list[Host]) -> Group:
    """The setup of the manual, before its first start."""
    for step in [manual.install_package, manual.configure, manual.install_drop_in]:
        concurrently(step, hosts)

    return Group(hosts)


@pytest.fixture
def group(stopped_group: Group) -> Group:
    stopped_group.start()
    return stopped_group
