//! Tests that a reader gets exactly the feed records of an entry, or a gap.

use std::ops::RangeInclusive;

use super::folder::{BEGIN, RECORDS_EXTENSION, name};
use super::*;
use crate::backend::{Dir, File};
use crate::simulated::memory::{Fault, Loss, Memory};

const START: FeedStart = FeedStart {
    applied: 0,
    has_sessions: false,
    is_inherited: false,
    segment_bytes: 2048,
};

fn open(dir: &Memory, applied: u64) -> FeedWriter {
    FeedWriter::open(dir.clone(), true, FeedStart { applied, ..START }).expect("opened")
}

fn feed_records_of(index: u64) -> Vec<FeedRecord<'static>> {
    match index % 4 {
        0 => vec![],
        1 => vec![FeedRecord::Fired(index), FeedRecord::Output(&[7; 300])],
        2 => vec![
            FeedRecord::SessionEnded(index),
            FeedRecord::SessionOutput(b""),
        ],
        _ => vec![FeedRecord::Skipped],
    }
}

/// Writes a block after each even entry.
fn apply(writer: &mut FeedWriter, entries: RangeInclusive<u64>) {
    for index in entries {
        for feed_record in feed_records_of(index) {
            writer.add_feed_record(index, feed_record);
        }
        if index % 2 == 0 {
            let _ = writer.write(index, |index| index);
        }
    }
}

/// Checks the feed records up to `last`, and returns the entries in gaps.
fn gaps(writer: &FeedWriter, last: u64) -> Vec<u64> {
    let (mut cursor, mut first, mut gaps) = (Cursor::default(), 1, Vec::new());
    while first <= last {
        first = match writer.files().read(&mut cursor, first, last.min(first + 4)) {
            Ok(batch) => {
                let of = |index| {
                    feed_records_of(index)
                        .into_iter()
                        .map(move |feed_record| (index, feed_record))
                };
                assert!(FeedRecords(&batch.bytes).eq((first..=batch.last).flat_map(of)));
                batch.last + 1
            }
            Err(FeedReadError::Gap { next }) => {
                assert!(next > first);
                gaps.extend(first..next);
                next
            }
            Err(error) => panic!("{error:?}"),
        }
    }
    gaps
}

#[test]
fn a_group_without_feed_records_writes_nothing_and_has_no_gap() {
    let dir = Memory::new(1);
    let mut writer = open(&dir, 9);
    writer.write(20, |_| 1).expect("nothing to write");
    assert!(writer.take_flush().is_none() && dir.steps() == 0);
    let batch = writer.files().read(&mut Cursor::default(), 1, 20);
    assert_eq!(batch.expect("no gap").last, 20);
}

#[test]
fn entries_that_were_applied_elsewhere_are_in_a_gap() {
    for (has_sessions, is_inherited) in [(true, false), (false, true)] {
        let dir = Memory::new(1);
        let mut start = FeedStart {
            applied: 2,
            has_sessions,
            is_inherited,
            ..START
        };
        drop(FeedWriter::open(dir.clone(), true, start));
        start.is_inherited = false;
        let mut writer = FeedWriter::open(dir.power_cut(Loss::All), true, start).expect("opened");
        apply(&mut writer, 3..=6);
        writer.skip_through(8);
        apply(&mut writer, 9..=12);
        assert_eq!(gaps(&writer, 12), [1, 2, 7, 8]);
    }
}

#[test]
fn a_power_cut_loses_no_flushed_feed_record_and_a_replay_writes_the_others_again() {
    let dir = Memory::new(1);
    let mut writer = open(&dir, 0);
    apply(&mut writer, 1..=2);
    assert_eq!(gaps(&open(&dir.power_cut(Loss::All), 2), 2), [1, 2]);
    apply(&mut writer, 3..=40);
    writer.take_flush().expect("due").run().expect("flushed");
    apply(&mut writer, 41..=80);
    for seed in 0..64 {
        let left = || dir.power_cut(Loss::Random(seed));
        assert!(gaps(&open(&left(), 80), 80).iter().all(|gap| *gap > 40));
        let applied = seed % 41;
        let mut writer = open(&left(), applied);
        apply(&mut writer, applied + 1..=90);
        assert_eq!(gaps(&writer, 90), [0; 0], "seed {seed}");
    }
}

#[test]
fn a_start_without_the_state_leaves_a_sign_of_the_outputs() {
    let dir = Memory::new(1);
    apply(&mut open(&dir, 0), 1..=40);
    drop(open(&dir, 0)); // The volume of a state on disk was not mounted.
    assert_eq!(gaps(&open(&dir, 40), 40).last(), Some(&40));
}

#[test]
fn a_failed_write_is_made_up_by_the_next_one() {
    for step in 0..12 {
        let dir = Memory::new(1);
        let mut writer = open(&dir, 0);
        apply(&mut writer, 1..=2);
        dir.fail_at(dir.steps() + step, Fault::Full);
        apply(&mut writer, 3..=40);
        assert_eq!(gaps(&writer, 40), [0; 0], "step {step}");
    }
}

#[test]
fn a_first_output_without_a_file_is_an_error() {
    let dir = Memory::new(1);
    let mut writer = open(&dir, 0);
    dir.fail_at(dir.steps(), Fault::Full);
    writer.add_feed_record(1, FeedRecord::Output(b""));
    assert!(writer.check().is_err_and(|it| it.is_disk_full()));
}

#[test]
fn a_damaged_byte_costs_one_block() {
    let (dir, name) = (Memory::new(1), name(1, RECORDS_EXTENSION));
    let mut writer = open(&dir, 0);
    apply(&mut writer, 1..=8);
    for at in 0..dir.open(&name).and_then(|it| it.length()).expect("found") {
        let flip = || dir.damage(&name, |bytes| bytes[at as usize] ^= 1);
        flip().expect("damaged");
        assert_eq!(gaps(&writer, 8).len(), 2, "byte {at}");
        let (lost, first) = (
            lost_feed_records(dir.clone(), 1, 8).expect("read"),
            gaps(&writer, 8)[0],
        );
        let entries = format!("entries {first} to {} ", first + 1);
        assert!(
            lost.len() == 1 && lost[0].contains(&entries),
            "byte {at}: {lost:?}"
        );
        flip().expect("repaired");
    }
}

#[test]
fn a_long_batch_is_read_in_parts_and_removed_with_the_log() {
    let dir = Memory::new(1);
    let mut writer = open(&dir, 0);
    for index in 1..=2000 {
        for feed_record in feed_records_of(index) {
            writer.add_feed_record(index, feed_record);
        }
    }
    writer.write(2000, |index| index).expect("written");
    let file_count = || dir.list("feed").expect("listed").len();
    assert_eq!((gaps(&writer, 2000).len(), file_count()), (0, 3));
    writer.files().remove_before(1000).expect("removed");
    assert!(gaps(&writer, 2000).iter().all(|gap| *gap < 1000) && file_count() == 2);
    writer.files().remove_before(3000).expect("removed");
    assert_eq!(file_count(), 1);
}

#[test]
fn a_crash_around_the_first_feed_record_leaves_no_gap_before_a_snapshot() {
    for (step, applied) in (0..30).flat_map(|step| [(step, 0), (step, 8)]) {
        let dir = Memory::new(step);
        let mut writer = open(&dir, applied);
        if applied == 0 {
            writer.write(8, |_| 1).expect("nothing to write");
        }
        dir.fail_at(dir.steps() + step, Fault::PowerOff);
        apply(&mut writer, 9..=10);
        let writer = open(&dir.power_cut(Loss::Random(step)), 8);
        let batch = writer.files().read(&mut Cursor::default(), 1, 8);
        assert_eq!(batch.expect("no gap").last, 8);
    }
}

#[test]
fn a_gap_is_a_loss_unless_a_snapshot_of_a_peer_explains_it_or_the_log_lacks_it() {
    let dir = Memory::new(1);
    let mut writer = open(&dir, 0);
    apply(&mut writer, 1..=40);
    writer.skip_through(50);
    apply(&mut writer, 51..=90);
    let losses = |first, snapshot| {
        lost_feed_records(dir.clone(), first, snapshot)
            .expect("read")
            .len()
    };
    assert_eq!(
        [losses(1, 40), losses(1, 90), losses(51, 90), losses(1, 99)],
        [0, 1, 0, 2]
    );
    dir.create_empty(&name(51, BEGIN)).expect("created");
    assert_eq!([losses(1, 50), losses(1, 90)], [0, 0]);
}

#[test]
fn the_files_of_a_flush_that_could_not_open_them_are_in_the_next_one() {
    let dir = Memory::new(1);
    let mut writer = open(&dir, 0);
    apply(&mut writer, 1..=40);
    dir.rename(&name(1, RECORDS_EXTENSION), "feed/away")
        .expect("renamed");
    writer
        .take_flush()
        .expect("due")
        .run()
        .expect_err("a file is missing");
    dir.rename("feed/away", &name(1, RECORDS_EXTENSION))
        .expect("renamed");
    writer.take_flush().expect("due").run().expect("flushed");
    assert_eq!(gaps(&open(&dir.power_cut(Loss::All), 40), 40), [0; 0]);
}

#[test]
fn an_entry_with_long_feed_records_has_its_own_block() {
    let mut writer = open(&Memory::new(1), 0);
    writer.add_feed_record(2, FeedRecord::Output(b"short"));
    writer.add_feed_record(5, FeedRecord::Output(&vec![0; 1 << 17]));
    writer.write(9, |_| 1).expect("written");
    let end_of_block = |index| {
        let batch = writer.files().read(&mut Cursor::default(), index, index);
        batch.expect("no gap").proof.expect("it has a stamp").0
    };
    assert_eq!([1, 5, 6].map(end_of_block), [4, 5, 9]);
}
