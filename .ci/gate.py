"""Runs the gate, or some of its steps. Only a run without arguments decides whether a commit may land."""

import argparse
import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import plan
from plan import FOREGROUND, NICE, Step

ROOT = Path(__file__).resolve().parents[1]
FOLDER = ROOT / "target/gate"
# Has a file for each step that a run has chosen, and that has not passed since.
OPEN = FOLDER / "open"
# Has a line for each step that has ended, of all runs in this clone.
TIMES = FOLDER / "times.tsv"
# A test, a client or a step that cannot run here prints such a line (tests/support/src/skip.rs).
SKIPPED = re.compile(r"^(?:test .* \.\.\. )?(.*skipped: .*)$", re.MULTILINE)


@dataclass
class Job:
    step: Step
    process: subprocess.Popen[bytes]
    begun: float
    seconds: float = 0
    cpu_seconds: float = 0


def log_of(step: Step) -> Path:
    return FOLDER / f"{step.name}.log"


def keep_time(job: Job) -> None:
    result = "passed" if job.process.returncode == 0 else "failed"
    with TIMES.open("a") as file:
        if file.tell() == 0:
            print("ended", "step", "result", "seconds", "CPU seconds", sep="\t", file=file)
        print(time.strftime("%FT%T%z"), job.step.name, result, f"{job.seconds:.0f}", f"{job.cpu_seconds:.0f}", sep="\t", file=file)


def set_priority(lane: str) -> None:
    if lane in NICE:
        os.nice(NICE[lane])
        return
    try:
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    except (AttributeError, OSError):
        os.nice(19)


class Run:
    def __init__(self, steps: list[Step]) -> None:
        self.begun = time.monotonic()
        self.remaining = list(steps)
        self.running: dict[int, Job] = {}
        self.ended: list[Job] = []
        self.failed: list[Step] = []

    def execute(self) -> None:
        """Ends at the first failure. A step of full priority may finish, so that the next run need not repeat it."""
        try:
            while self.remaining and not self.failed:
                for step in filter(self.is_ready, self.remaining):
                    self.start(step)
                self.wait()
            while any(NICE.get(job.step.lane) == 0 for job in self.running.values()):
                self.wait()
        finally:
            for pid in self.running:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(pid, signal.SIGTERM)

    def is_ready(self, step: Step) -> bool:
        if any(job.step == step for job in self.running.values()):
            return False
        earlier = self.remaining[: self.remaining.index(step)]
        return not any(other.lane == step.lane or other.name in step.needs + step.after for other in earlier)

    def start(self, step: Step) -> None:
        is_shown = step.lane == FOREGROUND
        if is_shown:
            print(f"\n== {step.name}: {step.title} ({time.monotonic() - self.begun:.0f} s so far)", flush=True)
        process = subprocess.Popen(
            ["bash", "-o", "pipefail", "-c", '.ci/step "$0" 2>&1 | tee "$1"', step.name, log_of(step)],
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=None if is_shown else subprocess.DEVNULL,
            process_group=0,
            preexec_fn=lambda: set_priority(step.lane),  # noqa: PLW1509 (there are no threads)
        )
        self.running[process.pid] = Job(step, process, time.monotonic())

    def wait(self) -> None:
        pid, status, usage = os.wait4(-1, 0)
        job = self.running.pop(pid, None)
        if job is None:
            return  # The first process of a container also gets orphans.
        job.process.returncode = os.waitstatus_to_exitcode(status)
        job.seconds = time.monotonic() - job.begun
        job.cpu_seconds = usage.ru_utime + usage.ru_stime
        self.ended.append(job)
        keep_time(job)
        if status != 0:
            print(f"\n== {job.step.name} has failed; no further step begins", flush=True)
            self.failed.append(job.step)
            return
        self.remaining.remove(job.step)
        for step in plan.STEPS:
            if job.step.name in (step.name, step.part_of):
                (OPEN / step.name).unlink(missing_ok=True)

    def report(self) -> None:
        """Prints the output of the other lanes with a failure last, the times, and what was skipped."""
        outputs = {job.step: log_of(job.step).read_text(errors="replace") for job in self.ended}
        for step in sorted(outputs, key=lambda step: step in self.failed):
            if step.lane != FOREGROUND:
                print(f"\n== {step.name}: {step.title}\n{outputs[step]}", end="")
            elif step in self.failed and any(other.lane != FOREGROUND for other in outputs):
                print(f"\n== the end of {step.name}", *outputs[step].splitlines()[-100:], sep="\n")
        print(f"\n== times in seconds; the steps overlap\n{'wall':>6} {'CPU':>6}")
        for job in self.ended:
            print(f"{job.seconds:6.0f} {job.cpu_seconds:6.0f}  {job.step.name}")
        print(f"{time.monotonic() - self.begun:6.0f} {sum(job.cpu_seconds for job in self.ended):6.0f}  in all")
        skipped = sorted({line for output in outputs.values() for line in SKIPPED.findall(output)})
        print(f"\n== {len(skipped)} skipped on this machine", *skipped, sep="\n")
        for step in self.failed:
            print(f"== FAILED: {step.name}. Its output is in {log_of(step).relative_to(ROOT)}")


def open_steps() -> list[str]:
    return [step.name for step in plan.STEPS if (OPEN / step.name).exists()]


def changed_paths(commit: str) -> list[str]:
    """The paths in which the working tree differs from the commit. A moved file has both of its paths."""
    differing = ["diff", "-z", "--name-only", "--no-renames", "--end-of-options", commit, "--"]
    untracked = ["ls-files", "-z", "--others", "--exclude-standard"]
    output = b"".join(subprocess.check_output(["git", *words], cwd=ROOT) for words in (differing, untracked))
    return os.fsdecode(output).split("\0")[:-1]


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="STEP", help="run this step, after the builds that it needs")
    parser.add_argument("--job", choices=plan.JOBS, help="run the steps of this job of the hosted workflow")
    parser.add_argument("--resume", action="store_true", help="run the steps that earlier runs have failed in or not reached")
    parser.add_argument("--since", metavar="COMMIT", help="run the steps for the paths that differ from this commit")
    parser.add_argument("--list", action="store_true", help="print all steps, or the chosen ones, and run nothing")
    args = parser.parse_intermixed_args()

    names: list[str] = [*args.names, *plan.JOBS.get(args.job, [])]
    for name in names:
        if name not in plan.ALL:
            parser.error(f"there is no step `{name}`; --list shows them")
    if args.resume:
        if not OPEN.is_dir():
            parser.error("there is no run to resume; start one without --resume")
        names += open_steps()
    if args.since is not None:
        try:
            names += [name for path in changed_paths(args.since) for name in plan.names_for(path)]
        except subprocess.CalledProcessError:
            parser.error(f"--since takes a commit of this repository, and `{args.since}` is none")
    is_whole = not names and not args.resume and args.since is None
    steps = plan.complete(plan.ALL if is_whole else names)
    if not steps:
        print("== no step has to run")
        return 0
    if args.list:
        for step in plan.STEPS if is_whole else steps:
            print(f"{step.name:26}{step.title}{f' (part of `{step.part_of}`)' if step.part_of else ''}")
        return 0

    OPEN.mkdir(parents=True, exist_ok=True)
    for step in steps:
        (OPEN / step.name).touch()
    for number in (signal.SIGHUP, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    run = Run(steps)
    with contextlib.suppress(KeyboardInterrupt):
        run.execute()
    run.report()
    if open_steps():
        print(f"== `.ci/run --resume` goes on with: {' '.join(open_steps())}")
    if run.remaining:
        return 1
    print("== the gate has passed" if is_whole else "== the chosen steps have passed; only `.ci/run` without arguments decides")
    return 0


if __name__ == "__main__":
    sys.exit(main())
