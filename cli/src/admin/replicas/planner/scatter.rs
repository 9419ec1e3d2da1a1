//! Breaks up teams of hosts, such as the ring of a restore. Two hosts that are lost together stop
//! all groups that they have in common, so no pair should have many more than its even part.
//!
//! A *swap* lets two hosts exchange a voter each. It changes no host's count, and harms no zone.

use super::placement::Placement;

/// A pair of hosts may have this multiple of its even part. Other plans come close to it without
/// swaps, also with three zones, where a third of the pairs have no group in common.
const MAX_SHARE: usize = 2;

/// Makes swaps while they lower the *excess*: the groups of each pair beyond the limit.
pub(super) fn scatter(placement: &mut Placement<'_>) {
    let pairs = |count: usize| count * count.saturating_sub(1) / 2;
    let hosts = placement.hosts.iter().filter(|it| !it.is_draining).count();
    let of_groups = placement
        .movable()
        .map(|it| pairs(placement.voters(it).len()));
    let limit = (MAX_SHARE * of_groups.sum::<usize>().div_ceil(pairs(hosts).max(1))) as i32;
    loop {
        let mut has_swapped = false;
        for group in placement.movable() {
            let voters = placement.voters(group).to_vec();
            has_swapped |= voters
                .into_iter()
                .any(|from| swap(placement, group, from, limit));
        }
        if !has_swapped {
            return;
        }
    }
}

/// Swaps the voter of a group on the host `from`, if that lowers the excess.
fn swap(placement: &mut Placement<'_>, group: usize, from: usize, limit: i32) -> bool {
    let mut voters = placement.voters(group).iter();
    if voters.all(|other| placement.common(from)[*other] <= limit) {
        return false;
    }
    let Some((to, partner)) = best_swap(placement, group, from) else {
        return false;
    };
    let excess = |placement: &Placement<'_>| -> i32 {
        let pairs = placement.common(from).iter().chain(placement.common(to));
        pairs.map(|common| (common - limit).max(0)).sum()
    };
    let exchange = |placement: &mut Placement<'_>, from, to| {
        placement.remove(group, from);
        placement.place(group, to);
        placement.remove(partner, to);
        placement.place(partner, from);
    };
    let before = excess(placement);
    exchange(placement, from, to);
    let is_better = excess(placement) < before;
    if !is_better {
        exchange(placement, to, from);
    }
    is_better
}

/// The host that has the fewest groups in common with the other voters, and the group that it gives
/// in return.
fn best_swap(placement: &Placement<'_>, group: usize, from: usize) -> Option<(usize, usize)> {
    let may_move = |group, from, to: usize| {
        let host = &placement.hosts[to];
        !host.is_draining
            && !host.is_refusing
            && placement.is_target(group, to)
            && placement.cost_of_move(group, from, to).crowding <= 0
    };
    let targets = (0..placement.hosts.len()).filter(|to| may_move(group, from, *to));
    let to = targets.min_by_key(|to| placement.overlap_of_move(group, from, *to))?;
    let partners = placement
        .movable_on(to)
        .filter(|it| may_move(*it, to, from));
    let partner = partners.min_by_key(|it| placement.overlap_of_move(*it, to, from))?;
    Some((to, partner))
}
