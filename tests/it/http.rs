//! The examples that serve HTTP, `kv` and `jobs`, as real processes that are killed.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::sync::Once;
use std::time::Duration;

use tempfile::TempDir;
use test_support::ports::Ports;

use crate::cluster::built;
use crate::until;

/// The processes of an example: three servers, and clients. Dropping them ends them; if the test failed, it first prints their logs.
struct Processes {
    example: &'static str,
    /// The arguments of every server, before and after its own.
    arguments: [&'static [&'static str]; 2],
    servers: [Option<Child>; 3],
    clients: Vec<Child>,
    members: String,
    http: [String; 3],
    dir: TempDir,
    _ports: Ports,
}

impl Processes {
    fn start(example: &'static str, arguments: [&'static [&'static str]; 2]) -> Self {
        let mut ports = Ports::claim();
        let mut addrs = || [(); 3].map(|()| format!("127.0.0.1:{}", ports.next()));
        let (members, http) = (addrs().join(","), addrs());
        let mut processes = Self {
            example,
            arguments,
            servers: [const { None }; 3],
            clients: Vec::new(),
            members,
            http,
            dir: tempfile::tempdir().expect("a temporary directory"),
            _ports: ports,
        };
        (0..3).for_each(|at| processes.start_server(at));
        processes
    }

    fn run(&self, log: &str, arguments: &[&str]) -> Child {
        static BUILD: [Once; 2] = [Once::new(), Once::new()];
        let once = &BUILD[usize::from(self.example == "jobs")];
        let name = format!("examples/{}", self.example);
        let mut command = Command::new(built(once, &name, &["--example", self.example]));
        let path = self.dir.path().join(log);
        let log = File::options().create(true).append(true).open(path);
        let log = log.expect("a log file");
        command.args(arguments).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("another descriptor"));
        command.stderr(log).spawn().expect("it runs")
    }

    fn start_server(&mut self, at: usize) {
        let [before, after] = self.arguments;
        let (id, data) = (
            (at + 1).to_string(),
            self.dir.path().join(format!("data-{at}")),
        );
        let data = data.to_str().expect("a path in UTF-8");
        let own = [
            "--id",
            &id,
            "--members",
            &self.members,
            "--http",
            &self.http[at],
            "--data",
            data,
        ];
        let arguments = [before, &own, after].concat();
        self.servers[at] = Some(self.run(&format!("log of server {id}"), &arguments));
    }

    fn kill_server(&mut self, at: usize) {
        end(self.servers[at].take().expect("it runs"));
    }

    /// Starts a client that is told all servers.
    fn client(&mut self, log: &str, command: &str, more: &[&str]) -> usize {
        let servers = self.http.join(",");
        let arguments = [&[command, "--servers", &servers], more].concat();
        let client = self.run(log, &arguments);
        self.clients.push(client);
        self.clients.len() - 1
    }

    /// The answer of a server; `None` if it gives none, or an error.
    fn get(&self, at: usize, path: &str) -> Option<String> {
        let url = format!("http://{}/{path}", self.http[at]);
        let mut response = agent().get(url).call().ok()?;
        response.body_mut().read_to_string().ok()
    }
}

fn agent() -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(12)));
    config.build().into()
}

/// As `kill -9` does.
fn end(mut child: Child) {
    let _ = child.kill(); // Fails only if it has already exited.
    let _ = child.wait();
}

impl Drop for Processes {
    fn drop(&mut self) {
        let servers = self.servers.iter_mut().filter_map(Option::take);
        servers.chain(self.clients.drain(..)).for_each(end);
        if std::thread::panicking() {
            for entry in fs::read_dir(self.dir.path())
                .into_iter()
                .flatten()
                .flatten()
            {
                if let Ok(log) = fs::read_to_string(entry.path()) {
                    println!("--- {}\n{log}", entry.file_name().display());
                }
            }
        }
    }
}

#[test]
fn the_key_value_service_keeps_its_values_when_servers_are_killed() {
    let mut processes = Processes::start("kv", [&[], &["--snapshot-every", "20"]]);
    let put = |processes: &Processes, at: usize, key: usize| {
        let url = format!("http://{}/keys/{key}", processes.http[at]);
        // To put a value twice is no harm.
        until(format_args!("server {at} stores {key}"), || {
            agent().put(&url).send(format!("value {key}")).is_ok()
        });
    };
    (0..60).for_each(|key| put(&processes, key % 3, key));
    processes.kill_server(0);
    (60..120).for_each(|key| put(&processes, 1 + key % 2, key));
    (1..3).for_each(|at| processes.kill_server(at));
    (0..3).for_each(|at| processes.start_server(at));
    for key in 0..120 {
        until(format_args!("server 0 has {key}"), || {
            processes.get(0, &format!("keys/{key}")) == Some(format!("value {key}"))
        });
    }
    let [_, here, there] = processes
        .http
        .each_ref()
        .map(|http| format!("http://{http}/keys/7"));
    until("the key is deleted", || {
        agent().delete(&here).call().is_ok()
    });
    until("the key is gone", || {
        matches!(
            agent().get(&there).call(),
            Err(ureq::Error::StatusCode(404))
        )
    });
    for at in 0..3 {
        let data = processes.dir.path().join(format!("data-{at}"));
        assert!(has_snapshot(&data), "server {at} has taken no snapshot");
    }
}

fn has_snapshot(dir: &std::path::Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| {
        let path = entry.path();
        path.extension().is_some_and(|is| is == "snap") || path.is_dir() && has_snapshot(&path)
    })
}

#[test]
fn each_job_is_done_once_although_workers_and_servers_are_killed() {
    let mut processes = Processes::start("jobs", [&["serve"], &["--silence", "6"]]);
    let status = |processes: &Processes| -> Option<serde_json::Value> {
        let text = (0..3).find_map(|at| processes.get(at, "status"))?;
        serde_json::from_str(&text).ok()
    };
    let until_status = |processes: &Processes, name: &str, count: u64| {
        until(format_args!("{name} is {count}"), || {
            status(processes).is_some_and(|status| status[name] == count)
        });
    };
    processes.client("submit 1", "submit", &["--count", "30"]);
    // This worker takes a job and dies with it.
    let slow = processes.client("slow worker", "work", &["--seconds", "3600"]);
    until_status(&processes, "taken", 1);
    end(processes.clients.swap_remove(slow));
    processes.client("submit 2", "submit", &["--count", "30"]);
    until_status(&processes, "submitted", 60);
    for log in ["worker 1", "worker 2"] {
        processes.client(log, "work", &["--seconds", "0"]);
    }
    for at in 0..3 {
        processes.kill_server(at);
        processes.start_server(at);
    }
    until_status(&processes, "finished", 60);
    let status = status(&processes).expect("a leader");
    assert_eq!(status["waiting"], 0, "{status}");
    assert_eq!(status["taken"], 0, "{status}");
    // A worker whose session has expired meanwhile may not know that it has finished a job. But no two finish the same.
    let log = |name| fs::read_to_string(processes.dir.path().join(name)).expect("its log");
    let logs = log("worker 1") + &log("worker 2");
    let mut finished: Vec<&str> = logs
        .lines()
        .filter(|line| line.ends_with("is finished"))
        .collect();
    finished.sort_unstable();
    assert!(
        finished.windows(2).all(|two| two[0] != two[1]),
        "{finished:?}"
    );
}
