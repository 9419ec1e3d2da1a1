//! A server with several groups in one process, made of the public API. Each group has a client
//! port of its own, where it speaks as much of the counter server's protocol as the clients use.
//! `GROUP OPEN`, `CLOSE`, `FAIL` and `FLOOD` act on this process's member.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use clap::Parser;
use ringraft::error::{ProposeError, ReadError};
use ringraft::status::Role;
use ringraft::{Batch, CapturedState, Consistency, Host, Member, Node, NodeId, StateMachine};
use test_support::network::CLIENT_PORT;

/// The first argument with which this program is the server, and no test.
pub(crate) const SERVE: &str = "serve-groups";

/// Length of a command that only fills the log.
const FLOOD_BYTES: usize = 8 << 10;

#[derive(Parser, Debug)]
struct Options {
    #[arg(long)]
    id: u32,
    /// As `counter serve` takes them.
    #[arg(long)]
    members: String,
    #[arg(long)]
    data: PathBuf,
    /// Number of groups.
    #[arg(long)]
    groups: u32,
}

/// The client port of a group, on every host.
pub(crate) fn port(group: usize) -> u16 {
    CLIENT_PORT + group as u16
}

/// Runs the server, until the process is killed.
pub(crate) fn serve() -> ExitCode {
    let options = Options::parse_from(std::env::args_os().skip(1));
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(io::stderr)
        .init();
    match run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let members = members(&options.members)?;
    let own = members.iter().find(|member| member.id.0 == options.id);
    let own = own.ok_or("this node is not a member")?;
    let host = Host::builder(own.id, &options.data, &own.addr, "chaos").start()?;
    let mut threads = Vec::new();
    for id in 0..options.groups {
        let group = Arc::new(Group::new(id, &host, &members));
        let listener = TcpListener::bind(("0.0.0.0", port(id as usize)))?;
        group.open()?;
        threads.push(std::thread::spawn(move || accept(&listener, &group)));
    }
    for thread in threads {
        let _ = thread.join(); // None of them ends.
    }
    Ok(())
}

/// Reads `id=address/client address,…`.
fn members(text: &str) -> Result<Vec<Member>, Box<dyn Error>> {
    let member = |text: &str| {
        let (id, addresses) = text.split_once('=')?;
        let (addr, _) = addresses.split_once('/')?;
        Some(Member::voter(NodeId(id.parse().ok()?), addr))
    };
    let members: Option<Vec<Member>> = text.split(',').map(member).collect();
    members.ok_or_else(|| format!("not a list of members: {text}").into())
}

fn accept(listener: &TcpListener, group: &Arc<Group>) {
    for stream in listener.incoming().flatten() {
        let group = group.clone();
        // The client sees a closed connection when this fails.
        std::thread::spawn(move || group.talk(&stream));
    }
}

/// This process's member of a group.
struct Group {
    id: u32,
    host: Host,
    members: Vec<Member>,
    /// `None` while the group is closed.
    node: Mutex<Option<Node>>,
    /// The state machine fails at the next command.
    fails: Arc<AtomicBool>,
}

impl Group {
    fn new(id: u32, host: &Host, members: &[Member]) -> Self {
        Self {
            id,
            host: host.clone(),
            members: members.to_vec(),
            node: Mutex::default(),
            fails: Arc::default(),
        }
    }

    fn node(&self) -> MutexGuard<'_, Option<Node>> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the group, again if it has failed.
    fn open(&self) -> Result<(), Box<dyn Error>> {
        let mut node = self.node();
        self.fails.store(false, Ordering::Relaxed);
        if let Some(node) = &*node {
            if node.status().error.is_none() {
                return Ok(());
            }
            let _ = node.shutdown(); // It has failed, and reports that once more.
        }
        let group = self
            .host
            .group(self.id, self.members.clone())
            .one_of_many()
            .election_timeout(Duration::from_millis(300))
            .own_apply_thread(self.id % 2 == 1)
            // Small enough for several snapshots per turn.
            .snapshot_every_entries(1000)
            .trailing_entries(64)
            .scrub_every(Duration::from_secs(2));
        let machine = Registers {
            values: BTreeMap::new(),
            fails: self.fails.clone(),
        };
        *node = Some(group.start(machine)?);
        Ok(())
    }

    fn close(&self) -> Result<(), Box<dyn Error>> {
        let node = self.node().take();
        node.map_or(Ok(()), |node| Ok(node.shutdown()?))
    }

    /// Serves one client, until it disconnects.
    fn talk(&self, stream: &TcpStream) {
        let mut reads = Consistency::Linearizable;
        let mut input = BufReader::new(stream);
        while let Ok(request) = read_request(&mut input) {
            let words: Vec<&str> = request.iter().map(String::as_str).collect();
            let mut output = stream;
            let reply = self.reply(&words, &mut reads);
            if output.write_all(reply.as_bytes()).is_err() {
                return;
            }
        }
    }

    fn reply(&self, words: &[&str], reads: &mut Consistency) -> String {
        let done = |done: Result<(), Box<dyn Error>>| match done {
            Ok(()) => "+OK\r\n".to_owned(),
            Err(error) => format!("-ERR {error}\r\n"),
        };
        match *words {
            ["GROUP", "OPEN"] => return done(self.open()),
            ["GROUP", "CLOSE"] => return done(self.close()),
            ["GROUP", "FAIL"] => {
                self.fails.store(true, Ordering::Relaxed);
                return done(Ok(()));
            }
            ["READMODE", mode] => {
                *reads = match mode {
                    "lease" => Consistency::Lease,
                    "log" => Consistency::Log,
                    _ => Consistency::Linearizable,
                };
                return done(Ok(()));
            }
            _ => {}
        }
        let Some(node) = self.node().clone() else {
            return "-TRYAGAIN Closed\r\n".into();
        };
        match *words {
            ["GROUP", "FLOOD", millis] => {
                let time = Duration::from_millis(millis.parse().unwrap_or(0));
                format!(":{}\r\n", flood(&node, time))
            }
            ["INFO", _] => {
                let status = node.status();
                let role = match status.role {
                    Role::Leader => "leader",
                    _ => "other",
                };
                bulk(&format!("role:{role}\r\nterm:{}\r\n", status.term))
            }
            ["GET", key] => match read(&node, key, *reads) {
                Ok(reply) => reply,
                Err(error) => format!("-TRYAGAIN {}\r\n", name_of_read_error(&error)),
            },
            _ => match write(&node, words) {
                Ok(reply) => reply,
                Err(error) => {
                    let outcome = if error.definitely_not_applied() {
                        "TRYAGAIN"
                    } else {
                        "UNKNOWN"
                    };
                    format!("-{outcome} {}\r\n", name_of_error(&error))
                }
            },
        }
    }
}

/// Reads an array of strings.
fn read_request(input: &mut impl BufRead) -> io::Result<Vec<String>> {
    let count = read_number(input, '*')?;
    let mut words = Vec::new();
    for _ in 0..count {
        let len = read_number(input, '$')?;
        let mut word = vec![0; len + 2];
        input.read_exact(&mut word)?;
        word.truncate(len);
        words.push(String::from_utf8(word).map_err(io::Error::other)?);
    }
    Ok(words)
}

/// Reads a line that consists of this character and a number.
fn read_number(input: &mut impl BufRead, kind: char) -> io::Result<usize> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let number = line.strip_prefix(kind);
    let number = number.and_then(|number| number.trim().parse().ok());
    let number = number.filter(|number: &usize| *number < 1 << 16);
    number.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn write(node: &Node, words: &[&str]) -> Result<String, ProposeError> {
    let reply = node.propose(words.join(" ").as_bytes())?.wait()?;
    Ok(String::from_utf8_lossy(&reply.bytes).into_owned())
}

fn read(node: &Node, key: &str, consistency: Consistency) -> Result<String, ReadError> {
    let reply = node.read(key.as_bytes(), consistency)?.wait()?;
    Ok(String::from_utf8_lossy(&reply.bytes).into_owned())
}

/// Proposes long commands, as many as the group takes at a time. Returns how many were applied.
fn flood(node: &Node, time: Duration) -> usize {
    let command = vec![b'#'; FLOOD_BYTES];
    let (begin, mut applied) = (Instant::now(), 0);
    let mut pending = VecDeque::new();
    while begin.elapsed() < time {
        match node.propose(&command) {
            Ok(next) => pending.push_back(next),
            // Full: the oldest frees capacity.
            Err(_) => match pending.pop_front() {
                Some(oldest) => applied += usize::from(oldest.wait().is_ok()),
                None => std::thread::sleep(Duration::from_millis(1)),
            },
        }
    }
    applied
}

fn name_of_error(error: &ProposeError) -> &'static str {
    match error {
        ProposeError::NotLeader { .. } => "NotLeader",
        ProposeError::Dropped => "Dropped",
        ProposeError::Unknown => "Unknown",
        ProposeError::Busy => "Busy",
        ProposeError::Stopped => "Stopped",
        _ => "Other",
    }
}

fn name_of_read_error(error: &ReadError) -> &'static str {
    match error {
        ReadError::NotLeader { .. } => "NotLeader",
        ReadError::Unconfirmed => "Unconfirmed",
        ReadError::TimedOut => "TimedOut",
        ReadError::Busy => "Busy",
        ReadError::Stopped => "Stopped",
        _ => "Other",
    }
}

/// The state: a number for each key. Replies are those of the protocol.
struct Registers {
    values: BTreeMap<String, i64>,
    fails: Arc<AtomicBool>,
}

impl Registers {
    fn execute(&mut self, command: &str) -> Option<String> {
        let words: Vec<&str> = command.split(' ').collect();
        match *words {
            ["SET", key, value] => {
                self.values.insert(key.to_owned(), value.parse().ok()?);
                Some("+OK\r\n".into())
            }
            ["INCR", key] => {
                let value = self.values.entry(key.to_owned()).or_default();
                *value += 1;
                Some(format!(":{value}\r\n"))
            }
            ["CAS", key, expected, new] => {
                let matches = self.values.get(key).copied() == expected.parse().ok();
                if matches {
                    self.values.insert(key.to_owned(), new.parse().ok()?);
                }
                Some(format!(":{}\r\n", i64::from(matches)))
            }
            _ => None,
        }
    }
}

impl StateMachine for Registers {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            if self.fails.load(Ordering::Relaxed) {
                return Err(io::Error::other("the nemesis said so"));
            }
            let command = std::str::from_utf8(entry.command).map_err(io::Error::other)?;
            let answer = self.execute(command);
            reply.extend_from_slice(answer.as_deref().unwrap_or("-ERR\r\n").as_bytes());
        }
        Ok(())
    }

    fn query(&self, key: &[u8], reply: &mut Vec<u8>) {
        let value = std::str::from_utf8(key)
            .ok()
            .and_then(|key| self.values.get(key));
        let text = value.map_or("$-1\r\n".into(), |value| bulk(&value.to_string()));
        reply.extend_from_slice(text.as_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let line = |(key, value): (&String, &i64)| format!("{key} {value}\n");
        let text: String = self.values.iter().map(line).collect();
        Ok(Box::new(move |out| out.write_all(text.as_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut text = String::new();
        from.read_to_string(&mut text)?;
        let value = |line: &str| {
            let (key, value) = line.split_once(' ')?;
            Some((key.to_owned(), value.parse().ok()?))
        };
        let values: Option<_> = text.lines().map(value).collect();
        self.values = values.ok_or(io::ErrorKind::InvalidData)?;
        Ok(())
    }
}
