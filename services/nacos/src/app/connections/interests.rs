//! The interests of a connection (its listeners, subscriptions and watches), and the pushes that
//! are due to it. A push is made from the state at the time when it is sent, so changes that follow
//! each other share one. Nothing here reads a clock or a socket.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use common::budget::Charge;

use super::pattern::{Name, Pattern};
use crate::app::schedule::Schedule;
use crate::store::access;
use crate::store::access::state::Login;
use crate::store::config::key::Key;
use crate::store::config::listeners::{Client, Known};
use crate::store::machine::State;
use crate::store::naming::service::ServiceKey;

/// The least time between two pushes of one service.
const MIN_PUSH_INTERVAL: Duration = Duration::from_millis(500);
/// A list without an acknowledgement is pushed again after this time.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// A list that has left the server may still be in the network, and has to be parsed. For that it
/// gets a further second for so many bytes, up to [`MAX_TRANSIT_TIME`].
const TRANSIT_BYTES_PER_SECOND: usize = 64 << 10;
const MAX_TRANSIT_TIME: Duration = Duration::from_secs(30);
/// The change of a configuration that was not read is pushed again after this time, times the
/// number of tries.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Most pushes of one change.
const MAX_TRIES: u32 = 12;
/// Most names that one pattern follows, as in Nacos.
pub(crate) const MAX_MATCHES: usize = 500;
/// A client with more topics that are due does not keep up.
const MAX_DUE: usize = 50_000;
/// A push for which the client lacks the permission is judged again after this time: the permission
/// may return.
const PERMISSION_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Most users of one connection whose permissions count. Clients have one.
const MAX_LOGINS: usize = 8;

/// A configuration, and the tenant as the client spells it: it finds its listener by that text.
pub(crate) type Listened = (Key, Arc<str>);
/// A service, and the clusters that the client asks for.
pub(crate) type Subscribed = (ServiceKey, Arc<str>);

#[derive(Debug, Default)]
pub(crate) struct Interests {
    pub(super) listeners: BTreeMap<Listened, Listener>,
    pub(super) subscriptions: BTreeMap<Subscribed, Subscription>,
    pub(super) watches: BTreeMap<Pattern, Watch>,
    schedule: Schedule<Topic>,
    /// The lists that wait for an acknowledgement, by the ids of their pushes.
    awaited: BTreeMap<u64, Subscribed>,
    last_id: u64,
    /// The users whose tokens the client has sent. Empty if clients do not log in.
    logins: Vec<Login>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Config(Listened),
    Service(Subscribed),
    /// The differences between a pattern's matches and the names that a new or repeated watch
    /// knows.
    Pattern(Pattern),
    /// The end of a watch's first list.
    Finish(Pattern),
    Match(Name),
}

#[derive(Debug)]
pub(super) struct Listener {
    /// The MD5 digest of the content that the client has stated or read last.
    pub(super) md5: String,
    /// The listener has stated `md5`, and nothing else was pushed or read since. A read alone may
    /// bypass the listener.
    is_confirmed: bool,
    /// Pushes since the last change.
    tries: u32,
    _charge: Option<Charge>,
}

#[derive(Debug)]
pub(super) struct Subscription {
    is_due: bool,
    /// Lists are repeated until then. A client that comes from a server whose clock is ahead drops
    /// the first ones.
    repeats_until: Instant,
    pushed_at: Option<Instant>,
    awaited: Option<u64>,
    /// The time at which the last push counts as unanswered.
    overdue_at: Instant,
    /// Pushes since the last acknowledgement.
    tries: u32,
    /// The last `lastRefTime`. Clients drop a list unless it has a greater one.
    time_ms: u64,
    _charge: Option<Charge>,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The names that the client has.
    known: BTreeSet<Name>,
    /// The names that a search has found, until they are pushed.
    found: Vec<Name>,
    is_initializing: bool,
    _charge: Option<Charge>,
}

#[derive(Debug)]
pub(crate) enum Push {
    Config(Listened),
    Service(Subscribed),
    /// Names that a watch lacks.
    Sync {
        pattern: Pattern,
        names: Vec<Name>,
        is_first: bool,
    },
    Finish(Pattern),
    Match(Name, Event),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Added,
    Changed,
    Removed,
}

/// The entries of a map whose keys begin with `first`.
pub(super) fn under<'a, K: Clone + Ord, V>(
    map: &'a BTreeMap<(K, Arc<str>), V>,
    first: &'a K,
) -> impl Iterator<Item = (&'a (K, Arc<str>), &'a V)> {
    let from = map.range((first.clone(), Arc::default())..);
    from.take_while(move |(key, _)| key.0 == *first)
}

/// The MD5 digest of the content that a client gets; empty without one.
fn current_md5(state: &State, client: &Client, key: &Key) -> String {
    let published = state.config.get(key);
    let selected = published.and_then(|it| it.select(&client.ip, client.tag.as_deref()));
    selected.map_or_else(String::new, |it| it.content().md5.to_string())
}

impl Interests {
    /// Returns the number of listeners and the number of subscriptions.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.listeners.len(), self.subscriptions.len())
    }

    /// Notes the user of a request. Pushes are judged by the permissions that the user has when
    /// they are due.
    pub(crate) fn note_user(&mut self, name: &str, access: &access::State) {
        let generation = access.generation(name);
        if !self
            .logins
            .iter()
            .any(|it| it.name == name && it.generation == generation)
        {
            self.logins.truncate(MAX_LOGINS - 1);
            self.logins.insert(0, access.login(name));
        }
    }

    fn may_hear(&self, topic: &Topic, access: &access::State) -> bool {
        if self.logins.is_empty() {
            return true;
        }
        let resource = match topic {
            Topic::Config((key, _)) | Topic::Match(Name::Config(key)) => key.into(),
            Topic::Service((key, _)) | Topic::Match(Name::Service(key)) => key.into(),
            Topic::Pattern(pattern) | Topic::Finish(pattern) => pattern.resource(),
        };
        self.logins.iter().any(|it| access.may_hear(it, &resource))
    }

    /// Adds or renews a listener, and returns whether its content is out of date. A new one keeps
    /// `charge`.
    pub(super) fn listen(
        &mut self,
        listened: Listened,
        md5: String,
        client: &Client,
        state: &State,
        charge: Option<Charge>,
    ) -> bool {
        let is_confirmed = md5 == current_md5(state, client, &listened.0);
        let listener = self.listeners.entry(listened).or_insert(Listener {
            md5: String::new(),
            is_confirmed,
            tries: 0,
            _charge: charge,
        });
        (listener.md5, listener.is_confirmed, listener.tries) = (md5, is_confirmed, 0);
        !is_confirmed
    }

    pub(super) fn unlisten(&mut self, listened: Listened) {
        self.listeners.remove(&listened);
        self.schedule.remove(&Topic::Config(listened));
    }

    /// Returns the configurations that the client listens to.
    pub(crate) fn known(&self) -> Vec<Known> {
        let known = self
            .listeners
            .iter()
            .map(|((key, tenant), listener)| Known {
                key: key.clone(),
                tenant: tenant.to_string(),
                md5: listener.md5.clone(),
            });
        known.collect()
    }

    /// The services to which the client subscribes.
    pub(crate) fn subscribed(&self) -> impl Iterator<Item = &ServiceKey> {
        self.subscriptions.keys().map(|(service, _)| service)
    }

    /// The clusters of the client's first subscription to a service.
    pub(crate) fn clusters_of(&self, service: &ServiceKey) -> String {
        let first = self
            .subscriptions
            .range((service.clone(), Arc::from(""))..)
            .next();
        let first = first.filter(|((key, _), _)| key == service);
        first
            .map(|((_, clusters), _)| clusters.to_string())
            .unwrap_or_default()
    }

    /// Notes that the client has read a configuration, which ends the repetitions of a push.
    pub(crate) fn note_read(&mut self, listened: &Listened, md5: &str) {
        if let Some(listener) = self.listeners.get_mut(listened).filter(|it| it.md5 != md5) {
            (listener.md5, listener.is_confirmed) = (md5.into(), false);
        }
    }

    /// Adds or renews a subscription. A push follows: Java's client ignores the answer when it
    /// repeats a subscription.
    pub(super) fn subscribe(
        &mut self,
        subscribed: Subscribed,

        now: Instant,
        charge: Option<Charge>,
    ) {
        let entry = self.subscriptions.entry(subscribed.clone());
        let subscription = entry.or_insert(Subscription {
            is_due: true,
            repeats_until: now + ACK_TIMEOUT,
            pushed_at: None,
            awaited: None,
            overdue_at: now,
            tries: 0,
            time_ms: 0,
            _charge: charge,
        });
        subscription.is_due = true;
        self.schedule
            .add(Topic::Service(subscribed), now + MIN_PUSH_INTERVAL);
    }

    pub(super) fn unsubscribe(&mut self, subscribed: Subscribed) {
        let removed = self.subscriptions.remove(&subscribed);
        if let Some(id) = removed.and_then(|it| it.awaited) {
            self.awaited.remove(&id);
        }
        self.schedule.remove(&Topic::Service(subscribed));
    }

    /// The `lastRefTime` of a list that is made now.
    pub(crate) fn stamp(&mut self, subscribed: &Subscribed, now_ms: u64) -> u64 {
        let Some(subscription) = self.subscriptions.get_mut(subscribed) else {
            return now_ms;
        };
        subscription.time_ms = now_ms.max(subscription.time_ms + 1);
        subscription.time_ms
    }

    pub(crate) fn is_subscribed(&self, subscribed: &Subscribed) -> bool {
        self.subscriptions.contains_key(subscribed)
    }

    /// Starts the wait for an acknowledgement, after the last byte of a list has left.
    pub(crate) fn note_sent(&mut self, subscribed: &Subscribed, bytes: usize, now: Instant) {
        if let Some(subscription) = self.subscriptions.get_mut(subscribed) {
            let transit = Duration::from_secs((bytes / TRANSIT_BYTES_PER_SECOND) as u64);
            subscription.overdue_at = now + ACK_TIMEOUT + transit.min(MAX_TRANSIT_TIME);
        }
    }

    /// Adds or renews a watch. From now on changes are pushed; [`sync`](Self::sync) brings what was
    /// there before.
    pub(super) fn watch(
        &mut self,
        pattern: Pattern,
        known: BTreeSet<Name>,
        is_initializing: bool,
        charge: Charge,
    ) {
        let watch = self.watches.entry(pattern).or_default();
        (watch.known, watch._charge) = (known, Some(charge));
        watch.is_initializing |= is_initializing;
    }

    pub(crate) fn sync(&mut self, pattern: Pattern, found: Vec<Name>, now: Instant) {
        if let Some(watch) = self.watches.get_mut(&pattern) {
            watch.found = found;
            self.schedule.add(Topic::Pattern(pattern), now);
        }
    }

    pub(super) fn unwatch(&mut self, pattern: Pattern) {
        self.watches.remove(&pattern);
        self.schedule.remove(&Topic::Pattern(pattern.clone()));
        self.schedule.remove(&Topic::Finish(pattern));
    }

    pub(super) fn config_changed(&mut self, key: &Key, now: Instant) {
        let from = self.listeners.range_mut((key.clone(), Arc::default())..);
        for (listened, listener) in from.take_while(|(it, _)| it.0 == *key) {
            listener.tries = 0;
            self.schedule.add(Topic::Config(listened.clone()), now);
        }
    }

    pub(super) fn service_changed(&mut self, key: &ServiceKey, now: Instant) {
        let from = (self.subscriptions).range_mut((key.clone(), Arc::default())..);
        for (subscribed, subscription) in from.take_while(|(it, _)| it.0 == *key) {
            subscription.is_due = true;
            let time = subscription
                .pushed_at
                .map_or(now, |at| at + MIN_PUSH_INTERVAL);
            self.schedule.add(Topic::Service(subscribed.clone()), time);
        }
    }

    /// Returns whether a watch matches.
    pub(super) fn name_changed(&mut self, name: &Name, now: Instant) -> bool {
        let matches = self.watches.keys().any(|pattern| pattern.matches(name));
        if matches && self.schedule.len() <= MAX_DUE {
            self.schedule.add(Topic::Match(name.clone()), now);
        }
        matches
    }

    pub(crate) fn acknowledge(&mut self, id: u64) {
        let subscribed = self.awaited.remove(&id);
        if let Some(subscription) = subscribed.and_then(|it| self.subscriptions.get_mut(&it)) {
            (subscription.awaited, subscription.tries) = (None, 0);
        }
    }

    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn next_time(&self) -> Option<Instant> {
        self.schedule.next_time()
    }

    /// Takes the next push that is due, with its id.
    ///
    /// # Errors
    /// Why the connection has to be closed.
    pub(crate) fn take_push(
        &mut self,
        client: &Client,
        state: &State,
        now: Instant,
    ) -> Result<Option<(u64, Push)>, &'static str> {
        if self.schedule.len() > MAX_DUE {
            return Err("it does not keep up with its pushes");
        }
        while let Some(topic) = self.schedule.take(now) {
            if !self.may_hear(&topic, &state.access) {
                self.schedule.add(topic, now + PERMISSION_RETRY_DELAY);
                // The caller holds the state, and comes back for the next topic.
                return Ok(None);
            }
            let id = self.next_id();
            let push = match topic {
                Topic::Config(listened) => self.config_push(listened, client, state, now),
                Topic::Service(subscribed) => self.service_push(subscribed, id, now)?,
                Topic::Pattern(pattern) => self.sync_push(pattern, state, now),
                Topic::Finish(pattern) => Some(Push::Finish(pattern)),
                Topic::Match(name) => self.match_push(name, state),
            };
            if let Some(push) = push {
                return Ok(Some((id, push)));
            }
        }
        Ok(None)
    }

    /// A push is repeated until the configuration is read, whatever was acknowledged: Go's client
    /// loses pushes in a burst.
    fn config_push(
        &mut self,
        listened: Listened,
        client: &Client,
        state: &State,
        now: Instant,
    ) -> Option<Push> {
        let listener = self.listeners.get_mut(&listened)?;
        let is_current = listener.md5 == current_md5(state, client, &listened.0);
        if is_current && (listener.is_confirmed || listener.tries > 0) {
            return None;
        }
        listener.is_confirmed = false;
        listener.tries += 1;
        if listener.tries < MAX_TRIES {
            let again = now + READ_TIMEOUT * listener.tries;
            self.schedule.add(Topic::Config(listened.clone()), again);
        }
        Some(Push::Config(listened))
    }

    fn service_push(
        &mut self,
        subscribed: Subscribed,
        id: u64,
        now: Instant,
    ) -> Result<Option<Push>, &'static str> {
        let subscription = self.subscriptions.get_mut(&subscribed);
        let Some(subscription) = subscription.filter(|it| it.is_due || it.awaited.is_some()) else {
            return Ok(None);
        };
        let is_overdue = subscription.overdue_at <= now;
        if !subscription.is_due && !is_overdue {
            self.schedule
                .add(Topic::Service(subscribed), subscription.overdue_at);
            return Ok(None);
        }
        if let Some(earlier) = subscription.awaited.replace(id) {
            self.awaited.remove(&earlier);
        }
        // Only a push that had its full time counts as unanswered.
        if is_overdue {
            subscription.tries += 1;
        }
        if subscription.tries > MAX_TRIES {
            return Err("it acknowledges no push");
        }
        (subscription.is_due, subscription.pushed_at) =
            (now < subscription.repeats_until, Some(now));
        subscription.overdue_at = now + ACK_TIMEOUT;
        self.awaited.insert(id, subscribed.clone());
        (self.schedule).add(Topic::Service(subscribed.clone()), now + ACK_TIMEOUT);
        Ok(Some(Push::Service(subscribed)))
    }

    fn sync_push(&mut self, pattern: Pattern, state: &State, now: Instant) -> Option<Push> {
        let watch = self.watches.get_mut(&pattern)?;
        // Each by itself: Java's client takes all names of a list of services as added.
        for gone in watch.known.iter().filter(|name| !name.exists(state)) {
            self.schedule.add(Topic::Match(gone.clone()), now);
        }
        let mut names = std::mem::take(&mut watch.found);
        names.retain(|name| name.exists(state) && watch.add(name));
        let is_first = std::mem::take(&mut watch.is_initializing);
        if is_first {
            self.schedule.add(Topic::Finish(pattern.clone()), now);
        }
        (!names.is_empty()).then_some(Push::Sync {
            pattern,
            names,
            is_first,
        })
    }

    /// One push serves all patterns that match.
    fn match_push(&mut self, name: Name, state: &State) -> Option<Push> {
        let (exists, mut event) = (name.exists(state), None);
        let watches = self.watches.iter_mut();
        for (_, watch) in watches.filter(|(pattern, _)| pattern.matches(&name)) {
            if !exists && watch.known.remove(&name) {
                event = Some(Event::Removed);
            } else if exists && watch.add(&name) {
                event = Some(Event::Added);
            } else if matches!(name, Name::Config(_)) && watch.known.contains(&name) {
                event = event.or(Some(Event::Changed));
            }
        }
        Some(Push::Match(name, event?))
    }
}

impl Watch {
    /// Returns whether the name is new, and fits.
    fn add(&mut self, name: &Name) -> bool {
        self.known.len() < MAX_MATCHES && self.known.insert(name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection to a server without configurations and services.
    struct Play(Interests, Instant);

    impl Play {
        fn new() -> Self {
            Self(Interests::default(), Instant::now())
        }

        fn at(&self, ms: u64) -> Instant {
            self.1 + Duration::from_millis(ms)
        }

        fn push(&mut self, ms: u64) -> Result<Option<(u64, Push)>, &'static str> {
            let now = self.at(ms);
            self.0.take_push(&Client::default(), &State::default(), now)
        }

        fn listen(&mut self, md5: &str) -> Listened {
            let listened = (Key::new("", "g", "a"), "public".into());
            let (client, state) = (Client::default(), State::default());
            self.0
                .listen(listened.clone(), md5.into(), &client, &state, None);
            listened
        }

        fn subscribe(&mut self) -> ServiceKey {
            let key = ServiceKey::new("public", "g@@s");
            (self.0).subscribe((key.clone(), "".into()), self.1, None);
            key
        }

        /// The `lastRefTime` of the list that is due, which is acknowledged.
        fn list(&mut self, ms: u64) -> Option<u64> {
            let (id, Push::Service(subscribed)) = self.push(ms).unwrap()? else {
                panic!("no list");
            };
            self.0.acknowledge(id);
            Some(self.0.stamp(&subscribed, 1)) // The wall clock stands still.
        }
    }

    #[test]
    fn a_change_is_pushed_until_the_configuration_is_read() {
        let mut play = Play::new();
        let listened = play.listen("old");
        play.0.config_changed(&listened.0, play.at(0));
        let pushes = [0, 999, 1_000].map(|ms| play.push(ms).unwrap().is_some());
        assert_eq!(pushes, [true, false, true]);
        play.0.note_read(&listened, "");
        assert!(play.push(60_000).unwrap().is_none());
        assert_eq!(play.0.next_time(), None);
    }

    #[test]
    fn a_read_before_the_push_does_not_replace_it() {
        let mut play = Play::new();
        let listened = play.listen("old");
        play.0.note_read(&listened, "");
        play.0.config_changed(&listened.0, play.at(0));
        assert!(play.push(0).unwrap().is_some());
    }

    #[test]
    fn a_listener_with_the_current_content_gets_no_push() {
        let mut play = Play::new();
        let listened = play.listen("");
        play.0.config_changed(&listened.0, play.at(0));
        assert!(play.push(0).unwrap().is_none());
    }

    #[test]
    fn lists_are_spaced_and_have_growing_times() {
        let mut play = Play::new();
        let key = play.subscribe();
        let first = [499, 500, 5_500, 20_000].map(|ms| play.list(ms));
        assert_eq!(first, [None, Some(1), Some(2), None]);
        for (ms, expected) in [(20_000, Some(3)), (20_001, None), (20_002, None)] {
            play.0.service_changed(&key, play.at(ms));
            assert_eq!(play.list(ms), expected);
        }
        assert_eq!([20_500, 60_000].map(|ms| play.list(ms)), [Some(4), None]);
    }

    #[test]
    fn a_long_list_is_not_repeated_while_it_may_be_on_its_way() {
        let mut play = Play::new();
        let subscribed = (play.subscribe(), "".into());
        assert!(play.push(10_000).unwrap().is_some());
        play.0
            .note_sent(&subscribed, 10 * TRANSIT_BYTES_PER_SECOND, play.at(30_000));
        let pushes = [30_000, 44_999, 45_000].map(|ms| play.push(ms).unwrap().is_some());
        assert_eq!(pushes, [false, false, true]);
    }

    #[test]
    fn a_slow_reader_of_a_changing_service_is_not_given_up() {
        let mut play = Play::new();
        let subscribed = (play.subscribe(), "".into());
        for round in 1..=2 * u64::from(MAX_TRIES) {
            let (id, _) = play.push(round * 20_000).unwrap().expect("a list");
            play.0.acknowledge(id - 1);
            let end = play.at((round + 1) * 20_000);
            play.0.service_changed(&subscribed.0, end);
            play.0.note_sent(&subscribed, 2 << 20, end);
        }
    }

    #[test]
    fn a_client_that_never_acknowledges_is_given_up() {
        let mut play = Play::new();
        play.subscribe();
        for tries in 1..=u64::from(MAX_TRIES) {
            assert!(play.push(tries * 5_000).unwrap().is_some());
            assert_eq!(play.0.awaited.len(), 1);
        }
        assert!(play.push(100_000).is_err());
    }
}
