"""Draws p50 and p99 against the offered rate as an SVG, from the output of `run --json`.

The background is transparent and all colours have a middle brightness. So the picture is readable on
light and dark pages, also where the page's theme differs from the browser's.
"""

import math
import textwrap
from dataclasses import dataclass
from html import escape
from typing import Any

from harness.page.render import STOLEN_SHARE_IN_P99

Row = dict[str, Any]

WIDTH = 860
PANEL_LEFTS = {"p50_us": 64, "p99_us": 494}
PANEL_WIDTH = 350
TOP, BOTTOM = 112, 372
# The height of the strip above a panel, which marks the rates that a system did not hold.
STRIP = 22
GREY = "#757c85"
COLOURS = ["#2f81f7", "#d9690a", "#2a9d58", "#a371f7"]


@dataclass(frozen=True)
class Axis:
    """A logarithmic scale from values to pixels."""

    low: float
    high: float
    start: float
    end: float

    def at(self, value: float) -> float:
        """The position of a value."""
        share = math.log(value / self.low) / math.log(self.high / self.low)
        return round(self.start + share * (self.end - self.start), 1)


def draw(results: dict[str, Any]) -> str:
    """Returns the picture. Raises `ValueError` if the results have nothing to draw."""
    rows = sorted((row for row in results["rows"] if row.get("rate")), key=lambda row: row["rate"])
    if not any(row["held"] for row in rows):
        raise ValueError("no system held any rate")
    names = list(dict.fromkeys(row["peer"] for row in sorted(rows, key=lambda row: not row["ours"])))
    if len(names) > len(COLOURS):
        raise ValueError(f"the plot has room for {len(COLOURS)} systems, not for {', '.join(names)}")
    series = [[row for row in rows if row["peer"] == name] for name in names]
    rates = sorted({row["rate"] for row in rows})
    # Both panels have the same scale, so that p99 can be compared with p50.
    ticks = _ticks([row[figure][end] for row in rows if row["held"] for figure in PANEL_LEFTS for end in ("min", "max")])
    y = Axis(ticks[0], ticks[-1], BOTTOM, TOP)

    title = "Latency against the offered rate: three durable nodes, commands of 16 B"
    parts = [f"<title>{title}</title>", _text(12, 22, title, 'font-size="16" font-weight="bold"'), *_legend(names)]
    for figure, left in PANEL_LEFTS.items():
        x = Axis(rates[0] / 1.3, rates[-1] * 1.3, left, left + PANEL_WIDTH)
        parts += _frame(figure.removesuffix("_us"), x, y, rates, ticks)
        for number, points in enumerate(series):
            parts += _curve(number, points, figure, x, y)
    notes = [line for note in _notes(results, rows) for line in textwrap.wrap(note, 135, break_on_hyphens=False)]
    parts += [_text(12, BOTTOM + 66 + 16 * i, line, 'font-size="11"') for i, line in enumerate(notes)]
    size = f'viewBox="0 0 {WIDTH} {BOTTOM + 62 + 16 * len(notes)}" width="{WIDTH}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img" font-family="sans-serif" font-size="13" fill="{GREY}">'
    return "\n".join([head, *parts, "</svg>\n"])


def placeholder(text: str) -> str:
    """Returns a picture with only this line."""
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} 32" width="{WIDTH}" font-family="sans-serif" fill="{GREY}">'
    return f"{head}{_text(12, 22, text, '')}</svg>\n"


def _ticks(values: list[float]) -> list[int]:
    """Round numbers of microseconds that enclose the values."""
    steps = (1, 2, 5) if max(values) < 300 * min(values) else (1,)
    candidates = [step * 10**power for power in range(11) for step in steps]
    low = max((tick for tick in candidates if tick <= min(values)), default=1)
    high = min(tick for tick in candidates if tick > max(values))
    return [tick for tick in candidates if low <= tick <= high]


def _legend(names: list[str]) -> list[str]:
    parts, left = [], 12
    for number, name in enumerate(names):
        parts.append(f'<path d="M{left} 46h32" {_stroke(number)}/>')
        parts.append(_marker(number, left + 16, 46))
        parts.append(_text(left + 40, 50, name, f'fill="{COLOURS[number]}" font-weight="bold"'))
        left += 64 + 8 * len(name)
    return parts


def _frame(title: str, x: Axis, y: Axis, rates: list[int], ticks: list[int]) -> list[str]:
    middle, centred = (x.start + x.end) / 2, 'text-anchor="middle"'
    grid = "".join(f"M{x.start} {y.at(tick)}H{x.end}" for tick in ticks)
    grid += "".join(f"M{x.at(rate)} {TOP}V{BOTTOM}" for rate in rates)
    return [
        _text(middle, TOP - STRIP - 8, title, f'{centred} font-size="15" font-weight="bold"'),
        f'<path d="{grid}" stroke="{GREY}" stroke-opacity="0.3"/>',
        *(_text(x.start - 6, y.at(tick) + 4, _time(tick), 'text-anchor="end"') for tick in ticks),
        *(_text(x.at(rate), BOTTOM + 18, _rate(rate), f'{centred} font-size="11"') for rate in rates),
        _text(middle, BOTTOM + 40, "offered commands per second", centred),
    ]


def _curve(number: int, rows: list[Row], figure: str, x: Axis, y: Axis) -> list[str]:
    """The medians of a system with their ranges. The line is broken at a rate that the system did not hold."""
    parts, line, command = [], "", "M"
    colour = f'stroke="{COLOURS[number]}"'
    for row in rows:
        across = x.at(row["rate"])
        if not row["held"]:
            parts.append(f'<path d="M{across - 16 + 12 * number:.1f} {TOP - 16}l8 8m0 -8l-8 8" {colour} stroke-width="2"/>')
            command = "M"
            continue
        low, median, high = (y.at(row[figure][end]) for end in ("min", "median", "max"))
        parts.append(f'<path d="M{across - 3:.1f} {low}h6m-3 0V{high}m-3 0h6" {colour} fill="none"/>')
        parts.append(_marker(number, across, median))
        line += f"{command}{across} {median}"
        command = "L"
    if not all(row["held"] for row in rows):
        parts.append(_text(x.start - 6, TOP - 12, "not held", 'text-anchor="end" font-size="11"'))
    return [f'<path d="{line}" {_stroke(number)}/>', *parts]


def _notes(results: dict[str, Any], rows: list[Row]) -> list[str]:
    machine = results["machine"]
    disks = machine.get("disks") or f"one disk, which flushes in {machine['flush_p50_us']} µs"
    method = f"Open loop, measured from the planned start of each command, for {results['seconds']} s"
    rounds = f" in each of {results['rounds']} rounds: medians and ranges" if results["rounds"] > 1 else ""
    notes = [
        f"{method}{rounds}. Both axes are logarithmic.",
        f"The nodes and the load share {machine['cores']} cores ({machine['cpu']}), with {disks}.",
    ]
    for name in dict.fromkeys(row["peer"] for row in rows if row.get("setting")):
        settings = [f"{_rate(row['rate'])} {row['setting']}" for row in rows if row["peer"] == name]
        notes.append(f"{name}: {', '.join(settings)}.")
    if any(row.get("system") == "floor" for row in rows):
        notes.append("The floor is no system: it makes only the three durable writes and four messages of each batch.")
    stolen: dict[str, float] = {}
    for row in (row for row in rows if row["held"]):
        stolen[row["peer"]] = max(stolen.get(row["peer"], 0), row["stolen_share"]["median"])
    if max(stolen.values()) >= STOLEN_SHARE_IN_P99:
        shares = "; ".join(f"{name} {100 * share:.0f} %" for name, share in stolen.items())
        notes.append(f"CPU steal distorts these curves, above all the p99. At most, the hypervisor took: {shares}.")
    return notes


def _stroke(number: int) -> str:
    dashes = ("none", "7 4", "2 3", "7 3 2 3")[number]
    return f'fill="none" stroke="{COLOURS[number]}" stroke-width="2" stroke-dasharray="{dashes}"'


def _marker(number: int, x: float, y: float) -> str:
    radius = 0 if number == 1 else 4
    return f'<rect x="{x - 4:.1f}" y="{y - 4:.1f}" width="8" height="8" rx="{radius}" fill="{COLOURS[number]}"/>'


def _text(x: float, y: float, text: str, attributes: str) -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" {attributes}>{escape(text, quote=False)}</text>'


def _time(us: int) -> str:
    return f"{us} µs" if us < 1000 else f"{us // 1000} ms" if us < 10**6 else f"{us // 10**6} s"


def _rate(rate: int) -> str:
    return str(rate) if rate < 1000 else f"{rate / 1e3:g} k" if rate < 10**6 else f"{rate / 1e6:g} M"
