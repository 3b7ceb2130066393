"""Asks Z3 in such a way that the answer does not depend on the machine's speed or load."""

from enum import Enum

import z3
from logic import Formula

ATTEMPTS = 24


class Answer(Enum):
    """Whether some formulas can all be true."""

    POSSIBLE = "Z3 has found such a case"
    IMPOSSIBLE = "there is no such case"
    UNKNOWN = "Z3 has given up"


def solve(*formulas: Formula, effort: int) -> Answer:
    """Finds out whether the formulas can all be true. `effort` limits the first attempt, in Z3's units of work."""
    question = z3.And(*formulas)

    # A search that takes a wrong turn may never end, so several short ones do better than a long one.
    for attempt in range(ATTEMPTS):
        # In a shared context, what earlier searches have left behind would steer this one.
        context = z3.Context()
        solver = z3.SimpleSolver(ctx=context)
        solver.set(rlimit=effort * (attempt + 1), random_seed=attempt, ematching=attempt % 2 == 1)
        solver.add(question.translate(context))

        result = solver.check()
        if result == z3.sat:
            return Answer.POSSIBLE
        if result == z3.unsat:
            return Answer.IMPOSSIBLE

    return Answer.UNKNOWN
