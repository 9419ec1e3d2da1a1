//! The event loop: the thread that serves the connections of clients. In each turn, a connection
//! gets one read, and one write for all its answers.
//!
//! Invariant: the thread waits for no socket, no disk, no group and no user code, so one client or
//! group delays no other.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, mem};

use net::Listener;
use net::channel::{Channel, ChannelError, Poller, Registry, Terms};
use ringbuf::{IdleStrategy, Idler};
use ringraft_session::wire::{self, Outcome};
use storage::log_limiter::LogLimiter;

use crate::request::completion_queue::CompletionQueue;
use crate::serve::access::Access;
use crate::serve::answers::{Purpose, Tag};
use crate::serve::connections::{Connection, Connections, Link, OpenStreams};
use crate::serve::control::Control;
use crate::serve::feeder::Feeder;
use crate::serve::groups::Groups;
use crate::serve::options::ServeOptions;
use crate::serve::requests::Requests;
use crate::serve::router::{Router, Visited};
use crate::serve::streams::Streams;
use crate::types::NodeId;
use crate::util::clock::micros;
use crate::util::pinning::pin_to_core;

/// The number of the listening socket. No connection has it.
const LISTENER: usize = 1 << 30;
/// The most connections in their handshake. A further one replaces the oldest.
const MAX_HANDSHAKES: usize = 128;
const HANDSHAKE_TIMEOUT_US: u64 = 5_000_000;
/// A client that keeps sending for so long without an answer gets that of a ping, because its ping
/// waits behind its requests. It is far below any useful `connection_timeout` of a client.
const MAX_UNANSWERED_US: u64 = 100_000;
/// The interval at which timeouts are checked and idle buffers released.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a node that is about to be healthy is checked, and a client that waits for
/// the lookup of names.
const WARM_UP_TICK: Duration = Duration::from_millis(10);
/// The most new connections, and the most answers, in one turn.
const TURN_ACCEPTS: usize = 8;
const TURN_ANSWERS: usize = 4096;

/// The interval at which a busy connection is searched for late keep-alives; a tenth of their
/// shortest one.
const KEEP_ALIVE_SEARCH_US: u64 = 10_000;
/// Besides its own stream, a client has further ones for a moment: to search, for a hold, or for a
/// feed that its node lacks.
const STREAMS_PER_CLIENT: usize = 8;

pub(super) struct EventLoop {
    control: Arc<Control>,
    node: NodeId,
    /// `None` for the port of a host.
    only_group: Option<u32>,
    options: ServeOptions,
    terms: Terms,
    access: Access,
    /// A client waits until the names of the members are looked up.
    has_undecided: bool,
    poller: Poller,
    /// `None`: the completion queue decides.
    idler: Option<Idler>,
    registry: Registry,
    listener: Listener,
    /// The groups that were open at the start have arrived.
    has_begun: bool,
    /// No further group will arrive.
    is_complete: bool,
    /// Connections may wait at the listener.
    may_accept: bool,
    /// The last accept has failed; the next tick tries again.
    is_exhausted: bool,
    connections: Connections,
    queue: CompletionQueue,
    router: Router,
    refusals: LogLimiter,
}

impl EventLoop {
    pub(super) fn new(
        node: NodeId,
        only_group: Option<u32>,
        uid: net::OwnUid,
        mut listener: Listener,
        options: &ServeOptions,
        access: Access,
        open_queue: impl FnOnce(net::Waker) -> Option<CompletionQueue>,
    ) -> io::Result<(Self, Arc<Control>)> {
        let (poller, registry) = Poller::new()?;
        registry.listen(&mut listener, LISTENER)?;
        let queue = open_queue(registry.waker.clone()).ok_or_else(|| {
            io::Error::other("cannot serve clients: all completion queues of the node are in use")
        })?;
        let control = Control::new(registry.waker.clone());
        let event_loop = Self {
            control: control.clone(),
            node,
            only_group,
            terms: Terms {
                guard: options.guard.clone(),
                versions: wire::HELLO_VERSIONS,
                node,
                max_body_bytes: options.max_request_bytes + wire::REQUEST_OVERHEAD,
            },
            access,
            has_undecided: false,
            listener,
            has_begun: false,
            is_complete: false,
            may_accept: true,
            is_exhausted: false,
            connections: Connections::default(),
            router: Router {
                control: control.clone(),
                groups: Groups::new(options, only_group.is_none(), uid),
                streams: Streams::default(),
                requests: Requests {
                    queue: queue.id(),
                    feeder: Feeder::start(node, registry.waker.clone(), options.max_hold_bytes)?,
                    encoded: Vec::new(),
                },
                default_group: only_group.unwrap_or(0),
                max_streams_of_group: STREAMS_PER_CLIENT * options.max_connections,
                max_unsent_bytes: options.max_unsent_bytes,
                over: Vec::new(),
                now_us: 0,
            },
            refusals: LogLimiter::default(),
            options: options.clone(),
            poller,
            idler: (options.idle != IdleStrategy::Auto).then(|| Idler::new(options.idle)),
            registry,
            queue,
        };
        Ok((event_loop, control))
    }

    pub(super) fn run(mut self) {
        if let Some(core) = self.options.core {
            pin_to_core(core, false);
        }
        let (epoch, mut next_tick_us, mut next_warm_up_us) = (Instant::now(), 0, 0);
        while !self.control.is_closed() {
            let now_us = micros(epoch.elapsed());
            self.router.now_us = now_us;
            self.follow_groups();
            if now_us >= next_warm_up_us {
                next_warm_up_us = now_us + micros(WARM_UP_TICK);
                self.router.groups.renew_warming_up(now_us);
                if mem::take(&mut self.has_undecided) {
                    self.connections.touch_handshakes();
                }
            }
            self.tell_changes();
            self.accept();
            self.take_answers(TURN_ANSWERS);
            self.visit_due();
            if self.is_complete && self.router.groups.is_empty() {
                return;
            }
            if now_us >= next_tick_us {
                next_tick_us = now_us + micros(TICK_INTERVAL);
                self.tick();
            }
            self.tell_changes();
            self.free_streams();
            self.wait();
        }
    }

    /// Takes the groups that have opened, changed or ended.
    fn follow_groups(&mut self) {
        let Some(mut news) = self.control.take_news() else {
            return;
        };
        self.has_begun |= news.has_begun;
        self.is_complete |= news.is_complete;
        for node in news.arrivals {
            if !self.router.groups.supersedes(&node) {
                let number = node.shared().identity.group;
                self.end_group(number);
                self.router.groups.insert(node, &self.control);
                news.changed.push(number);
            }
        }
        for number in news.changed {
            if self.router.groups.follow(number, self.router.now_us) {
                self.end_group(number);
            }
        }
    }

    /// Sends the last answers of a group, and closes its streams. Stream 0 ends with its
    /// connection.
    fn end_group(&mut self, number: u32) {
        if self.router.groups.get(number).is_none() {
            return;
        }
        self.tell_changes();
        self.take_answers(usize::MAX);
        let group = self.router.groups.remove(number).expect("found above");
        let why = format!("group {number} has stopped on the node");
        for slot in group.streams {
            let stream = &self.router.streams[slot];
            let link = &mut self.connections.touch(stream.connection).link;
            match (stream.number, link) {
                (Some(0), _) => self.close(stream.connection, &ChannelError::Lost(why.clone())),
                (Some(stream), Some(link)) => {
                    let outbox = link.channel.outbox.on(stream);
                    outbox.frame(wire::GOODBYE).extend(why.bytes());
                    link.streams.remove(&stream);
                    self.router.close(slot);
                }
                _ => {}
            }
        }
    }

    /// Sends each status that has changed to the streams of its group.
    fn tell_changes(&mut self) {
        let Router {
            groups, streams, ..
        } = &mut self.router;
        while let Some(number) = groups.changed.pop() {
            let Some(group) = groups.get(number) else {
                continue;
            };
            for &slot in &group.streams {
                if let Some(outbox) = self.connections.outbox_of(&streams[slot]) {
                    streams[slot].tell(&group.status, outbox);
                }
            }
        }
    }

    fn free_streams(&mut self) {
        while let Some(slot) = self.router.over.pop() {
            let stream = &self.router.streams[slot];
            // The visit frees the number of a closed connection.
            self.connections.touch(stream.connection).stream_count -= 1;
            if let Some(group) = self.router.groups.get_mut(stream.group) {
                group.streams.remove(&slot);
            }
            self.router.streams.free(slot);
        }
    }

    fn accept(&mut self) {
        for _ in 0..TURN_ACCEPTS {
            if !self.may_accept || !self.has_begun {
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
                        self.router.now_us + HANDSHAKE_TIMEOUT_US,
                    );
                    connections.all[number].link = Some(Box::new(Link {
                        channel,
                        addr,
                        accepted_at: Instant::now(),
                        deadline_us,
                        unanswered_since_us: None,
                        streams: OpenStreams::new(),
                        keep_alives_due_us: 0,
                        is_behind: false,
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
        let Router {
            groups,
            streams,
            requests,
            over,
            ..
        } = &mut self.router;
        let connections = &mut self.connections;
        self.queue.drain(limit, |completion| {
            let tag = Tag(completion.tag);
            let stream = &mut streams[tag.slot()];
            match tag.purpose() {
                Purpose::Client if tag.is_call() => {
                    stream.in_flight.calls -= 1;
                    if completion.result.is_ok() {
                        stream.owner.on_reply(tag.id(), completion.reply);
                    }
                }
                Purpose::Client => stream.in_flight.commands -= 1,
                Purpose::KeepAlive => {
                    stream.in_flight.keep_alives -= 1;
                    stream.owner.on_kept(tag.id(), completion.reply);
                }
                Purpose::OtherHistory => stream.in_flight.fetches -= 1,
            }
            let Some(outbox) = connections.outbox_of(stream) else {
                return over.extend(stream.is_over().then_some(tag.slot()));
            };
            let answers = stream.answers;
            match (tag.purpose(), &completion.result) {
                (Purpose::KeepAlive, _) => {}
                (_, Err(error)) => answers.error(outbox, tag, error),
                (Purpose::Client, Ok(_))
                    if let Some((session, why)) = stream.owner.explain_expiry(completion.reply) =>
                {
                    answers.send(outbox, tag, Outcome::Expired, session, why)
                }
                (Purpose::Client, Ok(index)) => {
                    answers.reply(outbox, tag, *index, completion.reply)
                }
                (Purpose::OtherHistory, Ok(_)) => {
                    answers.send(outbox, tag, Outcome::OtherHistory, 0, &[])
                }
            }
        });
        for mut fetched in requests.feeder.fetched() {
            let stream = &mut streams[fetched.tag.slot()];
            if fetched.outcome == Outcome::OtherHistory {
                let tag = fetched.tag.with(Purpose::OtherHistory);
                let group = stream.number.and_then(|_| groups.get(stream.group));
                if group.is_some_and(|it| it.node.until_caught_up_to(requests.queue, tag.0).is_ok())
                {
                    continue;
                }
                fetched.outcome = Outcome::Busy;
            }
            stream.in_flight.fetches -= 1;
            match connections.outbox_of(stream) {
                Some(outbox) => stream.answers.send(
                    outbox,
                    fetched.tag,
                    fetched.outcome,
                    fetched.value,
                    &fetched.bytes,
                ),
                None => over.extend(stream.is_over().then_some(fetched.tag.slot())),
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
            stream_count,
            is_client,
            has_delivered,
            ..
        } = &mut self.connections.all[number];
        let has_delivered = mem::take(has_delivered);
        let Some(link) = link.as_deref_mut() else {
            if *stream_count == 0 && mem::take(is_client) {
                let counts = self.only_group.is_some();
                self.control
                    .clients
                    .fetch_sub(counts.into(), Ordering::Relaxed);
                self.connections.free.push(number);
            }
            return Ok(());
        };
        let (channel, open) = (&mut link.channel, &mut link.streams);
        let (router, max_unsent_bytes) = (&mut self.router, self.options.max_unsent_bytes);
        let now_us = router.now_us;
        let may_read = |channel: &Channel| {
            channel.is_readable() && channel.outbox.unsent_bytes() <= max_unsent_bytes
        };
        let has_sent = channel.flush()?;
        let mut has_received = false;
        if may_read(channel) {
            has_received = channel.receive(|stream, kind, body, outbox| {
                if !*is_client {
                    return Err(ChannelError::malformed(kind)); // Sent before the status.
                }
                let from = Visited {
                    number,
                    open,
                    stream_count,
                    outbox,
                };
                router.take(stream, kind, body, from)
            })?;
        }
        // The socket of a lost client takes a short write too, but frees no space for a long one.
        if (has_received || has_delivered || has_sent && channel.outbox.unsent_bytes() > 0)
            && now_us >= link.keep_alives_due_us
        {
            link.keep_alives_due_us = now_us + KEEP_ALIVE_SEARCH_US;
            router.keep_alive(open, &mut channel.outbox);
        }
        if channel.is_open() && !*is_client {
            let version = channel.outbox.version();
            if version < wire::VERSION {
                return Err(ChannelError::Refused(format!(
                    "the client is too old (client protocol {version}): upgrade it to release 0.2.0 or newer"
                )));
            }
            if !self.access.admits(channel, link.accepted_at)? {
                self.has_undecided = true;
                return Ok(());
            }
            let max = self.options.max_connections;
            if self.control.clients.load(Ordering::Relaxed) >= max {
                return Err(ChannelError::Refused(format!(
                    "too many clients: the node serves {max} (ServeOptions::max_connections)"
                )));
            }
            *is_client = true;
            self.control.clients.fetch_add(1, Ordering::Relaxed);
            self.connections.handshakes.retain(|other| *other != number);
            let outbox = &mut channel.outbox;
            router.greet(Visited {
                number,
                open,
                stream_count,
                outbox,
            });
        }
        if has_sent || channel.outbox.unsent_bytes() > 0 {
            link.unanswered_since_us = None;
        } else if has_received && *is_client {
            let since_us = link.unanswered_since_us.get_or_insert(now_us);
            if *since_us + MAX_UNANSWERED_US <= now_us {
                *since_us = now_us;
                router.pong(open, &mut channel.outbox);
            }
        }
        channel.flush()?;
        let is_behind = channel.outbox.unsent_bytes() > max_unsent_bytes;
        if mem::replace(&mut link.is_behind, is_behind) || is_behind {
            router.pause(open, is_behind);
        }
        if (has_sent || has_received || has_delivered) && *is_client {
            link.deadline_us = now_us.saturating_add(micros(self.options.idle_timeout));
        }
        if may_read(channel) {
            self.connections.touch(number);
        }
        Ok(())
    }

    fn tick(&mut self) {
        self.may_accept |= mem::take(&mut self.is_exhausted);
        self.router.groups.renew_all(self.router.now_us);
        for number in 0..self.connections.all.len() {
            let Some(link) = &mut self.connections.all[number].link else {
                continue;
            };
            let has_delivered = link.channel.is_open() && link.channel.has_delivered();
            link.channel.trim();
            if has_delivered {
                self.connections.touch(number).has_delivered = true;
            } else if self.router.now_us >= link.deadline_us {
                let why = "timed out: the client neither sends nor reads";
                self.close(number, &ChannelError::Lost(why.into()));
            }
        }
    }

    fn close(&mut self, number: usize, why: &ChannelError) {
        // The visit frees the number of a client.
        let connection = self.connections.touch(number);
        let Link {
            mut channel,
            addr,
            streams,
            ..
        } = *connection.link.take().expect("it is closed once");
        streams
            .into_values()
            .for_each(|slot| self.router.close(slot));
        if !connection.is_client {
            self.connections.handshakes.retain(|other| *other != number);
            self.connections.free.push(number);
        } else if self.only_group.is_none() {
            // Its requests to a stalled group must not keep new clients from the other groups.
            self.control.clients.fetch_sub(1, Ordering::Relaxed);
        }
        if channel.is_open() {
            channel
                .outbox
                .on(0)
                .frame(wire::GOODBYE)
                .extend(why.to_string().bytes());
        }
        channel.close();
        let (node, group) = (self.node.0, self.only_group);
        match why {
            ChannelError::Lost(why) => {
                tracing::debug!(node, group, %addr, "client disconnected: {why}")
            }
            ChannelError::Refused(why) => self.log_refusal(&format_args!("{addr}: {why}")),
        }
    }

    fn log_refusal(&mut self, why: &dyn std::fmt::Display) {
        let (node, group) = (self.node.0, self.only_group);
        if let Some(suppressed) = self.refusals.allow(self.router.now_us, 0) {
            tracing::warn!(node, group, suppressed, "client refused: {why}");
        }
    }

    fn wait(&mut self) {
        let (connections, poller) = (&mut self.connections, &mut self.poller);
        let is_idle = connections.due.is_empty() && !(self.may_accept && self.has_begun);
        let needs_ticks = connections.free.len() < connections.all.len() || self.is_exhausted;
        let tick = if self.router.groups.has_warming_up() || self.has_undecided {
            WARM_UP_TICK
        } else {
            TICK_INTERVAL
        };
        let sleeps = is_idle
            && match &mut self.idler {
                Some(idler) => !idler.stays_awake(),
                None => !self.queue.stays_awake(),
            };
        if !(sleeps
            && self
                .queue
                .sleep(|| _ = poller.wait(needs_ticks.then_some(tick))))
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
