"""The versions of PHP and of the libraries that a test repeats with. Without a mark, it gets the newest PHP."""

import os
from pathlib import Path

import pytest
from support import LIBRARIES


def name_of(program: str) -> str:
    """The Debian suite of a PHP, or `installed` for this machine's."""
    return Path(program).parent.name or "installed"


IS_THOROUGH = os.environ.get("THOROUGH") == "yes"

# Each program comes with its own libraries and frameworks. test.sh names those that are newer than this machine's.
PROGRAMS = [program for program in os.environ.get("REDISLOCK_PHP_PROGRAMS", "").split(":") if program]
# The next PHP lacks phpredis, so only the tests that ask for it get it.
DOWNLOADED = [program for program in PROGRAMS if name_of(program) != "next"]
AFTER_TRIXIE = [program for program in DOWNLOADED if name_of(program) != "trixie"]
NEWEST = DOWNLOADED[-1] if DOWNLOADED else "php"
OLDER = ["php", *DOWNLOADED][:-1] if IS_THOROUGH else []
OLDEST_AND_NEWEST = [*OLDER[:1], NEWEST]

with_each_php = pytest.mark.parametrize("php", [*OLDER, NEWEST], ids=name_of)
with_oldest_and_newest_php = pytest.mark.parametrize("php", OLDEST_AND_NEWEST, ids=name_of)
# Debian 12's libraries lack what these tests use, so they are skipped if nothing was downloaded.
with_recent_libraries = pytest.mark.parametrize("php", DOWNLOADED[-1:], ids=name_of)
# Debian 13 has Symfony 6.4, so only a thorough run has a Symfony for these tests.
with_symfony_7 = pytest.mark.parametrize("php", AFTER_TRIXIE[-1:], ids=name_of)
# For quick tests that need only predis. Even without THOROUGH, they also get this machine's PHP.
with_each_php_and_predis = pytest.mark.parametrize("php", ["php", *PROGRAMS], ids=name_of)
# Even without THOROUGH, this includes this machine's PHP, which has the oldest Laravel.
with_each_laravel = pytest.mark.parametrize("php", ["php", *DOWNLOADED], ids=name_of)
with_each_library = pytest.mark.parametrize("library", LIBRARIES)
