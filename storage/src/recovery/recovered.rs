//! The result of opening a log.

use crate::damage::DataLoss;
use crate::decision::Decision;
use crate::files::exclusion::Exclusion;
use crate::files::identity::Identity;
use crate::files::meta::Vote;
use crate::membership::Membership;
use crate::snapshot::{SnapshotId, SnapshotMeta};

/// The state of a log after [`Log::open`](crate::Log::open).
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Cluster, group, node and incarnation of the directory.
    pub identity: Identity,
    /// The members that bootstrapped the group, as recorded when the directory was created. `None`:
    /// the node joined it.
    pub initial_membership: Option<Membership>,
    /// The last durable term and vote. The last record may be of a later term: the node stopped
    /// before it saved that term, and has not voted in it.
    pub vote: Vote,
    /// Index of the first record; `last_index + 1` if there is none.
    pub first_index: u64,
    /// Index of the last record; `first_index - 1` if there is none. All records are durable.
    pub last_index: u64,
    /// Term of the record before `first_index`; 0 at the beginning.
    pub prev_term: u64,
    /// Time of the last record, in µs. Without records it is that of the snapshot, or 0.
    pub last_time_us: u64,
    /// The newest intact snapshot. All of it was verified, and the log continues from it without a
    /// gap.
    pub snapshot: Option<(SnapshotId, SnapshotMeta)>,
    /// The terms of the records, each with its first index.
    pub term_runs: Vec<(u64, u64)>,
    /// The memberships in the records, in order. The last one is effective, committed or not.
    pub memberships: Vec<Membership>,
    /// The findings and actions of recovery, file by file.
    pub decisions: Vec<Decision>,
    /// Durable data that the directory has lost. Until
    /// [`Log::end_loss_recovery`](crate::Log::end_loss_recovery) the node does not campaign, and
    /// compares candidates with the log that it may have had.
    pub data_loss: Option<DataLoss>,
    /// A peer refused this directory. The node takes no part until the operator decides.
    pub excluded: Option<Exclusion>,
    /// Whether this start created the directory.
    pub is_new: bool,
}

impl Recovered {
    /// The newest membership outside of the log: that of the snapshot, or the initial one. `None`:
    /// the node joins, and has no snapshot yet.
    pub fn membership(&self) -> Option<&Membership> {
        newest_membership(self.snapshot.as_ref(), self.initial_membership.as_ref())
    }

    /// [`membership`](Self::membership) and those in later records.
    pub fn memberships(&self) -> impl Iterator<Item = &Membership> {
        let outside = self.membership();
        let after = outside.map_or(0, |membership| membership.index);
        let later = self.memberships.iter().filter(move |one| one.index > after);
        outside.into_iter().chain(later)
    }
}

pub(crate) fn newest_membership<'a>(
    snapshot: Option<&'a (SnapshotId, SnapshotMeta)>,
    initial_membership: Option<&'a Membership>,
) -> Option<&'a Membership> {
    snapshot
        .map(|(_, meta)| &meta.membership)
        .or(initial_membership)
}
