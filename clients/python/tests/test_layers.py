"""The files of the package import one another in one direction only."""

import ast
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest

import redislock

# A folder imports only from those after it.
FOLDERS = ["_runtimes", "_acquiring", "_holding", "_connecting"]


def imports_of(name: str, source: str) -> set[str]:
    """What a file imports from the package: also for types only, and inside functions."""
    package = f"redislock.{name}".rpartition(".")[0]
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            names += [module, *(f"{module}.{alias.name}" for alias in node.names)]

    return {name.removeprefix("redislock.") for name in names if name.startswith("redislock.")}


def check_order(sources: dict[str, str]) -> None:
    TopologicalSorter({name: imports_of(name, source) for name, source in sources.items()}).prepare()


def test_the_imports_have_no_cycle():
    root = Path(redislock.__file__).parent
    sources = {".".join(it.relative_to(root).with_suffix("").parts): it.read_text() for it in root.rglob("*.py")}
    assert "_connecting.link" in imports_of("_holding.lease", sources["_holding.lease"])
    check_order(sources)

    for name, source in sources.items():
        if (folder := name.partition(".")[0]) in FOLDERS:
            above = tuple(FOLDERS[: FOLDERS.index(folder)])
            assert not [it for it in imports_of(name, source) if it.startswith(above)], name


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
