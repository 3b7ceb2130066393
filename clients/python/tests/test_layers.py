"""The files of the package import one another in one direction only."""

import ast
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

import redislock


def imports_of(source: str) -> set[str]:
    """The files of the package that a file imports: also for types only, and inside functions."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            module = ".".join(filter(None, ["redislock" if node.level else "", node.module]))
            names += [f"{module}.{alias.name}" for alias in node.names]

    return {name.split(".")[1] for name in names if name.startswith("redislock.")}


def check_order(sources: dict[str, str]) -> None:
    TopologicalSorter({name: imports_of(source) for name, source in sources.items()}).prepare()


def test_the_imports_have_no_cycle():
    sources = {file.stem: file.read_text() for file in Path(redislock.__file__).parent.glob("*.py")}
    assert "_link" in imports_of(sources["_lease"])
    check_order(sources)


@pytest.mark.parametrize(
    "upwards",
    [
        "if TYPE_CHECKING:\n    from ._high import High",
        "def late():\n    from . import _high",
        "import redislock._high",
        "from redislock._high import High",
    ],
)
def test_each_kind_of_import_counts(upwards):
    check_order({"_high": "from ._low import Low", "_low": ""})
    with pytest.raises(CycleError):
        check_order({"_high": "from ._low import Low", "_low": upwards})
