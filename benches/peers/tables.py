#!/usr/bin/env python3
"""Measures one commit on this machine, and writes the tables of docs/performance.md, its plot, and the table of README.md.

    benches/peers/tables.py HEAD --install     builds the programs of that commit, and the drivers of the other systems
    benches/peers/tables.py HEAD               measures the parts that have no result yet
    benches/peers/tables.py HEAD cloud rates   measures these parts, also if they have one
    benches/peers/tables.py HEAD --quick       checks that the parts work, and writes only copies of the pages

The commit must be checked out; only documents may differ from it. The first result of another commit or machine empties all other
tables, so a page never mixes two set-ups. Programs and raw results are kept below target/tables.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

sys.dont_write_bytecode = True

from harness import chart, machine, tools
from harness.page import render
from harness.page.parts import HEADLINES, PARTS, RUN

ROOT = Path(tools.ROOT)
PAGE, PLOT, README = "docs/performance.md", "docs/latency.svg", "README.md"
SERVERS = ["ringraft-counter", "ringraft-zookeeper", "ringraft-nacos"]
EXAMPLES = ["load", "measure", "requests"]
EMPTY = "Not measured for this commit."
BLOCK = re.compile(r"<!-- table (\S+) -->\n\n(.*?)\n\n<!-- end -->", re.DOTALL)


def git(*words: str) -> str:
    return subprocess.run(["git", *words], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def install(names: list[str], binaries: Path) -> None:
    """Builds everything. The programs are copied, so that no later build changes what is measured."""
    targets = [*(f"--bin={name}" for name in SERVERS), *(f"--example={name}" for name in EXAMPLES)]
    packages = [f"--package={name}" for name in ["ringraft-examples", *SERVERS]]
    subprocess.run(["cargo", "build", "--release", "--locked", *packages, *targets], cwd=ROOT, check=True)
    (binaries / "examples").mkdir(parents=True, exist_ok=True)
    for program in SERVERS + [f"examples/{name}" for name in EXAMPLES]:
        shutil.copy(Path(tools.own_target(), program), binaries / program)
    # `run` and `measure` look for the counter server among the examples.
    (binaries / "ringraft-counter").replace(binaries / "examples/counter")
    if "nacos" in names:
        tools.build_rust("nacos", "nacos-driver")
    commands = " ".join(PARTS[name].command for name in names if PARTS[name].command.startswith(RUN))
    systems = ",".join(re.findall(r"--only (\S+)", commands))
    if systems and subprocess.run([*RUN.split(), "--only", systems, "--install"], cwd=ROOT, check=False).returncode:
        sys.exit("tables: the systems named above are missing, and their rows will be too")


def command_of(name: str, is_quick: bool) -> str:
    part = PARTS[name]
    command = part.command
    if is_quick:
        words = f"--rounds 1 --seconds 1 {part.quick}".split()
        for option, value in zip(words[::2], words[1::2]):
            command = re.sub(rf"{option} \S+", f"{option} {value}", command)
        if re.search(r"--only \S*aeron", command):
            command += " --aeron inline-park"
        if re.search(r"--only \S*openraft", command):
            command += " --openraft single+gather"
    return command


def measure(command: str, binaries: Path) -> str:
    """Runs the command of a part with these programs, and returns its output."""
    (program, *options), examples = command.split(), binaries / "examples"
    argv = {
        "measure": [f"{examples}/measure", *options, "--json"],
        "benches/peers/run": [program, *options, "--json", f"--binaries={examples}"],
    }.get(program, [program, *options, f"--binaries={binaries}"])
    with subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True) as child:
        try:
            output, _ = child.communicate()
        except SystemExit:
            child.send_signal(signal.SIGINT)  # Lets the scripts stop their servers.
            raise
    # `run` also reports if single rounds have failed, and the table names them.
    if child.returncode and not (command.startswith(RUN) and output):
        raise subprocess.CalledProcessError(child.returncode, command)
    return output


def describe_setup(commit: str) -> str:
    facts = machine.facts(tempfile.gettempdir())
    hardware = "{cores} cores ({cpu}), {memory_gib} GiB of memory, {file_system}".format(**facts)
    return f"Commit {commit}, on {hardware}, Linux {facts['kernel'].split('-')[0]}."


def blocks_of(page: Path) -> dict[str, str]:
    return dict(BLOCK.findall(page.read_text(encoding="utf-8")))


def write(root: Path, setup: str, blocks: dict[str, str]) -> None:
    """Replaces blocks in both pages. The other blocks stay only if they have the same set-up."""
    old = blocks_of(root / README) | blocks_of(root / PAGE)
    new = (old if old["setup"] == setup else {}) | blocks | {"setup": setup}
    for page in (root / README, root / PAGE):
        text = BLOCK.sub(lambda it: f"<!-- table {it[1]} -->\n\n{new.get(it[1], EMPTY)}\n\n<!-- end -->", page.read_text(encoding="utf-8"))
        page.write_text(text, encoding="utf-8")


def output_of(result: Path) -> str:
    """The first line of a kept result is its command."""
    return result.read_text(encoding="utf-8").partition("\n")[2]


def show(name: str, command: str, output: str, root: Path, kept: Path) -> dict[str, str]:
    """Returns the blocks that are made of a part's output, and draws the plot."""
    lines = " \\\n  ".join(textwrap.wrap(command, 130, break_long_words=False, break_on_hyphens=False))
    blocks = {name: f"```sh\n{lines}\n```\n\n{PARTS[name].render(output)}"}
    if name == "writes":
        facts = json.loads(output)["machine"]
        blocks[name] += "\n- The disk flushed 4 KiB in {flush_p50_us} µs before the run, and in {flush_p50_us_after} µs after it.".format(**facts)
    if name == "plot" or (name == "rates" and (kept / "plot.out").exists()):
        low, high = (json.loads(output_of(kept / f"{part}.out")) for part in ("rates", "plot"))
        (root / PLOT).write_text(chart.draw(low | {"rows": low["rows"] + high["rows"]}), encoding="utf-8")
    if name == "plot":
        image = "![p50 and p99 against the offered rate, beside Aeron Cluster and the floor]"
        blocks[name] = f"{image}({Path(PLOT).name})\n\n{blocks[name]}"
    return blocks


def write_headline(root: Path, setup: str, kept: Path) -> None:
    """Writes the README's table from the parts that the page has. It stays as it is if one of their results was not kept."""
    page = blocks_of(root / PAGE)
    results = {line.part: kept / f"{line.part}.out" for line in HEADLINES if page[line.part] != EMPTY}
    if lost := [name for name, result in results.items() if not result.exists()]:
        print(f"== the README's table is unchanged, because {kept} has no result of {', '.join(lost)}", flush=True)
        return
    outputs = {name: output_of(result) for name, result in results.items()}
    write(root, setup, {"headline": render.headline(HEADLINES, outputs) or EMPTY})


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("parts", nargs="*", default=[], help=", ".join(PARTS))
    parser.add_argument("--install", action="store_true", help="build, and measure nothing")
    parser.add_argument("--quick", action="store_true", help="one short round, whose figures mean nothing")
    parser.add_argument("--binaries", type=Path, metavar="DIR", help="for --quick: the programs of another build, such as target/debug")
    parser.add_argument("--redraw", action="store_true", help="write the tables from the kept results, and measure nothing")
    args = parser.parse_intermixed_args()
    if unknown := [name for name in args.parts if name not in PARTS]:
        parser.error(f"no part {unknown[0]}: choose among {', '.join(PARTS)}")
    if args.binaries and not args.quick:
        parser.error("--binaries needs --quick, because the page names the commit that it has measured")
    if args.install and (args.quick or args.redraw):
        parser.error("--install goes with no other option")
    try:
        args.commit = git("rev-parse", "--quiet", "--verify", "--short=8", f"{args.commit}^{{commit}}")
    except subprocess.CalledProcessError:
        parser.error(f"{args.commit} is no commit of this repository")
    changed = git("diff", "--name-only", args.commit, "--", ":!*.md", ":!docs").splitlines()
    if changed and not (args.quick or args.redraw):
        parser.error(f"{changed[0]} differs from {args.commit}: check that commit out, or commit the change")
    return args


def main() -> None:
    args = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    root, kept = ROOT, Path(tools.own_target()).parent / "tables" / args.commit
    binaries = (args.binaries or kept / "bin").resolve()
    if args.install:
        install(args.parts or list(PARTS), binaries)
        return
    if not binaries.is_dir():
        sys.exit(f"tables: there is no {binaries}: run benches/peers/tables.py {args.commit} --install")
    machine.require_disk(tempfile.gettempdir())
    if args.quick:
        root = kept = kept.with_name("quick")
        (root / "docs").mkdir(parents=True, exist_ok=True)
        for page in (PAGE, README):
            shutil.copy(ROOT / page, root / page)
    setup, old, failed = describe_setup(args.commit), blocks_of(root / PAGE), []
    if lacking := {"setup", *PARTS} - old.keys():
        sys.exit(f"tables: {PAGE} has no block for {', '.join(sorted(lacking))}: restore the comments around the table")
    if args.redraw and not args.quick and old["setup"] != setup:
        sys.exit(f"tables: {PAGE} is of another commit or machine: measure without --redraw")
    due = [name for name in PARTS if args.quick or args.redraw or old["setup"] != setup or old[name] == EMPTY]
    for name in args.parts or due:
        begin, result = time.monotonic(), kept / f"{name}.out"
        try:
            if name == "plot" and not (kept / "rates.out").exists():
                raise LookupError(f"it joins its rates to those of the part rates, of which {kept} has no result: measure that first")
            if not args.redraw:
                command = command_of(name, args.quick)
                # The result keeps its command, which may have changed by the time of a `--redraw`.
                result.write_text(f"{command}\n{measure(command, binaries)}", encoding="utf-8")
            command, _, output = result.read_text(encoding="utf-8").partition("\n")
            write(root, setup, show(name, command, output, root, kept))
            if any(line.part == name for line in HEADLINES):
                write_headline(root, setup, kept)
            print(f"== {name}: written after {time.monotonic() - begin:.0f} s", flush=True)
            if command.startswith(RUN) and (failures := json.loads(output)["failures"]):
                raise ValueError(f"its table lacks rounds: {'; '.join(failures)}")
        except (OSError, ValueError, LookupError, subprocess.CalledProcessError) as error:
            failed.append(name)
            print(f"== {name}: FAILED: {error}", flush=True)
    print(f"The tables are in {root / PAGE}.")
    if failed:
        sys.exit(f"tables: these parts have failed: {' '.join(failed)}")


if __name__ == "__main__":
    try:
        main()
    except machine.Unsuitable:
        sys.exit(f"tables: {tempfile.gettempdir()} is in memory: set TMPDIR to a directory on a disk")
    except (OSError, subprocess.CalledProcessError, tools.NotBuilt) as failure:
        sys.exit(f"tables: {failure}")
