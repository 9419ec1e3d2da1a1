//! The free space of an ext4 with a reserve for root, against the bytes that can be allocated.

use storage::{Dir, Disk};

use crate::volume::{EXT4, Kind, Volume, WRITE_BACK};

#[test]
fn only_an_allocation_shows_the_reserve() {
    let kind = Kind {
        mkfs: &["mkfs.ext4", "-q", "-b", "4096", "-m", "45"],
        bytes: 32 << 20,
        ..EXT4
    };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(volume) = Volume::new(&dir.path().join("image"), kind, WRITE_BACK) else {
        return;
    };
    let disk = Disk::new(volume.path());
    let free = disk.free_bytes().expect("it is known");
    assert!(free < kind.bytes * 55 / 100, "{free} bytes are free");
    disk.allocate("data", kind.bytes).expect_err("too long");
    assert_eq!(disk.free_bytes(), Some(free), "nothing was allocated");
    let with_reserve = free + kind.bytes * 40 / 100;
    disk.allocate("data", with_reserve).expect("root may");
    assert_eq!(disk.free_bytes(), Some(0));
}
