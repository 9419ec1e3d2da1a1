//! Enforces the timeouts of requests, on a thread that waits for no other.
//!
//! A timeout matters most when user code or a disk hangs, and the stages with it. So a separate
//! thread enforces them, whichever threads run the stages; it runs no user code and waits for no
//! disk and no socket. It answers expired requests in the table and unparks the threads that wait
//! for them. Wakers, callbacks and notifications are user code and left to the reply stage.
//!
//! It also lets tasks continue that wait for capacity (`waiting_tasks.rs`).
//!
//! The thread sleeps until the earliest deadline, and without requests as long as there are none. A
//! request with an earlier deadline than that wakes it (`Table::take`).

use std::sync::Arc;

use crate::config::Config;
use crate::event::notifier::Changes;
use crate::request::table::Table;
use crate::util::clock::micros;

/// The least time between two searches for expired requests.
const SEARCH_EVERY_US: u64 = 10_000;

pub(crate) struct Limits {
    table: Arc<Table>,
    /// Unparking the threads that watch the node is this thread's work too: they need not wait for
    /// user code either.
    changes: Arc<Changes>,
    /// How many more commands the propose ring takes.
    free_ring_slots: Box<dyn Fn() -> usize + Send>,
    pub(crate) election_timeout_us: u64,
    search_every_us: u64,
    /// The next search comes no earlier.
    not_before_us: u64,
    /// How long this thread may sleep: its next work, when it last checked.
    next_us: u64,
}

impl Limits {
    pub(crate) fn new(
        table: Arc<Table>,
        changes: Arc<Changes>,
        free_ring_slots: impl Fn() -> usize + Send + 'static,
        config: &Config,
    ) -> Self {
        Self {
            table,
            changes,
            free_ring_slots: Box::new(free_ring_slots),
            election_timeout_us: micros(config.group.election_timeout),
            search_every_us: SEARCH_EVERY_US.min(micros(config.group.proposal_timeout) / 8),
            not_before_us: 0,
            next_us: u64::MAX,
        }
    }

    /// Answers expired requests, and lets tasks continue. Returns how many there were, and whether
    /// threads were unparked.
    pub(crate) fn poll(&mut self, now_us: u64) -> usize {
        let unparked = self.changes.unpark_threads();
        let mut expired = 0;
        if now_us >= self.next_search_us() {
            expired = self.table.expire(now_us);
            self.not_before_us = now_us + self.search_every_us;
        }
        let (waiting, mut released) = (self.table.waiting(), 0);
        if now_us >= waiting.next_check_us() {
            released = waiting.check(
                now_us,
                (self.free_ring_slots)().min(self.table.free_slots()),
            );
        }
        self.next_us = self.next_work_us();
        expired + unparked + released
    }

    fn next_work_us(&self) -> u64 {
        self.next_search_us()
            .min(self.table.waiting().next_check_us())
    }

    fn next_search_us(&self) -> u64 {
        self.table.next_expiry_us().max(self.not_before_us)
    }

    pub(crate) fn deadline_us(&self) -> u64 {
        self.next_us
    }

    pub(crate) fn has_work(&self) -> bool {
        self.next_work_us() < self.next_us || self.changes.has_news_for_threads()
    }
}
