//! Power cuts and failed flushes while real threads flush the files of several logs.

use std::path::PathBuf;

use super::*;
use crate::backend::LockError;
use crate::simulated::memory::{MemoryFile, MemoryFlusher, MemoryLock};

/// A disk in memory on which the journal uses its threads.
#[derive(Clone)]
struct Threaded(Memory);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result {
            self.0.$name($($argument),*)
        })*
    };
}

impl Dir for Threaded {
    type File = MemoryFile;
    type Flusher = MemoryFlusher;
    type Lock = MemoryLock;
    const BACKGROUND: bool = true;

    forward! {
        path(name: &str) -> PathBuf;
        create_folder(name: &str) -> io::Result<()>;
        create(name: &str, len: u64) -> io::Result<MemoryFile>;
        create_empty(name: &str) -> io::Result<MemoryFile>;
        open(name: &str) -> io::Result<MemoryFile>;
        rename(from: &str, to: &str) -> io::Result<()>;
        remove(name: &str) -> io::Result<()>;
        list(folder: &str) -> io::Result<Vec<String>>;
        list_folders(folder: &str) -> io::Result<Vec<String>>;
        sync_dir(folder: &str) -> io::Result<()>;
        lock(name: &str) -> Result<MemoryLock, LockError>;
        flusher(options: &FlushOptions) -> io::Result<MemoryFlusher>;
        random() -> u64;
    }
}

/// Takes the journal through write-backs, flushes beside a batch and its close, with a fault at
/// this step. Checks what a power cut leaves, and returns the number of steps.
fn run_with_fault(step: u64, fault: Fault) -> u64 {
    let memory = Memory::new(step);
    let journal = Journal::start(Threaded(memory.clone()), SMALL).expect("it starts");
    let mut logs = ["group-1", "group-2", "group-3"].map(|name| {
        let dir = Journaled::new(Threaded(memory.folder(name)), Some(journal.clone()));
        Log::open(dir, Options::default(), CLUSTER, GROUP, NODE)
            .expect("it opens")
            .0
    });
    assert!(journal.0.lock_state().status.should_create());
    journal.0.thread.wake();
    while journal.0.lock_state().status.is_creating() {
        std::thread::yield_now();
    }
    let before = memory.steps();
    memory.fail_at(before + step, fault);
    for count in [1, 1, 7, 1, 0, 1] {
        if count == 0 {
            let next = journal.0.lock_state().sequence.next();
            journal.0.write_back_soon(next);
            continue;
        }
        // A log that has failed acknowledges nothing more, and the others go on.
        for log in &mut logs {
            let (first, last) = (log.last() + 1, log.last() + count);
            let _ = log.append(&batch(first, last, 1, 2400), first, last);
            let _ = log.start_flush();
        }
        logs.iter_mut().for_each(|log| drop(log.wait_flush()));
    }
    let before_close = memory.power_cut(Loss::All);
    let _ = journal.close();
    for left in [
        before_close,
        memory.power_cut(Loss::All),
        memory.power_cut(Loss::Random(step)),
    ] {
        let found = open_all(&left).unwrap_or_else(|error| panic!("{fault:?} at {step}: {error}"));
        for (log, found) in logs.iter().zip(found) {
            assert!(log.durable() <= found.log.last(), "{fault:?} at {step}");
        }
    }
    memory.steps() - before
}

#[test]
fn parallel_flushes_survive_a_failure_at_any_step() {
    let steps = run_with_fault(1 << 40, Fault::Io);
    assert!(steps > 40, "only {steps} steps");
    for step in 0..steps {
        run_with_fault(step, Fault::PowerOff);
        run_with_fault(step, Fault::Io);
    }
}

#[test]
fn a_parallel_replay_can_be_repeated_wherever_it_ends() {
    let memory = Memory::new(1);
    let mut groups = open_all(&memory).expect("new directories");
    story(&mut groups).expect("nothing fails");
    for step in 0.. {
        let left = memory.power_cut(Loss::All);
        left.fail_at(step, Fault::PowerOff);
        let outcome = replay(&Threaded(left.clone()));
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
