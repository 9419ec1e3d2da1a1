//! Applies the decisions of admission to each frame that a peer sends.
//!
//! | the peer is | this node takes |
//! |---|---|
//! | up | all frames |
//! | only heard | all frames except promises |
//! | refused, or admitted but not yet stored | no frame |
//!
//! A node that waits to join takes no frame at all. The consensus stage drops the promises of
//! voters with open records.

use crate::config::group::drawn_history;
use crate::life_cycle::admission::Admission;
use crate::life_cycle::rules::History;
use crate::types::NodeId;
use crate::wire;

impl Admission {
    /// Whether the peer is connected and admitted, and its incarnation is on disk.
    #[inline]
    pub(crate) fn is_up(&self, peer: NodeId) -> bool {
        self.peers.is_up(peer)
    }

    /// Decides whether the network stage takes a frame.
    ///
    /// A node that waits to join begins to join the history of the first peer that treats it as a
    /// member. For example, the leader A adds the empty node D, and sends D an append. D drops that
    /// frame, and stores A's history id. D takes A's frames once the id is on disk.
    #[inline]
    pub(crate) fn admit_frame(&mut self, peer: NodeId, kind: u8, head: &[u8]) -> bool {
        let counts = self.peers.is_up(peer);
        if !counts && !self.peers.is_only_heard(peer) {
            return false;
        }
        if self.peers.history.id.is_none() {
            // Any peer may get a digest or a question for the time. Every other frame shows that
            // the sender has this node as a member.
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

    /// Whether this node may take the appends and heartbeats of this leader
    /// ([`History::may_follow`]).
    #[inline]
    pub(crate) fn may_follow(&self, leader: NodeId) -> bool {
        let theirs = self.peers.directory(leader).history;
        if !theirs.is_tentative {
            return true;
        }
        // A node that has joined keeps its history id for good. So it must refuse a tentative
        // leader of another history, as a node with commands does.
        let joined = self.own.has_joined.then_some(self.peers.history.id);
        let is_bound = self.shared.life_cycle.flags().has_commands || joined.is_some();
        let drawn = joined.or_else(|| drawn_history(&self.shared.report.members.get()));
        History::may_follow(is_bound, drawn, theirs)
    }

    /// Whether a leader may still draw another id for this node's history.
    #[inline]
    pub(crate) fn is_tentative(&self) -> bool {
        self.peers.history.is_tentative
    }

    /// Whether the peer has left its recorded address, and this log does not have it as a voter at
    /// the new one. A learner is admitted all the same, but it may have got a voter record since.
    fn may_be_copy(&self, peer: NodeId) -> bool {
        let members = self.shared.report.members.get();
        let is_learner = (members.member(peer)).is_some_and(|it| !it.voter && !it.outgoing);
        self.peers.directory(peer).place.has_moved()
            && (is_learner || self.peers.is_elsewhere(peer))
    }
}

/// Whether the frame can count towards a quorum. A digest is no promise, so a node takes digests
/// from every peer that it hears. That matters because a node that has diverged may have other
/// members.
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
