"""packaging/kubernetes.yaml without a cluster: its schema, and its own commands, probes and hook with real servers.

Each pod is a process with a loopback address and a folder of its own. nss_wrapper gives the pods their names.
"""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import kubernetes_validate  # type: ignore[import-untyped]
import pytest
import redis
import yaml
from support import LONG, NATIVE_MODULE, NATIVE_SERVER, ROOT, Address, free_port, private_address, wait_until

MANIFESTS = list(yaml.safe_load_all((ROOT / "packaging/kubernetes.yaml").read_text()))
NAMESPACE = "shop"
PASSWORD = 'a "hard" \\ $password'


def manifest(kind: str, name: str) -> Any:
    (found,) = [each for each in MANIFESTS if (each["kind"], each["metadata"]["name"]) == (kind, name)]
    return found


class Pod:
    """One pod of a StatefulSet. Its data outlasts a restart."""

    def __init__(self, stateful_set: Any, ordinal: int, folder: Path, ports: dict[int, int]) -> None:
        (self.container,) = stateful_set["spec"]["template"]["spec"]["containers"]
        self.name = f"{stateful_set['metadata']['name']}-{ordinal}"
        self.host_name = f"{self.name}.{stateful_set['spec']['serviceName']}.{NAMESPACE}.svc"
        self.address = Address(private_address(), ports[self.container["ports"][0]["containerPort"]], PASSWORD)
        self.folder = folder / self.name
        self.ports = ports
        self.process: subprocess.Popen[bytes] | None = None

        for mount in self.container["volumeMounts"]:
            Path(self.localize(mount["mountPath"])).mkdir(parents=True)

        for name, text in manifest("ConfigMap", "locks")["data"].items():
            own_address = f"bind {self.address.host}\n" if name.endswith(".conf") else ""
            (self.folder / "config" / name).write_text(self.localize(text) + own_address)

    def localize(self, text: str) -> str:
        """Replaces the container's paths and ports."""
        text = re.sub(r"\b2?6379\b", lambda port: str(self.ports[int(port[0])]), text)
        text = re.sub(r"(?<![\w/])/(config|data)\b", lambda path: f"{self.folder}{path[0]}", text)
        text = text.replace("/usr/lib/redis/modules/libredislock.so", str(NATIVE_MODULE))
        return text.replace("/usr/share/redislock", str(ROOT / "packaging"))

    def environment(self) -> dict[str, str]:
        fields = {"metadata.name": self.name, "metadata.namespace": NAMESPACE}
        variables: dict[str, str] = {}

        for variable in self.container["env"]:
            match variable:
                case {"value": value}:
                    value = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], self.localize(value))
                case {"valueFrom": {"fieldRef": {"fieldPath": field}}}:
                    value = fields[field]
                case _:
                    assert variable["valueFrom"] == {"secretKeyRef": {"name": "locks", "key": "password"}}
                    value = PASSWORD
            variables[variable["name"]] = value

        return variables | {
            "PATH": f"{self.folder.parent / 'bin'}:{os.environ['PATH']}",
            "LD_PRELOAD": "libnss_wrapper.so",
            "NSS_WRAPPER_HOSTS": str(self.folder.parent / "hosts"),
            # In a pod, the server is at 127.0.0.1.
            "REDISLOCK_HOST": self.address.host,
        }

    def spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        words = [self.localize(word) for word in command]
        return subprocess.Popen(words, cwd=self.folder / "data", env=self.environment(), start_new_session=True)

    def start(self) -> None:
        self.process = self.spawn(self.container["command"])

    def is_ready(self) -> bool:
        assert self.process
        assert self.process.poll() is None, f"{self.name} has ended"
        return self.spawn(self.container["readinessProbe"]["exec"]["command"]).wait() == 0

    def stop(self) -> None:
        """Stops it as Kubernetes does: the hook, then SIGTERM."""
        assert self.spawn(self.container["lifecycle"]["preStop"]["exec"]["command"]).wait() == 0
        wait_until(f"{self.name} stops", self.obeys_sigterm)

    def obeys_sigterm(self) -> bool:
        """A replica ignores the signal while it writes its first append-only file, which it does after a full sync."""
        assert self.process
        self.process.terminate()
        return self.process.poll() is not None

    def kill(self) -> None:
        if self.process and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


class Deployment:
    """The pods of both StatefulSets."""

    def __init__(self, folder: Path) -> None:
        ports = {6379: free_port(), 26379: free_port()}
        self.servers, self.sentinels = (
            [Pod(stateful_set, ordinal, folder, ports) for ordinal in range(stateful_set["spec"]["replicas"])]
            for stateful_set in [manifest("StatefulSet", "locks"), manifest("StatefulSet", "locks-sentinel")]
        )
        self.pods = self.servers + self.sentinels

        (folder / "hosts").write_text("".join(f"{pod.address.host} {pod.host_name}\n" for pod in self.pods))
        (folder / "bin").mkdir()
        (folder / "bin/redis-server").symlink_to(NATIVE_SERVER)

    def wait_until_ready(self) -> None:
        for pod in self.pods:
            wait_until(f"{pod.name} is ready", pod.is_ready)

    def primary(self) -> Pod:
        """The primary, as a client finds it."""
        host_name, _ = self.sentinels[0].address.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks")
        (primary,) = [pod for pod in self.servers if pod.host_name == host_name]
        return primary


def confirmed(primary: Pod, *command: object) -> Any:
    """Repeats a command after NOREPLICAS, as a client does. The replicas share a disk, and both may be late."""
    replies = []

    def is_confirmed() -> bool:
        try:
            replies.append(primary.address.call(*command))
        except redis.ResponseError as error:
            if not str(error).startswith("NOREPLICAS"):
                raise
        return bool(replies)

    wait_until(f"the replicas confirm {command}", is_confirmed)
    return replies[0]


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path)

    try:
        for pod in deployment.pods:
            pod.start()

        # On a busy machine, a Sentinel that stands still for two seconds would do nothing for the next thirty.
        for pod in deployment.sentinels:
            wait_until(f"{pod.name} answers", partial(pod.address.call, "SENTINEL", "DEBUG", "tilt-trigger", LONG))

        deployment.wait_until_ready()
        yield deployment
    finally:
        for pod in deployment.pods:
            pod.kill()


@pytest.mark.parametrize("each", MANIFESTS, ids=lambda each: f"{each['kind']} {each['metadata']['name']}")
def test_a_manifest_fits_the_schema(each: Any) -> None:
    kubernetes_validate.validate(each, "1.37", strict=True)


def test_a_lock_survives_a_rolling_update(deployment: Deployment) -> None:
    first = deployment.primary()
    assert first.name == "locks-0"
    assert first.address.info("aof_enabled") == 1
    assert first.address.info("lock_replicas_online") == 2

    # The step of the manual for a new installation.
    first.address.call("LOCK.QUARANTINE", "END")
    token = confirmed(first, "LOCK.ACQUIRE", "k", "anna", LONG)

    for pod in reversed(deployment.servers):
        pod.stop()
        pod.start()
        wait_until(f"{pod.name} is ready", pod.is_ready)

    # A quarantine would refuse this renewal.
    second = deployment.primary()
    assert second is not first
    assert confirmed(second, "LOCK.RENEW", "k", "anna", LONG) == token
    assert first.address.info("master_host") == second.host_name

    # A Sentinel that has lost its volume learns the primary from the others.
    sentinel = deployment.sentinels[0]
    sentinel.kill()
    shutil.rmtree(sentinel.folder / "data")
    (sentinel.folder / "data").mkdir()
    sentinel.start()
    wait_until("the Sentinel answers", lambda: sentinel.address.call("PING"))
    assert deployment.primary() is second
