//! Chooses the leaderships to move, so that all nodes lead about equally many groups. The hosts
//! (`host/spread.rs`) and the tool (`rebalance.rs`) carry the moves out.
//!
//! A node's *count* is the number of groups that it leads. A *move* transfers the leadership of one
//! group to one of that group's *targets*. Three kinds of move are useful:
//!
//! - A direct move goes to a node whose count is lower by at least 2. If A, B and C lead 3, 1 and 2
//!   groups, one group moves from A to B.
//! - In a plan with a seed, a move also goes to a node whose count is lower by 1, if that node has
//!   a lower *rank*, which is a hash of the seed and the node id. The hosts make one plan for each
//!   set of candidates, and the ranks keep the same node from getting the extra group of every
//!   plan.
//! - In a plan without a seed, a *chain* of moves connects nodes that share no group. If A, B and C
//!   lead 3, 2 and 1 groups, and A shares groups only with B, then a group moves from B to C. After
//!   that, a direct move from A to B is useful.
//!
//! Invariants:
//!
//! - The moves end. Each move lowers the sum of the squared counts; or it keeps that sum, and goes
//!   to a lower rank or shortens the shortest chain.
//! - A failed move is not tried again, so it holds back no other move.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::types::{Member, NodeId, rank};

/// A member is ready to lead only if it has applied all entries that its leader had applied this
/// long ago.
pub(crate) const APPLY_LAG: Duration = Duration::from_millis(200);

/// A group, as the planner sees it.
#[derive(Clone, Debug)]
pub(crate) struct Placement {
    pub(crate) group: u32,
    pub(crate) leader: NodeId,
    /// The nodes that may get the group's leadership. If it is empty, the group cannot move, but
    /// still adds to its leader's count.
    pub(crate) targets: Vec<NodeId>,
}

/// How an attempt to move a leadership has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Moved,
    /// The target is not ready to lead. Another target of the group may be.
    NotReady,
    /// The transfer has failed. The group is not tried again, since each attempt may pause its
    /// commands.
    Failed,
}

/// A set of groups over which the nodes' counts are evened out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    pub(crate) groups: Vec<Placement>,
    /// The seed of the nodes' ranks, which decide who leads the extra groups if the counts cannot
    /// be equal. `None`: the extra groups stay where they are.
    seed: Option<u64>,
}

/// Returns the voters with the highest priority, by ascending id. Only they may get a leadership.
pub(crate) fn candidates(members: &[Member]) -> Vec<NodeId> {
    let voters = members.iter().filter(|member| member.votes);
    let highest = voters.clone().map(|member| rank(member.priority)).max();
    let preferred = voters.filter(|member| Some(rank(member.priority)) == highest);
    let mut ids: Vec<NodeId> = preferred.map(|member| member.id).collect();
    ids.sort_unstable();
    ids
}

impl Plan {
    /// Creates an empty plan for the groups that have exactly these candidates. The seed depends
    /// only on the candidates, so all hosts compute the same ranks.
    pub(crate) fn among(candidates: &[NodeId]) -> Self {
        let seed = candidates
            .iter()
            .fold(0, |hash, id| mix(hash ^ u64::from(id.0)));
        Self {
            groups: Vec::new(),
            seed: Some(seed),
        }
    }

    /// Attempts the useful moves, the best first, until one succeeds. Returns whether a move
    /// succeeded.
    pub(crate) fn step(&mut self, mut attempt: impl FnMut(&Placement, NodeId) -> Attempt) -> bool {
        for (at, to) in self.moves() {
            let group = &mut self.groups[at];
            if !group.targets.contains(&to) {
                continue;
            }
            match attempt(group, to) {
                Attempt::Moved => {
                    group.leader = to;
                    return true;
                }
                Attempt::NotReady => group.targets.retain(|id| *id != to),
                Attempt::Failed => group.targets.clear(),
            }
        }
        false
    }

    /// Makes all [steps](Self::step) of a plan without a seed. Unlike repeated steps, this takes a
    /// time that is linear in the number of groups.
    pub(crate) fn run(&mut self, mut attempt: impl FnMut(&Placement, NodeId) -> Attempt) {
        assert_eq!(self.seed, None, "the graph knows no ranks");
        let mut graph = Graph::new(&self.groups);
        while let Some((at, to)) = graph.best_move() {
            let group = &mut self.groups[at];
            graph.remove(at, group);
            match attempt(group, to) {
                Attempt::Moved => group.leader = to,
                Attempt::NotReady => group.targets.retain(|id| *id != to),
                Attempt::Failed => group.targets.clear(),
            }
            graph.add(at, group);
        }
    }

    /// Returns the useful moves, each as a position in `groups` and the new leader. The best move
    /// is first: it goes to the node with the lowest count, from the node with the highest count.
    pub(crate) fn moves(&self) -> Vec<(usize, NodeId)> {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for group in &self.groups {
            *counts.entry(group.leader).or_default() += 1;
        }
        let load = |id: NodeId| {
            let rank = self.seed.map(|seed| mix(seed ^ u64::from(id.0)));
            (counts.get(&id).copied().unwrap_or(0), rank)
        };
        let mut moves = Vec::new();
        for (at, group) in self.groups.iter().enumerate() {
            let (count, rank) = load(group.leader);
            let lighter = group
                .targets
                .iter()
                .filter(|to| load(**to) < (count - 1, rank));
            moves.extend(lighter.map(|to| (at, *to)));
        }
        if moves.is_empty() && self.seed.is_none() {
            moves = self.ends_of_chains(&counts);
        }
        moves.sort_by_cached_key(|(at, to)| (load(*to), Reverse(load(self.groups[*at].leader))));
        moves
    }

    /// Returns the last move of each shortest chain. A *chain* leads from one node to a node whose
    /// count is lower by at least 2, and each node in between passes one leadership on.
    fn ends_of_chains(&self, counts: &BTreeMap<NodeId, usize>) -> Vec<(usize, NodeId)> {
        // For each node, the highest count from which a chain of the present length leads to it.
        let mut highest = counts.clone();
        loop {
            let (mut next, mut moves) = (highest.clone(), Vec::new());
            for (at, group) in self.groups.iter().enumerate() {
                let from = highest[&group.leader];
                for to in &group.targets {
                    if counts.get(to).unwrap_or(&0) + 2 <= from {
                        moves.push((at, *to));
                    }
                    next.entry(*to)
                        .and_modify(|count| *count = from.max(*count));
                }
            }
            if !moves.is_empty() || next == highest {
                return moves;
            }
            highest = next;
        }
    }
}

/// The possible moves, indexed by pair of nodes, so that choosing a move does not visit each group.
/// A node is given by its position in `nodes`, and a group by its position in the plan.
struct Graph {
    /// Every leader and every target, by ascending id.
    nodes: Vec<NodeId>,
    /// The number of groups that each node leads.
    counts: Vec<usize>,
    /// `offers[to][from]` has the groups that `from` leads and `to` may get. No set is empty.
    offers: Vec<BTreeMap<usize, BTreeSet<usize>>>,
}

impl Graph {
    fn new(groups: &[Placement]) -> Self {
        let ids = groups
            .iter()
            .flat_map(|it| it.targets.iter().chain([&it.leader]));
        let nodes = Vec::from_iter(BTreeSet::from_iter(ids.copied()));
        let mut graph = Self {
            counts: vec![0; nodes.len()],
            offers: vec![BTreeMap::new(); nodes.len()],
            nodes,
        };
        for (at, group) in groups.iter().enumerate() {
            graph.add(at, group);
        }
        graph
    }

    fn position(&self, node: NodeId) -> usize {
        debug_assert!(
            self.nodes.binary_search(&node).is_ok(),
            "node {node} is not among {:?}",
            self.nodes
        );
        self.nodes.partition_point(|id| *id < node)
    }

    fn add(&mut self, at: usize, group: &Placement) {
        let from = self.position(group.leader);
        self.counts[from] += 1;
        for to in &group.targets {
            let to = self.position(*to);
            self.offers[to].entry(from).or_default().insert(at);
        }
    }

    fn remove(&mut self, at: usize, group: &Placement) {
        let from = self.position(group.leader);
        self.counts[from] -= 1;
        for to in &group.targets {
            let to = self.position(*to);
            let groups = self.offers[to].entry(from).or_default();
            groups.remove(&at);
            if groups.is_empty() {
                self.offers[to].remove(&from);
            }
        }
    }

    /// Returns the move that [`Plan::moves`] would put first. The search tries ever longer chains;
    /// a direct move is a chain of length 1.
    fn best_move(&self) -> Option<(usize, NodeId)> {
        let counts = &self.counts;
        let mut order = Vec::from_iter(0..counts.len());
        order.sort_unstable_by_key(|node| counts[*node]);
        let mut highest = counts.clone();
        loop {
            for equals in order.chunk_by(|a, b| counts[*a] == counts[*b]) {
                let offers = equals
                    .iter()
                    .flat_map(|to| self.offers[*to].iter().map(|(from, it)| (*from, *to, it)));
                let useful = offers.filter(|(from, to, _)| counts[*to] + 2 <= highest[*from]);
                let ranked = useful.map(|(from, to, it)| (Reverse(counts[from]), it.first(), to));
                if let Some((_, at, to)) = ranked.min() {
                    return Some((*at?, self.nodes[to]));
                }
            }
            let reach = |to: usize| {
                let from = self.offers[to].keys().map(|from| highest[*from]);
                from.fold(highest[to], usize::max)
            };
            let next = Vec::from_iter((0..counts.len()).map(reach));
            if next == highest {
                return None;
            }
            highest = next;
        }
    }
}

/// A hash that is the same in every release, so that hosts of different releases agree on the
/// ranks.
fn mix(value: u64) -> u64 {
    value
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .rotate_left(29)
        .wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The plans of the tool and of a host, for groups that node 1 leads.
    fn plans(nodes: u32, groups: u32) -> [Plan; 2] {
        let (leader, ids) = (NodeId(1), Vec::from_iter((1..=nodes).map(NodeId)));
        [Plan::default(), Plan::among(&ids)].map(|mut plan| {
            let placement = |group| Placement {
                group,
                leader,
                targets: ids.clone(),
            };
            plan.groups.extend((0..groups).map(placement));
            plan
        })
    }

    fn count(plan: &Plan, node: u32) -> u32 {
        plan.groups
            .iter()
            .map(|it| u32::from(it.leader.0 == node))
            .sum()
    }

    #[test]
    fn no_priority_ranks_between_0_and_1() {
        let voter = |id| Member::voter(NodeId(id), "");
        let beside = |priority| candidates(&[voter(1), voter(2).with_priority(priority)]);
        assert_eq!([beside(0), beside(1)], [[NodeId(1)], [NodeId(2)]]);
    }

    #[test]
    fn the_moves_end_with_even_counts() {
        for (nodes, groups) in [(2, 1), (3, 1), (3, 16), (5, 4), (5, 100)] {
            for mut plan in plans(nodes, groups) {
                assert!((0..=groups).any(|_| !plan.step(|_, _| Attempt::Moved)));
                let even = groups / nodes..=groups.div_ceil(nodes);
                assert!((1..=nodes).all(|node| even.contains(&count(&plan, node))));
            }
        }
    }

    #[test]
    fn the_tool_evens_out_nodes_that_share_no_group() {
        // The nodes form a line, and only neighbours share a group. Node 1 leads two, and node 5
        // none.
        let placement = |(group, leader): (u32, u32)| Placement {
            group,
            leader: NodeId(leader),
            targets: vec![NodeId(leader), NodeId(leader + 1)],
        };
        let mut plan = Plan::default();
        plan.groups
            .extend((0..).zip([1, 1, 2, 3, 4]).map(placement));
        let steps = (0..10).take_while(|_| plan.step(|_, _| Attempt::Moved));
        assert_eq!(steps.count(), 4);
        assert_eq!([1, 2, 3, 4, 5].map(|node| count(&plan, node)), [1; 5]);
    }

    #[test]
    fn a_run_makes_the_moves_of_the_steps() {
        for seed in 0..200 {
            let mut plan = Plan::default();
            for group in 0..40 {
                let random = mix(mix(seed) ^ u64::from(group)) >> 32;
                let first = u32::try_from(random % 8 * (random / 8 % 8) / 7).expect("small");
                plan.groups.push(Placement {
                    group,
                    leader: NodeId(first),
                    targets: Vec::from_iter((first..first + 2 + group % 2).map(NodeId)),
                });
            }
            let (mut stepped, mut steps, mut moves) = (plan.clone(), Vec::new(), Vec::new());
            while stepped.step(|it, to| {
                steps.push((it.group, to));
                Attempt::Moved
            }) {}
            plan.run(|it, to| {
                moves.push((it.group, to));
                Attempt::Moved
            });
            assert_eq!(moves, steps, "seed {seed}");
        }
    }

    #[test]
    fn the_tool_leaves_even_counts_alone() {
        let [mut plan, _] = plans(3, 1);
        for leader in 1..=3 {
            plan.groups[0].leader = NodeId(leader);
            assert_eq!(plan.moves(), []);
        }
    }

    #[test]
    fn groups_that_cannot_move_hold_back_no_other() {
        for mut plan in plans(3, 30) {
            let mut failures = 0;
            let mut attempt = |group: &Placement, to: NodeId| match (group.group, to.0) {
                (..10, _) => {
                    failures += 1;
                    Attempt::Failed
                }
                (..20, 3) => Attempt::NotReady,
                _ => Attempt::Moved,
            };
            if plan.seed.is_none() {
                plan.run(&mut attempt);
            }
            while plan.step(&mut attempt) {}
            assert_eq!([1, 2, 3].map(|node| count(&plan, node)), [10; 3]);
            assert!(plan.groups[..20].iter().all(|it| it.leader != NodeId(3)));
            assert_eq!(failures, 10);
        }
    }
}
