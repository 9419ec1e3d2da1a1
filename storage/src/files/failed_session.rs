//! The file `failed-session`: the session at whose end the state machine has panicked, so that
//! `ringraft repair --unsafe-skip-command` can skip that end.
//!
//! ```text
//!  0        8        12    14  16      24        32
//!  ├ magic ─┼ crc32c ┼ ver ┼ 0 ┼ index ┼ session ┤
//! ```
//!
//! No start reads the file.

use crate::backend::Dir;
use crate::backend::bad_sector::BesideBadSector;
use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::record::u64_at;

const NAME: &str = "failed-session";
const LEN: usize = 32;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr fail\n");

/// The file `failed-session` of a directory.
#[derive(Clone, Debug)]
pub struct FailedSessionFile<D: Dir>(pub D);

impl<D: Dir> FailedSessionFile<D> {
    /// The session whose end has failed at entry `index`. `None`: the file is missing or
    /// unreadable, or names another entry.
    pub fn session_at(&self, index: u64) -> Option<u64> {
        let mut bytes = [0; LEN];
        let file = self.0.open(NAME).ok()?;
        file.read_with_retry(0, &mut bytes).ok()?;
        let is_valid =
            small_file::is_intact(&bytes, MAGIC) && small_file::version(&bytes) == VERSION;
        (is_valid && u64_at(&bytes, 16) == index).then(|| u64_at(&bytes, 24))
    }

    /// Records a failure of the state machine at entry `index`, which is that of the end of
    /// `session` if there is one. Durable when it returns.
    ///
    /// # Errors
    /// The file could not be written or removed.
    pub fn record(&self, index: u64, session: Option<u64>) -> Result<(), StorageError> {
        let Some(session) = session else {
            // The entry now fails for another reason than before.
            if self.session_at(index).is_some() {
                let path = self.0.path(NAME);
                self.0.remove(NAME).doing("remove", &path)?;
                self.0.sync_dir("").doing("flush the directory of", &path)?;
            }
            return Ok(());
        };
        let mut bytes = [0; LEN];
        bytes[16..24].copy_from_slice(&index.to_le_bytes());
        bytes[24..].copy_from_slice(&session.to_le_bytes());
        small_file::write_header(&mut bytes, MAGIC, VERSION);
        small_file::replace_file(&self.0, NAME, LEN as u64, &bytes, &[0], true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::memory::Memory;

    #[test]
    fn the_file_names_a_session_only_for_the_last_failure_at_its_entry() {
        let file = FailedSessionFile(Memory::new(1));
        assert_eq!(file.session_at(7), None);
        file.record(7, Some(42)).expect("written");
        assert_eq!([7, 8].map(|it| file.session_at(it)), [Some(42), None]);
        file.record(7, None).expect("removed");
        assert_eq!(file.session_at(7), None);
    }
}
