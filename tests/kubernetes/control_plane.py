"""Starts etcd, the API server and the controller manager, and sends requests as their administrator."""

import json
import secrets
import ssl
import urllib.request
from typing import Any

from sandbox import GATEWAY, WORK, run, spawn
from waiting import until

# An object of the API.
Json = dict[str, Any]

PORT = 6443
URL = f"https://{GATEWAY}:{PORT}"
ETCD = "http://127.0.0.1:2379"
# Without the controllers for nodes and volumes: the only node never reports, and a claim is a
# folder.
CONTROLLERS = "statefulset,disruption,endpointslice,serviceaccount,root-ca-cert-publisher,pvc-protection,garbagecollector"
# Self-signed, so it is also the authority that the pods trust.
CERTIFICATE, KEY = WORK / "api.crt", WORK / "api.key"
# Where kubectl looks, since WORK is the home folder.
KUBECONFIG = WORK / ".kube/config"


class ControlPlane:
    def __init__(self) -> None:
        self.token = secrets.token_hex(16)
        create_certificate()
        self.tls = ssl.create_default_context(cafile=CERTIFICATE)
        self.write_kubeconfig()
        spawn("etcd", ["etcd", f"--data-dir={WORK}/etcd", f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}"])
        self.start_api_server()
        until("the API server is ready", lambda: self.send("GET", "/readyz") == b"ok")
        options = {"kubeconfig": KUBECONFIG, "controllers": CONTROLLERS, "root-ca-file": CERTIFICATE}
        start("kube-controller-manager", options | {"leader-elect": "false", "secure-port": 0})

    def request(self, method: str, path: str, body: Json | None = None) -> Json:
        """Raises `HTTPError` if the API server refuses."""
        answer: Json = json.loads(self.send(method, path, body))
        return answer

    def items(self, path: str) -> list[Json]:
        return list(self.request("GET", path)["items"])

    def send(self, method: str, path: str, body: Json | None = None) -> bytes:
        form = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{form}"}
        request = urllib.request.Request(URL + path, json.dumps(body).encode() if body else None, headers, method=method)
        with urllib.request.urlopen(request, timeout=30, context=self.tls) as answer:
            return bytes(answer.read())

    def write_kubeconfig(self) -> None:
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": URL, "certificate-authority": str(CERTIFICATE)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
        }
        KUBECONFIG.parent.mkdir()
        KUBECONFIG.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))

    def start_api_server(self) -> None:
        users = WORK / "users.csv"
        users.write_text(f"{self.token},test,test,system:masters\n")
        options = {
            "etcd-servers": ETCD,
            "bind-address": GATEWAY,
            "advertise-address": GATEWAY,
            "secure-port": PORT,
            "tls-cert-file": CERTIFICATE,
            "tls-private-key-file": KEY,
            "token-auth-file": users,
            "authorization-mode": "RBAC",
            "service-account-issuer": URL,
            "service-account-key-file": CERTIFICATE,
            "service-account-signing-key-file": KEY,
            "service-cluster-ip-range": "198.51.100.0/24",
        }
        start("kube-apiserver", options)


def start(program: str, options: dict[str, object]) -> None:
    spawn(program, [program, *(f"--{name}={value}" for name, value in options.items())])


def create_certificate() -> None:
    run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", KEY)
    extensions = ["-addext", f"subjectAltName=IP:{GATEWAY}", "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", "req", "-x509", "-key", KEY, "-subj", "/CN=kubernetes", *extensions, "-out", CERTIFICATE)
