//! The three-way merge by which a repeated import keeps the changes at the target.
//!
//! An item is a namespace, a configuration or a service, and consists of parts that are copied one
//! by one. The *base* of a part is its checksum when both servers last agreed on it. An import
//! record at the target has the bases of an item, so no clock is compared, and the import can run
//! anywhere.

use std::collections::BTreeMap;

use serde::Serialize;

use super::client::Failure;
use super::import_records;
use super::reader::Servers;
use super::records::{Name, Namespace, Service, Settings};
use crate::digest::hash;

/// Later releases read the import records, so the variants of this type and the next keep their
/// positions.
#[derive(Clone, Copy, Serialize)]
pub(super) enum Item<'a> {
    Namespace,
    Configuration(&'a Name),
    Service(&'a Name),
}

#[derive(Clone, Copy, Serialize)]
pub(super) enum Part<'a> {
    /// A namespace, a configuration, or the settings of a service.
    Main,
    /// The checks of the cluster with this name.
    Checks(&'a str),
    /// An instance, by its cluster and address.
    Instance(&'a str, &'a (String, String)),
}

/// The result for a part. For an item, the last of its parts' results counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Decision {
    Equal,
    /// Only the target has changed or removed the part.
    Keep,
    /// Only the source has changed or added the part.
    Copy,
    /// Both servers have changed the part, or have never agreed on it.
    Conflict,
}

/// The bases of one item.
pub(super) struct Merge<'a> {
    servers: &'a Servers,
    key: String,
    /// By the hashes of the parts.
    bases: BTreeMap<u64, u64>,
    has_changed: bool,
}

impl<'a> Merge<'a> {
    pub(super) async fn load(
        servers: &'a Servers,
        namespace: &Namespace,
        item: Item<'_>,
    ) -> Result<Self, Failure> {
        let key = import_records::key_of_item(hash(&(&namespace.id, item)));
        let bases = import_records::read_bases(&servers.target.client, &key).await?;
        Ok(Self {
            servers,
            key,
            bases,
            has_changed: false,
        })
    }

    /// Takes the source's part for the base if the servers agree on it.
    pub(super) fn judge<T: Serialize>(
        &mut self,
        part: Part<'_>,
        source: &T,
        target: Option<&T>,
    ) -> Decision {
        let base = self.bases.get(&hash(&part)).copied();
        let (source_sum, target_sum) = (Some(hash(source)), target.map(hash));
        if target_sum == source_sum {
            self.agree(part, source);
            Decision::Equal
        } else if target_sum == base || self.servers.overwrites {
            Decision::Copy
        } else if source_sum == base {
            Decision::Keep
        } else {
            Decision::Conflict
        }
    }

    /// [`judge`](Self::judge) for the settings of a service.
    pub(super) fn judge_settings(
        &mut self,
        source: &Service,
        target: Option<&Service>,
    ) -> Decision {
        if target.is_some() {
            // A client's registration creates a service, and chooses no settings.
            let base = self.bases.entry(hash(&Part::Main));
            base.or_insert(hash(&Settings::default()));
        }
        self.judge(Part::Main, &source.settings, target.map(|it| &it.settings))
    }

    /// The result for a whole service.
    pub(super) fn judge_service(&mut self, source: &Service, target: Option<&Service>) -> Decision {
        let mut decision = self.judge_settings(source, target);
        for (name, cluster) in &source.clusters {
            let present = target.and_then(|it| it.clusters.get(name));
            let checks = present.map(|it| &it.checks);
            decision = decision.max(self.judge(Part::Checks(name), &cluster.checks, checks));
            for (address, instance) in &cluster.instances {
                let present = present.and_then(|it| it.instances.get(address));
                decision =
                    decision.max(self.judge(Part::Instance(name, address), instance, present));
            }
        }
        decision
    }

    /// Notes that both servers have this part.
    pub(super) fn agree(&mut self, part: Part<'_>, value: &impl Serialize) {
        let sum = hash(value);
        self.has_changed |= self.bases.insert(hash(&part), sum) != Some(sum);
    }

    /// Stores the bases. If the import ends before that, the next one finds the copied parts equal.
    pub(super) async fn save(self) -> Result<(), Failure> {
        if self.has_changed {
            import_records::write_bases(&self.servers.target.client, &self.key, &self.bases)
                .await?;
        }
        Ok(())
    }
}
