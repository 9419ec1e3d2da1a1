"""A model of machines on which each node has a disk of its own: the data is on tmpfs, and a flush sleeps.

On one real disk, the flushes of three nodes wait for each other, and a virtual disk also takes their CPU time.
"""

from __future__ import annotations

import os
from typing import Any

from harness import machine, tools
from harness.processes import Failed

# A flush of a network disk, or of an SSD whose cache has no protection against power loss, takes
# about so long.
FLUSH_US = 500
DATA = "/dev/shm"
LABEL = "own disks (a model)"
DESCRIPTION = f"a MODEL of a disk for each node: tmpfs, and a flush sleeps {FLUSH_US} µs"
LIBRARY = os.path.join(tools.CACHE, "own_disks.so")
ENVIRONMENT = {"LD_PRELOAD": LIBRARY}


def prepare(data: str) -> None:
    """Checks the directory, and builds the library that replaces the flushes."""
    kind, _ = machine.file_system(data)
    if kind != "tmpfs":
        raise machine.Unsuitable(f"{data} is on {kind}: a model of disks needs --data with a directory on tmpfs")
    tools.build_c("own_disks.c", LIBRARY, "-shared", "-fPIC", f"-DFLUSH_US={FLUSH_US}")


def check(figures: dict[str, Any], flush_us: int = FLUSH_US) -> None:
    """Refuses the figures of a program whose flushes have evidently missed the model, as those of a static build miss the library."""
    p50_us = figures.get("write_p50_us", figures["p50_us"])
    if p50_us < flush_us:
        raise Failed(f"a write took {p50_us:.0f} µs, less than a flush of the model: the program bypasses the model")
