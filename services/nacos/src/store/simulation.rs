//! The state machine in simulated clusters, with crashes, partitions and snapshots.

use std::sync::Arc;

use common::quota::{self, Limit};
use ringraft::sim::{Cluster, Rng};

use super::checked::{ABSENT, Condition, ConfigIf};
use super::command::Change;
use super::conditional::PublishIf;
use super::config::key::Key;
use super::machine::{Machine, Shared, State};
use super::version::Version;
use super::{config, locks, login_scopes, naming, raftcore};
use crate::options::LoginScope;

fn datum(random: &mut Rng) -> raftcore::Change {
    let key = random.below(3).to_string().into();
    match random.below(3) {
        0 => raftcore::Change::Delete { key },
        value => {
            let value = value.to_string().into();
            raftcore::Change::Put { key, value }
        }
    }
}

fn lock(random: &mut Rng) -> locks::Change {
    let (key, duration_ms) = (random.below(3).to_string().into(), random.below(1_000));
    match random.below(3) {
        0 => locks::Change::Release { key },
        _ => locks::Change::Acquire { key, duration_ms },
    }
}

fn conditional(random: &mut Rng) -> Change {
    match config::simulation::change(random) {
        config::Change::Publish(publish) => Change::PublishIf(PublishIf {
            md5: (random.below(2) == 0).then(|| publish.content.md5.to_string()),
            data_key: (random.below(2) == 0).then(|| "key".into()),
            publish,
        }),
        other => other.into(),
    }
}

fn checked(random: &mut Rng) -> ConfigIf {
    let key = Key::new("", "g", "a");
    let condition = match random.below(3) {
        0 => Condition::Config(key, ABSENT),
        1 => Condition::Beta(key, ABSENT),
        _ => Condition::UnchangedSince(key, random.below(50)),
    };
    ConfigIf {
        stops_beta: random.below(2) == 0,
        ..ConfigIf::new(vec![condition], config::simulation::change(random))
    }
}

fn command(random: &mut Rng) -> Vec<u8> {
    let change: Change = match random.below(13) {
        12 => checked(random).into(),
        // Some of these limits are reached.
        11 => Change::from(quota::Change {
            node: random.below(2) as u32,
            limit: Some(Limit::exactly(random.below(40) << 10)),
        }),
        10 => Change::LoginScope(login_scopes::Change {
            server: random.below(3) as u32,
            scope: (random.below(2) == 0).then_some(LoginScope::Everybody),
        }),
        8 => lock(random).into(),
        9 => conditional(random),
        0 => datum(random).into(),
        1..4 => config::simulation::change(random).into(),
        _ => naming::simulation::change(random).into(),
    };
    let mut encoded = postcard::to_stdvec(&change).expect("memory takes it");
    // A later version, or damage: it changes nothing, on any server.
    if random.below(20) == 0 {
        let at = random.below(encoded.len() as u64) as usize;
        encoded[at] ^= 0x80;
    }
    encoded
}

#[test]
fn all_servers_have_the_same_state_whatever_fails() {
    Cluster::new(|| Machine::new(Arc::new(Shared::default())), command)
        .invariant(|machine| {
            let state = machine.state();
            let mut bytes = Vec::new();
            state.write_to(&mut bytes).expect("memory takes it");
            let restored = State::read_from(&bytes).expect("it was written");
            if restored.digest() != state.digest() {
                return Err("the digest differs from that of a snapshot".into());
            }
            if restored.bytes() != state.bytes() {
                return Err("the size differs from that of a snapshot".into());
            }
            let details = |state: &State| format!("{:?}", state.config.history().details());
            if details(&restored) != details(&state) {
                return Err("the history's details differ from those of a snapshot".into());
            }
            restored.config.check()?;
            state.config.check().and_then(|()| state.naming.check())
        })
        .check(0..5);
}

#[test]
fn the_version_of_the_state_decides_the_format_of_its_snapshot() {
    for (version, is_readable) in [(Version(1), true), (Version::OVERRIDES, false)] {
        let (state, mut bytes) = (
            State {
                version,
                ..State::default()
            },
            Vec::new(),
        );
        state.write_to(&mut bytes).unwrap();
        assert_eq!(postcard::from_bytes::<State>(&bytes).is_ok(), is_readable);
        assert_eq!(State::read_from(&bytes).unwrap().version, version);
    }
}
