"""The StatefulSet of one server, as its operator and its clients see it."""

import re
from collections.abc import Callable
from pathlib import Path

import waiting
from clients import CLIENTS, Address
from containers import Container
from control_plane import ControlPlane
from kubelet import Kubelet
from sandbox import run


class Cluster:
    def __init__(self, name: str, repository: Path, plane: ControlPlane, kubelet: Kubelet) -> None:
        self.name, self.repository, self.plane, self.kubelet = name, repository, plane, kubelet
        self.namespace = f"test-{name}"
        self.manifest = repository / f"deploy/kubernetes/{name}.yaml"
        self.client = CLIENTS[name]
        # The acknowledged writes.
        self.keys: list[str] = []

    def kubectl(self, *words: str | Path) -> str:
        return run("kubectl", f"--namespace={self.namespace}", *words)

    def until(self, what: str, holds: Callable[[], object]) -> None:
        def holds_while_pods_run() -> object:
            self.kubelet.check()
            return holds()

        waiting.until(f"{self.name}: {what}", holds_while_pods_run)

    def pods(self) -> dict[str, Container]:
        """The containers of the StatefulSet that run and are not being deleted, by the uids of their pods."""
        pods = self.plane.items(f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app.kubernetes.io/name={self.name}")
        uids = {pod["metadata"]["uid"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}
        return {uid: container for uid, container in self.kubelet.containers.copy().items() if uid in uids}

    def endpoints(self) -> list[Address]:
        """The addresses to which the service for clients leads."""
        path = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
        return [
            (endpoint["addresses"][0], port["port"])
            for endpoints in self.plane.items(f"{path}?labelSelector=kubernetes.io/service-name={self.name}")
            for endpoint in endpoints["endpoints"] or []
            for port in endpoints["ports"]
            if endpoint["conditions"]["ready"] and port["name"] == "clients"
        ]

    def scale(self, replicas: int) -> None:
        self.kubectl("scale", "statefulset", self.name, f"--replicas={replicas}")

    def until_sound(self, replicas: int) -> None:
        """Waits until so many pods are ready and are the voters. They have to take a write, and each has to have all writes."""
        self.until(f"{replicas} pods are ready, and are the voters", lambda: self.has_voters(replicas))
        key = f"key{len(self.keys)}"
        self.until("a write is acknowledged", lambda: any(self.client.write(address, key) for address in self.endpoints()))
        self.keys.append(key)
        self.until(f"{replicas} pods have all {len(self.keys)} writes", lambda: sum(map(self.has_keys, self.endpoints())) == replicas)

    def has_voters(self, count: int) -> bool:
        def is_sound(pod: Container) -> bool:
            voters = re.findall(r"^ringraft_voters\S* (\d+)$", pod.get("metrics", "/metrics"), re.MULTILINE)
            return voters == [str(count)] and pod.passes("livenessProbe")

        pods = self.pods().values()
        is_served = {ip for ip, _ in self.endpoints()} == {pod.ip for pod in pods}
        return len(pods) == count and is_served and all(map(is_sound, pods))

    def has_keys(self, address: Address) -> bool:
        # A key that nobody writes shows that the client can tell.
        return all(self.client.has(address, key) for key in self.keys) and not self.client.has(address, "absent")
