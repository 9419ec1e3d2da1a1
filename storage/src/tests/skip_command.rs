//! Tests of skipping a command by order of an operator, with the power cut at every step.

use std::assert_matches;

use super::*;
use crate::identifiers::Incarnation;
use crate::inspect::{NotSkippable, ReadOnly, Skippable, inspect_in, skippable};
use crate::record::{KIND_COMMAND, KIND_SKIPPED, skipped_session};
use crate::simulated::memory::{Fault, Loss};

/// A directory whose log has 40 commands. Many headers lie in two sectors, and 21 to 39 are a run.
fn directory() -> Memory {
    let (memory, mut log) = new_log();
    let mut peers = log.known_peers();
    peers
        .record(&[(NodeId(1), Incarnation(10)), (NodeId(3), Incarnation(30))])
        .expect("written");
    log.append_some(20, 2, 100);
    log.append_runs(19, 2, 100);
    log.append_some(1, 2, 100);
    log.flush();
    log.close().expect("closed");
    memory
}

fn new_log() -> (Memory, Log<Memory>) {
    let memory = Memory::new(1);
    let log = open(&memory);
    (memory, log)
}

fn found(memory: &Memory, index: u64) -> Result<Skippable, NotSkippable> {
    let dir = ReadOnly::of(memory.clone());
    let inspection = inspect_in(&dir).expect("it can be read");
    skippable(memory, &inspection, index, None)
}

fn order(memory: &Memory, index: u64) -> crate::SkipCommand {
    match found(memory, index) {
        Ok(Skippable::Command { order, .. } | Skippable::NotReceived { order, .. }) => order,
        other => panic!("{other:?}"),
    }
}

fn kinds(log: &Log<Memory>) -> Vec<u8> {
    let slice = |index| log.reader().slice(index, index, 1).expect("it is there");
    let kind = |index| slice(index).records().next().expect("a record").header.kind;
    (log.first()..=log.last()).map(kind).collect()
}

#[test]
fn a_skipped_command_keeps_its_place_and_its_bytes_through_any_power_cut() {
    let before = open(&directory()).known_peers().history();
    for index in [1, 7, 8, 21, 33, 39, 40] {
        let (mut steps, mut unfinished) = (0, 0);
        loop {
            let memory = directory();
            let order = order(&memory, index);
            memory.fail_at(memory.steps() + steps, Fault::PowerOff);
            let is_ordered = order.order(&memory).is_ok();
            let is_done = is_ordered && try_open(&memory).is_ok();
            for seed in 0..8 {
                let left = memory.power_cut(Loss::Random(seed));
                let names = left.list("").expect("listed");
                unfinished += u32::from(names.contains(&"skip".into()));
                let (log, recovered) = try_open(&left).expect("sound");
                assert_eq!((recovered.last_index, recovered.data_loss), (40, None));
                let is_skipped = kinds(&log)[index as usize - 1] == KIND_SKIPPED;
                assert!(is_skipped || !is_ordered, "step {steps}");
                let mut kinds = kinds(&log);
                kinds.retain(|kind| *kind != KIND_COMMAND);
                assert_eq!(kinds.len(), usize::from(is_skipped), "no other one");
                for at in 1..=40 {
                    let slice = log.reader().slice(at, at, 1).expect("it is there");
                    let record = slice.records().next().expect("a record");
                    assert_eq!(record.payload, payload(at, 2, 100));
                }
                // The group has its new number only with the skipped command.
                let peers = log.known_peers();
                assert_eq!(
                    peers.list(),
                    [(NodeId(1), Incarnation(10)), (NodeId(3), Incarnation(30))]
                );
                assert_eq!(peers.history() != before, is_skipped);
            }
            if is_done {
                break;
            }
            steps += 1;
        }
        assert!(steps >= 8 && unfinished > 8, "{steps} {unfinished}");
    }
}

#[test]
fn the_number_of_the_group_tells_which_commands_are_skipped() {
    let skip = |indexes: &[u64]| {
        let memory = directory();
        for index in indexes {
            order(&memory, *index).order(&memory).expect("written");
            drop(open(&memory));
            assert_matches!(found(&memory, *index), Ok(Skippable::Skipped));
        }
        open(&memory).known_peers().history()
    };
    // 50 is after the end of this log: the node gets the command from the others.
    assert_eq!(skip(&[7, 9, 50]), skip(&[50, 9, 7]));
    let all = [skip(&[7]), skip(&[9]), skip(&[7, 9]), skip(&[50])];
    for (at, one) in all.iter().enumerate() {
        assert!(!all[..at].contains(one), "{all:x?}");
    }
}

#[test]
fn only_a_command_that_this_node_has_not_applied_can_be_skipped() {
    let memory = directory();
    let mut log = open(&memory);
    let header = Header {
        kind: 2,
        ..header(41, 2)
    };
    let mut batch = Vec::new();
    encode_into(&mut batch, &header, &[]);
    log.append(&batch, 41, 41).expect("appended");
    log.flush();
    log.close().expect("closed");
    assert_matches!(found(&memory, 41), Err(NotSkippable::NoCommand { kind: 2 }));
    let mut log = open(&memory);
    log.snapshot_durable().expect("taken");
    log.close().expect("closed");
    for index in [7, 40] {
        let error = found(&memory, index).expect_err("it is in the snapshot");
        assert_matches!(error, NotSkippable::Applied { snapshot: 41 }, "{error}");
    }
}

#[test]
fn a_skipped_entry_names_its_session_and_a_run_names_only_one() {
    let skip = |memory: &Memory, index, session| {
        let inspection = inspect_in(&ReadOnly::of(memory.clone())).expect("it can be read");
        let found = skippable(memory, &inspection, index, session);
        let Ok(Skippable::Command { order, .. }) = found else {
            panic!("{found:?}");
        };
        order.order(memory).expect("written");
        let log = open(memory);
        let named = (1..=40).filter_map(|at| {
            let slice = log.reader().slice(at, at, 1).expect("it is there");
            let (header, _) = slice.entries().next().expect("an entry");
            let session = skipped_session(&header);
            Some((at, session?))
        });
        let outcome = (Vec::from_iter(named), log.known_peers().history());
        log.close().expect("closed");
        outcome
    };
    for index in [7, 21, 33] {
        let sessions = [None, Some(5), Some(6)];
        let [plain, five, six] = sessions.map(|session| skip(&directory(), index, session));
        assert_eq!((plain.0, five.0), (vec![], vec![(index, 5)]));
        assert!(
            plain.1 != five.1 && five.1 != six.1,
            "they refuse each other"
        );
    }
    let memory = directory();
    skip(&memory, 21, Some(5));
    assert_eq!(skip(&memory, 22, Some(6)).0, [(21, 5)]);
    assert_eq!(skip(&memory, 40, Some(6)).0, [(21, 5), (40, 6)]);
}
