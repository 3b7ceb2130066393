"""What keys that expire cost the server, and how much many of them slow another client."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

from commands import KEY, OWNER, Command, at_key
from cores import CORES, SERVER_CORES, on
from effort import SMOKE, repeats
from figures import Table
from memory import replies_to
from sampling import in_turns, typical
from server_cost import CALLGRIND_WITH_CRON, Meter, meter

from kit.paths import MODULE
from kit.resp import encode

TIMED_KEYS = 20_000 if SMOKE else 200_000
COUNTED_KEYS = TIMED_KEYS // 10
TTL_MS = 200
# The keys are gone within a second, and the rate of one such run can be twice that of the next.
RUNS = repeats(40)


class Case(NamedTuple):
    module: Path | None
    create: Command
    options: tuple[str, ...] = ()


ACQUIRE = ("LOCK.ACQUIRE", KEY, OWNER, TTL_MS)
CASES = {
    "SET": Case(None, ("SET", KEY, OWNER, "PX", TTL_MS)),
    "redislock": Case(MODULE, ACQUIRE),
    "without log": Case(MODULE, ACQUIRE, ("--lock.log-max-len", "0")),
}


def expiry() -> Table:
    rates: dict[str, list[float]] = {name: [] for name in CASES}
    for name in in_turns(list(CASES), RUNS):
        rates[name].append(gets_per_second(CASES[name]))

    return {
        "expiry": {
            name: {"instructions": round(instructions(case)), "GETs": round(typical(rates[name]))}
            for name, case in CASES.items()
        }
    }


@cache
def pipeline_that_creates(case: Case, count: int) -> bytes:
    """Encoding it takes longer than a run, so all runs share it."""
    return b"".join(encode(*at_key(case.create, number)) for number in range(count))


@contextmanager
def with_overdue_keys(case: Case, count: int, wrapper: Sequence[str]) -> Iterator[Meter]:
    """A server whose keys are all past their TTL. It deletes them after `DEBUG SET-ACTIVE-EXPIRE 1`."""
    with meter(case.module, ["--enable-debug-command", "yes", *case.options], wrapper) as server:
        server.connection.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        server.connection.socket.sendall(pipeline_that_creates(case, count))
        for _ in range(count):
            server.connection.read()

        time.sleep(2 * TTL_MS / 1000)

        if server.connection.call("DBSIZE") != count:
            raise RuntimeError("keys are missing before the measurement")

        yield server


def instructions(case: Case) -> float:
    with with_overdue_keys(case, COUNTED_KEYS, [*on(CORES), *CALLGRIND_WITH_CRON]) as server:
        # The sooner the keys are gone, the less of the server's other periodic work is counted.
        server.connection.call("CONFIG", "SET", "active-expire-effort", 10)
        server.instructions()

        server.connection.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)
        while server.connection.call("DBSIZE"):
            time.sleep(0.05)

        return server.instructions() / COUNTED_KEYS


def gets_per_second(case: Case) -> float:
    """Counts round trips from the first expiry to the last. Each has a GET, and a DBSIZE that shows the progress."""
    with with_overdue_keys(case, TIMED_KEYS, on(SERVER_CORES)) as server:
        server.connection.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)

        keys_left: object = TIMED_KEYS
        round_trips = []
        while keys_left:
            start = time.monotonic()
            _, keys_left = replies_to(server.connection, [("GET", "other"), ("DBSIZE",)])

            if keys_left != TIMED_KEYS:
                round_trips.append(time.monotonic() - start)

        return len(round_trips) / sum(round_trips)
