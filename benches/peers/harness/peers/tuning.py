"""Finds the best of a system's settings for each case, by short trials before the first round."""

import tempfile
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from harness import report
from harness.peers import base
from harness.processes import Failed, Processes

Figures = dict[str, Any]

TRIAL_WARM_UP_SECONDS = 1
TRIAL_SECONDS = 2


def cost(case: base.Case, figures: Figures) -> tuple[bool, float]:
    """Ranks a trial by the figure that its case is about. The lowest cost is the best."""
    if case.rate and report.holds(case.rate, figures):
        return False, figures["p50_us"]
    if case.inflight == 1:
        return False, figures["p50_us"]
    return True, -figures["ops_per_s"]


class Tuned:
    """The base of a peer that is measured with the best of its `candidates`."""

    name: str

    def __init__(self, candidates: list[str]) -> None:
        self.candidates = candidates
        self.chosen: dict[str, str] = {}

    def drive(self, case: base.Case, setting: str, seconds: float, processes: Processes) -> Figures:
        """Measures a new cluster with this setting."""
        raise NotImplementedError

    def choose(self, case: base.Case, trials: dict[str, Figures]) -> None:
        """Keeps the best setting. `trials` has the figures of those that have not failed."""
        self.chosen[case.key] = min(trials, key=lambda setting: cost(case, trials[setting]))

    def tune(self, cases: list[base.Case], data: str, say: Callable[[str], None]) -> list[str]:
        """Tries each candidate in each case, and keeps the best. Returns a line about each case."""
        if len(self.candidates) == 1:
            return []
        self.chosen.clear()
        lines = []
        for case in cases:
            trials, results = {}, []
            for setting in self.candidates:
                try:
                    with tempfile.TemporaryDirectory(prefix="peers-", dir=data) as directory, Processes(directory) as processes:
                        trials[setting] = self.drive(replace(case, warm_up=TRIAL_WARM_UP_SECONDS), setting, TRIAL_SECONDS, processes)
                    results.append(f"{setting} {report.brief(case, trials[setting])}")
                except (Failed, OSError) as error:
                    results.append(f"{setting} FAILED: {error}")
                say(f"tuning  {case.key}  {self.name}: {results[-1]}")
            if trials:
                self.choose(case, trials)
            lines.append(f"{case.key}, {self.name}: {'; '.join(results)}")
        return lines

    def measure(self, case: base.Case, seconds: float, processes: Processes) -> Figures:
        count = len(self.candidates)
        setting = self.chosen.get(case.key) if count > 1 else self.candidates[0]
        if setting is None:
            raise Failed("all its settings failed in the tuning pass")
        origin = f"the best of {count} settings" if count > 1 else "as requested"
        return {**self.drive(case, setting, seconds, processes), "setting": setting, "origin": origin}
