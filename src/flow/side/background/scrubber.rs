//! The scrubber: reads log, snapshots and feed records from the disk again, slowly, to find damage
//! before the data is needed.
//!
//! A damaged record of the log was mostly applied long ago, and applied records are the same on
//! every node. So the scrubber fetches the record from a peer and rewrites it in place
//! (`storage/src/scrub/record_repair.rs`), then continues with the same record. A damaged segment
//! header is rewritten from memory. If no peer has the record, or if the disk does not keep it, a
//! snapshot supersedes it: the background worker requests one and then compacts the log. Without
//! snapshots the next pass asks the peers again, and a restarted node begins a loss recovery.
//!
//! A damaged snapshot is set aside and replaced by a new one. Damaged feed records are only
//! reported: subscribers get them from another node.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use storage::backend::budget::{PIECE_BYTES, Throttle};
use storage::feed::FeedCheck;
use storage::scrub::Scrub;
use storage::scrub::record_repair::{RecordRepair, RepairError, RepairedRecords};
use storage::{Dir, SnapshotId, Snapshots, StorageError};

use crate::config::Config;
use crate::flow::links::handoff::repair_request::{RepairRequest, Wanted};
use crate::flow::links::shared::Shared;
use crate::flow::side::background::damage::Findings;
use crate::types::{Index, NodeId};
use crate::util::clock::micros;

/// A step of a pass reads what the host's rate allows in this time, and at most one piece.
const STEP_US: u64 = 250_000;

/// Maximum requests for one damaged place. Each but the last brought some of its records.
const MAX_REQUESTS: u32 = 200;

/// Data on disk that differs from what was written.
#[derive(Debug)]
pub(super) struct Damage {
    /// A snapshot of everything up to this index supersedes it.
    pub(super) upto: Index,
    pub(super) what: String,
}

/// The result of a step, if there is something to report.
#[derive(Debug)]
pub(super) enum ScrubEvent {
    /// Records are damaged, and requested from the peers.
    Found(String),
    /// The damage is repaired.
    Repaired(String),
    /// A segment of the log has no name any more.
    Missing(PathBuf),
    /// The damage could not be repaired.
    Damaged(Damage),
}

/// A repair that waits for records of a peer.
struct Repair<D: Dir> {
    records: RecordRepair<D>,
    damage: Damage,
    /// Peers that have sent unusable records.
    not_from: Vec<NodeId>,
    requests: u32,
}

/// The files that a pass has still to read after the log, in this order.
#[derive(Default)]
struct Unread {
    snapshots: Vec<SnapshotId>,
    feed_records: Option<FeedCheck>,
}

pub(super) struct Scrubber<D: Dir> {
    log: Scrub<D>,
    repair: Option<Box<Repair<D>>>,
    repair_request: Arc<RepairRequest>,
    /// `None` while there are none.
    findings: Option<Box<Findings>>,
    snapshots: Snapshots<D>,
    /// `None` while the pass reads the log.
    unread: Option<Box<Unread>>,
    every_us: u64,
    step_bytes: u64,
    due_us: u64,
    /// The bytes of the next step are booked in the host's budget, and `due_us` is their turn.
    is_booked: bool,
    /// The last step, until its pause in the budget for bulk I/O is over.
    pausing: Option<Arc<Throttle>>,
}

impl<D: Dir> Scrubber<D> {
    pub(super) fn new(
        log: Scrub<D>,
        snapshots: Snapshots<D>,
        repair_request: Arc<RepairRequest>,
        config: &Config,
        now_us: u64,
    ) -> Self {
        let every_us = config.group.scrub_every.map_or(u64::MAX, micros);
        Self {
            log,
            repair: None,
            repair_request,
            findings: None,
            snapshots,
            unread: None,
            every_us,
            step_bytes: (config.host.scrub_bytes_per_second / (1_000_000 / STEP_US))
                .clamp(1, PIECE_BYTES as u64),
            due_us: now_us.saturating_add(every_us),
            is_booked: false,
            pausing: None,
        }
    }

    pub(super) fn due_us(&self) -> u64 {
        self.due_us
    }

    /// Whether the next step is due, and reads a whole snapshot.
    pub(super) fn reads_snapshot(&self, now_us: u64) -> bool {
        let has_unread = self
            .unread
            .as_ref()
            .is_some_and(|it| !it.snapshots.is_empty());
        has_unread && self.is_booked && now_us >= self.due_us
    }

    /// Whether a peer has answered the request of a repair.
    pub(super) fn is_answered(&self) -> bool {
        self.repair.is_some() && self.repair_request.is_answered()
    }

    /// Shows the damage that remains in the status.
    pub(super) fn report_damage(&mut self, shared: &Shared) {
        let Some(findings) = &mut self.findings else {
            return;
        };
        let snapshot = self.snapshots.newest().map_or(0, |id| id.index);
        let remaining = findings.remaining(shared.watermarks.first.get(), snapshot);
        shared.report.snapshots().damage = remaining.cloned();
        self.findings.take_if(|it| **it == Findings::default());
    }

    /// Reports a damaged snapshot, after the attempt to set it aside.
    pub(super) fn report_bad_snapshot(&mut self, id: SnapshotId, what: &str, shared: &Shared) {
        let is_listed = self.snapshots.list().contains(&id);
        self.findings()
            .add_snapshot(id.index + u64::from(is_listed), what);
        self.report_damage(shared);
    }

    fn findings(&mut self) -> &mut Findings {
        self.findings.get_or_insert_default()
    }

    /// Reads on, or continues a repair.
    pub(super) fn step(&mut self, now_us: u64, shared: &Shared) -> Option<ScrubEvent> {
        let event = self.advance(now_us, shared);
        self.report_damage(shared);
        event
    }

    fn advance(&mut self, now_us: u64, shared: &Shared) -> Option<ScrubEvent> {
        if let Some(repair) = self.repair.take() {
            return self.continue_repair(now_us, shared, *repair);
        }
        if now_us < self.due_us {
            return None;
        }
        if let Some(pause_us @ 1..) = self.pausing.as_ref().map(|it| it.pause_us()) {
            self.due_us = now_us + pause_us;
            return None;
        }
        self.pausing = None;
        if !std::mem::replace(&mut self.is_booked, true) {
            // A snapshot is read at once, after the pause for its bytes.
            let unread = self.unread.as_ref();
            let bytes = unread.map_or(self.step_bytes, |it| {
                it.snapshots.last().map_or(0, |id| id.bytes)
            });
            self.due_us = now_us.saturating_add(shared.host.budgets.scrubbing.spend(now_us, bytes));
            return None;
        }
        self.is_booked = false;
        if self.unread.is_some() {
            let damage = self.read_snapshot(now_us, shared)?;
            shared.report.repairs().found += 1;
            return Some(ScrubEvent::Damaged(damage));
        }
        let throttle = self.snapshots.throttle();
        let step = throttle.piece(0, || self.log.step(self.step_bytes));
        self.pausing = Some(throttle);
        if let Some(path) = step.missing {
            return Some(ScrubEvent::Missing(path));
        }
        if step.finished {
            self.unread = Some(Box::new(Unread {
                snapshots: self.snapshots.list(),
                feed_records: FeedCheck::begin(&shared.subscribers.feed_records),
            }));
            if let Some(findings) = &mut self.findings {
                findings.end_pass();
            }
        }
        let bad = step.damage?;
        shared.report.repairs().found += 1;
        let damage = Damage {
            upto: bad.index.unwrap_or(step.upto),
            what: bad.to_string(),
        };
        self.findings().add_record(damage.upto, &damage.what);
        self.begin_repair(now_us, shared, damage)
    }

    fn begin_repair(&mut self, now_us: u64, shared: &Shared, damage: Damage) -> Option<ScrubEvent> {
        let Some(records) = self.log.start_repair(shared.watermarks.certain()) else {
            return Some(ScrubEvent::Damaged(damage));
        };
        if self.findings().last_repair == Some((records.file(), records.index())) {
            return Some(ScrubEvent::Damaged(damage)); // The disk does not keep it.
        }
        let mut repair = Repair {
            records,
            damage,
            not_from: Vec::new(),
            requests: 0,
        };
        if repair.records.next_fetch().is_none() {
            return match repair.records.write(&[]) {
                Ok(_) => Some(self.end_repair(repair, "its header was rewritten")),
                Err(error) => Some(self.give_up(repair, &error)),
            };
        }
        if !shared.report.has_peers() {
            return Some(ScrubEvent::Damaged(repair.damage));
        }
        let found = repair.damage.what.clone();
        self.request(now_us, repair);
        Some(ScrubEvent::Found(found))
    }

    fn request(&mut self, now_us: u64, mut repair: Repair<D>) {
        repair.requests += 1;
        self.repair_request.send(Wanted {
            records: repair.records.next_fetch().expect("records are wanted"),
            not_from: repair.not_from.clone(),
        });
        self.repair = Some(Box::new(repair));
        // The transfer stage answers in any case, and wakes this thread.
        self.due_us = now_us.saturating_add(STEP_US);
    }

    fn continue_repair(
        &mut self,
        now_us: u64,
        shared: &Shared,
        mut repair: Repair<D>,
    ) -> Option<ScrubEvent> {
        let Some(answer) = self.repair_request.take_answer() else {
            self.due_us = now_us.saturating_add(STEP_US);
            self.repair = Some(Box::new(repair));
            return None;
        };
        self.due_us = now_us;
        let (from, records) = match answer {
            Ok(answer) => answer,
            Err(why) => return Some(self.give_up(repair, &why)),
        };
        match repair.records.write(&records) {
            Ok(RepairedRecords::Done(count)) => {
                let how = format!("{count} records were rewritten with those of node {from}");
                return Some(self.end_repair(repair, &how));
            }
            Err(RepairError::WrongRecords(why)) => {
                let (node, group) = shared.ids();
                tracing::warn!(
                    node,
                    group,
                    peer = from.0,
                    "record for a repair unusable: {why}"
                );
                repair.not_from.push(from);
            }
            Ok(RepairedRecords::More) if repair.requests < MAX_REQUESTS => {}
            Ok(RepairedRecords::More) => return Some(self.give_up(repair, &"too much is damaged")),
            Err(error) => return Some(self.give_up(repair, &error)),
        }
        self.request(now_us, repair);
        None
    }

    fn end_repair(&mut self, repair: Repair<D>, how: &str) -> ScrubEvent {
        let (file, index) = (repair.records.file(), repair.records.index());
        self.log.recheck(index);
        self.findings().last_repair = Some((file, index));
        self.findings().remove_record(repair.damage.upto);
        ScrubEvent::Repaired(format!("{}; {how}", repair.damage.what))
    }

    fn give_up(&mut self, repair: Repair<D>, why: &dyn fmt::Display) -> ScrubEvent {
        let Damage { upto, what } = repair.damage;
        let what = format!("{what}; it could not be repaired: {why}");
        self.findings().add_record(upto, &what);
        ScrubEvent::Damaged(Damage { upto, what })
    }

    /// Reads a piece of the feed records. The pass ends with their last one.
    fn read_feed_records(&mut self, now_us: u64, shared: &Shared) {
        let (files, mut bytes) = (&shared.subscribers.feed_records, 0);
        let check = &mut self.unread.get_or_insert_default().feed_records;
        while let Some(feed_records) = check.as_mut().filter(|it| !it.is_finished()) {
            if bytes >= PIECE_BYTES as u64 {
                self.due_us =
                    now_us.saturating_add(shared.host.budgets.scrubbing.spend(now_us, bytes));
                return;
            }
            match feed_records.step(files, shared.watermarks.first.get()) {
                Ok(step) => {
                    bytes += step.bytes;
                    if let Some(what) = step.lost {
                        shared.report_lost_feed_records(what);
                    }
                }
                Err(error) => {
                    let (node, group) = shared.ids();
                    tracing::warn!(node, group, "feed not checked: {error}");
                    break;
                }
            }
        }
        self.unread = None;
        self.due_us = now_us.saturating_add(self.every_us);
    }

    fn read_snapshot(&mut self, now_us: u64, shared: &Shared) -> Option<Damage> {
        let Some(id) = self.unread.as_mut().and_then(|it| it.snapshots.pop()) else {
            self.read_feed_records(now_us, shared);
            return None;
        };
        let error = verify(&self.snapshots, id, shared, |_| ()).err()?;
        if error.is_exhausted() {
            // Out of memory or descriptors: that says nothing about the file.
            self.unread.get_or_insert_default().snapshots.push(id);
            self.due_us = now_us + STEP_US;
            return None;
        }
        if !self.snapshots.list().contains(&id) {
            return None; // Removed meanwhile.
        }
        let set_aside = self.snapshots.reject(id);
        let and = set_aside.err().map(|error| format!("; {error}"));
        let what = format!("{error}{}", and.unwrap_or_default());
        self.report_bad_snapshot(id, &what, shared);
        Some(Damage {
            upto: id.index,
            what,
        })
    }
}

/// Verifies a snapshot on the disk, and calls `on_read` with the length of each piece. The end of
/// the group waits for this, so it makes no pauses then.
pub(super) fn verify<D: Dir>(
    snapshots: &Snapshots<D>,
    id: SnapshotId,
    shared: &Shared,
    mut on_read: impl FnMut(u64),
) -> Result<(), StorageError> {
    let throttle = snapshots.throttle();
    snapshots.verify_with(id, throttle.clone(), |bytes| {
        if shared.is_stopping() {
            throttle.limit_headroom(0);
        }
        on_read(bytes);
    })
}
