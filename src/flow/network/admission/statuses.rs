//! Exchanges member statuses with the peers. A member status describes a node's history, members and list. The network stage finds out what
//! each meeting means for this node (`src/life_cycle.rs`).
//!
//! A member status goes to every peer that is refused, in either direction. Peers that are up get it only if it asks for something, if
//! they have joined the group, or if they are at another address. So a host with many groups sends the other founders none when it connects.

use std::sync::Arc;

use storage::{Exclusion, ExclusionCause, MAX_ANCESTORS, Member, Membership};

use crate::flow::context::MemberStart;
use crate::flow::life_cycle::dialed::Dialed;
use crate::flow::life_cycle::published::{PackedStanding, Standing};
use crate::flow::members::{Own, seat_of};
use crate::flow::network::admission::peers::Peers;
use crate::flow::network::link::Link;
use crate::flow::shared::Shared;
use crate::life_cycle::{self, Cause, Has, Kin, Meeting, Place, Seat, Side, Verdict};
use crate::wire::level::Level;
use crate::wire::member_status::{MemberStatus, address_number};

/// Why this node has to stop as the member that it was.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outranked {
    /// If its log is empty, it waits to join a group of this cluster. `None`: it is excluded in any case.
    pub(crate) joins: Option<u64>,
    /// The generation that the node takes when it joins.
    pub(crate) generation: Option<u16>,
    pub(crate) exclusion: Exclusion,
    pub(crate) cause: ExclusionCause,
}

/// A peer whose host is connected, or has refused this one.
#[derive(Debug)]
struct Contact {
    id: u64,
    state: ContactState,
    /// The peer has announced a level without member statuses.
    is_earlier_version: bool,
    /// The peer did not found the group.
    has_joined: bool,
    is_untold: bool,
    /// Whether the peer is at another address than its seat; `None` if it has never been.
    is_elsewhere: Option<bool>,
    /// The peer refuses this node's directory, and expects this incarnation.
    expects: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContactState {
    /// The peer has not shown whether it has history: it is still starting, or of an earlier version and another cluster.
    Undecided,
    /// The peer is of another cluster, and has shown a note.
    Foreign,
    Up,
    Refused,
}

pub(crate) struct StatusExchange {
    shared: Arc<Shared>,
    own: MemberStatus,
    /// The histories from which this directory's members were reset, the parent first.
    ancestors: Box<[u64]>,
    place: Place,
    /// `MemberStart::alias`
    alias: u32,
    list_number: u32,
    takes_generation: bool,
    has_own_host: bool,
    dialed: Dialed,
    contacts: Vec<Contact>,
    /// As of the last time that the peers were told. `None`: something else has changed since.
    told: Option<PackedStanding>,
    has_untold: bool,
    is_excluded: bool,
}

impl StatusExchange {
    pub(crate) fn new(member: &MemberStart, ancestors: &[u64], shared: Arc<Shared>) -> Self {
        let dialed = Dialed::new(shared.report.members.get(), &member.list);
        shared.life_cycle.set_listed(dialed.listed());
        let mut exchange = Self {
            dialed,
            ancestors: ancestors.into(),
            place: Place::default(),
            alias: member.alias,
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
        exchange.find_place();
        exchange
    }

    pub(crate) fn place(&self) -> Place {
        self.place
    }

    fn find_place(&mut self) {
        let (members, address) = (self.shared.report.members.get(), self.own.own_address);
        let own = members.member(self.shared.id.0.into());
        let held =
            own.filter(|it| it.incarnation == self.own.incarnation && it.has_confirmed_address());
        let seat = held.map_or(address, |it| address_number(&it.address));
        let seat = if [address, self.alias].contains(&seat) {
            seat
        } else {
            0
        };
        self.place = Place { address, seat };
    }

    pub(crate) fn listed(&self) -> &[(u64, String)] {
        self.dialed.listed()
    }

    pub(crate) fn add_ancestor(&mut self, parent: u64) {
        let all = [parent].into_iter().chain(self.ancestors.iter().copied());
        self.ancestors = all.take(MAX_ANCESTORS).collect();
    }

    pub(crate) fn dialed(&self) -> Arc<Membership> {
        self.dialed.nodes()
    }

    pub(crate) fn list_number(&self) -> u32 {
        self.list_number
    }

    pub(crate) fn follows_list(&self) -> bool {
        self.own.list.is_some()
    }

    pub(crate) fn has_own_host(&self) -> bool {
        self.has_own_host
    }

    pub(crate) fn follow_members(&mut self) {
        let members = self.shared.report.members.get();
        self.dialed.follow(members.clone(), self.shared.id.0.into());
        if let Some(list) = self.shared.life_cycle.new_list.lock().take() {
            self.dialed = Dialed::new(members, &list);
            self.own.list = Some(list);
        }
        self.shared.life_cycle.set_listed(self.dialed.listed());
        self.find_place();
        self.told = None;
    }

    /// The node belongs to another group, or to none.
    pub(crate) fn group_changed(&mut self) {
        self.told = None;
    }

    /// Returns false if the node is excluded already.
    pub(crate) fn exclude(&mut self) -> bool {
        self.told = None;
        !std::mem::replace(&mut self.is_excluded, true)
    }

    /// This node's member status.
    pub(crate) fn own(&self, own: &Own, peers: &Peers) -> MemberStatus {
        let standing = shown(self.shared.life_cycle.standing());
        let (members, history) = (self.shared.report.members.get(), peers.history());
        let is_plain = self.ancestors.is_empty() && [0, history.number].contains(&members.founding);
        let lineage = [members.founding]
            .into_iter()
            .chain(self.ancestors.iter().copied());
        MemberStatus {
            history,
            lineage: lineage.filter(|_| !is_plain).collect(),
            has_joined: own.has_joined,
            has_history: standing.has_history && !self.is_excluded,
            is_written: standing.is_written,
            is_seated: members.author().is_some(),
            is_pending: standing.is_pending && !self.is_excluded,
            has_leader: standing.has_leader,
            leads: standing.leads,
            replaces: self.own.replaces && !self.is_excluded,
            places: self.dialed.places(),
            ..self.own.clone()
        }
    }
}

/// The part of a standing that a member status shows.
fn shown(standing: Standing) -> Standing {
    Standing {
        has_history: standing.has_history || standing.has_commands,
        has_commands: false,
        is_tentative: false,
        replaces: false,
        has_later_members: false,
        is_member: false,
        ..standing
    }
}

/// Telling.
impl StatusExchange {
    fn contact(&mut self, id: u64) -> Option<&mut Contact> {
        self.contacts.iter_mut().find(|contact| contact.id == id)
    }

    /// Notes what is known of a peer. A host bounds the peers that are connected, and the caller those that it only dials.
    pub(crate) fn meet(&mut self, id: u64, state: ContactState) {
        if self.contact(id).is_none() {
            self.contacts.reserve_exact(1); // There are few.
            self.contacts.push(Contact {
                id,
                state,
                is_earlier_version: false,
                has_joined: false,
                is_untold: false,
                is_elsewhere: None,
                expects: None,
            });
        }
        let is_heard = matches!(state, ContactState::Up | ContactState::Refused);
        let contact = self.contact(id).expect("it was just added");
        (contact.state, contact.is_untold) = (state, is_heard);
        self.has_untold |= is_heard;
    }

    /// A peer has announced the group.
    pub(crate) fn up(&mut self, id: u64, level: Level, has_joined: bool) {
        self.meet(id, ContactState::Up);
        let contact = self.contact(id).expect("it was just met");
        (contact.is_earlier_version, contact.expects) = (level < Level::LIFE_CYCLE, None);
        contact.has_joined = has_joined;
    }

    pub(crate) fn set_elsewhere(&mut self, id: u64, is_elsewhere: bool) {
        if let Some(contact) = self
            .contact(id)
            .filter(|it| is_elsewhere || it.is_elsewhere.is_some())
        {
            (contact.is_elsewhere, contact.is_untold) = (Some(is_elsewhere), true);
            self.has_untold = true;
        }
    }

    /// A peer's host has refused this node, or was refused for its cluster; `has_note`: and it has shown its member status.
    pub(crate) fn foreign(&mut self, id: u64, has_note: bool) {
        let state = self.contact(id).map(|contact| contact.state);
        if self.is_dialed(id) && matches!(state, None | Some(ContactState::Undecided)) {
            let state = if has_note {
                ContactState::Foreign
            } else {
                ContactState::Undecided
            };
            self.meet(id, state);
        }
    }

    pub(crate) fn disconnected(&mut self, id: u64) {
        self.contacts.retain(|contact| contact.id != id);
    }

    /// Whether the node is a member, is listed, or has announced the group on its connection.
    pub(crate) fn is_known(&self, id: u64) -> bool {
        let has_announced =
            |it: &Contact| matches!(it.state, ContactState::Up | ContactState::Refused);
        self.is_dialed(id)
            || self
                .contacts
                .iter()
                .any(|it| it.id == id && has_announced(it))
    }

    fn is_dialed(&self, id: u64) -> bool {
        self.dialed.nodes().member(id).is_some()
    }

    /// Whether a listed node has answered without showing whether it has history. It may have the group's.
    pub(crate) fn is_any_undecided(&self) -> bool {
        // The release 531ac4f refuses another group without a member status.
        let has_member_status = |id| self.shared.life_cycle.member_status(id).is_some();
        let is_undecided = |one: &Contact| match one.state {
            ContactState::Undecided => self.is_dialed(one.id),
            ContactState::Refused => self.is_dialed(one.id) && !has_member_status(one.id),
            ContactState::Foreign | ContactState::Up => false,
        };
        let has_history = shown(self.shared.life_cycle.standing()).has_history;
        self.has_own_host && !has_history && self.contacts.iter().any(is_undecided)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_untold || self.told != Some(self.shared.life_cycle.packed_standing())
    }

    /// Tells the peers what they do not know yet.
    pub(crate) fn tell(&mut self, link: &mut impl Link, own: &Own, peers: &Peers) {
        let packed = self.shared.life_cycle.packed_standing();
        let now = shown(packed.unpack());
        let told = self.told.replace(packed).map(|it| shown(it.unpack()));
        let has_changed = told != Some(now);
        // An election is no news within the group.
        let Standing {
            has_leader, leads, ..
        } = now;
        let has_news = told.map(|told| Standing {
            has_leader,
            leads,
            ..told
        }) != Some(now);
        let asks = self.own.replaces;
        let listens = |contact: &Contact| match contact.state {
            _ if contact.is_earlier_version => false,
            ContactState::Up => asks || contact.has_joined || contact.is_elsewhere.is_some(),
            ContactState::Refused => true,
            ContactState::Undecided | ContactState::Foreign => false,
        };
        self.has_untold = false;
        let members = self.shared.report.members.get();
        for contact in &mut self.contacts {
            let is_refused = contact.state == ContactState::Refused;
            if contact.is_untold && (is_refused || contact.is_elsewhere == Some(true)) {
                link.contest(contact.id);
            }
            link.protect(contact.id, peers.is_in_place(contact.id, &members));
            let is_due = has_news || has_changed && is_refused;
            contact.is_untold = (contact.is_untold || is_due) && listens(contact);
        }
        let needs_note = has_changed && self.has_own_host;
        if !needs_note && !self.contacts.iter().any(|contact| contact.is_untold) {
            return;
        }
        let mut member_status = self.own(own, peers);
        if needs_note {
            link.introduce(self.shared.cluster(), member_status.encode_note());
        }
        for contact in self.contacts.iter_mut().filter(|contact| contact.is_untold) {
            member_status.refuses_address =
                contact.state == ContactState::Up && contact.is_elsewhere == Some(true);
            link.send_member_status(contact.id, self.shared.group, &member_status.encode());
            contact.is_untold = false;
        }
    }
}

/// Judging.
impl StatusExchange {
    /// A peer knows this node with another directory.
    pub(crate) fn refused(
        &mut self,
        by: u64,
        expects: u64,
        own: &Own,
        peers: &Peers,
    ) -> Option<Outranked> {
        let contact = self.contact(by)?;
        contact.expects = Some(expects);
        let is_silent = contact.is_earlier_version;
        let theirs = self.shared.life_cycle.member_status(by);
        if theirs.is_none() && !is_silent && self.shared.watermarks.last.get() > 0 {
            return None; // Its member status follows.
        }
        let theirs = theirs.unwrap_or_else(|| {
            // Taken for a node of this group, at the address that this node has for it.
            let places = self.dialed.places();
            let place = places.iter().find(|place| u64::from(place.id) == by);
            let own_address = place.map_or(0, |place| place.address);
            Arc::new(MemberStatus {
                own_address,
                ..MemberStatus::default()
            })
        });
        self.judge((by, self.shared.cluster(), false), &theirs, own, peers)
    }

    /// A peer has a later generation of the group. A node that has lost its directory has lost the record of that too.
    pub(crate) fn outdated(&self, by: u64, generation: u16, own: &Own) -> Option<Outranked> {
        let is_empty = self.shared.watermarks.last.get() == 0;
        (self.takes_generation && is_empty && self.is_dialed(by)).then(|| Outranked {
            joins: Some(self.shared.cluster()),
            generation: Some(generation),
            exclusion: Exclusion {
                by,
                known: 0,
                incarnation: own.incarnation,
            },
            cause: ExclusionCause::NoCommands,
        })
    }

    /// A peer has shown its member status. `from`: its id and its cluster, and whether this node is known to have dialed it.
    pub(crate) fn judge(
        &self,
        (id, cluster, was_dialed): (u64, u64, bool),
        theirs: &MemberStatus,
        own: &Own,
        peers: &Peers,
    ) -> Option<Outranked> {
        let (members, ours) = (self.shared.report.members.get(), self.own(own, peers));
        let is_same_cluster = cluster == self.shared.cluster();
        let contact = self
            .contacts
            .iter()
            .find(|it| it.id == id && is_same_cluster);
        // The log tells all others whether a node that has joined votes, and they refuse it until it is added again.
        let expects = contact
            .and_then(|it| it.expects)
            .filter(|_| !own.has_joined);
        let kin = match Kin::of(&ours.lineage(), &theirs.lineage()) {
            _ if !is_same_cluster => Kin::None,
            // An earlier release has reset the members, and recorded no parent.
            Kin::None if members.forced && self.ancestors.is_empty() => Kin::Ancestor,
            kin => kin,
        };
        let mut meeting = Meeting {
            kin,
            has_seat: seat_of(&members, own.id) == Seat::Held(own.incarnation),
            is_only_voter: members.is_only_voter(own.id),
            own: side(&ours, ours.has(id, theirs)),
            other: side(theirs, theirs.has(own.id, &ours)),
            is_same_cluster,
            was_dialed,
            is_holder: seat_of(&members, id) == Seat::Held(theirs.incarnation),
            is_refused: expects.is_some(),
            is_restored: members
                .member(id)
                .is_some_and(Member::is_open_since_restore),
            replaces: ours.replaces,
        };
        meeting.own.has_entries = self.shared.watermarks.last.get() > 0;
        // One address may be written in two ways. Then only this node's own dial, by the log, shows that it is the same.
        if let [place] = Vec::from_iter(ours.places_of(id))[..]
            && was_dialed
            && place.has > Has::Listed
        {
            meeting.own.has_other = place.has;
        }
        let (joins, cause) = match life_cycle::judge(&meeting)? {
            Verdict::Stop(cause) => (None, cause),
            Verdict::Wait if is_same_cluster && ours.history.fits(theirs.history) => {
                (Some(cluster), Cause::Replaced)
            }
            Verdict::Wait => {
                // In a cluster that has this node's id on another machine, it would displace that machine's connections.
                let is_welcome =
                    meeting.other.has_other != Has::Elsewhere || ours.replaces_anywhere;
                let cluster = if is_welcome && !ours.is_named {
                    cluster
                } else {
                    self.shared.cluster()
                };
                if own.has_joined && !self.may_change_to(cluster, peers) {
                    return None;
                }
                (Some(cluster), Cause::Unwritten)
            }
        };
        Some(Outranked {
            joins,
            generation: None,
            exclusion: Exclusion {
                by: id,
                known: expects.unwrap_or(0),
                incarnation: own.incarnation,
            },
            cause: match cause {
                Cause::Replaced => ExclusionCause::OtherDirectory,
                Cause::Unwritten => ExclusionCause::NoCommands,
                Cause::FoundedOver => ExclusionCause::FoundedOver,
                Cause::SeatTaken => ExclusionCause::SeatTaken,
                Cause::Reset => ExclusionCause::Reset,
            },
        })
    }

    /// Whether a node that waits already turns to another cluster, or leaves the group that has begun to add it: only while it is
    /// connected to no member of its present one.
    fn may_change_to(&self, cluster: u64, peers: &Peers) -> bool {
        let statuses = self.shared.life_cycle.statuses();
        let lacks_history = |id| {
            statuses
                .iter()
                .any(|(of, theirs)| *of == id && !theirs.has_history)
        };
        let is_foreign = cluster != self.shared.cluster();
        let is_connected = |one: &&Contact| {
            one.state == ContactState::Up || is_foreign && one.state == ContactState::Refused
        };
        let mut connected = self.contacts.iter().filter(is_connected);
        (is_foreign || peers.history().number != 0) && connected.all(|one| lacks_history(one.id))
    }
}

fn side(member_status: &MemberStatus, has_other: Has) -> Side {
    Side {
        history: member_status.history,
        has_other,
        is_named: member_status.is_named,
        has_entries: member_status.has_history,
        is_written: member_status.is_written,
        is_seated: member_status.is_seated,
        has_leader: member_status.has_leader,
        leads: member_status.leads,
    }
}
