//! Converts a snapshot of c85b340. Its header differs from byte 56 on, and every other checksum
//! depends on that of the header.
//!
//! ```text
//!  0       8        12    14     16        24      28           32      40     48        56    60     64
//!  ├ magic ┼ crc32c ┼ ver ┼ zero ┼ cluster ┼ group ┼ chunk size ┼ index ┼ term ┼ time_us ┼ len ┼ zero ┼ members, len bytes
//! ```

use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};
use crate::files::identity::Identity;
use crate::files::old_identity::OldIdentity;
use crate::files::small_file;
use crate::membership::Membership;
use crate::migration::names::converted;
use crate::record::{u16_at, u32_at, u64_at};
use crate::snapshot::format::{
    CHUNK_HEAD_LEN, CHUNK_SIZES, FOOTER_LEN, Footer, HEAD_LEN, Header, MAGIC, chunk_head, digest,
    header_crc,
};
use crate::snapshot::id::{BAD, FOLDER, PARTIAL, SnapshotId, SnapshotMeta, WHOLE};

const MAX_MEMBERS_LEN: u32 = 1 << 16;

fn id_of(name: &str, ending: &str) -> Option<SnapshotId> {
    SnapshotId::of_file(name.strip_prefix(FOLDER)?.strip_prefix('/')?, ending)
}

/// Whether this is a snapshot of c85b340. The header of a converted one has the length of its
/// membership where that has zeros.
pub(super) fn is_old<D: Dir>(dir: &D, name: &str) -> Result<bool, StorageError> {
    if id_of(name, WHOLE).is_none() {
        return Ok(false);
    }
    let (path, mut head) = (dir.path(name), [0; HEAD_LEN]);
    let file = dir.open(name).doing("open", &path)?;
    file.read_at(0, &mut head).doing("read", &path)?;
    Ok(u16_at(&head, 14) == 0)
}

/// Converts a file of the folder of snapshots. A damaged snapshot is set aside, and one that was
/// being received is removed.
pub(super) fn convert<D: Dir>(
    dir: &D,
    name: &str,
    old: &OldIdentity,
    identity: &Identity,
    initial_membership: &Membership,
) -> Result<(), StorageError> {
    let path = dir.path(name);
    if id_of(name, PARTIAL).is_some() {
        return dir.remove(name).doing("remove", &path);
    }
    let Some(id) = id_of(name, WHOLE) else {
        return Ok(());
    };
    let set_aside = || dir.rename(name, &id.file(BAD)).doing("rename", &path);
    let from = dir.open(name).doing("open", &path)?;
    let Some(old_header) = read_header(&from, id)? else {
        return set_aside();
    };
    let ids = [
        ("cluster", u64_at(&old_header, 16), old.cluster_id),
        ("group", u32_at(&old_header, 24).into(), old.group_id.into()),
    ];
    small_file::check_owner(&path, ids)?;
    let header = Header {
        cluster_id: identity.cluster_id,
        group_id: identity.group_id,
        chunk_bytes: u32_at(&old_header, 28),
        meta: SnapshotMeta {
            index: id.index,
            term: id.term,
            time_us: u64_at(&old_header, 48),
            membership: initial_membership.clone(),
            machine: identity.machine,
        },
        payload: Default::default(),
    };
    // The name of a snapshot has its digest, which is known at the end.
    let unnamed = converted(name);
    let new_path = dir.path(&unnamed);
    let to = dir.create_empty(&unnamed).doing("create", &new_path)?;
    let Some(new) = copy(&from, id, &old_header, &to, &header)? else {
        dir.remove(&unnamed).doing("remove", &new_path)?;
        return set_aside();
    };
    to.sync().doing("flush", &new_path)?;
    let renamed = dir.rename(&unnamed, &converted(&new.file(WHOLE)));
    renamed.doing("rename", &new_path)
}

/// `None`: the header is damaged, or does not fit the name and the length of the file.
fn read_header(file: &impl File, id: SnapshotId) -> Result<Option<Vec<u8>>, StorageError> {
    let len = file.length().doing("read the length of", file.path())?;
    if len != id.bytes || len < HEAD_LEN as u64 {
        return Ok(None);
    }
    let mut bytes = vec![0; HEAD_LEN];
    file.read_at(0, &mut bytes).doing("read", file.path())?;
    let members_len = u32_at(&bytes, 56).min(MAX_MEMBERS_LEN) as usize;
    bytes.resize((HEAD_LEN + members_len).next_multiple_of(512), 0);
    if len < (bytes.len() + FOOTER_LEN) as u64 {
        return Ok(None);
    }
    file.read_at(0, &mut bytes).doing("read", file.path())?;
    let is_sound = small_file::is_intact(&bytes, MAGIC)
        && CHUNK_SIZES.contains(&u32_at(&bytes, 28))
        && (u64_at(&bytes, 32), u64_at(&bytes, 40)) == (id.index, id.term);
    Ok(is_sound.then_some(bytes))
}

/// Writes the new header, the chunks and the footer. `None`: a chunk or the footer of the old file
/// is damaged.
fn copy<F: File>(
    from: &F,
    id: SnapshotId,
    old_header: &[u8],
    to: &F,
    header: &Header,
) -> Result<Option<SnapshotId>, StorageError> {
    let mut bytes = 0;
    let mut write = |piece: &[u8]| {
        to.write_at(bytes, piece).doing("write", to.path())?;
        bytes += piece.len() as u64;
        Ok::<_, StorageError>(())
    };
    let new_header = header.encode();
    write(&new_header)?;
    let (old_crc, new_crc) = (header_crc(old_header), header_crc(&new_header));
    let mut old = Footer {
        digest: digest(0, old_crc),
        chunk_count: 0,
        payload_bytes: 0,
    };
    let mut new_digest = digest(0, new_crc);
    let (mut at, end) = (old_header.len() as u64, id.bytes - FOOTER_LEN as u64);
    let mut chunk = vec![0; CHUNK_HEAD_LEN + header.chunk_bytes as usize];
    while at < end {
        chunk.truncate((end - at).min(chunk.len() as u64) as usize);
        from.read_at(at, &mut chunk).doing("read", from.path())?;
        let Some((head, payload)) = chunk.split_first_chunk_mut::<CHUNK_HEAD_LEN>() else {
            return Ok(None);
        };
        if *head != chunk_head(old_crc, old.chunk_count, payload) {
            return Ok(None);
        }
        old.digest = digest(old.digest, u32_at(head, 4));
        *head = chunk_head(new_crc, old.chunk_count, payload);
        new_digest = digest(new_digest, u32_at(head, 4));
        old.chunk_count += 1;
        old.payload_bytes += payload.len() as u64;
        write(&chunk)?;
        at += chunk.len() as u64;
    }
    let mut footer = [0; FOOTER_LEN];
    from.read_at(end, &mut footer).doing("read", from.path())?;
    if Footer::decode(&footer) != Some(old) || old.digest != id.digest {
        return Ok(None);
    }
    let digest = new_digest;
    write(&Footer { digest, ..old }.encode())?;
    Ok(Some(SnapshotId {
        bytes,
        digest,
        ..id
    }))
}
