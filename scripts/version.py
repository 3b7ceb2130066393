#!/usr/bin/env python3
"""The version of the release, in every file that names it.

version.py               prints it
version.py 1.2.3         writes this version into all those files
version.py --check       fails unless they all agree, and CHANGELOG.md has a dated heading for the version
version.py --check TAG   also fails unless the tag is v1.2.3 for the version 1.2.3
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
VERSION = r"(\d+\.\d+\.\d+)"


@dataclass(frozen=True)
class Place:
    """Files that name the version. The pattern's only group is the version, and every file has a match."""

    files: str
    pattern: str
    # MODULE LIST shows 1.2.3 as 10203.
    is_number: bool = False

    def paths(self) -> list[Path]:
        return sorted(ROOT.glob(self.files))

    def spell(self, version: str) -> str:
        major, minor, patch = map(int, version.split("."))
        return str(major * 10_000 + minor * 100 + patch) if self.is_number else version


WORKSPACE = Place("Cargo.toml", rf'^version = "{VERSION}"')
# A locked package without a `source` belongs to this workspace. The fuzzers are not released.
LOCKED_CRATE = rf'^name = "(?!redislock-fuzz)[^"]+"\nversion = "{VERSION}"\n(?!source)'
MAVEN_ARTIFACT = rf"<artifactId>redislock-(?:parent|client|spring)</artifactId>\s*<version>{VERSION}<"

PLACES = [
    WORKSPACE,
    Place("Cargo.toml", rf'path = "[^"]+", version = "{VERSION}"'),
    Place("Cargo.lock", LOCKED_CRATE),
    Place("fuzz/Cargo.lock", LOCKED_CRATE),
    Place("src/ffi/redislock.h", r"^#define REDISLOCK_VERSION (\d+)", is_number=True),
    Place("tests/module/hosting/loading.rs", r'field\("ver"\)\.int\(\)\), \(1, (\d+)', is_number=True),
    Place("clients/python/pyproject.toml", rf'^version = "{VERSION}"'),
    Place("clients/node/package*.json", rf'"name": "redislock-client",\s*"version": "{VERSION}"'),
    Place("clients/php/composer.json", rf'"version": "{VERSION}"'),
    Place("clients/java/**/pom.xml", MAVEN_ARTIFACT),
    Place("clients/java/README.md", MAVEN_ARTIFACT),
    Place("clients/java/README.md", rf"redislock:redislock-\w+:{VERSION}"),
    Place("packaging/kubernetes.yaml", rf"image: redislock:{VERSION}"),
    Place("docs/examples/init-container.yaml", rf"\bredislock-modules:{VERSION}"),
    Place("docs/examples/charts/*.yaml", rf"(?:\bredislock(?:-modules)?:|\btag: ){VERSION}"),
    Place("docs/containers.md", rf"\bredislock(?:-modules)?:{VERSION}"),
]


def current_version() -> str:
    (version,) = re.findall(WORKSPACE.pattern, (ROOT / WORKSPACE.files).read_text("utf-8"), re.MULTILINE)
    return str(version)


def disagreements(version: str) -> Iterator[str]:
    for place in PLACES:
        if not place.paths():
            yield f"{place.files} is missing"

        for path in place.paths():
            found = set(re.findall(place.pattern, path.read_text("utf-8"), re.MULTILINE))
            if found != {place.spell(version)}:
                named = ", ".join(sorted(found)) or "no version"
                yield f"{path.relative_to(ROOT)} has {named}, not {place.spell(version)}"


def check(tag: str | None) -> None:
    version = current_version()
    problems = list(disagreements(version))

    heading = rf"^## {re.escape(version)} - \d{{4}}-\d\d-\d\d$"
    if not re.search(heading, (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE):
        problems.append(f"CHANGELOG.md has no heading '## {version} - YYYY-MM-DD'")

    if tag is not None and tag != f"v{version}":
        problems.append(f"the tag is {tag}, not v{version}")

    if problems:
        sys.exit("\n".join(f"version: {problem}" for problem in problems))


def write(version: str) -> None:
    for place in PLACES:
        for path in place.paths():
            text = path.read_text("utf-8")

            # From the end, so that a longer version moves no match that is still to come.
            for match in reversed(list(re.finditer(place.pattern, text, re.MULTILINE))):
                text = text[: match.start(1)] + place.spell(version) + text[match.end(1) :]

            path.write_text(text, "utf-8")


def main(arguments: list[str]) -> None:
    match arguments:
        case []:
            print(current_version())
        case ["--check"]:
            check(tag=None)
        case ["--check", tag]:
            check(tag)
        # The module's number has two digits each for the minor version and the patch.
        case [version] if re.fullmatch(r"(0|[1-9]\d*)(\.[1-9]?\d){2}", version):
            write(version)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
