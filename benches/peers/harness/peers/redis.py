"""Redis on one node with `appendfsync always`: the lower bound for a durable server, without replication."""

import os
import re

from harness import tools
from harness.peers import base
from harness.processes import Processes, ask, free_ports


class Server(base.RustPeer):
    """A server for Redis clients. All are measured with the same driver."""

    package = "redis-driver"
    cases = base.SERVER


class Redis(Server):
    """One redis-server, each write flushed before it is answered."""

    key = "redis"
    name = "Redis"
    cases = base.SERVER + base.SINGLE_SERVER
    conditions = "{version}; NOT replicated: one node; appendfsync always, no rewrites, no snapshots"

    def tool_missing(self):
        return "no redis-server: Debian's redis-server, by hand" if tools.missing("redis-server") else super().tool_missing()

    def measure(self, case, seconds, processes):
        (port,) = free_ports(1)
        version = start(processes, "redis-server", port)
        return {**benchmark(processes, port, case, seconds), "version": version}


def start(processes: Processes, program: str, port: int, *flags: str) -> str:
    """Starts a Redis or Valkey that flushes each write, and returns its version once it answers."""
    name = f"{os.path.basename(program)}-{port}"
    os.mkdir(directory := os.path.join(processes.directory, name))
    options = {
        "port": port,
        "bind": "127.0.0.1",
        "dir": directory,
        "save": "",
        "appendonly": "yes",
        "appendfsync": "always",
        "auto-aof-rewrite-percentage": 0,
    }
    argv = [program]
    for option, value in options.items():
        argv += [f"--{option}", str(value)]
    processes.start(name, [*argv, *flags])
    info = processes.wait_for("answer", lambda: ask(port, b"INFO server\r\n"))
    # Valkey also reports the version of Redis that it is compatible with.
    versions = dict(re.findall(r"(redis|valkey)_version:(\S+)", info))
    return versions.get("valkey") or versions["redis"]


def benchmark(processes, port, case, seconds, *flags):
    """Sends INCR or the script for this long, after a warm-up of 1 s. CPU time includes the servers and the driver."""
    argv = [tools.rust_driver(Server.package), "--port", port, "--clients", case.inflight, "--pipeline", case.batch]
    argv += ["--seconds", seconds, "--cpu-of", processes.pids(), *flags]
    if case.script_keys:
        argv += ["--script-keys", case.script_keys]
    return base.last_json(processes.run(argv, seconds + 60))
