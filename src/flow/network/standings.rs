//! The network stage's part in the life cycle of a group: it tells the peers this node's standing, takes theirs, and finds out whether
//! one of them outranks this node (`life_cycle/evidence.rs`).
//!
//! A standing goes to every peer that is refused, in either direction. Peers that are up get it only if it asks for something, or if
//! they have joined the group and take its age and its founders from it. So a host with many groups sends the other founders none when it connects.

use std::sync::Arc;

use net::{Lane, SendError};
use storage::{Exclusion, ExclusionCause, Founders, Membership};

use crate::flow::life_cycle::dialed::Dialed;
use crate::flow::life_cycle::evidence::{self, Other, Verdict};
use crate::flow::network::link::{Link, Outgoing};
use crate::flow::network::peers::Peers;
use crate::flow::shared::Shared;
use crate::flow::shared::members::Own;
use crate::wire::level::Level;
use crate::wire::standing::{STANDING, Standing, address_number};

/// What the start has found out about the node.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// The parts of its standing that do not change while it runs.
    pub(crate) standing: Standing,
    /// The list with which it was started.
    pub(crate) list: Membership,
    /// Stands for that list (`storage::Origin::gave_up_with`).
    pub(crate) list_number: u32,
    /// Of the group that its directory was created to found, or has joined. None if it has not learned them.
    pub(crate) founders: Founders,
    /// It runs the only group of its host, and so decides which cluster that is.
    pub(crate) has_own_host: bool,
}

/// Why this node has to stop as the member that it was.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outranked {
    /// If its log is empty, it waits to join a group of this cluster. `None`: it is excluded in any case.
    pub(super) joins: Option<u64>,
    pub(super) exclusion: Exclusion,
    pub(super) cause: ExclusionCause,
}

/// A peer whose host is connected, or has refused this one.
#[derive(Debug)]
struct Contact {
    id: u64,
    state: ContactState,
    /// It has announced a level without standings.
    is_earlier_version: bool,
    /// It did not found the group.
    has_joined: bool,
    is_untold: bool,
    /// It knows this node with another directory, and its standing will show whether that counts.
    refusal: Option<Box<Exclusion>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ContactState {
    /// It has not shown whether it has history: it is still starting, or of an earlier version and another cluster.
    Undecided,
    /// It is of another cluster, and has shown a note.
    Foreign,
    Up,
    Refused,
}

/// Everything in this node's standing that can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Version {
    has_history: bool,
    is_pending: bool,
    has_leader: bool,
}

pub(crate) struct Standings {
    shared: Arc<Shared>,
    own: Standing,
    list_number: u32,
    founders: Founders,
    has_own_host: bool,
    dialed: Dialed,
    contacts: Vec<Contact>,
    /// As of the last time that the peers were told. `None`: something else has changed since.
    told: Option<Version>,
    has_untold: bool,
    is_excluded: bool,
}

impl Standings {
    pub(crate) fn new(setup: Setup, shared: Arc<Shared>) -> Self {
        let dialed = Dialed::new(shared.report.members.get(), &setup.list);
        shared.life_cycle.set_listed(dialed.listed());
        Self {
            dialed,
            is_excluded: shared.report.exclusion().is_some(),
            shared,
            own: setup.standing,
            list_number: setup.list_number,
            founders: setup.founders,
            has_own_host: setup.has_own_host,
            contacts: Vec::new(),
            told: None,
            has_untold: false,
        }
    }

    pub(super) fn dialed(&self) -> Arc<Membership> {
        self.dialed.nodes()
    }

    pub(super) fn list_number(&self) -> u32 {
        self.list_number
    }

    pub(super) fn has_own_host(&self) -> bool {
        self.has_own_host
    }

    pub(super) fn follow_members(&mut self) {
        let members = self.shared.report.members.get();
        self.dialed.follow(members, self.shared.id.0.into());
        self.shared.life_cycle.set_listed(self.dialed.listed());
        self.told = None;
    }

    /// The node belongs to another group, or to none.
    pub(super) fn group_changed(&mut self) {
        self.told = None;
    }

    /// The directory has given up founding, and no longer has them on disk.
    pub(super) fn forget_founders(&mut self) {
        self.founders = Founders::default();
    }

    /// Returns false if the node is excluded already.
    pub(super) fn exclude(&mut self, cause: ExclusionCause) -> bool {
        if std::mem::replace(&mut self.is_excluded, true) {
            return false;
        }
        (self.own.is_founded_over, self.told) = (cause == ExclusionCause::FoundedOver, None);
        true
    }

    fn version(&self) -> Version {
        let life = &self.shared.life_cycle;
        Version {
            has_history: life.has_history.get(),
            is_pending: life.is_pending.get(),
            has_leader: life.has_leader.get(),
        }
    }

    /// A node that has joined takes the age of the oldest peer of its group, and learns who has founded the group. So both outlast
    /// the founders. Returns what is new. Only with history: until then the directory may still found another group.
    pub(super) fn inherit(&mut self, own: &Own, peers: &Peers) -> (Option<u64>, Option<Founders>) {
        let (mut created_us, mut founders) = (None, None);
        if !own.has_joined || !self.version().has_history || self.is_excluded {
            return (created_us, founders);
        }
        let founding = peers.group();
        for (id, theirs) in self.shared.life_cycle.standings() {
            let is_of_group = theirs.has_history && theirs.founding == founding;
            if !is_of_group || !peers.counts(id, theirs.incarnation) {
                continue;
            }
            // 0 would also say that an earlier version has created this directory.
            let age = theirs.created_us.max(1);
            if age < self.own.created_us {
                (self.own.created_us, created_us, self.told) = (age, Some(age), None);
            }
            if self
                .founders_of(founding)
                .is_none_or(|known| known.places.is_empty())
                && !theirs.founders.is_empty()
            {
                self.founders = Founders {
                    founding,
                    is_restored: theirs.is_restored,
                    places: theirs.founders.clone(),
                };
                (founders, self.told) = (Some(self.founders.clone()), None);
            }
        }
        (created_us, founders)
    }

    /// Empty for a group that began with a reset of the members.
    fn founders_of(&self, founding: u64) -> Option<&Founders> {
        Some(&self.founders).filter(|founders| founders.founding == founding)
    }

    /// This node's standing.
    pub(super) fn own(&self, own: &Own, peers: &Peers) -> Standing {
        let (version, founders) = (self.version(), self.founders_of(peers.group()));
        Standing {
            founding: peers.group(),
            has_joined: own.has_joined,
            has_history: version.has_history && !self.is_excluded,
            is_pending: version.is_pending && !self.is_excluded,
            is_restored: founders.is_some_and(|founders| founders.is_restored),
            has_leader: version.has_leader,
            replaces: self.own.replaces && !self.is_excluded,
            places: self.dialed.places(),
            founders: founders.map_or(&[][..], |founders| &founders.places).into(),
            ..self.own.clone()
        }
    }
}

/// Telling.
impl Standings {
    fn contact(&mut self, id: u64) -> Option<&mut Contact> {
        self.contacts.iter_mut().find(|contact| contact.id == id)
    }

    /// Notes what is known of a peer. A host bounds the peers that are connected, and the caller those that it only dials.
    pub(super) fn meet(&mut self, id: u64, state: ContactState) {
        if self.contact(id).is_none() {
            self.contacts.reserve_exact(1); // There are few.
            self.contacts.push(Contact {
                id,
                state,
                is_earlier_version: false,
                has_joined: false,
                is_untold: false,
                refusal: None,
            });
        }
        let is_heard = matches!(state, ContactState::Up | ContactState::Refused);
        let contact = self.contact(id).expect("it was just added");
        (contact.state, contact.is_untold) = (state, is_heard);
        self.has_untold |= is_heard;
    }

    /// A peer has announced the group.
    pub(super) fn up(&mut self, id: u64, level: Level, has_joined: bool) {
        self.meet(id, ContactState::Up);
        let contact = self.contact(id).expect("it was just met");
        (contact.is_earlier_version, contact.refusal) = (level < Level::LIFE_CYCLE, None);
        contact.has_joined = has_joined;
    }

    /// A peer of another cluster has refused this node, or was refused; `has_note`: and it has shown its standing.
    pub(super) fn foreign(&mut self, id: u64, has_note: bool) {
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

    pub(super) fn disconnected(&mut self, id: u64) {
        self.contacts.retain(|contact| contact.id != id);
    }

    fn is_dialed(&self, id: u64) -> bool {
        self.dialed.nodes().member(id).is_some()
    }

    /// Whether a listed node has answered without showing whether it has history. It may have the group's.
    pub(super) fn is_any_undecided(&self) -> bool {
        let is_undecided =
            |one: &Contact| one.state == ContactState::Undecided && self.is_dialed(one.id);
        self.has_own_host && !self.version().has_history && self.contacts.iter().any(is_undecided)
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_untold || self.told != Some(self.version())
    }

    /// Tells the peers what they do not know yet.
    pub(super) fn tell(&mut self, link: &mut impl Link, own: &Own, peers: &Peers) {
        let version = self.version();
        let told = self.told.replace(version);
        let has_changed = told != Some(version);
        // An election is no news within the group.
        let has_leader = version.has_leader;
        let has_news = told.map(|told| Version { has_leader, ..told }) != Some(version);
        let asks = self.own.replaces || self.own.is_founded_over;
        let listens = |contact: &Contact| match contact.state {
            ContactState::Up => (asks || contact.has_joined) && !contact.is_earlier_version,
            ContactState::Refused => !contact.is_earlier_version,
            ContactState::Undecided | ContactState::Foreign => false,
        };
        self.has_untold = false;
        for contact in &mut self.contacts {
            let is_due = has_news || has_changed && contact.state == ContactState::Refused;
            contact.is_untold = (contact.is_untold || is_due) && listens(contact);
        }
        let needs_note = has_changed && self.has_own_host;
        if !needs_note && !self.contacts.iter().any(|contact| contact.is_untold) {
            return;
        }
        let standing = self.own(own, peers);
        if needs_note {
            link.introduce(self.shared.cluster(), standing.encode_note());
        }
        let head = standing.encode();
        for contact in self.contacts.iter_mut().filter(|contact| contact.is_untold) {
            let sent = link.send(Outgoing {
                to: contact.id,
                group: self.shared.group,
                lane: Lane::Small,
                kind: STANDING,
                head: &head,
                body: None,
            });
            // A connection that stays full is closed, and the peer is told on the next one.
            contact.is_untold = sent == Err(SendError::Full);
        }
    }
}

/// Judging.
impl Standings {
    fn judged<'a>(&self, standing: &'a Standing, own: &Own) -> evidence::Own<'a> {
        let is_founder = !own.has_joined && standing.founding == self.founders.founding;
        evidence::Own {
            id: own.id,
            cluster: self.shared.cluster(),
            standing,
            has_entries: self.shared.watermarks.last.get() > 0,
            is_founder,
            is_sole_founder: is_founder && standing.founders.len() == 1,
        }
    }

    /// A peer knows this node with another directory. A node that has joined need not be excluded: the log tells all others which
    /// directory votes, and they refuse this one until it is added again.
    pub(super) fn refused(
        &mut self,
        exclusion: Exclusion,
        own: &Own,
        peers: &Peers,
    ) -> Option<Outranked> {
        if exclusion.incarnation != own.incarnation || own.has_joined {
            return None;
        }
        let standing = self.own(own, peers);
        let judged = self.judged(&standing, own);
        let is_member = self
            .shared
            .report
            .members
            .get()
            .member(exclusion.by)
            .is_some();
        let theirs = self.shared.life_cycle.standing(exclusion.by);
        // A younger peer may belong to a group that was founded over this node. One of the same age has it from this directory.
        let is_younger = theirs
            .as_ref()
            .is_some_and(|it| it.created_us >= standing.created_us);
        let contact = self.contact(exclusion.by);
        let counts = match (contact.filter(|one| !one.is_earlier_version), theirs) {
            _ if !judged.has_entries => is_member || judged.is_sole_founder || standing.replaces,
            (None, _) => is_member || judged.is_sole_founder,
            // The peer has to stop.
            (Some(_), Some(theirs)) if evidence::precedes(own.id, &standing, &theirs) => false,
            (Some(_), Some(theirs)) => evidence::is_same_group(&judged, exclusion.by, &theirs),
            (Some(contact), None) => {
                contact.refusal = Some(Box::new(exclusion));
                false
            }
        };
        counts.then(|| Outranked {
            joins: standing.replaces.then_some(judged.cluster),
            exclusion,
            cause: match judged.is_sole_founder && !is_younger {
                true => ExclusionCause::FoundedOver,
                false => ExclusionCause::OtherDirectory,
            },
        })
    }

    /// A peer has shown its standing. `from`: its id and its cluster, and whether this node is known to have dialed it.
    pub(super) fn judge(
        &mut self,
        (id, cluster, was_dialed): (u64, u64, bool),
        theirs: &Standing,
        own: &Own,
        peers: &Peers,
    ) -> Option<Outranked> {
        let is_same_cluster = cluster == self.shared.cluster();
        let contact = self.contact(id).filter(|_| is_same_cluster);
        if let Some(exclusion) = contact.and_then(|contact| contact.refusal.take()) {
            return self.refused(*exclusion, own, peers);
        }
        let (members, standing) = (self.shared.report.members.get(), self.own(own, peers));
        let member = members.member(id);
        let place = member.map(|it| (it.id as u32, address_number(&it.address)));
        let other = Other {
            id,
            cluster,
            standing: theirs,
            was_dialed,
            was_met: peers.incarnation(id) == theirs.incarnation,
            is_founder: place.is_some_and(|it| standing.founders.contains(&it)),
        };
        let is_named = member.is_some_and(|one| evidence::speaks_for_group(one, theirs));
        let is_own_side = is_same_cluster && is_named && peers.counts(id, theirs.incarnation);
        let verdict = match theirs.is_founded_over && is_own_side {
            true => Verdict::FoundedOver,
            false => evidence::judge(&self.judged(&standing, own), &other)?,
        };
        let joins = match verdict {
            Verdict::Wait { cluster } if own.has_joined && !self.may_change_to(cluster, peers) => {
                return None;
            }
            Verdict::Wait { cluster } => cluster,
            Verdict::FoundedOver => self.shared.cluster(),
        };
        Some(Outranked {
            joins: Some(joins),
            exclusion: Exclusion {
                by: id,
                known: 0,
                incarnation: own.incarnation,
            },
            cause: ExclusionCause::FoundedOver,
        })
    }

    /// Whether a node that waits already turns to another cluster, or leaves the group that has begun to add it: only while it is
    /// connected to no member of its present one.
    fn may_change_to(&self, cluster: u64, peers: &Peers) -> bool {
        let standings = self.shared.life_cycle.standings();
        let lacks_history = |id| {
            standings
                .iter()
                .any(|(of, theirs)| *of == id && !theirs.has_history)
        };
        let is_foreign = cluster != self.shared.cluster();
        let is_connected = |one: &&Contact| {
            one.state == ContactState::Up || is_foreign && one.state == ContactState::Refused
        };
        let mut connected = self.contacts.iter().filter(is_connected);
        (is_foreign || peers.group() != 0) && connected.all(|one| lacks_history(one.id))
    }
}
