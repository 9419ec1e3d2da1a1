//! The error for files with keys and certificates.

use std::fmt;
use std::path::Path;

/// Why the secrets could not be loaded: which file, what is wrong, and what it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardError(String);

impl GuardError {
    pub(crate) fn new(path: &Path, problem: impl fmt::Display) -> Self {
        Self(format!("{}: {problem}", path.display()))
    }

    /// Creates an error that names no file.
    #[cfg(feature = "tls")]
    pub(crate) fn without_file(problem: impl fmt::Display) -> Self {
        Self(problem.to_string())
    }
}

impl fmt::Display for GuardError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for GuardError {}
