"""The tests in PHP, which PHPUnit runs, and the README's installation."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from support import HERE, readme_block, readme_blocks
from versions import IS_THOROUGH, NEWEST, OLDER, name_of, with_each_library

from kit.paths import ROOT, VERSIONS
from kit.server import Server

# The newest PHP runs on each server, and the older ones on the first.
PHP_AND_SERVER = [
    *((NEWEST, version) for version in (VERSIONS if IS_THOROUGH else VERSIONS[:1])),
    *((php, VERSIONS[0]) for php in OLDER),
]


def output_of(*command: object, folder: object = HERE, **variables: object) -> str:
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    words = [str(word) for word in command]
    result = subprocess.run(
        words, cwd=folder, env=environment, capture_output=True, text=True, timeout=300, check=False
    )

    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.parametrize(
    ("php", "version"), PHP_AND_SERVER, ids=[f"{name_of(php)}-{version}" for php, version in PHP_AND_SERVER]
)
@with_each_library
def test_phpunit(stack: ExitStack, php: str, library: str, version: str) -> None:
    options: list[object] = []
    if text := os.environ.get("PHPUNIT_FILTER"):
        options += ["--filter", text]
    if reports := os.environ.get("PHPUNIT_REPORTS"):
        options += ["--log-junit", Path(reports) / f"{library}.xml"]

    server = stack.enter_context(Server(version, settings=["foreign-locks", "yes"]))
    command = [php, HERE / "phpunit.php", *options, HERE]
    printed = output_of(*command, folder=server.folder, PORT=server.port, LIBRARY=library)

    assert "\nOK" in printed, printed


def test_the_readme_installs_and_runs(stack: ExitStack) -> None:
    server = stack.enter_context(Server())
    dist = server.folder / "dist"
    dist.mkdir()
    output_of(HERE.parent / "archive.sh", dist)

    first, symfony = readme_block("I ship order"), readme_block("LockFactory")
    # The test uses no registry, so symfony/lock comes from Debian.
    program = f"{first} require 'Symfony/Component/Lock/autoload.php'; {symfony}"

    for number, steps in enumerate(readme_blocks("sh")):
        project = server.folder / f"project{number}"
        project.mkdir()
        (project / "composer.json").write_text('{"repositories": {"packagist.org": false}}')

        composer = {"COMPOSER_HOME": project / "home", "COMPOSER_NO_INTERACTION": 1}
        output_of("sh", "-ec", steps, folder=project, DIST=dist, CLONE=ROOT, **composer)
        assert not (project / "vendor/redislock/redislock").is_symlink()

        (project / "first.php").write_text(program.replace("6379", str(server.port)))
        printed = output_of("php", "first.php", folder=project)
        assert "I ship order 42 with the fencing token 1" in printed
