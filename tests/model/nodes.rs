//! The steps that nodes take by themselves: contacts, decisions, and a coarse Raft.
//!
//! Each step of a leader is a whole term, with an election by the voters that would grant their
//! votes now. So the state has no terms, votes or roles, any timeout may fire at any moment, and a
//! partition is a step that leaves nodes out.

use storage::{HistoryId, RandomHalf};

use crate::life_cycle::{Admission, Decision, is_empty_voter, names_empty_voters};
use crate::rules::{Role, Rules, are_in_reach, dials, place};
use crate::world::{
    Disk, Location, Log, MAX_NODES, Set, Slot, Twin, World, each, incarnation, subsets,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// Two nodes that fit connect for the first time.
    Connect(usize, usize),
    /// Two nodes judge.
    Meet((usize, Role), (usize, Role)),
    /// The node forgets that the voter records are committed.
    Restart(usize),
    /// A leader copies its log, and commits it if the nodes are a quorum.
    Replicate { leader: usize, to: Set },
    /// A leader commits its log with the nodes that have it, then appends an entry and copies it.
    Append {
        leader: usize,
        with: Set,
        entry: Entry,
        to: Set,
    },
    /// A leader commits a change that gives a waiting directory a voter record: a new one, or that
    /// of an absent holder.
    VoterRecord {
        leader: usize,
        with: Set,
        waiting: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Entry {
    VoterRecords,
    Housekeeping,
    Command,
    /// Names the directory of an open voter record.
    Name(usize),
    /// Moves a voter record to the address of this directory, as the operator has asked.
    Address(usize),
}

/// A node that can be elected.
pub struct Leader {
    pub at: usize,
    /// The nodes that would take its entries.
    pub followers: Set,
    /// The voters whose votes and acknowledgements it counts, itself included.
    pub counted: Set,
    /// The voters that would elect it, itself included.
    pub electors: Set,
}

impl Leader {
    pub fn commits_with(&self, world: &World, followers: Set) -> bool {
        let ids = world.ids((followers | 1 << self.at) & self.counted);
        world.disks[self.at].log.is_quorum(ids)
    }

    /// Members are effective when they are appended, so a named directory counts for the entry that
    /// names it.
    fn commits_entry(&self, world: &World, entry: Entry, followers: Set) -> bool {
        let named = match entry {
            Entry::Name(disk) => 1 << disk,
            Entry::VoterRecords | Entry::Housekeeping | Entry::Command | Entry::Address(_) => 0,
        };
        let holders = first_holders(world, self.at);
        let is_unnamed = |_, disk: &Disk| holders[disk.id as usize] != Some(disk.original);
        let unnamed = match entry {
            Entry::VoterRecords => world.select(is_unnamed),
            // The old machine counts no more.
            Entry::Address(moved) => {
                world.select(|at, disk| at != moved && disk.id == world.disks[moved].id)
            }
            _ => 0,
        };
        Self {
            counted: (self.counted | named) & !unnamed,
            ..*self
        }
        .commits_with(world, followers)
    }
}

/// By id: the directory that this leader names in the first voter records.
fn first_holders(world: &World, leader: usize) -> [Option<u8>; MAX_NODES] {
    let node = &world.disks[leader];
    let mut met = node.met;
    met[node.id as usize] = Some(node.original);
    let stands_in = |at: &u8| {
        is_empty_voter(
            node.log.is_restored,
            world.disks[*at as usize].joined.is_some(),
        )
    };
    let others = met.map(|holder| holder.filter(|at| !stands_in(at)));
    let voters = || (0..MAX_NODES).filter(|id| node.log.slots[*id].votes());
    let count = voters().filter(|id| others[*id].is_some()).count();
    if names_empty_voters(count, voters().count()) {
        met
    } else {
        others
    }
}

pub fn leaders(rules: &Rules, world: &World) -> Vec<Leader> {
    let running = each(world.select(|_, disk| disk.runs()));
    running.filter_map(|at| elect(rules, world, at)).collect()
}

/// Every step that is possible. The flag marks those that happen sooner or later when nothing
/// fails.
pub fn steps(rules: &Rules, world: &World, leaders: &[Leader]) -> Vec<(Step, bool)> {
    let mut steps = Vec::new();
    let running = world.select(|_, disk| disk.runs());
    for (a, node) in world.disks.iter().enumerate() {
        if world.faults_left != Some(0)
            && node.runs()
            && node.knows_voter_records
            && node.records_peers()
        {
            steps.push((Step::Restart(a), false));
        }
        for b in each(running) {
            if node.runs() && a < b && are_in_reach(node, &world.disks[b]) {
                contacts(rules, world, (a, b), leaders, &mut steps);
            }
        }
    }
    for leader in leaders {
        terms(world, leader, &mut steps);
    }
    steps
}

pub fn take(rules: &Rules, before: &World, leaders: &[Leader], step: Step) -> World {
    let mut world = before.clone();
    let commits = |at, to| {
        leaders
            .iter()
            .any(|leader| leader.at == at && leader.commits_with(before, to))
    };
    match step {
        Step::Connect(a, b) => {
            for (own, peer) in [(a, b), (b, a)] {
                let (met, joined) = on_connect(rules, before, own, peer);
                world.disks[own].met[before.disks[peer].id as usize] = met;
                world.disks[own].joined = joined;
            }
        }
        Step::Meet(a, b) => {
            for (own, peer) in [(a, b), (b, a)] {
                let node = &mut world.disks[own.0];
                match rules.decision(rules.meeting(before, own.0, peer.0), own.1, peer.1) {
                    None => {}
                    Some(Decision::Wait) => {
                        (node.joined, node.log, node.met) =
                            (Some(HistoryId::NONE), Log::NONE, [None; MAX_NODES])
                    }
                    Some(Decision::Stop(cause)) => node.stop = Some(cause),
                }
            }
        }
        Step::Restart(at) => {
            world.disks[at].knows_voter_records = false;
            world.count_fault();
        }
        Step::Replicate { leader, to } => replicate(&mut world, leader, to, commits(leader, to)),
        Step::Append {
            leader,
            with,
            entry,
            to,
        } => {
            replicate(&mut world, leader, with, true);
            append(&mut world, leader, entry);
            let commits = leaders
                .iter()
                .any(|it| it.at == leader && it.commits_entry(before, entry, to));
            replicate(&mut world, leader, to, commits);
        }
        Step::VoterRecord {
            leader,
            with,
            waiting,
        } => {
            append(&mut world, leader, Entry::Name(waiting));
            replicate(&mut world, leader, with | 1 << waiting, true);
        }
    }
    world
}

fn contacts(
    rules: &Rules,
    world: &World,
    (a, b): (usize, usize),
    leaders: &[Leader],
    steps: &mut Vec<(Step, bool)>,
) {
    if !have_connected(rules, world, a, b) {
        steps.push((Step::Connect(a, b), true));
    }
    let (first, second) = (rules.meeting(world, a, b), rules.meeting(world, b, a));
    let (ours, theirs) = (roles(leaders, a), roles(leaders, b));
    for &own in ours {
        for &other in theirs {
            let decision = rules.decision(first, own, other);
            if decision.or(rules.decision(second, other, own)).is_some() {
                let is_fair = (own, other) == (ours[0], theirs[0]);
                steps.push((Step::Meet((a, own), (b, other)), is_fair));
            }
        }
    }
}

/// The roles that a node may have. It has the first one sooner or later.
fn roles(leaders: &[Leader], at: usize) -> &'static [Role] {
    let leads = leaders.iter().any(|leader| leader.at == at);
    let follows = leaders.iter().any(|leader| leader.followers & 1 << at != 0);
    match (leads, follows) {
        (true, true) => &[Role::Leader, Role::Follower, Role::Leaderless],
        (true, false) => &[Role::Leader, Role::Leaderless],
        (false, true) => &[Role::Follower, Role::Leaderless],
        (false, false) => &[Role::Leaderless],
    }
}

fn terms(world: &World, leader: &Leader, steps: &mut Vec<(Step, bool)>) {
    let (at, node) = (leader.at, &world.disks[leader.at]);
    let log = &node.log;
    let with = leader.followers & world.select(|_, disk| disk.log == *log);
    let may_fail = world.faults_left != Some(0);
    for to in subsets(leader.followers) {
        if may_fail || leader.commits_with(world, to) {
            steps.push((
                Step::Replicate { leader: at, to },
                to == leader.followers && leader.commits_with(world, to),
            ));
        }
    }
    if log.version == 0 || !leader.commits_with(world, with) {
        return;
    }
    let mut append = |entry| {
        // The leader has one connection for an id, on which it has seen the new address.
        let reached = match entry {
            Entry::Address(moved) => {
                leader.followers & world.select(|_, disk| disk.id != world.disks[moved].id)
            }
            _ => leader.followers,
        };
        for to in subsets(reached) {
            if may_fail || leader.commits_entry(world, entry, to) {
                steps.push((
                    Step::Append {
                        leader: at,
                        with,
                        entry,
                        to,
                    },
                    to == reached,
                ));
            }
        }
    };
    if !log.has_voter_records() {
        return append(Entry::VoterRecords);
    }
    if world.keeps_house && !log.has_commands() {
        append(Entry::Housekeeping);
    } else if !log.is_full {
        append(Entry::Command);
    }
    for follower in each(leader.followers) {
        let disk = &world.disks[follower];
        if node.slot_of(disk) == Slot::Open && log.locates(disk) {
            append(Entry::Name(follower));
        }
    }
    for moved in each(world.select(|_, disk| disk.runs() && disk.twin == Twin::Moved)) {
        let disk = &world.disks[moved];
        // A leader confirms only an address that it sees announced, and no other process with its
        // own id connects to it.
        let is_seen = moved == at || disk.id != node.id;
        if is_seen && log.names(disk) && !log.locates(disk) && disk.history() == node.history() {
            append(Entry::Address(moved));
        }
    }
    for (waiting, disk) in world.disks.iter().enumerate() {
        let waits = disk.runs()
            && disk.place == Location::Mounted
            && disk.joined.is_some()
            && disk.log.version == 0;
        if !waits || node.is_alone || disk.id == node.id || !node.history().fits(disk.history()) {
            continue;
        }
        let is_free = matches!(node.slot_of(disk), Slot::None | Slot::Held(_))
            && !log.names(disk)
            && dials(node, disk);
        let others = with & world.select(|_, other| other.id != disk.id);
        if is_free && node.knows_voter_records && leader.commits_with(world, others) {
            steps.push((
                Step::VoterRecord {
                    leader: at,
                    with: others,
                    waiting,
                },
                others == with,
            ));
        }
    }
}

fn elect(rules: &Rules, world: &World, at: usize) -> Option<Leader> {
    let node = &world.disks[at];
    let own = node.slot_of(node);
    if !own.votes()
        || !own
            .voter_record()
            .is_of(incarnation(node.original), node.joined.is_some())
    {
        return None;
    }
    let (mut followers, mut counted, mut votes) = (0, 1 << at, 1 << node.id);
    let (mut empty_voters, mut electors) = (0, 1 << at);
    for (peer, other) in world.disks.iter().enumerate() {
        let slot = node.slot_of(other);
        if !other.runs() || slot == Slot::None || !are_in_reach(node, other) {
            continue;
        }
        let admission = rules.admission(world, at, peer);
        let is_sent_elsewhere =
            admission == Some(Admission::Elsewhere) && rules.replicates_elsewhere;
        let talks = (admission == Some(Admission::Admitted) || is_sent_elsewhere)
            && hears(rules, world, peer, at)
            && have_connected(rules, world, at, peer);
        if talks {
            let counts = admission == Some(Admission::Admitted)
                && slot.votes()
                && slot.voter_record().counts();
            counted |= Set::from(counts) << peer;
            let is_asked = !place(node).has_moved()
                || rules.admission(world, peer, at) != Some(Admission::Elsewhere);
            let grants = counts && is_asked && other.log.version <= node.log.version;
            votes |= Set::from(grants) << other.id;
            electors |= Set::from(grants) << peer;
            let is_empty_voter = !node.log.has_voter_records()
                && (rules.is_empty_voter)(node.log.is_restored, other.joined.is_some());
            empty_voters |= Set::from(is_empty_voter) << other.id;
            // A node that has joined keeps its number, so it must not take another history's voter
            // records.
            let joined = other.joined.filter(|it| it.is_some());
            let is_bound = other.log.has_commands() || joined.is_some();
            let drawn = Some(joined.unwrap_or(other.log.history))
                .filter(|it| it.random_half() != RandomHalf::NONE);
            let follows = (rules.may_follow)(is_bound, drawn, node.history());
            followers |= Set::from(follows) << peer;
        }
    }
    let mut slots = node.log.slots.iter().enumerate();
    let is_unanimous = slots.all(|(id, slot)| !slot.votes() || votes & 1 << id != 0);
    (is_unanimous || node.log.is_quorum(votes & !empty_voters)).then_some(Leader {
        at,
        followers,
        counted,
        electors,
    })
}

fn hears(rules: &Rules, world: &World, own: usize, peer: usize) -> bool {
    matches!(
        rules.admission(world, own, peer),
        Some(Admission::Admitted | Admission::Heard | Admission::Elsewhere)
    )
}

/// The directory that `own` has met for the peer's id, and its `joined`, after the two have
/// connected.
fn on_connect(
    rules: &Rules,
    world: &World,
    own: usize,
    peer: usize,
) -> (Option<u8>, Option<HistoryId>) {
    let (node, other) = (&world.disks[own], &world.disks[peer]);
    let (mut met, mut joined) = (node.met[other.id as usize], node.joined);
    if node.records_peers() && rules.admission(world, own, peer) == Some(Admission::Admitted) {
        met = Some(other.original);
    }
    if joined == Some(HistoryId::NONE)
        && !other.history().is_tentative
        && other.slot_of(node) != Slot::None
        && hears(rules, world, own, peer)
        && hears(rules, world, peer, own)
    {
        joined = Some(other.history().id);
    }
    (met, joined)
}

fn have_connected(rules: &Rules, world: &World, a: usize, b: usize) -> bool {
    let (first, second) = (&world.disks[a], &world.disks[b]);
    on_connect(rules, world, a, b) == (first.met[second.id as usize], first.joined)
        && on_connect(rules, world, b, a) == (second.met[first.id as usize], second.joined)
}

fn replicate(world: &mut World, leader: usize, to: Set, commits: bool) {
    let mut log = world.disks[leader].log;
    // A term-start entry changes the order of the logs only if another one is ahead.
    if log.version == 0
        || world.select(|_, disk| {
            disk.log.version > log.version && disk.log.history.has_same_list(log.history)
        }) != 0
    {
        log.version = world.draw();
    }
    if !commits {
        world.count_fault();
    } else if log.has_voter_records() {
        log.moving = 0;
        world.disks[leader].knows_voter_records = true;
        world.commit(log);
    }
    let (history, knows_voter_records) = (
        world.disks[leader].history(),
        world.disks[leader].knows_voter_records,
    );
    for at in each(to | 1 << leader) {
        let disk = &mut world.disks[at];
        let keeps_voter_records = log.has_voter_records() && disk.log.history == log.history;
        disk.knows_voter_records =
            knows_voter_records || disk.knows_voter_records && keeps_voter_records;
        disk.log = log;
        disk.replaces &= !disk.knows_voter_records;
        if disk.joined == Some(HistoryId::NONE) && !history.is_tentative {
            disk.joined = Some(history.id);
        }
        if !disk.records_peers() {
            disk.met = [None; MAX_NODES];
        }
    }
}

fn append(world: &mut World, leader: usize, entry: Entry) {
    let mut node = world.disks[leader];
    node.log.version = world.draw();
    match entry {
        Entry::VoterRecords => {
            if node.history().is_tentative {
                node.log.history = node.log.history.with_random_half(node.log.version.into());
            }
            for (slot, holder) in node.log.slots.iter_mut().zip(first_holders(world, leader)) {
                if slot.votes() {
                    *slot = holder.map_or(Slot::Open, Slot::Held);
                }
            }
        }
        Entry::Housekeeping => {
            node.log.has_housekeeping = true;
            node.met = [None; MAX_NODES];
        }
        Entry::Command => {
            node.log.has_housekeeping = false;
            node.log.commands |= world.new_command();
            node.log.is_full = true;
            node.met = [None; MAX_NODES];
        }
        Entry::Name(at) | Entry::Address(at) => {
            let disk = &world.disks[at];
            node.log.slots[disk.id as usize] = Slot::Held(disk.original);
            node.log.moving = Set::from(!node.log.locates(disk)) << disk.id;
            node.log.addresses[disk.id as usize] = disk.address;
            world.note_holders(&node.log);
        }
    }
    world.disks[leader] = node;
}
