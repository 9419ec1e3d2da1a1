//! The case `overlap`: a journal whose rounds overlapped when the power failed. It ends with these
//! rounds, each with a further memo that the segments lack:
//!
//! ```text
//! ├ lone ┼ overlapping ┼ overlapping ┼ hole ┼ overlapping ┼ overlapping ┤
//! └───────── acknowledged ───────────┴──────────── in flight ───────────┘
//! ```

use std::assert_matches;
use std::path::Path;
use std::time::Instant;
use std::{fs, mem};

use storage::journal::{JournalOptions, replay};
use storage::record::{Header, KIND_COMMAND, encode_into};
use storage::{Disk, Env, FlushBackend, Log, Proposer, SharedDisk, StorageError};
use test_support::processes::DEADLINE;

use super::{Case, erase_from, find, open_log, with_case};
use crate::release::files;

const ACKNOWLEDGED: [&str; 3] = ["acknowledged 1", "acknowledged 2", "acknowledged 3"];
const IN_FLIGHT: [&str; 3] = ["in flight 1", "in flight 2", "in flight 3"];
const JOURNAL: &str = "1/journal-0";
/// The length of each of these rounds, with its padding.
const ROUND_BYTES: usize = 4096;

/// `the_library_reads_what_each_release_stored` finds exactly the acknowledged memos.
#[test]
fn only_overlapping_rounds_before_a_hole_have_the_last_memos() {
    with_case("3b790237", "overlap", |case, dir| {
        let memos = &case.groups[0].memos;
        assert!(memos.ends_with(&ACKNOWLEDGED.map(String::from)));
        assert_eq!(overlaps(dir, ACKNOWLEDGED), [false, true, true]);
        assert_eq!(overlaps(dir, IN_FLIGHT)[1..], [true, true]);
        let journal = fs::read(dir.join(JOURNAL)).expect("a journal");
        let hole = round_offset(&journal, ACKNOWLEDGED[2]) + ROUND_BYTES;
        let next = round_offset(&journal, IN_FLIGHT[1]);
        assert!(journal[hole..next] == [0; ROUND_BYTES], "there is no hole");
        for segment in files(dir, ".seg") {
            let bytes = fs::read(segment).expect("read");
            assert_eq!(ACKNOWLEDGED.map(|memo| find(&bytes, memo)), [None; 3]);
        }

        // The rounds after the hole vouch for this one.
        erase_round(dir, ACKNOWLEDGED[2]);
        let error = replay(&Disk::new(dir.join("1"))).expect_err("a needed round is missing");
        assert_matches!(error, StorageError::Corrupt { .. }, "{error}");
    });
}

/// Whether the round of each memo has unreported entries, by `docs/file_format.md`.
fn overlaps(dir: &Path, memos: [&str; 3]) -> [bool; 3] {
    let journal = fs::read(dir.join(JOURNAL)).expect("a journal");
    assert_eq!(journal[12..14], [3, 0], "the version");
    memos.map(|memo| journal[round_offset(&journal, memo)..][36..40] != [0; 4])
}

/// Finds the first round with this memo. Entries have whole sectors, so later rounds may repeat it.
fn round_offset(journal: &[u8], memo: &str) -> usize {
    let salt = &journal[16..24];
    let has_memo = |round: &[u8]| round.starts_with(salt) && find(round, memo).is_some();
    journal.chunks(ROUND_BYTES).position(has_memo).expect(memo) * ROUND_BYTES
}

fn erase_round(dir: &Path, memo: &str) {
    let mut journal = fs::read(dir.join(JOURNAL)).expect("a journal");
    let at = round_offset(&journal, memo);
    journal[at..][..ROUND_BYTES].fill(0);
    fs::write(dir.join(JOURNAL), journal).expect("written");
}

/// Adds the rounds to the directory of a stopped node, and leaves its log open. A node would
/// overlap them only on a slow disk, so this takes the place of its append stage.
pub(super) fn write_rounds(case: &mut Case, dir: &Path) {
    // A short journal is created after few flushes.
    let journal = JournalOptions {
        file_bytes: 2 << 20,
        ..JournalOptions::default()
    };
    let env = Env::start_with(dir.join("1"), FlushBackend::Uring, journal).expect("io_uring");
    let group = dir.join("1/group-0");
    let (log, found) = open_log(env.disk(&group), &group);
    let last = Header {
        index: found.last_index,
        term: found.vote.term,
        time_us: found.last_time_us,
        proposer: Proposer::NONE,
        token: 0,
        kind: KIND_COMMAND,
    };
    let mut appender = Appender { log, env, last };
    let memos = &mut case.groups[0].memos;
    // A further segment would end the overlap.
    while appender.log.direct_flushes() < 20 || !appender.log.appends_in_place(2 << 10) {
        assert!(memos.len() < 10_000, "this machine makes no direct writes");
        let memo = format!("short note {}.", memos.len());
        appender.begin_round(&memo);
        appender.finish_rounds();
        memos.push(memo);
    }
    for memo in ACKNOWLEDGED {
        appender.begin_round(memo);
        memos.push(memo.into());
    }
    appender.finish_rounds();
    for memo in IN_FLIGHT {
        appender.begin_round(memo);
    }
    appender.finish_rounds(); // Only so that their bytes are in the file.
    mem::forget(appender);
}

/// Does what a power failure may do: the segment loses the memos that only the journal has flushed,
/// and the first round in flight is lost.
pub(super) fn cut_power(dir: &Path) {
    for memos in [ACKNOWLEDGED, IN_FLIGHT] {
        let expected = [false, true, true];
        assert_eq!(overlaps(dir, memos), expected, "too slow; try again");
    }
    erase_round(dir, IN_FLIGHT[0]);
    assert!(erase_from(dir, ACKNOWLEDGED[0]));
}

struct Appender {
    log: Log<SharedDisk>,
    env: Env,
    /// The header of the last record.
    last: Header,
}

impl Appender {
    /// The round stays in flight until [`Self::finish_rounds`] reaps it.
    fn begin_round(&mut self, memo: &str) {
        self.last.index += 1;
        let (index, mut record) = (self.last.index, Vec::new());
        encode_into(&mut record, &self.last, memo.as_bytes());
        self.log.append(&record, index, index).expect("written");
        self.submit_until(|it| it.log.start_overlapping_flush().expect("sound"));
        // The journal spaces its rounds by 200 µs, or by an eighth of a slow flush.
        let begin = Instant::now();
        self.submit_until(|_| begin.elapsed().as_millis() >= 1);
        self.env.submit();
    }

    fn finish_rounds(&mut self) {
        self.submit_until(|it| {
            it.env.reap();
            it.log.poll_flush().expect("sound");
            it.log.durable() == it.last.index
        });
    }

    /// Does not sleep: the journal ends the overlap if its rounds take long.
    fn submit_until(&mut self, is_done: impl Fn(&mut Self) -> bool) {
        let begin = Instant::now();
        while !is_done(self) {
            assert!(begin.elapsed() < DEADLINE, "too slow; try again");
            self.env.submit();
        }
    }
}
