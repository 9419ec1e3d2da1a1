//! Sends the same random requests to this server and to another one, such as ZooKeeper's own, and
//! compares every packet that comes back. `tests/clients/run differential` starts both servers and
//! this program.
//!
//! Both have to be new and alone, with `extendedTypesEnabled`, all four-letter words, the provider
//! for SASL, and the super user `super:test`. Times, epochs and the ids of sessions differ, and the
//! order of children; all else has to be equal. Watches are neither checked nor removed: ZooKeeper
//! 3.8 takes those of other clients for the client's own. A difference is shown with the requests
//! before it.
//!
//! Two differences are accepted for a node that the client may not read, so their requests are left
//! out. Debian's ZooKeeper 3.8.0 answers `exists`, which this server refuses as 3.8.4 and 3.9.2 do.
//! And here `setWatches` always reports such a node as changed or created, where 3.9.6 is silent.
//! The zxid in the reply to `setWatches` differs on purpose, and is not compared.

mod replies;
mod requests;
mod words;

use std::collections::VecDeque;
use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use test_support::zookeeper::{CLOSE, Client, EXISTS, GET, PING, Packet, Session};

use crate::replies::{Zxids, normalized};
use crate::requests::{
    CONFIG, Random, Request, SET_WATCHES, bulk, credentials, joined, password, request,
};

/// Clients that stay. The place after them is that of a guest, who logs in with odd credentials and
/// leaves soon.
const CLIENTS: usize = 3;
/// Requests shown with a difference.
const SHOWN: usize = 60;
const AUTH: i32 = 100;
const SET_ACL: i32 = 7;
const NO_AUTH: i32 = -102;
/// More requests than either server takes from a connection at once.
const LARGE_BATCH: usize = 1500;
const TIMEOUT_MS: i32 = 30_000;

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
    /// The other server is ZooKeeper 3.9 or later: its events have a zxid, and its `exists` needs
    /// the right to read
    #[arg(long)]
    theirs_is_3_9: bool,
    /// Both servers have the same nodes, and are in read-only mode. Their zxids and
    /// `/zookeeper/config` differ
    #[arg(long)]
    read_only: bool,
}

/// A step that runs on both servers, one after the other.
enum Step {
    /// A client sends requests all at once, each with an xid.
    Ask {
        by: usize,
        requests: Vec<(i32, Request)>,
    },
    /// A guest connects, sends these `addauth` and then these requests, and closes its session.
    Visit {
        logins: Vec<(i32, Request)>,
        requests: Vec<(i32, Request)>,
    },
    /// A client goes on with a new connection, and so without its ids and watches.
    Reconnect {
        by: usize,
    },
    Words,
}

impl Step {
    /// The rare steps come by their `number`, so that a short run has them too.
    fn draw(random: &mut Random, number: usize, args: &Args) -> Self {
        if number % 200 == 15 {
            return Self::Words;
        }
        if number % 200 == 5 {
            return Self::Ask {
                by: random.below(CLIENTS),
                requests: (1..).zip(bulk(random)).collect(),
            };
        }
        // The others mark events and pings.
        let xid = |random: &mut Random| {
            let any = 1 + random.below(1 << 30) as i32;
            random.pick(&[any, any, any, 0, 7, -4, -8, i32::MAX, i32::MIN])
        };
        let by = if random.below(8) == 0 {
            CLIENTS
        } else {
            random.below(CLIENTS)
        };
        let mut requests = Vec::new();
        let is_large = number % 150 == 10;
        let count = if is_large {
            LARGE_BATCH
        } else {
            1 + random.below(args.at_once)
        };
        while requests.len() < count {
            let (operation, body) = request(random, by);
            let ends_batch = [SET_ACL, EXISTS, SET_WATCHES].contains(&operation);
            let is_of_ensemble =
                || operation == SET_WATCHES || String::from_utf8_lossy(&body.0).contains(CONFIG);
            if is_large && ends_batch || args.read_only && is_of_ensemble() {
                continue;
            }
            requests.push((xid(random), (operation, body)));
            // ZooKeeper 3.8 checks what follows at once against the access list from before.
            if operation == SET_ACL {
                break;
            }
        }
        if by == CLIENTS {
            let logins =
                (0..1 + random.below(3)).map(|_| (xid(random), (AUTH, credentials(random))));
            return Self::Visit {
                logins: logins.collect(),
                requests,
            };
        }
        match random.below(200) {
            0..=7 => Self::Reconnect { by },
            // A login is alone, because its reply may overtake others.
            8..=17 => Self::Ask {
                by,
                requests: vec![(xid(random), (AUTH, password(random)))],
            },
            _ => Self::Ask { by, requests },
        }
    }

    fn lines(&self) -> Vec<String> {
        let (by, all) = match self {
            Self::Ask { by, requests } => (*by, requests.clone()),
            Self::Visit { logins, requests } => (CLIENTS, [&logins[..], requests].concat()),
            Self::Reconnect { by } => return vec![format!("client {by}: a new connection")],
            Self::Words => return vec!["four-letter words".into()],
        };
        let line = |(xid, (operation, body)): (i32, Request)| {
            let text = String::from_utf8_lossy(&body.0).replace('\0', "");
            format!("client {by}: xid {xid} operation {operation} {text:?}")
        };
        all.into_iter().map(line).collect()
    }
}

struct Server<'a> {
    args: &'a Args,
    port: u16,
    clients: Vec<Client>,
    /// The last change that it has named.
    zxid: i64,
    /// Since the last comparison.
    heard: Vec<String>,
}

fn open(port: u16, session: Session, args: &Args) -> io::Result<Client> {
    if args.read_only {
        Client::connect_read_only(port, session, TIMEOUT_MS)
    } else {
        Client::connect(port, session, TIMEOUT_MS)
    }
}

impl<'a> Server<'a> {
    fn connect(port: u16, args: &'a Args) -> io::Result<Self> {
        let clients = (0..CLIENTS).map(|_| open(port, Session::default(), args));
        let mut clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
        // Two of them are known by a password.
        for (client, user) in clients.iter_mut().zip(["first:1", "second:2"]) {
            client.call(AUTH, Packet::default().int(0).text("digest").text(user))?;
        }
        Ok(Self {
            port,
            clients,
            zxid: 0,
            args,
            heard: Vec::new(),
        })
    }

    fn take(&mut self, step: &Step) -> io::Result<()> {
        match step {
            Step::Ask { by, requests } => self.ask_comparable(*by, requests)?,
            Step::Reconnect { by } => {
                let session = self.clients[*by].session;
                self.clients[*by] = open(self.port, session, self.args)?;
                let is_kept = self.clients[*by].session == session;
                self.heard.push(format!("session kept: {is_kept}"));
            }
            Step::Visit { logins, requests } => self.visit(logins, requests)?,
            Step::Words => self.heard = words::answers(self.port, &self.sessions())?,
        }
        // The reply to a ping comes after all events.
        let before = self.heard.len();
        for at in 0..CLIENTS {
            self.clients[at].send(&Packet::default().int(-2).int(PING))?;
            loop {
                let packet = self.clients[at].receive()?;
                if packet.clone().next_int() == -2 {
                    break;
                }
                self.hear(at, 0, packet);
            }
        }
        // ZooKeeper deletes the nodes of a closed session in the order of a hash set.
        if let Step::Visit { .. } = step {
            self.heard[before..].sort();
        }
        Ok(())
    }

    fn visit(&mut self, logins: &[(i32, Request)], requests: &[(i32, Request)]) -> io::Result<()> {
        let guest = open(self.port, Session::default(), self.args)?;
        let session = guest.session;
        self.clients.push(guest);
        for login in logins {
            if self.ask(CLIENTS, std::slice::from_ref(login))? != 0 {
                self.heard.push(format!(
                    "closed: {}",
                    self.clients[CLIENTS].receive().is_err()
                ));
                self.clients[CLIENTS] = open(self.port, session, self.args)?;
            }
        }
        self.ask(CLIENTS, &[(1, (107, Packet::default()))])?;
        self.ask_comparable(CLIENTS, requests)?;
        self.ask(CLIENTS, &[(2, (CLOSE, Packet::default()))])?;
        self.clients.pop();
        Ok(())
    }

    /// Sends the requests, except those of the accepted differences. A `getData`, which is compared
    /// too, finds them.
    fn ask_comparable(&mut self, by: usize, requests: &[(i32, Request)]) -> io::Result<()> {
        let mut batch = Vec::new();
        for request @ (_, (operation, body)) in requests {
            let mut body = body.clone();
            let paths = match *operation {
                EXISTS if !self.args.theirs_is_3_9 => vec![body.next_text()],
                SET_WATCHES => {
                    body.next_long();
                    let [of_data, mut of_existence, of_children] = [(); 3]
                        .map(|()| Vec::from_iter((0..body.next_int()).map(|_| body.next_text())));
                    of_existence.retain(|_| self.args.theirs_is_3_9);
                    [of_data, of_existence, of_children].concat()
                }
                _ => Vec::new(),
            };
            let mut may_read = true;
            for path in paths {
                batch.push((3, (GET, Packet::default().text(&path).bool(false))));
                may_read &= self.ask(by, &std::mem::take(&mut batch))? != NO_AUTH;
            }
            batch.extend(may_read.then(|| request.clone()));
            // In read-only mode, ZooKeeper's refusal of a change overtakes the replies to earlier
            // queries.
            if self.args.read_only {
                self.ask(by, &std::mem::take(&mut batch))?;
            }
        }
        self.ask(by, &batch).map(drop)
    }

    /// Returns the error code of the last reply.
    fn ask(&mut self, by: usize, requests: &[(i32, Request)]) -> io::Result<i32> {
        for (xid, (operation, body)) in requests {
            let mut body = body.clone();
            if *operation == SET_WATCHES {
                let ago = i64::from_be_bytes(body.take());
                let (epoch, count) = (self.zxid >> 32, self.zxid & 0xffff_ffff);
                let since = epoch << 32 | (count - ago).max(0);
                body = joined(Packet::default().long(since), body);
            }
            self.clients[by].send(&joined(Packet::default().int(*xid).int(*operation), body))?;
        }
        let (mut code, mut asked) = (0, requests.iter().peekable());
        while let Some((_, (operation, _))) = asked.peek() {
            let mut packet = self.clients[by].receive()?;
            // An accepted difference: our reply to `setWatches` does not advance the client's zxid.
            if *operation == SET_WATCHES && packet.clone().next_int() != -1 {
                packet.0[4..12].fill(0);
            }
            let mut header = packet.clone();
            if header.next_int() != -1 {
                (self.zxid, code) = (self.zxid.max(header.next_long()), header.next_int());
                asked.next();
            }
            self.hear(by, *operation, packet);
        }
        Ok(code)
    }

    fn hear(&mut self, by: usize, operation: i32, packet: Packet) {
        let zxids = match (self.args.read_only, self.args.theirs_is_3_9) {
            (true, _) => Zxids::None,
            (_, true) => Zxids::All,
            (_, false) => Zxids::NotOfEvents,
        };
        let text = normalized(operation, packet, &self.sessions(), zxids);
        self.heard.push(format!("{by}: {text}"));
    }

    fn sessions(&self) -> Vec<i64> {
        self.clients
            .iter()
            .map(|client| client.session.id)
            .collect()
    }
}

fn compare(args: &Args) -> io::Result<Result<usize, String>> {
    let connect = |port| Server::connect(port, args);
    let mut servers = [connect(args.ours)?, connect(args.theirs)?];
    let (mut random, begin) = (Random(args.seed), Instant::now());
    let (mut recent, mut count) = (VecDeque::new(), 0);
    for number in (0..).take_while(|_| begin.elapsed() < Duration::from_secs(args.seconds)) {
        let step = Step::draw(&mut random, number, args);
        let asked = step.lines();
        count += asked.len();
        recent.extend(asked);
        let [ours, theirs] = servers.each_mut().map(|server| {
            if let Err(error) = server.take(&step) {
                server.heard.push(format!("port {}: {error}", server.port));
            }
            std::mem::take(&mut server.heard)
        });
        let same = ours
            .iter()
            .zip(&theirs)
            .take_while(|(one, other)| one == other)
            .count();
        recent.extend(ours[..same].iter().map(|line| format!("    {line:.300}")));
        if ours != theirs {
            let (recent, ours, theirs) = (
                Vec::from(recent).join("\n"),
                ours.get(same).map_or("nothing", |line| line),
                theirs.get(same).map_or("nothing", |line| line),
            );
            return Ok(Err(format!(
                "after {count} requests:\n{recent}\nours:   {ours}\ntheirs: {theirs}"
            )));
        }
        recent.drain(..recent.len().saturating_sub(SHOWN));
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
