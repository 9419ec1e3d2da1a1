//! Shared encodings: the JSON of a list of hosts or of a long content, made once for all readers.
//!
//! An encoding is charged once, until it has left the cache and its last reader has it. Encodings
//! have a budget of their own, so slow readers never stop other requests.
//!
//! A slot's lock is taken after that of the map, and before a connection's interests.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use common::budget::{Budget, Charge, Exhausted};
use common::lock::Mutex;
use tokio::time::sleep_until;

use super::cost::{self, WAITER_BYTES};
use crate::store::config::key::Key;
use crate::store::config::state::Selected;
use crate::store::naming::hosts::Query;
use crate::store::naming::views::Summary;

/// The memory of all encodings. Long ones get three quarters: a dozen lists of 30 MB.
const BUDGET_BYTES: usize = 512 << 20;
/// Up to this length, a copy for each reader fits into the buffer of its connection.
pub(super) const SHORT_BYTES: usize = 16 << 10;
/// Pushes renew an encoding at most after this time for each of its bytes, or after [`MAX_PAUSE`].
/// Otherwise each subscriber of a service that keeps changing would get a list of its own.
const PAUSE_NS_PER_BYTE: u64 = 200;
const MAX_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Encodings {
    slots: Mutex<HashMap<Subject, Arc<Slot>>>,
    budget: Budget,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Subject {
    Hosts(Query),
    Content {
        key: Key,
        md5: String,
        modified_ms: u64,
    },
}

#[derive(Debug, Default)]
struct Slot {
    /// The newest encoding, and a time before its state was read.
    latest: Mutex<Option<(Arc<Encoded>, Instant)>>,
    /// Held by the one reader that encodes. The others wait for its result.
    encoder: tokio::sync::Mutex<()>,
    /// Whether the slot was asked for since the last sweep.
    is_recent: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Encoded {
    pub(super) json: Vec<u8>,
    /// The default for a content, whose subject names its version.
    pub(super) summary: Summary,
    /// `None` if the encoding is for one reader, who is charged for its copy.
    pub(super) charge: Option<Charge>,
}

/// The text of a configuration on its way into JSON.
pub(crate) enum Content<'a> {
    Short(&'a str),
    Long(Arc<Encoded>),
}

/// A reader's demands on an encoding.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// The revision that the reader has seen. An encoding that is begun later also serves.
    pub(super) revision: u64,
    pub(super) expected_bytes: usize,
    /// Whether the reader can wait, to share the next encoding with others.
    pub(super) is_push: bool,
}

impl Default for Encodings {
    fn default() -> Self {
        Self::new(BUDGET_BYTES)
    }
}

impl Encodings {
    fn new(budget_bytes: usize) -> Self {
        Self {
            slots: Mutex::default(),
            budget: Budget::new(budget_bytes),
        }
    }

    /// Prepares a content for an answer. All its listeners read it at once after a change.
    pub(crate) async fn content<'a>(
        &self,
        key: &Key,
        selected: Selected<'a>,
    ) -> Result<Content<'a>, Exhausted> {
        let content = selected.content();
        if content.text.len() <= SHORT_BYTES {
            return Ok(Content::Short(&content.text));
        }
        let subject = Subject::Content {
            key: key.clone(),
            md5: content.md5.to_string(),
            modified_ms: selected.modified_ms(),
        };
        // With space for the escapes of usual text.
        let wanted = Wanted {
            revision: 0,
            expected_bytes: content.text.len() / 4 * 5,
            is_push: false,
        };
        let encode = |json: &mut Vec<u8>| {
            serde_json::to_writer(json, &content.text).expect("a vector grows");
            Summary::default()
        };
        Box::pin(self.get(subject, wanted, encode, Content::Long)).await
    }

    /// Passes an encoding to `take`. If none is new enough, `encode` makes one from the current
    /// state.
    ///
    /// `take` runs under the slot's lock, so a later call never gets an older encoding.
    pub(super) async fn get<T>(
        &self,
        subject: Subject,
        wanted: Wanted,
        encode: impl FnOnce(&mut Vec<u8>) -> Summary,
        take: impl Fn(Arc<Encoded>) -> T,
    ) -> Result<T, Exhausted> {
        let asked = Instant::now();
        let slot_bytes = WAITER_BYTES + subject.bytes();
        let slot = self.slots.lock().entry(subject).or_default().clone();
        slot.is_recent.store(true, Relaxed);
        let cached = || {
            let latest = slot.latest.lock();
            let (encoded, begun) = latest.as_ref()?;
            (encoded.summary.revision == wanted.revision || asked < *begun)
                .then(|| take(encoded.clone()))
        };
        if let Some(taken) = cached() {
            return Ok(taken);
        }
        if let Some(end) = slot
            .end_of_pause()
            .filter(|end| wanted.is_push && asked < *end)
        {
            sleep_until(end.into()).await;
        }
        let _encoder = slot.encoder.lock().await;
        if let Some(taken) = cached() {
            return Ok(taken);
        }
        cost::offload_if_large(2 * wanted.expected_bytes).await;
        *slot.latest.lock() = None; // It is out of date, and its memory may be needed.
        let mut charge = self.charge(slot_bytes + wanted.expected_bytes)?;
        let begun = Instant::now();
        let mut json = Vec::with_capacity(wanted.expected_bytes);
        let summary = encode(&mut json);
        json.shrink_to_fit();
        // A refusal now would only make the next reader repeat the work.
        charge.force_resize(slot_bytes + json.len());
        let encoded = Arc::new(Encoded {
            json,
            summary,
            charge: Some(charge),
        });
        let mut latest = slot.latest.lock();
        *latest = Some((encoded.clone(), begun));
        Ok(take(encoded))
    }

    /// Forgets the encodings that had no reader since the last call.
    pub(crate) fn sweep(&self) {
        self.evict(|slot| !slot.is_recent.swap(false, Relaxed));
    }

    fn charge(&self, bytes: usize) -> Result<Charge, Exhausted> {
        self.budget.charge(bytes).or_else(|_| {
            self.evict(|_| true);
            self.budget.charge(bytes)
        })
    }

    /// Removes the chosen slots among those without a reader.
    fn evict(&self, is_chosen: impl Fn(&Slot) -> bool) {
        let is_evicted = |_: &Subject, slot: &mut Arc<Slot>| {
            Arc::strong_count(slot) == 1 && !slot.is_in_transfer() && is_chosen(slot)
        };
        let evicted: Vec<_> = self.slots.lock().extract_if(is_evicted).collect();
        drop(evicted); // Outside of the lock.
    }
}

impl Subject {
    fn bytes(&self) -> usize {
        match self {
            Self::Hosts(query) => query.service.name.len() + query.clusters.len(),
            Self::Content { key, .. } => key.bytes(),
        }
    }
}

impl Slot {
    fn end_of_pause(&self) -> Option<Instant> {
        let latest = self.latest.lock();
        let (encoded, begun) = latest.as_ref()?;
        let pause = Duration::from_nanos(encoded.json.len() as u64 * PAUSE_NS_PER_BYTE);
        (encoded.json.len() > SHORT_BYTES).then(|| *begun + pause.min(MAX_PAUSE))
    }

    fn is_in_transfer(&self) -> bool {
        self.latest
            .lock()
            .as_ref()
            .is_some_and(|(encoded, _)| Arc::strong_count(encoded) > 1)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;
    use crate::store::naming::service::ServiceKey;

    const LIST_BYTES: usize = 1 << 20;

    /// Gets the list of a service for a reader that has seen `revision`.
    async fn get(all: &Encodings, name: &str, revision: u64) -> Result<Arc<Encoded>, Exhausted> {
        let wanted = Wanted {
            revision,
            expected_bytes: LIST_BYTES,
            is_push: false,
        };
        let encode = |json: &mut Vec<u8>| {
            json.extend_from_slice(&vec![0; LIST_BYTES]);
            let mut summary = Summary::default();
            summary.revision = revision;
            summary
        };
        let query = Query::subscribed((ServiceKey::new("public", name), "".into()));
        all.get(Subject::Hosts(query), wanted, encode, |it| it)
            .await
    }

    #[tokio::test]
    async fn readers_share_one_charge_which_ends_after_the_last_of_them() {
        let all = Encodings::default();
        let lists = || all.budget.used() / LIST_BYTES;
        let readers = join_all((0..1_000).map(|_| get(&all, "a", 1))).await;
        assert!(readers.iter().all(Result::is_ok));
        assert_eq!(lists(), 1);
        assert_eq!(get(&all, "a", 2).await.unwrap().summary.revision, 2);
        assert_eq!(lists(), 2);
        drop(readers);
        all.sweep();
        assert_eq!(lists(), 1);
        all.sweep();
        assert_eq!(all.budget.used(), 0);
    }

    #[tokio::test]
    async fn readers_that_wait_share_the_next_encoding_whichever_revision_they_saw() {
        let all = Encodings::default();
        get(&all, "a", 1).await.unwrap();
        let slot = all.slots.lock().values().next().unwrap().clone();
        let encoder = slot.encoder.lock().await;
        let release = async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(encoder);
        };
        let readers = join_all((2..9).map(|revision| get(&all, "a", revision)));
        let (readers, ()) = tokio::join!(readers, release);
        assert!(readers.iter().all(Result::is_ok));
        assert_eq!(all.budget.used() / LIST_BYTES, 1);
    }

    #[tokio::test]
    async fn only_encodings_in_transfer_cause_a_refusal() {
        let all = Encodings::new(2 * LIST_BYTES);
        let unread = get(&all, "a", 1).await.unwrap();
        assert!(get(&all, "b", 1).await.is_err_and(|it| it.is_server));
        assert!(Arc::ptr_eq(&unread, &get(&all, "a", 1).await.unwrap()));
        drop(unread);
        assert!(get(&all, "b", 1).await.is_ok());
        assert!(get(&all, "b", 2).await.is_ok());
    }
}
