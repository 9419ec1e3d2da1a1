//! The sandbox: separate network, mount and process namespaces for everything that a run creates.
//!
//! Invariant: nothing created inside outlives this program, however it ends. Network namespaces,
//! links and rules belong to the sandbox's network namespace, file systems to its mount namespace,
//! loop devices to their mounts. Every process dies with the sandbox's init process, which dies
//! with the program that created the sandbox.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use crate::tools;

/// Set inside the sandbox; holds the path of the server binary.
const SERVER_VAR: &str = "RINGRAFT_CHAOS_SERVER";

const NAMESPACES: [&str; 7] = [
    "--net",
    "--mount",
    "--propagation=private",
    "--pid",
    "--fork",
    "--kill-child=KILL",
    "--mount-proc",
];

pub fn is_inside() -> bool {
    std::env::var_os(SERVER_VAR).is_some()
}

/// Path of the server binary.
pub fn server() -> PathBuf {
    PathBuf::from(std::env::var_os(SERVER_VAR).unwrap_or_default())
}

/// Replaces this process with a copy of itself inside the sandbox. Returns only on failure.
pub fn enter(server: Option<&Path>) -> ExitCode {
    enter_with(server, Stdio::inherit())
}

/// [`enter`] with this standard input.
pub fn enter_with(server: Option<&Path>, stdin: Stdio) -> ExitCode {
    let needed = ["unshare", "nsenter", "ip"];
    let allowed = || {
        let mut try_it = Command::new("unshare");
        try_it
            .args(NAMESPACES)
            .args(["ip", "link", "add", "br0", "type", "bridge"]);
        tools::run_with(try_it, "")
            .err()
            .map(|error| error.to_string())
    };
    if let Some(reason) = tools::missing_program(&needed).or_else(allowed) {
        crate::skip::skip(format_args!("cannot create namespaces: {reason}"));
        return ExitCode::SUCCESS;
    }
    let server = match server.map_or_else(build, |path| Ok(path.to_path_buf())) {
        Ok(server) => server,
        Err(reason) => {
            eprintln!("{reason}");
            return ExitCode::FAILURE;
        }
    };
    let own = match std::env::current_exe() {
        Ok(own) => own,
        Err(error) => {
            eprintln!("cannot locate this program: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut inside = Command::new("unshare");
    inside
        .args(NAMESPACES)
        .arg("--")
        .arg(own)
        .args(std::env::args_os().skip(1));
    let error = inside.env(SERVER_VAR, server).stdin(stdin).exec();
    eprintln!("unshare: {error}");
    ExitCode::FAILURE
}

/// Repeats the calling test in a sandbox of its own, and fails if it fails there. Returns whether
/// the caller is that repetition, which may create a [`Network`](crate::network::Network).
pub fn repeat_test_inside() -> bool {
    if is_inside() {
        return true;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(NAMESPACES).arg("--");
        command
    };
    let mut try_it = unshare();
    try_it.args(["ip", "link", "add", "br0", "type", "bridge"]);
    let refusal = || Some(tools::run_with(try_it, "").err()?.to_string());
    if let Some(reason) = tools::missing_program(&["unshare", "nsenter", "ip"]).or_else(refusal) {
        crate::skip::skip(format_args!("cannot create namespaces: {reason}"));
        return false;
    }
    let mut inside = unshare();
    inside.arg(std::env::current_exe().expect("the path of this program"));
    inside.args(["--include-ignored", "--exact"]);
    inside.arg(std::thread::current().name().expect("a test"));
    let output = inside.env(SERVER_VAR, "").output().expect("it starts");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert!(text.contains("ok. 1 passed"), "{text}");
    false
}

/// Builds the counter example as its users do, without the features enabled for tests.
fn build() -> Result<PathBuf, String> {
    let profile = crate::programs::folder();
    let target = profile
        .parent()
        .ok_or("no target directory above this program")?;
    let path = profile.join("examples/counter");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--example", "counter"]);
    if profile.ends_with("release") {
        cargo.arg("--release");
    }
    cargo.env("CARGO_TARGET_DIR", target);
    cargo.current_dir(crate::root());
    match cargo.status() {
        Ok(status) if status.success() && path.exists() => Ok(path),
        Ok(status) => Err(format!("building the counter example failed: {status}")),
        Err(error) => Err(format!(
            "running cargo to build the counter example: {error}"
        )),
    }
}
