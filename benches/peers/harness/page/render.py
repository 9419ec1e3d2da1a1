"""Turns the output of a measuring program into a table of Markdown."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

Render = Callable[[str], str]
Row = dict[str, Any]

# A machine that is stopped for this share of the time delays more than the slowest percent.
STOLEN_SHARE_IN_P99 = 0.02
# A win is not claimed if the other system lost so much more of the CPU time.
STOLEN_SHARE_GAP = 0.05
NOISE = "within the noise"
STEAL = "inconclusive: CPU steal"
# The page states these once, under "Conditions". Whatever differs from them stays below its table.
USUAL_CONDITIONS = {
    "ringraft": [r"three nodes and the load in one process", r"flush on \(io_uring\)", r"(otherwise )?default options", r"[\d.]+ s warm-up[a-z ]*"],
    "Aeron Cluster": [
        r"1\.49\.3; three members and the load in one JVM, UDP on loopback",
        r"file sync level 1, no checksums; client on shared memory",
        r"the best of 8 settings",
        r"[\d.]+ s warm-up in a warm JVM",
    ],
    "the floor": [r"NOT a system: three durable writes and four short messages for each batch, in C", r"direct writes through io_uring(?!,)"],
}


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
    if row["groups"] > 1:
        load = f"{number(row['rate'])}/s" if row["rate"] else f"{row['in_flight']:,} in flight"
        return f"{row['groups']} groups, {load}"
    if row["payload"] != 16 and not row["rate"]:
        return title.partition(": ")[2]
    if disks := row.get("model_disks"):
        return f"{number(row['rate'])}/s, disk of {number(disks['latency_us'] / 1e3)} ms"
    if row["rate"]:
        return f"{number(row['rate'])}/s"
    if row["case"].startswith(("replicated", "client")):
        return f"{row['in_flight']:,} in flight" + (", from a client over loopback" if row["case"].startswith("client") else "")
    return title.partition(": ")[2]


def _may_be_steal(own: Row, other: Row, figure: str) -> bool:
    """Whether ringraft has won a figure, and the other side had much more steal."""
    ours, theirs = Spread.of(own[figure]), Spread.of(other[figure])
    own_share, other_share = (row["stolen_share"]["median"] for row in (own, other))
    has_won = theirs.most < ours.least if figure == "ops_per_s" else ours.most < theirs.least
    return has_won and other_share - own_share >= STOLEN_SHARE_GAP


def _ratio(own: Row, other: Row) -> str:
    """Ours by theirs: of the p50 at a fixed rate, and otherwise of the rates."""
    figure = "p50_us" if other["rate"] else "ops_per_s"
    if "ratios" not in other or other["system"] == "floor":
        return ""
    return STEAL if _may_be_steal(own, other, figure) else Spread.of(own[figure]).ratio_to(Spread.of(other[figure]))


def _megabytes(row: Row) -> str:
    """The commands' bytes per second on all three disks, unless they are too short to matter."""
    return number(3 * row["payload"] * row["ops_per_s"]["median"] / 1e6) if row["payload"] > 16 else ""


def deviations(notes: dict[str, str]) -> str:
    """Lists the conditions of each system without the usual ones, and each model of a disk once."""
    lines, models = [], []
    for name, note in notes.items():
        if name.endswith(", tuned for p99") and notes.get(name.partition(",")[0]) == note:
            continue
        rest = note
        for usual in USUAL_CONDITIONS.get(re.split("[:,]", name)[0], []):
            rest = re.sub(usual, "", rest, count=1)
        clauses = [clause for text in rest.split(";") if (clause := text.strip(", "))]
        models += [clause for clause in clauses if clause.startswith("a MODEL")]
        if own := [clause for clause in clauses if clause not in models]:
            lines.append(f"- {name}: {'; '.join(own)}.")
    return "\n".join([*(f"- The disks: {model}." for model in dict.fromkeys(models)), *lines])


def systems(output: str) -> str:
    """Shows `run --json`, with the unusual conditions of each system below the table."""
    results, rows = json.loads(output), []
    ours = {row["title"]: row for row in results["rows"] if row["ours"]}
    notes = {name: "not measured, because it was not installed" for name in results["absent"]}
    for row in sorted(results["rows"], key=lambda row: row["rate"]):
        own, cpu = ours[row["title"]], row.get("cpu_s_per_1k_ops")
        distance = factor(row["p50_over_floor"]) if "p50_over_floor" in row else ""
        latencies = [_latency(row, "p50_us"), distance, _latency(row, "p99_us")]
        cells = [Spread.of(row["ops_per_s"]).text(), _megabytes(row), *latencies, number(cpu["median"] * 1e3) if cpu else ""]
        system = f"{row['peer']}: `{row['setting']}`" if row["setting"] else row["peer"]
        rows.append([_load(row) if row is own else "", system, *cells, f"{100 * row['stolen_share']['median']:.0f} %", _ratio(own, row)])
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
    head = ["load", "system", "per second", "MB/s of three nodes", "p50, ms", "p50 / floor", "p99, ms", "CPU for each, µs", "stolen", last]
    return f"{table(head, rows, 2)}\n\n{deviations(notes)}".rstrip()


def _verdict(own: Row, other: Row, figure: str) -> str:
    """Compares in words, because the README has both rates and times."""
    if "ratios" not in other:
        return ""
    ours, theirs = Spread.of(own[figure]), Spread.of(other[figure])
    is_better = (ours.median > theirs.median) == (figure == "ops_per_s")
    low, high = sorted([ours.median, theirs.median])
    verdict = NOISE if ours.overlaps(theirs) else f"{factor(high / low)} {'better' if is_better else '**worse**'}"
    if figure == "p99_us" and any(row["stolen_share"]["median"] >= STOLEN_SHARE_IN_P99 for row in (own, other)):
        return STEAL if is_better else f"{verdict}; {STEAL}"
    return STEAL if _may_be_steal(own, other, figure) else verdict


class Headline(NamedTuple):
    """A row of the README: one figure of a part, beside the best row of another system."""

    load: str
    part: str
    case: str
    figure: str
    system: str = "aeron"


def _median(row: Row, figure: str) -> str:
    if not row.get("held", True):
        return "not held"
    return number(row[figure]["median"] * (1 if figure == "ops_per_s" else 1e-3))


def headline(lines: Sequence[Headline], outputs: dict[str, str]) -> str:
    """The README's table, from the output of `run --json` for each part. A line without both results gives no row."""
    labels = {"ops_per_s": "commits/s", "p50_us": "p50, ms", "p99_us": "p99, ms"}
    rows = []
    for load, part, case, figure, system in lines:
        found = [row for row in json.loads(outputs[part])["rows"] if row["case"] == case] if part in outputs else []
        own = next((row for row in found if row["ours"]), None)
        sign = -1 if figure == "ops_per_s" else 1
        others = [row for row in found if row["system"] == system]
        if own and others:
            other = min(others, key=lambda row: (not row.get("held", True), sign * row[figure]["median"]))
            stolen = " / ".join(f"{100 * row['stolen_share']['median']:.0f}" for row in (own, other))
            name = other["peer"].partition(",")[0]
            rows.append([f"{load}: {labels[figure]}", _median(own, figure), name, _median(other, figure), stolen, _verdict(own, other, figure)])
    return table(["load", "ringraft", "compared with", "its result", "CPU steal, %", "ringraft is"], rows) if rows else ""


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
