"""Processes of a measurement, which are always stopped when it ends.

Each process leads its own session, so that its children are stopped with it. The kernel kills it if
this program dies first.
"""

import contextlib
import ctypes
import os
import signal
import socket
import subprocess
import time

PR_SET_PDEATHSIG = 1
TICKS = os.sysconf("SC_CLK_TCK")
# Loaded here, because nothing may be imported between fork and exec.
_LIBC = ctypes.CDLL(None)


class Failed(Exception):
    """A process failed. The message contains its last lines of output."""


def _die_with_parent():
    _LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def tail(text, lines=5):
    """Returns the last lines of a text, joined into one line."""
    return " | ".join(line.strip() for line in text.strip().splitlines()[-lines:]) or "no output"


class Processes:
    """The processes of a measurement, as a context manager."""

    def __init__(self, directory):
        self.directory = directory
        self.running = []
        # Resources that are released after the processes have stopped.
        self.resources = contextlib.ExitStack()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.running:
            _signal(process, signal.SIGTERM)
        deadline = time.monotonic() + 5
        for process in self.running:
            try:
                process.wait(max(0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                pass
            # Even if it has exited by itself: a child may still be running.
            _signal(process, signal.SIGKILL)
            process.wait()
        self.resources.close()

    def start(self, name, argv, env=None, piped=False):
        """Starts a server. Its output goes to `name.log` in the directory, unless input and output are `piped`."""
        with open(self._log(name), "wb") as log:
            process = subprocess.Popen(
                [str(arg) for arg in argv],
                cwd=self.directory,
                stdin=subprocess.PIPE if piped else subprocess.DEVNULL,
                stdout=subprocess.PIPE if piped else log,
                stderr=subprocess.STDOUT,
                bufsize=0,
                env={**os.environ, **(env or {})},
                start_new_session=True,
                preexec_fn=_die_with_parent,
            )
        process.name = name
        self.running.append(process)
        return process

    def check(self):
        """Raises `Failed` if a server has exited."""
        for process in self.running:
            if process.poll() is not None:
                with open(self._log(process.name), encoding="utf-8", errors="replace") as log:
                    raise Failed(f"{process.name} exited with code {process.returncode}: {tail(log.read())}")

    def wait_for(self, what, condition, seconds=30):
        """Waits until `condition` returns a true value, and returns that value."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.check()
            found = condition()
            if found:
                return found
            time.sleep(0.05)
        raise Failed(f"no {what} within {seconds} s")

    def run(self, argv, seconds, env=None):
        """Runs a program with a time limit, and returns its output."""
        process = subprocess.Popen(
            [str(arg) for arg in argv],
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env={**os.environ, **(env or {})},
            start_new_session=True,
            preexec_fn=_die_with_parent,
        )
        try:
            out, err = process.communicate(timeout=seconds)
        except subprocess.TimeoutExpired:
            raise Failed(f"{os.path.basename(str(argv[0]))} did not end within {seconds:.0f} s") from None
        finally:
            if process.poll() is None:
                _signal(process, signal.SIGKILL)
                process.communicate()
        if process.returncode != 0:
            both = (out + err).decode(errors="replace")
            raise Failed(f"{os.path.basename(str(argv[0]))} exited with code {process.returncode}: {tail(both)}")
        return out.decode(errors="replace")

    def cpu_seconds(self):
        """User and system CPU time of the servers."""
        return sum(self.cpu_seconds_of_each())

    def cpu_seconds_of_each(self):
        """The same as a list."""
        times = []
        for process in self.running:
            with open(f"/proc/{process.pid}/stat", encoding="utf-8") as stat:
                fields = stat.read().rpartition(")")[2].split()
            times.append((int(fields[11]) + int(fields[12])) / TICKS)
        return times

    def pids(self):
        """The process ids of the servers, in the format of the drivers' `--cpu-of`."""
        return ",".join(str(process.pid) for process in self.running)

    def _log(self, name):
        return os.path.join(self.directory, f"{name}.log")


def _signal(process, number):
    try:
        os.killpg(process.pid, number)
    except ProcessLookupError:
        pass


def free_ports(count):
    """Returns free ports on loopback. If another program takes one before it is used, the start fails and reports it."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def ask(port, request, seconds=1.0):
    """Sends a request to a server on loopback and returns the reply, or an empty string if it is not reachable."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=seconds) as connection:
            connection.sendall(request)
            return connection.recv(65536).decode(errors="replace")
    except OSError:
        return ""
