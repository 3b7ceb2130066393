"""What the tests of the package take as arguments. test.sh starts them."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from versions import NEWEST, OLDEST_AND_NEWEST


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    """Ends the servers and processes of a test."""
    with ExitStack() as running:
        yield running


@pytest.fixture
def php() -> str:
    """The program, for a test that has no mark of versions.py."""
    return NEWEST


@pytest.fixture
def programs() -> list[str]:
    """For a test that runs several versions of PHP at once, because its servers are slow to set up."""
    return OLDEST_AND_NEWEST
