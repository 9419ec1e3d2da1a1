//! Tests of pages that the disk cannot read: each is reported as damage with its place, like a
//! wrong checksum, and never raises a signal.

use super::record_repair::repair_all;
use super::rot::{flip, offset_of, open_small, open_with, small_synced_log, synced_log};
use super::*;
use crate::backend::File;
use crate::decision::{Action, Found};
use crate::identifiers::Incarnation;
use crate::inspect::{ReadOnly, dump, inspect_in};
use crate::log::segment::segment_name;
use crate::simulated::memory::{Fault, Loss};
use std::ops::ControlFlow;

/// Folios of 64 KiB: each file of these tests is in a single one.
const LARGE_FOLIOS: u32 = 4;

/// Checks that the page cache can hold every segment. Otherwise reading its map would end the
/// process.
fn assert_mappable(memory: &Memory, log: &Log<Memory>) {
    for segment in &log.segments {
        let name = segment_name(segment.view.seq);
        let file = memory.open(&name).expect("it is there");
        let read = file.read_at(0, &mut vec![0; segment.view.map.len()]);
        read.unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

/// A log whose first segment has a whole page after its seal, and whose second one has a page after
/// its end.
fn with_unused_pages() -> (Memory, Log<Memory>) {
    let memory = Memory::new(3);
    let mut log = open(&memory);
    log.append_some(2, 1, 3000);
    log.append_some(1, 1, 7000);
    log.flush();
    log.sync_idle().expect("settled");
    assert_eq!(log.segments[1].view.base, 3);
    memory.set_folio_order(LARGE_FOLIOS);
    (memory, log)
}

/// Calls `story` for each page of each file, with a copy in which only that page is unreadable.
fn every_page(memory: &Memory, mut story: impl FnMut(&str, u64, Memory)) -> u64 {
    let mut visited = 0;
    for folder in ["", "log", "snap"] {
        for name in memory.list(folder).expect("listed") {
            let name = match folder {
                "" => name,
                folder => format!("{folder}/{name}"),
            };
            for page in 0.. {
                let left = memory.power_cut(Loss::All);
                if left.make_unreadable(&name, page * 4096).is_err() {
                    break;
                }
                visited += 1;
                story(&name, page * 4096, left);
            }
        }
    }
    visited
}

#[test]
fn an_unreadable_record_is_cut_off_and_the_log_continues_there() {
    let (memory, log) = synced_log();
    let (all, last) = (log.contents(), log.last());
    let left = memory.power_cut(Loss::All);
    // The first record in the second page of records.
    let bad = (1..).find(|&index| offset_of(&log, index + 1) > 8192);
    let (bad, name) = (bad.expect("there is one"), segment_name(1));
    left.make_unreadable(&name, 8192).expect("there");

    let refused = try_open(&left).expect_err("no peer can replace it");
    let said = refused.to_string();
    assert!(
        said.contains(&name) && said.contains("8192..12288"),
        "{said}"
    );

    let (mut log, found) = open_with(&left, true).expect("it heals");
    let loss = found.data_loss.expect("it says so");
    assert_eq!((loss.upto, loss.vote_lost), (last, false));
    let damage = &loss.damage[0];
    assert_eq!((&damage.file, damage.index), (&name, Some(bad)));
    assert!(damage.detail.contains("cannot be read"), "{damage}");
    assert_eq!(log.contents(), all[..bad as usize - 1]);

    log.append_some(last + 1 - bad, 1, 500);
    log.flush();
    log.end_loss_recovery().expect("removed");
    drop(log);
    let (log, found) = try_open(&left.power_cut(Loss::All)).expect("sound");
    assert_eq!((log.contents(), found.data_loss), (all, None));
}

#[test]
fn a_log_with_peers_opens_with_any_unreadable_page() {
    let (memory, log) = small_synced_log();
    let (all, last, vote) = (log.contents(), log.last(), log.vote());
    log.close().expect("closed");
    let (mut recovered, mut harmless) = (0, 0);
    let visited = every_page(&memory, |name, at, left| {
        let (mut log, found) = open_small(&left, true)
            .unwrap_or_else(|error| panic!("{name} at {at}: it does not heal: {error}"));
        let (first, end) = (log.first(), log.last());
        assert_eq!(log.contents(), all[first as usize - 1..end as usize]);
        assert!(first == 1 || first == 6, "{name} at {at}: {first}");
        assert_eq!(
            log.known_peers().list(),
            [(NodeId(1), Incarnation(11)), (NodeId(3), Incarnation(33))]
        );
        let loss = found.data_loss;
        if end < last {
            let upto = loss.as_ref().map_or(0, |loss| loss.upto);
            assert!(upto >= last, "{name} at {at}: {upto}");
        }
        let vote_lost = loss.as_ref().is_some_and(|loss| loss.vote_lost);
        assert!(found.vote == vote || vote_lost, "{name} at {at}");
        *(if loss.is_some() {
            &mut recovered
        } else {
            &mut harmless
        }) += 1;
        // The log continues across the unreadable place.
        log.append_some(last + 3 - end, 1, 250);
        log.vote_for(7, 1);
        log.flush();
        log.vote_for(8, 1);
        log.flush();
        drop(log);
        let again = left.power_cut(Loss::All);
        let (log, found) = open_small(&again, loss.is_some())
            .unwrap_or_else(|error| panic!("{name} at {at}, later: {error}"));
        assert_eq!((log.last(), found.vote.term), (last + 3, 8));
        assert_eq!(found.data_loss.is_some(), loss.is_some(), "{name} at {at}");
    });
    assert!(
        visited > 12 && recovered > 5 && harmless > 5,
        "{recovered} {harmless}"
    );
}

#[test]
fn any_unreadable_page_is_refused_or_harmless_without_peers() {
    let (memory, log) = small_synced_log();
    let (all, vote) = (log.contents(), log.vote());
    log.close().expect("closed");
    let mut refused = 0;
    every_page(&memory, |name, at, left| match open_small(&left, false) {
        Ok((log, found)) => {
            assert_eq!(log.contents(), all, "{name} at {at}");
            assert_eq!(
                (found.data_loss, found.vote),
                (None, vote),
                "{name} at {at}"
            );
        }
        Err(StorageError::Corrupt { path, detail, .. }) => {
            assert!(path.ends_with(name), "{name} at {at}: {}", path.display());
            assert!(
                detail.contains("cannot be read"),
                "{name} at {at}: {detail}"
            );
            refused += 1;
        }
        Err(error) => panic!("{name} at {at}: {error}"),
    });
    assert!(refused > 4, "{refused}");
}

#[test]
fn an_unreadable_end_is_not_a_torn_tail() {
    // Records 1..=7 are durable, and a marker says so. 8..=10 are durable too, but no marker says
    // so yet.
    let memory = Memory::new(3);
    let mut log = open(&memory);
    log.append_some(7, 1, 700);
    log.flush();
    log.append_some(3, 1, 700);
    log.flush();
    let (at, name) = (offset_of(&log, 10), segment_name(1));
    let left = memory.power_cut(Loss::All);
    drop(log);
    let torn = left.power_cut(Loss::All);
    torn.damage(&name, |bytes| bytes[at as usize..].fill(0))
        .expect("damaged");
    let (_, found) = open_with(&torn, true).expect("it opens");
    assert_eq!(found.data_loss, None, "a power failure leaves this");

    left.make_unreadable(&name, at).expect("there");
    assert!(open_with(&left, false).is_err());
    let (log, found) = open_with(&left, true).expect("it heals");
    let upto = found.data_loss.map(|loss| loss.upto);
    assert_eq!(upto, Some(u64::MAX), "nothing says how far it went");
    assert!(log.last() >= 5, "{}", log.last());
}

#[test]
fn an_unreadable_seal_is_rewritten() {
    // The records end exactly with a page, so only the seal is in the next one.
    let memory = Memory::new(7);
    let mut log = open(&memory);
    log.append_some(8, 1, 1024 - 56);
    log.append_some(1, 1, 4500);
    log.append_some(3, 1, 500);
    log.flush();
    log.sync_idle().expect("settled");
    let all = log.contents();
    assert_eq!((log.segments.len(), log.segments[1].view.base), (2, 9));
    let left = memory.power_cut(Loss::All);
    drop(log);
    let seal_at = 4096 + 8 * 1024;
    flip(&left, &segment_name(1), seal_at);
    left.make_unreadable(&segment_name(1), seal_at)
        .expect("there");
    for _ in 0..2 {
        let (log, found) = try_open(&left).expect("it opens");
        assert_eq!((log.contents(), found.data_loss), (all.clone(), None));
    }
}

#[test]
fn inspection_copes_with_any_unreadable_page() {
    let (memory, log) = small_synced_log();
    let last = log.last();
    log.close().expect("closed");
    let mut damaged = 0;
    every_page(&memory, |name, at, left| {
        let dir = ReadOnly::of(left.clone());
        let seen = inspect_in(&dir).unwrap_or_else(|error| panic!("{name} at {at}: {error}"));
        let opens = open_small(&left.power_cut(Loss::All), false).is_ok();
        let said = seen.damage();
        assert!(opens || !said.is_empty(), "{name} at {at}");
        damaged += u32::from(!said.is_empty());
        let mut dumped = 0;
        dump(&dir, 1..=last, &mut |_| {
            dumped += 1;
            ControlFlow::Continue(())
        })
        .unwrap_or_else(|error| panic!("{name} at {at}: {error}"));
        assert!(dumped > 0, "{name} at {at}");
    });
    assert!(damaged > 8, "{damaged}");
}

#[test]
fn a_start_makes_pages_after_the_end_readable() {
    let memory = Memory::new(3);
    let mut log = open(&memory);
    log.append_some(2, 1, 500);
    log.flush();
    log.sync_idle().expect("settled");
    let left = memory.power_cut(Loss::All);
    drop(log);
    left.make_unreadable(&segment_name(1), 9000).expect("there");
    let (mut log, found) = try_open(&left).expect("nothing is lost");
    let erased =
        |d: &&crate::Decision| d.action == Action::Erase && matches!(d.found, Found::Tail { .. });
    assert_eq!(found.decisions.iter().filter(erased).count(), 1);
    while log.segments.len() == 1 {
        log.append_some(1, 1, 700);
    }
    log.flush();
}

#[test]
fn an_unreadable_page_without_records_costs_no_record_of_its_folio() {
    let (memory, log) = with_unused_pages();
    for seq in [1, 2] {
        // The power fails before each step of the start, and at last not at all.
        for step in 0.. {
            let left = memory.power_cut(Loss::All);
            left.make_unreadable(&segment_name(seq), 12 << 10)
                .expect("there");
            left.fail_at(step, Fault::PowerOff);
            let has_started = try_open(&left).is_ok();
            let left = left.power_cut(Loss::Random(step));
            let (mut opened, found) = try_open(&left).expect("nothing is lost");
            assert_mappable(&left, &opened);
            assert_eq!((opened.contents(), found.data_loss), (log.contents(), None));
            opened.append_some(8, 1, 700);
            opened.flush();
            if has_started {
                break;
            }
            assert!(step < 100, "the start never succeeds");
        }
    }
}

#[test]
fn any_unreadable_page_costs_the_same_in_a_large_folio() {
    let (memory, log) = synced_log();
    take(&log.snapshots(), 5, 1, 10_000).expect("taken");
    log.close().expect("closed");
    every_page(&memory, |name, at, left| {
        for accept_data_loss in [false, true] {
            let start = |folio_order| {
                let left = left.power_cut(Loss::All);
                left.set_folio_order(folio_order);
                let seen = inspect_in(&ReadOnly::of(left.clone()));
                let damage = format!("{:?}", seen.map(|seen| seen.damage()));
                let opened = open_with(&left, accept_data_loss).map(|(mut log, found)| {
                    assert_mappable(&left, &log);
                    let (contents, peers) = (log.contents(), log.known_peers().list());
                    log.append_some(20, 3, 700);
                    for term in [7, 8] {
                        log.vote_for(term, 1);
                        log.flush();
                    }
                    (contents, peers, found.vote, found.data_loss)
                });
                (damage, opened.map_err(|error| error.to_string()))
            };
            assert_eq!(
                start(LARGE_FOLIOS),
                start(0),
                "{name} at {at}, heal: {accept_data_loss}"
            );
        }
    });
}

#[test]
fn a_scrub_repairs_only_the_unreadable_page_of_a_folio() {
    let (memory, log) = synced_log();
    let (peer, _) = open_with(&memory.power_cut(Loss::All), false).expect("sound");
    let bad = (1..).find(|&index| offset_of(&log, index + 1) > 8192);
    memory.set_folio_order(LARGE_FOLIOS);
    memory
        .make_unreadable(&segment_name(1), 8192)
        .expect("there");
    let repaired = repair_all(&mut log.scrub(), &peer.record_source(), log.last());
    let indexes: Vec<_> = repaired.iter().map(|damage| damage.index).collect();
    assert_eq!(indexes, [bad]);
    assert_mappable(&memory, &log);
    assert_eq!(log.contents(), peer.contents());
}
