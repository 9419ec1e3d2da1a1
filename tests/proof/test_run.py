"""Tests the runner of the long proof, in a small repository with parts that take no time: `python3 tests/proof/test_run.py`."""

import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

sys.dont_write_bytecode = True

import parts
from results import judge
from soak import curves

HERE = Path(__file__).resolve().parent
PARTS = """
def every(root, binaries):
    return [
        Part("good-one", 'echo "$DURATION things"', r"^(\\d+ things)$", 10),
        Part("good-two", "echo done", "^done$"),
        Part("seeded", 'test ! -e target/broken; echo "seed $SEED"', "^(seed .*)"),
        Part("absent", "echo 'skipped: no tool'", "^done$"),
        Part("silent", "true", "^done$"),
        Part("endless", "set -m; sleep 1000 & echo $! >target/pid; wait", "^done$"),
        Part("editing", "echo done | tee -a file", "^done$"),
    ]
"""


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(HERE, self.root / "tests/proof")
        with (self.root / "tests/proof/parts.py").open("a") as file:
            file.write(PARTS)
        (self.root / ".gitignore").write_text("/target\n")
        self.git("init")
        self.commit()

    def git(self, *arguments: str) -> None:
        subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@b", *arguments], cwd=self.root, check=True, capture_output=True)

    def commit(self) -> None:
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--no-gpg-sign", "-m", "A commit")

    def proof(self, *arguments: str) -> tuple[int, dict[str, list[str]]]:
        """The exit code, and the result, the seed and the figures of each part."""
        ended = subprocess.run([self.root / "tests/proof/run", *arguments], capture_output=True, text=True, check=False)
        rows = [[cell.strip() for cell in line.split("|")] for line in ended.stdout.splitlines() if line.startswith("| ")]
        return ended.returncode, {row[1]: [row[2], row[4], row[5]] for row in rows}

    def test_the_results_of_one_commit_add_up(self) -> None:
        code, table = self.proof("good-one", "--scale", "0.5")
        self.assertEqual((code, table["good-one"], table["good-two"][0]), (0, ["passed", "", "5 things"], "not run"))
        self.proof("good-two")
        self.assertEqual([self.proof("--table", "good")[0], self.proof("--table")[0], self.proof("unknown")[0]], [0, 1, 2])
        (self.root / "file").touch()
        self.assertEqual(self.proof("--table")[1]["good-one"][0], "not run")
        self.commit()
        self.assertEqual(self.proof("--table")[1]["good-one"][0], "not run")

    def test_only_a_part_that_has_checked_this_tree_passes(self) -> None:
        code, table = self.proof("absent", "silent", "editing")
        self.assertEqual([code, *(table[part][0] for part in ("absent", "silent", "editing"))], [1, "skipped", "FAILED", "incomplete"])

    def test_another_seed_does_not_hide_a_failure(self) -> None:
        (self.root / "target").mkdir()
        (self.root / "target/broken").touch()
        seed = self.proof("seeded")[1]["seeded"][1]
        (self.root / "target/broken").unlink()
        self.assertEqual(self.proof("seeded", "--seed", "1")[1]["seeded"][:2], ["FAILED", seed])
        self.assertEqual(self.proof("seeded")[1]["seeded"], ["passed", seed, f"seed {seed} (3 runs, 1 failed)"])

    def test_the_time_limit_ends_all_processes_of_a_part(self) -> None:
        self.assertEqual(self.proof("endless", "--limit", "0.03")[1]["endless"], ["FAILED", "", "time limit reached"])
        state = subprocess.run(["ps", "-o", "state=", (self.root / "target/pid").read_text().strip()], capture_output=True, check=False)
        self.assertNotIn(b"S", state.stdout)


class Parts(unittest.TestCase):
    def test_the_lines_of_the_programs_are_understood(self) -> None:
        every = {part.name: part for part in parts.every(HERE.parents[1], None)}
        tested = "test result: ok. 1 passed\n"
        for name, output, expected in [
            ("seeds-operator", "500 seeds passed", ("passed", "500 seeds")),
            ("model", "4 nodes, 1 moves (all), 0 faults: 90 states\n90 states passed", ("passed", "90 states")),
            ("planner", "ring, 3 zones: 9 moves in 1.20s; a pair shares up to 21 groups", ("passed", "1 checks")),
            ("bugs-tested", "retry_skipped  1  retry skipped: no\n9 of 9 planted bugs were caught", ("passed", "9 of 9 caught")),
            ("chaos", "skipped: power: no qemu\n0 nemeses in 0 s: passed", ("skipped", "skipped: power: no qemu")),
            ("clients-redis", "a  ok (1.5 s): b\nJedis  skipped: c", ("incomplete", "1 checks; 1 left out, first Jedis skipped: c")),
            ("tests-workstation", f"{tested}skipped: a: it needs root", ("passed", "1 checks; 1 skipped as intended")),
            ("tests-workstation", f"{tested}skipped: a: no cc", ("incomplete", "1 checks; 1 left out, first skipped: a: no cc")),
            ("tests-workstation", f"{tested}skipped: io_uring: x", ("incomplete", "1 checks; 1 left out, first skipped: io_uring: x")),
            ("tests-loaded", f"{tested}skipped: it needs root", ("incomplete", "1 checks; 1 left out, first skipped: it needs root")),
            ("upgrade", "nacos from d9c46c38: 8 acknowledged writes, none lost, no error", ("passed", "nacos 8 writes")),
            ("kubernetes", "nacos start: ok (5.5 s)\nnacos: 10 steps passed", ("passed", "nacos 10 steps")),
            ("kubernetes", "skipped: micromamba is not installed", ("skipped", "skipped: micromamba is not installed")),
            ("fuzz-wire", "Done 9000 runs in 61 second(s)", ("passed", "9000 runs in 61 s")),
            ("fuzz-wire", "Done 257 runs in 61 second(s)", ("incomplete", "257 runs in 61 s; too few inputs")),
        ]:
            self.assertEqual(judge(every[name], 0, output), expected)
        for part in every.values():
            subprocess.run(["bash", "-n", "-c", part.script], check=True)


class Soak(unittest.TestCase):
    def test_only_a_leak_counts_as_a_rise(self) -> None:
        # A sawtooth, a constant, a warm-up, and a leak on node 2.
        samples = [curves.Sample(at, node, [at % 10, 50, min(at, 90), at // 40 * (node == 2)])
                   for at in range(400) for node in (1, 2, 3)]
        self.assertEqual(curves.rises(samples), ["node 2: descriptors: from 3 to 8"])


if __name__ == "__main__":
    unittest.main()
