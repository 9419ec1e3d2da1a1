//! Sends the same random requests to this server and to another one, such as ZooKeeper's own, and compares every packet that comes back.
//! `tests/clients/run differential` starts both servers and this program.
//!
//! Both have to be new and alone, with `extendedTypesEnabled`, all four-letter words, the provider for SASL, and the super user
//! `super:test`. Times, epochs and the ids of sessions differ, and the order of children; all else has to be equal. Watches are neither
//! checked nor removed: ZooKeeper 3.8 takes those of other clients for the client's own. A difference is shown with the requests before it.

mod replies;
mod requests;
mod words;

use std::collections::VecDeque;
use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use test_support::zookeeper::{CLOSE, Client, EXISTS, GET, PING, Packet, Session};

use crate::replies::normalized;
use crate::requests::{Random, Request, SET_WATCHES, credentials, joined, request};

/// Clients that stay. The place after them is that of a guest, who logs in with odd credentials and leaves soon.
const CLIENTS: usize = 3;
/// Requests shown with a difference.
const SHOWN: usize = 60;
const AUTH: i32 = 100;
const SET_ACL: i32 = 7;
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
    /// The other server is ZooKeeper 3.9: its events have a zxid, and its `exists` needs the right to read, so none is sent
    #[arg(long)]
    theirs_is_3_9: bool,
}

/// What happens on both servers, one after the other.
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
    Words,
}

impl Step {
    fn draw(random: &mut Random, args: &Args) -> Self {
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
        for _ in 0..1 + random.below(args.at_once) {
            let (operation, body) = request(random, by);
            let operation = if operation == EXISTS && args.theirs_is_3_9 {
                GET
            } else {
                operation
            };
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
            0 => Self::Words,
            _ => Self::Ask { by, requests },
        }
    }

    fn lines(&self) -> Vec<String> {
        let (by, all) = match self {
            Self::Ask { by, requests } => (*by, requests.clone()),
            Self::Visit { logins, requests } => (CLIENTS, [&logins[..], requests].concat()),
            Self::Words => return vec!["four-letter words".into()],
        };
        let line = |(xid, (operation, body)): (i32, Request)| {
            let text = String::from_utf8_lossy(&body.0).replace('\0', "");
            format!("client {by}: xid {xid} operation {operation} {text:?}")
        };
        all.into_iter().map(line).collect()
    }
}

struct Server {
    port: u16,
    clients: Vec<Client>,
    /// The last change that it has named.
    zxid: i64,
    event_zxids: bool,
    /// Since the last comparison.
    heard: Vec<String>,
}

impl Server {
    fn connect(port: u16, event_zxids: bool) -> io::Result<Self> {
        let clients = (0..CLIENTS).map(|_| Client::connect(port, Session::default(), TIMEOUT_MS));
        let mut clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
        // Two of them are known by a password.
        for (client, user) in clients.iter_mut().zip(["first:1", "second:2"]) {
            client.call(AUTH, Packet::default().int(0).text("digest").text(user))?;
        }
        Ok(Self {
            port,
            clients,
            zxid: 0,
            event_zxids,
            heard: Vec::new(),
        })
    }

    fn take(&mut self, step: &Step) -> io::Result<()> {
        match step {
            Step::Ask { by, requests } => drop(self.ask(*by, requests)?),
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
        let guest = Client::connect(self.port, Session::default(), TIMEOUT_MS)?;
        let session = guest.session;
        self.clients.push(guest);
        for login in logins {
            if self.ask(CLIENTS, std::slice::from_ref(login))? != 0 {
                self.heard.push(format!(
                    "closed: {}",
                    self.clients[CLIENTS].receive().is_err()
                ));
                self.clients[CLIENTS] = Client::connect(self.port, session, TIMEOUT_MS)?;
            }
        }
        self.ask(CLIENTS, &[(1, (107, Packet::default()))])?;
        self.ask(CLIENTS, requests)?;
        self.ask(CLIENTS, &[(2, (CLOSE, Packet::default()))])?;
        self.clients.pop();
        Ok(())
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
            let packet = self.clients[by].receive()?;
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
        let text = normalized(operation, packet, &self.sessions(), self.event_zxids);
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
    let connect = |port| Server::connect(port, args.theirs_is_3_9);
    let mut servers = [connect(args.ours)?, connect(args.theirs)?];
    let (mut random, begin) = (Random(args.seed), Instant::now());
    let (mut recent, mut count) = (VecDeque::new(), 0);
    while begin.elapsed() < Duration::from_secs(args.seconds) {
        let step = Step::draw(&mut random, args);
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
        recent.extend(ours[..same].iter().map(|line| format!("    {line}")));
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
