"""Counter servers on small volumes in memory, and their load."""

import contextlib
import itertools
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from resp import Client

MIB = 1 << 20
KEY_BYTES = 32 << 10
STATE_BYTES, SNAPSHOT_EVERY_BYTES, SEGMENT_BYTES = 12 * MIB, 4 * MIB, 4 * MIB
# The formula of docs/tuning.md.
VOLUME_BYTES = 4 * STATE_BYTES + 3 * SNAPSHOT_EVERY_BYTES + 7 * SEGMENT_BYTES
LOAD_BYTES_PER_SECOND = 2 * MIB
# A transfer lasts long enough to be cut.
SNAPSHOT_BYTES_PER_SECOND = 24 * MIB
MAX_WAIT_SECONDS = 120


class Broken(Exception):
    """A promise is broken."""


class Server:
    def __init__(self, number: int, counter: Path, folder: Path) -> None:
        self.id, self.counter = number, counter
        self.data, self.log = folder / f"volume-{number}", folder / f"node-{number}.log"
        self.raft, self.port = f"127.0.0.1:{10_000 + number}", 20_000 + number
        self.addresses = f"{self.raft}/127.0.0.1:{self.port}"
        self.filler = self.data / "filler"
        self.options: list[str] = []
        self.data.mkdir(exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={VOLUME_BYTES}", "volume", self.data],
                       check=True)

    def start(self, *options: str) -> None:
        self.options += options
        with self.log.open("a") as log:
            self.process = subprocess.Popen([
                self.counter, "serve", f"--id={self.id}", f"--data={self.data}", "--log=info",
                f"--segment-mib={SEGMENT_BYTES // MIB}", "--trailing-entries=10",
                f"--snapshot-every-bytes={SNAPSHOT_EVERY_BYTES}", "--scrub-every=20s",
                f"--snapshot-bytes-per-second={SNAPSHOT_BYTES_PER_SECOND}", *self.options,
            ], stderr=log, stdout=log)

    def pause(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def has_exited(self) -> bool:
        return self.process.poll() is not None

    def discard(self) -> None:
        self.kill()
        subprocess.run(["umount", "--lazy", self.data], check=True)

    def fill_volume(self) -> None:
        """Takes all free space, as another program would."""
        with self.filler.open("ab", buffering=0) as file, contextlib.suppress(OSError):
            for _ in range(VOLUME_BYTES // MIB):
                file.write(bytes(MIB))

    def ask(self, *words: str) -> str:
        """The reply to a command. An error begins with `-`."""
        try:
            client = Client(socket.create_connection(("127.0.0.1", self.port), 2))
            with client.stream:
                return client.ask(*words)
        except OSError as error:
            return f"-{error}"

    def info(self, name: str) -> str:
        return self.ask("INFO").partition(f"\n{name}:")[2].partition("\r")[0]

    def number(self, name: str) -> int:
        return int(self.info(name) or 0)

    def usage(self) -> list[float] | None:
        """The values of `curves.MEASURES`. None while it is down, or its volume is filled."""
        process = Path(f"/proc/{self.process.pid}")
        try:
            was_filled = self.filler.exists()
            values = [
                sum(len(files) for _, _, files in os.walk(self.data)),
                shutil.disk_usage(self.data).used / MIB,
                int((process / "status").read_text().split("RssAnon:")[1].split()[0]) / 1024,
                len(os.listdir(process / "fd")),
            ]
        except (OSError, IndexError):
            return None
        return None if was_filled or self.filler.exists() else values


class Cluster:
    """Three founders under a steady load that overwrites a state of a fixed size."""

    def __init__(self, counter: Path, tool: Path, folder: Path) -> None:
        self.counter, self.tool, self.folder = counter, tool, folder
        self.founders = [Server(number, counter, folder) for number in (1, 2, 3)]
        # The servers that have to run.
        self.watched = list(self.founders)
        self.leader = self.founders[0]
        self.written_bytes = 0
        members = ",".join(f"{it.id}={it.addresses}" for it in self.founders)
        for server in self.founders:
            server.start(f"--members={members}")
        threading.Thread(target=self.load, daemon=True).start()
        self.until_written(STATE_BYTES)

    def load(self) -> None:
        for key in itertools.cycle(range(STATE_BYTES // KEY_BYTES)):
            due = time.monotonic() + KEY_BYTES / LOAD_BYTES_PER_SECOND
            while not self.leader.ask("INCR", f"{key:0{KEY_BYTES}}").isdigit():
                time.sleep(0.1)
            self.written_bytes += KEY_BYTES
            time.sleep(max(0, due - time.monotonic()))

    def until(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + MAX_WAIT_SECONDS
        while not condition():
            for server in filter(Server.has_exited, self.watched):
                raise Broken(f"node {server.id} has stopped before {what}; see {server.log}")
            if time.monotonic() > deadline:
                raise Broken(f"timed out waiting until {what}\n{self.admin('status').stdout}")
            time.sleep(0.05)

    def until_written(self, count: int) -> None:
        goal = self.written_bytes + count
        self.until("the load has advanced", lambda: self.written_bytes >= goal)

    def admin(self, *words: object) -> subprocess.CompletedProcess[str]:
        command = [self.tool, "admin", "--peers", self.leader.raft, *map(str, words)]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def order(self, *words: object) -> None:
        what = f"`admin {' '.join(map(str, words))}` succeeds"
        self.until(what, lambda: self.admin(*words).returncode == 0)

    def lead(self, server: Server) -> None:
        self.order("transfer", server.id)
        self.leader = server

    def settle(self) -> None:
        """Waits until all have caught up, and no alarm is left. A node with a wrong state stops."""
        for server in self.watched:
            self.order("wait", "--member", server.id)
        self.order("status")
