//! Starts a leadership transfer on a caller's request, and before this node shuts down. The core
//! runs the transfer (`raft/leader_transfer.rs`).
//!
//! Meanwhile proposals wait in the ring. Once the new leader is known, the proposals are forwarded
//! in order.
//!
//! A node that shuts down without a way to a quorum is *cut off*. Such a node transfers nothing,
//! and the apply stage fails the requests that the committed entries do not answer.

use crate::error::TransferError;
use crate::flow::consensus::Engine;
use crate::flow::links::rings::Proposal;
use crate::flow::links::shared::Stop;
use crate::raft::{Core, TransferRefused};
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::types::NodeId;

/// How often a node that shuts down tries to transfer its leadership.
const ATTEMPTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct LeadershipTransfer {
    /// The term that a caller wants to end, and the request.
    request: Option<(u64, Token)>,
    /// Attempts since the node has begun to shut down.
    attempts: u32,
    /// The last write that the node still acknowledges before it shuts down.
    final_write: Option<u64>,
}

impl LeadershipTransfer {
    pub(super) fn is_requested(&self) -> bool {
        self.request.is_some()
    }
}

impl Engine {
    /// Takes the request to transfer the leadership.
    pub(super) fn transfer_leadership(&mut self, now_us: u64, slot: &Proposal, by_request: bool) {
        let to = self.with_payload(slot, |bytes| bytes.try_into().map(u64::from_le_bytes));
        let to = to.expect("this process has encoded it");
        let to = NodeId::from_u64(to).filter(|to| *to != NodeId::NONE);
        let token = Token(slot.token);
        if self.core.is_leader() && to == Some(self.shared.identity.id) {
            self.core.update(Core::keep_leadership); // This node leads already.
            self.publish_role();
            self.answer_transfer(token, Ok(self.shared.identity.id));
            return;
        }
        self.finish_transfer(); // Of an earlier request.
        if let Some(node) = self.core.stalled_successor(to) {
            self.answer_transfer(token, Err(TransferError::Stalled { node }));
            return;
        }
        let begin = |core: &mut Core, _: &_| {
            core.transfer(now_us, to)?;
            if by_request {
                core.mark_transfer_as_requested();
            }
            Ok(core.term())
        };
        match self.step(now_us, begin) {
            Ok(term) => {
                let (node, group) = self.shared.ids();
                let peer = to.map(|to| to.0);
                tracing::info!(node, group, term, peer, "transferring leadership");
                self.leadership.request = Some((term, token));
            }
            Err(refused) => self.answer_transfer(token, Err(self.why_not(refused, to))),
        }
    }

    fn why_not(&self, refused: TransferRefused, to: Option<NodeId>) -> TransferError {
        match refused {
            TransferRefused::NotLeader => TransferError::NotLeader {
                leader: self.core.leader(),
            },
            TransferRefused::InProgress => TransferError::InProgress,
            TransferRefused::NotVoter => TransferError::NotVoter {
                node: to.expect("any voter is one"),
            },
            TransferRefused::Unreachable => TransferError::Unreachable { node: to },
        }
    }

    /// Answers the request if there is a new leader, or if this node keeps leading.
    pub(super) fn finish_transfer(&mut self) {
        let Some((term, token)) = self.leadership.request else {
            return;
        };
        let outcome = match self.core.leader() {
            Some(leader) if self.core.term() > term => Ok(leader),
            Some(_) if self.core.is_leader() && !self.core.is_transferring() => {
                Err(TransferError::NotElected)
            }
            _ => return,
        };
        self.leadership.request = None;
        self.answer_transfer(token, outcome);
    }

    /// The reply has the term as its index, and the new leader.
    fn answer_transfer(&self, token: Token, outcome: Result<NodeId, TransferError>) {
        let table = &self.shared.requests.table;
        match outcome {
            Ok(leader) => table.complete(token, Ok(self.core.term()), &leader.0.to_le_bytes()),
            Err(error) => table.complete(token, Err(Failure::NotTransferred(error)), &[]),
        }
    }

    /// At a shutdown: lets another node lead, or finds that this node is cut off. The proposals of
    /// this node have been taken.
    pub(super) fn leave(&mut self, now_us: u64) -> usize {
        if self.shared.stop() != Stop::Drain || self.shared.consensus.is_cut_off() {
            return 0;
        }
        if !self.can_learn_of_commits() {
            // This node's own flush may still complete a quorum.
            let is_flushed = self.core.last_write() <= self.durable_write;
            if is_flushed {
                self.publisher.set_cut_off();
            }
            return is_flushed.into();
        }
        let leads = self.core.is_leader() && !self.core.is_transferring();
        if !leads || self.leadership.attempts == ATTEMPTS {
            return 0;
        }
        if self.life_cycle.defers_proposals() {
            return 0; // The deferred proposals are appended when the voter records are committed.
        }
        match self.step(now_us, |core, _| core.transfer(now_us, None)) {
            Ok(()) => self.leadership.attempts += 1,
            // A change of the members ends, or the leadership does.
            Err(TransferRefused::InProgress) => return 0,
            Err(_) => {
                self.leadership.attempts = ATTEMPTS; // There is no other node.
                return 0;
            }
        }
        1
    }

    /// Whether this node is connected to a leader or to a quorum, or is about to continue alone.
    fn can_learn_of_commits(&self) -> bool {
        let (own, members) = (self.life_cycle.own().id, self.core.membership().1);
        let has_leader = self.core.leader().is_some_and(|id| self.met.is_up(id));
        let is_reachable = |id| u64::from(id == own || self.met.is_up(id));
        let has_quorum = !members.voters.is_empty() && members.quorum_index(is_reachable) > 0;
        (has_leader || has_quorum) && !self.is_removed() || self.life_cycle.departure().is_some()
    }

    /// Whether a node that shuts down has transferred its leadership, and acknowledged the entries
    /// that it had then. Later entries do not count: under load, a follower always has entries in
    /// flight.
    pub(super) fn has_left(&mut self) -> bool {
        if self.is_leaving() && !self.shared.consensus.is_cut_off() {
            self.leadership.final_write = None;
            return false;
        }
        let last_write = self.core.last_write();
        *self.leadership.final_write.get_or_insert(last_write) <= self.durable_write
    }

    /// Whether the node is shutting down and another node is to lead first.
    fn is_leaving(&self) -> bool {
        let attempts = self.leadership.attempts;
        if self.core.is_leader() {
            self.core.is_transferring() || attempts < ATTEMPTS
        } else {
            attempts > 0 && self.core.is_needed_by_successor()
        }
    }
}
