//! The connections of a hub. Each host has at most one connection, which carries a *stream* for
//! each engine that uses or tries that host.
//!
//! Opening a stream never waits for a connection. If the host has none, the hub dials it in the
//! background, and the stream fails at once. The group's search then tries the next address, and
//! returns in its next cycle. For example, if host A is dead, a thousand groups go on to B and C
//! without waiting, and only one connection attempt waits for A's timeout.

use std::collections::{BTreeMap, VecDeque};

use net::channel::{ChannelError, Ready, Registry, Terms};
use ringraft_session::wire::{self, GroupNumber};

use crate::connection::{self, Connection};
use crate::names::Names;
use crate::options::Options;
use crate::stream::{Stream, StreamId};
use crate::time::{NEVER, micros};

/// The pause before a host is dialed again, however many groups are searching.
const REDIAL_US: u64 = 50_000;
/// How long a host's refusal is passed on to new streams. Refusals by all hosts fail the pending
/// requests, so an old refusal counts only as a lost connection. This covers several cycles of a
/// search.
const REFUSAL_US: u64 = 1_000_000;

pub(crate) struct Hosts {
    pub(crate) names: Names,
    registry: Registry,
    terms: Terms,
    timeout_us: u64,
    by_address: BTreeMap<String, Host>,
    /// The connections, by the numbers of their sockets.
    connections: BTreeMap<usize, SharedConnection>,
    last_socket: usize,
}

#[derive(Default)]
struct Host {
    /// The socket number of the host's connection, if it has one.
    socket: Option<usize>,
    last_end: Option<End>,
    /// The number of connections that have ended before the host's greeting. It selects the next
    /// socket address of the host's name.
    failed_attempts: usize,
}

/// The end of a connection, or of an attempt to make one.
struct End {
    why: ChannelError,
    at_us: u64,
}

struct SharedConnection {
    connection: Connection,
    address: String,
    /// The client's list has this address. Otherwise the connection is closed after its last
    /// stream.
    is_listed: bool,
    /// The slot of each stream's engine, by the stream's number.
    streams: BTreeMap<u32, usize>,
    /// The number of the last opened stream. Each stream gets a new number, since frames for a
    /// closed stream may still arrive.
    last_stream: u32,
    /// The streams that have frames to send. They take turns in this order, so that a busy group
    /// cannot starve the others.
    senders: VecDeque<u32>,
    /// The last time at which a long frame made progress on this connection.
    moved_us: u64,
}

/// The engines' ends of the streams, as the connections see them.
pub(crate) trait Ends {
    /// Returns the stream, unless its engine has dropped it.
    fn stream(&mut self, slot: usize, id: StreamId) -> Option<&mut Stream>;
    /// Schedules a turn of the engine.
    fn wake(&mut self, slot: usize);
}

impl Hosts {
    pub(crate) fn new(addresses: Vec<String>, options: &Options, registry: Registry) -> Self {
        Self {
            names: Names::new(addresses, registry.waker.clone()),
            registry,
            terms: connection::terms(options),
            timeout_us: micros(options.connection_timeout),
            by_address: BTreeMap::new(),
            connections: BTreeMap::new(),
            last_socket: 0,
        }
    }

    /// Takes a new list of addresses, and forgets the unlisted hosts that have no connection.
    pub(crate) fn on_listed(&mut self, addresses: &[String]) {
        for shared in self.connections.values_mut() {
            shared.is_listed = addresses.contains(&shared.address);
        }
        self.by_address
            .retain(|address, host| host.socket.is_some() || addresses.contains(address));
    }

    pub(crate) fn due_us(&self) -> u64 {
        let due = self.connections.values().map(|it| it.connection.due_us());
        due.min().unwrap_or(NEVER)
    }

    pub(crate) fn on_ready(&mut self, ready: Ready) {
        if let Some(shared) = self.connections.get_mut(&ready.socket) {
            shared.connection.on_ready(ready);
        }
    }

    pub(crate) fn disconnect(&mut self) {
        self.connections.clear();
        self.by_address.clear();
    }

    /// Opens a stream to `group` for the engine in `slot`. Fails at once if the host has no
    /// connection that is ready.
    pub(crate) fn open(
        &mut self,
        address: &str,
        group: u32,
        slot: usize,
        now_us: u64,
    ) -> Result<StreamId, ChannelError> {
        self.names.refresh(now_us);
        let socket = self.connect(address, now_us)?;
        let shared = self.connections.get_mut(&socket);
        let shared = shared.expect("connect returns a registered socket");
        let number = loop {
            shared.last_stream = shared.last_stream.wrapping_add(1).max(1);
            if !shared.streams.contains_key(&shared.last_stream) {
                break shared.last_stream;
            }
        };
        shared.streams.insert(number, slot);
        let outbox = shared.connection.outbox().on(number);
        GroupNumber(group).encode(outbox.frame(wire::OPEN_STREAM));
        Ok(StreamId { socket, number })
    }

    /// Returns the socket number of the host's connection, if the host has greeted. Otherwise dials
    /// the host if that is due, and returns the host's last error.
    fn connect(&mut self, address: &str, now_us: u64) -> Result<usize, ChannelError> {
        let host = self.by_address.entry(address.into()).or_default();
        let is_pausing = matches!(&host.last_end, Some(end) if now_us < end.at_us + REDIAL_US);
        match host.socket {
            Some(socket) if self.connections[&socket].connection.is_greeted => return Ok(socket),
            None if !is_pausing => {
                let addr = self.names.resolve(address, host.failed_attempts);
                let addr = addr.map_err(ChannelError::Lost)?;
                self.last_socket += 1;
                let number = self.last_socket;
                match self.registry.dial(addr, number) {
                    Ok(socket) => {
                        let connection =
                            Connection::new(socket, number, &self.terms, now_us, self.timeout_us);
                        let shared = SharedConnection::new(connection, address);
                        self.connections.insert(number, shared);
                        host.socket = Some(number);
                    }
                    Err(error) => {
                        host.failed_attempts += 1;
                        let why = ChannelError::Lost(error.to_string());
                        host.last_end = Some(End { why, at_us: now_us });
                    }
                }
            }
            _ => {}
        }
        Err(match &host.last_end {
            Some(End {
                why: ChannelError::Refused(why),
                at_us,
            }) if now_us >= at_us + REFUSAL_US => ChannelError::Lost(why.clone()),
            Some(end) => end.why.clone(),
            None => ChannelError::Lost("no connection was made yet".into()),
        })
    }

    pub(crate) fn close(&mut self, id: StreamId) {
        if let Some(shared) = self.connections.get_mut(&id.socket) {
            shared.streams.remove(&id.number);
            let outbox = shared.connection.outbox();
            outbox.on(id.number).frame(wire::CLOSE_STREAM);
        }
    }

    /// Queues a stream that has frames to send at its connection.
    pub(crate) fn queue(&mut self, id: StreamId) {
        if let Some(shared) = self.connections.get_mut(&id.socket) {
            shared.senders.push_back(id.number);
        }
    }

    /// The last time at which a long frame made progress on the connection of a stream.
    pub(crate) fn moved_us(&self, id: StreamId) -> u64 {
        self.connections.get(&id.socket).map_or(0, |it| it.moved_us)
    }

    /// Reads each connection once, and hands the frames to their streams.
    pub(crate) fn receive(&mut self, now_us: u64, ends: &mut impl Ends) {
        // A name that is being looked up may yield further hosts, and one of them may have the
        // group. Until then, "no group" counts as a lost stream, which causes no `UnknownGroup`.
        let may_grow = self.names.lookups > 0;
        self.visit(now_us, ends, |socket, shared, ends| {
            shared.receive(socket, now_us, may_grow, ends)
        });
    }

    /// Writes the frames of the streams, as far as the sockets take them.
    pub(crate) fn send(&mut self, now_us: u64, ends: &mut impl Ends) {
        self.visit(now_us, ends, |socket, shared, ends| {
            shared.send(socket, ends)
        });
    }

    /// Calls `work` for each connection. Closes a connection if that fails, or if the connection is
    /// unlisted and has no stream, and tells the engines of its streams.
    fn visit<E: Ends>(
        &mut self,
        now_us: u64,
        ends: &mut E,
        work: impl Fn(usize, &mut SharedConnection, &mut E) -> Result<(), ChannelError>,
    ) {
        self.connections.retain(|&socket, shared| {
            let why = match work(socket, shared, ends) {
                Ok(()) if shared.is_listed || !shared.streams.is_empty() => return true,
                Ok(()) => ChannelError::Lost("it is no longer listed".into()),
                Err(why) => why,
            };
            for (&number, &slot) in &shared.streams {
                if let Some(stream) = ends.stream(slot, StreamId { socket, number }) {
                    stream.on_lost(why.clone());
                    ends.wake(slot);
                }
            }
            let host = self.by_address.get_mut(&shared.address);
            let host = host.expect("a host is kept with its connection");
            host.socket = None;
            host.failed_attempts += usize::from(!shared.connection.is_greeted);
            host.last_end = Some(End { why, at_us: now_us });
            false
        });
    }
}

impl SharedConnection {
    fn new(connection: Connection, address: &str) -> Self {
        Self {
            connection,
            address: address.into(),
            is_listed: true,
            streams: BTreeMap::new(),
            last_stream: 0,
            senders: VecDeque::new(),
            moved_us: 0,
        }
    }

    fn receive(
        &mut self,
        socket: usize,
        now_us: u64,
        may_grow: bool,
        ends: &mut impl Ends,
    ) -> Result<(), ChannelError> {
        let was_greeted = self.connection.is_greeted;
        let is_moving = self.connection.receive(now_us, |frame| {
            let number = frame.stream;
            // Drop the frames of a closed stream: the node sent them before it learned of the
            // close.
            if let Some(&slot) = self.streams.get(&number)
                && let Some(stream) = ends.stream(slot, StreamId { socket, number })
            {
                if frame.kind == wire::NO_GROUP && may_grow {
                    stream.on_frame(wire::GOODBYE, b"the host does not serve the group");
                } else {
                    stream.on_frame(frame.kind, frame.body);
                }
                ends.wake(slot);
            }
            Ok(())
        })?;
        if is_moving {
            self.moved_us = now_us;
        }
        if self.connection.is_greeted && !was_greeted {
            // The handshake has opened stream 0 for the port's default group. A hub does not use
            // it.
            self.connection.outbox().on(0).frame(wire::CLOSE_STREAM);
        }
        Ok(())
    }

    fn send(&mut self, socket: usize, ends: &mut impl Ends) -> Result<(), ChannelError> {
        while let Some(&number) = self.senders.front() {
            let Some(outbox) = self.connection.writable_outbox()? else {
                return Ok(()); // An event of the socket follows.
            };
            self.senders.pop_front();
            if let Some(&slot) = self.streams.get(&number)
                && let Some(stream) = ends.stream(slot, StreamId { socket, number })
                && stream.send(outbox)
            {
                ends.wake(slot);
            }
        }
        self.connection.flush()
    }
}
