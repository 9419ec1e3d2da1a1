//! A model machine on a database that commits each batch, with the library's changes. A commit is
//! not flushed, so a power failure may lose the last ones.

use std::io;
use std::sync::{Arc, MutexGuard};

use storage::lock::Mutex;

use crate::sim::machine::model::ModelMachine;
use crate::sim::rng::Rng;
use crate::state_machine::wrapper::Wrapper;
use crate::state_machine::{Checkpoint, CheckpointFlush, DurableState, StateMachine};
use crate::types::Index;

/// The commits from the last durable one on. Outlives the processes of its node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Database(Arc<Mutex<Commits>>);

#[derive(Debug, Default)]
struct Commits {
    all: Vec<Commit>,
    /// So many of them are durable.
    flushed: usize,
}

#[derive(Debug)]
struct Commit {
    index: Index,
    state: Vec<u8>,
    /// A checkpoint, or the changes of a batch.
    bytes: Vec<u8>,
    is_checkpoint: bool,
}

impl Database {
    fn lock(&self) -> MutexGuard<'_, Commits> {
        self.0.lock()
    }

    /// The last entry in the state.
    pub(crate) fn applied(&self) -> Index {
        self.lock().all.last().map_or(0, |commit| commit.index)
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.lock().all.last().is_some_and(|it| !it.is_checkpoint)
    }

    pub(crate) fn cut_power(&self, seed: u64) {
        let (mut commits, mut rng) = (self.lock(), Rng::new(seed));
        let unflushed = commits.all.len() - commits.flushed;
        let some = rng.below(unflushed as u64 + 1) as usize;
        let kept = commits.flushed + rng.pick(&[some, unflushed]);
        commits.all.truncate(kept);
    }

    fn flush_checkpoint(&self) {
        let mut commits = self.lock();
        let before = commits.all.iter().rposition(|it| it.is_checkpoint);
        commits.all.drain(..before.expect("one was saved"));
        commits.flushed = 1;
    }
}

pub(crate) struct Transactional {
    pub(crate) model: ModelMachine,
    pub(crate) database: Database,
}

impl Transactional {
    fn commit(&mut self, index: Index, bytes: Vec<u8>, is_checkpoint: bool) -> io::Result<()> {
        let mut state = Vec::new();
        self.model.snapshot()?(&mut state)?;
        self.database.lock().all.push(Commit {
            index,
            state,
            bytes,
            is_checkpoint,
        });
        Ok(())
    }
}

impl DurableState for Transactional {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        self.commit(checkpoint.index(), checkpoint.to_bytes(), true)?;
        let database = self.database.clone();
        Ok(Some(Box::new(move || {
            database.flush_checkpoint();
            Ok(())
        })))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let commits = self.database.lock();
        if let Some(last) = commits.all.last() {
            self.model.restore(&mut &last.state[..])?;
        }
        let checkpoint = commits.all.iter().rfind(|it| it.is_checkpoint);
        checkpoint
            .map(|it| Checkpoint::from_bytes(&it.bytes))
            .transpose()
    }

    fn save_changes(&mut self, index: Index, changes: &[u8]) -> io::Result<()> {
        self.commit(index, changes.into(), false)
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        let commits = self.database.lock();
        let changes = commits.all.iter().rev().take_while(|it| !it.is_checkpoint);
        Ok(Some(changes.map(|it| it.bytes.clone()).collect()))
    }
}

impl Wrapper for Transactional {
    type Inner = ModelMachine;

    fn inner(&self) -> &ModelMachine {
        &self.model
    }

    fn inner_mut(&mut self) -> &mut ModelMachine {
        &mut self.model
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}
