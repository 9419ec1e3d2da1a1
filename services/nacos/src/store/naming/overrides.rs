//! An override is the weight, the `enabled` flag and the metadata that an operator has set for an
//! instance, over those of its client.
//!
//! An override belongs to one process. The protocol has no id of a process, so a registration
//! counts as the same process if it repeats the client's values, at most [`RETENTION_MS`] after the
//! instance was lost, and without a deregistration in between.
//!
//! Invariants: an override has `lost_at` exactly while its instance is missing. `lost` and `sum`
//! follow from `all`.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::claims::Claim;
use super::names::usable_weight;
use super::service::{Instance, InstanceAddress, Metadata};
use crate::digest::Sum;

/// How long an override outlasts its instance, in log time. Nacos has the same default.
pub(super) const RETENTION_MS: u64 = 60_000;

/// An operator's change of an instance. A field that is `None` stays.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub(crate) weight: Option<f64>,
    pub(crate) is_enabled: Option<bool>,
    pub(crate) app: Option<String>,
    pub(crate) metadata: Option<(Merge, BTreeMap<String, String>)>,
}

/// The way in which an [`Edit`] applies its entries of metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Merge {
    /// Replaces the operator's entries.
    Replace,
    /// Replaces the operator's entries, and hides the client's other keys.
    ReplaceAll,
    Add,
    /// Removes the keys from the operator's entries.
    Remove,
    /// Also hides the client's entries with these keys.
    Hide,
}

/// The values that a client has registered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Registered {
    weight: f64,
    is_enabled: bool,
    metadata: Metadata,
    /// The client's own id of the instance.
    id: Option<String>,
}

impl Registered {
    pub(super) fn of_instance(instance: &Instance, id: Option<&str>) -> Self {
        Self {
            weight: instance.weight,
            is_enabled: instance.is_enabled,
            metadata: instance.metadata.clone(),
            id: id.map(Into::into),
        }
    }

    pub(super) fn of_claim(Claim { description, id }: &Claim) -> Self {
        Self {
            weight: usable_weight(description.weight),
            is_enabled: description.is_enabled,
            metadata: Arc::new(description.metadata.clone()),
            id: id.clone(),
        }
    }

    pub(super) fn copy_to(&self, instance: &mut Instance) {
        instance.weight = self.weight;
        instance.is_enabled = self.is_enabled;
        instance.metadata = self.metadata.clone();
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Override {
    pub(super) client: Registered,
    weight: Option<f64>,
    is_enabled: Option<bool>,
    /// `None` hides the client's entry.
    metadata: BTreeMap<String, Option<String>>,
    /// The client has deregistered, while an earlier connection at a dead server may still have the
    /// instance registered.
    pub(super) is_deregistered: bool,
    /// The log time at which the instance expired or lost its last connection.
    pub(super) lost_at: Option<u64>,
}

impl Override {
    /// The override that turns the client's values into `shown`. The two differ if an earlier
    /// release has changed the instance.
    pub(super) fn between(client: Registered, shown: &Instance) -> Self {
        let mut new = Self {
            weight: Some(shown.weight).filter(|it| *it != client.weight),
            is_enabled: Some(shown.is_enabled).filter(|it| *it != client.is_enabled),
            metadata: BTreeMap::new(),
            client,
            is_deregistered: false,
            lost_at: None,
        };
        new.merge(Merge::ReplaceAll, &shown.metadata);
        new
    }

    /// Whether a registration comes from the process that the operator meant.
    pub(super) fn belongs_to(&self, client: &Registered) -> bool {
        !self.is_deregistered && self.client == *client
    }

    pub(super) fn edit(&mut self, edit: &Edit) {
        self.weight = edit.weight.map(usable_weight).or(self.weight);
        self.is_enabled = edit.is_enabled.or(self.is_enabled);
        if let Some((merge, entries)) = &edit.metadata {
            self.merge(*merge, entries);
        }
    }

    fn merge(&mut self, merge: Merge, entries: &BTreeMap<String, String>) {
        let own = &self.client.metadata;
        let set = (entries.iter()).map(|(key, value)| (key.clone(), Some(value.clone())));
        let hidden = own.keys().map(|key| (key.clone(), None));
        match merge {
            Merge::Replace => self.metadata = set.collect(),
            // An entry that the operator has only repeated stays the client's.
            Merge::ReplaceAll => {
                self.metadata = hidden.collect();
                self.metadata.extend(set);
                self.metadata
                    .retain(|key, value| own.get(key) != value.as_ref());
            }
            Merge::Add => self.metadata.extend(set),
            Merge::Remove => self
                .metadata
                .retain(|key, value| value.is_none() || !entries.contains_key(key)),
            Merge::Hide => {
                self.merge(Merge::Remove, entries);
                let keys = self
                    .client
                    .metadata
                    .keys()
                    .filter(|key| entries.contains_key(*key));
                self.metadata.extend(keys.map(|key| (key.clone(), None)));
            }
        }
    }

    /// The length of the operator's keys and values.
    pub(super) fn metadata_bytes(&self) -> usize {
        let entries = self.metadata.iter();
        entries
            .filter_map(|(key, value)| Some(key.len() + value.as_ref()?.len()))
            .sum()
    }

    /// Gives an instance the client's values, and the operator's over them.
    pub(super) fn apply_to(&self, instance: &mut Instance) {
        self.client.copy_to(instance);
        instance.weight = self.weight.unwrap_or(instance.weight);
        instance.is_enabled = self.is_enabled.unwrap_or(instance.is_enabled);
        for (key, value) in &self.metadata {
            let metadata = Arc::make_mut(&mut instance.metadata);
            match value {
                Some(value) => metadata.insert(key.clone(), value.clone()),
                None => metadata.remove(key),
            };
        }
    }
}

type ByAddress = OrdMap<InstanceAddress, Arc<Override>>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "ByAddress", into = "ByAddress")]
pub(super) struct Overrides {
    pub(super) all: ByAddress,
    /// The overrides without an instance, by `lost_at`.
    lost: OrdSet<(u64, InstanceAddress)>,
    pub(super) sum: Sum,
}

impl From<ByAddress> for Overrides {
    fn from(all: ByAddress) -> Self {
        let lost = all
            .iter()
            .filter_map(|(address, it)| Some((it.lost_at?, address.clone())));
        Self {
            lost: lost.collect(),
            sum: Sum::of(all.iter()),
            all,
        }
    }
}

impl From<Overrides> for ByAddress {
    fn from(overrides: Overrides) -> Self {
        overrides.all
    }
}

impl Overrides {
    pub(super) fn get(&self, address: &InstanceAddress) -> Option<&Override> {
        self.all.get(address).map(|it| &**it)
    }

    pub(super) fn insert(&mut self, address: &InstanceAddress, new: Override) {
        self.remove(address);
        self.sum.add(&(address, &new));
        self.lost
            .extend(new.lost_at.map(|at| (at, address.clone())));
        self.all.insert(address.clone(), Arc::new(new));
    }

    pub(super) fn remove(&mut self, address: &InstanceAddress) -> Option<Override> {
        // A removal would copy shared nodes even if it finds nothing.
        self.get(address)?;
        let old = self.all.remove(address)?;
        self.sum.remove(&(address, &old));
        if let Some(at) = old.lost_at {
            self.lost.remove(&(at, address.clone()));
        }
        Some(Arc::unwrap_or_clone(old))
    }

    /// Changes the override at an address, if there is one.
    pub(super) fn update(&mut self, address: &InstanceAddress, change: impl FnOnce(&mut Override)) {
        if let Some(mut old) = self.remove(address) {
            change(&mut old);
            self.insert(address, old);
        }
    }

    /// Applies the override to an instance that its process has registered again. Drops the
    /// override of another process.
    pub(super) fn resume(
        &mut self,
        address: &InstanceAddress,
        instance: &mut Instance,
        id: Option<&str>,
    ) {
        if let Some(mut old) = self.remove(address)
            && old.belongs_to(&Registered::of_instance(instance, id))
        {
            old.lost_at = None;
            old.apply_to(instance);
            self.insert(address, old);
        }
    }

    /// Drops the overrides whose instance has been missing for too long.
    pub(super) fn expire(&mut self, time_ms: u64) {
        while let Some((at, address)) = self.lost.get_min()
            && time_ms.saturating_sub(*at) > RETENTION_MS
        {
            self.remove(&address.clone());
        }
    }
}
