//! Decides what a start does with the log it finds. Nothing is changed here: `repair.rs` carries
//! the plan out, `inspect` only shows it.
//!
//! Torn tail or damage? The records are read from the front until one is missing. Every marker
//! carries how far the log was flushed when it was written, so the markers from that place on tell
//! the two apart:
//! - None says that the missing record was flushed: this is the torn end of writes that were never
//!   acknowledged. The log is cut there.
//! - One does: a durable record is damaged. The log is refused. A node with peers
//!   ([`Rules::accept_data_loss`]) cuts it there instead, and refetches what it lost
//!   ([`LostRecords`]).
//!
//! ```text
//!            ┌ the records end here: index e
//!  ├ … e-1 ──┼ ✗ … any bytes … marker ┤├ later segments … marker ┤
//!              └── upto: the highest index that a marker, a header or an intact record shows ──┘
//! ```
//!
//! Records that a snapshot covers are not needed: damage among them costs nothing if the log can
//! begin after it.

use crate::backend::{Dir, File};
use crate::damage::{Damage, LostRecords};
use crate::decision::{Action, Decision, Found};
use crate::error::StorageError;
use crate::files::identity::Identity;
use crate::files::meta::META_NAME;
use crate::identifiers::Incarnation;
use crate::log::loaded::LogSummary;
use crate::log::segment::RECORDS_AT;
use crate::log::tail_marker::{MARKER_LEN, MarkerKind};
use crate::recovery::segments::{Candidate, SegmentScan, scan_segments};
use crate::recovery::tail_scan::{TailScan, furthest_markers, scan_tail};
use crate::recovery::walk::{End, Walk, walk};

/// An unfinished truncation, as the meta file records it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TruncationIntent {
    /// The last index to keep.
    pub(crate) after: u64,
    /// The other copy in the meta file is bad, so this one may be out of date.
    pub(crate) single_copy: bool,
}

/// The rules for how a start may handle damage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rules {
    /// Durable records that are damaged may be cut off, because the peers have them.
    pub(crate) accept_data_loss: bool,
    /// An earlier start cut durable records off, and they are not refetched yet.
    pub(crate) has_lost_data: bool,
    /// Index and term up to which the newest intact snapshot covers the log.
    pub(crate) snapshot: Option<(u64, u64)>,
}

impl Rules {
    fn covered(&self) -> u64 {
        self.snapshot.map_or(0, |(index, _)| index)
    }
}

/// The changes that the start has to make to the log.
#[derive(Debug)]
pub(crate) struct RecoveryPlan<F> {
    /// The segments that stay, front to back. If there is none, a new log begins after `base - 1`
    /// of `prev_term`.
    pub(crate) keep: Vec<Candidate<F>>,
    pub(crate) base: u64,
    pub(crate) prev_term: u64,
    /// Where the records end in the last segment that stays.
    pub(crate) at: Walk,
    pub(crate) summary: LogSummary,
    /// Flushed index in the marker at that place; `None` if a marker has to be written.
    pub(crate) marker_flushed: Option<u64>,
    /// The highest flushed index in any other marker.
    pub(crate) known_flushed: u64,
    pub(crate) reseal: Vec<Reseal>,
    /// Offset of the seal in each segment that stays, except the last.
    pub(crate) seal_offsets: Vec<u64>,
    /// The files to remove, in this order.
    pub(crate) remove: Vec<String>,
    pub(crate) next_seq: u64,
    pub(crate) decisions: Vec<Decision>,
    /// Records that may have been reported durable, and are missing.
    pub(crate) lost: Option<LostRecords>,
    /// The highest term in any record, including those that are cut off.
    pub(crate) term: u64,
}

/// A seal that has to be written again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reseal {
    /// Position in [`RecoveryPlan::keep`].
    pub(crate) segment: usize,
    pub(crate) offset: u64,
    pub(crate) end_index: u64,
}

/// Reads the log in `dir` and plans its recovery.
pub(crate) fn make_plan<D: Dir>(
    dir: &D,
    identity: &Identity,
    truncation: Option<TruncationIntent>,
    rules: Rules,
) -> Result<RecoveryPlan<D::File>, StorageError> {
    let scan = scan_segments(dir, identity, rules.accept_data_loss)?;
    if scan.candidates.is_empty() {
        return plan_without_segments(dir, identity, rules, scan);
    }
    let incarnation = identity.incarnation;
    let covered = rules.covered();
    let base = scan.candidates[0].header.base;
    // An intent in a single copy may be out of date: ignore one that the log has outgrown.
    let truncation =
        truncation.filter(|t| !(rules.accept_data_loss && t.single_copy && t.after < base - 1));
    if let Some(TruncationIntent { after, .. }) = truncation
        && after < base - 1
    {
        let detail =
            format!("a truncation after {after} is unfinished, but the log starts at {base}");
        let path = scan.candidates[0].file.path();
        return Err(StorageError::corrupt(path, 0, detail));
    }
    if rules.accept_data_loss && base > covered + 1 {
        let damage = missing_front(&scan, base, covered);
        let tail = scan_tail(&scan, 0, RECORDS_AT, incarnation)?;
        return Ok(plan_new_log(scan, rules, Some(damage), tail));
    }

    let mut start = 0;
    let (log, end, tail) = loop {
        let reader = LogReader {
            dir,
            incarnation,
            scan: &scan,
            truncation,
            rules,
        };
        let (log, end) = reader.read(start)?;
        let tail = match log.marker_flushed {
            Some(_) if scan.damaged.is_empty() => TailScan::default(),
            _ => scan_tail(&scan, log.ending, log.at.offset, incarnation)?,
        };
        if !matches!(end, End::Damaged { .. }) || log.at.next > covered {
            break (log, end, tail);
        }
        // The snapshot covers the damaged record. Nothing is lost if the log can begin in a later
        // segment.
        let later = &scan.candidates[log.ending + 1..];
        match later.iter().position(|c| c.header.base <= covered + 1) {
            Some(ahead) => start = log.ending + 1 + ahead,
            None => {
                let damage = scan.candidates[log.ending].damage(&log.at);
                return Ok(plan_new_log(scan, rules, Some(damage), tail));
            }
        }
    };
    plan_from(scan, log, end, &tail, truncation, rules, incarnation)
}

/// The log does not begin where it should.
fn missing_front<F: File>(scan: &SegmentScan<F>, base: u64, covered: u64) -> Damage {
    match scan.damaged.first() {
        Some(damaged) => damaged.damage(),
        None => Damage {
            file: scan.candidates[0].name.clone(),
            offset: 40,
            index: Some(covered + 1),
            detail: format!("the log begins with record {base}; earlier records are missing"),
        },
    }
}

/// The records of a log, read from one segment on.
struct LogScan {
    /// The segment in which the log begins.
    start: usize,
    /// The segment in which the records end.
    ending: usize,
    at: Walk,
    summary: LogSummary,
    marker_flushed: Option<u64>,
    reseal: Vec<Reseal>,
    /// Offset of the seal in each segment from `start` on, before `ending`.
    seal_offsets: Vec<u64>,
    decisions: Vec<Decision>,
}

/// Reads the records of a log, and decides where and why they end.
#[derive(Clone, Copy)]
struct LogReader<'a, D: Dir> {
    dir: &'a D,
    incarnation: Incarnation,
    scan: &'a SegmentScan<D::File>,
    truncation: Option<TruncationIntent>,
    rules: Rules,
}

impl<D: Dir> LogReader<'_, D> {
    /// The last index that an unfinished truncation keeps.
    fn limit(&self) -> u64 {
        self.truncation.map_or(u64::MAX, |t| t.after)
    }

    /// Reads from segment `start` on, through all segments that connect.
    fn read(&self, start: usize) -> Result<(LogScan, End), StorageError> {
        let header = self.scan.candidates[start].header;
        let mut log = LogScan {
            start,
            ending: start,
            at: Walk {
                next: header.base,
                offset: RECORDS_AT,
                term: header.prev_term,
                ..Walk::default()
            },
            summary: LogSummary::default(),
            marker_flushed: None,
            reseal: Vec::new(),
            seal_offsets: Vec::new(),
            decisions: Vec::new(),
        };
        loop {
            let candidate = &self.scan.candidates[log.ending];
            log.at = walk(candidate, log.at, self.limit(), &mut log.summary)?;
            if log.at.next > self.limit() {
                if self.is_truncation_outdated(&log)? {
                    let truncation = None;
                    return LogReader {
                        truncation,
                        ..*self
                    }
                    .read(start);
                }
                let after = self.limit();
                let found = Found::TruncationBegun { after };
                log.decisions.push(Decision::new(&*candidate.name, found));
                return Ok((log, End::Truncated));
            }
            match self.end_of_segment(&mut log)? {
                None => {
                    log.seal_offsets.push(log.at.offset);
                    log.ending += 1;
                }
                Some(end) => return Ok((log, end)),
            }
        }
    }

    /// Whether the truncation was finished long ago, and only its copy in the meta file is left.
    /// Without peers that is an error.
    ///
    /// Only the write that clears the intent can tear the other copy, and before that write the
    /// truncated records were gone. So if there are records after the intended end, they were
    /// written, and maybe acknowledged, since.
    fn is_truncation_outdated(&self, log: &LogScan) -> Result<bool, StorageError> {
        let candidates = &self.scan.candidates;
        let mut source = candidates[log.ending].source()?;
        let goes_on = source.record(log.at.offset)?.is_ok() || log.ending + 1 < candidates.len();
        if !goes_on || !self.truncation.is_some_and(|t| t.single_copy) {
            return Ok(false);
        }
        if self.rules.accept_data_loss {
            return Ok(true);
        }
        let detail = format!(
            "the newer copy is damaged: the older one truncates the log after {}, but the log goes on",
            self.limit()
        );
        Err(StorageError::corrupt(&self.dir.path(META_NAME), 0, detail))
    }

    /// Decides what the end of a segment's records means. `None`: the log goes on in the next
    /// segment.
    fn end_of_segment(&self, log: &mut LogScan) -> Result<Option<End>, StorageError> {
        let candidate = &self.scan.candidates[log.ending];
        let next = self.scan.candidates.get(log.ending + 1);
        let (first, last) = (candidate.header.base, log.at.next - 1);
        let mut source = candidate.source()?;
        let marker = source
            .marker(log.at.offset, candidate.header.seq, self.incarnation)?
            .filter(|marker| marker.end_index == last);
        let sealed = marker.is_some_and(|marker| marker.kind == MarkerKind::Seal);
        let expected = (log.at.next, log.at.term);
        let connects =
            next.is_some_and(|next| (next.header.base, next.header.prev_term) == expected);

        if sealed && connects {
            let found = Found::Sealed { first, last };
            log.decisions.push(Decision::new(&*candidate.name, found));
            return Ok(None);
        }
        if let (Some(marker), None) = (marker, next) {
            let leftovers = !source.is_zero_from(log.at.offset + MARKER_LEN as u64)?;
            let found = Found::Tail {
                first,
                last,
                leftovers,
            };
            log.decisions.push(Decision::new(&*candidate.name, found));
            log.marker_flushed = (!sealed).then_some(marker.flushed_index);
            return Ok(Some(End::Whole { sealed }));
        }
        if let (Some(_), Some(next)) = (marker, next)
            && next.header.base != log.at.next
        {
            log.at.reason = format!("the next segment begins with {}", next.header.base);
        }
        self.torn_or_damaged(log, connects)
    }

    /// Tells a torn tail from damage where the right marker is missing. `None`: only the seal is
    /// bad, and the log goes on in the next segment.
    fn torn_or_damaged(
        &self,
        log: &mut LogScan,
        connects: bool,
    ) -> Result<Option<End>, StorageError> {
        let candidate = &self.scan.candidates[log.ending];
        let (index, offset) = (log.at.next, log.at.offset);
        let markers = furthest_markers(self.scan, log.ending, offset, self.incarnation)?;
        let flushed = markers.flushed.min(self.limit());
        // A power failure leaves each sector old or new, and readable. So an unreadable one is
        // never a torn tail: whether its records had been flushed is unknown.
        if index > flushed && !log.at.unreadable {
            let found = Found::Torn { index, offset };
            log.decisions.push(Decision::new(&*candidate.name, found));
            return Ok(Some(End::Torn));
        }
        if connects {
            // The header of the next segment proves that the records are complete.
            let found = Found::SealDamaged { offset };
            log.decisions.push(Decision::new(&*candidate.name, found));
            log.reseal.push(Reseal {
                segment: log.ending,
                offset,
                end_index: index - 1,
            });
            return Ok(None);
        }
        let decision = refuse_or_refetch(candidate, &log.at, flushed, self.rules)?;
        log.decisions.push(decision);
        Ok(Some(End::Damaged { flushed }))
    }
}

/// A durable record is missing, or one that may have been durable: an error, unless the peers have
/// it.
fn refuse_or_refetch<F: File>(
    candidate: &Candidate<F>,
    at: &Walk,
    flushed: u64,
    rules: Rules,
) -> Result<Decision, StorageError> {
    let (index, offset) = (at.next, at.offset);
    let found = Found::Damaged {
        index,
        offset,
        flushed,
    };
    let decision = if rules.accept_data_loss {
        Decision::refetching(&*candidate.name, found)
    } else {
        Decision::new(&*candidate.name, found)
    };
    if decision.action == Action::Refuse {
        let durable = if index > flushed {
            "the log may have been durable beyond this point".to_owned()
        } else {
            format!("the log was durable up to {flushed}")
        };
        let path = candidate.file.path().into();
        return Err(StorageError::Corrupt {
            path,
            offset,
            index: Some(index),
            detail: format!("{durable}, but record {index} is missing: {}", at.reason),
        });
    }
    Ok(decision)
}

/// Plans the recovery of a log of which records are left.
fn plan_from<F: File>(
    mut scan: SegmentScan<F>,
    mut log: LogScan,
    end: End,
    tail: &TailScan,
    truncation: Option<TruncationIntent>,
    rules: Rules,
    incarnation: Incarnation,
) -> Result<RecoveryPlan<F>, StorageError> {
    scan.decisions.append(&mut log.decisions);
    let truncated = truncation.filter(|t| !t.single_copy);
    let upto = tail.upto().min(truncated.map_or(u64::MAX, |t| t.after));
    let mut damage = None;
    if let End::Damaged { flushed } = end {
        assert!(
            flushed <= upto,
            "durable up to {flushed}, written up to {upto}"
        );
        damage = Some(scan.candidates[log.ending].damage(&log.at));
    }
    let of_headers = remove_damaged_segments(&mut scan, &log, &end, incarnation)?;
    let damage = damage.or(of_headers);
    let after = match end {
        End::Truncated => Found::AfterTruncation,
        End::Damaged { .. } => Found::AfterDamage,
        _ if damage.is_some() => Found::AfterDamage,
        _ => Found::AfterTornSegment,
    };
    let remove = remove_around(&mut scan, &log, after, rules.covered());
    scan.decisions.sort_by(|a, b| a.file.cmp(&b.file));
    for seal in &mut log.reseal {
        seal.segment -= log.start;
    }
    log.summary.term_spans.shrink_to_fit();
    let header = scan.candidates[log.start].header;
    scan.candidates.truncate(log.ending + 1);
    scan.candidates.drain(..log.start);
    Ok(RecoveryPlan {
        keep: scan.candidates,
        base: header.base,
        prev_term: header.prev_term,
        marker_flushed: log.marker_flushed,
        known_flushed: tail.markers.flushed.min(log.at.next - 1),
        reseal: log.reseal,
        seal_offsets: log.seal_offsets,
        remove,
        next_seq: scan.next_seq,
        decisions: scan.decisions,
        lost: damage.map(|damage| LostRecords { upto, damage }),
        term: tail.term.max(log.at.term),
        summary: log.summary,
        at: log.at,
    })
}

/// Removes the segments whose headers are damaged. Returns the first damage that may have cost
/// records of the log.
fn remove_damaged_segments<F: File>(
    scan: &mut SegmentScan<F>,
    log: &LogScan,
    end: &End,
    incarnation: Incarnation,
) -> Result<Option<Damage>, StorageError> {
    let last_seq = scan.candidates[log.ending].header.seq;
    let mut damage = None;
    for segment in std::mem::take(&mut scan.damaged) {
        let in_use = segment.seq > last_seq && segment.may_hold_log(end, &log.at, incarnation)?;
        let offset = segment.offset;
        let found = Found::SegmentDamaged { offset, in_use };
        scan.decisions
            .push(Decision::refetching(&*segment.name, found));
        if in_use && damage.is_none() {
            damage = Some(segment.damage());
        }
        scan.to_remove.push(segment.name);
    }
    Ok(damage)
}

/// The files to remove, in order: those after the end of the log back to front, so that a gap never
/// appears, then those that the snapshot covers, front to back.
fn remove_around<F: File>(
    scan: &mut SegmentScan<F>,
    log: &LogScan,
    after: Found,
    covered: u64,
) -> Vec<String> {
    let mut remove = std::mem::take(&mut scan.to_remove);
    for candidate in &scan.candidates[log.ending + 1..] {
        let decision = Decision::new(&*candidate.name, after.clone());
        scan.decisions.push(decision);
        remove.push(candidate.name.clone());
    }
    remove.reverse();
    for candidate in &scan.candidates[..log.start] {
        let found = Found::Covered { index: covered };
        scan.decisions.push(Decision::new(&*candidate.name, found));
        remove.push(candidate.name.clone());
    }
    remove
}

/// Plans the recovery of a directory in which no segment is in use.
fn plan_without_segments<D: Dir>(
    dir: &D,
    identity: &Identity,
    rules: Rules,
    scan: SegmentScan<D::File>,
) -> Result<RecoveryPlan<D::File>, StorageError> {
    let detail = "no segment is in use, although the directory held a log";
    if !rules.accept_data_loss && !rules.has_lost_data {
        return Err(StorageError::corrupt(&dir.path("log"), 0, detail));
    }
    let damage = match scan.damaged.first() {
        Some(damaged) => Some(damaged.damage()),
        // The first segment is created once the file `heal` is durable: a stop between the two is
        // no new loss.
        None if rules.has_lost_data => None,
        None => Some(Damage {
            file: "log".into(),
            offset: 0,
            index: None,
            detail: detail.into(),
        }),
    };
    let mut tail = TailScan::default();
    for damaged in &scan.damaged {
        damaged.scan_into(identity.incarnation, &mut tail)?;
    }
    Ok(plan_new_log(scan, rules, damage, tail))
}

/// Plans a new log: nothing of the old one can be kept. It begins after the snapshot, or at 1
/// without one.
fn plan_new_log<F: File>(
    scan: SegmentScan<F>,
    rules: Rules,
    damage: Option<Damage>,
    tail: TailScan,
) -> RecoveryPlan<F> {
    let (covered, prev_term) = rules.snapshot.unwrap_or((0, 0));
    let SegmentScan {
        candidates,
        damaged,
        to_remove,
        mut decisions,
        next_seq,
    } = scan;
    let mut remove = to_remove;
    let segments = candidates.into_iter().map(|c| c.name);
    let mut names: Vec<_> = segments
        .chain(damaged.into_iter().map(|d| d.name))
        .collect();
    names.sort_unstable();
    for name in names {
        decisions.push(Decision::refetching(&*name, Found::Unrecoverable));
        remove.push(name);
    }
    remove.reverse();
    decisions.sort_by(|a, b| a.file.cmp(&b.file));
    let upto = tail.upto();
    RecoveryPlan {
        keep: Vec::new(),
        base: covered + 1,
        prev_term,
        at: Walk {
            next: covered + 1,
            offset: RECORDS_AT,
            term: prev_term,
            ..Walk::default()
        },
        summary: LogSummary::default(),
        marker_flushed: None,
        known_flushed: 0,
        reseal: Vec::new(),
        seal_offsets: Vec::new(),
        remove,
        next_seq,
        decisions,
        lost: damage
            .filter(|_| upto > covered)
            .map(|damage| LostRecords { upto, damage }),
        term: tail.term.max(prev_term),
    }
}

impl<F: File> Candidate<F> {
    fn damage(&self, at: &Walk) -> Damage {
        Damage {
            file: self.name.clone(),
            offset: at.offset,
            index: Some(at.next),
            detail: at.reason.clone(),
        }
    }
}
