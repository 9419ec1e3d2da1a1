"""The largest ordinary uses of configurations."""

import asyncio
import io
import json
import zipfile

from clients import Grpc, Server, check, gather, until

CONFIGS = "/v1/cs/configs"


def properties(size: int) -> str:
    return "".join(f"shop.route{at:07}.url=/orders/all?page=1\n" for at in range(size // 41 + 1))


async def publish(server: Server, name: str, content: str) -> None:
    form = {"dataId": name, "group": "g", "content": content}
    check(await server.json(f"POST {CONFIGS}", form), f"{name} is not published")


async def contents(server: Server) -> None:
    """a content of 8 MB by every version, 4 at once; 1,000 readers of 1 MB; 200 changes of it"""
    content = properties(8_000_000)
    await gather((publish(server, name, content) for name in "abcd"), 4)
    client = await server.grpc()
    await client.call("ConfigPublishRequest", dataId="a", group="g", content=content)
    await gather((client.call("ConfigQueryRequest", dataId=it, group="g") for it in "abcd"), 4)
    name = "dataId=a&group=g&groupName=g"
    check(await server.http(f"GET {CONFIGS}?{name}") == content.encode(), "v1")
    check((await server.json(f"GET /v2/cs/config?{name}"))["data"] == content, "v2")
    for route in ["v3/client", "v3/admin"]:
        answer = await server.json(f"GET /{route}/cs/config?{name}")
        check(answer["data"]["content"] == content, route)

    content = properties(1_000_000)
    for at in range(200):
        await client.call("ConfigPublishRequest", dataId="e", group="g", content=f"{content}{at}")
    history = await server.json("GET /v2/cs/history/list?dataId=e&group=g")
    check(history["data"]["totalCount"] == 200, "the history is incomplete")
    clients = await gather((server.grpc() for _ in range(1000)), 100)
    reads = (it.call("ConfigQueryRequest", dataId="e", group="g") for it in clients)
    check(all(it.length > len(content) for it in await gather(reads, 1000)), "a content is short")


async def listeners(server: Server) -> None:
    """100 clients of each protocol with 3,000 listeners each, and one with 15,000"""
    names = [f"application-{at}.yaml" for at in range(15_000)]

    async def listen(count: int) -> Grpc:
        client = await server.grpc()
        for first in range(0, count, 3000):
            contexts = [{"dataId": it, "group": "g", "md5": ""} for it in names[first:][:3000]]
            await client.call("ConfigBatchListenRequest", configListenContexts=contexts)
        return client

    async def poll(number: int) -> None:
        form = {"Listening-Configs": "".join(f"{it}\2g\2\1" for it in names[:3000])}
        head = f"Long-Pulling-Timeout: 300000\r\nx-real-ip: 127.0.1.{number}\r\n"
        answer = await server.http(f"POST {CONFIGS}/listener", form, head)
        check(names[0].encode() in answer, "a long poll has missed the change")

    clients = await gather(map(listen, [15_000] + [3000] * 100), 101)
    polls = [server.tasks.create_task(poll(at)) for at in range(100)]
    waiting = f"GET {CONFIGS}/listener?dataId={names[0]}&group=g"
    while (await server.http(waiting)).count(b'"127.0.1.') < len(polls):
        await asyncio.sleep(0.2)
    await publish(server, names[0], "1")
    await asyncio.gather(*polls)
    await until(lambda: all(it.push_count for it in clients))


async def watches(server: Server) -> None:
    """200 clients with 10 fuzzy watches of 400 matches each"""
    await gather((publish(server, f"{at % 10}-{at}", "1") for at in range(4000)), 50)
    clients = await gather((server.grpc() for _ in range(200)), 100)
    for at in range(10):
        request = {"groupKeyPattern": f"public>>g>>{at}-*", "watchType": "WATCH"}
        await gather([it.call("ConfigFuzzyWatchRequest", **request) for it in clients], 200)
    await until(lambda: all(it.push_count == 10 for it in clients))
    await publish(server, "9-new", "1")
    await until(lambda: all(b"9-new" in it.last_push.start for it in clients))


async def archives(server: Server) -> None:
    """10,000 configurations of 4 KB: import, export, clone, 100 searches at once, removal"""
    count, content, archive = 10_000, properties(4000), io.BytesIO()
    described = "- dataId: c{}\n  group: g\n  type: properties\n  desc: " + "d" * 100 + "\n"
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED) as writer:
        for at in range(count):
            writer.writestr(f"g/c{at}", content)
        descriptions = "".join(map(described.format, range(count)))
        writer.writestr(".metadata.yml", f"metadata:\n{descriptions}")
    answer = await server.json(f"POST {CONFIGS}?import=true&policy=SKIP", archive.getvalue())
    check(answer["data"]["succCount"] == count, answer)
    exported = await server.http(f"GET {CONFIGS}?exportV2=true")
    check(len(zipfile.ZipFile(io.BytesIO(exported)).namelist()) == count + 1, "the export is short")

    search = f"GET {CONFIGS}?search=blur&dataId=&group=&pageNo=1"
    page = await server.json(f"{search}&pageSize=5000")
    check(len(page["pageItems"]) == 5000, "the page is short")
    searches = (server.json(f"{search}&pageSize=10&content=*route0000090*") for _ in range(100))
    check(all(it["totalCount"] == count for it in await gather(searches, 100)), "a search is short")

    listed = await server.json("GET /v3/admin/cs/history/configs?namespaceId=public")
    ids = [it["id"] for it in listed["data"]]
    copies = json.dumps([{"cfgId": it, "group": "copy"} for it in ids]).encode()
    answer = await server.json(f"POST {CONFIGS}?clone=true&tenant=&policy=SKIP", copies)
    check(answer["data"]["succCount"] == count, answer)
    await server.http(f"DELETE {CONFIGS}?delType=ids&ids={','.join(map(str, ids))}")
    check((await server.json(f"{search}&pageSize=1"))["totalCount"] == count, "some are left")


async def syntax(server: Server) -> None:
    """checks of 500 KB in each format, with 20 levels, 20 attributes and 20 namespaces"""
    routes = range(12_500)
    declared = " ".join(f'xmlns:n{at}="urn:shop:{at}" a{at}="1"' for at in range(20))
    beans = "".join(f'<bean id="route{at:05}" class="shop.Route"/>\n' for at in routes)
    for kind, content in {
        "properties": properties(500_000),
        "json": json.dumps({f"route{at:05}": {"url": "/orders/all?page"} for at in routes}),
        "yaml": "".join(f"route{at:05}:\n  url: /orders/all?page=100\n" for at in routes)
        + "".join(f"{' ' * at}level:\n" for at in range(20)),
        "xml": f"<beans {declared}>{beans}{'<a>' * 20}{'</a>' * 20}</beans>",
    }.items():
        answer = await server.json("POST /v1/console/syntax", {"type": kind, "content": content})
        check(answer["problem"] is None, answer)


async def login(server: Server) -> None:
    """a user without a permission takes a lock with a key of 512 bytes; needs --auth"""

    async def log_in(name: str) -> None:
        answer = await server.json("POST /v1/auth/login", {"username": name, "password": "secret"})
        server.token = answer["accessToken"]

    await server.http("POST /v1/auth/users/admin", {"password": "secret"})
    await log_in("nacos")
    await server.http("POST /v1/auth/users", {"username": "job", "password": "secret"})
    await log_in("job")
    request = {"lockOperationEnum": "ACQUIRE", "lockInstance": {"key": "k" * 512}}
    answer = await (await server.grpc()).call("LockOperationRequest", **request)
    check(b'"result":true' in answer.end, answer.end)
