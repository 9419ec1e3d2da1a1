//! Spreads the leaders of the groups over the hosts.
//!
//! Each host only gives away its own leaderships. It compares the hosts among the groups that have the same candidates, because all
//! of those candidates know all of these groups, and so count alike.
//!
//! Invariant: every move lowers the sum of the squared counts, or keeps it and moves to a lower rank. So the moves end.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{io, thread};

use crate::admin::server::Nodes;
use crate::node::Node;
use crate::request::pending::Pending;
use crate::types::NodeId;

/// The pause after a round without a move.
const PAUSE: Duration = Duration::from_secs(1);

/// The thread that moves leaderships. It ends when this is dropped, or the host has ended.
pub(super) struct Spreader {
    _stop: Sender<()>,
}

impl Spreader {
    pub(super) fn start(own: NodeId, nodes: Weak<Nodes>) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let mut pause = PAUSE;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
                && let Some(nodes) = nodes.upgrade()
            {
                pause = if round(own, &nodes) {
                    Duration::ZERO
                } else {
                    PAUSE
                };
            }
        };
        thread::Builder::new()
            .name(format!("rr{own}-spread"))
            .spawn(run)?;
        Ok(Self { _stop: stop })
    }
}

/// Groups with the same candidates.
#[derive(Default)]
struct Class {
    leaders: BTreeMap<NodeId, usize>,
    /// Those that this host leads and may give away.
    movable: Vec<u32>,
}

/// Moves at most one leadership of each class. Returns whether it has moved one.
fn round(own: NodeId, nodes: &Nodes) -> bool {
    let mut classes: BTreeMap<Vec<NodeId>, Class> = BTreeMap::new();
    for group in nodes.groups() {
        let Some(node) = nodes.get(group) else {
            continue;
        };
        let Some(leader) = node.leader() else {
            continue;
        };
        let class = classes.entry(candidates(&node)).or_default();
        *class.leaders.entry(leader).or_default() += 1;
        if leader == own && !node.shared().leads_by_request() {
            class.movable.push(group);
        }
    }
    let moved = classes.iter().filter(|(candidates, class)| {
        let mut targets = targets(own, candidates, &class.leaders).into_iter();
        targets.any(|to| transfer(nodes, &class.movable, to))
    });
    moved.count() > 0
}

/// The voters with the highest priority, in order.
fn candidates(node: &Node) -> Vec<NodeId> {
    let mut voters = node.members().list;
    voters.retain(|member| member.votes);
    let highest = voters.iter().map(|member| member.priority).max();
    voters.retain(|member| Some(member.priority) == highest);
    let mut ids: Vec<NodeId> = voters.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    ids
}

/// The candidates that should take a leadership from `own`, the best first.
fn targets(own: NodeId, candidates: &[NodeId], leaders: &BTreeMap<NodeId, usize>) -> Vec<NodeId> {
    // The remainder goes to other hosts in each class.
    let class = candidates
        .iter()
        .fold(0, |hash, id| mix(hash ^ u64::from(id.0)));
    let load = |id: NodeId| {
        (
            leaders.get(&id).copied().unwrap_or(0),
            mix(class ^ u64::from(id.0)),
        )
    };
    let (count, rank) = load(own);
    let mut targets = candidates.to_vec();
    targets.retain(|id| count > 0 && load(*id) < (count - 1, rank));
    targets.sort_by_key(|id| load(*id));
    targets
}

/// A hash that is the same in every release.
fn mix(value: u64) -> u64 {
    value
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .rotate_left(29)
        .wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

/// Gives `to` the first of the groups in which it is ready. Returns whether it leads now.
fn transfer(nodes: &Nodes, groups: &[u32], to: NodeId) -> bool {
    /// A status is costly, and a host that is down is ready in no group.
    const TRIES: usize = 8;
    let is_ready = |node: &Node| {
        let status = node.status();
        status.change.is_none()
            && status
                .peers
                .iter()
                .any(|peer| peer.id == to && peer.active && peer.caught_up)
    };
    let node = groups
        .iter()
        .take(TRIES)
        .filter_map(|group| nodes.get(*group))
        .find(is_ready);
    // The handle is dropped before the wait, so that the group can close meanwhile.
    let pending = node.map(|node| node.move_leadership(Some(to), false));
    pending.is_some_and(|pending| pending.and_then(Pending::wait).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_moves_end_with_even_counts() {
        for (hosts, groups) in [(2, 1), (3, 1), (3, 16), (5, 4), (5, 100)] {
            let candidates: Vec<NodeId> = (1..=hosts).map(NodeId).collect();
            let mut leaders = BTreeMap::from([(NodeId(1), groups)]);
            let next = |leaders: &BTreeMap<NodeId, usize>| {
                let first =
                    |own: &NodeId| Some((*own, *targets(*own, &candidates, leaders).first()?));
                candidates.iter().find_map(first)
            };
            for _ in 0..groups {
                if let Some((from, to)) = next(&leaders) {
                    *leaders.entry(from).or_default() -= 1;
                    *leaders.entry(to).or_default() += 1;
                }
            }
            assert_eq!(next(&leaders), None);
            assert_eq!(
                leaders.values().max(),
                Some(&groups.div_ceil(hosts as usize))
            );
        }
    }
}
