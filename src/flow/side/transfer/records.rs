//! Records for repairs: requested from one peer after another, and sent to peers that request them.
//!
//! A node sends only records that it has read from its own disk, verified, and applied: only those
//! are the same on every node. The node that requests them verifies them again, and knows where
//! they belong (`background/scrubber.rs`).

use std::sync::Arc;

use storage::Dir;
use storage::scrub::record_repair::{NotFetched, RecordSource};

use crate::flow::links::handoff::repair_request::{RepairRequest, Wanted};
use crate::flow::side::transfer::{CHUNK_BYTES, Tools};
use crate::types::NodeId;
use crate::wire::transfer::TransferMessage;

/// Maximum requests of peers answered in one turn; their senders repeat the others.
const MAX_ANSWERS: usize = 2;
/// A repair waits this many times as long after its last request. On a full link the records queue
/// behind entries.
const LAST_WAIT_FACTOR: u64 = 10;

pub(super) struct Records<D: Dir> {
    record_source: RecordSource<D>,
    repair_request: Arc<RepairRequest>,
    /// Requests answered in this turn.
    answers: usize,
    fetch: Option<Box<Fetch>>,
}

/// A repair request that goes to one peer after another.
struct Fetch {
    wanted: Wanted,
    /// The peers still to be asked, the next one last. A peer that does not answer is asked twice.
    left: Vec<NodeId>,
    asked: NodeId,
    until_us: u64,
    /// Why each peer so far had no records.
    failures: Vec<String>,
}

impl<D: Dir> Records<D> {
    pub(super) fn new(record_source: RecordSource<D>, repair_request: Arc<RepairRequest>) -> Self {
        Self {
            record_source,
            repair_request,
            answers: 0,
            fetch: None,
        }
    }

    /// A peer requests records that are damaged on its disk.
    pub(super) fn requested(
        &mut self,
        tools: &mut Tools<D>,
        to: NodeId,
        (first, last, bytes): (u64, u64, u64),
    ) {
        if self.answers >= MAX_ANSWERS {
            return;
        }
        self.answers += 1;
        let last = last.min(tools.shared.watermarks.certain());
        let bytes = bytes.min(CHUNK_BYTES as u64);
        let mut records = Vec::new();
        let read = self.record_source.read(first, last, bytes, &mut records);
        let (node, group) = tools.shared.ids();
        tracing::info!(
            node,
            group,
            peer = to.0,
            first,
            "records requested for a repair: {read:?}"
        );
        let message = match read {
            Ok(last) => TransferMessage::Records { first, last },
            Err(why) => TransferMessage::NoRecords { first, why },
        };
        let _ = tools.outputs.send.try_send(|slot| {
            slot.to = to;
            slot.message = message;
            slot.bytes = Arc::new(records);
        });
    }

    /// A peer has answered this node's request.
    pub(super) fn answered(
        &mut self,
        tools: &mut Tools<D>,
        now_us: u64,
        from: NodeId,
        answer: TransferMessage,
        bytes: &[u8],
    ) {
        // The records of a peer that was asked earlier are as good: they were slow, not lost.
        let Some(fetch) = self
            .fetch
            .as_mut()
            .filter(|fetch| !fetch.wanted.not_from.contains(&from))
        else {
            return; // Too late.
        };
        let wanted = fetch.wanted.records.first;
        match answer {
            TransferMessage::Records { first, .. } if first == wanted => {
                self.fetch = None;
                self.repair_request.answer(Ok((from, bytes.to_vec())));
            }
            TransferMessage::NoRecords { first, why } if first == wanted && fetch.asked == from => {
                let why = match why {
                    NotFetched::Purged => "its log begins after them",
                    NotFetched::Ahead => "it has not applied them",
                    NotFetched::Bad => "they are damaged there, too",
                };
                fetch.failures.push(format!("node {from}: {why}"));
                self.ask_next(tools, now_us);
            }
            _ => {}
        }
    }

    pub(super) fn turn(&mut self, tools: &mut Tools<D>, now_us: u64) -> usize {
        self.answers = 0;
        if !tools.has_capacity() {
            return 0;
        }
        if let Some(wanted) = self.repair_request.take() {
            let leader = tools.shared.leader();
            let (own, members) = (tools.shared.identity.id, tools.shared.report.members.get());
            let peers = members.members().iter().map(|member| member.id);
            let mut peers: Vec<NodeId> = peers.filter(|peer| *peer != own).collect();
            peers.retain(|peer| !wanted.not_from.contains(peer));
            peers.sort_by_key(|peer| Some(*peer) == leader);
            self.fetch = Some(Box::new(Fetch {
                wanted,
                left: peers.repeat(2),
                asked: NodeId::NONE,
                until_us: 0,
                failures: Vec::new(),
            }));
            self.ask_next(tools, now_us);
            return 1;
        }
        match &mut self.fetch {
            Some(fetch) if now_us >= fetch.until_us => {
                let asked = fetch.asked;
                if !fetch.left.contains(&asked) {
                    fetch.failures.push(format!("node {asked}: no answer"));
                }
                self.ask_next(tools, now_us);
                1
            }
            _ => 0,
        }
    }

    /// Sends the request to the next peer, or gives up when there is none.
    fn ask_next(&mut self, tools: &mut Tools<D>, now_us: u64) {
        let Some(fetch) = &mut self.fetch else {
            return;
        };
        let has_failed = |peer: NodeId| {
            let prefix = format!("node {peer}: ");
            let mut failures = fetch.failures.iter();
            failures.any(|failure| failure.starts_with(&prefix))
        };
        let next = loop {
            match fetch.left.pop() {
                Some(peer) if has_failed(peer) => {}
                next => break next,
            }
        };
        let Some(peer) = next else {
            let why = if fetch.failures.is_empty() {
                "there is no peer to ask".to_owned()
            } else {
                fetch.failures.join("; ")
            };
            self.fetch = None;
            self.repair_request.answer(Err(why));
            return;
        };
        let is_last = fetch.left.iter().all(|peer| has_failed(*peer));
        let records = fetch.wanted.records;
        fetch.asked = peer;
        let factor = if is_last { LAST_WAIT_FACTOR } else { 1 };
        fetch.until_us = now_us + factor * tools.times.records_us;
        let (first, last, bytes) = (records.first, records.last, records.bytes);
        tools.send(peer, TransferMessage::FetchRecords { first, last, bytes });
    }

    pub(super) fn has_work(&self) -> bool {
        self.repair_request.is_waiting()
    }

    pub(super) fn deadline_us(&self) -> u64 {
        self.fetch.as_ref().map_or(u64::MAX, |fetch| fetch.until_us)
    }
}
