//! Handles a state on disk that is ahead of the log at the start (`runtime/group/restore.rs`). The
//! apply stage passes over the entries in the gap, and needs two facts about them once the log has
//! reached the state:
//!
//! - The last entry of the state is compared with that of the group. No read is answered before.
//! - The members may have changed in the gap, and each later snapshot has to name them. The
//!   consensus stage supplies them, because it also knows the members of a snapshot that has
//!   replaced a part of the gap.

use storage::Reader;

use crate::error::Fault;
use crate::flow::apply::Apply;
use crate::state_machine::EntryStamp;
use crate::types::Index;

/// The stamp of an entry; `None` if the log does not hold it.
pub(crate) fn stamp_in(reader: &Reader, index: Index) -> Option<EntryStamp> {
    let slice = reader.slice(index, index, u64::MAX)?;
    let header = slice.records().next()?.header;
    Some(EntryStamp::of(&header))
}

impl Apply {
    /// Ends the gap, if the log is committed and written up to `target` and that is far enough.
    pub(super) fn close_gap(&mut self, target: Index) -> Result<(), Fault> {
        let Some(gap) = self.gap.take_if(|gap| gap.last <= target) else {
            return Ok(());
        };
        // Without members no snapshot is captured.
        self.membership = gap.members.get().cloned().unwrap_or_default();
        // A snapshot that ends with this very entry leaves nothing to compare.
        match stamp_in(&self.reader, gap.last).zip(gap.stamp) {
            Some((committed, own)) if committed != own => {
                Err(Fault::ForeignState { applied: gap.last })
            }
            _ => self.publish_view(),
        }
    }

    /// Whether the last entry of the state has still to be compared with the log.
    pub(super) fn is_unverified(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.stamp.is_some())
    }
}
