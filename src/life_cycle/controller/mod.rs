//! The controller of a node's life cycle: decides what the consensus stage does next about voter
//! records, member lists and departures.
//!
//! In a *review*, the controller reads the present [`Facts`] and returns at most one [`Action`]. An
//! action appends at most one entry. In a *departure*, the node leaves its group: it resets the
//! members, or gives up the bootstrap.
//!
//! [`LifeCycle`] owns the controller's state and the node's [`MemberFlags`]. It has no Raft core,
//! ring or clock. The consensus stage drives it (`consensus/life_cycle.rs`):
//!
//! ```text
//!  Event ──▶ on ──▶ a review is due ──▶ next_action(Facts) ──▶ Action ──▶ on_outcome
//! ```
//!
//! The first row that holds decides a review:
//!
//! | | condition | action | file |
//! |---|---|---|---|
//! | 1 | the node departs, and the rings have no message of its former peers | `ResetMembers` or `WaitToJoin` | `mod.rs` |
//! | 2 | the node does not lead, or the members are joint (the core ends a joint change by itself) | none | |
//! | 3 | the log has no voter records, and no member is awaited that may have older commands | `WriteVoterRecords` | `voter_records.rs` |
//! | 4 | a voter with an open record is up, and so is a majority | `WriteVoterRecords` | `voter_records.rs` |
//! | 5 | no record is open, and a voter has announced its unconfirmed address | `WriteVoterRecords` | `voter_records.rs` |
//! | 6 | the node shuts down | none | |
//! | 7 | a lost directory or the lists need a step (`reconcile.rs`) | `ChangeMembers` | `list.rs` |
//! | 8 | that step needs a leader that is on the list | `TransferLeadership` | `list.rs` |
//!
//! An action follows from the facts, not from earlier actions. So if the core refuses an action, a
//! review finds the same action again: one heartbeat interval later, or on the next leader. A group
//! with nothing to wait for has no timer, and only events cause a review.

mod list;
mod problems;
#[cfg(test)]
mod tests;
mod voter_records;

use std::sync::Arc;

use storage::{Author, HistoryId, Member, Membership};

use crate::entry::{Content, content_of};
use crate::flow::links::handoff::peer_files::UpdateRequest;
use crate::flow::links::peer_levels::PeerLevels;
use crate::flow::links::writers::ConsensusWriter;
use crate::life_cycle::advice::Deployment;
use crate::life_cycle::desired::DesiredMembers;
use crate::life_cycle::members::{MetNodes, Own};
use crate::life_cycle::published::{MemberFlags, PublishedLifeCycle};
use crate::request::token::Token;
use crate::types::NodeId;
use crate::wire::member_status::MemberStatus;

/// A change that the consensus stage reports to the controller.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event<'a> {
    /// A peer's connection or member status has changed.
    PeerChanged,
    /// A peer uses the initial history id as its final id, because it has stored commands under a
    /// release without voter records. No leader may draw another id then.
    PeerKeepsHistory,
    /// The role, the term or the leader has changed, or this node was removed or excluded.
    RoleChanged,
    /// The effective members have changed.
    MembersChanged {
        members: &'a Arc<Membership>,
        is_committed: bool,
    },
    MembersCommitted,
    CommitAdvanced,
    /// These records were appended to the log.
    Appended(&'a [u8]),
    SnapshotInstalled,
    /// This node has completed its recovery from data loss.
    LossRecovered,
    /// This node begins a departure.
    Leaving(Departure),
    /// No message of a former peer is left on the ring `in_small`.
    SmallRingDrained,
    /// No message of a former peer is left on the ring `in_bulk`.
    BulkRingDrained,
    /// [`LifeCycle::deadline_us`] has passed.
    Timer,
}

/// The way in which a node leaves its group.
///
/// A departure waits until both inbound rings are drained. Otherwise a message of a former peer
/// could reach the core afterwards. For example, A resets its members while a heartbeat of the old
/// leader B is still on a ring, and that heartbeat would make A follow B again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The node continues as the only member of this new history. `token` identifies the operator's
    /// request.
    Reset { history: HistoryId, token: Token },
    /// The empty node has found an existing group, and will wait to join it.
    GivesUpBootstrapping,
}

/// The result of a review, which the consensus stage carries out.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Append a membership that has only this node, with this history id.
    ResetMembers {
        history: HistoryId,
        token: Token,
    },
    /// Forget the initial members, and wait until a leader adds this node.
    WaitToJoin,
    /// Append this membership. It has the ids and roles of the effective members, and adds voter
    /// records or confirms addresses.
    WriteVoterRecords(Membership),
    /// Begin an ordinary membership change. `reason` is for the log line.
    ChangeMembers {
        members: Vec<Member>,
        author: Author,
        reason: &'static str,
    },
    TransferLeadership {
        to: NodeId,
    },
}

/// The result of an action. The stage reports only results on which the next review depends.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The voter records are appended but not committed, or the core takes no change yet.
    VoterRecordsPending,
    /// The change is refused for this reason, and a retry would not help.
    ChangeImpossible(String),
    TransferBegun,
}

/// The inputs of a review: state that other parts of the node own, as of one moment.
pub(crate) struct Facts<'a> {
    /// Node and group, for log lines.
    pub(crate) ids: (u32, u32),
    pub(crate) writer: &'a ConsensusWriter,
    pub(crate) timeouts: Timeouts,
    /// The effective members.
    pub(crate) members: Arc<Membership>,
    pub(crate) last_index: u64,
    pub(crate) commit: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) leads: bool,
    pub(crate) votes: bool,
    /// [`MemberFlags::is_member`]
    pub(crate) is_member: bool,
    pub(crate) is_excluded: bool,
    pub(crate) is_stopping: bool,
    /// A random number that differs between processes, and between terms.
    pub(crate) random: u64,
    pub(crate) met: &'a MetNodes,
    pub(crate) levels: &'a PeerLevels,
    /// The source of the peers' member statuses, and the place where a problem is shown.
    pub(crate) published: &'a PublishedLifeCycle,
    pub(crate) has_caught_up: &'a dyn Fn(NodeId) -> bool,
    /// Whether the peer is an empty voter of a restored group (`rules::is_empty_voter`).
    pub(crate) is_empty_voter: &'a dyn Fn(NodeId) -> bool,
    /// Whether the bootstrap cannot begin until this voter has connected.
    pub(crate) awaits_initial_member: &'a dyn Fn(NodeId) -> bool,
    /// Whether this node refuses the peer, or the peer refuses this node.
    pub(crate) is_refused: &'a dyn Fn(NodeId) -> bool,
}

impl Facts<'_> {
    fn are_members_committed(&self) -> bool {
        self.members.index <= self.commit
    }

    fn is_change_in_progress(&self) -> bool {
        self.members.joint || !self.are_members_committed()
    }

    /// Whether this node leads, or is connected to its leader. The core alone cannot tell: it keeps
    /// naming a disconnected leader until its election timer expires.
    fn has_leader(&self) -> bool {
        self.leads || self.leader.is_some_and(|leader| self.met.is_up(leader))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) heartbeat_us: u64,
    pub(crate) election_us: u64,
    /// How long a new directory has to be connected before it gets the record of a lost directory.
    pub(crate) succession_us: u64,
}

/// The facts that are fixed when the group opens.
pub(crate) struct Start {
    pub(crate) own: Own,
    pub(crate) flags: MemberFlags,
    /// The checksum of the node's address.
    pub(crate) address: u32,
    /// The directory has entries, and has recorded a peer of a release without voter records.
    pub(crate) has_met_earlier_release: bool,
    /// The prefixes of commands that do not make a history written (`StateMachine::housekeeping`).
    pub(crate) housekeeping: Vec<Vec<u8>>,
    pub(crate) requester: Option<Requester>,
}

/// The state of a node that can request changes: the node runs with `follow_list`, or asks for the
/// record of its lost directory.
pub(crate) struct Requester {
    /// `None` if the node was started without a list to follow.
    pub(crate) desired: Option<DesiredMembers>,
    /// The parts of this node's member status that do not follow from the log.
    pub(crate) member_status: MemberStatus,
    /// The path of the group's directory, for the advice to the operator.
    pub(crate) dir: String,
    pub(crate) deployment: Deployment,
    pub(crate) files: Arc<UpdateRequest>,
}

/// A departure that waits for the two inbound rings to drain.
struct Leaving {
    departure: Departure,
    is_small_drained: bool,
    is_bulk_drained: bool,
}

/// The controller's state.
pub(crate) struct LifeCycle {
    own: Own,
    /// Invariant: after [`LifeCycle::update_deferrals`], a node that has commands or has joined is
    /// not tentative.
    flags: MemberFlags,
    /// [`Start::housekeeping`]. Invariant: empty once the history is written.
    housekeeping: Box<[Vec<u8>]>,
    /// The departure in progress. Invariant: a departure begins only after the previous one has
    /// ended.
    leaving: Option<Box<Leaving>>,
    /// A fact has changed since the last review.
    is_review_due: bool,
    /// The time of the next review; `u64::MAX` if only an event causes one.
    deadline_us: u64,

    // For `voter_records.rs`.
    /// [`Start::address`]
    address: u32,
    /// [`Start::has_met_earlier_release`]
    has_met_earlier_release: bool,
    /// [`Event::PeerKeepsHistory`] has occurred, so this node draws no history id.
    keeps_history: bool,
    /// [`LifeCycle::defers_commit`]. Invariant: set only while the history is tentative.
    defers_commit: bool,
    /// [`LifeCycle::defers_proposals`]. Invariant: set only by a review on a leader.
    defers_proposals: bool,
    /// Voter records are due or uncommitted, so each advance of the commit index causes a review.
    awaits_commit: bool,
    /// The voters whose records are open in the effective members.
    open_voter_records: Box<[NodeId]>,

    // For `list.rs` and `problems.rs`.
    requester: Option<Box<Requester>>,
    awaits_successor: bool,
    /// The time since which this node has had no leader; `u64::MAX` while it has one.
    leaderless_us: u64,
    /// The earliest time for the next leadership transfer.
    transfer_us: u64,
}

impl LifeCycle {
    pub(crate) fn new(mut start: Start) -> Self {
        let Start { own, flags, .. } = start;
        assert!(flags.has_commands || !flags.is_written, "{flags:?}");
        let may_be_tentative = !flags.has_commands && !own.has_joined;
        assert!(
            may_be_tentative || !flags.is_tentative,
            "{own:?} has {flags:?}"
        );
        if flags.is_written {
            start.housekeeping.clear();
        }
        Self {
            own,
            flags,
            housekeeping: start.housekeeping.into(),
            leaving: None,
            is_review_due: true,
            deadline_us: u64::MAX,
            address: start.address,
            has_met_earlier_release: start.has_met_earlier_release,
            keeps_history: false,
            defers_commit: false,
            defers_proposals: false,
            awaits_commit: false,
            open_voter_records: Box::default(),
            requester: start.requester.map(Box::new),
            awaits_successor: false,
            leaderless_us: u64::MAX,
            transfer_us: 0,
        }
    }

    /// Takes an event, and returns whether the event makes a review due. The method is inlined, so
    /// that a batch or a commit costs only the test of a flag.
    #[inline(always)]
    pub(crate) fn on(&mut self, event: Event<'_>) -> bool {
        let needs_review = match event {
            Event::PeerChanged | Event::RoleChanged | Event::MembersCommitted => true,
            Event::PeerKeepsHistory => {
                self.keeps_history = true;
                true
            }
            Event::MembersChanged {
                members,
                is_committed,
            } => {
                if let Some(desired) = self.desired_mut() {
                    desired.follow(members.clone(), !is_committed);
                }
                true
            }
            Event::CommitAdvanced => self.awaits_commit,
            Event::Appended(_) if self.flags.is_written => false,
            Event::Appended(records) => self.note_content(content_of(records, &self.housekeeping)),
            Event::SnapshotInstalled => self.note_content(Content::ClientCommand),
            Event::LossRecovered => {
                self.flags.replaces = false;
                false
            }
            Event::Leaving(departure) => {
                assert_eq!(
                    self.departure(),
                    None,
                    "{departure:?} overlaps another departure"
                );
                self.leaving = Some(Box::new(Leaving {
                    departure,
                    is_small_drained: false,
                    is_bulk_drained: false,
                }));
                false
            }
            Event::SmallRingDrained | Event::BulkRingDrained => {
                if let Some(leaving) = &mut self.leaving {
                    leaving.is_small_drained |= matches!(event, Event::SmallRingDrained);
                    leaving.is_bulk_drained |= matches!(event, Event::BulkRingDrained);
                }
                false
            }
            Event::Timer => {
                self.deadline_us = u64::MAX;
                true
            }
        };
        self.is_review_due |= needs_review;
        needs_review
    }

    /// Reviews the facts, by the table at the head of this file.
    pub(crate) fn next_action(&mut self, now_us: u64, facts: &Facts<'_>) -> Option<Action> {
        if self.can_leave() {
            return self.leave();
        }
        self.update_deferrals(facts);
        if let Some(voter_records) = self.due_voter_records(facts) {
            return Some(Action::WriteVoterRecords(voter_records));
        }
        let action = self.review_list(now_us, facts, facts.members.joint);
        assert!(
            action.is_none() || facts.leads && !facts.members.joint,
            "{action:?} in {:?}; leads: {}",
            facts.members,
            facts.leads
        );
        action
    }

    /// Takes the result of the last action, and the facts after that action.
    pub(crate) fn on_outcome(&mut self, now_us: u64, facts: &Facts<'_>, outcome: Outcome) {
        match outcome {
            Outcome::VoterRecordsPending => {
                let action = self.review_list(now_us, facts, true);
                assert_eq!(action, None, "the list waits for the seats");
                self.deadline_us = now_us + facts.timeouts.heartbeat_us;
            }
            Outcome::ChangeImpossible(reason) => {
                self.deadline_us = u64::MAX;
                Self::report_impossible_change(facts, reason);
            }
            Outcome::TransferBegun => self.delay_next_transfer(now_us, facts),
        }
    }

    /// Updates the flags that follow from the role and the list.
    pub(crate) fn update_flags(&mut self, facts: &Facts<'_>) {
        self.flags.is_pending = self.pending_list().is_some();
        self.flags.is_member = facts.is_member;
        self.flags.has_history |= facts.leader.is_some() && facts.last_index > 0;
        self.flags.has_leader = facts.has_leader();
        self.flags.leads = facts.leads;
    }

    /// Ends the departure, and returns its action.
    fn leave(&mut self) -> Option<Action> {
        Some(match self.leaving.take()?.departure {
            Departure::Reset { history, token } => Action::ResetMembers { history, token },
            Departure::GivesUpBootstrapping => {
                self.flags.has_later_members = true;
                self.own.has_joined = true;
                Action::WaitToJoin
            }
        })
    }

    /// Updates the flags for new content of the log, and returns whether a flag has changed.
    #[cold]
    fn note_content(&mut self, content: Content) -> bool {
        let before = self.flags;
        self.flags.has_commands |= content > Content::Raft;
        if content == Content::ClientCommand {
            self.flags.is_written = true;
            self.housekeeping = Box::default();
        }
        self.flags != before
    }
}

/// The state that the consensus stage obeys between two reviews.
impl LifeCycle {
    pub(crate) fn own(&self) -> Own {
        self.own
    }

    pub(crate) fn flags(&self) -> MemberFlags {
        self.flags
    }

    pub(crate) fn is_review_due(&self) -> bool {
        self.is_review_due
    }

    pub(crate) fn deadline_us(&self) -> u64 {
        self.deadline_us
    }

    /// The departure in progress. During a departure, the core gets no message of a peer.
    pub(crate) fn departure(&self) -> Option<Departure> {
        self.leaving.as_ref().map(|leaving| leaving.departure)
    }

    /// Whether the stage must leave the ring `in_small` unread until the departure ends. Once the
    /// ring is drained of the former group, its further events belong to the new group. They must
    /// not be dropped, because the network stage reports only once that a peer is up.
    pub(crate) fn defers_small_ring(&self) -> bool {
        self.leaving.as_ref().is_some_and(|it| it.is_small_drained)
    }

    /// Whether both rings are drained, so that the next action ends the departure.
    pub(crate) fn can_leave(&self) -> bool {
        let leaving = self.leaving.as_ref();
        leaving.is_some_and(|it| it.is_small_drained && it.is_bulk_drained)
    }

    /// Whether committed entries are withheld from the apply stage. Otherwise the apply stage could
    /// take a snapshot whose members lack the final history id.
    pub(crate) fn defers_commit(&self) -> bool {
        self.defers_commit
    }

    /// Whether this leader takes no proposals, because its group waits for voter records.
    pub(crate) fn defers_proposals(&self) -> bool {
        self.defers_proposals
    }

    /// Whether the voter's record is open, so that the stage drops the voter's promises.
    pub(crate) fn has_open_voter_record(&self, id: NodeId) -> bool {
        self.open_voter_records.contains(&id)
    }

    /// Whether this leader has a new directory that waits for a member's record. The group must not
    /// quiesce meanwhile, because a quiescent group has no timer for the next review.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.awaits_successor
    }
}
