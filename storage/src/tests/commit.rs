//! Tests that the stored commit index outlasts a process, and never applies to other records.

use super::*;
use crate::files::commit::{AT, Commit};
use crate::files::meta::{META_NAME, SLOT_STEP};
use crate::log::segment::{RECORDS_AT, segment_name};
use crate::simulated::memory::{Fault, Loss};

/// A log after an idle sync, with the records 1 to 5 of term 1 and 6 to 10 of term 2, committed up
/// to this one.
fn committed_to(index: u64) -> (Memory, Log<Memory>) {
    let memory = Memory::new(1);
    let mut log = open(&memory);
    log.append_some(5, 1, 100);
    log.append_some(5, 2, 100);
    log.flush();
    log.save_commit(index).expect("written");
    log.sync_idle().expect("settled");
    (memory, log)
}

fn after(memory: &Memory, loss: Loss) -> u64 {
    open(&memory.power_cut(loss)).committed()
}

#[test]
fn the_commit_index_needs_no_flush_and_is_durable_after_an_idle_sync() {
    let (memory, mut log) = committed_to(0);
    assert_eq!(after(&memory, Loss::All), 0);
    assert!(log.save_commit(4).expect("written") && !log.is_dirty());
    assert_eq!(
        (after(&memory, Loss::Nothing), after(&memory, Loss::All)),
        (4, 0)
    );
    assert!(log.start_idle_sync().expect("started"));
    log.wait_flush().expect("flushed");
    assert_eq!(after(&memory, Loss::All), 4);
    assert!(!log.save_commit(3).expect("nothing to do"));
    assert!(!log.start_idle_sync().expect("nothing to do"));
    log.save_commit(8).expect("written");
    log.close().expect("closed");
    assert_eq!(after(&memory, Loss::All), 8);
}

#[test]
fn only_durable_records_count_as_committed_also_inside_a_run() {
    let (memory, mut log) = committed_to(0);
    log.append_runs(5, 3, 20);
    log.save_commit(13).expect("written");
    assert_eq!(log.committed(), 10);
    log.flush();
    log.save_commit(13).expect("written");
    assert_eq!(after(&memory, Loss::Nothing), 13);
}

#[test]
fn a_damaged_commit_index_counts_as_none() {
    let (memory, _log) = committed_to(8);
    for at in 0..32 {
        let left = memory.power_cut(Loss::All);
        let flip = |bytes: &mut [u8]| bytes[AT as usize + at] ^= 1;
        left.damage(META_NAME, flip).expect("damaged");
        let (log, found) = try_open(&left).expect("it opens");
        assert_eq!((log.committed(), found.data_loss), (0, None), "byte {at}");
    }
}

#[test]
fn an_unreadable_page_in_its_folio_costs_the_commit_index_only_if_it_has_it() {
    let (memory, _log) = committed_to(8);
    for (at, kept) in [(AT, 0), (SLOT_STEP, 8)] {
        let left = memory.power_cut(Loss::All);
        left.set_folio_order(1);
        left.make_unreadable(META_NAME, at).expect("it is there");
        let mut log = open(&left);
        assert_eq!(log.committed(), kept);
        assert!(log.save_commit(9).expect("written"));
    }
}

#[test]
fn the_commit_index_does_not_apply_to_records_in_the_place_of_damaged_ones() {
    let (memory, _log) = committed_to(10);
    let left = memory.power_cut(Loss::All);
    let eighth = RECORDS_AT as usize + batch(1, 7, 1, 100).len();
    let flip = |bytes: &mut [u8]| bytes[eighth + 60] ^= 1;
    left.damage(&segment_name(1), flip).expect("damaged");
    let accepting = Options {
        accept_data_loss: true,
        ..small()
    };
    let (mut log, _) = Log::open(left.clone(), accepting, CLUSTER, GROUP, NODE).expect("it heals");
    assert_eq!((log.last(), log.committed()), (7, 7));
    log.append_some(5, 2, 50);
    log.flush();
    assert_eq!(after(&left, Loss::All), 7);
}

/// An earlier release replaces records, and leaves the commit index as it is.
#[test]
fn the_commit_index_does_not_apply_to_records_of_another_term() {
    let (memory, log) = committed_to(0);
    let stale = Commit { index: 8, term: 3 };
    stale.write(&log.meta.file).expect("written");
    assert_eq!(after(&memory, Loss::Nothing), 0);
}

#[test]
fn a_shorter_log_lowers_the_commit_index_wherever_the_power_fails() {
    type Shorten = fn(&mut Log<Memory>) -> Result<(), StorageError>;
    let shorten: [Shorten; 2] = [
        |log| log.truncate_after(7),
        |log| take(&log.snapshots(), 7, 2, 100).and_then(|_| log.reset_to(7, 2)),
    ];
    for shorten in shorten {
        for step in 0.. {
            let (memory, mut log) = committed_to(10);
            memory.fail_at(memory.steps() + step, Fault::PowerOff);
            let done = shorten(&mut log)
                .and_then(|()| log.append(&batch(8, 12, 2, 50), 8, 12))
                .and_then(|()| log.close());
            for seed in 0..8 {
                let log = open(&memory.power_cut(Loss::Random(seed)));
                let eighth = log.reader().slice(8, 8, 1);
                let is_old = eighth.is_some_and(|slice| slice.as_ref() == batch(8, 8, 2, 100));
                assert!(
                    log.committed() <= if is_old { 10 } else { 7 },
                    "step {step}"
                );
                assert!(done.is_err() || log.committed() == 7);
            }
            if done.is_ok() {
                break;
            }
        }
    }
}
