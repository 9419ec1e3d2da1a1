"""openraft under the load of tasks, with the best of several settings for each case."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from dataclasses import replace

from harness import report, tools
from harness.peers import base
from harness.peers.aeron import TRIAL_SECONDS, TRIAL_WARM_UP_SECONDS, Figures, cost
from harness.processes import Failed, Processes

THREADS = ("single", "shared", "per-node")
# The further words of a setting, and the driver's flags for each.
WORDS = {"apart": ["--apart"], "eager": ["--eager"], "gather": ["--flush-wait-us", "200"]}
# The first half suits one task, and the second half many.
CANDIDATES = ["single", *(f"{threads}+eager" for threads in THREADS), *(f"{threads}+apart+gather" for threads in THREADS), "per-node+apart+eager+gather"]
# Time beyond warm-up and window, for start and stop.
SPARE_SECONDS = 90


def is_setting(name: str) -> bool:
    """Whether a name has the form THREADS[+WORD]..."""
    threads, *words = name.split("+")
    return threads in THREADS and len(WORDS.keys() & words) == len(words)


class OpenRaft(base.RustPeer):
    """openraft with raft-log: three nodes in one process."""

    key = "openraft"
    name = "openraft"
    package = "openraft-driver"
    cases = base.TASKS
    warm_up = base.WARM_UP_SECONDS
    conditions = "{version}; three nodes and the load in one process, TCP on loopback; sync on; no sessions; {setting}, {origin}; {warm_up} s warm-up"

    def __init__(self) -> None:
        self.candidates = CANDIDATES
        self.chosen: dict[str, str] = {}

    def tune(self, cases: list[base.Case], data: str, say: Callable[[str], None]) -> list[str]:
        """Tries each candidate in each case, and keeps the best. Returns a line about each case."""
        if len(self.candidates) == 1:
            return []
        lines = []
        for case in cases:
            costs, results = {}, []
            for setting in self.candidates:
                try:
                    with tempfile.TemporaryDirectory(prefix="peers-", dir=data) as directory, Processes(directory) as processes:
                        figures = self._drive(replace(case, warm_up=TRIAL_WARM_UP_SECONDS), setting, TRIAL_SECONDS, processes)
                    costs[setting] = cost(case, figures)
                    results.append(f"{setting} {report.brief(case, figures)}")
                except (Failed, OSError) as error:
                    results.append(f"{setting} FAILED: {error}")
                say(f"tuning  {case.key}  {self.name}: {results[-1]}")
            if costs:
                self.chosen[case.key] = min(costs, key=costs.__getitem__)
            lines.append(f"{case.key}, {self.name}: {'; '.join(results)}")
        return lines

    def measure(self, case: base.Case, seconds: float, processes: Processes) -> Figures:
        count = len(self.candidates)
        setting = self.chosen.get(case.key) if count > 1 else self.candidates[0]
        if setting is None:
            raise Failed("all its settings failed in the tuning pass")
        origin = f"the best of {count} settings" if count > 1 else "as requested"
        return {**self._drive(case, setting, seconds, processes), "setting": setting, "origin": origin}

    def _drive(self, case: base.Case, setting: str, seconds: float, processes: Processes) -> Figures:
        threads, *words = setting.split("+")
        argv = [tools.rust_driver(self.package), "--data", processes.directory, *base.shape(case, seconds), "--warm", case.warm_up]
        argv += ["--threads", threads, *(flag for word in words for flag in WORDS[word])]
        figures: Figures = base.last_json(processes.run(argv, case.warm_up + seconds + SPARE_SECONDS))
        return figures
