//! Overload: a leader appends no more than it can commit well within the timeout of a proposal.
//!
//! A limit in bytes cannot ensure this bound. The default of 64 MiB takes a minute on a link of 8
//! Mbit/s, so every command would be committed after its caller has given up. Instead the
//! *backlog*, the bytes that are not committed, may be as large as the bytes that were committed in
//! the last three tenths of that timeout. Unless the links are full, the backlog may also fill the
//! window of a follower: a slow disk or a far link needs that much to reach its rate.
//!
//! Beyond this limit the leader's own commands wait in their ring, which slows down a caller with a
//! window of its own. A command gets `Busy` only when it has waited for another three tenths of the
//! timeout. Forwarded commands cannot wait here. A forwarded command gets `Busy` if the backlog is
//! also old, and if its node has had as many bytes as the other nodes have got within the limit.
//! Otherwise the leader, or the follower whose commands happen to arrive after each commit, would
//! take all the capacity.
//!
//! Many callers repeat a refused command at once, which must not add load. So a follower whose
//! leader has refused commands forwards none for a short pause, and answers `Busy` at the end of
//! the pause.
//!
//! Membership changes and messages to the leader are never refused in this way, nor are
//! `propose_as_leader` and `propose_in_term` within `inline_bytes`.

use crate::config::group::GroupConfig;
use crate::request::token::Token;
use crate::types::NodeId;
use crate::util::clock::micros;

/// The committed bytes are sampled this often in the time that they cover.
const SAMPLES: usize = 6;
/// A backlog is old after this many sampling intervals. A younger backlog may be a short burst.
const OLD_INTERVALS: u64 = 4;

/// The facts of a leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// All bytes that the leader has committed so far.
    pub(super) committed_bytes: u64,
    /// When the leader appended the oldest batch of the backlog.
    pub(super) oldest_us: Option<u64>,
    pub(super) is_congested: bool,
}

#[derive(Debug)]
pub(super) struct Overload {
    window_bytes: u64,
    max_wait_us: u64,
    interval_us: u64,
    /// `Load::committed_bytes` at the end of the last intervals, the oldest first.
    samples: [u64; SAMPLES],
    /// `Load::committed_bytes` at the last review.
    reviewed_bytes: u64,
    /// When the present interval ends.
    due_us: u64,
    /// The limit of the backlog, and whether the backlog was old, as of the last review.
    max_bytes: u64,
    is_old: bool,
    /// The bytes that each refused node may forward beyond the limit; negative for a node that was
    /// ahead.
    credits: Vec<(NodeId, i64)>,
    /// A *sweep* is due, which refuses the commands in the ring that have waited too long.
    is_sweep_due: bool,
    next_sweep_us: u64,
    pause_us: u64,
    /// A follower refuses commands until this time.
    leader_busy_until_us: u64,
    /// The refused commands, and when they are answered; `u64::MAX` if there are none.
    refused: Vec<Token>,
    answer_us: u64,
}

impl Overload {
    pub(super) fn new(config: &GroupConfig) -> Self {
        let window_bytes = config.max_inflight_bytes as u64;
        Self {
            window_bytes,
            max_wait_us: micros(config.max_link_wait()),
            interval_us: micros(config.proposal_timeout) / 20,
            samples: [0; SAMPLES],
            reviewed_bytes: 0,
            due_us: 0,
            max_bytes: window_bytes,
            is_old: false,
            credits: Vec::new(),
            is_sweep_due: false,
            next_sweep_us: 0,
            pause_us: micros(config.heartbeat_interval()) / 2,
            leader_busy_until_us: 0,
            refused: Vec::new(),
            answer_us: u64::MAX,
        }
    }

    /// Whether the next decision needs a review. Most turns need no review. While proposals are
    /// deferred, only a commit or the deadline leads to a review.
    pub(super) fn needs_review(&self, now_us: u64, backlog_bytes: u64) -> bool {
        let is_outdated = self.due_us <= now_us || self.max_bytes < backlog_bytes || self.is_old;
        is_outdated && !self.defers(backlog_bytes)
    }

    /// Whether proposals are deferred by a limit from before the last commit.
    pub(super) fn has_missed_commit(&self, backlog_bytes: u64, committed_bytes: u64) -> bool {
        self.defers(backlog_bytes) && self.reviewed_bytes != committed_bytes
    }

    /// When deferred proposals need a review, even if nothing is committed.
    pub(super) fn deadline_us(&self, backlog_bytes: u64) -> u64 {
        if self.defers(backlog_bytes) {
            self.next_sweep_us.min(self.due_us)
        } else {
            u64::MAX
        }
    }

    pub(super) fn review(&mut self, now_us: u64, load: Load) {
        self.reviewed_bytes = load.committed_bytes;
        if self.due_us <= now_us {
            let ended = 1 + (now_us - self.due_us) / self.interval_us;
            self.due_us += ended * self.interval_us;
            let ended = ended.min(SAMPLES as u64) as usize;
            self.samples.copy_within(ended.., 0);
            self.samples[SAMPLES - ended..].fill(load.committed_bytes);
        }
        self.is_sweep_due = self.next_sweep_us <= now_us;
        let least = if load.is_congested {
            0
        } else {
            self.window_bytes
        };
        self.max_bytes = least.max(load.committed_bytes - self.samples[0]);
        self.is_old = load
            .oldest_us
            .is_some_and(|since_us| since_us + OLD_INTERVALS * self.interval_us <= now_us);
    }

    /// The bytes that the backlog may grow by; `None` beyond the limit.
    pub(super) fn free_bytes(&self, backlog_bytes: u64) -> Option<u64> {
        self.max_bytes.checked_sub(backlog_bytes)
    }

    /// Whether all proposals of this node wait in their ring.
    pub(super) fn defers(&self, backlog_bytes: u64) -> bool {
        self.max_bytes < backlog_bytes && !self.is_sweep_due
    }

    /// Whether a sweep refuses a command that was proposed at this time. If not, the sweep ends.
    /// `None`: the caller no longer waits, and the command counts as being as old as the backlog.
    pub(super) fn sweeps(&mut self, now_us: u64, proposed_us: Option<u64>) -> bool {
        self.is_sweep_due =
            proposed_us.map_or(self.is_old, |at_us| at_us + self.max_wait_us <= now_us);
        if !self.is_sweep_due {
            self.next_sweep_us = now_us + self.pause_us;
        }
        self.is_sweep_due
    }

    /// The leader has appended so many bytes of this node's commands, within the limit.
    pub(super) fn note_admitted(&mut self, node: NodeId, bytes: usize) {
        // All credits together are at most half of the limit.
        let most = (self.max_bytes / (2 * self.credits.len() as u64).max(8)) as i64;
        for (_, credit) in self.credits.iter_mut().filter(|it| it.0 != node) {
            *credit = most.min(*credit + bytes as i64);
        }
    }

    /// Decides whether the leader appends so many bytes of commands that this node has forwarded.
    pub(super) fn admits_forwarded(
        &mut self,
        node: NodeId,
        backlog_bytes: u64,
        bytes: usize,
    ) -> bool {
        if backlog_bytes <= self.max_bytes || !self.is_old {
            self.note_admitted(node, bytes);
            return true;
        }
        let Some((_, credit)) = self.credits.iter_mut().find(|it| it.0 == node) else {
            self.credits.push((node, 0));
            return false;
        };
        let has_credit = 0 < *credit;
        if has_credit {
            *credit -= bytes as i64;
        }
        has_credit
    }

    /// Forgets the credits, so that no former member keeps a share.
    pub(super) fn reset_credits(&mut self) {
        self.credits.clear();
    }

    /// The leader has refused forwarded commands.
    pub(super) fn note_busy_leader(&mut self, now_us: u64) {
        self.leader_busy_until_us = now_us + self.pause_us;
    }

    pub(super) fn is_leader_busy(&self, now_us: u64) -> bool {
        now_us < self.leader_busy_until_us
    }

    /// Keeps the token of a refused command or run until [`Overload::answer_us`].
    #[cold]
    pub(super) fn refuse(&mut self, token: Token) {
        self.answer_us = self.answer_us.min(self.leader_busy_until_us);
        self.refused.push(token);
    }

    pub(super) fn answer_us(&self) -> u64 {
        self.answer_us
    }

    pub(super) fn take_refused(&mut self) -> Vec<Token> {
        self.answer_us = u64::MAX;
        std::mem::take(&mut self.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// The state after ten seconds in which a leader has committed this much each second.
    fn after(rate: u64, age_ms: u64, is_congested: bool) -> Overload {
        let mut overload = Overload::new(&GroupConfig::new(0, Vec::new()));
        for ms in (0..=10_000u64).step_by(100) {
            let load = Load {
                committed_bytes: rate * ms / 1000,
                oldest_us: Some(ms.saturating_sub(age_ms) * 1000),
                is_congested,
            };
            overload.review(ms * 1000, load);
        }
        overload
    }

    #[test]
    fn only_a_backlog_that_would_outlast_its_callers_is_refused() {
        for (case, mut overload, backlog, defers, refuses) in [
            (
                "a full link that keeps up",
                after(MB, 2000, true),
                2 * MB,
                false,
                false,
            ),
            (
                "a full link that does not",
                after(MB, 3000, true),
                4 * MB,
                true,
                true,
            ),
            ("a slow disk", after(MB, 6000, false), 6 * MB, false, false),
            (
                "a slow disk, overloaded",
                after(MB, 6000, false),
                9 * MB,
                true,
                true,
            ),
            (
                "a burst after a pause",
                after(0, 10, false),
                9 * MB,
                true,
                false,
            ),
            (
                "a fast network",
                after(500 * MB, 100, true),
                60 * MB,
                false,
                false,
            ),
            (
                "a link that others fill",
                after(0, 0, true),
                0,
                false,
                false,
            ),
        ] {
            assert_eq!(
                (
                    overload.free_bytes(backlog).is_none(),
                    !overload.admits_forwarded(NodeId(2), backlog, 1)
                ),
                (defers, refuses),
                "{case}"
            );
        }
    }

    #[test]
    fn a_command_of_the_leader_waits_before_it_is_refused() {
        let mut overload = after(MB, 3000, true);
        assert!(!overload.defers(4 * MB), "a sweep is due");
        assert!(overload.sweeps(10_000_000, Some(7_000_000)));
        assert!(overload.sweeps(10_000_000, None), "its caller has given up");
        assert!(!overload.sweeps(10_000_000, Some(7_100_000)));
        assert!(overload.defers(4 * MB));
    }

    #[test]
    fn deferred_commands_are_reviewed_at_a_deadline_or_after_a_commit() {
        let mut overload = after(MB, 3000, true);
        assert!(!overload.sweeps(10_000_000, Some(9_000_000)));
        assert!(!overload.needs_review(10_000_001, 4 * MB));
        assert!(!overload.has_missed_commit(4 * MB, 10 * MB));
        assert!(overload.has_missed_commit(4 * MB, 11 * MB));

        let due_us = overload.deadline_us(4 * MB);
        assert_eq!(due_us, 10_000_000 + overload.pause_us);
        let load = Load {
            committed_bytes: 10 * MB,
            oldest_us: Some(7_000_000),
            is_congested: true,
        };
        overload.review(due_us, load);
        assert!(!overload.defers(4 * MB), "a sweep is due");
        assert_eq!(overload.deadline_us(4 * MB), u64::MAX);
    }

    #[test]
    fn forwarded_commands_get_as_many_bytes_as_those_of_the_leader() {
        let mut overload = after(MB, 3000, true);
        assert!(!overload.admits_forwarded(NodeId(2), 4 * MB, 1000));
        overload.note_admitted(NodeId(1), 3000);
        let admitted = (0..9).filter(|_| overload.admits_forwarded(NodeId(2), 4 * MB, 1000));
        assert_eq!(admitted.count(), 3);
    }

    #[test]
    fn the_follower_that_is_first_after_each_commit_does_not_starve_the_others() {
        let mut overload = after(MB, 3000, true);
        let mut admitted = [0; 3];
        for _ in 0..10 {
            for (node, backlog) in [(0, MB), (0, 4 * MB), (1, 4 * MB), (1, 4 * MB), (2, 4 * MB)] {
                admitted[node] +=
                    u32::from(overload.admits_forwarded(NodeId(node as u32), backlog, 1000));
            }
        }
        assert_eq!(admitted, [10, 9, 9]);
    }
}
