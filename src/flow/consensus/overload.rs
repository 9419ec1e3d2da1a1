//! Overload: a leader appends no more than it can commit well within the timeout of a proposal.
//!
//! A limit in bytes cannot ensure that. The default of 64 MiB takes a minute on a link of 8 Mbit/s,
//! so every command would be committed after its caller has given up. Instead the *backlog*, the
//! bytes that are not committed, may be as large as those that were committed in the last three
//! tenths of that timeout. Unless the links are full, it may also fill the window of a follower: a
//! slow disk or a far link needs that much to reach its rate.
//!
//! Beyond this limit commands wait in their ring, so that a burst meets no refusal. Once the backlog
//! is also old, they get `Busy`, and so do forwarded ones.
//!
//! Many callers repeat a refused command at once, which must not add load. So the answer comes after
//! a short pause, and a follower whose leader has refused commands forwards none for as long.

use crate::config::group::GroupConfig;
use crate::request::token::Token;
use crate::util::clock::micros;

/// The committed bytes are sampled this often in the time that they cover.
const SAMPLES: usize = 6;

/// The facts of a leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// All bytes that it has committed so far.
    pub(super) committed_bytes: u64,
    /// When it appended the oldest batch of the backlog.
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
    /// When the present interval ends.
    due_us: u64,
    /// The limit of the backlog, and whether that was old, as of the last review.
    max_bytes: u64,
    is_old: bool,
    pause_us: u64,
    /// As a follower: it refuses commands until then.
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
            due_us: 0,
            max_bytes: window_bytes,
            is_old: false,
            pause_us: micros(config.heartbeat_interval()) / 2,
            leader_busy_until_us: 0,
            refused: Vec::new(),
            answer_us: u64::MAX,
        }
    }

    /// Whether a review could change a decision now. Most turns need none.
    pub(super) fn needs_review(&self, now_us: u64, backlog_bytes: u64) -> bool {
        self.due_us <= now_us || self.max_bytes < backlog_bytes || self.is_old
    }

    pub(super) fn review(&mut self, now_us: u64, load: Load) {
        if self.due_us <= now_us {
            let ended = 1 + (now_us - self.due_us) / self.interval_us;
            self.due_us += ended * self.interval_us;
            let ended = ended.min(SAMPLES as u64) as usize;
            self.samples.copy_within(ended.., 0);
            self.samples[SAMPLES - ended..].fill(load.committed_bytes);
        }
        let least = if load.is_congested {
            0
        } else {
            self.window_bytes
        };
        self.max_bytes = least.max(load.committed_bytes - self.samples[0]);
        self.is_old = load
            .oldest_us
            .is_some_and(|since_us| since_us + self.max_wait_us <= now_us);
    }

    /// Whether this node's commands wait in their ring.
    pub(super) fn holds(&self, backlog_bytes: u64) -> bool {
        self.max_bytes < backlog_bytes && !self.is_old
    }

    /// Whether commands get `Busy`.
    pub(super) fn refuses(&self, backlog_bytes: u64) -> bool {
        self.max_bytes < backlog_bytes && self.is_old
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
    pub(super) fn refuse(&mut self, now_us: u64, token: Token) {
        self.answer_us = self.answer_us.min(now_us + self.pause_us);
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
        for (case, overload, backlog, holds, refuses) in [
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
                false,
                true,
            ),
            ("a slow disk", after(MB, 6000, false), 6 * MB, false, false),
            (
                "a slow disk, overloaded",
                after(MB, 6000, false),
                9 * MB,
                false,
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
                (overload.holds(backlog), overload.refuses(backlog)),
                (holds, refuses),
                "{case}"
            );
        }
    }
}
