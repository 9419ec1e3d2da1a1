//! Tests of whole logs: in memory, where the power can fail at any moment, and on real files.

mod append;
mod backup;
mod bootstrap;
mod commit;
mod creation;
#[cfg(target_os = "linux")]
mod descriptors;
mod env;
mod faults;
mod golden;
mod held_bytes;
mod inspect;
mod journal_limit;
mod migration;
mod model;
mod purge;
mod record_repair;
mod recovery;
mod replaced_directory;
mod reset;
mod reset_members;
mod rot;
mod runs;
mod scrub;
#[path = "../../../tests/support/src/skip.rs"]
mod skip;
mod skip_command;
mod snapshot;
mod truncate;
mod unreadable;
pub(crate) mod warnings;

use crate::backend::Dir;
use crate::entries::EntryWriter;
use crate::identifiers::{HistoryId, Proposer};
use crate::record::{Header, Records, encode_into};
use crate::{
    FlushState, Log, MachineFormat, Member, Membership, Memory, Options, Reclaim, Recovered,
    SnapshotId, SnapshotMeta, StorageError, Vote,
};
use std::io::{Read as _, Write as _};
use std::sync::LazyLock;

use ringraft_session::NodeId;

pub(crate) use skip::skip;

pub(crate) const CLUSTER: u64 = 0xC1;
pub(crate) const GROUP: u32 = 5;
pub(crate) const NODE: NodeId = NodeId(2);
const RUN_PROPOSER: Proposer = Proposer(9);

/// A group of one voter: a node without peers.
pub(crate) fn alone() -> Membership {
    alone_at(0)
}

/// Returns a group of one voter, as set by the entry at `index`.
fn alone_at(index: u64) -> Membership {
    let members = vec![Member::voter(NODE, "n2:7100")];
    Membership::new(HistoryId(0xF0), index, members).expect("valid")
}

/// Segments of 16 KiB: a test fills about three.
pub(crate) fn small() -> Options {
    Options {
        initial_membership: Some(alone()),
        segment_bytes: 16 << 10,
        max_record_bytes: 8 << 10,
        snapshot_chunk_bytes: 512,
        ..Options::default()
    }
}

pub(crate) fn try_open<D: Dir>(dir: &D) -> Result<(Log<D>, Recovered), StorageError> {
    Log::open(dir.clone(), small(), CLUSTER, GROUP, NODE)
}

pub(crate) fn open<D: Dir>(dir: &D) -> Log<D> {
    try_open(dir).expect("the directory opens").0
}

/// The payload is a function of index and term, so every record is different.
pub(crate) fn payload(index: u64, term: u64, len: usize) -> Vec<u8> {
    // The bytes repeat after 256, and an unoptimised build copies much faster than it computes.
    static TWO_PERIODS: LazyLock<Vec<u8>> = LazyLock::new(|| (0..=255).chain(0..=255).collect());
    let first = (index * 31 + term * 101) as usize % 256;
    let mut payload = TWO_PERIODS[first..first + len.min(256)].repeat(len.div_ceil(256));
    payload.truncate(len);
    payload
}

pub(crate) fn header(index: u64, term: u64) -> Header {
    Header {
        index,
        term,
        time_us: index * 1000 + term,
        proposer: Proposer(NODE.to_u64()),
        token: index,
        kind: 1,
    }
}

/// Encodes the records `first..=last` of this term, with payloads of `len` bytes.
pub(crate) fn batch(first: u64, last: u64, term: u64, len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for index in first..=last {
        encode_into(&mut bytes, &header(index, term), &payload(index, term, len));
    }
    bytes
}

/// The commands of a run have one time. Their tokens rise and fall.
pub(crate) fn header_in_run(index: u64, term: u64) -> Header {
    Header {
        time_us: term,
        proposer: RUN_PROPOSER,
        token: (index % 7) << (index / 7 % 3 * 30),
        ..header(index, term)
    }
}

/// Like [`batch`], in runs.
pub(crate) fn batch_in_runs(first: u64, last: u64, term: u64, len: usize) -> Vec<u8> {
    let (mut bytes, mut writer) = (
        Vec::new(),
        EntryWriter::new(first, term, term, RUN_PROPOSER),
    );
    for index in first..=last {
        writer.push(
            &mut bytes,
            1,
            header_in_run(index, term).token,
            &payload(index, term, len),
        );
    }
    writer.finish(&mut bytes);
    bytes
}

/// The operations that the tests perform on a log.
pub(crate) trait Story {
    /// Appends `count` records of this term, with payloads of `len` bytes, in one batch.
    fn append_some(&mut self, count: u64, term: u64, len: usize);
    /// Appends entries as `append_some` does, encoded as runs.
    fn append_runs(&mut self, count: u64, term: u64, len: usize);
    /// Makes everything written so far durable.
    fn flush(&mut self);
    /// Verifies every record and its payload. Returns index and term of each.
    fn contents(&self) -> Vec<(u64, u64)>;
    /// Takes a snapshot of all durable records, if there are any. Required before a purge.
    fn snapshot_durable(&mut self) -> Option<SnapshotId>;
    /// Saves a vote for `node` in this term.
    fn vote_for(&mut self, term: u64, node: u32);
}

impl<D: Dir> Story for Log<D> {
    fn append_some(&mut self, count: u64, term: u64, len: usize) {
        let (first, last) = (self.last() + 1, self.last() + count);
        self.append(&batch(first, last, term, len), first, last)
            .expect("appended");
    }

    fn append_runs(&mut self, count: u64, term: u64, len: usize) {
        let (first, last) = (self.last() + 1, self.last() + count);
        self.append(&batch_in_runs(first, last, term, len), first, last)
            .expect("appended");
    }

    fn flush(&mut self) {
        self.start_flush().expect("a flush begins");
        self.wait_flush().expect("flushed");
        assert_eq!(self.durable(), self.last());
    }

    fn contents(&self) -> Vec<(u64, u64)> {
        contents(&self.reader(), self.first(), self.last())
    }

    fn snapshot_durable(&mut self) -> Option<SnapshotId> {
        let (index, snapshots) = (self.durable(), self.snapshots());
        if index == 0 || snapshots.newest().is_some_and(|id| id.index == index) {
            return snapshots.newest();
        }
        let slice = self.reader().slice(index, index, 1).expect("it is there");
        let record = slice.records().next().expect("one record");
        let taken = take(&snapshots, index, record.header.term, 100);
        Some(taken.expect("taken"))
    }

    fn vote_for(&mut self, term: u64, node: u32) {
        self.save_vote(Vote {
            term,
            voted_for: Some(NodeId(node)),
        })
        .expect("saved");
    }
}

/// The metadata is a function of index and term.
pub(crate) fn snapshot_meta(index: u64, term: u64) -> SnapshotMeta {
    SnapshotMeta {
        index,
        term,
        time_us: index * 1000 + term,
        membership: alone_at(index / 2),
        machine: MachineFormat {
            kind: 7,
            version: term as u16,
            ..MachineFormat::default()
        },
    }
}

/// Takes a snapshot. Its state has `len` bytes, which depend on index and term.
pub(crate) fn take<D: Dir>(
    snapshots: &crate::Snapshots<D>,
    index: u64,
    term: u64,
    len: usize,
) -> Result<SnapshotId, StorageError> {
    let mut file = snapshots.create(&snapshot_meta(index, term))?;
    let state = payload(index, term, len);
    for part in state.chunks(61) {
        // `finish` returns the error.
        if file.write_all(part).is_err() {
            break;
        }
    }
    assert!(file.payload_bytes() <= len as u64);
    file.finish()
}

/// Reads a snapshot, and compares it with what was taken.
pub(crate) fn read_snapshot<D: Dir>(
    snapshots: &crate::Snapshots<D>,
    id: SnapshotId,
) -> std::io::Result<()> {
    let mut reader = snapshots.open(id).map_err(StorageError::into_io)?;
    assert_eq!(*reader.meta(), snapshot_meta(id.index, id.term));
    let mut state = Vec::new();
    reader.read_to_end(&mut state)?;
    assert_eq!(state.len() as u64, reader.payload_bytes());
    assert_eq!(state, payload(id.index, id.term, state.len()));
    Ok(())
}

pub(crate) fn contents(reader: &crate::Reader, first: u64, last: u64) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    let mut next = first;
    while next <= last {
        let slice = reader
            .slice(next, last, 4096)
            .expect("what is written can be read");
        assert_eq!(slice.first(), next);
        for record in Records::new(slice.as_ref()) {
            let record = record.expect("sound");
            let Header { index, term, .. } = record.header;
            let expected = match record.header.proposer {
                RUN_PROPOSER => header_in_run(index, term),
                _ => header(index, term),
            };
            assert_eq!((index, record.header), (next, expected));
            assert_eq!(record.payload, payload(index, term, record.payload.len()));
            found.push((index, term));
            next += 1;
        }
        assert_eq!(slice.last(), next - 1);
    }
    found
}

/// Index and term of the records `first..=last`, all of one term.
pub(crate) fn in_term(first: u64, last: u64, term: u64) -> Vec<(u64, u64)> {
    (first..=last).map(|index| (index, term)).collect()
}

/// A durable log in memory with three segments, which hold the records 1..=last of term 1, and a
/// spare one.
pub(crate) fn three_segments() -> (Memory, Log<Memory>) {
    let memory = Memory::new(7);
    let mut log = open(&memory);
    while log.segments.len() < 3 || log.tail < 8 << 10 {
        log.append_some(3, 1, 500);
        log.flush();
    }
    (memory, log)
}

/// Polls until the flush is complete.
pub(crate) fn poll_until_done<D: Dir>(log: &mut Log<D>) {
    let deadline = std::time::Instant::now() + test_support::wait::DEADLINE;
    while log.poll_flush().expect("no error") != FlushState::Done {
        assert!(std::time::Instant::now() < deadline, "the flush never ends");
        std::thread::yield_now();
    }
}
