"""What clients wait for.

A run makes several passes over all tables; sampling.py says why. So a measurement is a generator. Each step measures a
little more, and yields the figures so far. It ends when they are precise enough, or the run closes it.
"""

import os
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack
from statistics import mean
from typing import NamedTuple, TypeVar

from contestants import Contestant, Program
from sampling import FEWEST_BATCHES, has_enough_batches, has_enough_samples, typical, undisturbed
from servers import Server, StartServer

SMOKE = bool(os.environ.get("SMOKE"))
ROUNDS = int(os.environ.get("ROUNDS") or 1)
PASSES = 1 if SMOKE else 12 * ROUNDS
# How often a quick measurement is made in each pass.
TURNS = 1 if SMOKE else 6
# How many hand-offs are asked for at a time, and after how many seconds fewer are enough.
HAND_OFFS = (2 if SMOKE else 16, 3)
# The same for a lock that wakes its waiters.
QUICK_HAND_OFFS = (2 if SMOKE else 100, 0.5)
# For how many seconds a queue is watched at most. Only the random hand-offs of a lock that polls need so long.
LONGEST_WATCH = 0 if SMOKE else 8
# For how many seconds a runtime may compile the code of a free lock before it is measured.
WARM_UP = {"java": 12, "node": 2}
# The lease of a holder that is killed, in milliseconds, and how many are killed for one batch.
LEASE = 1_000
KILLS = 4
# For how many seconds workers contend for a hot key.
HOT_SECONDS = 0.3 if SMOKE else 20

Figures = dict[str, float]
# The figures of each contestant, by its name. Who never had the lock has none.
Column = dict[str, Figures]
Measurement = Generator[Column, None, None]
T = TypeVar("T")


class Sample(NamedTuple):
    """One hand-off."""

    micros: float
    # Further figures, by their names in benchmarks.json.
    details: dict[str, float]


def in_turns(items: Sequence[T], rounds: int) -> Iterator[T]:
    """Each round begins with another one."""
    for number in range(rounds):
        shift = number * len(items) // rounds
        yield from [*items[shift:], *items[:shift]]


def undisturbed_times(turns: dict[str, list[float]]) -> Column:
    """The figures of quick measurements, from the time of each contestant in each of its turns."""
    return {name: {"typical": round(undisturbed(times), 2)} if times else {} for name, times in turns.items()}


def alone(
    contestants: list[Contestant], fault: Callable[[list[Server]], None] | None = None, tasks: int = 1
) -> Measurement:
    """How long it takes to take and release a free lock. The fault happens when all are connected.

    The programs stay connected between the passes, so that they warm up only once.
    """
    turns: dict[str, list[float]] = {each.name: [] for each in contestants}

    with ExitStack() as stack:
        servers: dict[Sequence[StartServer], list[Server]] = {}
        programs = []

        for each in contestants:
            # The contestants share their servers, because each idle server slows the other measurements.
            if each.starts not in servers:
                servers[each.starts] = stack.enter_context(each.new_servers())

            what = "alone" if tasks == 1 else "many"
            program = stack.enter_context(Program(each, servers[each.starts], what, tasks))
            program.ask(1 if SMOKE else 1_000_000, WARM_UP.get(each.language, 0.1))
            programs.append(program)

        if fault:
            for group in servers.values():
                fault(group)

        while True:
            # One contestant that waits for timeouts must not take most of the run.
            seconds_left = dict.fromkeys(programs, 0.5)

            for program in in_turns(list(programs), TURNS):
                if program not in programs or seconds_left[program] <= 0:
                    continue

                if times := program.ask(200, 0.05, limit=5):
                    turns[program.name].append(typical(times))
                    seconds_left[program] -= sum(times) / 1e6
                else:
                    # This program did not get the lock in time. Its retries would slow all later measurements.
                    program.process.kill()
                    programs.remove(program)

            yield undisturbed_times(turns)


def until_precise(measure: Callable[[], list[Sample]]) -> Iterator[Figures]:
    """For times that are random, or mostly a delay: the typical one of all batches, until these agree."""
    samples: list[Sample] = []
    batches: list[list[float]] = []

    while not has_enough_batches(batches, FEWEST_BATCHES * ROUNDS):
        batch = measure()
        samples += batch
        batches.append(times_of(batch))

        yield summary(samples)


def in_every_pass(measure: Callable[[], list[Sample]]) -> Iterator[Figures]:
    """For times that depend only on the machine's speed: that of the least disturbed batches."""
    samples: list[Sample] = []
    times: list[float] = []

    while True:
        batch = measure()
        samples += batch
        times.append(typical(times_of(batch)))

        yield summary(samples) | {"typical": round(undisturbed(times), 2)}


def side_by_side(cells: dict[str, Iterator[Figures]]) -> Measurement:
    """A column, in which each contestant is measured for as many passes as it needs."""
    column: Column = {}

    while news := measure_more(cells):
        column |= news
        yield column


def measure_more(measurements: Mapping[str, Iterator[T]]) -> dict[str, T]:
    """Takes one step of each measurement that has not ended, and returns their figures."""
    return {name: figures for name, each in measurements.items() if (figures := next(each, None))}


def times_of(samples: list[Sample]) -> list[float]:
    return [sample.micros for sample in samples]


def summary(samples: list[Sample]) -> Figures:
    times = times_of(samples)
    details = {name: round(mean(sample.details[name] for sample in samples), 2) for name in samples[0].details}

    return {"typical": round(typical(times), 2), "count": len(times), "slowest": round(max(times))} | details


def one_queue(contestant: Contestant, waiters: int, what: str) -> list[Sample]:
    """For each hand-off: its time, the part of the queue that it passed over, and its share of the servers' work.

    contestants.py describes the values of `what`.
    """
    with contestant.new_servers() as servers, Program(contestant, servers, what, waiters) as program:
        servers[0].settle()
        # The first release loads scripts, and opens connections.
        program.ask(1, 3)

        before = work_of(servers)
        seen = watch(program, QUICK_HAND_OFFS if what == "quick" else HAND_OFFS)
        commands, micros = (now - then for now, then in zip(work_of(servers), before, strict=True))

    return [
        Sample(took, {"passed over": passed_over, "commands": commands / len(seen), "server": micros / len(seen)})
        for took, passed_over in seen
    ]


def watch(program: Program, order: Sequence[float]) -> list[list[float]]:
    """Asks for hand-offs until there are enough of them."""
    end = time.monotonic() + LONGEST_WATCH
    seen: list[list[float]] = []

    while more := program.ask(*order):
        seen += more
        if time.monotonic() > end or has_enough_samples([took for took, _ in seen]):
            return seen

    raise TimeoutError(f"{program.name} does not hand the lock off")


def work_of(servers: Sequence[Server]) -> list[float]:
    return [sum(part) for part in zip(*(server.work() for server in servers), strict=True)]


def hot_keys(contestants: list[Contestant], workers: int) -> Measurement:
    """Measures one contestant in each pass, since its load must not pause. With SMOKE, one pass measures all."""
    column: Column = {}

    for contestant in contestants:
        column[contestant.name] = hot_key(contestant, workers)
        if not SMOKE:
            yield column

    yield column


def hot_key(contestant: Contestant, workers: int) -> Figures:
    """How well a key is used that is always wanted, and what that costs the server."""
    with contestant.new_servers() as [server], Program(contestant, [server], "hot", workers) as program:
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

    grants = max(len(waits) - workers, 1)
    return {
        "grants a second": round(grants / HOT_SECONDS),
        "longest wait": round(max(waits)),
        "commands": round((commands_after - commands_before) / grants, 1),
        "connections": connections,
    }


def kill_holders(contestant: Contestant) -> list[Sample]:
    """How long after the holder was killed the waiter has the lock.

    Each waiter is the next holder to be killed. Where the waiter has to outwait the lease, one kill is enough.
    """
    samples = []

    with contestant.new_servers() as servers, ExitStack() as stack:
        holder, *waiters = [stack.enter_context(Program(contestant, servers, "take", LEASE)) for _ in range(KILLS + 1)]
        holder.ask()

        for waiter in waiters:
            waiter.say()
            time.sleep(0.2)

            start = time.perf_counter()
            holder.process.kill()
            if waiter.answer(5) is None:
                raise TimeoutError(f"{contestant.name} does not free the lock")

            seconds = time.perf_counter() - start
            samples.append(Sample(seconds * 1e6, {}))
            if seconds * 1000 > LEASE / 2:
                break

            holder = waiter

    return samples
