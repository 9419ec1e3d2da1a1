//! Tests of presence: two hosts open and close groups, over connections that break at any time.

use std::collections::{BTreeMap, VecDeque};

use storage::{HistoryId, Incarnation};

use super::*;
use crate::life_cycle::rules::History;

/// The groups of the random test. Few, so that both sides often have the same one open.
const GROUPS: u32 = 4;

fn member(group: u32, incarnation: Incarnation) -> Announcement {
    Announcement {
        place: Default::default(),
        command_version: 0,
        group,
        incarnation,
        history: History::default(),
        kind: 0,
        version: 1,
        service: 0,
        replaces: false,
        has_joined: false,
        level: Level::OWN,
    }
}

impl Default for Presence {
    fn default() -> Self {
        Self::new(NodeId::NONE)
    }
}

#[derive(Default)]
struct Host {
    presence: Presence,
    open: BTreeMap<u32, Announcement>,
    /// The connection that this side considers established.
    connection: Option<u64>,
    /// Frames to this side, with their connection.
    incoming: VecDeque<(u64, u8, Vec<u8>)>,
    /// Groups between `Up` and `Down`, with the peer's incarnation.
    up: BTreeMap<u32, Incarnation>,
    ups: usize,
    refused: Vec<(u32, bool, GroupRefusal)>,
}

/// The directory that the group's file of known peers does not accept.
fn is_wiped(incarnation: Incarnation) -> bool {
    incarnation.0.is_multiple_of(5)
}

/// Hosts 0 and 1; to the other side they have these numbers as node ids.
#[derive(Default)]
struct Pair {
    hosts: [Host; 2],
    connections: u64,
    next_incarnation: u64,
}

impl Pair {
    fn connected() -> Self {
        let mut pair = Self::default();
        pair.connect(0);
        pair.connect(1);
        pair
    }

    /// This side gets the current connection, or begins a new one if either side has lost that.
    fn connect(&mut self, side: usize) {
        let (ours, theirs) = (self.hosts[side].connection, self.hosts[1 - side].connection);
        if ours.is_some() {
            return;
        }
        if theirs != Some(self.connections) || theirs.is_none() {
            self.connections += 1;
        }
        self.hosts[side].connection = Some(self.connections);
        self.hosts[side].presence.connected(other_id(side));
        self.events(side);
    }

    fn disconnect(&mut self, side: usize) {
        if self.hosts[side].connection.take() == Some(self.connections) {
            self.connections += 1; // Nothing can arrive on it any more.
        }
        self.hosts[side].presence.disconnected(other_id(side));
        self.events(side);
        assert!(self.hosts[side].up.is_empty());
    }

    fn open(&mut self, side: usize, change: impl FnOnce(&mut Announcement), group: u32) {
        self.next_incarnation += 1;
        let mut member = member(group, Incarnation(self.next_incarnation));
        change(&mut member);
        self.hosts[side].open.insert(group, member);
        self.hosts[side].presence.open(member);
        self.events(side);
    }

    fn close(&mut self, side: usize, group: u32) {
        let host = &mut self.hosts[side];
        host.open.remove(&group);
        host.up.remove(&group);
        host.presence.close(group);
        self.events(side);
    }

    /// Sends at most `free_capacity` frames.
    fn send(&mut self, side: usize, mut free_capacity: usize) {
        let [one, two] = &mut self.hosts;
        let (from, to) = if side == 0 { (one, two) } else { (two, one) };
        let connection = from.connection;
        from.presence.send(|peer, kind, head| {
            assert_eq!(peer, other_id(side));
            let has_capacity = free_capacity > 0;
            if has_capacity {
                free_capacity -= 1;
                let connection = connection.expect("frames are only for connected peers");
                to.incoming.push_back((connection, kind, head.to_vec()));
            }
            has_capacity
        });
        self.events(side);
    }

    /// Delivers the next frame. It is lost if its connection has ended, and waits if this side is
    /// not connected yet.
    fn receive(&mut self, side: usize) {
        let host = &mut self.hosts[side];
        let next = host.incoming.front().map(|frame| frame.0);
        if next == Some(self.connections) && next != host.connection {
            return;
        }
        if let Some((connection, kind, head)) = host.incoming.pop_front()
            && host.connection == Some(connection)
        {
            let received = host.presence.received(other_id(side), kind, &head);
            assert_eq!(received, Ok(()));
            self.events(side);
        }
    }

    /// Takes the events of a side as its groups would, and checks their order.
    fn events(&mut self, side: usize) {
        let host = &mut self.hosts[side];
        let other = other_id(side);
        while let Some((group, event)) = host.presence.next_event() {
            assert!(
                host.open.contains_key(&group),
                "{event:?} of closed {group}"
            );
            match event {
                GroupEvent::Up {
                    peer, directory, ..
                } => {
                    let incarnation = directory.incarnation;
                    assert_eq!(peer, other);
                    if is_wiped(incarnation) {
                        let refusal = GroupRefusal::Incarnation {
                            ours: Incarnation(1),
                            theirs: incarnation,
                        };
                        host.presence.refuse(peer, group, refusal);
                        continue;
                    }
                    let earlier = host.up.insert(group, incarnation);
                    assert_eq!(earlier, None, "a second Up of group {group}");
                    host.ups += 1;
                }
                GroupEvent::Amended { .. } => assert!(host.up.contains_key(&group)),
                GroupEvent::Withdrawn { .. } => assert!(!host.up.contains_key(&group)),
                GroupEvent::Down { .. } => {
                    assert!(host.up.remove(&group).is_some(), "Down of {group} only");
                }
                GroupEvent::Refused {
                    by_peer, refusal, ..
                } => host.refused.push((group, by_peer, refusal)),
            }
        }
        for group in 0..GROUPS {
            let is_up = host.up.contains_key(&group);
            assert_eq!(host.presence.is_up(other, group), is_up, "group {group}");
        }
    }

    /// Connects both sides and exchanges frames until there are none.
    fn run_until_idle(&mut self) {
        for side in [0, 1] {
            if self.hosts[side].connection != Some(self.connections) {
                self.disconnect(side);
            }
        }
        self.connect(0);
        self.connect(1);
        assert_eq!(self.hosts[0].connection, self.hosts[1].connection);
        loop {
            self.send(0, usize::MAX);
            self.send(1, usize::MAX);
            if self.hosts.iter().all(|host| host.incoming.is_empty()) {
                return;
            }
            self.receive(0);
            self.receive(1);
        }
    }

    /// The groups that must be up after [`Pair::run_until_idle`], with the incarnations of both
    /// members.
    fn expected(&self) -> Vec<(u32, [Incarnation; 2])> {
        let matches = |one: u64, two: u64| one == two || one == 0 || two == 0;
        let [one, two] = &self.hosts;
        let both = one.open.values().filter_map(|one| {
            let two = two.open.get(&one.group)?;
            let is_accepted = matches(one.kind.into(), two.kind.into())
                && matches(one.history.id.0, two.history.id.0)
                && !is_wiped(one.incarnation)
                && !is_wiped(two.incarnation);
            is_accepted.then_some((one.group, [one.incarnation, two.incarnation]))
        });
        both.collect()
    }

    fn check(&self) {
        let expected = self.expected();
        for side in [0, 1] {
            let up: Vec<_> = self.hosts[side].up.iter().map(|(g, i)| (*g, *i)).collect();
            let theirs = expected.iter().map(|(g, of)| (*g, of[1 - side]));
            assert_eq!(up, theirs.collect::<Vec<_>>(), "side {side}");
            let lacking: Vec<u32> = self.hosts[side].presence.lacks(other_id(side)).collect();
            let open = self.hosts[side].open.keys().copied();
            let is_missing = |group: &u32| !self.hosts[1 - side].open.contains_key(group);
            assert_eq!(lacking, open.filter(is_missing).collect::<Vec<_>>());
        }
    }
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % limit
    }
}

fn open_or_close(pair: &mut Pair, random: &mut Random) {
    let (side, group) = (random.below(2) as usize, random.below(GROUPS.into()) as u32);
    if pair.hosts[side].open.contains_key(&group) {
        pair.close(side, group);
        return;
    }
    let (kind, history) = (random.below(6), random.below(6));
    let change = |member: &mut Announcement| {
        // Mostly unknown or the same.
        member.kind = kind.saturating_sub(3) as u16;
        member.history.id = HistoryId(history.saturating_sub(3));
    };
    pair.open(side, change, group);
}

#[test]
fn both_sides_agree_after_any_interleaving() {
    let mut ups = 0;
    for seed in 0..2000 {
        let (mut pair, mut random) = (Pair::default(), Random(seed));
        for _ in 0..6 {
            for _ in 0..random.below(30) {
                let side = random.below(2) as usize;
                match random.below(10) {
                    0..=2 => open_or_close(&mut pair, &mut random),
                    3 => pair.connect(side),
                    4 if random.below(4) == 0 => pair.disconnect(side),
                    4..=6 => pair.send(side, random.below(3) as usize),
                    _ => pair.receive(side),
                }
            }
            pair.run_until_idle();
            pair.check();
        }
        ups += pair.hosts[0].ups;
    }
    assert!(ups > 5000, "{ups}");
}

#[test]
fn each_change_causes_one_up_of_each_group_that_comes_up() {
    for seed in 0..300 {
        let (mut pair, mut random) = (Pair::connected(), Random(seed));
        pair.run_until_idle();
        for _ in 0..40 {
            let (before, ups) = (pair.expected(), pair.hosts.each_ref().map(|host| host.ups));
            let reconnects = random.below(8) == 0;
            if reconnects {
                pair.disconnect(random.below(2) as usize);
            } else {
                open_or_close(&mut pair, &mut random);
            }
            pair.run_until_idle();
            pair.check();
            let is_new = |up: &&(u32, [Incarnation; 2])| reconnects || !before.contains(up);
            let new = pair.expected().iter().filter(is_new).count();
            let wiped = pair.hosts.iter().flat_map(|host| host.open.values());
            // A refusal takes a moment: until it arrives, the refused side considers the group up.
            if !wiped.clone().any(|member| is_wiped(member.incarnation)) {
                let now = pair.hosts.each_ref().map(|host| host.ups);
                assert_eq!(now, [ups[0] + new, ups[1] + new], "seed {seed}");
            }
        }
    }
}

#[test]
fn a_group_is_up_only_after_its_announcement_was_sent() {
    let mut pair = Pair::connected();
    pair.open(0, |_| {}, 2);
    pair.open(1, |_| {}, 2);
    pair.send(1, usize::MAX);
    pair.receive(0);
    assert!(
        !pair.hosts[0].presence.is_up(NodeId(1), 2),
        "it has sent nothing"
    );
    pair.send(0, 0);
    assert!(
        !pair.hosts[0].presence.is_up(NodeId(1), 2),
        "there was no room"
    );
    pair.send(0, 1);
    assert!(pair.hosts[0].presence.is_up(NodeId(1), 2));
}

#[test]
fn different_members_refuse_each_other_once_and_say_why() {
    let mut pair = Pair::connected();
    pair.open(0, |member| member.kind = 1, 0);
    pair.open(1, |member| member.kind = 2, 0);
    pair.open(0, |member| member.history.id = HistoryId(7), 1);
    pair.open(1, |member| member.history.id = HistoryId(8), 1);
    pair.run_until_idle();
    for (side, ours, theirs) in [(0, 1, 2), (1, 2, 1)] {
        let kind = GroupRefusal::Kind { ours, theirs };
        let history = GroupRefusal::History {
            ours: HistoryId(ours + 6),
            theirs: HistoryId(theirs + 6),
        };
        let refused = &pair.hosts[side].refused;
        assert_eq!(refused, &[(0, false, kind), (1, false, history)]);
    }
    // It is opened again with the right state machine.
    pair.close(1, 0);
    let restarted =
        |member: &mut Announcement| (member.kind, member.incarnation) = (1, Incarnation(2));
    pair.open(1, restarted, 0);
    pair.run_until_idle();
    assert_eq!(pair.hosts.each_ref().map(|host| host.up.len()), [1, 1]);
}

#[test]
fn members_that_know_each_other_otherwise_both_learn_of_it() {
    let mut pair = Pair::connected();
    pair.open(0, |member| member.incarnation = Incarnation(5), 0);
    pair.open(1, |member| member.incarnation = Incarnation(10), 0);
    pair.run_until_idle();
    for (side, ours, theirs) in [(0, 5, 10), (1, 10, 5)] {
        let refused = |theirs| GroupRefusal::Incarnation {
            ours: Incarnation(1),
            theirs: Incarnation(theirs),
        };
        let expected = [(0, false, refused(theirs)), (0, true, refused(ours))];
        assert_eq!(pair.hosts[side].refused, expected);
    }
}

#[test]
fn a_refusal_reaches_only_the_directory_that_it_means() {
    let mut pair = Pair::connected();
    pair.open(0, |_| {}, 0);
    pair.open(1, |member| member.incarnation = Incarnation(5), 0);
    pair.send(1, usize::MAX);
    pair.send(0, usize::MAX);
    pair.receive(0); // Host 0 refuses it.
    pair.send(0, usize::MAX);
    // Meanwhile the directory is exchanged for the right one.
    pair.close(1, 0);
    pair.open(1, |member| member.incarnation = Incarnation(6), 0);
    pair.run_until_idle();
    assert_eq!(pair.hosts[1].refused, []);
    assert_eq!(pair.hosts[0].up[&0], Incarnation(6));
    // If it is not exchanged, it learns of the refusal.
    pair.close(1, 0);
    pair.open(1, |member| member.incarnation = Incarnation(5), 0);
    pair.run_until_idle();
    let refusal = GroupRefusal::Incarnation {
        ours: Incarnation(1),
        theirs: Incarnation(5),
    };
    assert_eq!(pair.hosts[1].refused, [(0, true, refusal)]);
}

#[test]
fn thousands_of_groups_come_up_in_frames_of_limited_size() {
    for count in [999, 1000, 1001, 3000] {
        let mut pair = Pair::connected();
        for group in 0..count {
            pair.open(0, |member| member.incarnation = Incarnation(1), group);
            pair.open(1, |member| member.incarnation = Incarnation(1), group);
        }
        pair.send(0, usize::MAX);
        let frames: Vec<usize> = pair.hosts[1].incoming.iter().map(|f| f.2.len()).collect();
        assert_eq!(frames.len(), count as usize / MAX_ROWS + 1);
        assert!(frames.iter().all(|bytes| *bytes <= 32 << 10), "{frames:?}");
        pair.run_until_idle();
        pair.check();
        assert_eq!(pair.hosts[0].up.len(), count as usize);
    }
}

#[test]
fn a_peer_with_too_many_groups_keeps_those_within_the_limit() {
    let mut pair = Pair::connected();
    pair.open(0, |_| {}, 0);
    pair.send(0, usize::MAX);
    let presence = &mut pair.hosts[0].presence;
    let mut errors = Vec::new();
    for frame in 0..1100 {
        let rows: Vec<Opening> = (frame * 1000..(frame + 1) * 1000)
            .map(|group| Opening {
                announcement: member(group, Incarnation(1)),
                number: group,
            })
            .collect();
        errors.extend(
            presence
                .received(NodeId(1), ANNOUNCE, &presence::announce(&rows))
                .err(),
        );
    }
    assert_eq!(errors, [PresenceError::TooManyGroups]);
    assert_eq!(presence.peers[&NodeId(1)].groups.len(), MAX_PEER_GROUPS);
    assert!(presence.is_up(NodeId(1), 0));
    // Closed groups free up capacity.
    for group in 1..=1000 {
        let withdrawn = presence.received(NodeId(1), WITHDRAW, presence::withdraw(group).as_ref());
        assert_eq!(withdrawn, Ok(()));
    }
    assert_eq!(
        presence.peers[&NodeId(1)].groups.len(),
        MAX_PEER_GROUPS - 1000
    );
}

/// The id of the host that is not on `side`.
fn other_id(side: usize) -> NodeId {
    NodeId(1 - side as u32)
}
