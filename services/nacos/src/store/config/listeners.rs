//! Clients that wait for changes (long polling). A waiting client has no thread. It is woken when a
//! change is applied that gives it another content than it has.
//!
//! A client registers first and compares its contents with the state afterwards; a change is
//! applied first and looks for listeners afterwards. So one of the two sees the other, and no
//! change is missed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, MutexGuard};

use common::lock::Mutex;
use tokio::sync::Notify;

use super::key::Key;
use super::state::{News, Published, State};

/// All configurations that all clients wait for, together: a few hundred bytes each.
const MAX_WAITING: usize = 1_000_000;

/// A configuration as a client has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) key: Key,
    /// The tenant as the client names it.
    pub(crate) tenant: String,
    /// Empty if the client has none.
    pub(crate) md5: String,
}

/// A client that waits for changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    pub(crate) ip: String,
    pub(crate) tag: Option<String>,
}

/// All waiting clients of this server.
#[derive(Debug, Default)]
pub(crate) struct Listeners(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    /// By configuration, and then by the number of the request.
    by_key: HashMap<Key, HashMap<u64, Entry>>,
    count: usize,
    last: u64,
    has_ended: bool,
}

/// One configuration of one request.
#[derive(Debug)]
struct Entry {
    request: Arc<Request>,
    /// The configuration's position in the request.
    at: u32,
}

#[derive(Debug)]
struct Request {
    client: Client,
    known: Vec<Known>,
    /// The index of the configuration that has changed, or one of the two below.
    changed: AtomicU32,
    wake: Notify,
}

const UNCHANGED: u32 = u32::MAX;
const ENDED: u32 = u32::MAX - 1;

/// A request that waits. It is forgotten when this is dropped.
#[derive(Debug)]
pub(crate) struct Registration<'a> {
    listeners: &'a Listeners,
    request: Arc<Request>,
    number: u64,
}

impl Client {
    /// Whether this client now gets another content than it has.
    pub(crate) fn differs(&self, known: &Known, published: Option<&Published>) -> bool {
        let now = published.and_then(|it| it.select(&self.ip, self.tag.as_deref()));
        match now {
            Some(now) => !now.content().md5.is(&known.md5),
            None => !known.md5.is_empty(),
        }
    }
}

impl Listeners {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        // No change of the maps panics half way.
        self.0.lock()
    }

    /// Registers a client; `None` if too many wait.
    pub(crate) fn register(&self, client: Client, known: Vec<Known>) -> Option<Registration<'_>> {
        let mut waiting = self.waiting();
        if waiting.count + known.len() > MAX_WAITING {
            return None;
        }
        waiting.last += 1;
        let number = waiting.last;
        let changed = if waiting.has_ended { ENDED } else { UNCHANGED };
        let request = Arc::new(Request {
            client,
            known,
            changed: AtomicU32::new(changed),
            wake: Notify::new(),
        });
        for (at, known) in (0..).zip(&request.known) {
            let request = request.clone();
            let of_key = waiting.by_key.entry(known.key.clone()).or_default();
            if of_key.insert(number, Entry { request, at }).is_none() {
                waiting.count += 1;
            }
        }
        Some(Registration {
            listeners: self,
            request,
            number,
        })
    }

    /// Wakes those who get another content after these changes.
    pub(crate) fn tell(&self, news: &News) {
        for (key, published) in news {
            let mut woken = Vec::new();
            if let Some(of_key) = self.waiting().by_key.get(key) {
                let entries = of_key.values();
                woken.extend(entries.filter_map(|entry| entry.compare(published.as_deref())));
            }
            // Woken clients come back to the map at once.
            woken.iter().for_each(|request| request.wake.notify_one());
        }
    }

    /// Wakes all whose contents differ from the state, which was replaced.
    pub(crate) fn compare_all(&self, state: &State) {
        for (key, of_key) in &self.waiting().by_key {
            let published = state.get(key).map(|it| &**it);
            let woken = of_key.values().filter_map(|entry| entry.compare(published));
            woken.for_each(|request| request.wake.notify_one());
        }
    }

    /// Sends all clients away: the server ends.
    pub(crate) fn end(&self) {
        self.waiting().has_ended = true;
        self.send_away();
    }

    /// Sends the clients away that wait now.
    pub(crate) fn send_away(&self) {
        for entry in self.waiting().by_key.values().flat_map(HashMap::values) {
            entry.request.answer(ENDED);
            entry.request.wake.notify_one();
        }
    }

    /// The clients that wait for a configuration, with the MD5 digests of what they have.
    pub(crate) fn of(&self, key: &Key) -> Vec<(String, String)> {
        let waiting = self.waiting();
        let entries = waiting
            .by_key
            .get(key)
            .into_iter()
            .flat_map(HashMap::values);
        let of_entry = |entry: &Entry| (entry.request.client.ip.clone(), entry.known().md5.clone());
        entries.map(of_entry).collect()
    }

    /// All configurations that clients wait for.
    pub(crate) fn names(&self) -> Vec<String> {
        self.waiting().by_key.keys().map(Key::to_string).collect()
    }

    /// Returns the configurations for whose changes the clients at `ip` wait.
    pub(crate) fn of_client(&self, ip: &str) -> Vec<Known> {
        let waiting = self.waiting();
        let entries = waiting.by_key.values().flat_map(HashMap::values);
        let entries = entries.filter(|entry| entry.request.client.ip == ip);
        entries.map(|entry| entry.known().clone()).collect()
    }
}

impl Entry {
    fn known(&self) -> &Known {
        &self.request.known[self.at as usize]
    }

    /// The request, if this is the first change that it gets.
    fn compare(&self, published: Option<&Published>) -> Option<Arc<Request>> {
        let differs = self.request.client.differs(self.known(), published);
        (differs && self.request.answer(self.at)).then(|| self.request.clone())
    }
}

impl Request {
    fn answer(&self, with: u32) -> bool {
        let order = (Ordering::AcqRel, Ordering::Acquire);
        let changed = &self.changed;
        changed
            .compare_exchange(UNCHANGED, with, order.0, order.1)
            .is_ok()
    }
}

impl Registration<'_> {
    pub(crate) fn client(&self) -> &Client {
        &self.request.client
    }

    pub(crate) fn known(&self) -> &[Known] {
        &self.request.known
    }

    /// Waits for a change; `None` if the server ends.
    pub(crate) async fn changed(&self) -> Option<&Known> {
        loop {
            match self.request.changed.load(Ordering::Acquire) {
                UNCHANGED => self.request.wake.notified().await,
                at => return self.request.known.get(at as usize),
            }
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut waiting = self.listeners.waiting();
        let waiting = &mut *waiting;
        for known in &self.request.known {
            if let Some(of_key) = waiting.by_key.get_mut(&known.key) {
                if of_key.remove(&self.number).is_some() {
                    waiting.count -= 1;
                }
                if of_key.is_empty() {
                    waiting.by_key.remove(&known.key);
                }
            }
        }
    }
}
