//! A copy of the source tree in which bugs are planted, with build directories of its own.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::list::Catcher;
use crate::switches;

/// The bug with which a catcher runs.
#[derive(Clone, Copy)]
pub enum Bug<'a> {
    None,
    /// The tree has it behind a switch.
    Switched(&'a str),
    /// It has just been written into the tree.
    Alone(&'a str),
}

/// The simulator prints this before the number of a failing seed.
const REPLAY: &str = "--example simulate -- --seed ";
/// The end of the line of a test that has failed.
const FAILED: &str = " ... FAILED";
/// The simulator prints this if all seeds passed but some path was not reached.
const NEVER_REACHED: &str = "never reached in ";

/// The result of a catcher.
pub enum Outcome {
    /// It failed: the check that found the bug, and the number of seeds.
    Caught {
        by: String,
        seeds: Option<u64>,
    },
    Passed,
    TimedOut,
    BuildFailed,
}

impl Outcome {
    pub fn seeds(&self) -> String {
        match self {
            Self::Caught {
                seeds: Some(seeds), ..
            } => seeds.to_string(),
            _ => String::new(),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Caught { by, .. } => by,
            Self::Passed => "NOT CAUGHT",
            Self::TimedOut => "NOT CAUGHT: the catcher timed out",
            Self::BuildFailed => "NOT CAUGHT: the code does not compile",
        })
    }
}

pub struct Sandbox {
    /// `target/mutants`.
    dir: PathBuf,
    tree: PathBuf,
    seeds: u64,
    jobs: usize,
    limit: Duration,
}

/// The original contents of the changed files.
pub struct Planted(Vec<(PathBuf, String)>);

impl Planted {
    pub fn remove(self) -> Result<(), String> {
        self.0.iter().try_for_each(|(path, text)| write(path, text))
    }
}

impl Sandbox {
    /// Copies the source tree: all files that git does not ignore.
    pub fn new(root: &Path, seeds: u64, jobs: usize, limit: Duration) -> Result<Self, String> {
        let target = std::env::var_os("CARGO_TARGET_DIR");
        let dir = target.map_or_else(|| root.join("target"), PathBuf::from);
        let dir = root.join(dir).join("mutants");
        let tree = dir.join("tree");
        let known = Command::new("git")
            .args([
                "ls-files",
                "-z",
                "--cached",
                "--others",
                "--exclude-standard",
            ])
            .current_dir(root)
            .output()
            .map_err(|e| format!("git ls-files: {e}"))?;
        if !known.status.success() {
            let error = String::from_utf8_lossy(&known.stderr).into_owned();
            return Err(format!("git ls-files: {error}"));
        }
        let known = String::from_utf8_lossy(&known.stdout);
        let mut kept = Vec::new();
        for name in known.split_terminator('\0') {
            let (from, to) = (root.join(name), tree.join(name));
            // The file was deleted but is still in the index.
            let Ok(bytes) = fs::read(&from) else { continue };
            // Unchanged files keep their modification time, so that cargo does not rebuild them.
            if fs::read(&to).ok().as_ref() != Some(&bytes) {
                let folder = to.parent().expect("every file has a parent");
                fs::create_dir_all(folder).map_err(|e| format!("{}: {e}", folder.display()))?;
                fs::write(&to, bytes).map_err(|e| format!("{}: {e}", to.display()))?;
            }
            kept.push(to);
        }
        if kept.is_empty() {
            return Err(format!("git lists no files in {}", root.display()));
        }
        remove_others(&tree, &kept).map_err(|e| format!("{}: {e}", tree.display()))?;
        fs::create_dir_all(dir.join("logs")).map_err(|e| format!("{}: {e}", dir.display()))?;
        Ok(Self {
            dir,
            tree,
            seeds,
            jobs,
            limit,
        })
    }

    pub fn tree(&self) -> &Path {
        &self.tree
    }

    /// Writes the changed files into the copy.
    pub fn plant(&self, changed: &[(PathBuf, String)]) -> Result<Planted, String> {
        let mut before = Vec::new();
        for (path, text) in changed {
            let old = fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
            before.push((path.clone(), old));
            write(path, text)?;
        }
        Ok(Planted(before))
    }

    /// Builds the copy and runs the catcher on it.
    pub fn run_catcher(&self, bug: Bug<'_>, catcher: &Catcher) -> Result<Outcome, String> {
        let name = match bug {
            Bug::None => "baseline",
            Bug::Switched(name) | Bug::Alone(name) => name,
        };
        let kind = catcher.to_string();
        let kind = kind.split(' ').next().unwrap_or_default();
        let logs = self.dir.join("logs");
        let log = logs.join(format!("{name}.{kind}.log"));
        let build_log = logs.join(format!("{name}.{kind}.build.log"));
        let mut first = None;
        let (mut build, mut run) = match catcher {
            Catcher::Simulate(options) => {
                let mut build = self.cargo("simulate", &["build", "--example", "simulate"]);
                // Thousands of seeds repay the longer build. A few tests do not.
                build.env("CARGO_PROFILE_DEV_OPT_LEVEL", "1");
                build.args(["--features", "sim"]);
                let mut run = Command::new(self.dir.join("simulate/debug/examples/simulate"));
                run.current_dir(&self.tree)
                    .args(options)
                    .arg("--seeds")
                    .arg(format!("0..{}", self.seeds))
                    .arg("--jobs")
                    .arg(self.jobs.to_string());
                (build, run)
            }
            Catcher::Loom => {
                let arguments = [
                    "test",
                    "--release",
                    "--package",
                    "ringraft-ringbuf",
                    "--lib",
                ];
                let cargo = || {
                    let mut cargo = self.cargo("loom", &arguments);
                    cargo.env("RUSTFLAGS", "--cfg loom");
                    cargo.env("LOOM_MAX_PREEMPTIONS", "3");
                    cargo
                };
                let mut build = cargo();
                build.arg("--no-run");
                (build, cargo())
            }
            Catcher::Test(arguments) => {
                let cargo = || self.cargo("build", &["test"]);
                let (mut build, mut run) = (cargo(), cargo());
                let (of_cargo, of_test) = match arguments.iter().position(|word| word == "--") {
                    Some(at) => arguments.split_at(at),
                    None => (&arguments[..], &[][..]),
                };
                build.arg("--no-run").args(of_cargo);
                run.args(of_cargo).args(of_test);
                // The process tests start this example, but cargo does not build it for a filtered test.
                if of_cargo.iter().any(|word| word == "it") {
                    first = Some(self.cargo("build", &["build", "--example", "counter"]));
                    // They build the tool only if it is missing. It may well be.
                    let _ = fs::remove_file(self.dir.join("build/debug/ringraft"));
                }
                (build, run)
            }
        };
        // The limit only guards against a hanging build.
        if let Some(mut build) = first
            && wait(&mut build, &build_log, Duration::from_secs(3600))? != Some(true)
        {
            return Ok(Outcome::BuildFailed);
        }
        if wait(&mut build, &build_log, Duration::from_secs(3600))? != Some(true) {
            return Ok(Outcome::BuildFailed);
        }
        // Otherwise the binary would still contain the previous bug.
        let built = read(&build_log)?;
        if matches!(bug, Bug::Alone(_)) && !built.contains("Compiling ringraft") {
            return Err(format!("{name}: cargo has rebuilt nothing"));
        }
        if let Bug::Switched(name) = bug {
            run.env(switches::variable(name), "");
        }
        let passed = wait(&mut run, &log, self.limit)?;
        let output = read(&log)?;
        if passed == Some(true) && !matches!(catcher, Catcher::Simulate(_)) && !ran_tests(&output) {
            return Err(format!("`{catcher}` matches no test; adapt the filter"));
        }
        Ok(match passed {
            None => Outcome::TimedOut,
            Some(true) => Outcome::Passed,
            // A path that was not reached says nothing about the bug.
            Some(false) if output.contains(NEVER_REACHED) && !output.contains(REPLAY) => {
                Outcome::Passed
            }
            Some(false) => Outcome::Caught {
                by: finding(&output, catcher),
                seeds: failing_seed(&output).map(|seed| seed + 1),
            },
        })
    }

    /// Cargo in the copy, with this build directory.
    fn cargo(&self, target: &str, arguments: &[&str]) -> Command {
        let mut cargo = Command::new("cargo");
        cargo
            .current_dir(&self.tree)
            .args(arguments)
            .arg("--locked")
            .env("CARGO_TARGET_DIR", self.dir.join(target))
            .env("CARGO_INCREMENTAL", "1")
            .env("RUST_BACKTRACE", "0");
        cargo
    }
}

/// Runs a command with its output in `log`. Returns whether it succeeded; `None` if it was killed at the time limit.
/// The first test that fails ends it.
fn wait(command: &mut Command, log: &Path, limit: Duration) -> Result<Option<bool>, String> {
    let shown = format!("{command:?}");
    let failed = |e: std::io::Error| format!("{shown}: {e}");
    let file = File::create(log).map_err(failed)?;
    // A process group of its own, so that its children are killed with it.
    let mut child = command
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(file.try_clone().map_err(failed)?)
        .stderr(file)
        .spawn()
        .map_err(failed)?;
    let deadline = Instant::now() + limit;
    loop {
        if let Some(status) = child.try_wait().map_err(failed)? {
            return Ok(Some(status.success()));
        }
        let has_failed = read(log)?.contains(FAILED);
        if has_failed || Instant::now() >= deadline {
            if let Some(group) = Pid::from_raw(child.id() as i32) {
                kill_process_group(group, Signal::KILL).map_err(|e| failed(e.into()))?;
            }
            child.wait().map_err(failed)?;
            return Ok(has_failed.then_some(false));
        }
        thread::sleep(Duration::from_millis(50));
    }
}

/// Whether a test binary ran at least one test.
fn ran_tests(output: &str) -> bool {
    let counts = output
        .lines()
        .filter_map(|line| line.strip_prefix("running "));
    counts.into_iter().any(|count| !count.starts_with("0 "))
}

/// The seed in the replay command of a failed simulation.
fn failing_seed(output: &str) -> Option<u64> {
    let (_, rest) = output.rsplit_once(REPLAY)?;
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().ok()
}

/// The line that names the failed check or test.
fn finding(output: &str, catcher: &Catcher) -> String {
    let after = |text: &str| {
        let mut lines = output.lines().skip_while(move |line| !line.contains(text));
        let first = lines.next()?;
        // The message of a panic follows in the next line.
        Some(if first.ends_with(':') {
            lines.next().unwrap_or(first)
        } else {
            first
        })
    };
    let test = output
        .lines()
        .find_map(|line| line.strip_suffix(FAILED))
        .map(|line| line.trim_start_matches("test ").to_owned());
    let line = match catcher {
        Catcher::Simulate(_) => output
            .lines()
            .find(|line| line.starts_with("seed ") && line.contains(" failed: "))
            .and_then(|line| line.split_once(" failed: "))
            .map(|(_, what)| what),
        Catcher::Loom | Catcher::Test(_) => test.as_deref().or_else(|| after("panicked at")),
    };
    let line = line
        .or_else(|| output.lines().last())
        .unwrap_or("no output");
    line.trim().chars().take(110).collect()
}

fn read(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(|e| format!("{}: {e}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|e| format!("{}: {e}", path.display()))
}

/// Removes files that an earlier copy has left behind.
fn remove_others(folder: &Path, kept: &[PathBuf]) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_others(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
