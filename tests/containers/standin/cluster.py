"""The objects of one namespace, and the controllers that make pods, endpoints and names of them."""

import copy
import itertools
import re
import threading
import time
from pathlib import Path
from typing import Any

from kit.paths import SERVERS

from .dns import DOMAIN, NAMESPACE, RESOLV_CONF, Dns
from .network import Link, Network
from .pod import Files, Pod
from .system import in_background, note, run


class Cluster:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.network = Network(folder)
        self.dns = Dns()

        self.images: dict[str, Path] = {}
        self.secrets: dict[str, dict[str, str]] = {}
        self.services: dict[str, Any] = {}
        self.service_addresses: dict[str, str] = {}
        self.stateful_sets: dict[str, Any] = {}
        self.pods: dict[str, Pod] = {}
        self.deleted_pods: list[Pod] = []
        self.unschedulable: set[str] = set()
        """The pods that are not created again for now."""
        self.mutex = threading.RLock()
        """The controllers do nothing while this is held."""

        self._numbers = itertools.count(2)
        self._endpoints: dict[str, str | None] = {}

        # The applications run in this process.
        (folder / "resolv.conf").write_text(RESOLV_CONF)
        run("mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf")
        in_background(self._control)

    def apply(self, manifest: Any) -> None:
        name = manifest["metadata"]["name"]

        with self.mutex:
            match manifest["kind"]:
                case "ConfigMap":
                    self._project(f"config-{name}", manifest["data"])
                case "Service":
                    self.services[name] = manifest["spec"]
                    if manifest["spec"].get("clusterIP") != "None":
                        self.service_addresses.setdefault(name, f"10.96.0.{next(self._numbers)}")
                case "StatefulSet":
                    self._update_stateful_set(name, manifest["spec"])
                case kind:
                    assert kind == "PodDisruptionBudget", f"the stand-in knows no {kind}"

    def _update_stateful_set(self, name: str, spec: Any) -> None:
        earlier = self.stateful_sets.get(name, spec)
        for field in ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"]:
            assert spec[field] == earlier[field], f"Kubernetes refuses to change {field}"

        self.stateful_sets[name] = spec

    def volume(self, name: str) -> Path:
        """A folder that pods can write. A pod's persistent volume has the pod's name."""
        folder = self.folder / "volumes" / name
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o777)
        return folder

    def select(self, labels: dict[str, str]) -> list[Pod]:
        return [pod for _, pod in sorted(self.pods.copy().items()) if labels.items() <= pod.labels.items()]

    def pods_of(self, stateful_set: str) -> list[Pod]:
        return self.select(self.stateful_sets[stateful_set]["selector"]["matchLabels"])

    def is_rolled_out(self, stateful_set: str) -> bool:
        spec = self.stateful_sets[stateful_set]
        states = [pod.is_ready and pod.template == spec["template"] for pod in self.pods_of(stateful_set)]
        return len(states) == spec["replicas"] and all(states)

    def _control(self) -> None:
        while True:
            with self.mutex:
                for name, spec in self.stateful_sets.items():
                    self._reconcile(name, spec)
                self._publish()

            time.sleep(0.5)

    def _reconcile(self, name: str, spec: Any) -> None:
        wanted = {f"{name}-{number}" for number in range(spec["replicas"])}
        for missing in sorted(wanted - self.pods.keys() - self.unschedulable):
            self.pods[missing] = self._create(missing, copy.deepcopy(spec))

        pods = self.pods_of(name)
        for pod in pods:
            if pod.is_gone:
                self.network.remove(pod.link)
                self.deleted_pods.append(self.pods.pop(pod.name))
            elif pod.name not in wanted and not pod.ending.is_set():
                pod.delete()

        # A rolling update goes from the last pod to the first, and waits only for those that it has replaced.
        for pod in reversed(pods if len(pods) == len(wanted) else []):
            if pod.template != spec["template"] and not pod.ending.is_set():
                pod.delete()
            if not pod.is_ready:
                break

    def _publish(self) -> None:
        records = {}
        endpoints = {}

        for name, spec in self.services.items():
            pods = [
                pod for pod in self.select(spec["selector"]) if pod.is_ready or spec.get("publishNotReadyAddresses")
            ]

            if address := self.service_addresses.get(name):
                records[f"{name}.{DOMAIN}"] = [address]
                endpoints[address] = pods[0].link.address if pods else None
            else:
                records[f"{name}.{DOMAIN}"] = [pod.link.address for pod in pods]
                records |= {f"{pod.name}.{name}.{DOMAIN}": [pod.link.address] for pod in pods}

        self.dns.records = records
        if endpoints != self._endpoints:
            self._endpoints = endpoints
            self.network.route_services(endpoints)

    def _create(self, name: str, spec: Any) -> Pod:
        template = spec["template"]
        (container,) = template["spec"]["containers"]
        link = self.network.add(name)
        note(f"{name} is created at {link.address}")

        hosts = self.folder / f"{link.name}.hosts"
        hosts.write_text(f"127.0.0.1 localhost\n{link.address} {name}.{spec['serviceName']}.{DOMAIN} {name}\n")
        log = self.folder / f"{name}.log"
        log.touch()

        volumes = {claim["metadata"]["name"]: self.volume(name) for claim in spec["volumeClaimTemplates"]}
        volumes |= {volume["name"]: self._source(volume, link) for volume in template["spec"]["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        mounts |= {"/etc/hosts": hosts, str(SERVERS): SERVERS}

        files = Files(self.images[container["image"]], mounts, log, self.folder / f"{link.name}.pid")
        return Pod(name, template, link, files, lambda: self._environment(name, template["spec"]))

    def _source(self, volume: Any, link: Link) -> Path:
        match volume:
            case {"configMap": {"name": name}}:
                return self.folder / f"config-{name}"
            case {"secret": {"secretName": name, "optional": True}}:
                return self._project(f"secret-{link.name}", self.secrets.get(name, {}))
            case _:
                assert "emptyDir" in volume, f"the stand-in knows no such volume: {volume}"
                return self.volume(f"{link.name}-{volume['name']}")

    def _project(self, name: str, files: dict[str, str]) -> Path:
        """Gives a read-only volume exactly these files, also in the pods that run."""
        folder = self.folder / name
        folder.mkdir(exist_ok=True)

        for old in folder.iterdir():
            if old.name not in files:
                old.unlink()
        for file, text in files.items():
            (folder / "new").write_text(text)
            (folder / "new").rename(folder / file)

        return folder

    def _environment(self, pod: str, spec: Any) -> dict[str, str]:
        variables = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin"}
        fields = {"metadata.name": pod, "metadata.namespace": NAMESPACE}

        if spec["enableServiceLinks"]:
            for service, address in self.service_addresses.copy().items():
                variables[f"{service.upper().replace('-', '_')}_SERVICE_HOST"] = address

        for variable in spec["containers"][0]["env"]:
            match variable:
                case {"name": name, "value": value}:
                    variables[name] = re.sub(r"\$\((\w+)\)", lambda used: variables.get(used[1], used[0]), value)
                case {"name": name, "valueFrom": {"fieldRef": {"fieldPath": field}}}:
                    variables[name] = fields[field]
                case _:
                    reference = variable["valueFrom"]["secretKeyRef"]
                    secret = self.secrets[reference["name"]]
                    if reference["key"] in secret or not reference.get("optional"):
                        variables[variable["name"]] = secret[reference["key"]]

        return variables
