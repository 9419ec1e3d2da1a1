//! Peer admission: decides which peers the consensus stage hears, by `life_cycle::admit`. The log names the directories of the voters.
//! Until it does, and for other nodes, the directory counts with which the peer has connected first.
//!
//! ```text
//!            ┌─ admitted, and met before ───────▶ up
//!  connected ┼─ admitted ─▶ being recorded ─────▶ up, when its incarnation is durable
//!            ├─ heard: it may lead by entries that this node lacks, and its promises are dropped
//!            ├─ elsewhere: heard, until its seat moves to its address
//!            └─ refused
//! ```
//!
//! Invariant: nothing that a peer says counts before a restart of this node would remember who said it. Otherwise a peer that loses
//! its directory could promise the opposite, and this node would not notice. The transfer stage writes the files (`handoff/peer_files.rs`).

use std::sync::Arc;

use storage::{Exclusion, ExclusionCause, Membership, StorageError};

use crate::config::group::is_restored;
use crate::flow::handoff::peer_files::{NewGroup, Update, UpdateRequest};
use crate::flow::members::seat_of;
use crate::life_cycle::{self, Directory, History, Known, Seat};
use crate::wire::level::Level;
use crate::wire::member_status::address_number;

/// Maximum peers that are remembered. Any node of the cluster can connect, and the file has room for a few more than these.
const MAX_PEERS: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    /// Connected, and its incarnation is not on disk yet.
    Recording,
    Up,
    /// Connected, and what it promises does not count.
    Heard,
    /// The same, because it is not at its seat's address.
    Elsewhere,
    Refused,
}

#[derive(Debug)]
struct Peer {
    id: u64,
    /// The incarnation by which this node knows the peer; 0 if it has only refused the peer.
    incarnation: u64,
    is_recorded: bool,
    /// The directory with which the peer has connected last.
    directory: Directory,
    state: State,
}

/// The answer to a peer that has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Up,
    /// When [`Peers::take_recorded`] reports it.
    Later,
    /// The peer is heard, but its promises do not count.
    Heard,
    /// The same, because it is not at its seat's address.
    Elsewhere,
    /// This node knows the peer with the directory `known`.
    Refused {
        known: u64,
    },
    /// The peer is not heard: there are too many others.
    TooMany,
}

/// The updates that have become durable.
#[derive(Debug, Default)]
pub(crate) struct Recorded {
    /// Peers that are up from now on.
    pub(crate) up: Vec<u64>,
    pub(crate) exclusion: Option<(Exclusion, ExclusionCause)>,
    pub(crate) group: Option<NewGroup>,
}

pub(crate) struct Peers {
    /// This node's id.
    own: u32,
    peers: Vec<Peer>,
    /// The lines of this node's list that the members do not have: the id, and the checksum of the address.
    listed: Box<[(u64, u32)]>,
    /// An exclusion of this node that is not on disk yet.
    exclusion: Option<Box<(Exclusion, ExclusionCause)>>,
    /// The history that this directory belongs to.
    history: History,
    /// Another one that is not on disk yet.
    new_group: Option<NewGroup>,
    request: Arc<UpdateRequest>,
    /// An update has been requested and not answered.
    is_updating: bool,
    /// The lowest level that a peer has announced to this process.
    level: Level,
}

impl Peers {
    /// `known`: the peers on disk, each with the incarnation of its directory.
    pub(crate) fn new(
        own: u32,
        known: Vec<(u64, u64)>,
        history: History,
        request: Arc<UpdateRequest>,
    ) -> Self {
        let peer = |(id, incarnation)| Peer {
            id,
            incarnation,
            is_recorded: true,
            directory: Directory::default(),
            state: State::Down,
        };
        Self {
            peers: known.into_iter().map(peer).collect(),
            listed: Box::default(),
            exclusion: None,
            own,
            history,
            new_group: None,
            request,
            is_updating: false,
            level: Level::OWN,
        }
    }

    pub(crate) fn note_level(&mut self, level: Level) {
        self.level = self.level.min(level);
    }

    pub(crate) fn set_listed(&mut self, lines: &[(u64, String)]) {
        self.listed = lines
            .iter()
            .map(|(id, it)| (*id, address_number(it)))
            .collect();
    }

    fn listed(&self, id: u64) -> Option<u32> {
        self.listed.iter().find(|it| it.0 == id).map(|it| it.1)
    }

    fn admission(&self, peer: &Peer, members: &Membership) -> life_cycle::Admission {
        let voters = members.members().iter();
        let voters = voters.filter(|one| one.voter || one.outgoing);
        let voter = voters.clone().find(|one| one.id == peer.id);
        let seat = seat_of(members, peer.id);
        let logged = members
            .member(peer.id)
            .map(|it| address_number(&it.address));
        let known = Known {
            seat,
            met: peer.incarnation,
            has_members: !members.members().is_empty(),
            is_restored: seat == Seat::Founder && is_restored(members),
            is_pair: members.member(self.own.into()).is_some_and(|it| it.voter)
                && voters.count() == 2
                && voter.is_some(),
            address: voter
                .filter(|it| it.has_confirmed_address())
                .map(|it| address_number(&it.address)),
            listed: logged
                .filter(|it| *it == peer.directory.place.address)
                .or(self.listed(peer.id)),
        };
        life_cycle::admit(&known, &peer.directory)
    }

    /// A peer has connected. `members`: those in force.
    pub(crate) fn connected(
        &mut self,
        id: u64,
        directory: Directory,
        members: &Membership,
    ) -> Admission {
        let at = self.peers.iter().position(|peer| peer.id == id);
        if at.is_none() && self.peers.len() >= MAX_PEERS {
            return Admission::TooMany;
        }
        let at = at.unwrap_or_else(|| {
            self.peers.reserve_exact(1); // There are few.
            self.peers.push(Peer {
                id,
                incarnation: 0,
                is_recorded: true,
                directory,
                state: State::Down,
            });
            self.peers.len() - 1
        });
        self.peers[at].directory = directory;
        let admission = self.admission(&self.peers[at], members);
        let peer = &mut self.peers[at];
        match admission {
            life_cycle::Admission::Admitted => {}
            life_cycle::Admission::Elsewhere => {
                peer.state = State::Elsewhere;
                return Admission::Elsewhere;
            }
            life_cycle::Admission::Heard => {
                peer.state = State::Heard;
                return Admission::Heard;
            }
            life_cycle::Admission::Refused { known } => {
                peer.state = State::Refused;
                return Admission::Refused { known };
            }
        }
        // Any stand-in is admitted. Remembering it would keep out the restored directory, should that return.
        let is_stand_in = seat_of(members, id) == Seat::Founder && directory.has_joined;
        if peer.incarnation != directory.incarnation && !is_stand_in {
            (peer.incarnation, peer.is_recorded) = (directory.incarnation, false);
        }
        if peer.is_recorded {
            peer.state = State::Up;
            return Admission::Up;
        }
        peer.state = State::Recording;
        self.update();
        Admission::Later
    }

    pub(crate) fn history(&self) -> History {
        self.history
    }

    /// Replaces a tentative history. Returns whether that is a change.
    pub(crate) fn follow(&mut self, history: History) -> bool {
        self.history.is_tentative && std::mem::replace(&mut self.history, history) != history
    }

    /// Gives this node's history its permanent number.
    fn settle(&mut self, number: u64) {
        self.history = History {
            number,
            is_tentative: false,
        };
    }

    /// As the peer has announced it last.
    pub(crate) fn directory(&self, id: u64) -> Directory {
        let peer = self.peers.iter().find(|peer| peer.id == id);
        peer.map_or(Directory::default(), |peer| peer.directory)
    }

    pub(crate) fn amend(&mut self, id: u64, history: History) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.directory.history = history;
        }
    }

    /// This directory joins the group of a peer, unless it is about to join one already.
    pub(crate) fn join(&mut self, id: u64) {
        let History {
            number: group,
            is_tentative,
        } = self.directory(id).history;
        if group != 0 && !is_tentative && self.new_group.is_none() {
            self.new_group = Some(NewGroup::Joined(group));
            self.update();
        }
    }

    /// This node goes on alone, as a new group: it forgets its peers.
    pub(crate) fn reset(&mut self, parent: u64, number: u64) {
        self.peers.clear();
        self.settle(number);
        self.new_group = Some(NewGroup::Reset { number, parent });
        self.update();
    }

    /// This node gives up founding, and waits to join a group of this cluster: it forgets its peers. `list` stands for its list.
    pub(crate) fn give_up(&mut self, cluster: u64, list: u32, generation: Option<u16>) {
        self.peers.clear();
        self.new_group = Some(NewGroup::GivenUp {
            cluster,
            list,
            generation,
        });
        self.update();
    }

    /// Whether that is not on disk yet.
    pub(crate) fn is_giving_up(&self) -> bool {
        matches!(self.new_group, Some(NewGroup::GivenUp { .. }))
    }

    /// Whether a connected peer is up that these members exclude, or the other way round.
    pub(crate) fn contradict(&self, members: &Membership) -> bool {
        self.peers.iter().any(|peer| {
            let admission = || self.admission(peer, members);
            match peer.state {
                State::Down => false,
                State::Recording | State::Up => admission() != life_cycle::Admission::Admitted,
                State::Heard | State::Refused => admission() == life_cycle::Admission::Admitted,
                State::Elsewhere => admission() != life_cycle::Admission::Elsewhere,
            }
        })
    }

    /// The connected peers whose seats have moved to their addresses.
    pub(crate) fn arrivals(&self, members: &Membership) -> Vec<(u64, Directory)> {
        let elsewhere = self.peers.iter().filter(|it| it.state == State::Elsewhere);
        let admitted =
            elsewhere.filter(|it| self.admission(it, members) == life_cycle::Admission::Admitted);
        admitted.map(|peer| (peer.id, peer.directory)).collect()
    }

    /// Takes all peers as disconnected. Returns those that were up.
    pub(crate) fn disconnect_all(&mut self) -> Vec<u64> {
        let peers = self.peers.iter_mut();
        let was_up = |peer: &mut Peer| {
            let state = std::mem::replace(&mut peer.state, State::Down);
            (state == State::Up).then_some(peer.id)
        };
        peers.filter_map(was_up).collect()
    }

    /// Returns whether the peer was up.
    pub(crate) fn disconnected(&mut self, id: u64) -> bool {
        let peer = self.peers.iter_mut().find(|peer| peer.id == id);
        peer.is_some_and(|peer| std::mem::replace(&mut peer.state, State::Down) == State::Up)
    }

    pub(crate) fn is_up(&self, id: u64) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|peer| peer.id == id && peer.state == State::Up)
    }

    /// Whether the peer is heard although what it promises does not count.
    pub(crate) fn is_only_heard(&self, id: u64) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|peer| peer.id == id && matches!(peer.state, State::Heard | State::Elsewhere))
    }

    /// Whether the peer does not count because it has left its seat's address.
    pub(crate) fn has_moved(&self, id: u64) -> bool {
        let mut elsewhere = self.peers.iter().filter(|it| it.state == State::Elsewhere);
        elsewhere.any(|peer| peer.id == id && peer.directory.place.has_moved())
    }

    /// Whether the peer runs at the address that these members have for it. A new directory does too, unless the list has another.
    pub(crate) fn is_in_place(&self, id: u64, members: &Membership) -> bool {
        let found = self.peers.iter().find(|peer| peer.id == id);
        found.zip(members.member(id)).is_some_and(|(peer, member)| {
            let is_new = peer.state == State::Refused && self.listed(id).is_none();
            (is_new || matches!(peer.state, State::Up | State::Recording))
                && peer.directory.place.is_at(address_number(&member.address))
        })
    }

    /// Records that this node is excluded.
    pub(crate) fn exclude(&mut self, exclusion: Exclusion, cause: ExclusionCause) {
        self.exclusion = Some(Box::new((exclusion, cause)));
        self.update();
    }

    /// Requests that everything new is recorded, unless an earlier update is still being written.
    fn update(&mut self) {
        let new = self.peers.iter().filter(|peer| !peer.is_recorded);
        let update = Update {
            incarnations: new.map(|peer| (peer.id, peer.incarnation)).collect(),
            exclusion: self.exclusion.as_deref().copied(),
            group: self.new_group,
            level: self.level,
        };
        let is_due =
            !update.incarnations.is_empty() || update.exclusion.is_some() || update.group.is_some();
        if is_due && !self.is_updating {
            self.is_updating = true;
            self.request.send(update);
        }
    }

    pub(crate) fn has_recorded(&self) -> bool {
        self.request.is_answered()
    }

    /// Takes the updates that have become durable since the last call. An error means that this node cannot remember its peers.
    pub(crate) fn take_recorded(&mut self) -> Result<Recorded, StorageError> {
        let mut recorded = Recorded::default();
        let Some(answer) = self.request.take_answer() else {
            return Ok(recorded);
        };
        let update = answer?;
        self.is_updating = false;
        recorded.exclusion = update.exclusion;
        if update.exclusion.is_some() {
            self.exclusion = None;
        }
        if update.group.is_some() && update.group == self.new_group {
            recorded.group = self.new_group.take();
            match recorded.group {
                Some(NewGroup::Joined(group)) => self.settle(group),
                Some(NewGroup::GivenUp { .. }) => self.settle(0),
                _ => {}
            }
        }
        for peer in &mut self.peers {
            // It may have been replaced meanwhile.
            if !update.incarnations.contains(&(peer.id, peer.incarnation)) {
                continue;
            }
            peer.is_recorded = true;
            if peer.state == State::Recording {
                peer.state = State::Up;
                recorded.up.push(peer.id);
            }
        }
        self.update();
        Ok(recorded)
    }
}

#[cfg(test)]
mod tests {
    use ringbuf::Sleeper;
    use storage::{Log, Member, Memory, Options};

    use super::*;
    use crate::flow::handoff::peer_files::PeerFiles;

    /// The founders 1 to 3.
    fn members() -> Membership {
        let members = (1..=3).map(|id| Member::voter(id, ""));
        Membership::new(7, 1, members.collect()).expect("three members")
    }

    fn history(number: u64) -> History {
        History {
            number,
            is_tentative: false,
        }
    }

    /// The directory of a founder.
    fn founder(incarnation: u64) -> Directory {
        Directory {
            incarnation,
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
        let opened = Log::open(memory.clone(), Options::default(), 1, 1, 1);
        let log = opened.expect("an empty directory").0;
        let known = log.known_peers();
        let peers = Peers::new(1, known.list(), history(known.founding()), request.clone());
        (peers, PeerFiles::new(&log, (1, 1), request, None))
    }

    fn up(peers: &mut Peers) -> Vec<u64> {
        peers.take_recorded().expect("it was written").up
    }

    #[test]
    fn a_new_peer_is_up_once_its_incarnation_is_on_disk() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        assert_eq!(
            peers.connected(2, founder(20), &members()),
            Admission::Later
        );
        assert_eq!(
            peers.connected(3, founder(30), &members()),
            Admission::Later
        );
        assert!(!peers.is_up(2) && up(&mut peers).is_empty());
        assert_eq!(files.poll(), 1);
        assert_eq!(up(&mut peers), [2]);
        // The second update holds what came during the first.
        assert!(peers.is_up(2) && !peers.is_up(3));
        assert_eq!(files.poll(), 1);
        assert_eq!(up(&mut peers), [3]);
        assert_eq!(files.poll(), 0);

        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(peers.connected(2, founder(20), &members()), Admission::Up);
        let known = 30;
        assert_eq!(
            peers.connected(3, founder(31), &members()),
            Admission::Refused { known }
        );
        assert!(!peers.is_up(3) && !peers.disconnected(3));
    }

    #[test]
    fn a_peer_that_changes_while_it_is_recorded_is_not_up_too_early() {
        let (mut peers, mut files) = start(&Memory::new(1));
        assert_eq!(
            peers.connected(2, founder(20), &members()),
            Admission::Later
        );
        assert!(!peers.disconnected(2), "it was never up");
        // Another directory than the one that is being written.
        let known = 20;
        assert_eq!(
            peers.connected(2, founder(21), &members()),
            Admission::Refused { known }
        );
        assert_eq!(
            peers.connected(2, replacement(21), &members()),
            Admission::Later
        );
        files.poll();
        assert!(up(&mut peers).is_empty() && !peers.is_up(2));
        files.poll();
        assert_eq!(up(&mut peers), [2]);
        // Gone when the file is written: its next connection is up at once.
        assert_eq!(
            peers.connected(3, founder(30), &members()),
            Admission::Later
        );
        assert!(!peers.disconnected(3));
        files.poll();
        assert!(up(&mut peers).is_empty());
        assert_eq!(peers.connected(3, founder(30), &members()), Admission::Up);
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
            peers.connected(id, directory, &nobody);
        }
        while files.poll() > 0 {
            peers.take_recorded().expect("it was written");
        }
        peers.join(4);
        assert_eq!(files.poll(), 0, "it waits to join as well");
        peers.join(2);
        peers.join(3);
        assert_eq!({ peers.history().number }, 0, "not before it is on disk");
        files.poll();
        let recorded = peers.take_recorded().expect("it was written");
        assert_eq!(recorded.group, Some(NewGroup::Joined(7)));
        assert_eq!(peers.disconnect_all(), [4, 2, 3]);
        drop((peers, files));

        // A reset replaces the group, and forgets the peers.
        let (mut peers, mut files) = start(&memory);
        assert_eq!({ peers.history().number }, 7);
        assert_eq!(peers.connected(2, founder(20), &members()), Admission::Up);
        peers.reset(7, 9);
        assert!(peers.history().number == 9 && !peers.is_up(2));
        files.poll();
        let recorded = peers.take_recorded().expect("it was written");
        let (number, parent) = (9, 7);
        assert_eq!(recorded.group, Some(NewGroup::Reset { number, parent }));
        assert!(files.take_reset() && !files.take_reset());
        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!({ peers.history().number }, 9);
        let directory = founder(21);
        assert_eq!(peers.connected(2, directory, &members()), Admission::Later);
    }

    /// A peer that this node has never met, or met with the directory 30, connects with another one.
    #[test]
    fn the_log_tells_which_directory_votes() {
        let member = |incarnation, votes| Member {
            incarnation,
            voter: votes,
            learner: !votes,
            ..Member::voter(3, "")
        };
        let (known, later) = (|known| Admission::Refused { known }, Admission::Later);
        for (member, has_met, directory, expected) in [
            // It has lost its directory, and joins as a new node. This one need not have met it before.
            (Some(member(30, true)), false, waiting(31), known(30)),
            (Some(member(30, true)), false, founder(31), known(30)),
            // It was added again, and this node does not have that entry yet.
            (Some(member(30, true)), false, joined(31), Admission::Heard),
            (Some(member(31, true)), true, joined(31), later),
            // A founder did not join.
            (Some(member(0, true)), false, waiting(31), known(0)),
            (Some(member(0, true)), false, joined(31), Admission::Heard),
            (Some(member(0, true)), false, founder(31), later),
            (Some(member(0, true)), true, founder(31), known(30)),
            (Some(member(0, true)), true, replacement(31), later),
            // It was removed, and comes back in order to be added again.
            (None, true, joined(31), later),
            (Some(member(0, false)), true, joined(31), later),
            (None, true, founder(31), known(30)),
        ] {
            let (mut peers, mut files) = start(&Memory::new(1));
            let others = [Member::voter(1, "")].into_iter();
            let members = Membership::new(7, 5, others.chain(member.clone()).collect());
            let members = members.expect("at most two members");
            if has_met {
                peers.connected(3, founder(30), &Membership::default());
                files.poll();
                peers.take_recorded().expect("it was written");
                peers.disconnected(3);
            }
            let admission = peers.connected(3, directory, &members);
            assert_eq!(admission, expected, "{member:?}, {has_met}, {directory:?}");
            assert!(!peers.contradict(&members));
        }
    }

    /// The node met the peer before the peer lost its directory, and was down while the peer came back with another one.
    #[test]
    fn a_node_without_a_log_refuses_no_directory() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        let no_log = Membership::default();
        assert_eq!(peers.connected(3, founder(30), &no_log), Admission::Later);
        files.poll();
        drop((peers, files));

        let (mut peers, _files) = start(&memory);
        assert_eq!(peers.connected(3, founder(31), &no_log), Admission::Heard);
        assert!(peers.is_only_heard(3) && !peers.contradict(&no_log));
        let with = |incarnation| {
            let voter = Member {
                incarnation,
                ..Member::voter(3, "")
            };
            Membership::new(7, 1, vec![voter]).expect("one member")
        };
        assert!(peers.contradict(&with(31)));
        assert_eq!(peers.connected(3, founder(31), &with(31)), Admission::Later);
        let known = 30;
        let refused = Admission::Refused { known };
        assert_eq!(peers.connected(3, founder(31), &with(30)), refused);
    }

    #[test]
    fn a_node_that_is_refused_does_not_take_the_place_of_the_member() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        let refused = Admission::Refused { known: 0 };
        assert_eq!(peers.connected(3, waiting(31), &members()), refused);
        assert_eq!(
            peers.connected(2, founder(20), &members()),
            Admission::Later
        );
        while files.poll() > 0 {
            peers.take_recorded().expect("it was written");
        }
        peers.disconnected(3);
        assert_eq!(
            peers.connected(3, founder(30), &members()),
            Admission::Later
        );
        drop((peers, files));
        let (mut peers, _files) = start(&memory);
        assert_eq!(
            peers.connected(3, founder(30), &members()),
            Admission::Later
        );
        assert_eq!(peers.connected(2, founder(20), &members()), Admission::Up);
    }

    #[test]
    fn a_stand_in_does_not_keep_out_the_restored_directory() {
        let (mut peers, _files) = start(&Memory::new(1));
        let founders = (1..=3).map(|id| Member::voter(id, ""));
        let restored = Membership::new(7, 0, founders.collect()).expect("three members");
        assert_eq!(peers.connected(2, waiting(21), &restored), Admission::Up);
        peers.disconnected(2);
        assert_eq!(peers.connected(2, founder(20), &restored), Admission::Later);
    }

    #[test]
    fn a_change_of_the_members_can_exclude_a_peer_and_let_it_in_again() {
        let (mut peers, _files) = start(&Memory::new(1));
        let at = |index, member: Option<Member>| {
            Membership::new(7, index, member.into_iter().collect()).expect("valid")
        };
        assert_eq!(
            peers.connected(3, joined(31), &at(1, None)),
            Admission::Later
        );
        let voter = Member {
            incarnation: 30,
            ..Member::voter(3, "")
        };
        let (with, without) = (at(2, Some(voter)), at(3, None));
        assert!(peers.contradict(&with) && !peers.contradict(&without));
        let known = 30;
        for (directory, expected) in [
            (waiting(31), Admission::Refused { known }),
            (joined(31), Admission::Heard),
        ] {
            assert_eq!(peers.connected(3, directory, &with), expected);
            assert!(!peers.contradict(&with) && peers.contradict(&without));
            assert!(!peers.is_up(3), "it does not count");
            assert_eq!(peers.is_only_heard(3), expected == Admission::Heard);
        }
    }

    #[test]
    fn any_number_of_nodes_can_connect() {
        let (mut peers, mut files) = start(&Memory::new(1));
        for id in 2..1000 {
            let expected = match id - 2 < MAX_PEERS as u64 {
                true => Admission::Later,
                false => Admission::TooMany,
            };
            assert_eq!(
                peers.connected(id, founder(id), &members()),
                expected,
                "node {id}"
            );
        }
        while files.poll() > 0 {
            peers.take_recorded().expect("the file has room for all");
        }
        assert!(peers.is_up(2) && peers.is_up(1 + MAX_PEERS as u64));
        assert!(!peers.is_up(999) && !peers.disconnected(999));
    }

    #[test]
    fn an_incarnation_that_cannot_be_written_is_an_error() {
        let memory = Memory::new(1);
        let (mut peers, mut files) = start(&memory);
        memory.fail_at(memory.steps(), storage::medium::memory::Fault::Io);
        assert_eq!(
            peers.connected(2, founder(20), &members()),
            Admission::Later
        );
        files.poll();
        assert!(peers.take_recorded().is_err() && !peers.is_up(2));
    }
}
