"""The alerts, as Prometheus's own tool checks them."""

import subprocess

from kit.paths import ROOT


def test_the_alerts_are_valid() -> None:
    subprocess.run(["promtool", "check", "rules", "monitoring/alerts.yml"], cwd=ROOT, check=True)


def test_the_alerts_fire_when_they_should() -> None:
    subprocess.run(["promtool", "test", "rules", "tests/monitoring/alerts.test.yml"], cwd=ROOT, check=True)
