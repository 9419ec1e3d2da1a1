//! The gRPC connections of this server, and which of them a change concerns. None of this is in the
//! log.
//!
//! A client's interest is registered first and compared with the state afterwards; a change is
//! applied first and dispatched afterwards. So one of the two sees the other, and no change is
//! missed.
//!
//! Locks are taken in this order: the registry, a connection's interests, the state.

pub(crate) mod connection;
pub(crate) mod interests;
pub(crate) mod pattern;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard};
use std::time::Instant;

use common::budget::Charge;
use common::lock::Mutex;
use tokio::sync::Notify;

use self::connection::{Connection, Ending};
use self::interests::{Interests, Listened, MAX_MATCHES, Subscribed, under};
use self::pattern::{Name, Pattern};
use super::cost::{Budgets, WAITER_BYTES};
use crate::store::config::key::Key;
use crate::store::config::listeners::{Client, Known};
use crate::store::feed::Changed;
use crate::store::machine::Shared;
use crate::store::naming::connection_registrations::Incarnation;
use crate::store::naming::service::ServiceKey;

/// Most listeners and subscriptions of one connection, and of all.
const MAX_INTERESTS: (usize, usize) = (20_000, 1_000_000);
/// Most fuzzy watches of one connection, and of all.
const MAX_WATCHES: (usize, usize) = (20, 5_000);

#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) incarnation: Incarnation,
    registry: Mutex<Registry>,
    /// A connection that has registered instances has ended.
    pub(crate) owner_ended: Notify,
    /// Held during the search for a pattern.
    pub(crate) search_turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct Registry {
    by_number: HashMap<u64, Arc<Connection>>,
    last: u64,
    listeners: HashMap<Key, HashSet<u64>>,
    subscribers: HashMap<ServiceKey, HashSet<u64>>,
    watchers: HashSet<u64>,
    interest_count: usize,
    watch_count: usize,
    ended: HashMap<u64, Ending>,
    proposed: HashSet<u64>,
}

/// Why the registrations of a connection may differ from what it wants
/// (`tasks/connection_registrations.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    Ended(Ending),
    Proposed,
}

/// The owner of a limit that is reached.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Full {
    /// Also for a connection that has ended.
    Connection,
    Server,
}

impl Connections {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            registry: Mutex::default(),
            owner_ended: Notify::new(),
            search_turn: Arc::default(),
        }
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    pub(crate) fn open(&self, peer: SocketAddr, budgets: Budgets) -> Arc<Connection> {
        let mut registry = self.registry();
        registry.last += 1;
        let connection = Arc::new(Connection::new(registry.last, peer, budgets));
        (registry.by_number).insert(connection.number, connection.clone());
        connection
    }

    /// Forgets a connection whose socket is closed.
    pub(crate) fn remove(&self, connection: &Connection) {
        let (number, ending) = (connection.number, connection.end(Ending::Gone));
        let mut registry = self.registry();
        registry.by_number.remove(&number);
        let interests = std::mem::take(&mut *connection.interests());
        for (key, _) in interests.listeners.keys() {
            registry.remove_listener(key, number);
        }
        for (key, _) in interests.subscriptions.keys() {
            registry.remove_subscriber(key, number);
        }
        registry.watchers.remove(&number);
        registry.interest_count -= count(&interests);
        registry.watch_count -= interests.watches.len();
        if connection.wanted().sequence > 0 {
            registry.ended.insert(number, ending);
            self.owner_ended.notify_one();
        }
    }

    pub(crate) fn get(&self, number: u64) -> Option<Arc<Connection>> {
        self.registry().by_number.get(&number).cloned()
    }

    /// In no order.
    pub(crate) fn all(&self) -> Vec<Arc<Connection>> {
        self.registry().by_number.values().cloned().collect()
    }

    /// The number of connections, and of their subscriptions to services.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let registry = self.registry();
        let subscriptions = registry.subscribers.values().map(HashSet::len);
        (registry.by_number.len(), subscriptions.sum())
    }

    pub(crate) fn send_all_away(&self) {
        for connection in self.all() {
            connection.end(Ending::SentAway);
        }
    }

    pub(crate) fn report_proposal(&self, number: u64) {
        self.registry().proposed.insert(number);
    }

    /// Whether a connection has ended since the notices were taken.
    pub(crate) fn has_just_ended(&self, number: u64) -> bool {
        self.registry().ended.contains_key(&number)
    }

    pub(crate) fn take_notices(&self) -> Vec<(u64, Notice)> {
        let Registry {
            ended, proposed, ..
        } = &mut *self.registry();
        let ended = ended
            .drain()
            .map(|(number, ending)| (number, Notice::Ended(ending)));
        ended
            .chain(proposed.drain().map(|number| (number, Notice::Proposed)))
            .collect()
    }

    /// Changes the interests of a connection together with the index.
    fn edit<T>(
        &self,
        connection: &Connection,
        edit: impl FnOnce(&mut Registry, &mut Interests) -> Result<T, Full>,
    ) -> Result<T, Full> {
        let mut registry = self.registry();
        registry
            .by_number
            .get(&connection.number)
            .ok_or(Full::Connection)?;
        let mut interests = connection.interests();
        let before = (count(&interests), interests.watches.len());
        let result = edit(&mut registry, &mut interests);
        registry.interest_count = registry.interest_count + count(&interests) - before.0;
        registry.watch_count = registry.watch_count + interests.watches.len() - before.1;
        result
    }

    /// Adds or renews a listener with the MD5 digest that it has. Returns whether that is out of
    /// date.
    pub(crate) fn listen(
        &self,
        connection: &Connection,
        client: &Client,
        (listened, md5): (Listened, String),
        shared: &Shared,
    ) -> Result<bool, Full> {
        self.edit(connection, |registry, interests| {
            let mut kept = None;
            if !interests.listeners.contains_key(&listened) {
                kept = Some(charge(
                    connection,
                    listened.0.bytes() + listened.1.len() + md5.len(),
                )?);
                registry.check_capacity(interests)?;
                let listeners = registry.listeners.entry(listened.0.clone());
                listeners.or_default().insert(connection.number);
            }
            Ok(interests.listen(listened, md5, client, &shared.state(), kept))
        })
    }

    pub(crate) fn unlisten(&self, connection: &Connection, listened: Listened) {
        let _ = self.edit(connection, |registry, interests| {
            let key = listened.0.clone();
            interests.unlisten(listened);
            if under(&interests.listeners, &key).next().is_none() {
                registry.remove_listener(&key, connection.number);
            }
            Ok(())
        });
    }

    pub(crate) fn subscribe(
        &self,
        connection: &Connection,
        subscribed: Subscribed,
    ) -> Result<(), Full> {
        self.edit(connection, |registry, interests| {
            let mut kept = None;
            if !interests.subscriptions.contains_key(&subscribed) {
                kept = Some(charge(
                    connection,
                    subscribed.0.name.len() + subscribed.1.len(),
                )?);
                registry.check_capacity(interests)?;
            }
            let subscribers = registry.subscribers.entry(subscribed.0.clone());
            subscribers.or_default().insert(connection.number);
            interests.subscribe(subscribed, Instant::now(), kept);
            connection.wake.notify_one();
            Ok(())
        })
    }

    pub(crate) fn unsubscribe(&self, connection: &Connection, subscribed: Subscribed) {
        let _ = self.edit(connection, |registry, interests| {
            let key = subscribed.0.clone();
            interests.unsubscribe(subscribed);
            if under(&interests.subscriptions, &key).next().is_none() {
                registry.remove_subscriber(&key, connection.number);
            }
            Ok(())
        });
    }

    /// Adds or renews a fuzzy watch of a client that has the names `known`.
    pub(crate) fn watch(
        &self,
        connection: &Connection,
        pattern: Pattern,
        known: Vec<Name>,
        is_initializing: bool,
    ) -> Result<(), Full> {
        let known = known.into_iter().filter(|name| pattern.matches(name));
        let known: BTreeSet<Name> = known.take(MAX_MATCHES).collect();
        // Further matches share their texts with the state.
        let texts = 2 * pattern.text.len() + known.iter().map(Name::bytes).sum::<usize>();
        let kept = charge(connection, texts + 3 * MAX_MATCHES * size_of::<Name>())?;
        self.edit(connection, |registry, interests| {
            if !interests.watches.contains_key(&pattern) {
                check_counts(interests.watches.len(), registry.watch_count, MAX_WATCHES)?;
            }
            registry.watchers.insert(connection.number);
            interests.watch(pattern, known, is_initializing, kept);
            Ok(())
        })
    }

    pub(crate) fn unwatch(&self, connection: &Connection, pattern: Pattern) {
        let _ = self.edit(connection, |registry, interests| {
            interests.unwatch(pattern);
            if interests.watches.is_empty() {
                registry.watchers.remove(&connection.number);
            }
            Ok(())
        });
    }

    /// Makes the pushes due that these changes call for.
    pub(crate) fn dispatch(&self, mut changed: Changed) {
        let now = Instant::now();
        let watchers = {
            let registry = self.registry();
            if changed.is_everything {
                changed.configs = registry.listeners.keys().cloned().collect();
                changed.services = registry.subscribers.keys().cloned().collect();
            }
            registry.resolve(Some(&registry.watchers))
        };
        for key in &changed.configs {
            for connection in self.listening_to(key) {
                connection.interests().config_changed(key, now);
                connection.wake.notify_one();
            }
        }
        for key in &changed.services {
            for connection in self.subscribed_to(key) {
                connection.interests().service_changed(key, now);
                connection.wake.notify_one();
            }
        }
        let configs = changed.configs.into_iter().map(Name::Config);
        let names: Vec<Name> =
            (configs.chain(changed.services.into_iter().map(Name::Service))).collect();
        for connection in watchers {
            if changed.is_everything {
                // On its next connection the client says which names it has, and gets the
                // difference.
                connection.end(Ending::SentAway);
                continue;
            }
            let mut interests = connection.interests();
            if names
                .iter()
                .filter(|name| interests.name_changed(name, now))
                .count()
                > 0
            {
                connection.wake.notify_one();
            }
        }
    }

    fn listening_to(&self, key: &Key) -> Vec<Arc<Connection>> {
        let registry = self.registry();
        registry.resolve(registry.listeners.get(key))
    }

    pub(crate) fn subscribed_to(&self, key: &ServiceKey) -> Vec<Arc<Connection>> {
        let registry = self.registry();
        registry.resolve(registry.subscribers.get(key))
    }

    /// The addresses of the clients that listen to a configuration, with the MD5 digests of what
    /// they have.
    pub(crate) fn listeners_of(&self, key: &Key) -> Vec<(String, String)> {
        let of_connection = |connection: Arc<Connection>| {
            let interests = connection.interests();
            let (_, listener) = under(&interests.listeners, key).next()?;
            Some((connection.setup()?.client.ip.clone(), listener.md5.clone()))
        };
        let connections = self.listening_to(key).into_iter();
        connections.filter_map(of_connection).collect()
    }

    /// Returns the configurations that the clients at `ip` listen to.
    pub(crate) fn listened_by(&self, ip: &str) -> Vec<Known> {
        let mut all = self.all();
        all.retain(|it| it.setup().is_some_and(|setup| setup.client.ip == ip));
        all.iter().flat_map(|it| it.interests().known()).collect()
    }
}

/// Charges an interest that keeps `bytes` of its own.
fn charge(connection: &Connection, bytes: usize) -> Result<Charge, Full> {
    connection
        .budgets
        .waiting
        .charge(WAITER_BYTES + bytes)
        .map_err(|it| {
            if it.is_server {
                Full::Server
            } else {
                Full::Connection
            }
        })
}

fn check_counts(own: usize, all: usize, (max_own, max_all): (usize, usize)) -> Result<(), Full> {
    if own >= max_own {
        Err(Full::Connection)
    } else if all >= max_all {
        Err(Full::Server)
    } else {
        Ok(())
    }
}

fn count(interests: &Interests) -> usize {
    interests.listeners.len() + interests.subscriptions.len()
}

impl Registry {
    fn check_capacity(&self, interests: &Interests) -> Result<(), Full> {
        check_counts(count(interests), self.interest_count, MAX_INTERESTS)
    }

    fn resolve(&self, numbers: Option<&HashSet<u64>>) -> Vec<Arc<Connection>> {
        let numbers = numbers.into_iter().flatten();
        let found = numbers.filter_map(|number| self.by_number.get(number));
        found.cloned().collect()
    }

    fn remove_listener(&mut self, key: &Key, number: u64) {
        if let Some(numbers) = self.listeners.get_mut(key) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.listeners.remove(key);
            }
        }
    }

    fn remove_subscriber(&mut self, key: &ServiceKey, number: u64) {
        if let Some(numbers) = self.subscribers.get_mut(key) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.subscribers.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::pattern::Module;
    use super::*;

    #[test]
    fn a_connection_has_limits_and_leaves_nothing_behind() {
        let (connections, shared) = (Connections::new(1), Shared::default());
        let connection = connections.open(([127, 0, 0, 1], 1).into(), Budgets::default());
        let listen = |number: usize| {
            let listened = (Key::new("", "g", &number.to_string()), "".into());
            connections.listen(
                &connection,
                &Client::default(),
                (listened, String::new()),
                &shared,
            )
        };
        let watch = |number: usize| {
            let pattern = Pattern::new(Module::Config, &format!("public>>g>>{number}")).unwrap();
            connections.watch(&connection, pattern, Vec::new(), true)
        };
        let subscribed = (ServiceKey::new("public", "g@@s"), "".into());
        connections.subscribe(&connection, subscribed).unwrap();
        assert_eq!(
            (0..).find(|number| listen(*number).is_err()),
            Some(MAX_INTERESTS.0 - 1)
        );
        assert_eq!(
            (0..).find(|number| watch(*number).is_err()),
            Some(MAX_WATCHES.0)
        );
        assert!(
            listen(0).is_ok() && watch(0).is_ok(),
            "a renewal needs no room"
        );
        let waiting = &connection.budgets.waiting;
        assert!(waiting.used() > MAX_INTERESTS.0 * WAITER_BYTES);
        connections.remove(&connection);
        assert_eq!(waiting.used(), 0);
        assert!(listen(0).is_err(), "a request may outlive its connection");
        let registry = connections.registry();
        assert!(
            registry.listeners.is_empty()
                && registry.subscribers.is_empty()
                && registry.watchers.is_empty()
        );
        assert_eq!((registry.interest_count, registry.watch_count), (0, 0));
    }
}
