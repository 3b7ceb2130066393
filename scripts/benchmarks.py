#!/usr/bin/env python3
"""Writes benchmarks.md and its picture from benchmarks.json, in docs or in the folder that is named. With --check it
only says whether they are up to date.

`make bench-peers` makes the figures; the text is in benches/peers/page.md.
"""

import json
import math
import sys
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import Any

from pictures import FOLDER, STYLE, WIDTH

DOCS = FOLDER.parent
LABELS = {
    "LOCK": "`LOCK.ACQUIRE`",
    "LOCK SESSION": "`LOCK.ACQUIRE`, `SESSION`",
    "BLPOP": "`BLPOP`",
    "SET": "`SET`, script",
    "SET DELEX": "`SET`, `DELEX`",
    "publish": "`PUBLISH`",
    "PING": "`PING`",
    "redislock-jedis": "redislock on Jedis",
    "RLock": "Redisson `RLock`",
    "RFairLock": "Redisson `RFairLock`",
    "spring-polling": "Spring, polling",
    "spring-pubsub": "Spring, pub/sub",
}
LANGUAGES = {"python": "Python", "node": "Node.js", "java": "Java", "go": "Go", "rust": "Rust", "php": "PHP"}
# The tables whose figures are lines of Markdown already.
FINISHED = ("growth", "failovers", "price")
# The heading of a table's first column, if it does not list locks.
CORNERS = {"distant": "library", "redlock": "library", "memory": "what is stored"}
# The headings of the other columns, by their names in benchmarks.json.
HEADINGS = {
    "free": "a free lock",
    "free, two killed": "a free lock, two servers killed",
    "free, two hang": "a free lock, two servers hang",
    "time": "time until the waiter has the lock",
}
# The figures of each contestant, by its name. The others are compared with the first.
Column = dict[str, dict[str, float]]


def duration(micros: float) -> str:
    size, unit = (1e6, "s") if micros >= 1e6 else (1e3, "ms") if micros >= 1e3 else (1, "µs")
    return f"{micros / size:.{0 if micros >= 100 * size else 1}f} {unit}"


def cell(column: Column, name: str, field: str = "typical", compared: bool = True) -> str:
    if not (figures := column.get(name)):
        return "never" if name in column else ""
    if "bytes" in figures:
        return f"{figures['bytes']:,}"
    base = next(iter(column.values()))
    if figures is base or not base or not compared:
        return duration(figures[field])
    times = figures[field] / base[field]
    return f"×{times:,.{0 if times >= 10 else 1 if times >= 2 else 2}f}"


def lines_of(columns: dict[str, Column]) -> dict[int, Column]:
    """The columns of hand-offs, by the number of waiters."""
    return {int(head.replace(",", "")): column for head, column in columns.items() if head[0].isdigit()}


def heading(name: str) -> str:
    return f"hand-off, {name} waiting" if name[0].isdigit() else HEADINGS.get(name, name)


def table(title: str, columns: dict[str, Column]) -> str:
    rows = [
        [LABELS.get(name, name), *(cell(column, name, compared=title != "killed") for column in columns.values())]
        for name in next(iter(columns.values()))
    ]
    return markdown([CORNERS.get(title, "lock"), *map(heading, columns)], rows)


def hand_off_cost_table(columns: dict[str, Column]) -> str:
    """What a hand-off in the longest queue costs the server, and how fair it is."""
    waiters, column = max(lines_of(columns).items())
    head = [f"hand-off, {waiters:,} waiting", "server commands", "server processor time", "earlier waiters passed over"]

    rows = [
        [LABELS[name], f"{figures['commands']:,.0f}", cell(column, name, "server"), f"{figures['passed over']:.0%}"]
        for name, figures in column.items()
    ]
    return markdown(head, rows)


def by_language(results: dict[str, Any], suffix: str = "") -> Iterator[tuple[str, dict[str, Column]]]:
    """The name of each language that was measured, and the columns of its table."""
    for language, title in LANGUAGES.items():
        if result := results.get(language + suffix):
            yield title, result["figures"]


def library(language: str, name: str) -> str:
    """The head of a row. Ours are bold, since each begins the rows of its language."""
    label = f"{language}: {LABELS.get(name, name)}"
    return f"**{label}**" if name == "redislock" else label


def time_and_ratio(column: Column, name: str) -> str:
    time = cell(column, name, compared=False)
    ratio = cell(column, name)
    return time if ratio == time else f"{time} ({ratio})"


def hot_key_table(results: dict[str, Any]) -> str:
    head = ["library", "longest wait", "grants a second", "server commands for a grant", "connections"]

    rows = [
        [
            library(language, name),
            duration(hot["longest wait"]),
            f"{hot['grants a second']:,}",
            f"{hot['commands']:,.0f}",
            f"{hot['connections']:,}",
        ]
        for language, columns in by_language(results, "-link")
        for name, hot in columns["hot key"].items()
    ]
    return markdown(head, rows)


def free_lock_table(results: dict[str, Any]) -> str:
    rows = [
        [library(language, name), *(time_and_ratio(columns.get(head, {}), name) for head in ("free", "many tasks"))]
        for language, columns in by_language(results)
        for name in columns["free"]
    ]
    return markdown(["library", "time to take and release", "with 64 tasks"], rows)


def hand_off_table(results: dict[str, Any]) -> str:
    head = ["library", "time of a hand-off", "server commands for it", "earlier waiters passed over"]

    rows = []
    for language, columns in by_language(results, "-link"):
        # PHP has only the hot key.
        hand_offs = next((column for title, column in columns.items() if title != "hot key"), {})

        for name, figures in hand_offs.items():
            details = [f"{figures['commands']:,.0f}", f"{figures['passed over']:.0%}"] if figures else ["", ""]
            rows.append([library(language, name), time_and_ratio(hand_offs, name), *details])

    return markdown(head, rows)


def markdown(head: list[str], rows: list[list[str]]) -> str:
    first, *body = ("| " + " | ".join(row) + " |" for row in [head, *rows])
    return "\n".join([first, "|---|" + "---:|" * (len(head) - 1), *body])


def where(results: dict[str, Any]) -> str:
    """One item for the tables that share their day, their machine and their server."""
    text = "{date}, {processor}, {cores} cores, {memory} GB, {system}, Linux {kernel}"
    runs = defaultdict(list)
    for name, result in results.items():
        # Instructions do not depend on the machine.
        machine = ("{date}" if name == "growth" else text).format_map(result["machine"])
        runs[machine, next(iter(result["versions"].items())), result["versions"]["redislock"]].append(name)
    items = []
    for (machine, *_), names in runs.items():
        versions = dict.fromkeys(" ".join(pair) for name in names for pair in results[name]["versions"].items())
        items.append(f"- **{', '.join(names)}**: {machine}. {', '.join(versions)}.")
    return "\n".join(textwrap.fill(item, 120, subsequent_indent="  ", break_on_hyphens=False) for item in items)


class Parts(dict[str, str]):
    def __missing__(self, name: str) -> str:
        return f"The table `{name}` has not been measured."


def page(results: dict[str, Any]) -> str:
    parts = Parts(
        title=CHART["title"],
        where=where(results),
        hot_key=hot_key_table(results),
        free_lock=free_lock_table(results),
        hand_off=hand_off_table(results),
    )

    for name, result in results.items():
        if name in FINISHED:
            parts[name] = "\n".join(result["figures"])
        elif name.removesuffix("-link") not in LANGUAGES:
            parts[name] = table(name, result["figures"])

    if "commands" in results:
        parts["hand_off_cost"] = hand_off_cost_table(results["commands"]["figures"])

    return (DOCS.parent / "benches/peers/page.md").read_text().format_map(parts)


PLOT = """
.frame { stroke: #6a737d; stroke-width: 1; opacity: 0.4 }
.end { text-anchor: end }
.plot { fill: none; stroke-width: 3.5; stroke-linejoin: round }
.line0 { stroke: #0a58ca; stroke-width: 6 }
.line1 { stroke: #6a737d; stroke-dasharray: 3 5 }
.line2 { stroke: #b35900 }
.line3 { stroke: #c21f2c; stroke-dasharray: 12 5 }
@media (prefers-color-scheme: dark) {
  .line0 { stroke: #6ea8fe }
  .line1 { stroke: #c0c8d0 }
  .line2 { stroke: #f0a050 }
  .line3 { stroke: #ff8088 }
}
"""
CHART = {
    "title": "How long it takes until the next one has the lock, by how many wait",
    "head": "Until the next one has the lock",
    "foot": "how many wait",
    "LOCK": "redislock",
    "BLPOP": "BLPOP: no lock, but the limit",
    "SET": "SET NX PX, again after about 50 ms",
    "publish": "scripts with PUBLISH to all waiters",
}


def hand_off(columns: dict[str, Column], say: dict[str, str]) -> str:
    """The picture of those who send commands themselves."""
    lines: dict[str, dict[int, float]] = defaultdict(dict)
    for size, column in lines_of(columns).items():
        for name, figures in column.items():
            if figures:
                lines[say[name.split()[0]]][size] = figures["typical"]
    return plot(say, lines)


def plot(say, lines):
    """Lines over logarithmic scales: who waits from left to right, the figures upwards, and the names below."""
    left, right, top, bottom = 80, WIDTH - 12, 40, 290
    sizes = sorted({size for line in lines.values() for size in line})
    figures = [figure for line in lines.values() for figure in line.values()]
    low, high = math.floor(math.log10(min(figures))), math.ceil(math.log10(max(figures)))

    def x(size):
        return round(left + 8 + math.log(size) / math.log(max(sizes)) * (right - left - 30))

    def y(figure):
        return round(bottom - (math.log10(figure) - low) / (high - low) * (bottom - top))

    def text(at, height, words, style=""):
        return f'<text x="{at}" y="{height}" class="{style}">{escape(words)}</text>'

    parts = [text(4, 20, say["head"]), text((left + right) // 2, bottom + 48, say["foot"], "middle")]
    for power in range(low, high + 1):
        parts.append(f'<path d="M{left} {y(10**power)}H{right}" class="frame"/>')
        parts.append(text(left - 8, y(10**power) + 6, duration(10**power).replace(".0 ", " "), "end"))
    parts += [text(x(size), bottom + 24, f"{size:,}", "middle") for size in sizes]
    height = bottom + 54
    for number, (name, line) in enumerate(lines.items()):
        height += 28
        points = " ".join(f"{x(size)},{y(figure)}" for size, figure in line.items())
        parts.append(f'<polyline points="{points}" class="plot line{number}"/>')
        parts.append(f'<path d="M8 {height - 6}H52" class="plot line{number}"/>')
        parts.append(text(66, height, name))
    size = f'width="{WIDTH}" height="{height + 12}" viewBox="0 0 {WIDTH} {height + 12}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">'
    style = f"<style>{STYLE}{PLOT}</style>"
    return "\n".join([head, f"<title>{escape(say['title'])}</title>", style, *parts, "</svg>\n"])


def main():
    folder = next((Path(word) for word in sys.argv[1:] if word != "--check"), DOCS)
    results = json.loads((folder / "benchmarks.json").read_text())
    files = {folder / "benchmarks.md": page(results)}
    if "commands" in results:
        files[folder / "pictures/benchmark.svg"] = hand_off(results["commands"]["figures"], CHART)
    if "--check" not in sys.argv:
        for path, text in files.items():
            path.write_text(text)
    elif stale := [path.name for path, text in files.items() if not path.exists() or path.read_text() != text]:
        sys.exit(f"not what scripts/benchmarks.py writes: {', '.join(stale)}. Run it, and look at them")


if __name__ == "__main__":
    main()
