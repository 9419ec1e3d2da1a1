//! Writes rounds to the two files of the journal, which take turns.

use std::io;

use crate::journal::format::{self, HEADER_LEN, NAMES, ROUND_LEN, STEP, State};
use crate::journal::gathered::Round;
use crate::medium::{Dir, File};

pub(super) struct Writer<D: Dir> {
    files: [D::File; 2],
    /// Length of each file.
    len: u64,
    salt: u64,
    /// The file in use.
    at: usize,
    /// Where its next round begins.
    position: u64,
    /// Number of the next entry.
    next: u64,
    /// The same at the end of each file.
    ends: [u64; 2],
    /// The round that is being flushed, where no thread waits for that.
    pub(super) running: Option<(D::Flusher, Round<D::File>)>,
}

impl<D: Dir> Writer<D> {
    /// Creates the files, durably.
    pub(super) fn create(root: &D, len: u64) -> io::Result<Self> {
        let salt = root.random();
        let create = |name| {
            let file = root.create(name, len)?;
            file.sync()?;
            io::Result::Ok(file)
        };
        let files = create(NAMES[1]).and_then(|second| {
            let first = create(NAMES[0])?;
            // A start looks at the journal only if the first file says that it is in use.
            write_header(&first, State::InUse { salt })?;
            root.sync_dir("")?;
            Ok([first, second])
        });
        let files = files.inspect_err(|_| {
            // Their space may be needed. If that fails too, the next start removes them.
            NAMES.iter().for_each(|name| drop(root.remove(name)));
        })?;
        Ok(Self {
            files,
            len,
            salt,
            at: 0,
            position: STEP,
            next: 0,
            ends: [0; 2],
            running: None,
        })
    }

    /// Whether so many bytes fit into the file in use, and a mark after them.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.position + (bytes as u64).next_multiple_of(STEP) + STEP <= self.len
    }

    /// Writes a round, and returns its file.
    pub(super) fn write(&mut self, round: &mut Round<D::File>) -> io::Result<D::File> {
        assert!(
            round.first == self.next,
            "the round begins with entry {}, not {}",
            round.first,
            self.next
        );
        self.next += u64::from(round.count);
        round.file = self.at;
        format::seal(
            &mut round.bytes,
            self.salt,
            round.first,
            round.count,
            round.live_from,
        );
        self.put(&round.bytes)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<D::File> {
        let file = self.files[self.at].clone();
        file.write_at(self.position, bytes)?;
        self.position += (bytes.len() as u64).next_multiple_of(STEP);
        self.ends[self.at] = self.next;
        Ok(file)
    }

    /// Records, durably, that entries below this number are void.
    pub(super) fn mark(&mut self, below: u64) -> io::Result<()> {
        let mut bytes = [0; ROUND_LEN];
        format::seal(&mut bytes, self.salt, self.next, 0, below);
        self.put(&bytes)?.sync()
    }

    /// The number after the last entry in the file that is not in use.
    pub(super) fn end_of_other(&self) -> u64 {
        self.ends[1 - self.at]
    }

    /// Continues at the beginning of the other file.
    pub(super) fn turn_over(&mut self) {
        (self.at, self.position) = (1 - self.at, STEP);
    }

    /// Removes the files, after everything was written back.
    pub(super) fn remove(self, root: &D) -> io::Result<()> {
        write_header(&self.files[0], State::Empty)?;
        remove(root)
    }
}

/// Writes the header of the first file, durably.
pub(super) fn write_header<F: File>(file: &F, state: State) -> io::Result<()> {
    let header: [u8; HEADER_LEN] = format::header(state);
    file.write_at(0, &header)?;
    file.sync()
}

/// Removes the files, whose header says that they are not in use.
pub(super) fn remove<D: Dir>(root: &D) -> io::Result<()> {
    for name in NAMES {
        match root.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    root.sync_dir("")
}
