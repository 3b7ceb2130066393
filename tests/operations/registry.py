"""The list of all procedures."""

from collections.abc import Awaitable, Callable

from nodes import Site

Procedure = Callable[[Site], Awaitable[None]]
PROCEDURES: list[Procedure] = []
ON_EVERY_SERVER: list[Procedure] = []


def procedure(test: Procedure) -> Procedure:
    PROCEDURES.append(test)
    return test


def on_every_server(test: Procedure) -> Procedure:
    """For a procedure in which servers behave differently. The others run on the first server."""
    ON_EVERY_SERVER.append(test)
    return test
