//! Adler-32, the checksum in ZooKeeper's files (RFC 1950).

use std::io::{self, Write};

use adler2::Adler32;

/// The checksum of these bytes, as the files store it.
pub(super) fn of(bytes: &[u8]) -> i64 {
    adler2::adler32_slice(bytes).into()
}

/// Sums up what is written.
#[derive(Debug)]
pub(super) struct Summed<W> {
    to: W,
    sum: Adler32,
}

impl<W> Summed<W> {
    pub(super) fn new(to: W) -> Self {
        let sum = Adler32::new();
        Self { to, sum }
    }

    pub(super) fn sum(&self) -> i64 {
        self.sum.checksum().into()
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.sum.write_slice(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_the_standard() {
        assert_eq!(of(b"Wikipedia"), 0x11e6_0398);
        // The highest bit is no sign.
        let mut summed = Summed::new(io::sink());
        for part in [0xff; 10_000].chunks(999) {
            summed.write_all(part).expect("a sink takes everything");
        }
        assert_eq!(summed.sum(), 0xb623_eb2b);
    }
}
