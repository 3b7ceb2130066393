"""The table of where the figures were measured, and with which versions."""

from collections import defaultdict

from .formats import table
from .results import Results

RUN = "redislock {version}, {date}: {processor}, {cores} cores, {memory} GB, {system}, Linux {kernel}"


def runs(results: Results) -> str:
    tables_by_run = defaultdict(list)
    software_by_run: dict[str, list[str]] = defaultdict(list)

    for name, result in results.tables.items():
        versions = dict(result["versions"])
        run = RUN.format(version=versions.pop("redislock"), **result["machine"])
        tables_by_run[run].append(f"`{name}`")
        software_by_run[run] += [f"{software} {version}" for software, version in versions.items()]

    rows = [
        ["all" if len(tables_by_run) == 1 else ", ".join(names), run, ", ".join(dict.fromkeys(software_by_run[run]))]
        for run, names in tables_by_run.items()
    ]

    return table(["tables", "run", "software"], rows, text_columns=3)
