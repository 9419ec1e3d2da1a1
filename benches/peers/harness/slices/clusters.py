"""The kept clusters. Each is idle between its slices."""

import contextlib
import os
import re
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from harness import tools
from harness.peers import aeron, openraft
from harness.peers.ringraft import IDLE_STRATEGIES, LAYOUTS
from harness.processes import Failed, Processes
from harness.slices.disks import Disks
from harness.turns import await_start, next_report

type Figures = dict[str, float]

WARM_UP_SECONDS = 0.1
# The limit for a start, or for a slice.
SPARE_SECONDS = 90
# The flags of `load` for each word of a setting. Threads that never sleep cannot be kept.
WORDS = {name: flags for name, flags in LAYOUTS.items() if name != "driven"} | {
    "park": IDLE_STRATEGIES["park"],
    "flush-thread": ["--flush", "thread"],
    "follower": ["--follower"],
    "watches": ["--watches", "100"],
    "client": ["--through-port"],
    "submit-thread": [],
    "older": [],
}
QUOTA_PERIOD_US = 100_000


@dataclass(frozen=True)
class Load:
    inflight: int
    # Commands per second; 0 is a closed loop.
    rate: int = 0
    payload: int = 16
    groups: int = 1
    # The further flags of `load` for a load of async tasks.
    tasks: str = ""

    def flags(self, seconds: float) -> list[str]:
        given = {"--inflight": self.inflight, "--payload": self.payload, "--seconds": seconds}
        given |= {"--rate": self.rate} if self.rate else {}
        given |= {"--groups": self.groups} if self.groups > 1 else {}
        return [str(word) for pair in given.items() for word in pair]


class Cluster(Protocol):
    def measure(self) -> Figures:
        """Runs one slice."""


@dataclass(frozen=True)
class Ringraft:
    """A setting of ringraft: the program `load`, the words of the setting, and a CPU quota in cores."""

    program: str
    words: list[str]
    quota: float | None

    def start(self, load: Load, seconds: float, disks: Disks, stack: contextlib.ExitStack) -> Cluster:
        directories = disks.new_directories(stack)
        argv = [self.program, "--json", "--on-request", "--until-direct", "--warm-up", str(WARM_UP_SECONDS), *load.flags(seconds)]
        argv += ["--tasks", *load.tasks.split()] if load.tasks else []
        argv += ["--disks", ",".join(directories), *(flag for word in self.words for flag in WORDS[word])]
        if "submit-thread" in self.words:
            # The kernel then names a version without the fix for freezes.
            argv = ["setarch", "--uname-2.6", *argv]
        if self.quota:
            argv = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(_control_group(self.quota, stack) / "cgroup.procs"), *argv]
        return _RingraftCluster(argv, stack.enter_context(Processes(directories[0])))


class _RingraftCluster:
    def __init__(self, argv: list[str], processes: Processes) -> None:
        self.process = processes.start("load", argv, piped=True)
        await_start(self.process, SPARE_SECONDS)

    def measure(self) -> Figures:
        before = self._sleeps()
        report = next_report(self.process, "", SPARE_SECONDS)
        if report["failed"] or report["leader_changes"]:
            raise Failed(f"{report['failed']} commands failed, with {report['leader_changes']} changes of the leader")
        commands = report["ops_per_s"] * (report["seconds"] + WARM_UP_SECONDS)
        sleeps = {"sleeps": (self._sleeps() - before) / commands} if commands else {}
        return {key: report[key] for key in ("p50_us", "p99_us", "ops_per_s")} | {"cores": report["cpu_cores"]} | sleeps

    def _sleeps(self) -> int:
        """Those of the threads that exist now, without the workers of io_uring."""
        count = 0
        for task in Path(f"/proc/{self.process.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                status = (task / "status").read_text()
                if not status.startswith("Name:\tiou-") and (found := re.search(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)):
                    count += int(found[1])
        return count


def _control_group(cores: float, stack: contextlib.ExitStack) -> Path:
    quota_us, version_1 = round(cores * QUOTA_PERIOD_US), Path("/sys/fs/cgroup/cpu")
    group = Path(tempfile.mkdtemp(prefix="ringraft-latency-", dir=version_1 if version_1.is_dir() else version_1.parent))
    stack.callback(group.rmdir)
    if version_1.is_dir():
        (group / "cpu.cfs_quota_us").write_text(str(quota_us))
    else:
        (group / "cpu.max").write_text(f"{quota_us} {QUOTA_PERIOD_US}")
    return group


class AeronCluster:
    """A cluster in the one JVM, whose agents sleep between the slices."""

    def __init__(self, jvm: aeron.Jvm, setting: str, load: Load, seconds: float, disks: Disks, stack: contextlib.ExitStack) -> None:
        top = stack.enter_context(tempfile.TemporaryDirectory(prefix="peers-"))
        for member, directory in enumerate(disks.new_directories(stack)):
            os.symlink(directory, f"{top}/node-{member}")
        threads, idle = setting.split("-")
        self.jvm, name = jvm, os.path.basename(top)
        self.options = ["--data", top, "--threads", threads, "--idle", idle, "--warm", str(WARM_UP_SECONDS), *load.flags(seconds)]
        self._ask("--keep", name)
        stack.callback(lambda: jvm.process.poll() is None and self._ask("--close", name))
        self.options += ["--keep", name]

    def measure(self) -> Figures:
        return _figures_of_peer(self._ask())

    def _ask(self, *options: str) -> Figures:
        return next_report(self.jvm.process, "\t".join([*self.options, *options]), SPARE_SECONDS)


class OpenraftCluster:
    """Its three nodes share the first disk."""

    def __init__(self, setting: str, load: Load, seconds: float, disks: Disks, stack: contextlib.ExitStack) -> None:
        directory = disks.new_directories(stack)[0]
        argv = [tools.rust_driver(openraft.OpenRaft.package), "--on-request", "--data", directory, "--warm", str(WARM_UP_SECONDS)]
        self.process = stack.enter_context(Processes(directory)).start("openraft", argv + load.flags(seconds) + openraft.flags(setting), piped=True)
        await_start(self.process, SPARE_SECONDS)

    def measure(self) -> Figures:
        return _figures_of_peer(next_report(self.process, "", SPARE_SECONDS))


def _figures_of_peer(report: Figures) -> Figures:
    return {key: report[key] for key in ("p50_us", "p99_us", "ops_per_s")} | {"cores": report["cpu_s_per_1k_ops"] * report["ops_per_s"] / 1000}
