//! Tests of records that hold a run of commands: every reader of the log works at any index inside
//! one.

use std::assert_matches;
use std::ops::ControlFlow;

use super::record_repair::repair_all;
use super::rot::{flip, open_with};
use super::*;
use crate::entries::{EntryReader, cut_before};
use crate::identifiers::Proposer;
use crate::inspect::{Dumped, dump};
use crate::log::segment::{RECORDS_AT, segment_name};
use crate::record::{self, HEADER_LEN, RecordError};
use crate::scrub::record_repair::NotFetched;
use crate::simulated::memory::Loss;
use crate::{Backup, Disk, back_up};

/// The runs 1..=20 and 23..=40, and two records between them.
fn mixed<D: Dir>(dir: &D) -> Log<D> {
    let mut log = open(dir);
    log.append_runs(20, 1, 40);
    log.append_some(2, 1, 40);
    log.append_runs(18, 1, 0);
    log.flush();
    log.sync_idle().expect("settled");
    log
}

#[test]
fn a_command_of_16_bytes_takes_less_than_18() {
    let (mut bytes, mut writer) = (Vec::new(), EntryWriter::new(1, 1, 0, Proposer::NONE));
    (0..1000).for_each(|token| writer.push(&mut bytes, 1, token, &[0; 16]));
    writer.finish(&mut bytes);
    assert!(bytes.len() < 18_000, "{}", bytes.len());
    assert_eq!(Records::new(&bytes).last().unwrap().unwrap().last(), 1000);
}

#[test]
fn a_lone_or_long_command_is_a_record_that_earlier_releases_read() {
    for (last, len) in [(1, 0), (1, 500), (3, 1025)] {
        let mut plain = Vec::new();
        (1..=last).for_each(|index| {
            encode_into(
                &mut plain,
                &header_in_run(index, 1),
                &payload(index, 1, len),
            )
        });
        assert_eq!(batch_in_runs(1, last, 1, len), plain);
    }
}

#[test]
fn packed_commands_become_the_same_entries() {
    for (len, count) in [(0, 64), (16, 64), (1022, 4), (40, 1), (16, 9)] {
        let (mut bytes, mut expected) = (Vec::new(), Vec::new());
        let mut writer = EntryWriter::new(1, 1, 0, Proposer::NONE);
        for token in (0..9).map(|call| call * 1000) {
            let mut packed = Vec::new();
            for at in 0..count {
                expected.push((token + 7 * at, payload(at, token, len)));
                crate::entries::pack(&mut packed, &payload(at, token, len));
            }
            writer.push_packed(&mut bytes, &packed, count as u16, (token, 7));
        }
        writer.finish(&mut bytes);
        assert_eq!(
            Records::new(&bytes).last().unwrap().unwrap().last(),
            9 * count
        );
        assert!(
            EntryReader::new(&bytes, 1, u64::MAX)
                .map(|(header, command)| (header.token, command.to_vec()))
                .eq(expected)
        );
    }
}

#[test]
fn any_range_is_read_and_dumped() {
    let memory = Memory::new(1);
    let reader = mixed(&memory).reader();
    for (first, last) in (1..=40).flat_map(|first| (first..=40).map(move |last| (first, last))) {
        assert_eq!(contents(&reader, first, last), in_term(first, last, 1));
        let stored = reader.slice_as_stored(first, last, u64::MAX).unwrap();
        assert!(
            stored
                .entries()
                .map(|(header, _)| header.index)
                .eq(first..=last)
        );
        let mut dumped = Vec::<u8>::new();
        let mut visit = |item: Dumped<'_>| match item {
            Dumped::Record { record, .. } => {
                dumped.extend(record.bytes);
                ControlFlow::Continue(())
            }
            Dumped::Damage(damage) => panic!("{damage}"),
        };
        dump(&memory, first..=last, &mut visit).unwrap();
        assert_eq!(
            reader.slice(first, last, u64::MAX).unwrap().as_ref(),
            dumped
        );
        assert_eq!(reader.slice(first, last, 0).unwrap().last(), first);
        assert_eq!(
            reader.continues_run(first),
            ![1, 21, 22, 23].contains(&first)
        );
    }
}

#[test]
fn a_run_is_cut_to_the_same_bytes_in_any_steps() {
    let cut = |records: &[u8], first| {
        let mut out = Vec::new();
        cut_before(&mut out, records, first);
        out
    };
    let whole = batch_in_runs(1, 150, 1, 30);
    let mut rest = whole.clone();
    for first in 1..=150 {
        rest = cut(&rest, first);
        assert_eq!(rest, cut(&whole, first));
        assert!(Records::new(&rest).all(|record| record.is_ok()));
        assert!(
            EntryReader::new(&rest, 0, 150)
                .eq(EntryReader::new(&whole, 0, 150).skip(first as usize - 1))
        );
    }
}

#[test]
fn a_run_whose_count_or_lengths_do_not_fit_is_damage() {
    for (at, value) in [
        (48, 3),
        (50, 0),
        (50, 1),
        (50, 19),
        (50, 21),
        (51, 255),
        (52, 1),
        (HEADER_LEN + 1, 0x7f),
        (HEADER_LEN + 1, 0xff),
    ] {
        let mut bad = batch_in_runs(1, 20, 1, 40);
        bad[at] = value;
        record::store_checksum(&mut bad);
        assert_eq!(record::decode(&bad), Err(RecordError::Malformed), "{at}");
        let memory = Memory::new(1);
        mixed(&memory).close().unwrap();
        memory
            .damage(&segment_name(1), |bytes| {
                bytes[RECORDS_AT as usize..][..bad.len()].copy_from_slice(&bad)
            })
            .unwrap();
        assert_matches!(
            try_open(&memory),
            Err(StorageError::Corrupt { index: Some(1), .. })
        );
        let (log, found) = open_with(&memory, true).expect("it heals");
        assert_eq!((log.last(), found.data_loss.unwrap().upto), (0, 40));
    }
}

#[test]
fn a_command_of_a_damaged_run_gets_no_valid_checksum() {
    let memory = Memory::new(1);
    let log = mixed(&memory);
    flip(&memory, &segment_name(1), RECORDS_AT + 70);
    let slice = log.reader().slice(1, 1, u64::MAX).unwrap();
    assert_matches!(
        record::decode(slice.as_ref()),
        Err(RecordError::Checksum { .. })
    );
}

#[test]
fn a_log_that_begins_inside_a_run_is_repaired_by_a_peer_with_the_whole_run() {
    let peer = mixed(&Memory::new(1));
    let source = peer.record_source();
    for first in [2, 11, 20] {
        let (memory, mut records) = (Memory::new(2), Vec::new());
        let mut log = open(&memory);
        take(&log.snapshots(), first - 1, 1, 10).unwrap();
        log.reset_to(first - 1, 1).unwrap();
        cut_before(
            &mut records,
            peer.reader()
                .slice_as_stored(first, 40, u64::MAX)
                .unwrap()
                .as_ref(),
            first,
        );
        log.append(&records, first, 40).unwrap();
        log.flush();
        for at in (0..records.len() as u64).step_by(5) {
            flip(
                &memory,
                &segment_name(log.segments[0].view.seq),
                RECORDS_AT + at,
            );
            assert_eq!(repair_all(&mut log.scrub(), &source, 40).len(), 1, "{at}");
        }
        assert_eq!(
            open(&memory.power_cut(Loss::All)).contents(),
            in_term(first, 40, 1)
        );
    }
    // The state machine may still read a run of which it has applied a part.
    assert_eq!(
        source.read(1, 19, 4096, &mut Vec::new()),
        Err(NotFetched::Ahead)
    );
    let mut scrub = peer.scrub();
    scrub.recheck(7);
    let step = scrub.step(u64::MAX);
    assert_eq!((step.upto, step.damage), (40, None));
}

#[test]
fn a_backup_begins_and_ends_inside_runs() {
    let dir = tempfile::tempdir().unwrap();
    let (group, file) = (dir.path().join("group"), dir.path().join("backup"));
    let log = mixed(&Disk::new(&group));
    take(&log.snapshots(), 7, 1, 10).unwrap();
    log.close().unwrap();
    for upto in [8, 30] {
        back_up(
            &group,
            Some(upto),
            &mut std::fs::File::create(&file).unwrap(),
        )
        .unwrap();
        let backup = Backup::open(&file).expect("its records follow the snapshot");
        assert_eq!((backup.snapshot_index, backup.last.index), (7, upto));
    }
}
