"""Judges the output of a part, and keeps the results of all runs for one commit: a file and a log for each run."""

import json
import re
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from parts import Part

PASSED, FAILED = "passed", "FAILED"
# A line that begins with the word, or with the name of a check and the word. The line of a planted
# bug has further columns before it.
SKIPPED = re.compile(r"^(?:\S+(?: \S+){0,3} +)?skipped: .*", re.MULTILINE)
# A fuzz target that tries fewer inputs in a second has hardly left its corpus.
MIN_INPUTS_PER_SECOND = 10


@dataclass
class Run:
    part: str
    begun: float
    seed: int | None = None
    result: str = "unfinished"
    seconds: float = 0
    figures: str = ""


def judge(part: Part, code: int | None, output: str) -> tuple[str, str]:
    """The result and the figures. `code` is the exit code, or None at the time limit."""
    found = list(re.finditer(part.evidence, output, re.MULTILINE))
    figures = [" ".join(line.groups()) for line in found if line.groups()] or ([f"{len(found)} checks"] if found else [])
    skipped = [" ".join(line.split()) for line in SKIPPED.findall(output)]
    if intended := [line for line in skipped if part.intended_skips and re.search(part.intended_skips, line)]:
        skipped = [line for line in skipped if line not in intended]
        figures.append(f"{len(intended)} skipped as intended")
    slow = re.search(r"^Done (\d+) runs in (\d+) second", output, re.MULTILINE)
    if code != 0:
        result, more = FAILED, ["time limit reached" if code is None else f"exit code {code}"]
    elif not found:
        result, more = ("skipped", skipped[:1]) if skipped else (FAILED, ["its output does not show that it has checked anything"])
    elif skipped:
        result, more = "incomplete", [f"{len(skipped)} left out, first {skipped[0][:100]}"]
    elif slow and int(slow[1]) < MIN_INPUTS_PER_SECOND * int(slow[2]):
        result, more = "incomplete", ["too few inputs"]
    else:
        result, more = PASSED, []
    return result, "; ".join(figures + more)


class Results:
    def __init__(self, folder: Path, revision: str) -> None:
        self.folder, self.revision = folder / revision, revision

    def save(self, run: Run) -> Path:
        """Returns the path for its log."""
        self.folder.mkdir(parents=True, exist_ok=True)
        file = self.folder / f"{run.part}.{run.begun:.3f}.json"
        file.with_suffix(".new").write_text(json.dumps(asdict(run)))
        file.with_suffix(".new").replace(file)
        return file.with_suffix(".log")

    def of(self, part: str) -> Run:
        """The run that decides: the last finished one, unless a seed has failed and has not passed since."""
        runs = sorted((Run(**json.loads(file.read_text())) for file in self.folder.glob(f"{part}.*.json")), key=lambda run: run.begun)
        finished = [run for run in runs if run.result != "unfinished"]
        if not finished:
            return runs[-1] if runs else Run(part, 0, result="not run")
        failures = [run for run in finished if run.result == FAILED]
        passes = [run for run in finished if run.result == PASSED]
        standing = [run for run in failures if not any(it.seed == run.seed and it.begun > run.begun for it in passes)]
        run = (standing or finished)[-1]
        history = f" ({len(finished)} runs, {len(failures)} failed)" if len(finished) > 1 else ""
        return replace(run, figures=run.figures + history)

    def table(self, parts: list[str]) -> str:
        runs = [self.of(part) for part in parts]
        rows = [["part", "result", "time", "seed", "figures"]]
        for run in runs:
            took = f"{run.seconds // 60:.0f}:{int(run.seconds % 60):02}" if run.seconds else ""
            rows.append([run.part, run.result, took, str(run.seed or ""), run.figures])
        widths = [max(len(row[at]) for row in rows) for at in range(4)] + [0]
        lines = ["| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |" for row in rows]
        lines.insert(1, "|" + "|".join("-" * (max(width, 7 * (not width)) + 2) for width in widths) + "|")
        passed = sum(run.result == PASSED for run in runs)
        return "\n".join([*lines, "", f"{self.revision}: {passed} of {len(runs)} parts have passed"])
