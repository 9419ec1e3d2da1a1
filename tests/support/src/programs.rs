//! Builds and finds the executables of this workspace that Cargo does not name to a test.
//!
//! `cargo test --workspace` builds all of them, but `--test it` or `--package` leaves an outdated
//! one in place. So a test process asks Cargo once for each executable that it uses.

use std::collections::BTreeSet;
use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// A caller sets this variable to state that the existing executables are up to date. Its tests
/// then do not wait for Cargo's locks, which a build beside them may hold for minutes.
pub const ARE_CURRENT: &str = "RINGRAFT_TEST_PROGRAMS_ARE_CURRENT";

/// The `ringraft` command-line tool.
pub fn ringraft() -> PathBuf {
    current("ringraft", &["--bin", "ringraft", "--example", "embed"])
}

/// An example of the library.
pub fn example(name: &str) -> PathBuf {
    current(&format!("examples/{name}"), &["--example", name])
}

/// The folder with the tool, the three servers and the example `counter`.
pub fn servers() -> PathBuf {
    let names = [
        "ringraft",
        "ringraft-counter",
        "ringraft-zookeeper",
        "ringraft-nacos",
        "examples/counter",
    ];
    update(&names, &["--bins", "--example", "counter"]);
    folder()
}

fn current(name: &str, targets: &[&str]) -> PathBuf {
    update(&[name], targets);
    folder().join(name)
}

/// Builds the targets, unless all of these executables are known to be up to date.
fn update(names: &[&str], targets: &[&str]) {
    static BUILT: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    let mut built = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    let paths = || names.iter().map(|name| folder().join(name));
    let are_current = env::var_os(ARE_CURRENT).is_some();
    if !paths().all(|path| built.contains(&path) || are_current && path.exists()) {
        build(targets);
        built.extend(paths());
    }
    for path in paths() {
        assert!(path.exists(), "{} was not built", path.display());
    }
}

/// Brings these targets up to date, in the profile of this test.
///
/// Name an example or a test among them. Cargo then chooses the features of
/// `cargo test --workspace`, after which it has nothing to do.
fn build(targets: &[&str]) {
    let folder = folder();
    let profile = match folder.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "test",
        Some(other) => other,
    };
    let mut cargo = Command::new(env!("CARGO"));
    // Build scripts watch some of the variables that Cargo has set for this program.
    for (name, _) in env::vars_os() {
        let is_own = |prefix| name.to_string_lossy().starts_with(prefix);
        if is_own("CARGO_PKG_") || is_own("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo.args(["build", "--quiet", "--workspace", "--profile", profile]);
    cargo.args(targets).current_dir(env!("CARGO_MANIFEST_DIR"));
    cargo.env("CARGO_TARGET_DIR", folder.parent().expect("target"));
    let status = cargo.status().expect("cargo runs");
    assert!(status.success(), "building {targets:?}: {status}");
}

pub(crate) fn folder() -> PathBuf {
    let own = env::current_exe().expect("the path of this executable");
    let folder = own.ancestors().find(|it| it.join(".cargo-lock").exists());
    folder.expect("it is below target/<profile>").into()
}
