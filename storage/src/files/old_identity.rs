//! The file `identity` as c85b340 wrote it, by which a directory is known to need its migration
//! (`migration/`).
//!
//! ```text
//!  0        8        12    14     16        24      28     32     40            48
//!  ├ magic ─┼ crc32c ┼ ver ┼ zero ┼ cluster ┼ group ┼ zero ┼ node ┼ incarnation ┤      at 0, and at 4096
//! ```
//!
//! The checksum covers these 48 bytes, and that of the present file covers 4096, so neither passes
//! for the other.

use ringraft_session::NodeId;

use crate::backend::Dir;
use crate::backend::bad_sector::BesideBadSector;
use crate::error::StorageError;
use crate::files::small_file::{self, COPY_LEN};
use crate::identifiers::Incarnation;
use crate::record::{u32_at, u64_at};

const LEN: usize = 48;
const MAGIC: u64 = u64::from_le_bytes(*b"rr iden\n");
const VERSION: u16 = 1;
/// The version of a committed migration. c85b340 refuses it.
const COMMITTED: u16 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OldIdentity {
    pub(crate) cluster_id: u64,
    pub(crate) group_id: u32,
    pub(crate) node_id: NodeId,
    pub(crate) incarnation: Incarnation,
    /// All converted files are durable, and some may have replaced the old ones.
    pub(crate) is_committed: bool,
}

impl OldIdentity {
    /// `None`: the file has no intact copy in this form.
    pub(crate) fn read<D: Dir>(dir: &D, name: &str) -> Option<Self> {
        let file = dir.open(name).ok()?;
        [0, COPY_LEN as u64].into_iter().find_map(|at| {
            let mut bytes = [0; LEN];
            file.read_with_retry(at, &mut bytes).ok()?;
            let version = small_file::version(&bytes);
            let is_known = matches!(version, VERSION | COMMITTED);
            let node_id = NodeId::from_u64(u64_at(&bytes, 32))?;
            (is_known && small_file::is_intact(&bytes, MAGIC)).then(|| Self {
                cluster_id: u64_at(&bytes, 16),
                group_id: u32_at(&bytes, 24),
                node_id,
                incarnation: Incarnation(u64_at(&bytes, 40)),
                is_committed: version == COMMITTED,
            })
        })
    }

    /// Replaces the file by one that commits the migration. Durable when it returns.
    pub(crate) fn commit<D: Dir>(&self, dir: &D, name: &str) -> Result<(), StorageError> {
        let mut copy = [0; COPY_LEN];
        copy[16..24].copy_from_slice(&self.cluster_id.to_le_bytes());
        copy[24..28].copy_from_slice(&self.group_id.to_le_bytes());
        copy[32..40].copy_from_slice(&self.node_id.to_u64().to_le_bytes());
        copy[40..48].copy_from_slice(&self.incarnation.0.to_le_bytes());
        small_file::write_header(&mut copy[..LEN], MAGIC, COMMITTED);
        small_file::replace_copies(dir, name, &copy, true)
    }
}
