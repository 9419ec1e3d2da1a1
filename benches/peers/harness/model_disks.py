"""A model of a cloud volume for each node: a latency, any number of requests at once, and a quota.

Each disk is a journaled ext4 on a loop device, over a file that `model_disks.c` serves through FUSE.

The kernel drives the cleanup, so it also follows SIGKILL:
1. The mounts end with the last process of their namespace. The server is outside that namespace.
2. An unmounted loop device detaches itself, and releases its file.
3. The FUSE file system ends with its last file. The server then removes the loop devices, and exits.
"""

import contextlib
import ctypes
import fcntl
import mmap
import os
import shutil
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from harness import tools
from harness.machine import Unsuitable
from harness.processes import tail

DISK_COUNT = 3
BLOCK_BYTES = 4096
# Unmounting waits for the requests in flight.
MAX_LATENCY_US = 10_000_000
# Far more than the server's one thread can answer.
MAX_IOPS = 1_000_000
STOP_SECONDS = 20
SERVER = os.path.join(tools.CACHE, "model_disks")
# Lazy initialization would write during the measurements. Few inodes keep the eager one short.
MKFS = ["mkfs.ext4", "-q", "-j", "-m0", "-N20000", "-Enodiscard,lazy_itable_init=0,lazy_journal_init=0"]

CLONE_NEWNS = 0x20000
MS_REC = 0x4000
MS_SLAVE = 0x80000
MNT_DETACH = 2
LOOP_CONFIGURE = 0x4C0A
LO_FLAGS_AUTOCLEAR = 4
LO_FLAGS_DIRECT_IO = 16
# The fields `fd`, `block_size` and `info.lo_flags` of `struct loop_config`.
LOOP_CONFIG = struct.Struct("=II52xI240x")
_LIBC = ctypes.CDLL(None, use_errno=True)


class Speed(NamedTuple):
    """The latency of a request, and each disk's quota of requests per second. 0 is no quota."""

    latency_us: int = 0
    iops: int = 0

    def check(self) -> None:
        """Raises `ValueError` if a value is out of range."""
        if not (0 <= self.latency_us <= MAX_LATENCY_US and 0 <= self.iops <= MAX_IOPS):
            raise ValueError(f"the latency must be from 0 to {MAX_LATENCY_US} µs, and the quota from 0 to {MAX_IOPS}")

    def __str__(self) -> str:
        quota = f" and a quota of {self.iops:,} requests/s" if self.iops else ""
        return f"a latency of {self.latency_us:,} µs{quota}"


class Control(ctypes.Structure):
    """`struct control` of `model_disks.h`."""

    _fields_ = (("latency_us", ctypes.c_uint64), ("iops", ctypes.c_uint64), ("request_counts", ctypes.c_uint64 * DISK_COUNT))


class ModelDisks(contextlib.AbstractContextManager["ModelDisks"]):
    """Three mounted disks, at first without latency or quota.

    The calling thread permanently moves to a new mount namespace. Only threads and processes that it
    starts afterwards see the disks. Raises `Unsuitable` or `NotBuilt` if the machine lacks something.
    """

    def __init__(self) -> None:
        _check_machine()
        tools.build_c("model_disks.c", SERVER)
        # The mount point of each disk.
        self.directories: list[str] = []
        with contextlib.ExitStack() as stack:
            try:
                control = stack.enter_context(tempfile.TemporaryFile(dir="/dev/shm")).fileno()
                os.ftruncate(control, ctypes.sizeof(Control))
                self._control = Control.from_buffer(mmap.mmap(control, 0))
                # Other processes can map the control block by this path.
                self.control_path = f"/proc/{os.getpid()}/fd/{control}"
                self._mount_disks(control, stack)
            except OSError as error:
                raise Unsuitable(f"cannot set up the model disks: {error}. They need Linux 5.8, and a container must be privileged") from None
            self._cleanup = stack.pop_all()

    def __exit__(self, *_: object) -> None:
        self.set()
        self._cleanup.close()

    @property
    def speed(self) -> Speed:
        """The current latency and quota."""
        return Speed(self._control.latency_us, self._control.iops)

    def set(self, latency_us: int = 0, iops: int = 0) -> None:
        """Sets the latency and the quota of all disks, for the requests that arrive from now on."""
        Speed(latency_us, iops).check()
        self._control.latency_us = latency_us
        self._control.iops = iops

    @contextlib.contextmanager
    def at_full_speed(self) -> Iterator[None]:
        """Suspends the latency and the quota."""
        speed = self.speed
        self.set()
        try:
            yield
        finally:
            self.set(*speed)

    def request_counts(self) -> list[int]:
        """Returns the number of reads and writes of each disk so far."""
        return list(self._control.request_counts)

    @contextlib.contextmanager
    def temporary_directories(self) -> Iterator[list[str]]:
        """Creates a directory on each disk, and removes them afterwards."""
        created = [tempfile.mkdtemp(prefix="peers-", dir=directory) for directory in self.directories]
        try:
            yield created
        finally:
            with self.at_full_speed():
                for directory in created:
                    shutil.rmtree(directory, ignore_errors=True)
                    # Otherwise ext4 would commit the removal during the next measurement.
                    _sync_directory(os.path.dirname(directory))

    def _mount_disks(self, control: int, stack: contextlib.ExitStack) -> None:
        with open("/dev/fuse", "r+b", buffering=0) as device:
            fuse = device.fileno()
            os.set_blocking(fuse, False)
            top = tempfile.mkdtemp(prefix="model-disks-")
            argv = [SERVER, str(fuse), str(control), top]
            server = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=(fuse, control), start_new_session=True)
            stack.callback(_await_exit, server)
            assert server.stdin and server.stdout
            with server.stdin, server.stdout:
                loop_numbers = server.stdout.readline().decode().split()
                if len(loop_numbers) != DISK_COUNT:
                    raise OSError("their server did not start")
                mount_private_tmpfs(top, stack)
                _mount("model_disks", f"{top}/fuse", "fuse", f"fd={fuse},rootmode=40000,user_id=0,group_id=0")
        for disk, loop_number in enumerate(loop_numbers):
            self.directories.append(f"{top}/disk-{disk}")
            mount_new_ext4(f"{top}/fuse/{disk}", f"loop{loop_number}", self.directories[-1])


def mount_private_tmpfs(top: str, stack: contextlib.ExitStack, size: str = "50%") -> None:
    """Moves the calling thread to a new mount namespace, and mounts a tmpfs there."""
    _check_call(_LIBC.unshare(CLONE_NEWNS), "unshare")
    _mount("none", "/", "none", flags=MS_REC | MS_SLAVE)
    _mount("tmpfs", top, "tmpfs", f"mode=755,size={size}")
    # This also detaches the mounts below it.
    stack.callback(_LIBC.umount2, os.fsencode(top), MNT_DETACH)


def _check_machine() -> None:
    if os.geteuid() != 0:
        raise Unsuitable("the model disks need root, for mounts and loop devices")
    for device, module in [("/dev/fuse", "fuse"), ("/dev/loop-control", "loop")]:
        if not os.path.exists(device):
            raise Unsuitable(f"the model disks need {device}: run `modprobe {module}`, or share /dev with the container")
    if program := tools.missing("cc", "mkfs.ext4"):
        raise Unsuitable(f"the model disks need {program}: install a C compiler and e2fsprogs")


def mount_new_ext4(backing_file: str, loop: str, directory: str) -> None:
    path = f"/dev/{loop}"
    # The device stays open until it is mounted, because its last close detaches it.
    with open(backing_file, "r+b", buffering=0) as file, open(path, "r+b", buffering=0) as device:
        fcntl.ioctl(device, LOOP_CONFIGURE, LOOP_CONFIG.pack(file.fileno(), BLOCK_BYTES, LO_FLAGS_AUTOCLEAR | LO_FLAGS_DIRECT_IO))
        settings = Path("/sys/block", loop)
        if (settings / "loop/dio").read_text().strip() != "1":
            raise OSError(f"{path} has no direct I/O, and would serve one request at a time")
        # Without a volatile cache, the kernel sends no cache flushes.
        (settings / "queue/write_cache").write_text("write through")
        (settings / "queue/scheduler").write_text("none")
        mkfs = subprocess.run([*MKFS, path], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if mkfs.returncode != 0:
            raise OSError(f"mkfs.ext4 {path}: {tail(mkfs.stderr)}")
        _mount(path, directory, "ext4")


def _mount(source: str, directory: str, kind: str, options: str = "", flags: int = 0) -> None:
    os.makedirs(directory, exist_ok=True)
    result = _LIBC.mount(source.encode(), os.fsencode(directory), kind.encode(), ctypes.c_ulong(flags), options.encode())
    _check_call(result, f"mount {directory}")


def _check_call(result: int, call: str) -> None:
    if result != 0:
        raise OSError(f"{call}: {os.strerror(ctypes.get_errno())}")


def _sync_directory(path: str) -> None:
    directory = os.open(path, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def _await_exit(server: subprocess.Popen[bytes]) -> None:
    try:
        server.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        print(f"model disks: still in use; process {server.pid} removes them when their last file is closed", file=sys.stderr)
