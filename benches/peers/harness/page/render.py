"""Turns the output of a measuring program into a table of Markdown."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any, NamedTuple

Render = Callable[[str], str]
Row = dict[str, Any]

# A machine that is stopped for this share of the time delays more than the slowest percent.
STOLEN_SHARE_IN_P99 = 0.02
NOISE = "within the noise"


class Spread(NamedTuple):
    """The median and the range of a figure's rounds."""

    median: float
    least: float
    most: float

    @classmethod
    def of(cls, figure: Row, scale: float = 1) -> Spread:
        median, least, most = (figure[name] * scale for name in ("median", "min", "max"))
        return cls(median, least, most)

    def text(self, unit: str = "") -> str:
        unit = {"us": "µs", "1/s": "/s"}.get(unit, unit)
        median = number(self.median) + (unit if unit[:1] in ("", "/") else f" {unit}")
        return median if self.least == self.most else f"{median} ({number(self.least)} - {number(self.most)})"

    def overlaps(self, other: Spread) -> bool:
        return self.least <= other.most and other.least <= self.most

    def ratio_to(self, other: Spread) -> str:
        """The quotient of the medians, unless the ranges overlap."""
        if self.overlaps(other):
            return NOISE
        return factor(self.median / other.median) if other.median else ""


def number(value: float, digits: int = 3) -> str:
    """Rounds to a few digits: a shared machine is not more precise."""
    value = float(f"{value:.{digits}g}")
    return f"{value / 1e6:,g} M" if value >= 1e6 else f"{value:,g}"


def factor(value: float) -> str:
    """A small difference gets a third digit, so that it does not read as none."""
    return f"{number(value, 3 if 0.99 < value <= 1.1 else 2)} x"


def table(head: list[str], rows: list[list[str]], labels: int = 1) -> str:
    """The first `labels` columns are aligned left. A column without any value is left out."""
    kept = [at for at in range(len(head)) if any(row[at] for row in rows)]
    rule = ["---" if at < labels else "---:" for at in range(len(head))]
    return "\n".join("| " + " | ".join(row[at] for at in kept) + " |" for row in [head, rule, *rows])


def figures(*patterns: str) -> Render:
    """Shows the figures of `measure --json` whose whole names match, in the order of the patterns."""

    def render(output: str) -> str:
        found = json.loads(output)["figures"]
        rows = []
        for pattern in patterns:
            names = [name for name in found if re.fullmatch(pattern, name)]
            if not names:
                raise ValueError(f"`measure` has printed no figure named {pattern}")
            rows += [[name, Spread.of(found[name]).text(found[name]["unit"])] for name in names]
        return table(["figure", "result"], rows)

    return render


def _latency(row: Row, figure: str) -> str:
    if not row.get("held", True):
        return "not held"
    return Spread.of(row[figure], 1e-3).text() if figure in row else ""


def _load(row: Row) -> str:
    """A short name for the case of a row."""
    title: str = row["title"]
    if disks := row.get("model_disks"):
        return f"{number(row['rate'])}/s, disk of {number(disks['latency_us'] / 1e3)} ms"
    if row["rate"]:
        return f"{number(row['rate'])}/s"
    if row["case"].startswith(("replicated", "client")):
        return f"{row['in_flight']:,} in flight" + (", from a client over loopback" if row["case"].startswith("client") else "")
    return title.partition(": ")[2]


def systems(output: str) -> str:
    """Shows `run --json`, with the conditions of each system below the table."""
    results, rows = json.loads(output), []
    ours = {row["title"]: row for row in results["rows"] if row["ours"]}
    notes = {name: "not measured, because it was not installed" for name in results["absent"]}
    for row in sorted(results["rows"], key=lambda row: row["rate"]):
        own, compared = ours[row["title"]], "p50_us" if row["rate"] else "ops_per_s"
        rate, cpu = Spread.of(row["ops_per_s"]).text(), row.get("cpu_s_per_1k_ops")
        cells = [rate, _latency(row, "p50_us"), _latency(row, "p99_us"), number(cpu["median"] * 1e3) if cpu else ""]
        ratio = Spread.of(own[compared]).ratio_to(Spread.of(row[compared])) if "ratios" in row else ""
        system = f"{row['peer']}: `{row['setting']}`" if row["setting"] else row["peer"]
        rows.append([_load(row) if row is own else "", system, *cells, f"{100 * row['stolen_share']['median']:.0f} %", ratio])
        conditions = re.split(r"; (?:stolen|p99 of each|[\d,]+ (?:operations|changes))", row["conditions"])[0]
        notes.setdefault(row["peer"], conditions.replace(f"{row['setting']}, ", ""))
        for mishap in re.findall(r"[\d,]+ (?:operations FAILED|changes of leader)", row["conditions"]):
            notes[row["peer"]] += f"; {mishap.lower()} in `{row['case']}`"
        if missed := row["rounds"] - row.get("rounds_held", row["rounds"]):
            notes[row["peer"]] += f"; `{row['case']}` not held in {missed} of the rounds"
    if results["failures"]:
        notes["Failed, and not in the figures"] = "; ".join(failure.partition(":")[0] for failure in results["failures"])
    if repeated := sum(row["repeated"] for row in results["rows"]):
        notes["Rounds that were repeated because of stolen time"] = str(repeated)
    last = "ratio of p50" if any(row["rate"] for row in results["rows"]) else "ratio of rates"
    head = ["load", "system", "per second", "p50, ms", "p99, ms", "CPU for each, µs", "stolen", last]
    repeats = {(f"{name}, tuned for p99", note) for name, note in notes.items()}
    return table(head, rows, 2) + "\n\n" + "\n".join(f"- {name}: {note}." for name, note in notes.items() if (name, note) not in repeats)


def _verdict(own: Row, other: Row, figure: str) -> str:
    """Compares in words, because the README has both rates and times."""
    if "ratios" not in other:
        return ""
    ours, theirs = Spread.of(own[figure]), Spread.of(other[figure])
    is_better = (ours.median > theirs.median) == (figure == "ops_per_s")
    low, high = sorted([ours.median, theirs.median])
    verdict = NOISE if ours.overlaps(theirs) else f"{factor(high / low)} {'better' if is_better else '**worse**'}"
    if figure == "p99_us" and any(row["stolen_share"]["median"] >= STOLEN_SHARE_IN_P99 for row in (own, other)):
        return "shows the machine" if is_better else f"{verdict}; shows the machine"
    return verdict


def _beside_best(own: Row, others: list[Row], figure: str) -> list[str]:
    """The cells of one figure: ours, and that of the best of Aeron's rows."""
    sign = -1 if figure == "ops_per_s" else 1
    other = min(others, key=lambda row: (not row.get("held", True), sign * row[figure]["median"]))
    cells = [Spread.of(row[figure]).text() if figure == "ops_per_s" else _latency(row, figure) for row in (own, other)]
    setting = f"`{other['setting']}`" + (", on timers" if "on timers" in other["peer"] else "")
    stolen = " / ".join(f"{100 * row['stolen_share']['median']:.0f}" for row in (own, other))
    return [*cells, setting, stolen, _verdict(own, other, figure)]


def headline(output: str) -> str:
    """Shows every case of `run --json` beside Aeron Cluster's best result, for the README."""
    found, rows = sorted(json.loads(output)["rows"], key=lambda row: row["rate"]), []
    labels = {"ops_per_s": "commits/s", "p50_us": "p50, ms", "p99_us": "p99, ms"}
    for own in (row for row in found if row["ours"]):
        others = [row for row in found if row["title"] == own["title"] and row is not own]
        if not others:
            raise ValueError(f"Aeron Cluster has no result in {own['case']}")
        shown = ["p50_us", "p99_us"] if own["rate"] or own["in_flight"] == 1 else ["ops_per_s"]
        rows += [[f"{_load(own)}: {labels[figure]}", *_beside_best(own, others, figure)] for figure in shown]
    return table(["load", "ringraft", "Aeron Cluster", "its setting", "stolen, %", "ringraft beside it"], rows)


def servers(ours: str, theirs: str) -> Render:
    """Shows the table of the scripts `zookeeper` and `nacos`, in the form of the other tables."""

    def render(output: str) -> str:
        rows = []
        for line in output.splitlines()[2:]:
            found = re.findall(r"\| (\S+) \((\S+) - (\S+)\) ([^|]+) ", line)
            unit = found[0][3]
            values = ([float(value.replace(",", "")) for value in each[:3]] for each in found)
            own, *others = (Spread(median, least, most) for median, least, most in values)
            beside = [others[0].text(unit), own.ratio_to(others[0])] if others else ["not measured", ""]
            cpu = re.search(r"\| ([\d, ]+ µs)[^|]*\| (\d+ %)", line)
            shares = re.search(r"\d+ and \d+ %", line)
            costs = [cpu[1].replace(", ", " and "), cpu[2]] if cpu else ["", shares[0] if shares else ""]
            rows.append([line.split("|")[1].strip().replace("under way", "in flight"), own.text(unit), *beside, *costs])
        return table(["load", ours, theirs, "ratio", "CPU of the servers for each", "driver's share of a core"], rows)

    return render
