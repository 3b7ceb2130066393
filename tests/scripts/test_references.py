"""The pages and sections that messages, scripts and alerts name lead to the answer, also those of earlier releases.

`make lint-links` can't check these references, because they are plain text. And a released program goes on printing
its reference after the section has moved. So the page must then keep a link with the section's title.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"

SHIPPED_FILES = [
    "src/**/*.rs",
    "crates/*/src/**/*.rs",
    "clients/*/src/**/*.rs",
    "clients/python/src/**/*.py",
    "monitoring/*",
    "packaging/*",
    "redis.conf.example",
    "Dockerfile",
]

RELEASED_REFERENCES = {
    "access.md": ["What operators' tools need"],
    "cluster.md": ["If a migration breaks off"],
    "commands.md": ["RECLAIM"],
    "containers.md": ["The server's image", "Kubernetes", "Init containers"],
    "existing-servers.md": ["Step 2: turn the safety settings on", "Turning on the append-only file"],
    "guarantees.md": ["Long leases"],
    "maintenance.md": [
        "Rolling restart",
        "With only one replica",
        "If the hook is interrupted",
        "Upgrading",
        "More or fewer replicas",
        "When two of three servers are lost",
        "Removing the module",
    ],
    "monitoring.md": ["INFO", "Prometheus and Grafana"],
    "recovery.md": ["When two of three servers are lost"],
    "redlock.md": ["Change the nodes"],
    "sentinel.md": ["systemd"],
    "settings.md": ["changing a setting"],
    "setups.md": ["Three servers with `replicas`"],
    "troubleshooting.md": [
        "A command gets an error",
        "A damaged append-only file",
        "A replica does not sync, or stays unready",
        "The stop hook fails",
    ],
    "versions.md": ["A crash in the middle of a transaction"],
}
"""Each page that a release has named, with the sections that its messages quote or mean. Never remove an entry."""

REMOVED_PAGES = ["operating.md", "failover.md"]
"""The pages that 0.4.0 and earlier releases name."""


def titles_on(page: str) -> set[str]:
    """The page's headings, and the texts of its links."""
    text = (DOCS / page).read_text()
    prose = re.sub(r"```.*?```", "", text, flags=re.DOTALL)

    headings = re.findall(r"^#+ (.*)", prose, re.MULTILINE)
    links = re.findall(r"\[([^]]+)\]\(", prose)

    return {*headings, *links}


def references_in(source: str) -> Iterator[tuple[str, str]]:
    """The page and the quoted title of each reference. The title is empty if only the page is named."""
    # A message in Rust continues after a backslash, and a comment after the next line's comment sign.
    one_line = re.sub(r"\s*\\?\n\s*(#|//[/!]?)?\s*", " ", source).replace('\\"', '"')

    for title, page in re.findall(r'(?:"(\w[^"]*\w)" in )?\bdocs/([\w.-]+\.md)', one_line):
        yield page, title


@pytest.mark.parametrize("page", RELEASED_REFERENCES)
def test_a_released_reference_leads_to_its_section(page: str) -> None:
    missing = set(RELEASED_REFERENCES[page]) - titles_on(page)

    assert not missing


@pytest.mark.parametrize("page", REMOVED_PAGES)
def test_the_changelog_says_what_to_read_in_place_of_a_removed_page(page: str) -> None:
    assert f"| `docs/{page}` | [" in (ROOT / "CHANGELOG.md").read_text()


def test_each_reference_in_a_shipped_file_leads_to_its_section() -> None:
    files = [file for pattern in SHIPPED_FILES for file in ROOT.glob(pattern) if file.is_file()]
    references = [(file, page, title) for file in files for page, title in references_in(file.read_text())]
    assert any(title for _, _, title in references)

    for file, page, title in references:
        assert (DOCS / page).exists(), f"{file} names {page}"
        assert not title or title in titles_on(page), f"{file} names '{title}' in {page}"


@pytest.mark.parametrize(
    "source",
    [
        """fail 'See "The hook fails" in docs/a-b.md'""",
        '# It is late. "The hook fails" in\n# docs/a-b.md says why.',
        '"It is late. See \\"The hook \\\n     fails\\" in docs/a-b.md."',
    ],
)
def test_a_title_is_found_in_messages_and_comments(source: str) -> None:
    assert list(references_in(source)) == [("a-b.md", "The hook fails")]
