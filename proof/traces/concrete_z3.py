"""The part of Z3 that the model uses, on numbers in place of unknowns. The names are those of Z3.

A value of a sort is a number from 0 on. A formula is a truth value. If it has placeholders, it is an array with one
axis for each of them.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import reduce
from typing import Any

import numpy

type Value = Any

# How many values each declared sort has. Of 1,500 histories, none used more than 63 entries or 28 ids.
SIZES = {"Server": 5, "Majority": 2**5, "Entry": 200, "ReplicationId": 100}

_fresh_values_drawn: Counter[str] = Counter()


@dataclass(frozen=True)
class Sort:
    """A kind of value, and how an array stores it."""

    name: str
    stored_as: type[int] = int


def BoolSort() -> Sort:
    return Sort("Bool", bool)


def IntSort() -> Sort:
    return Sort("Int")


def DeclareSort(name: str) -> Sort:
    return Sort(name)


def EnumSort(name: str, values: list[str]) -> tuple[Sort, range]:
    return Sort(name), range(len(values))


def Const(name: str, sort: Sort) -> int:
    """The model names only one value of a sort, such as EMPTY. That one is 0."""
    return 0


def FreshConst(sort: Sort) -> int:
    """A value that this history has not used yet."""
    _fresh_values_drawn[sort.name] += 1
    value = _fresh_values_drawn[sort.name]

    if value >= SIZES[sort.name]:
        raise OverflowError(f"the history needs more values of {sort.name}: raise SIZES")
    return value


def forget_fresh_values() -> None:
    """Begins a new history."""
    _fresh_values_drawn.clear()


def Function(name: str, *sorts: Sort) -> Callable[[Value, int], Value]:
    """The model's only function says whether a server is in a majority. Here, a majority is a bit mask."""
    assert name == "is_member"

    return lambda server, majority: (majority >> server) & 1 == 1


def And(*formulas: Value) -> Value:
    return reduce(numpy.logical_and, formulas)


def Or(*formulas: Value) -> Value:
    return reduce(numpy.logical_or, formulas)


def Not(formula: Value) -> Value:
    return numpy.logical_not(formula)


def Implies(premise: Value, conclusion: Value) -> Value:
    return Or(Not(premise), conclusion)


def If(condition: Value, then: Value, otherwise: Value) -> Value:
    return numpy.where(condition, then, otherwise)


def Exists(placeholder: Value, formula: Value) -> Value:
    assert formula.shape == placeholder.shape, "the formula has another placeholder"

    return formula.any()


def ForAll(placeholders: Value, formula: Value) -> Value:
    raise NotImplementedError("only the proof's axioms use it")
