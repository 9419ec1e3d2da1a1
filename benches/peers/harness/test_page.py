"""Checks the rules by which the tables compare systems. `tests/it/benchmarks.rs` runs this."""

import json
import tempfile
import unittest
from pathlib import Path
from typing import Any

from harness import chart, page_cache, report, tools
from harness.catalog import AERON, OPENRAFT, PEERS
from harness.page import pages, render
from harness.page.parts import HEADLINES, PARTS, SLICE_HEADLINES
from harness.peers import aeron, base, limits, openraft, ringraft

OURS, FLOOR = PEERS[0], limits.Floor()
AT_RATE, PEAK = base.at_rate(10_000), base.replicated(16, 16384)


def figures(p50_us: float = 500, ops_per_s: float = 10_000, stolen_share: float = 0) -> dict[str, Any]:
    facts = dict.fromkeys(["layout", "options", "warm_up", "until_direct", "client", "setting", "origin", "writes"], "x")
    return {**facts, "ops_per_s": ops_per_s, "p50_us": p50_us, "p99_us": 2 * p50_us, "stolen_share": stolen_share, "repeated": 0}


def results(case: base.Case, measured: dict[base.Peer, dict[str, Any]]) -> dict[str, Any]:
    rows = report.rows([case], list(measured), {(case.key, peer.name): [each] for peer, each in measured.items()})
    machine = {"cores": 2, "cpu": "a CPU", "flush_p50_us": 100}
    return {"rows": rows, "absent": {}, "failures": [], "machine": machine, "seconds": 1, "rounds": 1}


def cell(table: str, row: str, column: str) -> str:
    head, *lines = ([each.strip() for each in line.split("|")] for line in table.splitlines() if line.startswith("|"))
    return next(line for line in lines if any(row in each for each in line))[head.index(column)]


def verdict_in_readme(case: base.Case, output: str) -> str:
    line = render.Headline("a load", "a part", case.key)
    return cell(render.headline([line], {line.part: output}), line.load, "ringraft is")


class Steal(unittest.TestCase):
    def verdicts(self, case: base.Case, ours: dict[str, Any], theirs: dict[str, Any]) -> list[str]:
        """The verdict of the page, and that of the README."""
        output = json.dumps(results(case, {OURS: ours, AERON: theirs}))
        return [cell(render.systems(output), "Aeron", "ringraft is (p50 / p99)" if case.rate else "ringraft is"), verdict_in_readme(case, output)]

    def test_a_lower_latency_is_no_sure_win_beside_much_more_steal(self) -> None:
        self.assertEqual(self.verdicts(AT_RATE, figures(500), figures(1000, stolen_share=0.12)), ["2 x better ‡ / 2 x better ‡"] * 2)
        self.assertEqual(self.verdicts(AT_RATE, figures(500), figures(1000, stolen_share=0.03)), ["2 x better / 2 x better ‡"] * 2)
        self.assertEqual(self.verdicts(AT_RATE, figures(500), figures(1000, stolen_share=0.01)), ["2 x better / 2 x better"] * 2)

    def test_a_loss_stays_a_loss(self) -> None:
        for ours, theirs in [(0, 0.12), (0.12, 0)]:
            verdicts = self.verdicts(AT_RATE, figures(1000, stolen_share=ours), figures(500, stolen_share=theirs))
            self.assertEqual(verdicts, ["2 x **worse** / 2 x **worse**"] * 2)

    def test_a_higher_rate_is_no_sure_win_beside_much_more_steal(self) -> None:
        ours = figures(ops_per_s=3000)
        self.assertEqual(self.verdicts(PEAK, ours, figures(ops_per_s=1000, stolen_share=0.12)), ["3 x better ‡"] * 2)
        self.assertEqual(self.verdicts(PEAK, ours, figures(ops_per_s=1000, stolen_share=0.01)), ["3 x better"] * 2)

    def test_the_plot_names_the_steal(self) -> None:
        for share in (0, 0.12):
            picture = chart.draw(results(AT_RATE, {OURS: figures(), AERON: figures(stolen_share=share)}))
            self.assertEqual("CPU steal" in picture, share > 0)


class Rows(unittest.TestCase):
    def test_the_floor_gives_distances_and_is_no_opponent(self) -> None:
        output = json.dumps(results(AT_RATE, {OURS: figures(600), AERON: figures(1200), FLOOR: figures(300)}))
        self.assertEqual([cell(render.systems(output), row, "p50 / floor") for row in ("ringraft", "Aeron")], ["2 x", "4 x"])
        self.assertEqual(verdict_in_readme(AT_RATE, output), "2 x better / 2 x better")

    def test_a_loss_is_shown_also_if_the_ranges_overlap(self) -> None:
        self.assertEqual(render.Spread(80, 70, 95).verdict(render.Spread(100, 90, 110), more_is_better=True), "1.2 x **worse** †")

    def test_the_readme_takes_the_best_p50_and_the_best_p99_of_the_other_system(self) -> None:
        second = figures(800) | {"p99_us": 900}
        output = json.dumps(results(AT_RATE, {OURS: figures(600), AERON: figures(500) | {"p99_us": 9000}, aeron.AeronForP99(AERON): second}))
        self.assertEqual(verdict_in_readme(AT_RATE, output), "1.2 x **worse** / 1.3 x **worse**")

    def test_a_system_that_answers_nothing_has_not_held_the_rate(self) -> None:
        silent = {name: value for name, value in figures(ops_per_s=0).items() if not name.endswith("_us")}
        found = results(AT_RATE, {OURS: figures(), AERON: silent})
        self.assertEqual(cell(render.systems(json.dumps(found)), "Aeron", "p99, ms"), "not held")
        self.assertIn("NOT HELD", report.table(found["rows"]))

    def test_only_unusual_conditions_stand_below_a_table(self) -> None:
        usual = "three nodes and the load in one process, flush on (io_uring), default options, 3 s warm-up"
        self.assertEqual(render.deviations({"ringraft": usual}), "")
        notes = {"ringraft": f"{usual.replace('io_uring', 'thread')}; a MODEL of tmpfs", "ringraft: `shared`": f"{usual}; a MODEL of tmpfs"}
        self.assertEqual(render.deviations(notes), "- The disks: a MODEL of tmpfs.\n- ringraft: flush on (thread).")

    def test_only_systems_with_groups_get_many_at_a_rate(self) -> None:
        keys = {peer.key for peer in PEERS if peer.supports(base.groups_at_rate(12_345))}
        self.assertEqual(keys, {"ringraft", "older", "dragonboat"})

    def test_a_setting_that_is_not_understood_is_refused(self) -> None:
        for setting in ("", "shard", "shared+driven", "spin+spin", "shared+"):
            with self.subTest(setting), self.assertRaises(ValueError):
                ringraft.ClusterWithSetting(setting)
        for setting in ("", "eager", "single+shared", "single+eager+eager", "single+"):
            with self.subTest(setting):
                self.assertFalse(openraft.is_setting(setting))
        self.assertTrue(all(map(openraft.is_setting, openraft.CANDIDATES)))

    def test_a_shared_session_is_compared_with_as_many_tasks(self) -> None:
        self.assertEqual([case.plain().key for case in base.TASKS], ["tasks-1", "tasks-1", "tasks-4096", "tasks-4096", "tasks-4096"])
        case = base.with_tasks(4096)
        output = json.dumps(results(case, {OURS: figures(ops_per_s=3000), OPENRAFT: figures(ops_per_s=1000)}))
        self.assertEqual(cell(render.systems(output), "ringraft", "load"), "4,096 Tokio tasks")
        self.assertEqual(cell(render.systems(output), "openraft", "ringraft is"), "3 x better")


class PageCache(unittest.TestCase):
    def test_the_segment_that_is_being_written_keeps_its_pages(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            for name in ("0-0.rec", "0-1073741824.rec", "0-939524096.rec", "archive.catalog"):
                Path(folder, name).touch()
            self.assertEqual([file.name for file in page_cache.finished_segments(Path(folder))], ["0-0.rec", "0-939524096.rec"])


class Pages(unittest.TestCase):
    def test_each_part_has_one_block(self) -> None:
        text = "".join(Path(tools.ROOT, page).read_text(encoding="utf-8") for page in pages.PAGES)
        names = [name for name, _ in pages.BLOCK.findall(text) if name != "setup"]
        self.assertCountEqual(names, ["headline", *PARTS])

    def test_the_pages_show_the_kept_results(self) -> None:
        for file, text in pages.draw(Path(tools.ROOT)).items():
            with self.subTest(file.name):
                self.assertEqual(file.read_text(encoding="utf-8"), text, "run benches/peers/tables.py HEAD --redraw")

    def test_a_table_of_an_earlier_version_says_so(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            root = Path(folder)
            for page in pages.PAGES:
                (root / page).parent.mkdir(parents=True, exist_ok=True)
                (root / page).write_text("".join(f"<!-- table {name} -->\n\n-\n\n<!-- end -->" for name in ("setup", "log", "cloud")))
            output = json.dumps(results(AT_RATE, {OURS: figures(600)}))
            for version, part in [("1", "cloud"), ("1", "log"), ("2", "cloud")]:
                pages.Results(root).keep({"version": version, "machine": "a machine"}, part, "command", output)
            blocks = dict(pages.BLOCK.findall(pages.draw(root)[root / "README.md"]))
            self.assertIn("of ringraft 2, on a machine, unless", blocks["setup"])
            self.assertEqual(["Measured with ringraft 1." in blocks[name] for name in ("log", "cloud")], [True, False])

    def test_each_row_of_the_readme_is_measured(self) -> None:
        for line in HEADLINES:
            with self.subTest(line.load):
                words = PARTS[line.part].command.replace(",", " ").split()
                self.assertLessEqual({line.case, line.system}, set(words))
        readme = Path(tools.ROOT, "README.md").read_text(encoding="utf-8")
        self.assertEqual([it.title for it in SLICE_HEADLINES if it.title not in readme], [])
