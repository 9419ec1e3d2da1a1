"""The largest ordinary uses of services. Every instance has an address of loopback."""

import asyncio
import json
import socket
import time
from contextlib import ExitStack
from typing import Any

from clients import Grpc, Server, check, gather, until

LOOKUP = "GET /v1/ns/instance/list?serviceName=s"
GIGABIT = 125e6


def address(number: int) -> str:
    return f"127.1.{number // 250}.{number % 250 + 1}"


def metadata(size: int) -> dict[str, str]:
    return {f"key.number.{at:04}": "x" * 25 for at in range(size // 40)}


async def provide(server: Server, count: int, metadata_bytes: int, batch: int = 1000) -> None:
    """Registers the instances of the service `s`."""
    common = {"port": 80, "metadata": metadata(metadata_bytes)}
    for first in range(0, count, batch):
        instances = [{"ip": address(first + at), **common} for at in range(batch)]
        request = {"serviceName": "s", "type": "batchRegisterInstance", "instances": instances}
        await (await server.grpc()).call("BatchInstanceRequest", **request)


async def register(client: Grpc, service: str, port: int) -> None:
    """Registers an instance that is the last of its list."""
    request = {"serviceName": service, "instance": {"ip": "127.9.9.9", "port": port}}
    await client.call("InstanceRequest", type="registerInstance", **request)


async def subscribe(server: Server) -> Grpc:
    client = await server.grpc()
    server.tasks.create_task(client.check_health())
    await client.call("SubscribeServiceRequest", serviceName="s", subscribe=True)
    return client


async def until_pushed(clients: list[Grpc], port: int) -> None:
    await until(lambda: all(b'"port":%d,' % port in it.last_push.end for it in clients))


async def lists(server: Server) -> None:
    """20,000 instances with 1 KB of metadata each, by every version and by 32 clients at once"""
    await provide(server, 20_000, 1000, batch=5000)
    for route, keys in {
        "v1/ns/instance/list": ["hosts"],
        "v2/ns/instance/list": ["data", "hosts"],
        "v3/client/ns/instance/list": ["data"],
        "v1/ns/catalog/instances": ["list"],
        "v2/ns/catalog/instances": ["data", "instances"],
        "v3/admin/ns/instance/list": ["data"],
    }.items():
        begin = time.monotonic()
        answer = await server.http(f"GET /{route}?serviceName=s&clusterName=DEFAULT")
        print(f"  {route}: {len(answer) / 1e6:.0f} MB in {time.monotonic() - begin:.2f} s")
        hosts = json.loads(answer)
        for key in keys:
            hosts = hosts[key]
        check(len(hosts) == 20_000 and hosts[-1]["metadata"] == metadata(1000), route)
    size = len(await server.http("GET /v3/client/ns/instance/list?serviceName=s"))
    clients = [await server.grpc() for _ in range(32)]
    answers = await gather((it.call("ServiceQueryRequest", serviceName="s") for it in clients), 32)
    check(all(it.length > size for it in answers), "a list by gRPC is short")
    edit = {"serviceName": "s", "metadata": json.dumps(metadata(200))}
    edited = await server.json("PUT /v2/ns/instance/metadata/batch", edit)
    check(len(edited["data"]["updated"]) == 20_000, "not all instances are edited")


async def subscribers(server: Server) -> None:
    """1,000 subscribers of 5,000 instances behind 1 Gbit/s: one change, then 100 in 5 s"""
    await provide(server, 5000, 200)
    provider = await server.grpc()
    size = len(await server.http(LOOKUP))
    alone = server.memory()
    clients = await gather((subscribe(server) for _ in range(1000)), 50)
    # A new subscription gets its list again, until 5 s have passed.
    pushes = -1
    while pushes != (pushes := sum(it.push_count for it in clients)):
        await asyncio.sleep(7)
    print(f"  a list has {size / 1e6:.1f} MB; the server has {alone / 1e6:.0f} MB without readers")
    server.bytes_per_second = GIGABIT

    async def change(ports: range) -> None:
        for port in ports:
            await register(provider, "s", port)
            await asyncio.sleep(0.05)
        await until_pushed(clients, ports[-1])

    for ports, most_lists in [(range(1000, 1001), 10), (range(2000, 2100), 30)]:
        begin, cpu = time.monotonic(), server.cpu_seconds()
        before = peak = server.memory()
        lookups = 0
        changed = server.tasks.create_task(change(ports))
        while not changed.done():
            await asyncio.sleep(0.2)
            peak = max(peak, server.memory())
            await server.http(LOOKUP)
            lookups += 1
        copies = (peak - before) / size
        print(
            f"  {len(ports)} changed: all have it after {time.monotonic() - begin:.0f} s, with"
            f" {server.cpu_seconds() - cpu:.1f} s of CPU and {lookups} lookups; memory"
            f" {before / 1e6:.0f} to {peak / 1e6:.0f} MB, a growth of {copies:.1f} lists"
        )
        check(copies <= most_lists, f"memory for more than {most_lists} lists")


async def slow(server: Server) -> None:
    """a push that takes 45 s to read, and an upload of 1 MB that takes 45 s"""
    await provide(server, 5000, 1000)
    client = await subscribe(server)
    await asyncio.sleep(8)
    before = client.push_count
    server.bytes_per_second = client.last_push.length / 45
    await register(await server.grpc(), "s", 1)
    form = {"dataId": "a", "group": "g", "content": "x" * 1_000_000}
    await server.http("POST /v1/cs/configs", form, seconds=45)
    await until_pushed([client], 1)
    server.bytes_per_second = GIGABIT
    await asyncio.sleep(3)
    check(client.push_count == before + 1, "the list was pushed again")


async def gateway(server: Server) -> None:
    """one connection with instances in 5,000 services and as many subscriptions; 20,000 locks"""
    client = await server.grpc()
    names = [f"service{at}" for at in range(5000)]
    await gather((register(client, name, 80) for name in names), 200)
    calls = (client.call("SubscribeServiceRequest", serviceName=it, subscribe=True) for it in names)
    await gather(calls, 200)
    await until(lambda: client.push_count >= len(names))

    async def lock(number: int) -> None:
        instance = {"key": f"{number:0100}", "expiredTime": 600_000}
        request = {"lockOperationEnum": "ACQUIRE", "lockInstance": instance}
        answer = await client.call("LockOperationRequest", **request)
        check(b'"result":true' in answer.end, answer.end)

    await gather(map(lock, range(20_000)), 200)


async def connections(server: Server) -> None:
    """10,000 subscribers with 50 labels each, of which 500 connect at a time"""

    async def connect() -> Grpc:
        client = await server.grpc(label_count=50)
        await client.call("SubscribeServiceRequest", serviceName="s", subscribe=True)
        return client

    clients = await gather((connect() for _ in range(10_000)), 500)
    await register(clients[0], "s", 1)
    await until_pushed(clients, 1)


async def udp(server: Server) -> None:
    """1,000 subscribers by UDP of 300 instances, in 8 different lists"""
    await provide(server, 300, 40, batch=300)
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(1000)]
        for it in sockets:
            it.bind(("127.0.0.1", 0))
            it.setblocking(False)
        ports = [it.getsockname()[1] for it in sockets]
        await gather((server.http(f"{LOOKUP}&udpPort={it}&env={it % 8}") for it in ports), 20)
        await register(await server.grpc(), "s", 1)
        async with asyncio.timeout(20):
            for it in sockets:
                await asyncio.get_running_loop().sock_recv(it, 1 << 16)


async def persistent(server: Server) -> None:
    """5,000 persistent instances that the server checks, and an edit that names them all"""
    listener = await asyncio.start_server(lambda _, it: it.close(), "127.0.0.1", 0, backlog=1024)
    async with listener:
        port = listener.sockets[0].getsockname()[1]
        named = [{"ip": "127.0.0.1", "port": port, "clusterName": f"c{at}"} for at in range(5000)]
        form: dict[str, Any] = {"serviceName": "s", "ephemeral": "false", "healthy": "false"}
        await gather((server.http("POST /v1/ns/instance", form | it) for it in named), 50)
        while len((await server.json(f"{LOOKUP}&healthyOnly=true"))["hosts"]) < len(named):
            await asyncio.sleep(2)
        edit = {"serviceName": "s", "instances": json.dumps(named), "metadata": "zone=b"}
        edited = await server.json("PUT /v2/ns/instance/metadata/batch", edit)
        check(len(edited["data"]["updated"]) == len(named), "not all instances are edited")
        described = {"metadata": json.dumps(metadata(30_000))}
        await server.http("POST /v1/ns/instance", form | named[0] | described)
