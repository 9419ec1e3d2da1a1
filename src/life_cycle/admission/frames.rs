//! The questions that the stage asks admission about each frame of a peer.

use crate::config::group::drawn_history;
use crate::life_cycle::admission::Admission;
use crate::life_cycle::rules::History;
use crate::types::NodeId;
use crate::wire;

impl Admission {
    /// Whether the peer is connected, and its promises count.
    #[inline]
    pub(crate) fn is_up(&self, peer: NodeId) -> bool {
        self.peers.is_up(peer)
    }

    /// Decides whether the stage takes a frame. A node that waits to join takes none, and begins to
    /// join the group of a peer that treats it as a member.
    #[inline]
    pub(crate) fn admit_frame(&mut self, peer: NodeId, kind: u8, head: &[u8]) -> bool {
        let counts = self.peers.is_up(peer);
        if !counts && !self.peers.is_only_heard(peer) {
            return false;
        }
        if self.peers.history.id.is_none() {
            // The frame is dropped until the joined group is on disk. Digests and the time go to
            // any peer, but all other frames go only to a member.
            if !matches!(
                kind,
                wire::digest::DIGEST | wire::digest::OUTPUTS | wire::time::TIME
            ) {
                self.peers.join(peer);
            }
            return false;
        }
        if kind == wire::VOTE && self.may_be_copy(peer) {
            return false;
        }
        counts || !is_promise(kind, head)
    }

    /// Whether the histories let this node take appends and heartbeats of this leader.
    #[inline]
    pub(crate) fn may_follow(&self, leader: NodeId) -> bool {
        let theirs = self.peers.directory(leader).history;
        if !theirs.is_tentative {
            return true;
        }
        // A node that has joined keeps its history's number, so joining binds the node as commands
        // do.
        let joined = self.own.has_joined.then_some(self.peers.history.id);
        let is_bound = self.shared.life_cycle.flags().has_commands || joined.is_some();
        let drawn = joined.or_else(|| drawn_history(&self.shared.report.members.get()));
        History::may_follow(is_bound, drawn, theirs)
    }

    /// Whether a leader may still draw another number for this node's history.
    #[inline]
    pub(crate) fn is_tentative(&self) -> bool {
        self.peers.history.is_tentative
    }

    /// Whether the peer has left its seat's address, and this log does not have it as a voter at
    /// the new one. A learner is admitted all the same, but it may have got a seat since.
    fn may_be_copy(&self, peer: NodeId) -> bool {
        let members = self.shared.report.members.get();
        let is_learner = (members.member(peer)).is_some_and(|it| !it.voter && !it.outgoing);
        self.peers.directory(peer).place.has_moved()
            && (is_learner || self.peers.is_elsewhere(peer))
    }
}

/// Whether the frame counts towards a quorum. A digest is heard from any directory: a node that has
/// diverged may have other members.
fn is_promise(kind: u8, head: &[u8]) -> bool {
    match wire::decode(kind, head) {
        Ok(wire::Frame::Message { message, .. }) => message.is_promise(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_heard_from_a_directory_that_does_not_count() {
        let digest = crate::types::StateDigest {
            version: 1,
            value: 7,
        };
        let head = wire::digest::encode(wire::digest::DigestMessage {
            index: 3,
            digest,
            asks: false,
        });
        assert!(wire::decode(wire::digest::DIGEST, head.as_ref()).is_ok());
        assert!(!is_promise(wire::digest::DIGEST, head.as_ref()));
    }
}
