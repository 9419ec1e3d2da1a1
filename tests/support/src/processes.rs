//! Servers as processes, with one directory and one log. The tests of both services use them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Limit for every wait; far longer than any of them takes.
pub const DEADLINE: Duration = Duration::from_secs(60);

pub struct Processes {
    dir: tempfile::TempDir,
    pub running: BTreeMap<usize, Child>,
}

impl Drop for Processes {
    fn drop(&mut self) {
        while let Some(at) = self.running.keys().next().copied() {
            self.kill(at);
        }
    }
}

impl Processes {
    pub fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("a directory"),
            running: BTreeMap::new(),
        }
    }

    /// A file or a folder of the servers.
    pub fn path(&self, name: impl ToString) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    pub fn start(&mut self, at: usize, server: &mut Command) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.path("log"));
        let server = server
            .stdin(Stdio::null())
            .stderr(log.expect("a writable directory"));
        let process = server.spawn().expect("the server starts");
        self.running.insert(at, process);
    }

    /// With SIGKILL.
    pub fn kill(&mut self, at: usize) {
        if let Some(mut process) = self.running.remove(&at) {
            let _ = process.kill(); // It may have ended by itself.
            let _ = process.wait();
        }
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    /// Waits until there is a value.
    pub fn until<T>(&self, what: &str, mut find: impl FnMut() -> Option<T>) -> T {
        let begin = Instant::now();
        loop {
            if let Some(found) = find() {
                return found;
            }
            if begin.elapsed() > DEADLINE {
                let log = self.log();
                let last: Vec<&str> = log.lines().rev().take(20).collect();
                panic!("not within {DEADLINE:?}: {what}\n{last:#?}");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
