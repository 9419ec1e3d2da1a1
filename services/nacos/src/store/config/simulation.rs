//! Random changes of configurations, and the invariants that hold after each.

use std::collections::BTreeSet;

use ringraft::sim::Rng;

use super::content::{Content, Kind};
use super::description::Description;
use super::key::Key;
use super::source::Source;
use super::state::{Change, Namespace, Policy, Publish, State, Target};

fn pick<T: Clone>(random: &mut Rng, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize].clone()
}

pub(crate) fn change(random: &mut Rng) -> Change {
    let tenant = pick(random, &["", "t"]);
    let key = Key::new(tenant, "g", pick(random, &["a", "b", "c"]));
    let target = match random.below(6) {
        0 => Target::Tag("tag".into()),
        1 => Target::Beta("10.0.0.1".into()),
        _ => Target::Everybody,
    };
    let source = Source::default();
    match random.below(10) {
        0 | 1 => Change::Remove {
            key,
            target,
            source,
        },
        2 => Change::RemoveIds {
            ids: vec![random.below(20), random.below(20)],
            source,
        },
        3 => Change::AddNamespace {
            id: "t".into(),
            namespace: Namespace {
                name: "T".into(),
                description: None,
            },
        },
        4 => Change::RemoveNamespace { id: "t".into() },
        _ => Change::Publish(Box::new(Publish {
            key,
            target,
            content: Content::new(pick(random, &["1", "2"])),
            kind: Kind::Text,
            description: Description::default(),
            source,
            policy: pick(
                random,
                &[Policy::Overwrite, Policy::Overwrite, Policy::Skip],
            ),
        })),
    }
}

impl State {
    /// Every configuration has an id of its own, which leads to it; every remembered change belongs
    /// to a configuration's list.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for (key, config) in self.configs() {
            let found = self.by_id(config.id).map(|(key, _)| key);
            if found != Some(key) || !seen.insert(config.id) {
                return Err(format!("id {} of {key} leads to {found:?}", config.id));
            }
        }
        if self.id_count() != seen.len() {
            let (ids, configs) = (self.id_count(), seen.len());
            return Err(format!("{ids} ids and {configs} configurations"));
        }
        let index = self.index();
        let listed = index
            .tenants()
            .flat_map(|tenant| index.starting_at(Key::new(tenant, "", "")));
        let keys: BTreeSet<&Key> = self.configs().map(|(key, _)| key).collect();
        if !listed.eq(keys) {
            return Err(format!("the index has other configurations: {index:?}"));
        }
        self.history().check(self.last_changes())
    }
}
