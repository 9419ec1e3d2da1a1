//! Checks the sandbox of a unit: systemd rates it as tight, and its filter allows each system call
//! that the server makes.
//!
//! A refused call fails with EPERM, after which a server may go on without io_uring or priorities.
//! So only a trace shows it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use test_support::skip::skip;

/// The highest exposure of a unit, where 0 is the best and 10 the worst.
const MAX_EXPOSURE: f32 = 3.0;
/// The first version of systemd that rates a file.
const OFFLINE_SINCE: u32 = 250;

pub fn check_exposure(name: &str) {
    let version = output(&["systemd-analyze", "--version"]).unwrap_or_default();
    let version = version.split_whitespace().nth(1);
    if version.and_then(|it| it.parse().ok()) < Some(OFFLINE_SINCE) {
        return skip(format_args!(
            "systemd-analyze {OFFLINE_SINCE} or newer is not installed"
        ));
    }
    let file = format!(
        "{}/deploy/systemd/{name}.service",
        test_support::root().display()
    );
    let report = output(&["systemd-analyze", "security", "--offline=true", &file]);
    let report = report.expect("systemd-analyze rates the unit");
    let (_, rating) = report.split_once("Overall exposure level").expect(&report);
    let exposure = rating
        .split_whitespace()
        .find_map(|it| it.parse::<f32>().ok());
    assert!(exposure.expect(rating) <= MAX_EXPOSURE, "{report}");
}

/// Copies strace to a folder that a container mounts at `mount`. Returns the words before a command
/// that write its trace to `calls` there.
pub fn install_tracer(folder: &Path, mount: &str) -> Vec<String> {
    let program = output(&["sh", "-c", "command -v strace"]).expect("strace");
    fs::copy(program.trim(), folder.join("strace")).expect("copied");
    tracer(&format!("{mount}/strace"), &format!("{mount}/calls"))
}

/// Lists the names of the system calls. The traced command stays the child of its caller.
fn tracer(program: &str, file: &str) -> Vec<String> {
    let words = [program, "-D", "-f", "-qq", "-c", "-U", "name", "-o", file];
    words.map(Into::into).into()
}

/// The system calls that a unit allows, by the groups of this machine's systemd.
pub struct Filter(BTreeSet<String>);

impl Filter {
    /// `None`, and a line that says so, if this machine cannot expand the groups or trace a
    /// process.
    pub fn of(unit: &str) -> Option<Self> {
        let probe = [tracer("strace", "/dev/null"), vec!["true".into()]].concat();
        if output(&["systemd-analyze", "--version"])
            .and(output(&probe))
            .is_none()
        {
            skip("the filter of system calls needs systemd-analyze and a working strace");
            return None;
        }
        let mut allowed = BTreeSet::new();
        for line in unit
            .lines()
            .filter_map(|it| it.strip_prefix("SystemCallFilter="))
        {
            let names = line.trim_start_matches('~').split_whitespace();
            let calls = names.flat_map(expand).collect();
            allowed = if line.starts_with('~') {
                &allowed - &calls
            } else {
                &allowed | &calls
            };
        }
        Some(Self(allowed))
    }

    /// Checks the file that strace has written.
    pub fn check(&self, summary: &str) {
        // Before the table, strace may note a thread that has ended during a call.
        let table = summary.lines().map(str::trim);
        let table = table.skip_while(|line| *line != "syscall").skip(1);
        let calls = Vec::from_iter(table.filter(|line| !line.starts_with('-') && *line != "total"));
        assert!(
            calls.contains(&"setpriority"),
            "threads are not traced: {summary}"
        );
        let refused = Vec::from_iter(calls.iter().filter(|call| !self.0.contains(**call)));
        assert!(refused.is_empty(), "the unit refuses {refused:?}");
    }
}

/// The system calls of a group such as `@aio`, or the one with this name.
fn expand(name: &str) -> Vec<String> {
    if !name.starts_with('@') {
        return vec![name.into()];
    }
    let group = output(&["systemd-analyze", "syscall-filter", name]).expect(name);
    let members = group.lines().skip(1).map(str::trim);
    let members = members.filter(|line| !line.is_empty() && !line.starts_with('#'));
    members.flat_map(expand).collect()
}

/// `None` if the program is missing or fails.
fn output(words: &[impl AsRef<str>]) -> Option<String> {
    let mut command = Command::new(words[0].as_ref());
    command.args(words[1..].iter().map(AsRef::as_ref));
    let ended = command.env("SYSTEMD_COLORS", "0").output().ok()?;
    (ended.status.success()).then(|| String::from_utf8_lossy(&ended.stdout).into())
}
