//! Tests of batches that overlap. The test ends their writes, in any order.

use super::*;
use crate::FlushState;
use crate::backend::direct::WriteOutcome;
use crate::journal::overlap::MAX_BATCHES;

struct Host {
    memory: Memory,
    journal: SteppedJournal<Memory>,
    groups: Vec<Group>,
}

impl Host {
    /// Three logs that use the journal, with nothing in flight.
    fn new() -> Self {
        let memory = Memory::new(1);
        let options = JournalOptions {
            file_bytes: 128 << 10,
            ..SMALL
        };
        let journal = SteppedJournal::start(memory.clone(), options).expect("it has no thread");
        let mut groups = open_in(&memory, journal.journal()).expect("new directories");
        for group in &mut groups {
            while group.log.direct_flushes() == 0 {
                group.commit(1, 8).expect("durable");
                journal.journal().0.run_until_asleep();
            }
        }
        Self {
            memory,
            journal,
            groups,
        }
    }

    fn inner(&self) -> &Arc<Inner<Memory>> {
        &self.journal.journal().0
    }

    /// Appends a record to a log, and returns whether its flush has begun.
    fn begin(&mut self, at: usize) -> bool {
        let group = &mut self.groups[at];
        group.append(1, 1, 600).expect("written");
        let has_begun = group.log.start_overlapping_flush().expect("sound");
        self.journal.submit();
        has_begun
    }

    /// Ends a write, and returns how many flushes the logs report.
    fn end(&mut self, slot: usize) -> usize {
        self.journal.end_direct_write(slot);
        self.poll()
    }

    fn poll(&mut self) -> usize {
        let mut reported = 0;
        for group in &mut self.groups {
            while matches!(group.log.poll_flush(), Ok(FlushState::Done)) {
                reported += 1;
            }
            group.acknowledged = in_term(1, group.log.durable(), 1);
        }
        reported
    }

    fn survives_power_cuts(&self, seed: u64) {
        for loss in [Loss::All, Loss::Random(seed), Loss::Random(!seed)] {
            judge(
                &self.groups,
                &self.memory.power_cut(loss),
                &format!("{seed}, {loss:?}"),
            );
        }
    }

    /// The offset of the oldest batch in flight.
    fn offset(&self) -> usize {
        self.inner()
            .lock_state()
            .flights
            .oldest()
            .expect("one runs")
            .offset as usize
    }

    /// What a power cut leaves, with damage in the batch at this offset.
    fn damaged(&self, offset: usize) -> Memory {
        let left = self.memory.power_cut(Loss::All);
        left.damage(NAMES[0], |bytes| bytes[offset + 8] ^= 1)
            .expect("damaged");
        left
    }
}

#[test]
fn only_the_batches_before_the_first_hole_are_reported_and_replayed() {
    for ended in 0..32_u32 {
        let mut host = Host::new();
        let records = |groups: &[Group]| groups.iter().map(|it| it.log.last()).sum::<u64>();
        let before = records(&host.groups);
        assert!([0, 0, 1, 0, 2].into_iter().all(|at| host.begin(at)));
        let slots = (0..5).rev().filter(|slot| ended >> slot & 1 == 1);
        let reported: usize = slots.map(|slot| host.end(slot)).sum();
        assert_eq!(reported, ended.trailing_ones() as usize, "{ended:b}");
        let found = open_all(&host.memory.power_cut(Loss::All)).expect("a hole is no damage");
        assert_eq!(records(&found), before + reported as u64, "{ended:b}");
        host.survives_power_cuts(ended.into());
    }
}

#[test]
fn batches_that_end_in_any_order_survive_power_cuts_while_the_files_take_turns() {
    let mut host = Host::new();
    for step in 0..250 {
        let random = host.memory.random() as usize;
        let running: Vec<_> = host.inner().lock_state().flights.running().collect();
        if running.is_empty() || random.is_multiple_of(2) {
            host.begin(random % 3);
        } else {
            host.end(running[(random >> 8) % running.len()]);
        }
        host.journal.step_write_back();
        host.journal.step_thread();
        host.survives_power_cuts(step);
    }
    let batches = host.inner().lock_state().sequence.taken();
    assert!(batches > 2 * 29, "{batches} batches do not fill both files");
}

#[test]
fn damage_is_noticed_in_a_batch_for_which_an_overlapping_one_vouches() {
    let mut host = Host::new();
    assert!(host.begin(0) && host.begin(0));
    let offset = host.offset();
    assert_eq!(host.end(0), 1);
    assert!(host.begin(0));
    assert_eq!(host.end(0), 0, "the second batch is a hole");
    host.survives_power_cuts(0);
    assert_refused(&host.damaged(offset), NAMES[0]);
}

#[test]
fn damage_is_refused_in_each_live_batch_and_harmless_in_each_void_one() {
    let mut host = Host::new();
    let (mut refused, mut void) = (0, 0);
    for step in 0..80 {
        host.groups[step % 3].commit(1, 600).expect("durable");
        if step % 16 != 15 {
            continue;
        }
        let live_from = host.inner().lock_state().sequence.next();
        host.inner().write_back(live_from).expect("flushed");
        (0..3).for_each(|at| host.groups[at].commit(1, 600).expect("durable"));
        let next = host.inner().lock_state().sequence.next();
        let Ok(format::State::InUse { salt, .. }) = replay::state(&host.memory) else {
            panic!("the journal is in use");
        };
        for (name, page) in NAMES
            .into_iter()
            .flat_map(|name| (1..32).map(move |at| (name, at)))
        {
            let (left, mut batch) = (host.memory.power_cut(Loss::All), None);
            let flip = |bytes: &mut [u8]| {
                batch = format::StoredBatch::decode(&bytes[page << 12..], salt)
                    .map(|it| it.first..it.end());
                bytes[(page << 12) + 8] ^= 1;
            };
            left.damage(name, flip).expect("damaged");
            match batch {
                Some(entries) if entries.is_empty() || entries.end <= live_from => {
                    judge(&host.groups, &left, &format!("{step}: {name}, page {page}"));
                    void += 1;
                }
                Some(entries) if entries.end < next => {
                    assert_refused(&left, name);
                    refused += 1;
                }
                _ => {} // No batch, or the last one, which may be torn.
            }
        }
    }
    assert!(refused >= 10 && void > 100, "{refused} live, {void} void");
}

#[test]
fn entries_are_void_only_when_damage_to_the_batch_that_says_so_would_be_noticed() {
    let mut host = Host::new();
    let next = host.inner().lock_state().sequence.next();
    host.inner().write_back(next).expect("flushed");
    assert!(host.begin(1) && host.begin(1));
    let offset = host.offset();
    assert_eq!(host.end(0) + host.end(1), 2);
    let has_entries = verify(&host.damaged(offset)).expect("it passes for a torn end");
    assert!(!has_entries, "the second batch declares them void too");
    assert!(
        host.inner()
            .lock_state()
            .live
            .get(SEGMENT.as_bytes())
            .is_some()
    );
    assert!(host.begin(1) && host.end(0) == 1);
    assert_refused(&host.damaged(offset), NAMES[0]);
    assert!(
        host.inner()
            .lock_state()
            .live
            .get(SEGMENT.as_bytes())
            .is_none()
    );
}

#[test]
fn a_failed_batch_fails_all_later_ones() {
    let mut host = Host::new();
    assert!((0..3).all(|at| host.begin(at)));
    assert_eq!(host.end(2), 0);
    host.memory.fail_next_flush(NAMES[0]).expect("it is there");
    assert_eq!(host.end(0) + host.end(1), 0);
    assert!(host.groups.iter().all(|it| it.log.failed().is_some()));
    host.survives_power_cuts(0);
}

#[test]
fn incomplete_batches_are_repeated_in_order_when_all_have_ended() {
    let mut host = Host::new();
    for _ in 0..2 {
        host.memory
            .shorten_next_direct_write(WriteOutcome::Incomplete);
        assert!(host.begin(0) && host.begin(0));
    }
    for slot in [2, 0, 3, 1] {
        host.inner().run_until_asleep();
        assert_eq!(host.end(slot), 0);
        assert!(!host.begin(0));
    }
    for seed in 0..2 {
        host.journal.step_thread();
        assert_eq!(host.poll(), 2);
        host.survives_power_cuts(seed);
    }
}

#[test]
fn votes_and_truncations_wait_for_the_flushes_before_them() {
    let mut host = Host::new();
    let kept = host.groups[0].log.last() + 1;
    assert!((0..MAX_BATCHES).all(|_| host.begin(0)) && !host.begin(0));
    assert_eq!(host.end(0), 1);
    host.groups[0].log.vote_for(2, 1);
    assert!(!host.begin(0));
    host.groups[0].log.truncate_after(kept).expect("truncated");
    assert_eq!(host.poll(), MAX_BATCHES - 1);
    assert_eq!(host.groups[0].log.durable(), kept);
    let found = open_all(&host.memory.power_cut(Loss::All)).expect("they open");
    assert_eq!((found[0].log.last(), found[0].log.vote().term), (kept, 2));
}

#[test]
fn records_do_not_wait_for_the_batch_of_an_idle_journal() {
    let mut host = Host::new();
    let next = host.inner().lock_state().sequence.next();
    host.inner().write_back(next).expect("flushed");
    host.inner().sync_idle();
    assert!(host.begin(0));
    assert_eq!(host.journal.direct_writes(), 0b11);
}

#[test]
fn without_a_journal_only_an_idle_sync_has_another_flush_beside_it() {
    let memory = Memory::new(1);
    let mut log = open(&Journaled::new(memory.clone(), None));
    log.append_some(1, 1, 8);
    log.flush();
    memory.hold_flushes(true);
    assert!(log.start_idle_sync().expect("begun"));
    for begins in [true, false] {
        log.append_some(1, 1, 8);
        assert!(!log.start_flush().expect("sound"));
        assert_eq!(log.start_overlapping_flush().expect("sound"), begins);
    }
    for durable in [1, 2] {
        assert_eq!(log.wait_flush().expect("flushed"), FlushState::Done);
        assert_eq!(log.durable(), durable);
    }
}
