//! The clients of a stall (`test_support::stalls`): the holder of a lock, a watcher, and a rival
//! that tries to take the lock.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::Duration;

use test_support::network::{CLIENT_PORT, addr};
use test_support::servers::SERVERS;
use test_support::stalls::{Cast, Observer, Outcome, Witness};
use test_support::zookeeper::{Client, EXISTS, PING, Packet, SET, Session};

const HOLDER_TIMEOUT: Duration = Duration::from_secs(10);
/// The watcher's session outlasts the stall, so only its watch is a reason to send it away.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);
const EPHEMERAL: i32 = 1;

fn open(server: usize, max_wait: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((addr(server), CLIENT_PORT))?;
    stream.set_read_timeout(Some(max_wait))?;
    Ok(stream)
}

/// A third of the timeout is the interval of Java's pings, and its limit for their answers.
fn connect(server: usize, session: Session, timeout: Duration) -> io::Result<Client> {
    let stream = open(server, HOLDER_TIMEOUT.min(timeout / 3))?;
    Client::begin(Box::new(stream), session, 0, timeout.as_millis() as i32)
}

fn hold(mut server: usize, mut client: Client, is_connected: Arc<AtomicBool>) -> Witness {
    Box::new(move || {
        let pinged = client
            .request(PING, Packet::default())
            .and_then(|_| client.receive());
        // The pause between pings, which ends with the connection.
        if pinged.is_ok()
            && client
                .receive()
                .is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
        {
            return None;
        }
        is_connected.store(false, Relaxed);
        // The mean pause of Java's client.
        sleep(Duration::from_millis(500));
        server = server % SERVERS + 1;
        if let Ok(moved) = connect(server, client.session, HOLDER_TIMEOUT)
            && moved.session == client.session
        {
            client = moved;
            is_connected.store(true, Relaxed);
        }
        Some(Outcome::SentAway)
    })
}

fn watch(mut client: Client) -> Witness {
    Box::new(move || {
        sleep(Duration::from_millis(500));
        match client
            .request(PING, Packet::default())
            .and_then(|_| client.receive())
        {
            Ok(mut packet) => (packet.next_int() == -1).then_some(Outcome::Heard),
            Err(_) => Some(Outcome::SentAway),
        }
    })
}

pub(crate) struct Rival {
    server: usize,
    client: Option<Client>,
    path: String,
    is_holder_connected: Arc<AtomicBool>,
}

impl Rival {
    fn succeeds(&mut self, request: impl FnOnce(&mut Client) -> io::Result<i32>) -> bool {
        let client = self
            .client
            .take()
            .or_else(|| connect(self.server, Session::default(), LONG_TIMEOUT).ok());
        client.is_some_and(|mut client| {
            let code = request(&mut client).ok();
            self.client = code.map(|_| client);
            code == Some(0)
        })
    }
}

impl Observer for Rival {
    fn leader() -> Option<usize> {
        let leads = |server| {
            let (mut stream, mut text) = (open(server, HOLDER_TIMEOUT).ok()?, String::new());
            stream.write_all(b"srvr").ok()?;
            stream.read_to_string(&mut text).ok()?;
            Some(text.split_once("Mode: ")?.1.starts_with("leader"))
        };
        let all: Vec<bool> = (1..=SERVERS).map(leads).collect::<Option<_>>()?;
        Some(1 + all.iter().position(|leads| *leads)?)
    }

    fn cast(victim: usize, name: &str) -> Option<Cast<Self>> {
        let path = format!("/{name}");
        let mut watcher = connect(victim, Session::default(), LONG_TIMEOUT).ok()?;
        assert_eq!(watcher.create(&path, 0).ok()?, 0);
        watcher
            .call(EXISTS, Packet::default().text(&path).bool(true))
            .ok()?;
        let mut holder = connect(victim, Session::default(), HOLDER_TIMEOUT).ok()?;
        assert_eq!(holder.create(&format!("{path}/lock"), EPHEMERAL).ok()?, 0);
        let is_holder_connected = Arc::new(AtomicBool::new(true));
        Some(Cast {
            holder: hold(victim, holder, is_holder_connected.clone()),
            waiters: vec![("watcher", watch(watcher))],
            observer: Self {
                server: victim % SERVERS + 1,
                client: None,
                path,
                is_holder_connected,
            },
        })
    }

    fn write(&mut self, is_awaited: bool) -> bool {
        let path = if is_awaited { &self.path } else { "/" };
        let body = Packet::default()
            .text(path)
            .text(&"x".repeat(10_000))
            .int(-1);
        self.succeeds(|client| Ok(client.call(SET, body)?.0))
    }

    fn find_loss(&mut self) -> Option<String> {
        let lock = format!("{}/lock", self.path);
        self.succeeds(|client| client.create(&lock, EPHEMERAL))
            .then(|| {
                if self.is_holder_connected.load(Relaxed) {
                    "the lock has two holders".into()
                } else {
                    "the holder has had no time to move".into()
                }
            })
    }
}
