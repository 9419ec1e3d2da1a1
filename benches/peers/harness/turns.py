"""A program that stays between its measurements: it prints a report, and waits for a line of input."""

import contextlib
import fcntl
import json
import select
import subprocess
import termios
import time
from typing import Any

from harness.processes import Failed, tail


def await_start(process: subprocess.Popen[bytes], seconds: float) -> None:
    """Waits until the program reads its input: sends a space, which completes no line, and watches it leave the pipe."""
    assert process.stdin and process.stdout
    process.stdin.write(b" ")
    deadline = time.monotonic() + seconds
    while any(fcntl.ioctl(process.stdin, termios.FIONREAD, bytes(4))):
        if process.poll() is not None:
            raise Failed(f"its driver exited with code {process.returncode}: {tail(process.stdout.read().decode(errors='replace'))}")
        if deadline < time.monotonic():
            raise Failed(f"its driver did not start within {seconds:.0f} s")
        time.sleep(0.02)


def next_report(process: subprocess.Popen[bytes], request: str, seconds: float) -> dict[str, Any]:
    """Sends a line, and returns the next JSON object of the output. Its `error` is the line before it. The pipes must have no buffers."""
    assert process.stdin and process.stdout
    # A driver that has exited has left the reason in its output.
    with contextlib.suppress(BrokenPipeError):
        process.stdin.write(f"{request}\n".encode())
    output = ""
    while select.select([process.stdout], [], [], seconds)[0] and (line := process.stdout.readline()):
        if line.startswith(b"{"):
            return {**json.loads(line), "error": tail(output, 1)}
        output += line.decode(errors="replace")
    raise Failed(f"its driver printed no report: {tail(output)}")
