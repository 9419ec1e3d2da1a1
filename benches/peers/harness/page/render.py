"""Turns the output of a measuring program into a table of Markdown."""

import json
import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

Render = Callable[[str], str]
Row = dict[str, Any]

# A machine that is stopped for this share of the time delays more than the slowest percent.
STOLEN_SHARE_IN_P99 = 0.02
# A win is not sure if the other system lost so much more of the CPU time.
STOLEN_SHARE_GAP = 0.05
# The marks of a comparison that is not sure, and what the README says below its table about each.
OVERLAP, STEAL = "†", "‡"
FOOTNOTES = {OVERLAP: "The ranges of the rounds overlap.", STEAL: "Pauses of the virtual machine (CPU steal) may have decided this."}
# The harness's README states these under "Method". Whatever differs from them stays below a table.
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
        least, most = number(self.least), number(self.most)
        return median if least == most else f"{median} ({least} - {most})"

    def overlaps(self, other: Spread) -> bool:
        return self.least <= other.most and other.least <= self.most

    def verdict(self, other: Spread, more_is_better: bool) -> str:
        """Compares the medians in words, because the tables have both rates and times."""
        low, high = sorted([self.median, other.median])
        if not low:
            return ""
        word = "better" if (self.median > other.median) == more_is_better else "**worse**"
        text = "equal" if factor(high / low) == "1 x" else f"{factor(high / low)} {word}"
        return f"{text} {OVERLAP}" if self.overlaps(other) else text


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


def _verdict(own: Row, other: Row, figure: str) -> str:
    """Compares one figure. CPU steal makes a win unsure, and never excuses a loss."""
    verdict = Spread.of(own[figure]).verdict(Spread.of(other[figure]), figure == "ops_per_s")
    own_share, other_share = (row["stolen_share"]["median"] for row in (own, other))
    is_in_p99 = figure == "p99_us" and other_share >= STOLEN_SHARE_IN_P99
    is_disturbed = is_in_p99 or other_share - own_share >= STOLEN_SHARE_GAP
    return f"{verdict} {STEAL}" if is_disturbed and "better" in verdict else verdict


def _is_about_latency(row: Row) -> bool:
    """Whether a case is decided by p50 and p99: at a fixed rate, and with one replicated command in flight."""
    return bool(row["rate"]) or row["case"] == "replicated-16-1"


def _verdicts(own: Row, for_p50: Row, for_p99: Row) -> str:
    """Compares p50 and p99, or else the rates."""
    if "ratios" not in for_p50 or for_p50["system"] == "floor":
        return ""
    if not _is_about_latency(own):
        return _verdict(own, for_p50, "ops_per_s")
    return f"{_verdict(own, for_p50, 'p50_us')} / {_verdict(own, for_p99, 'p99_us')}"


def _steal(row: Row) -> str:
    share: float = row["stolen_share"]["median"]
    return f"{100 * share:.0f} %" if share >= STOLEN_SHARE_IN_P99 else ""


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
        achieved = "" if row.get("held") else Spread.of(row["ops_per_s"]).text()
        cells = [achieved, *latencies, number(cpu["median"] * 1e3) if cpu else "", _steal(row)]
        system = f"{row['peer']}: `{row['setting']}`" if row["setting"] else row["peer"]
        rows.append([_load(row) if row is own else "", system, *cells, _verdicts(own, row, row)])
        conditions = re.split(r"; (?:stolen|p99 of each|[\d,]+ (?:operations|changes))", row["conditions"])[0]
        notes.setdefault(row["peer"], conditions.replace(f"{row['setting']}, ", ""))
        for mishap in re.findall(r"[\d,]+ (?:operations FAILED|changes of leader)", row["conditions"]):
            notes[row["peer"]] += f"; {mishap.lower()} in `{row['case']}`"
        if row.get("held") and (missed := row["rounds"] - row["rounds_held"]):
            notes[row["peer"]] += f"; `{row['case']}` not held in {missed} of the rounds"
    if results["failures"]:
        notes["Failed, and not in the figures"] = "; ".join(failure.partition(":")[0] for failure in results["failures"])
    last = "ringraft is (p50 / p99)" if any(map(_is_about_latency, results["rows"])) else "ringraft is"
    head = ["load", "system", "per second", "p50, ms", "p50 / floor", "p99, ms", "CPU, µs", "steal", last]
    return f"{table(head, rows, 2)}\n\n{deviations(notes)}".rstrip()


class Headline(NamedTuple):
    """A row of the README: one case of a part, beside the best figures of another system."""

    load: str
    part: str
    case: str
    system: str = "aeron"


def _median(row: Row, figure: str) -> str:
    if not row.get("held", True):
        return "not held"
    return number(row[figure]["median"] * (1 if figure == "ops_per_s" else 1e-3))


def _best(rows: list[Row], figure: str) -> Row:
    sign = -1 if figure == "ops_per_s" else 1
    return min(rows, key=lambda row: (not row.get("held", True), sign * row[figure]["median"]))


def headline(lines: Sequence[Headline], outputs: dict[str, str], further_rows: Sequence[list[str]] = ()) -> str:
    """The README's table, from the output of `run --json` for each part. A line without both results gives no row."""
    rows = []
    for load, part, case, system in lines:
        found = [row for row in json.loads(outputs[part])["rows"] if row["case"] == case] if part in outputs else []
        own = next((row for row in found if row["ours"]), None)
        others = [row for row in found if row["system"] == system]
        if own and others:
            shown = ["p50_us", "p99_us"] if _is_about_latency(own) else ["ops_per_s"]
            best = [_best(others, figure) for figure in shown]
            ours = " / ".join(_median(own, figure) for figure in shown)
            theirs = " / ".join(map(_median, best, shown))
            rows.append([load, best[0]["peer"].partition(",")[0], theirs, ours, _verdicts(own, best[0], best[-1])])
    rows += filter(None, further_rows)
    if not rows:
        return ""
    text = table(["load", "compared with", "other system", "ringraft", "ringraft is"], rows, 2)
    footnotes = " ".join(f"{mark} {meaning}" for mark, meaning in FOOTNOTES.items() if mark in text)
    return f"{text}\n\n{footnotes}".rstrip()


def servers(ours: str, theirs: str) -> Render:
    """Shows the table of the scripts `zookeeper` and `nacos`, in the form of the other tables."""

    def render(output: str) -> str:
        rows = []
        for line in output.splitlines()[2:]:
            found = re.findall(r"\| (\S+) \((\S+) - (\S+)\) ([^|]+) ", line)
            unit = found[0][3]
            values = ([float(value.replace(",", "")) for value in each[:3]] for each in found)
            own, *others = (Spread(median, least, most) for median, least, most in values)
            beside = [others[0].text(unit), own.verdict(others[0], "/" in unit)] if others else ["not measured", ""]
            cpu = re.search(r"\| ([\d, ]+ µs)[^|]*\| (\d+ %)", line)
            shares = re.search(r"\d+ and \d+ %", line)
            costs = [cpu[1].replace(", ", " and "), cpu[2]] if cpu else ["", shares[0] if shares else ""]
            rows.append([line.split("|")[1].strip().replace("under way", "in flight"), own.text(unit), *beside, *costs])
        return table(["load", ours, theirs, "ringraft is", "CPU of the servers for each", "driver's share of a core"], rows)

    return render
