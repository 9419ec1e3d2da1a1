//! The file `founders`: the founding members of the group that this node has joined. Only nodes of
//! the release f7023cfe use it.
//!
//! ```text
//!  0        8        12    14      15      16         24
//!  ├ magic ─┼ crc32c ┼ ver ┼ count ┼ flags ┼ founding ┼ id, address ┼ id, address ┼ … zeros ┤ 4096
//! ```

use crate::error::StorageError;
use crate::files::small_file::{self, COPY_LEN};
use crate::medium::Dir;
use crate::record::{u32_at, u64_at};
use crate::warnings::{OrWarn, Survived};

const FOUNDERS_NAME: &str = "founders";
const HEAD: usize = 24;
const SLOT_BYTES: usize = 8;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr fndr\n");
const IS_RESTORED: u8 = 1;

/// The members with which a group began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Founders {
    /// The [founding number](crate::Membership::founding) of the group.
    pub founding: u64,
    /// The group began with a backup.
    pub is_restored: bool,
    /// The id of each founder, and a number that stands for its address.
    pub places: Box<[(u32, u32)]>,
}

impl Founders {
    /// `None`: there is no file, or neither of its copies can be read. The peers have the same
    /// data.
    pub(crate) fn read<D: Dir>(dir: &D) -> Option<Self> {
        let decode = |bytes: &[u8; COPY_LEN]| {
            let slots = bytes[HEAD..].chunks_exact(SLOT_BYTES);
            let places = slots.take(bytes[14].into());
            Ok(Self {
                founding: u64_at(bytes, 16),
                is_restored: bytes[15] & IS_RESTORED != 0,
                places: places.map(|it| (u32_at(it, 0), u32_at(it, 4))).collect(),
            })
        };
        let read = small_file::read_copies(dir, FOUNDERS_NAME, (MAGIC, VERSION), decode);
        if matches!(&read, Err(StorageError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound)
        {
            return None;
        }
        let read = read.or_warn(Survived::OptionalRead, &dir.path(FOUNDERS_NAME));
        read.map(|(founders, _)| founders)
    }

    /// Writes the file. Durable when it returns.
    pub(crate) fn publish<D: Dir>(&self, dir: &D, sync: bool) -> Result<(), StorageError> {
        let mut out = [0; COPY_LEN];
        let places = &self.places[..self.places.len().min(u8::MAX.into())];
        for (slot, (id, address)) in out[HEAD..].chunks_exact_mut(SLOT_BYTES).zip(places) {
            slot[..4].copy_from_slice(&id.to_le_bytes());
            slot[4..].copy_from_slice(&address.to_le_bytes());
        }
        out[14] = places.len() as u8;
        out[15] = if self.is_restored { IS_RESTORED } else { 0 };
        out[16..24].copy_from_slice(&self.founding.to_le_bytes());
        small_file::write_header(&mut out, MAGIC, VERSION);
        small_file::replace_copies(dir, FOUNDERS_NAME, &out, sync)
    }
}
