"""The parts of the long proof: the commands of each, and the lines that show what it has done.

Each part builds what it needs, and most share the gate's build. A script has the variables SEED, JOBS, and its
duration as DURATION in seconds and as HOURS.
"""

import shlex
from dataclasses import dataclass, replace
from pathlib import Path

# As in the gate.
ENVIRONMENT = {"CARGO_TERM_COLOR": "never"}

# With an example among the targets, the dependencies have the features of `cargo test --workspace`.
BUILD = ".ci/optimised cargo build --workspace --locked --bins --example counter --example simulate --example mutants"
COUNTER = '"$PWD/target/debug/examples/counter"'
SIMULATE = 'target/debug/examples/simulate --seeds "$SEED..$((SEED + 1))" --hours "$HOURS" --jobs "$JOBS"'
# The longest catchers take minutes on a slow machine. One that times out has caught nothing.
MUTANTS = 'target/debug/examples/mutants --jobs "$JOBS" --seconds 900'
# The model uses one file of the crate, and no dependency.
MODEL = """mkdir -p target
rustc --edition 2024 --test -O -C codegen-units=1 tests/model/main.rs -o target/model
target/model --ignored --show-output --test-threads "$JOBS\""""
PLANNER = """cargo test --release --locked -p ringraft-cli --bin ringraft -- --ignored --show-output \\
  a_hundred_hosts_with_33000_groups_are_scattered"""
TESTS = "cargo test --workspace --locked --no-fail-fast"
LOADED = f""".ci/optimised {TESTS} --no-run
for _ in $(seq "$(nproc)"); do timeout 2h sh -c 'while :; do :; done' & done
.ci/optimised {TESTS}"""
# Unoptimised, as a user runs them, and so in a folder of their own.
# Cargo would delete the downloads that it has not used for ten years.
FUTURE = f"""export CARGO_TARGET_DIR=$PWD/target/unoptimised CARGO_INCREMENTAL=0
{TESTS} --no-run
cc -std=gnu23 -O2 -shared -fPIC tests/proof/future.c -o target/future.so
CARGO_CACHE_AUTO_CLEAN_FREQUENCY=never LD_PRELOAD=$PWD/target/future.so {TESTS}"""
WORKSTATION = f"""tests/proof/workstation cargo quick-test
.ci/optimised {TESTS} --no-run
tests/proof/workstation .ci/optimised {TESTS}"""
# What `tests/proof/workstation` takes away: io_uring, root's privileges, and a disk below TMPDIR.
NOT_ON_A_WORKSTATION = r"without io_uring|Operation not permitted|needs root|must be superuser|this user cannot|temporary directory has no"
PROGRAM_PASSED = r"^test result: ok\. [1-9]"
CAUGHT = r"^(\d+ of \d+) planted bugs were (caught)$"
SEEDS = r"^([1-9]\d* seeds) passed$"
STEP_PASSED = r"^\S.* ok \([\d.]+ s\)"


@dataclass(frozen=True)
class Part:
    name: str
    script: str
    # A regular expression for lines of the output. Without such a line the part has not passed. Its
    # groups are the figures; if it has none, the lines are counted.
    evidence: str
    # For how long it runs by default, besides its builds; 0 if it has a fixed amount of work.
    seconds: int = 0
    # A regular expression for the skips that the part itself causes. Other parts run those tests.
    intended_skips: str | None = None


def histories(server: str, stalls: bool = False) -> Part:
    faults = "--stalls" if stalls else '--seconds "$DURATION"'
    find = f"""grep -F '"src_path":"'"$PWD"'/services/{server}/tests/histories/main.rs"' | sed 's/.*"executable":"\\([^"]*\\)".*/\\1/'"""
    script = f"""program=$(.ci/optimised cargo test --workspace --locked --no-run --test histories --message-format json-render-diagnostics | {find})
.ci/optimised "$program" {faults} --seed "$SEED\""""
    if stalls:
        return Part(f"stalls-{server}", script, r"^(\d.*): passed$")
    return Part(f"histories-{server}", script, r"^(\d.*): passed$", 300)


def per_stage(part: Part) -> Part:
    """The same part with a thread for each stage, whatever the machine's cores."""
    return replace(part, name=f"perstage-{part.name}", script=f"export RINGRAFT_THREADS=per-stage\n{part.script}")


def upgrade(binaries: Path | None) -> Part:
    script = f"{BUILD}\n.ci/optimised tests/released/run typed\n.ci/optimised tests/released/run upgrade" + (f" --binaries {shlex.quote(str(binaries))}" if binaries else "")
    return Part("upgrade", script, r"^(\w+) from \w+: (\d+) acknowledged (writes), none lost")


def fuzz(target: str) -> Part:
    return Part(f"fuzz-{target}", f'FUZZ_SEED=$SEED fuzz/run {target} "$DURATION"', r"^Done ([1-9]\d* runs in \d+) (s)econd", 120)


def every(root: Path, binaries: Path | None) -> list[Part]:
    chaos = f"""{BUILD}
.ci/optimised cargo test --workspace --locked --test chaos -- --server {COUNTER} --seconds "$DURATION" --seed "$SEED\""""
    links = f"""{BUILD}
.ci/optimised cargo build --workspace --locked --example links-host
tests/links/run --counter {COUNTER} --host target/debug/examples/links-host"""
    soak = f"""{BUILD}
tests/proof/soak/run --counter {COUNTER} --seconds "$DURATION" --seed "$SEED\""""
    zookeeper = """.ci/optimised cargo build --workspace --locked --features ringraft-zookeeper/kerberos,ringraft-zookeeper/openssl --bins --example differential
mkdir -p target/proof/zookeeper
(cd target/debug && cp --parents ringraft-zookeeper examples/differential ../proof/zookeeper)
ZK_BUILT=$PWD/target/proof/zookeeper services/zookeeper/tests/clients/run --seconds "$DURATION\""""
    faults = [
        Part("chaos", chaos, r"^([1-9]\d* nemeses in \d+ s): passed$", 600),
        *(histories(server, stalls) for stalls in (False, True) for server in ("zookeeper", "nacos")),
    ]
    return [
        Part("seeds-clusters", f"{BUILD}\n{SIMULATE}", SEEDS, 600),
        Part("seeds-operator", f"{BUILD}\n{SIMULATE} --erring-operator", SEEDS, 300),
        Part("seeds-capacities", f"{BUILD}\n{SIMULATE} --capacities", SEEDS, 300),
        Part("seeds-many-groups", f"{BUILD}\n{SIMULATE} --many-groups", SEEDS, 300),
        Part("model", MODEL, r"^([1-9]\d* states) passed$"),
        Part("planner", PLANNER, r"^.*: \d+ moves in .*; a pair shares up to \d+ groups$"),
        Part("tests-loaded", LOADED, PROGRAM_PASSED),
        Part("tests-future", FUTURE, PROGRAM_PASSED),
        Part("tests-workstation", WORKSTATION, PROGRAM_PASSED, intended_skips=NOT_ON_A_WORKSTATION),
        Part("tests-submitter", f".ci/optimised {TESTS} --no-run\nsetarch --uname-2.6 .ci/optimised {TESTS}", PROGRAM_PASSED),
        Part("links", links, r"^([1-9]\d* cases in \d+ s): passed$"),
        Part("soak", soak, r"^([1-9]\d* rounds .*): passed$", 900),
        *faults,
        *map(per_stage, [Part("tests", f".ci/optimised {TESTS}", PROGRAM_PASSED), *faults]),
        upgrade(binaries),
        Part("bugs-simulated", f"{BUILD}\n{MUTANTS} --caught-by simulator --dir mutants-simulated", CAUGHT),
        Part("bugs-tested", f"{BUILD}\n{MUTANTS} --caught-by tests", CAUGHT),
        Part("clients-redis", f"{BUILD}\nCOUNTER={COUNTER} tests/clients/run --all", STEP_PASSED),
        Part("clients-zookeeper", zookeeper, STEP_PASSED, 60),
        Part("clients-nacos", f"{BUILD}\nservices/nacos/tests/clients/run --server target/debug/ringraft-nacos", STEP_PASSED),
        Part("kubernetes", f"{BUILD}\ntests/kubernetes/run", r"^(\w+): ([1-9]\d* steps) passed$"),
        Part("packages", "tests/shipped/packages", r"^(from \w+: \d+ programs) passed$"),
        Part("git", "client/tests/from_git", r"^(built with .*)$"),
        Part("targets", "tests/shipped/targets", r"^(.*): passed$"),
        Part("image", "tests/shipped/image", r"^(\d+ servers in .*): passed$"),
        *(fuzz(file.stem) for file in sorted((root / "fuzz/fuzz_targets").glob("*.rs"))),
    ]


def choose(parts: list[Part], names: list[str]) -> list[Part]:
    """The parts with these names or first words, in that order; all if there are no names."""
    chosen = [] if names else list(parts)
    for name in names:
        found = [part for part in parts if name in (part.name, part.name.split("-")[0])]
        if not found:
            raise LookupError(name)
        chosen += [part for part in found if part not in chosen]
    return chosen
