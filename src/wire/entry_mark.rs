//! The mark of an entry, by which two nodes find out whether their entries with one index and one
//! term are the same.

use storage::Proposer;

use crate::types::Index;
use crate::wire::{Head, HeadError, exactly, flag};

/// The kind of its frame.
pub(crate) const ENTRY_MARK: u8 = 41;

/// The header fields that identify an entry. Not its checksum: that changes on a node whose
/// operator skips the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryMark {
    pub(crate) index: Index,
    pub(crate) term: u64,
    pub(crate) time_us: u64,
    pub(crate) proposer: Proposer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MarkMessage {
    pub(crate) mark: EntryMark,
    /// The receiver is to answer if its own entries of this term differ.
    pub(crate) asks: bool,
}

pub(crate) fn encode(MarkMessage { mark, asks }: MarkMessage) -> Head {
    let mut head = Head::default();
    head.u64s([
        mark.index,
        mark.term,
        mark.time_us,
        mark.proposer.0,
        asks.into(),
    ]);
    head
}

pub(super) fn decode(head: &[u8]) -> Result<MarkMessage, HeadError> {
    let [index, term, time_us, proposer, asks] = exactly(ENTRY_MARK, head)?;
    Ok(MarkMessage {
        mark: EntryMark {
            index,
            term,
            time_us,
            proposer: Proposer(proposer),
        },
        asks: flag(ENTRY_MARK, asks)?,
    })
}
