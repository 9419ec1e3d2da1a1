//! Fuzzes the recovery of a log after a power cut and media damage.
//!
//! The input drives a log of several segments (records, runs, flushes, truncations, snapshots with
//! compaction, votes), then cuts the power and edits the files that are left.
//!
//! Checked:
//! - after a power cut alone, the log opens with everything that was flushed and with the last
//!   flushed vote or a later one; unflushed records that survive are a prefix of those appended;
//! - after any damage, an open log holds a contiguous sequence of records that were appended; if
//!   flushed records are missing, a recovery decision says so or the log does not open;
//! - there is no gap between the newest valid snapshot and the log;
//! - a single flipped bit never loses records that a tail marker on disk reports as flushed, unless
//!   the log does not open;
//! - opening again finds the same records, and the log accepts appends.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use ringraft::NodeId;
use storage::backend::{Dir, File};
use storage::decision::{Action, Found, SnapshotFound};
use storage::record::{self, Header, Records};
use storage::simulated::memory::Loss;
use storage::{
    HistoryId, Log, MachineFormat, Member, Membership, Memory, Options, Proposer, Recovered,
    SnapshotMeta, SnapshotPayload, StorageError, Vote,
};

use super::input::Input;
use super::runs::{in_runs, record_border};

const SECTOR: usize = 512;
const CLUSTER: u64 = 0xC1;

/// The members of a group of one.
fn alone() -> Membership {
    Membership::new(HistoryId(1), 0, vec![Member::voter(NodeId(2), "")]).expect("valid")
}

fn open(memory: &Memory) -> Result<(Log<Memory>, Recovered), StorageError> {
    let mut options = Options::default();
    options.segment_bytes = 12 << 10;
    options.max_record_bytes = 4 << 10;
    options.snapshot_chunk_bytes = 256;
    options.initial_membership = Some(alone());
    Log::open(memory.clone(), options, CLUSTER, 5, NodeId(2))
}

/// Encodes a record whose payload is a function of index and term.
fn encode(batch: &mut Vec<u8>, index: u64, term: u64, len: usize) {
    let payload: Vec<u8> = (0..len as u64)
        .map(|i| (index * 31 + term * 101 + i) as u8)
        .collect();
    let header = Header {
        index,
        term,
        time_us: term,
        proposer: Proposer(2),
        token: index,
        kind: 1,
    };
    record::encode_into(batch, &header, &payload);
}

/// A log under test, and what it must contain.
struct Scenario {
    memory: Memory,
    log: Log<Memory>,
    /// The current records: index to term.
    records: BTreeMap<u64, u64>,
    /// Index and term of every record ever appended.
    appended: BTreeSet<(u64, u64)>,
    term: u64,
    newest_term: u64,
    /// The highest index that a tail marker on disk reports as flushed.
    marked: u64,
    /// The index reported by markers that are written but not flushed.
    unflushed_marker: u64,
    votes: Vec<Vote>,
    /// Position in `votes` of the last flushed one.
    durable_vote: usize,
    /// A copy of the directory at an earlier time.
    earlier_copy: Option<Memory>,
}

impl Scenario {
    fn new() -> Self {
        let memory = Memory::new(7);
        let (log, _) = open(&memory).expect("a new directory opens");
        Self {
            memory,
            log,
            records: BTreeMap::new(),
            appended: BTreeSet::new(),
            term: 1,
            newest_term: 1,
            marked: 0,
            unflushed_marker: 0,
            votes: vec![Vote::default()],
            durable_vote: 0,
            earlier_copy: None,
        }
    }

    fn step(&mut self, input: &mut Input<'_>) {
        match input.below(13) {
            0..=4 => {
                let count = 1 + input.below(5) as u64;
                let len = input.one_of(&[0, 1, 40, 200, 500, 1500, 3000]);
                self.append(count, len);
            }
            5 | 6 => self.flush(),
            7 => {
                self.log.sync_idle().expect("no I/O error");
                if !self.log.is_dirty() {
                    self.marked = self.log.durable();
                    self.unflushed_marker = self.marked;
                }
            }
            8 => self.truncate(input.below(12) as u64, input.flag()),
            9 => self.vote(input.flag().then(|| NodeId(input.below(3) as u32))),
            10 => {
                let index = self.log.first() + input.below(8) as u64;
                self.snapshot();
                self.log.purge_before(index).expect("no I/O error");
            }
            11 => self.earlier_copy = Some(self.memory.power_cut(Loss::Nothing)),
            _ => {
                // Completes at the next step that waits for the disk.
                self.log.start_flush().expect("no I/O error");
            }
        }
    }

    fn append(&mut self, count: u64, len: usize) {
        let (first, last) = (self.log.last() + 1, self.log.last() + count);
        let mut batch = Vec::new();
        for index in first..=last {
            encode(&mut batch, index, self.term, len);
            self.records.insert(index, self.term);
            self.appended.insert((index, self.term));
        }
        if first % 2 == 0 {
            batch = in_runs(&batch);
        }
        self.unflushed_marker = self.log.durable();
        let appended = self.log.append(&batch, first, last);
        appended.expect("no I/O error");
    }

    fn flush(&mut self) {
        self.log.wait_flush().expect("no I/O error");
        while self.log.start_flush().expect("no I/O error") {
            self.log.wait_flush().expect("no I/O error");
        }
        assert_eq!(self.log.durable(), self.log.last());
        self.marked = self.unflushed_marker;
        self.durable_vote = self.votes.len() - 1;
    }

    /// Takes a snapshot at the durable index: the log may only be compacted up to one.
    fn snapshot(&mut self) {
        let (index, snapshots) = (self.log.durable(), self.log.snapshots());
        if index <= snapshots.newest().map_or(0, |id| id.index) {
            return;
        }
        let meta = SnapshotMeta {
            index,
            term: self.records[&index],
            time_us: index,
            membership: alone(),
            machine: MachineFormat::default(),
        };
        let payload =
            [SnapshotPayload::State, SnapshotPayload::VersionAndState][index as usize % 2];
        let mut file = snapshots.create_with(&meta, payload).expect("no I/O error");
        let state = vec![index as u8; 300 + index as usize * 7];
        file.write_all(&state).expect("no I/O error");
        file.finish().expect("no I/O error");
        snapshots
            .prune(&mut storage::Reclaim::default())
            .expect("no I/O error");
    }

    /// Replaces the last records, as a new leader does that lacks them. Its records have a new
    /// term, or an older one not seen here, which may be lower than the term of the dropped
    /// records.
    fn truncate(&mut self, dropped: u64, of_older_term: bool) {
        let kept = self.log.last().saturating_sub(dropped);
        // Records covered by a snapshot are committed.
        let committed = self.log.snapshots().newest().map_or(0, |id| id.index);
        let kept = record_border(
            &self.log.reader(),
            kept.max(self.log.first() - 1).max(committed),
        );
        if kept < self.log.last() {
            self.log.truncate_after(kept).expect("no I/O error");
            self.records.retain(|&index, _| index <= kept);
            // Earlier markers still hold for the remaining records.
            self.marked = self.marked.min(kept);
            self.unflushed_marker = self.unflushed_marker.min(kept);
            // Truncation writes the meta file twice.
            self.durable_vote = self.votes.len() - 1;
        }
        let older = self.records.values().last().map_or(1, |term| term + 1);
        let seen = |term| self.appended.iter().any(|record| record.1 == term);
        self.term = if of_older_term && !seen(older) {
            older
        } else {
            self.newest_term += 3;
            self.newest_term
        };
    }

    fn vote(&mut self, voted_for: Option<NodeId>) {
        let term = self
            .newest_term
            .max(self.votes[self.votes.len() - 1].term + 1);
        let vote = Vote { term, voted_for };
        self.log.save_vote(vote).expect("no I/O error");
        self.votes.push(vote);
    }
}

/// The damage that the edits may have caused.
#[derive(Default)]
struct Damage {
    edits: usize,
    /// The edits together flipped exactly one bit.
    one_bit: bool,
    /// A file or a part of it was restored to an older state or removed; recovery cannot detect
    /// that.
    rolled_back: bool,
}

pub(super) fn check(data: &[u8]) {
    let mut input = Input::new(data);
    let mut scenario = Scenario::new();
    for _ in 0..1 + input.below(40) {
        scenario.step(&mut input);
    }
    let loss = match input.below(4) {
        0 => Loss::All,
        1 => Loss::Nothing,
        _ => Loss::Random(input.u16().into()),
    };
    if input.flag() {
        // Cut the power during a flush.
        scenario.memory.hold_flushes(true);
        scenario.log.start_flush().expect("no I/O error");
    }
    let left = scenario.memory.power_cut(loss);
    let damage = edit(&left, &scenario, &mut input);
    // Markers are reliable only if no unflushed write can have been lost selectively.
    let marked = match loss {
        Loss::Random(_) => 0,
        _ => scenario.marked,
    };
    match open(&left) {
        Ok((log, found)) => {
            check_recovered(&scenario, &damage, marked, &log, &found);
            let records = read_records(&log, found.first_index);
            drop(log);
            check_reopened(&left, &records);
        }
        Err(error) => {
            assert!(
                damage.edits > 0,
                "a power cut alone must not prevent opening: {error}"
            );
            let again = open(&left).map(drop).expect_err("refused again");
            assert_eq!(again.to_string(), error.to_string());
        }
    }
}

fn edit(memory: &Memory, scenario: &Scenario, input: &mut Input<'_>) -> Damage {
    let mut damage = Damage::default();
    let names: Vec<String> = ["", "log", "snap"]
        .iter()
        .flat_map(|folder| {
            let names = memory.list(folder).expect("the directory exists");
            names.into_iter().map(move |name| match *folder {
                "" => name,
                folder => format!("{folder}/{name}"),
            })
        })
        .collect();
    while !input.is_empty() && damage.edits < 6 {
        let name = names[input.below(names.len())].clone();
        let (kind, at) = (input.below(9), usize::from(input.u16()));
        let change = |change: &mut dyn FnMut(&mut [u8])| {
            memory.damage(&name, change).expect("the file exists");
        };
        let sector = |bytes: &[u8], at: usize| {
            let from = at % bytes.len() / SECTOR * SECTOR;
            from..bytes.len().min(from + SECTOR)
        };
        if memory.open(&name).is_err() {
            continue; // Removed by an earlier edit.
        }
        damage.one_bit = kind <= 2 && damage.edits == 0;
        damage.edits += 1;
        match kind {
            0..=2 => {
                let bit = 1 << input.below(8);
                change(&mut |bytes| bytes[at % bytes.len()] ^= bit);
            }
            3 => change(&mut |bytes| {
                let range = sector(bytes, at);
                bytes[range].fill(0);
            }),
            4 => change(&mut |bytes| {
                let range = sector(bytes, at);
                bytes[range].fill(0xA5);
            }),
            5 => {
                // A misdirected write.
                let to = usize::from(input.u16());
                change(&mut |bytes| {
                    let (from, to) = (sector(bytes, at), sector(bytes, to));
                    if from.len() == to.len() {
                        bytes.copy_within(from, to.start);
                    }
                });
                // The source may be an older sector of the same place.
                damage.rolled_back = true;
            }
            6 => {
                memory.remove(&name).expect("the file exists");
                damage.rolled_back = true;
            }
            7 => {
                let source = scenario
                    .earlier_copy
                    .as_ref()
                    .and_then(|dir| dir.open(&name).ok());
                let Some(source) = source else { continue };
                change(&mut |bytes| {
                    let mut old = vec![0; bytes.len()];
                    if source.read_at(0, &mut old).is_ok() {
                        bytes.copy_from_slice(&old);
                    }
                });
                damage.rolled_back = true;
            }
            _ => {
                // A foreign file in the log directory, or a copy of a segment under another number.
                let copy = memory.open(&name).expect("the file exists");
                let len = copy.length().expect("the file has a length");
                let mut bytes = vec![0; len as usize];
                copy.read_at(0, &mut bytes).expect("read");
                let new = format!("log/{:016}.seg", 1 + at % 12);
                if memory.open(&new).is_err() {
                    let file = memory.create(&new, len).expect("the file is created");
                    file.write_at(0, &bytes).expect("the write succeeds");
                }
            }
        }
    }
    damage
}

/// Reads and verifies all records; returns their index and term.
fn read_records(log: &Log<Memory>, first: u64) -> Vec<(u64, u64)> {
    let (reader, mut records) = (log.reader(), Vec::new());
    while first + (records.len() as u64) <= log.last() {
        let next = first + records.len() as u64;
        let slice = reader.slice(next, log.last(), 4096);
        let slice = slice.expect("a recovered record is readable");
        for record in Records::new(slice.as_ref()) {
            let record = record.expect("a recovered record is valid");
            let Header { index, term, .. } = record.header;
            let mut expected = Vec::new();
            encode(&mut expected, index, term, record.payload.len());
            assert_eq!(record.bytes, expected);
            records.push((index, term));
        }
    }
    records
}

fn check_recovered(
    scenario: &Scenario,
    damage: &Damage,
    marked: u64,
    log: &Log<Memory>,
    found: &Recovered,
) {
    let records = read_records(log, found.first_index);
    assert_eq!(log.durable(), log.last());
    assert_eq!(
        found.last_index + 1,
        found.first_index + records.len() as u64
    );
    let mut terms: Vec<u64> = records.iter().map(|record| record.1).collect();
    assert!(terms.is_sorted(), "{records:?}");
    terms.dedup();
    let found_terms: Vec<u64> = found.term_runs.iter().map(|span| span.0).collect();
    assert_eq!(found_terms, terms, "{:?}", found.term_runs);

    let flushed = scenario.log.durable();
    let reported = found.decisions.iter().any(|decision| {
        matches!(decision.action, Action::Cut)
            || matches!(
                decision.found,
                Found::AfterTornSegment | Found::TruncationBegun { .. }
            )
    });
    let covered = found.snapshot.as_ref().map_or(0, |(id, _)| id.index);
    assert!(
        found.first_index <= covered + 1 && covered <= found.last_index,
        "gap between the snapshot at {covered} and the log {}..={}",
        found.first_index,
        found.last_index
    );
    if damage.rolled_back {
        let appended = records
            .iter()
            .all(|record| scenario.appended.contains(record));
        assert!(
            appended,
            "{records:?} contains a record that was never appended"
        );
        return;
    }
    let same = records
        .iter()
        .all(|(index, term)| scenario.records.get(index) == Some(term));
    assert!(
        same,
        "recovered {records:?}, expected {:?}",
        scenario.records
    );
    let snapshot_replaces_log = found.decisions.iter().any(|decision| {
        matches!(
            decision.found,
            Found::Snapshot(SnapshotFound::ReplacesLog { .. })
        )
    });
    assert!(found.first_index <= scenario.log.first() || snapshot_replaces_log && damage.edits > 0);
    assert!(
        flushed <= found.last_index || reported && damage.edits > 0,
        "{flushed} was flushed, but the log ends at {}: {:?}",
        found.last_index,
        found.decisions
    );
    if damage.one_bit {
        let last = found.last_index;
        assert!(
            marked <= last,
            "a marker reports {marked} as flushed, but the log ends at {last}"
        );
    }

    let at = scenario.votes.iter().position(|&vote| vote == found.vote);
    let at = at.unwrap_or_else(|| panic!("{:?} was never saved", found.vote));
    let torn = found
        .decisions
        .iter()
        .any(|d| d.found == Found::MetaSlotTorn);
    assert!(
        scenario.durable_vote <= at || torn && damage.edits > 0,
        "recovered {:?}, saved {:?}",
        found.vote,
        scenario.votes
    );
}

/// Opening again finds the same records and repairs nothing, and the log accepts appends.
fn check_reopened(memory: &Memory, records: &[(u64, u64)]) {
    let (mut log, found) = open(memory).expect("a repaired log opens");
    assert_eq!(read_records(&log, found.first_index), records);
    let is_unchanged = found.decisions.iter().all(|decision| {
        let unchanged = matches!(decision.action, Action::Keep);
        unchanged || matches!(decision.found, Found::Spare)
    });
    assert!(is_unchanged, "{:?}", found.decisions);
    let term = records.last().map_or(found.prev_term, |record| record.1);
    let term = term.max(1);
    let mut batch = Vec::new();
    encode(&mut batch, log.last() + 1, term, 700);
    let next = log.last() + 1;
    log.append(&batch, next, next).expect("no I/O error");
    log.close().expect("no I/O error");
    let (log, found) = open(memory).expect("a closed log opens");
    assert_eq!((log.last(), found.last_index), (next, next));
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    // Steps. An append takes a count and a length; a flush and an idle sync take nothing.
    let three_segments = [
        12, 0, 4, 4, 5, 0, 4, 4, 5, 7, 0, 4, 4, 5, 0, 4, 4, 5, 0, 4, 4, 5, 0, 1, 2,
    ];
    let truncated = [
        9, 0, 4, 4, 5, 0, 4, 4, 5, 0, 4, 4, 8, 7, 0, 2, 2, 9, 1, 1, 5, 0, 2, 3,
    ];
    let purged = [
        13, 0, 4, 5, 5, 0, 4, 5, 5, 0, 4, 5, 5, 10, 7, 0, 4, 5, 5, 10, 7, 9, 0, 5, 7,
    ];
    let mut seeds = Vec::new();
    for scenario in [&three_segments[..], &truncated, &purged] {
        for cut in [&[0, 0][..], &[1, 0], &[2, 7, 3, 1]] {
            seeds.push([scenario, cut].concat());
        }
        for edit in [
            [4, 0, 0x20, 0x11, 3],
            [5, 1, 0x40, 0x12, 0],
            [4, 3, 0x00, 0x14, 0],
            [5, 6, 0, 0, 0],
            [4, 8, 9, 0, 0],
            [1, 0, 0x18, 0x10, 1],
        ] {
            seeds.push([scenario, &[1, 0], &edit].concat());
        }
    }
    seeds
}
