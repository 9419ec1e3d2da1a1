//! Detects which file system holds a file, and whether direct writes are known to be durable there.
//!
//! A file system may accept a direct write with `RWF_DSYNC` and still lose it. The kernel skips the
//! flush if the write looks like an overwrite, and the disk has FUA or no volatile cache. On btrfs
//! every write looks like one, although the data is in a new extent that nothing on disk names yet.
//! No call tells this, so only the file systems of a list get direct writes. All others get writes
//! through the page cache, and `fdatasync`.
//!
//! # The calls
//!
//! | what | how it becomes durable | where |
//! |---|---|---|
//! | records, term and vote | `pwritev`, then `fdatasync` by io_uring or a thread; or a batch of the journal | everywhere |
//! | a batch of the journal | one write with `O_DIRECT` and `RWF_DSYNC`, into blocks that were written and flushed before | ext4 and XFS, with io_uring |
//! | | a write, then `fdatasync` | everywhere |
//! | a snapshot | writes with `O_DIRECT`, then `fdatasync` | ext4 and XFS |
//! | | writes through the page cache, then `fdatasync` | elsewhere |
//! | the space of a new file | `fallocate` without flags, or zeros. The `fdatasync` after a write also covers the change of its extent | everywhere |
//! | a new, renamed or removed name | `fsync` of its directory | everywhere |
//!
//! Only the direct write with `RWF_DSYNC` relies on more than `fdatasync` and `fsync`. Maps are
//! read-only, and reads with `O_DIRECT` make nothing durable. The node uses neither `msync`,
//! `sync_file_range` nor `syncfs`, and does not zero or punch ranges.
//!
//! # The evidence
//!
//! *Run* means the power cuts of `storage/tests/journal/power_cut.rs`, on Linux 7.3. *Read* means
//! the source of Linux or OpenZFS.
//!
//! - ext4 and XFS (run, read) skip the flush after a direct write only if no metadata of the file
//!   is pending.
//! - ext4 with `data=journal` (run, read) turns a direct write into a buffered one, and flushes it.
//! - ext4 without a journal (run, read) needs `e2fsck` after a power failure. Kernels whose
//!   `ext4_fsync_nojournal` returns early for a clean inode never flush the disk's cache after an
//!   overwrite.
//! - XFS (run, read) flushes each write to a shared block, except on kernels that have commit
//!   d279c80e0bac and lack 6b65028e2b51, such as early 6.16.
//! - btrfs (run, read) loses a direct write as described above.
//! - overlayfs (run on ext4) is as durable as its upper file system. With `volatile` it ignores
//!   every flush (read).
//! - ZFS (read) commits the intent log at `fdatasync`.
//! - NFS (read) waits for the server's `COMMIT`, and changes names synchronously.

use std::fs::File;
use std::path::Path;

const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;

/// The file system of a directory, for the log of a start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileSystem {
    /// The file system's type as `mount` shows it, or `unknown`.
    pub name: String,
    /// Direct writes are known to be durable on it.
    pub has_durable_direct_writes: bool,
    /// A flush succeeds without making anything durable.
    pub ignores_flushes: bool,
}

impl FileSystem {
    /// Asks the system. A file system that it does not tell about is unknown.
    pub fn of(directory: &Path) -> Self {
        let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        let mounts = String::from_utf8_lossy(&mounts);
        let path = directory.canonicalize().unwrap_or_default();
        let (name, options) = mount_of(&mounts, &path).unwrap_or(("unknown", ""));
        let is_volatile = |option| matches!(option, "volatile" | "fsync=volatile");
        Self {
            name: name.to_owned(),
            has_durable_direct_writes: File::open(directory)
                .is_ok_and(|directory| has_durable_direct_writes(&directory)),
            ignores_flushes: matches!(name, "tmpfs" | "ramfs")
                || options.split(',').any(is_volatile),
        }
    }
}

/// Whether direct writes to this file are known to be durable. Asks the system.
pub(crate) fn has_durable_direct_writes(file: &File) -> bool {
    let magic = rustix::fs::fstatfs(file).map(|found| found.f_type);
    // The type of the number differs between platforms.
    let is_listed = |magic| [EXT4, XFS].map(i128::from).contains(&i128::from(magic));
    cfg!(target_os = "linux") && magic.is_ok_and(is_listed)
}

/// Type and options of the file system that holds `path`, from the lines of `/proc/self/mountinfo`.
fn mount_of<'a>(mounts: &'a str, path: &Path) -> Option<(&'a str, &'a str)> {
    let holds_path = |line: &'a str| {
        let (mount, file_system) = line.split_once(" - ")?;
        let point = mount.split(' ').nth(4)?.replace("\\040", " ");
        let mut fields = file_system.split(' ');
        let found = (fields.next()?, fields.nth(1)?);
        path.starts_with(&point).then_some((point.len(), found))
    };
    // Of several mounts in one place, the last one is on top.
    let deepest = mounts.lines().filter_map(holds_path);
    Some(deepest.max_by_key(|(depth, _)| *depth)?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deepest_and_latest_mount_holds_a_path() {
        let mounts = "30 22 8:2 / /var/my\\040data rw shared:7 - xfs /dev/sda2 rw,inode64\n\
                      22 1 8:1 / / rw,relatime - ext4 /dev/sda1 rw\n\
                      31 22 0:40 / /srv rw - tmpfs none rw\n\
                      32 31 0:41 / /srv rw - overlay none rw,fsync=volatile\n\
                      no mount";
        let of = |path| mount_of(mounts, Path::new(path));
        assert_eq!(of("/var/my data/1"), Some(("xfs", "rw,inode64")));
        assert_eq!(of("/srv"), Some(("overlay", "rw,fsync=volatile")));
        assert_eq!(of("/srv2"), Some(("ext4", "rw")));
        assert_eq!(of(""), None);
    }
}
