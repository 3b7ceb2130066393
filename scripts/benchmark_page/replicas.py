"""The table on what the setting `replicas` costs other applications."""

from .formats import table
from .results import Results, time_cell

LOCKS = {"SET WAIT": "`SET NX PX`, then `WAIT 1`", "redislock": "**redislock, `replicas 2`**"}


def other_applications(results: Results) -> str:
    rows = [
        [f"`{command}`, pipelined", *(time_cell(column, lock, "time") for lock in LOCKS)]
        for command, column in results["replicas-cost"].items()
    ]

    return table(["primary's processor time for", *(f"beside {label}" for label in LOCKS.values())], rows)
