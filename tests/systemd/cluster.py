"""Three hosts with three cluster nodes each: Debian's usual unit, and two instances of its template."""

import shutil
from dataclasses import dataclass
from typing import Any

import manual
from group import SERVER, ask, concurrently, eventually
from hosts import Host

from kit.resp import info_fields

INSTANCES = [6380, 6381]
"""Each instance is named after its port."""


@dataclass(frozen=True)
class Node:
    """One server of the cluster."""

    host: Host
    port: int

    @property
    def address(self) -> str:
        return f"{self.host.address}:{self.port}"

    @property
    def unit(self) -> str:
        usual = f"{self.host.family}-server"
        return usual if self.port == SERVER else f"{usual}@{self.port}"

    def call(self, *words: object) -> Any:
        return ask(self.host, *words, port=self.port)

    def info(self) -> dict[str, str]:
        return info_fields(self.call("INFO", "everything"))


def start_nodes(host: Host) -> None:
    """Gives each node of a new host the configuration of setup.md, and starts it."""
    family = host.family
    manual.install_package(host)
    host.run(f"systemctl disable {family}-sentinel")

    host.append(manual.server_file(host), manual.block("setup.md", "# redis.conf of every server"))
    host.append(manual.server_file(host), manual.block("setup.md", "# redis.conf of every node"))

    for port in INSTANCES:
        file = f"/etc/{family}/{family}-{port}.conf"
        folder = f"/var/lib/{family}/{port}"
        shutil.copy(host.file(manual.server_file(host)), host.file(file))
        host.append(file, f"port {port}\ndir {folder}\nlogfile /var/log/{family}/{port}.log\n")
        host.append(file, f"pidfile /run/{family}-{port}/{family}-server.pid\n")
        host.run(f"mkdir {folder}; chown {family}: {folder} {file}")

    units = [Node(host, port).unit for port in [SERVER, *INSTANCES]]
    host.run(f"systemctl enable --now {' '.join(units)}")


def install_drop_ins(host: Host) -> None:
    """Follows setup.md for the usual unit, and the drop-in's header for the instances."""
    variables = manual.block("setup.md", "# redislock.env of a cluster node")

    manual.copy_drop_in(host, "systemd-cluster.conf", f"{host.family}-server")
    manual.write_variables(host, manual.variables_file(host), variables)

    manual.copy_drop_in(host, "systemd-cluster.conf", f"{host.family}-server@")
    for port in INSTANCES:
        file = f"/etc/{host.family}/redislock{port}.env"
        manual.write_variables(host, file, variables.replace(str(SERVER), str(port)))

    host.run("systemctl daemon-reload")


class Cluster:
    """The cluster of setup.md, with three shards."""

    def __init__(self, hosts: list[Host]) -> None:
        self.hosts = hosts
        self.nodes = [Node(host, port) for host in hosts for port in [SERVER, *INSTANCES]]

    def set_up(self) -> None:
        """Takes the steps of setup.md in their order, so the nodes already run when they get the drop-in."""
        first = self.hosts[0]
        concurrently(start_nodes, self.hosts)

        create = manual.for_family(first, manual.block("setup.md", "# Create the cluster"))
        addresses = " ".join(node.address for node in self.nodes)
        first.run(create.replace("HOST:PORT...", f"{addresses} --cluster-yes"))

        concurrently(install_drop_ins, self.hosts)
        self.wait_until_complete()
        eventually("the first quarantine is over", self._end_quarantines)

    def primaries(self) -> list[Node]:
        return [node for node in self.nodes if node.info()["role"] == "master"]

    def primary_of(self, key: str) -> Node:
        witness = self.nodes[0]
        slot = witness.call("CLUSTER", "KEYSLOT", key)
        [(address, port, *_)] = [
            primary for first, last, primary, *_ in witness.call("CLUSTER", "SLOTS") if first <= slot <= last
        ]

        return next(node for node in self.nodes if node.address == f"{address}:{port}")

    def replicas_of(self, primary: Node) -> list[Node]:
        listed = "\n".join(primary.call("CLUSTER", "REPLICAS", primary.call("CLUSTER", "MYID")))
        return [node for node in self.nodes if f" {node.address}@" in listed]

    def wait_until_complete(self) -> None:
        """Waits until each replica could take over, and each node knows all the others and their roles."""

        def is_ready(node: Node) -> bool:
            known = node.call("CLUSTER", "NODES")

            return (
                node.info()["lock_failover_ready"] == "1"
                and "cluster_state:ok" in node.call("CLUSTER", "INFO")
                and known.count("slave") == 6
                and ",fail" not in known
            )

        eventually("the cluster is complete", lambda: all(map(is_ready, self.nodes)))

    def _end_quarantines(self) -> bool:
        """Saves the 30 seconds after a start. Other suites test the quarantine."""
        for primary in self.primaries():
            primary.call("LOCK.QUARANTINE", "END")

        return all(node.info()["lock_quarantine"] == "0" for node in self.nodes)
