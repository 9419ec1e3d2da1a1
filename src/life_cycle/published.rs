//! The state of the life cycle that the stages publish for each other and for the status. None of
//! this state changes with each entry.
//!
//! The consensus stage publishes the node's [`MemberFlags`]. The network stage publishes the node's
//! history id, and the member statuses of the peers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use storage::{HistoryId, Membership};

use crate::flow::links::writers::{ConsensusWriter, NetworkWriter};
use crate::types::{Member, NodeId};
use crate::util::sparse::Sparse;
use crate::wire::member_status::MemberStatus;

/// The most peers whose member status is kept. A limit is needed because any node of the cluster
/// can connect.
const MAX_MEMBER_STATUSES: usize = 128;

/// The node's standing in its group, as the consensus stage knows it. Readers see all flags as of
/// the same moment.
///
/// Invariants: while the group is open, `has_history`, `has_commands`, `is_written` and
/// `has_later_members` are never cleared, and `is_tentative` and `replaces` are never set again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberFlags {
    /// The log has entries, and the node has taken part in this group. The entries of a backup
    /// alone do not count.
    pub(crate) has_history: bool,
    /// The log has an entry other than the first entry of a term or a membership.
    pub(crate) has_commands: bool,
    /// The log has a client's command, or a snapshot that may contain one. Implies `has_commands`.
    pub(crate) is_written: bool,
    /// A leader may still draw another id for the node's history. By the time that this flag is
    /// cleared, the effective members have the final id.
    pub(crate) is_tentative: bool,
    /// The node's list requests a change of the members (`desired.rs`).
    pub(crate) is_pending: bool,
    /// The directory replaces a lost directory, and the node is still recovering from that data
    /// loss.
    pub(crate) replaces: bool,
    /// The node leads, or is connected to its leader.
    pub(crate) has_leader: bool,
    pub(crate) leads: bool,
    /// The members with which the node started are outdated: the node has given up the bootstrap,
    /// or a leader has drawn the history id.
    pub(crate) has_later_members: bool,
    /// The effective members include the node, and the node is neither removed nor excluded.
    pub(crate) is_member: bool,
}

impl MemberFlags {
    #[inline]
    fn fields(&mut self) -> [&mut bool; 10] {
        [
            &mut self.has_history,
            &mut self.has_commands,
            &mut self.is_written,
            &mut self.is_tentative,
            &mut self.is_pending,
            &mut self.replaces,
            &mut self.has_leader,
            &mut self.leads,
            &mut self.has_later_members,
            &mut self.is_member,
        ]
    }

    /// Whether each flag that changes in only one direction has kept to that direction.
    fn may_come_after(self, before: Self) -> bool {
        let stays_set = |flag: fn(Self) -> bool| flag(self) || !flag(before);
        stays_set(|it| it.has_history)
            && stays_set(|it| it.has_commands)
            && stays_set(|it| it.is_written)
            && stays_set(|it| it.has_later_members)
            && stays_set(|it| !it.is_tentative)
            && stays_set(|it| !it.replaces)
    }

    fn bits(mut self) -> u16 {
        let fields = self.fields().into_iter().enumerate();
        fields.map(|(at, field)| u16::from(*field) << at).sum()
    }
}

/// [`MemberFlags`] as the bits of their atomic, for a quick comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PackedFlags(u16);

impl PackedFlags {
    #[inline]
    pub(crate) fn unpack(self) -> MemberFlags {
        let mut flags = MemberFlags::default();
        for (at, field) in flags.fields().into_iter().enumerate() {
            *field = self.0 >> at & 1 != 0;
        }
        flags
    }
}

/// The shared cells. The comment of each cell begins with its writer and its readers.
#[derive(Debug, Default)]
pub(crate) struct PublishedLifeCycle {
    /// consensus → all: the [`MemberFlags`].
    flags: AtomicU16,
    /// network → all: the history id that the node announces; `NONE` while the node waits to join.
    history: AtomicU64,
    /// consensus → network: a member list that replaces the list with which the node started.
    new_list: Sparse<Option<Arc<Membership>>>,
    /// network → consensus: the latest member status of each connected peer. Invariant: at most one
    /// for each peer, and at most [`MAX_MEMBER_STATUSES`] in all.
    statuses: Sparse<Vec<(NodeId, Arc<MemberStatus>)>>,
    /// network → status: the lines of the node's list that the effective members lack.
    listed: Sparse<Vec<(NodeId, String)>>,
    /// consensus → status: the text of `controller/problems.rs`.
    list_problem: Sparse<Option<String>>,
    /// consensus → status: how often a follower lacked entries that it had acknowledged.
    lost_by_followers: AtomicU64,
}

impl PublishedLifeCycle {
    pub(crate) fn new(flags: MemberFlags, history: HistoryId) -> Self {
        Self {
            flags: AtomicU16::new(flags.bits()),
            history: AtomicU64::new(history.0),
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn packed_flags(&self) -> PackedFlags {
        PackedFlags(self.flags.load(Ordering::Acquire))
    }

    #[inline]
    pub(crate) fn flags(&self) -> MemberFlags {
        self.packed_flags().unpack()
    }

    /// Publishes the flags, and returns whether they have changed.
    pub(crate) fn publish(&self, _: &ConsensusWriter, flags: MemberFlags) -> bool {
        let bits = flags.bits();
        let before = self.flags.swap(bits, Ordering::AcqRel);
        if before != bits {
            let before = PackedFlags(before).unpack();
            assert!(flags.may_come_after(before), "{before:?} became {flags:?}");
        }
        before != bits
    }

    pub(crate) fn history(&self) -> HistoryId {
        HistoryId(self.history.load(Ordering::Acquire))
    }

    pub(crate) fn set_history(&self, _: &NetworkWriter, history: HistoryId) {
        self.history.store(history.0, Ordering::Release);
    }

    pub(crate) fn set_new_list(&self, _: &ConsensusWriter, list: Arc<Membership>) {
        *self.new_list.lock() = Some(list);
    }

    pub(crate) fn take_new_list(&self, _: &NetworkWriter) -> Option<Arc<Membership>> {
        self.new_list.lock().take()
    }

    pub(crate) fn statuses(&self) -> Vec<(NodeId, Arc<MemberStatus>)> {
        self.statuses.lock().clone()
    }

    pub(crate) fn member_status(&self, peer: NodeId) -> Option<Arc<MemberStatus>> {
        let statuses = self.statuses.lock();
        let found = statuses.iter().find(|known| known.0 == peer);
        found.map(|known| known.1.clone())
    }

    /// Sets a peer's member status; `None` removes the status. Returns whether the status has
    /// changed.
    pub(crate) fn set_member_status(
        &self,
        _: &NetworkWriter,
        peer: NodeId,
        member_status: Option<Arc<MemberStatus>>,
    ) -> bool {
        let mut statuses = self.statuses.lock();
        let at = statuses.iter().position(|known| known.0 == peer);
        let before = at.map(|at| statuses.remove(at).1);
        let has_changed = before != member_status;
        if let Some(member_status) = member_status.filter(|_| statuses.len() < MAX_MEMBER_STATUSES)
        {
            statuses.push((peer, member_status));
        }
        has_changed
    }

    pub(crate) fn listed(&self) -> Vec<Member> {
        let member = |(id, addr): &(NodeId, String)| Member::voter(*id, addr);
        self.listed.lock().iter().map(member).collect()
    }

    pub(crate) fn set_listed(&self, _: &NetworkWriter, lines: &[(NodeId, String)]) {
        *self.listed.lock() = lines.to_vec();
    }

    pub(crate) fn list_problem(&self) -> Option<String> {
        self.list_problem.lock().clone()
    }

    /// Publishes the problem, and returns whether it has changed.
    pub(crate) fn set_list_problem(&self, _: &ConsensusWriter, problem: Option<&str>) -> bool {
        let mut known = self.list_problem.lock();
        let has_changed = known.as_deref() != problem;
        if has_changed {
            *known = problem.map(str::to_owned);
        }
        has_changed
    }

    pub(crate) fn count_follower_loss(&self, _: &ConsensusWriter) {
        self.lost_by_followers.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn lost_by_followers(&self) -> u64 {
        self.lost_by_followers.load(Ordering::Relaxed)
    }
}
