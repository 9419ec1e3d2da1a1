//! The events of a typed service: the outputs of the feed, decoded.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::task::Poll;

use crate::feed::{FeedEvent, Position, Subscription};
use crate::typed::app::App;
use crate::typed::error::Error;
use crate::typed::format::decode;
use crate::types::Index;

/// Follows the events of an [`App`], from [`Replica::watch`](super::Replica::watch): each once, in
/// the same order on every node. A slow watch delays no command, and fails once the log is
/// compacted past it.
pub struct Watch<A: App> {
    subscription: Subscription,
    /// The rest of the last batch.
    unread: VecDeque<Event<Result<A::Event, Error>>>,
    /// The position after the last event that was returned.
    position: Position,
}

/// An event with its place in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event<T> {
    /// The entry that has caused it.
    pub index: Index,
    /// The position right after it, from which a watch on any node resumes.
    pub position: Position,
    /// The value that the state has emitted.
    pub value: T,
}

impl<A: App> Watch<A> {
    pub(super) fn new(subscription: Subscription) -> Self {
        Self {
            position: subscription.position(),
            subscription,
            unread: VecDeque::new(),
        }
    }

    /// Waits for the next event. Cancelling it loses nothing. Far behind the log, it may block
    /// while the disk fetches entries.
    ///
    /// # Errors
    /// `Watch`: resume from [`position`](Self::position) on another node, or read the state and
    /// watch from that reply. `Decode`: this event is unreadable, and the next call goes on.
    pub async fn next(&mut self) -> Result<Event<A::Event>, Error> {
        loop {
            if let Some(event) = self.unread.pop_front() {
                self.position = event.position;
                return event.value.map(|value| Event {
                    index: event.index,
                    position: event.position,
                    value,
                });
            }
            // In a backlog, each batch is ready at once.
            yield_now().await;
            let batch = self.subscription.next_batch().await?;
            for item in batch.items() {
                if let FeedEvent::Output(output) = item.event {
                    self.unread.push_back(Event {
                        index: item.index,
                        position: item.position,
                        value: decode(output),
                    });
                }
            }
        }
    }

    /// The position from which a watch on any node resumes. It also moves past entries without
    /// events, so store it now and then if events are rare.
    pub fn position(&self) -> Position {
        if self.unread.is_empty() {
            self.subscription.position()
        } else {
            self.position
        }
    }
}

/// Lets the other tasks of the thread run.
async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl<A: App> fmt::Debug for Watch<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch at entry {}", self.position().index())
    }
}
