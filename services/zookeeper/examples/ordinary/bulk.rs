//! Measures the rate of pipelined reads, in turns alone and beside a light client.

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use test_support::zookeeper::{CREATE, Client, GET, Packet, Session, create};

use crate::uses::{GET_CHILDREN, MULTI_READ, Server, for_children, parts, path, put};

const ROUNDS: usize = 7;
/// The light client's pause after each reply, for a few thousand requests a second.
const PAUSE: Duration = Duration::from_micros(200);

struct Round {
    /// The reader's bytes a second.
    alone: f64,
    /// The share of that rate which it keeps beside the light client.
    ratio: f64,
    /// The light client's requests a second.
    light: f64,
}

/// Prints the median round of each reader.
pub fn lowest_ratio(server: &Server) -> io::Result<f64> {
    let light = &mut server.connect();
    for (node, len) in [
        ("/short", 100),
        ("/medium", 10_000),
        ("/long", 1_000_000),
        ("/wide", 0),
    ] {
        put(light, node, &"x".repeat(len))?;
    }
    for_children(light, 50_000, CREATE, |node| create(node, 0))?;
    let read = |node| path(node).bool(true);
    let many = parts(GET, (0..500).map(|_| read("/medium")));
    println!(
        "{:26} {:>10} {:>6} {:>12} {:>8}",
        "reader", "alone", "ratio", "range", "light/s"
    );
    let mut lowest = f64::INFINITY;
    for (name, operation, body, count) in [
        ("nodes of 100 bytes", GET, read("/short"), 100_000),
        ("nodes of 10 KB", GET, read("/medium"), 10_000),
        ("nodes of 1 MB", GET, read("/long"), 100),
        ("multiRead of 500 x 10 KB", MULTI_READ, many, 20),
        ("50,000 children", GET_CHILDREN, read("/wide"), 20),
    ] {
        let head = Packet::default()
            .int(8 + body.0.len() as i32)
            .int(1)
            .int(operation);
        let requests = [head.0, body.0].concat().repeat(count);
        let rounds = (0..ROUNDS).map(|_| round(light, || load(server.port, &requests, count)));
        let mut rounds = rounds.collect::<io::Result<Vec<_>>>()?;
        rounds.sort_by(|a, b| a.ratio.total_cmp(&b.ratio));
        let Round {
            alone,
            ratio,
            light,
        } = rounds[ROUNDS / 2];
        let (min, max, megabytes) = (rounds[0].ratio, rounds[ROUNDS - 1].ratio, alone / 1e6);
        println!("{name:26} {megabytes:5.0} MB/s {ratio:6.2} {min:.2} to {max:.2} {light:8.0}");
        lowest = lowest.min(ratio);
    }
    Ok(lowest)
}

fn round(light: &mut Client, load: impl Fn() -> io::Result<f64> + Send) -> io::Result<Round> {
    let alone = load()?;
    thread::scope(|scope| {
        let (reader, begin, mut count) = (scope.spawn(load), Instant::now(), 0.0);
        while !reader.is_finished() {
            assert!(light.exists("/")?);
            count += 1.0;
            thread::sleep(PAUSE);
        }
        Ok(Round {
            alone,
            ratio: reader.join().expect("no panic")? / alone,
            light: count / begin.elapsed().as_secs_f64(),
        })
    })
}

/// Sends all requests at once in a new session. Returns the bytes of replies a second.
fn load(port: u16, requests: &[u8], count: usize) -> io::Result<f64> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    stream.set_write_timeout(Some(Duration::from_secs(20)))?;
    stream.set_nodelay(true)?;
    Client::begin(Box::new(stream.try_clone()?), Session::default(), 0, 40_000)?;
    let mut replies = BufReader::with_capacity(64 << 10, &stream);
    let (begin, mut bytes, mut reply) = (Instant::now(), 0, Vec::new());
    thread::scope(|scope| {
        let sender = scope.spawn(|| (&stream).write_all(requests));
        for _ in 0..count {
            let mut len = [0; 4];
            replies.read_exact(&mut len)?;
            reply.resize(u32::from_be_bytes(len) as usize, 0);
            replies.read_exact(&mut reply)?;
            assert_eq!(reply[12..16], [0; 4], "the error code");
            bytes += reply.len();
        }
        sender.join().expect("no panic")?;
        Ok(bytes as f64 / begin.elapsed().as_secs_f64())
    })
}
