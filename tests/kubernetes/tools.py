"""Installs the programs of Kubernetes from conda-forge."""

import shutil
import subprocess
from pathlib import Path

from sandbox import Unavailable

PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl"]
PACKAGES = ["etcd", "kubernetes-server", "kubernetes-client"]


def install(prefix: Path) -> Path:
    """Returns the folder of the programs. An earlier installation is used again."""
    folder = prefix / "bin"
    if all((folder / program).exists() for program in PROGRAMS):
        return folder
    if not shutil.which("micromamba"):
        raise Unavailable("micromamba is not installed; --tools takes a folder with " + ", ".join(PROGRAMS))
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix), "--override-channels", "--channel", "conda-forge"]
    ended = subprocess.run([*create, *PACKAGES], capture_output=True, text=True, check=False)
    if ended.returncode != 0:
        raise Unavailable("micromamba cannot install Kubernetes: " + " ".join(ended.stderr.split())[-300:])
    return folder
