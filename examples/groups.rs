//! Shards counters over many Raft groups that share three hosts, and shows that a failed group does
//! not affect the others.
//!
//! ```text
//! cargo run --release --example groups [-- --groups 16 --inflight 64 --seconds 6]
//! ```
//!
//! The hosts run in this process, with real sockets and files in a temporary directory. A key's
//! hash determines its group. Half way, one increment makes the state machine of its group panic.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use ringraft::error::{Fault, ProposeError, RequestError, WaitError};
use ringraft::{Batch, Consistency, Host, Member, Node, NodeId, StateMachine};

/// The load increments the keys below this one.
const KEYS: u64 = 100_000;
/// The key that no state machine survives.
const POISON: u64 = KEYS;

/// How long to wait for a leader, or for the failure.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Parser)]
#[command(about = "Shards counters over many Raft groups on three hosts; one group fails half way")]
struct Args {
    /// Number of groups.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(2..=256))]
    groups: u32,
    /// Increments in flight per group.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=256))]
    inflight: u32,
    /// Duration of the load.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(2..=3600))]
    seconds: u64,
}

/// The counters of one group.
#[derive(Default)]
struct Counters(HashMap<u64, u64>);

impl StateMachine for Counters {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            let key = u64::from_le_bytes(entry.command.try_into().map_err(io::Error::other)?);
            assert!(key != POISON, "the poisoned key");
            *self.0.entry(key).or_default() += 1;
        }
        Ok(())
    }

    /// The sum of all counters.
    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.values().sum::<u64>().to_le_bytes());
    }
}

/// The group of a key. All clients must agree on it, and on the number of groups.
fn group_of(key: u64, groups: u32) -> u32 {
    let hash = key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    (hash % u64::from(groups)) as u32
}

fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let dir = tempfile::tempdir()?;
    let (hosts, members) = start_hosts(dir.path())?;
    let groups = (0..args.groups).map(|id| Group::open(id, &hosts, &members));
    let groups = groups.collect::<Result<Vec<_>, _>>()?;
    for group in &groups {
        group.leader()?;
    }
    println!("{} groups on {} hosts", groups.len(), hosts.len());

    let failing = &groups[group_of(POISON, args.groups) as usize];
    let half = Duration::from_secs(args.seconds) / 2;
    let stop = AtomicBool::new(false);
    let [before, after] = thread::scope(|scope| {
        for group in &groups {
            scope.spawn(|| group.run_load(args.groups, args.inflight, &stop));
        }
        let before = throughput(&groups, half);
        failing.poison();
        let after = throughput(&groups, half);
        stop.store(true, Relaxed);
        [before, after]
    });

    println!("group  increments/s  after the failure");
    for ((group, before), after) in groups.iter().zip(before).zip(after) {
        println!("{:>5}  {before:>12.0}  {after:>17.0}", group.id);
    }
    let error = failing.wait_for_failure().ok_or("no group has failed")?;
    println!("group {} failed: {error}", failing.id);
    for group in groups.iter().filter(|group| group.id != failing.id) {
        group.check()?;
    }
    println!("the other groups counted every increment once");
    for host in &hosts {
        host.shutdown()?;
    }
    Ok(())
}

/// Increments per second of each group, over this time.
fn throughput(groups: &[Group], time: Duration) -> Vec<f64> {
    let acknowledged = || groups.iter().map(|group| group.acknowledged.load(Relaxed));
    let before: Vec<u64> = acknowledged().collect();
    thread::sleep(time);
    let counts = acknowledged().zip(before);
    let rates = counts.map(|(now, before)| (now - before) as f64 / time.as_secs_f64());
    rates.collect()
}

/// Starts three hosts on free ports. Every group has a member on each of them.
fn start_hosts(dir: &Path) -> Result<(Vec<Host>, Vec<Member>), Box<dyn Error>> {
    let (mut hosts, mut members) = (Vec::new(), Vec::new());
    for id in (1..=3).map(NodeId) {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let addr = listener.local_addr()?.to_string();
        let builder = Host::builder(id, dir.join(format!("host-{id}")), &addr, "counters");
        hosts.push(builder.listener(listener).start()?);
        members.push(Member::voter(id, addr));
    }
    Ok((hosts, members))
}

/// A group, as its clients see it.
struct Group {
    id: u32,
    /// The group's member on each host.
    nodes: Vec<Node>,
    /// Increments with a reply.
    acknowledged: AtomicU64,
    /// Increments that may have been applied.
    unknown: AtomicU64,
}

impl Group {
    fn open(id: u32, hosts: &[Host], members: &[Member]) -> Result<Self, Box<dyn Error>> {
        let open = |host: &Host| {
            host.group(id, members.to_vec())
                .one_of_many()
                .start(Counters::default())
        };
        Ok(Self {
            id,
            nodes: hosts.iter().map(open).collect::<Result<_, _>>()?,
            acknowledged: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
        })
    }

    /// The member that leads. Waits until there is one.
    fn leader(&self) -> Result<&Node, WaitError> {
        let leader = self.nodes[0].wait_for_leader(TIMEOUT)?;
        Ok(&self.nodes[leader.0 as usize - 1])
    }

    /// Keeps this many increments of the group's keys in flight, until `stop` is set or the group
    /// fails.
    fn run_load(&self, groups: u32, inflight: u32, stop: &AtomicBool) {
        // Proposing on the leader saves a hop. If it loses its leadership, it forwards the commands
        // to the next leader.
        let Ok(leader) = self.leader() else {
            return;
        };
        let client = thread::current();
        let replies = leader.completion_queue(move || client.unpark());
        let mut replies = replies.expect("the first queue of this node");
        let keys: Vec<u64> = (0..KEYS)
            .filter(|key| group_of(*key, groups) == self.id)
            .collect();
        let mut keys = keys.iter().cycle();
        let mut pending = 0;
        while pending > 0 || !stop.load(Relaxed) {
            while pending < inflight && !stop.load(Relaxed) {
                let key = keys.next().expect("a group has keys");
                match leader.propose_to(replies.id(), *key, &key.to_le_bytes()) {
                    Ok(()) => pending += 1,
                    Err(ProposeError::Busy) => break,
                    Err(_) => return, // The group has failed.
                }
            }
            let add_one = |count: &AtomicU64| _ = count.fetch_add(1, Relaxed);
            let answered = replies.drain(usize::MAX, |reply| match reply.result {
                Ok(_) => add_one(&self.acknowledged),
                Err(RequestError::Propose(error)) if error.definitely_not_applied() => {}
                Err(_) => add_one(&self.unknown),
            });
            pending -= answered as u32;
            if answered == 0 {
                replies.sleep(|| thread::park_timeout(Duration::from_millis(10)));
            }
        }
    }

    /// Proposes the poisoned key. No reply arrives: the group fails on every host that applies the
    /// command.
    fn poison(&self) {
        drop(self.nodes[0].propose(&POISON.to_le_bytes()));
    }

    /// Repeats the poisoned key until the group has failed, since an election can drop a command.
    fn wait_for_failure(&self) -> Option<Fault> {
        let begin = Instant::now();
        while self.error().is_none() && begin.elapsed() < TIMEOUT {
            self.poison();
            thread::sleep(Duration::from_millis(100));
        }
        self.error()
    }

    /// The fault that ended the group on one of its hosts.
    fn error(&self) -> Option<Fault> {
        self.nodes.iter().find_map(|node| node.status().error)
    }

    /// Checks that the group runs, and that its counters have every acknowledged increment, and
    /// none twice.
    fn check(&self) -> Result<(), Box<dyn Error>> {
        if let Some(error) = self.error() {
            return Err(error.into());
        }
        let sum = self.nodes[0].read(b"", Consistency::Linearizable)?.wait()?;
        let sum = u64::from_le_bytes(sum.bytes.as_slice().try_into()?);
        let acknowledged = self.acknowledged.load(Relaxed);
        let possible = acknowledged..=acknowledged + self.unknown.load(Relaxed);
        if possible.contains(&sum) {
            Ok(())
        } else {
            Err(format!("group {} counted {sum}, not {possible:?}", self.id).into())
        }
    }
}
