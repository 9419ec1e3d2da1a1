//! The empty file `timers`, which records that the state machine has set a timer, or has got one
//! with a snapshot. A state on disk without checkpoints does not have its timers. The file lets a
//! start know that it would lose some.

use std::path::PathBuf;

use crate::backend::{Dir, File};
use crate::error::{Doing, StorageError};

const NAME: &str = "timers";

/// The file `timers` of a directory.
#[derive(Clone, Debug)]
pub struct MarkerFile<D: Dir> {
    pub(crate) dir: D,
    pub(crate) sync: bool,
}

impl<D: Dir> MarkerFile<D> {
    /// The path of the file, for messages.
    pub fn path(&self) -> PathBuf {
        self.dir.path(NAME)
    }

    /// Whether the file exists.
    ///
    /// # Errors
    /// The directory could not be read.
    pub fn exists(&self) -> Result<bool, StorageError> {
        let names = self.dir.list("").doing("list", &self.dir.path(""))?;
        Ok(names.iter().any(|name| name == NAME))
    }

    /// Creates the file. Durable when it returns, also if an earlier process has created it and
    /// then ended.
    ///
    /// # Errors
    /// The file could not be created or flushed.
    pub fn create(&self) -> Result<(), StorageError> {
        let path = self.path();
        let file = match self.dir.open(NAME) {
            Ok(file) => file,
            Err(_) => self.dir.create_empty(NAME).doing("create", &path)?,
        };
        if self.sync {
            file.sync().doing("flush", &path)?;
            let flushed = self.dir.sync_dir("");
            flushed.doing("flush the directory of", &path)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::memory::{Fault, Loss, Memory};

    #[test]
    fn the_file_survives_a_power_cut_after_an_attempt_that_failed_at_any_step() {
        let file = |dir| MarkerFile { dir, sync: true };
        for step in 0.. {
            let memory = Memory::new(1);
            assert!(!file(memory.clone()).exists().expect("listed"));
            memory.fail_at(memory.steps() + step, Fault::Io);
            if file(memory.clone()).create().is_ok() {
                return assert!(step >= 3, "only {step} steps");
            }
            file(memory.clone()).create().expect("created");
            for seed in 0..16 {
                let left = memory.power_cut(Loss::Random(seed));
                assert!(file(left).exists().expect("listed"), "step {step}");
            }
        }
    }
}
