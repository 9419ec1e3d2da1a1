//! Sends this node's member status to the peers: its history, its members and its list.
//!
//! A member status goes to every peer that refuses this node or is refused by it, because both
//! nodes have to decide what the refusal means (`decisions.rs`). Any other peer gets the status
//! only if this node can request changes, if the peer has joined the group, or if the peer is at
//! another address. So a host with many groups sends no statuses to the other initial members when
//! it connects.
//!
//! A node of another cluster gets an *introduction*: a short form of the member status, in the
//! hello of a connection.

use std::sync::Arc;
use std::time::Duration;

use storage::{HistoryId, Incarnation};

use crate::flow::links::context::MemberStart;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::refusals::Lifetime;
use crate::flow::links::writers::NetworkWriter;
use crate::life_cycle::admission::interface::StatusLink;
use crate::life_cycle::admission::peers::Peers;
use crate::life_cycle::dialed::Dialed;
use crate::life_cycle::published::{MemberFlags, PackedFlags};
use crate::life_cycle::rules::Place;
use crate::types::NodeId;
use crate::wire::member_status::{MemberStatus, address_number};

/// The shortest time for which the status shows a refused dial. By default, a refused dial is
/// repeated every second, so the entry stays for as long as the dials go on.
const MIN_REDIAL_MS: u32 = 5000;

/// A peer whose host is connected, or has refused this host.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) id: NodeId,
    pub(super) state: ContactState,
    /// Set if the peer refuses this node's directory: the incarnation that the peer expects.
    pub(super) expects: Option<Incarnation>,
    /// The peer gets this node's member status although neither node refuses the other: the peer
    /// has joined the group, or has been at another address than its record.
    pub(super) listens: bool,
    /// The peer lacks this node's current member status. Invariant: set only from
    /// `ContactState::Refused` on, because only then can the connection carry a status.
    is_untold: bool,
    /// For a peer that only refuses dials: the time at which the peer counts as gone, unless it
    /// refuses another dial first. `u64::MAX` for a connected peer.
    until_us: u64,
}

/// How much a contact has shown of itself, in rising order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ContactState {
    /// The peer has not shown whether it has a history. It is still starting, or it belongs to
    /// another cluster and has sent no introduction.
    #[default]
    Undecided,
    /// The peer belongs to another cluster, and has sent an introduction.
    Foreign,
    /// The peer has announced the group on its connection, and one of the two nodes refuses the
    /// other.
    Refused,
    /// The peer has announced the group on its connection, with a fitting history.
    Up,
}

/// This node's member status, and which peers have received it.
pub(super) struct StatusExchange {
    shared: Arc<Shared>,
    /// The parts of this node's member status that do not follow from the log.
    pub(super) own: MemberStatus,
    /// The histories from which this directory's members were reset, the parent first.
    pub(super) ancestors: Box<[HistoryId]>,
    pub(super) place: Place,
    /// `MemberStart::alias`
    alias: u32,
    connection_timeout_ms: u32,
    /// The checksum of the list with which the node was started.
    pub(super) list_number: u32,
    /// While its log is empty, the node adopts a later generation of the group from its peers.
    pub(super) takes_generation: bool,
    /// The group is the only group of its host, and so decides the host's cluster id.
    pub(super) has_own_host: bool,
    pub(super) dialed: Dialed,
    /// Invariant: at most one contact for each node id.
    pub(super) contacts: Vec<Contact>,
    /// The flags at the time when the peers were last told. `None`: another part of the member
    /// status has changed since.
    pub(super) told: Option<PackedFlags>,
    /// Some contact has become untold since the peers were last told.
    has_untold: bool,
    /// This node is excluded, even if the exclusion is not on disk yet. Invariant: never cleared.
    pub(super) is_excluded: bool,
}

impl StatusExchange {
    pub(super) fn new(
        member: &MemberStart,
        ancestors: &[HistoryId],
        connection_timeout: Duration,
        shared: Arc<Shared>,
        writer: &NetworkWriter,
    ) -> Self {
        let timeout_ms = connection_timeout.as_millis();
        let mut exchange = Self {
            dialed: Dialed::new(shared.report.members.get(), &member.list),
            ancestors: ancestors.into(),
            place: Place::default(),
            alias: member.alias,
            connection_timeout_ms: timeout_ms.try_into().unwrap_or(u32::MAX),
            is_excluded: shared.report.exclusion().is_some(),
            shared,
            own: member.member_status.clone(),
            list_number: member.list_number,
            takes_generation: member.set_generation.is_some(),
            has_own_host: member.has_own_host,
            contacts: Vec::new(),
            told: None,
            has_untold: false,
        };
        exchange.follow_members(writer);
        exchange
    }

    /// Takes a change of the effective members, or of this node's list.
    pub(super) fn follow_members(&mut self, writer: &NetworkWriter) {
        let (members, id) = (self.shared.report.members.get(), self.shared.identity.id);
        let address = self.own.own_address;
        let recorded = members.member(id).filter(|it| it.has_confirmed_address());
        let recorded = recorded.filter(|it| it.incarnation == self.own.incarnation);
        let recorded_address = recorded.map_or(address, |it| address_number(&it.address));
        let is_there = [address, self.alias].contains(&recorded_address);
        let recorded_address = if is_there { recorded_address } else { 0 };
        self.place = Place {
            address,
            recorded_address,
        };
        let before = self.dialed.nodes();
        self.dialed.follow(members.clone(), id);
        if let Some(list) = self.shared.life_cycle.take_new_list(writer) {
            self.dialed = Dialed::new(members, &list);
            self.own.list = Some(list);
        }
        // A contact that has only refused dials has no connection whose end would remove it. So it
        // is removed when this node stops dialing it.
        let dialed = self.dialed.nodes();
        let has_left = |id| before.member(id).is_some() && dialed.member(id).is_none();
        self.contacts
            .retain(|it| it.state >= ContactState::Refused || !has_left(it.id));
        let listed = self.dialed.listed();
        self.shared.life_cycle.set_listed(writer, listed);
        self.told = None;
    }

    /// Builds this node's member status.
    pub(super) fn current(&self, has_joined: bool, peers: &Peers) -> MemberStatus {
        let flags = shown(self.shared.life_cycle.flags());
        let (members, history) = (self.shared.report.members.get(), peers.history);
        let is_plain =
            self.ancestors.is_empty() && [HistoryId::NONE, history.id].contains(&members.history);
        let lineage = [&members.history].into_iter().chain(&self.ancestors);
        MemberStatus {
            history,
            lineage: lineage.copied().filter(|_| !is_plain).collect(),
            has_joined,
            has_history: flags.has_history && !self.is_excluded,
            is_written: flags.is_written,
            has_voter_records: members.author().is_some(),
            is_pending: flags.is_pending && !self.is_excluded,
            has_leader: flags.has_leader,
            leads: flags.leads,
            replaces: self.own.replaces && !self.is_excluded,
            dialed_nodes: self.dialed.dialed_nodes(),
            ..self.own.clone()
        }
    }

    /// The time by which a dial that was refused just now will have been repeated.
    pub(super) fn next_dial_by_us(&self) -> u64 {
        self.shared.clock.now_us() + u64::from(self.connection_timeout_ms.max(MIN_REDIAL_MS)) * 1000
    }

    /// How long the status shows a refusal that has just arrived on a connection.
    pub(super) fn connection_lifetime(&self) -> Lifetime {
        let until_us = self.shared.clock.now_us() + u64::from(self.connection_timeout_ms) * 1000;
        Lifetime::Connection { until_us }
    }

    pub(super) fn contact(&self, id: NodeId) -> Option<&Contact> {
        self.contacts.iter().find(|it| it.id == id)
    }

    /// Records the state of a contact. The number of contacts is bounded: the host limits the
    /// connected peers, and `meet_foreign` adds only peers that this node dials.
    pub(super) fn meet(&mut self, id: NodeId, state: ContactState) -> &mut Contact {
        let at = self.contacts.iter().position(|it| it.id == id);
        let at = at.unwrap_or_else(|| {
            self.contacts.reserve_exact(1); // There are few.
            self.contacts.push(Contact {
                id,
                state: ContactState::default(),
                expects: None,
                listens: false,
                is_untold: false,
                until_us: 0,
            });
            self.contacts.len() - 1
        });
        let contact = &mut self.contacts[at];
        contact.state = state;
        contact.is_untold = state >= ContactState::Refused;
        contact.until_us = u64::MAX;
        self.has_untold |= contact.is_untold;
        contact
    }

    /// Records a peer without a connection: its host has refused this node, or was refused because
    /// of its cluster id.
    pub(super) fn meet_foreign(&mut self, id: NodeId, state: ContactState) {
        debug_assert!(
            state < ContactState::Refused,
            "{state:?} needs a connection"
        );
        let is_undecided = |it: &Contact| it.state == ContactState::Undecided;
        if self.is_dialed(id) && self.contact(id).is_none_or(is_undecided) {
            self.meet(id, state).until_us = self.next_dial_by_us();
        }
    }

    /// Whether the node is a member, is listed, or has announced the group on its connection.
    pub(super) fn is_known(&self, id: NodeId) -> bool {
        self.is_dialed(id) || self.contact(id).map(|it| it.state) >= Some(ContactState::Refused)
    }

    pub(super) fn is_dialed(&self, id: NodeId) -> bool {
        self.dialed.nodes().member(id).is_some()
    }

    /// The time until which the bootstrap has to wait for a dialed peer that answers, but has not
    /// shown whether it has a history; 0 if there is no such peer.
    ///
    /// For example, A and B start without their volumes while C is still reading its log. C already
    /// accepts connections. A and B must not bootstrap until C has announced the group, because C
    /// may have the real history.
    pub(super) fn undecided_until_us(&self) -> u64 {
        // A member status follows each refusal, unless the peer's generation or format level
        // prevents that.
        let is_silent = |id| self.shared.life_cycle.member_status(id).is_none();
        let is_undecided = |contact: &&Contact| match contact.state {
            ContactState::Undecided => self.is_dialed(contact.id),
            ContactState::Refused => self.is_dialed(contact.id) && is_silent(contact.id),
            ContactState::Foreign | ContactState::Up => false,
        };
        let has_history = shown(self.shared.life_cycle.flags()).has_history;
        if !self.has_own_host || has_history {
            return 0;
        }
        let undecided = self.contacts.iter().filter(is_undecided);
        undecided.map(|it| it.until_us).max().unwrap_or(0)
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_untold || self.told != Some(self.shared.life_cycle.packed_flags())
    }

    /// Sends the member status to the peers that need it and lack its current version.
    pub(super) fn tell(&mut self, link: &mut impl StatusLink, has_joined: bool, peers: &Peers) {
        let packed = self.shared.life_cycle.packed_flags();
        let now = shown(packed.unpack());
        let mut told = self.told.replace(packed).map(|it| shown(it.unpack()));
        let has_changed = told != Some(now);
        // A change of the leader is sent only to refused peers. The other peers learn of it from
        // Raft.
        if let Some(told) = &mut told {
            told.has_leader = now.has_leader;
            told.leads = now.leads;
        }
        self.has_untold = false;
        let members = self.shared.report.members.get();
        for contact in &mut self.contacts {
            let is_refused = contact.state == ContactState::Refused;
            if contact.is_untold && (is_refused || peers.is_elsewhere(contact.id)) {
                link.contest(contact.id);
            }
            link.protect(contact.id, peers.is_in_place(contact.id, &members));
            let listens =
                contact.state == ContactState::Up && (self.own.replaces || contact.listens);
            contact.is_untold |= told != Some(now) || has_changed && is_refused;
            contact.is_untold &= listens || is_refused;
        }
        let needs_introduction = has_changed && self.has_own_host;
        if !needs_introduction && !self.contacts.iter().any(|it| it.is_untold) {
            return;
        }
        let mut member_status = self.current(has_joined, peers);
        if needs_introduction {
            link.introduce(
                self.shared.network.cluster(),
                member_status.encode_introduction(),
            );
        }
        for contact in self.contacts.iter_mut().filter(|it| it.is_untold) {
            assert!(
                contact.state >= ContactState::Refused,
                "{contact:?} has not announced the group"
            );
            member_status.refuses_address =
                contact.state == ContactState::Up && peers.is_elsewhere(contact.id);
            link.send_member_status(
                contact.id,
                self.shared.identity.group,
                &member_status.encode(),
            );
            contact.is_untold = false;
        }
    }
}

/// The flags as a member status shows them. The other flags are cleared, so that their changes
/// cause no new status.
fn shown(flags: MemberFlags) -> MemberFlags {
    MemberFlags {
        has_history: flags.has_history || flags.has_commands,
        has_commands: false,
        is_tentative: false,
        replaces: false,
        has_later_members: false,
        is_member: false,
        ..flags
    }
}
