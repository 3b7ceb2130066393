"""Steps of the scenes in which all servers stop, and start again."""

import time

from installation import Installation, wait
from standin.system import note

SERVERS = ["statefulset/locks"]
ALL_PODS = ["statefulset/locks", "statefulset/locks-sentinel"]


def scale_to_zero(site: Installation, stateful_sets: list[str]) -> None:
    """Stops their pods at the same moment."""
    site.kubectl.run(f"kubectl scale {' '.join(stateful_sets)} --replicas=0")

    for name in stateful_sets:
        site.kubectl.run(f"kubectl rollout status {name}")


def stop_with_the_replicas_ahead(site: Installation) -> None:
    """Stops all pods. The primary's hook begins when those of the replicas end, so it has no replica to promote."""
    replicas = site.replicas()

    with site.cluster.mutex:
        for replica in replicas:
            replica.delete()

        wait("a replica's hook ends", lambda: any(replica.hook for replica in replicas))
        site.kubectl.run(f"kubectl scale {' '.join(ALL_PODS)} --replicas=0")

    scale_to_zero(site, ALL_PODS)


def start_all(site: Installation, late_pod: str, seconds: int) -> None:
    """Starts all pods, and one of them so much later."""
    began = time.monotonic()

    site.cluster.unschedulable.add(late_pod)
    site.kubectl.run(f"kubectl scale {' '.join(ALL_PODS)} --replicas=3")
    time.sleep(seconds)
    site.cluster.unschedulable.clear()

    site.settles()
    note(f"judged: the start took {time.monotonic() - began:.0f} s")
