"""Aeron Cluster with `fdatasync`, and with the best of several settings for each case.

One JVM runs all measurements, each on a new cluster. So its code is compiled before the first round,
and a round needs only a short warm-up. Between its turns the JVM waits for input and runs no agent.
"""

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from harness import own_disks, page_cache
from harness.peers import base
from harness.peers.tuning import Figures, Tuned, cost
from harness.processes import Failed, Processes
from harness.turns import next_report

THREADS = ("shared", "packed", "inline")
IDLE_STRATEGIES = ("yield", "backoff", "park", "sleep", "spin")
# Spinning needs a core for each of up to 13 threads, so it is tried only on request. The last
# two have the fewest threads, and these sleep when idle, to spare a CPU quota.
CANDIDATES = [f"{threads}-{idle}" for threads in THREADS for idle in ("yield", "backoff")] + ["inline-park", "inline-sleep"]
# As in Aeron's own benchmarks, with a smaller heap.
JVM_FLAGS = [
    "--add-opens=java.base/jdk.internal.misc=ALL-UNNAMED",
    "--add-opens=java.base/java.util.zip=ALL-UNNAMED",
    "-XX:+UnlockExperimentalVMOptions",
    "-XX:+TrustFinalNonStaticFields",
    "-XX:+UseParallelGC",
    "-XX:+AlwaysPreTouch",
    "-Xms1g",
    "-Xmx1g",
    "-Djava.net.preferIPv4Stack=true",
    "-Dagrona.disable.bounds.checks=true",
    "-Daeron.pre.touch.mapped.memory=true",
]
JVM_WARM_UP_SECONDS = 20
# A second setting is measured if its trial has at most this share of the chosen one's p99. Short
# trials cannot show a smaller difference.
LOWER_P99_SHARE = 2 / 3
# Time beyond warm-up and window, for start and stop.
SPARE_SECONDS = 120


def is_setting(name: str) -> bool:
    """Whether a name has the form THREADS-IDLE."""
    threads, _, idle = name.partition("-")
    return threads in THREADS and idle in IDLE_STRATEGIES


def with_lower_p99(case: base.Case, trials: dict[str, Figures], chosen: str) -> str | None:
    """Returns the setting with the lowest p99, if the case is about latency, and that p99 is clearly below the chosen one's."""
    p99s = {setting: figures["p99_us"] for setting, figures in trials.items() if not cost(case, figures)[0]}
    best = min(p99s, key=p99s.__getitem__, default=None)
    return best if best and p99s[best] <= LOWER_P99_SHARE * p99s[chosen] else None


class Jvm:
    """The driver's process. It measures once for each line of input, and exits when its input ends."""

    def __init__(self, argv: list[str], env: dict[str, str]) -> None:
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(argv, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, bufsize=0, env={**os.environ, **env})

    def measure(self, case: base.Case, setting: str, seconds: float, directory: str) -> Figures:
        """Measures a new cluster. After a failure, the process is gone."""
        threads, idle = setting.split("-")
        options = ["--data", directory, "--sync", 1, "--threads", threads, "--idle", idle]
        options += [*base.shape(case, seconds), "--warm", case.warm_up, "--client", "udp" if case.remote else "ipc"]
        try:
            return next_report(self.process, "\t".join(map(str, options)), case.warm_up + seconds + SPARE_SECONDS)
        except Failed:
            self.stop()
            raise

    def stop(self) -> None:
        """Stops the process, which removes its buffers from shared memory."""
        self.process.terminate()
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


class Aeron(Tuned, base.JavaPeer):
    """Aeron Cluster: three members in one JVM."""

    key = "aeron"
    name = "Aeron Cluster"
    module = "aeron"
    cases = base.REPLICATED + base.MEDIUM + base.SIZES + base.REMOTE + base.YOUNG
    warm_up = base.WARM_UP_SECONDS
    conditions = (
        "{version}; three members and the load in one JVM, UDP on loopback; file sync level 1, no checksums; "
        "client on {client}; {setting}, {origin}; {warm_up} s warm-up in a warm JVM"
    )

    def __init__(self) -> None:
        super().__init__(CANDIDATES)
        self.jvm_warm_up = JVM_WARM_UP_SECONDS
        self.chosen_for_p99: dict[str, str] = {}
        self.jvm: Jvm | None = None

    def tune(self, cases: list[base.Case], data: str, say: Callable[[str], None]) -> list[str]:
        self.chosen_for_p99.clear()
        return super().tune(cases, data, say)

    def choose(self, case: base.Case, trials: dict[str, Figures]) -> None:
        super().choose(case, trials)
        if second := with_lower_p99(case, trials, self.chosen[case.key]):
            self.chosen_for_p99[case.key] = second

    def drive(self, case: base.Case, setting: str, seconds: float, processes: Processes) -> Figures:
        figures = self._measure_cluster(case, setting, seconds, processes.directory)
        return {**figures, "client": "UDP" if case.remote else "shared memory"}

    def close(self) -> None:
        if self.jvm:
            self.jvm.stop()
            self.jvm = None

    def _measure_cluster(self, case: base.Case, setting: str, seconds: float, directory: str) -> Figures:
        jvm = self._warm_jvm(directory)
        with contextlib.ExitStack() as stack:
            if self.disks:
                for member, on_disk in enumerate(stack.enter_context(self.disks.temporary_directories())):
                    os.symlink(on_disk, f"{directory}/node-{member}")
            elif not self.tmpfs:
                stack.enter_context(page_cache.recycled([Path(directory, f"node-{member}/archive") for member in range(3)]))
            return jvm.measure(case, setting, seconds, directory)

    def _environment(self) -> dict[str, str]:
        if self.disks:
            # For `AeronOnTimers`. The library passes flushes on ext4 to the kernel.
            return {**own_disks.TIMERS.environment, "MODEL_DISKS_CONTROL": self.disks.control_path}
        return self.tmpfs.environment if self.tmpfs else {}

    def _warm_jvm(self, data: str) -> Jvm:
        """Returns the JVM. A new one first runs each kind of load, so that all paths are compiled."""
        if self.jvm and self.jvm.process.poll() is None:
            return self.jvm
        self.jvm = Jvm(self.java("AeronLoad", flags=JVM_FLAGS), self._environment())
        loads = [base.replicated(16, 16384), base.at_rate(100_000), base.replicated(16, 1), base.REMOTE[-1]]
        for turn, case in enumerate(loads if self.jvm_warm_up else []):
            # From the first candidate to the last.
            setting = self.candidates[turn * (len(self.candidates) - 1) // (len(loads) - 1)]
            with tempfile.TemporaryDirectory(prefix="peers-", dir=data) as directory:
                self.jvm.measure(case, setting, self.jvm_warm_up / len(loads), directory)
        return self.jvm


class AeronForP99(Aeron):
    """Aeron's second setting for a latency, if the one with the lowest p50 has a clearly higher p99.

    Polling threads shorten the median, but can exhaust a CPU quota, which stops the whole machine.
    """

    def __init__(self, tuned: Aeron) -> None:
        super().__init__()
        self.tuned = tuned
        self.key, self.name = tuned.key, f"{tuned.name}, tuned for p99"
        self.chosen = tuned.chosen_for_p99
        self.candidates = tuned.candidates
        self.disks = tuned.disks
        self.tmpfs = tuned.tmpfs

    def tune(self, cases: list[base.Case], data: str, say: Callable[[str], None]) -> list[str]:
        return []

    def supports(self, case: base.Case) -> bool:
        return case.key in self.chosen

    def describe_model(self) -> str:
        return str(self.tuned.describe_model())

    def _measure_cluster(self, case: base.Case, setting: str, seconds: float, directory: str) -> Figures:
        return self.tuned._measure_cluster(case, setting, seconds, directory)


class AeronOnTimers(Aeron):
    """Aeron's best case at the latency of the model disks: on tmpfs, where a flush is one timer.

    On ext4, the flush of a sparse file takes three requests. Both models share one JVM. It does not
    pay for the device as the other systems of its run do, so it runs only on request.
    """

    key = "aeron-timers"
    name = "Aeron Cluster, on timers (a model)"

    def __init__(self, on_ext4: Aeron) -> None:
        super().__init__()
        self.on_ext4 = on_ext4

    def describe_model(self) -> str:
        assert self.disks
        return f"a MODEL of its best case: tmpfs, no quota, and a flush sleeps {self.disks.speed.latency_us:,} µs"

    def close(self) -> None:
        self.on_ext4.close()

    def _measure_cluster(self, case: base.Case, setting: str, seconds: float, directory: str) -> Figures:
        return self.on_ext4._warm_jvm(directory).measure(case, setting, seconds, directory)
