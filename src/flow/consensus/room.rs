//! Backpressure: the free slots that the output rings need before the stage takes an input.
//!
//! Entries wait on rings 3 and 5 for as long as the disk takes. So everything that grows with a
//! backlog of entries stops at a reserve, which is more than a heartbeat, a vote, an
//! acknowledgement or a read needs. No ring has fewer slots than twice its reserve.

use crate::flow::consensus::Engine;

/// The slots of a send ring for the messages of one input: a few for each peer.
pub(crate) const SEND_ROOM: usize = 64;
/// The slots of ring 5 for the orders of one input. Unlike a message, an order cannot be lost.
const ORDER_ROOM: usize = 2;
/// The slots of ring 5 that no message takes.
pub(super) const ORDER_RESERVE: usize = 2 * ORDER_ROOM;
/// The slots of the entry ring for the writes of one input.
const ENTRY_ROOM: usize = 4;
/// The free slots of the entry ring that entries and compactions need.
pub(crate) const BULK_ENTRY_ROOM: usize = 2 * ENTRY_ROOM;

impl Engine {
    /// Whether an input without entries may be taken.
    pub(super) fn has_room(&mut self) -> bool {
        self.queued.is_empty()
            && self.outputs.entry.has_room(ENTRY_ROOM)
            && self.outputs.send_small.has_room(SEND_ROOM)
            && self.outputs.send_bulk.has_room(ORDER_ROOM)
    }

    pub(super) fn has_room_to_compact(&mut self) -> bool {
        self.has_room() && self.outputs.entry.has_room(BULK_ENTRY_ROOM)
    }

    /// Whether an input that brings entries may be taken.
    pub(super) fn has_bulk_room(&mut self) -> bool {
        self.has_room_to_compact() && self.outputs.send_bulk.has_room(SEND_ROOM)
    }

    /// Keeps the core from answering acknowledgements with appends that the ring might lose.
    pub(super) fn pause_replication_if_full(&mut self) {
        self.sizes.is_replication_paused |= !self.outputs.send_bulk.has_room(SEND_ROOM);
    }

    pub(super) fn can_resume_replication(&mut self) -> bool {
        self.sizes.is_replication_paused
            && self.outputs.send_bulk.has_room(SEND_ROOM)
            && self.has_room()
    }

    pub(super) fn resume_replication(&mut self, now_us: u64) {
        self.sizes.is_replication_paused = false;
        self.core.resume_replication(now_us, &self.sizes);
        self.act(now_us, None);
    }
}
