//! Tests of changes to services and instances.

use std::assert_matches;

use super::super::names::DEFAULT_CLUSTER;
use super::super::overrides::{Merge, RETENTION_MS};
use super::*;

fn service(name: &str) -> ServiceKey {
    ServiceKey::new("public", name)
}

fn key(port: i32, is_ephemeral: bool) -> InstanceKey {
    InstanceKey {
        cluster: DEFAULT_CLUSTER.into(),
        ip: "127.0.0.1".into(),
        port,
        is_ephemeral,
    }
}

fn register(port: i32, is_ephemeral: bool) -> Change {
    Change::Register {
        service: service("g@@s"),
        instance: key(port, is_ephemeral),
        description: Description {
            weight: 1.0,
            is_healthy: true,
            is_enabled: true,
            metadata: BTreeMap::from([("a".into(), "1".into())]),
            app: "DEFAULT".into(),
        },
        must_exist: false,
    }
}

/// Makes a change, and checks the state after it.
fn apply(state: &mut State, change: Change) -> Answer {
    let answer = state.apply(change, 7);
    state.check().unwrap();
    answer
}

fn registration(state: &State, port: i32) -> u64 {
    let address = (service("g@@s"), key(port, true));
    state.instance(&address).unwrap().registration
}

#[test]
fn an_expiry_does_not_remove_what_was_registered_again() {
    let mut state = State::default();
    apply(&mut state, register(1, true));
    let first = registration(&state, 1);
    apply(&mut state, register(1, true));
    let expired = apply(&mut state, Change::Expire(vec![first]));
    assert_eq!(expired, Answer::Found(0));
    let second = registration(&state, 1);
    let expired = apply(&mut state, Change::Expire(vec![second]));
    assert_eq!(expired, Answer::Found(1));
    assert!(state.ephemeral.is_empty());
}

#[test]
fn an_expiry_does_not_remove_what_has_sent_a_beat() {
    let mut state = State::default();
    apply(&mut state, register(1, true));
    let registered = registration(&state, 1);
    apply(&mut state, Change::SetHealth(vec![(registered, false)]));
    assert_eq!(registration(&state, 1), registered);
    apply(&mut state, Change::SetHealth(vec![(registered, true)]));
    let expired = apply(&mut state, Change::Expire(vec![registered]));
    assert_eq!(expired, Answer::Found(0));
}

#[test]
fn an_ephemeral_and_a_persistent_instance_may_have_the_same_address() {
    let mut state = State::default();
    apply(&mut state, register(1, true));
    apply(&mut state, register(1, false));
    let removal = Change::Deregister {
        service: service("g@@s"),
        instance: key(1, true),
    };
    apply(&mut state, removal.clone());
    assert_eq!(apply(&mut state, removal), Answer::Done);
    assert_eq!((state.ephemeral.len(), state.persistent.len()), (0, 1));
}

#[test]
fn an_update_needs_its_instance() {
    let mut state = State::default();
    let mut update = register(1, true);
    let Change::Register { must_exist, .. } = &mut update else {
        unreachable!()
    };
    *must_exist = true;
    let answer = apply(&mut state, update.clone());
    assert_matches!(answer, Answer::Rejected(_));
    apply(&mut state, register(1, true));
    assert_eq!(apply(&mut state, update), Answer::Done);
}

#[test]
fn metadata_changes_by_key() {
    let mut state = State::default();
    apply(&mut state, register(1, true));
    let change = |of, text: &str, removes| Change::SetMetadata {
        service: service("g@@s"),
        of,
        metadata: super::super::names::metadata(text).unwrap(),
        removes,
    };
    let all = Selection::All { is_ephemeral: true };
    apply(&mut state, change(all, "b=2,c=3", false));
    let these = Selection::These(vec![key(1, true), key(2, true)]);
    let changed = apply(&mut state, change(these, "b=2", true));
    assert_eq!(changed, Answer::Changed(vec![key(1, true)]));
    let instance = state.instance(&(service("g@@s"), key(1, true))).unwrap();
    let keys: Vec<_> = instance.metadata.keys().collect();
    assert_eq!(keys, ["a", "c"]);
}

#[test]
fn an_empty_service_is_removed_only_if_nobody_has_changed_it() {
    let mut state = State::default();
    apply(&mut state, register(1, true));
    let seen = state.service("public", "g@@s").unwrap().revision;
    let removal = Change::Deregister {
        service: service("g@@s"),
        instance: key(1, true),
    };
    apply(&mut state, removal);
    let remove = |revision| Change::RemoveEmpty(vec![(service("g@@s"), revision)]);
    apply(&mut state, remove(seen));
    assert_eq!(state.services.len(), 1);
    let seen = state.service("public", "g@@s").unwrap().revision;
    apply(&mut state, remove(seen));
    assert_eq!(state.services.len(), 0);
}

fn owner(incarnation: Incarnation) -> ConnectionId {
    ConnectionId {
        incarnation,
        connection: 1,
    }
}

fn by_connection(incarnation: Incarnation, sequence: u64, ports: &[i32], weight: f64) -> Change {
    let Change::Register { description, .. } = register(0, true) else {
        unreachable!()
    };
    let claim = Claim {
        description: Description {
            weight,
            ..description
        },
        id: None,
    };
    let claims = ports.iter().map(|port| (key(*port, true), claim.clone()));
    Change::RegisterByConnection(ConnectionRegistration {
        owner: owner(incarnation),
        sequence,
        service: service("g@@s"),
        claims: claims.collect(),
    })
}

fn ports(state: &State) -> Vec<i32> {
    let instances = &state.service("public", "g@@s").unwrap().instances;
    instances.keys().map(|key| key.port).collect()
}

#[test]
fn a_client_that_moves_changes_nothing_for_subscribers() {
    let mut state = State::default();
    apply(&mut state, by_connection(1, 1, &[1, 2], 1.0));
    let before = state.services.clone();
    apply(&mut state, by_connection(2, 1, &[1, 2], 1.0));
    apply(&mut state, Change::ExpireIncarnation(1));
    assert_eq!(state.services, before);
    apply(&mut state, by_connection(2, 2, &[2, 3], 1.0));
    assert_eq!(ports(&state), [2, 3]);
    apply(&mut state, Change::Release(vec![owner(2)]));
    assert!(ports(&state).is_empty());
    assert_eq!(
        state.connection_registrations,
        ConnectionRegistrations::default()
    );
}

#[test]
fn an_instance_is_as_its_remaining_connection_describes_it() {
    let mut state = State::default();
    let address = (service("g@@s"), key(1, true));
    apply(&mut state, by_connection(1, 1, &[1], 1.0));
    apply(&mut state, by_connection(2, 1, &[1], 2.0));
    assert_eq!(state.instance(&address).unwrap().weight, 2.0);
    apply(&mut state, Change::Release(vec![owner(2)]));
    assert_eq!(state.instance(&address).unwrap().weight, 1.0);
}

#[test]
fn a_late_registration_does_not_undo_a_later_one() {
    let mut state = State::default();
    apply(&mut state, by_connection(1, 2, &[1], 1.0));
    assert_eq!(
        apply(&mut state, by_connection(1, 1, &[], 1.0)),
        Answer::Done
    );
    assert_eq!(ports(&state), [1]);
    apply(&mut state, by_connection(1, 4, &[], 1.0));
    assert_eq!(
        apply(&mut state, by_connection(1, 3, &[1], 1.0)),
        Answer::Overtaken
    );
    assert!(ports(&state).is_empty());
}

#[test]
fn an_instance_that_an_operator_has_disabled_stays_disabled() {
    let mut state = State::default();
    apply(&mut state, by_connection(1, 1, &[1], 1.0));
    let mut update = register(1, true);
    let Change::Register { description, .. } = &mut update else {
        unreachable!()
    };
    description.is_enabled = false;
    apply(&mut state, update);
    apply(&mut state, by_connection(2, 1, &[1], 1.0));
    apply(&mut state, by_connection(2, 2, &[1], 3.0));
    let instance = state.instance(&(service("g@@s"), key(1, true))).unwrap();
    assert_eq!((instance.is_enabled, instance.weight), (false, 3.0));
}

#[test]
fn only_its_connection_removes_an_instance_of_grpc() {
    let mut state = State::default();
    apply(&mut state, by_connection(1, 1, &[1], 1.0));
    let (service, instance) = (service("g@@s"), key(1, true));
    let refused = apply(&mut state, Change::RemoveService(service.clone()));
    assert_matches!(refused, Answer::Rejected(_));
    apply(&mut state, Change::Deregister { service, instance });
    let expiry = Change::Expire(vec![registration(&state, 1)]);
    apply(&mut state, expiry);
    assert_eq!(ports(&state), [1]);
}

#[test]
fn a_snapshot_has_the_whole_state() {
    let mut state = State::default();
    apply(&mut state, by_connection(1, 1, &[7], 1.0));
    for port in 0..3 {
        apply(&mut state, register(port, port != 1));
    }
    let entry = "checkTimes";
    let switch = |entry: &str, value: &str| Change::SetSwitch {
        entry: entry.into(),
        value: value.into(),
    };
    apply(&mut state, switch(entry, "2"));
    let bytes = postcard::to_stdvec(&state).unwrap();
    let read: State = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(read, state);
}

fn edit(edit: Edit) -> Change {
    let of = Selection::EitherKind(key(1, true));
    Change::Edit {
        service: service("g@@s"),
        of,
        edit,
    }
}

fn disable() -> Change {
    edit(Edit {
        is_enabled: Some(false),
        ..Edit::default()
    })
}

fn shown(state: &State) -> &Instance {
    state.instance(&(service("g@@s"), key(1, true))).unwrap()
}

#[test]
fn an_override_stays_with_its_process() {
    let (close, first) = (Change::ExpireIncarnation, |incarnation, weight| {
        by_connection(incarnation, 1, &[1], weight)
    });
    let leave = |incarnation| by_connection(incarnation, 2, &[], 1.0);
    for (story, changes, expected) in [
        ("reconnects", vec![close(1), first(2, 1.0)], (false, 1.0)),
        ("moves", vec![first(2, 1.0), close(1)], (false, 1.0)),
        (
            "changes its weight",
            vec![by_connection(1, 2, &[1], 3.0), close(1), first(2, 3.0)],
            (false, 3.0),
        ),
        ("deregisters", vec![leave(1), first(2, 1.0)], (true, 1.0)),
        ("is replaced", vec![close(1), first(2, 2.0)], (true, 2.0)),
        (
            "is replaced beside its dead server",
            vec![first(2, 2.0), close(1)],
            (true, 2.0),
        ),
        (
            "has a disabled successor",
            vec![first(2, 2.0), disable(), close(1)],
            (false, 2.0),
        ),
        (
            "moves and deregisters",
            vec![first(2, 1.0), leave(2)],
            (false, 1.0),
        ),
        (
            "moves and is restarted",
            vec![first(2, 1.0), leave(2), first(3, 1.0), close(1)],
            (true, 1.0),
        ),
    ] {
        let mut state = State::default();
        for change in [first(1, 1.0), disable()].into_iter().chain(changes) {
            apply(&mut state, change);
        }
        assert_eq!(
            (shown(&state).is_enabled, shown(&state).weight),
            expected,
            "the client {story}"
        );
    }
}

#[test]
fn an_override_outlasts_its_instance_for_a_minute() {
    for (absence, is_enabled) in [(RETENTION_MS, false), (RETENTION_MS + 1, true)] {
        let (mut state, lost_at) = (State::default(), 10 * RETENTION_MS);
        apply(&mut state, register(1, true));
        apply(&mut state, disable());
        state.apply(Change::Expire(vec![registration(&state, 1)]), lost_at);
        state.apply(register(1, true), lost_at + absence);
        assert_eq!(shown(&state).is_enabled, is_enabled);
    }
}

#[test]
fn added_metadata_has_limits() {
    let mut state = State::default();
    let add = |key: &str| Edit {
        metadata: Some((Merge::Add, [(key.into(), "v".repeat(60_000))].into())),
        ..Edit::default()
    };
    for port in 0..600 {
        state.apply(register(port, true), 0);
    }
    assert_matches!(apply(&mut state, edit(add("x"))), Answer::Changed(_));
    let before = state.digest();
    let everywhere = Change::Edit {
        service: service("g@@s"),
        of: Selection::Every,
        edit: add("x"),
    };
    for change in [edit(add("y")), everywhere] {
        assert_matches!(apply(&mut state, change), Answer::Rejected(_));
        assert_eq!(state.digest(), before);
    }
}

#[test]
fn a_patch_from_a_stored_log_outlasts_later_edits() {
    let mut state = State::default();
    apply(&mut state, by_connection(1, 1, &[1], 1.0));
    let instance = key(1, true);
    let old = Change::Patch {
        service: service("g@@s"),
        cluster: instance.cluster.to_string(),
        ip: instance.ip.to_string(),
        port: instance.port,
        metadata: None,
        app: None,
        weight: None,
        is_enabled: Some(false),
    };
    assert!(!old.needs_overrides());
    let weight = edit(Edit {
        weight: Some(4.0),
        ..Edit::default()
    });
    for change in [
        old,
        weight,
        Change::ExpireIncarnation(1),
        by_connection(2, 1, &[1], 1.0),
    ] {
        apply(&mut state, change);
    }
    let instance = shown(&state);
    assert_eq!(
        (
            instance.is_enabled,
            instance.weight,
            instance.metadata.len()
        ),
        (false, 4.0, 1)
    );
}

#[test]
fn one_instance_with_long_metadata_does_not_make_a_list_costly() {
    let mut state = State::default();
    for port in 0..100 {
        let mut change = register(port, true);
        if let (0, Change::Register { description, .. }) = (port, &mut change) {
            description.metadata.insert("b".into(), "b".repeat(60_000));
        }
        state.apply(change, 7);
    }
    let bytes = state.service("public", "g@@s").unwrap().list_bytes();
    assert!((60_000..600_000).contains(&bytes), "{bytes}");
}
