"""Sends requests to one server by HTTP and gRPC, and returns the answers as plain values."""

import http.client
import io
import json
import queue
import threading
import time
import urllib.parse
import zipfile

import grpc

TIMEOUT_S = 30
KEEP_ALIVE_S = 5
COMPARED_HEADERS = ("config-type", "content-md5", "encrypted-data-key", "isbeta", "vipserver-tag")


class Server:
    def __init__(self, url):
        parts = urllib.parse.urlsplit(url if "://" in url else f"http://{url}")
        self.host, self.port, self.root = parts.hostname, parts.port or 8848, (parts.path or "/nacos").rstrip("/")
        self.connections = {}

    def http(self, method, path, form=None, headers=None, json_body=None):
        """Returns `status`, `headers` and `body`. JSON is parsed, and an archive becomes a map of its files."""
        query, body, kind = urllib.parse.urlencode(form or {}), None, "application/x-www-form-urlencoded"
        if json_body is not None:
            body, kind = json.dumps(json_body), "application/json"
        elif method == "POST":
            query, body = "", query
        connection = http.client.HTTPConnection(self.host, self.port, timeout=TIMEOUT_S)
        try:
            connection.request(method, f"{self.root}/{path}?{query}", body, {"Content-Type": f"{kind};charset=UTF-8", **(headers or {})})
            answer = connection.getresponse()
            shown = {name: answer.headers[name] for name in COMPARED_HEADERS if answer.headers[name]}
            return {"status": answer.status, "headers": shown, "body": parse(answer.read())}
        finally:
            connection.close()

    def grpc(self, kind, body, client="first", labels=None):
        """Returns the `errorCode` as `status` (200 for a success), `type` and `body`. A client connects with its first request."""
        if client not in self.connections:
            self.connections[client] = Connection(self.host, self.port + 1000, labels or {})
        kind, body = self.connections[client].call(kind, body)
        return {"status": 200 if body["resultCode"] == 200 else body["errorCode"], "type": kind, "body": body}

    def disconnect(self, client):
        if client in self.connections:
            self.connections.pop(client).close()


def parse(body):
    if body.startswith(b"PK"):
        with zipfile.ZipFile(io.BytesIO(body)) as archive:
            return {name: archive.read(name).decode() for name in archive.namelist()}
    try:
        return json.loads(body)
    except ValueError:
        return body.decode(errors="replace")


class Connection:
    """A gRPC connection that acknowledges every push."""

    def __init__(self, host, port, labels):
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        self.channel = grpc.insecure_channel(f"[{host}]:{port}" if ":" in host else f"{host}:{port}", options)
        self.outgoing = queue.Queue()
        setup = {"clientVersion": "Nacos-Java-Client:v2.5.1", "labels": {"source": "sdk", "module": "naming", **labels}}
        self.outgoing.put(encode("ConnectionSetupRequest", setup))
        pushes = self.channel.stream_stream("/BiRequestStream/requestBiStream")(iter(self.outgoing.get, None))
        threading.Thread(target=self.acknowledge, args=[pushes], daemon=True).start()
        deadline = time.monotonic() + TIMEOUT_S
        while self.call("HealthCheckRequest", {})[1]["resultCode"] != 200:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{host}:{port} does not accept the set-up of a connection")
            time.sleep(0.01)
        self.closed = threading.Event()
        threading.Thread(target=self.keep_alive, daemon=True).start()

    def keep_alive(self):
        """Sends health checks as Nacos's clients do. Nacos may close a connection that is idle for 20 s."""
        try:
            while not self.closed.wait(KEEP_ALIVE_S):
                self.call("HealthCheckRequest", {})
        except (grpc.RpcError, ValueError):
            return  # The connection is closed.

    def acknowledge(self, pushes):
        try:
            for kind, body in map(decode, pushes):
                self.outgoing.put(encode(kind.replace("Request", "Response"), {"resultCode": 200, "requestId": body.get("requestId")}))
        except grpc.RpcError:
            return  # The connection is closed. A later call reports that.

    def call(self, kind, body):
        return decode(self.channel.unary_unary("/Request/request")(encode(kind, body), timeout=TIMEOUT_S))

    def close(self):
        self.closed.set()
        self.outgoing.put(None)
        self.channel.close()


def encode(kind, body):
    """Nacos's `Payload`. All its fields are length-delimited."""

    def field(number, value):
        head, length = [number << 3 | 2], len(value)
        while length >= 128:
            length, low = divmod(length, 128)
            head.append(128 + low)
        return bytes([*head, length]) + value

    return field(2, field(3, kind.encode()) + field(8, b"127.0.0.1")) + field(3, field(2, json.dumps(body).encode()))


def decode(payload):
    def varint(source):
        byte = source.read(1)[0]
        return byte if byte < 128 else byte - 128 + 128 * varint(source)

    def fields(message):
        source = io.BytesIO(message)
        return {tag[0] >> 3: source.read(varint(source)) for tag in iter(lambda: source.read(1), b"")}

    parts = fields(payload)
    return fields(parts[2])[3].decode(), json.loads(fields(parts[3])[2])
