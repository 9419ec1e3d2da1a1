//! Tests of the quota.

use super::*;

const MIB: u64 = 1 << 20;

fn set(node: u32, limit: Limit) -> Change {
    let limit = Some(limit);
    Change { node, limit }
}

fn removal(node: u32) -> Change {
    Change { node, limit: None }
}

#[test]
fn the_lowest_limit_of_the_members_is_the_quota() {
    let mut quota = Quota::default();
    assert_eq!(quota.check(u64::MAX), Ok(()));
    for (node, bytes) in [(1, 900), (2, 500), (3, 0)] {
        quota.apply(set(node, Limit::exactly(bytes)), 0);
    }
    assert_eq!(quota.check(499), Ok(()));
    let text = quota.check(500).expect_err("full").to_string();
    assert!(text.contains("500 bytes, the limit of server 2"), "{text}");
    assert!(text.contains(VARIABLE), "{text}");
    quota.apply(set(2, Limit::exactly(700)), 500);
    assert_eq!(quota.bytes(), Some(700));
    quota.apply(removal(2), 500);
    assert_eq!(quota.bytes(), Some(900));
    quota.apply(removal(1), 500);
    assert_eq!(quota.check(1 << 60), Ok(()), "0 is no limit");
}

#[test]
fn a_default_leaves_capacity_for_a_state_that_is_older_than_its_quota() {
    let default = Limit::for_memory(1064 * MIB, 4);
    for (used, limit, expected) in [
        (0, default, 250),
        (100, default, 250),
        (400, default, 500),
        (900, default, 1000),
        (400, Limit::exactly(300 * MIB), 300),
    ] {
        let mut quota = Quota::default();
        quota.apply(set(1, limit), used * MIB);
        assert_eq!(quota.bytes(), Some(expected * MIB), "{used} MiB");
        // Later growth earns no further allowance.
        quota.apply(set(1, limit), 2000 * MIB);
        quota.apply(set(2, limit), 2000 * MIB);
        assert_eq!(quota.bytes(), Some(expected * MIB), "{used} MiB");
    }
}

#[test]
fn a_default_exists_for_any_memory() {
    for (memory, bytes) in [(0, MIB), (64 * MIB, 8 * MIB), (200 * MIB, 34 * MIB)] {
        assert_eq!(Limit::for_memory(memory, 4).bytes(), bytes);
    }
    assert!(Limit::for_memory(u64::MAX, 4).bytes() > 1 << 60);
}

#[test]
fn a_server_records_its_limit_and_the_leader_removes_former_members() {
    let (mut quota, own) = (Quota::default(), Limit::exactly(100));
    quota.apply(set(1, Limit::exactly(50)), 0);
    quota.apply(set(4, own), 0);
    assert_eq!(quota.next_change(2, own, false, &[1, 2]), Some(set(2, own)));
    assert_eq!(quota.next_change(1, own, true, &[1, 2]), Some(set(1, own)));
    quota.apply(set(1, own), 0);
    assert_eq!(quota.next_change(1, own, false, &[1, 2]), None);
    assert_eq!(quota.next_change(1, own, true, &[1, 2]), Some(removal(4)));
    assert_eq!(quota.next_change(1, own, true, &[1, 4]), None);
}

#[test]
fn a_quota_and_its_changes_round_trip() {
    let mut quota = Quota::default();
    for change in [set(7, Limit::for_memory(200 * MIB, 4)), removal(3)] {
        let mut bytes = Vec::new();
        change.encode(&mut bytes);
        assert_eq!(Change::decode(&bytes), Some(change));
        assert_eq!(Change::decode(&bytes[1..]), None);
        bytes.push(0);
        assert_eq!(Change::decode(&bytes), None);
        quota.apply(change, 80 * MIB);
    }
    let mut bytes = Vec::new();
    quota.encode(&mut bytes);
    assert_eq!(Quota::read(&mut &bytes[..]).expect("valid"), quota);
    assert!((0..bytes.len()).all(|cut| Quota::read(&mut &bytes[..cut]).is_err()));
}

#[test]
fn a_size_that_is_not_understood_is_refused() {
    for (text, bytes) in [
        ("0", 0),
        ("123", 123),
        ("2k", 2000),
        ("512MB", 512 * MIB),
        (" 512 MiB ", 512 * MIB),
        ("2Gi", 2048 * MIB),
    ] {
        assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
    }
    for text in ["", "mb", "-1", "1.5gb", "off", "1 ü", "99999999999999gb"] {
        let error = parse_bytes(text).expect_err("no size");
        assert!(error.contains("512mb"), "{error}");
    }
}
