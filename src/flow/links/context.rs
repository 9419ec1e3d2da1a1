//! The context of a group: the configuration, and what the start has found on disk. Each stage
//! builds itself from it, and from its ends of the rings.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use storage::feed::FeedWriter;
use storage::{
    ClockReading, Dir, ExclusionCause, Log, Membership, Recovered, SnapshotMeta, StoredHold,
};

use crate::config::Config;
use crate::flow::links::gap::Gap;
use crate::flow::links::handoff::peer_files::SetGeneration;
use crate::flow::links::wakers::Wakers;
use crate::life_cycle::desired::DesiredMembers;
use crate::life_cycle::published::MemberFlags;
use crate::request::own_thread::HostNumber;
use crate::state_machine::forwarding::Reached;
use crate::state_machine::timers::Timers;
use crate::types::Index;
use crate::util::clock::Clock;
use crate::util::rate_limit::Budgets;
use crate::wire::member_status::MemberStatus;

pub(crate) struct Context<'a, D: Dir> {
    pub(crate) config: &'a Config,
    /// The append stage takes the log, so it is built last.
    pub(crate) log: Log<D>,
    pub(crate) recovered: &'a Recovered,
    pub(crate) member: MemberStart,
    /// A random number, drawn when the group opens.
    pub(crate) nonce: u64,
    pub(crate) wakers: Wakers,
    pub(crate) host: HostNumber,
    pub(crate) budgets: Arc<Budgets>,
    pub(crate) clock: Clock,
    /// The number of connections that the host has rejected.
    pub(crate) rejected: Arc<AtomicU64>,
    pub(crate) allowlist: net::Allowlist,
}

impl<D: Dir> Context<'_, D> {
    /// The node's flags at the start.
    pub(crate) fn flags(&self) -> MemberFlags {
        let (own, recovered) = (&self.member.member_status, self.recovered);
        // The entries of a directory that was restored just now are from before its group.
        let has_peers = !self.log.known_peers().list().is_empty();
        let has_taken_part = has_peers || recovered.vote.voted_for.is_some();
        MemberFlags {
            has_history: recovered.last_index > 0 && has_taken_part,
            has_commands: self.member.has_commands,
            is_written: own.is_written,
            is_tentative: own.history.is_tentative,
            replaces: replaces_lost_directory(recovered),
            ..MemberFlags::default()
        }
    }
}

/// The node's position in the life cycle of its group, at the start.
pub(crate) struct MemberStart {
    /// The memberships from the last one that is certainly committed. The last one is effective.
    pub(crate) memberships: Vec<Arc<Membership>>,
    /// The parts of the node's member status that do not change while it runs.
    pub(crate) member_status: MemberStatus,
    /// `MemberFlags::has_commands`
    pub(crate) has_commands: bool,
    /// `StateMachine::housekeeping`
    pub(crate) housekeeping: Vec<Vec<u8>>,
    /// The checksum of another spelling of the node's address, if its log has one; otherwise 0.
    pub(crate) alias: u32,
    /// The list with which the node was started.
    pub(crate) list: Membership,
    /// A checksum of that list (`storage::Creation::gave_up_with`).
    pub(crate) list_number: u32,
    pub(crate) desired: Option<DesiredMembers>,
    /// The group is the only one of its host, and so decides which cluster that is.
    pub(crate) has_own_host: bool,
    /// Set if the node, while its log is empty, takes a later generation from its peers.
    pub(crate) set_generation: Option<SetGeneration>,
    pub(crate) exclusion_cause: ExclusionCause,
}

/// The state after which the log is applied.
pub(crate) struct StartState {
    pub(crate) meta: SnapshotMeta,
    /// `None` if the log reaches the state.
    pub(crate) gap: Option<Arc<Gap>>,
    pub(crate) timers: Timers,
    /// Continues the feed records after the state.
    pub(crate) feed: FeedWriter,
    /// The files have the feed records up to here. Those of stored changes are in `feed`,
    /// unwritten.
    pub(crate) feed_records_after: Index,
    /// The machine implements `DurableState::save_changes`.
    pub(crate) saves_changes: bool,
    /// The machine implements `publish_view`, and has published this state.
    pub(crate) has_views: bool,
    pub(crate) holds: Vec<StoredHold>,
    pub(crate) clock: ClockReading,
    /// The machine's own files have the entries up to here already.
    pub(crate) replays_to: Index,
    /// The state is from the machine's own files, and no checkpoint has its timers.
    pub(crate) has_lost_timers: bool,
    /// The machine takes checkpoints, and the newest snapshot is a copy of its state.
    pub(crate) owes_checkpoint: bool,
    /// For the check of wrappers at the first batch.
    pub(crate) reached: Reached,
}

/// The memberships from the last one that is certainly committed. For a node that joined, they
/// begin with one without members: its log may lose the entry that added it.
pub(crate) fn known_memberships(recovered: &Recovered) -> Vec<Arc<Membership>> {
    let joined = recovered.membership().is_none().then(Arc::default);
    let known = recovered.memberships().cloned().map(Arc::new);
    joined.into_iter().chain(known).collect()
}

/// Whether the directory replaces a lost one, and the node has not yet recovered what it may have
/// had.
pub(crate) fn replaces_lost_directory(recovered: &Recovered) -> bool {
    let data_loss = recovered.data_loss.as_ref();
    data_loss.is_some_and(|loss| loss.replaces)
}
