//! The number of services in each group, so that a page of a list does not count them.

use imbl::OrdMap;

use super::names::group_name;
use super::service::ServiceKey;

/// By namespace and group. It follows from the services, and is no part of a snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Counts(OrdMap<ServiceKey, usize>);

impl Counts {
    pub(super) fn of<'a>(services: impl Iterator<Item = &'a ServiceKey>) -> Self {
        let mut counts = Self::default();
        services.for_each(|service| counts.add(service));
        counts
    }

    pub(super) fn add(&mut self, service: &ServiceKey) {
        *self.0.entry(group_of(service)).or_default() += 1;
    }

    pub(super) fn remove(&mut self, service: &ServiceKey) {
        let group = group_of(service);
        if let Some(count @ 2..) = self.0.remove(&group) {
            self.0.insert(group, count - 1);
        }
    }

    /// Returns the number of services in one group, or in all groups of the namespace.
    pub(crate) fn get(&self, namespace: &str, group: Option<&str>) -> usize {
        let first = ServiceKey::new(namespace, group.unwrap_or_default());
        let groups = self.0.range(first..).take_while(|(key, _)| {
            &*key.namespace == namespace && group.is_none_or(|group| group == &*key.name)
        });
        groups.map(|(_, count)| count).sum()
    }
}

fn group_of(service: &ServiceKey) -> ServiceKey {
    ServiceKey {
        namespace: service.namespace.clone(),
        name: group_name(&service.name).into(),
    }
}
