"""Three hosts, each with a server and a Sentinel."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

from hosts import TIMEOUT, Host

from kit.resp import Connection, ServerError, info_fields
from kit.waiting import until

SERVER = 6379
SENTINEL = 26379
SERVER_PASSWORD = "a-long-password"
SENTINEL_PASSWORD = "a-sentinel-password"


def concurrently(action: Callable[[Host], object], hosts: list[Host]) -> None:
    with ThreadPoolExecutor() as threads:
        list(threads.map(action, hosts))


def connect(address: str, port: int, timeout: float) -> Connection:
    connection = Connection(port, timeout, address)
    connection.call("AUTH", "default", SENTINEL_PASSWORD if port == SENTINEL else SERVER_PASSWORD)
    return connection


def ask(host: Host, *words: object, port: int = SERVER, timeout: float = 30) -> Any:
    with closing(connect(host.address, port, timeout)) as connection:
        return connection.call(*words)


def info(host: Host) -> dict[str, str]:
    return info_fields(ask(host, "INFO", "everything"))


def eventually[Answer](what: str, condition: Callable[[], Answer | None]) -> Answer:
    """Waits for a condition on servers that may be down, loading or changing their role."""

    def attempt() -> Answer | None:
        with suppress(OSError, ServerError):
            return condition()
        return None

    return until(attempt, what, TIMEOUT, pause=0.5)


def primary_among(hosts: list[Host]) -> Host:
    """Waits until exactly one of these hosts is a primary."""

    def only_primary() -> Host | None:
        primaries = [host for host in hosts if info(host)["role"] == "master"]
        return primaries[0] if len(primaries) == 1 else None

    return eventually(f"one of {hosts} is the primary", only_primary)


def sentinel_knows_group(host: Host, primary: Host) -> bool:
    reply = ask(host, "SENTINEL", "MASTER", host.group_name, port=SENTINEL)
    view = dict(zip(reply[::2], reply[1::2], strict=True))
    expected = {"ip": primary.address, "flags": "master", "num-slaves": "2", "num-other-sentinels": "2"}

    return expected.items() <= view.items()


class Group:
    """The recommended setup. `unit` is the name of the servers' unit."""

    def __init__(self, hosts: list[Host]) -> None:
        self.hosts = hosts
        self.unit = f"{hosts[0].family}-server"

    def primary(self) -> Host:
        return primary_among(self.hosts)

    def others(self, host: Host) -> list[Host]:
        return [other for other in self.hosts if other is not host]

    def replicas(self) -> list[Host]:
        return self.others(self.primary())

    def start(self) -> None:
        concurrently(lambda host: host.run(f"systemctl start {host.family}-sentinel {self.unit}"), self.hosts)
        self.wait_until_complete()
        self.skip_quarantine()

    def wait_until_complete(self) -> None:
        """Waits until both replicas could take over, and each Sentinel knows the whole group."""

        def is_complete() -> bool:
            primary = self.primary()
            return (
                info(primary)["lock_replicas_online"] == "2"
                and all(info(host)["lock_failover_ready"] == "1" for host in self.hosts)
                and all(sentinel_knows_group(host, primary) for host in self.hosts)
            )

        eventually("the group is complete", is_complete)

    def skip_quarantine(self) -> None:
        """Saves the 30 seconds after a start. Other suites test the quarantine."""

        def grants() -> bool:
            primary = self.primary()
            ask(primary, "LOCK.QUARANTINE", "END")
            return bool(ask(primary, "LOCK.ACQUIRE", "probe", "test", 1000))

        eventually("the primary grants locks", grants)
