"""The raw results, and the pages that are drawn from them.

A page has a block between two comments for each table. The folder of results has a file for each part, whose first line
is the part's command, and `setup.json`, which names the commit and the machine of each.
"""

import json
import re
import textwrap
from pathlib import Path

from harness import chart
from harness.page import render, slices
from harness.page.parts import HEADLINES, PARTS, PLOTTED, SLICE_HEADLINES

PAGES = ["README.md", "docs/performance.md", "benches/peers/details.md"]
PLOT = "docs/latency.svg"
RESULTS = "benches/peers/results"
EMPTY = "Not measured for this version."
BLOCK = re.compile(r"<!-- table (\S+) -->\n\n(.*?)\n\n<!-- end -->", re.DOTALL)

Setup = dict[str, str]


class Results:
    def __init__(self, root: Path) -> None:
        self.folder = root / RESULTS

    def setups(self) -> dict[str, Setup]:
        """The set-up of each part, with the newest result last."""
        file = self.folder / "setup.json"
        setups: dict[str, Setup] = json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}
        return setups

    def of(self, part: str) -> tuple[str, str] | None:
        """The command and its output."""
        file = self.folder / f"{part}.txt"
        if not file.exists():
            return None
        command, _, output = file.read_text(encoding="utf-8").partition("\n")
        return command, output

    def keep(self, setup: Setup, part: str, command: str, output: str) -> None:
        self.folder.mkdir(parents=True, exist_ok=True)
        others = {name: other for name, other in self.setups().items() if name != part}
        lines = ",\n".join(f" {json.dumps(name)}: {json.dumps(each)}" for name, each in {**others, part: setup}.items())
        (self.folder / "setup.json").write_text(f"{{\n{lines}\n}}\n", encoding="utf-8")
        (self.folder / f"{part}.txt").write_text(f"{command}\n{output}", encoding="utf-8")


def draw(root: Path) -> dict[Path, str]:
    """The text of each page and of the plot, as the results below `root` give it."""
    results, blocks, outputs = Results(root), {}, {}
    setups = results.setups()
    origins = {name: "ringraft {version}, on {machine}".format(**setup) for name, setup in setups.items()}
    newest = next(reversed(origins), "")
    for name, part in PARTS.items():
        if result := results.of(name):
            command, outputs[name] = result
            lines = " \\\n  ".join(textwrap.wrap(command, 130, break_long_words=False, break_on_hyphens=False))
            blocks[name] = f"```sh\n{lines}\n```\n\n{part.render(outputs[name])}"
            if origins[name] != origins[newest]:
                is_same_machine = setups[name]["machine"] == setups[newest]["machine"]
                blocks[name] += f"\n\nMeasured with {origins[name].partition(',')[0] if is_same_machine else origins[name]}."
    if newest:
        exception = ", unless they name another version" if len(set(origins.values())) > 1 else ""
        blocks["setup"] = f"The figures are of {origins[newest]}{exception}."
    versions = {name: setup["version"] for name, setup in setups.items() if origins[name] != origins[newest]}
    headlines = [line._replace(load=f"{line.load} ({versions[line.part]})") if line.part in versions else line for line in HEADLINES]
    of_slices = [line._replace(title=f"{line.title} ({versions[line.part]})") if line.part in versions else line for line in SLICE_HEADLINES]
    blocks["headline"] = render.headline(headlines, outputs, [slices.headline(line, outputs.get(line.part, "")) for line in of_slices])

    def fill(block: re.Match[str]) -> str:
        return f"<!-- table {block[1]} -->\n\n{blocks.get(block[1]) or EMPTY}\n\n<!-- end -->"

    texts = {root / page: BLOCK.sub(fill, (root / page).read_text(encoding="utf-8")) for page in PAGES}
    texts[root / PLOT] = chart.draw(json.loads(outputs[PLOTTED])) if PLOTTED in outputs else chart.placeholder(EMPTY)
    return texts


def write(root: Path) -> None:
    for file, text in draw(root).items():
        file.write_text(text, encoding="utf-8")
