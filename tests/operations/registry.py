"""The list of all procedures."""

import os
from collections.abc import Awaitable, Callable

from nodes import Site

Procedure = Callable[[Site], Awaitable[None]]
PROCEDURES: list[Procedure] = []
ON_EVERY_SERVER: list[Procedure] = []
IS_THOROUGH = os.environ.get("THOROUGH") == "yes"


def procedure(test: Procedure) -> Procedure:
    PROCEDURES.append(test)
    return test


def thorough_procedure(test: Procedure) -> Procedure:
    """For a procedure that needs an earlier release, or repeats another one in a further deployment."""
    return procedure(test) if IS_THOROUGH else test


def on_every_server(test: Procedure) -> Procedure:
    """For a procedure in which servers behave differently. Only a thorough run uses more than the first server."""
    if IS_THOROUGH:
        ON_EVERY_SERVER.append(test)
    return test
