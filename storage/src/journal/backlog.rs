//! Decides when a write-back (`write_back.rs`) is due.

use crate::journal::JournalOptions;

/// The write-back that has not begun yet.
#[derive(Default)]
pub(super) struct Backlog {
    /// The files with entries below this number have yet to be listed.
    due_below: u64,
    /// The share of the short flushes since the last write-back.
    bytes: u64,
}

impl Backlog {
    /// Counts a short flush with entries below `next`. Returns whether a write-back becomes due.
    pub(super) fn count(
        &mut self,
        bytes: u64,
        seals: bool,
        next: u64,
        options: &JournalOptions,
    ) -> bool {
        self.bytes += options.write_back_share(bytes);
        let is_due = seals || self.bytes >= options.write_back_bytes();
        if is_due {
            self.bytes = 0;
            self.due_below = next;
        }
        is_due
    }

    /// Makes a write-back of the entries below this number due.
    pub(super) fn ask(&mut self, below: u64) {
        self.due_below = below.max(self.due_below);
    }

    pub(super) fn due_below(&self) -> u64 {
        self.due_below
    }

    pub(super) fn take(&mut self) -> u64 {
        std::mem::take(&mut self.due_below)
    }
}
