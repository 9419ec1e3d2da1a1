//! The crates of the workspace as Cargo lists them, so that no check of the sources leaves one out.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;
pub use test_support::root;

/// A member of the workspace. Its paths begin at the root of the repository.
pub struct Crate {
    pub manifest: String,
    /// The folder of its library and its programs; `None` if it has neither.
    sources: Option<String>,
    pub is_published: bool,
    /// The crate's libraries, programs, examples, tests and benchmarks, as `cargo metadata`
    /// describes them.
    pub targets: Vec<Value>,
}

/// The folders with the libraries and programs of all crates.
pub fn source_folders() -> impl Iterator<Item = &'static str> {
    CRATES.iter().filter_map(|member| member.sources.as_deref())
}

pub static CRATES: LazyLock<Vec<Crate>> = LazyLock::new(|| {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    let output = cargo.current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{output:?}");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo's metadata");
    let packages = metadata["packages"].as_array().expect("a list");
    assert!(packages.len() >= 9, "found only {} crates", packages.len());
    let path = |value: &Value| Path::new(value.as_str().expect("a path")).to_owned();
    let top = path(&metadata["workspace_root"]);
    let inside = |path: &Path| {
        let inside = path.strip_prefix(&top).expect("in the repository");
        inside.display().to_string()
    };
    let describe = |package: &Value| {
        let targets = package["targets"].as_array().expect("a list").clone();
        let of_kind = |kind: &str| targets.iter().find(|target| target["kind"][0] == kind);
        let main = ["lib", "proc-macro", "bin"].into_iter().find_map(of_kind);
        let main = main.map(|main| path(&main["src_path"]));
        let is_auxiliary =
            |it: &Value| matches!(it["kind"][0].as_str(), Some("bench" | "example" | "test"));
        assert!(main.is_some() || targets.iter().all(is_auxiliary));
        Crate {
            manifest: inside(&path(&package["manifest_path"])),
            sources: main.map(|main| inside(main.parent().expect("a file is in a directory"))),
            is_published: !package["publish"].as_array().is_some_and(Vec::is_empty),
            targets,
        }
    };
    packages.iter().map(describe).collect()
});
