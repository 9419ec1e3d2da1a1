//! A group's account in the ledger of its host's volume (`util/volume.rs`).

use std::sync::Arc;

use crate::flow::handoff::space_signals::SpaceNews;
use crate::flow::shared::Shared;
use crate::util::volume::{Holder, Usage};

pub(super) struct Account {
    shared: Arc<Shared>,
    usage: Usage,
}

impl Account {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            usage: Usage::default(),
        }
    }

    /// The usage that was reported last.
    pub(super) fn usage(&self) -> Usage {
        self.usage
    }

    /// See `Volume::report`.
    pub(super) fn report(&mut self, usage: Usage, free_bytes: u64) -> u64 {
        let old = std::mem::replace(&mut self.usage, usage);
        let (group, holder) = (self.shared.ids().1, Arc::downgrade(&self.shared));
        (self.shared.budgets.volume).report(group, holder, old, usage, free_bytes)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.report(Usage::default(), u64::MAX);
    }
}

impl Holder for Shared {
    fn request_review(&self) {
        self.space.announce(SpaceNews::Hold);
    }
}
