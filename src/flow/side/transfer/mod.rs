//! The transfer stage: sends snapshots to followers that have fallen behind the log, and fetches
//! records for repairs (`records.rs`). The stage also reads cold entries for the leader
//! (`read_ahead.rs`). Reads rings 10 and 12; writes 11 and 13.
//!
//! A snapshot travels as the bytes of its file, within a window:
//!
//! ```text
//!  leader                         follower
//!    │  Offer {id}                   │
//!    ├──────────────────────────────▶│  has it, or a later one:       Done
//!    │  Fetch {id, offset}           │  is receiving another one:     Busy
//!    │◀──────────────────────────────┤  has a part of it:             Fetch from there on
//!    │  Chunk, Chunk, Chunk ..       │
//!    ├──────────────────────────────▶│  verifies and writes each
//!    │  Written {id, offset}         │
//!    │◀──────────────────────────────┤  misses a chunk:               Fetch from there on
//!    │  Done {id}                    │  the file is complete, admitted by the core, flushed and named
//!    │◀──────────────────────────────┤
//! ```
//!
//! The id names the bytes, not the sender: after a lost connection, a restart or a change of
//! leader, a follower resumes at its last offset if the new sender has the same snapshot. A
//! transfer that makes progress may take any time, and is abandoned only if the log after the
//! snapshot is gone. A stalled transfer is abandoned if the follower answers no heartbeat either.
//!
//! A follower that refuses a snapshot says why. If the snapshot's bytes do not match their
//! checksums, or if the leader cannot read its own file, the leader's background worker verifies
//! the snapshot; a bad snapshot is set aside and replaced.
//!
//! The stage runs no user code and may wait for the disk, so it also writes the files about the
//! peers (`flow/links/handoff/peer_files.rs`), and polls the owner of the space
//! (`flow/side/space`).
//!
//! Chunks use the bulk lane, so a heartbeat waits for at most one chunk. This stage never holds a
//! connection back: a message that does not fit is dropped, and a probe detects the loss
//! (`sending.rs`).

mod commit_stall;
mod read_ahead;
mod receiving;
mod records;
mod sending;

use std::fmt;
use std::sync::Arc;

use ringbuf::{Receiver, Sender, Take};
use storage::log_limiter::LogLimiter;
use storage::{Dir, SnapshotId};

use self::commit_stall::CommitStall;
use self::read_ahead::ReadAhead;
use self::receiving::Receiving;
use self::records::Records;
use self::sending::Sending;
use crate::flow::links::context::Context;
use crate::flow::links::handoff::peer_files::{PeerFiles, UpdateRequest};
use crate::flow::links::handoff::repair_request::RepairRequest;
use crate::flow::links::handoff::space_signals::Haste;
use crate::flow::links::rings::{InTransfer, SendTransfer, SnapshotRequest, TransferEvent};
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::failures::Work;
use crate::flow::links::writers::TransferWriter;
use crate::flow::side::space::Space;
use crate::status::{Role, TransferStatus};
use crate::types::NodeId;
use crate::util::clock::micros;
use crate::wire::transfer::TransferMessage;

/// Maximum bytes of a snapshot file in one frame.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
/// Minimum chunks in a window.
const MIN_CHUNKS: usize = 4;
/// Maximum messages taken in one turn.
const TURN: usize = 64;

/// The rings that the stage reads.
pub(crate) struct Inputs {
    pub(crate) requests: Receiver<SnapshotRequest>,
    pub(crate) messages: Receiver<InTransfer>,
}

/// The rings that the stage writes.
pub(crate) struct Outputs {
    pub(crate) send: Sender<SendTransfer>,
    pub(crate) event: Sender<TransferEvent>,
}

/// The state that the sending and the receiving half share. Separate from the inputs, so that a
/// slot can be read meanwhile.
struct Tools<D: Dir> {
    space: Arc<Space<D>>,
    shared: Arc<Shared>,
    writer: TransferWriter,
    outputs: Outputs,
    times: Times,
    /// Maximum unacknowledged bytes to one follower.
    window: u64,
    chunk: u64,
    /// No chunk is sent before this time, to keep the pace.
    pause_until_us: u64,
    /// Limiters for the log lines about started and failed transfers: a follower with a full disk
    /// is offered a snapshot again and again.
    begun_log: LogLimiter,
    failed_log: LogLimiter,
}

#[derive(Clone, Copy)]
struct Times {
    /// After this long without progress, the leader probes the follower, and a follower may drop
    /// the transfer for another transfer.
    repeat_us: u64,
    /// Without progress for this long the leader offers the snapshot anew, or gives up on a silent
    /// follower.
    give_up_us: u64,
    /// How long a repair waits for a peer before also asking the next peer.
    records_us: u64,
}

pub(crate) struct Transfer<D: Dir> {
    inputs: Inputs,
    tools: Tools<D>,
    sending: Sending<D>,
    receiving: Receiving<D>,
    records: Records<D>,
    read_ahead: ReadAhead,
    commit_stall: CommitStall,
    pub(crate) peer_files: PeerFiles<D>,
    /// When the owner of the space has work without news.
    space_due_us: u64,
}

impl<D: Dir> Transfer<D> {
    pub(crate) fn new(
        context: &Context<'_, D>,
        space: Arc<Space<D>>,
        inputs: Inputs,
        outputs: Outputs,
        repair_request: Arc<RepairRequest>,
        peer_files: Arc<UpdateRequest>,
        writer: TransferWriter,
    ) -> Self {
        let Context { config, log, .. } = context;
        let shared = space.shared.clone();
        let set_generation = context.member.set_generation.clone();
        let peer_files = PeerFiles::new(log, shared.ids(), peer_files, set_generation);
        let times = Times {
            repeat_us: micros(config.group.election_timeout) / 2,
            give_up_us: micros(config.group.election_timeout * 10),
            records_us: micros(config.group.election_timeout * 2),
        };
        let tools = Tools {
            space,
            shared,
            writer,
            outputs,
            times,
            window: config.group.snapshot_window_bytes as u64,
            chunk: CHUNK_BYTES.min(config.group.snapshot_window_bytes / MIN_CHUNKS) as u64,
            pause_until_us: 0,
            begun_log: LogLimiter::default(),
            failed_log: LogLimiter::default(),
        };
        Self {
            inputs,
            tools,
            sending: Sending::default(),
            receiving: Receiving::default(),
            read_ahead: ReadAhead::new(log.reader()),
            commit_stall: CommitStall::default(),
            records: Records::new(log.record_source(), repair_request),
            peer_files,
            space_due_us: u64::MAX,
        }
    }

    /// One turn. Returns how much was done.
    pub(crate) fn poll(&mut self, now_us: u64) -> usize {
        let Self {
            inputs,
            tools,
            sending,
            receiving,
            records,
            read_ahead,
            commit_stall,
            peer_files,
            space_due_us,
        } = self;
        let (recorded, oldest) = (peer_files.poll(), sending.oldest());
        if peer_files.take_reset() {
            *receiving = Receiving::default();
            inputs.messages.drain(usize::MAX, |_| ());
        }
        let mut work = inputs.requests.drain_while(TURN, |request| {
            if !tools.has_capacity() {
                return Take::Stop;
            }
            match *request {
                SnapshotRequest::Send { to, term } => sending.begin(tools, now_us, to, term),
                SnapshotRequest::Load { peer, first } => {
                    read_ahead.request(tools, now_us, peer, first)
                }
                SnapshotRequest::Decision {
                    index,
                    term,
                    is_admitted,
                } => receiving.decided(tools, (index, term), is_admitted),
            }
            Take::Taken
        });
        work += inputs.messages.drain_while(TURN, |slot| {
            if !tools.has_capacity() {
                return Take::Stop;
            }
            match slot.message {
                TransferMessage::Offer { id } => receiving.offered(tools, now_us, slot.from, id),
                TransferMessage::Chunk { id, offset } => {
                    receiving.chunk(tools, now_us, slot.from, id, offset, &slot.bytes);
                }
                TransferMessage::FetchRecords { first, last, bytes } => {
                    records.requested(tools, slot.from, (first, last, bytes));
                }
                answer @ (TransferMessage::Records { .. } | TransferMessage::NoRecords { .. }) => {
                    records.answered(tools, now_us, slot.from, answer, &slot.bytes);
                }
                answer => sending.answered(tools, now_us, slot.from, answer),
            }
            Take::Taken
        });
        if tools.shared.space.has_news() || *space_due_us <= now_us {
            *space_due_us = tools.space.poll(now_us);
            work += 1;
        }
        let serves_follower = sending.is_busy() || read_ahead.deadline_us() < u64::MAX;
        let marks = &tools.shared.watermarks;
        let stalled_us = commit_stall.observe(now_us, marks.committed.get(), marks.last.get());
        tools.lift_throttles(if serves_follower { stalled_us } else { 0 });
        work += read_ahead.turn(tools, now_us);
        work += records.turn(tools, now_us);
        work += receiving.turn(tools, now_us);
        work += sending.turn(tools, now_us);
        if sending.oldest() != oldest {
            tools.space.note_change();
        }
        if work > 0 {
            let mut view = tools.shared.report.snapshots();
            sending.report(&mut view.sending, now_us);
            view.receiving = receiving.status(now_us);
            let committed = receiving.committed_then();
            tools
                .shared
                .transfer
                .set_receiving(&tools.writer, committed);
        }
        recorded + work
    }

    pub(crate) fn has_work(&mut self) -> bool {
        let now_us = self.tools.shared.clock.now_us();
        self.peer_files.has_work()
            || self.tools.shared.space.has_news()
            || self.tools.has_capacity()
                && (!self.inputs.requests.is_empty()
                    || !self.inputs.messages.is_empty()
                    || self.records.has_work()
                    || self.read_ahead.deadline_us() <= now_us
                    || self.receiving.has_work(&self.tools)
                    || self.sending.has_work(&self.tools, now_us))
    }

    /// Releases the slots of the rings.
    pub(crate) fn release_memory(&mut self) {
        self.read_ahead.release_memory();
        self.tools.outputs.send.release_slots();
        self.tools.outputs.event.release_slots();
    }

    /// Puts the stage on the rings of a test.
    #[cfg(all(test, feature = "sim"))]
    pub(crate) fn replace_rings(&mut self, inputs: Inputs, outputs: Outputs) {
        (self.inputs, self.tools.outputs) = (inputs, outputs);
    }

    /// The peers on disk, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn known_peers(&self) -> Vec<(NodeId, storage::Incarnation)> {
        self.peer_files.known()
    }

    pub(crate) fn deadline_us(&self) -> u64 {
        let records_us = self.records.deadline_us();
        self.sending
            .deadline_us(&self.tools)
            .min(records_us)
            .min(self.space_due_us)
            .min(self.receiving.deadline_us())
            .min(self.read_ahead.deadline_us())
    }
}

impl<D: Dir> Tools<D> {
    /// Whether an input may be taken: the rings have capacity for all output that the input may
    /// cause.
    fn has_capacity(&mut self) -> bool {
        self.outputs.send.has_capacity(4) && self.outputs.event.has_capacity(4)
    }

    /// Ends pauses and rate limits for a hold, or for a quorum that may have waited so long for a
    /// follower of this stage.
    fn lift_throttles(&mut self, stalled_us: u64) {
        let (signals, leads) = (&self.shared.space, self.shared.role() == Role::Leader);
        // All jobs resume at once, since this thread also waits for the jobs of other groups.
        if leads && self.times.repeat_us <= stalled_us {
            self.space.snapshots.suspend_all_pauses();
        }
        // A rate limit protects other traffic, so a brief stall does not lift the limit.
        signals.set(
            Haste::QuorumWaits,
            leads && 4 * self.times.repeat_us <= stalled_us,
        );
        if !self.keeps_rate() {
            self.pause_until_us = 0;
        }
    }

    fn keeps_rate(&self) -> bool {
        !self.shared.space.has(Haste::QuorumWaits) && !self.shared.space.has(Haste::HoldAtRisk)
    }

    /// Asks the background worker to verify a snapshot of this node that may be bad.
    fn suspect(&self, id: SnapshotId, why: &dyn fmt::Display) {
        let (node, group) = self.shared.ids();
        tracing::warn!(
            node,
            group,
            "snapshot doubted: {id} is verified, because {why}"
        );
        self.shared.report_failure(Work::Send, id.index, why);
        self.shared.handoff.suspect(id);
    }

    /// Sends a message without bytes. The message is dropped if the ring is full; callers check for
    /// capacity where a loss matters.
    fn send(&mut self, to: NodeId, message: TransferMessage) {
        let _ = self.outputs.send.try_send(|slot| {
            slot.to = to;
            slot.message = message;
            if message.has_body() {
                slot.bytes = Arc::default();
            }
        });
    }

    fn report(&mut self, event: TransferEvent) {
        let sent = self.outputs.event.try_send(|slot| *slot = event);
        assert!(sent.is_ok(), "room was checked before");
    }
}

/// The status of a transfer that has moved from one offset to another.
fn status(peer: NodeId, id: SnapshotId, (from, to): (u64, u64), took_us: u64) -> TransferStatus {
    let moved = u128::from(to.saturating_sub(from)) * 1_000_000;
    TransferStatus {
        peer,
        index: id.index,
        bytes: to,
        of_bytes: id.bytes,
        bytes_per_second: (moved / u128::from(took_us.max(1))) as u64,
    }
}
