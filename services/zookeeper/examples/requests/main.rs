//! Measures a server of ZooKeeper's protocol, this one or another: requests per second, and how
//! long one takes.
//!
//! ```text
//! cargo run --release -p ringraft-zookeeper --example requests -- --port 2181 --clients 64 --in-flight 16 --operation set
//! ```
//!
//! `benches/peers/zookeeper` runs it against both.

mod pipelines;

use std::io;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use test_support::zookeeper::{Client, PING, Packet, SET, Session};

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
    /// One client sets data, and connects to the next server if that fails. Prints the longest time
    /// without success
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

/// The length of a run, and the latency of each of its requests.
struct Measured {
    time: Duration,
    latencies: Vec<Duration>,
}

impl Args {
    fn port_of(&self, client: usize) -> u16 {
        self.port[client % self.port.len()]
    }

    fn connect(&self, at: usize) -> io::Result<Client> {
        Client::connect(self.port_of(at), Session::default(), TIMEOUT)
    }
}

fn set(path: &str) -> Packet {
    Packet::default().text(path).text(&"x".repeat(DATA)).int(-1)
}

/// Keeps idle sessions alive, and measures their pings.
fn idle(args: &Args) -> io::Result<Measured> {
    let (begin, all_open) = (Instant::now(), &std::sync::Barrier::new(THREADS));
    let parts: io::Result<Vec<_>> = thread::scope(|scope| {
        let spawn = |part| scope.spawn(move || ping(args, part, all_open));
        let threads = Vec::from_iter((0..THREADS).map(spawn));
        threads
            .into_iter()
            .map(|it| it.join().expect("no panic"))
            .collect()
    });
    Ok(Measured {
        time: begin.elapsed(),
        latencies: parts?.concat(),
    })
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
    let measured = match args.operation {
        Operation::Outage => {
            println!("longest time without success: {:?}", outage(&args));
            return ExitCode::SUCCESS;
        }
        Operation::Ping => idle(&args),
        _ => pipelines::run(&args),
    };
    match measured {
        Ok(Measured {
            time,
            mut latencies,
        }) => {
            latencies.sort_unstable();
            let count = latencies.len() as f64;
            let at = |quantile: f64| latencies.get((count * quantile) as usize).copied();
            println!(
                "{:.0} requests/s, p50 {:?}, p99 {:?}",
                count / time.as_secs_f64(),
                at(0.5).unwrap_or_default(),
                at(0.99).unwrap_or_default()
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("requests: {error}");
            ExitCode::FAILURE
        }
    }
}
