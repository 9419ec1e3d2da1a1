//! Which connections hold which ephemeral instances. An instance exists as long as one connection holds it: a client that moves to
//! another server holds it twice for a while.
//!
//! Invariant: `holders` and `sum` follow from `runs`.

use imbl::{HashMap, OrdMap};
use serde::{Deserialize, Serialize};

use super::claims::{Claim, Claims};
use super::service::{Place, ServiceKey};
use crate::digest::Sum;

/// A server from one start to its end: a random number.
pub(crate) type Run = u64;

/// A connection of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) run: Run,
    pub(crate) connection: u64,
}

/// Replaces the instances that a connection holds in a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub(crate) holder: Holder,
    /// Grows with each proposal for the connection. A proposal with an unknown outcome may be applied after a later one.
    pub(crate) sequence: u64,
    pub(crate) service: ServiceKey,
    pub(crate) claims: Claims,
}

/// All that a connection holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Held {
    /// With the sequence number of the last [`Hold`] of each service. No list is empty.
    pub(crate) services: OrdMap<ServiceKey, (u64, Claims)>,
    /// The highest sequence number of a `Hold` without instances. It stands in for those of all services that are not listed.
    floor: u64,
}

/// The connections of a run, by their numbers.
pub(crate) type Connections = OrdMap<u64, Held>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "OrdMap<Run, Connections>", into = "OrdMap<Run, Connections>")]
pub(crate) struct Holds {
    /// No run is without connections.
    pub(crate) runs: OrdMap<Run, Connections>,
    /// Each list is in order, and not empty.
    holders: HashMap<Place, Vec<Holder>>,
    pub(super) sum: Sum,
}

/// How a [`Hold`] relates to those that were applied before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Latest,
    /// A later one for the same service was applied.
    Superseded,
    /// A later one has emptied a service, which may be this one.
    Unknown,
}

impl From<OrdMap<Run, Connections>> for Holds {
    fn from(runs: OrdMap<Run, Connections>) -> Self {
        let mut holds = Self::default();
        for (&run, connections) in &runs {
            for (&connection, held) in connections {
                let holder = Holder { run, connection };
                holds.sum.add(&(holder, held.floor));
                for (service, entry) in &held.services {
                    holds.index(holder, service, entry);
                }
            }
        }
        Self { runs, ..holds }
    }
}

impl From<Holds> for OrdMap<Run, Connections> {
    fn from(holds: Holds) -> Self {
        holds.runs
    }
}

impl Holds {
    pub(crate) fn of(&self, holder: Holder) -> Option<&Held> {
        self.runs.get(&holder.run)?.get(&holder.connection)
    }

    pub(crate) fn instance_count(&self) -> usize {
        self.holders.len()
    }

    pub(crate) fn is_held(&self, place: &Place) -> bool {
        self.holders.contains_key(place)
    }

    /// The claims of all holders of an instance.
    pub(crate) fn claims<'a>(&'a self, place: &'a Place) -> impl Iterator<Item = &'a Claim> {
        let holders = self.holders.get(place).into_iter().flatten();
        holders.filter_map(|holder| self.claim(*holder, place))
    }

    pub(super) fn claim(&self, holder: Holder, (service, key): &Place) -> Option<&Claim> {
        self.of(holder)?.services.get(service)?.1.get(key)
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        self.holders.keys()
    }

    pub(super) fn order(&self, hold: &Hold) -> Order {
        let Some(held) = self.of(hold.holder) else {
            return Order::Latest;
        };
        match held.services.get(&hold.service) {
            Some((sequence, _)) if hold.sequence <= *sequence => Order::Superseded,
            None if hold.sequence <= held.floor => Order::Unknown,
            _ => Order::Latest,
        }
    }

    /// Records a hold, and returns the claims that it replaces.
    pub(super) fn replace(&mut self, hold: Hold) -> Claims {
        let Hold {
            holder,
            sequence,
            service,
            claims,
        } = hold;
        let entry = (sequence, claims);
        let connections = self.runs.entry(holder.run).or_default();
        let held = connections.entry(holder.connection).or_insert_with(|| {
            let held = Held::default();
            self.sum.add(&(holder, held.floor));
            held
        });
        let old = if entry.1.is_empty() {
            self.sum.remove(&(holder, held.floor));
            held.floor = held.floor.max(sequence);
            self.sum.add(&(holder, held.floor));
            held.services.remove(&service)
        } else {
            held.services.insert(service.clone(), entry.clone())
        };
        if let Some(old) = &old {
            self.unindex(holder, &service, old);
        }
        if !entry.1.is_empty() {
            self.index(holder, &service, &entry);
        }
        old.unwrap_or_default().1
    }

    /// Forgets a connection, and returns what it held.
    pub(super) fn release(&mut self, holder: Holder) -> Option<Held> {
        let connections = self.runs.get_mut(&holder.run)?;
        let held = connections.remove(&holder.connection)?;
        if connections.is_empty() {
            self.runs.remove(&holder.run);
        }
        self.sum.remove(&(holder, held.floor));
        for (service, entry) in &held.services {
            self.unindex(holder, service, entry);
        }
        Some(held)
    }

    fn index(&mut self, holder: Holder, service: &ServiceKey, entry: &(u64, Claims)) {
        self.sum.add(&(holder, service, entry));
        for key in entry.1.keys() {
            let holders = self.holders.entry((service.clone(), key.clone()));
            let holders = holders.or_insert_with(|| Vec::with_capacity(1));
            holders.insert(holders.partition_point(|other| *other < holder), holder);
        }
    }

    fn unindex(&mut self, holder: Holder, service: &ServiceKey, entry: &(u64, Claims)) {
        self.sum.remove(&(holder, service, entry));
        for key in entry.1.keys() {
            let place = (service.clone(), key.clone());
            if let Some(holders) = self.holders.get_mut(&place) {
                holders.retain(|other| *other != holder);
                if holders.is_empty() {
                    self.holders.remove(&place);
                }
            }
        }
    }
}
