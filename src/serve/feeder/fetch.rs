//! A fetch names a position, and gets one batch. If there is none, it waits for a while.

use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use ringraft_session::wire::{Fetch, Outcome};

use crate::feed::subscription::Subscription;
use crate::feed::subscription::error::SubscribeError;
use crate::node::Node;
use crate::serve::answers::Tag;
use crate::serve::feeder::replies::Replies;
use crate::serve::groups::Group;
use crate::types::Index;

/// The longest time for which a fetch waits.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// An answer of the feeder.
pub(in crate::serve) struct Fetched {
    pub(in crate::serve) tag: Tag,
    pub(in crate::serve) outcome: Outcome,
    pub(in crate::serve) value: u64,
    pub(in crate::serve) bytes: Vec<u8>,
}

impl Fetched {
    pub(super) fn text(tag: Tag, outcome: Outcome, text: &str) -> Self {
        Self {
            tag,
            outcome,
            value: 0,
            bytes: text.into(),
        }
    }
}

/// A fetch without an answer.
pub(super) struct OpenFetch {
    node: Node,
    /// The serial number of its group.
    source: u64,
    /// Its position moves past the batches without a wanted item.
    fetch: Fetch,
    subscription: Option<Subscription>,
    /// The value of the answer: the commit index at the first step in which the node was healthy.
    committed: Option<Index>,
    pub(super) deadline: Instant,
}

/// The state of a fetch after a step.
pub(super) enum Step {
    Answered(Fetched),
    /// The batch had no wanted item, and the next one may be there.
    Ready,
    /// The waker is woken when there may be a batch.
    Idle,
}

impl OpenFetch {
    pub(super) fn new(group: &Group, fetch: Fetch) -> Self {
        Self {
            node: group.node.clone(),
            source: group.serial,
            fetch,
            subscription: None,
            committed: None,
            deadline: Instant::now() + MAX_WAIT.min(Duration::from_millis(fetch.wait_ms.into())),
        }
    }

    /// Reads one batch at most.
    pub(super) fn step(
        &mut self,
        tag: Tag,
        replies: &mut Replies,
        now: Instant,
        waker: &Waker,
    ) -> Step {
        if self.committed.is_none() && self.node.fitness().is_ok() {
            self.committed = Some(self.node.shared().watermarks.committed.get());
        }
        let bytes = match self.poll_reply(replies, waker) {
            Poll::Ready(Err(error)) => return Step::Answered(failure(tag, &error)),
            Poll::Ready(Ok(Some(reply))) => reply,
            _ if now >= self.deadline => self.fetch.position.to_bytes().into(),
            Poll::Ready(Ok(None)) => return Step::Ready,
            Poll::Pending => return Step::Idle,
        };
        Step::Answered(Fetched {
            tag,
            outcome: Outcome::Done,
            value: self.committed.unwrap_or(0),
            bytes,
        })
    }

    /// The reply for the next batch; `None` if that has no wanted item.
    fn poll_reply(
        &mut self,
        replies: &mut Replies,
        waker: &Waker,
    ) -> Poll<Result<Option<Vec<u8>>, SubscribeError>> {
        let fetch = self.fetch;
        if let Some(reply) = replies.kept(self.source, &fetch) {
            return Poll::Ready(Ok(Some(reply)));
        }
        let subscription = match &mut self.subscription {
            Some(subscription) => subscription,
            None => self
                .subscription
                .insert(self.node.subscribe_unread(fetch.position)?),
        };
        let batch = subscription.poll_next(&mut Context::from_waker(waker));
        self.fetch.position = subscription.position();
        batch.map_ok(|batch| replies.encode(self.source, &fetch, &batch))
    }
}

fn failure(tag: Tag, error: &SubscribeError) -> Fetched {
    let (outcome, value) = match error {
        SubscribeError::Compacted { first } => (Outcome::Compacted, *first),
        SubscribeError::OtherHistory => (Outcome::OtherHistory, 0),
        SubscribeError::Damaged { .. } => (Outcome::Failed, 0),
        _ => (Outcome::Unavailable, 0),
    };
    Fetched {
        tag,
        outcome,
        value,
        bytes: error.to_string().into(),
    }
}
