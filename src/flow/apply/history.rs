//! A state that is ahead of the log at the start (`runtime/group/restore.rs`): its last entry is compared with that of the group as soon as the
//! log has it. No read is answered before.

use storage::Reader;

use crate::error::Fault;
use crate::flow::apply::Apply;
use crate::state_machine::EntryStamp;
use crate::types::Index;

/// The stamp of an entry; `None` if the log does not hold it.
pub(crate) fn stamp_in(reader: &Reader, index: Index) -> Option<EntryStamp> {
    let slice = reader.slice(index, index, u64::MAX)?;
    let header = slice.records().next()?.header;
    Some(EntryStamp {
        term: header.term,
        time_us: header.time_us,
    })
}

impl Apply {
    /// Compares the last entry of the state with the log, if that is committed and written up to `target` now.
    pub(super) fn verify_history(&mut self, target: Index) -> Result<(), Fault> {
        let applied = self.applied;
        let Some(stamp) = self.unverified.take_if(|_| applied <= target) else {
            return Ok(());
        };
        // A snapshot that ends with this very entry leaves nothing to compare.
        match stamp_in(&self.reader, applied) {
            Some(committed) if committed != *stamp => Err(Fault::ForeignState { applied }),
            _ => Ok(()),
        }
    }
}
