"""How samples become a figure, and when there are enough of them.

Other work on the machine, or on the host of a virtual one, slows it for seconds or minutes. Samples that follow each
other share that error, however many they are. So the contestants of a table take turns, and their ratios count.
"""

import math
from collections.abc import Iterator, Sequence
from statistics import mean, median, pstdev

# The standard error at which a batch is large enough, as a part of its typical time.
BATCH_PRECISION = 0.08

Batch = Sequence[float]


def in_turns[T](items: Sequence[T], rounds: int) -> Iterator[T]:
    """All items, so many times. Each round begins with another one."""
    for number in range(rounds):
        shift = number * len(items) // rounds
        yield from [*items[shift:], *items[:shift]]


def median_ratio(times: Batch, others: Batch) -> float:
    """Compares each time with the other one of the same turn, which met the same speed of the machine."""
    return median(time / other for time, other in zip(times, others, strict=True))


def middle_half(samples: Batch) -> list[float]:
    """The samples in order, without the quickest and the slowest quarter."""
    out = (len(samples) + 1) // 4
    return sorted(samples)[out : len(samples) - out]


def typical(samples: Batch) -> float:
    """The mean of the middle half. A median jumps where times come in two kinds."""
    return mean(middle_half(samples))


def undisturbed(times: Sequence[float]) -> float:
    """The mean of the quickest tenth. This is for work that is the same each time, where noise can only add time."""
    return mean(sorted(times)[: math.ceil(len(times) / 10)])


def relative_error(samples: Batch) -> float:
    """The standard error of the typical time, as a part of it. This is the usual estimate for a trimmed mean."""
    middle = middle_half(samples)
    winsorized = [min(max(sample, middle[0]), middle[-1]) for sample in samples]

    return pstdev(winsorized) * math.sqrt(len(samples)) / len(middle) / mean(middle)


def has_enough_samples(batch: Batch) -> bool:
    """Whether more samples would hardly change the typical one."""
    return relative_error(batch) <= BATCH_PRECISION
