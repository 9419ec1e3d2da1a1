//! Runs of commands, for the targets that write or read records.

use storage::entries::{EntryReader, EntryWriter, cut_before};
use storage::record::{self, Header, KIND_COMMAND, RecordError};
use storage::{Proposer, Reader};

/// Encodes the entries of `records` as runs. The entries must have one term, time and proposer.
pub(super) fn in_runs(records: &[u8]) -> Vec<u8> {
    let first = record::peek(records).expect("a record").header;
    let (mut out, mut writer) = (
        Vec::new(),
        EntryWriter::new(first.index, first.term, first.time_us, first.proposer),
    );
    for (header, payload) in EntryReader::new(records, 0, u64::MAX) {
        writer.push(&mut out, header.kind, header.token, payload);
    }
    writer.finish(&mut out);
    out
}

/// The last index up to `index` at which a record ends.
pub(super) fn record_border(reader: &Reader, index: u64) -> u64 {
    (0..=index)
        .rfind(|index| !reader.continues_run(index + 1))
        .expect("a log begins with a record")
}

/// Makes a run with a valid checksum of any count and payload. It is refused, or has that many
/// commands and can be cut at each.
pub(super) fn check_run(count: u8, payload: &[u8]) {
    let header = Header {
        index: 1,
        term: 1,
        time_us: 0,
        proposer: Proposer::NONE,
        token: 0,
        kind: KIND_COMMAND,
    };
    let mut run = Vec::new();
    record::encode_into(&mut run, &header, payload);
    run[49..51].copy_from_slice(&[2, count]);
    if let Err(RecordError::Checksum { computed, .. }) = record::decode(&run) {
        run[..4].copy_from_slice(&computed.to_le_bytes());
    }
    let entries = Vec::from_iter(EntryReader::new(&run, 1, u64::MAX));
    if let Err(error) = record::decode(&run) {
        return assert_eq!(error, RecordError::Malformed);
    }
    assert_eq!(entries.len(), usize::from(count));
    for first in [2, count / 2, count].map(usize::from) {
        let mut rest = Vec::new();
        cut_before(&mut rest, &run, first as u64);
        assert_eq!(
            record::decode(&rest).expect("a cut run is valid").1,
            rest.len()
        );
        assert_eq!(
            Vec::from_iter(EntryReader::new(&rest, 0, u64::MAX)),
            entries[first - 1..]
        );
    }
}
