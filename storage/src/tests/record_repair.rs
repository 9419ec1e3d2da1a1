//! Tests that a damaged record of an open log is repaired in place, or left as it is. Nothing gets
//! worse.

use std::assert_matches;

use super::rot::{flip, offset_of, open_with, synced_log};
use super::*;
use crate::Disk;
use crate::log::segment::{RECORDS_AT, segment_name};
use crate::scrub::Scrub;
use crate::scrub::record_repair::{
    NotFetched, RecordRepair, RecordSource, RepairError, RepairedRecords,
};
use crate::simulated::memory::{Fault, Loss};

/// Scrubs until damage is found, or until the pass is complete.
fn until_damage<D: Dir>(scrub: &mut Scrub<D>) -> Option<crate::Damage> {
    loop {
        let step = scrub.step(4096);
        if step.damage.is_some() || step.finished {
            return step.damage;
        }
    }
}

/// Repairs a place with records from `record_source`.
fn repair_place<D: Dir, E: Dir>(
    repair: &mut RecordRepair<D>,
    record_source: &RecordSource<E>,
) -> Result<u64, RepairError> {
    for _ in 0..100 {
        let mut records = Vec::new();
        if let Some(want) = repair.next_fetch() {
            let given = record_source.read(want.first, want.last, want.bytes, &mut records);
            given.expect("the peer has them");
        }
        if let RepairedRecords::Done(count) = repair.write(&records)? {
            return Ok(count);
        }
    }
    panic!("the repair never completes")
}

/// Finds and repairs all damage. Returns the places.
pub(super) fn repair_all<D: Dir, E: Dir>(
    scrub: &mut Scrub<D>,
    record_source: &RecordSource<E>,
    applied: u64,
) -> Vec<crate::Damage> {
    let mut all = Vec::new();
    while let Some(damage) = until_damage(scrub) {
        assert!(all.len() < 100, "{damage} is found again and again");
        let mut bad = scrub
            .start_repair(applied)
            .unwrap_or_else(|| panic!("no repair for {damage}"));
        let index = bad.index();
        repair_place(&mut bad, record_source).unwrap_or_else(|error| panic!("{damage}: {error}"));
        scrub.recheck(index);
        all.push(damage);
    }
    all
}

/// The log of [`synced_log`], and the log of a peer with the same records.
fn two() -> (Memory, Log<Memory>, Log<Memory>) {
    let (memory, log) = synced_log();
    let peer = open_with(&memory.power_cut(Loss::All), false).expect("sound");
    (memory, log, peer.0)
}

#[test]
fn any_damaged_byte_of_a_full_segment_is_repaired() {
    let (memory, log, peer) = two();
    let (record_source, all, last) = (peer.record_source(), log.contents(), log.last());
    let mut scrub = log.scrub();
    let end = offset_of(&log, log.segments[2].view.base - 1) + 560;
    let name = segment_name(2);
    for at in (0..64).chain((RECORDS_AT..end).step_by(29)) {
        flip(&memory, &name, at);
        let damage = repair_all(&mut scrub, &record_source, last);
        assert_eq!(damage.len(), 1, "byte {at}: {damage:?}");
        assert_eq!(damage[0].file, name, "byte {at}");
    }
    assert_eq!(log.contents(), all);
    let (left, found) = try_open(&memory.power_cut(Loss::All)).expect("it is on the disk");
    assert_eq!((left.contents(), found.data_loss), (all, None));
}

#[test]
fn a_damaged_byte_of_the_last_segment_is_repaired() {
    let (memory, mut log, peer) = two();
    let (record_source, last) = (peer.record_source(), log.last());
    let name = segment_name(log.segments[2].view.seq);
    let mut scrub = log.scrub();
    for index in [log.segments[2].view.base, last] {
        flip(&memory, &name, offset_of(&log, index) + 70);
        assert_eq!(repair_all(&mut scrub, &record_source, last).len(), 1);
    }
    log.append_some(3, 1, 500);
    log.flush();
    let all = log.contents();
    let (left, _) = try_open(&memory.power_cut(Loss::All)).expect("sound");
    assert_eq!(left.contents(), all);
}

#[test]
fn any_unreadable_page_is_repaired() {
    let (memory, log, peer) = two();
    let (record_source, all, last) = (peer.record_source(), log.contents(), log.last());
    let mut scrub = log.scrub();
    for seq in [1, 2] {
        for page in 0..4 {
            let (name, at) = (segment_name(seq), page * 4096);
            memory.make_unreadable(&name, at).expect("there");
            let damage = repair_all(&mut scrub, &record_source, last);
            assert_eq!(damage.len(), 1, "{name} at {at}: {damage:?}");
            assert!(damage[0].detail.contains("cannot be read"), "{damage:?}");
            let left = memory.power_cut(Loss::All);
            let (left, found) = try_open(&left).expect("it is on the disk");
            assert_eq!((left.contents(), found.data_loss), (all.clone(), None));
        }
    }
}

#[test]
fn consecutive_damaged_records_are_repaired() {
    let (memory, log, peer) = two();
    let (all, last) = (log.contents(), log.last());
    let name = segment_name(1);
    memory
        .damage(&name, |bytes| {
            bytes[5000..14_000].iter_mut().for_each(|b| *b ^= 0x55);
        })
        .expect("damaged");
    let mut scrub = log.scrub();
    assert_eq!(repair_all(&mut scrub, &peer.record_source(), last).len(), 1);
    assert_eq!(log.contents(), all);
}

#[test]
fn a_stop_at_any_step_leaves_the_record_damaged_or_repaired() {
    for what in ["record", "page", "page with the seal", "header"] {
        for fault in [Fault::PowerOff, Fault::Io] {
            let mut step = 0;
            loop {
                let (memory, log, peer) = two();
                let (all, last) = (log.contents(), log.last());
                let name = segment_name(1);
                let (border, bad) = (log.segments[1].view.base, offset_of(&log, 5));
                match what {
                    "record" => flip(&memory, &name, bad + 60),
                    "page" => memory.make_unreadable(&name, 8192).expect("there"),
                    "header" => flip(&memory, &name, 20),
                    _ => {
                        let seal = offset_of(&log, border - 1) + 560;
                        memory.make_unreadable(&name, seal).expect("there");
                    }
                }
                let mut scrub = log.scrub();
                let damage = until_damage(&mut scrub).expect("it is found");
                let index = damage.index.expect("an index");
                let mut repair = scrub.start_repair(last).expect("it can be repaired");
                memory.fail_at(memory.steps() + step, fault);
                let repaired = repair_place(&mut repair, &peer.record_source()).is_ok();
                let story = format!("{what}, {fault:?} at step {step}");
                for seed in 0..16 {
                    let left = memory.power_cut(Loss::Random(seed));
                    let (log, found) = open_with(&left, true)
                        .unwrap_or_else(|error| panic!("{story}, seed {seed}: {error}"));
                    if found.data_loss.is_none() {
                        assert_eq!(log.contents(), all, "{story}, seed {seed}");
                    } else {
                        assert!(!repaired, "{story}, seed {seed}");
                        // Some of the records may be repaired already.
                        let kept = if what == "header" { 0 } else { index - 1 };
                        assert!(log.last() >= kept, "{story}, seed {seed}");
                        assert_eq!(log.contents(), all[..log.last() as usize], "{story}");
                    }
                }
                if repaired {
                    break;
                }
                step += 1;
                assert!(step < 50, "{story}: it is never repaired");
            }
            assert!(step >= 2, "{what}: only {step} steps");
        }
    }
}

#[test]
fn records_that_do_not_belong_there_are_refused() {
    let (memory, log, peer) = two();
    let (last, name) = (log.last(), segment_name(1));
    flip(&memory, &name, offset_of(&log, 5) + 60);
    let bytes = |memory: &Memory| {
        let mut bytes = vec![0; 16 << 10];
        let file = memory.open(&name).expect("it is there");
        crate::backend::File::read_at(&file, 0, &mut bytes).expect("it can be read");
        bytes
    };
    let before = bytes(&memory);
    let mut right = Vec::new();
    peer.record_source()
        .read(5, 5, 1, &mut right)
        .expect("given");
    let mut damaged = right.clone();
    damaged[100] ^= 1;
    let wrong = [
        Vec::new(),
        batch(6, 6, 1, 500),
        batch(4, 5, 1, 500),
        damaged,
        right[..right.len() - 8].to_vec(),
        [right.clone(), right.clone()].concat(),
        batch(5, last + 1, 1, 500),
    ];
    let mut scrub = log.scrub();
    for records in wrong {
        until_damage(&mut scrub).expect("it is found");
        let mut repair = scrub.start_repair(last).expect("it can be repaired");
        let refused = repair.write(&records).expect_err("it is none");
        assert_matches!(refused, RepairError::WrongRecords(_), "{refused}");
        // The right records are still accepted.
        assert_eq!(repair.next_fetch().map(|want| want.first), Some(5));
        scrub.recheck(1);
    }
    // Intact records with the right index, but longer or shorter than the damaged ones.
    for len in [8, 400, 600, 6000] {
        until_damage(&mut scrub).expect("it is found");
        let mut repair = scrub.start_repair(last).expect("it can be repaired");
        let took = repair.write(&batch(5, 5, 1, len));
        assert!(
            !matches!(took, Ok(RepairedRecords::Done(_))),
            "{len}: {took:?}"
        );
        scrub.recheck(1);
    }
    assert_eq!(bytes(&memory), before);
    assert_eq!(repair_all(&mut scrub, &peer.record_source(), last).len(), 1);
}

#[test]
fn unapplied_records_are_not_repaired() {
    let (memory, log, _peer) = two();
    flip(&memory, &segment_name(1), offset_of(&log, 5) + 60);
    let mut scrub = log.scrub();
    until_damage(&mut scrub).expect("it is found");
    assert!(scrub.start_repair(4).is_none());
}

#[test]
fn a_purged_segment_keeps_its_spare_header() {
    let (memory, mut log, _peer) = two();
    log.snapshot_durable();
    flip(&memory, &segment_name(1), 20);
    let mut scrub = log.scrub();
    until_damage(&mut scrub).expect("it is found");
    let mut repair = scrub.start_repair(log.last()).expect("it can be repaired");
    log.purge_before(log.segments[1].view.base).expect("purged");
    assert_matches!(repair.write(&[]), Err(RepairError::Purged));
    let first = log.first();
    let (left, found) = open_with(&memory.power_cut(Loss::All), true).expect("it opens");
    assert_eq!((left.first(), found.data_loss), (first, None));
}

#[test]
fn a_replaced_log_is_not_repaired() {
    let (memory, mut log, peer) = two();
    flip(&memory, &segment_name(1), offset_of(&log, 5) + 60);
    let mut scrub = log.scrub();
    until_damage(&mut scrub).expect("it is found");
    let mut repair = scrub.start_repair(log.last()).expect("it can be repaired");
    let (index, term) = (log.last() + 5, 2);
    take(&log.snapshots(), index, term, 10).expect("taken");
    log.reset_to(index, term).expect("replaced");
    let refused = repair_place(&mut repair, &peer.record_source()).expect_err("it is gone");
    assert_matches!(refused, RepairError::Purged, "{refused}");
}

#[test]
fn a_record_source_sends_only_intact_and_permitted_records() {
    let (memory, mut log) = synced_log();
    let last = log.last();
    let border = log.segments[1].view.base;
    let record_source = log.record_source();
    let given = |first, last, bytes| {
        let mut out = Vec::new();
        let given = record_source.read(first, last, bytes, &mut out);
        given.map(|upto| (upto, out.len()))
    };
    assert_eq!(given(3, 100, 1), Ok((3, 560)));
    assert_eq!(given(3, 5, 1 << 20), Ok((5, 3 * 560)));
    assert_eq!(
        given(border - 2, last, 1 << 20).map(|g| g.0),
        Ok(border - 1)
    );
    assert_eq!(given(last + 1, u64::MAX, 1), Err(NotFetched::Ahead));
    assert_eq!(given(6, 5, 1), Err(NotFetched::Ahead), "not committed");
    flip(&memory, &segment_name(1), offset_of(&log, 5) + 60);
    assert_eq!(given(5, 9, 1 << 20), Err(NotFetched::Bad));
    assert_eq!(given(3, 9, 1 << 20), Ok((4, 2 * 560)));
    memory.fail_reads(true);
    assert_eq!(given(3, 9, 1 << 20), Err(NotFetched::Bad));
    memory.fail_reads(false);
    log.snapshot_durable();
    log.purge_before(border).expect("purged");
    assert_eq!(given(3, 9, 1), Err(NotFetched::Purged));
}

#[test]
fn long_records_on_real_files_are_repaired() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 4 << 20,
        max_record_bytes: 2 << 20,
        ..Options::default()
    };
    let disk = Disk::new(dir.path());
    let (mut log, _) = Log::open(disk, options.clone(), CLUSTER, GROUP, NODE).expect("a new log");
    let memory = Memory::new(3);
    let (mut peer, _) = Log::open(memory, options, CLUSTER, GROUP, NODE).expect("a new log");
    for log in [&mut log as &mut dyn Story, &mut peer] {
        for _ in 0..6 {
            log.append_some(1, 1, 1_500_000);
            log.flush();
        }
    }
    let mut scrub = log.scrub();
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(dir.path().join(segment_name(log.segments[1].view.seq)))
        .expect("it is there");
    use std::os::unix::fs::FileExt;
    file.write_all_at(b"rot", 1_600_000).expect("written");
    let damage = repair_all(&mut scrub, &peer.record_source(), log.last());
    assert_eq!(damage.len(), 1, "{damage:?}");
    file.write_all_at(b"rot", 100).expect("written");
    file.write_all_at(b"rot", 20).expect("written");
    let damage = repair_all(&mut scrub, &peer.record_source(), log.last());
    assert_eq!(damage.len(), 1, "{damage:?}");
    assert_eq!(log.contents(), in_term(1, 6, 1));
}
