//! The services in the order of their last changes, so that a timer finds the changed ones without
//! a look at the others.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::service::ServiceKey;

/// Each service by its revision. It follows from the services, and is no part of a snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Revisions(pub(super) OrdMap<u64, ServiceKey>);

impl Revisions {
    /// Every later change has a higher revision.
    pub(crate) fn latest(&self) -> u64 {
        self.0.get_max().map_or(0, |(revision, _)| *revision)
    }

    /// The services with a higher revision, in its order.
    pub(crate) fn after(&self, revision: u64) -> impl Iterator<Item = (&u64, &ServiceKey)> {
        self.0.range(revision + 1..)
    }

    /// The services that were created, changed or removed since an `earlier` clone; some twice.
    /// Passes over the parts that both share.
    pub(crate) fn changed_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = &'a ServiceKey> {
        earlier.0.diff(&self.0).map(|item| match item {
            DiffItem::Add(_, service) | DiffItem::Remove(_, service) => service,
            DiffItem::Update { new, .. } => new.1,
        })
    }
}
