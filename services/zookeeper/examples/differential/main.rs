//! Sends the same random requests to this server and to another one, such as ZooKeeper's own, and compares every packet that comes back.
//!
//! ```text
//! cargo run --release -p ringraft-zookeeper --example differential -- --ours 127.0.0.1:2181 --theirs 127.0.0.1:2182 --seconds 60
//! ```
//!
//! Both servers have to be new, alone, and configured with `extendedTypesEnabled`. Times, epochs and the ids of sessions differ, and
//! the order of children; all else has to be equal. Watches are neither checked nor removed: ZooKeeper 3.8 takes those of other clients
//! for the client's own. A difference is shown with the requests before it.

use std::collections::VecDeque;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use test_support::zookeeper::{Client, Packet, Session};

/// Clients of each server.
const CLIENTS: usize = 3;
/// Requests shown with a difference.
const SHOWN: usize = 60;
const PING: i32 = 11;
const AUTH: i32 = 100;
const SET_ACL: i32 = 7;
const SET_WATCHES: i32 = 105;
/// Who the first client is, with the hash of its password.
const OF_FIRST: &str = "first:2dHcgc5zv0ON9V5JRV3NRJq+904=";

#[derive(Parser)]
struct Args {
    /// The port of this server
    #[arg(long)]
    ours: u16,
    /// The port of the other one
    #[arg(long)]
    theirs: u16,
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Requests that a client sends at once, at most
    #[arg(long, default_value_t = 30)]
    at_once: usize,
}

/// A small generator of numbers: the same for the same seed.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) % limit as u64) as usize
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    fn path(&mut self) -> String {
        let parts = ["a", "b", "c"];
        match self.below(40) {
            0 => "/".into(),
            1 => "/a//b".into(),
            2 => "/a/".into(),
            3 => "a".into(),
            4 => "/zookeeper".into(),
            _ => (0..=self.below(3))
                .map(|_| format!("/{}", self.pick(&parts)))
                .collect(),
        }
    }

    fn version(&mut self) -> i32 {
        self.pick(&[-1, -1, -1, 0, 1, 2])
    }
}

/// A request: its operation and body.
type Request = (i32, Packet);

fn everybody(perms: i32) -> Packet {
    Packet::default()
        .int(1)
        .int(perms)
        .text("world")
        .text("anyone")
}

fn joined(mut first: Packet, second: Packet) -> Packet {
    first.0.extend(second.0);
    first
}

/// A list with some of the schemes; `wrong` ones too.
fn rights(random: &mut Random) -> Packet {
    let perms = random.pick(&[31, 31, 31, 15, 1, 3, 0]);
    let (scheme, id) = match random.below(14) {
        0 => ("auth", ""),
        1 => ("digest", OF_FIRST),
        2 => ("digest", "no colon"),
        3 => ("ip", "127.0.0.1"),
        4 => ("ip", "10.0.0.0/8"),
        5 => ("nonsense", "x"),
        _ => return everybody(perms),
    };
    let both = random.below(2) == 0;
    let first = Packet::default().int(1 + i32::from(both));
    let first = first.int(perms).text(scheme).text(id);
    match both {
        true => first.int(31).text("world").text("anyone"),
        false => first,
    }
}

/// A node that the servers would delete, but not within the time of a run.
fn mortal(random: &mut Random) -> Request {
    let create = |path: &str, flags| {
        let body = Packet::default().text(path).text("x");
        joined(body, everybody(31)).int(flags)
    };
    match random.below(2) {
        // It never gets a child.
        0 => {
            let path = random.pick(&["/container", "/a/container", "/none/container"]);
            (19, create(path, 4))
        }
        _ => {
            let long = 1 << 39;
            let some = [
                (5, long),
                (5, long),
                (6, long),
                (0, long),
                (5, 0),
                (5, 1 << 41),
            ];
            let (flags, ttl) = random.pick(&some);
            (21, create(&random.path(), flags).long(ttl))
        }
    }
}

/// Sets a quota, or something else below its path.
fn quota(random: &mut Random) -> Request {
    let path = format!("/zookeeper/quota/{}", random.pick(&["a", "b"]));
    let node = random.pick(&["", "/zookeeper_limits", "/zookeeper_stats"]);
    let path = Packet::default().text(&(path + node));
    let text = random.pick(&[
        "count=3,bytes=20",
        "count=-1,bytes=-1=;byteHardLimit=12;countHardLimit=3",
        "nonsense",
    ]);
    match random.below(4) {
        0 => (4, path.bool(false)),
        1 => (2, path.int(-1)),
        _ => (1, joined(path.text(text), everybody(31)).int(0)),
    }
}

/// A request that changes something.
fn update(random: &mut Random) -> Request {
    let path = Packet::default().text(&random.path());
    match random.below(10) {
        0..=4 => {
            let operation = random.pick(&[1, 15]);
            let data = random.pick(&["", "x", "long data"]);
            let flags = random.pick(&[0, 0, 0, 1, 2, 3, 4, 9]);
            (
                operation,
                joined(path.text(data), rights(random)).int(flags),
            )
        }
        5 | 6 => (2, path.int(random.version())),
        7 => (7, joined(path, rights(random)).int(random.version())),
        _ => (
            5,
            path.text(random.pick(&["", "y", "other"]))
                .int(random.version()),
        ),
    }
}

/// In ZooKeeper 3.8, the last kind of watch that a client sets for a path replaces the others. So each client has its own kind: once,
/// persistent, and recursive.
fn watch(random: &mut Random, by: usize) -> Request {
    let path = random.path();
    if by > 0 && random.below(2) == 0 {
        return (106, Packet::default().text(&path).int(by as i32 - 1));
    }
    // Each server gets its own number of the change that was so many changes ago.
    let mut lists = Packet::default().long(random.below(20) as i64);
    for kind in [0, 0, 0, 1, 2] {
        let count = if kind == by { random.below(3) } else { 0 };
        lists = lists.int(count as i32);
        for _ in 0..count {
            lists = lists.text(&random.path());
        }
    }
    (SET_WATCHES, lists)
}

fn request(random: &mut Random, by: usize) -> Request {
    let path = random.path();
    let is_watched = random.below(2) == 0 && by == 0;
    let watched = Packet::default().text(&path).bool(is_watched);
    let plain = Packet::default().text(&path);
    match random.below(32) {
        0..=9 => update(random),
        10 | 11 => (3, watched),
        12 | 13 => (4, watched),
        14 => (6, plain),
        15 => (8, watched),
        16 | 17 => (12, watched),
        18 => (104, plain),
        19 => (103, plain),
        20 => (107, Packet::default()),
        21 => (9, plain),
        22 | 23 => mortal(random),
        24 | 25 => watch(random, by),
        26 => quota(random),
        27 => {
            let mut parts = Packet::default();
            for _ in 0..random.below(4) {
                let operation = random.pick(&[4, 8]);
                let part = Packet::default().text(&random.path()).bool(false);
                parts = joined(parts.int(operation).bool(false).int(-1), part);
            }
            (22, parts.int(-1).bool(true).int(-1))
        }
        _ => {
            let mut parts = Packet::default();
            for _ in 0..1 + random.below(4) {
                let part = match random.below(5) {
                    0 => (
                        13,
                        Packet::default().text(&random.path()).int(random.version()),
                    ),
                    _ => update(random),
                };
                // ZooKeeper 3.8 answers `create2` like `create` there, and takes no `setACL`.
                if ![7, 15].contains(&part.0) {
                    parts = joined(parts.int(part.0).bool(false).int(-1), part.1);
                }
            }
            (14, parts.int(-1).bool(true).int(-1))
        }
    }
}

/// The data of a node, which may be none.
fn data(packet: &mut Packet) -> String {
    match packet.clone().next_int() {
        -1 => format!("none{}", packet.next_int()),
        _ => packet.next_text(),
    }
}

/// What a packet says, without what may differ.
fn normalized(operation: i32, mut packet: Packet, sessions: &[i64]) -> String {
    let (xid, zxid, code) = (packet.next_int(), packet.next_long(), packet.next_int());
    let zxid = if xid == -1 { zxid } else { zxid & 0xffff_ffff };
    let mut out = format!("xid {xid} zxid {zxid} code {code}");
    if xid == -1 {
        let event = (packet.next_int(), packet.next_int(), packet.next_text());
        return format!("event {event:?}");
    }
    if code == 0 {
        let stat = |packet: &mut Packet| {
            let mut fields = [0; 11];
            for (at, field) in fields.iter_mut().enumerate() {
                *field = match at {
                    4..=6 | 8 | 9 => packet.next_int().into(),
                    _ => packet.next_long(),
                };
            }
            for zxid in [0, 1, 10] {
                fields[zxid] &= 0xffff_ffff;
            }
            (fields[2], fields[3]) = (0, 0);
            let owner = sessions.iter().position(|session| *session == fields[7]);
            fields[7] = owner.map_or(-1, |at| at as i64);
            format!(" stat {fields:?}")
        };
        match operation {
            1 | 9 => out += &packet.next_text(),
            15 | 19 | 21 => {
                out += &packet.next_text();
                out += &stat(&mut packet);
            }
            3 | 5 | 7 => out += &stat(&mut packet),
            4 => {
                out += &data(&mut packet);
                out += &stat(&mut packet);
            }
            6 => {
                for _ in 0..packet.next_int() {
                    let perms = packet.next_int();
                    out += &format!(" {perms} {} {}", packet.next_text(), packet.next_text());
                }
                out += &stat(&mut packet);
            }
            8 | 12 => {
                let mut names: Vec<String> =
                    (0..packet.next_int()).map(|_| packet.next_text()).collect();
                names.sort();
                out += &format!(" {names:?}");
                if operation == 12 {
                    out += &stat(&mut packet);
                }
            }
            14 | 22 => loop {
                let (part, is_last, code) =
                    (packet.next_int(), packet.take() != [0], packet.next_int());
                out += &format!(" | {part} {code}");
                if is_last {
                    break;
                }
                match part {
                    -1 => out += &format!(" {}", packet.next_int()),
                    1 => out += &packet.next_text(),
                    15 => {
                        out += &packet.next_text();
                        out += &stat(&mut packet);
                    }
                    4 => {
                        out += &data(&mut packet);
                        out += &stat(&mut packet);
                    }
                    8 => {
                        let mut names: Vec<String> =
                            (0..packet.next_int()).map(|_| packet.next_text()).collect();
                        names.sort();
                        out += &format!(" {names:?}");
                    }
                    5 => out += &stat(&mut packet),
                    _ => {}
                }
            },
            103 => {
                let mut paths: Vec<String> =
                    (0..packet.next_int()).map(|_| packet.next_text()).collect();
                paths.sort();
                out += &format!(" {paths:?}");
            }
            107 => {
                let ids = 0..packet.next_int();
                let ids = ids.map(|_| format!("{} {}", packet.next_text(), packet.next_text()));
                let mut ids: Vec<String> = ids.collect();
                ids.sort();
                out += &format!(" {ids:?}");
            }
            _ => {}
        }
    }
    format!("{out} rest {:?}", packet.0)
}

struct Server {
    clients: Vec<Client>,
    /// The last change that it has named.
    zxid: i64,
}

impl Server {
    fn connect(port: u16) -> std::io::Result<Self> {
        let clients = (0..CLIENTS).map(|_| Client::connect(port, Session::default(), 30_000));
        let mut clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
        // Two of them are known by a password.
        for (client, user) in clients.iter_mut().zip(["first:1", "second:2"]) {
            let proof = Packet::default().int(0).text("digest").text(user);
            let mut packet = Packet::default().int(-4).int(AUTH);
            packet.0.extend(proof.0);
            client.send(&packet)?;
            client.receive()?;
        }
        Ok(Self { clients, zxid: 0 })
    }

    /// Sends requests for one client, all at once. Returns the number and the operation of each.
    fn send(&mut self, by: usize, requests: &[Request]) -> std::io::Result<Vec<(i32, i32)>> {
        let mut sent = Vec::new();
        for (operation, body) in requests {
            let mut body = body.clone();
            if *operation == SET_WATCHES {
                let ago = i64::from_be_bytes(body.take());
                let (epoch, count) = (self.zxid >> 32, self.zxid & 0xffff_ffff);
                let since = epoch << 32 | (count - ago).max(0);
                body = joined(Packet::default().long(since), body);
            }
            sent.push((self.clients[by].request(*operation, body)?, *operation));
        }
        Ok(sent)
    }

    /// What all clients receive until these requests are answered.
    fn receive(&mut self, by: usize, sent: &[(i32, i32)]) -> std::io::Result<Vec<String>> {
        let sessions: Vec<i64> = self
            .clients
            .iter()
            .map(|client| client.session.id)
            .collect();
        let (mut heard, mut sent) = (Vec::new(), sent.iter().peekable());
        while let Some((_, operation)) = sent.peek() {
            let packet = self.clients[by].receive()?;
            let mut header = packet.clone();
            if header.next_int() > 0 {
                self.zxid = header.next_long();
                sent.next();
            }
            let text = normalized(*operation, packet, &sessions);
            heard.push(format!("{by}: {text}"));
        }
        for (at, client) in self.clients.iter_mut().enumerate() {
            client.send(&Packet::default().int(-2).int(PING))?;
            loop {
                let packet = client.receive()?;
                if packet.clone().next_int() == -2 {
                    break;
                }
                heard.push(format!("{at}: {}", normalized(0, packet, &sessions)));
            }
        }
        Ok(heard)
    }
}

fn compare(args: &Args) -> std::io::Result<Result<u64, String>> {
    let mut servers = [Server::connect(args.ours)?, Server::connect(args.theirs)?];
    let (mut random, begin) = (Random(args.seed), Instant::now());
    let (mut recent, mut count) = (VecDeque::new(), 0);
    while begin.elapsed() < Duration::from_secs(args.seconds) {
        let by = random.below(CLIENTS);
        let mut requests: Vec<Request> = Vec::new();
        for _ in 0..1 + random.below(args.at_once) {
            requests.push(request(&mut random, by));
            // ZooKeeper 3.8 checks what follows at once against the access list from before.
            if requests
                .last()
                .is_some_and(|(operation, _)| *operation == SET_ACL)
            {
                break;
            }
        }
        for (operation, body) in &requests {
            let text = String::from_utf8_lossy(&body.0).replace('\0', "");
            recent.push_back(format!("client {by}: operation {operation} {text:?}"));
        }
        let sent = servers.each_mut().map(|server| server.send(by, &requests));
        // Neither is to close the connection.
        let mut heard = Vec::new();
        for (server, sent) in servers.iter_mut().zip(sent) {
            let received = sent.and_then(|sent| server.receive(by, &sent));
            heard.push(received.unwrap_or_else(|error| vec![error.to_string()]));
        }
        if heard[0] != heard[1] {
            let lines = heard[0].iter().zip(&heard[1]);
            let same = lines.take_while(|(one, other)| one == other).count();
            recent.extend(heard[0][..same].iter().map(|line| format!("    {line}")));
            let recent: Vec<String> = recent.into();
            return Ok(Err(format!(
                "after {count} requests:\n{}\nours:   {:#?}\ntheirs: {:#?}",
                recent.join("\n"),
                &heard[0][same..],
                &heard[1][same..]
            )));
        }
        recent.extend(heard[0].iter().map(|line| format!("    {line}")));
        while recent.len() > SHOWN {
            recent.pop_front();
        }
        count += requests.len() as u64;
    }
    Ok(Ok(count))
}

fn main() -> ExitCode {
    match compare(&Args::parse()) {
        Ok(Ok(count)) => {
            println!("{count} requests without a difference");
            ExitCode::SUCCESS
        }
        Ok(Err(difference)) => {
            println!("{difference}");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("differential: {error}");
            ExitCode::FAILURE
        }
    }
}
