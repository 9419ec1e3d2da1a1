//! Properties of the planner, and a comparison with the search of all placements.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// The moves of a plan without vacancies and swaps.
fn plan(hosts: &[Host], groups: &[Group]) -> Vec<Move> {
    super::plan(hosts, groups, false).moves
}

/// The hosts 0, 1, 2 and so on, in these zones.
fn hosts(zones: impl IntoIterator<Item = usize>) -> Vec<Host> {
    let host = |(zone, id)| Host {
        id,
        zone,
        ..Host::default()
    };
    zones.into_iter().zip(0..).map(host).collect()
}

fn on_first_three(count: u32) -> Vec<Group> {
    let group = |id| Group {
        id,
        voters: vec![0, 1, 2],
        ..Group::default()
    };
    (0..count).map(group).collect()
}

/// Makes the moves, each of which has to be possible.
fn after(hosts: &[Host], groups: &[Group], moves: &[Move]) -> Vec<Group> {
    let mut groups = groups.to_vec();
    for step in moves {
        let group = &mut groups[step.group as usize];
        let target = &hosts[step.to as usize];
        assert!(!group.is_pinned && !target.is_draining && !target.is_refusing);
        assert!(!group.voters.contains(&step.to) && !group.learners.contains(&step.to));
        let voter = group.voters.iter_mut().find(|it| **it == step.from);
        *voter.expect("the source has a voter") = step.to;
    }
    groups
}

fn loads(hosts: &[Host], groups: &[Group]) -> Vec<usize> {
    let load = |host: &Host| {
        groups
            .iter()
            .filter(|it| it.voters.contains(&host.id))
            .count()
    };
    hosts.iter().map(load).collect()
}

/// The pairs of voters that share a zone.
fn crowding(hosts: &[Host], group: &Group) -> usize {
    let zone = |id: &u32| hosts[*id as usize].zone;
    let partners = |a| {
        group
            .voters
            .iter()
            .filter(move |b| a < *b && zone(a) == zone(b))
    };
    group.voters.iter().flat_map(partners).count()
}

/// The goals in their order, from their definitions. Lower is better.
fn score(hosts: &[Host], before: &[Group], now: &[Group]) -> [usize; 5] {
    let loads = loads(hosts, now);
    let stranded = now.iter().flat_map(|group| {
        group.voters.iter().map(|id| {
            let host = &hosts[*id as usize];
            let is_lost = (host.is_draining || host.is_refusing) && group.missing.contains(id);
            usize::from(host.is_draining) + usize::from(is_lost)
        })
    });
    let arrivals = before.iter().zip(now).flat_map(|(before, now)| {
        let new = now.voters.iter().filter(|it| !before.voters.contains(it));
        new.map(|host| before.incoming.contains(host))
    });
    [
        stranded.sum(),
        now.iter().map(|group| crowding(hosts, group)).sum(),
        loads.iter().map(|load| load * load).sum(),
        arrivals.clone().count(),
        arrivals.filter(|is_incoming| !is_incoming).count(),
    ]
}

/// The best score of all placements of the groups from position `at` on.
fn best_score(hosts: &[Host], before: &[Group], now: &mut [Group], at: usize) -> [usize; 5] {
    let Some(group) = before.get(at) else {
        return score(hosts, before, now);
    };
    let is_allowed = |id: &u32| {
        let host = &hosts[*id as usize];
        let is_free = !host.is_draining && !host.is_refusing && !group.learners.contains(id);
        group.voters.contains(id) || is_free && !group.is_pinned
    };
    let sets =
        (0..1_u32 << hosts.len()).filter(|it| it.count_ones() as usize == group.voters.len());
    let sets = sets.map(|bits| Vec::from_iter((0..32).filter(|id| bits >> id & 1 == 1)));
    let scores = sets.filter(|set| set.iter().all(is_allowed)).map(|voters| {
        now[at].voters = voters;
        best_score(hosts, before, now, at + 1)
    });
    scores.min().expect("the group can stay where it is")
}

/// Any hosts, and any groups on them.
fn clusters(max_hosts: usize, max_groups: usize) -> impl Strategy<Value = (Vec<Host>, Vec<Group>)> {
    (2..=max_hosts, 1..4_usize).prop_flat_map(move |(count, zones)| {
        let host = (0..zones, 0..10_u8);
        let group = (vec(0..10_u8, count), prop::bool::weighted(0.1));
        (vec(host, count), vec(group, 1..=max_groups)).prop_map(|(kinds, groups)| {
            let mut hosts = hosts(kinds.iter().map(|(zone, _)| *zone));
            for (host, (_, kind)) in hosts.iter_mut().zip(kinds) {
                host.is_draining = kind < 2;
                host.is_refusing = kind == 2;
            }
            let groups = groups.into_iter().zip(0..).map(|((roles, is_pinned), id)| {
                let with = |wanted: std::ops::Range<u8>| {
                    let hosts = roles.iter().zip(0..);
                    let hosts = hosts.filter(|(role, _)| wanted.contains(role));
                    hosts.map(|(_, host)| host).collect()
                };
                Group {
                    id,
                    voters: with(0..4),
                    missing: with(0..1),
                    learners: with(4..5),
                    incoming: with(5..6),
                    vacancies: 0,
                    is_pinned,
                }
            });
            (hosts, groups.collect())
        })
    })
}

proptest! {
    #[test]
    fn no_placement_is_better_than_the_planned_one((hosts, groups) in clusters(5, 4)) {
        let moves = plan(&hosts, &groups);
        let planned = score(&hosts, &groups, &after(&hosts, &groups, &moves));
        prop_assert_eq!(planned, best_score(&hosts, &groups, &mut groups.clone(), 0));
        prop_assert_eq!(planned[3], moves.len());
    }

    #[test]
    fn an_interrupted_plan_continues_without_extra_moves(
        (hosts, groups) in clusters(8, 24),
        interruption: prop::sample::Index,
    ) {
        let moves = plan(&hosts, &groups);
        let made = interruption.index(moves.len() + 1);
        let half_way = after(&hosts, &groups, &moves[..made]);
        let rest = plan(&hosts, &half_way);
        prop_assert_eq!(made + rest.len(), moves.len());
        prop_assert_eq!(plan(&hosts, &after(&hosts, &half_way, &rest)), []);
    }

    #[test]
    fn no_step_is_worse_for_the_zones_than_both_ends((hosts, groups) in clusters(8, 12)) {
        // A missing voter moves first, whatever that does to the zones.
        let groups = Vec::from_iter(groups.into_iter().map(|it| Group { missing: Vec::new(), ..it }));
        let moves = plan(&hosts, &groups);
        let end = after(&hosts, &groups, &moves);
        for (made, step) in moves.iter().enumerate() {
            let of = |groups: &[Group]| crowding(&hosts, &groups[step.group as usize]);
            let now = after(&hosts, &groups, &moves[..=made]);
            prop_assert!(of(&now) <= of(&groups).max(of(&end)));
        }
    }
}

#[test]
fn a_thousand_groups_grow_from_three_hosts_to_six_and_back() {
    let (mut hosts, groups) = (hosts([0, 1, 2, 0, 1, 2]), on_first_three(1000));
    let moves = plan(&hosts, &groups);
    let groups = after(&hosts, &groups, &moves);
    assert_eq!((moves.len(), loads(&hosts, &groups)), (1500, vec![500; 6]));
    assert!(groups.iter().all(|group| crowding(&hosts, group) == 0));
    hosts[3..].iter_mut().for_each(|it| it.is_draining = true);
    let groups = after(&hosts, &groups, &plan(&hosts, &groups));
    assert_eq!(loads(&hosts, &groups), [1000, 1000, 1000, 0, 0, 0]);
}

#[test]
fn a_new_host_among_many_gets_its_share_and_nothing_else_moves() {
    let (hosts, groups) = (hosts([0; 21]), on_first_three(420));
    let groups = after(&hosts, &groups, &plan(&hosts[..20], &groups));
    let moves = plan(&hosts, &groups);
    assert_eq!(loads(&hosts, &after(&hosts, &groups, &moves)), [60; 21]);
    assert_eq!(moves.len(), 60);
}

#[test]
fn a_drain_with_too_few_targets_moves_the_dead_voters() {
    for dead in [1, 2] {
        let (mut hosts, mut groups) = (hosts([0; 4]), on_first_three(20));
        hosts[1..3].iter_mut().for_each(|it| it.is_draining = true);
        groups.iter_mut().for_each(|it| it.missing = vec![dead]);
        let groups = after(&hosts, &groups, &plan(&hosts, &groups));
        assert_eq!(loads(&hosts, &groups)[dead as usize], 0);
    }
}

#[test]
fn a_dead_voter_is_replaced_first() {
    let mut hosts = hosts([0; 6]);
    hosts[..3].iter_mut().for_each(|it| it.is_draining = true);
    let mut groups = on_first_three(1);
    groups[0].missing = vec![2];
    assert_eq!(plan(&hosts, &groups)[0].from, 2);
}

/// The most groups that a pair of hosts has in common.
fn most_in_common(groups: &[Group]) -> usize {
    let mut pairs = std::collections::BTreeMap::<[u32; 2], usize>::new();
    for voters in groups.iter().map(|group| &group.voters) {
        for pair in voters.iter().flat_map(|a| voters.iter().map(|b| [*a, *b])) {
            *pairs.entry(pair).or_default() += usize::from(pair[0] < pair[1]);
        }
    }
    pairs.into_values().max().unwrap_or(0)
}

/// Takes a cluster to `count` hosts in several ways, and repairs it. Prints the time of each plan.
fn check_scattering(count: usize, group_count: u32) {
    let even = 6.0 * f64::from(group_count) / (count * (count - 1)) as f64;
    let step = |name: &str, hosts: &[Host], groups: &[Group]| {
        let begin = std::time::Instant::now();
        let moves = plan(hosts, groups);
        let (time, groups) = (begin.elapsed(), after(hosts, groups, &moves));
        let (most, moved) = (most_in_common(&groups), moves.len());
        println!("{name}: {moved} moves in {time:.2?}; a pair shares up to {most} groups");
        let is_scattered = hosts.len() < count || most as f64 <= 3.0 * even;
        assert!(is_scattered, "{name}: the even part is {even}");
        (groups, moves)
    };
    let (plain, first) = (hosts(vec![0; count]), on_first_three(group_count));
    let zoned = hosts((0..count).map(|id| id % 3));
    for (name, hosts) in [("no zones", &plain), ("three zones", &zoned)] {
        let mut grown = first.clone();
        for size in [count / 8, count / 3, count - 1, count] {
            grown = step(&format!("{name}, to {size}"), &hosts[..size], &grown).0;
        }
        let (groups, _) = step(&format!("{name}, at once"), hosts, &first);
        let mut hosts = hosts.clone();
        hosts[4].is_draining = true;
        let (_, repair) = step(&format!("{name}, repair"), &hosts, &groups);
        for host in hosts
            .iter()
            .filter(|it| it.zone == hosts[4].zone && !it.is_draining)
        {
            assert!(repair.iter().any(|it| it.to == host.id), "{host:?} idles");
        }
    }
    let (groups, _) = step("before the zones", &plain, &first);
    step("new zones", &zoned, &groups);
    step("racks", &hosts((0..count).map(|id| id / 4)), &groups);
}

#[test]
fn no_pair_of_hosts_shares_more_than_three_times_its_even_part() {
    // Three teams of three would share 16 groups each.
    let (nine, groups) = (hosts([0; 9]), on_first_three(48));
    assert!(most_in_common(&after(&nine, &groups, &plan(&nine, &groups))) <= 12);
    check_scattering(24, 1200);
}

/// The placement of `restore --all`.
fn ring(hosts: u32, groups: u32) -> Vec<Group> {
    let group = |id| Group {
        id,
        voters: (id..id + 3).map(|it| it % hosts).collect(),
        ..Group::default()
    };
    (0..groups).map(group).collect()
}

fn check_ring(count: usize, group_count: u32) {
    let even = (6 * group_count as usize).div_ceil(count * (count - 1));
    for zones in [1, 3] {
        let hosts = hosts((0..count).map(|id| id % zones));
        let before = ring(count as u32, group_count);
        let begin = std::time::Instant::now();
        let moves = super::plan(&hosts, &before, true).moves;
        let (time, groups) = (begin.elapsed(), after(&hosts, &before, &moves));
        let (most, moved) = (most_in_common(&groups), moves.len());
        println!(
            "ring, {zones} zones: {moved} moves in {time:.2?}; a pair shares up to {most} groups"
        );
        assert!(most_in_common(&before) > 3 * even && most <= 2 * even);
        let loads = loads(&hosts, &groups);
        assert!(loads.iter().max() <= Some(&(loads.iter().min().expect("a host") + 1)));
        assert!(zones == 1 || groups.iter().all(|it| crowding(&hosts, it) == 0));
        assert_eq!(super::plan(&hosts, &groups, true), Steps::default());
    }
}

#[test]
fn the_ring_of_a_restore_is_scattered_once() {
    check_ring(18, 360);
}

#[test]
fn vacancies_are_filled_in_the_zones_that_the_groups_lack_while_there_are_hosts() {
    let hosts = hosts([0, 1, 2, 0, 1, 2]);
    let alone = |id, vacancies| Group {
        id,
        voters: vec![id % 6],
        vacancies,
        ..Group::default()
    };
    let mut groups = Vec::from_iter((0..12).map(|id| alone(id, 2)));
    let steps = super::plan(&hosts, &groups, true);
    assert_eq!((steps.fills.len(), steps.moves.len()), (24, 0));
    for Fill { group, to } in steps.fills {
        groups[group as usize].voters.push(to);
    }
    assert_eq!(loads(&hosts, &groups), [6; 6]);
    assert!(groups.iter().all(|it| crowding(&hosts, it) == 0));
    assert_eq!(
        super::plan(&hosts[..2], &[alone(0, 4)], true).fills.len(),
        1
    );
}

/// The figures of `docs/scaling.md`. `tests/proof/run planner` runs this test.
#[test]
#[ignore = "takes minutes without --release"]
fn a_hundred_hosts_with_33000_groups_are_scattered() {
    check_scattering(100, 33_000);
    check_ring(100, 33_000);
}
