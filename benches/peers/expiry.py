#!/usr/bin/env python3
"""Lets many keys expire at one moment, on one counter server and on one Redis.

Prints the memory of a key, the latency of another client's INCR while the keys expire, and the memory that is left.
"""

import argparse
import io
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.dont_write_bytecode = True

ROOT = Path(__file__).resolve().parents[2]
PIPELINE = 10_000
# The deadline leaves the time to send the keys at a third of the rate of a trial, and this much
# more.
SPARE_SECONDS = 5
TRIAL_KEYS = 100_000
# Both servers return memory some time after the last key.
RELEASE_SECONDS = 15


class Client:
    """One connection."""

    def __init__(self, port: int) -> None:
        for _ in range(300):
            try:
                self.socket = socket.create_connection(("127.0.0.1", port), 120)
                break
            except ConnectionRefusedError:
                time.sleep(0.1)
        self.replies: io.BufferedReader = self.socket.makefile("rb")

    def ask(self, command: bytes) -> bytes:
        """Returns a reply that is one line or one string."""
        self.socket.sendall(command + b"\r\n")
        line = self.replies.readline()
        if line.startswith(b"-"):
            raise SystemExit(f"{command!r}: {line!r}")
        return self.replies.read(int(line[1:]) + 2) if line.startswith(b"$") else line

    def set_keys(self, count: int, name: Callable[[int], int], deadline: float) -> None:
        """Sets keys of 29 bytes in pipelines."""
        form = b"SET limit:login:address:%09d 1 PXAT " + b"%d\r\n" % (deadline * 1000)
        for first in range(0, count, PIPELINE):
            numbers = range(first, min(first + PIPELINE, count))
            self.socket.sendall(b"".join(form % name(number) for number in numbers))
            if self.replies.read(5 * len(numbers)) != b"+OK\r\n" * len(numbers):
                raise SystemExit("a key was refused")


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def anonymous_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon")) << 10


def measure(pid: int, port: int, keys: int) -> str:
    client, start = Client(port), time.time()
    client.set_keys(TRIAL_KEYS, lambda _: 0, start + 3600)
    deadline = time.time() + 3 * (time.time() - start) * keys / TRIAL_KEYS + SPARE_SECONDS
    empty = anonymous_bytes(pid)
    client.set_keys(keys, lambda number: number, deadline)
    if time.time() > deadline - 2:
        raise SystemExit("the keys were sent too slowly for their deadline")
    time.sleep(deadline - 1 - time.time())
    full, latencies = anonymous_bytes(pid), []
    while time.time() < deadline or b"expires=0," not in client.ask(b"INFO keyspace"):
        start = time.perf_counter()
        client.ask(b"INCR other")
        latencies.append(time.perf_counter() - start)
    took = time.time() - deadline
    time.sleep(RELEASE_SECONDS)
    latencies.sort()
    return (
        f"{(full - empty) / keys:.0f} bytes a key; removed in {took:.1f} s; "
        f"INCR meanwhile: p99 {latencies[len(latencies) * 99 // 100] * 1000:.1f} ms, longest {latencies[-1] * 1000:.1f} ms; "
        f"{empty >> 20} MiB before, {full >> 20} MiB with the keys, {anonymous_bytes(pid) >> 20} MiB after"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--counter", metavar="PROGRAM", help="the counter server (default: a release build of this tree)")
    parser.add_argument("--data", help="parent of the temporary data directories")
    args = parser.parse_args()
    if not args.counter:
        subprocess.run(["cargo", "build", "--release", "--locked", "--quiet", "--example", "counter"], cwd=ROOT, check=True)
        args.counter = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release/examples/counter"
    for name in ("counter", "Redis"):
        with tempfile.TemporaryDirectory(dir=args.data) as data:
            port = free_port()
            if name == "counter":
                members = f"1=127.0.0.1:{free_port()}/127.0.0.1:{port}"
                command = [args.counter, "serve", "--id", "1", "--data", f"{data}/node", "--members", members, "--log", "error"]
            else:
                command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", data, "--save", ""]
                command += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
                try:
                    print(f"{name}: {measure(server.pid, port, args.keys)}", flush=True)
                finally:
                    server.kill()


if __name__ == "__main__":
    main()
