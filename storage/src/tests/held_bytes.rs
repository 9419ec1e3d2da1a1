//! Tests that bytes held by safe code never change, and that a reader that outlives its log finds
//! no records of a later opening.

use super::*;
use crate::Disk;
use crate::backend::File;

/// Runs a test on a real directory, and on one in memory.
macro_rules! on_each_backend {
    ($test:ident) => {
        let folder = tempfile::tempdir().expect("a temporary directory");
        $test(&Disk::new(folder.path()));
        $test(&Memory::new(1));
    };
}

#[test]
fn a_slice_survives_a_truncation() {
    fn test<D: Dir>(dir: &D) {
        let mut log = open(dir);
        log.append_some(4, 1, 100);
        let slice = log.reader().slice(2, 4, 4096).expect("written");
        let held = slice.as_ref();
        log.truncate_after(1).expect("truncated");
        log.append_some(3, 2, 100);
        assert_eq!(held, batch(2, 4, 1, 100));
    }
    on_each_backend!(test);
}

#[test]
fn a_later_opening_that_reuses_the_file_reaches_neither_slice_nor_reader() {
    fn test<D: Dir>(dir: &D) {
        let mut log = open(dir);
        log.append_some(4, 1, 1000);
        let reader = log.reader();
        let slice = reader.slice(1, 4, u64::MAX).expect("written");
        let held = slice.as_ref();
        log.close().expect("closed");
        assert_eq!(contents(&reader, 1, 4), in_term(1, 4, 1));

        let mut log = open(dir);
        for _ in 0..20 {
            log.append_some(10, 1, 1000);
            log.flush();
            log.purge_before(log.last()).expect("purged");
        }
        assert_eq!(held, batch(1, 4, 1, 1000));
        for first in 1..=4 {
            // The file may have been removed instead.
            let found = reader.slice(first, 4, u64::MAX);
            assert!(found.is_none_or(|found| found.as_ref() == batch(first, 4, 1, 1000)));
        }
    }
    on_each_backend!(test);
}

#[test]
fn an_old_reader_finds_no_record_of_a_later_leader() {
    fn test<D: Dir>(dir: &D) {
        let mut log = open(dir);
        log.append_some(4, 1, 100);
        let reader = log.reader();
        log.close().expect("closed");
        let mut log = open(dir);
        log.truncate_after(2).expect("truncated");
        log.append_some(2, 2, 100);
        assert_eq!(contents(&reader, 1, 2), in_term(1, 2, 1));
        assert!(reader.slice(3, 4, 4096).is_none());
    }
    on_each_backend!(test);
}

#[test]
fn a_held_lock_keeps_a_later_opening_away() {
    fn test<D: Dir>(dir: &D) {
        let lock = open(dir).hold_lock();
        try_open(dir).expect_err("it is locked");
        drop(lock);
        try_open(dir).expect("it is free");
    }
    on_each_backend!(test);
}

#[test]
fn a_slice_of_a_map_survives_a_write() {
    fn test<D: Dir>(dir: &D) {
        let file = dir.create("f", 4096).expect("created");
        file.write_at(8, b"eleven bytes").expect("written");
        let map = file.map().expect("mapped");
        let held = [map.slice(8..20), map.slice(9..14), map.slice(4096..4096)];
        file.write_at(8, b"twelve").expect("written");
        assert_eq!(held, [&b"eleven bytes"[..], b"leven", b""]);
        assert_eq!(map.slice(8..20), b"twelve bytes");
    }
    on_each_backend!(test);
}
