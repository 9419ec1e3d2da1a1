//! Finds the executables of this workspace that Cargo does not name to a test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

/// The `ringraft` command-line tool.
pub fn ringraft() -> PathBuf {
    built("ringraft", &["--package=ringraft-cli", "--bin=ringraft"])
}

/// An example of the library.
pub fn example(name: &str) -> PathBuf {
    built(
        &format!("examples/{name}"),
        &["--package=ringraft", "--example", name],
    )
}

/// Builds the executable if it is missing. `cargo test --workspace` builds all executables, but `--test it` does not.
fn built(name: &str, selection: &[&str]) -> PathBuf {
    static BUILD: Mutex<()> = Mutex::new(());
    let _one_at_a_time = BUILD.lock();
    let own = std::env::current_exe().expect("the path of this executable");
    let profile = own.parent().and_then(Path::parent);
    let profile = profile.expect("target/<profile>/deps/<test>");
    let path = profile.join(name);
    if !path.exists() {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--quiet"]).args(selection);
        cargo.args(profile.ends_with("release").then_some("--release"));
        cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
        cargo.env("CARGO_TARGET_DIR", profile.parent().expect("target"));
        let built = cargo.status().expect("cargo runs");
        assert!(built.success(), "building {name}: {built}");
    }
    assert!(path.exists(), "{} was not built", path.display());
    path
}
