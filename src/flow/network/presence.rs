//! Presence: tracks which groups are open at both ends of each connection.
//!
//! A connection joins two hosts. A group uses the connection while both hosts have the group open
//! and neither refuses the other's member. Each side begins every connection by announcing its open
//! groups, and later announces each group that it opens or closes.
//!
//! ```text
//!  open here ──announced to the peer──┐
//!                                     ├─▶ up ──closed or opened anew, refused, or disconnected──▶ down
//!  open there ──its announcement──────┘
//! ```
//!
//! Invariants: a group is up with a peer only after the announcement was sent, so the peer gets the
//! announcement before any frame of the group. While both sides have a group open, each reports one
//! `Up` per connection, whatever the order of the openings. `presence/tests.rs` checks both, in
//! random interleavings.
//!
//! An initial member amends its announcement when its tentative history gets another number, or is
//! committed. The group stays up with the peers that still fit.
//!
//! A group that is closed and reopened on the same connection may still receive frames that the
//! peer sent before learning of the close. Such frames are like delayed messages. Frames of an
//! earlier connection never arrive.
//!
//! Everything here is a function of the inputs: there is no socket and no clock.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use storage::HistoryId;

use crate::life_cycle::admission::interface::GroupEvent;
use crate::life_cycle::rules::Directory;
use crate::types::NodeId;
use crate::wire::HeadError;
use crate::wire::level::Level;
use crate::wire::presence::{
    self, ANNOUNCE, Announcement, GroupRefusal, MAX_ROWS, Opening, PresenceFrame, REFUSE, Rows,
    WITHDRAW,
};

/// Maximum groups of a peer that are remembered. A process cannot have more groups open: Linux
/// allows 65,530 memory maps per process.
const MAX_PEER_GROUPS: usize = 1 << 16;

/// Why a frame was not, or not completely, applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PresenceError {
    Head(HeadError),
    /// Reported once per connection. The groups above the limit stay down.
    TooManyGroups,
}

impl fmt::Display for PresenceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Head(error) => error.fmt(f),
            Self::TooManyGroups => write!(
                f,
                "it announces more than {MAX_PEER_GROUPS} groups; the others are ignored"
            ),
        }
    }
}

/// The groups that are open here and on each connected peer.
#[derive(Debug)]
pub(crate) struct Presence {
    /// This node's id, for log lines.
    node: NodeId,
    open: BTreeMap<u32, Opening>,
    /// Groups opened so far.
    openings: u32,
    /// Connected peers by node id.
    peers: BTreeMap<NodeId, Peer>,
    events: VecDeque<(u32, GroupEvent)>,
}

#[derive(Debug, Default)]
struct Peer {
    groups: BTreeMap<u32, Group>,
    /// Groups that were opened or closed here since the peer was last told.
    untold: BTreeSet<u32>,
    /// Refusals to be sent, with the number of the refused opening.
    refusals: BTreeMap<u32, (u32, GroupRefusal)>,
    /// All groups that were open when the connection began have been announced, by this node and by
    /// the peer.
    has_been_told: bool,
    has_told: bool,
    has_exceeded_limit: bool,
    /// The peer has announced a level below `Level::OLDEST`. Its member statuses and refusals are
    /// dropped too, since they could make this node stop or change the members.
    is_too_old: bool,
    was_warned_about: bool,
}

/// A group with regard to one peer.
#[derive(Debug, Default)]
struct Group {
    /// This node's latest opening has been announced to the peer.
    is_told: bool,
    /// The peer's latest announcement. Boxed, since the nodes of a map are half empty.
    theirs: Option<Box<Opening>>,
    /// One side has refused the other's member, and neither has opened the group again since.
    is_refused: bool,
    is_up: bool,
}

impl Presence {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            open: BTreeMap::new(),
            openings: 0,
            peers: BTreeMap::new(),
            events: VecDeque::new(),
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Whether a warning about the peer may be logged: once per connection, because a broken peer
    /// can send any number of frames.
    pub(crate) fn may_warn(&mut self, peer: NodeId) -> bool {
        let peer = self.peers.get_mut(&peer);
        peer.is_some_and(|peer| !std::mem::replace(&mut peer.was_warned_about, true))
    }

    /// Opens a group. If the group is already open, peers that connect later get the new
    /// announcement.
    pub(crate) fn open(&mut self, announcement: Announcement) {
        let group = announcement.group;
        match self.open.entry(group) {
            Entry::Occupied(mut open) => {
                open.get_mut().announcement = announcement;
                return;
            }
            Entry::Vacant(vacant) => {
                self.openings = self.openings.wrapping_add(1);
                vacant.insert(Opening {
                    announcement,
                    number: self.openings,
                });
            }
        }
        for (&id, peer) in &mut self.peers {
            peer.untold.insert(group);
            peer.check(id, group, &self.open, &mut self.events);
        }
    }

    /// See `Link::amend`.
    pub(crate) fn amend(&mut self, announcement: Announcement) {
        self.open(announcement);
        for (&id, peer) in &mut self.peers {
            peer.untold.insert(announcement.group);
            peer.check(id, announcement.group, &self.open, &mut self.events);
        }
    }

    /// Closes a group. The group gets no further events, not even `Down`.
    pub(crate) fn close(&mut self, group: u32) {
        if self.open.remove(&group).is_none() {
            return;
        }
        self.events.retain(|(of, _)| *of != group);
        for peer in self.peers.values_mut() {
            peer.untold.insert(group);
            peer.refusals.remove(&group);
            let known = peer.groups.remove(&group).unwrap_or_default();
            if let theirs @ Some(_) = known.theirs {
                let known = Group {
                    theirs,
                    ..Group::default()
                };
                peer.groups.insert(group, known);
            }
        }
    }

    /// A peer is connected. Call [`Presence::send`] before sending anything else to the peer.
    pub(crate) fn connected(&mut self, peer: NodeId) {
        self.disconnected(peer);
        let untold = self.open.keys().copied().collect();
        let peer_state = Peer {
            untold,
            ..Peer::default()
        };
        self.peers.insert(peer, peer_state);
    }

    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.peers.contains_key(&peer)
    }

    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        let groups = self.peers.remove(&peer).unwrap_or_default().groups;
        let up = groups.into_iter().filter(|(_, group)| group.is_up);
        self.events
            .extend(up.map(|(group, _)| (group, GroupEvent::Down { peer })));
    }

    /// Handles a frame of one of the kinds in `wire::presence`. Take all events first, so that the
    /// queued events never outnumber the groups in one frame.
    pub(crate) fn received(
        &mut self,
        peer: NodeId,
        kind: u8,
        head: &[u8],
    ) -> Result<(), PresenceError> {
        let frame = presence::decode(kind, head).map_err(PresenceError::Head)?;
        let Some(state) = self.peers.get_mut(&peer) else {
            return Ok(());
        };
        match frame {
            PresenceFrame::Announce(rows) => return self.announced(peer, rows),
            PresenceFrame::Withdraw { group } => {
                if let Some(known) = state.groups.get_mut(&group) {
                    if known.is_refused {
                        self.events
                            .push_back((group, GroupEvent::Withdrawn { peer }));
                    }
                    (known.theirs, known.is_refused) = (None, false);
                    known.update(peer, group, &mut self.events);
                    if !known.is_told {
                        state.groups.remove(&group);
                    }
                }
            }
            PresenceFrame::Refuse { .. } if state.is_too_old => {}
            PresenceFrame::Refuse {
                group,
                number,
                refusal,
            } => {
                let is_current = |open: &&Opening| open.number == number;
                // A difference that both sides find is reported once.
                let is_mutual = !matches!(refusal, GroupRefusal::Incarnation { .. });
                if let Some(ours) = self.open.get(&group).filter(is_current)
                    && let Some(known) = state.groups.get_mut(&group)
                    && !(known.is_refused && is_mutual)
                {
                    known.refuse(peer, ours, true, refusal, &mut self.events);
                }
            }
        }
        Ok(())
    }

    fn announced(&mut self, id: NodeId, rows: Rows<'_>) -> Result<(), PresenceError> {
        let peer = self.peers.get_mut(&id).expect("the caller has found it");
        let mut exceeds_limit = false;
        for theirs in rows.iter() {
            let group = theirs.announcement.group;
            peer.is_too_old |= theirs.announcement.level < Level::OLDEST;
            if peer.groups.len() >= MAX_PEER_GROUPS && !peer.groups.contains_key(&group) {
                exceeds_limit = true;
                continue;
            }
            let known = peer.groups.entry(group).or_default();
            let history = theirs.announcement.history;
            let is_amended = |before: Opening| {
                before.number == theirs.number && before.announcement.history.is_tentative
            };
            if !known.theirs.take().is_some_and(|it| is_amended(*it)) {
                // If the peer has opened the group before, its member has restarted.
                known.update(id, group, &mut self.events);
                known.is_refused = false;
            } else if known.is_up {
                let amended = GroupEvent::Amended { peer: id, history };
                self.events.push_back((group, amended));
            }
            known.theirs = Some(Box::new(theirs));
            peer.check(id, group, &self.open, &mut self.events);
        }
        if !peer.has_told && rows.len() < MAX_ROWS {
            peer.has_told = true;
            if let Some(first) = self.lacks(id).next() {
                let groups = self.lacks(id).count();
                let node = self.node.0;
                tracing::info!(
                    node,
                    peer = id.0,
                    groups,
                    first,
                    "groups not open on the peer"
                );
            }
        }
        let peer = self.peers.get_mut(&id).expect("found above");
        if exceeds_limit && !std::mem::replace(&mut peer.has_exceeded_limit, true) {
            return Err(PresenceError::TooManyGroups);
        }
        Ok(())
    }

    /// Refuses the peer's member that the group's last `Up` reported. No `Down` follows.
    pub(crate) fn refuse(&mut self, peer: NodeId, group: u32, refusal: GroupRefusal) {
        let Some(state) = self.peers.get_mut(&peer) else {
            return;
        };
        if let Some(known) = state.groups.get_mut(&group)
            && let (Some(ours), Some(theirs)) = (self.open.get(&group), known.theirs())
        {
            known.is_up = false;
            known.refuse(peer, ours, false, refusal, &mut self.events);
            state.refusals.insert(group, (theirs.number, refusal));
        }
    }

    /// Sends the pending announcements, withdrawals and refusals. `send` gets the peer, the kind
    /// and the head of a frame for the small lane, and returns whether the lane had capacity; if
    /// not, the frame is offered again at the next call.
    pub(crate) fn send(&mut self, mut send: impl FnMut(NodeId, u8, &[u8]) -> bool) {
        for (&id, peer) in &mut self.peers {
            peer.send(id, &self.open, &mut self.events, &mut |kind, head| {
                send(id, kind, head)
            });
        }
    }

    /// Takes the next event, with its group. A group may answer `Up` with [`Presence::refuse`].
    pub(crate) fn next_event(&mut self) -> Option<(u32, GroupEvent)> {
        self.events.pop_front()
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Whether frames of the group may pass to and from the peer.
    pub(crate) fn is_up(&self, peer: NodeId, group: u32) -> bool {
        let group = self
            .peers
            .get(&peer)
            .and_then(|peer| peer.groups.get(&group));
        group.is_some_and(|group| group.is_up)
    }

    /// The history that the peer has announced for the group, if any.
    pub(crate) fn history_of(&self, peer: NodeId, group: u32) -> HistoryId {
        let known = self.peers.get(&peer).and_then(|it| it.groups.get(&group));
        let theirs = known.and_then(Group::theirs);
        theirs.map_or(HistoryId::NONE, |it| it.announcement.history.id)
    }

    /// Whether member statuses of the group may pass to and from the peer. The peer's history is
    /// meaningful here only if its member may be of this group's generation.
    pub(crate) fn exchanges_statuses(&self, peer: NodeId, group: u32) -> bool {
        let peer = self.peers.get(&peer);
        if peer.is_some_and(|peer| peer.is_too_old) {
            return false;
        }
        let known = peer.and_then(|peer| peer.groups.get(&group));
        let of = |opening: Option<Opening>| {
            opening.map_or(0, |it| presence::generation_in(it.announcement.kind))
        };
        of(self.open.get(&group).copied()) == of(known.and_then(Group::theirs))
    }

    /// The groups of which frames may pass to and from the peer.
    pub(crate) fn groups_up(&self, peer: NodeId) -> impl Iterator<Item = u32> {
        let groups = self
            .peers
            .get(&peer)
            .into_iter()
            .flat_map(|peer| &peer.groups);
        groups.filter(|(_, known)| known.is_up).map(|(&id, _)| id)
    }

    /// The groups that are open here and not on this peer. Empty until the peer has announced all
    /// of its groups.
    pub(crate) fn lacks(&self, peer: NodeId) -> impl Iterator<Item = u32> {
        let peer = self.peers.get(&peer).filter(|peer| peer.has_told);
        let has = |peer: &Peer, group| {
            let known = peer.groups.get(group);
            known.is_some_and(|known| known.theirs.is_some())
        };
        peer.into_iter()
            .flat_map(move |peer| self.open.keys().filter(move |group| !has(peer, group)))
            .copied()
    }
}

type Events = VecDeque<(u32, GroupEvent)>;

impl Peer {
    /// Refuses the peer's member of a group if it does not match the member that is open here.
    fn check(
        &mut self,
        id: NodeId,
        group: u32,
        open: &BTreeMap<u32, Opening>,
        events: &mut Events,
    ) {
        let (Some(ours), Some(known)) = (open.get(&group), self.groups.get_mut(&group)) else {
            return;
        };
        let Some(theirs) = known.theirs() else { return };
        match difference(&ours.announcement, &theirs.announcement) {
            Some(refusal) => {
                known.refuse(id, ours, false, refusal, events);
                self.refusals.insert(group, (theirs.number, refusal));
            }
            None => known.update(id, group, events),
        }
    }

    fn send(
        &mut self,
        id: NodeId,
        open: &BTreeMap<u32, Opening>,
        events: &mut Events,
        send: &mut dyn FnMut(u8, &[u8]) -> bool,
    ) {
        while !self.untold.is_empty() || !self.has_been_told {
            let untold = self.untold.iter().filter_map(|group| open.get(group));
            let rows: Vec<Opening> = untold.take(MAX_ROWS).copied().collect();
            // The first announcement is sent even if no group is open. A frame that is not full
            // ends the announcement.
            if rows.is_empty() && self.has_been_told {
                break;
            }
            if !send(ANNOUNCE, &presence::announce(&rows)) {
                return;
            }
            self.has_been_told |= rows.len() < MAX_ROWS;
            for row in rows {
                let group = row.announcement.group;
                self.untold.remove(&group);
                let known = self.groups.entry(group).or_default();
                known.is_told = true;
                known.update(id, group, events);
            }
        }
        while let Some(&group) = self.untold.first() {
            if !send(WITHDRAW, presence::withdraw(group).as_ref()) {
                return;
            }
            self.untold.remove(&group);
        }
        while let Some((&group, &(number, refusal))) = self.refusals.first_key_value() {
            if !send(REFUSE, presence::refuse(group, number, refusal).as_ref()) {
                return;
            }
            self.refusals.remove(&group);
        }
    }
}

impl Group {
    fn theirs(&self) -> Option<Opening> {
        self.theirs.as_deref().copied()
    }

    fn refuse(
        &mut self,
        peer: NodeId,
        ours: &Opening,
        by_peer: bool,
        refusal: GroupRefusal,
        events: &mut Events,
    ) {
        let group = ours.announcement.group;
        let is_new = |opening: &Opening| opening.announcement.history.is_tentative;
        let is_routine = matches!(refusal, GroupRefusal::History { .. })
            && self.theirs().is_some_and(|it| is_new(&it) != is_new(ours));
        self.is_refused = true;
        self.update(peer, group, events);
        let refused = GroupEvent::Refused {
            peer,
            by_peer,
            refusal,
            is_routine,
        };
        events.push_back((group, refused));
    }

    /// Reports `Up` or `Down` if the group's state has changed.
    fn update(&mut self, peer: NodeId, group: u32, events: &mut Events) {
        let theirs = self
            .theirs()
            .filter(|_| self.is_told && !self.is_refused)
            .map(|theirs| theirs.announcement);
        if theirs.is_some() == self.is_up {
            return;
        }
        self.is_up = theirs.is_some();
        let event = match theirs {
            Some(theirs) => GroupEvent::Up {
                peer,
                directory: Directory {
                    incarnation: theirs.incarnation,
                    history: theirs.history,
                    replaces: theirs.replaces,
                    has_joined: theirs.has_joined,
                    place: theirs.place,
                },
                level: theirs.level,
                command_version: theirs.command_version,
            },
            None => GroupEvent::Down { peer },
        };
        events.push_back((group, event));
    }
}

/// Why two members cannot belong to the same group. A kind or service of 0 is unknown, and matches
/// any.
fn difference(ours: &Announcement, theirs: &Announcement) -> Option<GroupRefusal> {
    if theirs.level < Level::OLDEST {
        return Some(GroupRefusal::Level {
            ours: Level::OLDEST,
            theirs: theirs.level,
        });
    }
    let differ = |ours: u64, theirs: u64| ours != theirs && ours != 0 && theirs != 0;
    let kinds = (ours.kind.into(), theirs.kind.into());
    let histories = (ours.history, theirs.history);
    if differ(kinds.0, kinds.1) {
        let (ours, theirs) = kinds;
        return Some(GroupRefusal::Kind { ours, theirs });
    }
    let (ours, theirs) = (ours.service.into(), theirs.service.into());
    if differ(ours, theirs) {
        return Some(GroupRefusal::Service { ours, theirs });
    }
    let (ours, theirs) = (histories.0.id, histories.1.id);
    (!histories.0.fits(histories.1)).then_some(GroupRefusal::History { ours, theirs })
}

#[cfg(test)]
mod tests;
