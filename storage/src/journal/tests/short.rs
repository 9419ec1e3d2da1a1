//! Tests of a single log, whose short flushes are direct writes of the journal.

use std::time::Instant;

use super::*;
use crate::backend::direct::WriteOutcome;
use crate::journal::state::{JournalState, ThreadState};
use crate::tests::warnings::count_lines;
use crate::{Env, FlushBackend, FlushState, SharedDisk};

/// A log uses this journal after a few flushes of up to 4 KiB. 29 such flushes fill a file.
const FOR_FEW: JournalOptions = JournalOptions {
    file_bytes: 128 << 10,
    from_logs: 4,
};

fn open_few(memory: &Memory) -> Vec<Group> {
    open_with(memory, FOR_FEW).expect("they open")
}

/// The first log has just made its first direct write.
fn busy() -> (Memory, Vec<Group>) {
    let memory = Memory::new(1);
    let mut groups = open_few(&memory);
    for _ in 0..9 {
        groups[0].commit(1, 100).expect("durable");
    }
    assert_eq!(groups[0].log.direct_flushes(), 1);
    (memory, groups)
}

/// Short flushes through several segments and both files of the journal, and each way to leave it.
fn short_story(group: &mut Group) -> Result<(), StorageError> {
    for round in 1..=100 {
        group.commit(1, 500)?;
        match round {
            15 | 45 => {
                group.log.vote_for(round, 1);
                group.commit(1, 8)?;
            }
            20 => group.commit(7, 3000)?, // Too much for a batch.
            35 => (0..4).try_for_each(|_| group.commit(2, 3000))?, // Long ones.
            50 => {
                let kept = group.log.last() - 2;
                group.acknowledged.retain(|(index, _)| *index <= kept);
                group.log.truncate_after(kept)?;
            }
            60 => {
                let index = group.log.durable();
                take(&group.log.snapshots(), index, 1, 100)?;
                let first = group.log.purge_before(index)?;
                group.acknowledged.retain(|(index, _)| *index >= first);
            }
            70 => group.log.sync_idle()?,
            _ => {}
        }
    }
    Ok(())
}

#[test]
fn short_flushes_survive_a_failure_at_any_step() {
    let memory = Memory::new(0);
    let mut groups = open_few(&memory);
    let before = memory.steps();
    short_story(&mut groups[0]).expect("nothing fails");
    judge(&groups, &memory.power_cut(Loss::All), "at the end");
    let direct = groups[0].log.direct_flushes();
    assert!(direct > 70, "only {direct} direct writes");
    for step in 0..memory.steps() - before {
        for fault in [Fault::PowerOff, Fault::Io] {
            let memory = Memory::new(0);
            let mut groups = open_few(&memory);
            memory.fail_at(memory.steps() + step, fault);
            let _ = short_story(&mut groups[0]);
            let left = memory.power_cut(Loss::Random(step));
            judge(&groups, &left, &format!("{fault:?} at step {step}"));
        }
    }
}

#[test]
fn a_short_flush_is_one_write_and_counts_when_that_has_ended() {
    let (memory, mut groups) = busy();
    let group = &mut groups[0];
    group.append(1, 1, 8).expect("written");
    let before = memory.counts();
    memory.hold_flushes(true);
    group.log.start_flush().expect("begun");
    assert_eq!(group.log.poll_flush().expect("sound"), FlushState::Running);
    memory.hold_flushes(false);
    assert_eq!(group.log.poll_flush().expect("sound"), FlushState::Done);
    let after = memory.counts();
    assert_eq!(
        (after.writes - before.writes, after.syncs),
        (1, before.syncs)
    );
    let found = open_few(&memory.power_cut(Loss::All));
    assert_eq!(found[0].log.last(), 10);
}

#[test]
fn the_files_take_turns_without_a_batch_that_waits() {
    let (_, mut groups) = busy();
    for _ in 0..200 {
        groups[0].commit(1, 200).expect("durable");
    }
    assert_eq!(groups[0].log.direct_flushes(), 201);
}

#[test]
fn a_log_with_long_flushes_leaves_the_journal_and_returns_with_short_ones() {
    let (memory, mut groups) = busy();
    let inner = groups[0].log.dir.journal().0.clone();
    for _ in 0..5 {
        groups[0].commit(2, 2500).expect("durable");
    }
    let (before, entries) = (memory.counts(), inner.lock_state().sequence.next());
    groups[0].commit(1, 4200).expect("durable");
    assert_eq!(inner.lock_state().sequence.next(), entries, "no batch");
    assert_eq!(memory.counts().flushes, before.flushes + 1);
    let direct = groups[0].log.direct_flushes();
    for _ in 0..5 {
        groups[0].commit(1, 8).expect("durable");
    }
    assert_eq!(groups[0].log.direct_flushes(), direct + 2);
}

#[test]
fn an_incomplete_direct_write_is_repeated_before_it_counts() {
    let outcomes: [(fn() -> WriteOutcome, u64); 2] = [
        (|| WriteOutcome::Incomplete, 2),
        (|| WriteOutcome::Unsupported, 1),
    ];
    for (outcome, direct) in outcomes {
        for step in 0.. {
            let (memory, mut groups) = busy();
            memory.shorten_next_direct_write(outcome());
            memory.fail_at(memory.steps() + step, Fault::PowerOff);
            let mut commit = || {
                let committed = groups[0].commit(1, 900);
                for loss in [Loss::All, Loss::Random(step)] {
                    judge(&groups, &memory.power_cut(loss), &format!("step {step}"));
                }
                committed
            };
            if commit().and_then(|()| commit()).is_ok() {
                assert_eq!(groups[0].log.direct_flushes(), direct);
                break;
            }
        }
    }
}

#[test]
fn a_failed_direct_write_is_final_for_its_logs_only() {
    let (memory, mut groups) = busy();
    memory.fail_next_flush(NAMES[0]).expect("it is there");
    let error = groups[0].commit(1, 8).expect_err("it fails").to_string();
    assert!(error.contains(NAMES[0]), "{error}");
    groups[0].commit(1, 8).expect_err("it is not repeated");
    for _ in 0..10 {
        groups[1].commit(1, 8).expect("durable");
    }
    judge(&groups, &memory.power_cut(Loss::All), "after the error");
}

#[test]
fn without_direct_writes_or_space_a_single_log_gets_no_journal() {
    let obstacles: [fn(&Memory); 2] = [Memory::refuse_direct_writes, |memory| {
        memory.set_capacity(Some(300 << 10));
    }];
    for obstacle in obstacles {
        let memory = Memory::new(1);
        let mut groups = open_few(&memory);
        obstacle(&memory);
        for _ in 0..30 {
            groups[0].commit(1, 8).expect("durable");
        }
        assert!(files(&memory).is_empty());
        judge(&groups, &memory.power_cut(Loss::All), "without a journal");
    }
    assert_eq!(count_lines("direct writes not used: the file system"), 1);
}

/// The marker of an idle log is a batch of its own. So the last batch, whose damage passes for a
/// torn write, has no record.
#[test]
fn damage_to_the_records_of_an_idle_log_is_repaired_or_noticed() {
    let (memory, mut groups) = busy();
    for _ in 0..6 {
        groups[0].commit(1, 300).expect("durable");
    }
    assert!(groups[0].log.start_idle_sync().expect("begun"));
    groups[0].wait().expect("durable");
    let batches = (0..40 << 10).step_by(4096).map(|at| (NAMES[0], at + 50));
    let records = (4096..groups[0].log.tail as usize).step_by(64);
    let (mut noticed, mut repaired) = (0, 0);
    for (name, at) in batches.chain(records.map(|at| (SEGMENT, at))) {
        for loss in [Loss::All, Loss::Nothing] {
            let left = memory.power_cut(loss);
            let flip = |bytes: &mut [u8]| bytes[at] ^= 1;
            left.damage(name, flip).expect("damaged");
            match open_all(&left) {
                Ok(found) => {
                    assert_eq!(found[0].log.last(), 15, "{name} at {at}");
                    repaired += 1;
                }
                Err(StorageError::Corrupt { .. }) => noticed += 1,
                Err(error) => panic!("{name} at {at}: {error}"),
            }
        }
    }
    assert!(noticed > 20 && repaired > 20, "{noticed}, {repaired}");
}

/// Damage to the last direct write passes for a torn one. So the entries that it declares void
/// still count.
#[test]
fn a_damaged_direct_write_brings_back_no_vote_that_was_replaced_without_the_journal() {
    let (memory, mut groups) = busy();
    let group = &mut groups[0];
    let vote = |group: &mut Group, term| {
        group.log.vote_for(term, 1);
        group.log.flush();
    };
    (1..=4).for_each(|term| vote(group, term));
    // This writes the second copy of the vote.
    group.commit(1, 8).expect("durable");
    let inner = group.log.dir.journal().0.clone();
    inner.sync_idle();
    let direct = group.log.direct_flushes();
    group.commit(1, 8).expect("durable");
    assert_eq!(group.log.direct_flushes(), direct + 1);
    inner.lock_state().status.leave();
    vote(group, 5);
    for at in (0..64 << 10).step_by(4096) {
        let left = memory.power_cut(Loss::All);
        let flip = |bytes: &mut [u8]| bytes[at + 8] ^= 1;
        left.damage(NAMES[0], flip).expect("damaged");
        assert!(!replay::has_entries(&left, "meta"), "at {at}");
        match open_all(&left) {
            Ok(found) => assert_eq!(found[0].log.vote().term, 5, "at {at}"),
            Err(_) => assert_refused(&left, NAMES[0]),
        }
    }
}

/// A log on a real disk. Skips the test if this machine has no direct writes.
fn on_disk(root: &Path) -> Option<(Env, Log<SharedDisk>)> {
    let env = Env::start_with(root, FlushBackend::Auto, FOR_FEW).expect("a flusher");
    let probe = crate::Disk::new(root).create_empty("probe");
    if env.flush_backend() != "io_uring" || !probe.expect("created").takes_direct_writes() {
        skip("the temporary directory has no direct writes through io_uring");
        return None;
    }
    let log = open(&env.disk(root.join("group-1")));
    Some((env, log))
}

/// Makes short flushes until one is a direct write.
fn make_busy(env: &Env, log: &mut Log<SharedDisk>) {
    let start = Instant::now();
    env.submit();
    while log.direct_flushes() == 0 {
        assert!(start.elapsed().as_secs() < 60, "no direct write");
        log.append_some(1, 1, 8);
        log.flush();
    }
}

fn busy_on_disk(root: &Path) -> Option<(Env, Log<SharedDisk>)> {
    let (env, mut log) = on_disk(root)?;
    make_busy(&env, &mut log);
    Some((env, log))
}

#[test]
#[cfg_attr(not(feature = "io-uring"), ignore = "needs io_uring")]
fn a_direct_write_that_no_thread_reaps_stops_neither_other_flushes_nor_the_end() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let Some((env, mut log)) = busy_on_disk(root.path()) else {
        return;
    };
    let submit = |log: &mut Log<SharedDisk>| {
        log.append_some(1, 1, 8);
        log.start_flush().expect("begun");
        env.submit();
    };
    submit(&mut log);
    // As the thread that reuses a segment does, while the log's own one waits for that.
    log.dir.leave_journal().expect("flushed");
    assert_eq!(log.poll_flush().expect("flushed"), FlushState::Done);
    log.append_some(1, 1, 8);
    log.flush(); // Sets the flag again.
    submit(&mut log);
    let last = log.last();
    drop(log);
    env.close().expect("closed");
    assert!(!env.is_flushing() && !root.path().join(NAMES[0]).exists());
    assert_eq!(open(&env.disk(root.path().join("group-1"))).last(), last);
}

#[test]
#[cfg_attr(not(feature = "io-uring"), ignore = "needs io_uring")]
fn an_idle_log_is_written_back_and_wakes_the_journal_again() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let Some((_env, mut log)) = busy_on_disk(root.path()) else {
        return;
    };
    let inner = log.dir.journal().0.clone();
    let wait_until = |is_over: fn(&JournalState<_>) -> bool| {
        let start = Instant::now();
        while !is_over(&inner.lock_state()) {
            assert!(start.elapsed().as_secs() < 60, "it does not settle");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    wait_until(|state| state.thread == ThreadState::Asleep);
    log.append_some(1, 1, 8);
    log.flush();
    assert!(!inner.lock_state().live.is_clean());
    wait_until(|state| state.live.is_clean());
}

#[test]
#[cfg_attr(not(feature = "io-uring"), ignore = "needs io_uring")]
fn a_blocked_background_thread_leaves_few_segments_open() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let Some((_env, mut log)) = busy_on_disk(root.path()) else {
        return;
    };
    let (end, ended) = std::sync::mpsc::channel::<()>();
    let ended = Mutex::new(ended);
    // Ends when the test drops the other side.
    let blocks: Work = Arc::new(move || _ = ended.lock().recv());
    log.dir.in_background(&blocks);
    let (inner, folder) = (log.dir.journal().0.clone(), log.dir.path("log"));
    for _ in 0..120 {
        log.append_some(1, 1, 2000);
        log.flush();
        let open = inner.lock_state().live.files_in(&folder).len();
        assert!(open <= 2, "{open} segments");
    }
    assert!(log.direct_flushes() > 30, "{}", log.direct_flushes());
    drop(end);
}

#[test]
#[cfg_attr(not(feature = "io-uring"), ignore = "needs io_uring")]
fn a_single_log_whose_owner_submits_nothing_flushes_by_itself() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let Some((env, mut log)) = on_disk(root.path()) else {
        return;
    };
    for _ in 0..50 {
        let start = Instant::now();
        log.append_some(1, 1, 8);
        log.start_flush().expect("begun");
        while log.poll_flush().expect("flushed") == FlushState::Running {
            assert!(start.elapsed().as_secs() < 60, "a flush does not end");
            env.reap();
            std::thread::yield_now();
        }
    }
    let inner = log.dir.journal().0.clone();
    assert!(inner.lock_state().status.is_missing());
    // Nothing else has kept it from the journal.
    make_busy(&env, &mut log);
}
