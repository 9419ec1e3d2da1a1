//! A cluster of counter servers as processes, and a Redis client for it. The servers run on the
//! loopback interface, or each on a host of a [`Network`](crate::network::Network).

use std::collections::HashMap;
use std::fmt;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use redis::{Connection, FromRedisValue, RedisError, Value};

use crate::network::{self, CLIENT_PORT, RAFT_PORT};
use crate::ports::Ports;
use crate::processes::{Processes, Signal};
use crate::programs;
use crate::wait::{until, until_some};

/// After this time without a reply, a client gives up.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(12);

/// The servers of one cluster, with ids from 1. Dropping the cluster kills the servers.
#[derive(Debug)]
pub struct Cluster {
    program: Program,
    servers: Vec<Server>,
    /// The `--members` argument shared by all servers.
    pub members: String,
    /// Further variables for all servers.
    pub environment: Vec<(&'static str, PathBuf)>,
    pub processes: Processes,
    /// The ports of servers on the loopback interface; `None` if each server has its own host.
    ports: Option<Ports>,
}

/// An executable that takes the counter server's `--id`, `--data` and `--members`.
#[derive(Debug)]
pub struct Program {
    pub path: PathBuf,
    pub subcommand: &'static str,
    /// Flags with their values. A server's own arguments replace them.
    pub defaults: &'static [[&'static str; 2]],
}

#[derive(Debug)]
struct Server {
    /// The node's id, which is the server's id until [`Cluster::renew`].
    node: usize,
    raft: SocketAddr,
    client: SocketAddr,
    data: PathBuf,
    more: Vec<String>,
    /// The servers through which this server joins the cluster. An initial member has none.
    contacts: Vec<usize>,
    /// A command that runs the server, such as `unshare --time`; empty for none.
    launcher: Vec<String>,
    /// Receives standard error instead of the log.
    stderr: Option<File>,
    /// The length of the log at the last start.
    earlier_log_bytes: usize,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done(i64),
    /// Not applied, and never will be.
    Refused,
    /// Possibly applied: the server said so, or the connection broke.
    Unknown,
}

impl Program {
    pub fn counter(path: PathBuf) -> Self {
        Self {
            path,
            subcommand: "serve",
            defaults: &[
                ["--segment-mib", "4"],
                ["--election-timeout", "300ms"],
                ["--log", "info"],
            ],
        }
    }

    /// `launcher` is the command line that precedes the program's; it may be empty.
    fn command(&self, launcher: &[String], node: usize, data: &Path, args: &[String]) -> Command {
        let mut command = match launcher.split_first() {
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(&self.path);
                command
            }
            None => Command::new(&self.path),
        };
        command.args([self.subcommand, "--id", &node.to_string(), "--data"]);
        command.arg(data);
        for [flag, value] in self.defaults {
            if !args.iter().any(|arg| arg == flag) {
                command.args([flag, value]);
            }
        }
        command.args(args).env("RUST_BACKTRACE", "1");
        command
    }
}

impl Server {
    fn new(node: usize, ip: &str, [raft, client]: [u16; 2], data: PathBuf) -> Self {
        let ip = ip.parse().expect("an IP address");
        Self {
            node,
            raft: SocketAddr::new(ip, raft),
            client: SocketAddr::new(ip, client),
            data,
            more: Vec::new(),
            contacts: Vec::new(),
            launcher: Vec::new(),
            stderr: None,
            earlier_log_bytes: 0,
        }
    }

    /// The server's addresses for its peers and its clients.
    fn addrs(&self) -> String {
        format!("{}/{}", self.raft, self.client)
    }
}

impl Cluster {
    /// Starts `count` servers and waits until they have a leader.
    pub fn start(count: usize) -> Self {
        Self::start_with_args(count, &[])
    }

    /// Like [`start`](Cluster::start), with extra arguments for each server.
    pub fn start_with_args(count: usize, args: &[&str]) -> Self {
        let mut cluster = Self::prepare(count);
        for id in 1..=count {
            cluster.set_args(id, args);
            cluster.start_node(id);
        }
        cluster.until_leader();
        cluster
    }

    /// Assigns loopback ports and directories without starting any process. Only the tests of the
    /// counter's own package may call this, since Cargo updates the executable only for them.
    pub fn prepare(count: usize) -> Self {
        let (processes, mut ports) = (Processes::new(), Ports::claim());
        let server = |id| {
            let data = processes.path(format!("data-{id}"));
            Server::new(id, "127.0.0.1", [ports.next(), ports.next()], data)
        };
        let servers = (1..=count).map(server).collect();
        let program = Program::counter(programs::folder().join("ringraft-counter"));
        Self::new(program, servers, processes, Some(ports))
    }

    /// Like [`prepare`](Cluster::prepare), but only the first servers found the cluster. The others
    /// know them, and join it.
    pub fn prepare_to_grow(initial_members: usize, count: usize) -> Self {
        let mut cluster = Self::prepare(count);
        let initial_ids = Vec::from_iter(1..=initial_members);
        cluster.members = cluster.list_of(&initial_ids);
        for server in &mut cluster.servers[initial_members..] {
            server.contacts.clone_from(&initial_ids);
        }
        cluster
    }

    /// Assigns each directory to a server on the host with the server's id, and starts no process.
    pub fn prepare_on_hosts(program: Program, data: Vec<PathBuf>) -> Self {
        let ports = [RAFT_PORT, CLIENT_PORT];
        let server = |(id, data)| Server::new(id, &network::addr(id), ports, data);
        let servers = (1..).zip(data).map(server).collect();
        Self::new(program, servers, Processes::new(), None)
    }

    fn new(
        program: Program,
        servers: Vec<Server>,
        processes: Processes,
        ports: Option<Ports>,
    ) -> Self {
        let mut cluster = Self {
            program,
            servers,
            members: String::new(),
            environment: Vec::new(),
            processes,
            ports,
        };
        cluster.members = cluster.list_of(&Vec::from_iter(cluster.ids()));
        cluster
    }

    fn server(&self, id: usize) -> &Server {
        &self.servers[id - 1]
    }

    fn server_mut(&mut self, id: usize) -> &mut Server {
        &mut self.servers[id - 1]
    }

    pub fn ids(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.servers.len()
    }

    /// The servers whose process runs or is paused.
    pub fn running(&self) -> Vec<usize> {
        self.processes.running.keys().copied().collect()
    }

    pub fn is_running(&self, id: usize) -> bool {
        self.processes.running.contains_key(&id)
    }

    pub fn data(&self, id: usize) -> PathBuf {
        self.server(id).data.clone()
    }

    /// Sets a server's data directory, from the next start on.
    pub fn set_data(&mut self, id: usize, data: PathBuf) {
        self.server_mut(id).data = data;
    }

    /// Sets extra arguments, from the next start on.
    pub fn set_args(&mut self, id: usize, args: &[&str]) {
        self.server_mut(id).more = args.iter().map(|&arg| arg.to_owned()).collect();
    }

    /// Sets the file that receives a server's standard error from its next start on.
    pub fn set_stderr(&mut self, id: usize, to: File) {
        self.server_mut(id).stderr = Some(to);
    }

    /// Runs the server under another command, from the next start on.
    pub fn set_launcher(&mut self, id: usize, launcher: &[&str]) {
        self.server_mut(id).launcher = launcher.iter().map(|&word| word.to_owned()).collect();
    }

    /// Sets the process's limit of open files, from the next start on.
    pub fn set_open_files(&mut self, id: usize, limit: u64) {
        let script = r#"ulimit -n "$0" && exec "$@""#;
        self.set_launcher(id, &["sh", "-c", script, &limit.to_string()]);
    }

    /// Gives the host of a dead node to a new node with another id and address, which joins the
    /// cluster when it starts.
    pub fn renew(&mut self, id: usize, data: PathBuf) {
        assert!(self.ports.is_none(), "the new port is free only on a host");
        let last_node = self.servers.iter().map(|server| server.node).max();
        let contacts = self.ids().filter(|other| *other != id).collect();
        let server = self.server_mut(id);
        server.node = last_node.unwrap_or(0) + 1;
        let was_first_port = server.raft.port() == RAFT_PORT;
        server.raft.set_port(RAFT_PORT + u16::from(was_first_port));
        server.contacts = contacts;
        server.data = data;
    }

    /// The id of a server's node, and the node's address for its peers.
    pub fn member(&self, id: usize) -> (String, String) {
        let server = self.server(id);
        (server.node.to_string(), server.raft.to_string())
    }

    pub fn pid(&self, id: usize) -> u32 {
        self.processes.running[&id].id()
    }

    pub fn client_port(&self, id: usize) -> u16 {
        self.server(id).client.port()
    }

    pub fn raft_port(&self, id: usize) -> u16 {
        self.server(id).raft.port()
    }

    /// Starts the process without waiting for it; see [`until_answers`](Cluster::until_answers).
    pub fn start_node(&mut self, id: usize) {
        let members = self.members.clone();
        self.start_with(id, &members);
    }

    /// The `--members` of these servers.
    pub fn list_of(&self, ids: &[usize]) -> String {
        let line = |id: &usize| format!("{id}={}", self.server(*id).addrs());
        ids.iter().map(line).collect::<Vec<_>>().join(",")
    }

    /// Starts the process with another member list.
    pub fn start_with(&mut self, id: usize, members: &str) {
        assert!(!self.is_running(id), "server {id} is running");
        let server = self.server(id);
        let mut args = if server.contacts.is_empty() {
            vec!["--members".into(), members.into()]
        } else {
            let contacts = Vec::from_iter(server.contacts.iter().map(|id| self.member(*id).1));
            vec![
                "--join".into(),
                contacts.join(","),
                "--addr".into(),
                server.addrs(),
            ]
        };
        args.extend_from_slice(&server.more);
        let host = self.ports.is_none().then(|| network::launcher(id));
        let launcher = Vec::from_iter(host.into_iter().flatten().chain(server.launcher.clone()));
        let mut command = (self.program).command(&launcher, server.node, &server.data, &args);
        if self.ports.is_none() {
            // Ctrl-C reaches only the harness, which ends the run in order.
            command.process_group(0);
        }
        self.server_mut(id).earlier_log_bytes = self.log(id).len();
        let stderr = self.server_mut(id).stderr.take();
        let log = || self.processes.own_log(id);
        command.stderr(stderr.unwrap_or_else(log));
        command.stdout(log()).envs(self.environment.clone());
        self.processes.spawn(id, &mut command);
    }

    /// Starts the process with extra arguments, which stay in effect until they are replaced.
    pub fn start_with_more(&mut self, id: usize, more: &[&str]) {
        self.set_args(id, more);
        self.start_node(id);
    }

    /// Removes the directory of a stopped server.
    pub fn remove_data(&self, id: usize) {
        let server = self.server(id);
        assert!(!self.is_running(id), "server {id} is running");
        fs::remove_dir_all(&server.data).expect("the directory is removed");
    }

    /// Exchanges the directory of a stopped server with another one.
    pub fn swap_data(&self, id: usize, with: &Path) {
        let server = self.server(id);
        assert!(!self.is_running(id), "server {id} is running");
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

    pub fn path(&self) -> PathBuf {
        self.processes.path("")
    }

    /// Runs a separate server process that is expected to exit by itself; returns its exit code and
    /// output.
    pub fn run_to_end(&self, id: usize, data: &Path, members: &str) -> (Option<i32>, String) {
        let members = ["--members".to_owned(), members.to_owned()];
        let mut separate = Processes::new();
        separate.start_with_own_log(id, &mut self.program.command(&[], id, data, &members));
        (separate.until_exit(id).code(), separate.log_of(id))
    }

    /// Sends SIGKILL and reaps the process.
    pub fn kill(&mut self, id: usize) {
        assert!(self.is_running(id), "server {id} is not running");
        self.processes.kill(id);
    }

    /// Like [`kill`](Cluster::kill), for a server that may have stopped.
    pub fn kill_if_running(&mut self, id: usize) {
        self.processes.kill(id);
    }

    /// The exit status of a server that has exited. The server may then be started again.
    pub fn try_wait(&mut self, id: usize) -> Option<ExitStatus> {
        self.processes.try_wait(id)
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn terminate(&mut self, id: usize) -> ExitStatus {
        self.processes.signal(id, Signal::TERM);
        self.until_exit(id)
    }

    /// Waits until the process exits by itself.
    pub fn until_exit(&mut self, id: usize) -> ExitStatus {
        self.processes.until_exit(id)
    }

    /// Sends SIGHUP.
    pub fn hang_up(&self, id: usize) {
        self.processes.signal(id, Signal::HUP);
    }

    /// Sends SIGSTOP.
    pub fn pause(&self, id: usize) {
        self.processes.signal(id, Signal::STOP);
    }

    pub fn resume(&self, id: usize) {
        self.processes.signal(id, Signal::CONT);
    }

    /// Everything the server has logged, across restarts.
    pub fn log(&self, id: usize) -> String {
        self.processes.log_of(id)
    }

    pub fn log_since_start(&self, id: usize) -> String {
        let log = self.log(id);
        let recent = log.get(self.server(id).earlier_log_bytes..);
        recent.unwrap_or_default().to_owned()
    }

    /// Waits until the server has logged `what` and returns its log. Log lines are written by a
    /// separate thread.
    pub fn until_logs(&self, id: usize, what: &str) -> String {
        until_some(format_args!("server {id} logs {what:?}"), || {
            Some(self.log(id)).filter(|log| log.contains(what))
        })
    }

    /// Opens a connection with the `redis` crate.
    pub fn connect(&self, id: usize) -> Result<Connection, RedisError> {
        connect_to(self.server(id).client)
    }

    /// Connects, waiting until the server accepts clients.
    pub fn client(&self, id: usize) -> Connection {
        until_some(format_args!("server {id} accepts clients"), || {
            self.connect(id).ok()
        })
    }

    /// The fields of `INFO raft`; `None` if the server does not answer.
    pub fn info(&self, id: usize) -> Option<Info> {
        self.section(id, "raft")
    }

    /// The fields of an `INFO` section; `None` if the server does not answer.
    pub fn section(&self, id: usize, name: &str) -> Option<Info> {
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
    pub fn until_info(&self, id: usize, name: &str, value: &str) {
        until(format_args!("server {id} reports {name}:{value}"), || {
            let info = self.info(id);
            info.is_some_and(|info| info.find(name) == Some(value))
        });
    }

    /// Waits until all running servers agree on a leader; returns its id.
    pub fn until_leader(&self) -> usize {
        self.until_leader_of(&self.running())
    }

    /// Waits until these servers agree on one of them as their leader.
    pub fn until_leader_of(&self, among: &[usize]) -> usize {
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
    pub fn until_answers(&self, id: usize) {
        until(format_args!("server {id} answers"), || {
            self.info(id).is_some()
        });
    }

    /// Waits until all running servers have applied the leader's last entry.
    pub fn until_caught_up(&self) {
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
    pub fn ask<T: FromRedisValue>(&self, id: usize, command: &[&str]) -> T {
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

    pub fn get(&self, id: usize, key: &str) -> i64 {
        self.ask::<Option<i64>>(id, &["GET", key]).unwrap_or(0)
    }

    /// Increments exactly once: retries refused attempts and fails the test if an outcome is
    /// unknown.
    pub fn incr(&self, id: usize, key: &str) -> i64 {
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

/// Connects to a server on the loopback interface.
pub fn connect(port: u16) -> Result<Connection, RedisError> {
    connect_to(([127, 0, 0, 1], port).into())
}

fn connect_to(addr: SocketAddr) -> Result<Connection, RedisError> {
    let client = redis::Client::open(format!("redis://{addr}/"))?;
    let connection = client.get_connection_with_timeout(CLIENT_TIMEOUT)?;
    connection.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    connection.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    Ok(connection)
}

/// Sends one INCR.
pub fn incr(connection: &mut Connection, key: &str) -> Outcome {
    match redis::cmd("INCR").arg(key).query::<i64>(connection) {
        Ok(value) => Outcome::Done(value),
        Err(error) if error.code() == Some("TRYAGAIN") => Outcome::Refused,
        Err(error) if error.code() == Some("UNKNOWN") || error.is_io_error() => Outcome::Unknown,
        Err(error) => panic!("INCR {key}: {error}"),
    }
}

/// Sends a command, given as its words; the error is the text of the error reply.
pub fn ask(client: &mut Connection, words: &[&str]) -> Result<Value, String> {
    let mut command = redis::cmd(words[0]);
    command.arg(&words[1..]);
    command
        .query::<Value>(client)
        .map_err(|error| error.to_string())
}

/// Like [`ask`], with the words separated by spaces.
pub fn ask_line(client: &mut Connection, line: &str) -> Result<Value, String> {
    ask(client, &line.split(' ').collect::<Vec<_>>())
}

/// A string reply.
pub fn bulk(text: &str) -> Value {
    Value::BulkString(text.as_bytes().to_vec())
}

/// The fields of an `INFO` section.
#[derive(Clone, Debug)]
pub struct Info(HashMap<String, String>);

impl Info {
    pub fn text(&self, field: &str) -> &str {
        self.find(field).unwrap_or("")
    }

    pub fn find(&self, field: &str) -> Option<&str> {
        self.0.get(field).map(String::as_str)
    }

    pub fn number(&self, field: &str) -> u64 {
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
