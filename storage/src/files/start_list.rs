//! The file `list`: the list of members with which the node was last started, if its members follow
//! that list.
//!
//! ```text
//!  0        8        12    14      15  16         18
//!  ├ magic ─┼ crc32c ┼ ver ┼ flags ┼ 0 ┼ list len ┼─ the list ─┼─ the members ─┤
//! ```
//!
//! Both are memberships. Nothing that was acknowledged depends on the file, so it has one copy: a
//! node without it takes its list as unchanged.

use std::path::Path;

use crate::backend::disk::Disk;
use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::membership::{MAX_BYTES, Membership};
use crate::record::u16_at;

const LIST_NAME: &str = "list";
const HEAD: usize = 18;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr list\n");
const IS_PENDING: u8 = 1;

/// The list of members with which a node runs, and what has become of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StartList {
    /// The list.
    pub list: Membership,
    /// The list has changed, and still asks for a change of the members.
    pub is_pending: bool,
    /// The members that the node has last compared the list with.
    pub members: Membership,
}

impl StartList {
    fn encode(&self) -> Vec<u8> {
        let list = self.list.encode();
        let mut out = vec![0; HEAD];
        out[14] = if self.is_pending { IS_PENDING } else { 0 };
        out[16..18].copy_from_slice(&(list.len() as u16).to_le_bytes());
        out.extend_from_slice(&list);
        out.extend_from_slice(&self.members.encode());
        small_file::write_header(&mut out, MAGIC, VERSION);
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (list, members) = bytes[HEAD..].split_at_checked(u16_at(bytes, 16).into())?;
        Some(Self {
            list: Membership::decode(list).ok()?,
            is_pending: bytes[14] & IS_PENDING != 0,
            members: Membership::decode(members).ok()?,
        })
    }

    /// Reads the file in the directory of a group that is not open. `None`: there is none, or it is
    /// damaged.
    pub fn of_group(path: &Path) -> Option<Self> {
        Self::read(&Disk::new(path), &[LIST_NAME.into()]).ok()?
    }

    /// Reads the file, if there is one.
    pub(crate) fn read<D: Dir>(dir: &D, names: &[String]) -> Result<Option<Self>, StorageError> {
        if !names.iter().any(|name| name == LIST_NAME) {
            return Ok(None);
        }
        let path = dir.path(LIST_NAME);
        let damaged = || StorageError::corrupt(&path, 0, "its length or checksum is wrong");
        let file = dir.open(LIST_NAME).doing("open", &path)?;
        let len = file.length().doing("read the length of", &path)?;
        if !(HEAD as u64..=(HEAD + 2 * MAX_BYTES) as u64).contains(&len) {
            return Err(damaged());
        }
        let mut bytes = vec![0; len as usize];
        file.read_at(0, &mut bytes).doing("read", &path)?;
        if !small_file::is_intact(&bytes, MAGIC) {
            return Err(damaged());
        }
        small_file::check_version(&bytes, VERSION, &path)?;
        Self::decode(&bytes).map(Some).ok_or_else(damaged)
    }

    /// Writes the file. Durable when it returns.
    pub(crate) fn publish<D: Dir>(&self, dir: &D, sync: bool) -> Result<(), StorageError> {
        let bytes = self.encode();
        small_file::replace_file(dir, LIST_NAME, bytes.len() as u64, &bytes, &[0], sync)
    }
}
