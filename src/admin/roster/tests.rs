//! The stored form of the roster, and the laws of its merge.

use test_support::rng::Rng;

use super::*;

fn first() -> Roster {
    let mut roster = Roster::default();
    roster.join_uid(ClusterUid::new(0, 14));
    roster.set_place(1, "one:7100", Some("a"));
    roster.set_place(2, "two:7100", None);
    for group in [0, 1, 2, 7, u32::MAX] {
        roster.list_group(group, 0, 2, 3);
    }
    roster.complete_groups();
    roster
}

fn merged(mut one: Roster, other: &Roster) -> Roster {
    one.merge(other);
    one
}

/// Every later release has to read this text from the file.
#[test]
fn the_stored_form_stays() {
    let text = r#"{"uid":2147483655,"hosts":{"1":{"life":0,"state":"active","version":1,"addr":"one:7100","zone":"a"},"2":{"life":0,"state":"draining","version":1,"addr":"two:7100","zone":null}},"lists_groups":true,"groups":[[0,2,{"wanted":{"version":0,"voters":3}}],[7,7,{"generation":1,"is_deleted":true}],[4294967295,4294967295,{"wanted":{"version":1,"voters":5},"dropped":{"members":2,"voters":3,"by":[1]}}]]}"#;
    let mut roster = first();
    roster.advance(2, HostState::Draining);
    roster.delete_group(7, 1);
    roster.set_wanted_voters(u32::MAX, 5);
    roster.drop_replica((u32::MAX, 0), 1, 2, 3);
    assert_eq!(str::from_utf8(&roster.to_bytes()), Ok(text));
    assert_eq!(Roster::from_bytes(2, text.as_bytes()).ok(), Some(roster));
}

#[test]
fn a_large_roster_travels_in_pieces() {
    let mut roster = first();
    for group in (0..20_000).step_by(2) {
        roster.list_group(group, 0, 2, 3);
        (1..=3).for_each(|node| roster.drop_replica((group, 0), node, u64::MAX, 3));
    }
    let (pieces, mut whole) = (roster.pieces(), Roster::default());
    for piece in &pieces {
        assert!(piece.to_bytes().len() < 1 << 20 && !whole.lists_groups());
        whole.merge(piece);
    }
    assert!(pieces.len() > 1 && whole == roster);
}

#[test]
fn a_roster_of_version_1_is_read_and_a_stale_one_undoes_nothing() {
    let read = |second: &str, deleted: &str| {
        let text = format!(
            r#"{{"hosts":{{"1":{{"revision":1,"addr":"one:7100","zone":"a","has_left":false}},"2":{{"addr":"two:7100","zone":null,{second}}}}},"groups":{{"revision":1,"ranges":[[0,2],[7,7]],"deleted":[{deleted}]}}}}"#
        );
        Roster::from_bytes(1, text.as_bytes()).expect("valid")
    };
    let stale = read(r#""revision":1,"has_left":false"#, "");
    let mut roster = merged(read(r#""revision":2,"has_left":true"#, "7"), &stale);
    assert_eq!(Vec::from_iter(roster.hosts()), [(1, "one:7100")]);
    assert_eq!(roster.zone(1), Some("a"));
    assert_eq!(Vec::from_iter(roster.groups()), [0, 1, 2]);
    let returned = merged(read(r#""revision":3,"has_left":false"#, ""), &roster);
    assert_eq!(returned.state(2), Some(HostState::Active));

    assert!(roster.doubtful_groups().eq([7]));
    let mut ended = roster.clone();
    ended.end_doubtful_group(7);
    ended.merge(&roster);
    assert!(ended.doubtful_groups().eq([0; 0]) && ended.groups().eq([0, 1, 2]));

    for roster in [&mut roster, &mut ended] {
        roster.list_group(7, 0, 2, 3);
        assert!(roster.groups().any(|group| group == 7), "it has gone on");
        assert_eq!(roster.doubtful_groups().count(), 0);
    }
}

/// Makes a random change. The values are few, so that changes meet.
fn change(roster: &mut Roster, rng: &mut Rng) {
    let [node, group, generation, number] = [3, 3, 2, 4].map(|limit| rng.below(limit));
    let (node, group, generation) = (node as u32, group as u32, generation as u16);
    let members = rng.below(3) as u64;
    match rng.below(10) {
        0 => roster.set_place(
            node,
            ["a:1", "b:1"][number % 2],
            [None, Some("z")][number / 2],
        ),
        1 => roster.advance(node, HostState::Draining),
        2 => roster.advance(node, HostState::Removed),
        3 => roster.activate(node),
        4 => roster.list_group(group, generation, members, number),
        5 => roster.set_wanted_voters(group, 1 + number),
        6 => roster.delete_group(group, generation),
        7 => roster.drop_replica((group, generation), node, members, 1 + number % 2),
        8 => roster.join_uid(ClusterUid::new(group, 14)),
        _ => roster.complete_groups(),
    }
}

#[test]
fn the_merge_is_commutative_associative_and_idempotent_and_loses_no_change() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed, "roster", 0);
        let mut copies = [(); 3].map(|()| Roster::default());
        for _ in 0..40 {
            let (at, from) = (rng.below(3), rng.below(12));
            let before = copies[at].clone();
            match copies.get(from).cloned() {
                Some(other) => copies[at].merge(&other),
                None => change(&mut copies[at], &mut rng),
            }
            assert_eq!(merged(before, &copies[at]), copies[at], "seed {seed}");

            let [a, b, c] = &copies;
            let both = merged(a.clone(), b);
            assert_eq!(both, merged(b.clone(), a), "seed {seed}");
            assert_eq!(merged(a.clone(), a), *a, "seed {seed}");
            let later = merged(a.clone(), &merged(b.clone(), c));
            assert_eq!(merged(both, c), later, "seed {seed}");
        }
        let read = Roster::from_bytes(2, &copies[0].to_bytes());
        assert_eq!(read.expect("valid"), copies[0], "seed {seed}");
    }
}

#[test]
fn only_an_addition_undoes_a_drain_and_only_a_generation_a_deletion() {
    let (mut roster, mut unaware) = (first(), first());
    roster.advance(2, HostState::Draining);
    roster.delete_group(7, 0);
    unaware.set_place(2, "two:7100", Some("b"));
    unaware.set_wanted_voters(7, 5);
    roster.merge(&unaware);
    roster.list_group(7, 0, 9, 3);
    assert_eq!(roster.state(2), Some(HostState::Draining));
    assert_eq!(roster.zone(2), Some("b"));
    assert!(roster.is_deleted(7, 0) && roster.groups().all(|group| group != 7));

    let stale = roster.clone();
    roster.activate(2);
    roster.list_group(7, 1, 2, 3);
    let roster = merged(stale, &roster);
    assert_eq!(roster.state(2), Some(HostState::Active));
    assert!(roster.is_deleted(7, 0) && !roster.is_deleted(7, 1));
}

#[test]
fn a_group_ends_when_a_majority_of_the_same_members_has_deleted_it() {
    let mut roster = first();
    let has_group = |roster: &Roster| roster.groups().any(|group| group == 7);
    roster.drop_replica((7, 0), 1, 2, 3);
    roster.drop_replica((7, 0), 2, 8, 3);
    assert!(has_group(&roster), "node 1 was refilled in between");
    roster.drop_replica((7, 0), 3, 8, 3);
    roster.list_group(7, 0, 8, 3);
    assert!(!has_group(&roster));
    roster.list_group(7, 0, 9, 1);
    assert!(has_group(&roster), "its members were reset");
    assert_eq!(roster.wanted_voters(7), 3);
}
