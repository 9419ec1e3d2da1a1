//! Holds the replies of a batch back until its changes are saved and its view is published, so that
//! a caller finds its command in the database and under any guard. A state machine without saved
//! changes, views and callers of `try_read_guard` answers each command at once, and runs none of
//! this code.

use storage::feed::FeedRecord;

use crate::request::table::Table;
use crate::request::table::run::Replies;
use crate::request::token::Token;
use crate::state_machine::timers::Timers;
use crate::state_machine::{Batch, End, Entry, Lend};
use crate::types::Index;

/// Maximum capacity of a buffer for replies or queries while the stage is idle.
pub(super) const KEEP_REPLY_BYTES: usize = 1 << 20;

/// The replies to this node's callers, in the order of their commands. The buffers are reused.
#[derive(Default)]
pub(super) struct HeldReplies {
    replies: Vec<HeldReply>,
    bytes: Vec<u8>,
}

struct HeldReply {
    token: Token,
    index: Index,
    /// The end of the reply in `HeldReplies::bytes`.
    end: usize,
}

/// A batch whose replies are held.
pub(super) struct HoldingBatch<'a, 'b> {
    batch: &'a mut Batch<'b>,
    held: &'a mut HeldReplies,
}

impl HeldReplies {
    pub(super) fn around<'a, 'b>(&'a mut self, batch: &'a mut Batch<'b>) -> HoldingBatch<'a, 'b> {
        HoldingBatch { batch, held: self }
    }

    /// Takes the place of `Batch::finish`.
    pub(super) fn finish(&mut self, batch: Batch<'_>) -> Option<End> {
        batch.finish_holding(|token, index, reply| self.push(token, index, reply))
    }

    fn push(&mut self, token: Token, index: Index, reply: &[u8]) {
        self.bytes.extend_from_slice(reply);
        let end = self.bytes.len();
        self.replies.push(HeldReply { token, index, end });
    }

    /// Answers the callers.
    pub(super) fn send(&mut self, table: &Table) {
        let (mut replies, mut begin) = (Replies::new(table), 0);
        for HeldReply { token, index, end } in self.replies.drain(..) {
            replies.reply(token, index, &self.bytes[begin..end]);
            begin = end;
        }
        self.bytes.clear();
        self.bytes.shrink_to(KEEP_REPLY_BYTES.max(2 * begin));
    }
}

impl Lend for HoldingBatch<'_, '_> {
    fn advance(&mut self) -> bool {
        let hold = |token, index, reply: &[u8]| self.held.push(token, index, reply);
        self.batch.advance_holding(hold)
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        self.batch.current()
    }

    fn end(&mut self, end: End) {
        self.batch.end(end);
    }

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        self.batch.timers()
    }

    fn first_timer_set(&mut self) {
        self.batch.first_timer_set();
    }

    fn add_feed_record(&mut self, feed_record: FeedRecord<'_>) {
        self.batch.add_feed_record(feed_record);
    }
}
