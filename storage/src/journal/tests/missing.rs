//! Tests that a log knows whether it needs a journal, whichever other files are missing.

use super::*;
use crate::files::needs_journal;
use crate::inspect::{Outcome, ReadOnly, inspect_in};
use crate::journal::epoch::LastEpoch;

const FOLDERS: [&str; 3] = ["group-1", "group-2", "group-3"];

/// Removes the journal's files, as `rm journal-*` does.
fn remove_journal(memory: &Memory) {
    for name in memory.list("").expect("listed") {
        memory.remove(&name).expect("removed");
    }
    memory.sync_dir("").expect("flushed");
}

fn open_alone(memory: &Memory, folder: &str) -> Result<Log<Memory>, StorageError> {
    try_open(&memory.folder(folder)).map(|(log, _)| log)
}

fn open_after_loss(dir: &Memory) -> Result<(Log<Memory>, crate::Recovered), StorageError> {
    let accept_data_loss = true;
    Log::open(
        dir.clone(),
        Options {
            accept_data_loss,
            ..small()
        },
        CLUSTER,
        GROUP,
        NODE,
    )
}

/// Checks that each folder by itself has all that was acknowledged, or is refused. Returns how many
/// are refused.
fn judge_without_journal(groups: &[Group], left: &Memory, story: &str) -> usize {
    let mut refused = 0;
    for (group, folder) in groups.iter().zip(FOLDERS) {
        let shown = inspect_in(&ReadOnly::of(left.folder(folder))).expect("read");
        let opened = open_alone(left, folder);
        let is_refused = matches!(shown.alone, Outcome::Refused(_));
        assert_eq!(is_refused, opened.is_err(), "{story}: {:?}", shown.alone);
        match opened {
            Ok(log) => {
                let contents = log.contents();
                let has_all = group.acknowledged.iter().all(|one| contents.contains(one));
                assert!(has_all, "{story}: {folder} has only {contents:?}");
            }
            Err(error) => {
                let text = error.to_string();
                assert!(text.contains(needs_journal::MISSING), "{story}: {text}");
                refused += 1;
            }
        }
    }
    refused
}

#[test]
fn a_log_is_complete_or_misses_its_journal_wherever_the_power_fails() {
    let mut refused = 0;
    for step in 0.. {
        let memory = Memory::new(1);
        let mut groups = open_all(&memory).expect("new directories");
        memory.fail_at(memory.steps() + step, Fault::PowerOff);
        // Each log sets its flag. The first one clears it by itself and sets it again, and the
        // journal clears all three.
        let mut story = || {
            (0..9).try_for_each(|at| groups[at % 3].commit(1, 900))?;
            groups[0].log.sync_idle()?;
            (0..2).try_for_each(|_| groups[0].commit(1, 900))
        };
        let has_ended = story().is_ok() && groups[0].log.dir.journal().close().is_ok();
        for loss in [Loss::All, Loss::Random(step)] {
            let story = format!("step {step}, {loss:?}");
            judge(&groups, &memory.power_cut(loss), &story);
            let count = judge_without_journal(&groups, &memory.power_cut(loss), &story);
            assert!(count == 0 || !has_ended, "a clean end needs no journal");
            refused += count;
        }
        if has_ended {
            break;
        }
    }
    assert!(refused > 100, "only {refused} were refused");
}

#[test]
fn a_replay_clears_a_flag_only_when_its_log_is_complete() {
    let (memory, mut groups) = journaled();
    // The second and third log keep their flags, and have no entries.
    let inner = groups[0].log.dir.journal().0.clone();
    (0..2).for_each(|_| inner.sync_idle());
    groups[0].commit(1, 900).expect("durable");
    for step in 0.. {
        let left = memory.power_cut(Loss::All);
        left.fail_at(step, Fault::PowerOff);
        let has_ended = replay(&left).is_ok();
        for loss in [Loss::All, Loss::Random(step)] {
            let story = format!("step {step}, {loss:?}");
            judge(&groups, &left.power_cut(loss), &story);
            let refused = judge_without_journal(&groups, &left.power_cut(loss), &story);
            assert!(refused == 3 || step > 0, "{refused} need the journal");
            assert!(refused == 0 || !has_ended, "{refused} still need it");
        }
        if has_ended {
            break;
        }
    }
}

fn move_journal(memory: &Memory, from: &str, to: &str) {
    for name in NAMES {
        let moved = memory.rename(&format!("{from}{name}"), &format!("{to}{name}"));
        moved.expect("moved");
    }
}

#[test]
fn a_refused_log_opens_when_its_journal_is_back() {
    let (memory, groups) = journaled();
    let left = memory.power_cut(Loss::All);
    move_journal(&left, "", "away/");
    assert!(open_all(&left).is_err());
    move_journal(&left, "away/", "");
    judge(&groups, &left, "it is back");
}

#[test]
fn a_journal_that_returns_after_a_later_epoch_completes_only_the_logs_that_wait_for_it() {
    let (memory, mut groups) = journaled();
    let left = memory.power_cut(Loss::All);
    move_journal(&left, "", "away/");
    left.sync_dir("away").expect("flushed");
    // The first log accepts its loss, and goes on with another journal.
    let (mut log, _) = open_after_loss(&left.folder("group-1")).expect("it opens");
    log.end_loss_recovery().expect("removed");
    drop(log);
    let journal = Journal::start(left.clone(), SMALL).expect("it needs no thread");
    let log = open(&Journaled::new(
        left.folder("group-1"),
        Some(journal.clone()),
    ));
    groups[0] = Group {
        acknowledged: log.contents(),
        written: log.contents(),
        log,
    };
    (0..9).for_each(|_| groups[0].commit(1, 200).expect("durable"));
    journal.close().expect("closed");

    let left = left.power_cut(Loss::Nothing);
    let last = LastEpoch::read(&left).expect("read").expect("an epoch");
    assert_eq!((last.epoch.number, last.has_ended), (2, true));
    move_journal(&left, "away/", "");
    judge(&groups, &left, "it is back");
}

#[test]
fn a_copy_of_a_log_does_not_keep_the_flag_of_the_original_set() {
    let (memory, groups) = journaled();
    // The logs keep their flags, and have no entries.
    (0..2).for_each(|_| groups[0].log.dir.journal().0.sync_idle());
    let left = memory.power_cut(Loss::All);
    for name in ["identity", "meta"] {
        let file = left.open(&format!("group-1/{name}")).expect("it is there");
        let mut bytes = vec![0; file.length().expect("its length") as usize];
        file.read_at(0, &mut bytes).expect("read");
        let copy = left.create(&format!("copy/{name}"), bytes.len() as u64);
        copy.expect("created").write_at(0, &bytes).expect("written");
    }
    judge(&groups, &left, "beside a copy");
}

#[test]
fn an_unreadable_flag_counts_as_a_missing_journal() {
    let left = journaled().0.power_cut(Loss::All);
    remove_journal(&left);
    let made = left.make_unreadable("group-1/meta", needs_journal::AT);
    made.expect("it is there");
    let (_, found) = open_after_loss(&left.folder("group-1")).expect("it opens");
    assert_eq!(found.data_loss.expect("it lacks data").upto, u64::MAX);
}

#[test]
fn entries_that_were_set_aside_are_missed_too() {
    let (memory, groups) = journaled();
    let left = memory.power_cut(Loss::All);
    move_log(&left, "group-1", "away");
    replay(&left).expect("replayed");
    move_log(&left, "away", "group-1");
    let overlay = Pending::read(&left).and_then(|all| all.overlay(left.folder("group-1")));
    let shown = inspect_in(&ReadOnly::of(overlay.expect("sound"))).expect("read");
    assert_eq!(shown.damage(), [""; 0]);
    remove_journal(&left);
    assert_eq!(judge_without_journal(&groups, &left, "removed"), 1);
}

#[test]
fn a_replayed_file_of_entries_whose_name_returns_lets_no_log_miss_its_journal() {
    let left = journaled().0.power_cut(Loss::All);
    move_log(&left, "group-1", "away");
    replay(&left).expect("replayed");
    move_log(&left, "away", "group-1");
    let name = files(&left).pop().expect("the entries were set aside");
    let mut groups = open_all(&left).expect("they open");
    for at in 0..9 {
        groups[at % 3].commit(1, 900).expect("durable");
    }
    // The logs keep their flags, and the journal has no entries for them.
    sync_until_clean(&groups[0].log.dir.journal().0);
    let left = left.power_cut(Loss::Nothing);
    assert!(!verify(&left).expect("sound"));
    assert!(needs_journal::read(&left, "group-1/").is_ok_and(|flag| flag.is_some()));
    let replayed = format::header(format::State::Empty);
    let file = left.create(&name, replayed.len() as u64).expect("created");
    file.write_at(0, &replayed).expect("written");
    let found = open_all(&left).expect("nothing is missing");
    assert_eq!(found[0].log.contents(), groups[0].acknowledged);
}

#[test]
fn a_node_with_peers_opens_and_never_forgets_the_loss() {
    let memory = journaled().0.power_cut(Loss::All);
    remove_journal(&memory);
    for step in 0.. {
        let left = memory.power_cut(Loss::All);
        left.fail_at(step, Fault::PowerOff);
        let has_ended = open_after_loss(&left.folder("group-1")).is_ok();
        for loss in [Loss::All, Loss::Random(step)] {
            let dir = left.power_cut(loss).folder("group-1");
            let (mut log, found) = open_after_loss(&dir).expect("it opens");
            let loss = found.data_loss.expect("it lacks data");
            assert_eq!((loss.upto, loss.vote_lost), (u64::MAX, true), "step {step}");
            log.end_loss_recovery().expect("removed");
            drop(log);
            assert_eq!(try_open(&dir).expect("it opens").1.data_loss, None);
        }
        if has_ended {
            assert!(step > 6, "only {step} steps");
            break;
        }
    }
}

#[test]
fn a_log_that_was_dropped_opens_again_beside_its_running_journal() {
    let (memory, mut groups) = journaled();
    let dir = groups[0].log.dir.clone();
    let acknowledged = groups.remove(0).acknowledged;
    assert_eq!(open(&dir).contents(), acknowledged);
    let alone = open_alone(&memory.power_cut(Loss::All), "group-1");
    assert_eq!(alone.expect("it has left").contents(), acknowledged);
}

/// Rewrites `journal-run` as f7023cfe does.
fn as_by_the_release(memory: &Memory, has_ended: bool) {
    let mut last = LastEpoch::read(memory).expect("read").expect("an epoch");
    (last.has_flags, last.has_ended) = (false, has_ended);
    last.write(memory).expect("written");
}

#[test]
fn a_journal_whose_logs_have_no_flags_is_missed_by_the_host() {
    let left = journaled().0.power_cut(Loss::All);
    as_by_the_release(&left, false);
    NAMES.iter().for_each(|name| drop(left.remove(name)));
    assert_refused(&left, NAMES[0]);
}

#[test]
fn flags_that_an_older_release_has_left_after_its_replay_are_cleared() {
    let (memory, groups) = journaled();
    let left = memory.power_cut(Loss::Nothing);
    as_by_the_release(&left, true);
    NAMES.iter().for_each(|name| drop(left.remove(name)));
    replay(&left).expect("replayed");
    assert_eq!(judge_without_journal(&groups, &left, "upgraded again"), 0);
}

/// After a failed flush the page cache shows a cleared flag, and the disk still has it.
#[test]
fn a_flag_whose_clearing_has_failed_does_not_return_after_a_power_failure() {
    for closes_journal in [false, true] {
        let (memory, mut groups) = journaled();
        let dir = groups[0].log.dir.clone();
        // The logs keep their flags, and have no entries.
        (0..2).for_each(|_| dir.journal().0.sync_idle());
        memory.fail_next_flush("group-1/meta").expect("it is there");
        dir.leave_journal().expect_err("the flush fails");
        if closes_journal {
            dir.journal().close().expect("closed");
        }
        let acknowledged = groups[0].acknowledged.clone();
        groups.clear();
        replay(&memory).expect("replayed");
        let log = open_alone(&memory.power_cut(Loss::All), "group-1");
        assert_eq!(log.expect("it needs no journal").contents(), acknowledged);
    }
}
