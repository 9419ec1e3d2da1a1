//! The map of counters, for the benchmarks. Not part of the interface.

use std::io::{self, Write};

use crate::store::Store;

/// A map of counters.
#[derive(Debug, Default)]
pub struct Counters(Store);

impl Counters {
    /// Adds 1 to a counter, which is created if it is missing.
    #[inline]
    pub fn increment(&mut self, key: &[u8]) {
        self.0.add(key, 1);
    }

    /// Captures the map. Returns the function that sorts the captured counters and writes them.
    pub fn capture(&mut self) -> impl FnOnce(&mut dyn Write) -> io::Result<()> + use<> {
        let captured = self.0.capture();
        move |to| captured.write(to, false)
    }

    /// Reads what a capture has written.
    ///
    /// # Errors
    /// The bytes are not a snapshot.
    pub fn read(mut bytes: &[u8]) -> io::Result<Self> {
        Store::read(&mut bytes).map(Self)
    }
}
