"""openraft under the load of tasks, with the best of several settings for each case."""

from harness import tools
from harness.peers import base
from harness.peers.tuning import Figures, Tuned
from harness.processes import Processes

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


def flags(setting: str) -> list[str]:
    """The driver's flags for a setting."""
    threads, *words = setting.split("+")
    return ["--threads", threads, *(flag for word in words for flag in WORDS[word])]


class OpenRaft(Tuned, base.RustPeer):
    """openraft with raft-log: three nodes in one process."""

    key = "openraft"
    name = "openraft"
    package = "openraft-driver"
    cases = base.TASKS
    warm_up = base.WARM_UP_SECONDS
    conditions = "{version}; three nodes and the load in one process, TCP on loopback; sync on; no sessions; {setting}, {origin}; {warm_up} s warm-up"

    def __init__(self) -> None:
        super().__init__(CANDIDATES)

    def drive(self, case: base.Case, setting: str, seconds: float, processes: Processes) -> Figures:
        argv = [tools.rust_driver(self.package), "--data", processes.directory, *base.shape(case, seconds), "--warm", case.warm_up]
        argv += flags(setting)
        figures: Figures = base.last_json(processes.run(argv, case.warm_up + seconds + SPARE_SECONDS))
        return figures
