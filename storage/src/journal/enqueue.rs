//! Takes the flush of a log into the open batch, if `decision.rs` says so.

use std::sync::Arc;
use std::time::Instant;

use crate::backend::ticket::Ticket;
use crate::backend::{Dir, File, FlushError};
use crate::identifiers::Incarnation;
use crate::journal::batch::Written;
use crate::journal::credit::Credit;
use crate::journal::decision::{Facts, Route, decide};
use crate::journal::flags::Flag;
use crate::journal::owner::StateGuard;
use crate::journal::state::JournalState;
use crate::journal::{Inner, JournaledFile};

/// The flush of a log.
pub(super) struct Flush<'a, D: Dir> {
    pub(super) incarnation: Incarnation,
    pub(super) files: &'a [JournaledFile<D>],
    pub(super) ticket: &'a Arc<Ticket>,
}

/// The facts that a log's next flush needs about its earlier flushes.
#[derive(Debug, Default)]
pub(super) struct History {
    credit: Credit,
    /// The journal keeps a full segment of the log open until the entries below this number are
    /// void.
    sealed_below: u64,
    pub(super) flag: Flag,
    /// The number of the batch with the log's last flush.
    pub(super) last_batch: u64,
    /// The last flush went to a journal whose batches overlap.
    pub(super) overlaps: bool,
    /// The start and the length of the last flush of the log's own files, until `limit.rs` has
    /// counted that flush.
    pub(super) own_began: Option<Instant>,
    pub(super) own_bytes: u32,
}

impl<D: Dir> Flush<'_, D> {
    fn bytes(&self) -> u64 {
        let ranges = self.files.iter().map(JournaledFile::written);
        ranges.map(|range| range.end - range.start).sum()
    }

    /// Whether the flush completes a segment.
    fn seals(&self) -> bool {
        let segments = self.files.iter().filter_map(JournaledFile::known_map);
        segments.count() > 1
    }
}

impl<D: Dir> Inner<D> {
    /// Returns the route of the flush. If the route leads through a batch, the flush ends with its
    /// ticket. Otherwise the caller has to flush the files.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        mut state: StateGuard<'_, D>,
        flush: &Flush<'_, D>,
        history: &mut History,
    ) -> Route {
        let (bytes, seals) = (flush.bytes(), flush.seals());
        let is_many = self.flushers.running() >= self.options.from_logs;
        state.status.count_flush(is_many);
        let is_submitted = state.requests.has_submitter() || self.is_run_by_logs();
        let has_entries =
            |file: &JournaledFile<D>| state.live.get(self.name_of(file.path())).is_some();
        let is_shared = state.status.is_shared();
        let is_reused = flush.files.last().is_some_and(JournaledFile::is_reused);
        let limit = self.limit.bytes(&self.options, is_reused);
        let facts = Facts {
            is_in_use: state.status.is_in_use(),
            is_many,
            is_shared,
            is_small: bytes <= self.options.most_of_log() || bytes <= limit && !is_shared,
            is_short: history.credit.count(bytes <= limit, &self.options)
                && state.flights.takes_direct()
                && is_submitted,
            seals_another: seals && state.live.void_below() < history.sealed_below,
            has_flag: history.flag.is_set(),
            has_entries: !state.live.is_clean() && flush.files.iter().any(has_entries),
        };
        let decision = decide(facts);
        let route = decision.route;
        debug_assert!(
            route != Route::Journal || history.flag.is_set(),
            "the journal takes a log without its flag: {facts:?}"
        );
        debug_assert!(
            !matches!(route, Route::Own | Route::OwnWithFlag)
                || !flush.files.iter().any(has_entries),
            "a file with entries is flushed without the journal: {facts:?}"
        );
        if decision.resets_credit {
            history.credit.reset();
        }
        history.overlaps = route == Route::Journal && state.flights.overlaps();
        let is_copied = matches!(route, Route::Journal | Route::KnownFiles);
        for file in flush.files {
            file.set_in_shared_journal(is_copied && facts.is_shared);
        }
        if matches!(route, Route::Own | Route::OwnWithFlag) {
            self.create_if_needed(state, facts);
            history.own_began = self.root.now().filter(|_| bytes > 0);
            history.own_bytes = bytes.try_into().unwrap_or(u32::MAX);
            return route;
        }
        history.last_batch = state.sequence.taken();
        self.add_to_batch(&mut state, flush, route);
        let mut announces = false;
        if route == Route::Journal && !facts.is_shared {
            if seals {
                history.sealed_below = state.sequence.next();
            }
            let next = state.sequence.next();
            announces = state.backlog.count(bytes, seals, next, &self.options);
        }
        announces |= self.write_back.list_due(&mut state);
        drop(state);
        if announces {
            self.announce_write_back();
        }
        route
    }

    fn add_to_batch(&self, state: &mut JournalState<D::File>, flush: &Flush<'_, D>, route: Route) {
        flush.ticket.add_batch();
        let mut failed = None;
        for file in flush.files {
            let written = Written {
                incarnation: flush.incarnation,
                file: file.inner(),
                map: file.known_map(),
                range: file.take_written(),
            };
            let name = self.name_of(file.path());
            if let Err(source) = state.add(name, written, route, self.most_bytes()) {
                let path = file.path().to_owned();
                failed = Some(FlushError { path, source });
            }
        }
        state
            .sequence
            .batch_mut()
            .ends_with(flush.ticket.clone(), failed);
    }

    /// Has the thread create the journal's files, if flushes with these facts need a journal.
    fn create_if_needed(self: &Arc<Self>, mut state: StateGuard<'_, D>, facts: Facts) {
        let is_demanded = facts.is_short
            && state.status.is_missing()
            && state.demand.count(&self.options, self.root.now());
        if (facts.is_many || is_demanded) && state.status.should_create() {
            drop(state);
            self.thread.wake();
            if self.is_run_by_logs() {
                self.run_until_asleep();
            }
        }
    }
}
