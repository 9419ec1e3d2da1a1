//! A client that reads, writes and watches nodes, and checks what it sees.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringraft::sim::linear::register::Kind;
use test_support::error::{Error, Fallible};
use test_support::history::{Operation, Record, event};
use test_support::network::{CLIENT_PORT, addr};
use test_support::rng::Rng;
use test_support::servers::SERVERS;
use test_support::zookeeper::{self as client, CLOSE, Client, GET, Packet, SET, SYNC, Session};

const NODES: usize = 5;
const TIMEOUT_MS: i32 = 3000;
/// After the last fault, everything has to work again within this time.
const DEADLINE: Duration = Duration::from_secs(60);
const WATCH_EVENT: i32 = -1;
const DATA_CHANGED: i32 = 3;

fn node(number: usize) -> String {
    format!("/node-{number}")
}

/// Why a step has not ended.
enum Stop {
    /// The connection was lost: its requests may have taken effect.
    Lost,
    Violation(String),
}

impl From<io::Error> for Stop {
    fn from(_: io::Error) -> Self {
        Self::Lost
    }
}

pub(crate) struct Player {
    number: usize,
    rng: Rng,
    client: Option<Client>,
    session: Session,
    /// The last change that it knows of.
    seen: i64,
    /// Nodes that it watches, with the last change when it began.
    watched: HashMap<String, i64>,
    /// Counts the values that it has written.
    written: i64,
    pub(crate) records: Vec<Record>,
    pub(crate) sessions: usize,
    pub(crate) events: usize,
}

impl Player {
    pub(crate) fn new(seed: u64, number: u64) -> Self {
        Self {
            number: number as usize,
            rng: Rng::new(seed, "client", number),
            client: None,
            session: Session::default(),
            seen: 0,
            watched: HashMap::new(),
            written: 0,
            records: Vec::new(),
            sessions: 0,
            events: 0,
        }
    }

    pub(crate) fn play(&mut self, stop: &AtomicBool) -> Fallible<()> {
        while !stop.load(Ordering::Relaxed) {
            match self.step() {
                Ok(()) => {}
                Err(Stop::Lost) => {
                    self.client = None;
                    thread::sleep(self.rng.millis(1, 50));
                }
                Err(Stop::Violation(what)) => {
                    return Err(Error::Violation(format!("client {}: {what}", self.number)));
                }
            }
        }
        // Some sessions end, and others expire.
        if self.rng.flip()
            && let Some(client) = &mut self.client
        {
            // It may be lost, and the session expires.
            let _ = client.request(CLOSE, Packet::default());
        }
        self.client = None;
        Ok(())
    }

    fn connect(&mut self) -> Result<(), Stop> {
        let server = 1 + self.rng.below(SERVERS);
        let target = format!("{}:{CLIENT_PORT}", addr(server));
        let client = Client::connect_to(&target, self.session, self.seen, TIMEOUT_MS)?;
        // A watch belongs to its connection.
        self.watched.clear();
        if client.session.id == 0 {
            // It has expired, and the client is told.
            self.session = Session::default();
            return Err(Stop::Lost);
        }
        if self.session.id != 0 && client.session.id != self.session.id {
            return Err(Stop::Violation("its session was replaced silently".into()));
        }
        if self.session.id == 0 {
            self.session = client.session;
            self.sessions += 1;
            self.client = Some(client);
            let path = format!("/ephemeral/{:x}", self.session.id);
            self.call(client::CREATE, client::create(&path, 1))?;
            return Ok(());
        }
        self.client = Some(client);
        Ok(())
    }

    fn step(&mut self) -> Result<(), Stop> {
        if self.client.is_none() {
            self.connect()?;
        }
        let path = node(self.rng.below(NODES));
        match self.rng.below(10) {
            0..4 => self.write(&path),
            4..8 => self.read(&path),
            8 => self.look(&path, true).map(drop),
            _ => self.look(&path, false).map(drop),
        }
    }

    /// Sends a request and waits for its reply. Events may come before it.
    fn call(&mut self, operation: i32, body: Packet) -> Result<(i32, Packet), Stop> {
        let client = self.client.as_mut().ok_or(Stop::Lost)?;
        let sent = client.request(operation, body)?;
        loop {
            let mut packet = client.receive()?;
            let (xid, zxid, code) = (packet.next_int(), packet.next_long(), packet.next_int());
            if xid == WATCH_EVENT {
                let (kind, _, path) = (packet.next_int(), packet.next_int(), packet.next_text());
                self.events += 1;
                if kind != DATA_CHANGED || self.watched.remove(&path).is_none() {
                    let what = format!("an event of {path} without a watch, or a second one");
                    return Err(Stop::Violation(what));
                }
                continue;
            }
            if xid != sent {
                return Err(Stop::Violation(format!(
                    "a reply to {xid} instead of {sent}"
                )));
            }
            if zxid < self.seen {
                let what = format!("state 0x{zxid:x} after 0x{:x}", self.seen);
                return Err(Stop::Violation(what));
            }
            self.seen = zxid;
            return Ok((code, packet));
        }
    }

    fn write(&mut self, path: &str) -> Result<(), Stop> {
        self.written += 1;
        // No other client writes it.
        let value = self.written * 1000 + self.number as i64;
        let at = self.begin(path, Kind::Write(value));
        let body = Packet::default()
            .text(path)
            .text(&value.to_string())
            .int(-1);
        let (code, _) = self.call(SET, body)?;
        match code {
            0 => self.end(at),
            code => return Err(Stop::Violation(format!("error {code} for a write"))),
        }
        Ok(())
    }

    /// Reads what was acknowledged before.
    fn read(&mut self, path: &str) -> Result<(), Stop> {
        let at = self.begin(path, Kind::Read(None));
        self.call(SYNC, Packet::default().text(path))?;
        let value = self.look(path, false)?;
        self.records[at].operation = Operation::Register(Kind::Read(value));
        self.end(at);
        Ok(())
    }

    /// Reads the state of its server.
    fn look(&mut self, path: &str, with_watch: bool) -> Result<Option<i64>, Stop> {
        let body = Packet::default().text(path).bool(with_watch);
        let (code, mut reply) = self.call(GET, body)?;
        if code != 0 {
            return Err(Stop::Violation(format!("error {code} for a read")));
        }
        let value = reply.next_text().parse().ok();
        reply.next_long();
        let changed = reply.next_long();
        if let Some(known) = self.watched.get(path)
            && changed > *known
        {
            return Err(Stop::Violation(format!(
                "no event of {path}, which has changed"
            )));
        }
        if with_watch {
            self.watched.insert(path.to_owned(), changed);
        }
        Ok(value)
    }

    fn begin(&mut self, path: &str, kind: Kind) -> usize {
        self.records.push(Record {
            client: self.number,
            key: path.to_owned(),
            call: event(),
            ret: u64::MAX,
            at: Instant::now(),
            operation: Operation::Register(kind),
        });
        self.records.len() - 1
    }

    fn end(&mut self, at: usize) {
        (self.records[at].ret, self.records[at].at) = (event(), Instant::now());
    }
}

/// A client of one server that works as it should, within the deadline.
fn until<T>(
    what: &str,
    server: usize,
    mut work: impl FnMut(&mut Client) -> io::Result<Option<T>>,
) -> Fallible<T> {
    let (begin, target) = (Instant::now(), format!("{}:{CLIENT_PORT}", addr(server)));
    while begin.elapsed() < DEADLINE {
        let client = Client::connect_to(&target, Session::default(), 0, TIMEOUT_MS);
        if let Ok(Some(found)) = client.and_then(|mut client| {
            let found = work(&mut client)?;
            client.request(CLOSE, Packet::default())?;
            Ok(found)
        }) {
            return Ok(found);
        }
        thread::sleep(Duration::from_millis(50));
    }
    Err(Error::Violation(format!(
        "not within {DEADLINE:?} on server {server}: {what}"
    )))
}

/// Creates the nodes that the clients use.
pub(crate) fn prepare() -> Fallible<()> {
    until("the first nodes are created", 1, |client| {
        let mut paths: Vec<String> = (0..NODES).map(node).collect();
        paths.push("/ephemeral".into());
        for path in paths {
            client.create(&path, 0)?;
            let body = Packet::default().text(&path).text("").int(-1);
            client.call(SET, body)?;
        }
        Ok(Some(()))
    })
}

/// Reads all nodes from all servers, and waits until the ephemeral ones are gone.
pub(crate) fn compare_servers(records: &mut Vec<Record>) -> Fallible<()> {
    for server in 1..=SERVERS {
        for number in 0..NODES {
            let path = node(number);
            let call = event();
            let value = until("a read", server, |client| {
                client.call(SYNC, Packet::default().text(&path))?;
                let (code, mut reply) =
                    client.call(GET, Packet::default().text(&path).bool(false))?;
                Ok((code == 0).then(|| reply.next_text().parse().ok()))
            })?;
            records.push(Record {
                client: 1000 + server,
                key: path,
                call,
                ret: event(),
                at: Instant::now(),
                operation: Operation::Register(Kind::Read(value)),
            });
        }
        until("no ephemeral node is left", server, |client| {
            client.call(SYNC, Packet::default().text("/"))?;
            let children = Packet::default().text("/ephemeral").bool(false);
            let (code, mut reply) = client.call(8, children)?;
            Ok((code == 0 && reply.next_int() == 0).then_some(()))
        })?;
    }
    Ok(())
}
