"""How the tables of the page read benchmarks.json."""

from typing import Any

from .formats import duration, factor

# The figures of each contestant, by its name. They are empty if it never got the lock.
Column = dict[str, dict[str, float]]
# The cell for a figure that the file lacks, in a table whose other figures it has.
NOT_MEASURED = "not measured"


class NotMeasuredError(Exception):
    """The page needs a table that the file does not have."""


class Results:
    """All tables, each with its figures, its machine and its versions."""

    def __init__(self, tables: dict[str, Any]) -> None:
        self.tables = tables

    def __getitem__(self, name: str) -> dict[str, Column]:
        if name not in self.tables:
            raise NotMeasuredError(name)
        return self.tables[name]["figures"]


def ratio(column: Column, name: str, other: str, field: str = "typical") -> float:
    return column[name][field] / column[other][field]


def time_cell(column: Column, name: str, field: str = "typical") -> str:
    """The time of a contestant, and its ratio to the time of the first one."""
    if not (figures := column.get(name)):
        return "never" if name in column else ""

    first = next(iter(column))
    if name == first or not column[first]:
        return duration(figures[field])
    return f"{duration(figures[field])} (×{factor(ratio(column, name, first, field))})"
