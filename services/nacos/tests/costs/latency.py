#!/usr/bin/env python3
"""Measures the p99 of a client's reads, alone and beside clients that repeat an expensive request.

Exits with 1 if an input more than doubles it. It writes to the namespace `latency`.
"""

import argparse
import contextlib
import io
import json
import multiprocessing
import socket
import subprocess
import sys
import tempfile
import time
import zipfile
from pathlib import Path

FORM = "application/x-www-form-urlencoded"
CONFIGS = "/v1/cs/configs?tenant=latency"
READ = f"GET {CONFIGS}&group=g&dataId=0"


def request(line, body=b"", kind=FORM):
    body = body.encode() if isinstance(body, str) else body
    head = f"host: x\r\ncontent-type: {kind}\r\ncontent-length: {len(body)}\r\n\r\n"
    return f"{line.replace(' ', ' /nacos', 1)} HTTP/1.1\r\n{head}".encode() + body


def imported(files):
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED) as writer:
        for name, text in files:
            writer.writestr(name, text)
    line = f"POST {CONFIGS}&import=true&namespace=latency&policy=OVERWRITE"
    return request(line, archive.getvalue(), "application/zip")


def inputs():
    search = f"GET {CONFIGS}&search=blur&group=&pageNo=1&pageSize=1"
    syntax = "POST /v1/console/syntax"
    tree = "[" + '{"":0},' * 9000 + "0]"
    copies = json.dumps([{"cfgId": [{"": 0}] * 100_000}])
    declared = " ".join(f"xmlns:n{at}='u'" for at in range(190))
    listeners = "".join(f"{at}\x02g\x02\x02latency\x01" for at in range(10_000))
    return {
        "pattern": request(search, "dataId=&content=" + "*" * 5_000_000 + "z"),
        "search of contents": request(search, "dataId=&content=" + "*a" * 1000 + "*z*"),
        "selector": request("GET /v1/ns/service/list?pageNo=1&pageSize=1", f"selector={tree}"),
        "clone": request(f"POST {CONFIGS}&clone=true", copies, "application/json"),
        "XML": request(syntax, f"type=xml&content=<a {declared}>{'<b/>' * 200_000}</a>"),
        "YAML": request(syntax, f"type=yaml&content=[{'a: b,' * 100_000}]"),
        "archive": imported([("large", "0" * 60_000_000)]),
        "export": request(f"GET {CONFIGS}&export=true"),
        "listeners": request("POST /v1/cs/configs/listener", f"Listening-Configs={listeners}"),
    }


class Client:
    def __init__(self, address):
        self.socket = socket.create_connection(address, timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.answers = self.socket.makefile("rb")

    def ask(self, message):
        """Returns the status."""
        self.socket.sendall(message)
        status, length = int(self.answers.readline().split()[1]), 0
        while line := self.answers.readline().strip():
            if line.startswith(b"content-length:"):
                length = int(line[15:])
        self.answers.read(length)
        return status


def p99(address, seconds):
    """Reads about once a millisecond. A slow read also counts for those that it has kept back."""
    client, message, times = Client(address), request(READ), []
    end = time.perf_counter() + seconds
    while (begin := time.perf_counter()) < end:
        if (status := client.ask(message)) != 200:
            sys.exit(f"a read has got status {status}")
        times.extend(range(int((time.perf_counter() - begin) * 1e6), 0, -1000))
        time.sleep(0.001)
    return sorted(times)[len(times) * 99 // 100]


def repeat(address, message, stop, status):
    client = Client(address)
    while not stop.is_set():
        status.value = client.ask(message)


def beside(address, message, options):
    stop, status = multiprocessing.Event(), multiprocessing.Value("i")
    work = {"target": repeat, "args": (address, message, stop, status), "daemon": True}
    others = [multiprocessing.Process(**work) for _ in range(options.clients)]
    for other in others:
        other.start()
    time.sleep(0.1)
    result = p99(address, options.seconds)
    stop.set()
    for other in others:
        other.join()
        if other.exitcode:
            sys.exit("an expensive request has got no answer")
    return result, status.value


def measure(address, options):
    client = Client(address)
    client.ask(request("POST /v1/console/namespaces?customNamespaceId=latency&namespaceName=l"))
    client.ask(imported((f"g/{at}", "a" * 1000) for at in range(5000)))
    print(f"{'p99 in µs':20}{'alone':>8}{'beside':>8}{'ratio':>8}{'status':>8}")
    worst = 0.0
    for name, message in inputs().items():
        alone = p99(address, options.seconds)
        loaded, status = beside(address, message, options)
        print(f"{name:20}{alone:8}{loaded:8}{loaded / alone:8.1f}{status:8}", flush=True)
        worst = max(worst, loaded / alone)
    return worst


@contextlib.contextmanager
def started(binary, port):
    with tempfile.TemporaryDirectory() as data:
        command = [binary, "--listen", f"127.0.0.1:{port}", "--data", data]
        server = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        try:
            if not any(b"listening on http" in line for line in server.stdout):
                sys.exit(f"the server does not start: is the port {port} free?")
            yield "127.0.0.1", port
            status = Path(f"/proc/{server.pid}/status").read_text()
            print("peak memory:", int(status.split("VmHWM:")[1].split()[0]) >> 10, "MiB")
        finally:
            server.kill()
            server.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="the binary, or HOST:PORT of a server without a login")
    parser.add_argument("--port", type=int, default=24848, help="where the binary listens")
    parser.add_argument("--seconds", type=float, default=2, help="for each measurement")
    parser.add_argument("--clients", type=int, default=2, help="that send the expensive request")
    options = parser.parse_args()
    host, _, port = options.server.rpartition(":")
    running = contextlib.nullcontext((host, port))
    with running if host else started(options.server, options.port) as address:
        worst = measure(address, options)
    sys.exit(int(worst > 2))


if __name__ == "__main__":
    main()
