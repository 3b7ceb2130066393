"""What clients wait for. Contestants are measured in turns, since only the ratios between them mean something."""

import math
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import product
from statistics import mean, pstdev
from typing import TypeVar

from contestants import Contestant, Program
from servers import Server

SMOKE = bool(os.environ.get("SMOKE"))
ROUNDS = int(os.environ.get("ROUNDS") or 1)
# How often a quick measurement is made.
TURNS = 1 if SMOKE else 60 * ROUNDS
# How often each queue is set up anew. The speed of a machine drifts, so no cell is measured in one piece.
QUEUES = 1 if SMOKE else 3 * ROUNDS
# How many hand-offs are asked for at a time, and after how many seconds fewer are enough.
HAND_OFFS = (2 if SMOKE else 20, 3)
# A queue is watched until the standard error of its typical time is this part of that time, or for so many seconds.
# The hand-offs of a lock that polls come at random times, so they need ten times as many samples as the others.
PRECISION = 0.06
LONGEST_WATCH = 0 if SMOKE else 20
# For how many seconds a runtime may compile the code of a free lock before it is measured.
WARM_UP = {"java": 12, "node": 2}
LEASE = 1_000
# For how many seconds workers contend for a hot key.
HOT_SECONDS = 0.3 if SMOKE else 20 * ROUNDS

# The figures of each contestant, by its name. Who never had the lock has none.
Column = dict[str, dict[str, float]]
T = TypeVar("T")


def in_turns(items: Sequence[T], rounds: int) -> Iterator[T]:
    """Each round begins with another one."""
    for number in range(rounds):
        shift = number * len(items) // rounds
        yield from [*items[shift:], *items[:shift]]


def middle_half(samples: Sequence[float]) -> list[float]:
    """The samples in order, without the quickest and the slowest quarter."""
    out = (len(samples) + 1) // 4
    return sorted(samples)[out : len(samples) - out]


def typical(samples: Sequence[float]) -> dict[str, float]:
    """The mean of the middle half. A median jumps where times come in two kinds."""
    return {"typical": round(mean(middle_half(samples)), 2)} if samples else {}


def is_precise(samples: Sequence[float]) -> bool:
    """Whether more samples would hardly change the typical one. This is the standard error of a trimmed mean."""
    middle = middle_half(samples)
    winsorized = [min(max(sample, middle[0]), middle[-1]) for sample in samples]

    standard_error = pstdev(winsorized) * math.sqrt(len(samples)) / len(middle)
    return standard_error <= PRECISION * mean(middle)


def alone(contestants: list[Contestant], fault: Callable[[], object] = lambda: None) -> Column:
    """How long it takes to take and release a free lock. The fault happens when all are connected."""
    samples: dict[str, list[float]] = {each.name: [] for each in contestants}
    with ExitStack() as stack:
        programs = [stack.enter_context(Program(each, "alone")) for each in contestants]
        for each, program in zip(contestants, programs, strict=True):
            program.ask(1 if SMOKE else 1_000_000, WARM_UP.get(each.language, 0.1))
        fault()
        # Seconds for each. Who has used them up is not asked again.
        budget = dict.fromkeys(programs, 6.0 * ROUNDS)
        for program in in_turns(programs, TURNS):
            if budget[program] > 0:
                pairs = program.ask(200, 0.1, limit=5)
                samples[program.name] += pairs or []
                budget[program] = budget[program] - sum(pairs) / 1e6 if pairs else 0
    for each in contestants:
        if len(each.servers) == 1:
            each.servers[0].clear()
    return {name: typical(pairs) for name, pairs in samples.items()}


def hand_offs(contestants: list[Contestant], sizes: list[int], what: str = "line") -> dict[int, Column]:
    """One column for each number of waiters. The columns are measured in turns, too, since readers compare them."""
    seen: dict[int, dict[str, list[list[float]]]] = {size: {each.name: [] for each in contestants} for size in sizes}

    for size, each in in_turns(list(product(sizes, contestants)), QUEUES):
        seen[size][each.name] += line(each, size, what)

    return {size: {name: summary(rows) for name, rows in column.items()} for size, column in seen.items()}


def line(contestant: Contestant, waiters: int, what: str) -> list[list[float]]:
    """For each hand-off: its time, the part of the queue that it passed over, and its share of the servers' work."""
    with Program(contestant, what, waiters) as program:
        contestant.servers[0].settle()
        before = work_of(contestant.servers)
        seen = watch(program)
        work = [now - then for now, then in zip(work_of(contestant.servers), before, strict=True)]
    for server in contestant.servers:
        server.clear()
    return [[*hand_off, *(part / len(seen) for part in work)] for hand_off in seen]


def watch(program: Program) -> list[list[float]]:
    """Asks for hand-offs until there are enough of them, or none come."""
    end = time.monotonic() + LONGEST_WATCH
    seen: list[list[float]] = []

    while more := program.ask(*HAND_OFFS):
        seen += more
        if time.monotonic() > end or is_precise([took for took, _ in seen]):
            break

    return seen


def work_of(servers: Sequence[Server]) -> list[float]:
    return [sum(part) for part in zip(*(server.work() for server in servers), strict=True)]


def summary(rows: list[list[float]]) -> dict[str, float]:
    if not rows:
        return {}

    times, *others = zip(*rows, strict=True)
    means = zip(("passed over", "commands", "server"), (round(mean(each), 2) for each in others), strict=True)
    return typical(times) | {"count": len(times), "slowest": round(max(times))} | dict(means)


def hot_key(contestant: Contestant, workers: int) -> dict[str, float]:
    """How well a key is used that is always wanted, and what that costs the server."""
    server = contestant.servers[0]

    with Program(contestant, "hot", workers) as program:
        commands_before, _ = server.work()
        began = time.perf_counter()
        program.say(0, HOT_SECONDS)

        connections = 0
        while (left := began + HOT_SECONDS - time.perf_counter()) > 0:
            connections = max(connections, server.connections())
            time.sleep(min(left, 0.5))

        # Only what happens under load counts. The program answers later, when each worker has had its last grant.
        commands_after, _ = server.work()
        waits = program.answer(120)
        if waits is None:
            raise TimeoutError(f"{contestant.name} does not end")

    server.clear()

    grants = max(len(waits) - workers, 1)
    return {
        "grants a second": round(grants / HOT_SECONDS),
        "longest wait": round(max(waits)),
        "commands": round((commands_after - commands_before) / grants, 1),
        "connections": connections,
    }


def after_a_kill(contestants: list[Contestant]) -> Column:
    """How long after the holder was killed the waiter has the lock."""
    seen: dict[str, list[float]] = {each.name: [] for each in contestants}
    for each in in_turns(contestants, 1 if SMOKE else 2 * ROUNDS):
        with Program(each, "take", LEASE) as holder, Program(each, "take", LEASE) as waiter:
            holder.ask()
            waiter.say()
            time.sleep(0.2)
            start = time.perf_counter()
            holder.process.kill()
            if waiter.answer(5) is not None:
                seen[each.name].append((time.perf_counter() - start) * 1e6)
        each.servers[0].clear()
    return {name: typical(times) for name, times in seen.items()}
