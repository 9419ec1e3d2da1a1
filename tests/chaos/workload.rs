//! The clients: each sends one request at a time, at a fixed rate, and switches nodes after a
//! failure.
//!
//! Written values are unique, so a value identifies its writer. A request without a reply is never
//! retried. On the counter server, a third of the requests do the same work in a script.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringraft::sim::linear::register::Kind;
use test_support::history::{Operation, Record, event};
use test_support::leases::{self, Lease, Outcome};
use test_support::rng::Rng;

use crate::cluster::{group_addr, group_status};
use crate::resp::{Connection, Reply};

/// After this time without a reply, the outcome is unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1200);
/// Time between two requests of a client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(6);
/// Read modes; each connection uses one of them, on any node. All must be linearizable.
const READ_MODES: [&str; 3] = ["index", "lease", "log"];
const COUNTERS: usize = 2;
const REGISTERS: usize = 4;
/// The range of lifetimes for each key that expires, in milliseconds. The short ones end in many
/// places, and the long ones outlast elections.
const LIFETIMES_MS: [(u64, u64); 2] = [(1, 100), (100, 1200)];
/// The counter of each group that spans all rounds of a cluster.
const GLOBAL_COUNTER: &str = "total";
/// Client number of the final reads.
const FINAL_READER: usize = 1000;

/// The observations of all clients in a round.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) records: Vec<Record>,
    pub(crate) lease_requests: Vec<leases::Request>,
    pub(crate) refused: u64,
    /// Replies that are never valid for their request.
    pub(crate) invalid_replies: Vec<String>,
    /// Observed leaders as `(group, term, node)`.
    pub(crate) leaders: Vec<(usize, u64, usize)>,
    /// Groups, each with the errors that its clients got.
    pub(crate) errors: BTreeSet<(usize, String)>,
}

#[derive(Debug)]
pub(crate) struct Workload {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Observations>>,
}

/// The keys of a round. No two groups have one in common, so the history of each group is checked
/// by itself.
fn keys(round: u64, group: usize) -> Vec<String> {
    let counters = (0..COUNTERS).map(|at| format!("g{group}:r{round}:c{at}"));
    let registers = (0..REGISTERS).map(|at| format!("g{group}:r{round}:x{at}"));
    let total = std::iter::once(format!("g{group}:{GLOBAL_COUNTER}"));
    total.chain(counters).chain(registers).collect()
}

/// Whether the key spans all rounds.
pub(crate) fn is_global(key: &str) -> bool {
    key.ends_with(GLOBAL_COUNTER)
}

fn is_counter(key: &str) -> bool {
    is_global(key) || key.contains(":c")
}

impl Workload {
    /// Starts the clients and one thread that observes leaders.
    pub(crate) fn start(
        clients: usize,
        (nodes, groups): (usize, usize),
        round: u64,
        seed: u64,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let client = |number: usize| {
            let stop = stop.clone();
            std::thread::spawn(move || {
                let rng = Rng::new(seed, "client", number as u64);
                Client::new(number, (nodes, groups), round, rng).run(&stop)
            })
        };
        // At least two clients for each group.
        let clients = clients.max(2 * groups);
        let mut threads: Vec<_> = (0..clients).map(client).collect();
        let watch = stop.clone();
        threads.push(std::thread::spawn(move || {
            observe_leaders(nodes, groups, &watch)
        }));
        Self {
            stop,
            clients: threads,
        }
    }

    pub(crate) fn finish(mut self) -> Observations {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Observations::default();
        for client in self.clients.drain(..) {
            let observed = client.join().expect("a client does not panic");
            all.records.extend(observed.records);
            all.lease_requests.extend(observed.lease_requests);
            all.refused += observed.refused;
            all.invalid_replies.extend(observed.invalid_replies);
            all.leaders.extend(observed.leaders);
            all.errors.extend(observed.errors);
        }
        all.leaders.sort_unstable();
        all.leaders.dedup();
        all
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            let _ = client.join(); // Another failure is already being reported.
        }
    }
}

/// Records each `(group, term, leader)`; two leaders of one term appear as two entries.
fn observe_leaders(nodes: usize, groups: usize, stop: &AtomicBool) -> Observations {
    let mut observed = Observations::default();
    while !stop.load(Ordering::Relaxed) {
        for (group, id) in (0..groups).flat_map(|group| (1..=nodes).map(move |id| (group, id))) {
            let status = group_status(id, group).filter(|status| status.is_leader);
            let leader = status.map(|status| (group, status.term, id));
            observed
                .leaders
                .extend(leader.filter(|leader| !observed.leaders.contains(leader)));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    observed
}

struct Client {
    number: usize,
    nodes: usize,
    node: usize,
    group: usize,
    keys: Vec<String>,
    round: u64,
    /// Only the counter server has lifetimes and scripts, and it has one group.
    is_counter_server: bool,
    rng: Rng,
    connection: Option<Connection>,
    writes: i64,
    /// The last observed value of each register.
    last_values: HashMap<String, Option<i64>>,
    observed: Observations,
}

impl Client {
    fn new(number: usize, (nodes, groups): (usize, usize), round: u64, rng: Rng) -> Self {
        let group = number % groups;
        Self {
            number,
            nodes,
            node: number % nodes + 1,
            group,
            keys: keys(round, group),
            round,
            is_counter_server: groups == 1,
            rng,
            connection: None,
            writes: 0,
            last_values: HashMap::new(),
            observed: Observations::default(),
        }
    }

    fn run(mut self, stop: &AtomicBool) -> Observations {
        while !stop.load(Ordering::Relaxed) {
            let begin = Instant::now();
            if self.connection.is_none() {
                let mode = READ_MODES[self.rng.below(READ_MODES.len())];
                self.connection =
                    Connection::open(group_addr(self.node, self.group), REQUEST_TIMEOUT)
                        .and_then(|mut connection| {
                            connection.ask(&["READMODE", mode])?;
                            Ok(connection)
                        })
                        .ok();
            }
            match self.connection.take() {
                Some(connection) if self.is_counter_server && self.rng.below(4) == 0 => {
                    self.ask_for_lease(connection)
                }
                Some(connection) => self.ask(connection),
                None => self.switch_node(),
            }
            std::thread::sleep(REQUEST_INTERVAL.saturating_sub(begin.elapsed()));
        }
        self.observed
    }

    fn switch_node(&mut self) {
        self.node = self.rng.below(self.nodes) + 1;
        std::thread::sleep(REQUEST_INTERVAL);
    }

    fn unique_value(&mut self) -> i64 {
        self.writes += 1;
        (self.number as i64 + 1) << 32 | self.writes
    }

    /// Sends a command whose key is its first argument, or a script with the same effect and reply.
    fn send(&mut self, connection: &mut Connection, args: &[&str]) -> io::Result<Reply> {
        if !self.is_counter_server || self.rng.below(3) > 0 {
            return connection.ask(args);
        }
        let script = match args[0] {
            "INCR" => {
                "local sum = (redis.call('get', KEYS[1]) or 0) + 1 \
                 redis.call('set', KEYS[1], sum) return sum"
            }
            "CAS" => {
                "if (redis.call('get', KEYS[1]) or 'nil') ~= ARGV[2] then return 0 end \
                 redis.call('set', KEYS[1], ARGV[3]) return 1"
            }
            _ => "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))",
        };
        connection.ask(&[&["EVAL", script, "1", args[1], args[0]], &args[2..]].concat())
    }

    /// Reads a key that expires, or tries to acquire it.
    fn ask_for_lease(&mut self, mut connection: Connection) {
        let at = self.rng.below(LIFETIMES_MS.len());
        let (key, (low, high)) = (format!("r{}:lease{at}", self.round), LIFETIMES_MS[at]);
        let ms = self.rng.millis(low, high).as_millis() as u64;
        let wanted = Lease {
            holder: self.unique_value(),
            lifetime: Duration::from_millis(ms),
        };
        let (holder, ms) = (wanted.holder.to_string(), ms.to_string());
        let is_write = self.rng.below(3) == 0;
        let args: &[&str] = if is_write {
            &["SET", &key, &holder, "NX", "GET", "PX", &ms]
        } else {
            &["GET", &key]
        };
        let call = Instant::now();
        let reply = self.send(&mut connection, args);
        let ret = Instant::now();
        let unknown = is_write.then_some(Outcome::Unknown(wanted));
        let outcome = match &reply {
            Err(_) => unknown,
            Ok(Reply::Error(text)) if text.starts_with("UNKNOWN") => unknown,
            Ok(Reply::Error(text)) if is_refusal(text) => {
                self.observed.refused += 1;
                None
            }
            Ok(Reply::Bulk(None)) if is_write => Some(Outcome::Acquired(wanted)),
            Ok(Reply::Bulk(None)) => Some(Outcome::Found(None)),
            Ok(Reply::Bulk(Some(text))) if text.parse::<i64>().is_ok() => {
                Some(Outcome::Found(text.parse().ok()))
            }
            Ok(reply) => {
                self.observed
                    .invalid_replies
                    .push(format!("{args:?}: invalid reply {reply:?}"));
                None
            }
        };
        let request = outcome.map(|outcome| leases::Request {
            key,
            call,
            ret,
            outcome,
        });
        self.observed.lease_requests.extend(request);
        if reply.is_ok() {
            self.connection = Some(connection);
        } else {
            self.switch_node();
        }
    }

    fn ask(&mut self, mut connection: Connection) {
        let key = self.keys[self.rng.below(self.keys.len())].clone();
        let new = self.unique_value();
        let expected = self.last_values.get(&key).copied().flatten();
        let new_text = new.to_string();
        let expected_text = expected.map_or("nil".to_owned(), |value| value.to_string());
        // `operation` is what the history records if the outcome stays unknown.
        let (args, operation): (Vec<&str>, Operation) = match (is_counter(&key), self.rng.below(3))
        {
            (true, 0) => (vec!["GET", &key], Operation::ReadCounter(0)),
            (true, _) => (vec!["INCR", &key], Operation::Increment(None)),
            (false, 0) => (vec!["GET", &key], Operation::Register(Kind::Read(None))),
            (false, 1) => (
                vec!["SET", &key, &new_text],
                Operation::Register(Kind::Write(new)),
            ),
            (false, _) => {
                let kind = Kind::CompareAndSet {
                    expected,
                    new,
                    done: false,
                };
                (
                    vec!["CAS", &key, &expected_text, &new_text],
                    Operation::Register(kind),
                )
            }
        };
        let call = event();
        let reply = self.send(&mut connection, &args);
        let at = Instant::now();
        let mut ret = event();
        if let Ok(Reply::Error(text)) = &reply {
            self.observed.errors.insert((self.group, text.clone()));
        }
        let completed = match &reply {
            Err(_) => None,
            Ok(Reply::Error(text)) if text.starts_with("UNKNOWN") => None,
            Ok(Reply::Error(text)) if is_refusal(text) => {
                self.observed.refused += 1;
                self.connection = Some(connection);
                if self.rng.flip() {
                    self.connection = None;
                    self.switch_node();
                }
                return;
            }
            Ok(reply) => match complete(operation, reply) {
                Some(completed) => Some(completed),
                None => {
                    self.observed
                        .invalid_replies
                        .push(format!("{args:?}: invalid reply {reply:?}"));
                    return;
                }
            },
        };
        match completed {
            Some(Operation::Register(Kind::Read(value))) => {
                _ = self.last_values.insert(key.clone(), value)
            }
            Some(Operation::Register(Kind::Write(_) | Kind::CompareAndSet { done: true, .. })) => {
                self.last_values.insert(key.clone(), Some(new));
            }
            Some(Operation::Register(_)) => _ = self.last_values.remove(&key),
            Some(_) => {}
            None => ret = u64::MAX,
        }
        if reply.is_ok() {
            self.connection = Some(connection);
        } else {
            self.switch_node();
        }
        let operation = completed.unwrap_or(operation);
        let record = Record {
            client: self.number,
            key,
            call,
            ret,
            at,
            operation,
        };
        if record.is_known() || record.is_write() {
            self.observed.records.push(record); // A read without a reply constrains nothing.
        }
    }
}

/// Whether an error says that a command or a script was not applied.
fn is_refusal(error: &str) -> bool {
    let beginnings = ["TRYAGAIN", "LOADING", "ERR not applied"];
    beginnings.iter().any(|it| error.starts_with(it))
}

/// Adds the result of a reply to its operation. `None` if the reply is not valid for it.
fn complete(operation: Operation, reply: &Reply) -> Option<Operation> {
    let number = |text: &Option<String>| match text {
        None => Some(None),
        Some(text) => text.parse::<i64>().ok().map(Some),
    };
    Some(match (operation, reply) {
        (Operation::Increment(_), Reply::Integer(value)) => {
            Operation::Increment(Some(u64::try_from(*value).ok()?))
        }
        (Operation::ReadCounter(_), Reply::Bulk(text)) => {
            Operation::ReadCounter(u64::try_from(number(text)?.unwrap_or(0)).ok()?)
        }
        (Operation::Register(Kind::Read(_)), Reply::Bulk(text)) => {
            Operation::Register(Kind::Read(number(text)?))
        }
        (Operation::Register(Kind::Write(_)), Reply::Simple(_)) => operation,
        (Operation::Register(Kind::CompareAndSet { expected, new, .. }), Reply::Integer(done)) => {
            let done = *done == 1;
            Operation::Register(Kind::CompareAndSet {
                expected,
                new,
                done,
            })
        }
        _ => return None,
    })
}

/// Reads all keys of a round from every node. The error names the node that does not answer.
pub(crate) fn final_reads(nodes: usize, groups: usize, round: u64) -> Result<Vec<Record>, String> {
    let mut records = Vec::new();
    for (group, node) in (0..groups).flat_map(|group| (1..=nodes).map(move |node| (group, node))) {
        for key in keys(round, group) {
            let operation = if is_counter(&key) {
                Operation::ReadCounter(0)
            } else {
                Operation::Register(Kind::Read(None))
            };
            let deadline = Instant::now() + crate::cluster::TIMEOUT;
            loop {
                let call = event();
                let reply = Connection::open(group_addr(node, group), REQUEST_TIMEOUT)
                    .and_then(|mut connection| connection.ask(&["GET", &key]));
                let (at, ret) = (Instant::now(), event());
                if let Some(operation) = reply
                    .as_ref()
                    .ok()
                    .and_then(|reply| complete(operation, reply))
                {
                    records.push(Record {
                        client: FINAL_READER,
                        key,
                        call,
                        ret,
                        at,
                        operation,
                    });
                    break;
                }
                if at > deadline {
                    return Err(format!("node {node} cannot read {key}: {reply:?}"));
                }
            }
        }
    }
    Ok(records)
}
