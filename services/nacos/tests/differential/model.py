"""Requests, the differences between two answers, and the rules that accept a difference."""

import dataclasses
import re
from collections.abc import Callable

ABSENT = "<absent>"


@dataclasses.dataclass
class Request:
    route: str
    """`METHOD path` or the type of a gRPC request."""
    fields: dict
    send: Callable
    """Takes a `Server`, and returns its answer."""
    reads: bool
    """A read is repeated for a while if the answers differ, because Nacos shows a change some time after it has acknowledged it."""
    view: Callable | None = None
    """Turns the body of a success into the part that is compared, for example to sort a list without a defined order."""


def http(route, fields=None, *, headers=None, json_body=None, view=None, reads=None):
    """`route` is like `GET v1/cs/configs?show=all`. A field that is `None` is left out, and a function gives a value for each server."""
    method, _, target = route.partition(" ")
    path, _, query = target.partition("?")
    fields, headers = given(fields), given(headers)
    fixed = dict(pair.split("=") for pair in query.split("&") if pair)

    def send(server):
        form = {name: value(server) if callable(value) else value for name, value in fields.items()}
        return server.http(method, path, fixed | form, headers, json_body and json_body(server))

    return Request(route, fields | headers, send, method == "GET" if reads is None else reads, view)


def call(kind, fields, *, client="first", labels=None, view=None, reads=False):
    """A gRPC request on the connection of `client`."""
    fields = given(fields)
    return Request(kind, fields | {"by": client}, lambda server: server.grpc(kind, fields, client, labels), reads, view)


def disconnect(client):
    return Request("disconnect", {"by": client}, lambda server: server.disconnect(client) or {"status": 200}, False)


def given(fields):
    return {name: value for name, value in (fields or {}).items() if value is not None}


@dataclasses.dataclass
class Difference:
    request: Request
    field: str
    """Like `status` or `body.hosts[].weight`."""
    ours: object
    theirs: object
    statuses: tuple
    """The statuses of our answer and of theirs."""


@dataclasses.dataclass(frozen=True)
class Accepted:
    """Accepts the differences whose route and field match these regular expressions in full, and for which `when` holds."""

    route: str
    field: str
    reason: str
    when: Callable = lambda _: True

    def covers(self, difference):
        return re.fullmatch(self.route, difference.request.route) and re.fullmatch(self.field, difference.field) and self.when(difference)


def differences(request, ours, theirs):
    statuses = ours["status"], theirs["status"]
    if statuses[0] != statuses[1]:
        return [Difference(request, "status", ours, theirs, statuses)]
    return [Difference(request, field[1:], one, other, statuses) for field, one, other in walk("", ours, theirs)]


def walk(field, ours, theirs):
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for name in sorted(ours.keys() | theirs.keys()):
            yield from walk(f"{field}.{name}", ours.get(name, ABSENT), theirs.get(name, ABSENT))
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for one, other in zip(ours, theirs, strict=True):
            yield from walk(f"{field}[]", one, other)
    elif ours != theirs or isinstance(ours, bool) != isinstance(theirs, bool):
        yield field, ours, theirs


def same_type(difference):
    return ABSENT not in (difference.ours, difference.theirs) and type(difference.ours) is type(difference.theirs)


ACCEPTED = [
    Accepted(".*", r"body.*", "this server sends additional fields", lambda it: it.theirs == ABSENT and not re.search(r"metadata\.|Map\.[^.]*$|/", it.field)),
    Accepted(".*", r"body(\.message|\.data)?", "a refusal has Nacos's status and code, and words of its own", lambda it: it.statuses[0] != 200 and same_type(it)),
]
"""The rules for all areas."""
