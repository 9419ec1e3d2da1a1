"""The parts of the pages. A part is one command, and the table that is made of its output."""

from typing import NamedTuple

from harness.page import render, slices
from harness.page.render import Headline, figures


class Part(NamedTuple):
    command: str
    render: render.Render
    # Options that replace those of the command in a quick run, besides one round of one second.
    quick: str = ""


RUN = "benches/peers/run"
SLICES = "benches/peers/latency.py"
ROUNDS = "--rounds 3 --seconds 5"
SETTLED = f"{ROUNDS} --warm-up 3"
# Aeron gets the best of its settings, so our best documented one stands beside our default.
AERON = "--only aeron --ringraft driven"
# The differences under light loads are small, so they get more and shorter rounds.
CLOSE = "--rounds 7 --seconds 1 --warm-up 1"
BRIEF = f"{ROUNDS} --warm-up 2"
DETAIL = "--rounds 3 --seconds 3 --warm-up 2"
QUICK_WARM_UP = "--warm-up 1,aeron-jvm=0"
RATES = ",".join(f"rate-{rate}" for rate in (10_000, 100_000, 1_000_000, 4_000_000))
START = "benches/peers/zookeeper --only start --start-nodes 500000 --rounds 3"
ZOOKEEPER = render.servers("ringraft-zookeeper", "ZooKeeper")

PARTS = {
    # The low rates come first, because a disk may be slow after much data.
    "light-loads": Part(
        f"{SLICES} --disks disk,cloud,fast --loads one,1000/s,10000/s,100000/s --ringraft submit-thread,flush-thread --seconds 0.2",
        slices.latencies,
        "--disks disk --loads one --seconds 0.1",
    ),
    "cloud": Part(
        f"{RUN} {AERON} --model-disks 500 {SETTLED} --cases rate-10000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "timers": Part(
        f"{RUN} {AERON} --own-disks {SETTLED} --cases rate-10000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "groups-rates": Part(
        f"{RUN} --only dragonboat {SETTLED} --cases groups-64-rate-5000,groups-64-rate-100000",
        render.systems,
        f"{QUICK_WARM_UP} --cases groups-64-rate-3000",
    ),
    "latency": Part(
        f"{RUN} {AERON} {CLOSE} --cases replicated-16-1,{RATES}",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300,rate-3000",
    ),
    "writes": Part(
        f"{RUN} {AERON} {SETTLED} --cases replicated-16-16384,client-16-16384",
        render.systems,
        QUICK_WARM_UP,
    ),
    "sizes": Part(
        f"{RUN} {AERON} {SETTLED} --cases replicated-256-8192,replicated-4096-512",
        render.systems,
        f"{QUICK_WARM_UP} --cases replicated-4096-512",
    ),
    "tasks": Part(
        f"{SLICES} --disks disk --loads session,typed,typed-12000,typed-one --ringraft follower --aeron none --openraft all",
        slices.rates,
        "--loads typed --openraft single+gather",
    ),
    "libraries": Part(
        f"{RUN} --only jraft,etcd,dragonboat,hashicorp {ROUNDS} --warm-up 2,jraft=20 --cases replicated-16-1024",
        render.systems,
        QUICK_WARM_UP,
    ),
    "idle-groups": Part(
        f"measure groups --groups 1000 {ROUNDS}",
        figures("all groups have a leader after", "CPU", "memory .*", "disk .*"),
        "--groups 10",
    ),
    "hosts": Part("measure hosts --groups 4000 --rounds 1", figures(".*"), "--groups 10"),
    "typed": Part("measure typed --rounds 3 --seconds 1", figures(".*: typed / bytes")),
    "typed-state": Part("measure typed-state --rounds 3 --seconds 15", figures(".*"), "--keys 1000"),
    "failover": Part("measure failover --rounds 5 --kills 4", figures("from the kill .*"), "--kills 2"),
    "groups": Part(f"measure groups {ROUNDS}", figures("64 groups", ".* / .*")),
    "log": Part(f"{RUN} --only raft-engine {ROUNDS} --cases log-1", render.systems),
    "counter": Part(f"{RUN} --only redis,valkey {ROUNDS} --cases incr-64-1,incr-1-1-one-server,incr-64-1-one-server", render.systems),
    "scripts": Part(f"{RUN} --only redis,valkey --rounds 3 --seconds 2 --cases script-64", render.systems),
    "zookeeper": Part(f"benches/peers/zookeeper --only set --warm-up 20 {ROUNDS}", ZOOKEEPER, "--warm-up 0"),
    "zookeeper-start": Part(START, ZOOKEEPER, "--start-nodes 1000"),
    "zookeeper-stop": Part(f"{START} --clean-stop", ZOOKEEPER, "--start-nodes 1000"),
    "nacos": Part(f"benches/peers/nacos --only grpc-publish,grpc-register {ROUNDS}", render.servers("ringraft-nacos", "rnacos")),
    "settings": Part(
        f"{RUN} --only floor --ringraft park,submit-thread,no-pause,shared,per-stage,driven {DETAIL} --cases rate-10000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "peak": Part(
        f"{RUN} --only ringraft --ringraft single-calls,submit-thread,per-stage {DETAIL} --cases replicated-16-16384",
        render.systems,
        QUICK_WARM_UP,
    ),
    "paths": Part("measure paths --rounds 5", figures(".*: p50 of one", ".*: peak")),
    "guarded-reads": Part("measure guarded-reads --rounds 3 --seconds 3", figures(".* / .*")),
    "embedding": Part("measure embedding --rounds 3 --seconds 3", figures(".*subscriber.*", "memory of a timer .*")),
}
# The part that the plot shows.
PLOTTED = "latency"
# The rows of the table `headline` in the README.
HEADLINES = [
    Headline("commits/s, 16,384 in flight", "writes", "replicated-16-16384"),
    Headline("commits/s, 8,192 commands of 256 B in flight", "sizes", "replicated-256-8192"),
    Headline("commits/s, 1,024 in flight", "libraries", "replicated-16-1024", "jraft"),
]
# Its further rows.
SLICE_HEADLINES = [
    slices.Headline("commits/s, 4,096 async tasks on a typed `Replica`", "tasks", "disk", "typed"),
    slices.Headline("p50 / p99 in ms, at 10,000 commits/s", "light-loads", "disk", "10000/s"),
    slices.Headline("p50 / p99 in ms, 1 in flight", "light-loads", "disk", "one"),
    slices.Headline("the same with the submit thread, which most kernels need", "light-loads", "disk", "one", "submit-thread"),
    slices.Headline("the same without io_uring, as in most containers", "light-loads", "disk", "one", "flush-thread"),
]
