//! The free space of a file system, as far as this process may use it.
//!
//! ext4 reserves blocks for root, 5 % by default. `f_bavail` leaves them out for every caller.

use std::path::Path;
use std::sync::LazyLock;

use crate::medium::file_system::EXT4;

/// ext4 keeps this part of its blocks even from root, up to a limit (`ext4_set_resv_clusters`).
const KERNEL_PART: u64 = 50;
const MAX_KERNEL_BLOCKS: u64 = 4096;

/// The root of a user namespace may be an ordinary user to the file system.
static IS_ROOT_UNMAPPED: LazyLock<bool> = LazyLock::new(|| {
    let map = std::fs::read_to_string("/proc/self/uid_map");
    map.ok()
        .is_none_or(|map| map.split_whitespace().eq(["0", "0", "4294967295"]))
});

/// `None` if it is unknown.
pub(super) fn free_bytes(directory: &Path) -> Option<u64> {
    let found = rustix::fs::statvfs(directory).ok()?;
    let of_kernel = MAX_KERNEL_BLOCKS.min(found.f_blocks / KERNEL_PART);
    let of_root = found.f_bfree.saturating_sub(of_kernel);
    let blocks = if found.f_bavail < of_root && may_use_reserve(directory) {
        of_root
    } else {
        found.f_bavail
    };
    // A file system that reports no size knows no free space either.
    (found.f_blocks > 0).then(|| blocks.saturating_mul(found.f_frsize))
}

fn may_use_reserve(directory: &Path) -> bool {
    rustix::process::geteuid().is_root()
        && *IS_ROOT_UNMAPPED
        && rustix::fs::statfs(directory).is_ok_and(|it| i128::from(it.f_type) == i128::from(EXT4))
}
