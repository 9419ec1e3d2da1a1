//! Reports of a directory's data loss: the damage found, and how far the log may have reached.

/// A damaged place in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file, relative to the directory.
    pub file: String,
    /// Offset of the damage, in bytes.
    pub offset: u64,
    /// The first damaged index, if the damage affects a record.
    pub index: Option<u64>,
    /// A description of the damage.
    pub detail: String,
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} is damaged at offset {}", self.file, self.offset)?;
        if let Some(index) = self.index {
            write!(f, ", index {index}")?;
        }
        write!(f, ": {}", self.detail)
    }
}

/// Durable data that this directory has lost. Until it is refetched the node must not campaign,
/// vote for a candidate that may lack the data, or acknowledge entries that it does not have. It
/// follows, and appends what the leader sends.
///
/// The log is complete again when one of these holds, both counted from this start on:
/// - It reaches [`DataLoss::upto`], with entries from a leader whose term is at least
///   [`DataLoss::term`].
/// - It holds a committed entry of a term later than [`DataLoss::term`]. Its leader may have a
///   shorter log than `upto`, because not all that was acknowledged was committed, but it has every
///   entry committed in earlier terms.
///
/// If [`DataLoss::vote_lost`], the vote has to be resolved before that. Then call
/// [`Log::end_loss_recovery`](crate::Log::end_loss_recovery).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataLoss {
    /// The highest index that this directory may ever have reported durable. `u64::MAX`: unknown.
    /// 0: no record is missing.
    pub upto: u64,
    /// The latest term that the node is known to have been in when the loss was found. It
    /// acknowledged nothing in later terms, unless the vote is lost too.
    pub term: u64,
    /// Term and vote are lost: the node may have voted in any term, for any candidate, whatever
    /// [`crate::Recovered::vote`] says.
    ///
    /// Every candidate that got such a vote was in that term, and has it on disk. So the vote is
    /// resolved once **every** other voter (not just a majority) has reported its term since this
    /// start: save the highest of these terms and of `Recovered::vote`, with a vote for the node
    /// itself, durably ([`Log::save_vote`](crate::Log::save_vote)). The node then votes for no
    /// other candidate in that term or an earlier one. Only entries appended after that count for
    /// `upto`, and `term` is at least that term.
    pub vote_lost: bool,
    /// The operator declared that this directory replaces one that is permanently lost.
    pub replaces: bool,
    /// The damage that this start found, for the log line. Empty if an earlier start found it.
    pub damage: Vec<Damage>,
}

/// Missing records that may have been reported durable.
#[derive(Clone, Debug)]
pub(crate) struct LostRecords {
    /// The highest index that may have been reported durable; `u64::MAX` if unknown.
    pub(crate) upto: u64,
    pub(crate) damage: Damage,
}
