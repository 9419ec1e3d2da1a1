//! Runs all clients on one thread. A client reads all replies that have arrived, and then sends as
//! many new requests in one write. So the driver leaves most of a small machine to the servers.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use test_support::zookeeper::{CREATE, Client, GET, Packet, SET, Session};

use crate::{Args, DATA, Measured, Operation, TIMEOUT, set};

/// The run fails if no server answers for so long.
const SILENCE: Duration = Duration::from_secs(20);
/// The bytes of a reply before its body: the request's number, a zxid and an error code.
const REPLY_HEADER_BYTES: usize = 16;

/// One client with its requests in flight.
struct Pipeline<'a> {
    stream: &'a TcpStream,
    /// The requests that the client repeats: the operation and the body of each.
    cycle: Vec<(i32, Packet)>,
    sent_count: usize,
    /// The number and the start of each request in flight.
    in_flight: VecDeque<(i32, Instant)>,
    unsent: Vec<u8>,
    /// The beginning of a reply whose rest has not arrived.
    received: Vec<u8>,
}

pub(crate) fn run(args: &Args) -> io::Result<Measured> {
    let streams = (0..args.clients).map(|at| open_session(args, at));
    let streams = streams.collect::<io::Result<Vec<_>>>()?;
    let mut pipelines = Vec::new();
    for (at, stream) in streams.iter().enumerate() {
        pipelines.push(Pipeline::new(stream, cycle(args.operation, &path(at))));
    }
    let mut polled = Vec::from_iter(pipelines.iter().map(Pipeline::interest));
    let (mut buffer, mut latencies) = (vec![0; 64 << 10], Vec::new());
    let silence = Timespec::try_from(SILENCE).expect("a short time");
    let begin = Instant::now();
    loop {
        let may_send = begin.elapsed().as_secs() < args.seconds;
        for (pipeline, polled) in pipelines.iter_mut().zip(&mut polled) {
            if !polled.revents().is_empty() {
                pipeline.receive(&mut buffer, &mut latencies)?;
            }
            if may_send {
                pipeline.fill(args);
            }
            pipeline.send()?;
            *polled = pipeline.interest();
        }
        if pipelines.iter().all(|it| it.in_flight.is_empty()) {
            let time = begin.elapsed();
            return Ok(Measured { time, latencies });
        }
        if poll(&mut polled, Some(&silence))? == 0 {
            return Err(io::Error::other(format!("no reply within {SILENCE:?}")));
        }
    }
}

fn path(client: usize) -> String {
    format!("/load-{client}")
}

/// Connects a client, and creates its node.
fn open_session(args: &Args, at: usize) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", args.port_of(at)))?;
    stream.set_read_timeout(Some(SILENCE))?;
    stream.set_nodelay(true)?;
    let mut client = Client::begin(
        Box::new(stream.try_clone()?),
        Session::default(),
        0,
        TIMEOUT,
    )?;
    client.create(&path(at), 0)?; // It may exist.
    client.call(SET, set(&path(at)))?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn cycle(operation: Operation, path: &str) -> Vec<(i32, Packet)> {
    let get = (GET, Packet::default().text(path).bool(false));
    match operation {
        Operation::Get => vec![get],
        Operation::Mixed => [vec![(SET, set(path))], vec![get; 9]].concat(),
        Operation::Create => {
            // Its name gets a number.
            let node = Packet::default().text(&format!("{path}/node-"));
            let node = node.text(&"x".repeat(DATA)).int(1).int(31);
            vec![(CREATE, node.text("world").text("anyone").int(2))]
        }
        _ => vec![(SET, set(path))],
    }
}

impl<'a> Pipeline<'a> {
    fn new(stream: &'a TcpStream, cycle: Vec<(i32, Packet)>) -> Self {
        Self {
            stream,
            cycle,
            sent_count: 0,
            in_flight: VecDeque::new(),
            unsent: Vec::new(),
            received: Vec::new(),
        }
    }

    fn interest(&self) -> PollFd<'a> {
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, !self.unsent.is_empty());
        PollFd::new(self.stream, flags)
    }

    /// Encodes the requests for which there is free capacity.
    fn fill(&mut self, args: &Args) {
        let mut now = None;
        while self.in_flight.len() < args.in_flight && self.sent_count < args.requests {
            let (operation, body) = &self.cycle[self.sent_count % self.cycle.len()];
            // Negative numbers have special meanings.
            let xid = (self.sent_count % i32::MAX as usize) as i32 + 1;
            for field in [8 + body.0.len() as i32, xid, *operation] {
                self.unsent.extend(field.to_be_bytes());
            }
            self.unsent.extend(&body.0);
            self.in_flight
                .push_back((xid, *now.get_or_insert_with(Instant::now)));
            self.sent_count += 1;
        }
    }

    fn send(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => drop(self.unsent.drain(..written?)),
            }
        }
        Ok(())
    }

    /// Reads once, and notes the latency of each complete reply.
    fn receive(&mut self, buffer: &mut [u8], latencies: &mut Vec<Duration>) -> io::Result<()> {
        match self.stream.read(buffer) {
            Ok(0) => return Err(io::Error::other("a server has closed its connection")),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            read => self.received.extend(&buffer[..read?]),
        }
        let (now, mut rest) = (Instant::now(), &self.received[..]);
        while let Some((len, after)) = rest.split_first_chunk()
            && let Some((reply, after)) = after.split_at_checked(u32::from_be_bytes(*len) as usize)
        {
            let is_answered = |(xid, _): &(i32, Instant)| reply.starts_with(&xid.to_be_bytes());
            let oldest = self.in_flight.pop_front().filter(is_answered);
            let code = reply.get(..REPLY_HEADER_BYTES).and_then(<[u8]>::last_chunk);
            match (oldest, code.copied().map(i32::from_be_bytes)) {
                (Some((_, since)), Some(0)) => latencies.push(now - since),
                (Some(_), Some(code)) => return Err(io::Error::other(format!("error {code}"))),
                _ => {
                    return Err(io::Error::other(
                        "a reply is not that of the oldest request",
                    ));
                }
            }
            rest = after;
        }
        self.received.drain(..self.received.len() - rest.len());
        Ok(())
    }
}
