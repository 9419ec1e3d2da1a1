//! The rings that the consensus stage writes: their backpressure, and the size of their buffers.
//!
//! Entries wait on rings 3 and 5 for as long as the disk takes. So everything that grows with a
//! backlog of entries stops at a reserve, which is more than a heartbeat, a vote, an
//! acknowledgement or a read needs. No ring has fewer slots than twice its reserve.
//!
//! Invariant: a write with entries, and an order to the network stage, always find free capacity.
//! `send_write` and `send_bulk` assert this invariant.

use std::sync::atomic::{Ordering, fence};

use ringbuf::Sender;

use crate::flow::consensus::log_sizes::LogSizes;
use crate::flow::consensus::queued_writes::QueuedWrites;
use crate::flow::links::rings::trim::Trim;
use crate::flow::links::rings::{
    ApplyEvent, BulkMessage, LogOperation, LogWrite, SendBulk, SendSmall, SnapshotRequest,
};
use crate::raft::Message;
use crate::types::NodeId;

/// The slots of a send ring for the messages of one input: a few for each peer.
pub(crate) const SEND_SLOTS: usize = 64;
/// The slots of ring 5 for the orders of one input. Unlike a message, an order cannot be lost.
const ORDER_SLOTS: usize = 2;
/// The slots of ring 5 that no message takes.
const ORDER_RESERVE: usize = 2 * ORDER_SLOTS;
/// The slots of the entry ring for the writes of one input.
const ENTRY_SLOTS: usize = 4;
/// The free slots of the entry ring that entries and compactions need.
pub(crate) const BULK_ENTRY_SLOTS: usize = 2 * ENTRY_SLOTS;
/// The slots of ring 8 that reads leave to changes of leadership.
const LEADERSHIP_SLOTS: usize = 8;

/// The rings that the stage writes.
pub(crate) struct Outputs {
    pub(crate) entry: Sender<LogWrite>,
    pub(crate) send_small: Sender<SendSmall>,
    pub(crate) send_bulk: Sender<SendBulk>,
    pub(crate) apply: Sender<ApplyEvent>,
    pub(crate) snapshot_request: Sender<SnapshotRequest>,
}

pub(super) struct Senders {
    rings: Outputs,
    queued: QueuedWrites,
    trim_entry: Trim,
    trim_bulk: Trim,
}

/// Backpressure.
impl Senders {
    pub(super) fn new(rings: Outputs) -> Self {
        Self {
            rings,
            queued: QueuedWrites::default(),
            trim_entry: Trim::default(),
            trim_bulk: Trim::default(),
        }
    }

    /// Whether an input without entries may be taken.
    pub(super) fn has_capacity(&mut self) -> bool {
        self.queued.is_empty()
            && self.rings.entry.has_capacity(ENTRY_SLOTS)
            && self.rings.send_small.has_capacity(SEND_SLOTS)
            && self.rings.send_bulk.has_capacity(ORDER_SLOTS)
    }

    pub(super) fn has_capacity_to_compact(&mut self) -> bool {
        self.has_capacity() && self.rings.entry.has_capacity(BULK_ENTRY_SLOTS)
    }

    pub(super) fn has_capacity_to_replicate(&mut self) -> bool {
        self.rings.send_bulk.has_capacity(SEND_SLOTS)
    }

    /// Whether an input that brings entries may be taken.
    pub(super) fn has_bulk_capacity(&mut self) -> bool {
        self.has_capacity_to_compact() && self.has_capacity_to_replicate()
    }

    pub(super) fn has_capacity_to_transfer(&mut self) -> bool {
        self.rings.snapshot_request.has_capacity(1)
    }
}

/// Writes to the log.
impl Senders {
    /// Sends a write to the append stage. The caller knows that there is free capacity.
    pub(super) fn send_write(
        &mut self,
        seq: u64,
        operation: LogOperation,
        fill: impl FnOnce(&mut Vec<u8>),
    ) {
        let is_sent = self.try_send_write(seq, operation, fill);
        assert!(is_sent, "room was checked before");
    }

    /// Sends a write without a payload, or queues the write while the ring is full: the clock
    /// causes writes at any time.
    pub(super) fn write(&mut self, seq: u64, operation: LogOperation) {
        if !self.queued.is_empty() || !self.try_send_write(seq, operation, |_| {}) {
            self.queued.push(seq, operation);
        }
    }

    #[cfg(feature = "sim")]
    pub(super) fn queued_writes(&self) -> usize {
        self.queued.len()
    }

    pub(super) fn has_queued_writes(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) fn can_send_queued_writes(&mut self) -> bool {
        !self.queued.is_empty() && self.rings.entry.has_capacity(1)
    }

    pub(super) fn send_queued_writes(&mut self) -> usize {
        let mut queued = std::mem::take(&mut self.queued);
        let before = queued.len();
        queued.send(|seq, operation| self.try_send_write(seq, operation, |_| {}));
        self.queued = queued;
        before - self.queued.len()
    }

    fn try_send_write(
        &mut self,
        seq: u64,
        operation: LogOperation,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let sent = self.rings.entry.try_send(|slot| {
            slot.seq = seq;
            slot.operation = operation;
            slot.bytes.clear();
            fill(&mut slot.bytes);
            self.trim_entry.sends(&mut slot.bytes);
        });
        sent.is_ok()
    }
}

/// Messages to the peers, and to the other stages.
impl Senders {
    /// Sends on the small lane. Without capacity the message is lost.
    pub(super) fn try_send_small(&mut self, to: NodeId, message: Message) {
        let _ = self.rings.send_small.try_send(|slot| {
            slot.to = to;
            slot.message = message;
        });
    }

    /// Sends anything but an append on the bulk lane. The caller knows that there is free capacity.
    pub(super) fn send_bulk(
        &mut self,
        to: NodeId,
        message: BulkMessage,
        fill: impl FnOnce(&mut Vec<u8>),
    ) {
        self.publish_bulk(to, message, fill);
        self.rings.send_bulk.wake_reader();
    }

    /// Sends a message without a payload on the bulk lane. Without capacity the message is lost.
    pub(super) fn try_send_bulk(&mut self, to: NodeId, message: BulkMessage, log: &LogSizes) {
        if !self.rings.send_bulk.has_capacity(ORDER_RESERVE + 1) {
            return;
        }
        let last = match message {
            BulkMessage::Append(Message::Append(append)) => append.last,
            _ => 0,
        };
        self.publish_bulk(to, message, |_| {});
        if last <= log.written() {
            self.rings.send_bulk.wake_reader();
        }
    }

    /// Fills a slot of ring 5, and wakes nobody.
    fn publish_bulk(&mut self, to: NodeId, message: BulkMessage, fill: impl FnOnce(&mut Vec<u8>)) {
        let sent = self.rings.send_bulk.try_send_silently(|slot| {
            slot.to = to;
            slot.message = message;
            slot.bytes.clear();
            fill(&mut slot.bytes);
            self.trim_bulk.sends(&mut slot.bytes);
        });
        assert!(sent.is_ok(), "room was checked before");
        // The network stage can send only written entries. Either this thread sees the write, or
        // the append stage sees the slot and wakes the network stage: both sides fence in between.
        fence(Ordering::SeqCst);
    }

    /// Sends a read to the apply stage. Returns whether there was capacity.
    pub(super) fn try_send_read(&mut self, event: ApplyEvent) -> bool {
        self.rings.apply.has_capacity(LEADERSHIP_SLOTS + 1) && self.try_send_to_apply(event)
    }

    pub(super) fn try_send_to_apply(&mut self, event: ApplyEvent) -> bool {
        self.rings.apply.try_send(|slot| *slot = event).is_ok()
    }

    pub(super) fn try_send_to_transfer(&mut self, request: SnapshotRequest) -> bool {
        let ring = &mut self.rings.snapshot_request;
        ring.try_send(|slot| *slot = request).is_ok()
    }
}

/// The buffers of the slots (`rings/trim.rs`).
impl Senders {
    pub(super) fn is_trimmed(&self) -> bool {
        self.trim_entry.is_idle() && self.trim_bulk.is_idle()
    }

    pub(super) fn trim_due_us(&self) -> u64 {
        self.trim_entry.due_us().min(self.trim_bulk.due_us())
    }

    /// Begins to shrink the buffers if no large batch was sent for a while.
    pub(super) fn tick_trim(&mut self, now_us: u64) {
        self.trim_entry.tick(now_us, self.rings.entry.slots());
        self.trim_bulk.tick(now_us, self.rings.send_bulk.slots());
    }

    pub(super) fn is_trimming(&self) -> bool {
        self.trim_entry.is_trimming() || self.trim_bulk.is_trimming()
    }

    /// Whether a slot without contents can be sent now, to shrink its buffer.
    pub(super) fn can_trim(&mut self) -> bool {
        self.can_trim_entry() || self.can_trim_bulk()
    }

    /// Shrinks buffers by sending slots without contents, as far as there is capacity to spare.
    pub(super) fn trim(&mut self) -> usize {
        let mut sent = 0;
        while self.can_trim_entry() {
            self.send_write(0, LogOperation::Nothing, |_| {});
            sent += 1;
        }
        while self.can_trim_bulk() {
            self.send_bulk(NodeId::NONE, BulkMessage::Nothing, |_| {});
            sent += 1;
        }
        sent
    }

    fn can_trim_entry(&mut self) -> bool {
        self.trim_entry.is_trimming() && is_spare(&mut self.rings.entry, BULK_ENTRY_SLOTS)
    }

    fn can_trim_bulk(&mut self) -> bool {
        self.trim_bulk.is_trimming() && is_spare(&mut self.rings.send_bulk, SEND_SLOTS)
    }

    pub(super) fn release_memory(&mut self) {
        self.rings.entry.release_slots();
        self.rings.send_small.release_slots();
        self.rings.send_bulk.release_slots();
        self.rings.apply.release_slots();
        self.rings.snapshot_request.release_slots();
        self.queued.release_memory();
    }
}

/// Whether a ring can take a slot without contents, and then keeps `needed_slots` without growing.
fn is_spare<T: Send + Sync + 'static>(ring: &mut Sender<T>, needed_slots: usize) -> bool {
    ring.has_free_slot() && ring.has_capacity(needed_slots + 1)
}
