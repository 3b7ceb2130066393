"""Builds a program of one source file with the client libraries of this checkout."""

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from conftest import NODE

from kit.paths import ROOT

EXAMPLES = ROOT / "docs/examples"

Command = list[str | Path]


def build(source: Path, folder: Path) -> Command:
    """Builds the program in this folder, and returns the command that runs it."""
    return _BUILDERS[source.suffix](source, folder)


def _python(source: Path, _: Path) -> Command:
    return [sys.executable, source]


def _node(source: Path, folder: Path) -> Command:
    # The package and the libraries that it works with are installed in different folders.
    inner = folder / "program"
    inner.mkdir()
    (inner / "node_modules").symlink_to(NODE / "node_modules")
    (folder / "node_modules").symlink_to(NODE.parent / "node_modules")

    return ["node", shutil.copy(source, inner)]


def _java(source: Path, folder: Path) -> Command:
    classpath = subprocess.check_output([ROOT / "clients/java/build.sh"], text=True).strip()
    compiler = ["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none"]
    subprocess.run([*compiler, "-cp", classpath, "-d", folder, source], check=True)

    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{folder}:{classpath}", source.stem]


def _go(source: Path, folder: Path) -> Command:
    # With the flags of the library's own tests, Go compiles no dependency again.
    script = '. ./versions.sh && with_newest go build -race -o "$0" "$1"'
    program = folder / source.stem
    subprocess.run(["bash", "-c", script, program, source], cwd=ROOT / "clients/go/redislock", check=True)

    return [program]


def _php(source: Path, _: Path) -> Command:
    autoload = ROOT / "clients/php/tests/autoload.php"

    return ["php", "-d", f"auto_prepend_file={autoload}", source]


_BUILDERS: dict[str, Callable[[Path, Path], Command]] = {
    ".py": _python,
    ".mjs": _node,
    ".java": _java,
    ".go": _go,
    ".php": _php,
}
