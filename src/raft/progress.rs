//! The leader's view of a peer: which entries the peer has, and which are in flight (thesis §3.5,
//! §10.2.2).
//!
//! Invariants ([`Progress::check`]): `matched < next`, and while replicating, the entries
//! `matched + 1 .. next` are in flight. The window is bounded in messages and in bytes, but one
//! message always fits, however large its entry.

use std::collections::VecDeque;

use crate::raft::CoreConfig;

/// The appends in flight: sent, and not yet acknowledged.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    /// `(last index, bytes)`, in the order they were sent.
    sent: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl Window {
    /// The number of bytes that the next message may carry; 0 when the window is full.
    pub(crate) fn free_bytes(&self, config: &CoreConfig) -> u64 {
        match self.sent.len() {
            0 => config.max_inflight_bytes,
            sent if sent >= config.max_inflight_messages => 0,
            _ => config.max_inflight_bytes.saturating_sub(self.bytes),
        }
    }

    fn push(&mut self, last: u64, bytes: u64) {
        self.sent.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Removes the messages whose entries are all acknowledged.
    fn acknowledge(&mut self, matched: u64) {
        while let Some(&(last, bytes)) = self.sent.front()
            && last <= matched
        {
            self.bytes -= bytes;
            self.sent.pop_front();
        }
    }

    /// The last entry in flight.
    fn last(&self) -> Option<u64> {
        self.sent.back().map(|sent| sent.0)
    }

    fn clear(&mut self) {
        self.sent.clear();
        self.bytes = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    #[cfg(test)]
    pub(crate) fn messages(&self) -> usize {
        self.sent.len()
    }
}

/// How entries are sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Searching for the point at which the logs agree, one message at a time.
    Probe { sent: bool },
    /// The logs agree up to `matched`: entries are pipelined as far as the window allows.
    Replicate,
    /// The log, compacted up to `base` then, lacks the peer's next entry: the peer gets a snapshot,
    /// and no entries meanwhile.
    Snapshot { base: u64 },
}

/// Exists only on a leader. Each public field belongs to the one file that its comment names.
#[derive(Debug)]
pub(crate) struct Progress {
    /// Last entry that the peer has acknowledged as durable in this term. Used by the commit rule.
    /// Never falls within a term, unless the peer's disk has lost entries.
    matched: u64,
    /// Next entry to send.
    next: u64,
    mode: Mode,
    window: Window,
    /// When the peer last acknowledged a new entry, got a probe, or got entries with nothing in
    /// flight.
    progress_us: u64,
    /// The latest confirmation (`read.rs`) that the peer has answered.
    confirmed: u64,
    /// Highest commit index sent to the peer.
    sent_commit: u64,
    /// Where the log ended when this leader began, or resumed, to replicate to the peer (§4.2.1).
    backlog_end: u64,

    /// `lag.rs`: when the peer last got a periodic heartbeat.
    pub(super) heartbeat_sent_us: u64,
    /// `quiesce.rs`: the latest offer that the peer has accepted, if the peer has sent nothing else
    /// since; 0 for none.
    pub(super) accepted_quiescence: u64,
    /// `membership.rs`: a former member is sent the log until this time; `u64::MAX` for a member.
    pub(super) leaves_us: u64,
}

/// Status.
impl Progress {
    pub(crate) fn matched(&self) -> u64 {
        self.matched
    }

    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    pub(crate) fn window(&self) -> &Window {
        &self.window
    }

    pub(crate) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    pub(crate) fn backlog_end(&self) -> u64 {
        self.backlog_end
    }

    pub(crate) fn is_replicating(&self) -> bool {
        self.mode == Mode::Replicate
    }

    /// Whether the peer has entry `index`, and was told that the entry is committed.
    pub(crate) fn knows_commit_of(&self, index: u64) -> bool {
        index <= self.matched && index <= self.sent_commit
    }

    /// Whether the peer has left appends unanswered for long.
    pub(crate) fn is_overdue(&self, now_us: u64, config: &CoreConfig) -> bool {
        let max_wait_us = match self.mode {
            // A peer drops the first append of a connection if it has not admitted this node yet.
            Mode::Probe { sent: true } => config.heartbeat_us,
            Mode::Replicate if !self.window.is_empty() => config.election_timeout_us,
            _ => return false,
        };
        self.progress_us + max_wait_us <= now_us
    }

    pub(crate) fn check(&self, config: &CoreConfig) {
        let window = &self.window;
        let last_sent = window.last().unwrap_or(self.matched);
        let is_rest_in_flight = !self.is_replicating() || last_sent + 1 == self.next;
        debug_assert!(self.matched < self.next && is_rest_in_flight, "{self:?}");
        let fits = window.sent.len() <= config.max_inflight_messages
            && window.bytes <= config.max_inflight_bytes;
        debug_assert!(fits || window.sent.len() == 1, "{self:?}");
    }
}

/// Changes.
impl Progress {
    pub(crate) fn new(next: u64, now_us: u64) -> Self {
        Self {
            matched: 0,
            next,
            mode: Mode::Probe { sent: false },
            window: Window::default(),
            progress_us: now_us,
            confirmed: 0,
            sent_commit: 0,
            backlog_end: next - 1,
            heartbeat_sent_us: 0,
            accepted_quiescence: 0,
            leaves_us: u64::MAX,
        }
    }

    /// Discards the peer's acknowledgements: the peer may have lost the entries.
    pub(crate) fn forget_acknowledged(&mut self) {
        self.matched = 0;
        self.sent_commit = 0;
        self.confirmed = 0;
        if self.is_replicating() {
            self.probe(self.next);
        }
    }

    /// A connection was made when the commit index was `commit`.
    pub(crate) fn on_connected(&mut self, commit: u64) {
        self.backlog_end = self.backlog_end.max(commit);
        self.probe(self.next);
    }

    /// The peer has answered a message of this confirmation.
    pub(crate) fn on_confirmed(&mut self, confirmation: u64) {
        self.confirmed = self.confirmed.max(confirmation);
    }

    pub(crate) fn on_commit_sent(&mut self, commit: u64) {
        self.sent_commit = self.sent_commit.max(commit);
    }

    /// Lets the wait for an overdue reply begin at `from_us`.
    pub(crate) fn await_reply(&mut self, from_us: u64) {
        self.progress_us = from_us;
    }

    pub(crate) fn release_memory(&mut self) {
        self.window.sent.shrink_to_fit();
    }

    /// The messages in flight were lost with their connection. A probe is repeated at the same
    /// entry: `matched` is not known yet, so going back to `matched` would mean starting at the
    /// beginning of the log.
    pub(crate) fn assume_lost(&mut self) {
        match self.mode {
            Mode::Replicate => self.probe(self.matched + 1),
            Mode::Probe { .. } | Mode::Snapshot { .. } => self.probe(self.next),
        }
    }

    /// Sends no entries until the peer has a snapshot up to `base`.
    pub(crate) fn await_snapshot(&mut self, base: u64, now_us: u64) {
        self.mode = Mode::Snapshot { base };
        self.window.clear();
        self.progress_us = now_us;
    }

    /// Ends the wait for a snapshot. The peer is probed as if a probe had been sent at `from_us`.
    pub(crate) fn on_snapshot_failed(&mut self, from_us: u64) {
        self.mode = Mode::Probe { sent: true };
        self.progress_us = from_us;
    }

    /// Searches for the point at which the logs agree, from the entry before `next` on.
    pub(crate) fn probe(&mut self, next: u64) {
        self.next = next.max(self.matched + 1);
        self.mode = Mode::Probe { sent: false };
        self.window.clear();
    }

    /// An append that ends with entry `last` was sent.
    pub(crate) fn on_sent(&mut self, last: u64, bytes: u64, now_us: u64) {
        match self.mode {
            Mode::Probe { .. } => {
                self.mode = Mode::Probe { sent: true };
                self.progress_us = now_us;
                if self.next <= last {
                    self.window.push(last, bytes);
                }
            }
            Mode::Replicate => {
                if self.window.is_empty() {
                    self.progress_us = now_us;
                }
                self.window.push(last, bytes);
                self.next = last + 1;
            }
            Mode::Snapshot { .. } => unreachable!("no entries are sent during a snapshot"),
        }
    }

    /// The peer has acknowledged everything up to `index`.
    pub(crate) fn on_matched(&mut self, index: u64, now_us: u64) {
        if index > self.matched {
            self.matched = index;
            self.progress_us = now_us;
        }
        // A reply to an earlier append ends neither a search nor a snapshot.
        let agrees = match self.mode {
            Mode::Probe { .. } => self.next <= index + 1,
            Mode::Replicate => false,
            Mode::Snapshot { base } => self.matched >= base,
        };
        if agrees {
            self.mode = Mode::Replicate;
            self.next = self.window.last().unwrap_or(self.matched) + 1;
        }
        self.next = self.next.max(self.matched + 1);
        self.window.acknowledge(self.matched);
    }

    /// Whether a conflict reported at `prev` is new, and not the reply to an outdated append.
    pub(crate) fn is_new_conflict(&self, prev: u64) -> bool {
        match self.mode {
            Mode::Replicate => prev > self.matched,
            Mode::Probe { .. } => prev == self.next - 1,
            Mode::Snapshot { .. } => false,
        }
    }
}
