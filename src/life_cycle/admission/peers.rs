//! Tracks the admission of each peer (`rules::admit`), and stores the peers' incarnations in the
//! file `peers`.
//!
//! The log names the directories of the voters. Before the log has voter records, and for nodes
//! without a record, the file is the only way to recognise a peer's directory.
//!
//! ```text
//!            ┌─ admitted, and stored before ────▶ up
//!  connected ┼─ admitted ─▶ being stored ───────▶ up, when its incarnation is durable
//!            ├─ heard: it may lead by entries that this node lacks; its promises are dropped
//!            ├─ elsewhere: heard, until the move of its record to its address is committed
//!            └─ refused
//! ```
//!
//! Invariant: a peer is up only once this node would remember the peer's directory after a restart.
//! For example, suppose that A counted B's vote before it stored B's incarnation. A restarts, and B
//! loses its disk. A would then accept B's empty directory as the first one, and B could vote again
//! in the same term. The simulator's check "peers are stored before they count" covers this
//! invariant. The empty voters of a restored group are not stored, and have a rule of their own
//! (`rules::is_empty_voter`).
//!
//! The transfer stage writes the files (`handoff/peer_files.rs`).

use std::sync::Arc;

use storage::{
    Exclusion, ExclusionCause, HistoryId, Incarnation, Member, Membership, StorageError,
};

use crate::config::group::is_restored;
use crate::flow::links::handoff::peer_files::{NewGroup, Update, UpdateRequest};
use crate::life_cycle::members::voter_record_of;
use crate::life_cycle::rules::{self, Admission, Directory, History, Known, VoterRecord};
use crate::types::NodeId;
use crate::wire::member_status::address_number;

/// The most peers that are remembered. A limit is needed because any node of the cluster can
/// connect, and the file's capacity is only a little higher.
const MAX_PEERS: usize = 128;
/// The most *former peers* that are remembered: peers that are neither members nor connected. Some
/// are kept because this node's log may lack the entry that adds such a peer, or may lose the entry
/// that removes it.
const MAX_FORMER_PEERS: usize = 32;

#[derive(Debug)]
struct Peer {
    id: NodeId,
    /// The directory by which this node knows the peer; `NONE` if it has stored none.
    incarnation: Incarnation,
    /// `incarnation` is not on disk yet. Invariant: while this is set, an update is in flight, and
    /// the peer is not up.
    is_recording: bool,
    /// The directory that the peer has announced last. It differs from `incarnation` if the peer is
    /// refused.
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

/// The peers that this node remembers, and the node's own history.
pub(super) struct Peers {
    /// This node's id.
    own: NodeId,
    /// In the order in which the peers were added. Invariant: each node id occurs at most once.
    peers: Vec<Peer>,
    /// The lines of this node's list that the members lack, each as a node id and the checksum of
    /// an address.
    listed: Box<[(NodeId, u32)]>,
    /// The peers for which [`Known::is_moving`] holds, among the members that the caller passes.
    pub(super) moving: Box<[NodeId]>,
    /// An exclusion of this node that is not on disk yet. Invariant: a process excludes its node at
    /// most once.
    exclusion: Option<Box<(Exclusion, ExclusionCause)>>,
    /// The history that this directory belongs to. Invariant: a final id changes only by a reset,
    /// by giving up the bootstrap, or from `NONE` by joining.
    pub(super) history: History,
    /// A change of this directory's group that is not on disk yet.
    new_group: Option<NewGroup>,
    request: Arc<UpdateRequest>,
    /// An update of the files is in flight. Invariant: at most one is, and later changes wait for
    /// the next update.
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

    /// The directory by which this node knows the peer, or `NONE`.
    pub(super) fn met(&self, id: NodeId) -> Incarnation {
        self.find(id)
            .map_or(Incarnation::NONE, |peer| peer.incarnation)
    }

    /// Gathers what this node knows about the peer, and applies `rules::admit`.
    fn decide(&self, peer: &Peer, members: &Membership) -> Admission {
        let voters = members.members().iter();
        let voters = voters.filter(|one| one.voter || one.outgoing);
        let voter = voters.clone().find(|one| one.id == peer.id);
        let voter_record = voter_record_of(members, peer.id);
        let address = |member: &Member| address_number(&member.address);
        let votes = members.member(self.own).is_some_and(|it| it.voter);
        let learner = members
            .member(peer.id)
            .filter(|it| !it.voter && !it.outgoing);
        let located = voter
            .filter(|it| it.has_confirmed_address())
            .or(learner.filter(|_| voter_record == VoterRecord::None));
        let known = Known {
            voter_record,
            met: peer.incarnation,
            has_members: !members.members().is_empty(),
            is_restored: voter_record == VoterRecord::InitialMember && is_restored(members),
            is_pair: votes && voter.is_some() && voters.count() == 2,
            address: located.map(address),
            is_moving: self.moving.contains(&peer.id),
        };
        rules::admit(&known, &peer.directory)
    }

    /// Decides about a peer that has connected, and begins to store a new incarnation if the peer
    /// is admitted. `members` are the effective members. Returns `None` if the peer is not heard
    /// because too many peers are remembered.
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
        // An empty voter is admitted, but not stored. If the voter's restored directory starts
        // later, a stored empty directory would keep it out.
        let is_empty_voter =
            voter_record_of(members, id) == VoterRecord::InitialMember && directory.has_joined;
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

    /// Forgets the oldest former peers, to free space for a new peer. The file follows when the new
    /// peer is stored.
    fn forget_former_peers(&mut self, members: &Membership) {
        let is_former = |peer: &Peer| peer.admission.is_none() && members.member(peer.id).is_none();
        let count = self.peers.iter().filter(|peer| is_former(peer)).count();
        let lacking = (self.peers.len() + 1).saturating_sub(MAX_PEERS);
        // Without voter records, only this list tells a member's directory from a wiped one. So as
        // many peers as possible are kept.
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

    /// Replaces this node's history if that is tentative. Returns whether the history has changed.
    pub(super) fn follow(&mut self, history: History) -> bool {
        self.history.is_tentative && std::mem::replace(&mut self.history, history) != history
    }

    /// Gives this node's history a final id.
    fn commit_history(&mut self, id: HistoryId) {
        self.history = History {
            id,
            is_tentative: false,
        };
    }

    /// The directory that the peer last announced.
    pub(super) fn directory(&self, id: NodeId) -> Directory {
        self.find(id).map(|it| it.directory).unwrap_or_default()
    }

    /// Records that the peer has announced another history on the same connection.
    pub(super) fn amend(&mut self, id: NodeId, history: History) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.directory.history = history;
        }
    }

    /// Begins to store the peer's history id as this node's own. Does nothing if the peer's id is
    /// not final, or if another change of the group is being stored. The node must be waiting to
    /// join.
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

    /// Forgets all peers, because this node resets its members or gives up the bootstrap. A reset
    /// changes the history id at once, so that the former members are refused from this moment on.
    pub(super) fn leave(&mut self, group: NewGroup) {
        assert!(
            !matches!(group, NewGroup::Joined(_)),
            "{group:?} is no departure"
        );
        self.peers.clear();
        if let NewGroup::Reset { history, .. } = group {
            self.commit_history(history);
        }
        self.new_group = Some(group);
        self.update();
    }

    /// Whether this node has given up the bootstrap, and that decision is not on disk yet.
    pub(super) fn is_giving_up(&self) -> bool {
        matches!(self.new_group, Some(NewGroup::GivenUp { .. }))
    }

    /// Whether `members` would change the admission of a connected peer: an admitted peer would not
    /// be admitted, or the reverse.
    pub(super) fn contradict(&self, members: &Membership) -> bool {
        self.peers.iter().any(|peer| match peer.admission {
            None => false,
            Some(was @ (Admission::Admitted | Admission::Elsewhere)) => {
                self.decide(peer, members) != was
            }
            Some(_) => self.decide(peer, members) == Admission::Admitted,
        })
    }

    /// The connected peers whose voter records have moved to their addresses.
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

    /// Marks the peer as disconnected. Returns whether the peer was up.
    pub(super) fn disconnected(&mut self, id: NodeId) -> bool {
        self.peers
            .iter_mut()
            .any(|it| it.id == id && it.disconnect())
    }

    pub(super) fn is_up(&self, id: NodeId) -> bool {
        self.find(id).is_some_and(Peer::is_up)
    }

    /// Whether this node hears the peer, but drops the peer's promises.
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

    /// Begins to store that this node is excluded.
    pub(super) fn exclude(&mut self, exclusion: Exclusion, cause: ExclusionCause) {
        assert_eq!(
            self.exclusion, None,
            "{exclusion:?} is the second exclusion"
        );
        self.exclusion = Some(Box::new((exclusion, cause)));
        self.update();
    }

    /// Requests one write of all changes that are not on disk. If an update is in flight,
    /// [`take_recorded`](Self::take_recorded) makes the request afterwards.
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

    /// Takes the update that has become durable, and returns it with the peers that are up as a
    /// result. An error means that this node cannot remember its peers, and has to stop.
    pub(super) fn take_recorded(&mut self) -> Result<(Update, Vec<NodeId>), StorageError> {
        let Some(mut update) = self.request.take_answer().transpose()? else {
            return Ok(Default::default());
        };
        assert!(self.is_updating, "{update:?} was not requested");
        self.is_updating = false;
        self.exclusion.take_if(|_| update.exclusion.is_some());
        // The group or a peer's directory may have changed again during the write. Only a value
        // that is still current counts as stored.
        update.group = self.new_group.take_if(|it| update.group == Some(*it));
        match update.group {
            Some(NewGroup::Joined(history)) => self.commit_history(history),
            Some(NewGroup::GivenUp { .. }) => self.commit_history(HistoryId::NONE),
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

    /// The initial members 1 to 3.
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

    /// The directory of an initial member.
    fn initial_member(incarnation: u64) -> Directory {
        Directory {
            incarnation: Incarnation(incarnation),
            history: history(7),
            ..Directory::default()
        }
    }

    fn replacement(incarnation: u64) -> Directory {
        Directory {
            replaces: true,
            ..initial_member(incarnation)
        }
    }

    /// The directory of a node that a leader has added.
    fn joined(incarnation: u64) -> Directory {
        Directory {
            has_joined: true,
            ..initial_member(incarnation)
        }
    }

    /// The directory of a node that waits to join.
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
        assert_eq!(
            connect(&mut peers, 2, initial_member(20), &members()),
            LATER
        );
        assert_eq!(
            connect(&mut peers, 3, initial_member(30), &members()),
            LATER
        );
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
        assert_eq!(connect(&mut peers, 2, initial_member(20), &members()), UP);
        let known = 30;
        assert_eq!(
            connect(&mut peers, 3, initial_member(31), &members()),
            refused(known)
        );
        assert!(!peers.is_up(NodeId(3)) && !peers.disconnected(NodeId(3)));
    }

    #[test]
    fn a_peer_that_changes_while_it_is_recorded_is_not_up_too_early() {
        let (mut peers, mut files) = start(&Memory::new(1));
        assert_eq!(
            connect(&mut peers, 2, initial_member(20), &members()),
            LATER
        );
        assert!(!peers.disconnected(NodeId(2)), "it was never up");
        // Another directory than the one that is being written.
        let known = 20;
        assert_eq!(
            connect(&mut peers, 2, initial_member(21), &members()),
            refused(known)
        );
        assert_eq!(connect(&mut peers, 2, replacement(21), &members()), LATER);
        files.poll();
        assert!(up(&mut peers).is_empty() && !peers.is_up(NodeId(2)));
        files.poll();
        assert_eq!(up(&mut peers), [2]);
        // Gone when the file is written: its next connection is up at once.
        assert_eq!(
            connect(&mut peers, 3, initial_member(30), &members()),
            LATER
        );
        assert!(!peers.disconnected(NodeId(3)));
        files.poll();
        assert!(up(&mut peers).is_empty());
        assert_eq!(connect(&mut peers, 3, initial_member(30), &members()), UP);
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
        for (id, directory) in [
            (4, unknown),
            (2, initial_member(20)),
            (3, initial_member(30)),
        ] {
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
        assert_eq!(connect(&mut peers, 2, initial_member(20), &members()), UP);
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
        let directory = initial_member(21);
        assert_eq!(connect(&mut peers, 2, directory, &members()), LATER);
    }

    /// A peer connects with the directory 31. This node has never met the peer, or has met it with
    /// the directory 30.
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
            // The peer has lost its directory. The log tells that even to a node that has never met
            // the peer.
            (Some(member(30, true)), false, waiting(31), known(30)),
            (Some(member(30, true)), false, initial_member(31), known(30)),
            // A leader has added the peer again, and this node lacks that entry.
            (Some(member(30, true)), false, joined(31), HEARD),
            (Some(member(31, true)), true, joined(31), later),
            // The log expects an initial member, and a node that has joined is none.
            (Some(member(0, true)), false, waiting(31), known(0)),
            (Some(member(0, true)), false, joined(31), HEARD),
            (Some(member(0, true)), false, initial_member(31), later),
            (Some(member(0, true)), true, initial_member(31), known(30)),
            (Some(member(0, true)), true, replacement(31), later),
            // The peer was removed, and returns to be added again.
            (None, true, joined(31), later),
            (Some(member(0, false)), true, joined(31), later),
            (None, true, initial_member(31), known(30)),
        ] {
            let (mut peers, mut files) = start(&Memory::new(1));
            let others = [Member::voter(NodeId(1), "")].into_iter();
            let members = Membership::new(HistoryId(7), 5, others.chain(member.clone()).collect());
            let members = members.expect("at most two members");
            if has_met {
                connect(&mut peers, 3, initial_member(30), &Membership::default());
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
        assert_eq!(connect(&mut peers, 3, initial_member(30), &no_log), LATER);
        files.poll();
        drop((peers, files));

        let (mut peers, _files) = start(&memory);
        assert_eq!(connect(&mut peers, 3, initial_member(31), &no_log), HEARD);
        assert!(peers.is_only_heard(NodeId(3)) && !peers.contradict(&no_log));
        let with = |incarnation| {
            let voter = Member {
                incarnation: Incarnation(incarnation),
                ..Member::voter(NodeId(3), "")
            };
            Membership::new(HistoryId(7), 1, vec![voter]).expect("one member")
        };
        assert!(peers.contradict(&with(31)));
        assert_eq!(connect(&mut peers, 3, initial_member(31), &with(31)), LATER);
        let known = 30;
        let refused = refused(known);
        assert_eq!(
            connect(&mut peers, 3, initial_member(31), &with(30)),
            refused
        );
    }

    #[test]
    fn a_node_that_is_refused_does_not_take_the_place_of_the_member() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        let refused = refused(0);
        assert_eq!(connect(&mut peers, 3, waiting(31), &members()), refused);
        assert_eq!(
            connect(&mut peers, 2, initial_member(20), &members()),
            LATER
        );
        while files.poll() > 0 {
            peers.take_recorded().expect("it was written");
        }
        peers.disconnected(NodeId(3));
        assert_eq!(
            connect(&mut peers, 3, initial_member(30), &members()),
            LATER
        );
        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(
            connect(&mut peers, 3, initial_member(30), &members()),
            LATER
        );
        assert_eq!(connect(&mut peers, 2, initial_member(20), &members()), UP);
    }

    #[test]
    fn an_empty_voter_does_not_keep_out_the_restored_directory() {
        let (mut peers, _files) = start(&Memory::new(1));
        let initial_members = (1..=3).map(|id| Member::voter(NodeId(id), ""));
        let restored =
            Membership::new(HistoryId(7), 0, initial_members.collect()).expect("three members");
        assert_eq!(connect(&mut peers, 2, waiting(21), &restored), UP);
        peers.disconnected(NodeId(2));
        assert_eq!(connect(&mut peers, 2, initial_member(20), &restored), LATER);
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
                connect(&mut peers, id, initial_member(id.into()), &members()),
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
                connect(&mut peers, id, initial_member(id.into()), &members()),
                LATER
            );
            files.poll();
            assert_eq!(up(&mut peers), [id]);
            peers.disconnected(NodeId(id));
        }
        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(peers.peers.len(), MAX_PEERS);
        assert_eq!(
            connect(&mut peers, 2, initial_member(21), &members()),
            refused(2)
        );
    }

    #[test]
    fn an_incarnation_that_cannot_be_written_is_an_error() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        memory.fail_at(memory.steps(), storage::simulated::memory::Fault::Io);
        assert_eq!(
            connect(&mut peers, 2, initial_member(20), &members()),
            LATER
        );
        files.poll();
        assert!(peers.take_recorded().is_err() && !peers.is_up(NodeId(2)));
    }
}
