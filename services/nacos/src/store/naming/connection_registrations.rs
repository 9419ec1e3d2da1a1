//! The ephemeral instances that connections have registered. An instance exists as long as it has
//! one connection registration: that of a client that moves to another server has two for a while.
//! The owner of a registration is its connection.
//!
//! Invariant: `owners` and `sum` follow from `incarnations`.

use imbl::{HashMap, OrdMap};
use serde::{Deserialize, Serialize};

use super::claims::{Claim, Claims};
use super::service::{InstanceAddress, ServiceKey};
use crate::digest::Sum;

/// A server from one start to its end: a random number.
pub(crate) type Incarnation = u64;

/// A connection of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ConnectionId {
    pub(crate) incarnation: Incarnation,
    pub(crate) connection: u64,
}

/// Replaces the instances that a connection has registered in a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ConnectionRegistration {
    pub(crate) owner: ConnectionId,
    /// Grows with each proposal for the connection. A proposal with an unknown outcome may be
    /// applied after a later one.
    pub(crate) sequence: u64,
    pub(crate) service: ServiceKey,
    pub(crate) claims: Claims,
}

/// All that a connection has registered.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RegisteredServices {
    /// With the sequence number of the last [`ConnectionRegistration`] of each service. No list is
    /// empty.
    pub(crate) services: OrdMap<ServiceKey, (u64, Claims)>,
    /// The highest sequence number of a registration without instances. It stands in for those of
    /// all services that are not listed.
    floor: u64,
}

/// The connections of an incarnation, by their numbers.
pub(crate) type Connections = OrdMap<u64, RegisteredServices>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(
    from = "OrdMap<Incarnation, Connections>",
    into = "OrdMap<Incarnation, Connections>"
)]
pub(crate) struct ConnectionRegistrations {
    /// No incarnation is without connections.
    pub(crate) incarnations: OrdMap<Incarnation, Connections>,
    /// Each list is in order, and not empty.
    owners: HashMap<InstanceAddress, Vec<ConnectionId>>,
    pub(super) sum: Sum,
}

/// How a [`ConnectionRegistration`] relates to those that were applied before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Latest,
    /// A later one for the same service was applied.
    Superseded,
    /// A later one has emptied a service, which may be this one.
    Unknown,
}

impl From<OrdMap<Incarnation, Connections>> for ConnectionRegistrations {
    fn from(incarnations: OrdMap<Incarnation, Connections>) -> Self {
        let mut connection_registrations = Self::default();
        for (&incarnation, connections) in &incarnations {
            for (&connection, registered) in connections {
                let owner = ConnectionId {
                    incarnation,
                    connection,
                };
                connection_registrations.sum.add(&(owner, registered.floor));
                for (service, entry) in &registered.services {
                    connection_registrations.index(owner, service, entry);
                }
            }
        }
        Self {
            incarnations,
            ..connection_registrations
        }
    }
}

impl From<ConnectionRegistrations> for OrdMap<Incarnation, Connections> {
    fn from(connection_registrations: ConnectionRegistrations) -> Self {
        connection_registrations.incarnations
    }
}

impl ConnectionRegistrations {
    pub(crate) fn of(&self, owner: ConnectionId) -> Option<&RegisteredServices> {
        self.incarnations
            .get(&owner.incarnation)?
            .get(&owner.connection)
    }

    pub(crate) fn instance_count(&self) -> usize {
        self.owners.len()
    }

    pub(crate) fn contains(&self, address: &InstanceAddress) -> bool {
        self.owners.contains_key(address)
    }

    /// The claims of all connections of an instance.
    pub(crate) fn claims<'a>(
        &'a self,
        address: &'a InstanceAddress,
    ) -> impl Iterator<Item = &'a Claim> {
        let owners = self.owners.get(address).into_iter().flatten();
        owners.filter_map(|owner| self.claim(*owner, address))
    }

    pub(super) fn claim(
        &self,
        owner: ConnectionId,
        (service, key): &InstanceAddress,
    ) -> Option<&Claim> {
        self.of(owner)?.services.get(service)?.1.get(key)
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn addresses(&self) -> impl Iterator<Item = &InstanceAddress> {
        self.owners.keys()
    }

    pub(super) fn order(&self, registration: &ConnectionRegistration) -> Order {
        let Some(registered) = self.of(registration.owner) else {
            return Order::Latest;
        };
        match registered.services.get(&registration.service) {
            Some((sequence, _)) if registration.sequence <= *sequence => Order::Superseded,
            None if registration.sequence <= registered.floor => Order::Unknown,
            _ => Order::Latest,
        }
    }

    /// Records a registration, and returns the claims that it replaces.
    pub(super) fn replace(&mut self, registration: ConnectionRegistration) -> Claims {
        let ConnectionRegistration {
            owner,
            sequence,
            service,
            claims,
        } = registration;
        let entry = (sequence, claims);
        let connections = self.incarnations.entry(owner.incarnation).or_default();
        let registered = connections.entry(owner.connection).or_insert_with(|| {
            let registered = RegisteredServices::default();
            self.sum.add(&(owner, registered.floor));
            registered
        });
        let old = if entry.1.is_empty() {
            self.sum.remove(&(owner, registered.floor));
            registered.floor = registered.floor.max(sequence);
            self.sum.add(&(owner, registered.floor));
            registered.services.remove(&service)
        } else {
            registered.services.insert(service.clone(), entry.clone())
        };
        if let Some(old) = &old {
            self.unindex(owner, &service, old);
        }
        if !entry.1.is_empty() {
            self.index(owner, &service, &entry);
        }
        old.unwrap_or_default().1
    }

    /// Forgets a connection, and returns what it had registered.
    pub(super) fn release(&mut self, owner: ConnectionId) -> Option<RegisteredServices> {
        let connections = self.incarnations.get_mut(&owner.incarnation)?;
        let registered = connections.remove(&owner.connection)?;
        if connections.is_empty() {
            self.incarnations.remove(&owner.incarnation);
        }
        self.sum.remove(&(owner, registered.floor));
        for (service, entry) in &registered.services {
            self.unindex(owner, service, entry);
        }
        Some(registered)
    }

    fn index(&mut self, owner: ConnectionId, service: &ServiceKey, entry: &(u64, Claims)) {
        self.sum.add(&(owner, service, entry));
        for key in entry.1.keys() {
            let owners = self.owners.entry((service.clone(), key.clone()));
            let owners = owners.or_insert_with(|| Vec::with_capacity(1));
            owners.insert(owners.partition_point(|other| *other < owner), owner);
        }
    }

    fn unindex(&mut self, owner: ConnectionId, service: &ServiceKey, entry: &(u64, Claims)) {
        self.sum.remove(&(owner, service, entry));
        for key in entry.1.keys() {
            let address = (service.clone(), key.clone());
            if let Some(owners) = self.owners.get_mut(&address) {
                owners.retain(|other| *other != owner);
                if owners.is_empty() {
                    self.owners.remove(&address);
                }
            }
        }
    }
}
