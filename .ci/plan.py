"""The steps of the gate, their order, and the paths that call for each. `.ci/step` has their commands.

To add a step, write a function `step_NAME` into `.ci/step`, and its place, job and paths into this
file. A step that builds belongs in `BUILDS`, or after `LINTS`. Steps in other lanes run
concurrently, and print their output at the end. A step with a time limit needs full priority
(`NICE`), since other lanes may get no CPU time for minutes. To build nothing twice, give every
command of Cargo `--workspace`, and select with `--test NAME` or `--features PACKAGE/FEATURE`:
`--package` gives the dependencies other features.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase

FOREGROUND = "foreground"
# The nice value of each lane that has one. The others get only idle CPU time. The seeds can fill
# any gap, and Cargo's steps cannot, so these go first.
NICE = {FOREGROUND: 0, "processes": 0, "debug": 19}


@dataclass(frozen=True)
class Step:
    name: str
    title: str
    # The steps that install or build for this one. They run before it, also if they have passed.
    needs: tuple[str, ...] = ("tools",)
    # The steps of a lane run one at a time.
    lane: str = FOREGROUND
    # It waits for those of these steps that the run has.
    after: tuple[str, ...] = ()
    # The step that does all that this one does.
    part_of: str | None = None


BUILD = ("tools", "build")
# These take Cargo's lock of `target/debug`, which the lane `debug` could hold for minutes. So they
# run before that lane builds, or after it has ended.
BUILDS = (
    *("build", "tests-manual", "tests-counter", "tests-zookeeper", "tests-nacos"),
    *("build-chaos", "zookeeper-features"),
)
LINTS = ("clippy", "rustdoc")

STEPS = [
    Step("tools", "the tools of the gate, and the crates of others", ()),
    # It needs none of Debian's packages, and keeps the cores busy while they are installed.
    Step("build", "the build of the README's tests", (), "debug"),
    Step("format", "the formatting of Rust", ()),
    Step("scripts", "the linters of other languages, and the width of comments"),
    Step("workflow", "the hosted workflow"),
    Step("dependencies", "lock files, licences, sources and known vulnerabilities"),
    Step("packages", "the archives of the published crates"),
    Step("runners", "the tests of the gate and of the long proof"),
    Step("alerts", "the dashboard's queries parse, and the alerts fire"),
    Step("seeds-clusters", "3,000 simulated clusters", BUILD, "seeds"),
    Step("loom", "lock-free code under loom", lane="other"),
    Step("seeds-operator", "500 simulated sites whose operator errs", BUILD, "other"),
    Step("seeds-many-groups", "38 simulated clusters with many groups", BUILD, "other"),
    Step("tests-manual", "the tests that read the manual or the sources", BUILD, part_of="tests"),
    Step("tests-counter", "the tests that run the counter server", BUILD, part_of="tests"),
    Step("tests-zookeeper", "the tests that run the ZooKeeper server", BUILD, part_of="tests"),
    Step("tests-nacos", "the tests that run the Nacos server", BUILD, part_of="tests"),
    Step("build-chaos", "the program that injects faults", BUILD),
    Step("zookeeper-features", "ZooKeeper with Kerberos and OpenSSL", BUILD),
    Step("tests", "the README's full test command", BUILD),
    # While this runs, `tests` takes the lock and releases it.
    Step("seeds-capacities", "200 simulated clusters with capacities", BUILD, "debug", after=BUILDS),
    Step("clippy", "Clippy, with each set of features", lane="debug", after=BUILDS),
    Step("rustdoc", "the documentation of the API", lane="debug", after=BUILDS),
    # Real nodes mostly wait for timeouts and flushes, so a second lane of them runs beside `tests`.
    Step("chaos", "faults on real processes", ("build-chaos",), "processes", after=BUILDS),
    Step("flush-thread", "the library's tests with the flush thread", BUILD, "processes", after=BUILDS),
    Step("layouts", "a part of the tests in the other thread layouts", BUILD, "processes", after=BUILDS),
    Step("flush-thread-counter", "the counter's tests with the flush thread", BUILD, "processes", after=BUILDS),
    Step("clients-redis", "the counter's demo, and Redis clients", BUILD, "processes"),
    Step("clients-zookeeper", "ZooKeeper's clients, and the comparison with 3.8", ("zookeeper-features",), "processes"),
    Step("storage-without-io-uring", "storage's tests, built without io_uring", lane="processes", after=(*BUILDS, *LINTS)),
    Step("demo", "the README's first command", lane="processes", after=(*BUILDS, *LINTS)),
    Step("core-test", "the Raft core, compiled alone", lane="processes", after=(*BUILDS, *LINTS)),
    Step("quick-test", "the README's short test command", lane="processes", after=(*BUILDS, *LINTS)),
    Step("released-client", "the last release's client and documented programs", lane="processes", after=(*BUILDS, *LINTS, "tests")),
]

ALL = [step.name for step in STEPS]
# The jobs of the hosted workflow, which run side by side. Together they have every step.
JOBS = {
    "build": ["build", "build-chaos"],
    "lints": ["format", "scripts", "workflow", "runners", "alerts", "dependencies", "packages", "clippy", "rustdoc"],
    "readme": ["demo", "core-test", "quick-test", "storage-without-io-uring", "loom"],
    "tests": ["tests", "flush-thread", "flush-thread-counter"],
    "seeds": ["seeds-clusters", "seeds-operator", "seeds-many-groups", "seeds-capacities"],
    "processes": ["chaos", "layouts", "clients-redis", "zookeeper-features", "clients-zookeeper", "released-client"],
}

MANUAL = ["packages", "tests-manual"]
SCRIPTS = ["scripts", "tests-manual"]
SERVER = [*MANUAL, "format", "scripts", "clippy", "rustdoc", "layouts"]

# The first pattern that matches a changed path names its steps. `*` also matches `/`.
PATHS = [
    ("*.md", MANUAL),
    ("docs/*", MANUAL),
    ("*Cargo.toml", ALL),
    ("services/counter/*", [*SERVER, "tests-counter", "flush-thread-counter", "clients-redis", "chaos"]),
    ("services/zookeeper/*", [*SERVER, "tests-zookeeper", "clients-zookeeper"]),
    ("services/nacos/*", [*SERVER, "tests-nacos"]),
    ("tests/clients/*", [*SCRIPTS, "clients-redis"]),
    ("tests/proof/*", [*SCRIPTS, "runners"]),
    ("tests/kubernetes/*", SCRIPTS),
    ("tests/shipped/*", SCRIPTS),
    ("tests/mutants/list/*", ["tests-manual"]),
    (".github/*", ["workflow", "tests-manual"]),
    ("*", ALL),
]


def names_for(path: str) -> list[str]:
    return next(names for pattern, names in PATHS if fnmatchcase(path, pattern))


def complete(names: Iterable[str]) -> list[Step]:
    """These steps and all that they need, in the order of a run, without those that another one includes."""
    wanted = set(names)
    for step in reversed(STEPS):
        if step.name in wanted:
            wanted.update(step.needs)
    return [step for step in STEPS if step.name in wanted and step.part_of not in wanted]
