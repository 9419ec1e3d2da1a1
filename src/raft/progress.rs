//! The leader's view of a peer: which entries it has, and which are in flight (thesis §3.5,
//! §10.2.2).
//!
//! Invariants: `matched < next`, and while replicating, the entries `matched + 1 .. next` are in
//! flight. The window is bounded in messages and in bytes, but one message always fits, however
//! large its entry.

use std::collections::VecDeque;

use crate::raft::Id;

/// The appends in flight: sent, and not yet acknowledged.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    /// `(last index, bytes)`, in the order they were sent.
    sent: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl Window {
    /// The number of bytes that the next message may carry; 0 when the window is full.
    pub(crate) fn room(&self, max_messages: usize, max_bytes: u64) -> u64 {
        match self.sent.len() {
            0 => max_bytes,
            sent if sent >= max_messages => 0,
            _ => max_bytes.saturating_sub(self.bytes),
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

    pub(crate) fn release_memory(&mut self) {
        self.sent.shrink_to_fit();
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

/// The long frames of a peer that have stood for its heartbeats since its last message
/// (`slow_links.rs`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LongFrames {
    pub(crate) count: u32,
    /// The number of the last one, and when it last counted as a contact.
    pub(crate) last: u64,
    pub(crate) contact_us: u64,
}

/// The state that only a peer behind a slow link needs (`slow_links.rs`).
#[derive(Clone, Debug, Default)]
pub(crate) struct SlowLink {
    /// The hint of the last conflict that a probe behind entries has met.
    pub(crate) unverified_hint: Option<u64>,
    pub(crate) long_frames: LongFrames,
}

#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) id: Id,
    /// Last entry that the peer has acknowledged as durable in this term. Used by the commit rule.
    /// Never falls within a term, unless the peer's disk has lost entries.
    pub(crate) matched: u64,
    /// Next entry to send.
    pub(crate) next: u64,
    pub(crate) mode: Mode,
    pub(crate) window: Window,
    /// False once the connection is reported as lost, until there is a new one.
    pub(crate) connected: bool,
    /// See [`Core::set_empty_voter`](crate::raft::Core::set_empty_voter).
    pub(crate) is_empty_voter: bool,
    /// False for a peer of a release that does not report its delays (`fitness.rs`).
    pub(crate) reports_delays: bool,
    /// When the peer last got a periodic heartbeat (`lag.rs`).
    pub(crate) heartbeat_sent_us: u64,
    /// When the peer last replied in this term.
    pub(crate) contact_us: u64,
    /// When the peer last acknowledged a new entry, got a probe, or got entries with nothing in
    /// flight.
    pub(crate) progress_us: u64,
    /// Until then the link to the peer counts as full
    /// ([`Core::peer_congested`](crate::raft::Core::peer_congested)).
    pub(crate) congested_until_us: u64,
    /// The entry for which the last probe behind entries has asked.
    pub(crate) probed: u64,
    /// `None` until the link has been slow.
    pub(crate) slow_link: Option<Box<SlowLink>>,
    /// Latest read round that the peer has answered.
    pub(crate) round: u64,
    /// Highest commit index sent to the peer.
    pub(crate) sent_commit: u64,
    /// Where the log ended when this leader began, or resumed, to replicate to the peer (§4.2.1).
    pub(crate) backlog_end: u64,
    /// The latest offer to quiesce that the peer has accepted, if nothing else came from it since;
    /// 0 for none.
    pub(crate) accepted_quiescence: u64,
    /// The peer is no member any more, and is sent the log until then; `u64::MAX` for a member.
    pub(crate) leaves_us: u64,
}

impl Progress {
    pub(crate) fn new(id: Id) -> Self {
        Self {
            id,
            matched: 0,
            next: 1,
            mode: Mode::Probe { sent: false },
            window: Window::default(),
            connected: true,
            is_empty_voter: false,
            reports_delays: true,
            heartbeat_sent_us: 0,
            contact_us: 0,
            progress_us: 0,
            congested_until_us: 0,
            probed: 0,
            slow_link: None,
            round: 0,
            sent_commit: 0,
            backlog_end: 0,
            accepted_quiescence: 0,
            leaves_us: u64::MAX,
        }
    }

    /// Forgets everything: a new leadership begins.
    pub(crate) fn reset(&mut self, next: u64, now_us: u64) {
        self.matched = 0;
        self.next = next;
        self.mode = Mode::Probe { sent: false };
        self.window.clear();
        self.contact_us = now_us;
        self.progress_us = now_us;
        self.round = 0;
        self.sent_commit = 0;
        self.backlog_end = next - 1;
        self.accepted_quiescence = 0;
    }

    /// Discards the peer's acknowledgements: it may have lost the entries.
    pub(crate) fn forget_acknowledged(&mut self) {
        (self.matched, self.sent_commit, self.round) = (0, 0, 0);
        if self.mode == Mode::Replicate {
            self.probe(self.next);
        }
    }

    /// The messages in flight were lost with their connection. A probe is repeated where it was:
    /// `matched` is not known yet, so going back to it would mean starting at the beginning of the
    /// log.
    pub(crate) fn assume_lost(&mut self) {
        match self.mode {
            Mode::Probe { .. } => self.probe(self.next),
            Mode::Replicate => self.probe(self.matched + 1),
            Mode::Snapshot { .. } => self.probe(self.next),
        }
    }

    /// Sends no entries until the peer has a snapshot up to `base`.
    pub(crate) fn await_snapshot(&mut self, base: u64, now_us: u64) {
        self.mode = Mode::Snapshot { base };
        self.window.clear();
        self.progress_us = now_us;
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
