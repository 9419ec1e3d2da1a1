//! What a start does with a journal: brings the files to the state of the last flush, and removes it.

use std::collections::BTreeMap;
use std::io;

use crate::error::{Doing, StorageError};
use crate::files::small_file;
use crate::journal::format::{self, HEADER_LEN, Kind, MAGIC, NAMES, Round, STEP, State, VERSION};
use crate::journal::writer;
use crate::medium::{Dir, File};

/// Writes what a journal in `root` has to the files below, and removes it. Call it while the directory is locked, before anything
/// else uses the files. If it ends early, it can be repeated.
///
/// # Errors
/// [`StorageError::Corrupt`] if the journal is damaged: it may have been the only place of acknowledged records. And `Version`, `Io`.
pub fn replay<D: Dir>(root: &D) -> Result<(), StorageError> {
    let names = root.list("").doing("list", &root.path(""))?;
    if !names.iter().any(|name| NAMES.contains(&name.as_str())) {
        return Ok(());
    }
    let path = root.path(NAMES[0]);
    if let State::InUse { salt } = state(root)? {
        restore(root, &Contents::read(root, salt)?.rounds(root)?)?;
        let first = root.open(NAMES[0]).doing("open", &path)?;
        writer::write_header(&first, State::Empty).doing("write", &path)?;
    }
    writer::remove(root).doing("remove", &path)
}

/// Checks the journal in `root` as [`replay`] does, and changes nothing. Returns whether there is one to replay.
pub(crate) fn verify<D: Dir>(root: &D) -> Result<bool, StorageError> {
    let verify = || match state(root)? {
        State::InUse { salt } => Contents::read(root, salt)?.rounds(root).map(|_| true),
        State::Empty => Ok(false),
    };
    // The host may be running. A round that it writes while the files are read looks like a gap, once.
    verify().or_else(|_| verify())
}

/// The state in the header. A file without one was never used: the header is written last.
pub(super) fn state<D: Dir>(root: &D) -> Result<State, StorageError> {
    let path = root.path(NAMES[0]);
    let file = match root.open(NAMES[0]) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(State::Empty),
        Err(error) => return Err(StorageError::io("open", &path, error)),
    };
    if file.length().doing("read the length of", &path)? < STEP {
        return Ok(State::Empty);
    }
    let mut header = [0; HEADER_LEN];
    file.read_at(0, &mut header).doing("read", &path)?;
    if header == [0; HEADER_LEN] {
        return Ok(State::Empty);
    }
    if !small_file::is_intact(&header, MAGIC) {
        let detail = "the header of the journal is damaged";
        return Err(StorageError::corrupt(&path, 0, detail));
    }
    small_file::check_version(&header, VERSION, &path)?;
    Ok(format::state(&header))
}

/// Both files of a journal that is in use.
struct Contents {
    files: [Vec<u8>; 2],
    salt: u64,
}

impl Contents {
    fn read<D: Dir>(root: &D, salt: u64) -> Result<Self, StorageError> {
        let files = [read(root, NAMES[0])?, read(root, NAMES[1])?];
        Ok(Self { files, salt })
    }

    fn rounds<D: Dir>(&self, root: &D) -> Result<Vec<Round<'_>>, StorageError> {
        valid_rounds(&self.files, self.salt).map_err(|(file, at)| {
            let detail = "a round of the journal is missing, with acknowledged records that may be nowhere else";
            StorageError::corrupt(&root.path(NAMES[file]), at, detail)
        })
    }
}

fn read<D: Dir>(root: &D, name: &str) -> Result<Vec<u8>, StorageError> {
    let path = root.path(name);
    let file = root.open(name).doing("open", &path)?;
    let len = file.length().doing("read the length of", &path)?;
    let mut bytes = vec![0; len as usize];
    file.read_at(0, &mut bytes).doing("read", &path)?;
    Ok(bytes)
}

/// The rounds in one file, from its beginning on, and where they end.
fn chain(bytes: &[u8], salt: u64) -> (Vec<Round<'_>>, usize) {
    let (mut rounds, mut at) = (Vec::<Round<'_>>::new(), STEP as usize);
    while let Some(round) = bytes.get(at..).and_then(|rest| Round::decode(rest, salt))
        && rounds.last().is_none_or(|last| last.end() == round.first)
    {
        at += round.step();
        rounds.push(round);
    }
    (rounds, at)
}

/// All rounds that count, in order. The last one may be torn: nothing was acknowledged for it. If any other is missing, returns the
/// number of the file, and the offset.
fn valid_rounds(files: &[Vec<u8>; 2], salt: u64) -> Result<Vec<Round<'_>>, (usize, u64)> {
    let [first, second] = [chain(&files[0], salt), chain(&files[1], salt)];
    let end = |(rounds, _): &(Vec<Round<'_>>, usize)| rounds.last().map(Round::end);
    // The file in use has the higher numbers. If they are equal, it has only a mark, or nothing.
    let begin = |(rounds, _): &(Vec<Round<'_>>, usize)| rounds.first().map(|round| round.first);
    let newest = usize::from((end(&second), begin(&second)) > (end(&first), begin(&first)));
    let [(mut rounds, old_ends_at), (new, new_ends_at)] = match newest {
        0 => [second, first],
        _ => [first, second],
    };
    let Some(last) = new.last().copied() else {
        return match has_later_round(files, salt, 0) {
            true => Err((newest, STEP)),
            false => Ok(Vec::new()),
        };
    };
    // A valid round that is newer than the last of the chain: the one between them was durable, too.
    if has_later_round(files, salt, last.end()) {
        return Err((newest, new_ends_at as u64));
    }
    let begins = new[0].first;
    if last.live_from >= begins {
        rounds.clear();
    } else if rounds.last().is_none_or(|old| old.end() != begins)
        || rounds[0].first > last.live_from
    {
        return Err((1 - newest, old_ends_at as u64));
    }
    rounds.extend(new);
    Ok(rounds)
}

/// Whether a valid round begins with a higher number than this one.
fn has_later_round(files: &[Vec<u8>; 2], salt: u64, number: u64) -> bool {
    files.iter().any(|bytes| {
        (STEP as usize..bytes.len())
            .step_by(STEP as usize)
            .filter_map(|at| Round::decode(&bytes[at..], salt))
            .any(|round| round.first > number)
    })
}

/// Writes the entries to their files, in order, and flushes these.
fn restore<D: Dir>(root: &D, rounds: &[Round<'_>]) -> Result<(), StorageError> {
    let live_from = rounds.last().map_or(0, |last| last.live_from);
    let entries = || rounds.iter().flat_map(Round::entries);
    let mut forgotten: BTreeMap<&[u8], u64> = BTreeMap::new();
    for (_, entry) in entries().filter(|(_, entry)| entry.kind == Kind::Forget) {
        let below = forgotten.entry(entry.name).or_default();
        *below = entry.value.max(*below);
    }
    let mut writes: BTreeMap<&[u8], Vec<(u64, &[u8])>> = BTreeMap::new();
    for (number, entry) in entries() {
        let needed_from = forgotten.get(entry.name).copied().unwrap_or(0);
        if entry.kind == Kind::Write && number >= needed_from.max(live_from) {
            let parts = writes.entry(entry.name).or_default();
            parts.push((entry.value, entry.bytes));
        }
    }
    for (name, parts) in writes {
        let name = String::from_utf8_lossy(name);
        let path = root.path(&name);
        let file = match root.open(&name) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue, // It was removed.
            Err(error) => return Err(StorageError::io("open", &path, error)),
        };
        let len = file.length().doing("read the length of", &path)?;
        for (at, bytes) in parts {
            if at + bytes.len() as u64 > len {
                let detail =
                    format!("it has {len} bytes, and was longer when the journal was written");
                return Err(StorageError::corrupt(&path, len, detail));
            }
            file.write_at(at, bytes).doing_at("write", &path, at)?;
        }
        file.sync().doing("flush", &path)?;
    }
    Ok(())
}
