"""The locks that are compared. Each sends its commands on a connection that the caller supplies."""

import subprocess
from abc import ABC, abstractmethod
from contextlib import ExitStack
from dataclasses import dataclass

from deployment import PACKAGES
from setups import Setup

from kit.paths import ROOT
from kit.resp import Connection, ServerError

TTL = 30_000
TIMEOUT = 1.5
"""In seconds. It outlasts the second for which a request can wait for the replicas."""

RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end"
RENEW = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end"


@dataclass
class Claim:
    """One acquisition. Only redislock gives it a fencing token."""

    key: str
    owner: str
    token: int = 0


@dataclass
class Lock(ABC):
    """A kind of lock. `settings` are the arguments of the module, or None for servers without it."""

    name: str
    settings: str | None = None

    def start(self, running: ExitStack, setup: Setup) -> None:  # noqa: B027
        """Starts what the lock needs beside the servers."""

    def connect(self, port: int) -> Connection:
        return Connection(port, TIMEOUT)

    @abstractmethod
    def acquire(self, connection: Connection, claim: Claim) -> bool:
        """Returns whether the lock was granted."""

    def hold(self, connection: Connection, claim: Claim) -> bool:
        """Acquires a lock that will be renewed."""
        return self.acquire(connection, claim)

    @abstractmethod
    def renew(self, connection: Connection, claim: Claim) -> bool:
        """Returns whether the lock is still held."""

    @abstractmethod
    def release(self, connection: Connection, claim: Claim) -> object:
        """Frees the lock if it is still held."""


class Redislock(Lock):
    """The commands of the client libraries."""

    def acquire(self, connection: Connection, claim: Claim) -> bool:
        reply = connection.call("LOCK.REENTER", claim.key, claim.owner, TTL, "HOLD", 1)
        claim.token = reply[-1] if reply else 0
        return reply is not None

    def renew(self, connection: Connection, claim: Claim) -> bool:
        try:
            return connection.call("LOCK.RENEW", claim.key, claim.owner, TTL, "GT") is not None
        except ServerError as error:
            if not str(error).startswith("QUARANTINE"):
                raise

        return connection.call("LOCK.RENEW", claim.key, claim.owner, TTL, "RECLAIM", claim.token) is not None

    def release(self, connection: Connection, claim: Claim) -> object:
        return connection.call("LOCK.RELEASE", claim.key, claim.owner, "ALL")


class SetNx(Lock):
    """The lock of Redis's documentation."""

    def acquire(self, connection: Connection, claim: Claim) -> bool:
        return connection.call("SET", claim.key, claim.owner, "NX", "PX", TTL) is not None

    def renew(self, connection: Connection, claim: Claim) -> bool:
        return connection.call("EVAL", RENEW, 1, claim.key, claim.owner, TTL) is not None

    def release(self, connection: Connection, claim: Claim) -> object:
        return connection.call("EVAL", RELEASE, 1, claim.key, claim.owner)


class SetNxAndWait(SetNx):
    """A grant or renewal counts only when a replica has it."""

    def acquire(self, connection: Connection, claim: Claim) -> bool:
        return super().acquire(connection, claim) and self._wait(connection)

    def renew(self, connection: Connection, claim: Claim) -> bool:
        return super().renew(connection, claim) and self._wait(connection)

    def _wait(self, connection: Connection) -> bool:
        if connection.call("WAIT", 1, 1000) < 1:
            raise TimeoutError("no replica has acknowledged the write")
        return True


class RedissonConnection(Connection):
    """Has Redisson send each request to the server on `server_port`."""

    def __init__(self, port: int, server_port: int) -> None:
        super().__init__(port, TIMEOUT)
        self._server_port = server_port

    def send(self, *words: object) -> None:
        verb, *arguments = words
        self.socket.sendall(" ".join(map(str, [verb, self._server_port, *arguments])).encode() + b"\n")


class Redisson(Lock):
    """`RLock`, in a process of its own: RedissonLocks.java. Its watchdog renews, so `renew` only checks."""

    def start(self, running: ExitStack, setup: Setup) -> None:
        # benches/peers/java/build.sh has compiled the class.
        libraries = subprocess.check_output([ROOT / "clients/java/build.sh"], text=True).strip()
        command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{PACKAGES / 'java'}:{libraries}", "RedissonLocks"]
        command += map(str, [setup.sentinels[0].port, *setup.ports()])

        process = running.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        running.callback(process.kill)

        # Its log may come first.
        assert process.stdout
        self._port = next(int(line) for line in process.stdout if line.strip().isdigit())

    def connect(self, port: int) -> Connection:
        return RedissonConnection(self._port, port)

    def acquire(self, connection: Connection, claim: Claim) -> bool:
        return bool(connection.call("acquire", claim.key, TTL))

    def hold(self, connection: Connection, claim: Claim) -> bool:
        return bool(connection.call("hold", claim.key))

    def renew(self, connection: Connection, claim: Claim) -> bool:
        return bool(connection.call("check", claim.key))

    def release(self, connection: Connection, claim: Claim) -> object:
        return connection.call("release", claim.key)


WITH_REPLICAS = Redislock("redislock, replicas 2", "replicas 2")
LOCKS = [SetNx("SET NX PX"), Redislock("redislock", ""), WITH_REPLICAS]
PEERS = [SetNxAndWait("SET NX PX, WAIT 1"), Redisson("Redisson RLock")]
