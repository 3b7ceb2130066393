"""The transient states of a server, in which each package tests all of its methods.

A test in Python uses `Group`. Any other test runs `python3 -B -m kit.states STATE` in the folder `tests`:

1. The program writes a line with three ports: the one for clients, the primary's and the replica's.
2. After the input line `begin` it brings the state about, and after `end` it waits until locks are granted again. It
   answers each with such a line.
3. When its input closes, it stops the servers and exits.
"""

import argparse
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from .paths import VERSIONS, is_redis_6
from .proxy import Proxy
from .resp import Connection, ServerError
from .server import Server
from .waiting import until

SETTINGS = ("replicas", 1, "max-ttl", 3_600_000, "quarantine-time", 3_600_000)


class Group:
    """A primary and its replica, until `stack` closes. Clients connect to `proxy`, which stands for a DNS name."""

    def __init__(self, stack: ExitStack) -> None:
        self.is_redis_6 = is_redis_6(VERSIONS[0])
        debugging = "" if self.is_redis_6 else "enable-debug-command yes"

        self.primary = stack.enter_context(Server(config=debugging, settings=SETTINGS))
        self.replica = stack.enter_context(Server(config=f"replicaof 127.0.0.1 {self.primary.port}", settings=SETTINGS))
        self.proxy = stack.enter_context(Proxy(self.primary.port))
        self._await_grants()

    @contextmanager
    def state(self, name: str) -> Iterator[None]:
        """Keeps up one of `STATES` during a `with` block. Afterwards the primary grants locks again."""
        with contextmanager(STATES[name])(self):
            yield
        self._await_grants()

    def await_error(self, code: str) -> None:
        """Waits until a request for a free lock gets this error."""
        until(lambda: self._error() == code, f"a request gets {code}", pause=0.05)

    def _await_grants(self) -> None:
        def grants() -> bool:
            with suppress(ServerError):
                self.primary.call("LOCK.QUARANTINE", "END")
            return self._error() is None

        until(grants, "the primary grants", pause=0.05)

    def _error(self) -> str | None:
        try:
            self.primary.call("LOCK.ACQUIRE", f"probe:{os.urandom(8).hex()}", "probe", 5000)
        except (ServerError, OSError) as error:
            return str(error).partition(" ")[0]
        return None


def quarantine(group: Group) -> Iterator[None]:
    """The replica has restarted, so the primary can't be sure that it knows all locks."""
    group.replica.kill()
    group.replica.start()
    group.await_error("QUARANTINE")
    yield


def no_majority(group: Group) -> Iterator[None]:
    """The replica is silent."""
    group.replica.process.send_signal(signal.SIGSTOP)
    group.await_error("NOREPLICAS")
    yield
    group.replica.process.send_signal(signal.SIGCONT)


def loading(group: Group) -> Iterator[None]:
    """The primary loads its data, and keeps its connections."""
    for name, value in _prepare_slow_load(group).items():
        group.primary.call("CONFIG", "SET", name, value)

    with closing(Connection(group.primary.port)) as operator:
        operator.send("DEBUG", "RELOAD")
        yield from _while_loading(group)


def restart(group: Group) -> Iterator[None]:
    """The primary loads its data after a crash. It has forgotten users that were added by ACL SETUSER."""
    config = _prepare_slow_load(group)
    group.primary.save()
    group.primary.kill()

    group.primary.configure("\n".join(f"{name} {value}" for name, value in config.items()))
    group.primary.spawn()
    yield from _while_loading(group)


def _prepare_slow_load(group: Group) -> dict[str, int]:
    """Adds keys, and gives the configuration with which they load for two minutes, or 25 s on Redis 6.2."""
    # Each key is so large that the server answers its clients after it. In Redis 6.2 that size is fixed.
    if group.is_redis_6:
        size, count = 2**21, 100
        config = {"key-load-delay": 250_000}
    else:
        size, count = 1024, 6000
        config = {"key-load-delay": 20_000, "loading-process-events-interval-bytes": size}

    group.primary.call("CONFIG", "SET", "rdbcompression", "no")
    group.primary.call("EVAL", f"for i = 1, {count} do redis.call('SETRANGE', 'filler:' .. i, {size}, 'x') end", 0)
    return config


def _while_loading(group: Group) -> Iterator[None]:
    group.await_error("LOADING")
    yield

    # Redis 6.2 refuses this, and loads the rest slowly.
    with suppress(ServerError):
        group.primary.call("CONFIG", "SET", "key-load-delay", 0)


def no_new_clients(group: Group) -> Iterator[None]:
    """The primary is at `maxclients`. Open connections still work."""
    with closing(Connection(group.primary.port)) as operator:
        operator.call("CONFIG", "SET", "maxclients", 1)
        yield
        operator.call("CONFIG", "SET", "maxclients", 900)


def maxclients(group: Group) -> Iterator[None]:
    """The primary is at `maxclients`, and the clients' connections have broken."""
    with contextmanager(no_new_clients)(group):
        group.proxy.cut()
        yield


def full_memory(group: Group) -> Iterator[None]:
    """The primary is above `maxmemory`."""
    group.primary.call("CONFIG", "SET", "maxmemory", 1)
    group.await_error("OOM")
    yield
    group.primary.call("CONFIG", "SET", "maxmemory", 0)


def switch(group: Group) -> Iterator[None]:
    """The servers have changed roles, and the clients' address still leads to the former primary."""
    group.primary.call("FAILOVER")
    group.await_error("READONLY")
    group.primary, group.replica = group.replica, group.primary
    yield
    group.proxy.target = group.primary.port
    group.proxy.cut()


STATES = {
    state.__name__: state
    for state in (quarantine, no_majority, loading, restart, no_new_clients, maxclients, full_memory, switch)
}


def _report_and_await(group: Group, expected: str) -> None:
    """Writes the ports, and reads the next order. Exits at the end of the input."""
    print(group.proxy.port, group.primary.port, group.replica.port, flush=True)

    line = sys.stdin.readline()
    if not line:
        sys.exit()
    if line.strip() != expected:
        sys.exit(f"expected {expected}, got {line!r}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("state", choices=STATES)
    state = parser.parse_args().state

    # By default this signal would leave the servers running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())

    with ExitStack() as stack:
        group = Group(stack)
        _report_and_await(group, "begin")

        with group.state(state):
            _report_and_await(group, "end")
        _report_and_await(group, "the end of the input")


if __name__ == "__main__":
    main()
