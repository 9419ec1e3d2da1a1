#!/usr/bin/env python3
"""Measures the p99 of a client while a neighbour repeats one of the most expensive commands.

The two share the server's time, so the client may wait for a command of the neighbour, but not for a series. The ratio divides its p99
by the sum of its p99 alone and the time of such a command alone. Exits with 1 if a ratio exceeds 2.

Usage: latency.py PORT, for a counter server on this machine. It changes the keys `a` and `own`.
"""

import multiprocessing
import socket
import statistics
import sys
import time


def command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


KEYS = [b"a"] * 65_000
CASES = {
    "MGET": command(b"mget", *KEYS),
    "DEL": command(b"del", *KEYS),
    "COMMAND INFO": command(b"command", b"info", *[b"get"] * 65_000),
    "ECHO": command(b"echo", bytes(500_000)),
    "EXEC": b"multi\n" + command(b"mget", *KEYS) * 5 + b"exec\n",
}


def repeat(port: int, request: bytes, count: int = sys.maxsize) -> None:
    with socket.create_connection(("127.0.0.1", port)) as server:
        for _ in range(count):
            server.sendall(b"set a -9000000000000000000\n" + request + b"ping\n")
            end = b""
            while end != b"+PONG\r\n":
                end = (end + (server.recv(1 << 16) or sys.exit("the neighbour was disconnected")))[-7:]


def p99_us(port: int) -> float:
    """Sends nine reads and a write in turn, for half a second."""
    times: list[float] = []
    with socket.create_connection(("127.0.0.1", port)) as server:
        end = time.perf_counter() + 0.5
        while (start := time.perf_counter()) < end:
            server.sendall(b"exists own\n" if len(times) % 10 else b"incr own\n")
            server.recv(100)
            times.append(time.perf_counter() - start)
    return statistics.quantiles(times, n=100)[-1] * 1e6


def main() -> int:
    port, worst = int(sys.argv[1]), 0.0
    for name, request in CASES.items():
        start = time.perf_counter()
        repeat(port, request, 10)
        each = (time.perf_counter() - start) / 10 * 1e6
        rounds = []
        for _ in range(3):
            before = p99_us(port)
            neighbour = multiprocessing.Process(target=repeat, args=(port, request), daemon=True)
            neighbour.start()
            rounds.append((before, p99_us(port)))
            if not neighbour.is_alive():
                return 1
            neighbour.kill()
        alone, beside = map(statistics.median, zip(*rounds))
        ratio = beside / (alone + each)
        print(f"{name:13} {each:6.0f} us; p99 {alone:6.0f} us alone, {beside:6.0f} us beside it: {ratio:.2f} x")
        worst = max(worst, ratio)
    return int(worst > 2)


if __name__ == "__main__":
    sys.exit(main())
