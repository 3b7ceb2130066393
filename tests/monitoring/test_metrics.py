"""Asks a real Prometheus, which watches real servers, all that the alerts and the dashboard ask."""

import contextlib
import json
import re
import subprocess
import tempfile
import urllib.parse
import urllib.request
from pathlib import Path

from kit.paths import ROOT, VERSIONS
from kit.ports import free_port
from kit.resp import Connection, ServerError
from kit.server import Server
from kit.waiting import until

PLACES = 2  # in the lines of each server
SELECTOR = re.compile(r"\bredis_\w+(?:\{[^}]*\})?")
COUNTER = re.compile(rf"\b(?:increase|rate)\(({SELECTOR.pattern})")
# Metrics that only servers with the setting `replicas` have.
OF_REPLICAS = re.compile("lock_(majority|replicas_|unconfirmed|quarantine|failover_ready|settings_differ)")
# What Grafana puts into the expressions of the dashboard: all servers, and a time that holds several looks.
VARIABLES = {', instance=~"$instance"': "", '{instance=~"$instance"}': "", "$__rate_interval": "1m"}


def start(running, folder, *command):
    """Starts a program that is killed at the end of the test."""
    with open(folder / "log", "a") as log:
        process = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log, cwd=folder)
    running.callback(process.wait)
    running.callback(process.kill)


def get(url, **query):
    with contextlib.suppress(OSError), urllib.request.urlopen(f"{url}?{urllib.parse.urlencode(query)}") as reply:
        return reply.read().decode()


def quarrel(running: contextlib.ExitStack, server: Server) -> None:
    """Lets a lease expire under its owner, and fills the queues."""
    server.call("LOCK.ACQUIRE", "short", "slow", 20)
    until(lambda: server.info()["lock_lapses"] == "1", "the lease ends")
    assert server.call("LOCK.RENEW", "short", "slow", 20) is None

    server.call("LOCK.ACQUIRE", "a", "ann", 600000)
    for number in range(PLACES):
        waiter = running.enter_context(contextlib.closing(Connection(server.port)))
        waiter.send("LOCK.ACQUIRE", "a", f"waiter:{number}", 600000, "WAIT", 0)
    until(lambda: server.info()["lock_waiters"] == str(PLACES), "the queue is full")

    try:
        reply = server.call("LOCK.ACQUIRE", "a", "one-too-many", 600000, "WAIT", 0)
    except ServerError as error:
        reply = str(error)
    assert "QUEUEFULL" in reply


def start_pair(running: contextlib.ExitStack) -> list[str]:
    """Starts a primary and a replica with the setting `replicas`. Returns their addresses once the quarantine runs."""
    settings = ["replicas", 1, "quarantine-time", 600000]
    primary = running.enter_context(Server(settings=settings))
    replica = running.enter_context(Server(settings=settings, config=f"replicaof 127.0.0.1 {primary.port}"))
    until(lambda: replica.info().get("lock_failover_ready") == "1", "the replica is in sync")

    return [primary.address, replica.address]


# What must then be seen on each server.
SEEN = {
    "lock_held": 1,
    "lock_waiters": PLACES,
    "lock_lapses": 1,
    "lock_late_renewals": 1,
    "lock_holds_le_1": 0,
    "lock_holds_count": 1,
    "lock_holds_le_+Inf": 1,
}


def prometheus(running, folder, targets):
    """Starts the exporter and Prometheus for these servers. Returns a function that asks Prometheus."""
    exporter, port = free_port(), free_port()
    start(running, folder, "prometheus-redis-exporter", "-script", ROOT / "monitoring/redislock.lua", "-redis.addr", "",
          "-web.listen-address", f"127.0.0.1:{exporter}")  # fmt: skip
    labels = [
        {"source_labels": ["__address__"], "target_label": "__param_target"},
        {"source_labels": ["__address__"], "target_label": "instance"},
        {"target_label": "__address__", "replacement": f"127.0.0.1:{exporter}"},
    ]
    # JSON is YAML, too.
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(ROOT / "monitoring/alerts.yml")],
        "scrape_configs": [
            {"job_name": "redis", "metrics_path": "/scrape", "relabel_configs": labels,
             "static_configs": [{"targets": list(targets)}]}
        ],
    }  # fmt: skip
    (folder / "prometheus.yml").write_text(json.dumps(settings))
    start(running, folder, "prometheus", "--config.file", folder / "prometheus.yml", "--storage.tsdb.path", folder,
          "--web.listen-address", f"127.0.0.1:{port}")  # fmt: skip

    def ask(what, **query):
        answer = get(f"http://127.0.0.1:{port}/api/v1/{what}", **query)
        return answer and json.loads(answer)["data"]

    return ask


def instances(ask, expression):
    """The servers that an expression had a value for lately. A look that takes over a second leaves a gap."""
    expression = f"last_over_time(({expression})[5m:250ms])"
    return {result["metric"].get("instance") for result in ask("query", query=expression)["result"]}


def questions():
    """The expressions of the dashboard, as Grafana would send them."""
    board = (ROOT / "monitoring/dashboard.json").read_text()
    for panel in json.loads(board)["panels"]:
        for target in panel["targets"]:
            expression = target["expr"]
            for text, value in VARIABLES.items():
                expression = expression.replace(text, value)
            assert "$" not in expression.replace('"$1"', ""), f"a variable that this test does not know: {expression}"
            yield panel["title"], expression


def test_every_server_has_the_metrics_of_the_alerts_and_the_dashboard() -> None:
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="redislock-")))
        servers = {}
        for version in VERSIONS:
            server = running.enter_context(Server(version, settings=["max-waiters", PLACES]))
            servers[server.address] = version
            quarrel(running, server)

        bare = running.enter_context(Server(module=None)).address
        pair = start_pair(running)
        ask = prometheus(running, folder, [*servers, bare, *pair])
        everybody = {*servers, bare, *pair}
        looks = 'count_over_time(redis_script_values{key="lock_version"}[1m]) > 2'
        until(
            lambda: ask("query", query=looks) and instances(ask, looks) == everybody, "Prometheus has looked", pause=0.2
        )

        # The exporter drops what the script returns if one value is bad, so the server without the module counts, too.
        assert instances(ask, 'redis_script_values{key="lock_version"} == 0') == {bare}
        for key, value in SEEN.items():
            right = instances(ask, f'redis_script_values{{key="{key}"}} == {value}') - {*pair}
            assert right == {*servers}, f"{key} is {value} only on {[servers[address] for address in right]}"
        assert instances(ask, 'redis_script_values{key="lock_longest_wait"} > 0') == {*servers}
        assert instances(ask, 'redis_script_values{key="lock_quarantine_cause_start"} == 1') == {pair[0]}

        rules = ask("rules")["groups"][0]["rules"]
        expressions = [rule["query"] for rule in rules] + [expression for _, expression in questions()]
        selectors = {selector for expression in expressions for selector in SELECTOR.findall(expression)}
        missing = []
        for selector in sorted(selectors):
            found = instances(ask, selector)
            if OF_REPLICAS.search(selector):
                missing += [] if found & {*pair} else [f"{selector} has no value with the setting replicas"]
            elif without := [version for address, version in servers.items() if address not in found]:
                missing.append(f"{selector} has no value for {', '.join(without)}")
        missing += [f"'{title}' shows nothing: {query}" for title, query in questions() if not instances(ask, query)]
        assert not missing, "\n".join(missing)

        until(
            lambda: all(rule["health"] == "ok" for rule in ask("rules")["groups"][0]["rules"]),
            "the rules work",
            pause=0.2,
        )


def test_the_first_event_since_the_start_fires_its_alert() -> None:
    """Prometheus sees no increase in a series that begins with the event, so each counter must begin at 0."""
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="redislock-")))
        *servers, quiet = (
            running.enter_context(Server(version, settings=["max-waiters", PLACES]))
            for version in [*VERSIONS, VERSIONS[0]]
        )
        troubled = {server.address for server in servers}
        everybody = {*troubled, quiet.address}

        ask = prometheus(running, folder, everybody)
        looks = 'count_over_time(redis_script_values{key="lock_version"}[1m]) > 1'
        until(
            lambda: ask("query", query=looks) and instances(ask, looks) == everybody, "Prometheus has looked", pause=0.2
        )

        expressions = [rule["query"] for rule in ask("rules")["groups"][0]["rules"]]
        expressions += [expression for _, expression in questions()]
        counters = {counter for expression in expressions for counter in COUNTER.findall(expression)}
        late = [name for name in counters if not OF_REPLICAS.search(name) and instances(ask, name) != everybody]
        assert counters
        assert not late

        for server in servers:
            quarrel(running, server)

        for alert in ("RedislockLinesFull", "RedislockLateHolder"):
            firing = f'ALERTS{{alertname="{alert}", alertstate="firing"}}'
            until(lambda firing=firing: instances(ask, firing) >= troubled, f"{alert} fires", pause=0.2)
            assert quiet.address not in instances(ask, firing)
