//! Compares the instances that this server's connections want with their registrations in the
//! state, and proposes the difference until there is none. That releases closed connections, and
//! repairs a proposal that has failed or came late, and an incarnation that has expired wrongly.
//!
//! A connection that the server has ended, or that has closed while the server was stalled or cut
//! off, is released only after
//! [`GRACE_PERIOD`]: its client is probably on its way to another server.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use imbl::ordmap::DiffItem;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::incarnations::GRACE_PERIOD;
use crate::app::App;
use crate::app::connections::Notice;
use crate::app::connections::connection::{Connection, Ending, Wanted};
use crate::store::naming::connection_registrations::{Connections, RegisteredServices};
use crate::store::naming::service::ServiceKey;
use crate::store::naming::state::Change;

/// The registrations are compared so often.
const PERIOD: Duration = Duration::from_millis(500);
/// Clients may give up a server that has not run, or had no leader, for this time.
const MIN_STALL_TIME: Duration = Duration::from_secs(3);
/// Most connections in one release, and most repairs in flight.
const MAX_BATCH: usize = 4096;

/// Decides which connections have to be compared.
#[derive(Debug)]
struct Suspects {
    /// The registrations of this incarnation at the last look.
    known: Connections,
    numbers: HashSet<u64>,
    /// Closed connections, and when they are released.
    graces: HashMap<u64, Instant>,
    looked: Instant,
    had_leader: Instant,
    /// Connections that close before this time get a grace.
    unstable_until: Instant,
}

impl Suspects {
    fn new(now: Instant) -> Self {
        Self {
            known: Connections::default(),
            numbers: HashSet::new(),
            graces: HashMap::new(),
            looked: now,
            had_leader: now,
            unstable_until: now,
        }
    }

    /// Adds the connections with a notice, with changed registrations, or whose grace is over.
    fn look(
        &mut self,
        registered: Connections,
        notices: &[(u64, Notice)],
        has_leader: bool,
        now: Instant,
    ) {
        if self.looked.min(self.had_leader) + MIN_STALL_TIME < now {
            self.unstable_until = now + MIN_STALL_TIME;
            // Without a majority nobody can register again, so nothing expires.
            self.graces
                .retain(|number, _| registered.contains_key(number));
            self.graces
                .values_mut()
                .for_each(|end| *end = now + GRACE_PERIOD);
        }
        if has_leader || self.looked + MIN_STALL_TIME < now {
            self.had_leader = now;
        }
        self.looked = now;
        for &(number, notice) in notices {
            self.numbers.insert(number);
            if let Notice::Ended(ending) = notice
                && (ending == Ending::SentAway || now < self.unstable_until)
            {
                self.graces.insert(number, now + GRACE_PERIOD);
            }
        }
        let changed = self.known.diff(&registered).map(|item| match item {
            DiffItem::Add(number, _) | DiffItem::Remove(number, _) => *number,
            DiffItem::Update { new, .. } => *new.0,
        });
        self.numbers.extend(changed);
        self.known = registered;
        let over = self.graces.extract_if(|_, end| *end <= now);
        self.numbers.extend(over.map(|(number, _)| number));
    }

    fn take(&mut self) -> Vec<u64> {
        let numbers = std::mem::take(&mut self.numbers).into_iter();
        numbers.filter(|it| !self.graces.contains_key(it)).collect()
    }
}

/// Runs as long as the server.
pub(crate) async fn keep(app: Arc<App>) {
    let connections = &app.connections;
    let mut suspects = Suspects::new(Instant::now());
    let (mut repairs, mut in_repair) = (JoinSet::new(), HashSet::new());
    loop {
        let _ = timeout(PERIOD, connections.owner_ended.notified()).await;
        // The clock is read last, so that a pause before a notice is seen with it.
        let notices = connections.take_notices();
        let now = Instant::now();
        let has_leader = app.health.check().is_ok();
        let registered = app
            .shared
            .state()
            .naming
            .connection_registrations
            .incarnations
            .get(&connections.incarnation)
            .cloned();
        suspects.look(registered.unwrap_or_default(), &notices, has_leader, now);
        if !has_leader {
            continue;
        }
        while let Some(repaired) = repairs.try_join_next() {
            repaired
                .iter()
                .for_each(|number| _ = in_repair.remove(number));
        }
        let mut closed = Vec::new();
        for number in suspects.take() {
            let registered = suspects.known.get(&number);
            let Some(connection) = connections.get(number) else {
                // If it has closed just now, its notice may ask for a grace.
                if connections.has_just_ended(number) {
                    _ = suspects.numbers.insert(number);
                } else {
                    closed.extend(registered.map(|_| number));
                }
                continue;
            };
            if is_catching_up(&connection.wanted(), registered) {
                suspects.numbers.insert(number);
                continue;
            }
            let services = differences(&connection, registered);
            if services.is_empty() {
                continue;
            }
            if in_repair.len() < MAX_BATCH && in_repair.insert(number) {
                repairs.spawn(repair(app.clone(), connection, services));
            } else {
                suspects.numbers.insert(number);
            }
        }
        for batch in closed.chunks(MAX_BATCH) {
            tokio::spawn(release(app.clone(), batch.to_vec()));
        }
    }
}

/// Whether proposals in flight explain the difference in the number of services. A comparison would
/// only propose them a second time.
fn is_catching_up(wanted: &Wanted, registered: Option<&RegisteredServices>) -> bool {
    let registered = registered.map_or(0, |it| it.services.len());
    wanted.in_flight > 0 && wanted.services.len().abs_diff(registered) <= wanted.in_flight
}

/// The services in which a connection has registered other instances than it wants.
fn differences(
    connection: &Connection,
    registered: Option<&RegisteredServices>,
) -> Vec<ServiceKey> {
    let registered = registered.cloned().unwrap_or_default().services;
    let wanted = &connection.wanted().services;
    let wrong = (wanted.iter())
        .filter(|(key, claims)| registered.get(*key).map(|it| &it.1) != Some(claims));
    let surplus = registered.keys().filter(|key| !wanted.contains_key(key));
    wrong.map(|(key, _)| key).chain(surplus).cloned().collect()
}

async fn repair(app: Arc<App>, connection: Arc<Connection>, services: Vec<ServiceKey>) -> u64 {
    for service in services {
        if app
            .register_by_connection(&connection, &service)
            .await
            .is_err()
        {
            break; // It has left a notice.
        }
    }
    connection.number
}

async fn release(app: Arc<App>, numbers: Vec<u64>) {
    let owners = numbers.iter().map(|number| app.owner(*number)).collect();
    if app.propose(Change::Release(owners)).await.is_err() {
        (numbers.into_iter()).for_each(|number| app.connections.report_proposal(number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server whose connection 1 has a registration.
    struct Server(Suspects, u64, Instant);

    impl Server {
        fn new() -> Self {
            let now = Instant::now();
            let mut server = Self(Suspects::new(now), 0, now);
            assert_eq!(
                server.second(None, true),
                [1],
                "its registrations have changed"
            );
            server
        }

        /// Lets a second pass, and returns the connections to compare.
        fn second(&mut self, ending: Option<Ending>, has_leader: bool) -> Vec<u64> {
            self.1 += 1;
            let notices = ending.map(|ending| (1, Notice::Ended(ending)));
            let (registered, now) = (
                Connections::unit(1, RegisteredServices::default()),
                self.2 + Duration::from_secs(self.1),
            );
            self.0.look(registered, notices.as_slice(), has_leader, now);
            self.0.take()
        }

        fn seconds_until_release(&mut self) -> Option<u64> {
            (1..100).find(|_| self.second(None, true) == [1])
        }
    }

    #[test]
    fn an_idle_connection_is_not_compared_and_a_closed_one_at_once() {
        let mut server = Server::new();
        assert_eq!(server.seconds_until_release(), None);
        assert_eq!(server.second(Some(Ending::Gone), true), [1]);
    }

    #[test]
    fn a_busy_connection_is_compared_only_if_it_lacks_more_than_it_proposes() {
        let wanted = |services: usize, in_flight| Wanted {
            services: (0..services)
                .map(|at| (ServiceKey::new("", &at.to_string()), Default::default()))
                .collect(),
            in_flight,
            sequence: 0,
        };
        assert!(is_catching_up(&wanted(1, 1), None));
        assert!(!is_catching_up(&wanted(2, 1), None));
        assert!(!is_catching_up(&wanted(0, 0), None));
    }

    #[test]
    fn a_client_that_has_left_a_stalled_server_has_time_to_register_elsewhere() {
        let mut server = Server::new();
        server.1 += 10;
        assert!(server.second(Some(Ending::Gone), true).is_empty());
        assert_eq!(server.seconds_until_release(), Some(GRACE_PERIOD.as_secs()));
    }

    #[test]
    fn a_grace_begins_again_when_the_server_has_a_leader_again() {
        let mut server = Server::new();
        assert!(server.second(Some(Ending::SentAway), true).is_empty());
        assert!((0..100).all(|_| server.second(None, false).is_empty()));
        assert_eq!(
            server.seconds_until_release(),
            Some(GRACE_PERIOD.as_secs() + 1)
        );
    }
}
