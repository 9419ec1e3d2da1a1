//! The answers to many requests, for a server that reads them itself.

use std::fmt;
use std::sync::Arc;

use ringbuf::{Notify, Sleeper};

use crate::error::RequestError;
use crate::request::failure::Failure;
use crate::request::sinks::{PLACE, SinkId};
use crate::request::table::run::Unread;
use crate::request::table::{Caller, Table};
use crate::types::Index;

/// The answers to many requests, read by one thread.
///
/// For servers: a request made with [`Node::propose_to`](crate::Node::propose_to),
/// [`Node::propose_many_to`](crate::Node::propose_many_to) or [`Node::read_to`](crate::Node::read_to)
/// carries a tag of the caller's choice, and its answer arrives here with that tag, without a lock, an allocation or a wake-up
/// per request. Replies to commands arrive in log order; errors may arrive earlier. Opened with
/// [`Node::completion_queue`](crate::Node::completion_queue); dropping it discards the answers that are still to come.
pub struct CompletionQueue {
    table: Arc<Table>,
    /// `None` only while it is being dropped.
    sleeper: Option<Sleeper>,
    /// The next of the slots that were taken from the list last.
    next: Option<u32>,
    /// The answers of a run that come before that slot.
    unread: Unread,
    id: SinkId,
}

impl fmt::Debug for CompletionQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CompletionQueue {}", self.id & PLACE)
    }
}

/// The id of a [`CompletionQueue`], for requests. Never reused: a request with the id of a dropped queue, or of a queue of
/// another node, is refused with `QueueClosed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueId {
    pub(crate) table: u64,
    pub(crate) sink: SinkId,
}

/// One answer from a [`CompletionQueue`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Completion<'a> {
    /// The tag of the request.
    pub tag: u64,
    /// For a command its log index; for a read the index up to which this node had applied when it answered.
    pub result: Result<Index, RequestError>,
    /// The bytes that the state machine wrote; empty after an error.
    pub reply: &'a [u8],
}

impl CompletionQueue {
    pub(crate) fn open(table: Arc<Table>, notify: impl Notify + 'static) -> Option<Self> {
        let (id, sleeper) = table.sinks().open(notify)?;
        Some(Self {
            table,
            sleeper: Some(sleeper),
            next: None,
            unread: Unread::default(),
            id,
        })
    }

    /// The id for requests whose answers should arrive here.
    pub fn id(&self) -> QueueId {
        QueueId {
            table: self.table.id(),
            sink: self.id,
        }
    }

    /// Passes up to `limit` answers to `each`, without blocking, and returns their number. A panic in `each` propagates; that
    /// answer counts as taken.
    pub fn drain(&mut self, limit: usize, mut each: impl FnMut(Completion<'_>)) -> usize {
        let (table, id) = (&*self.table, self.id);
        let (mut heard, mut has_taken) = (0, false);
        while heard < limit {
            let left = limit - heard;
            let hear = |request: Caller, outcome: Result<Index, Failure>, reply: &[u8]| {
                // An answer for the previous queue in this place has no reader.
                if request.sink == id {
                    heard += 1;
                    each(Completion {
                        tag: request.tag,
                        result: outcome.map_err(|failure| failure.of_request(request.is_read)),
                        reply,
                    });
                }
            };
            match self.next {
                _ if !self.unread.is_empty() => table.consume_run(&mut self.unread, left, hear),
                Some(slot) => self.unread = table.consume_linked(slot, &mut self.next, hear),
                // The list is taken once at most: answers may arrive as fast as `each` takes them.
                None if std::mem::replace(&mut has_taken, true) => break,
                None => self.next = table.sinks().list(id).take(|slot| table.link(slot)),
            }
        }
        heard
    }

    /// Runs `sleep` unless an answer is available, and returns whether it did. An answer that arrives from then on calls the
    /// `notify` that the queue was opened with, which should end the sleep. `notify` may also be called without an answer: drain,
    /// and sleep again.
    pub fn sleep(&mut self, sleep: impl FnOnce()) -> bool {
        let sleeper = self.sleeper.as_ref().expect("taken only by drop");
        let list = self.table.sinks().list(self.id);
        self.unread.is_empty() && self.next.is_none() && sleeper.sleep(|| !list.is_empty(), sleep)
    }
}

impl Drop for CompletionQueue {
    fn drop(&mut self) {
        let (table, sinks) = (&*self.table, self.table.sinks());
        table.consume_run(&mut self.unread, usize::MAX, |_, _, _| ());
        let listed = sinks.list(self.id).close(|slot| table.link(slot));
        for mut next in [self.next, listed] {
            while let Some(slot) = next {
                let mut unread = table.consume_linked(slot, &mut next, |_, _, _| ());
                table.consume_run(&mut unread, usize::MAX, |_, _, _| ());
            }
        }
        if let Some(sleeper) = self.sleeper.take() {
            sinks.close(self.id, sleeper);
        }
    }
}
