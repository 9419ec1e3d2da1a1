//! Tests of new directories that replace a lost one (`Options::replaces`).

use super::rot::{Opened, open_with, synced_log};
use super::*;
use crate::simulated::memory::{Fault, Loss};

fn open_replacement(dir: &Memory) -> Opened {
    let options = Options {
        accept_data_loss: true,
        replaces: true,
        ..small()
    };
    Log::open(dir.clone(), options, CLUSTER, GROUP, NODE)
}

#[test]
fn a_replacement_directory_starts_loss_recovery() {
    let mut steps = 0;
    loop {
        let memory = Memory::new(5);
        memory.fail_at(memory.steps() + steps, Fault::PowerOff);
        let made = open_replacement(&memory);
        let is_made = made.is_ok();
        if let Ok((_, found)) = &made {
            assert!(found.is_new);
        }
        drop(made);
        for seed in 0..8 {
            // Wherever it stopped, the next start either creates the directory again, or finds it
            // in loss recovery.
            let left = memory.power_cut(Loss::Random(seed));
            let (_, found) = open_replacement(&left).expect("it is made anew, or there");
            let loss = found.data_loss.expect("it heals");
            assert_eq!((loss.upto, loss.vote_lost), (u64::MAX, true), "{steps}");
            assert!(loss.replaces && loss.damage.is_empty(), "{steps}: {loss:?}");
            assert_eq!((found.vote.term, found.last_index), (0, 0));
        }
        if is_made {
            break;
        }
        steps += 1;
    }
    assert!(steps >= 10, "only {steps} steps");
}

#[test]
fn an_existing_directory_is_not_declared_lost() {
    let (memory, log) = synced_log();
    let last = log.last();
    drop(log);
    let (_, found) = open_replacement(&memory).expect("sound");
    assert_eq!((found.data_loss, found.last_index), (None, last));
    assert!(!found.is_new);
}

#[test]
fn without_the_option_a_new_directory_begins_no_loss_recovery() {
    let mut unfinished = 0;
    for step in 0.. {
        let memory = Memory::new(5);
        memory.fail_at(memory.steps() + step, Fault::PowerOff);
        let is_made = open_replacement(&memory).is_ok();
        let left = memory.power_cut(Loss::Nothing);
        let (_, found) = open_with(&left, true).expect("it is made anew, or there");
        assert_eq!(found.data_loss.is_some(), !found.is_new, "step {step}");
        unfinished += u64::from(found.is_new);
        if is_made {
            break;
        }
    }
    assert!(unfinished > 3, "only {unfinished}");
}

#[test]
fn loss_recovery_lasts_across_restarts_until_it_is_complete() {
    let memory = Memory::new(5);
    drop(open_replacement(&memory).expect("made"));
    let (mut log, found) = open_with(&memory, true).expect("sound");
    assert!(found.data_loss.expect("it heals still").replaces);
    log.end_loss_recovery().expect("forgotten");
    drop(log);
    let (_, found) = open_replacement(&memory.power_cut(Loss::All)).expect("sound");
    assert_eq!(found.data_loss, None);
}
