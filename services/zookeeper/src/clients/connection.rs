//! The connection of a client: what was received and is to be sent, and its session.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::Instant;

use common::event_loop::Socket;
use common::fairness::Pace;
use ringraft::{Index, NodeId};

use crate::auth::Login;
use crate::clients::backlog::Backlog;
use crate::clients::lane::Lane;
use crate::clients::latency::{Answered, Latency};
use crate::clients::memory::{Account, Use};
use crate::clients::signs::Signs;
use crate::protocol::jute::frame;
use crate::protocol::records::{Code, Id, Ids, OwnedIds, op};
use crate::store::cost::{Cost, Excess};
use crate::tls::subject;

/// No further request is taken with this many in flight, or so many bytes of them.
const MAX_PENDING: usize = 1024;
const MAX_PENDING_BYTES: usize = 4 << 20;
/// A request in flight is charged this many times: the reply to a `multi` has up to four times its
/// length.
const PENDING_FACTOR: usize = 5;
/// The memory of an event that waits, beside its packet.
const EVENT_BYTES: usize = 64;
/// Capacity that the buffers of an idle connection keep.
const KEEP: usize = 4 << 10;

/// The session of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attached {
    pub(crate) session: i64,
    /// Counts the connections of the session.
    pub(crate) connection: u32,
    /// Changes that were asked for here.
    pub(crate) updates: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Nothing was received yet.
    New,
    /// The session is being opened, or connected to this server.
    Connecting {
        /// The client expects to hear whether the server is read-only.
        knows_read_only: bool,
        password: [u8; 16],
    },
    Up(Attached),
}

/// The kind of a request in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pending {
    Update,
    Query,
    /// A query that a majority confirms. It takes longer than others, and those after it have to
    /// see what it has waited for.
    Sync,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) kind: Pending,
    pub(crate) operation: i32,
    pub(crate) xid: i32,
    pub(crate) since: Instant,
    /// The length of the request with the ids of its client.
    pub(crate) bytes: usize,
    /// A heavy change or `sync`. The state machine finds out which other queries are heavy.
    pub(crate) is_heavy: bool,
}

/// A snapshot on its way from or to a client of the admin server. A worker has the other ends of
/// the channels.
#[derive(Debug)]
pub(crate) struct Transfer {
    /// The body of the request, with the number of bytes that are still to come.
    pub(crate) body: Option<(SyncSender<Vec<u8>>, u64)>,
    pub(crate) answer: Receiver<Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) socket: Socket,
    pub(crate) phase: Phase,
    /// The client asks for the state of the server, over HTTP.
    pub(crate) is_admin: bool,
    /// The connection was made while the server was cut off from the others: it has no session, and
    /// may only ask.
    pub(crate) is_read_only: bool,
    pub(crate) ids: OwnedIds,
    /// Bytes of ids that were checked for events since the last sweep.
    pub(super) checked_id_bytes: usize,
    pub(crate) login: Login,
    /// No request is taken until a worker has done something for the connection.
    pub(crate) awaits_worker: bool,
    /// The result of the checks before its next request, a `reconfig`.
    pub(crate) reconfig_decision: Option<Result<(), Code>>,
    /// The voters of that request that did not answer.
    pub(crate) silent_voters: Vec<NodeId>,
    pub(crate) transfer: Option<Transfer>,
    /// When bytes were last received or sent. Kept only while it has no session.
    pub(crate) active: Instant,
    /// Events that wait for the replies in flight, which may be of earlier states, each with the
    /// entry that has caused it.
    events: VecDeque<(Index, Vec<u8>)>,
    /// The bytes in `events`.
    waiting: usize,
    /// All of one kind: a change waits for earlier queries, which must not see it, and a query for
    /// earlier changes. A `sync`, `reconfig` or `closeSession` is alone.
    pub(crate) pending: VecDeque<Asked>,
    pending_bytes: usize,
    /// The queries among `pending`.
    pub(crate) lane: Lane,
    /// The changes or the `sync` among `pending`, but no handshake.
    pub(crate) backlog: Backlog,
    pub(crate) account: Account,
    pub(crate) share: Pace,
    /// The cost of the next request, kept while the request waits.
    pub(crate) cost: Option<Result<Cost, Excess>>,
    /// The socket was full at the last write.
    pub(crate) is_blocked: bool,
    /// Nothing more is read, and the connection is closed when all is sent.
    pub(crate) is_closing: bool,
    /// Its next request is `closeSession`, which waits for earlier ones or for capacity.
    pub(crate) has_waiting_close: bool,
    /// The connection is closed at once: bytes that the socket does not take are lost.
    pub(crate) is_cut: bool,
    /// The client has sent or read something since the server has looked.
    pub(crate) is_alive: bool,
    pub(crate) signs: Signs,
    /// The session that moves here, until the entry of that is applied (`server/sessions.rs`).
    pub(crate) moving: Option<i64>,
    pub(crate) since: Instant,
    /// Packets.
    pub(crate) received: u64,
    /// Packets: replies and events.
    pub(crate) packets_sent: u64,
    pub(crate) latency: Latency,
    pub(crate) last: Option<Answered>,
    /// The last number that the client gave to a request.
    pub(crate) last_xid: i32,
}

/// Returns the id for a client's address, as Java writes it.
pub(crate) fn address(peer: SocketAddr) -> Id {
    let text = match peer.ip().to_canonical() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => ip.segments().map(|part| format!("{part:x}")).join(":"),
    };
    Id::new("ip", &text)
}

/// The charge for requests in flight. It is rounded up, so that few requests change it.
fn charge_for(pending_bytes: usize) -> usize {
    (PENDING_FACTOR * pending_bytes).next_multiple_of(KEEP)
}

impl AsMut<Socket> for Connection {
    fn as_mut(&mut self) -> &mut Socket {
        &mut self.socket
    }
}

impl Connection {
    pub(crate) fn new(socket: Socket, account: Account) -> Self {
        let mut ids = OwnedIds::from(Ids::NONE);
        ids.add(&address(socket.peer));
        Self {
            socket,
            phase: Phase::New,
            is_admin: false,
            is_read_only: false,
            ids,
            checked_id_bytes: 0,
            login: Login::New,
            awaits_worker: false,
            reconfig_decision: None,
            silent_voters: Vec::new(),
            transfer: None,
            active: Instant::now(),
            events: VecDeque::new(),
            waiting: 0,
            pending: VecDeque::new(),
            pending_bytes: 0,
            lane: Lane::default(),
            backlog: Backlog::default(),
            account,
            share: Pace::default(),
            cost: None,
            is_blocked: false,
            is_closing: false,
            has_waiting_close: false,
            is_cut: false,
            is_alive: false,
            signs: Signs::new(Instant::now()),
            moving: None,
            since: Instant::now(),
            received: 0,
            packets_sent: 0,
            latency: Latency::default(),
            last: None,
            last_xid: -1,
        }
    }

    pub(crate) fn attached(&self) -> Option<Attached> {
        match self.phase {
            Phase::Up(attached) => Some(attached),
            _ => None,
        }
    }

    /// The session that the client's signs of life renew.
    pub(crate) fn session(&self) -> Option<i64> {
        let attached = self.attached().filter(|_| !self.is_read_only);
        attached.map(|it| it.session).or(self.moving)
    }

    /// Returns the id that the client's certificate proves.
    pub(crate) fn certified(&self) -> Option<Id> {
        let subject = subject::of(self.socket.certificate()?)?;
        Some(Id::new("x509", &subject))
    }

    /// Whether the server waits for a client that has no session.
    pub(crate) fn awaits_client(&self) -> bool {
        let is_working = self.transfer.as_ref().is_some_and(|it| it.body.is_none());
        self.phase == Phase::New && !self.is_cut && (self.unsent() > 0 || !is_working)
    }

    /// Whether a request has to wait for those in flight.
    pub(crate) fn has_to_wait(&self, asked: &Asked) -> bool {
        let is_alone =
            |it: &Asked| matches!(it.operation, op::SYNC | op::RECONFIG | op::CLOSE_SESSION);
        let latest = self.pending.back();
        latest
            .is_some_and(|latest| latest.kind != asked.kind || is_alone(latest) || is_alone(asked))
    }

    /// Whether the request in flight is a `reconfig`.
    pub(crate) fn is_reconfiguring(&self) -> bool {
        (self.pending.front()).is_some_and(|asked| asked.operation == op::RECONFIG)
    }

    /// Counts a request that is answered now.
    pub(crate) fn answered(&mut self, asked: &Asked, now: Instant, zxid: i64) {
        let took = now.saturating_duration_since(asked.since);
        self.latency.add(took);
        self.last = Some(Answered {
            operation: asked.operation,
            at: now,
            took,
            zxid,
        });
        if asked.xid >= 0 {
            self.last_xid = asked.xid;
        }
    }

    pub(crate) fn reset_statistics(&mut self) {
        (self.received, self.packets_sent) = (0, 0);
        (self.latency, self.last, self.last_xid) = (Latency::default(), None, -1);
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.pending.len() < MAX_PENDING && self.pending_bytes < MAX_PENDING_BYTES
    }

    /// Charges a request before it is taken. Returns false if the request has to wait for memory.
    pub(crate) fn charge_request(&mut self, bytes: usize) -> bool {
        (self.account).charge(Use::Requests, charge_for(self.pending_bytes + bytes))
    }

    pub(crate) fn push_pending(&mut self, asked: Asked) {
        self.pending_bytes += asked.bytes;
        self.pending.push_back(asked);
    }

    pub(crate) fn pop_pending(&mut self) -> Option<Asked> {
        (self.pending.pop_front()).inspect(|asked| self.pending_bytes -= asked.bytes)
    }

    /// Reads once. Returns the number of new bytes, or `None` if there is no memory for them.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let (unread, capacity) = (self.unread(), self.socket.input.capacity());
        let needed = unread + buffer.len();
        let grown = if needed > capacity {
            needed.max(2 * capacity)
        } else {
            capacity
        };
        let len = if self.account.charge(Use::Input, grown) {
            buffer.len()
        } else if unread < KEEP {
            // Pings and probes are read in any case.
            KEEP - unread
        } else {
            return Ok(None);
        };
        self.socket.read(&mut buffer[..len]).map(Some)
    }

    /// Bytes that were received and not taken.
    pub(crate) fn unread(&self) -> usize {
        self.socket.input.len() - self.socket.begin
    }

    /// Changes the charges to the memory that is in use.
    pub(crate) fn update_charges(&mut self) {
        self.account
            .force_resize(Use::Input, self.socket.input.capacity());
        let kept = self.lane.bytes.capacity() + self.backlog.bytes.capacity();
        let requests = charge_for(self.pending_bytes).max(kept);
        self.account.force_resize(Use::Requests, requests);
        self.update_output_charge();
    }

    pub(crate) fn update_output_charge(&mut self) {
        let events = self.waiting + self.events.capacity() * EVENT_BYTES;
        self.account
            .force_resize(Use::Output, self.socket.out.capacity() + events);
    }

    /// Releases the capacity of the buffers that are mostly empty.
    pub(crate) fn trim(&mut self) {
        if self.socket.begin > self.unread() {
            self.socket
                .input
                .drain(..std::mem::take(&mut self.socket.begin));
        }
        for buffer in [
            &mut self.socket.input,
            &mut self.socket.out,
            &mut self.lane.bytes,
            &mut self.backlog.bytes,
        ] {
            buffer.shrink_to(KEEP.max(2 * buffer.len()));
        }
        self.events.shrink_to(2 * self.events.len());
        self.pending.shrink_to(2 * self.pending.len() + 4);
        self.update_charges();
    }

    /// Adds a packet to what is to be sent.
    pub(crate) fn send(&mut self, packet: &[u8]) {
        let out = &mut self.socket.out;
        // Doubling a long buffer would take far more than was charged for the packet.
        if out.len() + packet.len() > out.capacity().max(256 * KEEP) {
            out.reserve_exact(packet.len() + out.len() / 8 + KEEP);
        }
        self.socket.out.extend_from_slice(packet);
        self.packets_sent += 1;
    }

    /// Adds the event of an entry, after the replies that know of no later one.
    pub(crate) fn send_event(&mut self, index: Index, event: Vec<u8>) {
        if self.pending.is_empty() {
            return self.send(&event);
        }
        self.waiting += event.len();
        self.events.push_back((index, event));
    }

    /// Sends the events up to this entry: the next reply knows of them.
    pub(crate) fn release_events(&mut self, applied: Index) {
        while self
            .events
            .front()
            .is_some_and(|(index, _)| *index <= applied)
            && let Some((_, event)) = self.events.pop_front()
        {
            self.waiting -= event.len();
            self.send(&event);
        }
    }

    /// Sends all events, if no reply is in flight.
    pub(crate) fn release_if_idle(&mut self) {
        if self.pending.is_empty() {
            self.release_events(Index::MAX);
        }
    }

    /// Adds a packet with this body to what is to be sent.
    pub(crate) fn send_frame(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        frame(&mut self.socket.out, write);
        self.packets_sent += 1;
    }

    pub(crate) fn unsent(&self) -> usize {
        self.socket.unsent() + self.waiting
    }

    /// Takes all that was received out of the connection, which changes while it is read. The first
    /// bytes may have been used already.
    pub(crate) fn take_input(&mut self) -> (Vec<u8>, usize) {
        (std::mem::take(&mut self.socket.input), self.socket.begin)
    }

    /// Puts it back, with the number of bytes that were used.
    pub(crate) fn put_input(&mut self, mut input: Vec<u8>, used: usize) {
        self.socket.begin = used;
        if used == input.len() {
            input.clear();
            self.socket.begin = 0;
            if input.capacity() > 16 * KEEP {
                input = Vec::new();
            }
        }
        self.socket.input = input;
    }

    /// Sends what the socket takes. Returns whether all is sent.
    pub(crate) fn write(&mut self) -> io::Result<bool> {
        self.is_blocked = !self.socket.write()?;
        if self.is_blocked {
            return Ok(false);
        }
        if self.socket.out.capacity() > 16 * KEEP {
            self.socket.out = Vec::new();
        }
        Ok(true)
    }
}
