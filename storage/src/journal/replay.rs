//! What a start does with a journal: brings the files to the state of the last flush, and removes it.
//!
//! A log whose directory is missing, exchanged or cannot be written must not keep the others from starting. Its entries are set aside
//! in a file named after its incarnation: a header and one round. The log does not open before they are replayed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use crate::error::{Doing, StorageError};
use crate::files::identity::IdentityFile;
use crate::files::patch::patch;
use crate::files::small_file;
use crate::journal::format::{
    self, Entry, HEADER_LEN, Kind, MAGIC, NAMES, ROUND_LEN, Round, STEP, State, VERSION,
};
use crate::journal::writer;
use crate::medium::{Dir, File};
use crate::record::is_zero;

/// Begins the name of a file with entries that were set aside.
const SET_ASIDE: &str = "journal-of-";

/// Writes what a journal in `root` has to the files below, and removes it. Call it while the directory is locked, before anything
/// else uses the files. If it ends early, it can be repeated.
///
/// # Errors
/// [`StorageError::Corrupt`] if the journal is damaged: it may have been the only place of acknowledged records. And `Version`, `Io`.
pub fn replay<D: Dir>(root: &D) -> Result<(), StorageError> {
    if open_existing(root, NAMES[0])?.is_none() && open_existing(root, NAMES[1])?.is_none() {
        return Ok(());
    }
    if let State::InUse { salt } = state(root)? {
        let contents = Contents::read(root, salt)?;
        for ((folder, incarnation), entries) in needed_entries(&contents.rounds(root)?) {
            let folder = String::from_utf8_lossy(folder);
            // An error that persists is reported when the log opens.
            let is_restored = incarnation_in(root, &folder).is_ok_and(|found| found == incarnation)
                && restore(root, &folder, &entries).is_ok();
            if !is_restored {
                set_aside(root, incarnation, &entries)?;
            }
        }
    }
    writer::remove(root).doing("remove", &root.path(NAMES[0]))
}

/// Writes the entries to the directory `log` that [`replay`] has set aside for it in `root`, if there are any.
/// [`Log::open`](crate::Log::open) does that for a [`Journaled`](crate::journal::Journaled) directory.
///
/// # Errors
/// The directory has no identity, or the entries cannot be read or written. The log may lack acknowledged records, and must not be
/// used.
pub fn replay_set_aside<D: Dir>(root: &D, log: &D) -> Result<(), StorageError> {
    let name = set_aside_name(incarnation_in(log, "")?);
    let path = root.path(&name);
    let Some(file) = open_existing(root, &name)? else {
        return Ok(());
    };
    restore(log, "", &decode_set_aside(&read(&file)?, &path)?)?;
    // A name that returns after a power failure must not bring back old bytes.
    writer::write_header(&file, State::Empty).doing("write", &path)?;
    root.remove(&name).doing("remove", &path)
}

/// Checks the journal in `root` and the entries that were set aside, and changes nothing. Returns whether there are any to replay.
pub(crate) fn verify<D: Dir>(root: &D) -> Result<bool, StorageError> {
    let verify = || match state(root)? {
        State::InUse { salt } => Contents::read(root, salt)?.rounds(root).map(|_| true),
        State::Empty => Ok(false),
    };
    // The host may be running. A round that it writes while the files are read looks like a gap, once.
    let mut has_entries = verify().or_else(|_| verify())?;
    for name in root.list("").doing("list", &root.path(""))? {
        if name.starts_with(SET_ASIDE)
            && !name.ends_with(".tmp")
            && let Some(file) = open_existing(root, &name)?
        {
            has_entries |= !decode_set_aside(&read(&file)?, file.path())?.is_empty();
        }
    }
    Ok(has_entries)
}

/// The state in the header. A journal without one must never have been used: its creation ends with the header.
pub(super) fn state<D: Dir>(root: &D) -> Result<State, StorageError> {
    let path = root.path(NAMES[0]);
    if let Some(header) = writer::read_header(root).doing("read", &path)? {
        return decode_header(&header, &path);
    }
    let [first, second] = read_both(root)?;
    if let Some(second) = &second {
        check_length(&path, first.as_deref(), second.len())?;
    }
    if ![first, second].iter().flatten().all(|bytes| is_zero(bytes)) {
        let detail = "the journal has rounds, but no header";
        return Err(StorageError::corrupt(&path, 0, detail));
    }
    Ok(State::Empty)
}

/// Refuses a file that is missing, or shorter than the other one.
fn check_length(path: &Path, bytes: Option<&[u8]>, other_len: usize) -> Result<(), StorageError> {
    let (at, found) = match bytes.map(<[u8]>::len) {
        None => (0, "missing"),
        Some(len) if len < other_len || len <= STEP as usize => (len, "truncated"),
        Some(_) => return Ok(()),
    };
    let detail = format!("the file is {found}, with acknowledged records that may be nowhere else");
    Err(StorageError::corrupt(path, at as u64, detail))
}

fn decode_header(header: &[u8; HEADER_LEN], path: &Path) -> Result<State, StorageError> {
    if !small_file::is_intact(header, MAGIC) {
        let detail = "the header of the journal is damaged";
        return Err(StorageError::corrupt(path, 0, detail));
    }
    small_file::check_version(header, VERSION, path)?;
    Ok(format::state(header))
}

fn open_existing<D: Dir>(dir: &D, name: &str) -> Result<Option<D::File>, StorageError> {
    match dir.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some).doing("open", &dir.path(name)),
    }
}

/// Both files of a journal that is in use.
struct Contents {
    files: [Vec<u8>; 2],
    salt: u64,
}

impl Contents {
    fn read<D: Dir>(root: &D, salt: u64) -> Result<Self, StorageError> {
        let files = read_both(root)?;
        let len = files.iter().flatten().map(Vec::len).max().unwrap_or(0);
        for (name, bytes) in NAMES.iter().zip(&files) {
            check_length(&root.path(name), bytes.as_deref(), len)?;
        }
        let files = files.map(|bytes| bytes.expect("its length was checked"));
        Ok(Self { files, salt })
    }

    fn rounds<D: Dir>(&self, root: &D) -> Result<Vec<Round<'_>>, StorageError> {
        valid_rounds(&self.files, self.salt).map_err(|(file, at)| {
            let detail = "a round of the journal is missing, with acknowledged records that may be nowhere else";
            StorageError::corrupt(&root.path(NAMES[file]), at, detail)
        })
    }
}

/// The bytes of both files, as far as these exist.
fn read_both<D: Dir>(root: &D) -> Result<[Option<Vec<u8>>; 2], StorageError> {
    let bytes = |name| open_existing(root, name)?.as_ref().map(read).transpose();
    Ok([bytes(NAMES[0])?, bytes(NAMES[1])?])
}

fn read<F: File>(file: &F) -> Result<Vec<u8>, StorageError> {
    let len = file.length().doing("read the length of", file.path())?;
    let mut bytes = vec![0; len as usize];
    file.read_at(0, &mut bytes).doing("read", file.path())?;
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
        return match has_later_round(files, salt, (0, 0)) {
            true => Err((newest, STEP)),
            false => Ok(Vec::new()),
        };
    };
    // A valid round that is newer than the last of the chain: the one between them was durable, too.
    if has_later_round(files, salt, last.progress()) {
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

/// Whether a valid round is beyond this [`Round::progress`].
fn has_later_round(files: &[Vec<u8>; 2], salt: u64, progress: (u64, u64)) -> bool {
    files.iter().any(|bytes| {
        (STEP as usize..bytes.len())
            .step_by(STEP as usize)
            .filter_map(|at| Round::decode(&bytes[at..], salt))
            .any(|round| round.progress() > progress)
    })
}

/// The entries that are not void, by folder and incarnation of their logs. Their names are relative to the folder. Those of a file
/// follow each other, in order.
fn needed_entries<'a>(rounds: &[Round<'a>]) -> BTreeMap<(&'a [u8], u64), Vec<Entry<'a>>> {
    let live_from = rounds.last().map_or(0, |last| last.live_from);
    let entries = || rounds.iter().flat_map(Round::entries);
    let mut forgotten: BTreeMap<&[u8], u64> = BTreeMap::new();
    for (_, entry) in entries().filter(|(_, entry)| entry.kind == Kind::Forget) {
        let below = forgotten.entry(entry.name).or_default();
        *below = entry.value.max(*below);
    }
    let mut logs: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (number, entry) in entries() {
        let needed_from = forgotten.get(entry.name).copied().unwrap_or(0);
        if entry.kind == Kind::Write && number >= needed_from.max(live_from) {
            let (folder, name) = split_at_log(entry.name);
            let of_log = logs.entry((folder, entry.incarnation)).or_default();
            of_log.push(Entry { name, ..entry });
        }
    }
    for entries in logs.values_mut() {
        entries.sort_by_key(|entry| entry.name);
    }
    logs
}

/// Splits the path of a segment or meta file into the folder of its log, and the rest.
fn split_at_log(path: &[u8]) -> (&[u8], &[u8]) {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    let parent = &path[..slash.map_or(0, |at| at + 1)];
    let of_segment = parent
        .strip_suffix(b"log/")
        .filter(|_| path.ends_with(b".seg"));
    path.split_at(of_segment.unwrap_or(parent).len())
}

fn incarnation_in<D: Dir>(dir: &D, folder: &str) -> Result<u64, StorageError> {
    Ok(IdentityFile::read_in(dir, folder)?.0.identity.incarnation)
}

/// Writes the entries of the log in `folder` to their files, and flushes these.
fn restore<D: Dir>(dir: &D, folder: &str, entries: &[Entry<'_>]) -> Result<(), StorageError> {
    for entries in entries.chunk_by(|one, next| one.name == next.name) {
        let name = format!("{folder}{}", String::from_utf8_lossy(entries[0].name));
        let Some(file) = open_existing(dir, &name)? else {
            continue; // The log has removed it.
        };
        let path = file.path();
        let len = file.length().doing("read the length of", path)?;
        for (at, bytes) in entries.iter().map(|entry| (entry.value, entry.bytes)) {
            if at.saturating_add(bytes.len() as u64) > len {
                let detail =
                    format!("it has {len} bytes, and was longer when the journal was written");
                return Err(StorageError::corrupt(path, len, detail));
            }
            // If the rest of the page is unreadable, recovery finds out which records are lost.
            patch(&file, at, bytes)?;
        }
        file.sync().doing("flush", path)?;
    }
    Ok(())
}

/// Keeps the entries of a log for [`replay_set_aside`], durably.
fn set_aside<D: Dir>(
    root: &D,
    incarnation: u64,
    entries: &[Entry<'_>],
) -> Result<(), StorageError> {
    let salt = root.random();
    let mut bytes = format::header(State::InUse { salt }).to_vec();
    bytes.resize(HEADER_LEN + ROUND_LEN, 0);
    for entry in entries {
        let (file, len) = ((incarnation, entry.name), entry.bytes.len());
        format::put_entry(&mut bytes, Kind::Write, file, entry.value, len);
        bytes.extend(entry.bytes);
    }
    format::seal(&mut bytes[HEADER_LEN..], salt, 0, entries.len() as u32, 0);
    let name = set_aside_name(incarnation);
    small_file::replace_file(root, &name, bytes.len() as u64, &bytes, &[0], true)
}

/// The entries in a file of [`set_aside`]. None are left once they were replayed.
fn decode_set_aside<'a>(bytes: &'a [u8], path: &Path) -> Result<Vec<Entry<'a>>, StorageError> {
    let damaged = || StorageError::corrupt(path, 0, "its length or checksum is wrong");
    let (header, round) = bytes.split_first_chunk().ok_or_else(damaged)?;
    let State::InUse { salt } = decode_header(header, path)? else {
        return Ok(Vec::new());
    };
    let round = Round::decode(round, salt).ok_or_else(damaged)?;
    Ok(round.entries().map(|(_, entry)| entry).collect())
}

fn set_aside_name(incarnation: u64) -> String {
    format!("{SET_ASIDE}{incarnation:016x}")
}
