"""What packaging/kubernetes.yaml says to a real cluster. scenes.py runs it."""

from typing import Any

import kubernetes_validate  # type: ignore[import-untyped]
import pytest
import yaml

from kit.paths import ROOT

MANIFESTS = list(yaml.safe_load_all((ROOT / "packaging/kubernetes.yaml").read_text()))
STATEFUL_SETS = {each["metadata"]["name"]: each for each in MANIFESTS if each["kind"] == "StatefulSet"}


@pytest.fixture(params=["locks", "locks-sentinel"])
def template(request: pytest.FixtureRequest) -> Any:
    return STATEFUL_SETS[request.param]["spec"]["template"]


@pytest.mark.parametrize("each", MANIFESTS, ids=lambda each: f"{each['kind']} {each['metadata']['name']}")
def test_it_fits_the_schema(each: Any) -> None:
    kubernetes_validate.validate(each, "1.37", strict=True)


def test_a_pod_meets_the_restricted_profile(template: Any) -> None:
    pod = template["spec"]
    (container,) = pod["containers"]
    context = pod["securityContext"] | container["securityContext"]

    assert context["runAsNonRoot"] is True
    assert context["runAsUser"] != 0
    assert context["allowPrivilegeEscalation"] is False
    assert context["capabilities"] == {"drop": ["ALL"]}
    assert context["seccompProfile"] == {"type": "RuntimeDefault"}

    assert not context.keys() & {"privileged", "procMount", "sysctls", "seLinuxOptions", "appArmorProfile"}
    assert not pod.keys() & {"hostNetwork", "hostPID", "hostIPC", "initContainers"}
    assert all("hostPort" not in port for port in container["ports"])
    assert all(volume.keys() <= {"name", "configMap", "secret", "emptyDir"} for volume in pod["volumes"])


def test_pods_spread_over_nodes_and_zones(template: Any) -> None:
    (nodes,) = template["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    (zones,) = template["spec"]["topologySpreadConstraints"]

    assert nodes["topologyKey"] == "kubernetes.io/hostname"
    assert (zones["topologyKey"], zones["maxSkew"]) == ("topology.kubernetes.io/zone", 1)
    assert nodes["labelSelector"] == zones["labelSelector"] == {"matchLabels": template["metadata"]["labels"]}


def test_a_pod_runs_only_shipped_scripts(template: Any) -> None:
    (container,) = template["spec"]["containers"]

    for action in [container, container["readinessProbe"]["exec"], container["lifecycle"]["preStop"]["exec"]]:
        assert action["command"][0].startswith("/usr/share/redislock/")


def test_full_syncs_need_no_disk() -> None:
    """Redis 6.2 syncs through a file by default. A replica with a full disk then keeps the other one waiting."""
    (config_map,) = [each for each in MANIFESTS if each["kind"] == "ConfigMap"]

    assert "repl-diskless-sync yes" in config_map["data"]["redis.conf"].splitlines()
