"""Measures what an event costs: the pause of grants, the holders that lose their locks, and overlaps.

    measure.py events RUNS   every event, with SET NX and with the module; prints JSON for `make bench`
    measure.py peers RUNS    some of them, with the other locks; prints JSON, too
    measure.py demo          one partition, for `make demo-failover`

Each run has new servers, and takes one to two minutes. benches/README.md describes the method.
"""

import itertools
import json
import random
import sys
import time
import traceback
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass

from events import EVENTS, EVENTS_FOR_PEERS, PARTITION, Event
from locks import LOCKS, PEERS, WITH_REPLICAS, Lock
from setups import TAG, Setup

from clients import RENEWAL_INTERVAL, Client, Contender, Holder, Lease, Link, Probe
from kit.waiting import until

HOLDERS = 12
CONTENDERS = 12
CONTENDED_KEYS = [f"{TAG}job:{number}" for number in range(8)]
QUIET_SECONDS = 20
"""An event is over when grants have gone on for this long. By then, Sentinel has demoted an old primary."""
RUNS_AT_ONCE = 4
"""A run mostly waits."""

Figures = dict[str, int]


@dataclass
class Result:
    """What one run has cost. The pause is in seconds."""

    pause: float
    holders_lost: int
    overlaps: int
    leases: int
    had_split_vote: bool


class Load:
    """The clients of one run. They are at work when the constructor returns, and until `running` closes."""

    def __init__(self, running: ExitStack, setup: Setup, lock: Lock) -> None:
        self._running = running
        self._clients: list[Client] = []
        self.probe = self._start(Probe(Link(lock, setup.current_port, is_sticky=False)))
        until(lambda: self.probe.leases, "the first quarantine is over", pause=0.1)

        for number in range(CONTENDERS):
            is_near = number % 2 == 0
            link = Link(lock, setup.near_port if is_near else setup.current_port, is_sticky=is_near)
            self._start(Contender(link, CONTENDED_KEYS))

        # They begin over two intervals, so their leases have different times left, and half have not been renewed yet.
        self.holders = []
        for number in range(HOLDERS):
            time.sleep(2 * RENEWAL_INTERVAL / HOLDERS)
            link = Link(lock, setup.current_port, is_sticky=number % 2 == 0)
            self.holders.append(self._start(Holder(link, f"{TAG}leader:{number}")))
        until(lambda: all(holder.confirmed > 0 for holder in self.holders), "the holders have their locks", 5)

        # These get a lock only if a server lets go of a holder's lease.
        held_keys = [holder.claim.key for holder in self.holders]
        for _ in range(2):
            self._start(Contender(Link(lock, setup.current_port, is_sticky=False), held_keys))

    def wait_until_settled(self) -> None:
        """Waits until grants go on, and each holder has renewed or lost its lock since then."""
        time.sleep(QUIET_SECONDS)
        until(lambda: not self.probe.pause(since=time.monotonic() - QUIET_SECONDS), "grants go on", 300, pause=1)

        resumed = time.monotonic() - QUIET_SECONDS
        until(lambda: all(each.is_lost or each.confirmed > resumed for each in self.holders), "holders know", pause=1)

    def finish(self) -> list[Lease]:
        """Ends all clients, and returns the leases of all but the probe."""
        for client in self._clients:
            client.is_done.set()
        for client in self._clients:
            client.join()

        return [lease for client in self._clients if client is not self.probe for lease in client.leases]

    def _start[Kind: Client](self, client: Kind) -> Kind:
        client.start()
        self._clients.append(self._running.enter_context(closing(client)))
        return client


def play(event: Event, lock: Lock) -> Result:
    """Makes one run."""
    with ExitStack() as running:
        setup = event.setup(running, lock.settings, event.config)
        lock.start(running, setup)
        load = Load(running, setup, lock)
        time.sleep(random.uniform(0, 1))

        began = time.monotonic()
        event.happen(setup)
        load.wait_until_settled()
        pause = load.probe.pause(since=began)

        leases = load.finish()
        overlaps = [(one, other) for one, other in itertools.combinations(leases, 2) if one.overlaps(other)]
        if overlaps and setup.has_module:
            print(f"{event.name}, {lock.name}: an event at {began} has caused {overlaps}", file=sys.stderr)
            print(*(node.log() for node in setup.nodes), sep="\n", file=sys.stderr)

        return Result(
            pause=pause,
            holders_lost=sum(holder.is_lost for holder in load.holders),
            overlaps=len(overlaps),
            leases=len(leases),
            had_split_vote=setup.had_split_vote(),
        )


def figures(results: list[Result], failures: int) -> Figures:
    """Sums up the runs of one lock in one event. As in all benchmarks, times are in microseconds."""
    pauses = [round(result.pause * 1e6) for result in results]

    return {
        "runs": len(results),
        "failed runs": failures,
        "shortest pause": min(pauses, default=0),
        "longest pause": max(pauses, default=0),
        "holders lost": sum(result.holders_lost for result in results),
        "holders": HOLDERS * len(results),
        "overlaps": sum(result.overlaps for result in results),
        "leases": sum(result.leases for result in results),
        "split votes": sum(result.had_split_vote for result in results),
    }


def measure(events: list[Event], locks: list[Lock], runs: int) -> dict[str, dict[str, Figures]]:
    """The figures of each lock, by event. A run that fails is reported and counted, and does not spoil the others."""
    pairs = itertools.product(events, locks)
    cells = [(event, lock) for event, lock in pairs if event.setup is not Setup or lock is not WITH_REPLICAS]

    # A worker ends after its run, so it does not linger if this process is killed.
    with ProcessPoolExecutor(RUNS_AT_ONCE, max_tasks_per_child=1) as pool:
        started = [[pool.submit(play, event, lock) for _ in range(runs)] for event, lock in cells]

    table: dict[str, dict[str, Figures]] = defaultdict(dict)
    for (event, lock), its_runs in zip(cells, started, strict=True):
        errors = [error for run in its_runs if (error := run.exception())]
        for error in errors:
            error.add_note(f"in this run: {event.name}, {lock.name}")
            traceback.print_exception(error)

        results = [run.result() for run in its_runs if not run.exception()]
        table[event.name][lock.name] = figures(results, len(errors))

    return table


def print_demo() -> None:
    print("A primary is cut off from its two replicas and three Sentinels. This takes two minutes.", flush=True)

    for name, each in measure([PARTITION], LOCKS, 1)[PARTITION.name].items():
        if each["failed runs"]:
            sys.exit(f"the run with {name} has failed")

        print(f"  {name:22}{each['overlaps']:3} overlaps in {each['leases']:3} leases,", end=" ")
        print(f"{each['holders lost']:2} of {HOLDERS} holders lost, no grants for {each['longest pause'] / 1e6:.0f} s")


def main() -> None:
    match sys.argv[1:]:
        case ["events", runs]:
            print(json.dumps(measure(EVENTS, LOCKS, int(runs))))
        case ["peers", runs]:
            print(json.dumps(measure(EVENTS_FOR_PEERS, PEERS, int(runs))))
        case ["demo"]:
            print_demo()
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
