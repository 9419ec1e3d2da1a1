#!/usr/bin/env python3
"""Compares ringraft with Aeron Cluster, with openraft, or with its own settings and builds.

    benches/peers/latency.py
    benches/peers/latency.py --disks fast --loads one,10000/s --ringraft per-stage,park
    benches/peers/latency.py --aeron none --older /tmp/before --quota 1.2 --seconds 1
    benches/peers/latency.py --disks disk --loads typed --ringraft follower,watches --aeron none --openraft all

The systems take turns in short slices, on kept clusters and in a random order. A ratio is the median
of the rounds' ratios. A second copy of ringraft is the control: if it differs from the first one by
more than 10 % twice in a row, the machine is too noisy, and the program prints no table.
"""

import argparse
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
sys.dont_write_bytecode = True

from harness import machine, tools
from harness.peers import aeron, openraft
from harness.processes import Failed
from harness.slices import disks, ratios
from harness.slices.clusters import (
    WORDS,
    AeronCluster,
    Cluster,
    Figures,
    Load,
    OpenraftCluster,
    Ringraft,
)

type Slices = dict[str, list[Figures]]

DEFAULT, CONTROL = "ringraft", "ringraft, a second copy"
OPEN_LOOP_LIMIT = 16384
LOADS = {"one": Load(1), "idle": Load(0), "64": Load(64), "peak": Load(16384), "long": Load(64, payload=64 << 10), "groups": Load(4096, groups=64)}
# Tasks that each await one request. openraft takes part in those that write.
TASKS = {
    "session": Load(4096, tasks="--sessions"),
    "typed": Load(4096, tasks="--typed"),
    "typed-12000": Load(12000, tasks="--typed"),
    "typed-one": Load(1, tasks="--typed"),
    "typed-reads": Load(4096, tasks="--typed --call read"),
    "stale-read": Load(1, tasks="--typed --call stale-read"),
}
LOADS |= TASKS
# The slices of each of a peer's settings before the best ones are chosen.
TRIAL_ROUNDS = 3
JVM_WARM_UP = [Load(16384), Load(OPEN_LOOP_LIMIT, 100_000), Load(1)]
JVM_WARM_UP_SECONDS = 3


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)

    def add_list(option: str, default: str, text: str) -> None:
        parser.add_argument(option, default=default, type=lambda it: [] if it == "none" else it.split(","), help=f"{text} (default: %(default)s)")

    add_list("--disks", ",".join(disks.NAMES), "the models need root")
    add_list("--loads", "one,1000/s,10000/s,100000/s", f"N/s, or {', '.join(LOADS)}")
    add_list("--ringraft", "submit-thread,flush-thread", f"further settings, or none. A setting joins some of these words by +: {', '.join(WORDS)}")
    add_list("--aeron", ",".join(aeron.CANDIDATES), "the settings among which Aeron's best is chosen, or none")
    add_list("--openraft", "none", "the same for openraft, or all; needs --disks disk and loads of tasks that write")
    parser.add_argument("--rounds", type=int, default=ratios.MIN_ROUNDS + 1, help="(default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.3, help="the length of a slice (default: %(default)s)")
    parser.add_argument("--binaries", metavar="DIR", help="take ringraft's load from here, and do not build it")
    parser.add_argument("--older", metavar="DIR", help="the folder with the load of an older build, for the setting `older`, which this adds")
    parser.add_argument("--quota", type=float, metavar="CORES", help="give each cluster of ringraft a control group with this limit; needs root")
    parser.add_argument("--beside-busy", action="store_true", help="run a busy process meanwhile")
    parser.add_argument("--data", default=tempfile.gettempdir(), help="a directory on this disk (default: %(default)s)")
    parser.add_argument("--json", metavar="FILE", help="write the figures of all slices into this file too")
    args = parser.parse_args()
    args.ringraft = list(dict.fromkeys(args.ringraft + ["older"] * bool(args.older)))
    args.openraft = openraft.CANDIDATES if args.openraft == ["all"] else args.openraft
    words = [word for setting in args.ringraft for word in setting.split("+")]
    unknown = [it for it in args.disks if it not in disks.NAMES] + [it for it in args.loads if not load_of(it)]
    unknown += [it for it in words if it not in WORDS] + [it for it in args.aeron if not aeron.is_setting(it)]
    unknown += [it for it in args.openraft if not openraft.is_setting(it)]
    if unknown:
        parser.error(f"unknown: {', '.join(unknown)}. --help lists the disks, loads and settings")
    if args.rounds < ratios.MIN_ROUNDS or not 0.1 <= args.seconds <= 10:
        parser.error(f"--rounds must be at least {ratios.MIN_ROUNDS}, and --seconds from 0.1 to 10")
    if "older" in words and not args.older:
        parser.error("the setting `older` needs --older DIR")
    if args.quota is not None and (args.quota < 0.1 or args.aeron):
        parser.error("--quota must be at least 0.1, and needs --aeron none")
    # Aeron's peak needs the care for its page cache that `run` takes.
    if args.aeron and (lacking := {"idle", "peak", "long", "groups", *TASKS} & set(args.loads)):
        parser.error(f"--loads {','.join(lacking)} needs --aeron none")
    if args.openraft and (args.disks != ["disk"] or not all(it in TASKS and "--call" not in TASKS[it].tasks for it in args.loads)):
        parser.error("--openraft needs --disks disk, and only loads of tasks that write")
    if {"watches", "client"} & set(words) and not all(it in TASKS and "--typed" in TASKS[it].tasks for it in args.loads):
        parser.error("the settings `watches` and `client` need loads of a typed service")
    return args


def load_of(name: str) -> Load | None:
    rate = name.removesuffix("/s")
    return Load(OPEN_LOOP_LIMIT, int(rate)) if rate != name and rate.isdecimal() and int(rate) else LOADS.get(name)


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def start_jvm(args: argparse.Namespace, stack: contextlib.ExitStack) -> aeron.Jvm:
    """Its code is compiled by the time it returns."""
    peer = aeron.Aeron()
    if not peer.is_built():
        peer.install()
    jvm = aeron.Jvm(peer.java("AeronLoad", flags=aeron.JVM_FLAGS), {})
    stack.callback(jvm.stop)
    for setting, load in zip(args.aeron[:1] + args.aeron[-1:] * 2, JVM_WARM_UP, strict=True):
        with contextlib.ExitStack() as cluster:
            AeronCluster(jvm, setting, load, JVM_WARM_UP_SECONDS, disks.Disks([args.data] * 3), cluster).measure()
    return jvm


def best_of(settings: list[str], start: Callable[[str, contextlib.ExitStack], Cluster]) -> list[str]:
    """The two settings of a peer with the lowest p50 in a short trial."""
    p50s = {}
    for setting in settings if len(settings) > 2 else []:
        with contextlib.ExitStack() as stack:
            trial = ratios.take_turns({setting: start(setting, stack)}, TRIAL_ROUNDS)
        p50s[setting] = ratios.middle(trial[setting], "p50_us")
    return sorted(settings, key=lambda it: p50s.get(it, 0))[:2]


def compare(args: argparse.Namespace, jvm: aeron.Jvm | None, load: Load, on: disks.Disks) -> Slices:
    def start_peer(setting: str, stack: contextlib.ExitStack) -> Cluster:
        return AeronCluster(jvm, setting, load, args.seconds, on, stack) if jvm else OpenraftCluster(setting, load, args.seconds, on, stack)

    settings = {DEFAULT: "", CONTROL: ""} | {f"ringraft: `{it}`": it for it in args.ringraft}
    peer, chosen = "Aeron" if jvm else "openraft", best_of(args.aeron or args.openraft, start_peer)
    clusters: dict[str, Cluster] = {}
    with contextlib.ExitStack() as stack:
        with on.at_full_speed():
            # The place of its files and pages may favour a cluster.
            for name, setting in random.sample(list(settings.items()), len(settings)):
                words = setting.split("+") if setting else []
                program = os.path.join(args.older if "older" in words else args.binaries, "load")
                clusters[name] = Ringraft(os.path.abspath(program), words, args.quota).start(load, args.seconds, on, stack)
            clusters |= {f"{peer}: `{it}`": start_peer(it, stack) for it in chosen}
        clusters = {name: clusters[name] for name in settings} | clusters
        os.sync()
        if args.beside_busy:
            busy = stack.enter_context(subprocess.Popen(["sh", "-c", "while kill -0 $PPID; do :; done"], start_new_session=True))
            stack.callback(busy.kill)
        # The first round shows each cluster the speed of the disk.
        ratios.take_turns(clusters, 1)
        return ratios.take_turns(clusters, args.rounds)


def rows(title: str, slices: Slices) -> list[str]:
    """The ratios are to the peer's better setting for each figure, or else to the default of ringraft."""
    references = [it for name, it in slices.items() if not name.startswith(DEFAULT)] or [slices[DEFAULT]]

    def cell(own: list[Figures], key: str, digits: int) -> str:
        best = (max if key == "ops_per_s" else min)(references, key=lambda it: ratios.middle(it, key))
        ratio = ratios.ratio(own, best, key)
        return f"{ratios.middle(own, key):,.{digits}f} ({ratio:.2f} x)" if ratio else ""

    lines = []
    for name, own in slices.items():
        sleeps = f"{ratios.middle(own, 'sleeps'):.2f}" if all("sleeps" in it for it in own) else ""
        cells = [cell(own, "p50_us", 0), cell(own, "p99_us", 0), cell(own, "ops_per_s", 0), f"{ratios.middle(own, 'cores'):.3f}", sleeps]
        lines.append(f"| {title if name == DEFAULT else ''} | {name} | {' | '.join(cells)} |")
    return lines


def main(stack: contextlib.ExitStack) -> None:
    args = arguments()
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit("stopped by a signal"))
    if not args.binaries:
        say("building ringraft ...")
        tools.build_own()
        args.binaries = os.path.dirname(tools.own_example("load"))
    if args.openraft and not openraft.OpenRaft().is_built():
        openraft.OpenRaft().install()
    facts = machine.facts(args.data)
    measured: dict[str, Slices] = {}
    noisy = []
    for disk in args.disks:
        # The JVM begins after the mounts, which it would not see otherwise.
        with disks.mounted(disk, args.data) as on, contextlib.ExitStack() as of_disk:
            jvm = start_jvm(args, of_disk) if args.aeron else None
            for name in args.loads:
                title, load = f"{disk}, {name}", load_of(name)
                assert load
                for _ in range(2):
                    slices = measured[title] = compare(args, jvm, load, on)
                    error = ratios.control_error(slices[CONTROL], slices[DEFAULT])
                    say(f"{title}: the control differs by {error:.0%}")
                    if error <= ratios.CONTROL_SHARE:
                        break
                else:
                    noisy.append(title)
    if args.json:
        json.dump({"machine": facts, "slices": measured}, stack.enter_context(open(args.json, "w", encoding="utf-8")))  # noqa: SIM115 (the stack closes it)
    if noisy:
        sys.exit(f"latency: no table, since two copies of one build differ by more than 10 % in: {'; '.join(noisy)}. Stop other programs, or raise --rounds")
    print("Machine: " + ", ".join(f"{name} {value}" for name, value in facts.items()))
    print(*(f"{it}: {disks.NAMES[it]}" for it in args.disks), f"Medians of {args.rounds} slices of {args.seconds} s.\n", sep="\n")
    print("| disk, load | system | p50, µs | p99, µs | commands/s | cores | sleeps for each command |\n|---|---|---:|---:|---:|---:|---:|")
    print(*(line for title, slices in measured.items() for line in rows(title, slices)), sep="\n")


if __name__ == "__main__":
    try:
        with contextlib.ExitStack() as resources:
            main(resources)
    except (Failed, OSError, machine.Unsuitable, tools.NotBuilt) as failure:
        sys.exit(f"latency: {failure}")
