//! The file `settings`: the configuration of this node's state machine, so that a start notices a
//! change.
//!
//! ```text
//!  0        8        12    14    16
//!  ├ magic ─┼ crc32c ┼ ver ┼ len ┼─ first, len bytes ─┼─ known, to the end ─┤
//! ```
//!
//! The settings that are effective are in the log. A start that finds a damaged file asks for no
//! change.

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File, is_media_error};
use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::record::u16_at;

const SETTINGS_NAME: &str = "settings";
const HEAD: usize = 16;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr sett\n");

/// The content of the file. Both parts are opaque to the storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The settings of the first start that had any.
    pub first: Vec<u8>,
    /// The settings that need not be proposed: they are unchanged since the first start, or were
    /// applied.
    pub known: Vec<u8>,
}

impl Settings {
    /// The most bytes of each part.
    pub const MAX_BYTES: usize = 4096;

    fn encode(&self) -> Vec<u8> {
        let longest = self.first.len().max(self.known.len());
        assert!(longest <= Self::MAX_BYTES, "settings of {longest} bytes");
        let mut out = [&[0; HEAD][..], &self.first, &self.known].concat();
        out[14..16].copy_from_slice(&(self.first.len() as u16).to_le_bytes());
        small_file::write_header(&mut out, MAGIC, VERSION);
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let parts = bytes.get(HEAD..)?;
        if !small_file::is_intact(bytes, MAGIC) || small_file::version(bytes) != VERSION {
            return None;
        }
        let (first, known) = parts.split_at_checked(u16_at(bytes, 14).into())?;
        Some(Self {
            first: first.into(),
            known: known.into(),
        })
    }
}

/// The file `settings` of a directory.
#[derive(Clone, Debug)]
pub struct SettingsFile<D: Dir> {
    pub(crate) dir: D,
    pub(crate) sync: bool,
}

impl<D: Dir> SettingsFile<D> {
    /// Reads the file. `None`: there is none, or it is damaged.
    ///
    /// # Errors
    /// The file could not be opened or read, for another reason than damage.
    pub fn read(&self) -> Result<Option<Settings>, StorageError> {
        let path = self.dir.path(SETTINGS_NAME);
        let file = match self.dir.open(SETTINGS_NAME) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            file => file.doing("open", &path)?,
        };
        let longest = (HEAD + 2 * Settings::MAX_BYTES) as u64;
        let mut bytes = vec![0; file.length().doing("read", &path)?.min(longest) as usize];
        match file.read_with_retry(0, &mut bytes) {
            Err(error) if is_media_error(&error) => Ok(None),
            read => read.doing("read", &path).map(|()| Settings::decode(&bytes)),
        }
    }

    /// Whether there is no file, not even a damaged one.
    pub fn is_missing(&self) -> bool {
        let opened = self.dir.open(SETTINGS_NAME);
        opened.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
    }

    /// Replaces the file. Durable when it returns.
    ///
    /// # Errors
    /// The file could not be written. It has its old or its new content.
    ///
    /// # Panics
    /// If a part is longer than [`Settings::MAX_BYTES`].
    pub fn write(&self, settings: &Settings) -> Result<(), StorageError> {
        let bytes = settings.encode();
        let len = bytes.len() as u64;
        small_file::replace_file(&self.dir, SETTINGS_NAME, len, &bytes, &[0], self.sync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::memory::{Fault, Loss, Memory};

    fn file(memory: &Memory) -> SettingsFile<Memory> {
        SettingsFile {
            dir: memory.clone(),
            sync: true,
        }
    }

    fn settings(known: &[u8]) -> Settings {
        Settings {
            first: b"first".into(),
            known: known.into(),
        }
    }

    #[test]
    fn a_power_failure_at_any_step_leaves_the_old_settings_or_the_new_ones() {
        let (old, new) = (settings(b"old"), settings(b"longer"));
        for step in 0.. {
            let memory = Memory::new(1);
            file(&memory).write(&old).expect("written");
            memory.fail_at(memory.steps() + step, Fault::PowerOff);
            let written = file(&memory).write(&new);
            for seed in 0..16 {
                let left = memory.power_cut(Loss::Random(seed));
                let found = file(&left).read().expect("read").expect("intact");
                assert!(found == new || found == old && written.is_err(), "{step}");
            }
            if written.is_ok() {
                return assert!(step >= 4, "only {step} steps");
            }
        }
    }

    #[test]
    fn a_missing_or_damaged_file_has_no_settings() {
        let memory = Memory::new(1);
        assert_eq!(file(&memory).read().expect("read"), None);
        for at in 0..settings(b"").encode().len() {
            file(&memory).write(&settings(b"")).expect("written");
            let flip = |bytes: &mut [u8]| bytes[at] ^= 4;
            memory.damage(SETTINGS_NAME, flip).expect("damaged");
            assert_eq!(file(&memory).read().expect("read"), None, "byte {at}");
        }
    }
}
