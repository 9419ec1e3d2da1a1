//! The demonstration: three nodes in this process, with real sockets and files, under load. The
//! leader is killed halfway, and at the end every increment is accounted for.
//!
//! Each load thread uses a session: it retries an increment with an unknown outcome, on another
//! node if necessary, and the increment is still applied only once. So the final count is exact.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Thread;
use std::time::{Duration, Instant};

use common::lock::{Mutex, RwLock};
use hdrhistogram::Histogram;
use ringraft::error::{ProposeError, RequestError};
use ringraft::queue::CompletionQueue;
use ringraft::session::{
    self, Request, Sequence, SequenceTracker, Session, SessionLimits, Sessions,
};
use ringraft::status::Role;
use ringraft::{Consistency, Member, Node, NodeId};

use crate::answer::Answer;
use crate::encoding::{Command, Read};
use crate::machine::Counters;

/// The speed of an unoptimised build would mislead.
const SHOWS_SPEED: bool = !cfg!(debug_assertions);
const KEY: &[u8] = b"demo";
const NODES: u32 = 3;
const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);
/// Increments in flight per load thread; there is one thread per node.
const INFLIGHT: usize = 256;
/// The session window equals the number of increments in flight.
fn limits() -> SessionLimits {
    SessionLimits::default().with_window(INFLIGHT as u32)
}
const TIMEOUT: Duration = Duration::from_secs(30);

type Failure = Box<dyn std::error::Error>;

/// Results of all load threads.
#[derive(Debug, Default)]
struct Counts {
    acknowledged: AtomicU64,
    /// Attempts with an unknown outcome, and refused ones; both were retried.
    unknown: AtomicU64,
    refused: AtomicU64,
    /// Replies that are invalid for an increment.
    invalid: Mutex<Vec<String>>,
    /// In microseconds since the start: when the leader was killed, and the first acknowledgement
    /// of an increment that was proposed after that.
    killed_us: AtomicU64,
    recovered_us: AtomicU64,
    stop: AtomicBool,
}

/// The running nodes; `None` for a killed one.
type Nodes = Arc<RwLock<Vec<Option<Node>>>>;

struct Cluster {
    dir: PathBuf,
    addrs: Vec<SocketAddr>,
    nodes: Nodes,
}

impl Cluster {
    fn start(dir: &Path) -> Result<Self, Failure> {
        let listeners: Vec<TcpListener> = (0..NODES)
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<Result<_, _>>()?;
        let addrs = listeners
            .iter()
            .map(TcpListener::local_addr)
            .collect::<Result<_, _>>()?;
        let cluster = Self {
            dir: dir.to_owned(),
            addrs,
            nodes: Nodes::default(),
        };
        let nodes: Vec<Option<Node>> = listeners
            .into_iter()
            .enumerate()
            .map(|(at, listener)| cluster.start_node(at, listener).map(Some))
            .collect::<Result<_, _>>()?;
        *write(&cluster.nodes) = nodes;
        Ok(cluster)
    }

    fn start_node(&self, at: usize, listener: TcpListener) -> Result<Node, Failure> {
        let member = |(at, addr): (usize, &SocketAddr)| {
            Member::voter(NodeId(at as u32 + 1), addr.to_string())
        };
        let members = self.addrs.iter().enumerate().map(member).collect();
        let id = NodeId(at as u32 + 1);
        let node = Node::builder(id, self.dir.join(format!("node-{id}")), members)
            .election_timeout(ELECTION_TIMEOUT)
            .segment_bytes(16 << 20)
            .listener(listener);
        let machine = Sessions::new(Counters::default(), limits());
        Ok(node.start(machine)?.framed())
    }

    fn leader(&self) -> Result<usize, Failure> {
        until("there is a leader", || {
            read(&self.nodes).iter().position(|node| {
                node.as_ref()
                    .is_some_and(|node| node.status().role == Role::Leader)
            })
        })
    }

    /// Stops the leader without an orderly shutdown; returns its index.
    fn kill_leader(&self) -> Result<usize, Failure> {
        let at = self.leader()?;
        let node = write(&self.nodes)[at].take();
        if let Some(node) = node {
            node.abort();
        }
        Ok(at)
    }

    fn restart(&self, at: usize) -> Result<(), Failure> {
        let node = self.start_node(at, TcpListener::bind(self.addrs[at])?)?;
        write(&self.nodes)[at] = Some(node);
        Ok(())
    }
}

/// Prints a line; ends the demonstration if standard output is closed.
macro_rules! say {
    ($($line:tt)*) => {
        writeln!(std::io::stdout(), $($line)*)
            .map_err(|error| format!("writing to standard output: {error}"))?
    };
}

/// Runs the demonstration. The error describes any inconsistency.
pub fn run(seconds: u64, data: Option<&Path>) -> Result<(), Failure> {
    let temporary = match data {
        Some(parent) => tempfile::tempdir_in(parent)?,
        None => tempfile::tempdir()?,
    };
    say!(
        "three nodes in {}, with flushes",
        temporary.path().display()
    );
    let cluster = Cluster::start(temporary.path())?;
    let leader = cluster.leader()?;
    say!(
        "node {} is the leader; {} increments in flight for {seconds} s",
        leader + 1,
        INFLIGHT * NODES as usize
    );

    let counts = Arc::new(Counts::default());
    let latency = Arc::new(Mutex::new(Histogram::<u64>::new_with_bounds(
        1, 60_000_000, 3,
    )?));
    let start = Instant::now();
    let threads: Vec<_> = (0..NODES as usize)
        .map(|at| {
            let (nodes, counts, latency) = (cluster.nodes.clone(), counts.clone(), latency.clone());
            std::thread::spawn(move || LoadThread::open(nodes, at, counts, start)?.run(&latency))
        })
        .collect();

    let time = Duration::from_secs(seconds);
    let mut killed = None;
    let mut shown = 0;
    while start.elapsed() < time {
        std::thread::sleep(Duration::from_millis(500));
        let done = counts.acknowledged.load(Ordering::Relaxed);
        let mut line = format!(
            "{:5.1} s  {done:>9} increments",
            start.elapsed().as_secs_f64()
        );
        if SHOWS_SPEED {
            line += &format!("  {:>8}/s", (done - shown) * 2);
        }
        say!("{line}");
        shown = done;
        if killed.is_none() && start.elapsed() >= time / 2 {
            let at = cluster.kill_leader()?;
            counts
                .killed_us
                .store(start.elapsed().as_micros() as u64, Ordering::SeqCst);
            say!("         killed the leader, node {}", at + 1);
            killed = Some(at);
        }
    }
    let killed = killed.ok_or("the run was too short to kill a leader")?;
    counts.stop.store(true, Ordering::SeqCst);
    for thread in threads {
        thread.join().map_err(|_| "a load thread panicked")??;
    }
    let seconds = start.elapsed().as_secs_f64();
    cluster.restart(killed)?;

    let result = check(&cluster, &counts);
    let latency = latency.lock();
    report(&cluster, &counts, &latency, seconds)?;
    result?;
    for node in read(&cluster.nodes).iter().flatten() {
        node.shutdown()?;
    }
    say!(
        "result: each of {} increments was applied exactly once, after retries of {} attempts with unknown outcome and {} refused ones",
        counts.acknowledged.load(Ordering::SeqCst),
        counts.unknown.load(Ordering::SeqCst),
        counts.refused.load(Ordering::SeqCst),
    );
    Ok(())
}

/// Every acknowledged increment was applied once, and all nodes agree on the value.
fn check(cluster: &Cluster, counts: &Counts) -> Result<(), Failure> {
    let nodes: Vec<Node> = read(&cluster.nodes).iter().flatten().cloned().collect();
    let mut query = Vec::new();
    Request::Plain.encode(&mut query);
    Read::Get { key: KEY }.encode(&mut query);
    let mut answers = Vec::new();
    for node in &nodes {
        let value = until("a linearizable read succeeds", || {
            let reply = node
                .read(&query, Consistency::Linearizable)
                .ok()?
                .wait()
                .ok()?;
            let session::Answer::Applied(answer) = session::Answer::decode(&reply.bytes) else {
                return None;
            };
            match Answer::decode(answer) {
                Answer::Value(value) => Some((value.unwrap_or(0) as u64, reply.index)),
                _ => None,
            }
        })?;
        answers.push(value);
    }
    let acknowledged = counts.acknowledged.load(Ordering::SeqCst);
    say!("(value, index) on each node: {answers:?}");
    for (node, &(value, _)) in nodes.iter().zip(&answers) {
        if value != acknowledged {
            return Err(format!(
                "node {} has the value {value}, but {acknowledged} increments were acknowledged",
                node.status().id
            )
            .into());
        }
    }
    let invalid = counts.invalid.lock();
    if let Some(first) = invalid.first() {
        return Err(format!("{} invalid replies, the first: {first}", invalid.len()).into());
    }
    if acknowledged == 0 || counts.recovered_us.load(Ordering::SeqCst) == 0 {
        return Err("no increment was acknowledged after the leader was killed".into());
    }
    Ok(())
}

fn report(
    cluster: &Cluster,
    counts: &Counts,
    latency: &Histogram<u64>,
    seconds: f64,
) -> Result<(), Failure> {
    let count = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
    let acknowledged = count(&counts.acknowledged);
    let leaderless_us = count(&counts.recovered_us).saturating_sub(count(&counts.killed_us));
    let status = cluster
        .leader()
        .ok()
        .and_then(|at| read(&cluster.nodes)[at].clone())
        .map(|node| node.status());
    say!();
    say!("acknowledged          {acknowledged}");
    say!("unknown and retried   {}", count(&counts.unknown));
    say!("refused and retried   {}", count(&counts.refused));
    if let Some(status) = &status {
        say!("flush backend         {}", status.flush_backend);
    }
    if !SHOWS_SPEED {
        say!("to see the speed: cargo run --release -p ringraft-counter");
        return Ok(());
    }
    say!(
        "throughput            {:.0}/s",
        acknowledged as f64 / seconds
    );
    for (name, quantile) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        say!(
            "latency {name:6}        {:.2} ms",
            latency.value_at_quantile(quantile) as f64 / 1e3
        );
    }
    say!(
        "time without leader   {:.0} ms (election timeout {} ms)",
        leaderless_us as f64 / 1e3,
        ELECTION_TIMEOUT.as_millis()
    );
    if let Some(status) = status {
        say!(
            "entries per flush     {:.1}",
            status.flush_sizes.sum as f64 / status.flush_sizes.count().max(1) as f64
        );
    }
    Ok(())
}

/// A thread that keeps increments in flight, on its own node while that is running.
struct LoadThread {
    nodes: Nodes,
    at: usize,
    connection: Option<(Node, CompletionQueue)>,
    counts: Arc<Counts>,
    start: Instant,
    tracker: SequenceTracker,
    /// When each increment was first proposed, by its number within the window.
    started_us: Vec<u64>,
    /// Increments without a final outcome; how many of them a node is processing; and which of them
    /// to retry.
    unresolved: usize,
    in_flight: usize,
    retries: Vec<Sequence>,
    command: Vec<u8>,
    bytes: Vec<u8>,
    latency: Histogram<u64>,
}

impl LoadThread {
    fn open(nodes: Nodes, at: usize, counts: Arc<Counts>, start: Instant) -> Result<Self, String> {
        let mut command = Vec::new();
        Command::Add { key: KEY, delta: 1 }.encode(&mut command);
        let mut all: Vec<Node> = read(&nodes).iter().flatten().cloned().collect();
        let first = at % all.len().max(1);
        all.rotate_left(first);
        let session =
            Session::open(all, TIMEOUT).map_err(|error| format!("opening a session: {error}"))?;
        Ok(Self {
            nodes,
            at,
            connection: None,
            counts,
            start,
            tracker: session.into_tracker(),
            started_us: vec![0; INFLIGHT],
            unresolved: 0,
            in_flight: 0,
            retries: Vec::new(),
            command,
            bytes: Vec::new(),
            latency: Histogram::new_with_bounds(1, 60_000_000, 3).expect("valid bounds"),
        })
    }

    fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    fn run(mut self, into: &Mutex<Histogram<u64>>) -> Result<(), String> {
        while !self.counts.stop.load(Ordering::Relaxed) {
            self.step(true);
        }
        // Retry until every increment has a final outcome.
        let deadline = Instant::now() + TIMEOUT;
        while self.unresolved > 0 {
            if Instant::now() > deadline {
                return Err(format!(
                    "{} increments still have an unknown outcome",
                    self.unresolved
                ));
            }
            self.step(false);
        }
        let _ = into.lock().add(&self.latency);
        Ok(())
    }

    fn step(&mut self, begin: bool) {
        let refused = !self.fill(begin);
        if self.drain() == 0 {
            if !self.retries.is_empty() {
                // Do not spin during an election.
                return std::thread::sleep(Duration::from_millis(1));
            }
            // Refused: no leader for now. Otherwise a completion will wake this thread.
            self.sleep(if refused {
                Duration::from_millis(1)
            } else {
                Duration::from_millis(100)
            });
        }
    }

    /// Opens a completion queue on a running node, the next one if the last has stopped.
    fn connect(&mut self) -> bool {
        if self.connection.is_none() {
            let nodes = read(&self.nodes);
            let found =
                (0..nodes.len()).find_map(|step| nodes[(self.at + step) % nodes.len()].clone());
            drop(nodes);
            let me: Thread = std::thread::current();
            self.connection = found.and_then(|node| {
                let completions = node.completion_queue(move || me.unpark())?;
                Some((node, completions))
            });
        }
        self.connection.is_some()
    }

    /// Proposes until the window is full, retries first. Returns false if the node refuses for now.
    fn fill(&mut self, begin: bool) -> bool {
        if !self.connect() {
            return false;
        }
        let now_us = self.now_us();
        while let Some(sequence) = self.next(begin, now_us) {
            self.bytes.clear();
            self.tracker.encode(sequence, &mut self.bytes);
            self.bytes.extend_from_slice(&self.command);
            let Some((node, completions)) = &self.connection else {
                unreachable!("connected above");
            };
            if let Err(error) = node.propose_to(completions.id(), sequence, &self.bytes) {
                self.retries.push(sequence);
                // A stopped node still answers what it has accepted; then switch to the next one.
                if error == ProposeError::Stopped && self.in_flight == 0 {
                    self.connection = None;
                }
                return false;
            }
            self.in_flight += 1;
        }
        true
    }

    fn next(&mut self, begin: bool, now_us: u64) -> Option<Sequence> {
        if let Some(sequence) = self.retries.pop() {
            return Some(sequence);
        }
        let sequence = begin.then(|| self.tracker.allocate()).flatten()?;
        self.started_us[sequence as usize % INFLIGHT] = now_us;
        self.unresolved += 1;
        Some(sequence)
    }

    fn drain(&mut self) -> usize {
        let now_us = self.now_us();
        let Self {
            connection,
            counts,
            tracker,
            started_us,
            unresolved,
            in_flight,
            retries,
            latency,
            ..
        } = self;
        let Some((_, completions)) = connection else {
            return 0;
        };
        let killed_us = counts.killed_us.load(Ordering::Relaxed);
        let mut progress = 0;
        completions.drain(usize::MAX, |completion| {
            *in_flight -= 1;
            let sequence = completion.tag;
            match completion.result {
                Ok(_) => {
                    progress += 1;
                    *unresolved -= 1;
                    tracker.ack(sequence);
                    let since = started_us[sequence as usize % INFLIGHT];
                    match session::Answer::decode(completion.reply) {
                        session::Answer::Applied(_) => {
                            counts.acknowledged.fetch_add(1, Ordering::Relaxed)
                        }
                        other => {
                            let text = format!("{other:?} for increment {sequence}");
                            let mut invalid = counts.invalid.lock();
                            return invalid.push(text);
                        }
                    };
                    let _ = latency.record((now_us - since).max(1));
                    if killed_us != 0 && since > killed_us {
                        let _ = counts.recovered_us.compare_exchange(
                            0,
                            now_us,
                            Ordering::Relaxed,
                            Ordering::Relaxed,
                        );
                    }
                }
                Err(error) => {
                    let count = match error {
                        RequestError::Propose(ProposeError::Unknown) => &counts.unknown,
                        _ => &counts.refused,
                    };
                    count.fetch_add(1, Ordering::Relaxed);
                    retries.push(sequence);
                }
            }
        });
        progress
    }

    fn sleep(&mut self, limit: Duration) {
        match &mut self.connection {
            Some((_, completions)) => {
                completions.sleep(|| std::thread::park_timeout(limit));
            }
            None => std::thread::park_timeout(limit),
        }
    }
}

/// Polls until `look` returns a value.
fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> Result<T, Failure> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = look() {
            return Ok(found);
        }
        if Instant::now() > deadline {
            return Err(format!("timed out after {TIMEOUT:?} waiting until {what}").into());
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn read(nodes: &Nodes) -> std::sync::RwLockReadGuard<'_, Vec<Option<Node>>> {
    nodes.read()
}

fn write(nodes: &Nodes) -> std::sync::RwLockWriteGuard<'_, Vec<Option<Node>>> {
    nodes.write()
}
