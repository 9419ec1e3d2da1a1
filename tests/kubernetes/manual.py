"""Runs the commands of docs/deployment.md, as they stand there."""

import re

from cluster import Cluster
from containers import EXEC
from sandbox import WORK, run

# `kubectl exec` needs a real kubelet. All other commands go to the API server, where a warning is
# an error.
PRELUDE = f"""
kubectl() {{
  if [ "$1" != exec ]; then command kubectl --namespace="$namespace" --warnings-as-errors "$@"; return; fi
  if [ "$2" = -i ]; then shift; fi
  sh "{EXEC}/$2" "${{@:4}}"
}}
"""


def blocks(cluster: Cluster, heading: str) -> list[str]:
    """The blocks of commands in a section, which are written for the ZooKeeper server, for the server of `cluster`."""
    section = (cluster.repository / "docs/deployment.md").read_text().split(f"\n{heading}\n")[1].split("\n##")[0]
    raft_port = next(iter(cluster.pods().values())).port("raft")
    for word, value in [("zookeeper", cluster.name), ("2888", str(raft_port)), ("NAMESPACE", cluster.namespace)]:
        section = section.replace(word, value)
    return re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)


def execute(cluster: Cluster, commands: str) -> None:
    """Runs commands in a folder that has `deploy`, and keeps the files that they write."""
    folder = WORK / f"shell-{cluster.name}"
    if not folder.exists():
        folder.mkdir()
        (folder / "deploy").symlink_to(cluster.repository / "deploy")
    run("bash", "-euo", "pipefail", "-c", f"cd {folder}; namespace={cluster.namespace}{PRELUDE}{commands}")
