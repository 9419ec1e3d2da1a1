//! Decides when a leader writes voter records, and what waits for them. A voter record names the
//! voter's id, address and directory, and only a named directory counts towards a quorum
//! (`rules.rs`).
//!
//! A bootstrap has these steps:
//!
//! 1. The first leader commits the first entry of its term, because Raft allows no membership
//!    change before that. Proposals wait.
//! 2. The leader appends the members again, with a newly drawn history id, and with the directory
//!    of each voter that it has met. The other voters get open records.
//! 3. When a node learns that this entry is committed, its history id is final. Only then does the
//!    node's state machine get entries, and only then does the leader take proposals. So a node
//!    with a command or a snapshot is never tentative.
//!
//! By default, the first election waits until every initial voter has connected once. With
//! `Builder::found_with_all(false)` a majority is enough. For example, A and B then bootstrap while
//! C is down. Entry 2 names the directories of A and B, and leaves C's record open. When C
//! connects, it gets the log, but its votes and acknowledgements are dropped. The leader then
//! appends an entry that names C's directory, and from then on C counts.
//!
//! A restored group draws no id, because it has derived its id from the backup. A group with
//! commands from a release without voter records also keeps its id, and gets its records once all
//! members have connected.
//!
//! A record's address counts once it is *confirmed*: the leader has seen the member announce
//! exactly this address. So a node keeps its vote even if it has always been known by an address
//! other than its own.

use storage::{Author, Member, Membership};

use crate::config::group::is_restored;
use crate::life_cycle::controller::{Facts, LifeCycle};
use crate::life_cycle::members::{ids_of, open_voter_records, with_roles};
use crate::life_cycle::rules::names_empty_voters;
use crate::types::NodeId;
use crate::wire::member_status::address_number;

/// How far the voter records of the initial members have got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The log has no voter records.
    NoVoterRecords,
    /// The group still has its initial members, and the last entry with their records is not known
    /// to be committed.
    Uncommitted,
    /// The records are committed, or the members have changed since.
    Recorded,
}

impl Phase {
    fn of(facts: &Facts<'_>) -> Self {
        match facts.members.author() {
            None => Self::NoVoterRecords,
            Some(Author::InitialMembers) if !facts.are_members_committed() => Self::Uncommitted,
            Some(_) => Self::Recorded,
        }
    }
}

impl LifeCycle {
    /// Decides whether the history id is final, whether commits and proposals wait, and whose
    /// promises are dropped. While a review is due, the stage calls this method after each input.
    /// The review itself may have to wait for free space in a ring, and these decisions cannot.
    pub(crate) fn update_deferrals(&mut self, facts: &Facts<'_>) {
        let phase = Phase::of(facts);
        if self.flags.is_tentative && self.is_history_final(facts, phase) {
            self.flags.is_tentative = false;
            self.flags.has_later_members |= facts.members.index > 0;
        }
        let are_due = self.due_voter_records(facts).is_some();
        self.defers_commit = self.flags.is_tentative
            && (phase == Phase::Uncommitted || self.may_write_voter_records(facts));
        self.defers_proposals = match phase {
            Phase::NoVoterRecords => are_due && self.is_new(facts),
            Phase::Uncommitted => facts.leads,
            Phase::Recorded => false,
        };
        self.awaits_commit = are_due || phase == Phase::Uncommitted;
        self.open_voter_records = open_voter_records(&facts.members).collect();
        assert!(
            !(self.flags.is_tentative && self.flags.has_commands),
            "{:?} in {phase:?}",
            self.flags
        );
        assert!(
            facts.leads || !self.defers_proposals,
            "a follower defers proposals in {phase:?}"
        );
    }

    /// Whether no leader can draw another id for this node's history.
    fn is_history_final(&self, facts: &Facts<'_>, phase: Phase) -> bool {
        let is_in_log = facts.members.index > 0;
        let is_fixed_by_members = match phase {
            Phase::NoVoterRecords => is_in_log || self.keeps_history,
            Phase::Uncommitted => false,
            Phase::Recorded => is_in_log,
        };
        is_fixed_by_members || self.flags.has_commands || self.own.has_joined
    }

    /// The entry with voter records that this leader has to append, as soon as the core allows a
    /// membership change.
    pub(super) fn due_voter_records(&self, facts: &Facts<'_>) -> Option<Membership> {
        let members = &facts.members;
        if !facts.leads || members.joint {
            return None;
        }
        let is_due = if members.author().is_none() {
            self.may_write_voter_records(facts)
        } else if open_voter_records(members).next().is_some() {
            // No membership entry can follow an uncommitted one. So the leader writes an entry only
            // if the voters that are up can commit it. For example, of the voters A to E, D and E
            // have open records, and B and C are down. An entry that named only D could not be
            // committed, and would block the entry for E. So A waits until both D and E are up. For
            // the same reason, no address is confirmed while a record is open.
            let is_up = |id| id == self.own.id || facts.met.is_up(id);
            let voters = ids_of(members).voters;
            let has_quorum = voters.len() < 2 * voters.iter().filter(|id| is_up(**id)).count();
            has_quorum && open_voter_records(members).any(|id| facts.met.is_up(id))
        } else {
            self.has_unconfirmed_address(facts)
        };
        is_due.then(|| self.with_voter_records(facts))?
    }

    /// Whether a group without voter records has had no command of its own: it is in its bootstrap,
    /// or was just restored.
    fn is_new(&self, facts: &Facts<'_>) -> bool {
        self.flags.is_tentative || is_restored(&facts.members)
    }

    /// Whether a leader may write the first voter records.
    fn may_write_voter_records(&self, facts: &Facts<'_>) -> bool {
        let is_awaited = |member: &Member| self.awaits(facts, member.id);
        let lacks_voter_records = facts.members.author().is_none();
        let waits = lacks_voter_records && facts.members.members().iter().any(is_awaited);
        !waits && self.with_voter_records(facts).is_some()
    }

    /// Whether the first voter records wait until this member has connected, because its directory
    /// may have commands from a release without records.
    ///
    /// For example, A, B and C are upgraded from such a release, and C is still down. If C's record
    /// were open, any directory could take it, and the commands that C has acknowledged would be
    /// unprotected. A newly drawn history id would even shut C out.
    fn awaits(&self, facts: &Facts<'_>, id: NodeId) -> bool {
        let may_have_commands =
            !self.is_new(facts) || self.has_met_earlier_release && facts.met.get(id).is_some();
        may_have_commands && id != self.own.id && !facts.levels.has_connected(id)
    }

    /// The effective members, with the directories that this node has met. In a bootstrap they also
    /// get a newly drawn history id. `None`: the membership would be too long to encode.
    fn with_voter_records(&self, facts: &Facts<'_>) -> Option<Membership> {
        let members = &*facts.members;
        let author = members.author().unwrap_or(match members.index {
            0 => Author::InitialMembers,
            _ => Author::Administrator,
        });
        let ids = ids_of(members);
        let mut with_data = facts.met.clone();
        with_data.retain(|id| !(facts.is_empty_voter)(id));
        let has_data = |id: &&NodeId| **id == self.own.id || with_data.get(**id).is_some();
        let count = ids.voters.iter().filter(has_data).count();
        let named = if names_empty_voters(count, ids.voters.len()) {
            facts.met
        } else {
            &with_data
        };
        let index = facts.last_index + 1;
        let mut with_voter_records =
            with_roles(&ids, index, (members, members), named, Some(author)).ok()?;
        if self.flags.is_tentative && members.author().is_none() {
            with_voter_records.history = members
                .history
                .with_random_half(facts.random ^ self.own.incarnation.0);
        }
        assert!(
            with_voter_records.history.has_same_list(members.history),
            "{:x} became {:x}",
            members.history,
            with_voter_records.history
        );
        assert_eq!(
            ids_of(&with_voter_records).voters,
            ids.voters,
            "the entry changes the voters"
        );
        Some(with_voter_records)
    }

    /// Confirms the addresses in the `next` members that were announced, or are confirmed already.
    pub(crate) fn confirm_addresses(&self, facts: &Facts<'_>, next: &mut Membership) {
        next.confirm_addresses(|member| {
            let before = facts.members.member(member.id);
            let kept = before.filter(|it| it.address == member.address);
            kept.is_some_and(Member::has_confirmed_address) || self.is_announced(facts, member)
        });
    }

    /// Whether an entry would confirm the address of a voter.
    fn has_unconfirmed_address(&self, facts: &Facts<'_>) -> bool {
        let is_due =
            |it: &Member| it.voter && !it.has_confirmed_address() && self.is_announced(facts, it);
        facts.members.members().iter().any(is_due)
    }

    /// Whether the last process with the member's id has announced the member's address.
    fn is_announced(&self, facts: &Facts<'_>, member: &Member) -> bool {
        let announced = match member.id {
            id if id == self.own.id => self.address,
            id => facts.levels.address_of(id),
        };
        announced == address_number(&member.address)
    }
}
