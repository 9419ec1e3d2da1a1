//! Measures the latency of a client while a neighbour repeats one of the most expensive requests.
//!
//! `cargo run --release -p ringraft-zookeeper --example neighbour --
//! target/release/ringraft-zookeeper`
//!
//! The client sends one request after the other: nine `getData`, then a `setData`. A request of the
//! neighbour delays one of them, so the maximum shows how long such a request takes.
//!
//! The two share the server's time, so the client may wait for a request of the neighbour, but not
//! for a series. The ratio divides its p99 by the sum of its p99 alone and the neighbour's time for
//! a request. Exits with 1 if a ratio exceeds 2.

#[path = "../tests/cost/cases.rs"]
mod cases;

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use clap::Parser;
use test_support::ports::Ports;
use test_support::processes::Processes;
use test_support::rng::Rng;
use test_support::zookeeper::{Client, GET, Packet, SET, Session};

use crate::cases::{CASES, OPTIONS, Source, WORDS, ask, prepare};

#[derive(Parser)]
struct Options {
    /// The program of the server, or `host:port` of one that has the options of
    /// tests/cost/cases.rs. Nodes below /cost are left there.
    server: String,
    /// The size of the neighbour's requests, in bytes.
    #[arg(long, default_value_t = 1_000_000)]
    size: usize,
    /// The time for each case.
    #[arg(long, default_value_t = 500)]
    millis: u64,
    /// Runs only the cases whose name contains this text.
    #[arg(long, default_value = "")]
    only: String,
}

fn main() -> io::Result<ExitCode> {
    let options = Options::parse();
    let (mut processes, mut ports) = (Processes::new(), Ports::claim());
    let mut addr = options.server.clone();
    if fs::exists(&options.server)? {
        let (port, file) = (ports.next(), processes.path("zoo.cfg"));
        let text = format!(
            "{OPTIONS}dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={port}\nadmin.enableServer=false\n",
            processes.path("data").display()
        );
        fs::write(&file, text)?;
        processes.start(0, Command::new(&options.server).arg(file));
        addr = format!("127.0.0.1:{port}");
    }
    let connect = || Client::connect_to(&addr, Session::default(), 0, 40_000).ok();
    let mut client = processes.until("a session", connect);
    let (random, size) = (Rng::new(1, "neighbour", 0), options.size);
    let source = &mut Source { random, size };
    let mut owner = prepare(&addr, source)?;
    client.create("/cost/own", 1)?;
    let time = Duration::from_millis(options.millis);
    latencies(&mut client, time)?;
    let (alone, max) = latencies(&mut client, 4 * time)?;
    println!(
        "{:42} {:>8} {:>9} {:>6} {:>9}",
        "neighbour", "each", "p99", "ratio", "max"
    );
    let mut worst = 0_f64;
    let mut print = |name: &str, each: Duration, p99: Duration, max: Duration| {
        let ratio = p99.div_duration_f64(alone + each);
        println!("{name:42} {each:>8.1?} {p99:>9.1?} {ratio:6.2} {max:>9.1?}");
        worst = worst.max(ratio);
    };
    print("none", Duration::ZERO, alone, max);
    let mut beside = |name: &str, send: &mut (dyn FnMut() -> io::Result<()> + Send)| {
        owner.undo(); // Keeps its session.
        let (stop, begin) = (AtomicBool::new(false), Instant::now());
        thread::scope(|scope| {
            let neighbour = scope.spawn(|| {
                let mut rounds = (1..).take_while(|_| !stop.load(Ordering::Relaxed));
                rounds.try_fold(0, |_, count| send().map(|()| count))
            });
            let measured = latencies(&mut client, time);
            stop.store(true, Ordering::Relaxed);
            let count: u32 = neighbour.join().expect("no panic")?;
            measured.map(|(p99, max)| print(name, begin.elapsed() / count.max(1), p99, max))
        })
    };
    for case in CASES.iter().filter(|case| case.0.contains(&options.only)) {
        let (mut sender, packet) = (case.connect(&addr, source)?, case.packet(source));
        beside(case.0, &mut || {
            assert_eq!(sender.send(&packet)?, case.2, "{}", case.0);
            if !sender.undo() {
                sender = case.connect(&addr, source)?;
            }
            Ok(())
        })?;
    }
    for word in WORDS.split(' ').filter(|word| word.contains(&options.only)) {
        beside(word, &mut || {
            ask(&addr, word.as_bytes(), &mut io::sink()).map(drop)
        })?;
    }
    println!("highest ratio: {worst:.2}");
    if let Some(server) = processes.running.get(&0) {
        let status = fs::read_to_string(format!("/proc/{}/status", server.id()))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        println!(
            "peak memory of the server, with its mapped log: {}",
            peak.unwrap_or_default().trim()
        );
    }
    Ok(u8::from(worst > 2.0).into())
}

/// Returns the p99 and the maximum. Takes up to twice the time to reach 1,000 requests.
fn latencies(client: &mut Client, time: Duration) -> io::Result<(Duration, Duration)> {
    let (begin, mut all) = (Instant::now(), Vec::new());
    while begin.elapsed() < time || all.len() < 1000 && begin.elapsed() < 2 * time {
        let (path, asked) = (Packet::default().text("/cost/own"), Instant::now());
        let (code, _) = match all.len() % 10 {
            9 => client.call(SET, path.text("data").int(-1))?,
            _ => client.call(GET, path.bool(false))?,
        };
        assert_eq!(code, 0);
        all.push(asked.elapsed());
    }
    all.sort();
    Ok((all[all.len() * 99 / 100], all[all.len() - 1]))
}
