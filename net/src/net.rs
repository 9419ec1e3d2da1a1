//! The network of one node: its peers, and sending to them.
//!
//! Receiving, and everything that takes time, is in `event_loop.rs`. Nothing here waits, allocates
//! per frame, or calls back.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll};
use ringraft_session::NodeId;

use crate::allowlist::Allowlist;
use crate::body::FrameBody;
use crate::client::Client;
use crate::config::Config;
use crate::conns::{Conns, FOREIGN, LISTENER, WAKER};
use crate::event::{Foreign, Reason, SendError, Stats};
use crate::frame::{FIRST_RESERVED_KIND, Label, MAX_HEAD_BYTES, frame_bytes};
use crate::guard::draw_key;
use crate::hello::Refusal;
use crate::listener::Listener;
use crate::names::DeclaredNames;
use crate::names::PeerAddress;
use crate::peer::{LogLimiter, Peer, Random};
use crate::send_queue::{Body, Full, Lane, MAX_SMALL_FRAME_BYTES};
use crate::waker::Waker;

/// Maximum system events fetched by one call.
const EVENTS: usize = 256;

/// An event to be delivered at the next opportunity, in order.
#[derive(Debug)]
pub(crate) enum Notice {
    Up {
        peer: NodeId,
        nonce: u64,
    },
    Down {
        peer: NodeId,
        reason: Reason,
    },
    Refused {
        peer: NodeId,
        by_peer: bool,
        refusal: Refusal,
    },
    /// A frame that came while its sender was an applicant.
    Frame {
        peer: NodeId,
        label: Label,
        head: Vec<u8>,
    },
}

/// All connections of one node. It has no threads: its owner calls [`Net::poll`].
///
/// `B` holds the body of a frame, and may be any `AsRef<[u8]>`. It is written to a plain socket
/// without a copy, and dropped once written or when the connection ends. Its bytes and length must
/// not change while it is queued.
pub struct Net<B> {
    pub(crate) config: Config,
    pub(crate) poll: Poll,
    pub(crate) events: Events,
    /// The last call has filled `events`, so the system may have further ones.
    pub(crate) has_more_events: bool,
    pub(crate) listener: Listener,
    /// Connections may be waiting to be accepted.
    pub(crate) acceptable: bool,
    /// Set when the system had no descriptor for an accepted connection: the time of the next try,
    /// unless a connection ends earlier.
    pub(crate) accept_after: Option<Instant>,
    /// New connections do not wake the poll before this time: they wait in the system, and are
    /// accepted together.
    pub(crate) listen_at: Option<Instant>,
    /// Descriptors held in reserve in case others use up the limit: one for each listed peer, and
    /// one to accept a connection that may turn out not to be a peer's.
    pub(crate) reserved_fds: Vec<OwnedFd>,
    waker: Waker,
    pub(crate) conns: Conns,
    /// Sorted by id.
    pub(crate) peers: Vec<Peer<B>>,
    pub(crate) notices: VecDeque<Notice>,
    /// Connections of clients that the owner has not taken yet.
    pub(crate) clients: VecDeque<Client>,
    /// See [`Net::set_introduction`].
    pub(crate) introduction: Vec<u8>,
    /// Contacts with nodes of other clusters that the owner has not taken yet.
    pub(crate) foreign: VecDeque<Foreign>,
    /// The ids of nodes that have dialed this one in place of another, and their refusals.
    pub(crate) misdials: VecDeque<(NodeId, Refusal)>,
    pub(crate) declared_names: DeclaredNames,
    pub(crate) allowlist: Allowlist,
    /// Applicants have sent frames since the last [`Net::vet`].
    pub(crate) has_claims: bool,
    /// The latest time known; never decreases.
    pub(crate) now: Instant,
    /// No timer is due before this.
    pub(crate) wake_at: Option<Instant>,
    /// The connection index that the next poll serves first.
    pub(crate) first_served: usize,
    pub(crate) random: Random,
    /// Limits warnings about unidentified connections.
    pub(crate) log_limiter: LogLimiter,
    /// See [`Net::rejected`].
    pub(crate) rejected: Arc<AtomicU64>,
}

impl<B> fmt::Debug for Net<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let up = |up: bool| {
            self.peers
                .iter()
                .filter(move |peer| peer.up == up)
                .map(|peer| peer.id)
        };
        f.debug_struct("Net")
            .field("node", &self.config.node_id)
            .field("up", &up(true).collect::<Vec<_>>())
            .field("down", &up(false).collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl<B: FrameBody> Net<B> {
    /// Creates a network without peers that accepts connections on `listener`.
    ///
    /// # Errors
    /// `InvalidInput` for an invalid configuration, naming the field; otherwise an error of the
    /// system.
    pub fn new(config: Config, listener: TcpListener) -> io::Result<Self> {
        Self::with_listener(config, Listener::adopt(listener)?)
    }

    /// Like [`Net::new`], with a socket that may have been bound for this network alone.
    pub fn with_listener(config: Config, mut listener: Listener) -> io::Result<Self> {
        config.check()?;
        let poll = Poll::new()?;
        poll.registry()
            .register(&mut listener.socket, LISTENER, Interest::READABLE)?;
        let waker = Waker(Arc::new(mio::Waker::new(poll.registry(), WAKER)?));
        Ok(Self {
            poll,
            events: Events::with_capacity(EVENTS),
            has_more_events: false,
            listener,
            acceptable: true,
            accept_after: None,
            listen_at: None,
            reserved_fds: Vec::new(),
            waker,
            conns: Conns::default(),
            peers: Vec::new(),
            notices: VecDeque::with_capacity(16),
            clients: VecDeque::new(),
            introduction: Vec::new(),
            foreign: VecDeque::new(),
            misdials: VecDeque::new(),
            declared_names: DeclaredNames::default(),
            allowlist: Allowlist::new(config.resolver.clone()),
            has_claims: false,
            now: Instant::now(),
            wake_at: None,
            first_served: 0,
            random: Random(config.seed),
            log_limiter: LogLimiter::default(),
            rejected: Arc::default(),
            config,
        })
    }

    /// The address on which this node accepts connections.
    ///
    /// # Errors
    /// An error of the system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// See [`Config::max_frame_bytes`].
    pub fn max_frame_bytes(&self) -> usize {
        self.config.max_frame_bytes
    }

    /// Like [`Net::set_named_peers`], with addresses instead of host names.
    pub fn set_peers(&mut self, list: &[(NodeId, SocketAddr)]) {
        let list: Vec<_> = list
            .iter()
            .map(|(id, addr)| (*id, addr.to_string()))
            .collect();
        self.set_named_peers(&list);
    }

    /// Replaces the list of peers, given as `(node id, host:port)`. New peers with a larger id than
    /// this node's are dialed at the next poll, the others after they had time to dial this node.
    /// If the address of a peer changed, an established connection stays, and an attempt to connect
    /// starts over. This node's own id is skipped; if an id is listed twice, the first entry
    /// counts. All addresses in the list, the node's own too, are on the [`Net::allowlist`].
    ///
    /// A connected peer that is no longer listed stays connected, like any node of the cluster that
    /// is not listed: the other side may still need the connection, and would dial again at once.
    pub fn set_named_peers(&mut self, list: &[(NodeId, String)]) {
        self.allowlist
            .set_peers(list.iter().map(|(_, name)| name.as_str()));
        let mut gone = Vec::new();
        for peer in &mut self.peers {
            if peer.listed && !list.iter().any(|(id, _)| *id == peer.id) {
                peer.listed = false;
                gone.extend((!peer.up).then_some(peer.id));
            }
        }
        for id in gone {
            self.remove_peer(id);
        }
        for (at, (id, name)) in list.iter().enumerate() {
            let id = *id;
            if id == self.config.node_id || list[..at].iter().any(|(earlier, _)| *earlier == id) {
                continue;
            }
            let dial_at = self.now + self.dial_delay(id);
            match self.peers.binary_search_by_key(&id, |peer| peer.id) {
                Ok(at) => {
                    let peer = &mut self.peers[at];
                    peer.listed = true;
                    if peer.address.name == *name {
                        continue;
                    }
                    peer.address = PeerAddress::new(name);
                    (peer.answered, peer.finds, peer.token) = (None, 0, draw_key());
                    if peer.up {
                        self.end_search(id);
                    } else {
                        self.disconnect(id, Reason::Removed);
                        self.peers[at].backoff.reset();
                        self.peers[at].dial_at = Some(dial_at);
                    }
                }
                Err(at) => self.peers.insert(
                    at,
                    Peer::new(id, PeerAddress::new(name), dial_at, &self.config),
                ),
            }
        }
        self.refill_reserved_fds();
        self.wake_by(self.now);
    }

    /// Refills the reserve of descriptors, as far as the system allows.
    pub(crate) fn refill_reserved_fds(&mut self) {
        let listed = self.peers.iter().filter(|peer| peer.listed).count();
        while self.reserved_fds.len() <= listed {
            match self.listener.socket.as_fd().try_clone_to_owned() {
                Ok(copy) => self.reserved_fds.push(copy),
                Err(_) => return,
            }
        }
    }

    /// A handle that interrupts a poll from other threads.
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Also ends the wait of a poll when a foreign descriptor becomes readable, such as the eventfd
    /// of an io_uring. The descriptor is not read: each further write to an eventfd raises a new
    /// edge, which saves the call to reset it. It is watched until it is closed.
    ///
    /// # Errors
    /// An error of the system if the descriptor does not exist or cannot be polled.
    pub fn watch(&mut self, fd: RawFd) -> io::Result<()> {
        self.poll
            .registry()
            .register(&mut SourceFd(&fd), FOREIGN, Interest::READABLE)
    }

    /// Queues a frame whose body, if any, has its own checksums: the frame's checksum covers only
    /// the header and the head. The next [`Net::flush`] or poll writes it, as soon as the socket
    /// has free space.
    ///
    /// `head` is copied, and so is a body on the small lane. `group` and `kind` are passed to the
    /// receiver.
    ///
    /// # Errors
    /// If nothing was queued. The body is dropped.
    ///
    /// # Panics
    /// If `kind` is [`FIRST_RESERVED_KIND`] or above.
    pub fn send(
        &mut self,
        to: NodeId,
        lane: Lane,
        kind: u8,
        group: u32,
        head: &[u8],
        body: Option<B>,
    ) -> Result<(), SendError> {
        let body = body.map(|bytes| Body {
            bytes,
            covered: false,
        });
        self.queue(to, lane, Label { group, kind }, head, body)
    }

    /// Like [`Net::send`], but the frame's checksum covers the body too.
    ///
    /// # Errors
    /// If nothing was queued. The body is dropped.
    pub fn send_covered(
        &mut self,
        to: NodeId,
        lane: Lane,
        kind: u8,
        group: u32,
        head: &[u8],
        body: B,
    ) -> Result<(), SendError> {
        self.queue(
            to,
            lane,
            Label { group, kind },
            head,
            Some(Body {
                bytes: body,
                covered: true,
            }),
        )
    }

    fn queue(
        &mut self,
        to: NodeId,
        lane: Lane,
        label: Label,
        head: &[u8],
        body: Option<Body<B>>,
    ) -> Result<(), SendError> {
        let kind = label.kind;
        assert!(
            kind < FIRST_RESERVED_KIND,
            "frame kind {kind:#04x} is reserved: use one below {FIRST_RESERVED_KIND:#04x}"
        );
        let body_bytes = body
            .as_ref()
            .map_or(0, |body| body.bytes.body_bytes().raw().len());
        let limit = match lane {
            Lane::Small => MAX_SMALL_FRAME_BYTES.min(self.config.max_frame_bytes),
            Lane::Bulk => self.config.max_frame_bytes,
        };
        if frame_bytes(head.len(), body_bytes) > limit || head.len() > MAX_HEAD_BYTES {
            return Err(SendError::TooLarge);
        }
        let Some(peer) = find(&mut self.peers, to).filter(|peer| peer.up) else {
            return Err(SendError::Down);
        };
        let was_empty = peer.queue.is_empty();
        if let Err(Full) = peer.queue.push(lane, label, head, body) {
            peer.stats.full += 1;
            return Err(SendError::Full);
        }
        peer.stats.frames_out += 1;
        if was_empty && let Some(conn) = peer.conn.and_then(|key| self.conns.get_mut(key)) {
            conn.last_progress = self.now;
            let due = self.now + self.config.stall_timeout;
            self.wake_by(due);
        }
        Ok(())
    }

    /// The longest frame, header and head included, that the bulk lane to this peer accepts now. 0
    /// if the peer is not connected.
    pub fn free_bytes(&self, to: NodeId) -> usize {
        self.peer(to)
            .filter(|peer| peer.up)
            .map_or(0, |peer| peer.queue.free_bulk_bytes())
    }

    /// The bytes on the bulk lane to this peer; `usize::MAX` if the lane takes no further frame.
    pub fn bulk_bytes(&self, to: NodeId) -> usize {
        match self.peer(to).map(|peer| peer.queue.free_bulk_bytes()) {
            None => 0,
            Some(0) => usize::MAX,
            Some(free_bytes) => self.config.bulk_queue_bytes - free_bytes,
        }
    }

    /// The number of frames that have come from this peer, and the bytes of the next one so far.
    pub fn received(&self, from: NodeId) -> (u64, usize) {
        let Some(peer) = self.peer(from) else {
            return (0, 0);
        };
        let conn = peer.conn.and_then(|key| self.conns.get(key));
        (
            peer.stats.frames_in,
            conn.map_or(0, |conn| {
                conn.buffer.pending_bytes() + conn.stream.partial_bytes()
            }),
        )
    }

    /// Whether the peer is connected. Its `Up` event has been delivered, or will be at the next
    /// poll.
    pub fn connected(&self, to: NodeId) -> bool {
        self.peer(to).is_some_and(|peer| peer.up)
    }

    /// Statistics of a peer. `None` if the node is not a peer.
    pub fn stats(&self, of: NodeId) -> Option<Stats> {
        self.peer(of).map(|peer| Stats {
            up: peer.up,
            nonce: peer.nonce,
            queued_bytes: peer.queue.queued_bytes(),
            ..peer.stats
        })
    }

    /// Counts the connections that ended before the other side had proved to be a node or a client
    /// of this cluster. Any thread may read it.
    pub fn rejected(&self) -> Arc<AtomicU64> {
        self.rejected.clone()
    }

    /// Writes queued frames to the sockets that have free space, several frames per system call.
    /// Call it once per loop iteration, after the sends; a poll does it as well.
    pub fn flush(&mut self) {
        for peer in &mut self.peers {
            let Some(conn) = peer.conn.and_then(|key| self.conns.get_mut(key)) else {
                continue;
            };
            let has_bytes = !peer.queue.is_empty() || conn.stream.has_unsent();
            if !has_bytes || conn.write_error.is_some() {
                continue;
            }
            match conn.write(&mut peer.queue, self.now) {
                Ok(count) => peer.stats.bytes_out += count as u64,
                Err(reason) => conn.write_error = Some(reason),
            }
        }
    }

    /// Takes a client that has connected, if [`Config::max_client_message_bytes`] allows clients.
    /// Call it after each poll: untaken connections stay open.
    pub fn next_client(&mut self) -> Option<Client> {
        self.clients.pop_front()
    }

    /// The time of the next timer, for which a poll wakes up. It may be early, never late.
    #[cfg(test)]
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.wake_at
    }

    pub(crate) fn wake_by(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// How long this node waits before it dials the peer, which gives a smaller id time to dial
    /// first.
    pub(crate) fn dial_delay(&self, id: NodeId) -> Duration {
        if self.config.node_id < id {
            Duration::ZERO
        } else {
            2 * self.config.backoff_max
        }
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<&Peer<B>> {
        let at = self.peers.binary_search_by_key(&id, |peer| peer.id).ok()?;
        Some(&self.peers[at])
    }

    pub(crate) fn remove_peer(&mut self, id: NodeId) {
        self.disconnect(id, Reason::Removed);
        self.peers.retain(|peer| peer.id != id);
    }

    /// Closes the connection of a peer, in whatever state it is.
    pub(crate) fn disconnect(&mut self, id: NodeId, reason: Reason) {
        if let Some(key) = self.peer(id).and_then(|peer| peer.conn) {
            self.close(key, reason);
        }
    }
}

/// Finds the peer with this id. A function of the list alone, so that the caller can borrow the
/// rest of the network at the same time.
pub(crate) fn find<B>(peers: &mut [Peer<B>], id: NodeId) -> Option<&mut Peer<B>> {
    let at = peers.binary_search_by_key(&id, |peer| peer.id).ok()?;
    Some(&mut peers[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_network_is_send_and_its_waker_is_sync() {
        fn is_send<T: Send>() {}
        fn is_shared<T: Send + Sync>() {}
        is_send::<Net<Vec<u8>>>();
        is_shared::<Waker>();
    }
}
