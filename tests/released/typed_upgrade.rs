//! A typed service is upgraded node by node from the last release, and rolled back on the way.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use tempfile::TempDir;
use test_support::ports::Ports;
use test_support::wait::until;

use crate::release::Build;

/// A process of `typed_program.rs`. It is killed when it is dropped.
struct Program(Child, BufReader<ChildStdout>);

impl Program {
    fn ask(&mut self, order: &str) -> String {
        writeln!(self.0.stdin.as_ref().expect("a pipe"), "{order}").expect("it runs");
        let mut lines = (&mut self.1).lines().map(|line| line.expect("a line"));
        let answer = lines.find_map(|line| line.strip_prefix("= ").map(String::from));
        answer.expect("it answers")
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Service {
    dir: TempDir,
    members: String,
    nodes: [Option<Program>; 3],
    jobs: usize,
}

impl Service {
    fn start(&mut self, at: usize, is_released: bool) {
        let mut command = Command::new(env::current_exe().expect("the path of this executable"));
        command.args(["--ignored", "--exact", "--nocapture", "typed_upgrade::node"]);
        if is_released {
            command = Build::released().command("released-typed");
        }
        command
            .env("TYPED_NODE", (at + 1).to_string())
            .env("TYPED_DATA", self.dir.path().join(at.to_string()))
            .env("TYPED_MEMBERS", &self.members);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("it starts");
        let answers = BufReader::new(child.stdout.take().expect("a pipe"));
        self.nodes[at] = Some(Program(child, answers));
    }

    fn ask(&mut self, at: usize, order: &str) -> String {
        self.nodes[at].as_mut().expect("it runs").ask(order)
    }

    fn submit(&mut self, at: usize, count: usize) {
        self.jobs += count;
        assert_eq!(self.ask(at, &count.to_string()), self.jobs.to_string());
    }

    /// Kills a node, lets another one submit `missed` jobs, and starts the node again.
    fn replace(&mut self, at: usize, is_released: bool, missed: usize) {
        until("it takes a snapshot", || self.ask(at, "snapshot") == "true");
        self.nodes[at] = None;
        self.submit((at + 1) % 3, missed);
        self.start(at, is_released);
        (0..3).for_each(|at| self.submit(at, 10));
    }

    fn assert_state(&mut self, is_locked: bool) {
        for at in 0..3 {
            assert_eq!(
                self.ask(at, "read"),
                format!("{:?}", (self.jobs, is_locked))
            );
        }
    }
}

#[test]
#[ignore = "tests/released/run typed"]
fn rolls_out_and_back() {
    const RELEASED: bool = true;
    let mut ports = Ports::claim();
    let members = [(); 3].map(|()| format!("127.0.0.1:{}", ports.next()));
    let mut service = Service {
        dir: tempfile::tempdir().expect("a temporary directory"),
        members: members.join(","),
        nodes: Default::default(),
        jobs: 0,
    };
    (0..3).for_each(|at| service.start(at, RELEASED));
    (0..3).for_each(|at| service.submit(at, 10));
    service.ask(2, "lock");
    // Each release starts from a snapshot of the other one, with a short gap and with a long one.
    for (at, is_released, missed) in [
        (0, !RELEASED, 1),
        (1, !RELEASED, 400),
        (0, RELEASED, 1),
        (0, !RELEASED, 400),
        (1, RELEASED, 400),
        (1, !RELEASED, 1),
    ] {
        service.replace(at, is_released, missed);
        service.assert_state(true);
        let restored = service.ask(at, "restored");
        println!("node {}: {restored} snapshots restored", at + 1);
    }
    service.replace(2, !RELEASED, 400);
    until("the session of the killed holder ends", || {
        service.ask(0, "read").ends_with("false)")
    });
    service.assert_state(false);
    service.nodes = Default::default();
    (0..3).for_each(|at| service.start(at, !RELEASED));
    service.assert_state(false);
}

#[test]
#[ignore = "`rolls_out_and_back` starts it"]
fn node() {
    crate::typed_program::main();
}
