"""The limits of the machine, measured like systems: the floor of a latency, and the bandwidth of the disk."""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness import tools
from harness.peers import base
from harness.processes import Processes

NODE_COUNT = 3
# Time beyond the warm-up and the window, to fill the files.
SPARE_SECONDS = 60
# On a model of cloud volumes the floor has up to so many writes in flight, like ringraft's journal.
# Closer writes would only saturate the model's server.
OVERLAPPING_WRITES = 8
MIN_SPACING_US = 200
# The bytes of one write of a stream, and of its file, which it overwrites as a log reuses segments.
STREAM_WRITE_BYTES = base.BYTES_IN_FLIGHT
STREAM_FILE_BYTES = 256 << 20


class Floor(base.Peer):
    """`floor.c`: three durable writes and four messages for each batch, and nothing else."""

    key = "floor"
    name = "the floor"
    is_limit = True
    conditions = "NOT a system: three durable writes and four short messages for each batch, in C; {writes}"
    warm_up = 1
    program = os.path.join(tools.CACHE, "floor")
    flags: tuple[str, ...] = ()

    def supports(self, case: base.Case) -> bool:
        """The cases that are about the latency of one group."""
        return case.plain() in (base.replicated(16, 1), base.at_rate(case.rate))

    def tool_missing(self) -> str | None:
        return "no cc: install a C compiler" if tools.missing("cc") else None

    def install(self) -> None:
        tools.build_c("floor.c", self.program, "-pthread")

    def measure(self, case: base.Case, seconds: int, processes: Processes) -> dict[str, Any]:
        argv = [self.program, *self.flags, *base.shape(case, seconds), "--warm", case.warm_up]
        directories = [processes.directory] * NODE_COUNT
        writes = "direct writes through io_uring"
        if self.tmpfs:
            argv.append("--blocking")
            writes = "`pwrite` and `fdatasync`"
        if self.disks:
            directories = processes.resources.enter_context(self.disks.temporary_directories())
            latency_us, iops = self.disks.speed
            # Under a quota, writes that overlap would only queue.
            if not iops:
                argv += ["--spacing-us", max(MIN_SPACING_US, latency_us // OVERLAPPING_WRITES)]
                writes += ", which overlap"
        environment = self.tmpfs.environment if self.tmpfs else {}
        output = processes.run([*argv, *directories], case.warm_up + seconds + SPARE_SECONDS, environment)
        return {**base.last_json(output), "writes": writes}


class PollingFloor(Floor):
    """The floor without wake-ups, which is the limit for a system that polls."""

    name = "the floor, polling"
    flags = ("--poll",)


class Bandwidth(base.Peer):
    """Three streams that only write and flush. Their rate is that of the commands that fit into each."""

    key = "bandwidth"
    name = "the disk's bandwidth"
    is_limit = True
    cases = base.SIZES
    conditions = f"NOT a system: three streams of `pwrite` and `fdatasync`, {STREAM_WRITE_BYTES >> 20} MiB at a time, over written blocks"

    def measure(self, case: base.Case, seconds: int, processes: Processes) -> dict[str, Any]:
        with contextlib.ExitStack() as stack:
            files = []
            for node in range(NODE_COUNT):
                files.append(os.open(os.path.join(processes.directory, f"stream-{node}"), os.O_WRONLY | os.O_CREAT, 0o600))
                stack.callback(os.close, files[-1])
            pool = stack.enter_context(ThreadPoolExecutor(NODE_COUNT))
            list(pool.map(_fill, files))
            rates = list(pool.map(_stream, files, [seconds] * NODE_COUNT))
        return {"ops_per_s": sum(rates) / NODE_COUNT / case.payload}


def _write(file: int, block: bytes, offset: int) -> None:
    if os.pwrite(file, block, offset) != len(block):
        raise OSError("a write was cut short: the disk is probably full")
    os.fdatasync(file)


def _fill(file: int) -> None:
    block = b"\x5a" * STREAM_WRITE_BYTES
    for offset in range(0, STREAM_FILE_BYTES, len(block)):
        _write(file, block, offset)


def _stream(file: int, seconds: int) -> float:
    """Returns the bytes per second."""
    block, written, begin = b"\x5a" * STREAM_WRITE_BYTES, 0, time.monotonic()
    while (took := time.monotonic() - begin) < seconds:
        _write(file, block, written % STREAM_FILE_BYTES)
        written += len(block)
    return written / took
