//! Connection lifecycle: dialing, handshake, refusal, timers, closing.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::Interest;
use ringraft_session::NodeId;

use crate::body::FrameBody;
use crate::conn::{Conn, State};
use crate::conns::Key;
use crate::event::{LOG_TARGET, Reason};
use crate::hello::{Hello, PING, Refusal};
use crate::names::{Lookup, PeerAddress};
use crate::net::{Net, Notice, find};
use crate::peer::{MAX_REASONS, Peer};
use crate::send_queue::Lane;
use crate::socket::{self, is_exhausted};

/// Time without long frames after which a grown receive buffer shrinks.
const SHRINK_AFTER: Duration = Duration::from_secs(10);
/// How long an unlisted peer is dialed again after its connection was lost. That covers a broken
/// connection and a restart on either side, while a change of the members that lists the peer is on
/// its way. A node that needs the connection later dials by itself.
const FORGET_UNLISTED_AFTER: Duration = Duration::from_secs(60);
/// The pause before a search doubles with each one that has replaced a connection, so many times at
/// most. Otherwise two processes that are both contested would take turns quickly.
const MAX_FINDS: u32 = 7;
/// How long a peer may take to start, or to start again, before its absence is a warning.
const START_TIME: Duration = Duration::from_secs(10);

impl<B: FrameBody> Net<B> {
    /// The process that is connected as this peer may be a second one with its id. If the one that
    /// it has replaced still runs, that one gets the connection back when it dials. So does one at
    /// the listed address, which is dialed.
    pub fn contest(&mut self, id: NodeId) {
        if let Some(peer) = find(&mut self.peers, id) {
            peer.is_contested = true;
        }
    }

    /// Whether the process that is connected as this peer is at its right address. While it is, one
    /// that declares another address is refused. Each new connection begins without that.
    pub fn protect(&mut self, id: NodeId, is_protected: bool) {
        if let Some(peer) = find(&mut self.peers, id) {
            peer.is_protected = is_protected;
        }
    }

    /// Starts to connect to the peer at this index of the list.
    fn dial(&mut self, at: usize) {
        let (waker, now) = (self.waker(), self.now);
        let peer = &mut self.peers[at];
        let id = peer.id;
        peer.dial_at = None;
        if peer.up && !peer.is_sought() {
            return;
        }
        peer.address
            .start_lookup(&self.config.resolver, Some(waker), now);
        let Some(addr) = peer.address.next() else {
            if !peer.address.is_lookup_pending() {
                self.schedule_redial(id, Reason::Unresolved);
            }
            return;
        };
        let Some(key) = self.conns.vacant() else {
            unreachable!(
                "two connections per peer and at most 2^14 unidentified ones fit 2^16 indexes"
            )
        };
        let connected = match socket::connect(addr, &self.config) {
            Err(error) if is_exhausted(&error) && self.reserved_fds.pop().is_some() => {
                socket::connect(addr, &self.config)
            }
            connected => connected,
        };
        let begun = connected.and_then(|mut stream| {
            let both = Interest::READABLE | Interest::WRITABLE;
            self.poll
                .registry()
                .register(&mut stream, key.token(), both)?;
            Ok(stream)
        });
        match begun {
            Ok(stream) => {
                self.conns.insert(
                    key,
                    Conn::new(stream, addr, State::Dialing { peer: id }, self.now),
                );
                let peer = &mut self.peers[at];
                let slot = if peer.up {
                    &mut peer.search
                } else {
                    &mut peer.conn
                };
                *slot = Some(key);
                self.wake_by(self.now + self.config.hello_timeout);
            }
            Err(error) => self.schedule_redial(id, Reason::io("connect", &error)),
        }
    }

    /// Applies the results of completed lookups.
    pub(crate) fn apply_lookups(&mut self) {
        for at in 0..self.peers.len() {
            let peer = &mut self.peers[at];
            let (id, waits) = (peer.id, peer.conn.is_none() && peer.dial_at.is_none());
            match peer.address.take_result() {
                Lookup::Pending => {}
                Lookup::Failed | Lookup::Unchanged if !waits => {}
                Lookup::Failed => self.schedule_redial(id, Reason::Unresolved),
                Lookup::Unchanged => self.dial(at),
                Lookup::Changed => self.address_changed(at),
            }
        }
    }

    /// Redials the peer at this index of the list after its addresses changed. Keeps a connection
    /// that is up, or whose hello the other side may have accepted.
    fn address_changed(&mut self, at: usize) {
        let peer = &mut self.peers[at];
        let (id, attempt) = (peer.id, peer.conn);
        if let Some(conn) = attempt.and_then(|key| self.conns.get_mut(key)) {
            let is_dialing = matches!(conn.state, State::Dialing { .. });
            if !is_dialing || peer.address.knows(conn.remote) {
                return;
            }
            self.disconnect(id, Reason::Removed);
        }
        self.peers[at].backoff.reset();
        self.dial(at);
    }

    /// Whether a hello from this peer may arrive on a connection that the peer has given up, or
    /// will give up. See [`Net::establish`].
    pub(crate) fn may_cross(&self, id: NodeId) -> bool {
        let at = self.peers.binary_search_by_key(&id, |peer| peer.id);
        let key = at.ok().and_then(|at| self.peers[at].conn);
        let conn = key.and_then(|key| self.conns.at(key.index));
        conn.is_some_and(|(_, conn)| match conn.state {
            State::HelloSent { .. } => true,
            State::Up { .. } => self.now.duration_since(conn.state_since) < self.config.backoff_max,
            _ => false,
        })
    }

    pub(crate) fn has_capacity_for_unlisted(&self) -> bool {
        let unlisted = || self.peers.iter().filter(|peer| !peer.listed);
        unlisted().count() < self.config.max_unlisted || unlisted().any(|peer| !peer.up)
    }

    /// Adds the sender of this hello, which is not listed as a peer. If there are too many of its
    /// kind, the one that is disconnected for longest is forgotten.
    fn add_unlisted(&mut self, hello: &Hello) {
        let unlisted = || self.peers.iter().filter(|peer| !peer.listed);
        if unlisted().count() >= self.config.max_unlisted {
            let lost = unlisted().filter(|peer| !peer.up);
            let oldest = lost.min_by_key(|peer| peer.lost_at).map(|peer| peer.id);
            self.remove_peer(oldest.expect("there is room for the sender of an accepted hello"));
        }
        let address = PeerAddress::new(&hello.address);
        let mut peer = Peer::new(hello.node, address, self.now, &self.config);
        peer.listed = false;
        let at = self.peers.partition_point(|other| other.id < peer.id);
        self.peers.insert(at, peer);
    }

    /// Completes the handshake. An older connection of the same peer is closed: it may be half-open
    /// since the peer went down.
    ///
    /// If both sides dialed, each must not drop the connection that the other one keeps:
    ///
    /// 1. Once the smaller id has sent its hello, it refuses the other connection with
    ///    `Refusal::Direction` until its own is answered. The larger id drops its own attempt when
    ///    it reads that hello, here.
    /// 2. Before the smaller id has sent its hello, the other side cannot have accepted it. The
    ///    smaller id then drops its own attempt, here.
    /// 3. The smaller id keeps refusing after the answer, for as long as a hello may arrive that
    ///    the larger id sent before it. If the larger id has lost the connection, it waits for
    ///    `dial_delay`, which is longer, before it dials; its new connection replaces the old one,
    ///    here.
    pub(crate) fn establish(
        &mut self,
        key: Key,
        conn: &mut Conn,
        hello: &Hello,
        bytes: usize,
        is_unvetted: bool,
    ) {
        let id = hello.node;
        if self.peer(id).is_none() {
            self.add_unlisted(hello);
        }
        let peer = find(&mut self.peers, id).expect("the peer was added");
        if peer.search.take_if(|search| *search == key).is_some() {
            peer.finds = MAX_FINDS.min(peer.finds + 1);
        }
        if conn.peer().is_some() {
            peer.answered = Some(hello.nonce);
            // An unlisted peer was dialed at an address of its own choice.
            peer.is_unvetted &= !peer.listed;
        } else {
            peer.is_unvetted = is_unvetted;
        }
        if let Some(older) = peer.conn.filter(|older| *older != key) {
            self.close(older, Reason::Replaced);
        }
        if conn.state == State::Unidentified {
            self.answer_hello(conn, id);
        }
        conn.state = State::Up { peer: id };
        (
            conn.state_since,
            conn.last_received,
            conn.last_sent,
            conn.last_progress,
        ) = (self.now, self.now, self.now, self.now);
        conn.buffer
            .resize(self.config.read_buffer_bytes, self.config.max_frame_bytes);
        let peer =
            find(&mut self.peers, id).expect("closing a connection does not remove the peer");
        (peer.conn, peer.up, peer.dial_at) = (Some(key), true, None);
        peer.stats.connects += 1;
        peer.stats.bytes_in += bytes as u64;
        peer.set_process(hello);
        if !peer.listed && !hello.address.is_empty() && peer.address.name != hello.address {
            peer.address = PeerAddress::new(&hello.address);
        }
        let nonce = hello.nonce;
        self.notices.push_back(Notice::Up { peer: id, nonce });
        self.wake_by(self.now + self.config.keepalive);
        let peer = find(&mut self.peers, id).expect("the peer was found above");
        peer.log_limiter.forget_subjects();
        if let Some(suppressed) = peer.connect_log_limiter.allow(self.now, ()) {
            let node = self.config.node_id;
            tracing::info!(
                target: LOG_TARGET,
                node = node.0,
                peer = id.0,
                remote = %conn.remote,
                nonce = format_args!("{nonce:#x}"),
                listed = peer.listed,
                suppressed,
                "peer connected"
            );
        }
    }

    /// Refuses the other side with a reason, and detaches the connection from its peer. The claimed
    /// node id `claimed_id` proves nothing, so an existing connection of that peer is left alone.
    pub(crate) fn refuse(
        &mut self,
        key: Key,
        conn: &mut Conn,
        claimed_id: NodeId,
        refusal: Refusal,
    ) {
        let dialed = conn.peer();
        conn.refuse(&refusal, self.now);
        self.wake_by(self.now + self.config.hello_timeout);
        let reason = Reason::Refused(refusal);
        if let Some(peer) = dialed {
            self.connection_lost(key, peer, conn, reason);
        } else if reason.is_crossing() {
            tracing::debug!(target: LOG_TARGET, node = self.config.node_id.0, peer = claimed_id.0, %reason, "peer not connected");
        } else if let Some(peer) = find(&mut self.peers, claimed_id) {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            // While the peer is connected, this is another process.
            if !peer.up {
                peer.stats.last_reason = Some(reason);
            }
            if !peer.up && peer.is_concerned_by(refusal)
                || matches!(refusal, Refusal::Duplicate { .. })
            {
                self.notices.push_back(Notice::Refused {
                    peer: claimed_id,
                    by_peer: false,
                    refusal,
                });
            }
            if let Some(suppressed) =
                peer.log_limiter
                    .allow_about(self.now, (), reason, MAX_REASONS)
            {
                let (node, remote) = (self.config.node_id, conn.remote);
                let kept = peer.conn.and_then(|key| self.conns.at(key.index));
                let kept = kept.map(|(_, conn)| tracing::field::display(conn.remote));
                tracing::warn!(target: LOG_TARGET, node = node.0, peer = claimed_id.0, %remote, kept, %reason, suppressed, "peer refused");
            }
        } else {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            self.warn_unidentified(conn, reason);
        }
    }

    /// Closes a connection.
    pub(crate) fn close(&mut self, key: Key, reason: Reason) {
        if let Some(conn) = self.conns.remove(key) {
            self.deregister(key, conn, reason);
            self.descriptor_freed();
        }
    }

    /// A descriptor was freed: use it for the reserve, or for a connection that waits to be
    /// accepted.
    fn descriptor_freed(&mut self) {
        self.refill_reserved_fds();
        if self.accept_after.is_some() {
            (self.accept_after, self.acceptable) = (None, true);
        }
    }

    /// Closes a connection that was taken out of the table.
    pub(crate) fn close_taken(&mut self, key: Key, conn: Box<Conn>, reason: Reason) {
        self.conns.remove(key);
        self.deregister(key, conn, reason);
        self.descriptor_freed();
    }

    fn deregister(&mut self, key: Key, mut conn: Box<Conn>, reason: Reason) {
        if conn.is_polled {
            // Closing the socket removes it from the poll in any case, so an error does not matter.
            let _ = self.poll.registry().deregister(&mut conn.stream.socket);
        }
        match (conn.state, conn.peer()) {
            (_, Some(peer)) => self.connection_lost(key, peer, &conn, reason),
            // The refusal was counted and logged before.
            (State::Draining, None) => {}
            // An applicant leaves when this node's own dial has reached it.
            (State::Applying, None) => {
                tracing::debug!(target: LOG_TARGET, node = self.config.node_id.0, remote = %conn.remote, %reason, "applicant left");
            }
            (_, None) => {
                self.rejected.fetch_add(1, Ordering::Relaxed);
                self.warn_unidentified(&conn, reason);
            }
        }
    }

    /// Detaches a closed connection or failed attempt from its peer.
    fn connection_lost(&mut self, key: Key, id: NodeId, conn: &Conn, reason: Reason) {
        let peer = find(&mut self.peers, id).expect("removing a peer closes its connection");
        if peer.search.take_if(|search| *search == key).is_some() {
            return self.schedule_redial(id, reason);
        }
        assert_eq!(
            peer.conn,
            Some(key),
            "the closed connection is not that of node {id}"
        );
        peer.conn = None;
        peer.queue.clear();
        if std::mem::take(&mut peer.up) {
            peer.lost_at = self.now;
            self.notices.push_back(Notice::Down { peer: id, reason });
            // A connection that lasted does not count as a failed attempt.
            if self.now.duration_since(conn.state_since) > self.config.backoff_max {
                peer.backoff.reset();
            }
        }
        // A process with two addresses closes this connection because the search has reached it.
        if peer.search.is_some() && !reason.is_expected() {
            peer.conn = peer.search.take();
            return;
        }
        self.end_search(id);
        self.schedule_redial(id, reason);
    }

    /// Gives up the second connection of a peer. Closing its socket removes it from the poll.
    pub(crate) fn end_search(&mut self, id: NodeId) {
        if let Some(key) = find(&mut self.peers, id).and_then(|peer| peer.search.take()) {
            self.conns.remove(key);
        }
    }

    /// Records why the peer is not connected, and schedules the next dial.
    fn schedule_redial(&mut self, id: NodeId, reason: Reason) {
        let (node, now, start) = (self.config.node_id, self.now, self.dial_delay(id));
        let peer = find(&mut self.peers, id).expect("removing a peer closes its connection");
        if peer.up {
            let addr = &peer.address;
            tracing::debug!(target: LOG_TARGET, node = node.0, peer = id.0, %addr, %reason, "peer not found at its address");
            return; // `tick_up` schedules the next search.
        }
        peer.stats.drops += 1;
        peer.stats.last_reason = Some(reason);
        let refusal = match reason {
            Reason::Refused(refusal) => Some((false, refusal)),
            Reason::RefusedByPeer(refusal) => Some((true, refusal)),
            _ => None,
        };
        if let Some((by_peer, refusal)) = refusal.filter(|_| !reason.is_crossing()) {
            peer.backoff.raise();
            if peer.is_concerned_by(refusal) {
                self.notices.push_back(Notice::Refused {
                    peer: id,
                    by_peer,
                    refusal,
                });
            }
        }
        let again = now + peer.backoff.next(&self.config, &mut self.random) + start;
        // An unlisted peer may not have said where it is reached.
        peer.dial_at = (!peer.address.name.is_empty()).then_some(again);
        let may_start = now < peer.lost_at + START_TIME;
        if reason.is_crossing() || may_start && reason.is_unreachable() {
            tracing::debug!(target: LOG_TARGET, node = node.0, peer = id.0, %reason, "peer not connected");
        } else if reason.is_expected() || may_start && reason == Reason::Closed {
            if let Some(suppressed) = peer.log_limiter.allow(now, ()) {
                tracing::info!(target: LOG_TARGET, node = node.0, peer = id.0, %reason, suppressed, "peer disconnected");
            }
        } else if let Some(suppressed) = peer.log_limiter.allow_about(now, (), reason, MAX_REASONS)
        {
            let addr = &peer.address;
            tracing::warn!(target: LOG_TARGET, node = node.0, peer = id.0, %addr, %reason, suppressed, "peer not connected");
        }
        self.wake_by(again);
    }

    /// Logs the end of a connection whose other side is not a peer, or was not identified.
    fn warn_unidentified(&mut self, conn: &Conn, reason: Reason) {
        if let Some(suppressed) = self
            .log_limiter
            .allow_about(self.now, (), reason, MAX_REASONS)
        {
            let (node, remote) = (self.config.node_id, conn.remote);
            tracing::warn!(target: LOG_TARGET, node = node.0, %remote, %reason, suppressed, "unidentified connection closed");
        }
    }

    /// Runs the timers that are due, and schedules the next.
    pub(crate) fn tick(&mut self) {
        let now = self.now;
        if self.wake_at.is_none_or(|at| now < at) {
            return;
        }
        self.wake_at = None;
        self.refill_reserved_fds();
        if let Some(after) = self.accept_after {
            if after <= now {
                (self.accept_after, self.acceptable) = (None, true);
            } else {
                self.wake_by(after);
            }
        }
        match self.listen_at {
            Some(at) if at <= now => self.listen(),
            Some(at) => self.wake_by(at),
            None => {}
        }
        for index in 0..self.conns.len() {
            let Some((key, conn)) = self.conns.at(index) else {
                continue;
            };
            match conn.state {
                State::Up { peer } => self.tick_up(key, peer),
                State::Applying => self.review(index),
                State::Dialing { .. }
                | State::HelloSent { .. }
                | State::Unidentified
                | State::Client
                | State::Draining => {
                    let due = conn.state_since + self.config.hello_timeout;
                    if due <= now {
                        self.close(key, Reason::NoHello);
                    } else {
                        self.wake_by(due);
                    }
                }
            }
        }
        self.forget_unlisted();
        for at in 0..self.peers.len() {
            match self.peers[at].dial_at {
                Some(due) if due <= now => self.dial(at),
                Some(due) => self.wake_by(due),
                None => {}
            }
        }
        self.flush();
    }

    /// Removes the unlisted peers that have been disconnected for too long.
    fn forget_unlisted(&mut self) {
        let mut gone = Vec::new();
        let mut next = None;
        for peer in self.peers.iter().filter(|peer| !peer.listed && !peer.up) {
            let due = peer.lost_at + FORGET_UNLISTED_AFTER;
            if due <= self.now {
                gone.push(peer.id);
            } else {
                next = Some(next.map_or(due, |next| due.min(next)));
            }
        }
        gone.into_iter().for_each(|id| self.remove_peer(id));
        next.into_iter().for_each(|due| self.wake_by(due));
    }

    /// Sends a ping if the connection is idle, and closes it if it is stalled.
    fn tick_up(&mut self, key: Key, id: NodeId) {
        let (now, stall) = (self.now, self.config.stall_timeout);
        let conn = self
            .conns
            .get_mut(key)
            .expect("the caller has just found it");
        let peer = find(&mut self.peers, id).expect("a connection that is up has a peer");
        if conn.buffer.is_grown() && conn.last_large_frame + SHRINK_AFTER <= now {
            conn.buffer.shrink();
        }
        if peer.is_sought() && peer.search.is_none() {
            peer.dial_at
                .get_or_insert(now + self.config.backoff_max * (1 << peer.finds));
        }
        let mut next = now + self.config.keepalive;
        let due = conn.last_received + stall;
        if due <= now {
            return self.close(key, Reason::Silent);
        }
        next = next.min(due);
        if peer.queue.is_empty() {
            let due = conn.last_sent + self.config.keepalive;
            if due <= now {
                peer.queue
                    .push(Lane::Small, PING, &[], None)
                    .expect("an empty lane has room for a ping");
                conn.last_progress = now;
            } else {
                next = next.min(due);
            }
        } else {
            if conn.stream.has_delivered() {
                conn.last_progress = now;
            }
            let due = conn.last_progress + stall;
            if due <= now {
                let queued_bytes = peer.queue.queued_bytes();
                return self.close(key, Reason::Stalled { queued_bytes });
            }
            next = next.min(due);
        }
        self.wake_by(next);
    }
}
