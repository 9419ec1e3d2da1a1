//! Tests of random sessions, compared with the simplest model: a vector of records, and how many of
//! them are durable.
//!
//! In memory, every session is interrupted by power failures that lose random unflushed sectors.
//! What is left must be a prefix of what was written, and contain everything that was reported
//! durable.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::*;
use crate::journal::tests::{fresh, on_memory};
use crate::journal::{Journaled, replay};
use crate::simulated::memory::Loss;
use crate::{Disk, FlushBackend};

#[derive(Clone, Debug)]
enum Op {
    Append {
        count: u64,
        len: usize,
        next_term: bool,
    },
    /// Appends this many commands of this length in runs.
    AppendRuns(u64, usize),
    StartFlush,
    PollFlush,
    HoldFlushes(bool),
    Flush,
    SyncIdle,
    StartIdleSync,
    /// Truncates this many records.
    Truncate(u64),
    /// Takes a snapshot, and purges up to this many records before the last.
    Purge(u64),
    /// Receives a snapshot that ends this far after the last one (after the log's end, if
    /// `behind`), and replaces the log. The process may end between the two.
    Reset {
        ahead: u64,
        behind: bool,
        dies: bool,
    },
    Vote,
    /// The process ends, or the power fails, with this seed.
    Restart(Option<u64>),
    Close,
}

/// The records are `scale` times as long as with 1.
fn ops(with_power_cuts: bool, scale: usize) -> impl Strategy<Value = Vec<Op>> {
    let lengths = prop_oneof![Just(456_usize), 0..300_usize, 1000..6000_usize];
    let lengths = lengths.prop_map(move |len| len * scale);
    let append = (1..8_u64, lengths, prop::bool::weighted(0.2));
    let restart = any::<u64>().prop_map(move |seed| Op::Restart(with_power_cuts.then_some(seed)));
    let op = prop_oneof![
        8 => append.prop_map(|(count, len, next_term)| Op::Append { count, len, next_term }),
        4 => (2..20_u64, 0..400_usize).prop_map(|(count, len)| Op::AppendRuns(count, len)),
        3 => Just(Op::StartFlush),
        3 => Just(Op::PollFlush),
        1 => any::<bool>().prop_map(Op::HoldFlushes),
        2 => Just(Op::Flush),
        1 => Just(Op::SyncIdle),
        1 => Just(Op::StartIdleSync),
        2 => (1..30_u64).prop_map(Op::Truncate),
        1 => (0..40_u64).prop_map(Op::Purge),
        1 => (1..12_u64, any::<bool>(), any::<bool>())
            .prop_map(|(ahead, behind, dies)| Op::Reset { ahead, behind, dies }),
        1 => Just(Op::Vote),
        3 => restart,
        1 => Just(Op::Close),
    ];
    prop::collection::vec(op, 1..60)
}

/// The model: the terms of the records from `first` on.
#[derive(Debug)]
struct Model {
    first: u64,
    terms: Vec<u64>,
    /// The last index in the newest snapshot.
    snapshot: u64,
    /// The last index reported durable.
    acknowledged: u64,
    term: u64,
    /// The durable vote, and those saved since.
    votes: Vec<Vote>,
}

impl Model {
    fn last(&self) -> u64 {
        self.first + self.terms.len() as u64 - 1
    }

    fn contents(&self) -> Vec<(u64, u64)> {
        (self.first..).zip(self.terms.iter().copied()).collect()
    }

    fn truncate(&mut self, last_kept: u64) {
        self.terms.truncate((last_kept + 1 - self.first) as usize);
        self.acknowledged = self.acknowledged.min(last_kept);
    }

    fn purge(&mut self, first: u64) {
        self.terms.drain(..(first - self.first) as usize);
        self.first = first;
    }

    /// Makes the last saved vote durable.
    fn votes_are_durable(&mut self) {
        self.votes = vec![*self.votes.last().expect("never empty")];
    }
}

/// The operations that the tests need of a storage backend beyond `Dir`.
trait TestBackend: Dir {
    fn hold(&self, hold: bool);
    /// Returns the directory as a stop leaves it.
    fn stop(&self, seed: Option<u64>) -> Self;
}

impl TestBackend for Memory {
    fn hold(&self, hold: bool) {
        self.hold_flushes(hold);
    }

    fn stop(&self, seed: Option<u64>) -> Memory {
        match seed {
            Some(seed) if seed % 8 == 0 => self.power_cut(Loss::All),
            // Only the process ends: unflushed data stays in the page cache, and is still not
            // durable.
            Some(seed) if seed % 8 < 3 => self.clone(),
            Some(seed) => self.power_cut(Loss::Random(seed)),
            None => self.clone(),
        }
    }
}

/// All flushes go through a journal, and each start replays one.
impl TestBackend for Journaled<Memory> {
    fn hold(&self, hold: bool) {
        on_memory(self).hold(hold);
    }

    fn stop(&self, seed: Option<u64>) -> Self {
        let left = on_memory(self).stop(seed);
        replay(&left).expect("replayed");
        fresh(&left)
    }
}

impl TestBackend for Disk {
    fn hold(&self, _: bool) {}

    fn stop(&self, _: Option<u64>) -> Disk {
        self.clone()
    }
}

/// A log and its model, side by side.
struct Session<'a, D: TestBackend> {
    dir: D,
    options: &'a Options,
    /// `None` only while the log is being reopened.
    log: Option<Log<D>>,
    model: Model,
    /// The state that the running flush makes durable: the last index, and the number of saved
    /// votes.
    flush: Option<(u64, usize)>,
}

impl<D: TestBackend> Session<'_, D> {
    fn log(&mut self) -> &mut Log<D> {
        self.log.as_mut().expect("the log is open")
    }

    /// Opens the directory again, after the log was closed or dropped.
    fn reopen(&mut self) -> Recovered {
        self.flush = None;
        let (dir, options) = (self.dir.clone(), self.options.clone());
        let (log, found) = Log::open(dir, options, CLUSTER, GROUP, NODE)
            .unwrap_or_else(|e| panic!("it does not open: {e}"));
        self.log = Some(log);
        found
    }

    fn run(&mut self, op: &Op) {
        match *op {
            Op::Append {
                count,
                len,
                next_term,
            } => {
                self.model.term += u64::from(next_term);
                let term = self.model.term;
                self.log().append_some(count, term, len);
                self.model.terms.extend((0..count).map(|_| term));
            }
            Op::AppendRuns(count, len) => {
                let term = self.model.term;
                self.log().append_runs(count, term, len);
                self.model.terms.extend((0..count).map(|_| term));
            }
            Op::StartFlush | Op::StartIdleSync => {
                let begins = match op {
                    Op::StartFlush => self.log().start_flush(),
                    _ => self.log().start_idle_sync(),
                };
                if begins.expect("begins") {
                    assert!(self.flush.is_none(), "the last completion is unreported");
                    self.flush = Some((self.log().last(), self.model.votes.len()));
                }
            }
            Op::PollFlush => self.finish_flush(false),
            Op::Flush => self.finish_flush(true),
            Op::HoldFlushes(hold) => self.dir.hold(hold),
            Op::SyncIdle => self.log().sync_idle().expect("written"),
            Op::Truncate(count) => self.truncate(count),
            Op::Reset {
                ahead,
                behind,
                dies,
            } => self.reset(ahead, behind, dies),
            Op::Purge(count) => self.purge(count),
            Op::Vote => {
                let vote = Vote {
                    term: self.model.term,
                    voted_for: Some(NodeId(self.model.votes.len() as u32)),
                };
                self.log().save_vote(vote).expect("saved");
                self.model.votes.push(vote);
            }
            Op::Restart(seed) => self.restart(seed),
            Op::Close => {
                let log = self.log.take().expect("the log is open");
                log.close().expect("closed");
                self.model.acknowledged = self.model.last();
                self.model.votes_are_durable();
                let found = self.reopen();
                let expected = (self.model.last(), &self.model.votes[0]);
                assert_eq!((found.last_index, &found.vote), expected);
            }
        }
    }

    fn finish_flush(&mut self, wait: bool) {
        let state = if wait {
            self.log().wait_flush()
        } else {
            self.log().poll_flush()
        };
        let model = &mut self.model;
        match state.expect("no error") {
            FlushState::Done => {
                let (last, votes) = self.flush.take().expect("a flush was running");
                model.acknowledged = model.acknowledged.max(last.min(model.last()));
                model.votes.drain(..votes - 1);
            }
            FlushState::Running => assert!(self.flush.is_some()),
            FlushState::Idle => assert!(self.flush.is_none()),
        }
        let (acknowledged, vote) = (self.model.acknowledged, self.model.votes[0]);
        assert!(self.log().durable() >= acknowledged);
        assert_eq!(self.log().durable_vote(), vote);
    }

    fn truncate(&mut self, count: u64) {
        let least = self.model.snapshot.max(self.model.first - 1);
        let last = self.log().last();
        let mut last_kept = last.saturating_sub(count).max(least);
        while self.log().reader().continues_run(last_kept + 1) {
            last_kept -= 1;
        }
        if last_kept >= last {
            return;
        }
        self.log().truncate_after(last_kept).expect("cut");
        self.model.truncate(last_kept);
        // It waits for the running flush, whose completion is still to be reported.
        self.model.acknowledged = last_kept;
        self.model.votes_are_durable();
        if let Some(flush) = &mut self.flush {
            *flush = (last_kept, 1);
        }
        // A new leader writes the next records.
        self.model.term += 1;
    }

    fn reset(&mut self, ahead: u64, behind: bool, dies: bool) {
        // The snapshot comes from a leader of a later term, which has replaced entries that differ.
        self.model.term += 1;
        let from = if behind {
            self.log().last()
        } else {
            self.model.snapshot
        };
        let (index, term) = (from.max(self.model.first - 1) + ahead, self.model.term);
        take(&self.log().snapshots(), index, term, 700).expect("taken");
        if dies {
            self.log = None;
            self.reopen();
            self.dir.hold(false);
            // Only the process ended: the saved vote is in the page cache.
            self.model.votes = vec![self.log().vote()];
        } else {
            self.log().reset_to(index, term).expect("replaced");
            if let Some(flush) = &mut self.flush {
                *flush = (index, 1);
            }
            self.model.votes_are_durable();
        }
        (self.model.first, self.model.terms) = (index + 1, Vec::new());
        (self.model.acknowledged, self.model.snapshot) = (index, index);
    }

    fn purge(&mut self, count: u64) {
        let log = self.log();
        let taken = log.snapshot_durable();
        let snapshots = log.snapshots();
        snapshots.prune(&mut Reclaim::default()).expect("pruned");
        let index = log.last().saturating_sub(count);
        let first = log.purge_before(index).expect("purged");
        let model = &mut self.model;
        model.snapshot = taken.map_or(0, |id| id.index);
        assert!(first >= model.first && first <= model.acknowledged.max(model.first) + 1);
        model.purge(first);
    }

    fn restart(&mut self, seed: Option<u64>) {
        self.log = None;
        self.dir = self.dir.stop(seed);
        let found = self.reopen();
        let model = &mut self.model;
        assert!(model.votes.contains(&found.vote), "{found:?}");
        model.votes = vec![found.vote];
        let expected = model.acknowledged..=model.last();
        assert!(
            expected.contains(&found.last_index),
            "{found:?}, expected {expected:?}"
        );
        assert_eq!(found.first_index, model.first);
        let snapshot = found.snapshot.map_or(0, |(id, _)| id.index);
        assert_eq!(snapshot, model.snapshot);
        model.truncate(found.last_index);
        model.acknowledged = found.last_index;
        self.dir.hold(false);
        // A node that was away usually returns to a later term.
        model.term += seed.unwrap_or(0) % 2;
    }
}

fn play<D: TestBackend>(dir: D, options: &Options, ops: &[Op]) {
    let mut session = Session {
        dir,
        options,
        log: None,
        model: Model {
            first: 1,
            terms: Vec::new(),
            snapshot: 0,
            acknowledged: 0,
            term: 1,
            votes: vec![Vote::default()],
        },
        flush: None,
    };
    session.reopen();
    for (i, op) in ops.iter().enumerate() {
        session.run(op);
        let (first, last) = (session.model.first, session.model.last());
        let log = session.log();
        assert_eq!((log.first(), log.last()), (first, last));
        assert!(log.first() - 1 <= log.durable() && log.durable() <= log.last());
        // Appending changes no older record, so the next full comparison covers it.
        let moved = matches!(
            op,
            Op::Truncate(_) | Op::Purge(_) | Op::Reset { .. } | Op::Restart(_) | Op::Close
        );
        if moved || i + 1 == ops.len() {
            assert_eq!(log.contents(), session.model.contents());
        }
    }
}

fn runner(cases: u32) -> TestRunner {
    let cases = std::env::var("PROPTEST_CASES")
        .map_or(cases, |n| n.parse().expect("PROPTEST_CASES is a number"));
    TestRunner::new(Config {
        cases,
        failure_persistence: None,
        ..Config::default()
    })
}

#[test]
fn a_log_in_memory_is_a_vector_that_survives_power_cuts() {
    runner(100)
        .run(&ops(true, 1), |ops| {
            play(Memory::new(1), &small(), &ops);
            Ok(())
        })
        .unwrap_or_else(|e| panic!("{e}"));
}

#[test]
fn a_log_with_a_journal_is_the_same() {
    runner(100)
        .run(&ops(true, 1), |ops| {
            play(fresh(&Memory::new(1)), &small(), &ops);
            Ok(())
        })
        .unwrap_or_else(|e| panic!("{e}"));
}

#[test]
fn a_log_with_growing_segments_is_the_same() {
    // The first segments are too short for some of the records.
    let options = Options {
        segment_bytes: 1 << 20,
        max_record_bytes: 96 << 10,
        ..small()
    };
    runner(30)
        .run(&ops(true, 16), |ops| {
            play(Memory::new(1), &options, &ops);
            Ok(())
        })
        .unwrap_or_else(|e| panic!("{e}"));
}

#[test]
fn a_log_on_disk_is_a_vector() {
    for flush in [FlushBackend::Auto, FlushBackend::Thread] {
        let options = Options { flush, ..small() };
        runner(8)
            .run(&ops(false, 1), |ops| {
                let dir = tempfile::tempdir().expect("a temporary directory");
                play(Disk::new(dir.path()), &options, &ops);
                Ok(())
            })
            .unwrap_or_else(|e| panic!("{e}"));
    }
}
