"""The notation of logic.py, on known values: a table is an array, and a requirement is checked at once."""

import itertools
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy

from traces.concrete_z3 import SIZES, And, If, Implies, Sort, Value, forget_fresh_values

Term = Value
Formula = Value

# The names of the model's steps.
step_names: list[str] = []

_tables: list[Table] = []
_axes = itertools.count()
# For each `when` that is open: where its conditions and those around it hold.
_conditions: list[Formula] = [True]


class MismatchError(Exception):
    """The code has done something that the model does not allow."""


def placeholders(names: str, sort: Sort) -> list[Term]:
    """Each placeholder is an array of all values of the sort. It has its own axis, so numpy tries all combinations."""
    values = numpy.arange(SIZES[sort.name])

    return [values.reshape(-1, *[1] * next(_axes)) for _ in names.split()]


class Table:
    """A variable of the state, with a value for each combination of its indexes."""

    def __init__(self, *indexes: Sort, of: Sort) -> None:
        self.values = numpy.zeros([SIZES[sort.name] for sort in indexes], of.stored_as)
        _tables.append(self)

    def __getitem__(self, key: Value) -> Term:
        return self.values[key]

    def __setitem__(self, key: Value, value: Term) -> None:
        self.values[key] = If(_conditions[-1], value, self.values[key])


class Scalar(Table):
    """A variable of the state without an index."""

    @property
    def value(self) -> Term:
        return self[()]

    @value.setter
    def value(self, value: Term) -> None:
        self[()] = value


def forget_state() -> None:
    """Begins a new history. What the model's first state leaves open is 0 or false."""
    forget_fresh_values()

    for table in _tables:
        table.values.fill(0)


@contextmanager
def when(*conditions: Formula) -> Iterator[None]:
    """An `if` on the state: the block's assignments and requirements apply only where all conditions hold."""
    _conditions.append(And(_conditions[-1], *conditions))

    try:
        yield
    finally:
        _conditions.pop()


def require(*formulas: Formula) -> None:
    """Fails unless these formulas hold. The error quotes the model's line, which names the variables."""
    for position, formula in enumerate(formulas, start=1):
        if not Implies(_conditions[-1], formula).all():
            caller = traceback.extract_stack(limit=2)[0]
            place = f"{caller.name} ({Path(caller.filename).name}:{caller.lineno})"

            raise MismatchError(f"in the model's {place}, argument {position} is false: {caller.line}")


def step(*sorts: Sort) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Notes the name of a step. It stays a plain function, which needs all of its arguments."""

    def register(action: Callable[..., None]) -> Callable[..., None]:
        step_names.append(action.__name__)
        return action

    return register
