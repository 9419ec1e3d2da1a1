"""The parts of the page. A part is one command, and the table that is made of its output."""

from __future__ import annotations

from typing import NamedTuple

from harness.page import render
from harness.page.render import figures


class Part(NamedTuple):
    command: str
    render: render.Render
    # Options that replace those of the command in a quick run, besides one round of one second.
    quick: str = ""


RUN = "benches/peers/run"
ROUNDS = "--rounds 3 --seconds 10"
AERON = f"{ROUNDS} --warm-up 5"
QUICK_WARM_UP = "--warm-up 1,aeron-jvm=0"
START = "benches/peers/zookeeper --only start --start-nodes 500000 --rounds 3"
ZOOKEEPER = render.servers("ringraft-zookeeper", "ZooKeeper")

PARTS = {
    # The README's parts. `writes` is the last of them, because a disk may be slow after much data.
    "rates": Part(
        f"{RUN} --only aeron {AERON} --cases rate-10000,rate-100000,rate-250000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300,rate-3000",
    ),
    "cloud": Part(
        f"{RUN} --model-disks 500 {AERON} --cases rate-10000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "writes": Part(
        f"{RUN} --only aeron {AERON} --cases replicated-16-1,replicated-16-16384,client-16-16384",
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
# These parts are measured beside Aeron Cluster, and each has a table `headline-NAME` in the README.
HEADLINES = ("rates", "cloud", "writes")
