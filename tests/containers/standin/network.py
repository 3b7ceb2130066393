"""The pods' network. This process's namespace is the router, and translates Service addresses as kube-proxy does."""

import itertools
import socket
import threading
from dataclasses import dataclass
from pathlib import Path

from .system import run

ROUTER = "10.244.0.1"
PODS = "10.244.0.0/16"
SERVICES = "10.96.0.0/16"


@dataclass(frozen=True)
class Link:
    """The network namespace of one pod."""

    owner: str
    name: str
    address: str
    namespace: Path

    def enter(self) -> list[str]:
        return ["nsenter", f"--net={self.namespace}"]

    def silence(self) -> None:
        """Drops all packets, so that no peer sees its connections end."""
        run(*self.enter(), "iptables-restore", text="*filter\n:INPUT DROP [0:0]\n:OUTPUT DROP [0:0]\nCOMMIT\n")


class Network:
    def __init__(self, folder: Path) -> None:
        routes = Path("/proc/net/route").read_text().splitlines()[1:]
        assert not routes, f"the stand-in needs an empty network namespace, but found {socket.if_nameindex()}"

        self.reuses_addresses = False
        """Whether a new pod gets the address that another pod has had last."""
        self._folder = folder
        self._numbers = itertools.count(2)
        self._removed: list[Link] = []
        self._mutex = threading.Lock()

        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")

        # Packets for an unused address vanish in a bridge without ports.
        commands = f"""
            link set lo up
            address add {ROUTER}/32 dev lo
            link add void arp off up type bridge
            route add {PODS} dev void src {ROUTER}
            route add {SERVICES} dev void src {ROUTER}
        """
        run("ip", "-batch", "-", text=commands)

    def add(self, owner: str) -> Link:
        number = next(self._numbers)
        address = self._reused_address(owner) or f"10.244.1.{number}"
        link = Link(owner, f"pod{number}", address, self._folder / f"network{number}")

        link.namespace.touch()
        run("unshare", f"--net={link.namespace}", "true")

        outside = f"""
            link add {link.name} up type veth peer name eth0 netns {link.namespace}
            route add {address} dev {link.name} src {ROUTER}
        """
        inside = f"""
            link set lo up
            link set eth0 up
            address add {address}/32 dev eth0
            route add {ROUTER} dev eth0
            route add {PODS} via {ROUTER}
            route add {SERVICES} via {ROUTER}
        """
        run("ip", "-batch", "-", text=outside)
        run(*link.enter(), "ip", "-batch", "-", text=inside)
        return link

    def _reused_address(self, owner: str) -> str | None:
        with self._mutex:
            of_others = [link for link in self._removed if link.owner != owner]
            if not self.reuses_addresses or not of_others:
                return None

            self._removed.remove(of_others[-1])
            return of_others[-1].address

    def remove(self, link: Link) -> None:
        run("ip", "link", "delete", link.name)

        with self._mutex:
            self._removed.append(link)

    def route_services(self, endpoints: dict[str, str | None]) -> None:
        """Leads each Service address to its pod. A Service without one refuses connections."""
        translations = []
        refusals = []

        for service, pod in endpoints.items():
            if pod is None:
                refusals += [f"-A {chain} -d {service} -p tcp -j REJECT" for chain in ("FORWARD", "OUTPUT")]
            else:
                translations += [f"-A {chain} -d {service} -j DNAT --to {pod}" for chain in ("PREROUTING", "OUTPUT")]
                translations.append(f"-A POSTROUTING -s {pod} -d {pod} -j SNAT --to {ROUTER}")

        run("iptables-restore", text="\n".join(["*nat", *translations, "COMMIT", "*filter", *refusals, "COMMIT", ""]))
