//! Tests of purging the front of the log.

use super::*;
use crate::Disk;
use crate::backend::{File, FileId};
use crate::log::preallocate::FIRST_SEGMENT;
use crate::log::segment::segment_name;
use crate::simulated::memory::{Fault, Loss};

#[test]
fn whole_segments_below_the_index_are_purged() {
    let (memory, mut log) = three_segments();
    let (second, third, last) = (
        log.segments[1].view.base,
        log.segments[2].view.base,
        log.last(),
    );
    log.snapshot_durable();
    assert_eq!(log.purge_before(second - 1).expect("nothing"), 1);
    assert_eq!(log.purge_before(second).expect("one"), second);
    let reader = log.reader();
    assert!(reader.slice(second - 1, last, 4096).is_none());
    assert_eq!(log.contents(), in_term(second, last, 1));
    // The segment in use stays.
    assert_eq!(log.purge_before(last + 100).expect("one more"), third);
    let (log, found) = try_open(&memory.power_cut(Loss::All)).expect("it opens");
    assert_eq!(log.contents(), in_term(third, last, 1));
    assert_eq!(
        (found.first_index, found.prev_term, found.term_runs),
        (third, 1, vec![(1, third)])
    );
}

#[test]
fn records_that_are_not_durable_are_not_purged() {
    let memory = Memory::new(1);
    let mut log = open(&memory);
    log.append_some(40, 1, 1000);
    assert_eq!(log.purge_before(30).expect("nothing"), 1);
    // Neither are records that a running flush covers.
    memory.hold_flushes(true);
    assert!(log.start_flush().expect("begins"));
    assert_eq!(log.purge_before(30).expect("nothing"), 1);
    memory.hold_flushes(false);
    poll_until_done(&mut log);
    assert!(log.purge_before(30).expect("some") > 1);
    assert_eq!(log.purge_before(30).expect("no more"), log.first());
}

#[test]
fn the_new_front_is_durable_before_the_old_one_is_purged() {
    // All of the first segment is durable. Nothing of the second one is, not even its header.
    let memory = Memory::new(1);
    let mut log = open(&memory);
    log.append_some(11, 1, 1000);
    log.flush();
    log.append_some(3, 1, 1000);
    assert_eq!(log.segments[1].view.base, 12);
    assert_eq!(log.purge_before(12).expect("nothing"), 1);
    assert_eq!(
        open(&memory.power_cut(Loss::All)).contents(),
        in_term(1, 11, 1)
    );
    log.flush();
    log.snapshot_durable();
    assert_eq!(log.purge_before(12).expect("one"), 12);
    assert_eq!(
        open(&memory.power_cut(Loss::All)).contents(),
        in_term(12, 14, 1)
    );
}

#[test]
fn purged_segments_are_reused() {
    let memory = Memory::new(1);
    let mut log = open(&memory);
    let reader = log.reader();
    let mut created = 0;
    for round in 0..60 {
        log.append_some(7, 1 + round / 10, 700 + (round as usize * 37) % 400);
        log.flush();
        log.snapshot_durable();
        let keep = log.last().saturating_sub(20).max(1);
        log.purge_before(keep).expect("purged");
        // A reader that continues releases purged segments.
        let first = log.first();
        assert_eq!(super::contents(&reader, first, log.last()), log.contents());
        let files = memory.list("log").expect("listed").len();
        assert!(files <= 7, "{files} files");
        created = created.max(log.segments.back().map_or(0, |s| s.view.seq));
        if round % 7 == 0 {
            let left = open(&memory.power_cut(Loss::Random(round)));
            assert_eq!(left.contents(), log.contents());
        }
    }
    assert!(created > 30, "{created}");
    let files = memory.list("log").expect("listed").len();
    assert!(files <= 7, "{files} files for {created} segments");
}

/// Opens a log whose first segment has a quarter of the full length.
fn open_growing(memory: &Memory) -> Log<Memory> {
    let options = Options {
        segment_bytes: 4 * FIRST_SEGMENT,
        ..small()
    };
    let opened = Log::open(memory.clone(), options, CLUSTER, GROUP, NODE);
    opened.expect("the directory opens").0
}

/// The files of `log/`, whatever their names.
fn files(memory: &Memory) -> Vec<FileId> {
    let id = |name| memory.open(&format!("log/{name}"))?.id();
    let names = memory.list("log").expect("listed").into_iter();
    names.map(|name| id(name).expect("it exists")).collect()
}

#[test]
fn no_file_is_created_after_the_first_purge() {
    let memory = Memory::new(1);
    let mut log = open_growing(&memory);
    let (mut older, mut known) = (0, Vec::new());
    for snapshot in 1..=6 {
        // Four full segments, as by default.
        for _ in 0..144 {
            log.append_some(1, 1, 7000);
            log.flush();
            if snapshot > 2 {
                let is_reused = files(&memory).iter().all(|id| known.contains(id));
                assert!(is_reused, "a new file before snapshot {snapshot}");
            }
        }
        if snapshot == 1 {
            let spares = files(&memory).len() - log.segments.len();
            assert!(spares <= 1, "a log without a snapshot has no reserve");
        }
        if snapshot == 2 {
            known = files(&memory);
        }
        log.snapshot_durable();
        log.purge_before(older + 1).expect("purged");
        older = log.last();
    }
    assert_eq!(log.contents(), in_term(log.first(), log.last(), 1));
}

#[test]
fn a_power_failure_before_any_step_of_the_reserve_is_safe() {
    let memory = Memory::new(1);
    let mut log = open_growing(&memory);
    log.append_some(50, 1, 7000);
    log.flush();
    log.snapshot_durable();
    drop(log);
    for step in 0.. {
        let memory = memory.power_cut(Loss::All);
        let mut log = open_growing(&memory);
        memory.fail_at(memory.steps() + step, Fault::PowerOff);
        // The first batch makes the reserve, the second one takes it and makes another, and the
        // third writes to it.
        let mut durable = 50;
        let outcome = [70, 106, 120].into_iter().try_for_each(|last| {
            log.append(&batch(durable + 1, last, 1, 7000), durable + 1, last)?;
            log.start_flush()?;
            log.wait_flush().map(|_| durable = last)
        });
        for loss in [Loss::All, Loss::Random(step)] {
            let left = open_growing(&memory.power_cut(loss));
            assert!(left.last() >= durable, "step {step}: {}", left.last());
            assert_eq!(left.contents(), in_term(1, left.last(), 1), "step {step}");
        }
        if outcome.is_ok() {
            assert_eq!(log.segments.len(), 5);
            assert_eq!(files(&memory).len(), 6, "one is in reserve");
            break;
        }
    }
}

#[test]
fn a_reserve_without_space_is_no_error() {
    let memory = Memory::new(1);
    memory.set_capacity(Some(15 * FIRST_SEGMENT));
    let mut log = open_growing(&memory);
    log.append_some(50, 1, 7000);
    log.flush();
    log.snapshot_durable();
    log.append_some(20, 1, 7000);
    assert_eq!(files(&memory).len(), log.segments.len() + 1);
    assert!(log.preallocation_error().is_none());
    log.append_some(20, 1, 7000);
    assert_eq!(log.contents(), in_term(1, 90, 1));
}

#[test]
fn an_idle_reader_does_not_prevent_reuse() {
    let memory = Memory::new(1);
    let mut log = open(&memory);
    let mut sleepers = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..30 {
        sleepers.push(log.reader());
        log.append_some(12, 1, 1000);
        log.flush();
        log.purge_before(log.last()).expect("purged");
        seen.extend(memory.list("log").expect("listed"));
        assert!(memory.list("log").expect("listed").len() <= 7);
        sleepers.truncate(4);
    }
    assert!(seen.len() > 25);
}

#[test]
fn a_segment_held_by_a_slice_is_not_reused() {
    let memory = Memory::new(1);
    let mut log = open(&memory);
    log.append_some(30, 1, 1000);
    log.flush();
    // SAFETY: the log stays open, and is neither truncated nor repaired.
    let slice = unsafe { log.reader().slice_in_place(2, 3, 4096) }.expect("written");
    log.purge_before(25).expect("purged");
    for _ in 0..10 {
        log.append_some(10, 2, 1000);
        log.flush();
        log.purge_before(log.last()).expect("purged");
    }
    assert_eq!(slice.as_ref(), batch(2, 3, 1, 1000));
}

#[test]
fn a_segment_held_since_before_it_became_cold_is_not_reused() {
    let memory = Memory::new(1);
    let mut log = open(&memory);
    log.append_some(3, 1, 1000);
    // SAFETY: the log stays open, and is neither truncated nor repaired.
    let slice = unsafe { log.reader().slice_in_place(2, 3, 4096) }.expect("written");
    for _ in 0..10 {
        log.append_some(10, 2, 1000);
        log.flush();
    }
    assert_eq!(
        log.contents(),
        [in_term(1, 3, 1), in_term(4, log.last(), 2)].concat()
    );
    // Purge one segment at a time, so that the next one prepared would reuse it.
    for _ in 0..10 {
        let second = log.segments[1].view.base;
        assert_eq!(log.purge_before(second).expect("purged"), second);
        log.append_some(20, 2, 1000);
        log.flush();
    }
    assert_eq!(slice.as_ref(), batch(2, 3, 1, 1000));
}

#[test]
fn a_power_failure_before_any_step_is_safe() {
    let (memory, log) = three_segments();
    let (last, third) = (log.last(), log.segments[2].view.base);
    drop(log);
    let mut step = 0;
    loop {
        let memory = memory.power_cut(Loss::All);
        let mut log = open(&memory);
        log.snapshot_durable();
        memory.fail_at(memory.steps() + step, Fault::PowerOff);
        // A failed purge is reported when the next segment is needed.
        let next = last + 1;
        let outcome = log.purge_before(third).and_then(|_| {
            log.append(&batch(next, next + 30, 1, 500), next, next + 30)?;
            log.start_flush()?;
            log.wait_flush()
        });
        for seed in 0..16 {
            let left = open(&memory.power_cut(Loss::Random(seed)));
            let (first, end) = (left.first(), left.last());
            assert_eq!(left.contents(), in_term(first, end, 1), "step {step}");
            assert!(
                first <= third && end >= last,
                "step {step}: {first}..={end}"
            );
        }
        if outcome.is_ok() {
            break;
        }
        step += 1;
    }
    assert!(step >= 10, "only {step} steps");
}

#[test]
fn real_segment_files_are_reused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::new(dir.path());
    let mut log = open(&disk);
    for _ in 0..40 {
        log.append_some(7, 1, 900);
        log.flush();
        log.snapshot_durable();
        log.purge_before(log.last()).expect("purged");
    }
    let (first, last) = (log.first(), log.last());
    assert!(log.segments.back().map_or(0, |s| s.view.seq) > 20);
    log.close().expect("closed");
    let files = disk.list("log").expect("listed");
    assert!(files.len() <= 6, "{files:?}");
    assert!(!dir.path().join(segment_name(1)).exists());
    assert_eq!(open(&disk).contents(), in_term(first, last, 1));
}

#[test]
fn the_extent_goes_back_by_whole_segments() {
    let (_memory, log) = three_segments();
    let bases: Vec<u64> = log.segments.iter().map(|s| s.view.base).collect();
    let bytes = log.segments[0].view.map.len() as u64;
    let extent = log.extent();
    for (back, first) in [
        (0, 2),
        (1, 2),
        (bytes - 1, 2),
        (bytes, 1),
        (2 * bytes - 1, 1),
    ] {
        assert_eq!(extent.back_from(log.last(), back), bases[first], "{back}");
    }
    for bytes in [2 * bytes, u64::MAX] {
        assert_eq!(extent.back_from(log.last(), bytes), 1, "{bytes}");
    }
    assert_eq!(extent.back_from(bases[1], 0), bases[1]);
    assert_eq!(extent.back_from(bases[1] - 1, u64::MAX), 1);
    // Before the first record, and after the last one.
    assert_eq!(extent.back_from(0, u64::MAX), 0);
    assert_eq!(extent.back_from(log.last() + 100, 0), bases[2]);
}

#[test]
fn an_idle_reader_holds_no_purged_segment() {
    let mut log = open(&Memory::new(1));
    let reader = log.reader();
    log.append_some(60, 1, 500);
    log.flush();
    assert!(reader.slice(1, 1, 4096).is_some());
    let front = log.segments[0].view.clone();
    assert!(log.purge_before(60).expect("purged") > 1);
    drop(log);
    assert!(!front.is_read(), "its file keeps its space");
    assert!(reader.slice(60, 60, 4096).is_some());
}
