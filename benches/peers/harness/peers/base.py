"""The interface of a peer, and the cases in which peers are compared."""

import json
from dataclasses import dataclass, field, replace
from typing import Optional

from harness import own_disks, tools
from harness.model_disks import ModelDisks
from harness.processes import Failed, tail

# The warm-up of both ringraft and Aeron Cluster.
WARM_UP_SECONDS = 5
# The commands in flight in the cases about their size. More would only lengthen the queue.
BYTES_IN_FLIGHT = 2 << 20


@dataclass(frozen=True)
class Case:
    """One comparison, shown as one table with a row per peer."""

    key: str
    title: str
    # The unit of the rate, for the column header.
    unit: str = "ops/s"
    payload: int = 16
    inflight: int = 1
    # Operations that a client sends at once, or entries per batch.
    batch: int = 1
    # Operations per second of an open loop, in which `inflight` is a limit. 0 is a closed loop.
    rate: int = 0
    # Raft groups, over which the operations in flight are spread.
    groups: int = 1
    # The counter servers. One alone promises the same as one Redis.
    servers: int = 3
    # If not 0, the clients of a server run the fixed-window script on so many keys.
    script_keys: int = 0
    # A flag of ringraft's `load`, without its dashes. Other systems run the plain case.
    variant: str = ""
    # The load is a client that reaches the leader over loopback.
    remote: bool = False
    # The load is `inflight` Tokio tasks, each of which awaits one command.
    tasks: bool = False
    # If not 0, the case measures so many seconds from the start of a cluster, without a warm-up.
    first_seconds: int = 0
    # If not 0, the latency is the time until a follower has applied the last of so many commands in a row.
    lag_burst: int = 0
    # Seconds before the measured window. It is set for each peer.
    warm_up: float = field(default=0, compare=False)

    def plain(self):
        """The case without its variant."""
        if not self.variant:
            return self
        return with_tasks(self.inflight) if self.tasks else replicated(self.payload, self.inflight)


def replicated(payload, inflight):
    size = f"{payload} B" if payload < 1024 else f"{payload >> 10} KiB"
    return Case(
        f"replicated-{payload}-{inflight}",
        f"Replicated, three nodes: {size}, {inflight} in flight",
        payload=payload,
        inflight=inflight,
    )


def with_tasks(count: int) -> Case:
    """The case with so many Tokio tasks."""
    return Case(f"tasks-{count}", f"Replicated, three nodes: {count:,} Tokio {'tasks' if count > 1 else 'task'}", inflight=count, tasks=True)


def _variant(inflight, variant, title, tasks=False):
    plain = with_tasks(inflight) if tasks else replicated(16, inflight)
    return replace(plain, key=f"{plain.key}-{variant}", title=f"{plain.title}, ringraft {title}", variant=variant)


def at_rate(rate, payload=16):
    """The case with an open loop at this rate."""
    key = f"rate-{rate}" if payload == 16 else f"rate-{rate}-{payload}"
    return Case(key, f"Replicated, three nodes: {payload:,} B, {rate:,} offered per second", payload=payload, inflight=16384, rate=rate)


def groups_at_rate(rate):
    """The case with an open loop at this rate, for 64 groups together."""
    title = f"64 groups on three hosts: 16 B, {rate:,} offered per second"
    return Case(f"groups-64-rate-{rate}", title, inflight=16384, rate=rate, groups=64)


def _server(inflight, batch):
    pipeline = f", pipelines of {batch}" if batch > 1 else ""
    return Case(
        f"incr-{inflight}-{batch}",
        f"A server for Redis clients: INCR, {inflight} {'clients' if inflight > 1 else 'client'}{pipeline}",
        inflight=inflight,
        batch=batch,
    )


REPLICATED = [
    replicated(16, 1),
    _variant(1, "driven", "without hand-overs"),
    replicated(16, 64),
    _variant(64, "single-calls", "with one call per command"),
    *(replicated(16, inflight) for inflight in (1024, 4096, 16384)),
    _variant(16384, "single-calls", "with one call per command"),
    replicated(4096, 64),
    at_rate(100_000),
    at_rate(600_000),
]
# Only for ringraft and openraft.
TASKS = [case for count in (1, 4096) for case in (with_tasks(count), _variant(count, "sessions", "in a shared session", tasks=True))]
TASKS.append(_variant(4096, "typed", "through a typed replica", tasks=True))
# Only for systems whose code is compiled when their cluster starts.
YOUNG = [
    replace(at_rate(100_000), key="young-100000", title="The first 4 s of three new nodes: 16 B, 100,000 offered per second", first_seconds=4)
]
# Only for ringraft and Aeron.
REMOTE = [
    Case(f"client-16-{inflight}", f"Three nodes and a client over loopback: 16 B, {inflight} in flight", inflight=inflight, remote=True)
    for inflight in (1, 16384)
]
MEDIUM = [replicated(payload, 4096) for payload in (128, 1024)]
SIZES = [replicated(payload, BYTES_IN_FLIGHT // payload) for payload in (256, 1024, 4096)]
# Only for two builds of ringraft.
APPLY_LAG = [
    Case(f"apply-lag-{burst}", f"From the leader's answer to a follower's apply: {title}", lag_burst=burst)
    for burst, title in [(1, "a lone write"), (3, "the last of 3 writes in a row")]
]
LONG = [replicated(64 << 10, 64), replicated(1 << 20, 8)]
GROUPS = [
    Case(f"groups-64-{each}", f"64 groups on three hosts: 16 B, {each} in flight in each", inflight=64 * each, groups=64)
    for each in (64, 256)
] + [groups_at_rate(100_000), groups_at_rate(250_000)]
SERVER = [_server(*shape) for shape in [(1, 1), (64, 1), (64, 16), (5000, 1)]]
SCRIPTS = [
    Case(f"script-64-{name}", f"A server for Redis clients: the fixed-window script, 64 clients, {title}", inflight=64, script_keys=keys)
    for name, keys, title in [("hot", 1, "one key"), ("spread", 100_000, "100,000 keys")]
]
SERVER += SCRIPTS
SINGLE_SERVER = [
    replace(case, key=f"{case.key}-one-server", title=f"{case.title}, one server", servers=1) for case in SERVER[:2] + SCRIPTS
]
LOGS = [
    Case(f"log-{batch}", f"Log, one thread, a flush for each batch: batches of {batch} × 16 B", "entries/s", 16, batch=batch)
    for batch in (1, 64)
]
CASES = REPLICATED + TASKS + MEDIUM + SIZES + REMOTE + YOUNG + APPLY_LAG + LONG + GROUPS + SERVER + SINGLE_SERVER + LOGS


class Peer:
    """A system or library that is measured."""

    # The name for `--only`.
    key = ""
    name = ""
    # The cases that it supports.
    cases = []
    # The conditions shown beside its figures. Its driver provides `{version}`.
    conditions = ""
    ours = False
    # Whether it is a limit of the machine, and no system.
    is_limit = False
    # Seconds of load before the measured window, or None if `--warm-up` does not apply to it.
    warm_up: Optional[int] = None
    # The model of a run with `--own-disks`.
    tmpfs: Optional[own_disks.Model] = None
    # The disks of a run with `--model-disks`.
    disks: Optional[ModelDisks] = None

    def describe_model(self):
        """The conditions of a run with `--model-disks`."""
        return f"a MODEL of a disk for each node: journaled ext4, with {self.disks.speed}"

    def can_stay(self, case):
        """Whether its processes are idle after `measure`, which can then be called with them again."""
        return False

    def supports(self, case):
        """Whether it takes part in a case. A peer with an open loop takes any rate."""
        if case.rate and not case.first_seconds:
            return any(each.rate and each.groups == case.groups for each in self.cases)
        return case in self.cases

    def tool_missing(self):
        """Returns why it cannot run on this machine and how to install it, or None if its tools are installed."""
        return None

    def is_built(self):
        """Whether its driver is built."""
        return True

    def install(self):
        """Downloads and builds its driver. Raises `NotBuilt` if that fails."""

    def tune(self, cases, data, say):
        """Chooses its settings for the cases, with trials below `data`. Returns lines for the report."""
        return []

    def close(self):
        """Stops the processes that it keeps between measurements."""

    def measure(self, case, seconds, processes):
        """Runs one case in `processes.directory` and returns the figures."""
        raise NotImplementedError


class RustPeer(Peer):
    """A peer whose driver is a package of the Rust workspace."""

    package = ""

    @property
    def directory(self):
        """The directory of the package."""
        return self.package.removesuffix("-driver")

    def tool_missing(self):
        return "no cargo: install Rust" if tools.missing("cargo") else None

    def is_built(self):
        return tools.is_built("rust", self.directory)

    def install(self):
        tools.build_rust(self.directory, self.package)


class GoPeer(Peer):
    """A peer whose driver is a program in Go."""

    program = ""

    def tool_missing(self):
        return "no go: install Go 1.27 or newer" if tools.missing("go") else None

    def is_built(self):
        return tools.is_built("go", self.program)

    def install(self):
        tools.build_go(self.program)


class JavaPeer(Peer):
    """A peer whose driver is a Maven module."""

    module = ""

    def tool_missing(self):
        absent = tools.missing("java", "mvn")
        return f"no {absent}: install a JDK (25 or newer) and Maven 3.10" if absent else None

    def is_built(self):
        return tools.is_built("java", self.module)

    def install(self):
        tools.build_java(self.module)

    def java(self, main, *args, flags=()):
        """The command line that runs a class of the module."""
        return ["java", *flags, "-cp", tools.java_path(self.module), f"peers.{main}", *args]


def shape(case, seconds):
    """The options that every driver of a replicated system accepts."""
    options = ["--inflight", case.inflight, "--payload", case.payload, "--seconds", seconds]
    if case.rate:
        options += ["--rate", case.rate]
    if case.groups > 1:
        options += ["--groups", case.groups]
    return options


def last_json(text):
    """Parses the report, the last JSON object in the output. Libraries of the driver may print other lines."""
    lines = [line for line in text.splitlines() if line.startswith("{")]
    if not lines:
        raise Failed(f"its driver printed no report: {tail(text)}")
    return json.loads(lines[-1])
