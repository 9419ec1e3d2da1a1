"""Summarizes the figures of all rounds in one table: medians, spread, and ratios.

A ratio compares medians of the same run. Over 1, ringraft does better than the peer.
"""

import statistics

FIGURES = ["ops_per_s", "p50_us", "p99_us", "p999_us", "cpu_s_per_1k_ops", "cores", "stolen_share"]
# The share of the offered rate that counts as holding it. The rest allows for the wait for the last answers.
HELD_SHARE = 0.98


def holds(rate, figures):
    """Whether a system kept up with the offered rate in a round, and no operation failed. Unsent ones lower the rate."""
    return figures["ops_per_s"] >= HELD_SHARE * rate and not figures.get("failed")


def brief(case, figures):
    """The main figures of one measurement, for a line of progress."""
    text = f"{figures['ops_per_s']:,.0f} {case.unit}"
    if "p50_us" in figures and "p99_us" in figures:
        text += f", {figures['p50_us']:,.0f} / {figures['p99_us']:,.0f} µs"
    if "stolen_share" in figures:
        text += f", {figures['stolen_share']:.0%} stolen"
    return text + (", NOT HELD" if case.rate and not holds(case.rate, figures) else "")


def summary(rounds):
    """Median, minimum and maximum of each figure in the rounds."""
    lines = {}
    for figure in FIGURES:
        values = [each[figure] for each in rounds if each.get(figure) is not None]
        if values:
            lines[figure] = {"median": statistics.median(values), "min": min(values), "max": max(values), "values": values}
    return lines


def rows(cases, peers, measured):
    """One row for each case and peer with figures, in the order of the catalog, with ratios."""
    found = []
    for case in cases:
        taking_part = [peer for peer in peers if measured.get((case.key, peer.name))]
        ours, first = None, len(found)
        for peer in taking_part:
            rounds = measured[case.key, peer.name]
            row = {
                "case": case.key,
                "title": f"{case.title}, {peer.tmpfs.label}" if peer.tmpfs else case.title,
                "unit": case.unit,
                "peer": peer.name,
                "system": peer.key,
                "ours": peer.ours,
                "is_limit": peer.is_limit,
                "payload": case.payload,
                "in_flight": case.inflight,
                "batch": case.batch,
                "groups": case.groups,
                "rate": case.rate,
                "conditions": conditions(case, peer, rounds),
                "setting": rounds[-1].get("setting"),
                "rounds": len(rounds),
                "repeated": sum(each["repeated"] for each in rounds),
                **summary(rounds),
            }
            if peer.disks:
                row["title"] += f", ext4 with {peer.disks.speed} (a model)"
                row["model_disks"] = peer.disks.speed._asdict()
            if case.rate:
                row["p99_us_of_rounds"] = [each.get("p99_us") for each in rounds]
                row["rounds_held"] = sum(holds(case.rate, each) for each in rounds)
                row["held"] = 2 * row["rounds_held"] > len(rounds)
            # Ours comes first in the catalog. The latencies of an overloaded system only measure the length of the run.
            if peer.ours:
                ours = row
            elif ours and ours.get("held", True) and row.get("held", True):
                row["ratios"] = ratios(ours, row)
            found.append(row)
        add_distances(found[first:])
    return found


def add_distances(case_rows):
    """Adds the p50 of each system as a multiple of the floor's, if the case has one."""
    held = [row for row in case_rows if row.get("held", True)]
    floors = [row for row in held if row["system"] == "floor"]
    if floor := min(floors, key=lambda row: row["p50_us"]["median"], default=None):
        for row in held:
            if row is not floor:
                row["p50_over_floor"] = row["p50_us"]["median"] / floor["p50_us"]["median"]


def conditions(case, peer, rounds):
    """The conditions of the peer's figures, completed with the facts that its driver reported."""
    facts = {name: value for name, value in rounds[-1].items() if isinstance(value, str)}
    failed = sum(each.get("failed", 0) for each in rounds)
    text = peer.conditions.format_map({"version": "version unknown", "flush_backend": "backend unknown", **facts})
    if peer.tmpfs:
        text += f"; {peer.tmpfs.description}"
    if peer.disks:
        text += f"; {peer.describe_model()}"
    if rounds[-1].get("stays"):
        text += "; one cluster for all rounds"
    if failed:
        # Failures count neither in the rate nor in the latencies. Unreported, they would make a peer look too fast.
        reason = next((each["failure"] for each in rounds if each.get("failure")), "reason not reported")
        text += f"; {failed:,} operations FAILED{'' if case.rate else ' and were retried'}: {reason}"
    if unsent := sum(each.get("unsent", 0) for each in rounds):
        text += f"; {unsent:,} operations were NEVER SENT"
    if changes := sum(each.get("leader_changes", 0) for each in rounds):
        text += f"; {changes:,} changes of leader"
    if case.rate:
        text += "; p99 of each round: " + ", ".join(f"{each['p99_us'] / 1000:.1f}" if "p99_us" in each else "none" for each in rounds) + " ms"
    text += "; stolen: " + ", ".join(f"{each['stolen_share']:.0%}" for each in rounds)
    if repeated := sum(each["repeated"] for each in rounds):
        text += f", after {repeated} of the rounds were repeated"
    if direct := [each["direct_share"] for each in rounds if "direct_share" in each]:
        text += f"; {statistics.median(direct):.0%} of the flushes were direct"
    if compile_ms := [each["compile_ms"] for each in rounds if "compile_ms" in each]:
        text += f"; its compilers ran for {statistics.median(compile_ms):,.0f} ms of a round"
    if errors := [each for each in rounds if each.get("errors")]:
        text += f"; it logged {sum(each['errors'] for each in errors):,} errors or warnings: {errors[-1]['error']}"
    return text


def ratios(ours, peer):
    """Ratios of ringraft to the peer: operations per second and per CPU-second, and speed at p50 and p99."""
    found = {}
    for name, figure, more_is_better in [
        ("per_second", "ops_per_s", True),
        ("per_cpu_second", "cpu_s_per_1k_ops", False),
        ("p50", "p50_us", False),
        ("p99", "p99_us", False),
    ]:
        if figure in ours and figure in peer:
            a, b = ours[figure]["median"], peer[figure]["median"]
            if not more_is_better:
                a, b = b, a
            if b > 0:
                found[name] = a / b
    return found


def table(found):
    """Formats the rows as Markdown, one table per case."""
    lines = []
    title = None
    for row in found:
        if row["title"] != title:
            title = row["title"]
            lines += ["", f"**{row['title']}**", ""]
            lines.append(
                f"| | {row['unit']}: median (min - max) | p50 / p99 / p99.9 | p50 / floor | CPU s per 1000 | cores "
                "| ours / it: per second | per CPU-second | p50 | p99 | conditions |"
            )
            lines.append("|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|---|")
        times = row.get("ratios", {})
        cells = [
            row["peer"],
            _spread(row["ops_per_s"]),
            _latencies(row),
            _ratio(row.get("p50_over_floor"), False),
            _plain(row.get("cpu_s_per_1k_ops")),
            f"{row['cores']['median']:.2f}" if "cores" in row else "-",
            *(_ratio(times.get(name), row["ours"]) for name in ("per_second", "per_cpu_second", "p50", "p99")),
            row["conditions"],
        ]
        lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines).strip()


def _latencies(row):
    text = " / ".join(_time(row.get(figure)) for figure in ("p50_us", "p99_us", "p999_us"))
    if not row["rate"] or row["rounds_held"] == row["rounds"]:
        return text
    missed = f"rate NOT HELD in {row['rounds'] - row['rounds_held']} of {row['rounds']} rounds"
    return f"{text} ({missed})" if row["held"] else missed


def _count(value):
    return f"{value / 1e6:.1f} M" if value >= 1e7 else f"{value:,.0f}"


def _spread(figure):
    return f"{_count(figure['median'])} ({_count(figure['min'])} - {_count(figure['max'])})"


def _time(figure):
    if figure is None:
        return "-"
    us = figure["median"]
    return f"{us:.0f} µs" if us < 1000 else f"{us / 1000:.2f} ms" if us < 10_000 else f"{us / 1000:.0f} ms"


def _plain(figure):
    return "-" if figure is None else f"{figure['median']:.2g}" if figure["median"] < 0.001 else f"{figure['median']:.4f}"


def _ratio(value, ours):
    if value is None:
        return "1" if ours else "-"
    return f"{value:.1f} x" if value >= 10 else f"{value:.2f} x"
