//! A state on disk that shares the volume with the logs. Like a database that compacts, it writes a
//! new file for each checkpoint before it drops the old one.

use std::io;

use storage::backend::File;
use storage::{Dir, Memory};

use crate::sim::capacity::machine::Ballast;
use crate::state_machine::wrapper::Wrapper;
use crate::state_machine::{Checkpoint, CheckpointFlush, DurableState};

/// The file has the length of the state in 8 bytes, the state, and the checkpoint.
const FILE: &str = "state";
const NEW_FILE: &str = "state.new";
const HEADER_BYTES: u64 = 8;

pub(super) struct Database {
    pub(super) state: Ballast,
    pub(super) directory: Memory,
}

impl Wrapper for Database {
    type Inner = Ballast;

    fn inner(&self) -> &Ballast {
        &self.state
    }

    fn inner_mut(&mut self) -> &mut Ballast {
        &mut self.state
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Database {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let (at, checkpoint) = (HEADER_BYTES + self.state.bytes, checkpoint.to_bytes());
        let directory = self.directory.clone();
        let file = directory.create(NEW_FILE, at + checkpoint.len() as u64)?;
        file.write_at(0, &self.state.bytes.to_le_bytes())?;
        file.write_at(at, &checkpoint)?;
        Ok(Some(Box::new(move || {
            file.sync()?;
            directory.rename(NEW_FILE, FILE)?;
            directory.sync_dir("")
        })))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let file = match self.directory.open(FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut header = [0; HEADER_BYTES as usize];
        file.read_at(0, &mut header)?;
        self.state.bytes = u64::from_le_bytes(header);
        let at = HEADER_BYTES + self.state.bytes;
        let mut checkpoint = vec![0; (file.length()? - at) as usize];
        file.read_at(at, &mut checkpoint)?;
        Checkpoint::from_bytes(&checkpoint).map(Some)
    }
}
