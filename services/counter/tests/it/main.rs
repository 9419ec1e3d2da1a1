//! Tests of the counter server as real processes, and through it of the library beneath.
//!
//! The servers answer commands (`counter`, `handshake`, `lifetimes`, `ordinary`, `reads`) as Redis
//! does (`differential`), are killed, paused and starved of disk (`faults`), lose their directories
//! (`rejoin`) or single bits (`corruption`), meet garbage and foreign nodes (`intruders`), compact
//! their logs (`snapshots`), join and leave (`members`), and are administered (`admin`, `patience`,
//! `monitoring`, `alarms`, `runbook`). `load` and `test_support::counters` are the tools for that.
//! `local_cluster` tests the command `cluster`, `neighbours` the clients on other machines,
//! `clocks` wrong clocks, `quota` a full memory, and `scripts` Lua. This file runs the suite that
//! every server passes.

mod admin;
mod alarms;
mod clocks;
mod corruption;
mod counter;
mod differential;
mod faults;
mod handshake;
mod intruders;
mod lifetimes;
mod load;
mod local_cluster;
mod members;
mod monitoring;
mod neighbours;
mod ordinary;
mod patience;
mod quota;
mod random_scripts;
mod reads;
mod rejoin;
mod runbook;
mod scripts;
mod slow_disk;
mod snapshots;
mod stalls;

use test_support::suite::{Places, Program};
use test_support::wait::{DEADLINE, until, until_some};

const COUNTER: &str = env!("CARGO_BIN_EXE_ringraft-counter");

test_support::server_suite!(Program {
    executable: COUNTER,
    arguments,
    bad_request: (b"*x\r\n", "client disconnected: protocol error"),
    set_timing: |command, ms, bytes, kept| {
        command.arg(format!("--election-timeout={ms}ms"));
        command.arg(format!("--snapshot-bytes-per-second={bytes}"));
        command.arg(format!("--catch-up-bytes={kept}"));
    },
});

fn arguments(places: &Places) -> Vec<String> {
    let host = places.host;
    let members = (1..).zip(&places.members);
    let members = members
        .map(|(id, (clients, peers))| format!("--members={id}={host}:{peers}/{host}:{clients}"));
    let data = format!("--data={}", places.dir.join("data").display());
    let own = ["serve", "--id=1", "--segment-mib=4", &data].map(String::from);
    own.into_iter()
        .chain(members)
        .chain(places.tls_options())
        .collect()
}
