//! The events of a typed service: the outputs of the feed, decoded.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ringraft_client::{Feed, FeedBatch};
use serde::de::DeserializeOwned;

use crate::feed::{FeedEvent, Position, SubscribeError, Subscription};
use crate::typed::app::App;
use crate::typed::error::Error;
use crate::typed::format::decode;
use crate::typed::shared_reader::{Cursor, SharedReader};
use crate::types::Index;

/// Follows the events of an [`App`], from [`Replica::watch`](super::Replica::watch) or
/// [`Client::watch`](super::Client::watch): each once, in the same order on every node. A slow
/// watch delays no command, and fails once the log is compacted past it. The watches of a replica
/// share one reader of the log, so each costs only the decoding of its events.
pub struct Watch<A: App> {
    source: Source,
    /// The rest of the last batch.
    unread: VecDeque<Event<Result<A::Event, Error>>>,
    /// The position after the last event that was returned.
    position: Position,
}

enum Source {
    /// The feed of a node in this process.
    Node(Box<OnNode>),
    /// The feed of any node, through its port for clients.
    Port(Box<Feed>),
}

struct OnNode {
    /// It is used while the watch has no cursor.
    own: Subscription,
    reader: Arc<SharedReader>,
    /// Set once the watch has caught up.
    cursor: Option<Cursor>,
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
    pub(super) fn new(own: Subscription, reader: Arc<SharedReader>) -> Self {
        let cursor = None;
        Self {
            position: own.position(),
            source: Source::Node(Box::new(OnNode {
                own,
                reader,
                cursor,
            })),
            unread: VecDeque::new(),
        }
    }

    /// Fetches once, so that a position that no node has fails here, as it does on a node.
    pub(super) async fn through_port(feed: Feed) -> Result<Self, Error> {
        let (position, mut feed) = (feed.position(), Box::new(feed.outputs_only()));
        let first = feed.fetch().await?;
        Ok(Self {
            source: Source::Port(feed),
            unread: first.iter().flat_map(events_of).collect(),
            position,
        })
    }

    /// Waits for the next event. Cancelling it loses nothing. Far behind the log, the watch of a
    /// `Replica` may block while the disk fetches entries.
    ///
    /// # Errors
    /// `Watch`: resume from [`position`](Self::position) on another node, or read the state and
    /// watch from that reply. `Decode`: this event is unreadable, and the next call goes on.
    /// `Client`: no node has answered, and the next call tries the same position again.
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
            match &mut self.source {
                Source::Node(on_node) => {
                    let mut take = |index, position, output: &[u8]| {
                        self.unread.push_back(decoded(index, position, output));
                    };
                    poll_fn(|task| on_node.poll(task, &mut take)).await?;
                }
                Source::Port(feed) => {
                    let batch = feed.next_batch().await?;
                    self.unread.extend(events_of(&batch));
                }
            }
        }
    }

    /// The position from which a watch on any node resumes. It also moves past entries without
    /// events, so store it now and then if events are rare.
    pub fn position(&self) -> Position {
        match &self.source {
            _ if !self.unread.is_empty() => self.position,
            Source::Node(on_node) => on_node.position(),
            Source::Port(feed) => feed.position(),
        }
    }
}

impl OnNode {
    /// Gives the outputs of the next batch to `take`. There may be none.
    fn poll(
        &mut self,
        task: &mut Context<'_>,
        take: &mut impl FnMut(Index, Position, &[u8]),
    ) -> Poll<Result<(), SubscribeError>> {
        if self.cursor.is_none()
            && let Poll::Ready(batch) = self.own.poll_next(task)
        {
            for item in batch?.items() {
                if let FeedEvent::Output(output) = item.event {
                    take(item.index, item.position, output);
                }
            }
            return Poll::Ready(Ok(()));
        }
        self.cursor = self.cursor.take().or_else(|| self.reader.attach(&self.own));
        let Some(cursor) = &self.cursor else {
            return Poll::Pending;
        };
        if let Some((outputs, from)) = ready!(cursor.poll(task)) {
            (outputs.since(from))
                .for_each(|(index, position, output)| take(index, position, output));
        } else {
            let own = self.own.fork(cursor.position());
            self.own = own.expect("it was verified before the cursor was attached");
            self.cursor = None;
        }
        Poll::Ready(Ok(()))
    }

    fn position(&self) -> Position {
        let own = || self.own.position();
        self.cursor.as_ref().map_or_else(own, Cursor::position)
    }
}

fn events_of<T: DeserializeOwned>(
    batch: &FeedBatch,
) -> impl Iterator<Item = Event<Result<T, Error>>> {
    batch.items().filter_map(|item| match item.event {
        ringraft_client::FeedEvent::Output(output) => {
            Some(decoded(item.index, item.position, output))
        }
        _ => None,
    })
}

fn decoded<T: DeserializeOwned>(
    index: Index,
    position: Position,
    output: &[u8],
) -> Event<Result<T, Error>> {
    Event {
        index,
        position,
        value: decode(output),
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
