"""Tests the suite: with a fault of planted.mjs in any of the nine rules, it must fail, and say why."""

import os
import shlex
import subprocess
import sys

from suite import HERE, build

# For each rule: the scenario that must fail, and a part of its report.
CAUGHT_BY = {
    1: ("each_acquisition", "expected refused, got granted"),
    2: ("a_grant_that_nobody_hears", "the lease is longer than 2 s"),
    3: ("a_lease_counts_from_before_the_request TAKE", "expected lost, got ok"),
    4: ("a_broken_lock_is_lost_at_the_next_call renew", "expected lost, got ok"),
    5: ("a_grant_whose_reply_is_lost", "'holds': 2"),
    6: ("a_silent_wait", "the place is lost"),
    7: ("a_cancelled_wait_leaves_the_line silent", "the server still shows"),
    8: ("a_request_that_arrives_after_the_release", "the server still shows"),
    9: ("a_guarded_write", "expected error, got ok"),
}

os.environ["REDISLOCK_SERVERS"] = os.environ.get("REDISLOCK_SERVERS", "default").split(",")[0]
driver = build("node")["node-ioredis"].replace(" ", f" --import {shlex.quote(str(HERE / 'planted.mjs'))} ", 1)
runs = {
    rule: subprocess.Popen(
        [HERE / "run.sh", "--driver", f"PLANTED={rule} {driver}", "-k", f"rule{rule} {scenario}"],
        stdout=subprocess.PIPE,
        text=True,
    )
    for rule, (scenario, _) in CAUGHT_BY.items()
}
missed = False
for rule, run in runs.items():
    report, _ = run.communicate()
    found = run.returncode == 1 and CAUGHT_BY[rule][1] in report
    print(f"the fault in rule {rule} is", "found" if found else f"NOT FOUND:\n{report}")
    missed |= not found
sys.exit(missed)
