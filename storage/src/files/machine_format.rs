//! The machine format identifies which state machine wrote a directory or a snapshot, so that no
//! other one reads it.

use std::fmt;
use std::path::Path;

use crate::error::StorageError;

/// The format of a state machine's commands and snapshots, as the application names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineFormat {
    /// The kind of state machine; 0: unknown.
    pub kind: u16,
    /// The version of its snapshots.
    pub version: u16,
    /// The service that it belongs to; empty: unknown.
    pub service: ServiceName,
}

impl MachineFormat {
    /// Checks that the state machine `own` can read what this one has written to `path`: it is no
    /// earlier version.
    ///
    /// # Errors
    /// [`StorageError::Newer`].
    pub fn check_version(&self, own: Self, path: &Path) -> Result<(), StorageError> {
        if self.version <= own.version {
            return Ok(());
        }
        Err(StorageError::Newer {
            path: path.into(),
            service: self.service.to_string(),
            found: self.version,
            supported: own.version,
        })
    }
}

/// The name of a service: at most 32 bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct ServiceName([u8; ServiceName::MAX]);

impl ServiceName {
    /// The longest name, in bytes.
    pub const MAX: usize = 32;

    /// `None`: the name is too long, or has a zero byte.
    pub fn new(name: &str) -> Option<Self> {
        let mut bytes = [0; Self::MAX];
        let field = bytes.get_mut(..name.len())?;
        field.copy_from_slice(name.as_bytes());
        (!name.contains('\0')).then_some(Self(bytes))
    }

    /// The name as it is stored: with zeros behind it, if it is shorter.
    pub(crate) fn stored(stored: &[u8]) -> Self {
        let mut bytes = [0; Self::MAX];
        bytes[..stored.len()].copy_from_slice(stored);
        Self(bytes)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        let len = self.0.iter().position(|byte| *byte == 0);
        &self.0[..len.unwrap_or(Self::MAX)]
    }

    /// The name; empty if there is none.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).unwrap_or("?")
    }

    /// Whether there is no name.
    pub fn is_empty(&self) -> bool {
        self.0[0] == 0
    }
}

impl fmt::Debug for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_up_to_32_bytes() {
        for name in ["", "orders", &"x".repeat(32)] {
            let found = ServiceName::new(name).expect("short enough");
            assert_eq!(found.as_str(), name);
            assert_eq!(found.is_empty(), name.is_empty());
            assert_eq!(ServiceName::stored(found.as_bytes()), found);
        }
        assert_eq!(ServiceName::new(&"x".repeat(33)), None);
        assert_eq!(ServiceName::new("a\0b"), None);
    }
}
