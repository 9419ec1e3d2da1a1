//! The requests of other threads to the owner of the journal's state (`owner.rs`).

use std::sync::Arc;
use std::sync::mpsc::Receiver;

use crate::backend::direct::WriteOutcome;
use crate::backend::ticket::Ticket;

/// The work that a thread has left for the owner.
pub(super) enum Handed {
    /// The direct write in this slot has ended.
    Written(usize, WriteOutcome),
    /// The log with this ticket has a flush to add, and is to be woken.
    Deferred(Arc<Ticket>),
}

/// The part of the state that receives the requests of other threads.
pub(super) struct Requests {
    handed: Receiver<Handed>,
    /// The user of the logs submits batches. Otherwise few logs do without the journal.
    has_submitter: bool,
}

impl Requests {
    pub(super) fn new(handed: Receiver<Handed>) -> Self {
        Self {
            handed,
            has_submitter: false,
        }
    }

    pub(super) fn take_handed(&self) -> Option<Handed> {
        self.handed.try_recv().ok()
    }

    pub(super) fn note_submitter(&mut self) {
        self.has_submitter = true;
    }

    pub(super) fn has_submitter(&self) -> bool {
        self.has_submitter
    }
}
