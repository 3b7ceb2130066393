"""What the setting `replicas` costs, beside a grant without it, a grant followed by WAIT, and etcd. Prints JSON.

The contestants take turns in short rounds, so that other work on the machine disturbs them alike. The first argument
is the number of rounds. Each further one is the path of another build of the module, which gets rows of its own.
"""

import contextlib
import itertools
import json
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from deployment import OWNER_PREFIX, PACKAGES, deployment
from etcd import EtcdConnection, Member, etcd_leader

from kit.group import ServerGroup
from kit.paths import ROOT
from kit.resp import Connection
from kit.server import Server

NODE_PACKAGES = PACKAGES / "node"
CROWD = 50
REPLICAS = "replicas 2 quarantine-time 60000"
KEYS = itertools.count()
OWNER = OWNER_PREFIX + "0123456789abcdef" * 2

# The figures of each contestant, by its name. Times are microseconds.
Column = dict[str, dict[str, float]]


@dataclass
class Way:
    """Grants by the command that the client libraries send."""

    name: str
    server: Server | Member
    sends_wait: bool = False
    grants_a_round: int = 1_000
    ttl: int = 60_000

    def connect(self) -> Any:
        connection = Connection(self.server.port, 30)
        connection.call("PING")
        return connection

    def request(self) -> list[object]:
        return ["LOCK.REENTER", next(KEYS), OWNER, self.ttl, "HOLD", 1]

    def grant(self, connections: list[Any]) -> None:
        """One grant on each connection, all at once."""
        for connection in connections:
            connection.send(*self.request())

        for connection in connections:
            if connection.read() is None:
                raise RuntimeError("a free lock was refused")
            if self.sends_wait:
                connection.send("WAIT", 1, 0)

        for connection in connections if self.sends_wait else []:
            connection.read()

    def cpu_time(self) -> float:
        """Of all threads of the primary or leader, in seconds."""
        threads = Path(f"/proc/{self.server.process.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


class SetWay(Way):
    """Grants by SET NX."""

    def request(self) -> list[object]:
        return ["SET", next(KEYS), OWNER, "NX", "PX", self.ttl]


@dataclass
class EtcdWay(Way):
    """Grants by a transaction, under a lease that exists already."""

    grants_a_round: int = 200
    lease: str = ""

    def connect(self) -> EtcdConnection:
        connection = EtcdConnection(self.server.port)
        connection.call("maintenance/status")
        self.lease = self.lease or connection.call("lease/grant", TTL=3_600)["ID"]
        return connection

    def grant(self, connections: list[EtcdConnection]) -> None:
        for connection in connections:
            connection.request_lock(next(KEYS), self.lease)

        for connection in connections:
            if not connection.read().get("succeeded"):
                raise RuntimeError("a free lock was refused")


@dataclass
class Times:
    """In seconds."""

    until_all_are_granted: list[float] = field(default_factory=list)
    cpu_for_a_grant: list[float] = field(default_factory=list)


def play_round(way: Way, clients: int, times: Times) -> None:
    connections = [way.connect() for _ in range(clients)]
    cpu_before = way.cpu_time()

    for _ in range(way.grants_a_round // clients):
        began = time.perf_counter()
        way.grant(connections)
        times.until_all_are_granted.append(time.perf_counter() - began)

    times.cpu_for_a_grant.append((way.cpu_time() - cpu_before) / way.grants_a_round)
    for connection in connections:
        connection.close()


def measure(ways: list[Way], clients: int, rounds: int) -> dict[str, Times]:
    times = {way.name: Times() for way in ways}

    for _, way in itertools.product(range(rounds), ways):
        play_round(way, clients, times[way.name])

    return times


def grants(ways: list[Way], rounds: int) -> Column:
    alone = measure(ways, 1, rounds)
    crowd = measure(ways, CROWD, rounds)

    return {
        way.name: {
            "latency": round(statistics.median(alone[way.name].until_all_are_granted) * 1e6),
            "grants a second": round(CROWD / statistics.median(crowd[way.name].until_all_are_granted)),
            "server": round(statistics.median(crowd[way.name].cpu_for_a_grant) * 1e6, 1),
        }
        for way in ways
    }


def shared_connection(deployments: dict[str, ServerGroup], wait: int) -> Column:
    program = (ROOT / "benches/failover/shared.mjs").read_text()
    ports = [str(servers.primary.port) for servers in deployments.values()]

    command = ["node", "--input-type=module", "-", str(wait), *ports]
    lines = subprocess.check_output(command, input=program, text=True, cwd=NODE_PACKAGES).splitlines()

    column: Column = {}
    for name, line in zip(deployments, lines, strict=True):
        rate, latency = map(float, line.split())
        column[name] = {"locks a second": round(rate), "latency of GET": round(latency)}

    return column


def main() -> None:
    rounds, *builds = sys.argv[1:]

    with (
        deployment("") as plain,
        deployment(f"{REPLICAS} sync-long-leases yes") as safe,
    ):
        with etcd_leader() as leader, contextlib.ExitStack() as running:
            rival = running.enter_context(deployment("", module=None))
            ways = [
                Way("redislock", plain.primary),
                Way("redislock, replicas 2", safe.primary),
                Way("redislock, replicas 2, a long lease", safe.primary, ttl=60_001),
                Way("redislock, WAIT 1", plain.primary, sends_wait=True),
                SetWay("SET NX PX, WAIT 1", rival.primary, sends_wait=True),
                EtcdWay("etcd", leader),
            ]

            for module, settings in itertools.product(builds, ["", REPLICAS]):
                other = running.enter_context(deployment(settings, module=Path(module).resolve()))
                ways.append(Way(f"{module}, {settings or 'no setting'}", other.primary))

            table = {"grants": grants(ways, int(rounds))}

        deployments = {"redislock": plain, "redislock, replicas 2": safe}
        table["one connection in Node.js, no wait"] = shared_connection(deployments, 0)
        table["one connection in Node.js, with a wait"] = shared_connection(deployments, 10_000)

    print(json.dumps(table))


if __name__ == "__main__":
    main()
