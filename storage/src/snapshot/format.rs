//! The format of a snapshot file.
//!
//! ```text
//!  0        h                                                     file length
//!  ├ header ┼ chunk ┼ chunk ┼ … ┼ last chunk, may be shorter ┼ footer ┤
//!
//!  header, zeros up to a multiple of 512
//!  0       8        12    14    16        24      28           32      40     48        56     58        60     62        64
//!  ├ magic ┼ crc32c ┼ ver ┼ len ┼ cluster ┼ group ┼ chunk size ┼ index ┼ term ┼ time_us ┼ kind ┼ version ┼ name ┼ payload ┼ membership,
//!                                                                                                                         len bytes
//!
//!  chunk                      footer
//!  0        4        8        0       8        12       16            24              32
//!  ├ length ┼ crc32c ┼ bytes  ├ magic ┼ crc32c ┼ digest ┼ chunk count ┼ payload bytes ┤
//! ```
//!
//! The offset of each piece follows from the header and the length of the file. The checksum of a
//! chunk also covers the header's checksum and the chunk's number, so a chunk of another file or
//! place does not pass.

use std::ops::RangeInclusive;
use std::path::Path;

use crate::error::StorageError;
use crate::files::machine_format::{MachineFormat, ServiceName};
use crate::files::small_file;
use crate::membership::{self, Membership};
use crate::record::{u16_at, u32_at, u64_at};
use crate::snapshot::id::{SnapshotMeta, SnapshotPayload};

/// Length of the header before the membership, in bytes.
pub(crate) const HEAD_LEN: usize = 64;
pub(crate) const CHUNK_HEAD_LEN: usize = 8;
pub(crate) const FOOTER_LEN: usize = 32;
/// The header is padded to a multiple of this.
const BLOCK: usize = 512;
/// The allowed payload lengths of a chunk, in bytes.
pub(crate) const CHUNK_SIZES: RangeInclusive<u32> = 256..=1 << 20;

/// The version of a snapshot that has only the state. Earlier releases read no other.
const PLAIN_VERSION: u16 = 1;
/// The version of a snapshot with timers, or of the mark of a checkpoint.
const TIMERS_VERSION: u16 = 2;
/// The version of a snapshot that names a version of the commands.
const VERSION: u16 = 3;
pub(crate) const MAGIC: u64 = u64::from_le_bytes(*b"rr snap\n");
/// In a backup: a snapshot after which a part with records follows.
pub(crate) const BASE_MAGIC: u64 = u64::from_le_bytes(*b"rr base\n");
/// In a backup: the payload is not a state, but the records after it (`backup/part.rs`).
pub(crate) const RECORDS_MAGIC: u64 = u64::from_le_bytes(*b"rr recs\n");
pub(crate) const FOOTER_MAGIC: u64 = u64::from_le_bytes(*b"rr sfin\n");

/// The header of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) cluster_id: u64,
    pub(crate) group_id: u32,
    /// Payload length of every chunk but the last, in bytes.
    pub(crate) chunk_bytes: u32,
    pub(crate) meta: SnapshotMeta,
    pub(crate) payload: SnapshotPayload,
}

/// Why the file does not begin with a header.
pub(crate) struct NoHeader(pub(crate) &'static str);

/// Length of a header with so many bytes of membership, and so many for the name of the service.
fn header_len(membership_len: usize, service_len: usize) -> usize {
    (HEAD_LEN + membership_len + service_len).next_multiple_of(BLOCK)
}

impl Header {
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_as(MAGIC)
    }

    pub(crate) fn encode_as(&self, magic: u64) -> Vec<u8> {
        let SnapshotMeta {
            index,
            term,
            time_us,
            membership,
            machine,
        } = &self.meta;
        let (membership, service) = (membership.encode(), machine.service.as_bytes());
        let mut out = vec![0; header_len(membership.len(), service.len())];
        out[14..16].copy_from_slice(&(membership.len() as u16).to_le_bytes());
        out[16..24].copy_from_slice(&self.cluster_id.to_le_bytes());
        out[24..28].copy_from_slice(&self.group_id.to_le_bytes());
        out[28..32].copy_from_slice(&self.chunk_bytes.to_le_bytes());
        out[32..40].copy_from_slice(&index.to_le_bytes());
        out[40..48].copy_from_slice(&term.to_le_bytes());
        out[48..56].copy_from_slice(&time_us.to_le_bytes());
        out[56..58].copy_from_slice(&machine.kind.to_le_bytes());
        out[58..60].copy_from_slice(&machine.version.to_le_bytes());
        out[60..62].copy_from_slice(&(service.len() as u16).to_le_bytes());
        out[62..64].copy_from_slice(&(self.payload as u16).to_le_bytes());
        let (members, rest) = out[HEAD_LEN..].split_at_mut(membership.len());
        members.copy_from_slice(&membership);
        rest[..service.len()].copy_from_slice(service);
        let version = match self.payload {
            SnapshotPayload::State => PLAIN_VERSION,
            SnapshotPayload::TimersAndState | SnapshotPayload::Checkpoint => TIMERS_VERSION,
            SnapshotPayload::VersionAndState | SnapshotPayload::VersionTimersAndState => VERSION,
        };
        small_file::write_header(&mut out, magic, version);
        out
    }

    /// Length of the header that begins with `head`.
    pub(crate) fn len(head: &[u8; HEAD_LEN]) -> Result<usize, NoHeader> {
        if u64_at(head, 0) != MAGIC {
            return Err(NoHeader("the header has no magic number"));
        }
        Self::len_of(head)
    }

    /// Returns the length of the header that begins with `head`, without checking its magic number.
    pub(crate) fn len_of(head: &[u8; HEAD_LEN]) -> Result<usize, NoHeader> {
        let membership_len = usize::from(u16_at(head, 14));
        let service_len = usize::from(u16_at(head, 60));
        if membership_len > membership::MAX_BYTES || service_len > ServiceName::MAX {
            return Err(NoHeader("the header length is impossible"));
        }
        Ok(header_len(membership_len, service_len))
    }

    /// Decodes a header. `bytes` must have the length that [`Header::len`] returned.
    pub(crate) fn decode(
        bytes: &[u8],
        path: &Path,
    ) -> Result<Result<Header, NoHeader>, StorageError> {
        if crc32c::crc32c(&bytes[12..]) != header_crc(bytes) {
            return Ok(Err(NoHeader("the checksum of the header does not match")));
        }
        if !matches!(small_file::version(bytes), PLAIN_VERSION | TIMERS_VERSION) {
            small_file::check_version(bytes, VERSION, path)?;
        }
        let Some(payload) = SnapshotPayload::from_number(u16_at(bytes, 62)) else {
            return Ok(Err(NoHeader("the header names an unknown payload")));
        };
        let membership = Membership::read(&bytes[HEAD_LEN..], u16_at(bytes, 14).into())
            .map_err(|error| StorageError::membership(path, error))?;
        let service_at = HEAD_LEN + usize::from(u16_at(bytes, 14));
        let service = &bytes[service_at..][..usize::from(u16_at(bytes, 60))];
        let meta = SnapshotMeta {
            index: u64_at(bytes, 32),
            term: u64_at(bytes, 40),
            time_us: u64_at(bytes, 48),
            membership,
            machine: MachineFormat {
                kind: u16_at(bytes, 56),
                version: u16_at(bytes, 58),
                service: ServiceName::stored(service),
            },
        };
        let header = Header {
            cluster_id: u64_at(bytes, 16),
            group_id: u32_at(bytes, 24),
            chunk_bytes: u32_at(bytes, 28),
            meta,
            payload,
        };
        if !CHUNK_SIZES.contains(&header.chunk_bytes) {
            return Ok(Err(NoHeader("the header has an impossible chunk size")));
        }
        Ok(Ok(header))
    }
}

/// The checksum stored in an encoded header.
pub(crate) fn header_crc(header: &[u8]) -> u32 {
    u32_at(header, 8)
}

/// Encodes the bytes before the payload of a chunk.
pub(crate) fn chunk_head(header_crc: u32, number: u64, payload: &[u8]) -> [u8; CHUNK_HEAD_LEN] {
    let mut head = [0; CHUNK_HEAD_LEN];
    let len = payload.len() as u32;
    head[..4].copy_from_slice(&len.to_le_bytes());
    head[4..].copy_from_slice(&chunk_crc(header_crc, number, len, payload).to_le_bytes());
    head
}

pub(crate) fn chunk_crc(header_crc: u32, number: u64, len: u32, payload: &[u8]) -> u32 {
    let mut prefix = [0; 16];
    prefix[..4].copy_from_slice(&header_crc.to_le_bytes());
    prefix[4..12].copy_from_slice(&number.to_le_bytes());
    prefix[12..].copy_from_slice(&len.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&prefix), payload)
}

/// Adds a checksum to the digest.
pub(crate) fn digest(so_far: u32, crc: u32) -> u32 {
    crc32c::crc32c_append(so_far, &crc.to_le_bytes())
}

/// The footer of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) digest: u32,
    pub(crate) chunk_count: u64,
    pub(crate) payload_bytes: u64,
}

impl Footer {
    pub(crate) fn encode(&self) -> [u8; FOOTER_LEN] {
        let mut out = [0; FOOTER_LEN];
        out[..8].copy_from_slice(&FOOTER_MAGIC.to_le_bytes());
        out[12..16].copy_from_slice(&self.digest.to_le_bytes());
        out[16..24].copy_from_slice(&self.chunk_count.to_le_bytes());
        out[24..32].copy_from_slice(&self.payload_bytes.to_le_bytes());
        let crc = crc32c::crc32c(&out[12..]);
        out[8..12].copy_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Footer> {
        let whole = bytes.len() == FOOTER_LEN
            && u64_at(bytes, 0) == FOOTER_MAGIC
            && crc32c::crc32c(&bytes[12..]) == u32_at(bytes, 8);
        whole.then(|| Footer {
            digest: u32_at(bytes, 12),
            chunk_count: u64_at(bytes, 16),
            payload_bytes: u64_at(bytes, 24),
        })
    }
}

#[cfg(test)]
mod tests {
    use ringraft_session::NodeId;

    use super::*;
    use crate::identifiers::HistoryId;
    use crate::membership::Member;

    #[test]
    fn a_header_has_space_for_members_and_service() {
        for address_len in 0..=255 {
            let address = |id: u32| format!("{id}").repeat(address_len);
            let members = (1..=3).map(|id| Member::voter(NodeId(id), address(id)));
            for service in ["", "orders", &"x".repeat(ServiceName::MAX)] {
                let meta = SnapshotMeta {
                    index: 7,
                    membership: Membership::new(HistoryId(1), 0, members.clone().collect())
                        .expect("valid"),
                    machine: MachineFormat {
                        kind: 1,
                        version: 2,
                        service: ServiceName::new(service).expect("short enough"),
                    },
                    ..SnapshotMeta::default()
                };
                let header = Header {
                    cluster_id: 1,
                    group_id: 2,
                    chunk_bytes: 512,
                    meta,
                    payload: SnapshotPayload::from_number(address_len as u16 % 5).expect("known"),
                };
                let bytes = header.encode();
                let len = Header::len(bytes.first_chunk().expect("long enough"));
                assert!(len.is_ok_and(|len| len == bytes.len()));
                let found = Header::decode(&bytes, Path::new("")).expect("this version");
                assert!(found.is_ok_and(|found| found == header), "{address_len}");
            }
        }
    }
}
