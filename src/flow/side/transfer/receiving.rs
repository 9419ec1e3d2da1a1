//! The follower's half of the transfer stage: receives one snapshot at a time.
//!
//! A start replaces the log by any later snapshot that it finds. So a file gets a snapshot's name
//! only after the core has admitted it: one that contradicts the committed entries excludes this
//! node, which has to keep its log (`raft/divergence.rs`).

use std::sync::Arc;

use storage::{Dir, Incoming, SnapshotId, StorageError};

use crate::flow::links::rings::TransferEvent;
use crate::flow::links::shared::failures::Work;
use crate::flow::side::transfer::{Tools, status};
use crate::status::TransferStatus;
use crate::types::NodeId;
use crate::wire::transfer::{Refusal, TransferMessage};

/// Minimum acknowledgements per window.
const ACKS_PER_WINDOW: u64 = 4;

pub(super) struct Receiving<D: Dir> {
    download: Option<Box<Download<D>>>,
    /// A complete snapshot and its sender, which gets `Done` once the core has installed the
    /// snapshot.
    complete: Option<Box<(NodeId, SnapshotId)>>,
}

/// The snapshot that is being received.
struct Download<D: Dir> {
    from: NodeId,
    id: SnapshotId,
    incoming: Incoming<D>,
    began_at: u64,
    began_us: u64,
    /// When a chunk was last written.
    progress_us: u64,
    /// The commit index at that time.
    committed: u64,
    /// The offset last acknowledged.
    acked: u64,
    /// An acknowledgement is due.
    owes_ack: bool,
    /// The offset of the missing chunk that was last requested again.
    gap: Option<u64>,
    /// The file is complete, and the core was asked whether it admits the snapshot.
    awaits_decision: bool,
    /// When to look whether the node has caught up in another way.
    check_us: u64,
}

impl<D: Dir> Default for Receiving<D> {
    fn default() -> Self {
        Self {
            download: None,
            complete: None,
        }
    }
}

impl<D: Dir> Receiving<D> {
    pub(super) fn offered(
        &mut self,
        tools: &mut Tools<D>,
        now_us: u64,
        from: NodeId,
        id: SnapshotId,
    ) {
        if id.index <= tools.shared.watermarks.committed.get() {
            // This node has caught up meanwhile, or was never behind.
            tools.send(from, TransferMessage::Done { id });
            return;
        }
        if tools.space.snapshots.list().contains(&id) {
            self.report_received(tools, from, id);
            return;
        }
        if let Some(download) = &mut self.download {
            if download.id == id {
                download.from = from;
                (download.gap, download.awaits_decision) = (None, false);
                let offset = download.incoming.offset();
                tools.send(from, TransferMessage::Fetch { id, offset });
                return;
            }
            if now_us < download.progress_us + tools.times.repeat_us * 4 {
                tools.send(from, TransferMessage::Busy { id });
                return;
            }
        }
        self.download = None;
        let space = &tools.space;
        match space.admit(id).and_then(|()| space.snapshots.receive(id)) {
            Ok(incoming) => {
                // Its beginning may be here from an earlier attempt.
                if let Err(error) = incoming.check_version(tools.shared.identity.machine) {
                    refuse(tools, from, id, &error);
                    return;
                }
                let offset = incoming.offset();
                let (node, group) = tools.shared.ids();
                if let Some(suppressed) = tools.begun_log.allow(now_us, from.to_u64()) {
                    tracing::info!(
                        node,
                        group,
                        peer = from.0,
                        offset,
                        suppressed,
                        "snapshot {id} is being received"
                    );
                }
                self.download = Some(Box::new(Download {
                    from,
                    id,
                    incoming,
                    began_at: offset,
                    began_us: now_us,
                    progress_us: now_us,
                    committed: tools.shared.watermarks.committed.get(),
                    acked: offset,
                    owes_ack: false,
                    gap: None,
                    awaits_decision: false,
                    check_us: now_us + tools.times.give_up_us,
                }));
                tools.send(from, TransferMessage::Fetch { id, offset });
            }
            Err(error) => refuse(tools, from, id, &error),
        }
    }

    pub(super) fn chunk(
        &mut self,
        tools: &mut Tools<D>,
        now_us: u64,
        from: NodeId,
        id: SnapshotId,
        offset: u64,
        bytes: &[u8],
    ) {
        let Some(download) = self
            .download
            .as_mut()
            .filter(|download| download.id == id && download.from == from)
        else {
            if bytes.is_empty() {
                self.offered(tools, now_us, from, id); // A probe gets an answer in any case.
            }
            return;
        };
        let written = download.incoming.offset();
        if offset > written {
            // A chunk was lost. It is requested once, however many later chunks arrive, and again
            // for a probe.
            if download.gap != Some(written) || bytes.is_empty() {
                download.gap = Some(written);
                let offset = written;
                tools.send(from, TransferMessage::Fetch { id, offset });
            }
            return;
        }
        let Some(new) = bytes
            .get((written - offset) as usize..)
            .filter(|new| !new.is_empty())
        else {
            // A probe or a repetition: the acknowledgement may have been lost.
            download.owes_ack = true;
            return;
        };
        let stored = download.incoming.write(written, new);
        let stored = stored.and_then(|()| {
            download
                .incoming
                .check_version(tools.shared.identity.machine)
        });
        match stored {
            Ok(()) => {
                download.progress_us = now_us;
                download.committed = tools.shared.watermarks.committed.get();
                download.owes_ack = true;
                // Acknowledged within the turn, so that the sender need not pause.
                let unacked = download.incoming.offset().saturating_sub(download.acked);
                if unacked >= tools.window / ACKS_PER_WINDOW {
                    download.acknowledge(tools);
                }
            }
            Err(error) => {
                self.download = None;
                refuse(tools, from, id, &error);
            }
        }
    }

    /// Acknowledges what was written, and asks the core about the snapshot once all of it is.
    pub(super) fn turn(&mut self, tools: &mut Tools<D>, now_us: u64) -> usize {
        let mut work = 0;
        if let Some(download) = self.download.as_mut().filter(|it| it.check_us <= now_us) {
            download.check_us = now_us + tools.times.give_up_us;
            if download.id.index <= tools.shared.watermarks.committed.get() {
                self.download = None;
                tools.space.note_change();
            }
            work += 1;
        }
        if !tools.has_capacity() {
            return work;
        }
        if let Some(download) = &mut self.download
            && download.owes_ack
        {
            download.acknowledge(tools);
            work += 1;
        }
        if let Some(download) = &mut self.download
            && download.needs_decision()
        {
            download.awaits_decision = true;
            let SnapshotId { index, term, .. } = download.id;
            tools.report(TransferEvent::Downloaded { index, term });
            work += 1;
        }
        if let Some(complete) = self.complete.take_if(|it| is_installed(tools, it.1)) {
            let (from, id) = *complete;
            tools.send(from, TransferMessage::Done { id });
            work += 1;
        }
        work
    }

    /// Stores the snapshot whose last entry has this index and term, if the core has admitted it.
    pub(super) fn decided(&mut self, tools: &mut Tools<D>, last: (u64, u64), is_admitted: bool) {
        let is_meant =
            |it: &mut Box<Download<D>>| it.is_complete() && (it.id.index, it.id.term) == last;
        let Some(download) = self.download.take_if(is_meant).filter(|_| is_admitted) else {
            return;
        };
        let Download {
            from, id, incoming, ..
        } = *download;
        let log_first = tools.shared.watermarks.first.get();
        let marked = tools.space.snapshots.begin_feed_after(id.index, log_first);
        match marked.and_then(|()| incoming.finish()) {
            Ok(_) => {
                let (node, group) = tools.shared.ids();
                tracing::info!(node, group, peer = from.0, "snapshot {id} received");
                tools.space.note_received();
                self.report_received(tools, from, id);
            }
            Err(error) => refuse(tools, from, id, &error),
        }
    }

    /// Reports a complete snapshot to the core.
    fn report_received(&mut self, tools: &mut Tools<D>, from: NodeId, id: SnapshotId) {
        match tools.space.snapshots.open(id) {
            Ok(reader) => {
                self.complete = Some(Box::new((from, id)));
                tools.shared.report.failures.end(Work::Receive);
                let meta = reader.meta();
                tools.report(TransferEvent::Received {
                    index: id.index,
                    term: id.term,
                    time_us: meta.time_us,
                    membership: Arc::new(meta.membership.clone()),
                });
            }
            Err(error) => refuse(tools, from, id, &error),
        }
    }

    pub(super) fn has_work(&self, tools: &Tools<D>) -> bool {
        let download = self.download.as_ref();
        download.is_some_and(|download| download.owes_ack || download.needs_decision())
            || self
                .complete
                .as_ref()
                .is_some_and(|it| is_installed(tools, it.1))
    }

    pub(super) fn deadline_us(&self) -> u64 {
        self.download.as_ref().map_or(u64::MAX, |it| it.check_us)
    }

    /// The commit index when the unfinished download last made progress.
    pub(super) fn committed_then(&self) -> Option<u64> {
        self.download.as_ref().map(|download| download.committed)
    }

    pub(super) fn status(&self, now_us: u64) -> Option<TransferStatus> {
        self.download.as_ref().map(|download| {
            let span = (download.began_at, download.incoming.offset());
            status(download.from, download.id, span, now_us - download.began_us)
        })
    }
}

impl<D: Dir> Download<D> {
    fn is_complete(&self) -> bool {
        self.incoming.offset() == self.id.bytes
    }

    fn needs_decision(&self) -> bool {
        self.is_complete() && !self.awaits_decision
    }

    /// Acknowledges to the sender what is written.
    fn acknowledge(&mut self, tools: &mut Tools<D>) {
        let (id, offset) = (self.id, self.incoming.offset());
        self.gap = self.gap.filter(|gap| *gap >= offset);
        tools.send(self.from, TransferMessage::Written { id, offset });
        self.acked = offset;
        self.owes_ack = false;
    }
}

/// Reports to the sender why its snapshot could not be received.
fn refuse<D: Dir>(tools: &mut Tools<D>, to: NodeId, id: SnapshotId, error: &StorageError) {
    if error.is_disk_full() {
        tools.space.note_no_space(id); // For the next offer.
    }
    tools.shared.report_failure(Work::Receive, id.index, error);
    let now_us = tools.shared.clock.now_us();
    if let Some(suppressed) = tools.failed_log.allow(now_us, to.to_u64()) {
        let (node, group) = tools.shared.ids();
        tracing::warn!(
            node,
            group,
            peer = to.0,
            suppressed,
            "snapshot not stored: {id}: {error}"
        );
    }
    let why = Refusal::of(error);
    tools.send(to, TransferMessage::Refused { id, why });
}

/// Whether the core has installed the snapshot, or its log already reaches beyond it.
fn is_installed<D: Dir>(tools: &Tools<D>, id: SnapshotId) -> bool {
    tools.shared.watermarks.last.get() >= id.index
}
