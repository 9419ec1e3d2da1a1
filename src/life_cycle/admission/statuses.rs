//! Tells the peers this node's member status: its history, members and list.
//!
//! A member status goes to every peer that is refused, in either direction. A peer that is up gets
//! the status only if the status asks for something, if the peer has joined the group, or if the
//! peer is at another address. So a host with many groups sends no statuses to the other founders
//! when it connects.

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

/// The shortest time for which a refused dial is shown. By default, a refused dial is repeated
/// every second.
const MIN_REDIAL_MS: u32 = 5000;

/// A peer whose host is connected, or has refused this host.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) id: NodeId,
    pub(super) state: ContactState,
    /// The peer refuses this node's directory, and expects this incarnation.
    pub(super) expects: Option<Incarnation>,
    /// The peer has joined the group, or has been at another address than its seat.
    pub(super) listens: bool,
    is_untold: bool,
    /// When a peer that only refuses dials counts as gone, unless it refuses another dial first.
    until_us: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ContactState {
    /// The peer has not shown whether it has history: it is still starting, or of another
    /// cluster and without a note.
    #[default]
    Undecided,
    /// The peer is of another cluster, and has shown a note.
    Foreign,
    /// From here on, the peer has announced the group on its connection.
    Refused,
    Up,
}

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
    pub(super) list_number: u32,
    pub(super) takes_generation: bool,
    pub(super) has_own_host: bool,
    pub(super) dialed: Dialed,
    /// At most one for each id.
    pub(super) contacts: Vec<Contact>,
    /// The flags when the peers were last told. `None`: something else has changed since.
    pub(super) told: Option<PackedFlags>,
    has_untold: bool,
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

    pub(super) fn follow_members(&mut self, writer: &NetworkWriter) {
        let (members, id) = (self.shared.report.members.get(), self.shared.identity.id);
        let address = self.own.own_address;
        let seated = members.member(id).filter(|it| it.has_confirmed_address());
        let seated = seated.filter(|it| it.incarnation == self.own.incarnation);
        let seat = seated.map_or(address, |it| address_number(&it.address));
        let is_there = [address, self.alias].contains(&seat);
        let seat = if is_there { seat } else { 0 };
        self.place = Place { address, seat };
        let before = self.dialed.nodes();
        self.dialed.follow(members.clone(), id);
        if let Some(list) = self.shared.life_cycle.take_new_list(writer) {
            self.dialed = Dialed::new(members, &list);
            self.own.list = Some(list);
        }
        // A node that has only refused dials has no connection whose end would remove it.
        let dialed = self.dialed.nodes();
        let has_left = |id| before.member(id).is_some() && dialed.member(id).is_none();
        self.contacts
            .retain(|it| it.state >= ContactState::Refused || !has_left(it.id));
        let listed = self.dialed.listed();
        self.shared.life_cycle.set_listed(writer, listed);
        self.told = None;
    }

    /// This node's member status.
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
            is_seated: members.author().is_some(),
            is_pending: flags.is_pending && !self.is_excluded,
            has_leader: flags.has_leader,
            leads: flags.leads,
            replaces: self.own.replaces && !self.is_excluded,
            dialed_nodes: self.dialed.dialed_nodes(),
            ..self.own.clone()
        }
    }

    /// The time by which a dial that was refused just now is repeated.
    pub(super) fn next_dial_by_us(&self) -> u64 {
        self.shared.clock.now_us() + u64::from(self.connection_timeout_ms.max(MIN_REDIAL_MS)) * 1000
    }

    /// The lifetime of a refusal that a connection has brought just now.
    pub(super) fn connection_lifetime(&self) -> Lifetime {
        let until_us = self.shared.clock.now_us() + u64::from(self.connection_timeout_ms) * 1000;
        Lifetime::Connection { until_us }
    }

    pub(super) fn contact(&self, id: NodeId) -> Option<&Contact> {
        self.contacts.iter().find(|it| it.id == id)
    }

    /// Records the state of a peer. The host limits the number of connected peers, and the caller
    /// limits the peers that are only dialed.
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

    /// A peer's host has refused this node, or was refused for its cluster.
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

    /// The time until which a listed node answers without showing whether it has history, or 0.
    /// Such a node may have the group's history.
    pub(super) fn undecided_until_us(&self) -> u64 {
        // A member status follows the refusal, unless the peer's generation or level prevents that.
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

    /// Sends the member status to the peers that lack the current version.
    pub(super) fn tell(&mut self, link: &mut impl StatusLink, has_joined: bool, peers: &Peers) {
        let packed = self.shared.life_cycle.packed_flags();
        let now = shown(packed.unpack());
        let mut told = self.told.replace(packed).map(|it| shown(it.unpack()));
        let has_changed = told != Some(now);
        // An election is no news within the group.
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
        let needs_note = has_changed && self.has_own_host;
        if !needs_note && !self.contacts.iter().any(|it| it.is_untold) {
            return;
        }
        let mut member_status = self.current(has_joined, peers);
        if needs_note {
            link.introduce(self.shared.network.cluster(), member_status.encode_note());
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

/// The flags that a member status shows.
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
