"""Services and instances. Clients of HTTP register `web` (ephemeral) and `db` (persistent), and clients of gRPC register `café`.

A round avoids the sequences after which the states differ on purpose (docs/nacos/naming.md), because every later read would differ too:
a new process takes a new port, a service has one kind of instance, and an operator's first change of an instance is a full update.
"""

import dataclasses
import itertools
import json

from model import ABSENT, Accepted, call, disconnect, http, same_type

IP = "127.0.0.1"
NO_EXPIRY = {"preserved.heart.beat.timeout": "600000", "preserved.ip.delete.timeout": "600000"}
PAGE = {"pageNo": 1, "pageSize": 100}
CLUSTERS = ["DEFAULT", "east"]


@dataclasses.dataclass
class Process:
    service: str
    address: dict
    values: dict
    is_edited: bool = False


def requests(random, namespace, major):
    return Round(random, namespace, major).play()


def in_order(body):
    """Sorts the lists, which Nacos takes from hash tables."""
    if isinstance(body, list):
        return sorted(map(in_order, body), key=lambda it: str([it.get(name) for name in ("port", "name", "serviceName")] if isinstance(it, dict) else it))
    return {name: in_order(value) for name, value in body.items()} if isinstance(body, dict) else body


class Round:
    def __init__(self, random, namespace, major):
        self.random, self.pick, self.namespace = random, random.choice, namespace
        self.versions = ["v1", "v2"] if major < 3 else ["v3/admin"]
        self.group, self.processes, self.protected = self.pick(["DEFAULT_GROUP", "shop"]), [], {"db"}
        # Nacos keeps one client for each address, across namespaces.
        self.ports = itertools.count(random.randrange(1000, 60000))

    def play(self):
        yield self.http("POST service", "db", {"protectThreshold": 0.1})
        for cluster in CLUSTERS:
            checks = {"clusterName": cluster, "checkPort": 81, "useInstancePort4Check": "false", "healthChecker": '{"type":"NONE"}'}
            yield self.http("PUT cluster", "db", checks, self.versions[0])
        # These stay, so that no cluster becomes empty.
        for service, cluster in itertools.product(["web", "db", "café"], CLUSTERS):
            yield from self.register(self.start(service, cluster))
        permanent = len(self.processes)
        for _ in range(25):
            process = self.pick(self.processes)
            step = self.pick([self.add, self.register, self.update, self.update, self.edit, self.edit, self.configure, self.mistake, self.stop])
            if step != self.stop or process in self.processes[permanent:]:
                yield from step(process)
            yield from (self.read(process) for _ in range(3))
        for process in list(self.processes):
            yield from self.stop(process)
        yield self.http("DELETE service", "db")

    def http(self, route, service, fields=None, version=None):
        method, path = route.split()
        version = version or self.pick(self.versions)
        names = {"namespaceId": self.namespace, "groupName": self.group, "serviceName": service}
        if version == "v2" and (method == "PATCH" or path in ("catalog/instances", "instance/beat")):
            names["serviceName"] = f"{self.group}@@{service}"
        form = {name: json.dumps(it) if isinstance(it, dict | list | bool) else it for name, it in (fields or {}).items()}
        return http(f"{method} {version}/ns/{path}", names | form, view=in_order)

    def call(self, kind, service, fields, **options):
        return call(kind, {"namespace": self.namespace, "groupName": self.group, "serviceName": service} | fields, view=in_order, **options)

    def settle(self, process):
        """Reads an instance, and so waits until Nacos shows its last change."""
        return self.http("GET instance", process.service, process.address, self.versions[-1])

    def metadata(self):
        return {self.pick(["zone", "lane"]): self.pick(["a", "b", "北"])}

    def start(self, service, cluster):
        address = {"ip": IP, "port": next(self.ports), "clusterName": cluster, "ephemeral": service != "db"}
        values = {"weight": self.pick([1.0, 2.5]), "enabled": self.random.random() < 0.8, "healthy": self.random.random() < 0.6}
        self.processes.append(Process(service, address, values | {"metadata": self.metadata() | NO_EXPIRY}))
        return self.processes[-1]

    def add(self, other):
        return self.register(self.start(other.service, self.pick(CLUSTERS)))

    def as_client(self, process, method, operation):
        fields = process.address | process.values
        if process.service == "café":
            return self.call("InstanceRequest", "café", {"type": operation, "instance": fields}, client=fields["port"])
        if process.service == "db" and self.random.random() < 0.3:
            return self.call("PersistentInstanceRequest", "db", {"type": operation, "instance": fields})
        version = self.pick(self.versions if "v1" in self.versions else ["v1", "v3/admin", "v3/client"])
        if method == "DELETE" and self.random.random() < 0.3:
            del fields["clusterName"]
        return self.http(f"{method} instance", process.service, fields, version)

    def register(self, process):
        if process.service == "café" and process.is_edited:
            yield disconnect(process.address["port"])
        yield self.as_client(process, "POST", "registerInstance")
        yield self.settle(process)

    def stop(self, process):
        self.processes.remove(process)
        yield self.as_client(process, "DELETE", "deregisterInstance")
        yield self.settle(process)

    def update(self, process):
        process.is_edited = True
        values = {"weight": self.pick([None, 0, 7]), "enabled": self.pick([None, True, False]), "metadata": self.pick([None, {}, self.metadata()])}
        yield self.http("PUT instance", process.service, process.address | values | self.pick([{}, {"ephemeral": None}]))
        yield self.settle(process)

    def edit(self, process):
        if not process.is_edited:
            yield from self.update(process)
        service, address, latest = process.service, process.address, self.versions[-1]
        batch = {"instances": [address], "metadata": self.metadata(), "consistencyType": self.pick([None, "persist" if service == "db" else "ephemeral"])}
        values = address | {"cluster": address["clusterName"], "weight": 3, "enabled": self.pick([True, False])}
        partial = "PATCH instance" if latest == "v2" else "PUT instance/partial"
        yield self.pick([
            self.http("PUT instance/metadata/batch", service, batch),
            self.http("DELETE instance/metadata/batch", service, batch, latest),
            self.http(partial, service, values, self.versions[0]),
            self.http(partial, service, values | {"metadata": self.metadata()}, latest),
        ])
        # Nacos shows these edits only with the next change of the service.
        yield from self.register(process)

    def configure(self, process):
        settings = {"protectThreshold": self.pick([0.1, 0.5, 1]), "metadata": self.pick([None, self.metadata()]), "selector": self.pick([None, {"type": "none"}])}
        yield self.http("PUT service", process.service, settings)
        self.protected.add(process.service)
        if process.service == "db":
            request = self.http("PUT health/instance", "db", process.address | {"healthy": process.values["healthy"]})
            # The health stays as it is, so the round goes on although Nacos refuses.
            yield dataclasses.replace(request, reads=True)
        yield self.http("POST service", "empty", settings | {"ephemeral": self.pick([None, True, False])}, self.versions[-1])
        yield self.http("GET service", "empty")
        yield self.http("DELETE service", "empty")

    def mistake(self, process):
        service, address, latest = process.service, process.address, self.versions[-1]
        wrong = self.pick([{"ip": None}, {"port": None}, {"serviceName": None}, {"weight": -1}, {"metadata": "odd"}])
        yield from self.random.sample([
            self.http(self.pick(["POST instance", "PUT instance"]), service, address | wrong),
            self.http(self.pick(["POST service", "DELETE service"]), service),
            self.http(self.pick(["GET service", "PUT service", "DELETE service"]), self.pick(["none", None]), {"protectThreshold": 0}),
            self.http("PUT service", service, {"protectThreshold": 0, "selector": {"type": "odd"}}),
            self.http("PUT instance", self.pick([service, "none"]), address | {"port": 1}, latest),
            self.http(self.pick(["GET instance", "DELETE instance"]), self.pick([service, "none"]), address | {"port": 1}),
            self.http("GET instance/list", self.pick(["none", None])),
            self.http("PUT health/instance", "web", address | {"healthy": self.pick([True, None])}),
            self.http("PUT instance/beat", service, address | {"port": 1}, "v1"),
            self.http("GET client", None, {"clientId": self.pick([None, "none"])}, latest),
        ], 4)

    def read(self, process):
        service, cluster, only = process.service, self.pick([None, *CLUSTERS]), self.pick([None, True, False])
        search = PAGE | {"serviceNameParam": self.pick([None, "b", "w.*b", "e$"]), "groupNameParam": self.pick([None, "sho"]), "withInstances": only}
        common = [
            self.http("GET instance", service, process.address),
            self.http("GET service", service),
            self.http("GET service/subscribers", service, PAGE, self.versions[0]),
            self.http("GET service/selector/types", None, {}, self.versions[0]),
            self.http("GET ops/metrics", None, {"onlyStatus": only}),
            self.http("GET client/service/publisher/list", "café", process.address, self.versions[-1]),
            self.call("ServiceQueryRequest", service, {"cluster": cluster, "healthyOnly": only}, reads=True),
            self.call("ServiceListRequest", "", PAGE, reads=True),
        ]
        if "v1" not in self.versions:
            return self.pick([
                *common,
                self.http("GET instance/list", service, {"clusterName": cluster, "healthyOnly": only}),
                self.http("GET instance/list", service, {"clusterName": process.address["clusterName"]}, "v3/client"),
                self.http("GET service/list", None, search | {"ignoreEmptyService": True}),
            ])
        # In v1 a threshold also counts disabled instances, and protects a list with `healthyOnly`.
        if service not in self.protected:
            common += 3 * [self.http("GET instance/list", service, {"clusters": cluster, "healthyOnly": only}, "v1")]
        elif all(it.values["enabled"] and not it.is_edited for it in self.processes if it.service == service):
            common += 3 * [self.http("GET instance/list", service, {"clusters": cluster}, "v1")]
        return self.pick([
            *common,
            self.http("GET instance/list", service, {"clusterName": cluster, "healthyOnly": only}, "v2"),
            self.http("GET instance/statuses", None, {"key": f"{self.namespace}##{self.group}@@{service}"}, "v1"),
            self.http("GET service/list", None, PAGE),
            self.http("GET service/names", None, {"expr": search["serviceNameParam"]}, "v1"),
            self.http("GET catalog/services", None, search, "v1"),
            self.http("GET catalog/service", service, {}, "v1"),
            self.http("GET catalog/instances", service, PAGE | {"clusterName": cluster}, "v1"),
            self.http("GET catalog/instances", service, PAGE, "v2"),
        ])


ACCEPTED = [
    Accepted(".*", r".*\.(lastRefTime|checksum|clientId)", "times, checksums and ids of connections are each server's own", same_type),
    Accepted(".*/metrics", r".*Count", "the servers have other clients besides those of the round", same_type),
    Accepted(".*/metrics", r".*\.(cpu|load|mem)", "the figures of the machine are left to its own monitoring", lambda it: it.ours == ABSENT),
    Accepted(r"\w+ v1/.*", "status", "v1 keeps the status 500 of Nacos 1.4 for some refusals", lambda it: it.statuses in ((500, 400), (500, 404))),
    Accepted("GET v1/ns/service/names", r"body\.count", "v1 counts the namespaces of a search, as Nacos 1.4 does", lambda it: it.ours == 1),
    Accepted("GET v1/ns/instance/list", r"body\.cacheMillis", "v1 lets a client without pushes ask every 3 s, as Nacos 1.4 does", lambda it: it.ours == 3000),
    Accepted(".*", r".*\.instanceId", "Nacos gives no id to an instance that v2 has registered", lambda it: it.theirs in (None, ABSENT)),
    Accepted(
        "GET .*/(catalog/services|service/list)",
        r".*\[\]\.(namespace|namespaceId|ephemeral|protectThreshold|selector|clusterMap\.\w+\.(?!hosts)\w+)",
        "in a list with instances, Nacos shows defaults in place of the settings",
        lambda it: it.ours != ABSENT and it.theirs in (None, 0, 80, True),
    ),
    Accepted(
        ".*/instance",
        "status",
        "Nacos's check of parameters fails with status 500 on unreadable metadata",
        lambda it: it.statuses == (400, 500) and it.request.fields.get("metadata") == "odd",
    ),
    Accepted(".* v1/ns/instance", "body", "Nacos answers unreadable metadata with an error page", lambda it: it.statuses[0] == 500 and it.request.fields.get("metadata") == "odd"),
    Accepted(
        "PUT .*/health/instance",
        "status",
        "Nacos cannot set the health of a persistent instance: it registers the instance again as an ephemeral one",
        lambda it: it.statuses[0] == 200 and "can't register ephemeral" in str(it.theirs),
    ),
]
