"""Measures the table "What an event costs" of docs/maintenance.md, and prints one line of CSV for each run.

    make build debug
    scripts/servers.sh default valkey-9.1
    PYTHONPATH=tests python3 -B benches/events/measure.py > benches/events/results.csv

Each run has new servers, and takes one to two minutes. It mostly waits, so several runs share the machine.
"""

import argparse
import csv
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, closing
from dataclasses import asdict, dataclass, fields

from events import EVENTS, Event

from clients import Holder, Probe
from kit.waiting import until

HOLDERS = 3
RENEWAL_INTERVAL = 10
QUIET_SECONDS = 25
"""An event is over when grants have gone on for this long. By then each holder has tried to renew twice."""


@dataclass
class Result:
    """What one run has cost. The last two fields show whether other work on the machine has disturbed it."""

    event: str
    server: str
    quarantine: bool
    seconds_without_grants: float
    pauses: str
    holders_lost: int
    holders: int
    split_vote: bool
    load_average: float
    worst_delay: float


def measure(event: Event) -> Result:
    with ExitStack() as running:
        setup = event.setup(running, event.version)
        info = setup.primary.info()

        probe = Probe(setup)
        probe.start()
        running.callback(probe.close)

        # The holders' renewals are spread over the interval, so their leases have different times left.
        holders = []
        for number in range(HOLDERS):
            holders.append(running.enter_context(closing(Holder(setup, f"holder{number}"))))
            time.sleep(RENEWAL_INTERVAL / HOLDERS)
        time.sleep(random.uniform(0, RENEWAL_INTERVAL))

        began = time.monotonic()
        event.happen(setup)
        time.sleep(QUIET_SECONDS)
        until(lambda: not probe.pauses(since=time.monotonic() - QUIET_SECONDS), "grants go on", 300, pause=1)

        pauses = probe.pauses(since=began)
        return Result(
            event=event.name,
            server=f"valkey {info['valkey_version']}" if "valkey_version" in info else f"redis {info['redis_version']}",
            quarantine=probe.has_met_quarantine,
            seconds_without_grants=round(sum(pauses), 1),
            pauses=" ".join(f"{pause:.1f}" for pause in pauses),
            holders_lost=sum(not holder.release() for holder in holders),
            holders=HOLDERS,
            split_vote=setup.had_split_vote(),
            load_average=round(os.getloadavg()[0], 1),
            worst_delay=round(probe.worst_delay, 2),
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="EVENT", help="the events of events.py (default: all)")
    parser.add_argument("--runs", type=int, default=3, help="how often each event happens (default: 3)")
    parser.add_argument("--jobs", type=int, default=6, help="how many runs share the machine (default: 6)")
    arguments = parser.parse_args()

    events = {event.name: event for event in EVENTS}
    if unknown := set(arguments.names) - set(events):
        parser.error(f"unknown events: {', '.join(unknown)}. Choose from: {', '.join(events)}")

    table = csv.DictWriter(sys.stdout, [field.name for field in fields(Result)], lineterminator="\n")
    table.writeheader()
    failures = 0

    with ThreadPoolExecutor(arguments.jobs) as pool:
        names = (arguments.names or list(events)) * arguments.runs
        runs = {pool.submit(measure, events[name]): name for name in names}

        for run in as_completed(runs):
            if error := run.exception():
                print(f"{runs[run]} has failed: {error!r}", file=sys.stderr)
                failures += 1
            else:
                table.writerow(asdict(run.result()))
                sys.stdout.flush()

    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
