"""The processes on the machines: counter servers, and hosts with many groups (`host.rs`).

Their files are in the working directory. They end with the process namespace of their case.
"""

import contextlib
import json
import os
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from time import monotonic as now

from network import Machine, Network
from resp import Client

RAFT_PORT = 7100
CLIENT_PORT = 6379
METRICS_PORT = 9101
MEMBERS = [1, 2, 3]
MB = 1_000_000
# A flush of so many seconds outlasts every case.
HUNG = 3600
# The load that keeps links full has so many bytes in flight.
WINDOW_BYTES = 7 * MB
# The length of the counter server's long commands.
KEY_BYTES = 50_000
# The paths of the programs by their names. `run` sets them.
PROGRAMS: dict[str, Path] = {}


class Miss(Exception):
    """A promise is broken, or a goal is missed."""


def verdict(is_met: bool, figures: str) -> str:
    if not is_met:
        raise Miss(figures)
    return figures


def holds_within(seconds: float, condition: Callable[[], object]) -> bool:
    deadline = now() + seconds
    while not condition():
        if now() > deadline:
            return False
        time.sleep(0.05)
    return True


def until(what: str, condition: Callable[[], object], seconds: float = 90) -> None:
    verdict(holds_within(seconds, condition), f"timed out after {seconds} s waiting until {what}")


class Process:
    def __init__(self, machine: Machine, program: str, *arguments: str,
                 slow_disk: bool = False) -> None:
        self.machine = machine
        self.command = [str(PROGRAMS[program]), *arguments]
        self.log = Path(f"{program}-{machine.id}.log")
        self.delay_file = Path(f"delay-{machine.id}")
        # The operator's machine is no member's.
        self.environment = dict(os.environ, RINGRAFT_OPEN_PORTS="raft")
        if slow_disk:
            library = Path("slow_flush.so").resolve()
            if not library.exists():
                source = Path(__file__).with_name("slow_flush.c")
                subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", source, "-o", library], check=True)
            self.environment |= {"LD_PRELOAD": str(library), "RINGRAFT_FLUSH": "thread",
                                 "FLUSH_DELAY_FILE": str(self.delay_file)}
        self.start()

    def start(self) -> None:
        self.machine.enter()
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, env=self.environment, text=True,
                                            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                            stderr=log)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait()

    def delay_flushes(self, seconds: float) -> None:
        assert "FLUSH_DELAY_FILE" in self.environment, "the process has no slow disk"
        with self.delay_file.open("a") as file:
            file.truncate(round(seconds * 1000))

    def anonymous_bytes(self) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("RssAnon:")[1].split()[0]) * 1024


class Connection(Client):
    def __init__(self, client: Machine, server: Machine) -> None:
        super().__init__(client.connect(server, CLIENT_PORT))


class Clients:
    """Clients on the machine of a counter server, each of which repeats a command."""

    def __init__(self, machine: Machine, count: int, *words: str) -> None:
        # The seconds that each successful command has taken.
        self.latencies: list[float] = []
        self.errors: list[str] = []
        for number in range(count):
            # Different pauses keep the clients out of step.
            arguments = (Connection(machine, machine), words, 0.01 * (1 + number % 8))
            threading.Thread(target=self.repeat, args=arguments, daemon=True).start()

    def repeat(self, connection: Connection, words: tuple[str, ...], pause: float) -> None:
        try:
            while True:
                time.sleep(pause)
                begin = now()
                reply = connection.ask(*words)
                if reply.startswith("-"):
                    self.errors.append(reply)
                else:
                    self.latencies.append(now() - begin)
        except OSError as error:
            self.errors.append(str(error))


class Counter(Process):
    def ask(self, *words: str) -> str:
        try:
            return Connection(self.machine, self.machine).ask(*words)
        except OSError as error:
            return f"-{error}"

    def answers(self) -> bool:
        return self.ask("PING") == "PONG"

    def writes(self) -> bool:
        return self.ask("SET", "key", "1") == "OK"

    def info(self, name: str) -> int:
        """A number of `INFO`, or 0 if there is none."""
        value = self.ask("INFO").partition(f"\n{name}:")[2].partition("\r")[0]
        return int(value) if value.isdigit() else 0

    def admin(self, *words: object, at: Machine | None = None) -> subprocess.CompletedProcess[str]:
        peer = f"{self.machine.ip}:{RAFT_PORT}"
        return (at or self.machine).run(PROGRAMS["tool"], "admin", "--peers", peer, *words)

    def is_ready(self) -> bool:
        with self.machine.connect(self.machine, METRICS_PORT) as connection:
            connection.sendall(b"GET /readyz HTTP/1.1\r\n\r\n")
            return b" 200 " in connection.makefile("rb").readline()

    def lead(self) -> None:
        def leads() -> bool:
            self.admin("transfer", self.machine.id)
            return self.info("leader") == self.machine.id

        until(f"node {self.machine.id} leads", leads)

    def progress(self) -> int:
        return self.info("applied")

    def has_restored(self) -> bool:
        return self.info("snapshot_restored") > 0

    def fill(self, length: int) -> int:
        """Adds about so many bytes to log and state, and returns how many."""
        count = length // KEY_BYTES
        for number in range(count):
            reply = self.ask("SET", str(number).ljust(KEY_BYTES, "x"), "1")
            verdict(reply == "OK", f"a write without any fault got {reply}")
        return count * KEY_BYTES

    def compact(self) -> None:
        # The log is kept from the older of two snapshots on.
        for _ in range(2):
            until("a write succeeds", self.writes)
            self.admin("snapshot").check_returncode()

    def saturate(self) -> None:
        self.clients = Clients(self.machine, WINDOW_BYTES // KEY_BYTES, "SET", "k" * KEY_BYTES, "1")

    def acknowledged_bytes(self) -> int:
        return len(self.clients.latencies) * KEY_BYTES


class Host(Process):
    def ask(self, *words: object) -> dict[str, int]:
        assert self.process.stdin and self.process.stdout
        with contextlib.suppress(BrokenPipeError):
            print(*words, file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        verdict(line != "", f"node {self.machine.id} has ended")
        return dict(json.loads(line))

    def stop(self) -> None:
        self.process.communicate()

    def answers(self) -> bool:
        return bool(self.ask("counts"))

    def progress(self) -> int:
        return self.ask("counts")["state_bytes"]

    def has_restored(self) -> bool:
        counts = self.ask("counts")
        return counts["restored_bytes"] > 0.9 * counts["state_bytes"]

    def fill(self, length: int) -> int:
        before = self.progress()
        return self.ask("fill", length)["state_bytes"] - before

    def compact(self) -> None:
        for _ in range(2):
            self.ask("touch")
            self.ask("snapshot")

    def saturate(self) -> None:
        self.ask("load", 10 * MB, WINDOW_BYTES)

    def acknowledged_bytes(self) -> int:
        return self.ask("counts")["acknowledged_bytes"]


def counters(network: Network, slow_disk: bool = False) -> list[Counter]:
    """Starts three counter servers, of which the first leads."""
    machines = network.machines[:len(MEMBERS)]
    members = ",".join(f"{it.id}={it.ip}:{RAFT_PORT}/{it.ip}:{CLIENT_PORT}" for it in machines)
    servers = [
        Counter(it, "counter", "serve", f"--id={it.id}", f"--data=data/counter-{it.id}",
                f"--members={members}", f"--metrics={it.ip}:{METRICS_PORT}",
                "--trailing-entries=0", "--segment-mib=4", slow_disk=slow_disk)
        for it in machines
    ]
    until("all servers write", lambda: all(server.writes() for server in servers))
    until("the status is good", lambda: servers[0].admin("status").returncode == 0)
    servers[0].lead()
    return servers


def host(machine: Machine, members: list[Machine], groups: int, slow_disk: bool = False) -> Host:
    addresses = ",".join(f"{it.ip}:{RAFT_PORT}" for it in members)
    return Host(machine, "host", f"--id={members.index(machine) + 1}", f"--members={addresses}",
                f"--data=data/host-{machine.id}", f"--groups={groups}",
                f"--serve={machine.ip}:{CLIENT_PORT}", slow_disk=slow_disk)


def hosts(network: Network, groups: int, slow_disk: bool = False) -> list[Host]:
    """Starts three hosts, of which the first leads all groups."""
    machines = network.machines[:len(MEMBERS)]
    servers = [host(machine, machines, groups, slow_disk) for machine in machines]

    def leads() -> bool:
        for other in servers[1:]:
            other.ask("transfer", 1)
        return servers[0].ask("counts")["led"] == groups

    until("node 1 leads all groups", leads)
    for server in servers:
        server.ask("touch")
    return servers


def cluster(network: Network, groups: int | None,
            slow_disk: bool = False) -> list[Counter] | list[Host]:
    """Starts hosts with so many groups, or else counter servers."""
    return hosts(network, groups, slow_disk) if groups else counters(network, slow_disk)
