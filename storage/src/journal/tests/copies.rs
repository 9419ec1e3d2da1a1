//! Tests of directories that mix the files of several moments, as a careless copy leaves them, and
//! of a tool's view before a start.

use std::assert_matches;

use super::*;
use crate::inspect::{Outcome, ReadOnly, inspect_in};

/// Puts the journal of `from` into `to`, in place of the one there.
fn put_journal(from: &Memory, to: &Memory) {
    for name in NAMES {
        let bytes = content(from, name);
        let file = to.create(name, bytes.len() as u64).expect("created");
        file.write_at(0, &bytes).expect("written");
        file.sync().expect("flushed");
    }
    to.sync_dir("").expect("flushed");
}

fn content(memory: &Memory, name: &str) -> Vec<u8> {
    let file = memory.open(name).expect("it is there");
    let mut bytes = vec![0; file.length().expect("its length") as usize];
    file.read_at(0, &mut bytes).expect("read");
    bytes
}

/// The files as they are now, with the journal of an earlier moment.
fn mixed(now: &Memory, earlier: &Memory) -> Memory {
    let left = now.power_cut(Loss::Nothing);
    put_journal(earlier, &left);
    left
}

/// Checks that a start refuses the journal for this reason, and has written to no log.
#[track_caller]
fn assert_refused_as(left: &Memory, reason: &str) {
    let logs = || [SEGMENT, "group-1/meta"].map(|name| content(left, name));
    let before = logs();
    assert_refused(left, NAMES[0]);
    let error = replay(left).expect_err("refused").to_string();
    assert!(error.contains(reason), "{error}");
    assert!(logs() == before, "the log was changed");
}

/// A host that has stopped with a journal, and runs again with another one.
fn second_epoch() -> (Memory, Memory, Vec<Group>) {
    let first = journaled().0.power_cut(Loss::All);
    let memory = first.power_cut(Loss::Nothing);
    let mut groups = open_all(&memory).expect("they open");
    for at in 0..9 {
        groups[at % 3].commit(1, 200).expect("durable");
    }
    (first, memory, groups)
}

#[test]
fn a_journal_that_was_written_back_before_is_dropped_wherever_the_power_fails() {
    let (first, memory, groups) = second_epoch();
    groups[0].log.dir.journal().close().expect("closed");
    for step in 0.. {
        let left = mixed(&memory, &first);
        assert!(!verify(&left).expect("sound"), "it has nothing to replay");
        left.fail_at(left.steps() + step, Fault::PowerOff);
        let outcome = replay(&left);
        for loss in [Loss::All, Loss::Random(step)] {
            judge(&groups, &left.power_cut(loss), &format!("step {step}"));
        }
        if outcome.is_ok() {
            assert!(step > 5 && files(&left).is_empty(), "{step} steps");
            break;
        }
    }
}

#[test]
fn the_end_of_an_epoch_survives_a_failure_at_any_step() {
    for fault in [Fault::PowerOff, Fault::Io] {
        for step in 0.. {
            let (_, memory, groups) = second_epoch();
            memory.fail_at(memory.steps() + step, fault);
            let closed = groups[0].log.dir.journal().close();
            for loss in [Loss::All, Loss::Nothing, Loss::Random(step)] {
                let story = format!("{fault:?} at step {step}");
                judge(&groups, &memory.power_cut(loss), &story);
            }
            if closed.is_ok() {
                assert!(step > 8, "only {step} steps");
                break;
            }
        }
    }
}

#[test]
fn a_replay_needs_no_free_space() {
    let (memory, groups) = journaled();
    let left = memory.power_cut(Loss::All);
    left.set_capacity(Some(0));
    replay(&left).expect("replayed");
    left.set_capacity(None);
    judge(&groups, &left, "full");
}

#[test]
fn a_live_epoch_needs_its_own_journal() {
    let (first, memory, _groups) = second_epoch();
    // Nothing in the logs shows that the journal is old.
    let left = memory.power_cut(Loss::All);
    put_journal(&first, &left);
    assert_refused_as(&left, "another journal is in the place");
    NAMES.iter().for_each(|name| drop(left.remove(name)));
    let error = open_all(&left).err().expect("refused").to_string();
    assert!(
        error.contains("the journal of its host is missing"),
        "{error}"
    );
}

#[test]
fn a_journal_of_a_later_epoch_or_another_directory_is_refused() {
    let (first, second, _groups) = second_epoch();
    let foreign = Memory::new(2);
    let mut groups = open_all(&foreign).expect("new directories");
    (0..3).for_each(|_| groups[0].commit(1, 8).expect("durable"));
    replay(&first).expect("replayed");
    for other in [second, foreign] {
        assert_refused_as(&mixed(&first, &other), "from another directory");
    }
}

#[test]
fn either_copy_of_the_last_epoch_is_enough() {
    let (memory, groups) = journaled();
    for damaged in [&[20][..], &[4096 + 20], &[20, 4096 + 20]] {
        let left = memory.power_cut(Loss::All);
        let flip = |bytes: &mut [u8]| damaged.iter().for_each(|at| bytes[*at] ^= 1);
        left.damage(epoch::NAME, flip).expect("damaged");
        if damaged.len() == 2 {
            assert_refused(&left, epoch::NAME);
            left.remove(epoch::NAME).expect("as the error says");
        }
        judge(&groups, &left, &format!("{damaged:?}"));
    }
}

#[test]
fn a_journal_of_an_earlier_moment_of_the_same_epoch_is_refused() {
    type Later = fn(&mut Group);
    let ways: [Later; 3] = [
        |group| (0..2).for_each(|_| group.commit(1, 8).expect("durable")),
        |group| {
            for term in 3..5 {
                group.log.vote_for(term, 1);
                group.log.flush();
            }
        },
        |group| {
            group.log.truncate_after(2).expect("truncated");
            group.append(1, 2, 900).expect("written");
            group.log.flush();
        },
    ];
    for (way, later) in ways.into_iter().enumerate() {
        let (memory, mut groups) = journaled();
        if way == 1 {
            groups[0].log.vote_for(2, 1);
            groups[0].log.flush();
        }
        let earlier = memory.power_cut(Loss::Nothing);
        later(&mut groups[0]);
        assert_refused_as(&mixed(&memory, &earlier), "the journal is older than");
    }
}

/// Such a journal looks like one whose last batch is torn.
#[test]
fn a_journal_that_lacks_one_flush_overwrites_nothing_of_it() {
    // In the sector of the marker, beyond it, and in the next segment.
    for (before, len) in [(0, 8), (0, 3000), (3, 4000)] {
        let (memory, mut groups) = journaled();
        (0..before).for_each(|_| groups[0].commit(1, 2000).expect("durable"));
        for term in 2..4 {
            groups[0].log.vote_for(term, 1);
            groups[0].log.flush();
        }
        let earlier = memory.power_cut(Loss::Nothing);
        groups[0].log.vote_for(4, 1);
        groups[0].commit(1, len).expect("durable");
        assert_eq!(groups[0].log.segments.len(), 1 + usize::from(before > 0));
        let left = mixed(&memory, &earlier);
        judge(&groups, &left, &format!("{len} bytes"));
        assert_eq!(open(&left.folder("group-1")).vote().term, 4);
    }
}

#[test]
fn entries_that_were_set_aside_are_not_replayed_into_a_later_log() {
    let left = journaled().0.power_cut(Loss::Nothing);
    move_log(&left, "group-1", "away");
    replay(&left).expect("replayed");
    // As a release does that does not know the flag.
    crate::files::needs_journal::clear_if(&left, "away/", |_| true).expect("cleared");
    let mut log = open(&left.folder("away"));
    log.append_some(2, 1, 8);
    log.close().expect("closed");
    let refused = replay_set_aside(&left, &left.folder("away"));
    let error = refused.expect_err("they are old").to_string();
    assert!(error.contains("the journal is older than"), "{error}");
}

#[test]
fn a_log_in_use_gets_no_entries() {
    let left = journaled().0.power_cut(Loss::All);
    let before = content(&left, SEGMENT);
    let _running = left.folder("group-3").lock("LOCK").expect("free");
    let refused = replay(&left);
    assert_matches!(refused, Err(StorageError::Locked { .. }));
    assert!(content(&left, SEGMENT) == before, "a log was changed");
}

#[test]
fn an_overlay_shows_what_a_start_finds() {
    let mut differences = 0;
    for step in (0..400).step_by(7) {
        let memory = Memory::new(1);
        let mut groups = open_all(&memory).expect("new directories");
        memory.fail_at(memory.steps() + step, Fault::PowerOff);
        let _ = story(&mut groups);
        let left = memory.power_cut(Loss::Random(step));
        let pending = Pending::read(&left).expect("sound");
        let last_of = |outcome| match outcome {
            Outcome::Opens { last, .. } => Some(last),
            _ => None,
        };
        let shown = ["group-1", "group-2", "group-3"].map(|name| {
            let overlay = pending.overlay(left.folder(name)).expect("sound");
            let with = inspect_in(&ReadOnly::of(overlay)).expect("read");
            let without = inspect_in(&ReadOnly::of(left.folder(name))).expect("read");
            let last = last_of(with.alone);
            differences += usize::from(last != last_of(without.alone));
            last
        });
        assert_eq!(left.counts().writes, 0);
        let found = open_all(&left).expect("they open");
        let found: Vec<_> = found.iter().map(|group| Some(group.log.last())).collect();
        assert_eq!(shown[..], found, "step {step}");
    }
    assert!(differences > 20, "the journal mattered {differences} times");
}

#[test]
fn a_replay_brings_the_commit_index_back_and_keeps_a_higher_one() {
    let (_, memory, mut groups) = second_epoch();
    let log = &mut groups[0].log;
    let last = log.last();
    log.save_commit(last - 1).expect("written");
    assert!(log.start_idle_sync().expect("started"));
    log.wait_flush().expect("flushed");
    log.save_commit(last).expect("written");
    for (loss, committed) in [(Loss::All, last - 1), (Loss::Nothing, last)] {
        let groups = open_all(&memory.power_cut(loss)).expect("they open");
        assert_eq!(groups[0].log.committed(), committed);
    }
}
