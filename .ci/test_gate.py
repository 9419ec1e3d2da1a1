"""Tests the gate's runner with its real plan, in a repository whose steps only note that they have run."""

import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import plan

HERE = Path(__file__).resolve().parent
STEP = """#!/bin/sh
test ! -e "target/break-$1" || { echo "$1 is broken"; exit 1; }
test "$1" != alerts || echo "test some ... skipped: no promtool"
echo "$1" >>target/ran
"""
WHOLE = [step.name for step in plan.STEPS if not step.part_of]


class Runner(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(HERE, self.root / ".ci")
        self.write(".ci/step", STEP)
        self.write(".gitignore", "/target\n")
        self.write("src/lib.rs", "the library")
        self.git("init")
        self.git("add", ".")
        self.git("-c", "user.name=a", "-c", "user.email=a@b", "-c", "commit.gpgsign=false", "commit", "-m", "All")

    def git(self, *arguments):
        subprocess.run(["git", *arguments], cwd=self.root, check=True, capture_output=True)

    def write(self, name, text=""):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def gate(self, *arguments, code=0):
        """Returns the steps that have passed."""
        ran = self.write("target/ran")
        done = subprocess.run(["bash", ".ci/run", *arguments], cwd=self.root, capture_output=True, text=True, check=False)
        self.output = done.stdout + done.stderr
        self.assertEqual(done.returncode, code, self.output)
        return ran.read_text().split()

    def test_a_whole_run_has_each_step_once_and_in_order(self):
        self.gate("format")
        ran = self.gate()
        self.assertCountEqual(ran, WHOLE)
        for step in plan.complete(WHOLE):
            self.assertFalse(set(step.needs + step.after) & set(ran[ran.index(step.name) :]), step.name)
        self.assertTrue(self.output.endswith("1 skipped on this machine\nskipped: no promtool\n== the gate has passed\n"))

    def test_a_step_runs_after_its_builds(self):
        ran = self.gate("chaos")
        self.assertCountEqual(ran[:2], ["tools", "build"])
        self.assertEqual(ran[2:], ["build-chaos", "chaos"])
        self.assertNotIn("the gate has passed", self.output)

    def test_a_run_resumes_at_the_failed_step_and_builds_again(self):
        fault = self.write("target/break-chaos")
        self.gate("tests", "chaos", "released-client", code=1)
        self.assertIn("FAILED: chaos", self.output)
        self.gate("format")
        self.gate("--resume", code=1)
        fault.unlink()
        ran = self.gate("--resume")
        self.assertCountEqual(ran[:2], ["tools", "build"])
        self.assertEqual(ran[2:], ["build-chaos", "chaos", "released-client"])
        self.assertEqual(self.gate("--resume"), [])

    def test_a_failure_in_an_idle_lane_fails_the_run(self):
        fault = self.write("target/break-loom")
        first = self.gate(code=1)
        self.assertIn("loom is broken", self.output)
        fault.unlink()
        self.assertEqual(set(first + self.gate("--resume")), set(WHOLE))

    def test_changed_paths_choose_the_steps(self):
        self.assertEqual(self.gate("--since", "HEAD"), [])
        self.write("docs/a new page.md")
        self.assertCountEqual(self.gate("--since", "HEAD"), ["tools", "build", "packages", "tests-manual"])
        self.write("services/nacos/src/lib.rs")
        ran = set(self.gate("--since", "HEAD"))
        self.assertEqual(ran & {"tests", "tests-nacos", "tests-zookeeper", "clippy"}, {"tests-nacos", "clippy"})
        self.git("mv", "src/lib.rs", "docs/moved.md")
        self.assertCountEqual(self.gate("--since", "HEAD"), WHOLE)

    def test_the_jobs_of_the_workflow_run_every_step(self):
        workflow = (HERE.parent / ".github/workflows/gate.yml").read_text()
        jobs = re.findall(r"\w+", " ".join(re.findall(r"^ +job: \[?([\w, ]+)", workflow, re.MULTILINE)))
        self.assertCountEqual(jobs, plan.JOBS)
        self.assertEqual({step for job in jobs for step in self.gate("--job", job)}, set(WHOLE))
        self.assertNotIn("the gate has passed", self.output)

    def test_the_times_of_all_runs_are_kept(self):
        self.gate("format")
        self.write("target/break-format")
        self.gate("format", code=1)
        rows = [line.split("\t") for line in (self.root / "target/gate/times.tsv").read_text().splitlines()]
        self.assertEqual([row[1:3] for row in rows], [["step", "result"], ["format", "passed"], ["format", "failed"]])

    def test_a_mistake_runs_nothing(self):
        for arguments in (["test"], ["--resume"], ["--since", "nowhere"], ["--since", ""], ["--since", "src"]):
            self.assertEqual(self.gate(*arguments, code=2), [], arguments)


class Compiler(unittest.TestCase):
    def test_an_optimised_crate_keeps_its_assertions(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (root / "src").mkdir()
        (root / "src/lib.rs").write_text("fn main() { print!(\"{}\", cfg!(debug_assertions)); let _ = std::hint::black_box(255u8) + 1; }")
        subprocess.run([HERE / "rustc", "rustc", "src/lib.rs"], cwd=root, check=True)
        done = subprocess.run([root / "lib"], capture_output=True, text=True, check=False)
        self.assertEqual(done.stdout, "true")
        self.assertIn("overflow", done.stderr)


class Plan(unittest.TestCase):
    def test_each_step_has_its_commands(self):
        functions = re.findall(r"^step_(\w+)\(\)", (HERE / "step").read_text(), re.MULTILINE)
        self.assertCountEqual([name.replace("_", "-") for name in functions], plan.ALL)

    def test_the_plan_names_only_earlier_steps(self):
        for at, step in enumerate(plan.STEPS):
            self.assertLessEqual({*step.needs, *step.after}, set(plan.ALL[:at]), step.name)
            self.assertIn(step.part_of, [*WHOLE, None])
        for pattern, names in plan.PATHS:
            self.assertLessEqual(set(names), set(plan.ALL), pattern)


if __name__ == "__main__":
    unittest.main()
