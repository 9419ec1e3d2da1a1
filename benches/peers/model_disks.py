#!/usr/bin/env python3
"""Runs a command on three model disks: journaled ext4 with a latency, and any number of requests at once.

    benches/peers/model_disks.py --latency-us 2000 -- sh -c 'target/release/examples/load --disks $MODEL_DISKS'

MODEL_DISKS has the directories with commas between them, and MODEL_DISK_0 to MODEL_DISK_2 one each.
Only the command sees the disks, and they are removed when it ends. Needs root.
"""

import argparse
import os
import signal
import subprocess
import sys

sys.dont_write_bytecode = True

from harness.machine import Unsuitable
from harness.model_disks import ModelDisks, Speed
from harness.tools import NotBuilt


def run(command: list[str], directories: list[str]) -> int:
    """Runs the command, and returns its exit status as a shell does."""
    each = {f"MODEL_DISK_{number}": directory for number, directory in enumerate(directories)}
    process = subprocess.Popen(command, env={**os.environ, **each, "MODEL_DISKS": ",".join(directories)})
    for forwarded in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(forwarded, lambda number, _: process.send_signal(number))
    status = process.wait()
    return 128 - status if status < 0 else status


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--latency-us", type=int, required=True, help="latency of each request")
    parser.add_argument("--iops", type=int, default=0, help="quota of each disk, in requests per second (default: none)")
    parser.add_argument("command", nargs="+", help="the program and its arguments, after --")
    args = parser.parse_args()
    speed = Speed(args.latency_us, args.iops)
    try:
        speed.check()
    except ValueError as error:
        parser.error(str(error))
    try:
        with ModelDisks() as disks:
            disks.set(*speed)
            sys.exit(run(args.command, disks.directories))
    except (Unsuitable, NotBuilt, OSError) as error:
        sys.exit(f"model_disks: {error}")


if __name__ == "__main__":
    main()
