"""Takes a client of gRPC through the death of every server. `run` uses it.

The client gets the list of servers and a name:

1. It reads `step=0` from `NAME.properties` and listens to it, registers an instance of `NAME`, subscribes to `NAME-peer`, and prints `kill`.
2. Each server is killed with SIGKILL and started again, the leader first. So each connection of the client has to move. Meanwhile all
   servers are asked for the instance again and again, by HTTP: no answer may lack it.
3. `step=2` is published and an instance of `NAME-peer` registered, by HTTP, and the client gets a line of input. It has to hear of both.
4. It ends without deregistering. Its instance has to go once the servers that died have expired.
"""

import http.client
import json
import os
import signal
import subprocess
import tempfile
import threading
import time

LIMIT = 240  # Seconds for one client, on a busy machine.


def ports_of(cluster, port, service):
    """The ports of a service's instances; None if the server does not say."""
    try:
        hosts = json.loads(cluster.ask(port, "GET", "v1/ns/instance/list", serviceName=service))["hosts"]
    except (OSError, http.client.HTTPException):
        return None
    return [host["port"] for host in hosts]


def is_held(cluster, service):
    """Whether a connection to a running server has an instance of the service."""
    path = "v3/admin/ns/client/service/publisher/list"
    running = [port for port in cluster.ports if cluster.servers[port].poll() is None]
    return any(json.loads(cluster.ask(port, "GET", path, serviceName=service))["data"] for port in running)


def kill_each_server(cluster, name, until):
    """Returns how many lists were read meanwhile, and how many of them lacked the instance."""
    for port in cluster.ports:
        until(f"server {port} has the instance", lambda port=port: ports_of(cluster, port, name))
    lists, is_over = [], threading.Event()

    def read_lists(port):
        while not is_over.wait(0.05):
            lists.append(ports_of(cluster, port, name))

    readers = [threading.Thread(target=read_lists, args=(port,)) for port in cluster.ports]
    for reader in readers:
        reader.start()
    try:
        leader = cluster.until_leader()
        for port in sorted(cluster.ports, key=lambda port: port != leader):
            cluster.kill(port)
            until("the client has registered on another server", lambda: is_held(cluster, name))
            cluster.start(port)
            cluster.until_leader()
            until(f"server {port} has caught up", lambda port=port: ports_of(cluster, port, name) is not None)
    finally:
        is_over.set()
        for reader in readers:
            reader.join()
    return len(lists) - lists.count(None), lists.count([])


def publish(cluster, name, content, until):
    config = {"dataId": f"{name}.properties", "group": "DEFAULT_GROUP"}
    cluster.ask(cluster.until_leader(), "POST", "v1/cs/configs", content=content, **config)

    def is_there(port):
        try:
            return cluster.ask(port, "GET", "v1/cs/configs", **config) == content
        except OSError:
            return False

    if content == "step=0":
        until("all servers have the configuration", lambda: all(is_there(port) for port in cluster.ports))


def run(command, directory, cluster, name, until):
    """Returns the client's output, and whether it succeeded."""
    publish(cluster, name, "step=0", until)
    servers = ",".join(f"127.0.0.1:{port}" for port in cluster.ports)
    with tempfile.TemporaryDirectory(prefix="nacos-home-") as home:
        java = f"-Duser.home={home} -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
        client = subprocess.Popen(
            [*command, servers, name],
            cwd=directory,
            env={**os.environ, "PYTHONPATH": "packages", "HOME": home, "JAVA_TOOL_OPTIONS": java, **cluster.user},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        limit = threading.Timer(LIMIT, os.killpg, (client.pid, signal.SIGKILL))
        limit.start()
        lines, counts = [], None
        try:
            for line in client.stdout:
                lines.append(line.rstrip())
                if lines[-1] == "kill":
                    counts = kill_each_server(cluster, name, until)
                    publish(cluster, name, "step=2", until)
                    peer = {"serviceName": f"{name}-peer", "ip": "127.0.0.1", "port": 2}
                    cluster.ask(cluster.until_leader(), "POST", "v1/ns/instance", **peer)
                    os.write(client.stdin.fileno(), b"\n")
            client.wait()
        except (SystemExit, OSError) as error:
            lines.append(str(error))
            counts = None
        finally:
            limit.cancel()
            client.kill()
    for port in cluster.ports:
        if cluster.servers[port].poll() is not None:
            cluster.start(port)
    if client.wait() != 0 or not counts:
        return lines, False
    lines[-1] += f"; missing from {counts[1]} of {counts[0]} lists"
    return lines, counts[1] == 0


def until_orphans_are_gone(cluster, names, until):
    """Returns how many seconds that took."""
    since = time.monotonic()
    for name in names:
        until(f"the instance of {name} is gone", lambda name=name: ports_of(cluster, cluster.ports[0], name) == [])
    return time.monotonic() - since
