#!/usr/bin/env python3
"""Checks that imports go down only.

In src and in the core, a layer may import only the layers that ARCHITECTURE.md lists below it. There and in the
other crates of CRATES, no files may import each other, directly or through others. In the CLI, only main.rs may import
a subcommand. In the crates of NESTED, a file may import its parent modules. Tests are left out.
"""

import re
import sys
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LAYERED = ["src", "crates/core/src"]
CLI = "clients/cli/src"
# Their files add methods to a parent's type, or use a macro that is exported at the root.
NESTED = ["clients/rust/src", "crates/testkit/src"]
CRATES = [*LAYERED, *NESTED, "crates/engine/src", "crates/redlock/src", "benches/peers/rust", CLI]
SUBCOMMANDS = ["detached", "doctor", "exec", "inspect", "top"]

# A module's path within its crate, such as ("ffi", "context").
Module = tuple[str, ...]


def listed_layers(crate: str) -> list[str]:
    """The entries of a crate in ARCHITECTURE.md, from the top down."""
    listing = (ROOT / "ARCHITECTURE.md").read_text().split(f"\n{crate}/\n")[1].split("\n\n")[0]
    return re.findall(r"^  (\w+)", listing, re.MULTILINE)


def modules_of(crate: Path) -> dict[Module, Path]:
    """The files of a crate, without its tests."""
    modules: dict[Module, Path] = {}

    for file in sorted(crate.rglob("*.rs")):
        parts = file.relative_to(crate).with_suffix("").parts
        if "tests" not in parts:
            modules[parts[:-1] if parts[-1] in ("mod", "lib") else parts] = file

    return modules


def expand(tree: str) -> Iterator[str]:
    """The paths in a tree such as `a::{b, c::{d, e}}`."""
    innermost = re.search(r"([\w:]*)\{([^{}]*)\}", tree)
    if innermost is None:
        yield from (path.split()[0] for path in tree.split(",") if path.strip())
        return

    prefix, items = innermost.groups()
    flat = ",".join(prefix + item.strip() for item in items.split(",") if item.strip())
    yield from expand(tree[: innermost.start()] + flat + tree[innermost.end() :])


def paths_in(file: Path) -> Iterator[str]:
    """The paths that a file imports, or spells out from `crate` or `super`."""
    code = re.split(r"^#\[cfg\(test\)\]\n(?:pub\(\w+\) )?mod \w+ \{", file.read_text(), flags=re.MULTILINE)[0]
    code = re.sub(r"//.*", "", code)
    use = r"\buse\s+([\w:{][^;]*);"

    for tree in re.findall(use, code):
        yield from expand(tree)

    yield from re.findall(r"(?<![$\w:])(?:crate|super)(?:::\w+)+", re.sub(use, "", code))


def imports_of(module: Module, modules: dict[Module, Path]) -> set[Module]:
    """The other files of the crate that a file uses."""
    imports: set[Module] = set()

    for path in paths_in(modules[module]):
        target = module

        for part in path.split("::"):
            if part == "crate":
                target = ()
            elif part == "super":
                target = target[:-1]
            elif (*target, part) in modules:
                target = (*target, part)
            elif part != "self":
                break

        imports.add(target)

    return imports - {module}


def upward_imports(crate: str, graph: dict[Module, set[Module]], files: dict[Module, Path]) -> Iterator[str]:
    """A message for each import that goes up, and for each layer that is not listed."""
    layers = listed_layers(crate)

    for module, imports in graph.items():
        layer = module[0] if module else "lib"
        if layer not in layers:
            yield f"{files[module].relative_to(ROOT)} is not listed in ARCHITECTURE.md"
            continue

        above = layers[: layers.index(layer)]
        for target in sorted(imports):
            if (target[0] if target else "lib") in above:
                yield f"{files[module].relative_to(ROOT)} imports {files[target].relative_to(ROOT)}, which is above it"


def imports_of_subcommands(graph: dict[Module, set[Module]], files: dict[Module, Path]) -> Iterator[str]:
    """A message for each import of a subcommand by another one, or by the code that they share."""
    for module, imports in graph.items():
        for target in sorted(imports):
            subcommand = target[0] if target else None

            if subcommand in SUBCOMMANDS and module[0] not in (subcommand, "main"):
                importer = files[module].relative_to(ROOT)
                yield f"{importer} imports {files[target].relative_to(ROOT)}, which belongs to `{subcommand}` alone"


def problems() -> Iterator[str]:
    """A message for each violation."""
    for crate in CRATES:
        files = modules_of(ROOT / crate)
        graph = {module: imports_of(module, files) for module in files}

        if crate in LAYERED:
            yield from upward_imports(crate, graph, files)
        if crate == CLI:
            yield from imports_of_subcommands(graph, files)
        if crate in NESTED:
            graph = {module: {it for it in imports if it != module[: len(it)]} for module, imports in graph.items()}

        try:
            TopologicalSorter(graph).prepare()
        except CycleError as error:
            cycle = [str(files[module].relative_to(ROOT)) for module in reversed(error.args[1])]
            yield "import cycle: " + " -> ".join(cycle)


if __name__ == "__main__":
    sys.exit("\n".join(problems()) or None)
