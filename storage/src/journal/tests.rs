//! Tests of several logs with one journal, on a disk whose power can fail at any moment.
//! `src/tests/model.rs` adds random sessions.

mod busy;
mod copies;
mod missing;
mod overlap;
mod parallel;
mod short;
mod space;

use std::time::Duration;

use super::format::{BATCH_HEADER_LEN, NAMES};
use super::*;
use crate::backend::{FlushOptions, Flusher};
use crate::identifiers::Incarnation;
use crate::record::encode_into;
use crate::simulated::memory::{Fault, Loss};
use crate::tests::*;
use crate::{Log, Memory, Options, StorageError};

/// Short files, which take turns often.
const SMALL: JournalOptions = JournalOptions {
    file_bytes: 64 << 10,
    from_logs: 1,
};

const SEGMENT: &str = "group-1/log/0000000000000001.seg";

/// The directory with a new journal, as after a start.
pub(crate) fn fresh(memory: &Memory) -> Journaled<Memory> {
    let journal = Journal::start(memory.clone(), SMALL).expect("it needs no thread");
    Journaled::new(memory.clone(), Some(journal))
}

/// Whether a start has entries to replay.
fn verify<D: Dir>(root: &D) -> Result<bool, StorageError> {
    Pending::read(root).map(|pending| !pending.is_empty())
}

/// The files in the directory, apart from the record of its last epoch.
fn files(memory: &Memory) -> Vec<String> {
    let mut names = memory.list("").expect("listed");
    names.retain(|name| !name.starts_with(epoch::NAME));
    names
}

pub(crate) fn on_memory(dir: &Journaled<Memory>) -> &Memory {
    dir.inner()
}

/// Takes the steps of an idle journal: a write-back, a batch that says so, and one that vouches.
fn sync_until_clean(inner: &Arc<Inner<Memory>>) {
    (0..2).for_each(|_| inner.sync_idle());
    (0..2).for_each(|_| inner.turn(true));
}

/// Three logs with one journal, and what they have acknowledged.
struct Group {
    log: Log<Journaled<Memory>>,
    /// Index and term of the records that were reported durable and not truncated.
    acknowledged: Vec<(u64, u64)>,
    written: Vec<(u64, u64)>,
}

impl Group {
    fn append(&mut self, count: u64, term: u64, len: usize) -> Result<(), StorageError> {
        let (first, last) = (self.log.last() + 1, self.log.last() + count);
        self.written.extend(in_term(first, last, term));
        self.log.append(&batch(first, last, term, len), first, last)
    }

    /// Appends records of `len` bytes, and waits until they are durable.
    fn commit(&mut self, count: u64, len: usize) -> Result<(), StorageError> {
        self.append(count, 1, len)?;
        self.log.start_flush()?;
        self.wait()
    }

    fn wait(&mut self) -> Result<(), StorageError> {
        let last = self.log.last();
        self.log.wait_flush()?;
        if self.log.durable() == last {
            self.acknowledged = self.log.contents();
        }
        Ok(())
    }
}

fn open_all(memory: &Memory) -> Result<Vec<Group>, StorageError> {
    open_with(memory, SMALL)
}

fn open_with(memory: &Memory, options: JournalOptions) -> Result<Vec<Group>, StorageError> {
    replay(memory)?;
    let journal = Journal::start(memory.clone(), options).expect("it needs no thread");
    open_in(memory, &journal)
}

fn open_in(memory: &Memory, journal: &Arc<Journal<Memory>>) -> Result<Vec<Group>, StorageError> {
    let open = |name| {
        let dir = Journaled::new(memory.folder(name), Some(journal.clone()));
        let log = Log::open(dir, small(), CLUSTER, GROUP, NODE)?.0;
        Ok(Group {
            acknowledged: log.contents(),
            written: log.contents(),
            log,
        })
    };
    ["group-1", "group-2", "group-3"]
        .map(open)
        .into_iter()
        .collect()
}

/// Flushes of all three in one batch or two, flushes beside the journal, truncations, purges and
/// idle moments.
fn story(groups: &mut [Group]) -> Result<(), StorageError> {
    for round in 1..=10 {
        for (at, group) in (1..).zip(&mut *groups) {
            group.append(at, 1, 300)?;
            group.log.start_flush()?;
        }
        for group in &mut *groups {
            group.wait()?;
        }
        let group = &mut groups[round % 3];
        match round % 5 {
            1 => group.append(7, 1, 3000)?, // Too much for a batch.
            2 => {
                let kept = group.log.last() - 2;
                group.acknowledged.retain(|(index, _)| *index <= kept);
                group.log.truncate_after(kept)?;
            }
            3 => group.log.sync_idle()?,
            4 => {
                let index = group.log.durable();
                take(&group.log.snapshots(), index, 1, 100)?;
                let first = group.log.purge_before(index)?;
                group.acknowledged.retain(|(index, _)| *index >= first);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks that all records are there that were acknowledged, and none that was not written.
fn judge(groups: &[Group], left: &Memory, story: &str) {
    let found = open_all(left).unwrap_or_else(|error| panic!("{story}: {error}"));
    for (at, (group, found)) in groups.iter().zip(&found).enumerate() {
        let contents = found.log.contents();
        let lost: Vec<_> = group
            .acknowledged
            .iter()
            .filter(|record| !contents.contains(record))
            .collect();
        assert!(lost.is_empty(), "{story}: log {at} has lost {lost:?}");
        let is_written = contents.iter().all(|record| group.written.contains(record));
        assert!(is_written, "{story}: log {at} has {contents:?}");
    }
}

#[test]
fn what_logs_have_flushed_together_survives_a_failure_at_any_step() {
    fail_at_each_step(|| Memory::new(0));
}

#[test]
fn batches_without_direct_writes_survive_a_failure_at_any_step() {
    fail_at_each_step(|| {
        let memory = Memory::new(0);
        memory.refuse_direct_writes();
        memory
    });
}

fn fail_at_each_step(new_disk: fn() -> Memory) {
    let memory = new_disk();
    let mut groups = open_all(&memory).expect("new directories");
    let before = memory.steps();
    story(&mut groups).expect("nothing fails");
    let steps = memory.steps() - before;
    assert!(steps > 150, "only {steps} steps");
    let faults = [(Fault::PowerOff, 2), (Fault::Io, 1)];
    for (step, (fault, cuts)) in (0..steps).flat_map(|step| faults.map(|fault| (step, fault))) {
        let memory = new_disk();
        let mut groups = open_all(&memory).expect("new directories");
        memory.fail_at(memory.steps() + step, fault);
        // A failure before the first use of the journal only delays it.
        let _ = story(&mut groups);
        for seed in 0..cuts {
            let left = memory.power_cut(Loss::Random(step + seed));
            judge(&groups, &left, &format!("{fault:?} at step {step}, {seed}"));
        }
    }
}

#[test]
fn a_replay_can_be_repeated_wherever_it_ends() {
    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new directories");
    story(&mut groups).expect("nothing fails");
    for seed in 0..8 {
        for step in 0.. {
            let left = memory.power_cut(Loss::Random(seed));
            left.fail_at(step, Fault::PowerOff);
            let outcome = replay(&left);
            judge(
                &groups,
                &left.power_cut(Loss::Random(step)),
                "the second replay",
            );
            if outcome.is_ok() {
                assert!(step > 3, "only {step} steps");
                break;
            }
        }
    }
}

#[test]
fn a_closed_journal_leaves_no_files() {
    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new directories");
    story(&mut groups).expect("nothing fails");
    assert_eq!(files(&memory), NAMES);
    let journal = groups[0].log.dir.journal();
    journal.close().expect("closed");
    assert!(files(&memory).is_empty());
    judge(&groups, &memory.power_cut(Loss::All), "closed");
}

#[test]
fn a_damaged_journal_is_refused_unless_it_can_be_its_torn_end() {
    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new directories");
    for _ in 0..5 {
        for group in &mut groups {
            group.commit(1, 100).expect("durable");
        }
    }
    let (mut refused, mut torn) = (0, 0);
    for at in (0..64 << 10).step_by(4096) {
        let left = memory.power_cut(Loss::All);
        left.damage(NAMES[0], |bytes| bytes[at + 12] ^= 1)
            .expect("damaged");
        let verified = verify(&left);
        let replayed = replay(&left);
        assert_eq!(verified.is_ok(), replayed.is_ok(), "at {at}");
        match replayed {
            Err(StorageError::Corrupt { path, .. }) => {
                assert!(path.ends_with(NAMES[0]), "{path:?}");
                refused += 1;
            }
            Ok(()) => torn += 1,
            Err(error) => panic!("{error}"),
        }
    }
    // The last batch may be torn, and there is nothing after it. The header and all other batches
    // are needed.
    assert_eq!((refused, torn), (11, 5));
}

#[test]
fn zeros_fill_the_piece_that_a_write_begins_and_stay_out_of_the_journal() {
    let dir = fresh(&Memory::new(1));
    let file = dir.create("f", 10 << 10).expect("created");
    let map = file.map().expect("mapped");
    file.write_at(0, &[7; 10 << 10]).expect("old bytes");
    let append = |at, len| {
        let parts = [&vec![1; len][..], &[], &[], &[]];
        file.write_tail_at(at, parts, &map).expect("written");
    };
    let is_all = |range, byte| map.slice(range).iter().all(|found| *found == byte);
    let options = FlushOptions {
        sync: true,
        ..FlushOptions::default()
    };
    let mut flusher = dir.flusher(&options).expect("a flusher");
    // The first flush creates the journal, and the second uses it.
    for at in [0, 2000] {
        append(at, 2000);
        flusher.start(&mut vec![file.clone()]).expect("begun");
        flusher.poll(true).expect("ended").expect("flushed");
    }
    assert!(is_all(4000..10 << 10, 7));
    append(4000, 200);
    assert!(is_all(0..4200, 1) && is_all(4200..8192, 0) && is_all(8192..10 << 10, 7));
    assert_eq!(file.written(), 3584..4608);
    append(4200, 4000);
    assert!(is_all(0..8200, 1) && is_all(8200..10 << 10, 0));
}

/// The kernel reports a failed write to one flush only. The next one succeeds without the data.
#[test]
fn a_file_that_the_disk_fails_to_write_loses_nothing_and_stops_no_other_log() {
    type Flush = fn(&mut Group) -> Result<(), StorageError>;
    let ways: [(&str, Flush); 3] = [
        ("by its log", |group| group.log.sync_idle()),
        ("beside a batch", |group| group.commit(7, 3000)),
        ("by the journal", |_| Ok(())),
    ];
    let options = JournalOptions {
        file_bytes: 256 << 10,
        ..SMALL
    };
    for (way, flush) in ways {
        let memory = Memory::new(1);
        let mut groups = open_with(&memory, options).expect("new directories");
        let (bad, others) = groups.split_first_mut().expect("three");
        for _ in 0..5 {
            bad.commit(1, 300).expect("durable");
        }
        memory.fail_next_flush(SEGMENT).expect("it is there");
        assert_eq!(flush(bad).is_ok(), way == "by the journal", "{way}");
        // More batches than fit into both files.
        for round in 0..200 {
            let outcome = others[round % 2].commit(1, 8);
            outcome.unwrap_or_else(|error| panic!("flushed {way}, round {round}: {error}"));
        }
        bad.commit(1, 8).expect_err("its file is incomplete");
        let closed = bad.log.dir.journal().close();
        judge(&groups, &memory.power_cut(Loss::All), way);
        closed.expect_err("the journal is still needed");
    }
}

#[test]
fn a_late_write_back_does_not_take_the_error_of_a_file_that_has_left_the_journal() {
    type Leave = fn(&mut [Group]) -> Result<(), StorageError>;
    let ways: [(&str, bool, Leave); 3] = [
        ("by its log", false, |groups| groups[0].log.sync_idle()),
        ("beside a batch", false, |groups| groups[0].commit(7, 3000)),
        ("by the journal", true, |groups| {
            (0..2).try_for_each(|_| groups[1].commit(1, 8))
        }),
    ];
    for (way, is_written_back, leave) in ways {
        let (memory, mut groups) = journaled();
        let inner = groups[0].log.dir.journal().0.clone();
        if is_written_back {
            inner.sync_idle();
        }
        let below = inner.lock_state().sequence.next() + 100;
        let mut listed = Vec::new();
        inner.lock_state().live.list_write_back(below, &mut listed);
        leave(&mut groups).expect("flushed");
        assert!(
            inner.lock_state().live.get(SEGMENT.as_bytes()).is_none(),
            "{way}"
        );
        memory.fail_next_flush(SEGMENT).expect("it is there");
        listed.iter().for_each(|live| drop(live.write_back(below)));
        let flushed = memory.open(SEGMENT).expect("it is there").sync();
        assert!(flushed.is_err(), "flushed {way}, its log gets no error");
    }
}

#[test]
fn a_command_does_not_pass_for_a_batch() {
    // The client has a journal of its own to look at.
    let own = Memory::new(2);
    Writer::create(&own, SMALL.file_bytes, None).expect("created");
    let Ok(format::State::InUse { salt, .. }) = replay::state(&own) else {
        panic!("it is in use");
    };
    let mut forged = [0; BATCH_HEADER_LEN + 1];
    format::seal(&mut forged[..BATCH_HEADER_LEN], salt, 1 << 40, 0, 0);
    // With one of these, a copy begins where a batch could.
    for shift in 0..forged.len() {
        let memory = Memory::new(1);
        let mut log = open(&fresh(&memory));
        // The first flush creates the journal, and the second sets the log's flag.
        for _ in 0..2 {
            log.append_some(1, 1, 8);
            log.flush();
        }
        let mut record = Vec::new();
        encode_into(&mut record, &header(3, 1), &forged.repeat(150)[shift..]);
        log.append(&record, 3, 3).expect("written");
        log.flush();
        let left = memory.power_cut(Loss::All);
        assert!(verify(&left).expect("sound"), "the journal has the command");
        replay(&left).expect("nothing is damaged");
        assert_eq!(open(&left).last(), 3);
    }
}

/// Three logs, each with acknowledged records that are durable only in the journal.
fn journaled() -> (Memory, Vec<Group>) {
    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new directories");
    for at in 0..9 {
        groups[at % 3].commit(1, 900).expect("durable");
    }
    (memory, groups)
}

fn move_log(memory: &Memory, from: &str, to: &str) {
    for folder in ["", "log/"] {
        for name in memory.folder(from).list(folder).expect("listed") {
            let [from, to] = [from, to].map(|log| format!("{log}/{folder}{name}"));
            memory.rename(&from, &to).expect("moved");
        }
        memory.folder(to).sync_dir(folder).expect("flushed");
    }
}

#[test]
fn a_directory_that_was_away_at_a_start_gets_its_records_when_it_returns() {
    let (memory, groups) = journaled();
    let left = memory.power_cut(Loss::All);
    move_log(&left, "group-1", "away");
    for step in 0.. {
        let left = left.power_cut(Loss::Nothing);
        left.fail_at(step, Fault::PowerOff);
        let outcome = replay(&left).and_then(|()| replay_set_aside(&left, &left.folder("away")));
        let after = left.power_cut(Loss::Random(step));
        move_log(&after, "away", "group-1");
        judge(&groups, &after, &format!("step {step}"));
        if outcome.is_ok() {
            assert!(step > 10 && files(&left).is_empty());
            break;
        }
    }
    // The entries are replayed once, although their removal is not durable.
    replay(&left).expect("replayed");
    move_log(&left, "away", "group-1");
    let dir = left.folder("group-1");
    replay_set_aside(&left, &dir).expect("replayed");
    let mut log = open(&dir);
    log.append_some(1, 1, 8);
    log.flush();
    let found = open_all(&left.power_cut(Loss::All)).expect("they open");
    assert_eq!(found[0].log.last(), 4);
}

#[test]
fn another_directory_in_the_same_place_gets_no_entries() {
    let left = journaled().0.power_cut(Loss::Nothing);
    let mut other = open(&left.folder("other"));
    other.append_some(5, 1, 700);
    other.close().expect("closed");
    move_log(&left, "other", "group-1");
    let found = open_all(&left).expect("they open");
    assert_eq!(found[0].log.contents(), in_term(1, 5, 1));
}

#[test]
fn a_log_that_cannot_be_restored_stays_closed_and_the_others_open() {
    let (memory, groups) = journaled();
    let left = memory.power_cut(Loss::All);
    left.fail_next_flush(SEGMENT).expect("it is there");
    replay(&left).expect("replayed");
    assert_eq!(
        open(&left.folder("group-2")).contents(),
        groups[1].acknowledged
    );
    left.fail_next_flush(SEGMENT).expect("it is there");
    assert!(verify(&left).expect("sound"), "entries are left");
    let error = open_all(&left).err().expect("it lacks records").to_string();
    assert!(
        error.contains("replay the journal") && error.contains(SEGMENT),
        "{error}"
    );
    judge(&groups, &left.power_cut(Loss::All), "the disk works again");
}

#[test]
fn a_log_with_an_unreadable_page_recovers_its_data_after_a_replay() {
    let left = journaled().0.power_cut(Loss::All);
    left.make_unreadable(SEGMENT, 4096).expect("it is there");
    replay(&left).expect("replayed");
    assert!(files(&left).is_empty());
    let options = Options {
        accept_data_loss: true,
        ..small()
    };
    let opened = Log::open(left.folder("group-1"), options, CLUSTER, GROUP, NODE);
    let loss = opened
        .expect("it opens")
        .1
        .data_loss
        .expect("record 1 is lost");
    assert!(loss.upto >= 3, "{loss:?}");
}

/// Checks that a start refuses the journal because of this file, and removes nothing.
#[track_caller]
fn assert_refused(left: &Memory, name: &str) {
    let before = left.list("").expect("listed");
    for outcome in [verify(left).map(drop), replay(left)] {
        let is_named =
            matches!(&outcome, Err(StorageError::Corrupt { path, .. }) if path.ends_with(name));
        assert!(is_named, "{name}: {outcome:?}");
    }
    assert_eq!(left.list("").expect("listed"), before);
}

#[test]
fn a_journal_whose_front_became_zeros_is_refused() {
    for pages in 1..4 {
        let left = journaled().0.power_cut(Loss::All);
        left.damage(NAMES[0], |bytes| bytes[..pages * 4096].fill(0))
            .expect("damaged");
        assert_refused(&left, NAMES[0]);
    }
}

#[test]
fn a_journal_that_lacks_a_file_is_refused() {
    for name in NAMES {
        let left = journaled().0.power_cut(Loss::All);
        left.remove(name).expect("removed");
        assert_refused(&left, name);
    }
}

#[test]
fn a_journal_with_a_truncated_file_is_refused() {
    for name in NAMES {
        for len in [3 * 4096, 4096, 10, 0] {
            let left = journaled().0.power_cut(Loss::All);
            let mut front = vec![0; len];
            let whole = left.open(name).expect("it is there");
            whole.read_at(0, &mut front).expect("read");
            left.remove(name).expect("removed");
            let short = left.create_empty(name).expect("created");
            short.write_at(0, &front).expect("written");
            assert_refused(&left, name);
        }
    }
}

#[test]
fn a_damaged_batch_without_entries_does_not_hide_the_next_one() {
    let (memory, mut groups) = journaled();
    let inner = &groups[0].log.dir.journal().0;
    // The thread confirms its batch by a batch without entries.
    inner.lock_state().flights.set_takes_direct(false);
    sync_until_clean(inner);
    groups[0].commit(1, 8).expect("durable");
    let left = memory.power_cut(Loss::All);
    let damage_last_but_one = |bytes: &mut [u8]| {
        let mut batches = bytes.chunks_mut(4096).filter(|page| page[..8] != [0; 8]);
        batches.nth_back(1).expect("there are more")[8] ^= 1;
    };
    left.damage(NAMES[0], damage_last_but_one).expect("damaged");
    judge(&groups, &left, "the next batch has a record");
}

#[test]
fn no_two_failures_while_a_journal_is_created_or_removed_prevent_a_start() {
    const STEPS: u64 = 64;
    let pairs = (0..STEPS).flat_map(|first| (first..STEPS).map(move |second| (first, second)));
    for (first, second) in pairs {
        for fault in [Fault::Io, Fault::PowerOff] {
            let memory = Memory::new(1);
            memory.fail_at(first, Fault::Io);
            memory.fail_at(second, fault);
            let create = || Writer::create(&memory, 16 << 10, None);
            let created = create().or_else(|_| create());
            let _ = created.and_then(|_| writer::remove(&memory));
            assert!(memory.steps() <= STEPS, "{} steps", memory.steps());
            for loss in [Loss::All, Loss::Nothing, Loss::Random(first + second)] {
                let left = memory.power_cut(loss);
                replay(&left).unwrap_or_else(|error| panic!("steps {first}, {second}: {error}"));
                assert!(files(&left).is_empty());
            }
        }
    }
}

#[test]
fn logs_that_close_with_their_host_leave_their_entries_to_the_journal() {
    let (memory, mut groups) = journaled();
    let dir = groups[0].log.dir.clone();
    dir.journal().begin_close();
    for group in &mut groups {
        group.log.start_idle_sync().expect("begun");
        group.wait().expect("durable");
        let before = memory.steps();
        group.log.sync_idle().expect("settled");
        assert_eq!(memory.steps(), before, "no flush for each log");
    }
    judge(&groups, &memory.power_cut(Loss::All), "while it closes");
    dir.journal().close().expect("closed");
    judge(&groups, &memory.power_cut(Loss::All), "closed");
}

#[test]
fn a_closed_log_is_complete_without_the_journal() {
    let (memory, mut groups) = journaled();
    let mut group = groups.remove(0);
    group.log.start_idle_sync().expect("begun");
    group.log.close().expect("closed");
    let alone = memory.power_cut(Loss::All).folder("group-1");
    assert_eq!(open(&alone).contents(), group.acknowledged);
}

#[test]
fn an_idle_journal_becomes_clean_however_full_it_is() {
    for rounds in 1..32 {
        let memory = Memory::new(1);
        let mut groups = open_all(&memory).expect("new directories");
        for _ in 0..rounds {
            groups[0].commit(1, 8).expect("durable");
        }
        let inner = &groups[0].log.dir.journal().0;
        sync_until_clean(inner);
        assert!(inner.lock_state().live.is_clean(), "after {rounds} flushes");
        groups[0].commit(1, 8).expect("durable");
        judge(&groups, &memory.power_cut(Loss::All), "used again");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn batches_are_written_at_the_priority_of_the_host() {
    let nice = || rustix::process::getpriority_process(None).expect("its own");
    let root = tempfile::tempdir().expect("a temporary directory");
    let options = JournalOptions {
        from_logs: 0,
        ..SMALL
    };
    let journal = Journal::start(crate::Disk::new(root.path()), options).expect("a thread");
    let (send, seen) = std::sync::mpsc::channel();
    let report = move || send.send(nice()).expect("the test waits");
    let ticket = Ticket::new(Some(Arc::new(report)));
    let flush = enqueue::Flush {
        incarnation: Incarnation(1),
        files: &[],
        ticket: &ticket,
    };
    let (inner, mut history) = (&journal.0, enqueue::History::default());
    while inner.enqueue(inner.lock_state(), &flush, &mut history) != decision::Route::Journal {
        std::thread::yield_now();
    }
    journal.submit();
    assert_eq!(seen.recv().expect("called"), nice());
}

#[test]
fn a_log_does_not_reopen_without_a_segment_that_only_the_journal_has() {
    let (memory, mut groups) = journaled();
    let mut group = groups.remove(0);
    while group.log.segments.len() < 2 {
        group.commit(1, 3000).expect("durable");
    }
    let second = "group-1/log/0000000000000002.seg";
    let on_disk = memory.power_cut(Loss::All).open(second).expect("a spare");
    memory.fail_next_flush(second).expect("it is there");
    group.log.sync_idle().expect_err("the flush fails");
    let evict = |cached: &mut [u8]| on_disk.read_at(0, cached).expect("read");
    memory.damage(second, evict).expect("it is there");
    let dir = group.log.dir.clone();
    drop(group.log);
    let error = try_open(&dir).expect_err("it lacks a record").to_string();
    assert!(error.contains("restart the host"), "{error}");
    let found = open_all(&memory.power_cut(Loss::All)).expect("they open");
    assert_eq!(found[0].log.contents(), group.acknowledged);
}

/// Damage to the last batch passes for a torn write. So no log may rely on that batch to keep old
/// bytes away.
#[test]
fn no_damaged_batch_brings_back_a_vote_that_was_replaced_without_the_journal() {
    type Leave = fn(&Arc<Inner<Memory>>, &mut [Group]);
    let ways: [(&str, Leave); 3] = [
        ("when idle", |inner, _| sync_until_clean(inner)),
        ("by its own flush", |_, groups| {
            groups[0].log.dir.leave_journal().expect("flushed");
        }),
        ("by a batch of another log", |inner, groups| {
            inner.sync_idle();
            groups[1].commit(1, 8).expect("durable");
        }),
    ];
    let vote = |group: &mut Group, term| {
        group.log.vote_for(term, 1);
        group.log.flush();
    };
    for (way, leave) in ways {
        let memory = Memory::new(1);
        let mut groups = open_all(&memory).expect("new directories");
        (1..=4).for_each(|term| vote(&mut groups[0], term));
        let inner = groups[0].log.dir.journal().0.clone();
        leave(&inner, &mut groups);
        inner.lock_state().status.leave();
        vote(&mut groups[0], 5);
        for at in (0..64 << 10).step_by(4096) {
            let left = memory.power_cut(Loss::All);
            left.damage(NAMES[0], |bytes| bytes[at + 8] ^= 1)
                .expect("damaged");
            // A replay also compares the terms, so the vote alone would not show it.
            assert!(!replay::has_entries(&left, "meta"), "left {way}, at {at}");
            match open_all(&left) {
                Ok(found) => assert_eq!(found[0].log.vote().term, 5, "left {way}, at {at}"),
                Err(_) => assert_refused(&left, NAMES[0]),
            }
        }
    }
}

#[test]
fn a_journal_behind_symbolic_links_is_found() {
    let [root, elsewhere] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let moved = crate::Disk::new(elsewhere.path());
    Writer::create(&moved, SMALL.file_bytes, None).expect("created");
    for name in NAMES {
        std::os::unix::fs::symlink(moved.path(name), root.path().join(name)).expect("linked");
    }
    std::fs::rename(moved.path(epoch::NAME), root.path().join(epoch::NAME)).expect("moved");
    replay(&crate::Disk::new(root.path())).expect("replayed");
    assert!(!verify(&moved).expect("sound"), "it is written back");
}

#[test]
fn a_replay_copes_with_an_unreadable_page_in_a_large_folio() {
    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new logs");
    for _ in 0..4 {
        groups[0].commit(1, 300).expect("committed");
    }
    let places = [
        (SEGMENT, 12 << 10),
        ("group-1/identity", 0),
        ("group-1/meta", 0),
        (epoch::NAME, 0),
        (epoch::NAME, 4096),
    ];
    for (name, at) in places {
        let left = memory.power_cut(Loss::All);
        assert!(replay::has_entries(&left, "log/0000000000000001.seg"));
        left.set_folio_order(4);
        left.make_unreadable(name, at).expect("there");
        let mut opened = open_all(&left).unwrap_or_else(|error| panic!("{name} at {at}: {error}"));
        assert_eq!(opened[0].log.contents(), groups[0].acknowledged, "{name}");
        opened[0].commit(1, 300).expect("committed");
    }
}

#[test]
fn errors_that_the_journal_survives_are_logged() {
    let memory = Memory::new(1);
    let journal = Journal::start(memory.clone(), SMALL).expect("it needs no thread");
    assert!(journal.0.lock_state().status.should_create());
    memory.fail_at(memory.steps(), Fault::Io);
    journal.0.create();
    warnings::assert_warned_once("journal not created", NAMES[0]);

    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new logs");
    for _ in 0..4 {
        groups[0].commit(1, 300).expect("committed");
    }
    let left = memory.power_cut(Loss::All);
    left.fail_next_flush(SEGMENT).expect("there");
    replay(&left).expect("the entries are set aside");
    warnings::assert_warned_once("journal entries set aside", SEGMENT);

    memory.fail_next_flush(SEGMENT).expect("there");
    let inner = &groups[0].log.dir.journal().0;
    let next = inner.lock_state().sequence.next();
    inner.write_back_soon(next);
    warnings::assert_warned_once("journal write-back failed", SEGMENT);
}

#[test]
fn background_work_does_without_the_lock_of_the_flushes() {
    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new logs");
    for _ in 0..4 {
        groups[0].commit(1, 300).expect("committed");
    }
    let inner = groups[0].log.dir.journal().0.clone();
    let mut state = inner.lock_state();
    let next = state.sequence.next();
    assert!(inner.write_back.ask(&mut state, next));
    let (snapshots, own) = (groups[0].log.snapshots(), inner.clone());
    let (done, is_done) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        own.write_back_listed();
        done.send(
            snapshots
                .create(&snapshot_meta(4, 1))
                .and_then(|file| file.finish())
                .is_ok(),
        )
    });
    assert_eq!(is_done.recv_timeout(Duration::from_secs(60)), Ok(true));
    drop(state);
    assert_eq!(inner.lock_state().live.written_back(), next);
}
