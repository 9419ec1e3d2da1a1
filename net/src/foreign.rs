//! Contacts with nodes of other clusters. They are refused, but both sides may first exchange an
//! *introduction*, which `docs/wire_format.md` calls a note: bytes that the owner of the network
//! interprets. The owner can then tell whether the other node belongs to a cluster that it was
//! meant to be part of.
//!
//! An introduction travels in the hello. So it counts only once the guard has accepted the other
//! side, and a node that shows none is told nothing but the refusal.

use ringraft_session::NodeId;

use crate::body::FrameBody;
use crate::conn::{Conn, State};
use crate::event::{Foreign, Reason};
use crate::hello::{HELLO, Hello, MAX_INTRODUCTION_BYTES, PING, PROOF, Refusal};
use crate::net::Net;
use crate::send_queue::Lane;
use crate::uid::ClusterUid;

/// Maximum contacts that wait for the owner. Further ones are dropped, and come again with the next
/// dial.
const MAX_WAITING: usize = 64;

impl<B: FrameBody> Net<B> {
    /// Sets the introduction for nodes of other clusters. An empty one, or one of more than 685
    /// bytes, is not shown.
    pub fn set_introduction(&mut self, introduction: Vec<u8>) {
        self.introduction = introduction;
        if self.introduction.len() > MAX_INTRODUCTION_BYTES {
            self.introduction.clear();
        }
    }

    /// Takes a contact with a node of another cluster. Call it after each poll.
    pub fn next_foreign(&mut self) -> Option<Foreign> {
        self.foreign.pop_front()
    }

    /// Takes the id of a node that has dialed this one in place of another, and its refusal. Those
    /// that exchange introductions come by [`next_foreign`](Self::next_foreign).
    pub fn next_misdial(&mut self) -> Option<(NodeId, Refusal)> {
        self.misdials.pop_front()
    }

    /// Makes this node one of another cluster. All connections of peers are closed, and dialed
    /// again at once.
    pub fn set_cluster(&mut self, cluster_id: u64) {
        if std::mem::replace(&mut self.config.cluster_id, cluster_id) == cluster_id {
            return;
        }
        for at in 0..self.peers.len() {
            self.disconnect(self.peers[at].id, Reason::Removed);
            let peer = &mut self.peers[at];
            peer.backoff.reset();
            peer.dial_at = peer.dial_at.map(|_| self.now);
        }
        self.wake_by(self.now);
    }

    /// Tells the connected peers the uid of this node's cluster, unless they have been told. Call
    /// it regularly, and flush afterwards.
    pub fn announce_uid(&mut self) {
        let uid = self.config.uid.get();
        for peer in self
            .peers
            .iter_mut()
            .filter(|it| it.up && it.told_uid != uid)
        {
            if peer
                .queue
                .push(Lane::Small, PING, &uid.0.to_le_bytes(), None)
                .is_ok()
            {
                peer.told_uid = uid;
            }
        }
    }

    /// The connected peers, each with the uid that it has named last.
    pub fn peer_uids(&self) -> impl Iterator<Item = (NodeId, ClusterUid)> {
        let connected = self.peers.iter().filter(|peer| peer.up);
        connected.map(|peer| (peer.id, peer.uid))
    }

    fn is_proven(&mut self, conn: &Conn, hello: &Hello) -> bool {
        hello.guard == conn.guard.kind()
            && self.is_certified(conn, hello.node, &hello.address) == Some(true)
    }

    /// Keeps a refusal for the owner, if it shows that a dial was meant for another node.
    pub(crate) fn note_misdial(&mut self, conn: &Conn, hello: &Hello, refusal: Refusal) {
        let is_misdial = matches!(
            refusal,
            Refusal::Cluster { .. } | Refusal::OwnId { .. } | Refusal::WrongNode { .. }
        );
        if is_misdial
            && conn.peer().is_none()
            && self.misdials.len() < MAX_WAITING
            && self.is_proven(conn, hello)
        {
            self.misdials.push_back((hello.node, refusal));
        }
    }

    /// Takes the introduction in the hello of a node that is about to be refused for its cluster,
    /// and shows this node's own. Returns whether there was one.
    pub(crate) fn exchange_introductions(&mut self, conn: &mut Conn, hello: &Hello) -> bool {
        let dialed = conn.peer();
        let is_meant = hello.target == self.config.node_id
            && hello.node != self.config.node_id
            && dialed.is_none_or(|dialed| dialed == hello.node);
        if hello.introduction.is_empty() || !is_meant || !self.is_proven(conn, hello) {
            return false;
        }
        let is_search = dialed.is_some_and(|id| self.connected(id));
        if !is_search && self.foreign.len() < MAX_WAITING {
            self.foreign.push_back(Foreign {
                peer: hello.node,
                cluster: hello.cluster,
                was_dialed: dialed.is_some(),
                introduction: hello.introduction.clone(),
            });
        }
        if conn.state == State::Unidentified && !self.introduction.is_empty() {
            // If these cannot be sent, the other side only misses the introduction.
            let own = self.hello_to(hello.node, &conn.guard).encode();
            let _ = conn.send_at_once(HELLO, &own);
            if let Some(proof) = conn.exchange.as_mut().map(|keys| keys.answer(&own)) {
                let _ = conn.send_at_once(PROOF, &proof);
            }
        }
        true
    }
}
