//! Makes a part of a server hang while its process goes on answering: its flushes, or its state
//! machine. Needs Linux and a C compiler.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::processes::Processes;

/// A flush of this duration outlasts every test.
pub const FOR_EVER: Duration = Duration::from_secs(3600);

/// Lets [`delay_flushes`] affect the server `at`, which `command` is going to start.
pub fn preload(processes: &Processes, at: usize, command: &mut Command) {
    let library = compile(
        processes,
        "../links/slow_flush.c",
        "slow_flush.so",
        &["-shared", "-fPIC"],
    );
    command
        .env("LD_PRELOAD", library)
        .env("FLUSH_DELAY_FILE", processes.path(format!("delay-{at}")))
        .env("RINGRAFT_FLUSH", "thread");
}

/// Also affects the flushes in progress.
pub fn delay_flushes(processes: &Processes, at: usize, delay: Duration) {
    let file = File::create(processes.path(format!("delay-{at}")));
    file.and_then(|it| it.set_len(delay.as_millis() as u64))
        .expect("a writable directory");
}

/// The state machine goes on when this is dropped.
pub struct HungMachine(Child);

impl HungMachine {
    /// Stops the thread `apply` of a server. `None`, and a skipped test, if the system does not
    /// permit that.
    pub fn of(processes: &Processes, at: usize) -> Option<Self> {
        let threads = fs::read_dir(format!("/proc/{}/task", processes.running[&at].id()));
        let applies = |it: &fs::DirEntry| {
            fs::read_to_string(it.path().join("comm")).is_ok_and(|name| name.ends_with("-apply\n"))
        };
        let held = threads.ok().and_then(|threads| {
            let thread = threads.flatten().find(applies).expect("a thread applies");
            let mut holder =
                Command::new(compile(processes, "src/hold_thread.c", "hold_thread", &[]));
            holder
                .arg(thread.file_name())
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let mut held = Self(holder.spawn().expect("it was compiled"));
            held.0.stdout.as_mut()?.read_exact(&mut [0]).ok()?;
            Some(held)
        });
        if held.is_none() {
            crate::skip::skip("cannot stop a thread with ptrace");
        }
        held
    }
}

impl Drop for HungMachine {
    fn drop(&mut self) {
        let _ = self.0.kill(); // It may have ended by itself.
        let _ = self.0.wait();
    }
}

fn compile(processes: &Processes, source: &str, name: &str, flags: &[&str]) -> PathBuf {
    let output = processes.path(name);
    if !output.exists() {
        let mut compiler = Command::new("cc");
        compiler
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .args(flags)
            .args(["-Wall", "-Wextra", "-Werror", source, "-o"])
            .arg(&output);
        assert!(compiler.status().expect("cc runs").success());
    }
    output
}
