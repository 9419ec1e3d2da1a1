//! Integration tests through public interfaces only: nodes in this process (`api`), and the
//! examples as processes (`embeddings`, `scaling`). `tidy`, `imports` and `logs` check the sources.
//!
//! No test sleeps for a fixed time: it waits for a condition and fails if that does not hold within
//! [`DEADLINE`].

#[cfg(target_os = "linux")]
mod access;
#[cfg(target_os = "linux")]
mod affinity;
mod api;
mod benchmarks;
mod corpus;
#[cfg(target_os = "linux")]
mod descriptors;
mod embeddings;
mod guide;
mod imports;
mod ledger;
#[cfg(target_os = "linux")]
mod lock;
mod logs;
mod modes;
mod mutants;
#[cfg(target_os = "linux")]
mod scaling;
mod seed_search;
mod seeds;
mod sqlite;
mod tidy;
mod transitions;
mod workspace;

use std::process::Command;

use test_support::wait::{DEADLINE, until, until_some};

/// Runs an ignored test, which changes a setting of the whole process, by its full name.
fn in_its_own_process(test: &str) {
    let output = Command::new(std::env::current_exe().expect("the path of this executable"))
        .args(["--exact", test, "--ignored"])
        .output()
        .expect("the process starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains("1 passed"),
        "{text}"
    );
}
