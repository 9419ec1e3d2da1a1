//! Keeps stale reads from going back in time at a restart.
//!
//! A restarted node begins with its snapshot, and applies its log again when a leader has committed
//! it. For example, node A answers command 900, and restarts with a snapshot of entry 500. A stale
//! read has to wait for entry 900, or it would miss that command.
//!
//! The node does not know which entries it has applied before, only that its log ended with or
//! after them. So a stale read waits for the committed ones among the entries that the log had at
//! the start. Until the node knows which these are, the read is *held* here. A node without a
//! leader never learns that, so it holds reads only for a short time after its start.

use crate::config::group::GroupConfig;
use crate::flow::consensus::Engine;
use crate::flow::links::rings::{ApplyEvent, ReadRequest};
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::types::Index;
use crate::util::clock::micros;

/// The election timeouts after a start for which reads are held. An election begins within two, so
/// this leaves time for a second one.
const HOLD_ELECTION_TIMEOUTS: u32 = 4;

pub(super) struct StaleReads {
    /// The last entry of the log at the start.
    last_at_start: Index,
    /// `None` once no read is held any more.
    held: Option<Box<Held>>,
}

struct Held {
    until_us: u64,
    tokens: Vec<u64>,
}

impl StaleReads {
    pub(super) fn new(config: &GroupConfig, last_at_start: Index, now_us: u64) -> Self {
        // A read with the default timeout is answered before that timeout.
        let time =
            (config.election_timeout * HOLD_ELECTION_TIMEOUTS).min(config.proposal_timeout / 2);
        let held = Held {
            until_us: now_us.saturating_add(micros(time)),
            tokens: Vec::new(),
        };
        Self {
            last_at_start,
            held: Some(Box::new(held)),
        }
    }

    /// The entry that a read has to see if `committed` is the commit index, and the read may miss
    /// the last `max_lag` entries. It misses no entry from before the start.
    pub(super) fn index_to_read(&self, committed: Index, max_lag: u64) -> Index {
        (committed.saturating_sub(max_lag)).max(committed.min(self.last_at_start))
    }

    /// The time at which the held reads are released at the latest.
    pub(super) fn deadline_us(&self) -> u64 {
        let held = self.held.as_ref().filter(|held| !held.tokens.is_empty());
        held.map_or(u64::MAX, |held| held.until_us)
    }

    /// Takes the token of a held read.
    pub(super) fn pop_token(&mut self) -> Option<u64> {
        self.held.as_mut()?.tokens.pop()
    }
}

impl Engine {
    pub(super) fn on_stale_read(&mut self, read: &ReadRequest) {
        if self.stale_reads.held.is_none() || self.core.is_excluded() {
            return self.answer_stale_read(read.token);
        }
        if self.refuses_to_wait(read.token, self.last_to_replay(), read.max_wait) {
            return;
        }
        match &mut self.stale_reads.held {
            Some(held) if held.tokens.len() < self.limits.max_reads => held.tokens.push(read.token),
            _ => (self.shared.requests.table).complete(Token(read.token), Err(Failure::Busy), &[]),
        }
    }

    pub(super) fn can_release_stale_reads(&self) -> bool {
        self.stale_reads.deadline_us() < u64::MAX && self.ends_hold()
    }

    /// Passes the held reads to the apply stage, if the hold is over. Returns their number.
    pub(super) fn release_stale_reads(&mut self, now_us: u64) -> usize {
        let is_over = |held: &Held| held.until_us <= now_us || self.ends_hold();
        if !self.stale_reads.held.as_deref().is_some_and(is_over) {
            return 0;
        }
        let held = self.stale_reads.held.take();
        let tokens = held.map(|held| held.tokens).unwrap_or_default();
        for token in &tokens {
            self.answer_stale_read(*token);
        }
        tokens.len()
    }

    /// Whether the log of the start is committed, or this node will not learn that any more.
    fn ends_hold(&self) -> bool {
        self.last_to_replay() <= self.shared.watermarks.committed.get()
            || self.shared.is_stopping()
            || self.is_removed()
    }

    /// A leader may have cut entries off since the start.
    fn last_to_replay(&self) -> Index {
        self.stale_reads.last_at_start.min(self.core.last_index())
    }

    fn answer_stale_read(&mut self, token: u64) {
        if self.core.is_excluded() {
            return self.refuse(Token(token));
        }
        let committed = self.shared.watermarks.committed.get();
        let index = self.stale_reads.index_to_read(committed, u64::MAX);
        self.send_to_apply(ApplyEvent::Read { index, token }, token);
    }
}
