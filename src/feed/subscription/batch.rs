//! A batch of the feed: entries of the log, merged with their feed records.

use std::fmt;

use ringraft_session::{Position, PositionParts, Request, wire};
use storage::Slice;
use storage::feed::{FeedRecord, FeedRecords};
use storage::record::Header;

use crate::entry::{FROM_OWNER, KIND_COMMAND, KIND_TIMER};
use crate::state_machine::{Entry, EntryStamp};
use crate::types::Index;

/// An event of the feed, with its place in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedItem<'a> {
    /// The entry that has caused the event. An entry can have several items.
    pub index: Index,
    /// The log time of that entry: see [`Entry::time_us`].
    pub time_us: u64,
    /// The position right after this item.
    pub position: Position,
    /// The event that the item reports.
    pub event: FeedEvent<'a>,
}

/// Something that the state machine has got or emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedEvent<'a> {
    /// A command was applied.
    Command {
        /// [`Entry::session`].
        session: Option<u64>,
        /// [`Entry::command`].
        command: &'a [u8],
    },
    /// A timer has fired.
    Timer {
        /// [`Entry::timer`].
        key: u64,
        /// [`Entry::due_us`].
        due_us: u64,
    },
    /// A session was closed or evicted, or has expired.
    SessionEnded {
        /// The id of the session.
        session: u64,
    },
    /// The state machine has [emitted](crate::Batch::emit) these bytes. Outputs follow the event
    /// that has caused them.
    Output(&'a [u8]),
}

// The client's types stay distinct from these, since a program may implement one trait for both.

/// Converts an item of `ringraft-client`.
impl<'a> From<wire::FeedItem<'a>> for FeedItem<'a> {
    fn from(item: wire::FeedItem<'a>) -> Self {
        Self {
            index: item.index,
            time_us: item.time_us,
            position: item.position,
            event: item.event.into(),
        }
    }
}

/// Converts an event of `ringraft-client`.
impl<'a> From<wire::FeedEvent<'a>> for FeedEvent<'a> {
    // The crates have exactly the same version, and this lint reports a variant that is left out.
    #[deny(clippy::wildcard_enum_match_arm)]
    fn from(event: wire::FeedEvent<'a>) -> Self {
        match event {
            wire::FeedEvent::Command { session, command } => Self::Command { session, command },
            wire::FeedEvent::Timer { key, due_us } => Self::Timer { key, due_us },
            wire::FeedEvent::SessionEnded { session } => Self::SessionEnded { session },
            wire::FeedEvent::Output(output) => Self::Output(output),
            _ => unreachable!("a node has no event like {event:?}"),
        }
    }
}

/// Consecutive items of the feed; at least one. It is a copy, and may be kept for any time.
pub struct AppliedBatch {
    pub(super) slice: Slice,
    pub(super) feed_records: Vec<u8>,
    /// The positions before and after the batch. The slice may go on after it.
    pub(super) begin: PositionParts,
    pub(super) end: PositionParts,
    pub(super) has_sessions: bool,
}

impl fmt::Debug for AppliedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = (self.slice.first(), self.end.entry);
        write!(f, "AppliedBatch of entries {first}..={last}")
    }
}

impl AppliedBatch {
    /// The items, in the order in which they happened in the state machine.
    pub fn items(&self) -> impl Iterator<Item = FeedItem<'_>> {
        self.with_feed_records()
            .flat_map(move |(header, payload, feed_records)| {
                let entry = self.entry(&header, payload, feed_records.clone());
                let events = (before_command(feed_records.clone()))
                    .chain(entry.map(event_of))
                    .chain(after_command(feed_records));
                let item = move |(event, items)| FeedItem {
                    index: header.index,
                    time_us: header.time_us,
                    position: Position::from_parts(PositionParts {
                        history: self.end.history,
                        entry: header.index,
                        stamp: EntryStamp::of(&header).hash(),
                        items,
                    }),
                    event,
                };
                let numbered = events.zip(1..).skip(self.delivered(header.index));
                numbered.map(item)
            })
    }

    /// The position after the batch.
    pub fn position(&self) -> Position {
        Position::from_parts(self.end)
    }

    /// False spares the search for outputs among the items.
    #[cfg(feature = "typed")]
    pub(crate) fn may_have_outputs(&self) -> bool {
        !self.feed_records.is_empty()
    }

    fn with_feed_records(&self) -> impl Iterator<Item = (Header, &[u8], FeedRecords<'_>)> {
        let mut feed_records = FeedRecords(&self.feed_records);
        let count = self.end.entry + 1 - self.slice.first();
        let entries = self.slice.entries().take(count as usize);
        entries.map(move |(header, payload)| {
            (header, payload, feed_records.split_through(header.index))
        })
    }

    /// The number of an entry's items that the subscriber had before this batch.
    #[inline]
    fn delivered(&self, index: Index) -> usize {
        if index == self.begin.entry {
            self.begin.items as usize
        } else {
            0
        }
    }

    /// The entry as the state machine got it, if it did.
    #[inline]
    fn entry<'a>(
        &self,
        header: &Header,
        payload: &'a [u8],
        feed_records: FeedRecords<'_>,
    ) -> Option<Entry<'a>> {
        if ![KIND_COMMAND, KIND_TIMER].contains(&header.kind) {
            return None;
        }
        let mut entry = Entry::of(header, payload);
        for (_, feed_record) in feed_records {
            match feed_record {
                FeedRecord::Skipped => return None,
                FeedRecord::Fired(due_us) => entry.due_us = Some(due_us),
                _ => {}
            }
        }
        if self.has_sessions && entry.timer.is_none() {
            (entry.session, entry.command) = match Request::decode(payload)? {
                (Request::Plain, command) => (None, command),
                (Request::Numbered { session, .. }, command) => {
                    (Some(session & !FROM_OWNER), command)
                }
                _ => return None,
            };
        }
        Some(entry)
    }
}

fn before_command(feed_records: FeedRecords<'_>) -> impl Iterator<Item = FeedEvent<'_>> {
    feed_records.filter_map(|(_, feed_record)| match feed_record {
        FeedRecord::SessionEnded(session) => Some(FeedEvent::SessionEnded { session }),
        FeedRecord::SessionOutput(bytes) => Some(FeedEvent::Output(bytes)),
        _ => None,
    })
}

fn event_of(entry: Entry<'_>) -> FeedEvent<'_> {
    let (session, command) = (entry.session, entry.command);
    let due_us = entry.due_us.unwrap_or(entry.time_us);
    match entry.timer {
        Some(key) => FeedEvent::Timer { key, due_us },
        None => FeedEvent::Command { session, command },
    }
}

fn after_command(feed_records: FeedRecords<'_>) -> impl Iterator<Item = FeedEvent<'_>> {
    feed_records.filter_map(|(_, feed_record)| match feed_record {
        FeedRecord::Output(bytes) => Some(FeedEvent::Output(bytes)),
        _ => None,
    })
}
