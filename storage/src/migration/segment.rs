//! Converts a segment of c85b340: the cluster in its header, and the proposer of its commands.
//! Every record keeps its place.
//!
//! In c85b340 the id of a session was the index of the entry that opened it. Now the random half of
//! that entry's proposer is mixed in. Replayed as it is, the log would open its sessions under
//! other ids, and drop all their commands as expired. With zeros there, the ids are the old ones.
//! Otherwise that half only tells a process which entries it has proposed, and these processes have
//! ended.

use crate::backend::{Dir, File};
use crate::buffer;
use crate::error::{Doing, StorageError};
use crate::identifiers::Proposer;
use crate::log::segment::{RECORDS_AT, SEGMENT_HEADER_LEN, SegmentHeader};
use crate::migration::names::converted;
use crate::record::{self, KIND_COMMAND, RecordError};

/// Bytes that are copied at a time, unless a record has more.
const PIECE: usize = 1 << 20;

pub(super) fn convert<D: Dir>(
    dir: &D,
    name: &str,
    old_cluster_id: u64,
    cluster_id: u64,
) -> Result<(), StorageError> {
    let (path, new_path) = (dir.path(name), dir.path(&converted(name)));
    let from = dir.open(name).doing("open", &path)?;
    let len = from.length().doing("read the length of", &path)?;
    if len < RECORDS_AT {
        return Ok(()); // Damaged, and without a record.
    }
    let to = dir.allocate(&converted(name), len);
    let to = to.doing("create", &new_path)?;

    let mut piece = vec![0; RECORDS_AT as usize];
    from.read_at(0, &mut piece).doing("read", &path)?;
    let head = piece.first_chunk_mut::<SEGMENT_HEADER_LEN>();
    let head = head.expect("records begin after the header");
    if let Ok(mut header) = SegmentHeader::decode(head, &path, len)
        && header.cluster_id == old_cluster_id
    {
        header.cluster_id = cluster_id;
        *head = header.encode();
    }
    to.write_at(0, &piece).doing("write", &new_path)?;

    let (mut at, mut wanted, mut has_records) = (RECORDS_AT, PIECE, true);
    while at < len {
        buffer::resize(&mut piece, (len - at).min(wanted as u64) as usize);
        from.read_at(at, &mut piece).doing("read", &path)?;
        wanted = PIECE;
        if has_records {
            match convert_records(&mut piece) {
                // The next piece begins with the record that continues there.
                (end, RecordError::Short { need, .. }) if at + (end + need) as u64 <= len => {
                    piece.truncate(end);
                    wanted = need.max(PIECE);
                }
                _ => has_records = false,
            }
        }
        to.write_at(at, &piece).doing("write", &new_path)?;
        at += piece.len() as u64;
    }
    to.sync().doing("flush", &new_path)
}

/// Converts the intact records at the front. Returns where they end, and why no record follows.
fn convert_records(bytes: &mut [u8]) -> (usize, RecordError) {
    let (mut at, mut encoded) = (0, Vec::new());
    loop {
        let (record, len) = match record::decode(&bytes[at..]) {
            Ok(found) => found,
            Err(error) => return (at, error),
        };
        let mut header = record.header;
        if header.kind == KIND_COMMAND {
            header.proposer = Proposer::new(header.proposer.node(), 0);
            encoded.clear();
            record::encode_into(&mut encoded, &header, record.payload);
            bytes[at..at + len].copy_from_slice(&encoded);
        }
        at += len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Header;
    use crate::simulated::memory::Memory;

    #[test]
    fn records_of_any_length_lose_the_nonce_of_their_proposer() {
        let segment = |proposer| {
            let mut bytes = vec![0; RECORDS_AT as usize];
            for (index, len) in (1..).zip([PIECE - 80, 100, 2 * PIECE, 0, PIECE - 56, 9]) {
                let header = Header {
                    index,
                    term: 1,
                    time_us: 2,
                    proposer,
                    token: 3,
                    kind: KIND_COMMAND,
                };
                record::encode_into(&mut bytes, &header, &vec![index as u8; len]);
            }
            bytes.extend_from_slice(&[0xff; 48]);
            bytes
        };
        let (memory, old) = (Memory::new(1), segment(Proposer(7 << 32 | 0xABCD)));
        let file = memory.create("log/1.seg", old.len() as u64);
        file.expect("created").write_at(0, &old).expect("written");
        convert(&memory, "log/1.seg", 1, 2).expect("converted");
        let (file, mut new) = (memory.open("log/1.seg.new"), vec![0; old.len()]);
        file.expect("there").read_at(0, &mut new).expect("read");
        assert!(new == segment(Proposer(7 << 32)));
    }
}
