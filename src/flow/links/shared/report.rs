//! The values that the stages report about themselves for `Node::status`.
//!
//! `Node::status` copies these values under their locks, so no stage waits for a lock on the path
//! of an entry or of an acknowledgement: consensus only tries the lock of the peers.

use std::sync::{Arc, MutexGuard, OnceLock};

use storage::Membership;
use storage::lock::Mutex;

use crate::config::Config;
use crate::flow::links::shared::failures::Failures;
use crate::flow::links::shared::refusals::Refusals;
use crate::flow::links::shared::slow_calls::SlowCallLog;
use crate::flow::links::writers::ConsensusWriter;
use crate::life_cycle::members::PublishedMembers;
use crate::status::{Exclusion, PeerStatus, Repairs, SnapshotStatus};
use crate::types::NodeId;
use crate::util::sparse::{Sparse, SparseGuard};

#[derive(Debug)]
pub(crate) struct Report {
    node: NodeId,
    group: u32,
    pub(crate) members: PublishedMembers,
    pub(crate) slow_calls: SlowCallLog,
    peers: Mutex<Vec<PeerStatus>>,
    snapshots: Sparse<SnapshotStatus>,
    pub(crate) failures: Failures,
    repairs: Sparse<Repairs>,
    exclusion: OnceLock<Box<Exclusion>>,
    pub(crate) refusals: Refusals,
}

impl Report {
    pub(crate) fn new(config: &Config, members: Arc<Membership>, repairs: Repairs) -> Self {
        Self {
            node: config.host.id,
            group: config.group.id,
            members: PublishedMembers::new(members),
            slow_calls: SlowCallLog::default(),
            peers: Mutex::default(),
            snapshots: Sparse::default(),
            failures: Failures::default(),
            repairs: Sparse::new(repairs),
            exclusion: OnceLock::new(),
            refusals: Refusals::default(),
        }
    }

    /// Whether the group has other members, from which lost data can be fetched.
    pub(crate) fn has_peers(&self) -> bool {
        let members = self.members.get();
        let mut others = members.members().iter();
        others.any(|member| member.id != self.node)
    }

    /// The peers as the leader last saw them, to be updated; `None` while another thread copies
    /// the list.
    pub(crate) fn try_peers(&self, _: &ConsensusWriter) -> Option<MutexGuard<'_, Vec<PeerStatus>>> {
        self.peers.try_lock().ok()
    }

    pub(crate) fn peers(&self) -> Vec<PeerStatus> {
        self.peers.lock().clone()
    }

    pub(crate) fn snapshots(&self) -> SparseGuard<'_, SnapshotStatus> {
        self.snapshots.lock()
    }

    /// Damage found on disk, and its repairs.
    pub(crate) fn repairs(&self) -> SparseGuard<'_, Repairs> {
        self.repairs.lock()
    }

    pub(crate) fn exclusion(&self) -> Option<&Exclusion> {
        self.exclusion.get().map(Box::as_ref)
    }

    /// The node takes no part any more. Logged once per process.
    pub(crate) fn set_exclusion(
        &self,
        exclusion: storage::Exclusion,
        cause: storage::ExclusionCause,
        follows_list: bool,
    ) {
        let exclusion = Exclusion::of(&exclusion, cause, follows_list);
        let (node, group) = (self.node.0, self.group);
        tracing::error!(node, group, "excluded: {exclusion}");
        let _ = self.exclusion.set(Box::new(exclusion));
    }

    /// Returns advice for the operator about damage on disk that no snapshot has superseded.
    pub(crate) fn advice_on_damage(&self) -> &'static str {
        if self.has_peers() {
            "restart the node to refetch the data from its peers"
        } else {
            "keep the node running until a snapshot is taken: without peers it cannot start again from a damaged log, \
                 and needs a backup (docs/operating.md#backups)"
        }
    }
}
