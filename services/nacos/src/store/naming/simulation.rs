//! Random changes of services and instances.

use std::collections::BTreeMap;

use ringraft::sim::Rng;

use super::claims::Claim;
use super::connection_registrations::{ConnectionId, ConnectionRegistration};
use super::overrides::{Edit, Merge};
use super::service::{Cluster, InstanceKey, ServiceKey};
use super::state::{Change, Description, IfMissing, Selection, Settings};

fn pick<T: Clone>(random: &mut Rng, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize].clone()
}

pub(crate) fn change(random: &mut Rng) -> Change {
    let service = ServiceKey::new("public", pick(random, &["g@@a", "g@@b"]));
    let instance = InstanceKey {
        cluster: pick(random, &["DEFAULT", "c"]).into(),
        ip: "127.0.0.1".into(),
        port: pick(random, &[1, 2, 3]),
        is_ephemeral: random.below(3) > 0,
    };
    let metadata: BTreeMap<_, _> = [(pick(random, &["a", "b"]).to_owned(), "1".to_owned())].into();
    // As many as there are soon, and then those that are gone.
    let registrations = vec![random.below(100), random.below(100)];
    let owner = ConnectionId {
        incarnation: random.below(2),
        connection: random.below(2),
    };
    match random.below(36) {
        28 | 29 => Change::Update {
            service,
            instance,
            description: description(metadata),
            if_missing: pick(
                random,
                &[IfMissing::Register, IfMissing::Reject, IfMissing::Ignore],
            ),
        },
        30 | 31 => {
            let merge = pick(
                random,
                &[Merge::ReplaceAll, Merge::Add, Merge::Remove, Merge::Hide],
            );
            let edit = Edit {
                metadata: Some((merge, metadata)),
                ..Edit::default()
            };
            let of = pick(random, &[Selection::Every, Selection::EitherKind(instance)]);
            Change::Edit { service, of, edit }
        }
        32 => Change::Replace {
            service,
            instance,
            description: description(metadata),
            moves: random.below(2) == 0,
        },
        33 => Change::DeregisterAddress { service, instance },
        34 => Change::CreateEphemeralService {
            service,
            settings: settings(metadata),
        },
        35 => Change::RemoveEmptyService(service),
        20..=25 => {
            let claims = (0..random.below(3)).map(|_| {
                let key = InstanceKey {
                    port: pick(random, &[1, 2, 3]),
                    is_ephemeral: true,
                    ..instance.clone()
                };
                let (description, id) = (description(metadata.clone()), None);
                (key, Claim { description, id })
            });
            Change::RegisterByConnection(ConnectionRegistration {
                owner,
                claims: claims.collect(),
                sequence: random.below(100),
                service,
            })
        }
        26 => Change::Release(vec![owner]),
        27 => Change::ExpireIncarnation(owner.incarnation),
        0 => Change::Deregister { service, instance },
        1 => Change::Patch {
            service,
            cluster: instance.cluster.to_string(),
            ip: instance.ip.to_string(),
            port: instance.port,
            metadata: Some(metadata),
            app: None,
            weight: Some(0.5),
            is_enabled: None,
        },
        2 => Change::SetMetadata {
            service,
            of: pick(
                random,
                &[
                    Selection::All { is_ephemeral: true },
                    Selection::These(vec![instance]),
                ],
            ),
            metadata,
            removes: random.below(2) == 0,
        },
        3..=5 => {
            let health = registrations.into_iter();
            Change::SetHealth(health.map(|one| (one, random.below(2) == 0)).collect())
        }
        6 | 7 => Change::Expire(registrations),
        8 => Change::CreateService {
            service,
            settings: settings(metadata),
        },
        9 => Change::UpdateService {
            service,
            settings: settings(metadata),
        },
        10 => Change::RemoveService(service),
        11 => Change::RemoveEmpty(vec![(service, random.below(100))]),
        12 => Change::PutCluster {
            service,
            name: "c".into(),
            cluster: Cluster::default(),
        },
        13 => Change::SetSwitch {
            entry: "healthCheckTimes".into(),
            value: pick(random, &["1", "x"]).into(),
        },
        _ => Change::Register {
            service,
            instance,
            description: description(metadata),
            must_exist: random.below(5) == 0,
        },
    }
}

fn description(metadata: BTreeMap<String, String>) -> Description {
    Description {
        weight: 1.0,
        is_healthy: true,
        is_enabled: true,
        metadata,
        app: "DEFAULT".into(),
    }
}

fn settings(metadata: BTreeMap<String, String>) -> Settings {
    Settings {
        protect_threshold: 0.5,
        metadata,
        selector: None,
    }
}
