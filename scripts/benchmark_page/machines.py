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

    # The run with the most tables stands for the rest, so the others name only their tables and what else differs.
    main, *others = sorted(tables_by_run, key=lambda run: len(tables_by_run[run]), reverse=True)
    main_software = dict.fromkeys(software_by_run[main])
    rows = [["all but those below" if others else "all", main, ", ".join(main_software)]]

    for run in others:
        further_software = dict.fromkeys(each for each in software_by_run[run] if each not in main_software)
        rows.append([", ".join(tables_by_run[run]), run, ", ".join(further_software) or "the same"])

    return table(["tables", "run", "software"], rows, text_columns=3)
