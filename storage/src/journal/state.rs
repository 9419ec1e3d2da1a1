//! The state behind the journal's lock (`owner.rs`). Each part owns its fields; this file has the
//! steps that involve several parts.

use std::io;
use std::sync::Arc;

use crate::backend::File;
use crate::journal::backlog::Backlog;
use crate::journal::batch::{Batch, Written};
use crate::journal::credit::Demand;
use crate::journal::decision::Route;
use crate::journal::flights::Flights;
use crate::journal::health::Health;
use crate::journal::live_files::LiveFiles;
use crate::journal::names::NameFilter;
use crate::journal::requests::Requests;
use crate::journal::sequence::Sequence;
use crate::journal::status::Status;
use crate::journal::waiters::Waiters;

/// How batches are being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writing {
    Nothing,
    Thread,
    /// Direct writes are in flight.
    Direct,
    /// A direct write was incomplete, and the thread has to repeat it.
    ToRepeat,
}

/// The activity of the journal's thread, as far as other threads depend on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ThreadState {
    Writing,
    /// The thread sleeps without a time limit.
    Asleep,
    Other,
}

pub(super) struct JournalState<F> {
    pub(super) status: Status,
    pub(super) demand: Demand,
    pub(super) sequence: Sequence<F>,
    pub(super) flights: Flights<F>,
    pub(super) live: LiveFiles<F>,
    pub(super) backlog: Backlog,
    pub(super) requests: Requests,
    pub(super) thread: ThreadState,
    pub(super) waiters: Waiters,
}

impl<F: File> JournalState<F> {
    pub(super) fn new(requests: Requests, names: Arc<NameFilter>) -> Self {
        Self {
            status: Status::default(),
            demand: Demand::default(),
            sequence: Sequence::new(),
            flights: Flights::new(),
            live: LiveFiles::new(names),
            backlog: Backlog::default(),
            requests,
            thread: ThreadState::Other,
            waiters: Waiters::default(),
        }
    }

    pub(super) fn writing(&self) -> Writing {
        match self.flights.oldest() {
            None if self.thread == ThreadState::Writing => Writing::Thread,
            None => Writing::Nothing,
            Some(_) if self.flights.to_repeat().is_some() => Writing::ToRepeat,
            Some(_) => Writing::Direct,
        }
    }

    /// Whether the journal may begin a batch that no log needs, or a direct write.
    pub(super) fn is_running(&self) -> bool {
        self.status.is_in_use() && !self.status.is_stopped()
    }

    /// The health of a file that has entries. Fails if the file cannot become durable any more.
    pub(super) fn health(&self, name: &[u8]) -> io::Result<Option<&Arc<Health>>> {
        let Some(live) = self.live.get(name) else {
            return Ok(None);
        };
        self.status.check()?;
        live.health.check().map(|()| Some(&live.health))
    }

    /// Adds the written sectors of a file. If the route does not copy them, or the batch would
    /// exceed `most_bytes`, the file is flushed beside the batch.
    pub(super) fn add(
        &mut self,
        name: &[u8],
        written: Written<'_, F>,
        route: Route,
        most_bytes: usize,
    ) -> io::Result<()> {
        let is_known = self.health(name)?.is_some();
        if written.range.is_empty() {
            return Ok(());
        }
        let may_copy = route == Route::Journal || route == Route::KnownFiles && is_known;
        let (status, number) = (&self.status, self.sequence.next());
        assert!(!may_copy || status.is_in_use(), "a copy in {status:?}");
        if may_copy && self.sequence.batch_mut().copy(name, &written, most_bytes) {
            self.live.add(name, &written, number);
            return Ok(());
        }
        let (health, batch) = (self.health(name)?.cloned(), self.sequence.batch_mut());
        if health.is_some() {
            batch.forget(name, number);
        }
        batch.add_separate_flush(&written, health);
        Ok(())
    }

    /// Takes the open batch, and opens the next batch in the memory of `last`.
    pub(super) fn take(&mut self, last: &mut Batch<F>) {
        self.sequence.take(last, self.flights.oldest());
        last.vouched_void = self.live.declared_void();
    }
}
