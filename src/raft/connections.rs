//! The connections to the peers, as the caller reports them.

use crate::raft::peer::Peer;
use crate::raft::{Core, EntrySizes, Id};

#[derive(Debug)]
pub(super) struct Connections {
    /// Each peer that was a member at the start, and since when the peer is connected; `u64::MAX`
    /// without a connection.
    since_us: Vec<(Id, u64)>,
    /// The peer whose connection broke last, until the connection is made again.
    lost: Option<Id>,
}

impl Connections {
    pub(super) fn new(peers: &[Peer]) -> Self {
        Self {
            since_us: peers.iter().map(|peer| (peer.id, u64::MAX)).collect(),
            lost: None,
        }
    }

    fn set(&mut self, id: Id, since_us: u64) {
        if let Some(connection) = self.since_us.iter_mut().find(|peer| peer.0 == id) {
            connection.1 = since_us;
        }
    }

    /// `None` for a peer that was added since the start.
    fn since_us(&self, id: Id) -> Option<u64> {
        let connection = self.since_us.iter().find(|peer| peer.0 == id);
        connection.map(|peer| peer.1)
    }

    pub(super) fn is_up_since(&self, id: Id, at_us: u64) -> bool {
        self.since_us(id).is_none_or(|since_us| since_us <= at_us)
    }

    pub(super) fn was_lost_last(&self, id: Id) -> bool {
        self.lost == Some(id)
    }
}

impl Core {
    /// A connection to a peer was made.
    pub(crate) fn peer_up(&mut self, now_us: u64, id: Id, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        // Also for a node that is no member yet: a node that waits to join knows no member.
        self.connections.set(id, now_us);
        self.connections.lost = self.connections.lost.filter(|lost| *lost != id);
        let Some(at) = self.peer_index(id) else {
            return;
        };
        if self.is_leader() {
            self.wake(now_us); // The peer may lack something.
        }
        self.cut_grown_timeout();
        let commit = self.commit();
        self.peers[at].on_connected(commit);
        if self.is_leader() {
            self.send_heartbeat(at);
            self.replicate(at, sizes);
        }
    }

    /// The connection to a peer was lost, with the messages in flight.
    pub(crate) fn peer_down(&mut self, now_us: u64, id: Id) {
        self.now_us = now_us;
        if self.is_leader() {
            self.wake(now_us); // There may be no quorum left.
        }
        self.keep_founding();
        self.connections.set(id, u64::MAX);
        self.connections.lost = Some(id);
        self.fitness.on_disconnected(id);
        if let Some(peer) = self.peer_mut(id) {
            peer.on_disconnected();
        }
        if self.leader() == Some(id) && !self.is_leader() {
            self.fail_forwarded_reads();
            self.expect_election();
        }
        self.on_successor_lost(id);
    }

    /// Whether there is a connection to the peer. A peer that was added since the start counts as
    /// connected.
    pub(super) fn is_connected(&self, id: Id) -> bool {
        self.connections.since_us(id) != Some(u64::MAX)
    }

    /// Whether the connection to the peer has lasted for an election timeout.
    pub(super) fn is_long_connected(&self, id: Id) -> bool {
        let age_us = self.config.election_timeout_us;
        let since_us = self.connections.since_us(id);
        since_us.is_none_or(|since_us| since_us.saturating_add(age_us) <= self.now_us)
    }

    /// Whether the peer is connected, as far as this node knows.
    pub(super) fn is_present(&self, peer: &Peer) -> bool {
        peer.is_connected() && self.is_connected(peer.id)
    }

    /// The connected peers, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn connected(&self) -> impl Iterator<Item = Id> {
        let ids = self.connections.since_us.iter().map(|peer| peer.0);
        ids.filter(|id| self.is_connected(*id))
    }
}
