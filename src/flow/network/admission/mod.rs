//! Admission: decides which peers this node hears (`peers.rs`), and whether it may take part in the group itself (`statuses.rs`).
//!
//! A node that a peer outranks stops at once. Only the consensus stage knows whether its log is empty, and stays so:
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

pub(super) mod peers;
pub(crate) mod statuses;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use net::Refusal;
use storage::{Exclusion, ExclusionCause, Membership};

use crate::advice;
use crate::error::Fault;
use crate::flow::handoff::peer_files::NewGroup;
use crate::flow::network::admission::peers::{Admission, Recorded};
use crate::flow::network::admission::statuses::{ContactState, Outranked};
use crate::flow::network::link::Link;
use crate::flow::network::presence::GroupEvent;
use crate::flow::network::receive::{Inbound, LastRefusal};
use crate::flow::rings::{InBulkMessage, Order, PeerEvent};
use crate::flow::shared::report::MAX_REFUSALS;
use crate::life_cycle::{Directory, History, Place};
use crate::wire::member_status::MemberStatus;
use crate::wire::presence::{self, GroupRefusal};

/// A refusal for the cluster is a warning when it has come so often. A new node without a cluster name is refused at first.
const ROUTINE_REFUSALS: u8 = 4;

/// The facts of an announcement after whose change the peers have to admit this node anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    cluster: u64,
    pub(super) history: History,
    pub(super) has_joined: bool,
    pub(super) generation: u16,
    pub(super) place: Place,
}

/// The peers.
impl Inbound {
    pub(super) fn on_group_event(&mut self, event: GroupEvent) {
        let (node, group) = self.shared.ids();
        match event {
            GroupEvent::Up {
                peer,
                directory,
                level,
            } => {
                let incarnation = directory.incarnation;
                tracing::debug!(node, group, peer, incarnation = %format_args!("{incarnation:#x}"), "peer up");
                self.shared.levels.set(peer, level, directory.place.address);
                self.peers.note_level(level);
                self.statuses.up(peer, level, directory.has_joined);
                let said = self.shared.life_cycle.member_status(peer);
                if said.is_some_and(|said| said.incarnation != incarnation) {
                    self.set_member_status(peer, None);
                }
                // Otherwise this node is about to announce another group, and would remember a peer of the former one.
                if !self.peers.is_giving_up() {
                    self.admit(peer, directory);
                }
            }
            GroupEvent::Amended { peer, history } => {
                self.peers.amend(peer, history);
                if self.peers.is_up(peer) {
                    self.report_kept_number(peer, history);
                }
            }
            GroupEvent::Down { peer } => {
                tracing::debug!(node, group, peer, "peer down");
                if self.peers.disconnected(peer) {
                    self.backlog.small(peer, PeerEvent::Down, &[]);
                }
            }
            GroupEvent::Refused {
                peer,
                by_peer,
                refusal,
                is_routine,
            } => {
                self.statuses.meet(peer, ContactState::Refused);
                let outranked = match refusal {
                    GroupRefusal::Incarnation { ours, theirs }
                        if by_peer && theirs == self.own.incarnation =>
                    {
                        self.statuses.refused(peer, ours, &self.own, &self.peers)
                    }
                    GroupRefusal::Kind { ours, theirs } => {
                        let (own, other) = if by_peer {
                            (theirs, ours)
                        } else {
                            (ours, theirs)
                        };
                        let later = presence::later_generation(own, other);
                        later.and_then(|later| self.statuses.outdated(peer, later, &self.own))
                    }
                    _ => None,
                };
                self.yield_to(outranked);
                let text = match refusal {
                    GroupRefusal::Incarnation { .. } => {
                        advice::other_directory(&refusal, self.statuses.follows_list())
                    }
                    _ => refusal.to_string(),
                };
                self.report_refusal(peer, by_peer, &text, if is_routine { u8::MAX } else { 0 });
                self.judge_again();
            }
        }
        self.report_undecided();
    }

    /// One process refuses the other's connection.
    pub(super) fn on_host_refusal(&mut self, peer: u64, by_peer: bool, refusal: Refusal) {
        let is_foreign = matches!(refusal, Refusal::Cluster { .. });
        if by_peer && (is_foreign || matches!(refusal, Refusal::Duplicate { .. })) {
            self.statuses.foreign(peer, false);
            self.report_undecided();
        }
        self.report_refusal(
            peer,
            by_peer,
            &refusal,
            if is_foreign { ROUTINE_REFUSALS } else { 0 },
        );
    }

    /// Shows that a process which is no peer keeps dialing. The connections have logged it.
    pub(super) fn report_stranger(&self, id: u64, refusal: Refusal) {
        let now_us = self.shared.clock.now_us();
        self.shared
            .report
            .note_stranger(now_us, id, false, &refusal);
    }

    pub(super) fn on_connected(&mut self, peer: u64) {
        if self.statuses.has_own_host() {
            self.statuses.meet(peer, ContactState::Undecided);
            self.report_undecided();
        }
    }

    pub(super) fn on_disconnected(&mut self, peer: u64) {
        self.statuses.disconnected(peer);
        self.clear_former_refusals();
        self.set_member_status(peer, None);
        self.report_undecided();
        self.judge_again();
    }

    /// This node has changed, or a peer has gone that may have kept a node without entries in its group.
    fn judge_again(&mut self) {
        for (other, theirs) in self.shared.life_cycle.statuses() {
            self.judge((other, self.shared.cluster(), false), &theirs);
        }
    }

    /// One side refuses the other. That is a warning once, when it has been repeated `patience` times; the status shows it until the peer is up.
    fn report_refusal(
        &mut self,
        peer: u64,
        by_peer: bool,
        refusal: &dyn fmt::Display,
        patience: u8,
    ) {
        let mut latest = LastRefusal {
            peer,
            by_peer,
            text: refusal.to_string(),
            patience: Some(patience),
        };
        let at = self.refusals.iter().position(|known| known.peer == peer);
        let known = at.map(|at| self.refusals.remove(at));
        let is_new = known
            .as_ref()
            .is_none_or(|it| (it.by_peer, &it.text) != (by_peer, &latest.text));
        // Both sides of two clusters dial, so their refusals come in turns.
        if let Some(known) = known.filter(|_| !is_new || patience == ROUTINE_REFUSALS) {
            latest.patience = known.patience.map(|left| left.min(patience));
        }
        let warns = latest.patience == Some(0);
        latest.patience = latest.patience.and_then(|left| left.checked_sub(1));
        if self.refusals.len() >= MAX_REFUSALS {
            self.clear_refusal(self.refusals[0].peer);
        }
        self.refusals.push(latest);
        if self.statuses.is_known(peer) {
            self.shared.report.set_refusal(peer, by_peer, refusal);
        } else {
            let now_us = self.shared.clock.now_us();
            self.shared
                .report
                .note_stranger(now_us, peer, by_peer, refusal);
        }
        if !is_new && !warns {
            return;
        }
        let (node, group) = self.shared.ids();
        // A wrong line of the list may be the cause.
        let nodes = self.dialed();
        let addr = nodes.member(peer).map(|member| member.address.as_str());
        match (warns, by_peer) {
            (true, true) => {
                tracing::warn!(node, group, peer, addr, "peer refuses this node: {refusal}")
            }
            (true, false) => tracing::warn!(node, group, peer, addr, "peer refused: {refusal}"),
            (false, _) => tracing::debug!(node, group, peer, addr, by_peer, "refusal: {refusal}"),
        }
    }

    fn clear_refusal(&mut self, peer: u64) {
        self.refusals.retain(|refusal| refusal.peer != peer);
        self.shared.report.clear_refusal(peer);
    }

    /// Ends the refusals of nodes that have left: no connection of theirs would.
    fn clear_former_refusals(&mut self) {
        let peers = self.refusals.iter().map(|refusal| refusal.peer);
        for peer in Vec::from_iter(peers.filter(|peer| !self.statuses.is_known(*peer))) {
            self.clear_refusal(peer);
        }
    }

    /// Decides whether a peer that has connected is heard.
    fn admit(&mut self, peer: u64, directory: Directory) {
        let (node, group) = self.shared.ids();
        let incarnation = directory.incarnation;
        if directory.replaces && !directory.has_joined {
            tracing::warn!(
                node,
                group,
                peer,
                incarnation,
                "peer has lost its directory and rejoins with a new one: the old one is refused from now on"
            );
        }
        let members = self.shared.report.members.get();
        let admission = self.peers.connected(peer, directory, &members);
        if !matches!(admission, Admission::Refused { .. }) {
            self.clear_refusal(peer); // Of its last connection.
        }
        self.statuses
            .set_elsewhere(peer, admission == Admission::Elsewhere);
        match admission {
            Admission::Up => {
                self.report_kept_number(peer, directory.history);
                self.report_up(peer);
            }
            Admission::Later | Admission::Heard => {}
            Admission::Elsewhere => {
                self.report_refusal(peer, false, &advice::other_address(peer), 0)
            }
            Admission::TooMany => tracing::warn!(
                node,
                group,
                peer,
                "peer not heard: too many nodes have connected for this group; correct their configuration"
            ),
            Admission::Refused { known } => {
                let (ours, theirs) = (known, incarnation);
                let refusal = GroupRefusal::Incarnation { ours, theirs };
                self.refused.push((peer, refusal));
            }
        }
    }

    /// Tells consensus if a known peer has settled on this node's number, and the log has no seats.
    fn report_kept_number(&mut self, peer: u64, theirs: History) {
        let (own, shared) = (self.peers.history(), &self.shared);
        let is_kept = own.is_tentative
            && theirs
                == History {
                    is_tentative: false,
                    ..own
                }
            && shared.watermarks.last.get() > 0
            && shared.report.members.get().author().is_none();
        if is_kept {
            self.backlog.small(peer, PeerEvent::KeepsNumber, &[]);
        }
    }

    fn report_up(&mut self, peer: u64) {
        self.digests.peer_up(peer);
        self.term_check.peer_up(peer);
        let Directory {
            incarnation,
            has_joined,
            ..
        } = self.peers.directory(peer);
        self.backlog.small(
            peer,
            PeerEvent::Up {
                incarnation,
                has_joined,
            },
            &[],
        );
    }

    /// Whether the members in force have changed such that a peer has to be admitted anew, or refused.
    pub(super) fn is_admission_outdated(&self) -> bool {
        self.peers.contradict(&self.shared.report.members.get())
    }

    pub(super) fn identity(&self) -> Identity {
        Identity {
            cluster: self.shared.cluster(),
            history: self.peers.history(),
            has_joined: self.own.has_joined,
            generation: self.generation,
            place: self.statuses.place(),
        }
    }

    /// Whether consensus has found the history settled since the last call of [`follow_history`](Self::follow_history).
    pub(super) fn is_settling(&self) -> bool {
        self.peers.history().is_tentative && !self.shared.life_cycle.standing().is_tentative
    }

    /// A tentative history has the number of the members in force. Returns whether it has changed.
    pub(super) fn follow_history(&mut self) -> bool {
        let is_tentative = self.shared.life_cycle.standing().is_tentative;
        let number = self.shared.report.members.get().founding;
        let has_changed = self.peers.follow(History {
            number,
            is_tentative,
        });
        if has_changed {
            self.group_changed();
        }
        has_changed
    }

    fn group_changed(&mut self) {
        let number = self.peers.history().number;
        self.shared
            .life_cycle
            .number
            .store(number, Ordering::Release);
        self.statuses.group_changed();
    }

    /// The group is announced anew: all peers that still fit will be up again.
    pub(super) fn disconnect_all(&mut self) {
        for peer in self.peers.disconnect_all() {
            self.backlog.small(peer, PeerEvent::Down, &[]);
        }
    }

    /// This node goes on alone, as the group `founding`.
    fn reset(&mut self, founding: u64) {
        self.disconnect_all();
        let parent = self.shared.report.members.get().founding;
        self.peers.reset(parent, founding);
        self.statuses.add_ancestor(parent);
        self.group_changed();
        for LastRefusal { peer, .. } in std::mem::take(&mut self.refusals) {
            self.shared.report.clear_refusal(peer);
        }
    }

    /// Reports what is on disk now: incarnations of peers, a refusal of this node, and its group. Returns how much that is.
    pub(super) fn take_recorded(&mut self) -> Result<usize, Fault> {
        let recorded = self.peers.take_recorded().map_err(Fault::Storage)?;
        let Recorded {
            up,
            exclusion,
            group,
        } = recorded;
        if let Some(NewGroup::GivenUp {
            cluster,
            generation,
            ..
        }) = group
        {
            self.shared.set_cluster(cluster);
            self.generation = generation.unwrap_or(self.generation);
            self.shared.set_generation(self.generation);
            (self.own.has_joined, self.outranked) = (true, None);
        }
        if group.is_some() {
            self.group_changed();
        }
        if let Some(NewGroup::Reset { .. } | NewGroup::GivenUp { .. }) = group {
            // Whatever has arrived from the former peers is before these two.
            let node = self.shared.id.0.into();
            self.backlog.small(node, PeerEvent::Reset, &[]);
            let reset = InBulkMessage::Reset;
            self.backlog.bulk(node, reset, &[], &mut self.records);
        }
        up.iter().for_each(|&peer| self.report_up(peer));
        if let Some((exclusion, cause)) = exclusion {
            self.shared
                .report
                .set_exclusion(exclusion, cause, self.statuses.follows_list());
            self.shared.subscribers.wake();
            self.shared.changes.announce();
        }
        Ok(up.len() + usize::from(exclusion.is_some()) + usize::from(group.is_some()))
    }
}

/// The members and the status of this node itself.
impl Inbound {
    /// The members, and the nodes on the start list.
    pub(super) fn dialed(&self) -> Arc<Membership> {
        self.statuses.dialed()
    }

    pub(super) fn follow_members(&mut self) {
        self.statuses.follow_members();
        self.clear_former_refusals();
        self.peers.set_listed(self.statuses.listed());
        for (peer, directory) in self.peers.arrivals(&self.shared.report.members.get()) {
            self.admit(peer, directory);
        }
    }

    pub(super) fn tell_member_status(&mut self, link: &mut impl Link) {
        if self.statuses.has_work() {
            self.judge_again();
            self.statuses.tell(link, &self.own, &self.peers);
        }
    }

    pub(super) fn on_member_status(&mut self, peer: u64, head: &[u8]) {
        let mut theirs = match MemberStatus::decode(head) {
            Ok(theirs) => theirs,
            Err(error) => return self.reject(peer, &error),
        };
        let said = self.shared.life_cycle.member_status(peer);
        let said = said.filter(|said| said.incarnation == theirs.incarnation);
        theirs.since_us = said.map_or_else(|| self.shared.clock.now_us(), |said| said.since_us);
        if theirs.refuses_address {
            self.report_refusal(peer, true, &advice::other_address(self.own.id), 0);
        } else if self.peers.is_up(peer) {
            self.clear_refusal(peer);
        }
        let theirs = Arc::new(theirs);
        self.set_member_status(peer, Some(theirs.clone()));
        self.judge((peer, self.shared.cluster(), false), &theirs);
        self.report_undecided();
    }

    /// A node of another cluster has shown its member status. `from`: its id, its cluster, and whether this node has dialed it.
    pub(super) fn on_note(&mut self, from: (u64, u64, bool), note: &[u8]) {
        // It may be from before this node changed its cluster.
        let is_foreign = self.statuses.has_own_host() && from.1 != self.shared.cluster();
        if let (true, Ok(theirs)) = (is_foreign, MemberStatus::decode(note)) {
            if theirs.has_history && self.shared.watermarks.last.get() > 0 {
                let (ours, theirs) = (self.shared.cluster(), from.1);
                self.report_stranger(from.0, Refusal::Cluster { ours, theirs });
            }
            self.judge(from, &theirs);
            self.statuses.foreign(from.0, true);
            self.report_undecided();
        }
    }

    fn judge(&mut self, from: (u64, u64, bool), theirs: &MemberStatus) {
        let outranked = self.statuses.judge(from, theirs, &self.own, &self.peers);
        self.yield_to(outranked);
    }

    fn set_member_status(&mut self, peer: u64, member_status: Option<Arc<MemberStatus>>) {
        if self
            .shared
            .life_cycle
            .set_member_status(peer, member_status)
        {
            self.backlog.small(peer, PeerEvent::MemberStatus, &[]);
        }
    }

    fn report_undecided(&mut self) {
        let is_undecided = self.statuses.is_any_undecided();
        if std::mem::replace(&mut self.is_undecided, is_undecided) != is_undecided {
            let event = PeerEvent::Undecided(is_undecided);
            self.backlog.small(self.own.id, event, &[]);
        }
    }

    /// The core takes part in nothing from now on, see `raft/exclusion.rs`.
    fn yield_to(&mut self, outranked: Option<Outranked>) {
        let is_new = self.outranked.is_none() && self.shared.report.exclusion().is_none();
        let Some(outranked) = outranked.filter(|_| is_new) else {
            return;
        };
        self.outranked = Some(Box::new(outranked));
        if outranked.joins.is_some() {
            self.backlog.small(self.own.id, PeerEvent::Outranked, &[]);
        } else {
            self.backlog.small(self.own.id, PeerEvent::Excluded, &[]);
            self.exclude(outranked.exclusion, outranked.cause);
        }
    }

    /// The entry at this index is another one than the leader's, although both have the same term.
    pub(super) fn diverge(&mut self, leader: u64, index: u64) {
        // A tentative node has no commands, and its entries are of another founding.
        let (index, cause) = match self.peers.history().is_tentative {
            true => (0, ExclusionCause::NoCommands),
            false => (index, ExclusionCause::Diverged),
        };
        self.yield_to(Some(Outranked {
            joins: None,
            generation: None,
            exclusion: self.divergence(leader, index),
            cause,
        }));
    }

    fn divergence(&self, leader: u64, index: u64) -> Exclusion {
        Exclusion {
            by: leader,
            known: index,
            incarnation: self.own.incarnation,
        }
    }

    /// The status shows the exclusion once it also holds after a restart.
    fn exclude(&mut self, exclusion: Exclusion, cause: ExclusionCause) {
        if self.statuses.exclude() {
            self.peers.exclude(exclusion, cause);
        }
    }

    /// Carries out what the consensus stage has decided.
    pub(super) fn obey(&mut self, order: Order) {
        match (order, self.outranked.as_deref().copied()) {
            (Order::Reset { founding }, _) => self.reset(founding),
            (Order::Diverged { leader, index }, _) => {
                self.exclude(self.divergence(leader, index), ExclusionCause::Diverged);
            }
            (Order::Yield { is_empty }, Some(outranked)) => match outranked.joins {
                // The state was taken on trust for the group of the list, and this is another one.
                Some(_)
                    if is_empty
                        && outranked.cause == ExclusionCause::NoCommands
                        && self.shared.unproven_state > 0 =>
                {
                    let applied = self.shared.unproven_state;
                    self.shared.fail(Fault::ForeignState { applied });
                }
                Some(cluster) if is_empty => self.give_up_founding(cluster, &outranked),
                _ => self.exclude(outranked.exclusion, outranked.cause),
            },
            (Order::Yield { .. }, None) => unreachable!("only this stage asks for it"),
        }
    }

    fn give_up_founding(&mut self, cluster: u64, outranked: &Outranked) {
        let peer = outranked.exclusion.by;
        let (node, group) = self.shared.ids();
        let nodes = self.dialed();
        let addr = nodes.member(peer).map(|member| member.address.as_str());
        tracing::info!(node, group, peer, addr, "{}", advice::waiting_to_join());
        self.disconnect_all();
        self.peers
            .give_up(cluster, self.statuses.list_number(), outranked.generation);
    }
}
