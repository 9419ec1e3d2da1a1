//! A host with any number of groups and a load generator, which `tests/links/run` controls.
//!
//! It reads one command from each line of its input, and answers with its counts as a line of JSON.
//! It has the default options, or those of `one_of_many`, but keeps no entries before a snapshot.

use std::error::Error;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use ringraft::error::ProposeError;
use ringraft::{
    Batch, CapturedState, Host, Member, Node, NodeId, Pending, ServeOptions, StateMachine,
};

/// The length of the commands of a load.
const COMMAND_BYTES: u64 = 4096;
/// The pause between two turns of the load generator.
const TURN: Duration = Duration::from_millis(5);

/// The size of the states of all groups.
static STATE_BYTES: AtomicU64 = AtomicU64::new(0);
/// The part of that size which has come from snapshots.
static RESTORED_BYTES: AtomicU64 = AtomicU64::new(0);
static IN_FLIGHT_BYTES: AtomicU64 = AtomicU64::new(0);
static ACKNOWLEDGED_BYTES: AtomicU64 = AtomicU64::new(0);
static BUSY_COUNT: AtomicU64 = AtomicU64::new(0);
static TIMEOUT_COUNT: AtomicU64 = AtomicU64::new(0);
static OTHER_ERROR_COUNT: AtomicU64 = AtomicU64::new(0);

#[derive(Parser)]
struct Options {
    #[arg(long)]
    id: u32,
    #[arg(long)]
    data: PathBuf,
    /// The addresses of the nodes 1, 2 and so on.
    #[arg(long, value_delimiter = ',')]
    members: Vec<String>,
    #[arg(long)]
    groups: u32,
    /// The address for the clients of the first group.
    #[arg(long)]
    serve: String,
}

fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::parse();
    let log = tracing_subscriber::fmt().with_ansi(false);
    log.with_writer(io::stderr).init();
    let id = NodeId(options.id);
    let members: Vec<Member> = (1..)
        .zip(&options.members)
        .map(|(id, addr)| Member::voter(NodeId(id), addr))
        .collect();
    let own = members.iter().find(|member| member.id == id);
    let own = own.ok_or("--id is not in --members")?;
    let host = Host::builder(id, &options.data, &own.addr, "links").start()?;
    let mut nodes = Vec::new();
    for group in 0..options.groups {
        let mut builder = host.group(group, members.clone());
        if options.groups > 1 {
            builder = builder.one_of_many();
        }
        nodes.push(builder.trailing_entries(0).start(Ballast(0))?);
    }
    let first = nodes.first().ok_or("--groups is 0")?;
    let _server = first.serve(&options.serve, &ServeOptions::default())?;
    for line in io::stdin().lines() {
        execute(&line?, id, &nodes)?;
        let counts = serde_json::json!({
            "led": nodes.iter().filter(|node| node.leader() == Some(id)).count(),
            "state_bytes": STATE_BYTES.load(Relaxed),
            "restored_bytes": RESTORED_BYTES.load(Relaxed),
            "acknowledged_bytes": ACKNOWLEDGED_BYTES.load(Relaxed),
            "busy": BUSY_COUNT.load(Relaxed),
            "timeouts": TIMEOUT_COUNT.load(Relaxed),
            "other_errors": OTHER_ERROR_COUNT.load(Relaxed),
        });
        println!("{counts}");
    }
    Ok(host.shutdown()?)
}

fn execute(line: &str, id: NodeId, nodes: &[Node]) -> Result<(), Box<dyn Error>> {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["counts"] => {}
        ["transfer", to] => {
            let to = Some(NodeId(to.parse()?));
            let led = nodes.iter().filter(|node| node.leader() == Some(id));
            let transfers: Vec<_> = led.flat_map(|node| node.transfer_leadership(to)).collect();
            for transfer in transfers {
                let _ = transfer.wait(); // The caller repeats the command until it has worked.
            }
        }
        ["touch"] => touch(nodes),
        ["snapshot"] => {
            let snapshots: Vec<_> = nodes.iter().map(Node::snapshot).collect();
            for snapshot in snapshots {
                snapshot?.wait()?;
            }
        }
        ["fill", bytes] => fill(nodes, bytes.parse()?),
        ["load", bytes_per_second, max_in_flight_bytes] => {
            let rate = bytes_per_second.parse()?;
            let window = max_in_flight_bytes.parse()?;
            let nodes = nodes.to_vec();
            thread::spawn(move || load(&nodes, rate, window));
        }
        _ => return Err(format!("{line:?} is no command").into()),
    }
    Ok(())
}

/// Applies an empty command in each group.
fn touch(nodes: &[Node]) {
    let attempts: Vec<_> = nodes.iter().map(|node| node.propose(&[])).collect();
    for (node, mut attempt) in nodes.iter().zip(attempts) {
        while attempt.and_then(Pending::wait).is_err() {
            thread::sleep(TURN);
            attempt = node.propose(&[]);
        }
    }
}

/// Adds at least so many bytes to the logs and states, in equal parts.
fn fill(nodes: &[Node], bytes: u64) {
    let rounds = bytes.div_ceil(COMMAND_BYTES * nodes.len() as u64);
    let goal = ACKNOWLEDGED_BYTES.load(Relaxed) + rounds * COMMAND_BYTES * nodes.len() as u64;
    let mut nodes = nodes.iter().cycle();
    while ACKNOWLEDGED_BYTES.load(Relaxed) < goal {
        let in_flight = IN_FLIGHT_BYTES.load(Relaxed);
        let missing = goal.saturating_sub(ACKNOWLEDGED_BYTES.load(Relaxed));
        let free_bytes = missing.min(2 << 20).saturating_sub(in_flight);
        let count = (free_bytes / COMMAND_BYTES) as usize;
        nodes.by_ref().take(count).for_each(propose);
        thread::sleep(TURN);
    }
}

/// Offers commands at a fixed rate to the groups in turn, and leaves out those beyond the window.
fn load(nodes: &[Node], bytes_per_second: f64, max_in_flight_bytes: u64) {
    let begin = Instant::now();
    let mut nodes = nodes.iter().cycle();
    let mut offered = 0;
    loop {
        let due = (begin.elapsed().as_secs_f64() * bytes_per_second) as u64 / COMMAND_BYTES;
        let free_bytes = max_in_flight_bytes.saturating_sub(IN_FLIGHT_BYTES.load(Relaxed));
        let count = (due - offered).min(free_bytes / COMMAND_BYTES) as usize;
        nodes.by_ref().take(count).for_each(propose);
        offered = due;
        thread::sleep(TURN);
    }
}

fn propose(node: &Node) {
    IN_FLIGHT_BYTES.fetch_add(COMMAND_BYTES, Relaxed);
    match node.propose(&[1; COMMAND_BYTES as usize]) {
        Ok(pending) => pending.on_complete(|outcome| count_outcome(outcome.err())),
        Err(error) => count_outcome(Some(error)),
    }
}

fn count_outcome(error: Option<ProposeError>) {
    match error {
        None => ACKNOWLEDGED_BYTES.fetch_add(COMMAND_BYTES, Relaxed),
        Some(ProposeError::Busy) => BUSY_COUNT.fetch_add(1, Relaxed),
        Some(ProposeError::Unknown) => TIMEOUT_COUNT.fetch_add(1, Relaxed),
        Some(_) => OTHER_ERROR_COUNT.fetch_add(1, Relaxed),
    };
    IN_FLIGHT_BYTES.fetch_sub(COMMAND_BYTES, Relaxed);
}

/// A state that takes no memory, and whose snapshot is as long as all its commands together.
struct Ballast(u64);

impl StateMachine for Ballast {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.0 += entry.command.len() as u64;
            STATE_BYTES.fetch_add(entry.command.len() as u64, Relaxed);
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let commands = self.0 / COMMAND_BYTES;
        Ok(Box::new(move |out| {
            (0..commands).try_for_each(|_| out.write_all(&[1; COMMAND_BYTES as usize]))
        }))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let gained = io::copy(from, &mut io::sink())? - self.0;
        self.0 += gained;
        RESTORED_BYTES.fetch_add(gained, Relaxed);
        STATE_BYTES.fetch_add(gained, Relaxed);
        Ok(())
    }
}
