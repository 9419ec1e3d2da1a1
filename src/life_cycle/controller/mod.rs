//! The controller of a node's life cycle. [`LifeCycle`] owns the state of seats, addresses, list
//! and reset, and the node's [`MemberFlags`]. The controller has no core, ring or clock, and is
//! driven by the consensus stage (`consensus/life_cycle.rs`).
//!
//! ```text
//!  Event ──▶ on ──▶ a review is due ──▶ next_action(Facts) ──▶ Action ──▶ on_outcome
//! ```
//!
//! A review yields at most one action, and an action appends at most one entry. The first row that
//! holds decides:
//!
//! | | condition | action | file |
//! |---|---|---|---|
//! | 1 | the node leaves its group, and the rings have no message of its former peers | `ResetMembers` or `WaitToJoin` | `mod.rs` |
//! | 2 | the node does not lead, or the members are joint, which the core ends by itself | none | |
//! | 3 | the log has no seats, and the members' releases read them | `WriteSeats` | `seats.rs` |
//! | 4 | the node of an open seat is up, and so is a majority | `WriteSeats` | `seats.rs` |
//! | 5 | no seat is open, and a voter has announced its unconfirmed address | `WriteSeats` | `seats.rs` |
//! | 6 | the node shuts down | none | |
//! | 7 | a lost directory or the lists need a step (`reconcile.rs`) | `ChangeMembers` | `list.rs` |
//! | 8 | that step needs a listed leader | `TransferLeadership` | `list.rs` |
//!
//! An action follows from the facts, not from earlier actions. So one that the core refuses is
//! found again, a heartbeat later or by the next leader. Otherwise only events cause a review.

mod list;
mod problems;
mod seats;
#[cfg(test)]
mod tests;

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

/// A change that concerns the life cycle.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event<'a> {
    /// A peer's connection or member status has changed.
    PeerChanged,
    /// A peer keeps the founders' number permanently: it has stored commands without seats.
    PeerKeepsHistory,
    /// Role, term or leader has changed, or this node is removed or excluded.
    RoleChanged,
    /// Other members are in force.
    MembersChanged {
        members: &'a Arc<Membership>,
        is_committed: bool,
    },
    MembersCommitted,
    CommitAdvanced,
    /// The log has got these records.
    Appended(&'a [u8]),
    SnapshotInstalled,
    /// This node has no lost data to refetch any more.
    Healed,
    /// This node begins to leave its group.
    Leaving(Departure),
    /// No message of a former peer is left on the ring `in_small`.
    SmallRingDrained,
    /// No message of a former peer is left on the ring `in_bulk`.
    BulkRingDrained,
    /// [`LifeCycle::deadline_us`] has passed.
    Timer,
}

/// The way in which a node leaves its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The node goes on alone, as the history with this number, by the request with this token.
    Reset {
        history: HistoryId,
        token: Token,
    },
    GivesUpFounding,
}

/// The next step, which the consensus stage carries out.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Append members that have only this node.
    ResetMembers {
        history: HistoryId,
        token: Token,
    },
    /// Forget the members.
    WaitToJoin,
    /// Append these members. They have the ids and roles of those in force.
    WriteSeats(Membership),
    /// Begin an ordinary change. `reason` is for the log line.
    ChangeMembers {
        members: Vec<Member>,
        author: Author,
        reason: &'static str,
    },
    TransferLeadership {
        to: NodeId,
    },
}

/// The result of an action, if the next review depends on it.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The seats are appended, or the core takes no change yet.
    SeatsPending,
    /// The change is refused for this reason, which time does not remove.
    ChangeImpossible(String),
    TransferBegun,
}

/// The state that others own, as of one moment.
pub(crate) struct Facts<'a> {
    /// Node and group, for log lines.
    pub(crate) ids: (u32, u32),
    pub(crate) writer: &'a ConsensusWriter,
    pub(crate) timeouts: Timeouts,
    /// The members in force.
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
    /// Has the peers' member statuses, and shows the operator a problem.
    pub(crate) published: &'a PublishedLifeCycle,
    pub(crate) has_caught_up: &'a dyn Fn(NodeId) -> bool,
    /// `life_cycle::is_empty_voter`
    pub(crate) is_empty_voter: &'a dyn Fn(NodeId) -> bool,
    /// Whether the group cannot begin until this voter has connected.
    pub(crate) awaits_founder: &'a dyn Fn(NodeId) -> bool,
    pub(crate) is_refused: &'a dyn Fn(NodeId) -> bool,
}

impl Facts<'_> {
    fn are_members_committed(&self) -> bool {
        self.members.index <= self.commit
    }

    fn is_change_in_progress(&self) -> bool {
        self.members.joint || !self.are_members_committed()
    }

    /// The core names a leader whose connection has ended until its election timer expires.
    fn has_leader(&self) -> bool {
        self.leads || self.leader.is_some_and(|leader| self.met.is_up(leader))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) heartbeat_us: u64,
    pub(crate) election_us: u64,
    /// How long a new directory waits for the seat of another one.
    pub(crate) succession_us: u64,
}

/// The facts of a node's start.
pub(crate) struct Start {
    pub(crate) own: Own,
    pub(crate) flags: MemberFlags,
    /// The checksum of the node's address.
    pub(crate) address: u32,
    /// The directory has entries, and has recorded a peer of a release without seats.
    pub(crate) has_met_earlier_release: bool,
    /// `StateMachine::housekeeping`
    pub(crate) housekeeping: Vec<Vec<u8>>,
    pub(crate) requester: Option<Requester>,
}

/// The state of a node that asks for changes: its members follow its list, or it asks for the seat
/// of its lost directory.
pub(crate) struct Requester {
    /// `None`: it was started without a list.
    pub(crate) desired: Option<DesiredMembers>,
    /// The parts of its member status that do not change while it runs.
    pub(crate) member_status: MemberStatus,
    /// The directory of the group, for the operator.
    pub(crate) dir: String,
    pub(crate) deployment: Deployment,
    pub(crate) files: Arc<UpdateRequest>,
}

struct Leaving {
    departure: Departure,
    is_small_drained: bool,
    is_bulk_drained: bool,
}

pub(crate) struct LifeCycle {
    own: Own,
    flags: MemberFlags,
    /// [`Start::housekeeping`], until a client has written.
    housekeeping: Box<[Vec<u8>]>,
    leaving: Option<Box<Leaving>>,
    /// A fact has changed since the last review.
    is_review_due: bool,
    /// The time of the next review; `u64::MAX`: only after an event.
    deadline_us: u64,

    // For `seats.rs`.
    /// [`Start::address`]
    address: u32,
    /// [`Start::has_met_earlier_release`]
    has_met_earlier_release: bool,
    /// [`Event::PeerKeepsHistory`] has occurred, so no number is drawn.
    keeps_history: bool,
    defers_commit: bool,
    defers_proposals: bool,
    /// Seats are due or uncommitted, so each commit causes a review.
    awaits_commit: bool,
    open_seats: Box<[NodeId]>,

    // For `list.rs` and `problems.rs`.
    requester: Option<Box<Requester>>,
    awaits_successor: bool,
    /// Since when no leader is known; `u64::MAX` while one is.
    leaderless_us: u64,
    /// The earliest time for the next transfer of the leadership.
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
            open_seats: Box::default(),
            requester: start.requester.map(Box::new),
            awaits_successor: false,
            leaderless_us: u64::MAX,
            transfer_us: 0,
        }
    }

    /// Takes an event, and returns whether the event makes a review due. Inlined, so that a batch
    /// or a commit costs only the test of a flag.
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
            Event::Healed => {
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

    /// Reviews the facts, in the order of the table above.
    pub(crate) fn next_action(&mut self, now_us: u64, facts: &Facts<'_>) -> Option<Action> {
        if self.can_leave() {
            return self.leave();
        }
        self.update_deferrals(facts);
        if let Some(seats) = self.due_seats(facts) {
            return Some(Action::WriteSeats(seats));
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

    /// Takes the result of the last action, with the facts after it.
    pub(crate) fn on_outcome(&mut self, now_us: u64, facts: &Facts<'_>, outcome: Outcome) {
        match outcome {
            Outcome::SeatsPending => {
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

    /// Brings the flags that follow from the role and the list up to date.
    pub(crate) fn update_flags(&mut self, facts: &Facts<'_>) {
        self.flags.is_pending = self.pending_list().is_some();
        self.flags.is_member = facts.is_member;
        self.flags.has_history |= facts.leader.is_some() && facts.last_index > 0;
        self.flags.has_leader = facts.has_leader();
        self.flags.leads = facts.leads;
    }

    fn leave(&mut self) -> Option<Action> {
        Some(match self.leaving.take()?.departure {
            Departure::Reset { history, token } => Action::ResetMembers { history, token },
            Departure::GivesUpFounding => {
                self.flags.has_later_members = true;
                self.own.has_joined = true;
                Action::WaitToJoin
            }
        })
    }

    /// Returns whether the new content of the log changes a flag.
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

    /// Set while the node leaves its group, and so takes no message of a peer.
    pub(crate) fn departure(&self) -> Option<Departure> {
        self.leaving.as_ref().map(|leaving| leaving.departure)
    }

    /// Whether the ring `in_small` waits for the end of a departure. What it has now is of the new
    /// group, and a peer that is up is not reported again.
    pub(crate) fn defers_small_ring(&self) -> bool {
        self.leaving.as_ref().is_some_and(|it| it.is_small_drained)
    }

    /// Whether the next action ends a departure.
    pub(crate) fn can_leave(&self) -> bool {
        let leaving = self.leaving.as_ref();
        leaving.is_some_and(|it| it.is_small_drained && it.is_bulk_drained)
    }

    /// Whether the apply stage gets no entry: it could take a snapshot without the drawn number.
    pub(crate) fn defers_commit(&self) -> bool {
        self.defers_commit
    }

    /// Whether this leader takes no proposal.
    pub(crate) fn defers_proposals(&self) -> bool {
        self.defers_proposals
    }

    /// Whether the voter's votes and acknowledgements are dropped.
    pub(crate) fn has_open_seat(&self, id: NodeId) -> bool {
        self.open_seats.contains(&id)
    }

    /// Whether this leader waits until a new directory may take a seat. The group must not quiesce
    /// meanwhile.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.awaits_successor
    }
}
