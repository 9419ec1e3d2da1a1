"""Clients of Nacos's HTTP and gRPC that are cheap enough to run thousands beside the server."""

import asyncio
import json
import re
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FRAME_BYTES = 16 << 10
# That of Java's client, which returns half of it at a time.
WINDOW_BYTES = 1 << 20
FIRST_WINDOW_BYTES = 65_535


class Failed(Exception):
    """The server has refused an ordinary use, or has answered it wrongly."""


def check(holds: object, fault: object) -> None:
    if not holds:
        raise Failed(str(fault)[:300])


async def until(holds: Callable[[], bool]) -> None:
    while not holds():
        await asyncio.sleep(0.1)


async def gather[T](jobs: Iterable[Awaitable[T]], at_once: int) -> list[T]:
    """Returns the results in the order in which they come."""
    rest, results = iter(jobs), []

    async def work() -> None:
        for job in rest:
            results.append(await job)

    await asyncio.gather(*(work() for _ in range(at_once)))
    return results


@dataclass
class Server:
    port: int
    pid: int
    tasks: asyncio.TaskGroup
    # The rate at which all clients of gRPC read together.
    bytes_per_second: float = float("inf")
    link_free_at: float = 0
    token: str = ""

    def memory(self) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.split("RssAnon:")[1].split()[0]) << 10

    def cpu_seconds(self) -> float:
        return sum(map(int, Path(f"/proc/{self.pid}/stat").read_text().split()[13:15])) / 100

    async def pace(self, count: int) -> None:
        now = time.monotonic()
        self.link_free_at = max(self.link_free_at, now) + count / self.bytes_per_second
        await asyncio.sleep(self.link_free_at - now)

    async def http(
        self, line: str, form: dict[str, Any] | bytes = b"", head: str = "", seconds: int = 0
    ) -> bytes:
        """Sends `METHOD path`, with its body spread over `seconds`, and expects status 200."""
        if isinstance(form, dict):
            form = urlencode(form).encode()
        else:
            head += "content-type: application/octet-stream\r\n"
        head += f"host: nacos\r\nconnection: close\r\ncontent-length: {len(form)}\r\n"
        head += f"accessToken: {self.token}\r\n"
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        try:
            writer.write(f"{line.replace(' ', ' /nacos', 1)} HTTP/1.1\r\n{head}\r\n".encode())
            step = len(form) // (seconds + 1) + 1
            for at in range(0, len(form), step):
                await asyncio.sleep(1 if at else 0)
                writer.write(form[at : at + step])
            status = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            answer = await reader.read()
        finally:
            writer.close()
        check(status == "200", f"{line[:80]}: {status} {answer[:200]!r}")
        return answer

    async def json(self, line: str, form: dict[str, Any] | bytes = b"") -> Any:
        return json.loads(await self.http(line, form))

    async def grpc(self, label_count: int = 0) -> Grpc:
        client = Grpc(self, *await asyncio.open_connection("127.0.0.1", self.port + 1000))
        self.tasks.create_task(client.read())
        labels = {f"label{at}": "x" * 30 for at in range(label_count)}
        stream = client.open("/BiRequestStream/requestBiStream")
        await client.send(stream, "ConnectionSetupRequest", {"labels": labels})
        await client.call("HealthCheckRequest")
        return client


@dataclass
class Message:
    """The length and the ends of a message. Its middle is dropped."""

    length: int = 0
    start: bytes = b""
    end: bytes = b""

    def missing(self) -> int:
        return 5 - self.length + (int.from_bytes(self.start[1:5]) if self.length >= 5 else 0)

    def add(self, piece: bytes) -> None:
        if self.length < 1024:
            self.start += piece[:1024]
        self.length += len(piece)
        if self.missing() < 2048:
            self.end = (self.end + piece)[-2048:]


@dataclass
class Stream:
    window: int
    unreturned: int = 0
    message: Message = field(default_factory=Message)
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)


def delimited(tag: int, value: bytes) -> bytes:
    """A field of Protocol Buffers."""
    head, length = [tag << 3 | 2], len(value)
    while length >= 0x80:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*head, length]) + value


class Grpc:
    """A connection that acknowledges a push once it has all of it. Its end fails the case."""

    def __init__(
        self, server: Server, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.server, self.reader, self.writer = server, reader, writer
        # Number 0 stands for the connection, and 1 has the pushes.
        self.streams = {0: Stream(FIRST_WINDOW_BYTES)}
        self.last_stream = -1
        self.first_window = FIRST_WINDOW_BYTES
        self.has_window = asyncio.Event()
        self.last_push = Message()
        self.push_count = 0
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.frame(SETTINGS, 0, 0, b"\0\4" + WINDOW_BYTES.to_bytes(4))
        self.frame(WINDOW_UPDATE, 0, 0, (WINDOW_BYTES - FIRST_WINDOW_BYTES).to_bytes(4))

    def frame(self, kind: int, flags: int, number: int, body: bytes) -> None:
        self.writer.write(len(body).to_bytes(3) + bytes([kind, flags]) + number.to_bytes(4) + body)

    def open(self, path: str) -> int:
        self.last_stream += 2
        self.streams[self.last_stream] = Stream(self.first_window)
        # POST, http, the path and the content type, by HPACK's static table.
        head = b"\x83\x86\x04%c%s\x0f\x10\x10application/grpc" % (len(path), path.encode())
        self.frame(HEADERS, END_HEADERS, self.last_stream, head)
        return self.last_stream

    async def send(self, number: int, kind: str, body: dict[str, Any]) -> None:
        token = delimited(1, b"accessToken") + delimited(2, self.server.token.encode())
        payload = delimited(2, delimited(3, kind.encode()) + delimited(7, token))
        payload += delimited(3, delimited(2, json.dumps(body).encode()))
        message = len(payload).to_bytes(5) + payload
        both = self.streams[0], self.streams[number]
        for at in range(0, len(message), FRAME_BYTES):
            piece = message[at : at + FRAME_BYTES]
            while any(it.window < len(piece) for it in both):
                check(not both[1].has_ended.is_set(), f"{kind}: refused by gRPC")
                self.has_window.clear()
                await self.has_window.wait()
            for it in both:
                it.window -= len(piece)
            ends = number > 1 and at + FRAME_BYTES >= len(message)
            self.frame(DATA, END_STREAM if ends else 0, number, piece)

    async def call(self, kind: str, **body: Any) -> Message:
        """Sends a request, and expects a success."""
        number = self.open("/Request/request")
        await self.send(number, kind, body)
        await self.streams[number].has_ended.wait()
        answer = self.streams.pop(number).message
        is_success = b'"resultCode":200' in answer.start and not answer.missing()
        check(is_success, f"{kind}: {answer.start or 'refused by gRPC'!r}")
        return answer

    async def check_health(self) -> None:
        while True:
            await asyncio.sleep(5)
            self.server.tasks.create_task(self.call("HealthCheckRequest"))

    async def read(self) -> None:
        unpaced = 0
        try:
            while True:
                head = await self.reader.readexactly(9)
                body = await self.reader.readexactly(int.from_bytes(head[:3]))
                self.take(head[3], head[4], int.from_bytes(head[5:]), body)
                unpaced += len(body)
                if unpaced >= 8 * FRAME_BYTES:
                    await self.server.pace(unpaced)
                    unpaced = 0
        except (EOFError, ConnectionError) as error:
            raise Failed("the server has closed a connection") from error
        finally:
            self.writer.close()

    def take(self, kind: int, flags: int, number: int, body: bytes) -> None:
        if kind == DATA:
            self.take_data(number, body)
        elif kind == HEADERS and flags & END_STREAM:
            self.streams[number].has_ended.set()
        elif kind == WINDOW_UPDATE and number in self.streams:
            self.streams[number].window += int.from_bytes(body)
        elif kind == SETTINGS and not flags & ACK:
            values = {body[at + 1]: body[at + 2 : at + 6] for at in range(0, len(body), 6)}
            more = int.from_bytes(values[4]) - self.first_window
            self.first_window += more
            for stream in list(self.streams.values())[1:]:
                stream.window += more
            self.frame(SETTINGS, ACK, 0, b"")
        self.has_window.set()

    def take_data(self, number: int, body: bytes) -> None:
        for owner in (0, number):
            stream = self.streams[owner]
            stream.unreturned += len(body)
            if stream.unreturned >= WINDOW_BYTES // 2:
                self.frame(WINDOW_UPDATE, 0, owner, stream.unreturned.to_bytes(4))
                stream.unreturned = 0
        stream = self.streams[number]
        while body:
            count = stream.message.missing()
            check(count, "a call has a second answer")
            stream.message.add(body[:count])
            body = body[count:]
            if number == 1 and not stream.message.missing():
                self.acknowledge(stream.message)
                stream.message = Message()

    def acknowledge(self, push: Message) -> None:
        if b"ClientDetectionRequest" not in push.start:
            self.last_push = push
            self.push_count += 1
        answer = {"requestId": re.findall(rb'"requestId":"(\d+)"', push.start)[0].decode()}
        self.server.tasks.create_task(self.send(1, "NotifySubscriberResponse", answer))
