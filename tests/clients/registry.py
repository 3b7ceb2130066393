"""The list of all scenarios."""

import os
from collections.abc import Awaitable, Callable
from typing import Literal, NamedTuple

THOROUGH = os.environ.get("THOROUGH") == "yes"

Play = Callable[..., Awaitable[None]]
Company = Literal["together", "alone", "outage", "deployment", "measurement", "shared"]
"""How a scenario shares its driver process: with others at once, with others in turn, or not at all.

A measurement is a deployment that other deployments would disturb. All drivers play a shared one on the same servers.
"""


class Scenario(NamedTuple):
    play: Play
    words: list[str]
    company: Company


SCENARIOS: dict[str, Scenario] = {}


def rule(number: int, *variants: str, alone: bool = False) -> Callable[[Play], None]:
    """Adds a scenario, once for each variant. While one with `alone` runs, its driver process does nothing else."""
    return _register(f"rule{number}", variants, "alone" if alone else "together")


def outage(*variants: str) -> Callable[[Play], None]:
    """Adds a scenario that makes its own client. Its short timeouts need a calm machine, so it runs after the rules."""
    return _register("outage", variants, "outage")


def deployment(*variants: str) -> Callable[[Play], None]:
    """Adds a scenario that starts its own servers, and gets its own driver process."""
    return _register("deployment", variants, "deployment")


def measurement() -> Callable[[Play], None]:
    """Adds a deployment that runs when the others are over."""
    return _register("deployment", (), "measurement")


def shared_deployment() -> Callable[[Play], None]:
    """Adds a deployment that is played once, with a list of all drivers' stages."""
    return _register("deployment", (), "shared")


def _register(prefix: str, variants: tuple[str, ...], company: Company) -> Callable[[Play], None]:
    def add(play: Play) -> None:
        for variant in variants or [""]:
            SCENARIOS[f"{prefix} {play.__name__} {variant}".strip()] = Scenario(play, variant.split(), company)

    return add
