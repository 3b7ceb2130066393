"""The pages and sections that messages, scripts and alerts name lead to the answer.

`make lint-links` can't check these references, because they are plain text.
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
