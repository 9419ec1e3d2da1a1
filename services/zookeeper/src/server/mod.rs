//! Serves the clients: one thread with one event loop.
//!
//! Each connection sees its own requests in order, and an event before the reply to any later request. Replies and events come from the
//! state machine in the order of the log.

mod maintenance;
mod members;
mod operators;
mod requests;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::clients::{cut_off, due, failed};
use mio::{Events, Interest, Poll, Token, Waker};
use net::Stream;
use ringraft::{CompletionQueue, Index, Node, Role, Watch};

use crate::clients::connection::Connection;
use crate::clients::{Clients, MAX_CLIENTS};
use crate::config::Config;
use crate::listener::Listener;
use crate::protocol::jute::Malformed;
use crate::store::notifications::{News, Shared};

/// The first of the listeners.
const LISTENERS: usize = usize::MAX - 8;
const WAKER: Token = Token(usize::MAX);
/// Tags of the server's own requests, which no connection has.
const IGNORED: u64 = u64::MAX;
const EXPIRED_NODES: u64 = u64::MAX - 1;

/// After a request or a reply, the loop polls for the next one for this long before it sleeps.
const SPIN: Duration = Duration::from_micros(50);
/// A request that found no room in the node is tried again after this time, or with the next answer.
const RETRY: Duration = Duration::from_millis(1);
/// Timers and faults are looked at so often.
const CHECK: Duration = Duration::from_millis(50);
/// Containers that were left, and nodes whose time is over, are looked for so often.
const SCAN: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;
const MAX_ACCEPTS: usize = 256;
/// Reasons for ending a connection.
const NO_LEADER: &str = "this server knows no leader";
const NO_MEMBER: &str = "this server is no member";

/// Why [`Server::run`] has ended.
#[derive(Debug)]
pub(crate) enum Exit {
    Asked,
    Fault(String),
}

pub(crate) struct Server {
    config: Config,
    node: Node,
    watch: Watch,
    shared: Shared,
    completions: CompletionQueue,
    poll: Poll,
    listeners: Vec<Listener>,
    clients: Clients,
    /// Connections whose next request has found no room in the node.
    refused: Vec<usize>,
    refused_at: Instant,
    /// A request went to the node in this turn of the loop.
    has_asked: bool,
    /// The data takes as much as the configuration allows.
    is_full: bool,
    news: Vec<(Index, News)>,
    buffer: Box<[u8]>,
    encoded: Vec<u8>,
    /// The term in which this server leads, and has given all sessions their full time.
    leading: Option<u64>,
    members: members::Leading,
    /// When this server has last told the leader which sessions are alive, or has ended others as the leader.
    kept_sessions: Instant,
    /// Since when no leader is known.
    alone_since: Option<Instant>,
    received: u64,
    started: Instant,
    /// When this turn of the loop has begun.
    now: Instant,
}

/// What becomes of a packet.
enum Taken {
    Yes,
    /// It waits for earlier requests, or for room.
    Later,
}

impl Server {
    pub(crate) fn bind(
        config: Config,
        node: Node,
        shared: Shared,
        mut listeners: Vec<Listener>,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        for (at, listener) in listeners.iter_mut().enumerate() {
            let (socket, token) = (&mut listener.socket, Token(LISTENERS + at));
            poll.registry()
                .register(socket, token, Interest::READABLE)?;
        }
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let for_news = waker.clone();
        // Waking fails only after the poll, and thus this loop, is gone.
        shared.on_news(move || drop(for_news.wake()));
        let completions = node.completion_queue(move || drop(waker.wake()));
        Ok(Self {
            config,
            watch: node.watch(),
            completions: completions
                .ok_or_else(|| io::Error::other("the node has no queue left"))?,
            node,
            shared,
            poll,
            listeners,
            clients: Clients::default(),
            refused: Vec::new(),
            refused_at: Instant::now(),
            has_asked: false,
            is_full: false,
            news: Vec::new(),
            buffer: vec![0; READ_BYTES].into(),
            encoded: Vec::new(),
            leading: None,
            members: members::Leading::default(),
            kept_sessions: Instant::now(),
            alone_since: None,
            received: 0,
            started: Instant::now(),
            now: Instant::now(),
        })
    }

    /// Serves clients until `stop` is set or the node fails.
    pub(crate) fn run(&mut self, stop: &AtomicBool) -> io::Result<Exit> {
        let mut events = Events::with_capacity(1024);
        let (mut last_request, mut last_check, mut last_scan) =
            (Instant::now(), Instant::now(), Instant::now());
        loop {
            let delivered = self.deliver();
            // An answer has made room, or something else has meanwhile.
            if delivered > 0 || self.refused_at.elapsed() >= RETRY {
                let refused = std::mem::take(&mut self.refused);
                refused
                    .into_iter()
                    .for_each(|at| self.clients.mark_ready(at));
            }
            let is_awake =
                delivered > 0 || last_request.elapsed() < SPIN || !self.clients.ready.is_empty();
            self.wait(&mut events, is_awake)?;
            let mut work = delivered;
            for event in &events {
                work += 1;
                match event.token() {
                    WAKER => {}
                    Token(at) if at >= LISTENERS => self.listeners[at - LISTENERS].has_more = true,
                    Token(at) => {
                        if let Some(connection) = self.clients.at(at) {
                            connection.is_readable |= event.is_readable() || event.is_error();
                            connection.is_ending |= event.is_read_closed() || event.is_error();
                            self.clients.mark_ready(at);
                        }
                    }
                }
            }
            for at in 0..self.listeners.len() {
                work += self.accept(at);
            }
            work += self.serve();
            // Pings and closed connections bring no reply that is worth waiting for.
            if std::mem::take(&mut self.has_asked) || delivered > 0 {
                last_request = Instant::now();
            } else if work == 0 {
                std::thread::yield_now();
            }
            if last_check.elapsed() >= CHECK {
                last_check = Instant::now();
                let state = self.watch.state();
                if let Some(fault) = state.error {
                    return Ok(Exit::Fault(fault.to_string()));
                }
                if stop.load(Ordering::Relaxed) {
                    return Ok(Exit::Asked);
                }
                let leads = state.role == Role::Leader;
                self.check_leader(state.leader.is_some());
                self.check_memory();
                self.forget_watches();
                self.keep_sessions(leads.then_some(state.term));
                if leads && last_scan.elapsed() >= SCAN {
                    last_scan = Instant::now();
                    self.scan();
                }
                if leads {
                    self.keep_configuration(state.term);
                }
            }
        }
    }

    fn wait(&mut self, events: &mut Events, is_awake: bool) -> io::Result<()> {
        let poll = &mut self.poll;
        let mut polled = Ok(());
        match is_awake {
            true => polled = poll.poll(events, Some(Duration::ZERO)),
            false => {
                let has_refused = !self.refused.is_empty();
                let timeout = if has_refused { RETRY } else { CHECK };
                events.clear();
                self.completions
                    .sleep(|| polled = poll.poll(events, Some(timeout)));
            }
        }
        match polled {
            Err(error) if error.kind() == ErrorKind::Interrupted => {
                events.clear();
                Ok(())
            }
            other => other,
        }
    }

    /// Passes on replies and news. The state machine hands over the news of an entry before it answers, so before each reply there may be
    /// more.
    fn deliver(&mut self) -> usize {
        let Self {
            shared,
            news,
            completions,
            clients,
            ..
        } = self;
        let now = Instant::now();
        let mut hear = |clients: &mut Clients| {
            shared.take(news);
            let count = news.len();
            news.drain(..)
                .for_each(|(index, news)| clients.hear(index, news, now));
            count
        };
        let (mut count, mut expired) = (hear(clients), Vec::new());
        count += completions.drain(usize::MAX, |completion| {
            hear(clients);
            match completion.tag {
                IGNORED => {}
                EXPIRED_NODES => expired.extend_from_slice(completion.reply),
                id => {
                    let zxid = shared.figures().zxid.load(Ordering::Relaxed);
                    clients.complete(id, completion.result, completion.reply, now, zxid);
                }
            }
        });
        if !expired.is_empty() {
            self.delete_expired(&expired);
        }
        count
    }

    /// Takes new connections of a listener.
    fn accept(&mut self, listener: usize) -> usize {
        let mut count = 0;
        while self.listeners[listener].has_more && count < MAX_ACCEPTS {
            match self.listeners[listener].accept() {
                Ok(Some((stream, peer))) => {
                    count += 1;
                    let is_admin = self.listeners[listener].is_admin;
                    self.admit(stream, peer, is_admin);
                }
                Ok(None) => {}
                Err(error) => {
                    if let Some(suppressed) = due("accept") {
                        tracing::warn!(suppressed, "client not accepted: {error}");
                    }
                    break;
                }
            }
        }
        count
    }

    fn admit(&mut self, mut stream: Stream, peer: SocketAddr, is_admin: bool) {
        let (same, most) = (self.clients.from(peer.ip()), self.config.max_connections);
        if most > 0 && same >= most || self.clients.len() >= MAX_CLIENTS {
            if let Some(suppressed) = due("reject") {
                let connected = self.clients.len();
                tracing::warn!(client = %peer, connected, suppressed, "client rejected: it has {same} connections (maxClientCnxns)");
            }
            return;
        }
        let (at, both) = (
            self.clients.next_place(),
            Interest::READABLE | Interest::WRITABLE,
        );
        let socket = &mut stream.socket;
        let registered = self.poll.registry().register(socket, Token(at), both);
        if let Err(error) = registered.and_then(|()| socket.set_nodelay(true)) {
            failed(peer, &error);
            return self.clients.give_back(at);
        }
        let mut connection = Connection::new(stream, peer);
        connection.is_admin = is_admin;
        self.clients.insert(at, connection);
    }

    /// Reads, takes and sends for all connections that have something to do.
    fn serve(&mut self) -> usize {
        let ready = std::mem::take(&mut self.clients.ready);
        if !ready.is_empty() {
            self.now = Instant::now();
        }
        let refused_before = self.refused.len();
        for at in &ready {
            let Some(mut connection) = self.clients.take(*at) else {
                continue;
            };
            connection.is_queued = false;
            let was_alive = connection.is_alive;
            let goes_on = self.serve_one(&mut connection, *at);
            if connection.is_alive && !was_alive {
                self.clients.heard.push(*at);
            }
            let goes_on = goes_on.inspect_err(|error| failed(connection.peer, error));
            if goes_on.is_ok_and(|goes_on| goes_on) {
                self.clients.put(*at, connection);
            } else {
                let _ = self
                    .poll
                    .registry()
                    .deregister(&mut connection.stream.socket); // Closing it does the same.
                self.clients.end(*at, &connection);
            }
        }
        let refused = self.refused.len() - refused_before;
        if refused > 0 {
            self.refused_at = Instant::now();
        }
        ready.len() - refused
    }

    /// Returns whether the connection goes on.
    fn serve_one(&mut self, connection: &mut Connection, at: usize) -> io::Result<bool> {
        while !connection.is_closing {
            match self.take_packets(connection, at) {
                Ok(Taken::Later) => break,
                Ok(Taken::Yes) if connection.is_readable => connection.read(&mut self.buffer)?,
                Ok(Taken::Yes) => break,
                Err(Malformed) => {
                    cut_off(connection.peer, "it has sent what is no request");
                    return Ok(false);
                }
            }
        }
        let is_sent = connection.write()?;
        let is_over = connection.is_closing || connection.has_ended;
        let is_done = is_sent && connection.pending.is_empty();
        Ok(!(connection.is_cut || is_over && is_done))
    }
}
