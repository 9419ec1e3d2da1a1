//! The preamble of a snapshot: the library's part of the payload, before the state machine's bytes.
//!
//! ```text
//!  ├ version of the commands: u16, unless it is 0 ┼ timers, if any is pending ┼ state ┤
//! ```
//!
//! The header says which parts there are. A snapshot without either has the form that every release
//! reads. The version is here because code from before it cannot be relied on to refuse the state.

use std::io::{self, Read};

use storage::SnapshotPayload;

use crate::state_machine::timers::Timers;

/// An encoded preamble.
pub(crate) struct Preamble {
    pub(crate) payload: SnapshotPayload,
    pub(crate) bytes: Vec<u8>,
}

impl Preamble {
    pub(crate) fn new(version: u16, timers: &Timers) -> Self {
        let payload = match (version, timers.len()) {
            (0, 0) => SnapshotPayload::State,
            (0, _) => SnapshotPayload::TimersAndState,
            (_, 0) => SnapshotPayload::VersionAndState,
            (_, _) => SnapshotPayload::VersionTimersAndState,
        };
        let mut bytes = Vec::new();
        if payload.has_timers() {
            bytes = timers.encode();
        }
        if payload.has_version() {
            bytes.splice(..0, version.to_le_bytes());
        }
        Self { payload, bytes }
    }

    /// Reads the version of the commands and the timers, and leaves the state in `from`.
    pub(crate) fn read(
        payload: SnapshotPayload,
        from: &mut impl Read,
    ) -> io::Result<(u16, Timers)> {
        if !payload.has_state() {
            return Err(io::Error::other("the snapshot has no state"));
        }
        let mut version = [0; 2];
        if payload.has_version() {
            from.read_exact(&mut version)?;
        }
        let timers = payload
            .has_timers()
            .then(|| Timers::read(from))
            .transpose()?;
        Ok((u16::from_le_bytes(version), timers.unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preamble_keeps_its_bytes() {
        let (none, mut one) = (Timers::default(), Timers::default());
        one.set(5, 6, 0).expect("in range");
        let timer = [1_u64, 5, 6].map(u64::to_le_bytes).concat();
        for (version, timers, number, expected) in [
            (0, &none, 0, Vec::new()),
            (0, &one, 1, timer.clone()),
            (0x102, &none, 3, vec![2, 1]),
            (0x102, &one, 4, [&[2, 1], &timer[..]].concat()),
        ] {
            let Preamble { payload, bytes } = Preamble::new(version, timers);
            assert_eq!((payload as u16, &bytes), (number, &expected));
            let mut from = &[&bytes[..], b"state"].concat()[..];
            let read = Preamble::read(payload, &mut from).expect("intact");
            assert_eq!((read.0, read.1.encode()), (version, timers.encode()));
            assert_eq!(from, b"state");
        }
    }
}
