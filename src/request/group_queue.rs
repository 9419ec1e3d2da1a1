//! One group's part of a completion queue: the reader of one list of answered slots.

use std::sync::Arc;

use ringbuf::{Notify, Sleeper};

use crate::error::RequestError;
use crate::request::failure::Failure;
use crate::request::sinks::SinkId;
use crate::request::steps::SeenStep;
use crate::request::table::run::Unread;
use crate::request::table::{Caller, Table};
use crate::types::Index;

pub(super) struct GroupQueue {
    group: u32,
    pub(super) table: Arc<Table>,
    /// `None` only while it is being dropped.
    sleeper: Option<Sleeper>,
    /// The next of the slots that were taken from the list last.
    next: Option<u32>,
    /// The answers of a run that come before that slot.
    unread: Unread,
    pub(super) id: SinkId,
    seen_step: SeenStep,
}

/// One answer from a [`CompletionQueue`](crate::queue::CompletionQueue).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Completion<'a> {
    /// The group that has answered.
    pub group: u32,
    /// The tag of the request.
    pub tag: u64,
    /// For a command its log index; for a read the index up to which this node had applied when it
    /// answered.
    pub result: Result<Index, RequestError>,
    /// The bytes that the state machine wrote; empty after an error.
    pub reply: &'a [u8],
}

impl GroupQueue {
    /// `host_queue`: the number of the host's queue that it is a part of, or 0.
    pub(super) fn open(
        table: Arc<Table>,
        group: u32,
        host_queue: u64,
        notify: impl Notify + 'static,
    ) -> Option<Self> {
        let (id, sleeper) = table.sinks().open(host_queue, notify)?;
        Some(Self {
            group,
            table,
            sleeper: Some(sleeper),
            next: None,
            unread: Unread::default(),
            id,
            seen_step: SeenStep::default(),
        })
    }

    pub(super) fn drain(&mut self, limit: usize, mut each: impl FnMut(Completion<'_>)) -> usize {
        let (table, id, group) = (&*self.table, self.id, self.group);
        let (mut delivered, mut has_taken) = (0, false);
        while delivered < limit {
            let left = limit - delivered;
            let deliver = |request: Caller, outcome: Result<Index, Failure>, reply: &[u8]| {
                // An answer for the previous queue at this index has no reader.
                if request.sink == id {
                    delivered += 1;
                    each(Completion {
                        group,
                        tag: request.tag,
                        result: outcome.map_err(|failure| failure.of_request(request.is_read)),
                        reply,
                    });
                }
            };
            match self.next {
                _ if !self.unread.is_empty() => table.consume_run(&mut self.unread, left, deliver),
                Some(slot) => self.unread = table.consume_linked(slot, &mut self.next, deliver),
                // The list is taken once at most: answers may arrive as fast as `each` takes them.
                None if std::mem::replace(&mut has_taken, true) => break,
                None => self.next = table.sinks().list(id).take(|slot| table.link(slot)),
            }
        }
        debug_assert!(
            delivered <= limit,
            "{delivered} answers exceed the limit of {limit}"
        );
        delivered
    }

    /// Lets the next answer notify, unless one is available. Returns whether none is.
    pub(super) fn arm(&mut self) -> bool {
        if !self.is_empty() {
            return false;
        }
        self.sleeper
            .as_ref()
            .expect("taken only by drop")
            .announce();
        self.is_empty()
    }

    /// Whether quick requests have advanced since the last call.
    pub(super) fn has_step(&mut self) -> bool {
        let steps = self.table.steps();
        steps.since(&mut self.seen_step, true).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty() && self.next.is_none() && self.table.sinks().list(self.id).is_empty()
    }

    /// Whether the group and all its handles are gone, and every answer was read.
    pub(super) fn is_finished(&mut self) -> bool {
        Arc::get_mut(&mut self.table).is_some() && self.is_empty()
    }

    pub(super) fn sleep(&mut self, sleep: impl FnOnce()) -> bool {
        let sleeper = self.sleeper.as_ref().expect("taken only by drop");
        let list = self.table.sinks().list(self.id);
        self.unread.is_empty() && self.next.is_none() && sleeper.sleep(|| !list.is_empty(), sleep)
    }
}

impl Drop for GroupQueue {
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
