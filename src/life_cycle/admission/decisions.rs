//! Decides what each meeting with a peer means for this node (`rules::judge`), and carries out the
//! decision: the node excludes itself, or gives up the bootstrap.
//!
//! A peer *outranks* this node if the rules tell this node to wait to join. The node may do that
//! only if its log is empty, and only the consensus stage knows whether the log is empty and will
//! stay empty. For example, the network stage of A sees an empty log, while an append of a new
//! leader is still on the ring. So the Raft core is stopped first, and then the consensus stage
//! answers. If the log has entries by then, the node is excluded instead:
//!
//! ```text
//!  network                          consensus                    transfer
//!    │  Outranked                     │                            │
//!    ├───────────────────────────────▶│  the core is excluded      │
//!    │  Yield {is_empty}              │                            │
//!    │◀───────────────────────────────┤                            │
//!    ├────────────────────────────────────────────────────────────▶│ writes `identity` and `peers`, or `excluded`
//!    │◀────────────────────────────────────────────────────────────┤
//!    │  if empty: Reset, on both rings│                            │
//!    ├───────────────────────────────▶│  the core waits to join    │
//! ```

use storage::{
    Exclusion, ExclusionCause, HistoryId, Incarnation, Member, Mismatch, ancestors_after_reset,
};

use crate::error::Fault;
use crate::flow::links::handoff::peer_files::NewGroup;
use crate::flow::links::rings::{Order, PeerEvent};
use crate::life_cycle::admission::Admission;
use crate::life_cycle::admission::interface::{StatusSender, Tools};
use crate::life_cycle::admission::statuses::{Contact, ContactState};
use crate::life_cycle::advice;
use crate::life_cycle::members::voter_record_of;
use crate::life_cycle::rules::{
    self, Ancestry, Cause, Decision, Meeting, Relation, Side, VoterRecord,
};
use crate::types::NodeId;
use crate::wire::member_status::MemberStatus;

/// A peer outranks this node. The node will join the group `joins` if its log is empty, and will be
/// excluded for `reason` otherwise.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outranked {
    reason: Reason,
    joins: Joins,
}

/// Why this node has to stop taking part in its group. Invariant: `mismatch` is an entry exactly if
/// `cause` is `Diverged`.
#[derive(Clone, Copy, Debug)]
struct Reason {
    by: NodeId,
    mismatch: Mismatch,
    cause: ExclusionCause,
}

/// The group that an empty node will wait to join: its cluster id, and its generation if that is
/// later than this node's.
#[derive(Clone, Copy, Debug)]
struct Joins {
    cluster: u64,
    generation: Option<u16>,
}

impl Admission {
    /// The peer `by` refuses this node, because it knows this node by the directory `expects`.
    pub(super) fn judge_refusal(
        &mut self,
        tools: &mut Tools<'_>,
        by: NodeId,
        expects: Incarnation,
    ) {
        let contact = self.statuses.meet(by, ContactState::Refused);
        contact.expects = Some(expects);
        // An empty node decides at once. Any other node decides by the peer's member status, which
        // follows the refusal.
        if !self.has_entries() && self.shared.life_cycle.member_status(by).is_none() {
            // Assume that the peer is a node of this group, at the address that this node dials.
            let dialed_nodes = self.statuses.dialed.dialed_nodes();
            let node = dialed_nodes.iter().find(|node| node.id == by);
            let theirs = MemberStatus {
                own_address: node.map_or(0, |node| node.address),
                ..MemberStatus::default()
            };
            self.judge(tools, self.in_cluster(by), &theirs);
        }
    }

    /// The peer `by` has a later generation of the group. An empty node adopts that generation and
    /// waits to join, because a node that has lost its disk has also lost its record of the
    /// generation.
    pub(super) fn judge_generation(&mut self, tools: &mut Tools<'_>, by: NodeId, later: u16) {
        if self.statuses.takes_generation && !self.has_entries() && self.statuses.is_dialed(by) {
            let (mismatch, cause) = (Mismatch::NONE, ExclusionCause::NoCommands);
            let (cluster, generation) = (self.shared.network.cluster(), Some(later));
            let joins = Joins {
                cluster,
                generation,
            };
            self.yield_to(
                tools,
                Reason {
                    by,
                    mismatch,
                    cause,
                },
                Some(joins),
            );
        }
    }

    /// Decides again about all known member statuses. The result can differ if this node has
    /// changed, or if a peer has gone that kept this empty node in its group.
    pub(super) fn judge_again(&mut self, tools: &mut Tools<'_>) {
        for (other, theirs) in self.shared.life_cycle.statuses() {
            self.judge(tools, self.in_cluster(other), &theirs);
        }
    }

    pub(super) fn has_entries(&self) -> bool {
        self.shared.watermarks.last.get() > 0
    }

    /// Describes a peer of this node's cluster as the sender of a member status.
    pub(super) fn in_cluster(&self, id: NodeId) -> StatusSender {
        StatusSender {
            id,
            cluster: self.shared.network.cluster(),
            was_dialed: false,
        }
    }

    /// Builds the meeting from a peer's member status, and carries out the decision.
    pub(super) fn judge(
        &mut self,
        tools: &mut Tools<'_>,
        from: StatusSender,
        theirs: &MemberStatus,
    ) {
        let StatusSender {
            id,
            cluster,
            was_dialed,
        } = from;
        let own = self.own;
        let members = self.shared.report.members.get();
        let ours = self.statuses.current(own.has_joined, &self.peers);
        let is_same_cluster = cluster == self.shared.network.cluster();
        // A node that has joined ignores the refusal of its directory. The logs of the other nodes
        // say whether it votes, and those nodes refuse it only until a leader has added it again.
        let expects = self.statuses.contact(id).and_then(|it| it.expects);
        let expects = expects.filter(|_| is_same_cluster && !own.has_joined);
        let ancestry = match Ancestry::of(&ours.lineage(), &theirs.lineage()) {
            _ if !is_same_cluster => Ancestry::None,
            // An earlier release has reset this node's members, and has recorded no parent. Any
            // unrelated history may be that parent, so none excludes this node.
            Ancestry::None if members.forced && self.statuses.ancestors.is_empty() => {
                Ancestry::Ancestor
            }
            ancestry => ancestry,
        };
        let is_restored = Member::is_open_since_restore;
        let mut meeting = Meeting {
            ancestry,
            has_voter_record: voter_record_of(&members, own.id)
                == VoterRecord::Held(own.incarnation),
            is_only_voter: members.is_only_voter(own.id),
            own: side(&ours, ours.relation(id, theirs)),
            other: side(theirs, theirs.relation(own.id, &ours)),
            is_same_cluster,
            was_dialed,
            is_holder: voter_record_of(&members, id) == VoterRecord::Held(theirs.incarnation),
            is_refused: expects.is_some(),
            is_restored: members.member(id).is_some_and(is_restored),
            replaces: ours.replaces,
        };
        meeting.own.has_entries = self.has_entries();
        // One address may be spelled in two ways. If this node has dialed the address in its log
        // and has reached the peer, the peer is at that address, however the peer spells it.
        if let [node] = Vec::from_iter(ours.dialed_with_id(id))[..]
            && was_dialed
            && node.relation > Relation::Listed
        {
            meeting.own.relation = node.relation;
        }
        if is_same_cluster {
            self.shared
                .report
                .refusals
                .set_hidden(id, is_over(&meeting));
        }
        let (cause, joins) = match rules::judge(&meeting) {
            None => return,
            Some(Decision::Stop(cause)) => (cause, None),
            Some(Decision::Wait) if is_same_cluster && ours.history.fits(theirs.history) => {
                (Cause::Replaced, Some(cluster))
            }
            Some(Decision::Wait) => {
                // An empty node without a cluster name *turns* to the peer's cluster: it adopts
                // that cluster id. It does not turn if the cluster has this node's id at another
                // address, because it would displace the connections of the machine there.
                let is_welcome =
                    meeting.other.relation != Relation::Elsewhere || ours.replaces_anywhere;
                let turns = is_welcome && !ours.is_named && !is_same_cluster;
                if own.has_joined && !self.may_leave(turns) {
                    return;
                }
                let cluster = if turns {
                    cluster
                } else {
                    self.shared.network.cluster()
                };
                (Cause::Unwritten, Some(cluster))
            }
        };
        let cause = match cause {
            Cause::Replaced => ExclusionCause::OtherDirectory,
            Cause::Unwritten => ExclusionCause::NoCommands,
            Cause::BootstrappedOver => ExclusionCause::BootstrappedOver,
            Cause::VoterRecordTaken => ExclusionCause::VoterRecordTaken,
            Cause::Reset => ExclusionCause::Reset,
        };
        let (by, mismatch) = (id, expects.map_or(Mismatch::NONE, Mismatch::Directory));
        let joins = joins.map(|cluster| Joins {
            cluster,
            generation: None,
        });
        self.yield_to(
            tools,
            Reason {
                by,
                mismatch,
                cause,
            },
            joins,
        );
    }

    /// Whether a node that already waits to join may turn to another cluster (`turns`), or leave
    /// the history that it has begun to join. Both require that no peer is connected which may be a
    /// member of the node's present group.
    fn may_leave(&self, turns: bool) -> bool {
        let may_be_member = |contact: &Contact| {
            let theirs = self.shared.life_cycle.member_status(contact.id);
            (contact.state == ContactState::Up || turns && contact.state == ContactState::Refused)
                && theirs.is_none_or(|it| it.has_history)
        };
        let is_bound = self.statuses.contacts.iter().any(may_be_member);
        !is_bound && (turns || self.peers.history.id.is_some())
    }

    /// Excludes this node, because its entry at `index` differs from the entry of the leader `by`,
    /// although both entries have the same term.
    pub(crate) fn diverge(&mut self, tools: &mut Tools<'_>, by: NodeId, index: u64) {
        // A tentative node has no commands, so no acknowledged data is in conflict. Its entries
        // come from another bootstrap with the same list.
        let (mismatch, cause) = if self.peers.history.is_tentative {
            (Mismatch::NONE, ExclusionCause::NoCommands)
        } else {
            (Mismatch::Entry(index), ExclusionCause::Diverged)
        };
        self.yield_to(
            tools,
            Reason {
                by,
                mismatch,
                cause,
            },
            None,
        );
    }

    /// Stops the Raft core from taking part in the group (`raft/exclusion.rs`). With `joins`, the
    /// consensus stage is asked whether the log is empty. Without it, the node is excluded at once.
    /// Only the first decision counts.
    fn yield_to(&mut self, tools: &mut Tools<'_>, reason: Reason, joins: Option<Joins>) {
        if self.outranked.is_some() || self.statuses.is_excluded {
            return;
        }
        if let Some(joins) = joins {
            let may_be_empty = [ExclusionCause::NoCommands, ExclusionCause::OtherDirectory];
            assert!(
                may_be_empty.contains(&reason.cause),
                "{joins:?} after {reason:?}"
            );
            self.outranked = Some(Box::new(Outranked { reason, joins }));
            tools.report(self.own.id, PeerEvent::Outranked);
        } else {
            tools.report(self.own.id, PeerEvent::Excluded);
            self.exclude(reason);
        }
    }

    /// Begins to store the exclusion. The node's status shows the exclusion only once it is
    /// durable.
    fn exclude(
        &mut self,
        Reason {
            by,
            mismatch,
            cause,
        }: Reason,
    ) {
        assert_eq!(
            matches!(mismatch, Mismatch::Entry(_)),
            cause == ExclusionCause::Diverged,
            "the file cannot hold {mismatch:?} with {cause:?}"
        );
        if !std::mem::replace(&mut self.statuses.is_excluded, true) {
            let incarnation = self.own.incarnation;
            self.peers.exclude(
                Exclusion {
                    by,
                    mismatch,
                    incarnation,
                },
                cause,
            );
            self.statuses.told = None;
        }
    }

    /// Carries out a decision of the consensus stage.
    pub(crate) fn obey(&mut self, tools: &mut Tools<'_>, order: Order) {
        match order {
            Order::Reset { history } => self.reset(tools, history),
            Order::Diverged { leader, index } => self.exclude(Reason {
                by: leader,
                mismatch: Mismatch::Entry(index),
                cause: ExclusionCause::Diverged,
            }),
            Order::Yield { is_empty } => self.give_up_bootstrapping(tools, is_empty),
        }
    }

    /// Resets the members: this node forgets its peers, and continues alone with this history id.
    fn reset(&mut self, tools: &mut Tools<'_>, history: HistoryId) {
        assert!(history.is_some(), "a reset needs a history id");
        self.disconnect_all(tools);
        let parent = self.shared.report.members.get().history;
        self.peers.leave(NewGroup::Reset { history, parent });
        self.statuses.ancestors = ancestors_after_reset(parent, &self.statuses.ancestors);
        self.group_changed(tools);
        self.shared.report.refusals.clear_former(|_| true);
    }

    /// Takes the answer of the consensus stage to `PeerEvent::Outranked`. The node gives up the
    /// bootstrap if its log is empty, and is excluded otherwise.
    fn give_up_bootstrapping(&mut self, tools: &mut Tools<'_>, is_empty: bool) {
        let outranked = self.outranked.as_deref();
        let Outranked { reason, joins } =
            *outranked.expect("consensus yields only after `Outranked`");
        let (applied, list) = (
            self.shared.identity.unproven_state,
            self.statuses.list_number,
        );
        if !is_empty {
            return self.exclude(reason);
        }
        if reason.cause == ExclusionCause::NoCommands && applied > 0 {
            // The state machine has a state of its own, which was assumed to belong to the group of
            // this node's list. The node must not carry that state into another group.
            return self.shared.fail(Fault::ForeignState { applied });
        }
        let ((node, group), nodes) = (self.shared.ids(), self.statuses.dialed.nodes());
        let (peer, cluster, generation) = (reason.by, joins.cluster, joins.generation);
        let addr = nodes.member(peer).map(|member| member.address.as_str());
        tracing::info!(
            node,
            group,
            peer = peer.0,
            addr,
            "{}",
            advice::waiting_to_join()
        );
        self.disconnect_all(tools);
        self.peers.leave(NewGroup::GivenUp {
            cluster,
            list,
            generation,
        });
    }
}

/// Whether the two nodes have nothing to do with each other any more, so that the status hides
/// their refusal. For example, A dialed B by a wrong address, and the address has been corrected,
/// but the hosts keep their connection. Histories with a common past stay in the status.
fn is_over(meeting: &Meeting) -> bool {
    let ignores_other = |side: Side| side.has_entries && side.relation == Relation::Unknown;
    meeting.ancestry == Ancestry::None && ignores_other(meeting.own) && ignores_other(meeting.other)
}

fn side(member_status: &MemberStatus, relation: Relation) -> Side {
    Side {
        history: member_status.history,
        relation,
        is_named: member_status.is_named,
        has_entries: member_status.has_history,
        is_written: member_status.is_written,
        has_voter_records: member_status.has_voter_records,
        has_leader: member_status.has_leader,
        leads: member_status.leads,
    }
}
