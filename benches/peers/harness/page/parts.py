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


RUN = "benches/peers/run --max-stolen 100"
AERON = f"{RUN} --only aeron --aeron packed-yield --keep --seconds 1 --warm-up ringraft=0.5,aeron=1,aeron-jvm=20"
QUICK_WARM_UP = "--warm-up 1,aeron-jvm=0"

# The README's rows have ten rounds, and the others five. Three must do where a round is long.
PARTS = {
    "writes": Part(
        f"{AERON} --rounds 10 --cases replicated-16-1,replicated-16-16384,replicated-16-16384-single-calls,client-16-16384",
        render.systems_with_p99,
        QUICK_WARM_UP,
    ),
    "rates": Part(
        f"{AERON} --rounds 10 --cases rate-10000,rate-100000,rate-500000,rate-2000000",
        render.systems_with_p99,
        f"{QUICK_WARM_UP} --seconds 4 --cases rate-300,rate-3000",
    ),
    "own-disks": Part(f"{AERON} --own-disks --rounds 5 --cases rate-10000,rate-100000", render.systems, f"{QUICK_WARM_UP} --cases rate-300"),
    "apply-lag": Part(f"{RUN} --keep --seconds 1 --warm-up 0.3 --rounds 5 --cases apply-lag-1,apply-lag-3", render.systems),
    "reads": Part("measure reads --rounds 3 --seconds 1", render.reads),
    "many-reads": Part("measure reads --clients 4096 --rounds 3 --seconds 1", figures("leader, linearizable")),
    "failover": Part("measure failover --rounds 5 --kills 4", figures("from the kill .*"), "--kills 2"),
    "idle": Part("measure idle --rounds 5 --seconds 2", figures(".*")),
    "embedding": Part("measure embedding --rounds 5 --seconds 1", figures(".*subscriber.*", "memory of a timer .*")),
    "members": Part(
        "measure members --rounds 5 --seconds 1 --cycles 1 --transfers 2 --removals 1",
        figures("(before|a node catches up|the voters change): p50", ".*: longest wait", "elections .*", ".*writes failed"),
    ),
    "guards": Part("measure guards --rounds 5 --seconds 1", figures(".* / no guard: 4096 in flight")),
    "groups": Part("measure groups --rounds 5 --seconds 1", figures("[^:/]*", ".* / .*", ".*: CPU per commit")),
    "idle-groups": Part(
        "measure groups --groups 1000 --rounds 5 --seconds 1",
        figures("all groups .*", "CPU", "threads", "memory .*", "disk .*", "scrape .*", "size .*"),
        "--groups 10",
    ),
    "libraries": Part(
        f"{RUN} --only jraft,etcd,dragonboat,hashicorp --keep --seconds 1 --warm-up 2,jraft=20 --rounds 3 --cases replicated-16-1024",
        render.systems,
        QUICK_WARM_UP,
    ),
    "counter": Part(f"{RUN} --only redis,valkey --keep --seconds 1 --rounds 5 --cases incr-64-1,incr-64-16", render.systems_with_p99),
    "log": Part(f"{RUN} --only raft-engine --seconds 1 --rounds 5 --cases log-1", render.systems),
    "zookeeper": Part(
        "benches/peers/zookeeper --only set-1,set,get --warm-up 20 --rounds 5 --seconds 1",
        render.servers("ringraft-zookeeper", "ZooKeeper"),
        "--warm-up 0",
    ),
    "nacos": Part(
        "benches/peers/nacos --only grpc-publish,grpc-get,grpc-register --rounds 3 --seconds 2",
        render.servers("ringraft-nacos", "rnacos"),
    ),
    # These parts come last, because a disk may be slow for a while after so much data.
    "zookeeper-start": Part(
        "benches/peers/zookeeper --only start --start-nodes 1000000 --rounds 3",
        render.servers("ringraft-zookeeper", "ZooKeeper"),
        "--start-nodes 1000",
    ),
    "medium": Part(f"{AERON} --rounds 5 --cases replicated-128-4096,replicated-1024-4096", render.systems, QUICK_WARM_UP),
    "snapshots": Part(
        "measure snapshots --bytes 256MiB --rounds 3",
        figures("take", "install", "install: memory growth", "disk, sequential write", "writes p.., (undisturbed|beside a plain file|taking|installing)"),
        "--bytes 64MiB",
    ),
    "store": Part("benches/store 3", render.store),
    "long": Part(
        "measure goals --rounds 3 --seconds 1 --snapshot-every-bytes 268435456",
        figures(r"\d+ .iB(, .*|: nodes / streams)"),
        "--snapshot-every-bytes 16777216",
    ),
}
