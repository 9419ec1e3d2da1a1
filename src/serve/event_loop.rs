//! The event loop: the thread that serves the connections of clients. In each turn, a connection
//! gets one read, and one write for all its answers.
//!
//! Invariants:
//! - The thread waits for no socket, no disk and no user code, so one client delays no other.
//! - The number of a connection is reused only after its last request has ended, so no answer
//!   reaches another client.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{io, mem};

use net::Listener;
use net::channel::{Channel, ChannelError, Poller, Registry, Terms};
use ringraft_session::wire::{self, Outcome, Role, Status};

use crate::node::Node;
use crate::node::watch::Watch;
use crate::request::completion_queue::CompletionQueue;
use crate::request::table::Table;
use crate::serve::answers::{Answers, Purpose, Tag, send_status};
use crate::serve::feeder::Feeder;
use crate::serve::options::ServeOptions;
use crate::serve::owner::Owner;
use crate::serve::requests::{InFlight, Requests, Sender};
use crate::serve::role::RoleJudge;
use crate::state_machine::Kind;
use crate::util::clock::micros;
use crate::util::log_limiter::LogLimiter;

/// The number of the listening socket. No connection has it.
const LISTENER: usize = 1 << 30;
/// The most connections in their handshake. A further one replaces the oldest.
const MAX_HANDSHAKES: usize = 128;
const HANDSHAKE_TIMEOUT_US: u64 = 5_000_000;
/// A client that keeps sending for so long without an answer gets the status, because its ping
/// waits behind its requests. It is far below any useful `connection_timeout` of a client.
const MAX_UNANSWERED_US: u64 = 100_000;
/// The interval at which timeouts are checked and idle buffers released.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a node that is about to be fit is checked.
const SETTLING_TICK: Duration = Duration::from_millis(10);
/// The most new connections, and the most answers, in one turn.
const TURN_ACCEPTS: usize = 8;
const TURN_ANSWERS: usize = 4096;

/// The state that the thread shares with its `Server`.
#[derive(Debug)]
pub(super) struct Control {
    pub(super) clients: AtomicUsize,
    pub(super) table: Arc<Table>,
    is_closed: AtomicBool,
    waker: net::Waker,
}

impl Control {
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.waker.wake();
    }
}

impl Wake for Control {
    fn wake(self: Arc<Self>) {
        self.waker.wake();
    }
}

#[derive(Default)]
struct Connection {
    /// `None` once it is closed.
    link: Option<Box<Link>>,
    in_flight: InFlight,
    /// The connection has finished its handshake, and counts against the limit.
    is_client: bool,
    is_due: bool,
    /// The client has received a part of a long answer since the last visit.
    has_delivered: bool,
    /// The feeder reads nothing for the connection.
    is_paused: bool,
}

struct Link {
    channel: Channel,
    addr: SocketAddr,
    owner: Owner,
    /// When the connection is closed, unless a client makes progress before.
    deadline_us: u64,
    /// When the first bytes arrived after the last ones that the client was sent.
    unanswered_since_us: Option<u64>,
}

#[derive(Default)]
struct Connections {
    /// By their numbers.
    all: Vec<Connection>,
    free: Vec<usize>,
    /// The connections to visit in this turn.
    due: VecDeque<usize>,
    /// The connections in their handshake, the oldest first.
    handshakes: VecDeque<usize>,
}

impl Connections {
    /// Makes a connection due, and returns it.
    #[inline]
    fn touch(&mut self, number: usize) -> &mut Connection {
        let connection = &mut self.all[number];
        if !mem::replace(&mut connection.is_due, true) {
            self.due.push_back(number);
        }
        connection
    }
}

pub(super) struct EventLoop {
    control: Arc<Control>,
    options: ServeOptions,
    terms: Terms,
    poller: Poller,
    registry: Registry,
    listener: Listener,
    /// Connections may wait at the listener.
    may_accept: bool,
    /// The last accept has failed; the next tick tries again.
    is_exhausted: bool,
    connections: Connections,
    queue: CompletionQueue,
    watch: Watch,
    requests: Requests,
    now_us: u64,
    role: RoleJudge,
    refusals: LogLimiter,
}

impl EventLoop {
    pub(super) fn new(
        node: Node,
        mut listener: Listener,
        options: ServeOptions,
    ) -> io::Result<(Self, Arc<Control>)> {
        let (poller, registry) = Poller::new()?;
        registry.listen(&mut listener, LISTENER)?;
        let waker = registry.waker.clone();
        let queue = node.completion_queue(move || waker.wake());
        let queue = queue.ok_or_else(|| {
            io::Error::other("cannot serve clients: all completion queues of the node are in use")
        })?;
        let shared = node.shared();
        let status = Status {
            cluster: shared.cluster(),
            group: shared.group,
            node: shared.id.0,
            max_in_flight: options.max_in_flight as u32,
            max_request_bytes: options.max_request_bytes as u32,
            role: Role::OutOfService,
            has_sessions: shared.machine.kind == Kind::Sessions as u16,
            takes_claims: false,
            generation: None,
        };
        let control = Arc::new(Control {
            clients: AtomicUsize::new(0),
            table: shared.table.clone(),
            is_closed: AtomicBool::new(false),
            waker: registry.waker.clone(),
        });
        let event_loop = Self {
            control: control.clone(),
            terms: Terms {
                guard: options.guard.clone(),
                versions: wire::VERSIONS,
                node: status.node.into(),
                max_body_bytes: options.max_request_bytes + wire::REQUEST_OVERHEAD,
            },
            listener,
            may_accept: true,
            is_exhausted: false,
            connections: Connections::default(),
            watch: node.watch(),
            requests: Requests {
                queue: queue.id(),
                feeder: Feeder::start(
                    node.clone(),
                    registry.waker.clone(),
                    options.max_hold_bytes,
                )?,
                answers: Answers {
                    has_sessions: status.has_sessions,
                    max_unsent_bytes: options.max_unsent_bytes,
                },
                status,
                encoded: Vec::new(),
                node_for_sessions: node.with_attempt_timeout(Duration::MAX),
                node,
            },
            now_us: 0,
            role: RoleJudge::default(),
            refusals: LogLimiter::default(),
            options,
            poller,
            registry,
            queue,
        };
        Ok((event_loop, control))
    }

    pub(super) fn run(mut self) {
        let (waker, mut next_tick_us) = (Waker::from(self.control.clone()), 0);
        while !self.control.is_closed.load(Ordering::Acquire) {
            self.now_us = self.requests.node.shared().clock.now_us();
            let has_ended = self.follow_node(&waker);
            self.accept();
            self.take_answers(if has_ended { usize::MAX } else { TURN_ANSWERS });
            self.visit_due();
            if has_ended {
                return;
            }
            if self.now_us >= next_tick_us {
                next_tick_us = self.now_us + micros(TICK_INTERVAL);
                self.tick();
            }
            self.wait();
        }
    }

    /// Tells the clients when the role of the node has changed. Returns whether the node has ended.
    fn follow_node(&mut self, waker: &Waker) -> bool {
        let has_ended = loop {
            match pin!(self.watch.changed()).poll(&mut Context::from_waker(waker)) {
                Poll::Ready(Some(_)) => {}
                last => break last.is_ready(),
            }
        };
        let (node, before) = (&self.requests.node, self.requests.status);
        let status = Status {
            role: self.role.judge(node, self.now_us),
            cluster: node.shared().cluster(),
            takes_claims: node.takes_claims(),
            generation: Some(node.shared().generation()),
            ..before
        };
        if status != before {
            self.requests.status = status;
            for number in 0..self.connections.all.len() {
                if let Connection {
                    link: Some(link),
                    is_client: true,
                    ..
                } = self.connections.touch(number)
                {
                    send_status(&status, &mut link.channel.outbox);
                }
            }
        }
        has_ended
    }

    fn accept(&mut self) {
        for _ in 0..TURN_ACCEPTS {
            if !self.may_accept {
                return;
            }
            let connections = &mut self.connections;
            let number = connections
                .free
                .last()
                .copied()
                .unwrap_or(connections.all.len());
            match self.registry.accept(&self.listener, number) {
                Ok((socket, addr)) => {
                    if connections.free.pop().is_none() {
                        connections.all.push(Connection::default());
                    }
                    let (channel, deadline_us) = (
                        Channel::accepted(socket, &self.terms),
                        self.now_us + HANDSHAKE_TIMEOUT_US,
                    );
                    connections.all[number].link = Some(Box::new(Link {
                        channel,
                        addr,
                        deadline_us,
                        unanswered_since_us: None,
                        owner: Owner::default(),
                    }));
                    connections.handshakes.push_back(number);
                    if connections.handshakes.len() > MAX_HANDSHAKES {
                        let oldest = connections.handshakes[0];
                        self.close(oldest, &ChannelError::Lost("too many handshakes".into()));
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.may_accept = false,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    (self.may_accept, self.is_exhausted) = (false, true);
                    self.log_refusal(&error);
                }
            }
        }
    }

    fn take_answers(&mut self, limit: usize) {
        let (connections, answers) = (&mut self.connections, self.requests.answers);
        self.queue.drain(limit, |completion| {
            let tag = Tag(completion.tag);
            let connection = connections.touch(tag.connection());
            match tag.purpose() {
                Purpose::Client if tag.is_call() => {
                    connection.in_flight.calls -= 1;
                    if let (Some(link), Ok(_)) = (&mut connection.link, &completion.result) {
                        link.owner.on_reply(tag.id(), completion.reply);
                    }
                }
                Purpose::Client => connection.in_flight.commands -= 1,
                Purpose::KeepAlive => {
                    connection.in_flight.keep_alives -= 1;
                    if let Some(link) = &mut connection.link {
                        link.owner.on_kept(tag.id(), completion.reply);
                    }
                    return;
                }
                Purpose::OtherHistory => {
                    connection.in_flight.fetches -= 1;
                    if let (Some(link), Ok(_)) = (&mut connection.link, &completion.result) {
                        return answers.send(
                            &mut link.channel.outbox,
                            tag,
                            Outcome::OtherHistory,
                            0,
                            &[],
                        );
                    }
                }
            }
            match (&mut connection.link, &completion.result) {
                (Some(link), Ok(index)) => {
                    answers.reply(&mut link.channel.outbox, tag, *index, completion.reply)
                }
                (Some(link), Err(error)) => answers.error(&mut link.channel.outbox, tag, error),
                (None, _) => {}
            }
        });
        for mut fetched in self.requests.feeder.fetched() {
            if fetched.outcome == Outcome::OtherHistory {
                let tag = fetched.tag.with(Purpose::OtherHistory);
                if self
                    .requests
                    .node
                    .until_caught_up_to(self.requests.queue, tag.0)
                    .is_ok()
                {
                    continue;
                }
                fetched.outcome = Outcome::Busy;
            }
            let connection = connections.touch(fetched.tag.connection());
            connection.in_flight.fetches -= 1;
            if let Some(link) = &mut connection.link {
                answers.send(
                    &mut link.channel.outbox,
                    fetched.tag,
                    fetched.outcome,
                    fetched.value,
                    &fetched.bytes,
                );
            }
        }
    }

    fn visit_due(&mut self) {
        for _ in 0..self.connections.due.len() {
            let number = self.connections.due.pop_front().expect("counted above");
            self.connections.all[number].is_due = false;
            if let Err(error) = self.visit(number) {
                self.close(number, &error);
            }
        }
    }

    fn visit(&mut self, number: usize) -> Result<(), ChannelError> {
        let Connection {
            link,
            in_flight,
            is_client,
            is_paused,
            has_delivered,
            ..
        } = &mut self.connections.all[number];
        let has_delivered = mem::take(has_delivered);
        let Some(Link {
            channel,
            deadline_us,
            unanswered_since_us,
            owner,
            ..
        }) = link.as_deref_mut()
        else {
            if *in_flight == InFlight::default() && mem::take(is_client) {
                self.control.clients.fetch_sub(1, Ordering::Relaxed);
                self.connections.free.push(number);
            }
            return Ok(());
        };
        let may_read = |channel: &Channel| {
            channel.is_readable() && channel.outbox.unsent_bytes() <= self.options.max_unsent_bytes
        };
        let has_sent = channel.flush()?;
        let mut has_received = false;
        if may_read(channel) {
            has_received = channel.receive(|kind, body, outbox| {
                if *is_client {
                    self.requests.take(
                        kind,
                        body,
                        Sender {
                            connection: number,
                            in_flight,
                            outbox,
                            owner,
                            now_us: self.now_us,
                        },
                    )
                } else {
                    // Sent before the status.
                    Err(ChannelError::malformed(kind))
                }
            })?;
        }
        // The socket of a lost client takes a short write too, but makes no room for a long one.
        if has_received || has_delivered || has_sent && channel.outbox.unsent_bytes() > 0 {
            self.requests.keep_alive(Sender {
                connection: number,
                in_flight,
                outbox: &mut channel.outbox,
                owner,
                now_us: self.now_us,
            });
        }
        if channel.is_open() && !*is_client {
            let max = self.options.max_connections;
            if self.control.clients.load(Ordering::Relaxed) >= max {
                return Err(ChannelError::Refused(format!(
                    "too many clients: the node serves {max} (ServeOptions::max_connections)"
                )));
            }
            *is_client = true;
            self.control.clients.fetch_add(1, Ordering::Relaxed);
            self.connections.handshakes.retain(|other| *other != number);
            send_status(&self.requests.status, &mut channel.outbox);
        }
        if has_sent || channel.outbox.unsent_bytes() > 0 {
            *unanswered_since_us = None;
        } else if has_received && *is_client {
            let since_us = unanswered_since_us.get_or_insert(self.now_us);
            if *since_us + MAX_UNANSWERED_US <= self.now_us {
                *since_us = self.now_us;
                send_status(&self.requests.status, &mut channel.outbox);
            }
        }
        channel.flush()?;
        let is_behind =
            in_flight.fetches > 0 && channel.outbox.unsent_bytes() > self.options.max_unsent_bytes;
        if mem::replace(is_paused, is_behind) != is_behind {
            self.requests.feeder.pause(number, is_behind);
        }
        if (has_sent || has_received || has_delivered) && *is_client {
            *deadline_us = self
                .now_us
                .saturating_add(micros(self.options.idle_timeout));
        }
        if may_read(channel) {
            self.connections.touch(number);
        }
        Ok(())
    }

    fn tick(&mut self) {
        self.may_accept |= mem::take(&mut self.is_exhausted);
        for number in 0..self.connections.all.len() {
            let Some(link) = &mut self.connections.all[number].link else {
                continue;
            };
            let has_delivered = link.channel.is_open() && link.channel.has_delivered();
            link.channel.trim();
            if has_delivered {
                self.connections.touch(number).has_delivered = true;
            } else if self.now_us >= link.deadline_us {
                let why = "timed out: the client neither sends nor reads";
                self.close(number, &ChannelError::Lost(why.into()));
            }
        }
    }

    fn close(&mut self, number: usize, why: &ChannelError) {
        // The visit frees the number of a client.
        let connection = self.connections.touch(number);
        let Link {
            mut channel, addr, ..
        } = *connection.link.take().expect("it is closed once");
        if mem::take(&mut connection.is_paused) || connection.in_flight.fetches > 0 {
            self.requests.feeder.close(number);
        }
        if !connection.is_client {
            self.connections.handshakes.retain(|other| *other != number);
            self.connections.free.push(number);
        }
        if channel.is_open() {
            channel
                .outbox
                .frame(wire::GOODBYE)
                .extend(why.to_string().bytes());
        }
        channel.close();
        let Status { node, group, .. } = self.requests.status;
        match why {
            ChannelError::Lost(why) => {
                tracing::debug!(node, group, %addr, "client disconnected: {why}")
            }
            ChannelError::Refused(why) => self.log_refusal(&format_args!("{addr}: {why}")),
        }
    }

    fn log_refusal(&mut self, why: &dyn std::fmt::Display) {
        let Status { node, group, .. } = self.requests.status;
        if let Some(suppressed) = self.refusals.allow(self.now_us, 0) {
            tracing::warn!(node, group, suppressed, "client refused: {why}");
        }
    }

    fn wait(&mut self) {
        let (connections, poller) = (&mut self.connections, &mut self.poller);
        let is_idle = connections.due.is_empty() && !self.may_accept;
        let needs_ticks = connections.free.len() < connections.all.len() || self.is_exhausted;
        let tick = if self.role.is_settling {
            SETTLING_TICK
        } else {
            TICK_INTERVAL
        };
        if !(is_idle
            && self
                .queue
                .sleep(|| poller.wait(needs_ticks.then_some(tick))))
        {
            poller.wait(Some(Duration::ZERO));
        }
        for ready in poller.events() {
            if ready.socket == LISTENER {
                self.may_accept = true;
            } else if let Some(link) = &mut connections.touch(ready.socket).link {
                link.channel.on_ready(ready);
            }
        }
    }
}
