//! The names of the configurations in order, by tenant: a list neither sorts nor looks at other
//! tenants.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::key::Key;

/// The keys of each tenant. The index follows from the state, and is not in a snapshot. No tenant
/// has an empty set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index(OrdMap<Arc<str>, OrdSet<Key>>);

impl Index {
    pub(super) fn insert(&mut self, key: &Key) {
        match self.0.get_mut(key.tenant()) {
            Some(keys) => drop(keys.insert(key.clone())),
            None => drop(
                self.0
                    .insert(key.tenant().into(), OrdSet::unit(key.clone())),
            ),
        }
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let Some(keys) = self.0.get_mut(key.tenant()) else {
            return;
        };
        keys.remove(key);
        if keys.is_empty() {
            self.0.remove(key.tenant());
        }
    }

    /// The tenants that have configurations.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|tenant| &**tenant)
    }

    pub(crate) fn count(&self, tenant: &str) -> usize {
        self.0.get(tenant).map_or(0, OrdSet::len)
    }

    /// The keys of a tenant, from this one on.
    pub(crate) fn starting_at(&self, first: Key) -> impl Iterator<Item = &Key> {
        let keys = self.0.get(first.tenant());
        keys.map(|keys| keys.range(first..)).into_iter().flatten()
    }
}
