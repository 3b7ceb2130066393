"""The notation of the invariant."""

from collections.abc import Callable, Iterator

from logic import Formula
from z3 import And, Implies

type Formulas = Iterator[Formula]
type Statement = Callable[[], Formulas]


class Part:
    """Statements that are proved together. Z3 gets only the parts that they rest on, which keeps its searches short."""

    def __init__(self, *, rests_on: list[Part]) -> None:
        self.rests_on = rests_on
        self.statements: list[Statement] = []

    def statement(self, function: Statement) -> Statement:
        """Adds a statement, which has the name of its function. All formulas that it yields hold."""
        self.statements.append(function)
        return function

    def formulas(self) -> list[Formula]:
        """What the statements say of the current state."""
        return [formula for statement in self.statements for formula in statement()]


class Given:
    """`Given(a, b).then(c, d)` says that a and b together imply both c and d."""

    def __init__(self, *premises: Formula) -> None:
        self.premises = premises

    def then(self, *conclusions: Formula) -> Formula:
        return Implies(And(*self.premises), And(*conclusions))
