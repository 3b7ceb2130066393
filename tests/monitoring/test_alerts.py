"""The alerts, as Prometheus's own tool checks them."""

import json
import re
import subprocess
from pathlib import Path

from kit.paths import ROOT

RULES = (ROOT / "monitoring/alerts.yml").read_text()


def test_the_alerts_are_valid() -> None:
    subprocess.run(["promtool", "check", "rules", "monitoring/alerts.yml"], cwd=ROOT, check=True)


def test_the_alerts_fire_when_they_should() -> None:
    subprocess.run(["promtool", "test", "rules", "tests/monitoring/alerts.test.yml"], cwd=ROOT, check=True)


def test_the_manual_says_where_to_send_each_alert() -> None:
    alerts = re.findall(r"- alert: (\w+)", RULES)
    severities = re.findall(r"^ +severity: (\w+)$", RULES, re.MULTILINE)
    advice = (ROOT / "docs/operate.md").read_text().partition("### Which alerts should page you?")[2].split("\n\n")[1]

    assert alerts
    assert len(severities) == len(alerts)
    assert set(re.findall(r"`(\w+)`", advice)) == set(severities)


def test_standbys_alone_are_no_long_wait_once_the_rule_has_their_number(tmp_path: Path) -> None:
    # On each server, two standbys have waited for a day. The values are its waiters, every 15 seconds.
    waiters = {"standbys": "2x40", "busy": "2 9 9" + " 2 9 9" * 13, "stuck": "3x40"}
    series = []
    for instance, values in waiters.items():
        metric = f'redis_script_values{{instance="{instance}", key="%s"}}'
        series.append({"series": metric % "lock_waiters", "values": values})
        series.append({"series": metric % "lock_longest_wait", "values": "86400000+15000x40"})

    def check(rules: str, firing: list[str]) -> None:
        samples = [{"labels": f'{{instance="{instance}"}}', "value": 1} for instance in firing]
        query = {"expr": 'count by (instance) (ALERTS{alertstate="firing"})', "eval_time": "8m", "exp_samples": samples}
        test = {"interval": "15s", "input_series": series, "promql_expr_test": [query]}

        # JSON is YAML, too.
        (tmp_path / "alerts.yml").write_text(rules)
        (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["alerts.yml"], "tests": [test]}))
        subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, check=True)

    check(RULES, firing=["standbys", "busy", "stuck"])
    check(RULES.replace("[1m]) <= 0", "[1m]) <= 2"), firing=["stuck"])
