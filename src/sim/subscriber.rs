//! A subscriber outside the nodes, which stores its position and moves between them, and the feed
//! that it has to get.

use ringraft_session::Position;
use storage::Proposer;

use crate::feed::subscription::Subscription;
use crate::feed::subscription::batch::{FeedEvent, FeedItem};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::machine::model::{op_of, outputs_of};
use crate::sim::machine::reference::{ReferenceHistory, TIMER};
use crate::types::Index;

pub(crate) struct MovingSubscriber {
    pub(crate) stored: [u8; Position::BYTES],
    /// The entry of the next item, and the number of that entry's items before it. Counted without
    /// the position.
    pub(crate) next: (Index, usize),
    /// The current subscription, with the process that serves it.
    pub(crate) subscription: Option<(Proposer, Subscription)>,
    /// The subscriber has received an item since it began with a bare index.
    pub(crate) has_items: bool,
    /// The received items are of an earlier history. The present one begins with the members of
    /// this entry.
    pub(crate) outdated_by: Option<Index>,
}

/// An event of the feed, in the terms of the reference history.
#[derive(Debug, PartialEq)]
enum Event {
    Command(Option<u64>),
    Timer(u64, Option<u64>),
    SessionEnded(u64),
    Output(Vec<u8>),
}

impl MovingSubscriber {
    pub(crate) fn at(index: Index) -> Self {
        Self {
            stored: Position::at(index).to_bytes(),
            next: (index, 0),
            subscription: None,
            has_items: false,
            outdated_by: None,
        }
    }

    /// Another history begins with the members of entry `index`.
    pub(crate) fn begin_history(&mut self, index: Index) {
        if self.has_items {
            (self.subscription, self.outdated_by) = (None, Some(index));
        } else {
            *self = Self::at(1);
        }
    }

    /// Checks that the item is the next one, and stores its position.
    pub(crate) fn take(
        &mut self,
        reference: &ReferenceHistory,
        item: &FeedItem<'_>,
    ) -> CheckResult {
        self.pass_to(reference, item.index)?;
        let got = match item.event {
            FeedEvent::Command { command, .. } => Event::Command(op_of(command)),
            FeedEvent::Timer { key, due_us } => Event::Timer(key, Some(due_us)),
            FeedEvent::SessionEnded { session } => Event::SessionEnded(session),
            FeedEvent::Output(bytes) => Event::Output(bytes.into()),
        };
        let expected = self.expected(reference);
        if item.index != self.next.0 || expected.as_ref() != Some(&got) {
            let (index, next) = (item.index, self.next);
            return violation(
                "the feed has each item once and in order",
                format!("{got:?} of entry {index} in place of {expected:?} at {next:?}"),
            );
        }
        self.next.1 += 1;
        (self.stored, self.has_items) = (item.position.to_bytes(), true);
        Ok(())
    }

    /// Checks that no item is left before the entry `index`.
    pub(crate) fn pass_to(&mut self, reference: &ReferenceHistory, index: Index) -> CheckResult {
        while self.next.0 < index {
            if let Some(missing) = self.expected(reference) {
                let facts = format!("{missing:?} at {:?} is left out", self.next);
                return violation("the feed has each item once and in order", facts);
            }
            self.next = (self.next.0 + 1, 0);
        }
        Ok(())
    }

    fn expected(&self, reference: &ReferenceHistory) -> Option<Event> {
        let (index, mut events) = (self.next.0, Vec::new());
        let entry = reference.entry(index)?;
        let outputs = |cause| outputs_of(reference, cause).map(Event::Output);
        for session in reference.sessions_ended_at(index) {
            events.push(Event::SessionEnded(*session));
            events.extend(outputs(*session));
        }
        if let Some(op) = entry.applied_op {
            events.push(Event::Command(Some(op)));
            events.extend(outputs(op));
        } else if entry.op == TIMER {
            let timer = reference.timers.before(index, entry.digest);
            events.push(Event::Timer(entry.digest, timer.map(|it| it.due_us)));
        }
        events.into_iter().nth(self.next.1)
    }
}
