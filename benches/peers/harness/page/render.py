"""Turns the output of a measuring program into a table of Markdown."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any, NamedTuple

Render = Callable[[str], str]
Row = dict[str, Any]


class Spread(NamedTuple):
    """The median and the range of a figure's rounds."""

    median: float
    least: float
    most: float
    rounds: tuple[float, ...] = ()

    @classmethod
    def of(cls, figure: Row, scale: float = 1) -> Spread:
        median, least, most = (figure[name] * scale for name in ("median", "min", "max"))
        return cls(median, least, most, tuple(value * scale for value in figure["values"]))

    def inner_range(self) -> tuple[float, float]:
        """Leaves out a tenth of the rounds at each end, or more rounds would hide more differences.

        That of ten rounds has the true median with a chance of 98 %, and that of five with 94 %.
        """
        values = sorted(self.rounds) or [self.least, self.most]
        outliers = len(values) // 10
        return values[outliers], values[-1 - outliers]

    def text(self, unit: str = "") -> str:
        unit = {"us": "µs", "1/s": "/s"}.get(unit, unit)
        median = number(self.median) + (unit if unit[:1] in ("", "/") else f" {unit}")
        return median if self.least == self.most else f"{median} ({number(self.least)} - {number(self.most)})"

    def ratio_to(self, other: Spread) -> str:
        """The quotient of the medians, unless the inner ranges overlap."""
        low, high = self.inner_range()
        other_low, other_high = other.inner_range()
        if low <= other_high and other_low <= high:
            return "within the noise"
        return f"{number(self.median / other.median, 2)} x" if other.median else ""


def number(value: float, digits: int = 3) -> str:
    """Rounds to a few digits: a shared machine is not more precise."""
    value = float(f"{value:.{digits}g}")
    return f"{value / 1e6:,g} M" if value >= 1e6 else f"{value:,g}"


def table(head: list[str], rows: list[list[str]], labels: int = 1) -> str:
    """The first `labels` columns are aligned left. A column without any value is left out."""
    kept = [at for at in range(len(head)) if any(row[at] for row in rows)]
    rule = ["---" if at < labels else "---:" for at in range(len(head))]
    return "\n".join("| " + " | ".join(row[at] for at in kept) + " |" for row in [head, rule, *rows])


def figures(*patterns: str) -> Render:
    """Shows the figures of `measure --json` whose whole names match, in the order of the patterns."""

    def render(output: str) -> str:
        results = json.loads(output)
        found, rate = results["figures"], results["conditions"].get("writes_per_s")
        rows = [["offered writes", f"{number(rate)}/s"]] if rate else []
        for pattern in patterns:
            names = [name for name in found if re.fullmatch(pattern, name)]
            if not names:
                raise ValueError(f"`measure` has printed no figure named {pattern}")
            rows += [[name, Spread.of(found[name]).text(found[name]["unit"])] for name in names]
        return table(["figure", "result"], rows)

    return render


def reads(output: str) -> str:
    """Shows `measure reads --json`, with a row for each kind of read, and their cost to writes."""
    found = json.loads(output)["figures"]
    # A follower answers these kinds as the leader does, so their rows would differ only by noise.
    local = ("follower, stale", "follower, at most")
    names = [name for name in found if f"{name}: p50" in found and not name.startswith(local)]
    rows = [[name, *(Spread.of(found[name + end]).text() for end in ("", ": p50"))] for name in names]
    return table(["read", "reads/s", "p50, µs"], rows) + "\n\n" + figures("writes with .* / alone")(output)


def _latency(row: Row, figure: str) -> str:
    if not row.get("held", True):
        return "not held"
    return Spread.of(row[figure], 1e-3).text() if figure in row else ""


def systems(output: str, has_p99: bool = False) -> str:
    """Shows `run --json`, with the conditions of each system below the table."""
    results, rows = json.loads(output), []
    ours = {row["case"]: row for row in results["rows"] if row["ours"]}
    notes = {name: "not measured, because it was not installed" for name in results["absent"]}
    for row in sorted(results["rows"], key=lambda row: row["rate"]):
        own, compared = ours[row["case"]], "p50_us" if row["rate"] else "ops_per_s"
        load = row["title"].removeprefix("Replicated, three nodes: ")
        rate, cpu = Spread.of(row["ops_per_s"]).text(), row.get("cpu_s_per_1k_ops")
        cells = [rate, _latency(row, "p50_us"), _latency(row, "p99_us") if has_p99 else "", number(cpu["median"] * 1e3) if cpu else ""]
        ratio = Spread.of(own[compared]).ratio_to(Spread.of(row[compared])) if "ratios" in row else ""
        rows.append([load if row is own else "", row["peer"], *cells, ratio])
        notes.setdefault(row["peer"], re.split(r"; (?:stolen|p99 of each|[\d,]+ (?:operations|changes))", row["conditions"])[0])
        for mishap in re.findall(r"[\d,]+ (?:operations FAILED|changes of leader)", row["conditions"]):
            notes[row["peer"]] += f"; {mishap.lower()} in `{row['case']}`"
        if missed := row["rounds"] - row.get("rounds_held", row["rounds"]):
            notes[row["peer"]] += f"; `{row['case']}` not held in {missed} of the rounds"
    if results["failures"]:
        notes["Failed, and not in the figures"] = "; ".join(failure.partition(":")[0] for failure in results["failures"])
    stolen = [int(share) for shares in re.findall(r"stolen: ([\d%, ]+)", output) for share in re.findall(r"\d+", shares)]
    notes["CPU time that the hypervisor took from a round"] = f"{min(stolen)} to {max(stolen)} %"
    last = "ratio of p50" if any(row["rate"] for row in results["rows"]) else "ratio of rates"
    head = ["load", "system", "per second", "p50, ms", "p99, ms", "CPU for each, µs", last]
    return table(head, rows, 2) + "\n\n" + "\n".join(f"- {name}: {note}." for name, note in notes.items())


def systems_with_p99(output: str) -> str:
    """For the parts whose p99 says more than how often the machine stalled."""
    return systems(output, has_p99=True)


def headline(output: str) -> str:
    """Shows three cases of `run --json` beside Aeron Cluster, for the README."""
    found, rows = {(row["case"], row["ours"]): row for row in json.loads(output)["rows"]}, []
    for label, case, figure in [
        ("16,384 in flight: commits/s", "replicated-16-16384", "ops_per_s"),
        ("the same from a client over loopback", "client-16-16384", "ops_per_s"),
        ("1 in flight: p50, µs", "replicated-16-1", "p50_us"),
    ]:
        ours, cells = Spread.of(found[case, True][figure]), ["", ""]
        if other := found.get((case, False)):
            theirs = Spread.of(other[figure])
            cells = [theirs.text(), ours.ratio_to(theirs)]
        rows.append([label, ours.text(), *cells])
    return table(["commands of 16 B", "ringraft", "Aeron Cluster with `fdatasync`", "ratio"], rows)


def headline_rates(output: str) -> str:
    """Shows the median latency at the three lowest rates of `run --json`, for the README."""
    found = {(row["rate"], row["ours"]): row for row in json.loads(output)["rows"]}
    rows = []
    for rate in sorted({rate for rate, _ in found})[:3]:
        own = found[rate, True]
        other = found.get((rate, False), {})
        ratio = Spread.of(own["p50_us"]).ratio_to(Spread.of(other["p50_us"])) if "ratios" in other else ""
        rows.append([f"{number(rate)}/s: p50, ms", _latency(own, "p50_us"), _latency(other, "p50_us"), ratio])
    return table(["latency at a fixed rate", "ringraft", "Aeron Cluster with `fdatasync`", "ratio"], rows)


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


def store(output: str) -> str:
    """Shows the lines of `benches/store`."""
    return table(["state", "result"], [line.split(": ", 1) for line in output.splitlines()], 2)
