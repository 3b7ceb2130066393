"""The tables on restarts and failovers, on the price of surviving them, and on a holder that dies."""

from .formats import duration, table
from .results import NOT_MEASURED, Results

ALL_FAILED = "all runs failed"
SAFE = "redislock, replicas 2"
LABELS = {
    "SET NX PX": "`SET NX PX`",
    "SET NX PX, WAIT 1": "`SET NX PX`, then `WAIT 1`",
    "Redisson RLock": "Redisson `RLock`",
    SAFE: "**redislock, `replicas 2`**",
    "redislock, replicas 2, a long lease": "redislock, `replicas 2`, a long lease",
    "redislock, WAIT 1": "redislock, then `WAIT 1`",
    "redislock-session": "redislock, with a session",
}


def events(results: Results) -> str:
    """The manual's table, with a row for each event."""
    head = ["setup", "event", "pause with `SET NX PX`", "with redislock's defaults", "with `replicas 2`"]
    rows = []

    for event, column in results["events"].items():
        cells = [cost(column[name]) if name in column else "" for name in ["SET NX PX", "redislock", SAFE]]
        rows.append([*event.split(": ", 1), *cells])

    return table(head, rows, text_columns=len(head))


def cost(figures: dict[str, float]) -> str:
    """The range of the pauses in whole seconds, and what else has gone wrong."""
    if not figures["runs"]:
        return ALL_FAILED

    shortest, longest = (round(figures[field] / 1e6) for field in ["shortest pause", "longest pause"])
    parts = [f"{longest} s" if shortest == longest else f"{shortest} to {longest} s"]

    if figures["holders lost"]:
        parts.append(f"{100 * figures['holders lost'] / figures['holders']:.0f} % lost")
    if figures["overlaps"]:
        parts.append("**overlaps**")

    return ", ".join(parts) + incidents(figures, "split votes", "failed runs")


def overlaps(results: Results) -> str:
    """The comparison with other locks, in the events in which those were measured."""
    columns = {event: peers | results["events"].get(event, {}) for event, peers in results["failovers"].items()}
    rows = [
        [LABELS.get(name, name), *(overlaps_cell(column.get(name)) for column in columns.values())]
        for name in ["SET NX PX", "SET NX PX, WAIT 1", "Redisson RLock", "redislock", SAFE]
    ]

    return table(["lock", *(event.removeprefix("Sentinel: ") for event in columns)], rows)


def overlaps_cell(figures: dict[str, float] | None) -> str:
    if figures is None:
        return NOT_MEASURED
    if not figures["runs"]:
        return ALL_FAILED

    return f"{figures['overlaps']}/{figures['leases']}{incidents(figures, 'failed runs')}"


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
