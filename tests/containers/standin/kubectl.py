"""The commands of kubectl that the manual uses."""

import shlex
import shutil
import string
import time
from pathlib import Path

import yaml

from kit.waiting import until

from .cluster import Cluster
from .system import note

ROLLOUT_SECONDS = 240


class Kubectl:
    """It reads files in `folder`, and replaces `variables` as a shell would."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.variables: dict[str, str] = {}
        self._cluster = cluster
        self._folder = folder

    def run(self, script: str) -> None:
        for line in script.replace("\\\n", "").splitlines():
            words = [string.Template(word).substitute(self.variables) for word in shlex.split(line, comments=True)]
            if words:
                note(line.strip())
                self._run(words)

    def _run(self, words: list[str]) -> None:
        match words:
            case ["sleep", seconds]:
                time.sleep(int(seconds))
            case ["kubectl", "apply", "-f", file]:
                self._apply(file, None)
            case ["kubectl", "apply", "-f", file, "--selector", selector] if selector.startswith("app!="):
                self._apply(file, selector.removeprefix("app!="))
            case ["kubectl", "create", "secret", "generic", name, *options]:
                self._create_secret(name, options)
            case ["kubectl", "rollout", "restart", *names]:
                for name in names:
                    template = self._cluster.stateful_sets[set_name(name)]["template"]
                    template["metadata"]["annotations"] = {"restartedAt": str(time.monotonic())}
            case ["kubectl", "rollout", "status", name]:
                until(lambda: self._cluster.is_rolled_out(set_name(name)), f"{name} is ready", ROLLOUT_SECONDS, 0.2)
            case ["kubectl", "scale", *names, count] if count.startswith("--replicas="):
                self._scale(names, int(count.removeprefix("--replicas=")))
            case ["kubectl", "wait", "pod", "--selector", selector, "--for=delete", "--timeout=2m"]:
                label, value = selector.split("=")
                until(lambda: not self._cluster.select({label: value}), "the pods are gone", 120, 0.2)
            case ["kubectl", "delete", "pod", "--selector", selector]:
                self._delete_pods(selector)
            case ["kubectl", "delete", name, "--cascade=foreground"]:
                self._cluster.stateful_sets[set_name(name)]["replicas"] = 0
                self._run(["kubectl", "rollout", "status", name])
            case ["kubectl", "delete", "configmap", name]:
                shutil.rmtree(self._cluster.folder / f"config-{name}")
            case ["kubectl", "exec", pod, "--", *command]:
                outcome = self._cluster.pods[pod].execute(command)
                assert outcome.status == 0, outcome
                assert not outcome.output.startswith("ERR"), outcome
            case _:
                raise AssertionError(f"the stand-in knows no such command: {words}")

    def _apply(self, file: str, left_out: str | None) -> None:
        for manifest in yaml.safe_load_all((self._folder / file).read_text()):
            if manifest["metadata"].get("labels", {}).get("app", "") != left_out:
                self._cluster.apply(manifest)

    def _scale(self, names: list[str], replicas: int) -> None:
        with self._cluster.mutex:
            for name in names:
                self._cluster.stateful_sets[set_name(name)]["replicas"] = replicas

    def _create_secret(self, name: str, options: list[str]) -> None:
        if name in self._cluster.secrets:
            start = options.index("--dry-run=client")
            assert " ".join(options[start + 1 :]) == "-o yaml | kubectl replace -f -", options
            options = options[:start]

        secret = {}
        for option in options:
            match option.split("=", 2):
                case ["--from-literal", key, value]:
                    secret[key] = value
                case ["--from-file", file]:
                    secret[file] = (self._folder / file).read_text()
                case _:
                    raise AssertionError(f"the stand-in knows no such option: {option}")

        self._cluster.secrets[name] = secret

    def _delete_pods(self, selector: str) -> None:
        label, value = selector.split("=")

        with self._cluster.mutex:
            pods = self._cluster.select({label: value})
            for pod in pods:
                if not pod.ending.is_set():
                    pod.delete()

        until(lambda: all(pod.is_gone for pod in pods), "the pods are gone", ROLLOUT_SECONDS, 0.2)


def set_name(resource: str) -> str:
    kind, name = resource.split("/")
    assert kind == "statefulset", resource
    return name
