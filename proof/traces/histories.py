"""Reads the histories that crates/core/src/quorum/tests/traces.rs prints."""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Event:
    """Something that has happened to one server, and the state of its `Quorum` afterwards."""

    name: str
    server: int
    details: dict[str, Any]
    # In milliseconds, like `quarantine_end`. All servers have the same clock.
    time: int

    role: str
    heard_complete: bool
    is_unproven: bool
    unproven_replicas: list[int]
    is_sparing: bool
    # It may be past, and is 0 if the server knows of no quarantine.
    quarantine_end: int

    def __str__(self) -> str:
        details = "".join(f", {name}={value}" for name, value in self.details.items())
        return f"{self.name} at server {self.server}{details}"


@dataclass
class History:
    """All that has happened to one group, from the start of its servers on."""

    seed: int
    size: int
    quarantine_time: int
    # The rule that was removed from the code as a seeded bug. Empty for the real code.
    missing_rule: str
    events: list[Event] = field(default_factory=list)


def read_histories(lines: Iterable[str]) -> Iterator[History]:
    """Yields each history when it is complete. Skips the test runner's own lines, which are not JSON objects."""
    history = None

    for line in lines:
        if not line.startswith("{"):
            continue

        fields = json.loads(line)

        if "seed" not in fields:
            assert history is not None, "an event comes before the first history"
            history.events.append(Event(**fields))
            continue

        if history is not None:
            yield history
        history = History(**fields)

    if history is not None:
        yield history
