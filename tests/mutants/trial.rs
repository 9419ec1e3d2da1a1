//! Runs a catcher with a bug, and judges the result.
//!
//! A failure counts only if the same seed or test passes without the bug.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::builds::Programs;
use crate::list::{Catcher, Mutant};
use crate::sandbox::Sandbox;
use crate::switches;

/// The simulator prints this before the number of a failing seed.
const REPLAY: &str = "--example simulate -- --seed ";
/// The end of the line of a test that has failed.
const FAILED: &str = " ... FAILED";
/// The simulator prints this if all seeds passed but some path was not reached.
const NEVER_REACHED: &str = "never reached in ";

/// The result of a catcher.
pub enum Outcome {
    /// The catcher failed: the check that found the bug, and the number of seeds.
    Caught {
        by: String,
        seeds: Option<u64>,
    },
    Passed,
    TimedOut,
    BuildFailed,
    /// The catcher's filter matches no test.
    NoTest,
    /// The catcher fails without the bug too, in this way.
    FailsAnyway(String),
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
            Self::NoTest => "NOT CAUGHT: the catcher matches no test; adapt its filter",
            Self::FailsAnyway(how) => {
                return write!(
                    f,
                    "NOT CAUGHT: the catcher fails without the bug too: {how}"
                );
            }
        })
    }
}

pub struct Trial<'a> {
    pub sandbox: &'a Sandbox,
    pub programs: &'a Programs,
    /// The most seeds of the simulator, and its threads.
    pub seeds: u64,
    pub jobs: usize,
    pub limit: Duration,
}

impl Trial<'_> {
    /// Turns a bug on by its switch. If the catcher fails, repeats the failed part without the bug.
    pub fn switched(&self, bug: &Mutant) -> Result<Outcome, String> {
        let (outcome, output) = self.with_bug(bug)?;
        if !matches!(outcome, Outcome::Caught { .. }) {
            return Ok(outcome);
        }
        let mut part = self.programs[&bug.catcher].command();
        match (&bug.catcher, failing_seed(&output), failing_test(&output)) {
            (Catcher::Simulate(options), Some(seed), _) => {
                part.args(options).args(["--seed", &seed.to_string()]);
            }
            (Catcher::Test(_) | Catcher::Loom, _, Some(test)) => {
                part.args(["--exact", "--include-ignored", test]);
            }
            _ => part = self.whole(&bug.catcher),
        }
        Ok(self.without_bug(bug, part)?.unwrap_or(outcome))
    }

    /// Runs the whole catcher of a bug that the programs do not have yet. `None`: it passes.
    pub fn baseline(&self, bug: &Mutant) -> Result<Option<Outcome>, String> {
        self.without_bug(bug, self.whole(&bug.catcher))
    }

    /// Returns the output of the catcher too.
    pub fn with_bug(&self, bug: &Mutant) -> Result<(Outcome, String), String> {
        let (catcher, log) = (&bug.catcher, self.sandbox.log(&bug.name));
        let mut command = self.whole(catcher);
        command.env(switches::variable(&bug.name), "");
        let passed = wait(&mut command, &log, self.limit)?;
        let output = read(&log)?;
        let outcome = match passed {
            None => Outcome::TimedOut,
            Some(true) if has_checked_nothing(&output) => Outcome::NoTest,
            Some(true) => Outcome::Passed,
            // A path that was not reached says nothing about the bug.
            Some(false) if output.contains(NEVER_REACHED) && !output.contains(REPLAY) => {
                Outcome::Passed
            }
            Some(false) => Outcome::Caught {
                by: finding(&output, catcher),
                seeds: failing_seed(&output).map(|seed| seed + 1),
            },
        };
        Ok((outcome, output))
    }

    fn without_bug(&self, bug: &Mutant, mut command: Command) -> Result<Option<Outcome>, String> {
        let log = self.sandbox.log(&format!("{}.without", bug.name));
        let passed = wait(&mut command, &log, self.limit)?;
        let output = read(&log)?;
        Ok(match passed {
            Some(true) if has_checked_nothing(&output) => Some(Outcome::NoTest),
            Some(true) => None,
            None => Some(Outcome::FailsAnyway("it timed out".to_owned())),
            Some(false) => Some(Outcome::FailsAnyway(finding(&output, &bug.catcher))),
        })
    }

    fn whole(&self, catcher: &Catcher) -> Command {
        let mut command = self.programs[catcher].command();
        match catcher {
            Catcher::Simulate(options) => {
                let (seeds, jobs) = (format!("0..{}", self.seeds), self.jobs.to_string());
                command.args(options);
                command.args(["--seeds", &seeds, "--jobs", &jobs]);
            }
            Catcher::Test(tests) => {
                command.args(&tests.arguments);
            }
            Catcher::Loom => {}
        }
        command
    }
}

/// Runs a command with its output in `log`. Returns whether it succeeded; `None` if it was killed
/// at the time limit. The first test that fails ends it.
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

/// Whether the filter has matched no test. A program with `harness = false` has no filter, and
/// prints no count.
fn has_checked_nothing(output: &str) -> bool {
    let count = output
        .lines()
        .find_map(|line| line.strip_prefix("running "));
    count == Some("0 tests")
}

/// The name of the first test that has failed.
fn failing_test(output: &str) -> Option<&str> {
    let line = output.lines().find_map(|line| line.strip_suffix(FAILED))?;
    line.strip_prefix("test ")?.split(' ').next()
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
    let line = match catcher {
        Catcher::Simulate(_) => output
            .lines()
            .find(|line| line.starts_with("seed ") && line.contains(" failed: "))
            .and_then(|line| line.split_once(" failed: "))
            .map(|(_, what)| what),
        Catcher::Loom | Catcher::Test(_) => failing_test(output).or_else(|| after("panicked at")),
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
