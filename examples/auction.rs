//! An auction house: timers close the lots, a subscription feeds the results, and the main thread drives the node.
//!
//! ```text
//! cargo run --example auction -- --id 1 --dir /tmp/auction-1 --listen 127.0.0.1:8101 --peers 127.0.0.1:7101
//! printf 'open 7 5000\nbid 7 ada 30\nbid 7 bob 20\n' | nc -N 127.0.0.1 8101
//! ```
//!
//! Five seconds later, every node prints `entry 5: lot 7 sold to ada for 30`, also if all of them were restarted meanwhile.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::Parser;
use ringraft::{
    Batch, CapturedState, Config, Consistency, Index, Member, Node, NodeId, Service, StateMachine,
    SubscribeError,
};
use serde::{Deserialize, Serialize};

const USAGE: &str = "the requests are: open LOT MILLISECONDS, bid LOT NAME AMOUNT, show LOT";
/// A late bid keeps its lot open for this long.
const LAST_CALL_US: u64 = 1_000_000;

#[derive(Parser)]
#[command(
    about = "An auction house. Requests are lines: open LOT MILLISECONDS, bid LOT NAME AMOUNT, show LOT"
)]
struct Args {
    /// This node: its position in --peers, from 1.
    #[arg(long)]
    id: u32,
    /// The raft addresses of all nodes.
    #[arg(long, required = true, value_delimiter = ',')]
    peers: Vec<String>,
    /// The address for clients.
    #[arg(long)]
    listen: String,
    /// The data directory.
    #[arg(long)]
    dir: PathBuf,
    /// The entry with which the feed of results begins.
    #[arg(long, default_value_t = 1)]
    feed_from: Index,
}

#[derive(Serialize, Deserialize)]
struct Lot {
    /// `None`: it is closed.
    closes_us: Option<u64>,
    best: Option<(u64, String)>,
}

/// The lots by number, which is also the key of their timer.
#[derive(Default)]
pub(crate) struct House(BTreeMap<u64, Lot>);

impl House {
    fn execute(
        &mut self,
        command: &str,
        now_us: u64,
        batch: &mut Batch<'_>,
    ) -> Result<(), Box<dyn Error>> {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["open", number, millis] => {
                let number = number.parse()?;
                if self.0.contains_key(&number) {
                    return Err("there is such a lot".into());
                }
                let closes_us = now_us.saturating_add(millis.parse::<u64>()?.saturating_mul(1000));
                batch.set_timer(number, closes_us)?;
                self.0.insert(
                    number,
                    Lot {
                        closes_us: Some(closes_us),
                        best: None,
                    },
                );
            }
            ["bid", number, name, amount] => {
                let (number, amount) = (number.parse()?, amount.parse()?);
                let lot = self.0.get_mut(&number).ok_or("there is no such lot")?;
                // A timer fires late while there is no leader.
                let closes_us = lot
                    .closes_us
                    .filter(|closes_us| now_us < *closes_us)
                    .ok_or("the lot is closed")?;
                if let Some((best, _)) = lot.best.as_ref().filter(|(best, _)| *best >= amount) {
                    return Err(format!("the best bid is {best}").into());
                }
                let closes_us = closes_us.max(now_us + LAST_CALL_US);
                batch.set_timer(number, closes_us)?;
                (lot.closes_us, lot.best) = (Some(closes_us), Some((amount, name.into())));
            }
            _ => return Err(USAGE.into()),
        }
        Ok(())
    }
}

impl StateMachine for House {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if let Some(number) = entry.timer {
                self.0.entry(number).and_modify(|lot| lot.closes_us = None);
                continue;
            }
            let (command, now_us) = (
                String::from_utf8_lossy(entry.command).into_owned(),
                entry.time_us,
            );
            match self.execute(&command, now_us, batch) {
                Ok(()) => write!(batch.reply(), "ok")?,
                Err(error) => write!(batch.reply(), "error {error}")?,
            }
        }
        Ok(())
    }

    /// The query is the number of a lot.
    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        let lot = str::from_utf8(query)
            .ok()
            .and_then(|number| self.0.get(&number.parse().ok()?));
        let text = match lot.map(|lot| (lot.closes_us.is_some(), &lot.best)) {
            None => "error there is no such lot".into(),
            Some((true, None)) => "open without a bid".into(),
            Some((true, Some((amount, name)))) => format!("open, {name} bids {amount}"),
            Some((false, None)) => "not sold".into(),
            Some((false, Some((amount, name)))) => format!("sold to {name} for {amount}"),
        };
        reply.extend(text.bytes());
    }

    /// The library adds the pending timers.
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let bytes = serde_json::to_vec(&self.0)?;
        Ok(Box::new(move |out| out.write_all(&bytes)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0 = serde_json::from_reader(BufReader::new(from))?;
        Ok(())
    }

    fn service(&self) -> Service {
        Service {
            name: "auction",
            version: 1,
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let members = (1..)
        .zip(&args.peers)
        .map(|(id, addr)| Member::voter(NodeId(id), addr));
    let mut config = Config::new(NodeId(args.id), &args.dir, members.collect());
    config.host.cluster = "auction".into();
    let (node, mut driver) = Node::start_driven(config, House::default())?;

    let (listener, for_clients, for_feed) =
        (TcpListener::bind(&args.listen)?, node.clone(), node.clone());
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let node = for_clients.clone();
            thread::spawn(move || serve(&client, &node));
        }
    });
    // The feed has a thread of its own, because a slow reader of the output must not delay the node.
    let feed =
        thread::spawn(move || feed(&for_feed, args.feed_from).map_err(|error| error.to_string()));
    while driver.is_running() && !feed.is_finished() {
        if !driver.poll() {
            driver.wait(Duration::from_secs(1));
        }
    }
    driver.shutdown()?;
    Ok(feed.join().map_err(|_| "the feed has panicked")??)
}

/// Prints the result of each lot whose timer fires in entry `from` or later.
fn feed(node: &Node, from: Index) -> Result<(), Box<dyn Error>> {
    let mut subscription = node.subscribe(from)?.hold_log(64 << 20);
    loop {
        let batch = match subscription.wait(Duration::MAX) {
            Err(SubscribeError::Compacted { first }) => {
                return Err(format!("the results before entry {first} are left only in the state: start with --feed-from {first}").into());
            }
            batch => batch?,
        };
        for entry in batch.iter().flat_map(|batch| batch.entries()) {
            if let Some(lot) = entry.timer {
                // A closed lot does not change any more, so the present state has its result.
                let result = node
                    .read(lot.to_string().as_bytes(), Consistency::Stale)?
                    .wait()?;
                writeln!(
                    io::stdout(),
                    "entry {}: lot {lot} {}",
                    entry.index,
                    String::from_utf8(result.bytes)?
                )?;
            }
        }
    }
}

fn serve(mut client: &TcpStream, node: &Node) -> io::Result<()> {
    // A connection ends after 1 MiB, which bounds the length of a line.
    for line in BufReader::new(client.take(1 << 20)).lines() {
        let mut reply =
            request(&line?, node).unwrap_or_else(|error| format!("error {error}").into());
        reply.push(b'\n');
        client.write_all(&reply)?;
    }
    Ok(())
}

fn request(line: &str, node: &Node) -> Result<Vec<u8>, Box<dyn Error>> {
    let reply = match line.strip_prefix("show ") {
        Some(lot) => node
            .read(lot.as_bytes(), Consistency::Linearizable)?
            .wait()?,
        None => node.propose(line.as_bytes())?.wait()?,
    };
    Ok(reply.bytes)
}
