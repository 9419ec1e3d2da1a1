//! Converts the files `meta`, `peers` and `identity` of c85b340. The file `heal` has not changed.
//!
//! ```text
//!  peers   0        8        12    14      16     24            32
//!          ├ magic ─┼ crc32c ┼ ver ┼ count ┼ node ┼ incarnation ┼ … more pairs, zeros to 4096      at 0, and at 4096
//! ```

use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::creation::Creation;
use crate::files::identity::{IDENTITY_NAME, IdentityFile};
use crate::files::known_peers::PEERS_NAME;
use crate::files::meta::{META_LEN, META_NAME};
use crate::files::small_file::{self, COPY_LEN};
use crate::identifiers::{HistoryId, Incarnation};
use crate::membership::{Member, Membership, node_id_at};
use crate::migration::names::converted;
use crate::record::{u16_at, u64_at};

const META_MAGIC: u64 = u64::from_le_bytes(*b"rr meta\n");
const PEERS_MAGIC: u64 = u64::from_le_bytes(*b"rr peer\n");
const SLOT_LEN: usize = 64;
const PAIRS_AT: usize = 16;

/// `names`: the files in the directory.
pub(super) fn convert<D: Dir>(
    dir: &D,
    names: &[String],
    identity: &IdentityFile,
) -> Result<(), StorageError> {
    if names.iter().any(|name| name == META_NAME) {
        convert_meta(dir)?;
    }
    if names.iter().any(|name| name == PEERS_NAME) {
        convert_peers(dir)?;
    }
    small_file::replace_copies(
        dir,
        &converted(IDENTITY_NAME),
        &identity.encode(Creation::default()),
        true,
    )
}

/// A slot had version 2 while a snapshot replaced the log. Its fields are those of version 1.
fn convert_meta<D: Dir>(dir: &D) -> Result<(), StorageError> {
    let path = dir.path(META_NAME);
    let file = dir.open(META_NAME).doing("open", &path)?;
    if file.length().doing("read the length of", &path)? != META_LEN {
        return Ok(()); // Damaged.
    }
    let mut bytes = [0; META_LEN as usize];
    file.read_at(0, &mut bytes).doing("read", &path)?;
    for at in [0, COPY_LEN] {
        let slot = &mut bytes[at..at + SLOT_LEN];
        if small_file::is_intact(slot, META_MAGIC) && small_file::version(slot) == 2 {
            small_file::write_header(slot, META_MAGIC, 1);
        }
    }
    small_file::replace_file(dir, &converted(META_NAME), META_LEN, &bytes, &[0], true)
}

fn convert_peers<D: Dir>(dir: &D) -> Result<(), StorageError> {
    let decode = |bytes: &[u8; COPY_LEN]| {
        let pairs = bytes[PAIRS_AT..].as_chunks::<16>().0.iter();
        let peers = pairs.take(u16_at(bytes, 14).into()).filter_map(|pair| {
            // A peer whose id has more than 32 bits cannot connect.
            node_id_at(pair, 0).ok().map(|id| Member {
                id,
                incarnation: Incarnation(u64_at(pair, 8)),
                ..Member::default()
            })
        });
        Membership::new(HistoryId::NONE, 0, peers.collect())
    };
    let (peers, _) = small_file::read_copies(dir, PEERS_NAME, (PEERS_MAGIC, 1), decode)?;
    let (peers, mut copy) = (peers.encode(), [0; COPY_LEN]);
    copy[14..16].copy_from_slice(&(peers.len() as u16).to_le_bytes());
    copy[PAIRS_AT..][..peers.len()].copy_from_slice(&peers);
    small_file::write_header(&mut copy, PEERS_MAGIC, 1);
    small_file::replace_copies(dir, &converted(PEERS_NAME), &copy, true)
}
