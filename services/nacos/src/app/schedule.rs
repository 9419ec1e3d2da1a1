//! The time at which each topic is due, such as a push or a lease, so that a timer looks at no
//! other one. A topic is in a schedule at most once, so a slow client has no queue that could grow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

#[derive(Debug)]
pub(crate) struct Schedule<T> {
    times: BTreeMap<T, Instant>,
    order: BTreeSet<(Instant, T)>,
}

impl<T> Default for Schedule<T> {
    fn default() -> Self {
        Self {
            times: BTreeMap::new(),
            order: BTreeSet::new(),
        }
    }
}

impl<T: Clone + Ord> Schedule<T> {
    /// Makes a topic due at `time`, unless it is due earlier.
    pub(crate) fn add(&mut self, topic: T, time: Instant) {
        if self.times.get(&topic).is_some_and(|due| *due <= time) {
            return;
        }
        self.remove(&topic);
        self.times.insert(topic.clone(), time);
        self.order.insert((time, topic));
    }

    pub(crate) fn remove(&mut self, topic: &T) {
        if let Some((topic, time)) = self.times.remove_entry(topic) {
            self.order.remove(&(time, topic));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.times.len()
    }

    pub(crate) fn next_time(&self) -> Option<Instant> {
        self.order.first().map(|(time, _)| *time)
    }

    /// Takes the topic that has been due for the longest time.
    pub(crate) fn take(&mut self, now: Instant) -> Option<T> {
        self.next_time().filter(|time| *time <= now)?;
        let (_, topic) = self.order.pop_first()?;
        self.times.remove(&topic);
        Some(topic)
    }

    /// Takes up to `max` topics that are due, the longest overdue first.
    pub(crate) fn take_many(&mut self, now: Instant, max: usize) -> Vec<T> {
        std::iter::from_fn(|| self.take(now)).take(max).collect()
    }
}
