//! Measures a server of ZooKeeper's protocol, this one or another: requests per second, and how long one takes.
//!
//! ```text
//! cargo run --release -p ringraft-zookeeper --example requests -- --port 2181 --clients 64 --in-flight 16 --operation set
//! ```
//!
//! `benches/peers/zookeeper` runs it against both.

use std::collections::VecDeque;
use std::io;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use test_support::zookeeper::{self as client, Client, GET, PING, Packet, SET, Session};

/// Length of the data in each node.
const DATA: usize = 100;
/// The timeout of the sessions, in milliseconds. A client pings three times as often.
const TIMEOUT: i32 = 30_000;
/// Threads that keep idle sessions alive.
const THREADS: usize = 16;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Operation {
    Set,
    Get,
    Create,
    /// Nine times `get`, then `set`
    Mixed,
    /// Only keeps the sessions alive
    Ping,
    /// One client sets data, and connects to the next server if that fails. Prints the longest time without success
    Outage,
}

#[derive(Parser)]
struct Args {
    /// The ports of the servers; the clients take turns
    #[arg(long, value_delimiter = ',', default_value = "2181")]
    port: Vec<u16>,
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Requests that each client has under way
    #[arg(long, default_value_t = 16)]
    in_flight: usize,
    #[arg(long, value_enum, default_value_t = Operation::Set)]
    operation: Operation,
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Ends each client after so many requests, if that is earlier
    #[arg(long, default_value_t = usize::MAX)]
    requests: usize,
}

impl Args {
    fn connect(&self, at: usize) -> io::Result<Client> {
        let port = self.port[at % self.port.len()];
        Client::connect(port, Session::default(), TIMEOUT)
    }
}

fn set(path: &str) -> Packet {
    Packet::default().text(path).text(&"x".repeat(DATA)).int(-1)
}

/// Runs one client, and returns how long each request took.
fn run(args: &Args, at: usize) -> io::Result<Vec<Duration>> {
    let mut client = args.connect(at)?;
    let path = format!("/load-{at}");
    client.create(&path, 0)?; // It may exist.
    client.call(SET, set(&path))?;
    let request = |count: usize| match args.operation {
        Operation::Get => (GET, Packet::default().text(&path).bool(false)),
        Operation::Mixed if !count.is_multiple_of(10) => {
            (GET, Packet::default().text(&path).bool(false))
        }
        Operation::Create => {
            // Its name gets a number.
            let node = Packet::default().text(&format!("{path}/node-"));
            let node = node.text(&"x".repeat(DATA)).int(1).int(31);
            let node = node.text("world").text("anyone").int(2);
            (client::CREATE, node)
        }
        _ => (SET, set(&path)),
    };
    let (mut sent, mut took, mut count) = (VecDeque::new(), Vec::new(), 0);
    let (begin, time) = (Instant::now(), Duration::from_secs(args.seconds));
    loop {
        while count < args.requests && begin.elapsed() < time && sent.len() < args.in_flight {
            let (operation, body) = request(count);
            count += 1;
            sent.push_back((client.request(operation, body)?, Instant::now()));
        }
        let Some((xid, since)) = sent.pop_front() else {
            return Ok(took);
        };
        let (code, _) = client.reply(xid)?;
        if code != 0 {
            return Err(io::Error::other(format!("error {code}")));
        }
        took.push(since.elapsed());
    }
}

/// Opens a part of the sessions, and keeps them alive for the given time after all are open.
fn ping(args: &Args, part: usize, all_open: &std::sync::Barrier) -> io::Result<Vec<Duration>> {
    let interval = Duration::from_millis(TIMEOUT as u64 / 3);
    let open = || -> io::Result<Vec<Client>> {
        let (mut clients, mut pinged) = (Vec::new(), Instant::now());
        for at in (part..args.clients).step_by(THREADS) {
            clients.push(args.connect(at)?);
            // The first sessions would expire if the others take long to open.
            if pinged.elapsed() >= interval {
                clients.iter_mut().try_for_each(ping_once)?;
                pinged = Instant::now();
            }
        }
        Ok(clients)
    };
    let clients = open();
    all_open.wait();
    let (mut clients, begin, mut took) = (clients?, Instant::now(), Vec::new());
    if part == 0 {
        println!("{} sessions are open", args.clients);
    }
    let pause = interval / clients.len().max(1) as u32;
    while begin.elapsed() < Duration::from_secs(args.seconds) {
        for client in &mut clients {
            let since = Instant::now();
            ping_once(client)?;
            took.push(since.elapsed());
            thread::sleep(pause.saturating_sub(since.elapsed()));
        }
    }
    Ok(took)
}

fn ping_once(client: &mut Client) -> io::Result<()> {
    client.send(&Packet::default().int(-2).int(PING))?;
    client.receive().map(drop)
}

/// The longest time between two successful changes.
fn outage(args: &Args) -> Duration {
    let (begin, mut last, mut longest) = (Instant::now(), Instant::now(), Duration::ZERO);
    for at in 0.. {
        let mut change = |client: &mut Client| -> io::Result<()> {
            client.create("/load", 0)?; // It may exist.
            while begin.elapsed() < Duration::from_secs(args.seconds) {
                client.call(SET, set("/load"))?;
                longest = longest.max(last.elapsed());
                last = Instant::now();
            }
            Ok(())
        };
        if args
            .connect(at)
            .and_then(|mut client| change(&mut client))
            .is_ok()
        {
            break;
        }
        thread::sleep(Duration::from_millis(2));
    }
    longest
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.operation == Operation::Outage {
        println!("longest time without success: {:?}", outage(&args));
        return ExitCode::SUCCESS;
    }
    let begin = Instant::now();
    let (is_idle, all_open) = (
        args.operation == Operation::Ping,
        std::sync::Barrier::new(THREADS),
    );
    let threads = if is_idle { THREADS } else { args.clients };
    let results: Vec<io::Result<Vec<Duration>>> = thread::scope(|scope| {
        let clients = (0..threads).map(|at| {
            let (args, all_open) = (&args, &all_open);
            scope.spawn(move || match is_idle {
                true => ping(args, at, all_open),
                false => run(args, at),
            })
        });
        let clients: Vec<_> = clients.collect();
        let results = clients.into_iter().map(|client| client.join());
        results.map(|result| result.expect("no panic")).collect()
    });
    let seconds = begin.elapsed().as_secs_f64();
    let results: io::Result<Vec<Vec<Duration>>> = results.into_iter().collect();
    match results {
        Ok(results) => {
            let mut took: Vec<Duration> = results.into_iter().flatten().collect();
            took.sort();
            let at = |quantile: f64| took[(took.len() as f64 * quantile) as usize];
            println!(
                "{:.0} requests/s, p50 {:?}, p99 {:?}",
                took.len() as f64 / seconds,
                at(0.5),
                at(0.99)
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("requests: {error}");
            ExitCode::FAILURE
        }
    }
}
