//! Subscriptions to the feed: the inputs and outputs of the state machine, copied from the log and
//! its feed records by the subscriber's own thread.

pub(crate) mod batch;
pub(crate) mod error;
mod history;
mod reader;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{fmt, future};

use atomic_waker::AtomicWaker;
use ringraft_session::Position;

use crate::feed::holds::{self, HoldError};
use crate::feed::subscription::batch::AppliedBatch;
use crate::feed::subscription::error::SubscribeError;
use crate::feed::subscription::reader::FeedReader;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::subscribers::Hold;
use crate::node::Node;
use crate::request::park::park_until;
use crate::types::Index;
use crate::util::clock::deadline;

/// # The feed
impl Node {
    /// Subscribes to the feed after `position`: the commands, fired timers, ends of sessions and
    /// [outputs](crate::Batch::emit) of the state machine, each once and in the same order on every
    /// node. Inside [`Sessions`](crate::session::Sessions), a repeated command appears once. Works
    /// in any role. `docs/feed.md` is the manual.
    ///
    /// ```no_run
    /// # use ringraft::feed::{Position, SubscribeError};
    /// # fn f(node: ringraft::Node, stored: Option<Position>) -> Result<(), SubscribeError> {
    /// let mut feed = node.subscribe_at(stored.unwrap_or(Position::at(1)))?;
    /// while let Some(batch) = feed.wait(std::time::Duration::MAX)? {
    ///     for item in batch.items() {
    ///         println!("{}: {:?}", item.index, item.event);
    ///     }
    ///     // Store `batch.position().to_bytes()` with the effects of the batch.
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Future`, and those of [`Subscription::try_next`].
    pub fn subscribe_at(&self, position: Position) -> Result<Subscription, SubscribeError> {
        Subscription::new(self.shared(), position)?.check_available()
    }

    /// [`subscribe_at`](Node::subscribe_at) for a caller that asks for a batch at once, and learns
    /// of a gap then. It reads no feed records.
    pub(crate) fn subscribe_unread(
        &self,
        position: Position,
    ) -> Result<Subscription, SubscribeError> {
        Subscription::new(self.shared(), position)
    }
}

/// A reader of the feed, from [`Node::subscribe_at`]. It does not keep the node running, and a slow
/// one delays no commit.
///
/// After the node has stopped, it delivers the items that were applied before, as far as no later
/// start has overwritten them, and then [`Stopped`](SubscribeError::Stopped).
///
/// Reading may block while the disk fetches entries that have left the page cache.
#[doc(alias("cdc", "change_feed"))]
pub struct Subscription {
    reader: FeedReader,
    hold_name: Option<Box<str>>,
    /// The entry after the last batch that was returned. The reader also passes entries without
    /// items, but a stored position does not.
    returned: Index,
    hold: Option<Arc<Hold>>,
    waker: Arc<AtomicWaker>,
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscription at entry {}", self.next_index())
    }
}

impl Subscription {
    fn new(shared: &Arc<Shared>, position: Position) -> Result<Self, SubscribeError> {
        check_service(shared)?;
        FeedReader::new(shared.clone(), position).map(Self::with)
    }

    fn with(reader: FeedReader) -> Self {
        Self {
            returned: reader.position().index(),
            reader,
            hold_name: None,
            hold: None,
            waker: Arc::default(),
        }
    }

    /// A further subscription without holds, at a position that this node has delivered. `None`:
    /// the node has not verified this subscription's first position yet.
    #[cfg(feature = "typed")]
    pub(crate) fn fork(&self, position: Position) -> Option<Self> {
        self.reader.fork(position).map(Self::with)
    }

    fn check_available(mut self) -> Result<Self, SubscribeError> {
        let next = self.next_index();
        match self.reader.first_available(next) {
            first if next < first => Err(SubscribeError::Compacted { first }),
            _ => Ok(self),
        }
    }

    /// Keeps the log from being compacted past the last batch that was returned, as long as that
    /// takes at most `max_bytes` more than the node would keep anyway. A subscriber that falls
    /// further behind gets [`Compacted`](SubscribeError::Compacted). A full disk and a snapshot
    /// from the leader override the hold. It ends with the subscription, and so with the process;
    /// that of [`hold_log_as`](Subscription::hold_log_as) does not.
    #[must_use = "it returns the subscription"]
    pub fn hold_log(mut self, max_bytes: u64) -> Self {
        let from = AtomicU64::new(self.next_index());
        let hold = Arc::new(Hold { from, max_bytes });
        self.reader.shared.subscribers.add_hold(&hold);
        self.hold = Some(hold);
        self
    }

    /// Sets a [named hold](Node::hold_log) at this position, which outlasts the subscription and
    /// the process. The hold moves past a batch when the next one is requested, so store the
    /// position before that.
    ///
    /// # Errors
    /// [`HoldError`].
    pub fn hold_log_as(mut self, name: &str, max_bytes: u64) -> Result<Self, HoldError> {
        holds::set(&self.reader.shared, name, self.returned, max_bytes)?;
        self.hold_name = Some(name.into());
        Ok(self)
    }

    /// The position after the last batch that was returned, from which any node continues.
    pub fn position(&self) -> Position {
        self.reader.position()
    }

    /// The entry with which the next batch begins. To resume later, store the
    /// [`position`](Subscription::position) instead.
    pub fn next_index(&self) -> Index {
        self.reader.position().index()
    }

    /// The next batch, if there is a further item. Never waits for one.
    ///
    /// # Errors
    /// `Compacted`, `OtherHistory`, `Damaged`, `Stopped`, `Removed`, `Excluded`.
    pub fn try_next(&mut self) -> Result<Option<AppliedBatch>, SubscribeError> {
        if let Some(name) = &self.hold_name {
            holds::move_to(&self.reader.shared.subscribers, name, self.returned);
        }
        loop {
            if let Some(hold) = &self.hold {
                hold.from.store(self.next_index(), Ordering::Relaxed);
            }
            // Checked first: what was applied before a stop is still delivered.
            let service = check_service(&self.reader.shared);
            if let Err(out @ (SubscribeError::Excluded | SubscribeError::Removed)) = service {
                return Err(out);
            }
            match self.reader.read() {
                Ok(Some(batch)) if batch.items().next().is_none() => {}
                Ok(Some(batch)) => {
                    self.returned = self.next_index();
                    return Ok(Some(batch));
                }
                Ok(None) => return service.map(|()| None),
                Err(_) if self.reader.shared.is_stopping() => return Err(SubscribeError::Stopped),
                Err(error) => return Err(error),
            }
        }
    }

    /// Blocks until there is a batch. `None`: `limit` has passed. `Duration::MAX` sets no limit.
    ///
    /// # Errors
    /// As [`try_next`](Subscription::try_next), and `WouldDeadlock`.
    pub fn wait(&mut self, limit: Duration) -> Result<Option<AppliedBatch>, SubscribeError> {
        if let Some(batch) = self.try_next()? {
            return Ok(Some(batch));
        }
        if !limit.is_zero() && self.reader.shared.requests.table.refuses_wait(limit) {
            return Err(SubscribeError::WouldDeadlock);
        }
        park_until(deadline(limit), |waker| self.next_or_wake(waker)).transpose()
    }

    /// Waits for the next batch, on any executor. Cancelling it loses nothing.
    ///
    /// # Errors
    /// As [`try_next`](Subscription::try_next).
    pub async fn next_batch(&mut self) -> Result<AppliedBatch, SubscribeError> {
        future::poll_fn(|context| self.poll_next(context)).await
    }

    /// Returns the next batch, or has the waker woken when there may be one. The waker runs on a
    /// thread of the node.
    ///
    /// # Errors
    /// As [`try_next`](Subscription::try_next).
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<AppliedBatch, SubscribeError>> {
        let next = self.next_or_wake(context.waker());
        next.map_or(Poll::Pending, Poll::Ready)
    }

    fn next_or_wake(&mut self, waker: &Waker) -> Option<Result<AppliedBatch, SubscribeError>> {
        self.try_next().transpose().or_else(|| {
            self.waker.register(waker);
            self.reader.shared.subscribers.wake_later(&self.waker);
            self.try_next().transpose()
        })
    }
}

/// Fails if the node gets no further entries.
fn check_service(shared: &Shared) -> Result<(), SubscribeError> {
    if shared.report.exclusion().is_some() {
        Err(SubscribeError::Excluded)
    } else if shared.is_stopping() {
        Err(SubscribeError::Stopped)
    } else if shared.consensus.is_removed() {
        Err(SubscribeError::Removed)
    } else {
        Ok(())
    }
}
