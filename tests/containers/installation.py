"""The manifest in a stand-in cluster, installed and changed by the commands of the manual."""

import re
import shutil
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import redis
from other_application import KEY, OtherApplication
from redis.backoff import NoBackoff
from redis.retry import Retry
from standin import image
from standin.cluster import Cluster
from standin.kubectl import Kubectl
from standin.pod import Pod
from standin.system import note, run

from kit.paths import LAST_MODULE, MODULE, ROOT, last_commit
from kit.resp import info_fields
from kit.waiting import until

PASSWORD = 'a "hard" \\ $password #ä'


def wait(what: str, condition: Callable[[], Any]) -> Any:
    """Returns the first true answer of a condition, which may fail to reach a server meanwhile."""

    def answer() -> Any:
        with suppress(redis.RedisError):
            return condition()

    # A server may spend half of this time waiting for a late primary.
    return until(answer, what, seconds=200, pause=0.25)


class Installation:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = Cluster(folder)
        self.kubectl = Kubectl(self.cluster, folder)
        self.kubectl.variables["PASSWORD"] = PASSWORD
        self.tls: dict[str, Any] = {}
        """The options of redis-py for TLS."""
        self.writer: OtherApplication | None = None
        """It writes from the installation until `count_lost_writes`."""

        self._writing = ExitStack()
        self._named_primary = ("127.0.0.1", 0)
        self._manifest = folder / "packaging/kubernetes.yaml"
        self._manifest.parent.mkdir()

    def use_current_files(self) -> None:
        self._use("current", ROOT / "packaging", MODULE)

    def use_released_files(self) -> None:
        archive = self.folder / "released.tar"
        packaging = self.folder / "released-packaging"
        run("git", "-c", f"safe.directory={ROOT}", "-C", ROOT, "archive", "-o", archive, f"{last_commit()}:packaging")
        shutil.unpack_archive(archive, packaging)

        self._use("released", packaging, LAST_MODULE)

    def _use(self, name: str, packaging: Path, module: Path) -> None:
        if name not in self.cluster.images:
            self.cluster.images[name] = image.build(self.folder / name, packaging, module)

        shutil.copy(packaging / "kubernetes.yaml", self._manifest)
        self.edit_manifest(r"image: \S+", f"image: {name}")

    def edit_manifest(self, pattern: str, replacement: str) -> None:
        text, count = re.subn(pattern, replacement, self._manifest.read_text())
        assert count, f"the manifest has no {pattern}"
        self._manifest.write_text(text)

    def follow(self, title: str) -> None:
        """Runs the block of the manual that begins with this comment."""
        manual = (ROOT / "docs/containers.md").read_text()
        found = re.search(f"```sh\n *# {title}\n(.*?)```", manual, re.DOTALL)
        assert found, f"the manual has no block '{title}'"
        self.kubectl.run(found[1])

    def install(self) -> None:
        """Installs the manifest, skips the first quarantine to save time, and starts another application."""
        self.follow("Install")
        self.settles()
        self.ask(self.primary(), "LOCK.QUARANTINE", "END")

        for server in self.servers:
            self.shows(server, lock_quarantine=0)
        self.cluster.dns.cache_seconds = 30

        self.writer = OtherApplication(self._connect_to_named_primary)
        self._writing.enter_context(self.writer)
        self.writer.goes_on()

    def count_lost_writes(self) -> int:
        """Ends the other application, once it writes again, and checks its acknowledged writes."""
        writer = self.writer
        assert writer, "no application writes"
        writer.goes_on()
        self._writing.close()
        self.writer = None

        pods = [*self.servers, *self.cluster.deleted_pods]
        crashes = [moment for pod in pods if pod.labels["app"] == "locks" for moment in pod.crashes]
        lost = writer.lost_without_a_crash(lambda: self.ask(self.primary(), "SMEMBERS", KEY), crashes)

        note(f"judged: {len(writer.acknowledged)} writes, {len(lost)} lost")
        return len(lost)

    def _connect_to_named_primary(self) -> redis.Connection:
        """Asks the first Sentinel that answers. Without one, the last answer holds."""
        for sentinel in self.sentinels:
            if sentinel.ending.is_set():
                continue

            with suppress(redis.RedisError):
                if named := self.ask(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks"):
                    host, port = named
                    self._named_primary = (host, int(port))
                    break

        return self._connect(*self._named_primary, self.cluster.secrets["locks"]["password"])

    @property
    def servers(self) -> list[Pod]:
        return self.cluster.pods_of("locks")

    @property
    def sentinels(self) -> list[Pod]:
        return self.cluster.pods_of("locks-sentinel")

    def primary(self) -> Pod:
        """Waits until exactly one server is a primary, with a majority if it needs one."""

        def only_primary() -> Pod | None:
            primaries = [server for server in self.servers if self._is_working_primary(server)]
            return primaries[0] if len(primaries) == 1 else None

        primary: Pod = wait("there is one primary", only_primary)
        return primary

    def _is_working_primary(self, server: Pod) -> bool:
        if server.ending.is_set():
            return False

        try:
            info = self.info(server)
        except redis.RedisError:
            return False

        return info["role"] == "master" and info.get("lock_majority") != "0"

    def replicas(self) -> list[Pod]:
        primary = self.primary()
        return [server for server in self.servers if server is not primary]

    def settles(self) -> None:
        """Waits until all pods are ready, and each Sentinel sees the primary, two replicas and two other Sentinels."""

        def knows_the_group(sentinel: Pod) -> bool:
            words = self.ask(sentinel, "SENTINEL", "MASTER", "locks")
            state = dict(zip(words[::2], words[1::2], strict=True))
            expected = {"runid": self.info(self.primary())["run_id"], "num-slaves": "2", "num-other-sentinels": "2"}

            # A connection that was begun while a Service still led to the old pod hangs for 15 s.
            others = [
                other for kind in ("REPLICAS", "SENTINELS") for other in self.ask(sentinel, "SENTINEL", kind, "locks")
            ]
            are_connected = all(int(other[other.index("last-ping-sent") + 1]) < 500 for other in others)
            return are_connected and expected.items() <= state.items()

        wait("all pods are ready", lambda: all(map(self.cluster.is_rolled_out, self.cluster.stateful_sets)))
        wait("the Sentinels know the group", lambda: all(map(knows_the_group, self.sentinels)))

    def ask(self, pod: Pod, *command: object, password: str | None = None) -> Any:
        """Sends one command to the pod's own address, for which no certificate is made."""
        port = pod.container["ports"][0]["containerPort"]
        connection = self._connect(pod.link.address, port, password or pod.environment["REDISCLI_AUTH"])

        try:
            connection.send_command(*command)
            return connection.read_response()
        finally:
            connection.disconnect()

    def _connect(self, host: str, port: int, password: str) -> redis.Connection:
        options: dict[str, Any] = {
            "host": host,
            "port": port,
            "password": password,
            "protocol": 2,
            "driver_info": None,
            "decode_responses": True,
            "socket_timeout": 10,
            "socket_connect_timeout": 2,
            "retry": Retry(NoBackoff(), 0),
        }
        return redis.SSLConnection(ssl_cert_reqs="none", **options) if self.tls else redis.Connection(**options)

    def info(self, server: Pod) -> dict[str, str]:
        return info_fields(self.ask(server, "INFO", "everything"))

    def shows(self, server: Pod, **fields: object) -> None:
        expected = {name: str(value) for name, value in fields.items()}
        wait(f"{server.name} shows {expected}", lambda: expected.items() <= self.info(server).items())

    def logs(self, name: str, text: str) -> None:
        pods = self.cluster.pods
        wait(f"{name} logs '{text}'", lambda: name in pods and text in pods[name].log())

    def wipe(self, pod: Pod) -> None:
        run("find", self.cluster.volume(pod.name), "-mindepth", 1, "-delete")

    def replace(self, pod: Pod) -> None:
        pod.delete()
        wait(f"{pod.name} is replaced", lambda: self.cluster.pods.get(pod.name, pod) is not pod)
