"""The tables on failovers, on the price of surviving them, and on a holder that dies."""

from collections.abc import Callable

from .formats import duration, table
from .results import Results

SAFE = "redislock, replicas 2"
LABELS = {
    "SET NX PX": "`SET NX PX`",
    "SET NX PX, WAIT 1": "`SET NX PX`, then `WAIT 1`",
    "Redisson RLock": "Redisson `RLock`",
    SAFE: "**redislock, `replicas 2`**",
    "the same, without RECLAIM": "redislock, `replicas 2`, without `RECLAIM`",
    "redislock, replicas 2, a long lease": "redislock, `replicas 2`, a long lease",
    "redislock, WAIT 1": "redislock, then `WAIT 1`",
    "redislock-session": "redislock, with a session",
}


def overlaps(results: Results) -> str:
    return by_event(results, overlaps_cell)


def pauses(results: Results) -> str:
    return by_event(results, pause_cell)


def by_event(results: Results, cell: Callable[[dict[str, float]], str]) -> str:
    """A table with a column for each kind of failover, and a row for each lock."""
    events = {event: column for event, column in results["failovers"].items() if event != "after a promotion"}
    names = dict.fromkeys(name for column in events.values() for name in column)
    rows = []

    for name in names:
        cells = [cell(column[name]) if column[name]["runs"] else "all runs failed" for column in events.values()]
        rows.append([LABELS.get(name, name), *cells])

    return table(["lock", *events], rows)


def overlaps_cell(figures: dict[str, float]) -> str:
    return f"{figures['overlaps']}/{figures['leases']}{incidents(figures, 'double promotions', 'failed runs')}"


def pause_cell(figures: dict[str, float]) -> str:
    cell = duration(figures["pause"])
    if figures["long leases lost"]:
        cell += f", {figures['long leases lost']}/{figures['long leases']} lost"

    return cell + incidents(figures, "split votes")


def incidents(figures: dict[str, float], *fields: str) -> str:
    """Counts the runs that did not go as planned, since they distort the cell's figure."""
    return "".join(f" ({field}: {figures[field]})" for field in fields if figures[field])


def price(results: Results) -> str:
    head = ["lock", "latency, one client", "grants a second, 50 clients", "primary's time for a grant, 50 clients"]
    rows = [
        [LABELS.get(name, name), duration(each["latency"]), f"{each['grants a second']:,}", duration(each["server"])]
        for name, each in results["price"]["grants"].items()
    ]

    return table(head, rows)


def shared_connection(results: Results) -> str:
    rows = [
        [LABELS.get(name, name), f"{each['locks a second']:,}", duration(each["latency of GET"])]
        for name, each in results["price"]["one connection in Node.js, with a wait"].items()
    ]

    return table(["50 Node.js tasks on one connection", "locks a second", "latency of `GET`"], rows)


def killed(results: Results) -> str:
    rows = [[LABELS.get(name, name), duration(each["typical"])] for name, each in results["killed"]["time"].items()]

    return table(["lock", "time until the waiter has the lock"], rows)
