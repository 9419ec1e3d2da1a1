//! Proposals that this node has forwarded over a connection that ended. The leader may or may not
//! have received these proposals. Usually the entries arrive, or the first entry of the next term
//! shows that the proposals are lost. If the leader stays, neither happens. So the callers get an
//! unknown outcome after an election timeout, long before the proposal timeout.

use crate::flow::consensus::Engine;
use crate::types::NodeId;

/// The proposals that were forwarded in `term` before `before_us`. The unanswered proposals fail at
/// `due_us`.
#[derive(Clone, Copy, Debug)]
pub(super) struct LostForwards {
    term: u64,
    before_us: u64,
    due_us: u64,
}

impl Engine {
    /// The connection to a peer has ended.
    pub(super) fn note_lost_forwards(&mut self, now_us: u64, peer: NodeId) {
        if self.core.is_leader() || self.core.leader() != Some(peer) {
            return;
        }
        let term = self.core.term();
        // Connections that end again and again must not postpone the deadline.
        let earlier = self.lost_forwards.take().filter(|lost| lost.term == term);
        let due_us = earlier.map_or(now_us + self.limits.election_timeout_us, |lost| lost.due_us);
        self.lost_forwards = Some(Box::new(LostForwards {
            term,
            before_us: now_us,
            due_us,
        }));
    }

    /// When the unanswered proposals fail; `u64::MAX` if there are none, or a new term decides.
    pub(super) fn lost_forwards_due_us(&self) -> u64 {
        let lost = self.lost_forwards.as_ref();
        let lost = lost.filter(|lost| lost.term == self.core.term());
        lost.map_or(u64::MAX, |lost| lost.due_us)
    }

    pub(super) fn give_up_lost_forwards(&mut self) -> usize {
        let lost = self
            .lost_forwards
            .take()
            .expect("a deadline belongs to lost proposals");
        let table = &self.shared.requests.table;
        table.fail_lost_forwards(lost.term, lost.before_us);
        1
    }
}
