//! The connections to other nodes, as the caller reports them. A node may connect before it is a
//! member. A node that was never reported counts as down.

use crate::raft::peer::Peer;
use crate::raft::{Core, EntrySizes};
use crate::types::NodeId;

/// Each connected node, and since when it is connected.
#[derive(Debug, Default)]
pub(super) struct Connections(Vec<(NodeId, u64)>);

impl Core {
    /// A connection to a peer was made.
    pub(crate) fn peer_up(&mut self, now_us: u64, id: NodeId, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        let Connections(all) = &mut self.connections;
        all.retain(|node| node.0 != id);
        all.reserve_exact(1); // There are few.
        all.push((id, now_us));
        let Some(at) = self.peer_index(id) else {
            return;
        };
        if self.is_leader() {
            self.wake(now_us); // The peer may lack something.
        }
        self.cut_grown_timeout();
        let commit = self.commit();
        if let Some(progress) = self.peers[at].progress_mut() {
            progress.on_connected(commit);
            self.send_heartbeat(at);
            self.replicate(at, sizes);
        }
    }

    /// The connection to a peer was lost, with the messages in flight.
    pub(crate) fn peer_down(&mut self, now_us: u64, id: NodeId) {
        self.now_us = now_us;
        if self.is_leader() {
            self.wake(now_us); // There may be no quorum left.
        }
        self.keep_bootstrapping();
        self.connections.0.retain(|node| node.0 != id);
        self.health.on_disconnected(id);
        if let Some(progress) = self.peer_mut(id).and_then(Peer::progress_mut) {
            progress.assume_lost();
        }
        if self.leader() == Some(id) && !self.is_leader() {
            self.fail_forwarded_reads();
            self.expect_election();
        }
        self.on_successor_lost(id);
    }

    pub(super) fn is_connected(&self, id: NodeId) -> bool {
        self.is_connected_since(id, u64::MAX)
    }

    /// Whether the present connection to a node was made by this time.
    pub(super) fn is_connected_since(&self, id: NodeId, at_us: u64) -> bool {
        let mut all = self.connections.0.iter();
        all.any(|&(node, since_us)| node == id && since_us <= at_us)
    }

    /// The connected nodes, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn connected(&self) -> impl Iterator<Item = NodeId> {
        self.connections.0.iter().map(|node| node.0)
    }
}
