"""This project: its cluster in one process, its server for Redis clients, its log."""

import contextlib
import functools
import os
import re
import subprocess
import time

from harness import machine, tools
from harness.peers import base
from harness.peers.redis import Server, benchmark
from harness.processes import ask, free_ports
from harness.turns import await_start, next_report

# Time beyond the measured window, for start, warm-up and stop.
SPARE_SECONDS = 90
# The longest wait for direct flushes, which only some file systems get.
DIRECT_SECONDS = 30
# The words of a setting for `--ringraft`, and the flags of `load` for each. A setting has at most one
# word of each table.
LAYOUTS = {**{name: ["--threads", name] for name in ("separate-apply", "shared", "per-stage")}, "driven": ["--driven"]}
IDLE_STRATEGIES = {name: ["--idle", name] for name in ("park", "yield", "spin")}
SETTING_WORDS = [LAYOUTS, IDLE_STRATEGIES, {"single-calls": ["--single-calls"]}, {"no-pause": []}, {"submit-thread": []}]


class Example(base.Peer):
    """An example program of this tree, or of an older build, which is compared like another system."""

    key = "ringraft"
    example = ""
    ours = True
    # The directory of a prebuilt program, or None for the one that Cargo builds.
    binaries = None

    def __init__(self, older=False):
        if older:
            self.key, self.name, self.ours = "older", f"{self.name}, older build", False

    @property
    def path(self):
        """The path of the program."""
        return os.path.join(self.binaries, self.example) if self.binaries else tools.own_example(self.example)

    def tool_missing(self):
        if self.binaries:
            return None if os.access(self.path, os.X_OK) else f"no program {self.path}"
        return "no cargo: install Rust" if tools.missing("cargo") else None


class Cluster(Example):
    """Three durable nodes and the load in one process."""

    name = "ringraft"
    example = "load"
    cases = base.REPLICATED + base.TASKS + base.MEDIUM + base.SIZES + base.REMOTE + base.YOUNG + base.APPLY_LAG + base.LONG + base.GROUPS
    conditions = "{layout}, flush on ({flush_backend}), {options}, {warm_up} s warm-up{until_direct}"
    warm_up = base.WARM_UP_SECONDS
    # The words of its setting, with their flags.
    setting = {}

    def supports(self, case):
        return self._can_run(case) and not self.lacks_flags(case)

    def lacks_flags(self, case):
        """Whether a prebuilt program is too old for a case that it would otherwise run."""
        if not self._can_run(case) or not self.binaries or self.tool_missing():
            return False
        needed = {option for option in self._options(case, 1) if str(option).startswith("--")}
        if self.disks:
            needed.add("--disks")
        return not needed <= self._flags

    def can_stay(self, case):
        # Between the measurements, nothing would poll a driven leader.
        return "--on-request" in self._flags and not case.first_seconds and "--driven" not in self._options(case, 1)

    def measure(self, case, seconds, processes):
        argv = [self.path, "--json", "--warm-up", case.warm_up, "--data", processes.directory]
        argv += self._options(case, seconds)
        env, until_direct, limit = {}, "", case.warm_up + seconds + SPARE_SECONDS
        if "no-pause" in self.setting:
            env["RINGRAFT_BATCH_PAUSE"] = "off"
        if "submit-thread" in self.setting:
            # The kernel then names a version without the fix for freezes.
            argv = ["setarch", "--uname-2.6", *argv]
        if self.tmpfs:
            env.update(self.tmpfs.environment)
            if self.tmpfs.flush_us:
                # A flush through io_uring would miss the model.
                argv += ["--flush", "thread"]
        elif "--until-direct" in self._flags and not case.first_seconds:
            argv.append("--until-direct")
            until_direct = " after the wait for direct flushes"
        if self.disks and not processes.running:
            argv += ["--disks", ",".join(processes.resources.enter_context(self.disks.temporary_directories()))]
        if self.can_stay(case):
            if not processes.running:
                process = processes.start("load", [*argv, "--on-request"], env, piped=True)
                with self.disks.at_full_speed() if self.disks else contextlib.nullcontext():
                    await_start(process, SPARE_SECONDS)
            ticks = machine.cpu_ticks()
            report = next_report(processes.running[0], "", limit)
            report["stolen_share"] = machine.stolen_share(ticks)
        else:
            report = base.last_json(processes.run(argv, limit, env))
        report["until_direct"] = until_direct
        layout = "in one process, and a Pipeline with a session in another" if case.remote else "and the load in one process"
        options = f"--{case.variant}" if case.variant else "otherwise default options" if self.setting else "default options"
        return {**report, "layout": f"three nodes {layout}", "options": options}

    def _can_run(self, case):
        return super().supports(case)

    def _options(self, case, seconds):
        options = base.shape(case, seconds) + (["--apply-lag", case.lag_burst] if case.lag_burst else [])
        options += ["--tasks"] if case.tasks else []
        options += [flag for flags in self.setting.values() for flag in flags]
        return options + ([f"--{case.variant}"] if case.variant else []) + (["--client"] if case.remote else [])

    @functools.cached_property
    def _flags(self):
        usage = subprocess.run([self.path, "--help"], capture_output=True, text=True, timeout=60, check=False).stdout
        return set(re.findall(r"^ +(?:-\w, )?(--[\w-]+)", usage, re.MULTILINE))


class ClusterWithSetting(Cluster):
    """This build with other options than the default ones, which is compared like another system."""

    ours = False

    def __init__(self, setting):
        """Raises `ValueError` unless the setting is known words, joined by `+`."""
        super().__init__()
        words = setting.split("+")
        found = [[word for word in words if word in table] for table in SETTING_WORDS]
        if sum(map(len, found)) != len(words) or max(map(len, found)) > 1:
            choices = "; ".join(", ".join(table) for table in SETTING_WORDS)
            raise ValueError(f"a setting joins words by +, at most one of each of these lists: {choices}")
        self.name = f"ringraft: `{setting}`"
        self.setting = {word: table[word] for table, chosen in zip(SETTING_WORDS, found) for word in chosen}

    def _can_run(self, case):
        # `load` drives no cluster that serves a client, or whose followers it watches.
        conflicts = "driven" in self.setting and (case.remote or case.lag_burst)
        # Tasks have threads of their own, and always make single calls.
        conflicts = conflicts or (case.tasks and self.setting.keys() & {"driven", "single-calls"})
        return not case.variant and not conflicts and super()._can_run(case)

    def can_stay(self, case):
        # Its threads would poll during the turns of the others.
        return super().can_stay(case) and not self.setting.keys() & IDLE_STRATEGIES.keys()


class CounterServer(Example, Server):
    """Three counter servers, or one. The benchmark sends to the leader."""

    name = "ringraft counter server"
    example = "counter"
    cases = base.SERVER + base.SINGLE_SERVER
    conditions = "{servers}; flush on; default options"

    def tool_missing(self):
        return Example.tool_missing(self) or Server.tool_missing(self)

    def can_stay(self, case):
        return True

    def measure(self, case, seconds, processes):
        if not processes.running:
            self._client_ports = self._start(processes, case.servers)
            self._run_until_flushes_are_direct(processes)
        report = benchmark(processes, processes.wait_for("leader", self._leader), case, seconds)
        replicated = "replicated: three processes on this machine, requests to the leader"
        return {**report, "servers": replicated if case.servers > 1 else "NOT replicated: one node"}

    def _start(self, processes, count):
        ports = free_ports(2 * count)
        rafts, clients = ports[:count], ports[count:]
        members = ",".join(
            f"{id}=127.0.0.1:{raft}/127.0.0.1:{client}" for id, (raft, client) in enumerate(zip(rafts, clients), 1)
        )
        for id in range(1, count + 1):
            data = f"{processes.directory}/node-{id}"
            processes.start(
                f"counter-{id}",
                [self.path, "serve", "--id", id, "--data", data, "--members", members],
            )
        return clients

    def _leader(self):
        return next((port for port in self._client_ports if "\nrole:master" in ask(port, b"INFO replication\r\n")), None)

    def _run_until_flushes_are_direct(self, processes):
        def is_awaited(port):
            info = ask(port, b"INFO raft\r\n")
            return "io_uring" in info and "\ndirect_flushes:0\r" in info

        leader, deadline = processes.wait_for("leader", self._leader), time.monotonic() + DIRECT_SECONDS
        while any(map(is_awaited, self._client_ports)) and time.monotonic() < deadline:
            benchmark(processes, leader, base.SERVER[0], 1)


class Log(base.RustPeer):
    """The log on disk by itself."""

    key = "ringraft"
    name = "ringraft-storage"
    package = "logs"
    cases = base.LOGS
    conditions = "this tree, with the journal of a host; flush on ({flush_backend}); encoding included"
    ours = True

    def measure(self, case, seconds, processes):
        argv = [tools.rust_driver("logs"), "--log", "storage", "--data", processes.directory]
        argv += ["--batch", case.batch, "--payload", case.payload, "--seconds", seconds]
        return base.last_json(processes.run(argv, seconds + SPARE_SECONDS))
