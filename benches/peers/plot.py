#!/usr/bin/env python3
"""Measures ringraft, Aeron Cluster and the floor at several rates, and draws p50 and p99 as an SVG.

    benches/peers/plot.py docs/latency.svg
    benches/peers/plot.py docs/latency.svg --save results.json --rounds 3 --aeron packed-yield,inline-yield
    benches/peers/plot.py docs/latency.svg --results results.json

Other options go to `benches/peers/run`. The plot has one round, unless --rounds is given.
"""

import argparse
import json
import signal
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True

from harness import chart, report

RATES = "10000,30000,100000,300000,1000000,2000000,4000000"
DEFAULTS = ["--only", "aeron,floor", "--rounds", "1"]


def measure(rates: str, options: list[str]) -> str:
    """Runs the harness, and returns its JSON."""
    cases = ",".join(f"rate-{rate}" for rate in rates.split(","))
    argv = [sys.executable, str(Path(__file__).with_name("run")), "--json", "--cases", cases, *DEFAULTS, *options]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as run:
        # The harness stops its processes when it gets this signal.
        signal.signal(signal.SIGTERM, lambda *_: run.terminate())
        output, _ = run.communicate()
    if not output:
        sys.exit(run.returncode or 1)
    return output


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False)
    parser.add_argument("svg", type=Path, help="the file to write")
    parser.add_argument("--rates", default=RATES, help="commands per second (default: %(default)s)")
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--save", type=Path, metavar="JSON", help="also write the results to this file")
    source.add_argument("--results", type=Path, metavar="JSON", help="draw these results of --save or `run --json`, and measure nothing")
    args, options = parser.parse_known_args()
    if args.results and options:
        parser.error(f"{' '.join(options)}: --results measures nothing")
    for path in (args.svg, args.save):
        if path and not path.parent.is_dir():
            parser.error(f"{path.parent}: no such directory")
    try:
        text = args.results.read_text(encoding="utf-8") if args.results else measure(args.rates, options)
        if args.save:
            args.save.write_text(text, encoding="utf-8")
        results = json.loads(text)
        print(report.table(results["rows"]))
        args.svg.write_text(chart.draw(results), encoding="utf-8")
    except (json.JSONDecodeError, KeyError, TypeError):
        sys.exit(f"plot: {args.results or 'the output of the harness'} has no results of `run --json`")
    except (OSError, ValueError) as error:
        sys.exit(f"plot: {error}")
    gaps = [f"{name}: {reason}" for name, reason in results["absent"].items()] + results["failures"]
    if gaps:
        sys.exit(f"plot: {args.svg} is incomplete: {'; '.join(gaps)}")


if __name__ == "__main__":
    main()
