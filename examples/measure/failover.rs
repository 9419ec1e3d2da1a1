//! How long a client waits when the leader is killed: three counter servers as processes, and `kill
//! -9`.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use benches::{temp_dir, until};
use test_support::ports::Ports;
use test_support::processes::{Processes, Signal};

use crate::Common;
use crate::figures::{Figures, Goal};

const NODES: usize = 3;
/// Time limit for a reply.
const SILENCE: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Election timeout of the servers in milliseconds. A follower campaigns after one to two of
    /// them without a leader.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(10..=10_000))]
    election_timeout_ms: u64,
    /// Number of kills in a round.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1000))]
    kills: u64,
}

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    let dir = temp_dir(args.common.data.as_deref())?;
    let mut figures = Figures::new("failover");
    figures.condition("nodes", NODES);
    figures.condition("election_timeout_ms", args.election_timeout_ms);
    figures.condition("rounds", args.common.rounds);
    figures.condition("kills", args.kills);
    let mut servers = Servers::new(dir.path(), args.election_timeout_ms)?;
    for at in 0..NODES {
        servers.start(at);
    }
    let timeout_ms = args.election_timeout_ms as f64;
    for _ in 0..args.common.rounds {
        for _ in 0..args.kills {
            let waited = servers.kill_leader()?.as_secs_f64() * 1e3;
            figures.note("from the kill to the next reply", "ms", waited);
            let goal = Goal::AtMost(1.5);
            figures.ratio("failover / election timeout", waited, timeout_ms, goal);
        }
    }
    Ok(figures)
}

struct Servers {
    program: PathBuf,
    dir: PathBuf,
    members: String,
    clients: Vec<String>,
    election_timeout: String,
    processes: Processes,
    _ports: Ports,
}

impl Servers {
    fn new(dir: &Path, election_timeout_ms: u64) -> Result<Self, String> {
        let this = std::env::current_exe().map_err(|error| error.to_string())?;
        let program = this.with_file_name("counter");
        if !program.exists() {
            return Err(format!(
                "{} is missing; build it: cargo build --release --example counter",
                program.display()
            ));
        }
        let mut ports = Ports::claim();
        let mut addr = || format!("127.0.0.1:{}", ports.next());
        let clients: Vec<String> = (0..NODES).map(|_| addr()).collect();
        let members: Vec<String> = (0..NODES)
            .map(|at| format!("{}={}/{}", at + 1, addr(), clients[at]))
            .collect();
        Ok(Self {
            program,
            dir: dir.to_owned(),
            members: members.join(","),
            clients,
            election_timeout: format!("{election_timeout_ms}ms"),
            processes: Processes::new(),
            _ports: ports,
        })
    }

    fn start(&mut self, at: usize) {
        let id = (at + 1).to_string();
        let mut server = Command::new(&self.program);
        server
            .args(["serve", "--id", &id, "--members", &self.members])
            .args(["--election-timeout", &self.election_timeout])
            .args(["--segment-mib", "4", "--data"])
            .arg(self.dir.join(format!("server-{id}")))
            .env("RUST_LOG", "error")
            .stdout(Stdio::null());
        self.processes.spawn(at, &mut server);
    }

    /// Kills the leader, and returns how long a client of another node waited for its next
    /// increment. Then restarts it.
    fn kill_leader(&mut self) -> Result<Duration, String> {
        let mut leader = None;
        until("leader that all follow", || {
            let says: Vec<Option<(String, String)>> =
                self.clients.iter().map(|addr| role(addr).ok()).collect();
            let leads = |says: &Option<(String, String)>| {
                says.as_ref().is_some_and(|(role, _)| role == "leader")
            };
            leader = says.iter().position(leads);
            let known = leader.map(|at| (at + 1).to_string());
            leader.is_some()
                && says
                    .iter()
                    .all(|says| says.as_ref().map(|(_, leader)| leader) == known.as_ref())
        })?;
        let leader = leader.expect("there is one");
        let mut client = Client::connect(&self.clients[(leader + 1) % NODES])
            .map_err(|error| error.to_string())?;
        // Establishes the client's connection and the forwarding to the leader.
        client.increment().map_err(|error| error.to_string())?;
        let begin = Instant::now();
        self.processes.signal(leader, Signal::KILL);
        loop {
            match client.increment() {
                Ok(()) => break,
                Err(error) if error.kind() == io::ErrorKind::Other && begin.elapsed() < SILENCE => {
                }
                Err(error) => return Err(format!("no increment after the kill: {error}")),
            }
        }
        let waited = begin.elapsed();
        self.processes.until_exit(leader);
        self.start(leader);
        Ok(waited)
    }
}

/// The role of a node, and the leader that it knows.
fn role(addr: &str) -> io::Result<(String, String)> {
    let mut client = Client::connect(addr)?;
    client
        .stream
        .write_all(b"*2\r\n$4\r\nINFO\r\n$4\r\nraft\r\n")?;
    let mut line = String::new();
    client.replies.read_line(&mut line)?;
    let (mut role, mut leader) = (String::new(), String::new());
    loop {
        line.clear();
        if client.replies.read_line(&mut line)? == 0 || line == "\r\n" {
            return Ok((role, leader));
        }
        if let Some((name, value)) = line.trim_end().split_once(':') {
            match name {
                "role" => role = value.to_owned(),
                "leader" => leader = value.to_owned(),
                _ => {}
            }
        }
    }
}

struct Client {
    stream: TcpStream,
    replies: BufReader<TcpStream>,
}

impl Client {
    fn connect(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SILENCE))?;
        let replies = BufReader::new(stream.try_clone()?);
        Ok(Self { stream, replies })
    }

    /// Increments a counter. An error reply of the server is returned as [`io::ErrorKind::Other`].
    fn increment(&mut self) -> io::Result<()> {
        self.stream.write_all(b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n")?;
        let mut line = String::new();
        if self.replies.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line.starts_with(':') {
            Ok(())
        } else {
            Err(io::Error::other(line.trim_end().to_owned()))
        }
    }
}
