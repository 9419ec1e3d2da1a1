//! Admission: the part of the life cycle that runs on the network stage. It decides which peers the
//! consensus stage hears, and whether this node may take part in the group.
//!
//! This file takes the events of the connections and of the log, and passes them to the other
//! files:
//!
//! | file | task |
//! |---|---|
//! | `peers.rs` | decides which peers are heard, and stores their incarnations |
//! | `frames.rs` | applies these decisions to each frame |
//! | `decisions.rs` | decides whether this node gives up the bootstrap or excludes itself |
//! | `statuses.rs` | sends this node's member status to the peers |
//! | `interface.rs` | defines the types that the network stage passes in |

mod decisions;
mod frames;
pub(crate) mod interface;
mod peers;
mod statuses;

use std::sync::Arc;

use net::Refusal;
use storage::{Dir, Incarnation, Membership};

use crate::error::Fault;
use crate::flow::links::context::Context;
use crate::flow::links::handoff::peer_files::{NewGroup, UpdateRequest};
use crate::flow::links::rings::PeerEvent;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::refusals::Lifetime;
use crate::flow::links::writers::NetworkWriter;
use crate::life_cycle::admission::decisions::Outranked;
use crate::life_cycle::admission::interface::{
    GroupEvent, Identity, StatusLink, StatusSender, Tools,
};
use crate::life_cycle::admission::peers::Peers;
use crate::life_cycle::admission::statuses::{ContactState, StatusExchange};
use crate::life_cycle::advice;
use crate::life_cycle::members::{Own, voter_record_of};
use crate::life_cycle::rules::{self, Directory, History, VoterRecord};
use crate::status::RefusalStatus;
use crate::types::NodeId;
use crate::wire::level::Level;
use crate::wire::member_status::MemberStatus;
use crate::wire::presence::{GroupRefusal, later_generation};

/// A refusal for the wrong cluster is logged as a warning only after this many repetitions. A few
/// such refusals are normal: a new node without a cluster name is refused until it has taken the id
/// of the cluster that it joins.
const ROUTINE_REFUSALS: u8 = 4;

/// The admission state of one group.
pub(crate) struct Admission {
    shared: Arc<Shared>,
    own: Own,
    generation: u16,
    peers: Peers,
    statuses: StatusExchange,
    /// Set from the decision to give up the bootstrap until that decision is on disk. Meanwhile the
    /// node makes no further decision about itself. If the log turns out not to be empty, the node
    /// is excluded instead, and the field stays set.
    outranked: Option<Box<Outranked>>,
    /// The last value of `StatusExchange::undecided_until_us` that was reported to the consensus
    /// stage.
    undecided_until_us: u64,
    /// The peers that this node has refused, and has not told yet.
    refused: Vec<(NodeId, GroupRefusal)>,
}

impl Admission {
    pub(crate) fn new<D: Dir>(
        context: &Context<'_, D>,
        shared: Arc<Shared>,
        peer_files: Arc<UpdateRequest>,
        writer: &NetworkWriter,
    ) -> Self {
        let (member, known) = (&context.member, context.log.known_peers());
        let history = member.member_status.history;
        let mut peers = Peers::new(shared.identity.id, known.list(), history, peer_files);
        let timeout = context.config.host.connection_timeout;
        let statuses =
            StatusExchange::new(member, known.ancestors(), timeout, shared.clone(), writer);
        peers.set_listed(statuses.dialed.listed());
        Self {
            own: Own::of(context.recovered),
            generation: shared.network.generation(),
            shared,
            peers,
            statuses,
            outranked: None,
            undecided_until_us: 0,
            refused: Vec::new(),
        }
    }

    /// Whether a turn of the network stage would find something to do here.
    pub(crate) fn has_work(&self) -> bool {
        self.has_recorded() || self.is_history_newly_committed() || self.has_status_to_tell()
    }
}

/// Events of the peers.
impl Admission {
    pub(crate) fn on_group_event(&mut self, tools: &mut Tools<'_>, event: GroupEvent) {
        match event {
            GroupEvent::Up {
                peer,
                directory,
                level,
                command_version,
            } => self.on_up(tools, peer, directory, level, command_version),
            GroupEvent::Amended { peer, history } => {
                self.peers.amend(peer, history);
                self.report_kept_history(tools, peer);
            }
            GroupEvent::Down { peer } => {
                let (node, group) = self.shared.ids();
                tracing::debug!(node, group, peer = peer.0, "peer down");
                if self.peers.disconnected(peer) {
                    tools.report(peer, PeerEvent::Down);
                }
            }
            GroupEvent::Withdrawn { peer } => self.end_refusal(peer),
            GroupEvent::Refused {
                peer,
                by_peer,
                refusal,
                is_routine,
            } => self.on_refusal(tools, peer, by_peer, refusal, is_routine),
        }
        self.report_undecided(tools);
    }

    /// A peer with a fitting history has announced the group.
    fn on_up(
        &mut self,
        tools: &mut Tools<'_>,
        peer: NodeId,
        directory: Directory,
        level: Level,
        command_version: u16,
    ) {
        let ((node, group), incarnation) = (self.shared.ids(), directory.incarnation);
        tracing::debug!(node, group, peer = peer.0, incarnation = %format_args!("{incarnation:#x}"), "peer up");
        let (levels, address) = (&self.shared.network.levels, directory.place.address);
        levels.set(tools.writer, peer, level, address, command_version);
        self.statuses.meet(peer, ContactState::Up).expects = None;
        let said = self.shared.life_cycle.member_status(peer);
        if said.is_some_and(|said| said.incarnation != incarnation) {
            self.set_member_status(tools, peer, None);
        }
        // A node that gives up the bootstrap must not remember a peer of its former group. It will
        // announce the group again, and the peers are admitted then.
        if !self.peers.is_giving_up() {
            self.admit(tools, peer, directory);
        }
        let members = self.shared.report.members.get();
        let keeps = |id| self.peers.remembers(id) || members.member(id).is_some();
        self.shared.network.levels.retain(tools.writer, keeps);
    }

    /// One of the two nodes refuses the other's member of the group. `by_peer`: the peer refuses
    /// this node.
    fn on_refusal(
        &mut self,
        tools: &mut Tools<'_>,
        peer: NodeId,
        by_peer: bool,
        refusal: GroupRefusal,
        mut is_routine: bool,
    ) {
        self.statuses.meet(peer, ContactState::Refused);
        let mut reason = refusal.to_string();
        if let GroupRefusal::Incarnation { ours, theirs } = refusal {
            reason = self.directory_advice(peer, by_peer, &refusal);
            // Two empty voters of a restored group refuse each other until their leader has added
            // them. That is normal.
            let life_cycle = &self.shared.life_cycle;

            is_routine |= !life_cycle.flags().has_history
                && life_cycle
                    .member_status(peer)
                    .is_some_and(|it| !it.has_history);
            if by_peer && theirs == self.own.incarnation {
                self.judge_refusal(tools, peer, ours);
            }
        } else if let GroupRefusal::Kind { ours, theirs } = refusal {
            let later = if by_peer {
                later_generation(theirs, ours)
            } else {
                later_generation(ours, theirs)
            };
            if let Some(later) = later {
                self.judge_generation(tools, peer, later);
            }
        } else if let GroupRefusal::Level { theirs, .. } = refusal
            && !by_peer
            && self.shared.report.members.get().member(peer).is_some()
        {
            // Record the level of the refused member, for `Status::lowest_format_level`.
            self.shared
                .network
                .levels
                .set(tools.writer, peer, theirs, 0, 0);
        }
        let lifetime = match refusal {
            GroupRefusal::Incarnation { .. } => Lifetime::Member,
            _ => self.statuses.connection_lifetime(),
        };
        self.report_refusal(peer, by_peer, reason, lifetime, (!is_routine).then_some(0));
        self.judge_again(tools);
    }

    /// The advice for a refused directory: this node's directory if `by_peer`, and otherwise the
    /// peer's.
    fn directory_advice(&self, peer: NodeId, by_peer: bool, refusal: &GroupRefusal) -> String {
        let is_empty_and_asks = |status: &MemberStatus| status.replaces && !status.has_history;
        let asks_for_voter_record = if by_peer {
            // Giving up the bootstrap clears the flag, but the node still asks for its record.
            self.shared.life_cycle.flags().replaces
                || is_empty_and_asks(&self.statuses.current(self.own.has_joined, &self.peers))
        } else {
            let theirs = self.shared.life_cycle.member_status(peer);
            self.peers.directory(peer).replaces || theirs.is_some_and(|it| is_empty_and_asks(&it))
        };
        if asks_for_voter_record {
            advice::new_directory(refusal)
        } else {
            advice::other_directory(refusal, self.statuses.own.list.is_some())
        }
    }

    /// One of the two processes refuses the other's connection, for all groups.
    pub(crate) fn on_host_refusal(
        &mut self,
        tools: &mut Tools<'_>,
        peer: NodeId,
        by_peer: bool,
        refusal: Refusal,
    ) {
        let is_foreign = matches!(refusal, Refusal::Cluster { .. });
        if by_peer && (is_foreign || matches!(refusal, Refusal::Duplicate { .. })) {
            self.statuses.meet_foreign(peer, ContactState::Undecided);
            self.report_undecided(tools);
        }
        let warn_after = if is_foreign { ROUTINE_REFUSALS } else { 0 };
        let until_us = self.statuses.next_dial_by_us();
        let lifetime = if self.statuses.is_known(peer) {
            Lifetime::Dial { until_us }
        } else {
            Lifetime::NonPeer { until_us }
        };
        self.report_refusal(
            peer,
            by_peer,
            refusal.to_string(),
            lifetime,
            Some(warn_after),
        );
    }

    /// The peer's host has connected, and has not announced the group yet.
    pub(crate) fn on_connected(&mut self, tools: &mut Tools<'_>, peer: NodeId) {
        if self.statuses.has_own_host {
            self.statuses.meet(peer, ContactState::Undecided);
            self.report_undecided(tools);
        }
    }

    /// Forgets the refusal of a peer that has gone. No `Down` event reports that a refused peer has
    /// gone.
    fn end_refusal(&mut self, peer: NodeId) {
        self.shared.report.refusals.clear_connection(peer);
        if !self.peers.is_up(peer) {
            self.peers.disconnected(peer);
        }
    }

    pub(crate) fn on_disconnected(&mut self, tools: &mut Tools<'_>, peer: NodeId) {
        self.statuses.contacts.retain(|contact| contact.id != peer);
        self.shared.report.refusals.disconnected(peer);
        self.end_refusal(peer);
        self.clear_former_refusals();
        self.set_member_status(tools, peer, None);
        self.report_undecided(tools);
        self.judge_again(tools);
    }

    /// Reports that a process has dialed this node by mistake. A node without entries reports
    /// nothing, because it has no history that could conflict with the dialer's.
    pub(crate) fn on_misdial(&self, id: NodeId, refusal: Refusal) {
        if self.has_entries() {
            self.report_non_peer(id, refusal);
        }
    }

    /// Shows in the status that a process which is not a peer keeps dialing this node. The
    /// connections have already logged the refusal.
    pub(crate) fn report_non_peer(&self, id: NodeId, refusal: Refusal) {
        let status = refusal_status(id, false, refusal.to_string());
        let now_us = self.shared.clock.now_us();
        let until_us = self.statuses.next_dial_by_us();
        let refusals = &self.shared.report.refusals;
        refusals.note(now_us, status, Lifetime::NonPeer { until_us }, None);
    }

    /// Records that one of the two nodes refuses the other. Logs one warning when the refusal has
    /// been repeated `warn_after` times, and no warning if that is `None`.
    fn report_refusal(
        &self,
        peer: NodeId,
        by_peer: bool,
        reason: String,
        lifetime: Lifetime,
        warn_after: Option<u8>,
    ) {
        let now_us = self.shared.clock.now_us();
        let status = refusal_status(peer, by_peer, reason.clone());
        let refusals = &self.shared.report.refusals;
        let warns = refusals.note(now_us, status, lifetime, warn_after);
        let ((node, group), nodes) = (self.shared.ids(), self.statuses.dialed.nodes());
        // The log line has the address, because a wrong line of the list may be the cause.
        let addr = nodes.member(peer).map(|member| member.address.as_str());
        match (warns, by_peer) {
            (true, true) => {
                tracing::warn!(
                    node,
                    group,
                    peer = peer.0,
                    addr,
                    "peer refuses this node: {reason}"
                )
            }
            (true, false) => {
                tracing::warn!(node, group, peer = peer.0, addr, "peer refused: {reason}")
            }
            (false, _) => tracing::debug!(
                node,
                group,
                peer = peer.0,
                addr,
                by_peer,
                "refusal: {reason}"
            ),
        }
    }

    /// Clears the refusals of nodes that have left the group. Such nodes do not connect again, so
    /// nothing else would clear their refusals.
    fn clear_former_refusals(&self) {
        let has_left = |peer| !self.statuses.is_known(peer);
        self.shared.report.refusals.clear_former(has_left);
    }

    /// Returns the effective members, and tells `peers` which members have an uncommitted move.
    fn members_for_peers(&mut self) -> Arc<Membership> {
        let effective = self.shared.report.members.read();
        self.peers.moving.clone_from(&effective.moving);
        effective.members.clone()
    }

    /// Decides whether a peer that has connected is heard, and reports the result to the consensus
    /// stage or to the peer.
    fn admit(&mut self, tools: &mut Tools<'_>, peer: NodeId, directory: Directory) {
        let ((node, group), incarnation) = (self.shared.ids(), directory.incarnation);
        if directory.replaces && !directory.has_joined {
            tracing::warn!(
                node,
                group,
                peer = peer.0,
                incarnation = incarnation.0,
                "peer has lost its directory and rejoins with a new one: the old one is refused from now on"
            );
        }
        let members = self.members_for_peers();
        let admission = self.peers.connected(peer, directory, &members);
        let contact = self.statuses.meet(peer, ContactState::Up);
        contact.listens |= directory.has_joined || admission == Some(rules::Admission::Elsewhere);
        if let Some(rules::Admission::Refused { known }) = admission {
            let (ours, theirs) = (known, incarnation);
            let refusal = GroupRefusal::Incarnation { ours, theirs };
            return self.refused.push((peer, refusal));
        }
        self.shared.report.refusals.clear(peer); // From the peer's last connection.
        if self.peers.is_up(peer) {
            self.report_kept_history(tools, peer);
            self.report_up(tools, peer);
        } else if admission == Some(rules::Admission::Elsewhere) {
            // A leader then sends it no entries, so it learns of its move only after the commit.
            tools.report(peer, PeerEvent::Down);
            let reason = advice::other_address(peer);
            self.report_refusal(peer, false, reason, Lifetime::Member, Some(0));
        } else if admission.is_none() {
            let reason = "too many nodes are connected for this group: stop those that are no \
                          members, and restart the refused one";
            tracing::warn!(node, group, peer = peer.0, "peer not heard: {reason}");
            let lifetime = self.statuses.connection_lifetime();
            self.report_refusal(peer, false, reason.into(), lifetime, None);
        }
    }

    /// Tells the consensus stage if a peer that is up uses this node's tentative history id as its
    /// final id, while this node's log has entries but no voter records. Such a peer has commands
    /// from a release without records, and a newly drawn id would shut it out.
    fn report_kept_history(&self, tools: &mut Tools<'_>, peer: NodeId) {
        let (own, theirs) = (self.peers.history, self.peers.directory(peer).history);
        let is_kept = own.is_tentative && !theirs.is_tentative && own.id == theirs.id;
        let lacks_voter_records =
            self.has_entries() && self.shared.report.members.get().author().is_none();
        if is_kept && lacks_voter_records && self.peers.is_up(peer) {
            tools.report(peer, PeerEvent::KeepsHistory);
        }
    }

    fn report_up(&self, tools: &mut Tools<'_>, peer: NodeId) {
        debug_assert!(self.peers.is_up(peer), "node {peer} does not count");
        let directory = self.peers.directory(peer);
        let up = PeerEvent::Up {
            incarnation: directory.incarnation,
            has_joined: directory.has_joined,
            has_history: self.peers.history.is_tentative && !directory.history.is_tentative,
        };
        tools.report(peer, up);
    }

    /// Takes a peer that this node has refused, so that the caller can tell the peer.
    pub(crate) fn take_refused(&mut self) -> Option<(NodeId, GroupRefusal)> {
        self.refused.pop()
    }

    /// Treats all peers as disconnected, before the group is announced again. The peers whose
    /// histories still fit are then admitted anew.
    pub(crate) fn disconnect_all(&mut self, tools: &mut Tools<'_>) {
        for peer in self.peers.disconnect_all() {
            tools.report(peer, PeerEvent::Down);
        }
    }

    /// Takes a peer's member status, and decides what the status means for this node.
    pub(crate) fn on_member_status(
        &mut self,
        tools: &mut Tools<'_>,
        peer: NodeId,
        mut theirs: MemberStatus,
    ) {
        let said = self.shared.life_cycle.member_status(peer);
        let said = said.filter(|said| said.incarnation == theirs.incarnation);
        theirs.since_us = said.map_or_else(|| self.shared.clock.now_us(), |said| said.since_us);
        if theirs.refuses_address {
            let reason = advice::other_address(self.own.id);
            self.report_refusal(peer, true, reason, Lifetime::Member, Some(0));
        } else if self.peers.is_up(peer) {
            self.shared.report.refusals.clear(peer);
        }
        let theirs = Arc::new(theirs);
        self.set_member_status(tools, peer, Some(theirs.clone()));
        // A refused peer sends its member status after the refusal. The status says whether the
        // peer already asks for its record, so the advice is chosen again.
        if let Some(rules::Admission::Refused { known: ours }) = self.peers.admission(peer) {
            let theirs = self.peers.directory(peer).incarnation;
            let refusal = GroupRefusal::Incarnation { ours, theirs };
            let reason = self.directory_advice(peer, false, &refusal);
            self.report_refusal(peer, false, reason, Lifetime::Member, Some(0));
        }
        self.judge(tools, self.in_cluster(peer), &theirs);
        self.report_undecided(tools);
    }

    /// A node of another cluster was refused. `introduction` is that node's member status, in the
    /// short form that a hello carries.
    pub(crate) fn on_introduction(
        &mut self,
        tools: &mut Tools<'_>,
        from: StatusSender,
        introduction: &[u8],
    ) {
        let (ours, theirs) = (self.shared.network.cluster(), from.cluster);
        if ours == theirs {
            return; // The introduction predates this node's change of cluster.
        }
        let status = MemberStatus::decode(introduction).ok();
        if self.has_entries() && status.as_ref().is_none_or(|it| it.has_history) {
            self.report_non_peer(from.id, Refusal::Cluster { ours, theirs });
        }
        if let Some(theirs) = status.filter(|_| self.statuses.has_own_host) {
            self.judge(tools, from, &theirs);
            self.statuses.meet_foreign(from.id, ContactState::Foreign);
            self.report_undecided(tools);
        }
    }

    fn set_member_status(
        &self,
        tools: &mut Tools<'_>,
        peer: NodeId,
        theirs: Option<Arc<MemberStatus>>,
    ) {
        let published = &self.shared.life_cycle;
        if published.set_member_status(tools.writer, peer, theirs) {
            tools.report(peer, PeerEvent::MemberStatus);
        }
    }

    /// Tells the consensus stage how long the bootstrap has to wait for undecided peers, if that
    /// time has changed.
    fn report_undecided(&mut self, tools: &mut Tools<'_>) {
        let until_us = self.statuses.undecided_until_us();
        if std::mem::replace(&mut self.undecided_until_us, until_us) != until_us {
            let event = PeerEvent::Undecided { until_us };
            tools.report(self.own.id, event);
        }
    }
}

/// Changes of this node's own members and history.
impl Admission {
    pub(crate) fn identity(&self) -> Identity {
        Identity {
            cluster: self.shared.network.cluster(),
            history: self.peers.history,
            has_joined: self.own.has_joined,
            generation: self.generation,
            place: self.statuses.place,
        }
    }

    /// The nodes to dial: the members, and the nodes on this node's list.
    pub(crate) fn dialed_nodes(&self) -> Arc<Membership> {
        self.statuses.dialed.nodes()
    }

    /// Whether the peer's voter record names this directory, or the peer was last admitted with
    /// this directory.
    pub(crate) fn has_recorded_directory(&self, peer: NodeId, incarnation: Incarnation) -> bool {
        let voter_record = voter_record_of(&self.shared.report.members.read().members, peer);
        incarnation.is_some()
            && (voter_record == VoterRecord::Held(incarnation)
                || self.peers.met(peer) == incarnation)
    }

    /// Whether the effective members would change the admission of a connected peer. The caller
    /// then announces the group again, so that all peers are admitted anew.
    pub(crate) fn is_contradicted(&mut self) -> bool {
        let members = self.members_for_peers();
        self.peers.contradict(&members)
    }

    /// Takes a change of the effective members, or of this node's list.
    pub(crate) fn follow_members(&mut self, tools: &mut Tools<'_>) {
        self.statuses.follow_members(tools.writer);
        self.clear_former_refusals();
        self.peers.set_listed(self.statuses.dialed.listed());
        let members = self.members_for_peers();
        for peer in self.peers.arrivals(&members) {
            self.admit(tools, peer, self.peers.directory(peer));
        }
    }

    /// Whether a peer may lack the current member status of this node.
    pub(crate) fn has_status_to_tell(&self) -> bool {
        self.statuses.has_work()
    }

    pub(crate) fn tell_member_status(&mut self, tools: &mut Tools<'_>, link: &mut impl StatusLink) {
        self.judge_again(tools);
        self.statuses.tell(link, self.own.has_joined, &self.peers);
    }

    /// Whether the consensus stage has found the history id final since the last call of
    /// [`follow_history`](Self::follow_history).
    pub(crate) fn is_history_newly_committed(&self) -> bool {
        self.peers.history.is_tentative && !self.shared.life_cycle.flags().is_tentative
    }

    /// Gives a tentative history the id of the effective members, and makes that id final if the
    /// consensus stage has. Returns whether the history has changed.
    pub(crate) fn follow_history(&mut self, tools: &mut Tools<'_>) -> bool {
        let has_changed = self.peers.follow(History {
            is_tentative: self.shared.life_cycle.flags().is_tentative,
            id: self.shared.report.members.get().history,
        });
        if has_changed {
            self.group_changed(tools);
        }
        has_changed
    }

    /// Publishes the history id, and makes a new member status due.
    fn group_changed(&mut self, tools: &mut Tools<'_>) {
        let published = &self.shared.life_cycle;
        published.set_history(tools.writer, self.peers.history.id);
        self.statuses.told = None;
    }

    /// Whether [`take_recorded`](Self::take_recorded) has something to report.
    pub(crate) fn has_recorded(&self) -> bool {
        self.peers.has_recorded()
    }

    /// Acts on the changes that have become durable: incarnations of peers, an exclusion of this
    /// node, and a change of its group. Returns the number of changes, as a measure of work.
    pub(crate) fn take_recorded(&mut self, tools: &mut Tools<'_>) -> Result<usize, Fault> {
        let (update, up) = self.peers.take_recorded().map_err(Fault::Storage)?;
        let (group, exclusion) = (update.group, update.exclusion);
        if let Some(NewGroup::GivenUp {
            cluster,
            generation,
            ..
        }) = group
        {
            assert!(self.outranked.is_some(), "{group:?} without a decision");
            assert_eq!(self.peers.history, History::default(), "after {group:?}");
            self.generation = generation.unwrap_or(self.generation);
            self.shared
                .network
                .set_group(tools.writer, cluster, self.generation);
            self.own.has_joined = true;
            self.outranked = None;
        }
        if group.is_some() {
            self.group_changed(tools);
        }
        if let Some(NewGroup::Reset { .. } | NewGroup::GivenUp { .. }) = group {
            tools.report(self.own.id, PeerEvent::Reset);
        }
        for &peer in &up {
            self.report_up(tools, peer);
        }
        if let Some((exclusion, cause)) = exclusion {
            let follows_list = self.statuses.own.list.is_some();
            self.shared
                .report
                .set_exclusion(exclusion, cause, follows_list);
            self.shared.subscribers.wake();
            self.shared.changes.announce();
        }
        Ok(up.len() + usize::from(exclusion.is_some()) + usize::from(group.is_some()))
    }
}

fn refusal_status(peer: NodeId, by_peer: bool, reason: String) -> RefusalStatus {
    RefusalStatus {
        peer,
        by_peer,
        reason,
    }
}
