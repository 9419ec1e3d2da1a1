//! `cluster`: three servers on this machine for a first try, each a child process that runs `serve`
//! with the default settings. A server that is killed is restarted, so the cluster stays up.
//!
//! Invariant: no server outlives this process. Each one shuts down at the end of its standard
//! input, a pipe that the kernel closes even if this process is killed.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use common::process;

const SERVERS: u16 = 3;
/// Long enough to see the other two servers elect a leader, and serve without the third.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// A server that has not shut down after this time is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A paused server delays each poll by this time.
const INFO_TIMEOUT: Duration = Duration::from_millis(500);

type Failure = Box<dyn std::error::Error>;

#[derive(Args)]
pub struct ClusterArgs {
    /// Keep data and logs in this directory, and continue with them at the next start [default: a
    /// temporary directory, which is removed at the end]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The first of three consecutive ports for clients
    #[arg(long, value_name = "PORT", default_value_t = 6381, value_parser = first_port())]
    port: u16,
    /// The first of three consecutive ports for peers and the tool
    #[arg(long, value_name = "PORT", default_value_t = 7101, value_parser = first_port())]
    raft_port: u16,
}

fn first_port() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=i64::from(u16::MAX - (SERVERS - 1)))
}

/// Runs the cluster until SIGINT, SIGTERM or SIGHUP. `data` is a `--data` before the subcommand.
pub fn run(args: &ClusterArgs, data: Option<&Path>) -> Result<(), Failure> {
    let outlives_terminal = is_hangup_ignored();
    let stop = process::handle_signals()?;
    if !outlives_terminal {
        process::stop_on_hangup(&stop)?;
    }
    check_ports(args)?;
    let temporary;
    let dir = match args.data.as_deref().or(data) {
        Some(dir) => {
            fs::create_dir_all(dir)
                .map_err(|error| format!("creating {}: {error}", dir.display()))?;
            dir
        }
        None => {
            let created = tempfile::Builder::new().prefix("counter-").tempdir();
            temporary =
                created.map_err(|error| format!("{error}. Choose a directory with --data"))?;
            temporary.path()
        }
    };
    // Dropped before the temporary directory.
    let mut cluster = Cluster::start(args, dir)?;
    let mut last_term = None;
    while !stop.load(Ordering::Relaxed) {
        cluster.restart_stopped_servers()?;
        if let Some(leader) = cluster.leader()
            && last_term < Some(leader.term)
        {
            if last_term.is_none() {
                say(&instructions(args))?;
            }
            let Leader { id, term, pid } = leader;
            say(&format!(
                "node {id} leads in term {term}. To see a failover: kill -9 {pid}"
            ))?;
            last_term = Some(term);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Whether `nohup` has started this process. Only Linux shows it, and only before a handler is set.
fn is_hangup_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP has the lowest bit.
    let last_digit = mask.and_then(|mask| mask.chars().last()?.to_digit(16));
    last_digit.is_some_and(|digit| digit & 1 == 1)
}

/// Sets `stop` at the end of standard input. This is the servers' side of the invariant.
pub fn stop_at_end_of_input(stop: Arc<AtomicBool>) -> io::Result<()> {
    // A paused server would not read it.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT))?;
    let watch = move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        stop.store(true, Ordering::Relaxed);
    };
    let thread = std::thread::Builder::new().name("stdin".into());
    thread.spawn(watch).map(drop)
}

fn say(line: &str) -> Result<(), String> {
    writeln!(io::stdout(), "{line}").map_err(|error| format!("writing to standard output: {error}"))
}

fn instructions(args: &ClusterArgs) -> String {
    let (first, second, peer) = (args.port, args.port + 1, loopback(args.raft_port));
    format!(
        "
The cluster is ready; Ctrl-C stops it. In another terminal, try:

  redis-cli -p {first} incr visits
  redis-cli -p {second} get visits
  ringraft top --peers {peer}    # to install the tool: cargo install --path cli
"
    )
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Fails before anything starts, so that no server connects to another cluster on these ports.
fn check_ports(args: &ClusterArgs) -> Result<(), String> {
    let mut listeners = Vec::new();
    for (option, first) in [("--port", args.port), ("--raft-port", args.raft_port)] {
        for addr in (0..SERVERS).map(|at| loopback(first + at)) {
            listeners.push(TcpListener::bind(addr).map_err(|error| {
                format!("listening on {addr}: {error}. Choose three free ports with {option}")
            })?);
        }
    }
    Ok(())
}

/// The servers. Dropping the cluster stops them, and waits for their exit.
struct Cluster {
    servers: Vec<Server>,
}

struct Server {
    id: u16,
    client_addr: SocketAddr,
    command: Command,
    log: PathBuf,
    state: State,
}

enum State {
    Running(Child),
    Stopped { restart_at: Instant },
}

struct Leader {
    id: u16,
    term: u64,
    pid: u32,
}

impl Cluster {
    fn start(args: &ClusterArgs, dir: &Path) -> Result<Self, Failure> {
        let program = std::env::current_exe()
            .map_err(|error| format!("finding the path of this program: {error}"))?;
        let addrs = |at| (loopback(args.raft_port + at), loopback(args.port + at));
        let members = (0..SERVERS).map(|at| {
            let (raft, client) = addrs(at);
            format!("{}={raft}/{client}", at + 1)
        });
        let members = members.collect::<Vec<_>>().join(",");
        say(&format!("data and logs are in {}", dir.display()))?;
        let mut cluster = Self {
            servers: Vec::new(),
        };
        for at in 0..SERVERS {
            let (id, (raft_addr, client_addr)) = (at + 1, addrs(at));
            let log = dir.join(format!("node-{id}.log"));
            let file = File::options().create(true).append(true).open(&log);
            let file = file.map_err(|error| format!("opening {}: {error}", log.display()))?;
            let mut command = Command::new(&program);
            command
                .args(["serve", "--id", &id.to_string(), "--members", &members])
                .arg("--data")
                .arg(dir.join(format!("node-{id}")))
                .arg("--stop-at-end-of-input")
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(file)
                // Ctrl-C reaches only this process, which would otherwise see servers fail.
                .process_group(0);
            let child = spawn(&mut command)?;
            cluster.servers.push(Server {
                id,
                client_addr,
                command,
                log,
                state: State::Running(child),
            });
            say(&format!(
                "node {id} starts: clients on {client_addr}, peers on {raft_addr}"
            ))?;
        }
        Ok(cluster)
    }

    /// Restarts the servers that a signal has stopped. A server that exits with an error would only
    /// fail again, so its error ends the cluster.
    fn restart_stopped_servers(&mut self) -> Result<(), Failure> {
        for server in &mut self.servers {
            let id = server.id;
            match &mut server.state {
                State::Running(child) => {
                    let Some(status) = child.try_wait()? else {
                        continue;
                    };
                    if status.code().is_some_and(|code| code != 0) {
                        let log = fs::read_to_string(&server.log).unwrap_or_default();
                        let reason = log.lines().last().unwrap_or("its log is empty");
                        return Err(format!("node {id} has failed: {reason}").into());
                    }
                    let restart_at = Instant::now() + RESTART_DELAY;
                    server.state = State::Stopped { restart_at };
                    say(&format!(
                        "node {id} has stopped ({status}), and restarts in {RESTART_DELAY:?}"
                    ))?;
                }
                State::Stopped { restart_at } if *restart_at <= Instant::now() => {
                    server.state = State::Running(spawn(&mut server.command)?);
                    say(&format!("node {id} restarts"))?;
                }
                State::Stopped { .. } => {}
            }
        }
        Ok(())
    }

    /// The leader with the highest term, once every running server answers clients.
    fn leader(&self) -> Option<Leader> {
        let mut leaders = Vec::new();
        for server in &self.servers {
            let State::Running(child) = &server.state else {
                continue;
            };
            match leading_term(server.client_addr) {
                Ok(term) => leaders.extend(term.map(|term| Leader {
                    id: server.id,
                    term,
                    pid: child.id(),
                })),
                // It is starting. A paused server times out instead, and the others go on.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return None,
                Err(_) => {}
            }
        }
        leaders.into_iter().max_by_key(|leader| leader.term)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut children = Vec::new();
        for server in &mut self.servers {
            if let State::Running(child) = &mut server.state {
                drop(child.stdin.take());
                children.push(child);
            }
        }
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        for child in children {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(POLL_INTERVAL);
            }
            // Neither call has an effect after the exit.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn spawn(command: &mut Command) -> Result<Child, String> {
    let child = command.spawn();
    child.map_err(|error| format!("starting {}: {error}", command.get_program().display()))
}

/// Asks the server at `addr` for its term. `None` if it is not the leader.
fn leading_term(addr: SocketAddr) -> io::Result<Option<u64>> {
    let mut stream = TcpStream::connect_timeout(&addr, INFO_TIMEOUT)?;
    stream.set_read_timeout(Some(INFO_TIMEOUT))?;
    stream.write_all(b"INFO raft\r\n")?;
    let mut reply = BufReader::new(stream);
    let mut header = String::new();
    reply.read_line(&mut header)?;
    let len = header.trim_end().strip_prefix('$');
    let len = len.and_then(|len| len.parse::<u64>().ok());
    let mut info = String::new();
    // With the line end, because a socket that is closed with unread bytes resets its connection.
    reply
        .take(len.map_or(0, |len| len + 2))
        .read_to_string(&mut info)?;
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
    let term = field("term:").and_then(|term| term.parse().ok());
    Ok(term.filter(|_| field("role:") == Some("leader")))
}
