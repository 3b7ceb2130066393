"""Tests the suite: with a fault of planted.mjs in the rules 1 to 8, or a dead server, it must fail and say why."""

import os
import shlex
import subprocess
import sys
from typing import NamedTuple

from suite import HERE, build


class Catch(NamedTuple):
    """The scenario that must fail, and a part of its report."""

    scenario: str
    report: str


CAUGHT_BY = {
    "1-one-owner-for-all": Catch("each_acquisition", "expected refused, got granted"),
    "2-waits-with-the-full-ttl": Catch("a_grant_that_nobody_hears", "the lease is longer than 30 s"),
    "3-relies-on-a-longer-lease": Catch("a_lease_counts_from_before_the_request TAKE", "expected lost, got ok"),
    "3-overrates-an-outcome": Catch("a_lease_counts_from_before_the_read", "expected lost, got ok"),
    "4-takes-null-for-a-renewal": Catch("a_broken_lock_is_lost_at_the_next_call renew", "expected lost, got ok"),
    "5-counts-a-repeat-twice": Catch("a_grant_whose_reply_is_lost", "'holds': 2"),
    "5-takes-an-outage-for-a-refusal": Catch("an_outage_is_no_refusal OOM", "expected error, got refused"),
    "6-leaves-a-cancelled-wait": Catch("a_cancelled_wait_leaves_the_queue_while", "the server still shows"),
    "6-never-repeats-a-release": Catch("a_request_that_arrives_after_the_release", "the server still shows"),
    "7-repeats-a-guarded-write": Catch("a_guarded_write", "expected error, got ok"),
    "8-never-reclaims": Catch("a_reclaim_that_is_refused_is_a_transient_error not-on-record", "does not reclaim"),
}

DRIVER_THAT_ENDS_THE_SERVER = """
import socket, sys

number, _connect, port = input().split()
socket.create_connection(("127.0.0.1", int(port))).sendall(b"SHUTDOWN NOSAVE\\r\\n")
print(number, "ok", flush=True)
sys.stdin.read()
"""


def play(driver: str, fault: str) -> subprocess.Popen[str]:
    rule = fault.partition("-")[0]
    scenario = f"rule{rule} {CAUGHT_BY[fault].scenario}"
    command = [str(HERE / "run.sh"), "--driver", f"PLANTED={fault} {driver}", "-k", scenario]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


def stops_when_its_server_dies() -> bool:
    """Otherwise each scenario would wait for its own timeout, which takes half an hour in all."""
    driver = shlex.join([sys.executable, "-B", "-c", DRIVER_THAT_ENDS_THE_SERVER])
    run = subprocess.run([HERE / "run.sh", "--driver", driver], capture_output=True, text=True, timeout=300)

    stops = run.returncode == 1 and "has ended with the status" in run.stderr
    print("the end of the server is", "found" if stops else f"NOT FOUND:\n{run.stdout}{run.stderr}")
    return stops


def main() -> bool:
    os.environ["REDISLOCK_SERVERS"] = os.environ.get("REDISLOCK_SERVERS", "default").split(",")[0]
    driver = build("node")["node-ioredis"].replace(" ", f" --import {shlex.quote(str(HERE / 'planted.mjs'))} ", 1)
    runs = {fault: play(driver, fault) for fault in CAUGHT_BY}

    finds_all = stops_when_its_server_dies()
    for fault, run in runs.items():
        report, _ = run.communicate()
        found = run.returncode == 1 and CAUGHT_BY[fault].report in report
        print(f"the fault {fault} is", "found" if found else f"NOT FOUND:\n{report}")
        finds_all &= found

    return finds_all


if __name__ == "__main__":
    sys.exit(not main())
