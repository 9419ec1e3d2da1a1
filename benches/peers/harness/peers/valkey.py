"""Valkey with two replicas and `WAITAOF`: like the counter server, it answers when a write is on two of three disks."""

import socket
from typing import Any

from harness import tools
from harness.peers import base, redis
from harness.processes import Processes, free_ports


class Valkey(redis.Server):
    """A primary and two replicas, which flush each write."""

    key = "valkey"
    name = "Valkey"
    conditions = "{version}; a primary and two replicas, no failover; appendfsync always, WAITAOF 1 1 0 after each pipeline"
    # Without other writes, a WAITAOF takes up to a second. A single client would measure only that
    # wait.
    cases = base.SERVER[1:]
    # A name on the PATH, or an absolute path.
    program = "valkey-server"

    def tool_missing(self) -> str | None:
        if tools.missing(self.program):
            return f"no {self.program}: install Valkey, and put it on the PATH or name it with --valkey"
        reason: str | None = super().tool_missing()
        return reason

    def measure(self, case: base.Case, seconds: int, processes: Processes) -> dict[str, Any]:
        primary, *replicas = free_ports(3)
        # The primary waits for its replicas neither before their synchronization nor at its end.
        version = redis.start(processes, self.program, primary, "--repl-diskless-sync-delay", "0", "--shutdown-timeout", "0")
        for port in replicas:
            redis.start(processes, self.program, port, "--replicaof", "127.0.0.1", str(primary))
        processes.wait_for("flush on both replicas", lambda: replicas_flush(primary))
        return {**redis.benchmark(processes, primary, case, seconds, "--wait-aof"), "version": version}


def replicas_flush(primary: int) -> bool:
    """Whether both replicas have flushed a write. They do so only after their first synchronization."""
    with socket.create_connection(("127.0.0.1", primary), timeout=30) as connection, connection.makefile("rb") as replies:
        connection.sendall(b"SET ready 1\r\nWAITAOF 1 2 200\r\n")
        return all(replies.readline().strip() == line for line in (b"+OK", b"*2", b":1", b":2"))
