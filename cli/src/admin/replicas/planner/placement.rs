//! The input of the planner, a placement of the voters, and the costs of single moves.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::{Add, Sub};

#[derive(Clone, Debug, Default)]
pub(in crate::admin::replicas) struct Host {
    pub(crate) id: u32,
    /// Zones are numbered from 0. Without zones, all hosts are in the same one.
    pub(crate) zone: usize,
    /// The host is to lose all its replicas.
    pub(crate) is_draining: bool,
    /// The host keeps its replicas, and gets no new one.
    pub(crate) is_refusing: bool,
}

/// A group. Its lists have the ids of hosts.
#[derive(Clone, Debug, Default)]
pub(in crate::admin::replicas) struct Group {
    pub(crate) id: u32,
    /// Each is one of the hosts.
    pub(crate) voters: Vec<u32>,
    /// The voters that are down, or have no replica. They move before the others.
    pub(crate) missing: Vec<u32>,
    /// The operator's learners. They stay, and their hosts get no voter of this group.
    pub(crate) learners: Vec<u32>,
    /// The learners of interrupted moves, which have some of the data already.
    pub(crate) incoming: Vec<u32>,
    /// The number of voters that the group lacks.
    pub(crate) vacancies: usize,
    /// The group cannot move now, and only counts.
    pub(crate) is_pinned: bool,
}

/// The cost of a placement, or the difference between two. Earlier fields outrank later ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cost {
    /// Voters on draining hosts, plus missing voters on draining or refusing hosts.
    pub(super) stranded: i32,
    /// Pairs of voters of one group that share a zone.
    pub(super) crowding: i32,
    /// Pairs of voters that share a host. Even counts have the fewest.
    pub(super) imbalance: i32,
    pub(super) moves: i32,
    /// Moves that begin without an incoming learner.
    pub(super) copies: i32,
}

/// Groups and hosts are given by their positions.
pub(super) struct Placement<'a> {
    pub(super) hosts: &'a [Host],
    groups: &'a [Group],
    /// For each group, the hosts that have its voters.
    voters: Vec<Vec<usize>>,
    /// For each host, the groups in which it votes.
    groups_on: Vec<BTreeSet<usize>>,
    /// For each pair of hosts, the number of groups in which both vote.
    common: Vec<Vec<i32>>,
}

impl<'a> Placement<'a> {
    pub(super) fn new(hosts: &'a [Host], groups: &'a [Group]) -> Self {
        let mut placement = Self {
            hosts,
            groups,
            voters: vec![Vec::new(); groups.len()],
            groups_on: vec![BTreeSet::new(); hosts.len()],
            common: vec![vec![0; hosts.len()]; hosts.len()],
        };
        let positions = BTreeMap::from_iter(hosts.iter().zip(0..).map(|(host, at)| (host.id, at)));
        for (at, group) in groups.iter().enumerate() {
            for voter in &group.voters {
                placement.place(at, positions[voter]);
            }
        }
        placement
    }

    pub(super) fn place(&mut self, group: usize, host: usize) {
        self.count_pairs(group, host, 1);
        self.voters[group].push(host);
        self.groups_on[host].insert(group);
    }

    pub(super) fn remove(&mut self, group: usize, host: usize) {
        self.voters[group].retain(|voter| *voter != host);
        self.groups_on[host].remove(&group);
        self.count_pairs(group, host, -1);
    }

    fn count_pairs(&mut self, group: usize, host: usize, change: i32) {
        for &other in &self.voters[group] {
            self.common[host][other] += change;
            self.common[other][host] += change;
        }
    }

    pub(super) fn voters(&self, group: usize) -> &[usize] {
        &self.voters[group]
    }

    /// The number of voters on a host.
    pub(super) fn load(&self, host: usize) -> i32 {
        self.groups_on[host].len() as i32
    }

    pub(super) fn voters_in(&self, group: usize, zone: usize) -> i32 {
        let voters = self.voters[group].iter();
        voters
            .filter(|host| self.hosts[**host].zone == zone)
            .count() as i32
    }

    pub(super) fn movable(&self) -> impl Iterator<Item = usize> + use<'a> {
        let groups = self.groups;
        (0..groups.len()).filter(|group| !groups[*group].is_pinned)
    }

    pub(super) fn movable_on(&self, host: usize) -> impl Iterator<Item = usize> {
        let groups = self.groups_on[host].iter().copied();
        groups.filter(|it| !self.groups[*it].is_pinned)
    }

    /// For each other host, the number of groups in which both vote.
    pub(super) fn common(&self, host: usize) -> &[i32] {
        &self.common[host]
    }

    /// Whether the host can get a voter of the group, or get its own one back.
    pub(super) fn is_target(&self, group: usize, host: usize) -> bool {
        let (of, it) = (&self.groups[group], &self.hosts[host]);
        let is_open = !it.is_draining && !it.is_refusing && !of.learners.contains(&it.id);
        (is_open || of.voters.contains(&it.id)) && !self.voters[group].contains(&host)
    }

    /// The cost of a voter of the group on the host, apart from its neighbours.
    pub(super) fn cost_on(&self, group: usize, host: usize) -> Cost {
        let (group, host) = (&self.groups[group], &self.hosts[host]);
        let is_move = !group.voters.contains(&host.id);
        let is_lost = (host.is_draining || host.is_refusing) && group.missing.contains(&host.id);
        Cost {
            stranded: i32::from(host.is_draining) + i32::from(is_lost),
            moves: is_move.into(),
            copies: (is_move && !group.incoming.contains(&host.id)).into(),
            ..Cost::default()
        }
    }

    fn end(&self, group: usize, host: usize) -> End {
        let zone = self.hosts[host].zone;
        End {
            host,
            zone,
            voters_in_zone: self.voters_in(group, zone),
            cost: self.cost_on(group, host),
        }
    }

    /// The cost of a move, apart from the imbalance.
    pub(super) fn cost_of_move(&self, group: usize, from: usize, to: usize) -> Cost {
        self.end(group, from).cost_of_move(&self.end(group, to))
    }

    /// Visits the source, the target and the [cost](Self::cost_of_move) of each move of a group.
    pub(super) fn for_each_move(&self, group: usize, mut visit: impl FnMut(usize, usize, Cost)) {
        let sources = Vec::from_iter(self.voters[group].iter().map(|it| self.end(group, *it)));
        for to in (0..self.hosts.len()).filter(|host| self.is_target(group, *host)) {
            let target = self.end(group, to);
            for source in &sources {
                visit(source.host, to, source.cost_of_move(&target));
            }
        }
    }

    /// The change of the number of groups that the moved voter has in common with the others.
    pub(super) fn overlap_of_move(&self, group: usize, from: usize, to: usize) -> i32 {
        let others = self.voters[group].iter().filter(|host| **host != from);
        others
            .map(|host| self.common[to][*host] - self.common[from][*host])
            .sum()
    }

    /// The group whose move between two hosts is the best, with its [cost](Self::cost_of_move).
    pub(super) fn best_group(&self, from: usize, to: usize) -> Option<(usize, Cost)> {
        let groups = self.movable_on(from).filter(|it| self.is_target(*it, to));
        let moves = groups.map(|group| (group, self.cost_of_move(group, from, to)));
        moves.min_by_key(|&(group, cost)| (cost, self.overlap_of_move(group, from, to)))
    }

    /// Each movable group once for each of its voters, in an order that looks random.
    pub(super) fn shuffled_turns(&self) -> Vec<usize> {
        let turns = self
            .movable()
            .flat_map(|it| (0..self.voters[it].len()).map(move |turn| (it, turn)));
        let mut turns = Vec::from_iter(turns);
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        // In a fixed order, the last groups would stay on their first hosts through every plan.
        let seed = hasher.hash_one(&self.voters);
        turns.sort_by_cached_key(|turn| hasher.hash_one((seed, turn)));
        turns.into_iter().map(|(group, _)| group).collect()
    }

    /// Makes the best move of each of the `groups`, if its cost is below `limit`. Returns whether
    /// any was.
    pub(super) fn make_single_moves(
        &mut self,
        groups: impl IntoIterator<Item = usize>,
        limit: Cost,
    ) -> bool {
        let mut has_moved = false;
        for group in groups {
            let mut best = None;
            self.for_each_move(group, |from, to, mut cost| {
                cost.imbalance = self.load(to) - (self.load(from) - 1);
                if cost < limit && best.is_none_or(|(lowest, _, _, _)| cost <= lowest) {
                    let this = (cost, self.overlap_of_move(group, from, to), from, to);
                    best = Some(best.map_or(this, |best| this.min(best)));
                }
            });
            if let Some((_, _, from, to)) = best {
                self.remove(group, from);
                self.place(group, to);
                has_moved = true;
            }
        }
        has_moved
    }
}

/// The source or the target of a move.
struct End {
    host: usize,
    zone: usize,
    voters_in_zone: i32,
    cost: Cost,
}

impl End {
    fn cost_of_move(&self, target: &Self) -> Cost {
        let mut cost = target.cost - self.cost;
        if self.zone != target.zone {
            cost.crowding = target.voters_in_zone - (self.voters_in_zone - 1);
        }
        cost
    }
}

impl Cost {
    fn combine(self, other: Self, operation: impl Fn(i32, i32) -> i32) -> Self {
        Self {
            stranded: operation(self.stranded, other.stranded),
            crowding: operation(self.crowding, other.crowding),
            imbalance: operation(self.imbalance, other.imbalance),
            moves: operation(self.moves, other.moves),
            copies: operation(self.copies, other.copies),
        }
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, i32::add)
    }
}

impl Sub for Cost {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, i32::sub)
    }
}
