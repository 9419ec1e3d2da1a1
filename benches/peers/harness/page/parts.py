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
AERON = f"{RUN} --only aeron --aeron packed-yield --keep --seconds 2 --warm-up ringraft=1,aeron=2,aeron-jvm=20"
QUICK_WARM_UP = "--warm-up 1,aeron-jvm=0"

PARTS = {
    "writes": Part(
        f"{AERON} --rounds 5 --cases replicated-16-1,replicated-16-1-driven,replicated-16-16384,replicated-16-16384-single-calls,client-16-16384",
        render.systems,
        QUICK_WARM_UP,
    ),
    "own-disks": Part(
        f"{AERON} --own-disks --rounds 10 --cases rate-2000,rate-10000,rate-100000,rate-500000",
        render.systems,
        f"{QUICK_WARM_UP} --cases rate-300",
    ),
    "rates": Part(
        f"{AERON} --rounds 10 --cases rate-10000,rate-100000,rate-500000,rate-2000000",
        render.systems,
        f"{QUICK_WARM_UP} --seconds 4 --cases rate-300,rate-3000",
    ),
    "apply-lag": Part(f"{RUN} --keep --seconds 2 --warm-up 1 --rounds 5 --cases apply-lag-1,apply-lag-3", render.systems),
    "reads": Part("measure reads --rounds 3 --seconds 1", render.reads_and_writes),
    "many-reads": Part("measure reads --clients 4096 --rounds 3 --seconds 1", render.reads),
    "failover": Part("measure failover --rounds 2 --kills 10", figures("from the kill .*"), "--kills 2"),
    "slow": Part("measure slow --rounds 2 --seconds 2 --apply-us 100", figures(".* / healthy", "one follower .*: memory growth")),
    "idle": Part("measure idle --rounds 3 --seconds 3", figures(".*")),
    "embedding": Part("measure embedding --rounds 3 --seconds 1", figures(".*subscriber.*", ".*timer.*")),
    "members": Part(
        "measure members --rounds 3 --seconds 1 --cycles 1 --transfers 4 --removals 1",
        figures("before: p99", ".*: p99 / before", ".*: longest wait( just before)?", "elections .*", ".*writes failed"),
    ),
    "guards": Part("measure guards --rounds 3 --seconds 1", figures(".* / no guard.*")),
    "groups": Part("measure groups --rounds 3 --seconds 2", figures(".*")),
    "idle-groups": Part(
        "measure groups --groups 1000 --rounds 3 --seconds 2",
        figures("all groups .*", "CPU", "threads", "memory .*", "disk .*", "scrape .*", "size .*"),
        "--groups 10",
    ),
    "options": Part("measure limits --only threads --rounds 2 --seconds 1", figures(".*: commits/s", ".*: CPU per commit")),
    "libraries": Part(
        f"{RUN} --only jraft,etcd,dragonboat,hashicorp,openraft --seconds 2 --warm-up 2,jraft=20 --rounds 3 --cases replicated-16-1024",
        render.systems,
        QUICK_WARM_UP,
    ),
    "counter": Part(f"{RUN} --only redis,valkey --keep --seconds 1 --rounds 3 --cases incr-64-1,incr-64-16", render.systems),
    "log": Part(f"{RUN} --only raft-engine --seconds 1 --rounds 3", render.systems),
    "ring": Part(f"{RUN} --only disruptor,crossbeam,rtrb --seconds 1 --rounds 3", render.systems),
    "zookeeper": Part(
        "benches/peers/zookeeper --only set-1,set,get --warm-up 20 --rounds 5 --seconds 2",
        render.servers("ringraft-zookeeper", "ZooKeeper"),
        "--warm-up 0",
    ),
    "nacos": Part(
        "benches/peers/nacos --only grpc-publish,grpc-get,grpc-register --rounds 3 --seconds 2",
        render.servers("ringraft-nacos", "rnacos"),
    ),
    # These parts come last, because a disk may be slow for a while after so much data.
    "zookeeper-start": Part("benches/peers/zookeeper --only start --rounds 3", render.servers("ringraft-zookeeper", "ZooKeeper"), "--only set-1"),
    "medium": Part(f"{AERON} --rounds 5 --cases replicated-128-4096,replicated-1024-4096", render.systems, QUICK_WARM_UP),
    "snapshots": Part(
        "measure snapshots --bytes 512MiB --rounds 3",
        figures("take", "install", "install: (transfer|memory growth)", "disk, sequential write( beside the writes)?", "(writes p..|duration), [^/]*"),
        "--bytes 64MiB",
    ),
    "long": Part(
        "measure goals --rounds 3 --seconds 1 --snapshot-every-bytes 268435456",
        figures(r"\d+ .iB(, .*|: written .*|: nodes / streams)"),
        "--snapshot-every-bytes 16777216",
    ),
    "store": Part("benches/store 3", render.store),
}
