"""The kit's servers, with a client for looking at locks."""

import subprocess
from contextlib import suppress
from functools import cached_property
from pathlib import Path

import kit.server
import redis
from kit.resp import ServerError
from kit.waiting import until


class Server(kit.server.Server):
    @cached_property
    def admin(self) -> redis.Redis:
        """For looking and setting up, beside the clients under test."""
        client = redis.Redis(port=self.port, decode_responses=True, retry=None, socket_timeout=60)
        self._cleanup.callback(client.close)
        return client

    @property
    def guards(self) -> bool:
        """Whether LOCK.GUARD works here."""
        return not self.admin.info("server")["redis_version"].startswith("6.")

    def holders(self, key: str) -> list[dict[str, object]]:
        """Who holds a lock, as LOCK.INFO tells."""
        info = as_map(self.admin.execute_command("LOCK.INFO", key))
        return [as_map(holder) for holder in info.get("holders", [])]

    def calls(self, command: str) -> int:
        """How often the server has run a command."""
        counts = {name.lower(): count for name, count in self.admin.info("commandstats").items()}
        return counts.get(f"cmdstat_{command}", {}).get("calls", 0)

    def waiters(self, key: str) -> int:
        return len(self.admin.execute_command("LOCK.WAITERS", key))


def make_certificate(folder: Path) -> tuple[list[object], dict[str, str]]:
    """Returns the arguments of a server, and the options of a client, that trust each other."""
    key = folder / "key.pem"
    certificate = folder / "certificate.pem"
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate]
    subject = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    subprocess.run([*request, *subject], check=True, capture_output=True)

    files = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", certificate]
    return files, {"ssl_certfile": str(certificate), "ssl_keyfile": str(key), "ssl_ca_certs": str(certificate)}


def end_first_quarantine(primary: kit.server.Server) -> None:
    """Lets a new primary with the setting `replicas` grant locks."""

    def grants() -> bool:
        with suppress(ServerError):
            primary.call("LOCK.QUARANTINE", "END")
            return bool(primary.call("LOCK.REENTER", "first", "setup", 1000))
        return False

    until(grants, "the primary grants", pause=0.05)


def move_slot(nodes: tuple[Server, Server], key: str) -> None:
    """Gives the key's slot to the second node. The clients don't know it yet."""
    slot = nodes[0].admin.execute_command("CLUSTER KEYSLOT", key)
    target = nodes[1].admin.execute_command("CLUSTER MYID")
    for node in reversed(nodes):
        node.admin.execute_command("CLUSTER SETSLOT", slot, "NODE", target)


def as_map(reply: object) -> dict[str, object]:
    """A map of RESP3, or the flat array that stands for it in RESP2."""
    if isinstance(reply, list):
        return dict(zip(reply[::2], reply[1::2], strict=True))
    return reply or {}
