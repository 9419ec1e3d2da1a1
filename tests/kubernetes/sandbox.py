"""The namespaces of a run, with a bridge for the pods and a file system in memory. Nothing in them outlives the test."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

WORK = Path("/run/kubernetes")
LOGS = WORK / "logs"
# A range that is reserved for documentation. The sandbox has no route to any other.
SUBNET = "192.0.2"
GATEWAY = f"{SUBNET}.1"
BRIDGE = "pods"

UNSHARE = ["unshare", "--net", "--mount", "--propagation=private", "--pid", "--fork", "--kill-child=KILL", "--mount-proc"]
MARKER = "RINGRAFT_KUBERNETES_SANDBOX"
COMMAND_SECONDS = 300


class Unavailable(Exception):
    """This machine lacks something that the test needs."""


def run(*words: str | Path, stdin: str = "") -> str:
    """Returns the output of a command that has to succeed."""
    ended = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    if ended.returncode != 0:
        raise RuntimeError(f"`{' '.join(map(str, words))}` has ended with {ended.returncode}:\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def spawn(log: str, words: list[str], env: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Starts a process whose output is appended to the log with this name."""
    with (LOGS / log).open("a") as file:
        return subprocess.Popen(words, env=env, stdin=subprocess.DEVNULL, stdout=file, stderr=file)


def check() -> None:
    """Raises `Unavailable` unless this user can create the sandbox."""
    if sys.platform != "linux" or os.geteuid() != 0:
        raise Unavailable("namespaces need root on Linux")
    for program in ["unshare", "nsenter", "ip", "mount", "openssl"]:
        if not shutil.which(program):
            raise Unavailable(f"{program} is not installed")
    try:
        run(*UNSHARE, "ip", "link", "add", BRIDGE, "type", "bridge")
    except RuntimeError as error:
        raise Unavailable("cannot create namespaces: " + str(error).splitlines()[-1]) from error


def is_inside() -> bool:
    return MARKER in os.environ


def enter(folders: list[Path]) -> NoReturn:
    """Starts this program again in the sandbox, with these folders first in its PATH. No proxy or kubeconfig of the user gets in."""
    path = os.pathsep.join([*map(str, folders), os.environ["PATH"]])
    os.execvpe(UNSHARE[0], [*UNSHARE, sys.executable, *sys.argv], {MARKER: "1", "PATH": path, "HOME": str(WORK)})


def prepare() -> None:
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "-o", "size=4g,mode=755", "sandbox", "/run")
    LOGS.mkdir(parents=True)
    # A bridge without a fixed hardware address takes that of a port, and changes it when that pod
    # goes.
    commands = f"""link set lo up
        link add {BRIDGE} address 02:00:00:00:00:01 type bridge
        address add {GATEWAY}/24 dev {BRIDGE}
        link set {BRIDGE} up"""
    run("ip", "-batch", "-", stdin=commands)
