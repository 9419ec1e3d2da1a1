//! A light client for servers of Redis's protocol: all connections increment one key, or run a rate
//! limiter's script, as a closed loop on one thread.
//!
//! A pipeline costs one write and usually one read. `redis-benchmark` takes more CPU time for a
//! request than the servers do, so on few cores it measures mostly itself.

mod pipeline;

use std::io::{self, ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use hdrhistogram::Histogram;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::pipeline::Pipeline;

/// The run fails if no connection gets a reply for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// A pipeline of this length fits into the send buffer of a socket, so no write has to wait.
const MAX_PIPELINE: i64 = 256;
/// The unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Parser)]
#[command(
    about = "Sends INCR or a script to a server on loopback and prints the results as one JSON object"
)]
struct Args {
    #[arg(long)]
    port: u16,
    /// Connections, each with one pipeline in flight.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Increments that a connection sends at once.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=MAX_PIPELINE))]
    pipeline: u16,
    /// In place of each increment, run the fixed-window script on a random one of so many keys.
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    script_keys: Option<u32>,
    /// End each pipeline with `WAITAOF 1 1 0`, which waits for the disks of the primary and of one
    /// replica.
    #[arg(long)]
    wait_aof: bool,
    /// Length of the measurement.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Seconds of load before the measurement.
    #[arg(long, default_value_t = 1)]
    warm: u32,
    /// Processes whose CPU time is added to that of this one.
    #[arg(long, value_delimiter = ',', value_name = "PID,...")]
    cpu_of: Vec<u32>,
}

struct Client {
    stream: TcpStream,
    /// The replies to the pipeline in flight, as far as they have arrived.
    replies: Vec<u8>,
    sent_at: Instant,
}

struct Load {
    poll: Poll,
    clients: Vec<Client>,
    pipeline: Pipeline,
}

fn main() -> ExitCode {
    let args = Args::parse();
    match measure(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("redis-driver: port {}: {error}", args.port);
            ExitCode::FAILURE
        }
    }
}

fn measure(args: &Args) -> io::Result<()> {
    let mut load = Load::start(args)?;
    load.run(Duration::from_secs(args.warm.into()))?;
    let (cpu_before, start) = (cpu_seconds(&args.cpu_of)?, Instant::now());
    let latency = load.run(Duration::from_secs(args.seconds.into()))?;
    let seconds = start.elapsed().as_secs_f64();
    let cpu = cpu_seconds(&args.cpu_of)? - cpu_before;
    if latency.is_empty() {
        return Err(io::Error::other("no pipeline was answered"));
    }
    let count = latency.len() as f64 * f64::from(args.pipeline);
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|share| latency.value_at_quantile(share));
    println!(
        r#"{{"ops_per_s": {:.1}, "p50_us": {p50}, "p99_us": {p99}, "p999_us": {p999}, "cpu_s_per_1k_ops": {:.6}}}"#,
        count / seconds,
        cpu / count * 1e3,
    );
    Ok(())
}

impl Load {
    /// Connects all clients, and sends their first pipelines.
    fn start(args: &Args) -> io::Result<Self> {
        let (poll, mut clients) = (Poll::new()?, Vec::new());
        for at in 0..args.clients.into() {
            let stream = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, args.port))?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            (poll.registry()).register(&mut stream, Token(at), Interest::READABLE)?;
            clients.push(Client {
                stream,
                replies: Vec::new(),
                sent_at: Instant::now(),
            });
        }
        let mut pipeline = match args.script_keys {
            Some(keys) => Pipeline::of_scripts(args.port, args.pipeline.into(), keys)?,
            None => Pipeline::of_increments(args.pipeline.into()),
        };
        if args.wait_aof {
            pipeline.wait_for_aof();
        }
        for client in &mut clients {
            client.send(&mut pipeline)?;
        }
        Ok(Self {
            poll,
            clients,
            pipeline,
        })
    }

    /// Returns the latencies of the pipelines that end within `time`, in microseconds.
    fn run(&mut self, time: Duration) -> io::Result<Histogram<u64>> {
        let mut latency = Histogram::new(3).map_err(io::Error::other)?;
        let (mut events, mut buffer) = (Events::with_capacity(1024), [0; 16 << 10]);
        let start = Instant::now();
        while start.elapsed() < time {
            match self.poll.poll(&mut events, Some(REPLY_TIMEOUT)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            if events.is_empty() {
                return Err(io::Error::other(format!("no reply for {REPLY_TIMEOUT:?}")));
            }
            for event in &events {
                let client = &mut self.clients[event.token().0];
                client.receive(&mut buffer)?;
                if self.pipeline.is_answered(&client.replies)? {
                    let took_us = client.sent_at.elapsed().as_micros() as u64;
                    latency.record(took_us).map_err(io::Error::other)?;
                    client.send(&mut self.pipeline)?;
                }
            }
        }
        Ok(latency)
    }
}

impl Client {
    fn send(&mut self, pipeline: &mut Pipeline) -> io::Result<()> {
        self.replies.clear();
        self.sent_at = Instant::now();
        self.stream.write_all(pipeline.next_requests())
    }

    /// Reads once, which empties the socket: `buffer` is longer than the replies to any pipeline.
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        match self.stream.read(buffer) {
            Ok(0) => return Err(io::Error::other("the server closed a connection")),
            Ok(count) => self.replies.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// User and system time of this process and the others.
fn cpu_seconds(others: &[u32]) -> io::Result<f64> {
    let mut ticks = 0;
    for pid in others.iter().chain([&std::process::id()]) {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
            .map_err(|error| io::Error::other(format!("CPU time of process {pid}: {error}")))?;
        // They are the 12th and 13th field after the name.
        let fields = stat.rsplit(')').next().unwrap_or_default();
        for field in fields.split_whitespace().skip(11).take(2) {
            ticks += field.parse::<u64>().map_err(io::Error::other)?;
        }
    }
    Ok(ticks as f64 / TICKS_PER_SECOND)
}
