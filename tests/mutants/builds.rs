//! Builds the programs of the catchers in the sandbox, with as little work as possible.
//!
//! The tests of several packages are built together, so that each dependency has one set of
//! features. The crates of others are copied from the repository's own debug build.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::list::{Catcher, Mutant, Tests};
use crate::sandbox::Sandbox;

/// Thousands of seeds repay an optimised build. They need nothing of the counter server.
const SIMULATE: &str = "build --workspace --example simulate --config build.incremental=false \
    --config profile.dev.package.ringraft.opt-level=3 --config profile.dev.package.ringraft.codegen-units=1 \
    --config profile.dev.package.ringraft-storage.opt-level=3 --config profile.dev.package.ringraft-storage.codegen-units=1 \
    --config profile.dev.package.ringraft-ringbuf.opt-level=3 --config profile.dev.package.ringraft-net.opt-level=3";
/// The gate's build of the loom tests.
const LOOM: &str = "test --no-run --package ringraft-loom --lib --release \
    --config profile.release.debug=false --config profile.release.opt-level=0 \
    --config profile.release.package.ringraft-loom.opt-level=1 \
    --config profile.release.package.loom.opt-level=3 --config profile.release.package.generator.opt-level=3";

pub type Programs = BTreeMap<Catcher, Program>;

pub struct Program {
    executable: PathBuf,
    /// The folder of its package.
    dir: PathBuf,
}

impl Program {
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command.current_dir(&self.dir);
        command.env("CARGO_MANIFEST_DIR", &self.dir);
        command.env(test_support::programs::ARE_CURRENT, "1");
        command.envs([("LOOM_MAX_PREEMPTIONS", "3"), ("RUST_BACKTRACE", "0")]);
        command
    }
}

pub struct Builds<'a> {
    sandbox: &'a Sandbox,
    /// The repository's own debug build.
    own: PathBuf,
    /// Cargo's option for the packages of the tests. It is the same in each build of a run, and so
    /// are the features.
    packages: String,
}

impl<'a> Builds<'a> {
    pub fn new(sandbox: &'a Sandbox, target: &Path, mutants: &[Mutant]) -> Self {
        let packages: BTreeSet<_> = tests_of(mutants).map(|tests| &tests.package).collect();
        let packages = match packages.first() {
            // Alone, these two lack features that some of their tests need.
            Some(only) if packages.len() == 1 => match only.as_str() {
                "ringraft" | "ringraft-net" => format!("--package {only} --all-features"),
                _ => format!("--package {only}"),
            },
            _ => "--workspace".to_owned(),
        };
        Self {
            sandbox,
            own: target.join("debug"),
            packages,
        }
    }

    /// Builds the catchers of these bugs from the tree as it is. `None`: it does not compile.
    pub fn build(&self, name: &str, mutants: &[Mutant]) -> Result<Option<Programs>, String> {
        let mut commands = BTreeSet::new();
        for mutant in mutants {
            commands.extend(match mutant.catcher {
                Catcher::Simulate(_) => Some(("simulate", SIMULATE.to_owned())),
                Catcher::Loom => Some(("loom", LOOM.to_owned())),
                Catcher::Test(_) => None,
            });
        }
        commands.extend(self.for_tests(mutants).map(|it| ("tests", it)));
        // With `ARE_CURRENT`, the tests build only a program that is missing.
        let programs = self.sandbox.dir.join("tests/debug");
        let _ = fs::remove_dir_all(programs.join("examples"));
        let _ = fs::remove_file(programs.join("ringraft"));

        let log = self.sandbox.log(&format!("{name}.build"));
        let failed = |error: io::Error| format!("the build of {}: {error}", log.display());
        let errors = File::create(&log).map_err(failed)?;
        let mut artifacts = Vec::new();
        for (dir, arguments) in commands {
            let mut cargo = self.cargo(dir, &arguments).map_err(failed)?;
            let output = cargo.stderr(errors.try_clone().map_err(failed)?).output();
            let output = output.map_err(failed)?;
            if !output.status.success() {
                return Ok(None);
            }
            let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
            let messages = messages.map_while(Result::<Value, _>::ok);
            let programs = messages.filter(|it| it["executable"].is_string());
            artifacts.extend(programs.map(|it| (dir, it)));
        }
        let find = |mutant: &Mutant| {
            let (name, catcher) = (&mutant.name, &mutant.catcher);
            let found = artifacts.iter().find(|(dir, it)| runs(catcher, dir, it));
            let (_, found) = found.ok_or_else(|| format!("{name}: there is no `{catcher}`"))?;
            let path = |key: &str| PathBuf::from(found[key].as_str().unwrap_or_default());
            let program = Program {
                executable: path("executable"),
                dir: path("manifest_path").with_file_name(""),
            };
            Ok((catcher.clone(), program))
        };
        mutants.iter().map(find).collect::<Result<_, _>>().map(Some)
    }

    /// Cargo's arguments for the tests. With the integration tests of a package, Cargo builds its
    /// programs too.
    fn for_tests(&self, mutants: &[Mutant]) -> Option<String> {
        let option = |tests: &Tests| match &tests.target {
            Some(name) => format!(" --test {name}"),
            None => " --lib".to_owned(),
        };
        let targets: BTreeSet<_> = tests_of(mutants).map(option).collect();
        let (packages, targets) = (&self.packages, String::from_iter(targets));
        (!targets.is_empty()).then(|| format!("test --no-run {packages}{targets}"))
    }

    fn cargo(&self, dir: &str, arguments: &str) -> io::Result<Command> {
        let target = self.sandbox.dir.join(dir);
        let mut cargo = Command::new("cargo");
        cargo.args(arguments.split_whitespace());
        cargo.args(["--locked", "--message-format", "json-render-diagnostics"]);
        cargo.arg("--target-dir").arg(&target);
        cargo.current_dir(self.sandbox.tree());
        // Build scripts watch some of the variables that Cargo has set for this program.
        for (name, _) in std::env::vars_os() {
            let is_own = |prefix| name.to_string_lossy().starts_with(prefix);
            if is_own("CARGO_PKG_") || is_own("CARGO_MANIFEST_") {
                cargo.env_remove(name);
            }
        }
        if dir == "loom" {
            cargo.env("RUSTFLAGS", "--cfg loom");
        } else if self.own.join("build").exists() && !target.join("debug").exists() {
            self.copy_dependencies(&target)?;
        }
        Ok(cargo)
    }

    fn copy_dependencies(&self, target: &Path) -> io::Result<()> {
        let new = target.join("debug.new");
        let _ = fs::remove_dir_all(&new);
        let folder = new.join("build");
        fs::create_dir_all(&folder)?;
        // Cargo builds the crates of the workspace from the tree.
        let mut paths = Vec::new();
        for entry in fs::read_dir(self.own.join("build"))? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().starts_with("ringraft") {
                paths.push(entry.path());
            }
        }
        let mut copy = Command::new("cp");
        copy.arg("-pR").args(&paths).arg(folder);
        if !paths.is_empty() && !copy.status()?.success() {
            return Err(io::Error::other("the dependencies cannot be copied"));
        }
        fs::rename(new, target.join("debug"))
    }
}

fn tests_of(mutants: &[Mutant]) -> impl Iterator<Item = &Tests> {
    mutants.iter().filter_map(|mutant| match &mutant.catcher {
        Catcher::Test(tests) => Some(tests),
        Catcher::Simulate(_) | Catcher::Loom => None,
    })
}

/// Whether a program that Cargo has built in `dir` is that of a catcher.
fn runs(catcher: &Catcher, dir: &str, artifact: &Value) -> bool {
    let (target, id) = (&artifact["target"], artifact["package_id"].as_str());
    match catcher {
        Catcher::Simulate(_) => dir == "simulate",
        Catcher::Loom => dir == "loom",
        Catcher::Test(tests) => {
            let is_target = match &tests.target {
                Some(name) => target["kind"][0] == "test" && target["name"] == **name,
                None => target["kind"][0] == "lib",
            };
            let is_package = id.is_some_and(|id| id.contains(&format!("#{}@", tests.package)));
            dir == "tests" && is_package && is_target
        }
    }
}
