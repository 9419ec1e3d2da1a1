//! Fuzzes the journal of several logs with failed writes, power cuts and damage.
//!
//! The input drives three logs with one journal (appends, flushes, truncations, votes, reopening),
//! lets operations of the disk fail, and restarts the host. At the end it may damage the journal.
//!
//! Checked:
//! - after a crash or a power cut, all logs open with every acknowledged record and term, and with
//!   no other record than they were given last;
//! - a damaged journal is refused, or the same holds.

use std::sync::Arc;

use ringraft::NodeId;
use storage::backend::{Dir, File};
use storage::journal::{Journal, JournalOptions, Journaled, replay};
use storage::record::{self, Header};
use storage::simulated::memory::{Fault, Loss};
use storage::{FlushState, Log, Memory, Options, Proposer, StorageError, Vote};

use super::input::Input;
use super::runs::{in_runs, record_border};

const GROUPS: u32 = 3;
const FILE_BYTES: usize = 64 << 10;
const PAGE: usize = 4096;

type SharedLog = Log<Journaled<Memory>>;

/// The expected content of a log.
#[derive(Default)]
struct Model {
    /// The encoded records, from index 1 on.
    records: Vec<Vec<u8>>,
    durable: u64,
    /// Raised with each truncation, vote and start, so that new records differ from those that they
    /// replace.
    term: u64,
    durable_term: u64,
}

impl Model {
    fn step(&mut self, log: &mut SharedLog, input: &mut Input<'_>) -> Result<(), StorageError> {
        match input.below(8) {
            0 => self.append(log, input)?,
            1 => _ = log.start_overlapping_flush()?,
            2 => _ = log.wait_flush()?,
            3 => self.truncate(log, input.below(6) as u64)?,
            4 => self.vote(log)?,
            5 => log.sync_idle()?,
            6 => _ = log.start_idle_sync()?,
            _ => {
                self.append(log, input)?;
                flush(log)?;
            }
        }
        (self.durable, self.durable_term) = (log.durable(), log.durable_vote().term);
        Ok(())
    }

    fn append(&mut self, log: &mut SharedLog, input: &mut Input<'_>) -> Result<(), StorageError> {
        let (first, count) = (log.last() + 1, input.one_of(&[1, 2, 7]));
        let len = input.one_of(&[0, 200, 900, 3000]);
        for index in first..first + count {
            let header = Header {
                index,
                term: self.term,
                time_us: 0,
                proposer: Proposer::NONE,
                token: 0,
                kind: record::KIND_COMMAND,
            };
            let mut bytes = Vec::new();
            record::encode_into(&mut bytes, &header, &vec![(index + self.term) as u8; len]);
            self.records.push(bytes);
        }
        let mut batch = self.records[first as usize - 1..].concat();
        if first % 2 == 0 {
            batch = in_runs(&batch);
        }
        log.append(&batch, first, first + count - 1)
    }

    fn truncate(&mut self, log: &mut SharedLog, count: u64) -> Result<(), StorageError> {
        let kept = record_border(&log.reader(), log.last().saturating_sub(count));
        self.durable = self.durable.min(kept);
        log.truncate_after(kept)?;
        self.records.truncate(kept as usize);
        self.term += 1;
        Ok(())
    }

    fn vote(&mut self, log: &mut SharedLog) -> Result<(), StorageError> {
        self.term += 1;
        let (term, voted_for) = (self.term, Some(NodeId(1)));
        log.save_vote(Vote { term, voted_for })
    }

    /// Checks a log that was just opened. Everything in it counts as acknowledged from now on.
    fn check(&mut self, log: &SharedLog) {
        let (last, term) = (log.last(), log.vote().term);
        let allowed = self.durable..=self.records.len() as u64;
        assert!(allowed.contains(&last), "{log:?} must end in {allowed:?}");
        assert!(self.durable_term <= term, "{log:?} has lost its vote");
        self.records.truncate(last as usize);
        let reader = log.reader();
        for (index, expected) in (1..).zip(&self.records) {
            let found = reader.slice(index, index, 0).expect("it is readable");
            assert!(found.as_ref() == expected, "record {index} of {log:?}");
        }
        (self.durable, self.durable_term) = (last, term);
        self.term += 1;
    }
}

fn flush(log: &mut SharedLog) -> Result<(), StorageError> {
    while log.wait_flush()? == FlushState::Done {}
    log.start_flush()?;
    log.wait_flush().map(drop)
}

/// The logs of a host, from one start to the next.
struct Host {
    memory: Memory,
    journal: Arc<Journal<Memory>>,
    /// `None` after an error.
    logs: Vec<Option<SharedLog>>,
    /// An operation of the disk was made to fail.
    has_fault: bool,
}

impl Host {
    /// Starts after a replay, and checks all logs.
    fn start(memory: Memory, from_logs: usize, models: &mut [Model]) -> Self {
        let options = JournalOptions {
            file_bytes: FILE_BYTES as u64,
            from_logs,
        };
        let mut host = Self {
            journal: Journal::start(memory.clone(), options).expect("it needs no thread"),
            memory,
            logs: Vec::new(),
            has_fault: false,
        };
        for (group, model) in (0..).zip(models) {
            let log = host.open(group).expect("a log opens after a replay");
            model.check(&log);
            host.logs.push(Some(log));
        }
        host
    }

    fn open(&self, group: u32) -> Result<SharedLog, StorageError> {
        let mut options = Options::default();
        options.segment_bytes = 32 << 10;
        options.max_record_bytes = 4 << 10;
        let folder = self.memory.folder(&format!("group-{group}"));
        let dir = Journaled::new(folder, Some(self.journal.clone()));
        Ok(Log::open(dir, options, 0xC1, group, NodeId(1))?.0)
    }

    fn step(&mut self, models: &mut [Model], input: &mut Input<'_>) {
        let group = input.below(models.len());
        let (model, log) = (&mut models[group], self.logs[group].take());
        let action = input.below(16);
        if action == 1 {
            let fault = input.one_of(&[Fault::Io, Fault::PowerOff]);
            let step = self.memory.steps() + input.below(24) as u64;
            self.memory.fail_at(step, fault);
            self.has_fault = true;
        }
        if action == 2 {
            self.memory.hold_flushes(input.flag());
        }
        let outcome = match log.filter(|_| action != 3) {
            Some(mut log) => model.step(&mut log, input).map(|()| log),
            None => self.open(group as u32).inspect(|log| model.check(log)),
        };
        assert!(outcome.is_ok() || self.has_fault, "{outcome:?}");
        self.logs[group] = outcome.ok();
    }

    /// Adds a batch that no model needs, since damage passes for a torn write until a later batch
    /// vouches.
    fn add_batch(&self) -> Result<(), StorageError> {
        let (mut log, mut model) = (self.open(GROUPS)?, Model::default());
        for _ in 0..2 {
            model.append(&mut log, &mut Input::new(&[]))?;
            flush(&mut log)?;
        }
        Ok(())
    }
}

pub(super) fn check(data: &[u8]) {
    let mut input = Input::new(data);
    let mut models: Vec<_> = (0..GROUPS).map(|_| Model::default()).collect();
    let from_logs = 1 + input.below(2);
    let mut host = Host::start(Memory::new(7), from_logs, &mut models);
    for _ in 0..3 {
        for _ in 0..input.below(64) {
            host.step(&mut models, &mut input);
        }
        let random = Loss::Random(input.byte().into());
        let loss = input.one_of(&[Loss::All, Loss::Nothing, random]);
        if input.flag() && from_logs == 1 && !host.has_fault {
            host.add_batch().expect("no I/O error");
            return check_damaged(host.memory.power_cut(loss), &mut models, &mut input);
        }
        let left = host.memory.power_cut(loss);
        replay(&left).expect("a power cut alone is no damage");
        host = Host::start(left, from_logs, &mut models);
    }
}

fn check_damaged(left: Memory, models: &mut [Model], input: &mut Input<'_>) {
    damage(&left, input).expect("the journal exists");
    match replay(&left) {
        Ok(()) => drop(Host::start(left, 1, models)),
        Err(error) => {
            let again = replay(&left).expect_err("refused again");
            assert_eq!(again.to_string(), error.to_string());
        }
    }
}

fn damage(left: &Memory, input: &mut Input<'_>) -> std::io::Result<()> {
    let name = input.one_of(&["journal-0", "journal-1"]);
    let (kind, at) = (input.below(5), input.below(FILE_BYTES));
    let page = |at| at / PAGE * PAGE..(at / PAGE + 1) * PAGE;
    match kind {
        0 => left.damage(name, |bytes| bytes[at] ^= 1 << input.below(8)),
        1 => left.damage(name, |bytes| bytes[page(at)].fill(input.byte())),
        2 => {
            // A misdirected write.
            let to = page(input.below(FILE_BYTES)).start;
            left.damage(name, |bytes| bytes.copy_within(page(at), to))
        }
        3 => left.remove(name),
        _ => {
            let mut front = vec![0; at];
            left.open(name)?.read_at(0, &mut front)?;
            left.remove(name)?;
            left.create_empty(name)?.write_at(0, &front)
        }
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    // With the second number, both files of the journal are reused.
    for commits in [6, 40] {
        let steps = (0..commits).flat_map(|group| [group, 0, 7, 0, 2]);
        let scenario: Vec<u8> = [0, commits].into_iter().chain(steps).collect();
        seeds.push([&scenario[..], &[1, 2, 0]].concat());
        for damage in 0..5 {
            seeds.push([&scenario[..], &[0, 0, 1, 0, damage, 8, 0x20]].concat());
        }
    }
    // Flushes are held, so that batches overlap when the power fails.
    let commits = (0..6).flat_map(|group| [group, 0, 7, 0, 2]);
    let batches = (0..6).flat_map(|at| [at / 3, 2, 1, 0, 0, 2, at / 3, 0, 1]);
    let scenario: Vec<u8> = [0, 18].into_iter().chain(commits).chain(batches).collect();
    seeds.extend((0..4).map(|loss| [&scenario[..], &[loss, 2, 0]].concat()));
    seeds
}
