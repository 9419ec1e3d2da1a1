//! The files that the transfer stage writes for other stages: `peers`, `identity` and `excluded`
//! for the network stage, and `list` for the consensus stage. A flush takes milliseconds, and would
//! otherwise stall the connections of all groups. There is one update at a time, and no thread
//! blocks on an update.
//!
//! ```text
//!  network                              transfer
//!    │  a peer is up for the first time   │
//!    │  update {incarnation}              │
//!    ├───────────────────────────────────▶│  writes the file and flushes it
//!    │  the update, or the error          │
//!    │◀───────────────────────────────────┤
//!    │  reports the peer to consensus     │
//! ```

use std::sync::Arc;

use ringbuf::Waker;
use storage::{
    Dir, Exclusion, ExclusionCause, HistoryId, Incarnation, KnownPeers, LifeCycleFiles, Log,
    StartList, StorageError,
};

use crate::flow::links::handoff::slot::Slot;
use crate::types::NodeId;
use crate::wire::level::Level;

/// The group that this directory belongs to from now on (`storage::Membership::history`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewGroup {
    /// The node joins this group.
    Joined(HistoryId),
    /// The node goes on alone, and forgets its peers. `parent`: the history that the node
    /// continues.
    Reset {
        history: HistoryId,
        parent: HistoryId,
    },
    /// The node bootstraps no group, forgets its peers, and waits to join a group of this cluster.
    /// `list` stands for the node's list of members. `generation`: the group's generation, if later
    /// than the host's.
    GivenUp {
        cluster: u64,
        list: u32,
        generation: Option<u16>,
    },
}

/// Records a generation of the group in the directory of its host.
pub(crate) type SetGeneration = Arc<dyn Fn(u16) -> Result<(), StorageError> + Send + Sync>;

/// An update of the files about the peers, which counts only once it is durable.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) group: Option<NewGroup>,
    /// Peers, each with the incarnation of its directory.
    pub(crate) incarnations: Vec<(NodeId, Incarnation)>,
    /// The ids of the peers that stay in the file.
    pub(crate) kept: Vec<NodeId>,
    /// This node takes no part any more.
    pub(crate) exclusion: Option<(Exclusion, ExclusionCause)>,
}

pub(crate) struct UpdateRequest {
    request: Slot<Update>,
    answer: Slot<Result<Update, StorageError>>,
    list: Slot<StartList>,
    network: Waker,
    transfer: Waker,
}

/// For the network stage.
impl UpdateRequest {
    pub(crate) fn new(network: Waker, transfer: Waker) -> Self {
        Self {
            request: Slot::default(),
            answer: Slot::default(),
            list: Slot::default(),
            network,
            transfer,
        }
    }

    /// Requests an update. The previous update must have been answered.
    pub(crate) fn send(&self, update: Update) {
        self.request.put(update);
        self.transfer.wake();
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.answer.is_full()
    }

    /// The update, which is durable now.
    pub(crate) fn take_answer(&self) -> Option<Result<Update, StorageError>> {
        self.answer.take()
    }
}

/// For the consensus stage.
impl UpdateRequest {
    /// Saves the state of the node's list, replacing any state that still waits to be saved.
    /// Nothing depends on when the write happens.
    pub(crate) fn save_list(&self, list: StartList) {
        self.list.put(list);
        self.transfer.wake();
    }
}

/// The writer of the files.
pub(crate) struct PeerFiles<D: Dir> {
    /// Node and group, for log lines.
    ids: (u32, u32),
    files: LifeCycleFiles<D>,
    known: KnownPeers<D>,
    request: Arc<UpdateRequest>,
    set_generation: Option<SetGeneration>,
    has_reset: bool,
}

/// For the transfer stage.
impl<D: Dir> PeerFiles<D> {
    pub(crate) fn new(
        log: &Log<D>,
        ids: (u32, u32),
        request: Arc<UpdateRequest>,
        set_generation: Option<SetGeneration>,
    ) -> Self {
        Self {
            ids,
            files: log.life_cycle_files(),
            known: log.known_peers(),
            request,
            set_generation,
            has_reset: false,
        }
    }

    pub(crate) fn has_work(&self) -> bool {
        self.request.request.is_full() || self.request.list.is_full()
    }

    /// Carries out an update. Waits for the disk.
    pub(crate) fn poll(&mut self) -> usize {
        let saved = self.save_list();
        let Some(update) = self.request.request.take() else {
            return saved;
        };
        let written = self.write(&update);
        self.request.answer.put(written.map(|()| update));
        self.request.network.wake();
        saved + 1
    }

    fn save_list(&mut self) -> usize {
        let Some(list) = self.request.list.take() else {
            return 0;
        };
        if let Err(error) = self.files.save_start_list(&list) {
            let (node, group) = self.ids;
            tracing::warn!(
                node,
                group,
                "list of members not saved, so the next start compares with an earlier one: {error}"
            );
        }
        1
    }

    /// Whether the node has begun to go on alone, or given up bootstrapping, since the last call.
    /// If so, the messages that have arrived from its former peers do not count.
    pub(crate) fn take_reset(&mut self) -> bool {
        std::mem::take(&mut self.has_reset)
    }

    fn write(&mut self, update: &Update) -> Result<(), StorageError> {
        match update.group {
            Some(NewGroup::Joined(history)) => self.known.join(history)?,
            Some(NewGroup::Reset { history, parent }) => {
                self.has_reset = true;
                self.known.reset_from(parent, history)?;
            }
            Some(NewGroup::GivenUp {
                cluster,
                list,
                generation,
            }) => {
                self.has_reset = true;
                self.known.reset(HistoryId::NONE)?;
                self.files.give_up_bootstrapping(cluster, list)?;
                if let (Some(generation), Some(set)) = (generation, &self.set_generation) {
                    set(generation)?;
                }
            }
            None => {}
        }
        let level = Level::OLDEST.bits() as u8; // Peers below this level are refused.
        let keeps = |id| update.kept.contains(&id);
        self.known
            .record_and_retain(&update.incarnations, level, keeps)?;
        match &update.exclusion {
            Some((exclusion, cause)) => self.files.exclude(exclusion, *cause),
            None => Ok(()),
        }
    }

    /// The peers on disk, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn known(&self) -> Vec<(NodeId, Incarnation)> {
        self.known.list()
    }
}
