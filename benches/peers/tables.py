#!/usr/bin/env python3
"""Measures one commit on this machine, and writes the tables of README.md, docs/performance.md and benches/peers/details.md, and the plot.

    benches/peers/tables.py HEAD --install     builds the programs of that commit, and the drivers of the other systems
    benches/peers/tables.py HEAD               measures the parts that have no result of that commit yet
    benches/peers/tables.py HEAD cloud rates   measures these parts, also if they have one
    benches/peers/tables.py HEAD --quick       checks that the parts work, and writes only copies of the pages
    benches/peers/tables.py HEAD --redraw      writes the pages from the kept results

The commit must be checked out; only documents and this harness may differ from it. The raw results are kept in benches/peers/results, and
the programs below target/tables. A table whose version or machine is not that of the newest result says so.
"""

import argparse
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True

from harness import machine, tools
from harness.page import pages
from harness.page.parts import PARTS, RUN

ROOT = Path(tools.ROOT)
SERVERS = ["ringraft-counter", "ringraft-zookeeper", "ringraft-nacos"]
EXAMPLES = ["load", "measure", "requests"]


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
    return command


def measure(command: str, binaries: Path) -> str:
    """Runs the command of a part with these programs, and returns its output."""
    (program, *options), examples = command.split(), binaries / "examples"
    argv = {
        "measure": [f"{examples}/measure", *options, "--json"],
        "benches/peers/run": [program, *options, "--json", f"--binaries={examples}"],
        "benches/peers/latency.py": [program, *options, f"--binaries={examples}"],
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


def setup_of(commit: str) -> pages.Setup:
    facts = machine.facts(tempfile.gettempdir())
    hardware = "{cores} cores ({cpu}), {memory_gib} GiB of memory, {file_system}".format(**facts)
    (version,) = re.findall(r'^version = "(.*)"$', git("show", f"{commit}:Cargo.toml"), re.MULTILINE)
    return {"version": version, "commit": commit, "machine": f"{hardware}, Linux {facts['kernel'].split('-')[0]}"}


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("parts", nargs="*", default=[], help=", ".join(PARTS))
    parser.add_argument("--install", action="store_true", help="build, and measure nothing")
    parser.add_argument("--quick", action="store_true", help="one short round, whose figures mean nothing")
    parser.add_argument("--binaries", type=Path, metavar="DIR", help="for --quick: the programs of another build, such as target/debug")
    parser.add_argument("--redraw", action="store_true", help="write the pages from the kept results, and measure nothing")
    args = parser.parse_intermixed_args()
    args.parts = list(dict.fromkeys(args.parts))
    if unknown := [name for name in args.parts if name not in PARTS]:
        parser.error(f"no part {unknown[0]}: choose among {', '.join(PARTS)}")
    if args.binaries and not args.quick:
        parser.error("--binaries needs --quick, because the page names the commit that it has measured")
    try:
        args.commit = git("rev-parse", "--quiet", "--verify", "--short=8", f"{args.commit}^{{commit}}")
    except subprocess.CalledProcessError:
        parser.error(f"{args.commit} is no commit of this repository")
    changed = git("diff", "--name-only", args.commit, "--", ":!*.md", ":!docs", ":!benches/peers").splitlines()
    if changed and not (args.quick or args.redraw):
        parser.error(f"{changed[0]} differs from {args.commit}: check that commit out, or commit the change")
    return args


def main() -> None:
    args = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    root, built = ROOT, Path(tools.own_target()).parent / "tables"
    binaries = (args.binaries or built / args.commit).resolve()
    if args.install:
        install(args.parts or list(PARTS), binaries)
        return
    if args.quick:
        root = built / "quick"
        for page in pages.PAGES:
            (root / page).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / page, root / page)
    if args.redraw:
        pages.write(root)
        return
    if not binaries.is_dir():
        sys.exit(f"tables: there is no {binaries}: run benches/peers/tables.py {args.commit} --install")
    machine.require_disk(tempfile.gettempdir())
    setup, results, failed = setup_of(args.commit), pages.Results(root), []
    due = [name for name in PARTS if args.quick or results.setups().get(name) != setup]
    for name in args.parts or due:
        begin, command = time.monotonic(), command_of(name, args.quick)
        try:
            output = measure(command, binaries)
            PARTS[name].render(output)  # A result that cannot be shown is not kept.
            results.keep(setup, name, command, output)
            pages.write(root)
            print(f"== {name}: written after {time.monotonic() - begin:.0f} s", flush=True)
            if command.startswith(RUN) and (failures := json.loads(output)["failures"]):
                raise ValueError(f"its table lacks rounds: {'; '.join(failures)}")
        except (OSError, ValueError, LookupError, subprocess.CalledProcessError) as error:
            failed.append(name)
            print(f"== {name}: FAILED: {error}", flush=True)
    print(f"The tables are in {', '.join(pages.PAGES)}, below {root}.")
    if failed:
        sys.exit(f"tables: these parts have failed: {' '.join(failed)}")


if __name__ == "__main__":
    try:
        main()
    except machine.Unsuitable:
        sys.exit(f"tables: {tempfile.gettempdir()} is in memory: set TMPDIR to a directory on a disk")
    except (OSError, subprocess.CalledProcessError, tools.NotBuilt) as failure:
        sys.exit(f"tables: {failure}")
