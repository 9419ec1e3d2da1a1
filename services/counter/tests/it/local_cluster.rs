//! `ringraft-counter cluster`, as a user tries it: by the commands that it prints.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use test_support::ports::Ports;
use test_support::processes::Processes;

use crate::{COUNTER, until, until_some};

struct LocalCluster {
    processes: Processes,
    /// The first ports for clients and for peers.
    port: u16,
    raft_port: u16,
    _ports: Ports,
}

impl LocalCluster {
    fn prepare() -> Self {
        let mut ports = Ports::claim();
        let mut first_of_three = || loop {
            if let [first, _, last] = [ports.next(), ports.next(), ports.next()]
                && last == first + 2
            {
                return first;
            }
        };
        Self {
            processes: Processes::new(),
            port: first_of_three(),
            raft_port: first_of_three(),
            _ports: ports,
        }
    }

    fn start(&mut self, options: &[&str]) {
        self.start_by(&mut Command::new(COUNTER), options);
    }

    /// `command` has the words before the subcommand.
    fn start_by(&mut self, command: &mut Command, options: &[&str]) {
        let output = File::create(self.processes.path("output")).expect("a file");
        command
            .args(["cluster", "--port", &self.port.to_string()])
            .args(["--raft-port", &self.raft_port.to_string()])
            .args(options)
            .env("TMPDIR", self.processes.path(""))
            .stdout(output.try_clone().expect("a descriptor"))
            .stderr(output);
        self.processes.spawn(0, command);
    }

    fn output(&self) -> String {
        std::fs::read_to_string(self.processes.path("output")).expect("the output")
    }

    /// The rest of the last whole line that contains `text`.
    fn until_printed(&self, text: &str) -> String {
        until_some(format!("{text:?} is printed"), || {
            let output = self.output();
            let (rest, _) = output.rsplit_once(text)?.1.split_once('\n')?;
            Some(rest.to_owned())
        })
    }

    /// Sends a command to the server at the position `at`, until it succeeds.
    fn ask<T: redis::FromRedisValue>(&self, at: u16, words: &[&str]) -> T {
        let url = format!("redis://127.0.0.1:{}", self.port + at);
        let client = redis::Client::open(url).expect("a URL");
        until_some(format!("{words:?} succeeds"), || {
            let mut connection = client.get_connection().ok()?;
            let mut command = redis::cmd(words[0]);
            command.arg(&words[1..]).query(&mut connection).ok()
        })
    }

    fn server_pids(&self) -> Vec<Pid> {
        let pid_of = |at| {
            let info: String = self.ask(at, &["info", "server"]);
            let pid = info.lines().find_map(|it| it.strip_prefix("process_id:"));
            parse_pid(pid.expect("a process id"))
        };
        (0..3).map(pid_of).collect()
    }
}

fn parse_pid(text: &str) -> Pid {
    Pid::from_raw(text.parse().expect("a number")).expect("a process id")
}

#[test]
fn the_cluster_survives_the_printed_kill_and_ctrl_c_leaves_nothing() {
    let mut cluster = LocalCluster::prepare();
    cluster.start(&[]);
    let leader = parse_pid(&cluster.until_printed("kill -9 "));
    let output = cluster.output();
    let incr = format!("redis-cli -p {} incr visits", cluster.port);
    let top = format!("ringraft top --peers 127.0.0.1:{}", cluster.raft_port);
    assert!(output.contains(&incr) && output.contains(&top), "{output}");
    assert_eq!(cluster.ask::<i64>(0, &["incr", "visits"]), 1);

    assert!(cluster.server_pids().contains(&leader));
    kill_process(leader, Signal::KILL).expect("the leader runs");
    until("another leader is printed", || {
        parse_pid(&cluster.until_printed("kill -9 ")) != leader
    });
    for at in 0..3 {
        assert_eq!(cluster.ask::<i64>(at, &["get", "visits"]), 1);
    }

    let pids = cluster.server_pids();
    let dir = cluster.until_printed("data and logs are in ");
    assert!(Path::new(&dir).join("node-1.log").exists());
    cluster.processes.signal(0, Signal::INT);
    assert!(cluster.processes.until_exit(0).success());
    for pid in pids {
        assert!(test_kill_process(pid).is_err(), "{pid:?} is left");
    }
    assert!(!Path::new(&dir).exists());
}

#[test]
fn the_servers_stop_after_a_kill_or_a_hangup_and_their_data_can_be_kept() {
    let mut cluster = LocalCluster::prepare();
    let data = cluster.processes.path("kept").display().to_string();
    for (count, signal) in [(1, Signal::HUP), (2, Signal::KILL)] {
        // The option counts on both sides of the subcommand. The tests may run under `nohup`.
        let mut command = Command::new("env");
        command.args(["--default-signal=HUP", COUNTER]);
        match count {
            1 => cluster.start_by(&mut command, &["--data", &data]),
            _ => cluster.start_by(command.args(["--data", &data]), &[]),
        }
        cluster.until_printed("kill -9 ");
        assert_eq!(cluster.ask::<i64>(0, &["incr", "visits"]), count);
        cluster.processes.signal(0, signal);
        cluster.processes.until_exit(0);
        // In a container, nobody may reap an orphan, so its process id proves nothing.
        for id in 1..=3 {
            until(format!("node {id} has shut down"), || {
                let log = std::fs::read_to_string(format!("{data}/node-{id}.log"));
                log.expect("a log").matches("node shut down").count() == count as usize
            });
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn under_nohup_the_cluster_survives_a_hangup() {
    let mut cluster = LocalCluster::prepare();
    cluster.start_by(Command::new("nohup").arg(COUNTER), &[]);
    let leader = parse_pid(&cluster.until_printed("kill -9 "));
    cluster.processes.signal(0, Signal::HUP);
    kill_process(leader, Signal::KILL).expect("the leader runs");
    until("the killed server restarts", || {
        cluster.output().contains(" restarts\n")
    });
    cluster.processes.signal(0, Signal::INT);
    assert!(cluster.processes.until_exit(0).success());
}

#[test]
#[cfg(target_os = "linux")]
fn a_paused_server_stops_after_a_kill_of_the_cluster() {
    use std::os::unix::process::CommandExt;

    let mut cluster = LocalCluster::prepare();
    cluster.start(&[]);
    cluster.until_printed("kill -9 ");
    let dir = cluster.until_printed("data and logs are in ");
    let server = cluster.server_pids()[0];
    let pid = server.as_raw_nonzero().get();
    // The kernel continues an orphaned process group. With this member it does not become one, as
    // below the first process of a container.
    let mut member = Command::new("sleep");
    let member = member.arg("600").process_group(pid);
    cluster.processes.spawn(1, member);
    kill_process(server, Signal::STOP).expect("the server runs");
    until("the server is paused", || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
        status.expect("its status").contains("(stopped)")
    });
    cluster.processes.kill(0);
    for id in 1..=3 {
        until(format!("node {id} has shut down"), || {
            let log = std::fs::read_to_string(format!("{dir}/node-{id}.log"));
            log.expect("a log").contains("node shut down")
        });
    }
}

#[test]
fn a_taken_port_or_a_server_that_fails_ends_the_cluster_with_the_reason() {
    let mut cluster = LocalCluster::prepare();
    let data = cluster.processes.path("kept");
    std::fs::create_dir(&data).expect("a directory");
    std::fs::write(data.join("node-2"), "not a directory").expect("a file");
    cluster.start(&["--data", &data.display().to_string()]);
    assert_eq!(cluster.processes.until_exit(0).code(), Some(1));
    let reason = cluster.until_printed("node 2 has failed: ");
    assert!(reason.contains("node-2"), "{reason}");

    let taken = TcpListener::bind(("127.0.0.1", cluster.raft_port + 2)).expect("a free port");
    cluster.start(&[]);
    assert_eq!(cluster.processes.until_exit(0).code(), Some(1));
    let (output, addr) = (cluster.output(), taken.local_addr().expect("an address"));
    assert!(output.contains(&addr.to_string()) && output.contains("--raft-port"));
    assert!(!output.contains("starts"), "{output}");
}
