"""Asks a real Prometheus, which watches real servers, all that the alerts and the dashboard ask."""

import contextlib
import json
import os
import random
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR", ROOT / "target/servers")).resolve()
MODULE = Path(os.environ.get("REDISLOCK_MODULE", TARGET / "release/libredislock.so")).resolve()
VERSIONS = os.environ.get("REDISLOCK_SERVERS", "default").split(",")
PLACES = 2  # in the lines of each server
SELECTOR = re.compile(r"\bredis_\w+(?:\{[^}]*\})?")
# Metrics that only servers with the setting `replicas` have.
OF_REPLICAS = re.compile("lock_(majority|replicas_|unconfirmed|quarantine|failover_ready|settings_differ)")
# What Grafana puts into the expressions of the dashboard: all servers, and a time that holds several looks.
VARIABLES = {', instance=~"$instance"': "", '{instance=~"$instance"}': "", "$__rate_interval": "1m"}
# This suite's own. A port that the system chooses may come twice, or go to another program before ours has it.
PORTS = random.sample(range(10_950, 11_000), 50)


def free_port():
    while True:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", PORTS.pop())) as probe:
            return probe.getsockname()[1]


def until(condition, what, seconds=60):
    """The first answer of the condition that counts as true."""
    end = time.monotonic() + seconds
    while not (answer := condition()):
        assert time.monotonic() < end, f"{what}: not after {seconds} seconds"
        time.sleep(0.1)
    return answer


def start(running, folder, *command):
    """Starts a program that is killed at the end of the test."""
    with open(folder / "log", "a") as log:
        process = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log, cwd=folder)
    running.callback(process.wait)
    running.callback(process.kill)


def send(port, *words, seconds=None):
    """A command. With `seconds`, it stays open for so long at most."""
    command = ["redis-cli", "-p", str(port), *map(str, words)]
    if seconds is None:
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    return subprocess.Popen(["timeout", str(seconds), *command], stdout=subprocess.DEVNULL)


def get(url, **query):
    with contextlib.suppress(OSError), urllib.request.urlopen(f"{url}?{urllib.parse.urlencode(query)}") as reply:
        return reply.read().decode()


def quarrel(port):
    """Lets a lease expire under its owner, and fills the queues. Returns the clients that wait."""
    send(port, "LOCK.ACQUIRE", "short", "slow", 20)
    until(lambda: "lock_lapses:1" in send(port, "INFO", "lock"), "the lease ends")
    assert send(port, "LOCK.RENEW", "short", "slow", 20) == ""
    send(port, "LOCK.ACQUIRE", "a", "ann", 600000)
    waiters = [send(port, "LOCK.ACQUIRE", "a", f"waiter:{n}", 600000, "WAIT", 0, seconds=600) for n in range(PLACES)]
    until(lambda: f"lock_waiters:{PLACES}" in send(port, "INFO", "lock"), "the lines are full")
    assert "QUEUEFULL" in send(port, "LOCK.ACQUIRE", "a", "one-too-many", 600000, "WAIT", 0)
    return waiters


def start_pair(running, folder) -> list[str]:
    """Starts a primary and a replica with the setting `replicas`. Returns their addresses once the quarantine runs."""
    primary, replica = free_port(), free_port()
    binary = SERVERS / VERSIONS[0] / "redis-server"
    settings = ["--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", 0]
    module = ["--loadmodule", MODULE, "replicas", 1, "max-ttl", 600000]

    start(running, folder, binary, "--port", primary, *settings, *module)
    follows = ["--replicaof", "127.0.0.1", primary, "--dbfilename", "replica.rdb"]
    start(running, folder, binary, "--port", replica, *follows, *settings, *module)
    until(lambda: "lock_failover_ready:1" in send(replica, "INFO", "lock"), "the replica is in sync")

    return [f"127.0.0.1:{primary}", f"127.0.0.1:{replica}"]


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


def main():
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="redislock-")))
        servers = {f"127.0.0.1:{free_port()}": version for version in VERSIONS}
        bare = f"127.0.0.1:{free_port()}"
        for address, version in [*servers.items(), (bare, VERSIONS[0])]:
            port = address.split(":")[1]
            module = [] if address == bare else ["--loadmodule", MODULE, "max-waiters", PLACES]
            binary = SERVERS / version / "redis-server"
            start(running, folder, binary, "--port", port, "--bind", "127.0.0.1", "--save", "", *module)
            until(lambda port=port: send(port, "PING") == "PONG", f"{version} starts")
        for address in servers:
            for process in quarrel(address.split(":")[1]):
                running.callback(process.wait)
                running.callback(process.terminate)

        pair = start_pair(running, folder)
        ask = prometheus(running, folder, [*servers, bare, *pair])
        everybody = {*servers, bare, *pair}
        looks = 'count_over_time(redis_script_values{key="lock_version"}[1m]) > 2'
        until(lambda: ask("query", query=looks) and instances(ask, looks) == everybody, "Prometheus has looked")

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

        until(lambda: all(rule["health"] == "ok" for rule in ask("rules")["groups"][0]["rules"]), "the rules work")
        print(f"monitoring: {len(rules)} alerts and {len(list(questions()))} expressions of the dashboard use "
              f"{len(selectors)} metrics, and {len(servers)} servers have them all")  # fmt: skip


if __name__ == "__main__":
    try:
        main()
    except AssertionError as failure:
        sys.exit(f"monitoring: {failure}")
