//! A cluster of counter servers as processes, and a Redis client for it.

use std::collections::HashMap;
use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use redis::{Connection, FromRedisValue, RedisError, Value};
use test_support::ports::Ports;
use test_support::processes::{Processes, Signal};

use crate::{COUNTER, until, until_some};

/// After this time without a reply, a client gives up.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(12);

/// The servers of one cluster, with ids from 1.
pub(crate) struct Cluster {
    servers: Vec<Server>,
    /// The `--members` argument shared by all servers.
    pub(crate) members: String,
    /// Further variables for all servers.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    pub(crate) processes: Processes,
    _ports: Ports,
}

struct Server {
    raft: u16,
    client: u16,
    data: PathBuf,
    more: Vec<String>,
    /// The server joins a cluster that runs: it gets these arguments in place of `--members`.
    join: Option<[String; 4]>,
    /// Receives standard error instead of the log.
    stderr: Option<File>,
    /// Limit of open files for this process, if it has its own.
    open_files: Option<u64>,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done(i64),
    /// Not applied, and never will be.
    Refused,
    /// Possibly applied: the server said so, or the connection broke.
    Unknown,
}

impl Cluster {
    /// Starts `count` servers and waits until they have a leader.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with_args(count, &[])
    }

    /// Like [`start`](Cluster::start), with extra arguments for each server.
    pub(crate) fn start_with_args(count: usize, args: &[&str]) -> Self {
        let mut cluster = Self::prepare(count);
        for id in 1..=count {
            cluster.set_args(id, args);
            cluster.start_node(id);
        }
        cluster.until_leader();
        cluster
    }

    /// Assigns ports and directories without starting any process.
    pub(crate) fn prepare(count: usize) -> Self {
        let processes = Processes::new();
        let mut ports = Ports::claim();
        let servers: Vec<Server> = (1..=count)
            .map(|id| Server {
                raft: ports.next(),
                client: ports.next(),
                data: processes.path(format!("data-{id}")),
                more: Vec::new(),
                join: None,
                stderr: None,
                open_files: None,
            })
            .collect();
        let members = members(&servers);
        Self {
            servers,
            members,
            environment: Vec::new(),
            processes,
            _ports: ports,
        }
    }

    /// Like [`prepare`](Cluster::prepare), but only the first servers found the cluster. The others
    /// know them, and join it.
    pub(crate) fn prepare_to_grow(founders: usize, count: usize) -> Self {
        let mut cluster = Self::prepare(count);
        cluster.members = members(&cluster.servers[..founders]);
        let contacts = (1..=founders).map(|id| format!("127.0.0.1:{}", cluster.raft_port(id)));
        let contacts = contacts.collect::<Vec<_>>().join(",");
        for server in &mut cluster.servers[founders..] {
            let addrs = addrs(server);
            server.join = Some(["--join".into(), contacts.clone(), "--addr".into(), addrs]);
        }
        cluster
    }

    fn server(&self, id: usize) -> &Server {
        &self.servers[id - 1]
    }

    fn server_mut(&mut self, id: usize) -> &mut Server {
        &mut self.servers[id - 1]
    }

    pub(crate) fn ids(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.servers.len()
    }

    /// The servers whose process runs or is paused.
    pub(crate) fn running(&self) -> Vec<usize> {
        self.processes.running.keys().copied().collect()
    }

    pub(crate) fn data(&self, id: usize) -> PathBuf {
        self.server(id).data.clone()
    }

    /// Sets a server's data directory. Call it before the first start.
    pub(crate) fn set_data(&mut self, id: usize, data: PathBuf) {
        self.server_mut(id).data = data;
    }

    /// Sets extra arguments, from the next start on.
    pub(crate) fn set_args(&mut self, id: usize, args: &[&str]) {
        self.server_mut(id).more = args.iter().map(|&arg| arg.to_owned()).collect();
    }

    /// Sets the file that receives a server's standard error from its next start on.
    pub(crate) fn set_stderr(&mut self, id: usize, to: File) {
        self.server_mut(id).stderr = Some(to);
    }

    /// Sets the process's limit of open files, from the next start on.
    pub(crate) fn set_open_files(&mut self, id: usize, limit: u64) {
        self.server_mut(id).open_files = Some(limit);
    }

    pub(crate) fn pid(&self, id: usize) -> u32 {
        self.processes.running[&id].id()
    }

    pub(crate) fn client_port(&self, id: usize) -> u16 {
        self.server(id).client
    }

    pub(crate) fn raft_port(&self, id: usize) -> u16 {
        self.server(id).raft
    }

    /// Starts the process without waiting for it; see [`until_answers`](Cluster::until_answers).
    pub(crate) fn start_node(&mut self, id: usize) {
        let members = self.members.clone();
        self.start_with(id, &members);
    }

    /// The `--members` of these servers.
    pub(crate) fn list_of(&self, ids: &[usize]) -> String {
        let line = |id: &usize| format!("{id}={}", addrs(self.server(*id)));
        ids.iter().map(line).collect::<Vec<_>>().join(",")
    }

    /// Starts the process with another member list.
    pub(crate) fn start_with(&mut self, id: usize, members: &str) {
        let founding = ["--members".to_owned(), members.to_owned()];
        assert!(!self.running().contains(&id), "server {id} is running");
        let server = &mut self.servers[id - 1];
        let cluster = server.join.as_ref().map_or(&founding[..], |join| join);
        let mut command = command(id, &server.data, cluster, &server.more);
        if let Some(limit) = server.open_files {
            command = limited(&command, limit);
        }
        let log = || self.processes.own_log(id);
        command.stderr(server.stderr.take().unwrap_or_else(log));
        command.stdout(log()).envs(self.environment.clone());
        self.processes.spawn(id, &mut command);
    }

    /// Starts the process with extra arguments, which stay in effect until they are replaced.
    pub(crate) fn start_with_more(&mut self, id: usize, more: &[&str]) {
        self.set_args(id, more);
        self.start_node(id);
    }

    /// Removes the directory of a stopped server.
    pub(crate) fn remove_data(&self, id: usize) {
        let server = self.server(id);
        assert!(!self.running().contains(&id), "server {id} is running");
        fs::remove_dir_all(&server.data).expect("the directory is removed");
    }

    /// Exchanges the directory of a stopped server with another one.
    pub(crate) fn swap_data(&self, id: usize, with: &Path) {
        let server = self.server(id);
        assert!(!self.running().contains(&id), "server {id} is running");
        let aside = self.processes.path("aside");
        if with.exists() {
            fs::rename(with, &aside).expect("moved");
        }
        if server.data.exists() {
            fs::rename(&server.data, with).expect("moved");
        }
        if aside.exists() {
            fs::rename(&aside, &server.data).expect("moved");
        }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.processes.path("")
    }

    /// Runs a separate server process that is expected to exit by itself; returns its exit code and
    /// output.
    pub(crate) fn run_to_end(
        &self,
        id: usize,
        data: &Path,
        members: &str,
    ) -> (Option<i32>, String) {
        let members = ["--members".to_owned(), members.to_owned()];
        let mut separate = Processes::new();
        separate.start_with_own_log(id, &mut command(id, data, &members, &[]));
        (separate.until_exit(id).code(), separate.log_of(id))
    }

    /// Sends SIGKILL and reaps the process.
    pub(crate) fn kill(&mut self, id: usize) {
        assert!(self.running().contains(&id), "server {id} is not running");
        self.processes.kill(id);
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) fn terminate(&mut self, id: usize) -> ExitStatus {
        self.processes.signal(id, Signal::TERM);
        self.until_exit(id)
    }

    /// Waits until the process exits by itself.
    pub(crate) fn until_exit(&mut self, id: usize) -> ExitStatus {
        self.processes.until_exit(id)
    }

    /// Sends SIGHUP.
    pub(crate) fn hang_up(&self, id: usize) {
        self.processes.signal(id, Signal::HUP);
    }

    /// Sends SIGSTOP.
    pub(crate) fn pause(&self, id: usize) {
        self.processes.signal(id, Signal::STOP);
    }

    pub(crate) fn resume(&self, id: usize) {
        self.processes.signal(id, Signal::CONT);
    }

    /// Everything the server has logged, across restarts.
    pub(crate) fn log(&self, id: usize) -> String {
        self.processes.log_of(id)
    }

    /// Waits until the server has logged `what` and returns its log. Log lines are written by a
    /// separate thread.
    pub(crate) fn until_logs(&self, id: usize, what: &str) -> String {
        until_some(format_args!("server {id} logs {what:?}"), || {
            Some(self.log(id)).filter(|log| log.contains(what))
        })
    }

    /// Opens a connection with the `redis` crate.
    pub(crate) fn connect(&self, id: usize) -> Result<Connection, RedisError> {
        connect(self.client_port(id))
    }

    /// Connects, waiting until the server accepts clients.
    pub(crate) fn client(&self, id: usize) -> Connection {
        until_some(format_args!("server {id} accepts clients"), || {
            self.connect(id).ok()
        })
    }

    /// The fields of `INFO raft`; `None` if the server does not answer.
    pub(crate) fn info(&self, id: usize) -> Option<Info> {
        self.section(id, "raft")
    }

    /// The fields of an `INFO` section; `None` if the server does not answer.
    pub(crate) fn section(&self, id: usize, name: &str) -> Option<Info> {
        let mut connection = self.connect(id).ok()?;
        let text: String = redis::cmd("INFO").arg(name).query(&mut connection).ok()?;
        let fields = text
            .lines()
            .filter_map(|line| line.trim_end().split_once(':'));
        Some(Info(
            fields
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        ))
    }

    /// Waits until a field of `INFO raft` has this value.
    pub(crate) fn until_info(&self, id: usize, name: &str, value: &str) {
        until(format_args!("server {id} reports {name}:{value}"), || {
            let info = self.info(id);
            info.is_some_and(|info| info.find(name) == Some(value))
        });
    }

    /// Waits until all running servers agree on a leader; returns its id.
    pub(crate) fn until_leader(&self) -> usize {
        self.until_leader_of(&self.running())
    }

    /// Waits until these servers agree on one of them as their leader.
    pub(crate) fn until_leader_of(&self, among: &[usize]) -> usize {
        until_some(format_args!("servers {among:?} have a leader"), || {
            let infos: Option<Vec<Info>> = among.iter().map(|&id| self.info(id)).collect();
            let infos = infos?;
            let leader = infos[0].number("leader") as usize;
            let at = among.iter().position(|&id| id == leader)?;
            let agreed = infos
                .iter()
                .all(|info| info.number("leader") as usize == leader);
            (agreed && infos[at].text("role") == "leader").then_some(leader)
        })
    }

    /// Waits until a server answers commands.
    pub(crate) fn until_answers(&self, id: usize) {
        until(format_args!("server {id} answers"), || {
            self.info(id).is_some()
        });
    }

    /// Waits until all running servers have applied the leader's last entry.
    pub(crate) fn until_caught_up(&self) {
        until("all servers have applied the same entries", || {
            let infos: Option<Vec<Info>> =
                self.running().into_iter().map(|id| self.info(id)).collect();
            infos.is_some_and(|infos| {
                let applied = infos[0].number("applied");
                infos
                    .iter()
                    .all(|info| (info.number("applied"), info.number("last")) == (applied, applied))
            })
        });
    }

    /// Sends an idempotent command, and repeats it until there is a reply.
    pub(crate) fn ask<T: FromRedisValue>(&self, id: usize, command: &[&str]) -> T {
        until_some(format_args!("server {id} answers {command:?}"), || {
            let mut connection = self.connect(id).ok()?;
            let mut asked = redis::cmd(command[0]);
            asked.arg(&command[1..]);
            match asked.query(&mut connection) {
                Ok(value) => Some(value),
                Err(error) if error.is_io_error() => None,
                Err(error) if matches!(error.code(), Some("TRYAGAIN" | "UNKNOWN")) => None,
                Err(error) => panic!("{command:?} on server {id}: {error}"),
            }
        })
    }

    pub(crate) fn get(&self, id: usize, key: &str) -> i64 {
        self.ask::<Option<i64>>(id, &["GET", key]).unwrap_or(0)
    }

    /// Increments exactly once: retries refused attempts and fails the test if an outcome is
    /// unknown.
    pub(crate) fn incr(&self, id: usize, key: &str) -> i64 {
        let mut connection = self.client(id);
        until_some(
            format_args!("server {id} increments {key}"),
            || match incr(&mut connection, key) {
                Outcome::Done(value) => Some(value),
                Outcome::Refused => None,
                Outcome::Unknown => {
                    panic!("INCR {key} on server {id}: unknown outcome without a fault")
                }
            },
        )
    }
}

/// The addresses of a server for its peers and its clients.
fn addrs(server: &Server) -> String {
    format!("127.0.0.1:{}/127.0.0.1:{}", server.raft, server.client)
}

fn members(servers: &[Server]) -> String {
    let member = |(id, server): (usize, &Server)| format!("{id}={}", addrs(server));
    (1..).zip(servers).map(member).collect::<Vec<_>>().join(",")
}

fn command(id: usize, data: &Path, cluster: &[String], more: &[String]) -> Command {
    let mut command = Command::new(COUNTER);
    command
        .arg("serve")
        .args(["--id", &id.to_string()])
        .arg("--data")
        .arg(data);
    command.args(cluster);
    command.args(["--segment-mib", "4"]);
    if !more.iter().any(|arg| arg == "--election-timeout") {
        command.args(["--election-timeout", "300ms"]);
    }
    command.args(["--log", "info"]).args(more);
    command.env("RUST_BACKTRACE", "1");
    command
}

/// Wraps `command` in a shell that limits its open files.
fn limited(command: &Command, open_files: u64) -> Command {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        "ulimit -n \"$0\" && exec \"$@\"",
        &open_files.to_string(),
    ]);
    shell.arg(command.get_program()).args(command.get_args());
    shell.env("RUST_BACKTRACE", "1");
    shell
}

pub(crate) fn connect(port: u16) -> Result<Connection, RedisError> {
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}/"))?;
    let connection = client.get_connection_with_timeout(CLIENT_TIMEOUT)?;
    connection.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    connection.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    Ok(connection)
}

/// Sends one INCR.
pub(crate) fn incr(connection: &mut Connection, key: &str) -> Outcome {
    match redis::cmd("INCR").arg(key).query::<i64>(connection) {
        Ok(value) => Outcome::Done(value),
        Err(error) if error.code() == Some("TRYAGAIN") => Outcome::Refused,
        Err(error) if error.code() == Some("UNKNOWN") || error.is_io_error() => Outcome::Unknown,
        Err(error) => panic!("INCR {key}: {error}"),
    }
}

/// Sends a command, given as its words; the error is the text of the error reply.
pub(crate) fn ask(client: &mut Connection, words: &[&str]) -> Result<Value, String> {
    let mut command = redis::cmd(words[0]);
    command.arg(&words[1..]);
    command
        .query::<Value>(client)
        .map_err(|error| error.to_string())
}

/// Like [`ask`], with the words separated by spaces.
pub(crate) fn ask_line(client: &mut Connection, line: &str) -> Result<Value, String> {
    ask(client, &line.split(' ').collect::<Vec<_>>())
}

/// A string reply.
pub(crate) fn bulk(text: &str) -> Value {
    Value::BulkString(text.as_bytes().to_vec())
}

/// The fields of an `INFO` section.
#[derive(Clone, Debug)]
pub(crate) struct Info(HashMap<String, String>);

impl Info {
    pub(crate) fn text(&self, field: &str) -> &str {
        self.find(field).unwrap_or("")
    }

    pub(crate) fn find(&self, field: &str) -> Option<&str> {
        self.0.get(field).map(String::as_str)
    }

    pub(crate) fn number(&self, field: &str) -> u64 {
        self.text(field).parse().unwrap_or_else(|_| {
            panic!(
                "INFO field {field} is {:?}, not a number: {self}",
                self.text(field)
            )
        })
    }
}

impl fmt::Display for Info {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}
