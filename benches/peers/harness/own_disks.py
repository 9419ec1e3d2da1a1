"""Models of machines on which each node has a disk of its own: the data is on tmpfs, and a flush sleeps.

On one real disk, the flushes of three nodes wait for each other, and a virtual disk also takes their CPU time.
"""

import os
from typing import Any, NamedTuple

from harness import machine, tools
from harness.processes import Failed

DATA = "/dev/shm"
LIBRARY = os.path.join(tools.CACHE, "own_disks.so")


class Model(NamedTuple):
    """A disk on tmpfs. All systems of a run get the same one."""

    label: str
    flush_us: int

    @property
    def description(self) -> str:
        """The model in words, for the conditions of a figure."""
        return f"a MODEL of a disk for each node: tmpfs, and a flush sleeps {self.flush_us} µs"

    @property
    def environment(self) -> dict[str, str]:
        """The variables that put a program on the model."""
        return {"LD_PRELOAD": LIBRARY}


# A flush of a network disk, or of an SSD whose cache has no protection against power loss, takes
# about so long.
TIMERS = Model("own disks (a model)", 500)


def prepare(data: str, model: Model) -> None:
    """Checks the directory, and builds the library that replaces the flushes."""
    kind, _ = machine.file_system(data)
    if kind != "tmpfs":
        raise machine.Unsuitable(f"{data} is on {kind}: a model of disks needs --data with a directory on tmpfs")
    tools.build_c("own_disks.c", LIBRARY, "-shared", "-fPIC", f"-DFLUSH_US={model.flush_us}")


def check(figures: dict[str, Any], flush_us: int) -> None:
    """Refuses the figures of a program whose flushes have evidently missed the model, as those of a static build miss the library."""
    p50_us = figures.get("write_p50_us", figures["p50_us"])
    if p50_us < flush_us:
        raise Failed(f"a write took {p50_us:.0f} µs, less than a flush of the model: the program bypasses the model")
