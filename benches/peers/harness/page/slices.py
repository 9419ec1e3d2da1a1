"""Turns the output of `latency.py` into the tables of the pages."""

import re
from typing import NamedTuple

from harness.page.render import factor, number, table
from harness.slices.ratios import CONTROL_SHARE

DEFAULT = "ringraft"
DISKS = {"disk": "this disk", "cloud": "cloud volume, 0.5 ms", "fast": "fast disk"}
LOADS = {
    "one": "1 in flight",
    "session": "4,096 tasks, shared session",
    "typed": "4,096 tasks, typed",
    "typed-12000": "12,000 tasks, typed",
    "typed-one": "1 task, typed",
}
SETTINGS = {"": "the default", "submit-thread": "with the submit thread", "flush-thread": "without io_uring"}
PEERS = {"Aeron": "Aeron Cluster", "openraft": "openraft"}


class Figure(NamedTuple):
    value: float
    # To the peer's better setting.
    ratio: float


class Row(NamedTuple):
    disk: str
    load: str
    system: str
    setting: str
    p50_us: Figure
    p99_us: Figure
    rate: Figure
    cores: float


class Headline(NamedTuple):
    """A row of the README: one load of a part, beside the peer's better setting."""

    title: str
    part: str
    disk: str
    load: str
    setting: str = ""


def parse(output: str) -> list[Row]:
    """The rows without those of the control."""
    rows, disk, load = [], "", ""
    for line in output.splitlines():
        figures = [Figure(float(value.replace(",", "")), float(ratio)) for value, ratio in re.findall(r"([\d,]+) \(([\d.]+) x\)", line)]
        if len(figures) == 3 and "second copy" not in line:
            _, title, name, *_, cores, _, _ = (cell.strip() for cell in line.split("|"))
            disk, load = title.split(", ") if title else (disk, load)
            system, _, setting = name.partition(": ")
            rows.append(Row(disk, load, system, setting.strip("`"), figures[0], figures[1], figures[2], float(cores)))
    return rows


def _title(load: str) -> str:
    return LOADS.get(load) or f"{int(load.removesuffix('/s')):,}/s"


def latencies(output: str) -> str:
    """A row for each load and setting of ringraft, and a column for each disk."""
    cells: dict[tuple[str, str], dict[str, str]] = {}
    for it in parse(output):
        if it.system == DEFAULT:
            cells.setdefault((it.load, it.setting), {})[it.disk] = f"{it.p50_us.value:,.0f} µs: {it.p50_us.ratio:.2f} / {it.p99_us.ratio:.2f}"
    rows = [["" if setting else _title(load), SETTINGS[setting], *(of.get(disk, "") for disk in DISKS)] for (load, setting), of in cells.items()]
    return table(["load", "ringraft", *DISKS.values()], rows, 2)


def rates(output: str) -> str:
    """A row for each load and system."""
    rows = []
    for it in parse(output):
        title, name = ("", f"{it.system}: `{it.setting}`") if it.setting else (_title(it.load), it.system)
        times = [number(figure.value / 1e3) for figure in (it.p50_us, it.p99_us)]
        rows.append([title, name, number(it.rate.value), *times, f"{it.cores:.1f}", f"{it.rate.ratio:.2f} x" if it.system == DEFAULT else ""])
    return table(["load", "system", "per second", "p50, ms", "p99, ms", "cores", "rate to the peer's"], rows, 2)


def _verdict(gain: float) -> str:
    if max(gain, 1 / gain) <= 1 + CONTROL_SHARE:
        return "level"
    return f"{factor(gain)} better" if gain > 1 else f"{factor(1 / gain)} **worse**"


def headline(line: Headline, output: str) -> list[str]:
    """The cells of the README's row; none if the output lacks the load. A load of tasks is about the rate, and any other about the latency."""
    found = [it for it in parse(output) if (it.disk, it.load) == (line.disk, line.load)]
    own = next((it for it in found if (it.system, it.setting) == (DEFAULT, line.setting)), None)
    others = [it for it in found if it.system != DEFAULT]
    if not own or not others:
        return []
    start = [line.title, PEERS[others[0].system]]
    if others[0].system == "openraft":
        return [*start, number(max(it.rate.value for it in others)), number(own.rate.value), _verdict(own.rate.ratio)]
    theirs = [min(it.p50_us.value for it in others), min(it.p99_us.value for it in others)]
    times = [" / ".join(number(us / 1e3) for us in pair) for pair in (theirs, [own.p50_us.value, own.p99_us.value])]
    return [*start, *times, f"{_verdict(1 / own.p50_us.ratio)} / {_verdict(1 / own.p99_us.ratio)}"]
