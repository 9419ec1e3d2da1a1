"""The situations that both the checks and the benchmarks bring about."""

import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic as now

from network import MBIT, Network
from servers import (
    HUNG,
    MB,
    MEMBERS,
    cluster,
    counters,
    holds_within,
    hosts,
    until,
    verdict,
)

# Bytes on a link for each byte of data, with all headers and heartbeats.
MAX_OVERHEAD = 1.15
# The links that a load keeps full.
FULL_MS = 30
FULL_MBIT = 20
# Jumbo frames spare the router most of its work on fast and on full links.
JUMBO_MTU = 9000
# The weight of a case beside which no other runs.
ALONE = sys.maxsize


@dataclass(frozen=True)
class Case:
    name: str
    # Returns the figures, or raises `Miss`.
    run: Callable[[], str]
    # How many of the jobs it takes, by its need for CPU time.
    weight: int = 1


class Backlog:
    """Node 3 has missed some data. It runs again, and is still cut off."""

    def __init__(self, network: Network, groups: int | None, length: int, kind: str) -> None:
        self.network = network
        self.needs_snapshot = kind == "snapshot"
        leader, other, self.follower = cluster(network, groups)
        self.follower.stop()
        self.length = leader.fill(length)
        if self.needs_snapshot:
            leader.compact()
            other.compact()
        self.goal = leader.progress()
        network.shape([3], MEMBERS, loss=1)
        self.follower.start()
        until("node 3 runs", self.follower.answers)
        self.earlier_bytes = network.bytes_to(3)

    def overhead(self) -> float:
        return (self.network.bytes_to(3) - self.earlier_bytes) / self.length

    def deliver(self, ms: int, mbit: int, loss: float, limit: float) -> float:
        """Connects node 3. Returns the seconds from its first packet until it has applied all."""
        self.network.shape([3], MEMBERS, ms, mbit, loss)
        until("a packet reaches node 3", self.overhead)
        begin = now()
        has_all = holds_within(limit, lambda: self.follower.progress() >= self.goal)
        seconds = now() - begin
        verdict(has_all, f"unfinished after {limit} s and {self.overhead():.2f} x its bytes")
        assert self.follower.has_restored() == self.needs_snapshot, "the data took the other way"
        return seconds


class FullLinks:
    """Clients of node 1 keep the links full until the case ends."""

    def __init__(self, groups: int | None) -> None:
        self.network = Network(JUMBO_MTU)
        servers = cluster(self.network, groups, slow_disk=True)
        self.loaded = servers[0]
        self.followers = servers[1:]
        self.network.shape(MEMBERS, MEMBERS, FULL_MS, FULL_MBIT)
        self.loaded.saturate()
        self.commit(8 * MB)

    def commit(self, length: int) -> None:
        goal = self.loaded.acknowledged_bytes() + length
        until(f"{length // MB} MB are acknowledged",
              lambda: self.loaded.acknowledged_bytes() >= goal, 60)

    def disturb(self, kind: str, seconds: float) -> None:
        """A `stall` stops the disks of both followers, and a `cut` both links of the leader."""
        if kind == "cut":
            self.network.shape([1], MEMBERS, loss=1)
        else:
            for follower in self.followers:
                follower.delay_flushes(HUNG)
        time.sleep(seconds)
        self.network.shape([1], MEMBERS, FULL_MS, FULL_MBIT)
        for follower in self.followers:
            follower.delay_flushes(0)


class Overload:
    """Offers node 1 twice the load that its links carry, and measures the second half of the time.

    A half is longer than the timeout of a command. The case has to run alone: when another one
    stalls the disk, the buffers grow in one step, which looks like a backlog that grows.
    """

    HALF_SECONDS = 20

    def __init__(self, groups: int) -> None:
        network = Network(JUMBO_MTU)
        servers = hosts(network, groups)
        leader = servers[0]
        network.shape(MEMBERS, MEMBERS, FULL_MS, FULL_MBIT)
        first = leader.ask("load", 2 * FULL_MBIT * MBIT, 1 << 60)
        time.sleep(self.HALF_SECONDS)
        begin = now()
        acknowledged = leader.acknowledged_bytes()
        carried = network.bytes_to(2)
        memory = leader.anonymous_bytes()
        time.sleep(self.HALF_SECONDS)
        self.acknowledged_bytes = leader.acknowledged_bytes() - acknowledged
        self.capacity_bytes = (now() - begin) * FULL_MBIT * MBIT
        self.carried_bytes = network.bytes_to(2) - carried
        self.counts = {name: count - first[name] for name, count in leader.ask("counts").items()}
        final_memory = leader.anonymous_bytes()
        # The excess load of this half is as large as the capacity.
        self.is_memory_flat = final_memory - memory < 0.1 * self.capacity_bytes
        self.figures = (f"anonymous memory {memory / MB:.0f} MB, then {final_memory / MB:.0f} MB; "
                        f"{self.counts['busy']} Busy, {self.counts['timeouts']} timeouts, "
                        f"{self.counts['other_errors']} other errors")


class Failover:
    """Kills the leader, and waits until a write succeeds."""

    def __init__(self, flush_seconds: float, ms: int) -> None:
        network = Network()
        servers = counters(network, slow_disk=True)
        network.shape(MEMBERS, MEMBERS, ms)
        for server in servers:
            server.delay_flushes(flush_seconds)
        until("a write succeeds on the slow disks", servers[1].writes)
        leader = servers[0].info("leader")
        verdict(leader != 0, "the group has lost its leader without a fault")
        term = servers[0].info("term")
        servers.pop(leader - 1).process.kill()
        begin = now()
        # A write that went to the dead leader would add its timeout.
        serves = holds_within(60, lambda: any(
            it.info("leader") == it.machine.id and it.writes() for it in servers))
        self.seconds = now() - begin
        self.terms = servers[0].info("term") - term
        verdict(serves, f"no write has succeeded in {self.seconds:.0f} s and {self.terms} terms")
