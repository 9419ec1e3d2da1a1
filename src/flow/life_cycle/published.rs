//! The life-cycle state that the stages publish for each other and for the status. None of it changes with an entry.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use storage::{Dir, Membership};

use crate::flow::context::{Context, replaces_lost_directory};
use crate::types::{Member, NodeId};
use crate::util::sparse::Sparse;
use crate::wire::level::Level;
use crate::wire::member_status::MemberStatus;

/// Maximum peers whose member status is kept: any node of the cluster can connect.
const MAX_MEMBER_STATUSES: usize = 128;

/// A fact that one stage writes.
#[derive(Debug, Default)]
pub(crate) struct Flag(AtomicBool);

impl Flag {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Returns whether that is a change.
    pub(crate) fn set(&self, value: bool) -> bool {
        self.0.swap(value, Ordering::AcqRel) != value
    }
}

#[derive(Debug, Default)]
pub(crate) struct LifeCycle {
    /// consensus → network: the log has entries of a leader of this group.
    pub(crate) has_history: Flag,
    /// consensus → network: the log has other entries than those that begin a term or name the members.
    pub(crate) has_commands: Flag,
    /// consensus → network: `History::is_tentative`. When it ends, the members in force have the number.
    pub(crate) is_tentative: Flag,
    /// network → consensus: a known peer keeps the founders' number permanently, as one of an earlier release does. So none is drawn.
    pub(crate) keeps_number: Flag,
    /// Before this start the node had entries, and a peer that may be of a release without seats.
    pub(crate) has_met_earlier_release: Flag,
    /// network → consensus: the number of the history; 0 until the node has joined.
    pub(crate) number: AtomicU64,
    /// consensus → network: a list that replaces that of the start.
    pub(crate) new_list: Sparse<Option<Arc<Membership>>>,
    /// consensus → network: the node's list asks for a change of the members.
    pub(crate) is_pending: Flag,
    /// consensus → network: the directory replaces a lost one, and the node heals.
    pub(crate) replaces: Flag,
    /// consensus → network: the node leads, or is connected to its leader.
    pub(crate) has_leader: Flag,
    /// consensus → apply: the members with which the node started are not the group's. It has given up founding, or a number was drawn.
    pub(crate) has_later_members: Flag,
    /// consensus → handles: the members in force include the node, and it is neither removed nor excluded.
    pub(crate) is_member: Flag,
    /// network → consensus: what the connected peers have said last.
    statuses: Sparse<Vec<(u64, Arc<MemberStatus>)>>,
    /// network → status: the lines of the list that the members do not have.
    listed: Sparse<Vec<(u64, String)>>,
    /// consensus → status.
    list_problem: Sparse<Option<String>>,
    /// consensus → status: how often a follower lacked entries that it had acknowledged.
    lost_by_followers: AtomicU64,
}

impl LifeCycle {
    pub(crate) fn at_start<D: Dir>(context: &Context<'_, D>) -> Self {
        let (own, recovered) = (&context.member.member_status, context.recovered);
        let (known, has_entries) = (context.log.known_peers(), recovered.last_index > 0);
        // The entries of a directory that was restored just now are from before its group.
        let has_taken_part = !known.list().is_empty() || recovered.vote.voted_for.is_some();
        let is_earlier = Level::from_bits(known.level().into()) < Level::SEATS;
        let flag = |value| Flag(AtomicBool::new(value));
        Self {
            has_history: flag(has_entries && has_taken_part),
            has_commands: flag(own.has_commands),
            is_tentative: flag(own.history.is_tentative),
            has_met_earlier_release: flag(has_entries && is_earlier),
            number: AtomicU64::new(own.history.number),
            replaces: flag(replaces_lost_directory(recovered)),
            ..Self::default()
        }
    }

    pub(crate) fn statuses(&self) -> Vec<(u64, Arc<MemberStatus>)> {
        self.statuses.lock().clone()
    }

    pub(crate) fn member_status(&self, peer: u64) -> Option<Arc<MemberStatus>> {
        let statuses = self.statuses.lock();
        let found = statuses.iter().find(|known| known.0 == peer);
        found.map(|known| known.1.clone())
    }

    /// `None` forgets it. Returns whether that is a change.
    pub(crate) fn set_member_status(
        &self,
        peer: u64,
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
        let member = |(id, addr): &(u64, String)| Member::voter(NodeId(*id as u32), addr);
        self.listed.lock().iter().map(member).collect()
    }

    pub(crate) fn set_listed(&self, lines: &[(u64, String)]) {
        *self.listed.lock() = lines.to_vec();
    }

    pub(crate) fn list_problem(&self) -> Option<String> {
        self.list_problem.lock().clone()
    }

    /// Returns whether that is a change.
    pub(crate) fn set_list_problem(&self, problem: Option<&str>) -> bool {
        let mut known = self.list_problem.lock();
        let has_changed = known.as_deref() != problem;
        if has_changed {
            *known = problem.map(str::to_owned);
        }
        has_changed
    }

    pub(crate) fn count_follower_loss(&self) {
        self.lost_by_followers.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn lost_by_followers(&self) -> u64 {
        self.lost_by_followers.load(Ordering::Relaxed)
    }
}
