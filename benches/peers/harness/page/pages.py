"""The raw results, and the pages that are drawn from them.

A page has a block between two comments for each table. The folder of results has a file for each part, whose first line
is the part's command, and `setup.json`, which names the commit and the machine of all of them.
"""

from __future__ import annotations

import json
import re
import textwrap
from pathlib import Path

from harness import chart
from harness.page import render
from harness.page.parts import HEADLINES, PARTS, PLOTTED

PAGES = ["README.md", "docs/performance.md", "benches/peers/details.md"]
PLOT = "docs/latency.svg"
RESULTS = "benches/peers/results"
EMPTY = "Not measured for this version."
BLOCK = re.compile(r"<!-- table (\S+) -->\n\n(.*?)\n\n<!-- end -->", re.DOTALL)

Setup = dict[str, str]


class Results:
    def __init__(self, root: Path) -> None:
        self.folder = root / RESULTS

    def setup(self) -> Setup:
        file = self.folder / "setup.json"
        setup: Setup = json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}
        return setup

    def of(self, part: str) -> tuple[str, str] | None:
        """The command and its output."""
        file = self.folder / f"{part}.txt"
        if not file.exists():
            return None
        command, _, output = file.read_text(encoding="utf-8").partition("\n")
        return command, output

    def keep(self, setup: Setup, part: str, command: str, output: str) -> None:
        """Deletes the results of another set-up, so that the pages never mix two."""
        if setup != self.setup():
            self.folder.mkdir(parents=True, exist_ok=True)
            for file in self.folder.glob("*.txt"):
                file.unlink()
            (self.folder / "setup.json").write_text(json.dumps(setup, indent=1) + "\n", encoding="utf-8")
        (self.folder / f"{part}.txt").write_text(f"{command}\n{output}", encoding="utf-8")


def draw(root: Path) -> dict[Path, str]:
    """The text of each page and of the plot, as the results below `root` give it."""
    results, blocks, outputs = Results(root), {}, {}
    for name, part in PARTS.items():
        if result := results.of(name):
            command, outputs[name] = result
            lines = " \\\n  ".join(textwrap.wrap(command, 130, break_long_words=False, break_on_hyphens=False))
            blocks[name] = f"```sh\n{lines}\n```\n\n{part.render(outputs[name])}"
    if setup := results.setup():
        blocks["setup"] = "The figures are of ringraft {version}, on {machine}.".format(**setup)
    blocks["headline"] = render.headline(HEADLINES, outputs)

    def fill(block: re.Match[str]) -> str:
        return f"<!-- table {block[1]} -->\n\n{blocks.get(block[1]) or EMPTY}\n\n<!-- end -->"

    texts = {root / page: BLOCK.sub(fill, (root / page).read_text(encoding="utf-8")) for page in PAGES}
    texts[root / PLOT] = chart.draw(json.loads(outputs[PLOTTED])) if PLOTTED in outputs else chart.placeholder(EMPTY)
    return texts


def write(root: Path) -> None:
    for file, text in draw(root).items():
        file.write_text(text, encoding="utf-8")
