//! Tells subscribers by UDP that a service has changed. A client subscribes with each list that it
//! asks for with its `udpPort`, and has to ask again before the answer is out of date. So a lost
//! datagram costs it some time, and nothing else.

use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use common::budget::{Budget, Charge};
use common::lock::Mutex;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use super::connections::connection::Connection;
use super::cost::WAITER_BYTES;
use super::schedule::Schedule;
use crate::store::access;
use crate::store::access::state::Login;
use crate::store::naming::names::{group_name, short_name};
use crate::store::naming::revisions::Revisions;
use crate::store::naming::service::ServiceKey;
use crate::store::naming::state::State;
use crate::store::naming::views::ListRequest;

/// A service that changes all the time is pushed so often.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// A datagram without an answer is repeated after this time, then after twice this time, and no
/// more.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_ATTEMPTS: u32 = 3;
/// Longer ones are compressed.
const MAX_PLAIN: usize = 1024;
/// The most that UDP can carry. Subscribers of larger services find out when they ask.
const MAX_DATAGRAM: usize = 65_507;
/// A list with more hosts is not encoded: compressed, each still takes over 8 bytes.
const MAX_HOSTS: usize = MAX_DATAGRAM / 8;
/// A service is swept when its oldest subscription may have ended, within these bounds. The upper
/// one allows for a switch that shortens the subscriptions.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Operators see so much of the name of a subscriber's application.
const MAX_APP_CHARS: usize = 64;
/// Further clients ask more often instead.
const MAX_SUBSCRIPTIONS: usize = 100_000;
/// The most different lists of one service that are pushed. The subscribers of others find out when
/// they ask.
const MAX_LISTS: usize = 64;

/// The UDP subscribers of this server, and the state that each knows.
#[derive(Debug)]
pub(crate) struct Subscribers(Mutex<Subscriptions>, Budget);

#[derive(Debug, Default)]
struct Subscriptions {
    services: HashMap<ServiceKey, Watched>,
    count: usize,
    /// The services at the last look.
    known: Revisions,
    /// When each of `services` needs a push or a sweep.
    schedule: Schedule<ServiceKey>,
    /// The answers since the last look: from whom, to which push.
    answers: HashSet<(SocketAddr, u64)>,
    /// The last number of a push, by which clients acknowledge it.
    last: u64,
    totals: Totals,
}

#[derive(Debug, Default)]
struct Watched {
    subscribers: HashMap<Subscriber, Subscription>,
    pushed: Option<Instant>,
    /// All subscribers have got this revision, and have answered.
    acked_revision: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Subscriber {
    pub(crate) addr: SocketAddr,
    pub(crate) request: ListRequest,
    /// The user who has asked, if clients have to log in.
    pub(crate) login: Option<Login>,
}

#[derive(Debug)]
struct Subscription {
    agent: Arc<str>,
    app: String,
    asked: Instant,
    /// The revision of the service that it has got.
    revision: u64,
    unanswered: Option<Push>,
    _charge: Charge,
}

#[derive(Clone, Debug)]
struct Push {
    number: u64,
    datagram: Arc<[u8]>,
    attempts: u32,
    again: Instant,
}

/// Pushes since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) sent: u64,
    pub(crate) failed: u64,
}

/// A subscriber, for operators.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SubscriberView {
    addr_str: String,
    agent: String,
    app: String,
    ip: String,
    port: u16,
    cluster: String,
    namespace_id: String,
    service_name: String,
}

impl SubscriberView {
    pub(crate) fn in_v3(&self) -> impl Serialize {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Shown<'a> {
            namespace_id: &'a str,
            group_name: &'a str,
            service_name: &'a str,
            ip: &'a str,
            port: u16,
            address: &'a str,
            agent: &'a str,
            app_name: &'a str,
        }

        Shown {
            namespace_id: &self.namespace_id,
            group_name: group_name(&self.service_name),
            service_name: short_name(&self.service_name),
            ip: &self.ip,
            port: self.port,
            address: &self.addr_str,
            agent: &self.agent,
            app_name: &self.app,
        }
    }

    /// A subscriber by gRPC.
    pub(super) fn of_connection(connection: &Connection, service: &ServiceKey) -> Option<Self> {
        let setup = connection.setup()?;
        Some(Self {
            addr_str: connection.peer.to_string(),
            agent: setup.version.clone(),
            app: setup.app_name().into(),
            ip: setup.client.ip.clone(),
            port: connection.peer.port(),
            cluster: connection.interests().clusters_of(service),
            namespace_id: service.namespace.to_string(),
            service_name: service.name.to_string(),
        })
    }
}

type Datagram = (SocketAddr, Arc<[u8]>);

impl Subscribers {
    pub(crate) fn new(budget: Budget) -> Self {
        Self(Mutex::default(), budget)
    }

    fn lock(&self) -> MutexGuard<'_, Subscriptions> {
        self.0.lock()
    }

    /// Subscribes a client, or renews its subscription. It gets an answer from `state`. `false`:
    /// there are too many.
    pub(crate) fn subscribe(
        &self,
        subscriber: Subscriber,
        (agent, app): (&str, &str),
        state: &State,
        now: Instant,
    ) -> bool {
        let request = &subscriber.request;
        let service = ServiceKey::new(&request.namespace, &request.service);
        let texts = [&*request.service, &request.clusters, &request.env, agent];
        // Its texts are also in a datagram that waits for an answer.
        let Ok(_charge) = self
            .1
            .charge(2 * (WAITER_BYTES + texts.map(str::len).iter().sum::<usize>()))
        else {
            return false;
        };
        let subscription = Subscription {
            _charge,
            agent: agent.into(),
            app: app.chars().take(MAX_APP_CHARS).collect(),
            asked: now,
            revision: revision(state, &service),
            unanswered: None,
        };
        let mut all = self.lock();
        let all = &mut *all;
        let watched = all.services.get_mut(&service);
        let is_known = watched.is_some_and(|of| of.subscribers.contains_key(&subscriber));
        if !is_known {
            if all.count >= MAX_SUBSCRIPTIONS {
                return false;
            }
            all.count += 1;
        }
        let watched = all.services.entry(service.clone()).or_default();
        if watched.acked_revision != Some(subscription.revision) {
            // The service may have changed meanwhile.
            watched.acked_revision = None;
            all.schedule.add(service, now);
        }
        watched.subscribers.insert(subscriber, subscription);
        true
    }

    /// Ends a subscription. Returns whether there was one.
    pub(crate) fn unsubscribe(&self, service: &ServiceKey, subscriber: &Subscriber) -> bool {
        let mut all = self.lock();
        let watched = all.services.get_mut(service);
        let was_known = watched.is_some_and(|of| of.subscribers.remove(subscriber).is_some());
        all.count -= usize::from(was_known);
        was_known
    }

    /// Forgets the subscribers that have not logged in. The next sweep removes a service without
    /// any.
    pub(crate) fn remove_anonymous(&self) {
        let all = &mut *self.lock();
        for watched in all.services.values_mut() {
            let before = watched.subscribers.len();
            watched.subscribers.retain(|it, _| it.login.is_some());
            all.count -= before - watched.subscribers.len();
        }
    }

    /// A client has got a push.
    pub(crate) fn acknowledge(&self, from: SocketAddr, number: u64) {
        let mut all = self.lock();
        if all.answers.len() < MAX_SUBSCRIPTIONS {
            all.answers.insert((from, number));
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().count
    }

    pub(crate) fn totals(&self, resets: bool) -> Totals {
        let totals = &mut self.lock().totals;
        if resets {
            std::mem::take(totals)
        } else {
            *totals
        }
    }

    pub(crate) fn of(&self, service: &ServiceKey) -> Vec<SubscriberView> {
        let all = self.lock();
        let watched = all.services.get(service);
        let subscribers = watched.into_iter().flat_map(|of| &of.subscribers);
        let views = subscribers.map(|(subscriber, subscription)| SubscriberView {
            addr_str: subscriber.addr.to_string(),
            agent: subscription.agent.to_string(),
            app: subscription.app.clone(),
            port: subscriber.addr.port(),
            cluster: subscriber.request.clusters.clone(),
            ip: subscriber.addr.ip().to_string(),
            namespace_id: service.namespace.to_string(),
            service_name: service.name.to_string(),
        });
        views.collect()
    }

    /// The datagrams to send now: of services that have changed, and those without an answer.
    pub(crate) fn due(
        &self,
        state: &State,
        access: &access::State,
        now: Instant,
        now_ms: u64,
    ) -> Vec<Datagram> {
        let mut all = self.lock();
        let all = &mut *all;
        let earlier = std::mem::replace(&mut all.known, state.revisions.clone());
        if all.services.is_empty() {
            return Vec::new();
        }
        for service in state.revisions.changed_since(&earlier) {
            if all.services.contains_key(service) {
                all.schedule.add(service.clone(), now);
            }
        }
        let answers = std::mem::take(&mut all.answers);
        let cache_millis = state.switches.default_push_cache_millis;
        let max_silence = Duration::from_millis(cache_millis);
        let mut due = Vec::new();
        for service in &all.schedule.take_many(now, usize::MAX) {
            let watched = all.services.get_mut(service).expect("it was scheduled");
            let before = watched.subscribers.len();
            let subscribers = &mut watched.subscribers;
            subscribers.retain(|_, it| now.duration_since(it.asked) <= max_silence);
            all.count -= before - subscribers.len();
            let Some(oldest) = subscribers.values().map(|it| it.asked).min() else {
                all.services.remove(service);
                continue;
            };
            let left = max_silence - now.duration_since(oldest);
            let sweep = now + left.clamp(MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL);
            all.schedule.add(service.clone(), sweep);
            let revision = revision(state, service);
            if watched.acked_revision == Some(revision) {
                continue;
            }
            let may_push = watched
                .pushed
                .is_none_or(|last| now.duration_since(last) >= MIN_INTERVAL);
            let (mut datagrams, mut has_work) = (HashMap::new(), false);
            for (subscriber, subscription) in subscribers {
                let is_denied = |login| !access.may_hear(login, &service.into());
                if subscription.revision != revision
                    && may_push
                    && subscriber.login.as_ref().is_some_and(is_denied)
                {
                    continue;
                }
                if subscription.revision != revision {
                    if !may_push {
                        has_work = true;
                        continue;
                    }
                    if datagrams.is_empty() {
                        all.last = (all.last + 1).max(now_ms * 1000);
                        watched.pushed = Some(now);
                    }
                    let number = all.last;
                    let has_capacity = datagrams.len() < MAX_LISTS;
                    let datagram = datagrams.entry(&subscriber.request).or_insert_with(|| {
                        has_capacity.then(|| {
                            encode(&subscriber.request, state, cache_millis, now_ms, number)
                        })?
                    });
                    subscription.revision = revision;
                    subscription.unanswered = datagram.clone().map(|datagram| Push {
                        number,
                        datagram,
                        attempts: 0,
                        again: now,
                    });
                    match datagram {
                        Some(_) => all.totals.sent += 1,
                        None => all.totals.failed += 1,
                    }
                }
                let Some(push) = &mut subscription.unanswered else {
                    continue;
                };
                if answers.contains(&(subscriber.addr, push.number)) {
                    subscription.unanswered = None;
                    continue;
                }
                if push.again <= now {
                    if push.attempts == MAX_ATTEMPTS {
                        subscription.unanswered = None;
                        all.totals.failed += 1;
                        continue;
                    }
                    push.attempts += 1;
                    push.again = now + RETRY_DELAY * push.attempts;
                    due.push((subscriber.addr, push.datagram.clone()));
                }
                has_work = true;
            }
            watched.acked_revision = (!has_work).then_some(revision);
            if has_work {
                all.schedule.add(service.clone(), now);
            }
        }
        due
    }
}

/// 0 if there is no such service.
fn revision(state: &State, service: &ServiceKey) -> u64 {
    let service = state.services.get(service);
    service.map_or(0, |service| service.revision)
}

/// The datagram with a list; `None` if it is too long.
fn encode(
    request: &ListRequest,
    state: &State,
    cache_millis: u64,
    now_ms: u64,
    number: u64,
) -> Option<Arc<[u8]>> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Packet {
        r#type: &'static str,
        data: String,
        last_ref_time: u64,
    }

    let list = request.answer(state, cache_millis, now_ms);
    if list.hosts.len() > MAX_HOSTS {
        return None;
    }
    let packet = Packet {
        r#type: "dom",
        data: serde_json::to_string(&list).ok()?,
        last_ref_time: number,
    };
    let mut bytes = serde_json::to_vec(&packet).ok()?;
    if bytes.len() >= MAX_PLAIN {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&bytes).ok()?;
        bytes = gzip.finish().ok()?;
    }
    (bytes.len() <= MAX_DATAGRAM).then(|| bytes.into())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::store::naming::state::{Change, Settings};

    struct Server {
        state: State,
        subscribers: Subscribers,
        begin: Instant,
    }

    fn client(port: u16) -> Subscriber {
        Subscriber {
            login: None,
            addr: ([127, 0, 0, 1], port).into(),
            request: ListRequest {
                namespace: "public".into(),
                service: "g@@s".into(),
                clusters: String::new(),
                healthy_only: false,
                env: String::new(),
                wants_full_names: false,
                is_check: false,
            },
        }
    }

    impl Server {
        fn new() -> Self {
            Self {
                state: State::default(),
                subscribers: Subscribers::new(Budget::new(1 << 20)),
                begin: Instant::now(),
            }
        }

        fn at(&self, ms: u64) -> Instant {
            self.begin + Duration::from_millis(ms)
        }

        fn subscribe(&self, port: u16, ms: u64) {
            let now = self.at(ms);
            let is_taken = self
                .subscribers
                .subscribe(client(port), ("", ""), &self.state, now);
            assert!(is_taken);
        }

        /// Changes the service, whose metadata becomes that long.
        fn change(&mut self, length: usize) {
            let service = ServiceKey::new("public", "g@@s");
            let settings = Settings {
                protect_threshold: 0.0,
                metadata: [("a".to_owned(), "b".repeat(length))].into(),
                selector: None,
            };
            let create = Change::CreateService {
                service: service.clone(),
                settings: settings.clone(),
            };
            self.state.apply(create, 0);
            self.state
                .apply(Change::UpdateService { service, settings }, 0);
        }

        /// The ports that get a datagram.
        fn due(&self, ms: u64) -> Vec<u16> {
            let due = self
                .subscribers
                .due(&self.state, &Default::default(), self.at(ms), 5);
            let mut ports: Vec<u16> = due.iter().map(|(to, _)| to.port()).collect();
            ports.sort_unstable();
            ports
        }
    }

    #[test]
    fn subscribers_with_long_texts_meet_the_budget_until_they_are_forgotten() {
        let (server, agent) = (Server::new(), "a".repeat(60_000));
        let subscribe = |port: &u16| {
            (server.subscribers).subscribe(client(*port), (&agent, ""), &server.state, server.at(0))
        };
        assert!((1..100).take_while(subscribe).count() * agent.len() < 1 << 20);
        server.due(60_000);
        assert!(subscribe(&100));
    }

    #[test]
    fn subscribers_hear_of_a_change_once() {
        let mut server = Server::new();
        server.subscribe(1, 0);
        server.subscribe(2, 0);
        assert!(server.due(0).is_empty());
        server.change(1);
        server.subscribe(3, 10); // It asks after the change, and gets it at once.
        assert_eq!(server.due(100), [1, 2]);
        let number = server.subscribers.lock().last;
        server.subscribers.acknowledge(client(1).addr, number);
        server.subscribers.acknowledge(client(2).addr, number + 1);
        assert_eq!(server.due(1100), [2]);
        server.subscribe(2, 1200);
        assert!(server.due(9000).is_empty());
    }

    #[test]
    fn a_push_is_repeated_and_then_given_up() {
        let mut server = Server::new();
        server.subscribe(1, 0);
        server.change(1);
        let sent: Vec<u64> = (0..100)
            .map(|at| at * 100)
            .filter(|ms| !server.due(*ms).is_empty())
            .collect();
        assert_eq!(sent, [0, 1000, 3000]);
        let totals = Totals { sent: 1, failed: 1 };
        assert_eq!(server.subscribers.totals(false), totals);
    }

    #[test]
    fn a_client_that_does_not_ask_is_forgotten() {
        let mut server = Server::new();
        server.subscribe(1, 0);
        server.subscribe(2, 5000);
        server.due(10_001);
        server.change(1);
        assert_eq!(server.due(10_100), [2]);
        server.due(16_000);
        let all = server.subscribers.lock();
        assert_eq!((all.count, all.services.len()), (0, 0));
    }

    #[test]
    fn many_changes_are_one_push() {
        let mut server = Server::new();
        server.subscribe(1, 0);
        let mut sent = 0;
        for at in 0..30 {
            server.change(at);
            sent += server.due(at as u64 * 100).len();
        }
        assert_eq!(sent, 3);
    }

    #[test]
    fn long_lists_are_compressed() {
        let mut server = Server::new();
        server.subscribe(1, 0);
        let datagram = |server: &Server, ms| {
            let due = server
                .subscribers
                .due(&server.state, &Default::default(), server.at(ms), 5);
            due.first().map(|(_, datagram)| datagram.clone())
        };
        server.change(1);
        let short = datagram(&server, 0).unwrap();
        let packet: Value = serde_json::from_slice(&short).unwrap();
        assert_eq!(
            (&packet["type"], &packet["lastRefTime"]),
            (&"dom".into(), &5000.into())
        );
        let list: Value = serde_json::from_str(packet["data"].as_str().unwrap()).unwrap();
        assert_eq!(list["cacheMillis"], 10_000);
        server.change(5000);
        let long = datagram(&server, 1000).unwrap();
        assert!(long.starts_with(&[0x1f, 0x8b]) && long.len() < 1000);
    }

    #[test]
    fn a_renewal_makes_nothing_due_and_a_removal_does() {
        let mut server = Server::new();
        server.change(1);
        server.subscribe(1, 0);
        server.due(0);
        server.subscribe(1, 5000);
        let next = server.subscribers.lock().schedule.next_time();
        assert_eq!(next, Some(server.at(10_000)));
        let service = ServiceKey::new("public", "g@@s");
        let removed = vec![(service, server.state.revisions.latest())];
        server.state.apply(Change::RemoveEmpty(removed), 0);
        assert_eq!(server.due(6000), [1]);
    }
}
