//! Priorities: which voters should lead, if it makes no other difference. Not in the paper.
//!
//! The members have priorities (`storage::Member::priority`), so all nodes know the same. Voters
//! ignore priorities in a vote: the log decides. The order is 0, none, 1, 2 and so on ([`rank`]). A
//! node without a priority campaigns as in the paper, so rules 1 to 3 are for nodes with a
//! priority:
//!
//! 1. When its election timer expires, a node campaigns if no voter *that is connected* has a
//!    higher priority. So a preferred node that is down costs no time, nor does one on a slow
//!    host (`lag.rs`).
//! 2. Otherwise the node lets the timer pass. The preferred node may be unable to win, for lack of
//!    entries. So every second time the bar sinks by a fifth, and by 10 at least.
//! 3. A node with priority 0 campaigns only after five such passes. Such a node leads until another
//!    voter has the log, and then transfers the leadership at once. A node whose host is slow
//!    campaigns equally late, if a quorum of quicker hosts is alive.
//! 4. A leader transfers the leadership to a voter with a higher priority that has been fit to lead
//!    (`successor.rs`) for ten election timeouts: once in `fail_back_us` at most, and after each
//!    attempt that fails in twice that time.
//! 5. A leader to which the leadership was transferred does not apply rule 4 before `fail_back_us`
//!    has passed: an operator, or a restart, had a reason.
//!
//! `tests/priority.rs` has the rules as tables.

use crate::raft::{Core, Id};
use crate::types::rank;

/// How often a node with priority 0 lets its election timer pass.
const CARETAKER_PASSES: u32 = 5;

/// For how many election timeouts a voter must have been ready before the leadership is transferred
/// to that voter.
const READY_TIMEOUTS: u64 = 10;

/// A node's state for elections and transfers by priority.
#[derive(Debug, Default)]
pub(super) struct Preference {
    /// How often the election timer has expired without a campaign since there was a leader.
    passes: u32,
    /// No transfer to a voter with a higher priority before this time.
    not_before_us: u64,
}

/// A leader's attempts to let a voter with a higher priority lead.
#[derive(Debug, Default)]
pub(super) struct FailBack {
    /// The voter that should lead, and since when that voter is ready.
    ready: Option<(Id, u64)>,
    /// Attempts to transfer that have failed in a row.
    failures: u32,
}

/// Rules 1 to 3: whether a node with priority `own` campaigns after `passes` of its election timer.
/// `highest`: the highest priority among the other voters that are connected.
pub(super) fn campaigns(own: Option<u16>, highest: Option<u16>, passes: u32) -> bool {
    let Some(own) = own else {
        return true;
    };
    if own == 0 {
        return passes >= CARETAKER_PASSES;
    }
    let lowered = |bar: u16, _| bar.saturating_sub((bar / 5).max(10));
    own >= (0..passes / 2).fold(highest.unwrap_or(0), lowered)
}

/// Rules 3 and 4: for how many election timeouts a voter with priority `other` must have been ready
/// until a leader with priority `own` lets that voter lead. `None`: the leader continues to lead.
pub(super) fn yields_after(own: Option<u16>, other: Option<u16>) -> Option<u64> {
    match own {
        _ if rank(other) <= rank(own) => None,
        Some(0) => Some(0),
        _ => Some(READY_TIMEOUTS),
    }
}

impl Core {
    fn priority(&self, id: Id) -> Option<u16> {
        self.memberships.current().priority(id)
    }

    /// Whether this node leaves the election to other voters for now. Called when its election
    /// timer expires.
    pub(super) fn defers_to_others(&mut self) -> bool {
        let members = self.memberships.current();
        let others = self.peers.iter().map(|peer| peer.id);
        let others = others.filter(|id| members.is_voter(*id) && self.is_connected(*id));
        let others = others.filter(|id| !self.has_slow_host(*id));
        let highest = others.filter_map(|id| members.priority(id)).max();
        let own = self
            .has_quicker_quorum()
            .then_some(0)
            .or(self.priority(self.id()));
        let defers = !campaigns(own, highest, self.preference.passes);
        self.preference.passes += u32::from(defers);
        defers
    }

    /// Before this time the leader lets no other node lead because of its priority; for the
    /// simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn may_yield_from_us(&self) -> u64 {
        self.preference.not_before_us
    }

    /// As a leader: whether a voter is ready that should lead.
    pub(super) fn prefers_another(&self) -> bool {
        self.role.leading().fail_back.ready.is_some()
    }

    /// There is a leader, or another membership.
    pub(super) fn reset_passes(&mut self) {
        self.preference.passes = 0;
    }

    /// A leadership begins, perhaps by a transfer (rule 5).
    pub(super) fn reset_preference(&mut self, is_transfer: bool) {
        self.reset_passes();
        if is_transfer {
            self.preference.not_before_us = self.now_us + self.config.fail_back_us;
        }
    }

    /// As a leader: lets a voter with a higher priority lead, if such a voter is ready. Called with
    /// every heartbeat.
    pub(super) fn yield_to_preferred(&mut self) {
        let own = self.priority(self.id());
        if !self.is_leader() || self.is_transferring() {
            return;
        }
        let fit = || self.active_voters().filter(|id| self.is_fit_to_lead(*id));
        let best = fit().max_by_key(|id| rank(self.priority(*id)));
        let priority = best.and_then(|id| self.priority(id));
        let Some((id, timeouts)) = best.zip(yields_after(own, priority)) else {
            self.role.leading_mut().fail_back.ready = None;
            return;
        };
        let equals = fit().filter(|id| self.priority(*id) == priority).collect();
        let fail_back = &mut self.role.leading_mut().fail_back;
        fail_back.ready.take_if(|ready| ready.0 != id);
        let (_, since_us) = *fail_back.ready.get_or_insert((id, self.now_us));
        let is_too_early = self.now_us < since_us + timeouts * self.config.election_timeout_us;
        let may_pause = own != Some(0) || fail_back.failures > 0;
        let is_pausing = may_pause && self.now_us < self.preference.not_before_us;
        if is_too_early || is_pausing {
            return;
        }
        // If the transfer succeeds, this leadership ends, and the next leadership counts from the
        // start.
        let pause_us = self.config.fail_back_us << fail_back.failures.min(10);
        self.preference.not_before_us = self.now_us + pause_us;
        fail_back.failures += 1;
        self.transfer_among(equals);
    }
}
