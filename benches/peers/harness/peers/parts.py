"""Peers of single parts of the project: rings, and logs on disk."""

from harness import tools
from harness.peers import base

# Time beyond the measured window, for start, warm-up and stop.
SPARE_SECONDS = 60


class RustRing(base.RustPeer):
    """A ring that the Rust driver selects by name."""

    package = "rings"
    cases = base.RINGS

    def __init__(self, key, name, conditions):
        self.key, self.name, self.conditions = key, name, conditions

    def measure(self, case, seconds, processes):
        argv = [tools.rust_driver("rings"), "--ring", self.key, "--burst", case.batch, "--seconds", seconds]
        return base.last_json(processes.run(argv, seconds + SPARE_SECONDS))


RUST_RINGS = [
    RustRing("disruptor", "disruptor (Rust)", "{version}; a burst is one publish; BusySpin"),
    RustRing("crossbeam", "crossbeam-channel", "{version}; bounded; a slot at a time"),
    RustRing("rtrb", "rtrb", "{version}; a burst is one chunk; reads in chunks"),
]


class RaftEngine(base.RustPeer):
    """TiKV's log engine."""

    key = "raft-engine"
    name = "raft-engine"
    package = "logs"
    cases = base.LOGS
    conditions = "{version}; write with sync; default options (LZ4 from 8 KiB)"

    def measure(self, case, seconds, processes):
        argv = [tools.rust_driver("logs"), "--log", "raft-engine", "--data", processes.directory]
        argv += ["--batch", case.batch, "--payload", case.payload, "--seconds", seconds]
        return base.last_json(processes.run(argv, seconds + SPARE_SECONDS))
