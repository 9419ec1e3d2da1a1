//! The errors that end a round of a fault test early.

use std::fmt;

#[derive(Debug)]
pub enum Error {
    /// SIGINT or SIGTERM.
    Interrupted,
    /// The product broke a promise.
    Violation(String),
    /// This program or the machine could not do its part; says nothing about the product.
    Harness(String),
}

pub type Fallible<T> = Result<T, Error>;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interrupted => f.write_str("interrupted"),
            Self::Violation(what) => write!(f, "VIOLATION: {what}"),
            Self::Harness(what) => write!(f, "HARNESS ERROR: {what}"),
        }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Harness(error.to_string())
    }
}
