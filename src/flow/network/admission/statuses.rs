//! Exchanges member statuses with the peers. A member status describes a node's history, members and list. The network stage finds out what
//! each meeting means for this node (`src/life_cycle.rs`).
//!
//! A member status goes to every peer that is refused, in either direction. Peers that are up get it only if it asks for something, or if
//! they have joined the group. So a host with many groups sends the other founders none when it connects.

use std::sync::Arc;

use storage::{Exclusion, ExclusionCause, Member, Membership};

use crate::flow::context::MemberStart;
use crate::flow::life_cycle::dialed::Dialed;
use crate::flow::network::admission::peers::Peers;
use crate::flow::network::link::Link;
use crate::flow::shared::Shared;
use crate::flow::shared::members::{Own, seat_of};
use crate::life_cycle::{self, Cause, Has, Meeting, Seat, Side, Verdict};
use crate::wire::level::Level;
use crate::wire::member_status::MemberStatus;

/// How the file `excluded` records each cause.
const CAUSES: [(Cause, ExclusionCause); 5] = [
    (Cause::Replaced, ExclusionCause::OtherDirectory),
    (Cause::NoCommands, ExclusionCause::NoCommands),
    (Cause::FoundedOver, ExclusionCause::FoundedOver),
    (Cause::SeatTaken, ExclusionCause::SeatTaken),
    (Cause::Reset, ExclusionCause::Reset),
];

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

/// Converts an exclusion into the cause and the node that are reported to the other members.
pub(crate) fn stop_of(exclusion: &Exclusion, cause: ExclusionCause) -> Option<(Cause, u32)> {
    let found = CAUSES[1..].iter().find(|pair| pair.1 == cause);
    found.map(|pair| (pair.0, exclusion.by as u32))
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

/// Everything in this node's member status that can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Version {
    has_history: bool,
    has_commands: bool,
    is_pending: bool,
    has_leader: bool,
}

pub(crate) struct StatusExchange {
    shared: Arc<Shared>,
    own: MemberStatus,
    list_number: u32,
    takes_generation: bool,
    has_own_host: bool,
    dialed: Dialed,
    contacts: Vec<Contact>,
    /// As of the last time that the peers were told. `None`: something else has changed since.
    told: Option<Version>,
    has_untold: bool,
    is_excluded: bool,
}

impl StatusExchange {
    pub(crate) fn new(member: &MemberStart, shared: Arc<Shared>) -> Self {
        let dialed = Dialed::new(shared.report.members.get(), &member.list);
        shared.life_cycle.set_listed(dialed.listed());
        Self {
            dialed,
            is_excluded: shared.report.exclusion().is_some(),
            shared,
            own: member.member_status.clone(),
            list_number: member.list_number,
            takes_generation: member.set_generation.is_some(),
            has_own_host: member.has_own_host,
            contacts: Vec::new(),
            told: None,
            has_untold: false,
        }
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
        self.told = None;
    }

    /// The node belongs to another group, or to none.
    pub(crate) fn group_changed(&mut self) {
        self.told = None;
    }

    /// Returns false if the node is excluded already.
    pub(crate) fn exclude(&mut self, exclusion: &Exclusion, cause: ExclusionCause) -> bool {
        if std::mem::replace(&mut self.is_excluded, true) {
            return false;
        }
        (self.own.stop, self.told) = (stop_of(exclusion, cause), None);
        true
    }

    fn version(&self) -> Version {
        let life = &self.shared.life_cycle;
        Version {
            has_history: life.has_history.get() || life.has_commands.get(),
            has_commands: life.has_commands.get(),
            is_pending: life.is_pending.get(),
            has_leader: life.has_leader.get(),
        }
    }

    /// This node's member status.
    pub(crate) fn own(&self, own: &Own, peers: &Peers) -> MemberStatus {
        let version = self.version();
        MemberStatus {
            history: peers.history(),
            has_joined: own.has_joined,
            has_history: version.has_history && !self.is_excluded,
            has_commands: version.has_commands,
            is_seated: self.shared.report.members.get().author().is_some(),
            is_pending: version.is_pending && !self.is_excluded,
            has_leader: version.has_leader,
            replaces: self.own.replaces && !self.is_excluded,
            places: self.dialed.places(),
            ..self.own.clone()
        }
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

    /// A peer of another cluster has refused this node, or was refused; `has_note`: and it has shown its member status.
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
        self.has_own_host && !self.version().has_history && self.contacts.iter().any(is_undecided)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_untold || self.told != Some(self.version())
    }

    /// Tells the peers what they do not know yet.
    pub(crate) fn tell(&mut self, link: &mut impl Link, own: &Own, peers: &Peers) {
        let version = self.version();
        let told = self.told.replace(version);
        let has_changed = told != Some(version);
        // An election is no news within the group.
        let has_leader = version.has_leader;
        let has_news = told.map(|told| Version { has_leader, ..told }) != Some(version);
        let asks = self.own.replaces || self.own.stop.is_some();
        let listens = |contact: &Contact| match contact.state {
            ContactState::Up => (asks || contact.has_joined) && !contact.is_earlier_version,
            ContactState::Refused => !contact.is_earlier_version,
            ContactState::Undecided | ContactState::Foreign => false,
        };
        self.has_untold = false;
        for contact in &mut self.contacts {
            let is_refused = contact.state == ContactState::Refused;
            if is_refused && contact.is_untold {
                link.contest(contact.id);
            }
            let is_due = has_news || has_changed && is_refused;
            contact.is_untold = (contact.is_untold || is_due) && listens(contact);
        }
        let needs_note = has_changed && self.has_own_host;
        if !needs_note && !self.contacts.iter().any(|contact| contact.is_untold) {
            return;
        }
        let member_status = self.own(own, peers);
        if needs_note {
            link.introduce(self.shared.cluster(), member_status.encode_note());
        }
        let head = member_status.encode();
        for contact in self.contacts.iter_mut().filter(|contact| contact.is_untold) {
            link.send_member_status(contact.id, self.shared.group, &head);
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
        let mut meeting = Meeting {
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
        let is_own_side =
            is_same_cluster && meeting.is_holder && peers.counts(id, theirs.incarnation);
        let passed_on = theirs.stop.filter(|(cause, rival)| {
            let rival = seat_of(&members, u64::from(*rival));
            is_own_side
                && meeting.own.has_entries
                && life_cycle::follows_stop(*cause, ours.has_commands, rival)
        });
        let (verdict, by) = match passed_on {
            Some((cause, rival)) => (Verdict::Stop(cause), rival.into()),
            None => (life_cycle::judge(&meeting)?, id),
        };
        let (joins, cause) = match verdict {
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
                (Some(cluster), Cause::NoCommands)
            }
        };
        let stored = CAUSES.iter().find(|pair| pair.0 == cause);
        Some(Outranked {
            joins,
            generation: None,
            exclusion: Exclusion {
                by,
                known: expects.unwrap_or(0),
                incarnation: own.incarnation,
            },
            cause: stored.expect("each cause is there").1,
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
        has_commands: member_status.has_commands,
        is_seated: member_status.is_seated,
        has_leader: member_status.has_leader,
    }
}
