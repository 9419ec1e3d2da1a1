//! Peer admission: decides which peers the consensus stage hears, by `rules::admit`. The log
//! names the directories of the voters. Until the log has these names, and for other nodes, a peer
//! is identified by the directory with which it first connected.
//!
//! ```text
//!            ┌─ admitted, and met before ───────▶ up
//!  connected ┼─ admitted ─▶ being recorded ─────▶ up, when its incarnation is durable
//!            ├─ heard: it may lead by entries that this node lacks, and its promises are dropped
//!            ├─ elsewhere: heard, until the move of its seat to its address is committed
//!            └─ refused
//! ```
//!
//! Invariant: a peer's messages count only once this node would remember the peer's directory after
//! a restart. Otherwise a peer that loses its directory could contradict its promises, and this
//! node would not notice. The simulator's check "peers are stored before they count" covers this
//! invariant. The transfer stage writes the files (`handoff/peer_files.rs`).

use std::sync::Arc;

use storage::{
    Exclusion, ExclusionCause, HistoryId, Incarnation, Member, Membership, StorageError,
};

use crate::config::group::is_restored;
use crate::flow::links::handoff::peer_files::{NewGroup, Update, UpdateRequest};
use crate::life_cycle::members::seat_of;
use crate::life_cycle::rules::{self, Admission, Directory, History, Known, Seat};
use crate::types::NodeId;
use crate::wire::member_status::address_number;

/// Maximum peers that are remembered. Any node of the cluster can connect, and the file has room
/// for a few more peers than this limit.
const MAX_PEERS: usize = 128;
/// Maximum peers that are remembered although they are neither members nor connected. This node's
/// log may lack the entry that adds such a peer, or lose the entry that removes it.
const MAX_FORMER_PEERS: usize = 32;

#[derive(Debug)]
struct Peer {
    id: NodeId,
    /// The incarnation by which this node knows the peer; 0 if it has only refused the peer.
    incarnation: Incarnation,
    /// `incarnation` is not on disk yet.
    is_recording: bool,
    /// The directory with which the peer has connected last.
    directory: Directory,
    /// `None` while the peer is not connected.
    admission: Option<Admission>,
}

impl Peer {
    /// A peer that is not connected.
    fn new(id: NodeId, incarnation: Incarnation) -> Self {
        Self {
            id,
            incarnation,
            is_recording: false,
            directory: Directory::default(),
            admission: None,
        }
    }

    fn is_up(&self) -> bool {
        self.admission == Some(Admission::Admitted) && !self.is_recording
    }

    fn is_elsewhere(&self) -> bool {
        self.admission == Some(Admission::Elsewhere)
    }

    /// Returns whether the peer was up.
    fn disconnect(&mut self) -> bool {
        let was_up = self.is_up();
        self.admission = None;
        was_up
    }
}

pub(super) struct Peers {
    /// This node's id.
    own: NodeId,
    peers: Vec<Peer>,
    /// The lines of this node's list that the members do not have: the id, and the checksum of the
    /// address.
    listed: Box<[(NodeId, u32)]>,
    /// The peers for which [`Known::is_moving`] holds, among the members that the caller passes.
    pub(super) moving: Box<[NodeId]>,
    /// An exclusion of this node that is not on disk yet.
    exclusion: Option<Box<(Exclusion, ExclusionCause)>>,
    /// The history that this directory belongs to.
    pub(super) history: History,
    /// A change of this directory's group that is not on disk yet.
    new_group: Option<NewGroup>,
    request: Arc<UpdateRequest>,
    /// An update has been requested and not answered.
    is_updating: bool,
}

impl Peers {
    /// `known`: the peers on disk, each with the incarnation of its directory.
    pub(super) fn new(
        own: NodeId,
        known: Vec<(NodeId, Incarnation)>,
        history: History,
        request: Arc<UpdateRequest>,
    ) -> Self {
        let peer = |(id, incarnation)| Peer::new(id, incarnation);
        Self {
            peers: known.into_iter().map(peer).collect(),
            listed: Box::default(),
            moving: Box::default(),
            exclusion: None,
            own,
            history,
            new_group: None,
            request,
            is_updating: false,
        }
    }

    pub(super) fn set_listed(&mut self, lines: &[(NodeId, String)]) {
        self.listed = lines
            .iter()
            .map(|(id, it)| (*id, address_number(it)))
            .collect();
    }

    fn listed(&self, id: NodeId) -> Option<u32> {
        self.listed.iter().find(|it| it.0 == id).map(|it| it.1)
    }

    fn find(&self, id: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// The directory by which this node knows the peer, or 0.
    pub(super) fn met(&self, id: NodeId) -> Incarnation {
        self.find(id)
            .map_or(Incarnation::NONE, |peer| peer.incarnation)
    }

    fn decide(&self, peer: &Peer, members: &Membership) -> Admission {
        let voters = members.members().iter();
        let voters = voters.filter(|one| one.voter || one.outgoing);
        let voter = voters.clone().find(|one| one.id == peer.id);
        let seat = seat_of(members, peer.id);
        let address = |member: &Member| address_number(&member.address);
        let votes = members.member(self.own).is_some_and(|it| it.voter);
        let learner = members
            .member(peer.id)
            .filter(|it| !it.voter && !it.outgoing);
        let located = voter
            .filter(|it| it.has_confirmed_address())
            .or(learner.filter(|_| seat == Seat::None));
        let known = Known {
            seat,
            met: peer.incarnation,
            has_members: !members.members().is_empty(),
            is_restored: seat == Seat::Founder && is_restored(members),
            is_pair: votes && voter.is_some() && voters.count() == 2,
            address: located.map(address),
            is_moving: self.moving.contains(&peer.id),
        };
        rules::admit(&known, &peer.directory)
    }

    /// A peer has connected. `members`: the current membership. Returns `None` if the peer is not
    /// heard because too many peers are remembered.
    pub(super) fn connected(
        &mut self,
        id: NodeId,
        directory: Directory,
        members: &Membership,
    ) -> Option<Admission> {
        if !self.remembers(id) {
            self.forget_former_peers(members);
        }
        if !self.remembers(id) && self.peers.len() < MAX_PEERS {
            self.peers.reserve_exact(1); // There are few.
            self.peers.push(Peer::new(id, Incarnation::NONE));
        }
        let at = self.peers.iter().position(|peer| peer.id == id)?;
        self.peers[at].directory = directory;
        let admission = self.decide(&self.peers[at], members);
        let peer = &mut self.peers[at];
        peer.admission = Some(admission);
        // Any empty voter is admitted. Remembering the empty directory would keep out the restored
        // directory, if the latter returns.
        let is_empty_voter = seat_of(members, id) == Seat::Founder && directory.has_joined;
        let is_new = peer.incarnation != directory.incarnation && !is_empty_voter;
        if admission == Admission::Admitted && is_new {
            peer.incarnation = directory.incarnation;
            peer.is_recording = true;
            self.update();
        }
        assert!(
            self.is_updating || !self.peers[at].is_recording,
            "no write is requested for {:?}",
            self.peers[at]
        );
        Some(admission)
    }

    /// Makes room for a new peer. The file is updated when the new peer is recorded.
    fn forget_former_peers(&mut self, members: &Membership) {
        let is_former = |peer: &Peer| peer.admission.is_none() && members.member(peer.id).is_none();
        let count = self.peers.iter().filter(|peer| is_former(peer)).count();
        let lacking = (self.peers.len() + 1).saturating_sub(MAX_PEERS);
        // Without seats, only this list tells a member's directory from a wiped one.
        let max = members.author().map_or(MAX_PEERS, |_| MAX_FORMER_PEERS);
        let mut excess = count.saturating_sub(max).max(lacking);
        self.peers.retain(|peer| {
            let is_forgotten = excess > 0 && is_former(peer);
            excess -= usize::from(is_forgotten);
            !is_forgotten
        });
    }

    pub(super) fn remembers(&self, id: NodeId) -> bool {
        self.find(id).is_some()
    }

    /// Replaces a tentative history. Returns whether the history has changed.
    pub(super) fn follow(&mut self, history: History) -> bool {
        self.history.is_tentative && std::mem::replace(&mut self.history, history) != history
    }

    /// Gives this node's history its permanent number.
    fn settle(&mut self, id: HistoryId) {
        self.history = History {
            id,
            is_tentative: false,
        };
    }

    /// The directory that the peer last announced.
    pub(super) fn directory(&self, id: NodeId) -> Directory {
        self.find(id).map(|it| it.directory).unwrap_or_default()
    }

    pub(super) fn amend(&mut self, id: NodeId, history: History) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.directory.history = history;
        }
    }

    /// Makes this directory join a peer's group, unless a change of group is already pending.
    pub(super) fn join(&mut self, id: NodeId) {
        assert_eq!(
            self.history.id,
            HistoryId::NONE,
            "the node joins a second history"
        );
        let theirs = self.directory(id).history;
        if theirs.id.is_some() && !theirs.is_tentative && self.new_group.is_none() {
            self.new_group = Some(NewGroup::Joined(theirs.id));
            self.update();
        }
    }

    /// This node forgets its peers: it goes on alone as a new group, or gives up founding.
    pub(super) fn leave(&mut self, group: NewGroup) {
        assert!(
            !matches!(group, NewGroup::Joined(_)),
            "{group:?} is no departure"
        );
        self.peers.clear();
        if let NewGroup::Reset { history, .. } = group {
            self.settle(history);
        }
        self.new_group = Some(group);
        self.update();
    }

    /// Whether this node has given up founding, and the decision is not on disk yet.
    pub(super) fn is_giving_up(&self) -> bool {
        matches!(self.new_group, Some(NewGroup::GivenUp { .. }))
    }

    /// Whether `members` contradict the admission of a connected peer: an admitted peer would be
    /// excluded, or vice versa.
    pub(super) fn contradict(&self, members: &Membership) -> bool {
        self.peers.iter().any(|peer| match peer.admission {
            None => false,
            Some(was @ (Admission::Admitted | Admission::Elsewhere)) => {
                self.decide(peer, members) != was
            }
            Some(_) => self.decide(peer, members) == Admission::Admitted,
        })
    }

    /// The connected peers whose seats have moved to their addresses.
    pub(super) fn arrivals(&self, members: &Membership) -> Vec<NodeId> {
        let elsewhere = self.peers.iter().filter(|it| it.is_elsewhere());
        let admitted = elsewhere.filter(|it| self.decide(it, members) == Admission::Admitted);
        admitted.map(|peer| peer.id).collect()
    }

    /// Marks all peers as disconnected. Returns the peers that were up.
    pub(super) fn disconnect_all(&mut self) -> Vec<NodeId> {
        let was_up = |peer: &mut Peer| peer.disconnect().then_some(peer.id);
        self.peers.iter_mut().filter_map(was_up).collect()
    }

    /// Returns whether the peer was up.
    pub(super) fn disconnected(&mut self, id: NodeId) -> bool {
        self.peers
            .iter_mut()
            .any(|it| it.id == id && it.disconnect())
    }

    pub(super) fn is_up(&self, id: NodeId) -> bool {
        self.find(id).is_some_and(Peer::is_up)
    }

    /// Whether the peer is heard although its promises do not count.
    pub(super) fn is_only_heard(&self, id: NodeId) -> bool {
        self.is_elsewhere(id) || self.admission(id) == Some(Admission::Heard)
    }

    pub(super) fn is_elsewhere(&self, id: NodeId) -> bool {
        self.find(id).is_some_and(Peer::is_elsewhere)
    }

    pub(super) fn admission(&self, id: NodeId) -> Option<Admission> {
        self.find(id)?.admission
    }

    /// Whether the peer runs at its address in `members`. A new directory at that address qualifies
    /// too, unless this node's list has another address for the peer.
    pub(super) fn is_in_place(&self, id: NodeId, members: &Membership) -> bool {
        let may_be = match self.admission(id) {
            Some(Admission::Refused { .. }) => self.listed(id).is_none(),
            admission => admission == Some(Admission::Admitted),
        };
        let is_at = |it: &Member| self.directory(id).place.is_at(address_number(&it.address));
        may_be && members.member(id).is_some_and(is_at)
    }

    /// Records that this node is excluded.
    pub(super) fn exclude(&mut self, exclusion: Exclusion, cause: ExclusionCause) {
        assert_eq!(
            self.exclusion, None,
            "{exclusion:?} is the second exclusion"
        );
        self.exclusion = Some(Box::new((exclusion, cause)));
        self.update();
    }

    /// Requests a write of all unrecorded changes, unless an earlier update is still being written.
    fn update(&mut self) {
        let new = self.peers.iter().filter(|peer| peer.is_recording);
        let update = Update {
            incarnations: new.map(|peer| (peer.id, peer.incarnation)).collect(),
            exclusion: self.exclusion.as_deref().copied(),
            group: self.new_group,
            kept: self.peers.iter().map(|peer| peer.id).collect(),
        };
        let is_due =
            !update.incarnations.is_empty() || update.exclusion.is_some() || update.group.is_some();
        if is_due && !self.is_updating {
            self.is_updating = true;
            self.request.send(update);
        }
    }

    pub(super) fn has_recorded(&self) -> bool {
        self.request.is_answered()
    }

    /// Takes the update that has become durable, and the peers that are up from now on. An error
    /// means that this node cannot remember its peers.
    pub(super) fn take_recorded(&mut self) -> Result<(Update, Vec<NodeId>), StorageError> {
        let Some(mut update) = self.request.take_answer().transpose()? else {
            return Ok(Default::default());
        };
        assert!(self.is_updating, "{update:?} was not requested");
        self.is_updating = false;
        self.exclusion.take_if(|_| update.exclusion.is_some());
        // The group or a peer's directory may have been replaced meanwhile.
        update.group = self.new_group.take_if(|it| update.group == Some(*it));
        match update.group {
            Some(NewGroup::Joined(history)) => self.settle(history),
            Some(NewGroup::GivenUp { .. }) => self.settle(HistoryId::NONE),
            _ => {}
        }
        let mut up = Vec::new();
        for peer in &mut self.peers {
            if update.incarnations.contains(&(peer.id, peer.incarnation)) {
                peer.is_recording = false;
                up.extend(peer.is_up().then_some(peer.id));
            }
        }
        self.update();
        Ok((update, up))
    }
}

#[cfg(test)]
mod tests {
    use ringbuf::Sleeper;
    use storage::{Log, Memory, Options};

    use super::*;
    use crate::flow::links::handoff::peer_files::PeerFiles;

    /// The admission of a peer, and whether it is up.
    type Answer = (Option<Admission>, bool);
    const UP: Answer = (Some(Admission::Admitted), true);
    const LATER: Answer = (Some(Admission::Admitted), false);
    const HEARD: Answer = (Some(Admission::Heard), false);

    fn refused(known: u64) -> Answer {
        let known = Incarnation(known);
        (Some(Admission::Refused { known }), false)
    }

    fn connect(peers: &mut Peers, id: u32, directory: Directory, members: &Membership) -> Answer {
        let id = NodeId(id);
        (peers.connected(id, directory, members), peers.is_up(id))
    }

    /// The founders 1 to 3.
    fn members() -> Membership {
        let members = (1..=3).map(|id| Member::voter(NodeId(id), ""));
        Membership::new(HistoryId(7), 1, members.collect()).expect("three members")
    }

    fn history(number: u64) -> History {
        History {
            id: HistoryId(number),
            is_tentative: false,
        }
    }

    /// The directory of a founder.
    fn founder(incarnation: u64) -> Directory {
        Directory {
            incarnation: Incarnation(incarnation),
            history: history(7),
            ..Directory::default()
        }
    }

    fn replacement(incarnation: u64) -> Directory {
        Directory {
            replaces: true,
            ..founder(incarnation)
        }
    }

    /// A leader has added the node.
    fn joined(incarnation: u64) -> Directory {
        Directory {
            has_joined: true,
            ..founder(incarnation)
        }
    }

    /// The node waits to be added.
    fn waiting(incarnation: u64) -> Directory {
        Directory {
            history: history(0),
            ..joined(incarnation)
        }
    }

    /// A node without peers on disk, and the writer of its files.
    fn start(memory: &Memory) -> (Peers, PeerFiles<Memory>) {
        let waker = Sleeper::new(|| ()).waker();
        let request = Arc::new(UpdateRequest::new(waker.clone(), waker));
        let opened = Log::open(memory.clone(), Options::default(), 1, 1, NodeId(1));
        let log = opened.expect("an empty directory").0;
        let known = log.known_peers();
        let peers = Peers::new(
            NodeId(1),
            known.list(),
            history(known.history().0),
            request.clone(),
        );
        (peers, PeerFiles::new(&log, (1, 1), request, None))
    }

    fn up(peers: &mut Peers) -> Vec<u32> {
        let (_, ids) = peers.take_recorded().expect("it was written");
        ids.iter().map(|id| id.0).collect()
    }

    #[test]
    fn a_new_peer_is_up_once_its_incarnation_is_on_disk() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        assert_eq!(connect(&mut peers, 2, founder(20), &members()), LATER);
        assert_eq!(connect(&mut peers, 3, founder(30), &members()), LATER);
        assert!(!peers.is_up(NodeId(2)) && up(&mut peers).is_empty());
        assert_eq!(files.poll(), 1);
        assert_eq!(up(&mut peers), [2]);
        // The second update contains what came during the first.
        assert!(peers.is_up(NodeId(2)) && !peers.is_up(NodeId(3)));
        assert_eq!(files.poll(), 1);
        assert_eq!(up(&mut peers), [3]);
        assert_eq!(files.poll(), 0);

        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(connect(&mut peers, 2, founder(20), &members()), UP);
        let known = 30;
        assert_eq!(
            connect(&mut peers, 3, founder(31), &members()),
            refused(known)
        );
        assert!(!peers.is_up(NodeId(3)) && !peers.disconnected(NodeId(3)));
    }

    #[test]
    fn a_peer_that_changes_while_it_is_recorded_is_not_up_too_early() {
        let (mut peers, mut files) = start(&Memory::new(1));
        assert_eq!(connect(&mut peers, 2, founder(20), &members()), LATER);
        assert!(!peers.disconnected(NodeId(2)), "it was never up");
        // Another directory than the one that is being written.
        let known = 20;
        assert_eq!(
            connect(&mut peers, 2, founder(21), &members()),
            refused(known)
        );
        assert_eq!(connect(&mut peers, 2, replacement(21), &members()), LATER);
        files.poll();
        assert!(up(&mut peers).is_empty() && !peers.is_up(NodeId(2)));
        files.poll();
        assert_eq!(up(&mut peers), [2]);
        // Gone when the file is written: its next connection is up at once.
        assert_eq!(connect(&mut peers, 3, founder(30), &members()), LATER);
        assert!(!peers.disconnected(NodeId(3)));
        files.poll();
        assert!(up(&mut peers).is_empty());
        assert_eq!(connect(&mut peers, 3, founder(30), &members()), UP);
    }

    #[test]
    fn a_node_joins_the_group_of_the_first_peer_that_it_hears() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        let nobody = Membership::default();
        let unknown = Directory {
            history: history(0),
            ..joined(40)
        };
        for (id, directory) in [(4, unknown), (2, founder(20)), (3, founder(30))] {
            connect(&mut peers, id, directory, &nobody);
        }
        while files.poll() > 0 {
            peers.take_recorded().expect("it was written");
        }
        peers.join(NodeId(4));
        assert_eq!(files.poll(), 0, "it waits to join as well");
        peers.join(NodeId(2));
        peers.join(NodeId(3));
        assert_eq!(
            peers.history.id,
            HistoryId::NONE,
            "not before it is on disk"
        );
        files.poll();
        let recorded = peers.take_recorded().expect("it was written");
        assert_eq!(recorded.0.group, Some(NewGroup::Joined(HistoryId(7))));
        assert_eq!(peers.disconnect_all(), [4, 2, 3].map(NodeId));
        drop((peers, files));

        // A reset replaces the group, and forgets the peers.
        let (mut peers, mut files) = start(&memory);
        assert_eq!(peers.history.id, HistoryId(7));
        assert_eq!(connect(&mut peers, 2, founder(20), &members()), UP);
        peers.leave(NewGroup::Reset {
            history: HistoryId(9),
            parent: HistoryId(7),
        });
        assert!(peers.history.id == HistoryId(9) && !peers.is_up(NodeId(2)));
        files.poll();
        let recorded = peers.take_recorded().expect("it was written");
        let (history, parent) = (HistoryId(9), HistoryId(7));
        assert_eq!(recorded.0.group, Some(NewGroup::Reset { history, parent }));
        assert!(files.take_reset() && !files.take_reset());
        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(peers.history.id, HistoryId(9));
        let directory = founder(21);
        assert_eq!(connect(&mut peers, 2, directory, &members()), LATER);
    }

    /// A peer that this node has never met, or met with the directory 30, connects with another
    /// one.
    #[test]
    fn the_log_tells_which_directory_votes() {
        let member = |incarnation, votes| Member {
            incarnation: Incarnation(incarnation),
            voter: votes,
            learner: !votes,
            ..Member::voter(NodeId(3), "")
        };
        let (known, later) = (refused, LATER);
        for (member, has_met, directory, expected) in [
            // It has lost its directory, and joins as a new node. This one need not have met it
            // before.
            (Some(member(30, true)), false, waiting(31), known(30)),
            (Some(member(30, true)), false, founder(31), known(30)),
            // It was added again, and this node does not have that entry yet.
            (Some(member(30, true)), false, joined(31), HEARD),
            (Some(member(31, true)), true, joined(31), later),
            // A founder did not join.
            (Some(member(0, true)), false, waiting(31), known(0)),
            (Some(member(0, true)), false, joined(31), HEARD),
            (Some(member(0, true)), false, founder(31), later),
            (Some(member(0, true)), true, founder(31), known(30)),
            (Some(member(0, true)), true, replacement(31), later),
            // It was removed, and comes back in order to be added again.
            (None, true, joined(31), later),
            (Some(member(0, false)), true, joined(31), later),
            (None, true, founder(31), known(30)),
        ] {
            let (mut peers, mut files) = start(&Memory::new(1));
            let others = [Member::voter(NodeId(1), "")].into_iter();
            let members = Membership::new(HistoryId(7), 5, others.chain(member.clone()).collect());
            let members = members.expect("at most two members");
            if has_met {
                connect(&mut peers, 3, founder(30), &Membership::default());
                files.poll();
                peers.take_recorded().expect("it was written");
                peers.disconnected(NodeId(3));
            }
            let admission = connect(&mut peers, 3, directory, &members);
            assert_eq!(admission, expected, "{member:?}, {has_met}, {directory:?}");
            assert!(!peers.contradict(&members));
        }
    }

    /// The node met the peer before the peer lost its directory, and was down while the peer came
    /// back with another one.
    #[test]
    fn a_node_without_a_log_refuses_no_directory() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        let no_log = Membership::default();
        assert_eq!(connect(&mut peers, 3, founder(30), &no_log), LATER);
        files.poll();
        drop((peers, files));

        let (mut peers, _files) = start(&memory);
        assert_eq!(connect(&mut peers, 3, founder(31), &no_log), HEARD);
        assert!(peers.is_only_heard(NodeId(3)) && !peers.contradict(&no_log));
        let with = |incarnation| {
            let voter = Member {
                incarnation: Incarnation(incarnation),
                ..Member::voter(NodeId(3), "")
            };
            Membership::new(HistoryId(7), 1, vec![voter]).expect("one member")
        };
        assert!(peers.contradict(&with(31)));
        assert_eq!(connect(&mut peers, 3, founder(31), &with(31)), LATER);
        let known = 30;
        let refused = refused(known);
        assert_eq!(connect(&mut peers, 3, founder(31), &with(30)), refused);
    }

    #[test]
    fn a_node_that_is_refused_does_not_take_the_place_of_the_member() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        let refused = refused(0);
        assert_eq!(connect(&mut peers, 3, waiting(31), &members()), refused);
        assert_eq!(connect(&mut peers, 2, founder(20), &members()), LATER);
        while files.poll() > 0 {
            peers.take_recorded().expect("it was written");
        }
        peers.disconnected(NodeId(3));
        assert_eq!(connect(&mut peers, 3, founder(30), &members()), LATER);
        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(connect(&mut peers, 3, founder(30), &members()), LATER);
        assert_eq!(connect(&mut peers, 2, founder(20), &members()), UP);
    }

    #[test]
    fn an_empty_voter_does_not_keep_out_the_restored_directory() {
        let (mut peers, _files) = start(&Memory::new(1));
        let founders = (1..=3).map(|id| Member::voter(NodeId(id), ""));
        let restored = Membership::new(HistoryId(7), 0, founders.collect()).expect("three members");
        assert_eq!(connect(&mut peers, 2, waiting(21), &restored), UP);
        peers.disconnected(NodeId(2));
        assert_eq!(connect(&mut peers, 2, founder(20), &restored), LATER);
    }

    #[test]
    fn a_change_of_the_members_can_exclude_a_peer_and_let_it_in_again() {
        let (mut peers, _files) = start(&Memory::new(1));
        let at = |index, member: Option<Member>| {
            Membership::new(HistoryId(7), index, member.into_iter().collect()).expect("valid")
        };
        assert_eq!(connect(&mut peers, 3, joined(31), &at(1, None)), LATER);
        let voter = Member {
            incarnation: Incarnation(30),
            ..Member::voter(NodeId(3), "")
        };
        let (with, without) = (at(2, Some(voter)), at(3, None));
        assert!(peers.contradict(&with) && !peers.contradict(&without));
        let known = 30;
        for (directory, expected) in [(waiting(31), refused(known)), (joined(31), HEARD)] {
            assert_eq!(connect(&mut peers, 3, directory, &with), expected);
            assert!(!peers.contradict(&with) && peers.contradict(&without));
            assert!(!peers.is_up(NodeId(3)), "it does not count");
            assert_eq!(peers.is_only_heard(NodeId(3)), expected == HEARD);
        }
    }

    #[test]
    fn any_number_of_nodes_can_connect() {
        let (mut peers, mut files) = start(&Memory::new(1));
        for id in 2..1000 {
            let expected = if id - 2 < MAX_PEERS as u32 {
                LATER
            } else {
                (None, false)
            };
            assert_eq!(
                connect(&mut peers, id, founder(id.into()), &members()),
                expected,
                "node {id}"
            );
        }
        while files.poll() > 0 {
            peers.take_recorded().expect("the file has room for all");
        }
        assert!(peers.is_up(NodeId(2)) && peers.is_up(NodeId(1 + MAX_PEERS as u32)));
        assert!(!peers.is_up(NodeId(999)) && !peers.disconnected(NodeId(999)));
    }

    #[test]
    fn former_peers_leave_the_file_and_members_stay() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        for id in 2..400 {
            assert_eq!(
                connect(&mut peers, id, founder(id.into()), &members()),
                LATER
            );
            files.poll();
            assert_eq!(up(&mut peers), [id]);
            peers.disconnected(NodeId(id));
        }
        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(peers.peers.len(), MAX_PEERS);
        assert_eq!(connect(&mut peers, 2, founder(21), &members()), refused(2));
    }

    #[test]
    fn an_incarnation_that_cannot_be_written_is_an_error() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        memory.fail_at(memory.steps(), storage::simulated::memory::Fault::Io);
        assert_eq!(connect(&mut peers, 2, founder(20), &members()), LATER);
        files.poll();
        assert!(peers.take_recorded().is_err() && !peers.is_up(NodeId(2)));
    }
}
