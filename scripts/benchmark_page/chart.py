"""The chart of hand-offs."""

import math
from collections import defaultdict
from html import escape

from pictures import STYLE, WIDTH

from .formats import duration
from .results import Column, Results

TITLE = "The time from a release to the next grant, by the number of waiters"
LABELS = {
    "LOCK": "redislock",
    "BLPOP": "BLPOP: not a lock, but the lower limit",
    "SET DELEX": "SET NX PX, polling about every 50 ms",
    "publish": "Lua, with PUBLISH to all waiters",
}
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


def queues(results: Results) -> dict[int, Column]:
    """The columns of hand-offs, by the number of waiters."""
    return {int(head.replace(",", "")): column for head, column in results["commands"].items() if head[0].isdigit()}


def picture(results: Results) -> str:
    lines: dict[str, dict[int, float]] = defaultdict(dict)

    for size, column in queues(results).items():
        for name, figures in column.items():
            lines[LABELS[name]][size] = figures["typical"]

    return plot(lines)


def plot(lines: dict[str, dict[int, float]]) -> str:
    """Lines over logarithmic scales: the waiters from left to right, the times upwards, and the names below."""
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

    parts = [
        text(4, 20, "Time from a release to the next grant"),
        text((left + right) // 2, bottom + 48, "waiters", "middle"),
    ]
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
    return "\n".join([head, f"<title>{escape(TITLE)}</title>", style, *parts, "</svg>\n"])
