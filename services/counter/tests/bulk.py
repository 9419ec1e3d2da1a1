#!/usr/bin/env python3
"""Measures pipelined reads alone and beside a light client. Exits with 1 below 0.7 of the rate.

Usage: bulk.py PORT, for a counter server on this machine. It changes no key.
"""

import multiprocessing
import socket
import statistics
import sys
import threading
import time

KEYS = 600_000
ROUNDS = 7


def ask_lightly(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as server:
        while True:
            server.sendall(b"exists own\n")
            server.recv(100)
            time.sleep(0.0002)


def keys_per_second(port: int, width: int) -> float:
    request = b"*%d\r\n$4\r\nmget\r\n" % (width + 1) + b"".join(b"$12\r\nabsent%06d\r\n" % n for n in range(width))
    expected = (b"*%d\r\n" % width + b"$-1\r\n" * width) * (KEYS // width)
    with socket.create_connection(("127.0.0.1", port), timeout=60) as server:
        sender = threading.Thread(target=server.sendall, args=[request * (KEYS // width)])
        start = time.perf_counter()
        sender.start()
        if server.makefile("rb").read(len(expected)) != expected:
            sys.exit("a read was refused")
        sender.join()
        return KEYS / (time.perf_counter() - start)


def main() -> int:
    port, lowest = int(sys.argv[1]), 1.0
    for width in (10, 1000, 10_000, 50_000):
        rates, ratios = [], []
        for _ in range(ROUNDS):
            rates.append(keys_per_second(port, width))
            light = multiprocessing.Process(target=ask_lightly, args=[port], daemon=True)
            light.start()
            time.sleep(0.1)
            ratios.append(keys_per_second(port, width) / rates[-1])
            if not light.is_alive():
                return 1
            light.kill()
            light.join()
        rate, ratio = statistics.median(rates), statistics.median(ratios)
        print(f"MGET of {width:6} keys: {rate:9.0f} keys/s alone, {ratio:.2f} x ({min(ratios):.2f} to {max(ratios):.2f})")
        lowest = min(lowest, ratio)
    return int(lowest < 0.7)


if __name__ == "__main__":
    sys.exit(main())
