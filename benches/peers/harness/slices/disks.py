"""The three disks of the comparison. Each gives a directory to each node."""

import contextlib
import fcntl
import os
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass

from harness import machine
from harness.model_disks import (
    DISK_COUNT,
    ModelDisks,
    mount_new_ext4,
    mount_private_tmpfs,
)

NAMES = {
    "disk": "this disk, shared by the nodes",
    "cloud": "a MODEL of a cloud volume for each node, with 0.5 ms",
    "fast": "a MODEL of a fast disk for each node: ext4 on a loop device in memory",
}
CLOUD_LATENCY_US = 500
# Aeron's driver stops with less than 1 GiB free.
FAST_MIB = 3072
LOOP_CTL_ADD = 0x4C80
LOOP_CTL_REMOVE = 0x4C81
# The kernel chooses the number of the device.
ANY_NUMBER = -1
REMOVAL_SECONDS = 10


@dataclass(frozen=True)
class Disks:
    parents: list[str]
    model: ModelDisks | None = None

    def at_full_speed(self) -> contextlib.AbstractContextManager[None]:
        """For the start and the end of a cluster."""
        return self.model.at_full_speed() if self.model else contextlib.nullcontext()

    def new_directories(self, stack: contextlib.ExitStack) -> list[str]:
        return [stack.enter_context(tempfile.TemporaryDirectory(prefix="peers-", dir=it)) for it in self.parents]


@contextlib.contextmanager
def mounted(name: str, data: str) -> Iterator[Disks]:
    """Raises `Unsuitable` if the machine lacks something."""
    with contextlib.ExitStack() as stack:
        if name == "disk":
            machine.require_disk(data)
            yield Disks([data] * DISK_COUNT)
        elif name == "cloud":
            model = stack.enter_context(ModelDisks())
            model.set(CLOUD_LATENCY_US)
            yield Disks(model.directories, model)
        else:
            try:
                parents = _mount_fast_disks(stack)
            except OSError as error:
                raise machine.Unsuitable(f"cannot set up the fast disks: {error}. They need root, Linux 6.6 and 9 GiB of memory") from None
            yield Disks(parents)


def _mount_fast_disks(stack: contextlib.ExitStack) -> list[str]:
    """The devices are new, so that their settings reach no other user of loop devices."""
    control = stack.enter_context(open("/dev/loop-control", "r+b", buffering=0)).fileno()  # noqa: SIM115 (the stack closes it)
    numbers = [fcntl.ioctl(control, LOOP_CTL_ADD, ANY_NUMBER) for _ in range(DISK_COUNT)]
    for number in numbers:
        stack.callback(_remove_device, control, number)
    top = stack.enter_context(tempfile.TemporaryDirectory(prefix="fast-disks-"))
    mount_private_tmpfs(top, stack, size=f"{DISK_COUNT * FAST_MIB + 1}m")
    for number in numbers:
        # The first use of a page is slow in a virtual machine, which would punish a growing log.
        with open(f"{top}/{number}", "wb", buffering=0) as file:
            file.writelines(bytes(1 << 20) for _ in range(FAST_MIB))
        mount_new_ext4(f"{top}/{number}", f"loop{number}", f"{top}/disk-{number}")
    return [f"{top}/disk-{number}" for number in numbers]


def _remove_device(control: int, number: int) -> None:
    """The device is busy until the kernel has finished the unmount."""
    deadline = time.monotonic() + REMOVAL_SECONDS
    while os.path.exists(f"/sys/block/loop{number}") and time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            fcntl.ioctl(control, LOOP_CTL_REMOVE, number)
        time.sleep(0.05)
