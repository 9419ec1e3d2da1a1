"""The parts of the page. A part is one command, and the table that is made of its output."""

from __future__ import annotations

from typing import NamedTuple

from harness.page import render
from harness.page.render import Headline, figures


class Part(NamedTuple):
    command: str
    render: render.Render
    # Options that replace those of the command in a quick run, besides one round of one second.
    quick: str = ""


RUN = "benches/peers/run"
ROUNDS = "--rounds 3 --seconds 5"
AERON = f"{ROUNDS} --warm-up 3"
BRIEF = f"{ROUNDS} --warm-up 2"
QUICK_WARM_UP = "--warm-up 1,aeron-jvm=0"
LAYOUTS = "--ringraft shared,per-stage,driven"
# The plot joins these rates to those of the part `rates`. On two cores no system holds the last
# one, so each curve ends at its saturation.
HIGH_RATES = ",".join(f"rate-{rate}" for rate in (500_000, 1_000_000, 2_000_000, 4_000_000))
START = "benches/peers/zookeeper --only start --start-nodes 500000 --rounds 3"
ZOOKEEPER = render.servers("ringraft-zookeeper", "ZooKeeper")

PARTS = {
    "rates": Part(
        f"{RUN} --only aeron,floor {AERON} --cases rate-10000,rate-100000,rate-250000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300,rate-3000",
    ),
    "cloud": Part(
        f"{RUN} --only aeron,floor --model-disks 500 --ringraft submit-thread {AERON} --cases rate-10000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "low-latency": Part(
        f"{RUN} --only aeron,floor --ringraft submit-thread,no-pause,shared+no-pause,per-stage+no-pause,driven+no-pause {AERON} --cases rate-10000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "fast-disk": Part(
        f"{RUN} --only aeron,floor --fast-disk {LAYOUTS} {BRIEF} --cases rate-1000,rate-10000,rate-100000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "timers": Part(
        f"{RUN} --only aeron,floor --own-disks {AERON} --cases rate-10000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "groups-rates": Part(
        f"{RUN} --only dragonboat {AERON} --cases groups-64-rate-5000,groups-64-rate-100000,groups-64-rate-250000",
        render.systems,
        f"{QUICK_WARM_UP} --cases groups-64-rate-3000",
    ),
    # These follow the moderate rates, because a disk may be slow after much data.
    "plot": Part(
        f"{RUN} --only aeron,floor {AERON} --cases {HIGH_RATES}",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-4000000",
    ),
    "layouts": Part(
        f"{RUN} --only floor {LAYOUTS},submit-thread {BRIEF} --cases replicated-16-1,replicated-16-16384",
        render.systems,
        f"{QUICK_WARM_UP} --cases replicated-16-1",
    ),
    "writes": Part(
        f"{RUN} --only aeron,floor {AERON} --cases replicated-16-1,replicated-16-16384,client-16-16384",
        render.systems,
        QUICK_WARM_UP,
    ),
    "sizes": Part(
        f"{RUN} --only aeron,bandwidth {AERON} --cases replicated-256-8192,replicated-1024-2048,replicated-4096-512",
        render.systems,
        f"{QUICK_WARM_UP} --cases replicated-4096-512",
    ),
    "single-calls": Part(
        f"{RUN} --only ringraft --ringraft single-calls {AERON} --cases replicated-16-64,replicated-16-16384",
        render.systems,
        f"{QUICK_WARM_UP} --cases replicated-16-64",
    ),
    "tasks": Part(
        f"{RUN} --only openraft {AERON} --cases tasks-1,tasks-1-sessions,tasks-4096,tasks-4096-sessions",
        render.systems,
        QUICK_WARM_UP,
    ),
    "idle-groups": Part(
        f"measure groups --groups 1000 {ROUNDS}",
        figures("all groups have a leader after", "CPU", "memory .*", "disk .*"),
        "--groups 10",
    ),
    "failover": Part("measure failover --rounds 5 --kills 4", figures("from the kill .*"), "--kills 2"),
    "guarded-reads": Part(f"measure guarded-reads {ROUNDS}", figures(".* / .*")),
    "groups": Part(f"measure groups {ROUNDS}", figures("64 groups", ".* / .*")),
    "log": Part(f"{RUN} --only raft-engine {ROUNDS} --cases log-1", render.systems),
    "counter": Part(f"{RUN} --only redis,valkey {ROUNDS} --cases incr-64-1", render.systems),
    "one-counter": Part(f"{RUN} --only redis {ROUNDS} --cases incr-1-1-one-server,incr-64-1-one-server", render.systems),
    "zookeeper": Part(f"benches/peers/zookeeper --only set --warm-up 20 {ROUNDS}", ZOOKEEPER, "--warm-up 0"),
    "zookeeper-start": Part(START, ZOOKEEPER, "--start-nodes 1000"),
    "zookeeper-stop": Part(f"{START} --clean-stop", ZOOKEEPER, "--start-nodes 1000"),
    "nacos": Part(f"benches/peers/nacos --only grpc-publish,grpc-register {ROUNDS}", render.servers("ringraft-nacos", "rnacos")),
    "libraries": Part(
        f"{RUN} --only jraft,etcd,dragonboat,hashicorp {ROUNDS} --warm-up 2,jraft=20 --cases replicated-16-1024",
        render.systems,
        QUICK_WARM_UP,
    ),
    "embedding": Part(f"measure embedding {ROUNDS}", figures(".*subscriber.*", "memory of a timer .*")),
}
# The rows of the table `headline` in the README.
HEADLINES = [
    Headline("16,384 in flight, in batches", "writes", "replicated-16-16384", "ops_per_s"),
    Headline("16,384 in flight, from a client over loopback", "writes", "client-16-16384", "ops_per_s"),
    Headline("8,192 commands of 256 B in flight", "sizes", "replicated-256-8192", "ops_per_s"),
    Headline("1,024 in flight", "libraries", "replicated-16-1024", "ops_per_s", "jraft"),
    Headline("4,096 Tokio tasks", "tasks", "tasks-4096", "ops_per_s", "openraft"),
    Headline("1 Tokio task", "tasks", "tasks-1", "p50_us", "openraft"),
    Headline("1 in flight", "writes", "replicated-16-1", "p50_us"),
    Headline("10,000/s", "rates", "rate-10000", "p50_us"),
    Headline("250,000/s", "rates", "rate-250000", "p50_us"),
    Headline("10,000/s, model of a 0.5 ms cloud disk", "cloud", "rate-10000", "p50_us"),
    Headline("10,000/s, model of a 0.5 ms cloud disk", "cloud", "rate-10000", "p99_us"),
    Headline("10,000/s, flushes as timers of 0.5 ms", "timers", "rate-10000", "p50_us"),
]
