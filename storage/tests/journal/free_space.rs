//! The estimate of the free space on ext4, against the bytes that can be written.

use std::fs::File;
use std::io;

use storage::{Dir, Disk};

use crate::volume::{EXT4, Kind, Volume, WRITE_BACK};

#[test]
fn the_free_space_of_root_includes_its_reserve() {
    let kind = Kind {
        mkfs: &["mkfs.ext4", "-q", "-b", "4096", "-m", "45"],
        bytes: 32 << 20,
        ..EXT4
    };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(volume) = Volume::new(&dir.path().join("image"), kind, WRITE_BACK) else {
        return;
    };
    let free = Disk::new(volume.path()).free_bytes().expect("it is known");
    let mut file = File::create(volume.path().join("data")).expect("created");
    io::copy(&mut io::repeat(1), &mut file).expect_err("the disk is full");
    let written = file.metadata().expect("it exists").len();
    assert!(free.abs_diff(written) < 1 << 20, "{written} of {free}");
}
