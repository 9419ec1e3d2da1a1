//! Replays a journal at a start: brings the files to the state of the last flush, clears the logs'
//! flags, and removes the journal.
//!
//! A log whose directory is missing, exchanged or cannot be written must not keep the others from
//! starting. Its entries are set aside in a file named after its incarnation: a header and one
//! batch. The log does not open before they are replayed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::backend::descriptor::{descriptor_limit, descriptors_in_use};
use crate::backend::{Dir, File, LOCK_NAME, LockError, parallel};
use crate::error::{Doing, StorageError};
use crate::files::identity::IdentityFile;
use crate::files::needs_journal::{self, Epoch};
use crate::files::patch::patch;
use crate::files::small_file;
use crate::identifiers::Incarnation;
use crate::journal::epoch::{self, LastEpoch, Provenance};
use crate::journal::format::{
    self, BATCH_HEADER_LEN, Entry, HEADER_LEN, Kind, NAMES, STEP, State, StoredBatch,
};
use crate::journal::overlay::{Overlay, Patch, Patches};
use crate::journal::scan::{LiveBatches, Place};
use crate::journal::{newer, writer};
use crate::record::is_zero;
use crate::warnings::{OrWarn, Survived};

/// Begins the name of a file with entries that were set aside.
const SET_ASIDE: &str = "journal-of-";

/// Ends the error about a journal that lacks a part.
const IN_PART: &str = "with acknowledged records that may be nowhere else; put the whole journal back, or give it up: move \
                       `journal-0`, `journal-1` and `journal-run` away (docs/operating.md, \"Check a directory for corruption\")";

/// How many folders below the journal a log is searched for its flag.
const MAX_DEPTH: usize = 4;

/// Writes what a journal in `root` has to the files below, and removes it. Call it while the
/// directory is locked, before anything else uses the files. If it ends early, it can be repeated.
///
/// # Errors
/// [`StorageError::Corrupt`] if the journal is damaged, or not the one that belongs to the files:
/// the right one may have been the only place of acknowledged records. A log that needs a missing
/// journal says so when it opens. [`StorageError::Locked`] if a log is in use, by way of a link.
/// And `Version`, `Io`.
pub fn replay<D: Dir>(root: &D) -> Result<(), StorageError> {
    let (mut logs, covered) = needed(root)?;
    let has_files =
        open_existing(root, NAMES[0])?.is_some() || open_existing(root, NAMES[1])?.is_some();
    if covered.may_contain_any() {
        add_flagged(root, &covered, &mut logs)?;
    }
    // Nothing is written before all logs are checked. They are locked one at a time, because there
    // may be thousands.
    for log in logs.iter_mut().filter(|log| log.is_in(root)) {
        let _lock = log.lock(root)?;
        log.spare_newer(root)?;
    }
    let replay_log = |log: &OfLog| {
        // An error that persists is reported when the log opens.
        let path = root.path(&log.folder);
        let is_restored = log.is_in(root)
            && (log.lock(root)?.or_warn(Survived::JournalReplay, &path)).is_some_and(|_lock| {
                let restored = restore(root, &log.folder, &log.patches, |epoch| {
                    covered.contains(epoch)
                });
                restored.or_warn(Survived::JournalReplay, &path).is_some()
            });
        if !is_restored {
            set_aside(root, log.incarnation, &log.patches)?;
        }
        Ok::<_, StorageError>(())
    };
    if D::BACKGROUND {
        // A link shows a log under two paths, which share its lock.
        logs.sort_by_key(|log| log.incarnation);
        let paths = Vec::from_iter(logs.chunk_by(|a, b| a.incarnation == b.incarnation));
        parallel::try_for_each(replay_threads(), paths.iter(), |it| {
            it.iter().try_for_each(replay_log)
        })?;
    } else {
        logs.iter().try_for_each(replay_log)?;
    }
    if has_files {
        writer::remove(root).doing("remove", &root.path(NAMES[0]))
    } else {
        Ok(())
    }
}

/// The number of threads for which the process has descriptors to spare.
fn replay_threads() -> usize {
    const PER_THREAD: u64 = 8;
    let limit = descriptor_limit().unwrap_or(u64::MAX);
    let free = limit.saturating_sub(descriptors_in_use().unwrap_or(0));
    usize::try_from(free / PER_THREAD).unwrap_or(usize::MAX)
}

/// Writes the entries to the directory `log` that [`replay`] has set aside for it in `root`, if
/// there are any. Call it while `log` is locked. [`Log::open`](crate::Log::open) does that for a
/// [`Journaled`](crate::journal::Journaled) directory.
///
/// # Errors
/// The directory has no identity, or the entries cannot be read or written, or are older than the
/// log. The log may lack acknowledged records, and must not be used.
pub fn replay_set_aside<D: Dir>(root: &D, log: &D) -> Result<(), StorageError> {
    let incarnation = incarnation_in(log, "")?;
    let name = set_aside_name(incarnation);
    let path = root.path(&name);
    let Some(file) = open_existing(root, &name)? else {
        return Ok(());
    };
    if let Some(mut patches) = decode_set_aside(&read(&file)?, &path)? {
        newer::spare(log, ("", incarnation), &mut patches, &path)?;
        restore(log, "", &patches, |_| true)?;
    }
    // A name that returns after a power failure must not bring back old bytes.
    writer::write_header(&file, State::Empty).doing("write", &path)?;
    root.remove(&name).doing("remove", &path)
}

/// The patches that a start would write to the logs of a directory. Reading them changes nothing.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// The patches for each incarnation, and the file that has them.
    logs: BTreeMap<Incarnation, (Patches, std::path::PathBuf)>,
    /// The incarnations whose entries were set aside.
    set_aside: Vec<Incarnation>,
    covered: Covered,
}

impl Pending {
    /// Whether the directory has, or has had, a journal.
    pub(crate) fn is_possible<D: Dir>(root: &D) -> bool {
        let mut names = NAMES.into_iter().chain([epoch::NAME]);
        names.any(|name| !matches!(open_existing(root, name), Ok(None)))
    }

    /// Reads the journal and the entries that were set aside. Fails where a start would.
    pub(crate) fn read<D: Dir>(root: &D) -> Result<Self, StorageError> {
        let mut pending = Self::read_set_aside(root)?;
        let logs;
        (logs, pending.covered) = needed(root)?;
        for mut log in logs {
            if log.is_in(root) {
                log.spare_newer(root)?;
            }
            let found = (log.patches, root.path(NAMES[0]));
            pending.logs.insert(log.incarnation, found);
        }
        Ok(pending)
    }

    /// Reads only the entries that were set aside. For a running host, whose journal has what the
    /// flags of its logs ask for.
    pub(crate) fn read_set_aside<D: Dir>(root: &D) -> Result<Self, StorageError> {
        let mut logs = BTreeMap::new();
        for name in root.list("").doing("list", &root.path(""))? {
            if let Some(digits) = name.strip_prefix(SET_ASIDE)
                && let Ok(incarnation) = u64::from_str_radix(digits, 16).map(Incarnation)
                && let Some(file) = open_existing(root, &name)?
                && let Some(patches) = decode_set_aside(&read(&file)?, file.path())?
            {
                logs.insert(incarnation, (patches, root.path(&name)));
            }
        }
        let last = LastEpoch::read(root).ok().flatten();
        let current = last
            .map(|last| last.epoch)
            .filter(|_| matches!(open_existing(root, NAMES[0]), Ok(Some(_))));
        Ok(Self {
            set_aside: logs.keys().copied().collect(),
            logs,
            covered: Covered { current, last },
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.logs.values().all(|(patches, _)| patches.is_empty())
    }

    /// The directory of a log with its entries. Fails where its replay would.
    pub(crate) fn overlay<D: Dir>(&self, log: D) -> Result<Overlay<D>, StorageError> {
        let incarnation = incarnation_in(&log, "").ok();
        let is_set_aside = incarnation.is_some_and(|found| self.set_aside.contains(&found));
        let flag = needs_journal::read(&log, "")?;
        let overlay = self.patched(log, incarnation)?;
        Ok(
            if is_set_aside || flag.is_none_or(|epoch| self.covered.contains(epoch)) {
                overlay.without_flag()
            } else {
                overlay
            },
        )
    }

    fn patched<D: Dir>(
        &self,
        log: D,
        incarnation: Option<Incarnation>,
    ) -> Result<Overlay<D>, StorageError> {
        let Some((incarnation, (patches, path))) =
            incarnation.and_then(|found| self.logs.get_key_value(&found))
        else {
            return Ok(Overlay::unchanged(log));
        };
        let mut patches = patches.clone();
        newer::spare(&log, ("", *incarnation), &mut patches, path)?;
        for (name, patches) in &patches {
            if let Some(file) = open_existing(&log, name)? {
                check_space(&file, patches)?;
            }
        }
        Ok(Overlay::new(log, patches))
    }
}

/// The epochs whose entries the logs have after a replay.
#[derive(Debug, Default)]
struct Covered {
    /// The epoch of the journal that is replayed.
    current: Option<Epoch>,
    last: Option<LastEpoch>,
}

impl Covered {
    fn contains(&self, epoch: Epoch) -> bool {
        self.current == Some(epoch) || epoch::was_replayed_without_flags(self.last, epoch)
    }

    fn may_contain_any(&self) -> bool {
        self.current.is_some() || self.last.is_some_and(|last| !last.has_flags)
    }
}

/// Adds the logs whose flags may name a covered epoch, and which have no entries: all were written
/// back.
fn add_flagged<D: Dir>(
    root: &D,
    covered: &Covered,
    logs: &mut Vec<OfLog>,
) -> Result<(), StorageError> {
    let with_entries: BTreeSet<_> = logs.iter().map(|log| log.incarnation).collect();
    for log in find_logs(root, ("", 0))? {
        let may_be_flagged = match needs_journal::read(root, &log.folder) {
            Ok(Some(epoch)) => covered.contains(epoch),
            // Clearing it may not be durable. A log that is in use belongs to another host.
            Ok(None) => covered.current.is_some() && log.lock(root).is_ok(),
            Err(_) => false,
        };
        if may_be_flagged && !with_entries.contains(&log.incarnation) {
            logs.push(log);
        }
    }
    Ok(())
}

/// The logs in and below `folder`, without those whose entries were set aside. What cannot be read
/// is not found, and keeps its flag.
fn find_logs<D: Dir>(root: &D, (folder, depth): (&str, usize)) -> Result<Vec<OfLog>, StorageError> {
    let mut logs = Vec::new();
    let incarnation = incarnation_in(root, folder).ok();
    if let Some(incarnation) = incarnation
        && !has_set_aside(root, incarnation)?
    {
        logs.push(OfLog {
            folder: folder.into(),
            incarnation,
            patches: Patches::new(),
        });
    }
    let names = match depth {
        0 => root.list_folders("").doing("list", &root.path(""))?,
        ..MAX_DEPTH if incarnation.is_none() => {
            let names = root
                .list_folders(folder)
                .or_warn(Survived::OptionalRead, &root.path(folder));
            names.unwrap_or_default()
        }
        _ => Vec::new(),
    };
    for name in names {
        logs.extend(find_logs(root, (&format!("{folder}{name}/"), depth + 1))?);
    }
    Ok(logs)
}

/// Whether entries wait for this log, or may. The name of a file that was replayed can return after
/// a power failure, and says nothing.
fn has_set_aside<D: Dir>(root: &D, incarnation: Incarnation) -> Result<bool, StorageError> {
    let Some(file) = open_existing(root, &set_aside_name(incarnation))? else {
        return Ok(false);
    };
    let patches = read(&file).and_then(|bytes| decode_set_aside(&bytes, file.path()));
    Ok(!matches!(patches, Ok(None)))
}

/// The journal's patches for one log.
struct OfLog {
    /// The log's directory, relative to that of the journal: empty, or with a `/` at its end.
    folder: String,
    incarnation: Incarnation,
    patches: Patches,
}

impl OfLog {
    /// Whether the directory is in its place.
    fn is_in<D: Dir>(&self, root: &D) -> bool {
        incarnation_in(root, &self.folder).is_ok_and(|found| found == self.incarnation)
    }

    /// Locks the directory, unless it is that of the journal. Only a lock that another user has
    /// taken is an error of the whole replay.
    fn lock<D: Dir>(&self, root: &D) -> Result<io::Result<Option<D::Lock>>, StorageError> {
        if self.folder.is_empty() {
            return Ok(Ok(None));
        }
        match root.lock(&format!("{}{LOCK_NAME}", self.folder)) {
            Ok(lock) => Ok(Ok(Some(lock))),
            Err(LockError::Io(error)) => Ok(Err(error)),
            Err(LockError::Held(holder)) => Err(StorageError::Locked {
                path: root.path(self.folder.trim_end_matches('/')),
                holder,
            }),
        }
    }

    fn spare_newer<D: Dir>(&mut self, root: &D) -> Result<(), StorageError> {
        let log = (self.folder.as_str(), self.incarnation);
        newer::spare(root, log, &mut self.patches, &root.path(NAMES[0]))
    }
}

/// Reads the journal, and checks that it is the one of this directory.
fn needed<D: Dir>(root: &D) -> Result<(Vec<OfLog>, Covered), StorageError> {
    let found = match state(root)? {
        State::InUse { salt, epoch } => Some((salt, epoch)),
        State::Empty => None,
    };
    let provenance = epoch::provenance(root, found)?;
    let (current, last) = (found.and_then(|(_, epoch)| epoch), LastEpoch::read(root)?);
    let covered = Covered { current, last };
    let Some((salt, _)) = found else {
        return Ok((Vec::new(), covered));
    };
    if provenance == Provenance::Earlier {
        return needed_of_earlier(root, salt, covered);
    }
    let contents = Contents::read(root, salt)?;
    let logs = needed_entries(&contents.batches(root)?);
    if provenance == Provenance::Unknown && !logs.is_empty() {
        let detail = "the journal is from another directory, or from a later epoch than the other files; remove `journal-0` and \
                      `journal-1` if a copy has left them here";
        return Err(StorageError::corrupt(&root.path(NAMES[0]), 0, detail));
    }
    let of_log = |((folder, incarnation), entries): ((&[u8], Incarnation), Vec<Entry<'_>>)| OfLog {
        folder: String::from_utf8_lossy(folder).into_owned(),
        incarnation,
        patches: patches_of(entries),
    };
    Ok((logs.into_iter().map(of_log).collect(), covered))
}

/// The journal of an earlier epoch is only for the logs whose flags still name it: it was away
/// while the others went on.
fn needed_of_earlier<D: Dir>(
    root: &D,
    salt: u64,
    mut covered: Covered,
) -> Result<(Vec<OfLog>, Covered), StorageError> {
    let epoch = covered.current;
    let mut logs = find_logs(root, ("", 0))?;
    logs.retain(|log| needs_journal::read(root, &log.folder).is_ok_and(|flag| flag == epoch));
    if logs.is_empty()
        || epoch.is_some_and(|epoch| epoch::was_replayed_without_flags(covered.last, epoch))
    {
        covered.current = None;
        return Ok((Vec::new(), covered));
    }
    let contents = Contents::read(root, salt)?;
    for ((_, incarnation), entries) in needed_entries(&contents.batches(root)?) {
        let patches = patches_of(entries);
        for log in logs.iter_mut().filter(|it| it.incarnation == incarnation) {
            log.patches = patches.clone();
        }
    }
    Ok((logs, covered))
}

/// Whether the journal has entries of this file of any log that are not void, whatever the file
/// contains.
#[cfg(test)]
pub(super) fn has_entries<D: Dir>(root: &D, file: &str) -> bool {
    needed(root).is_ok_and(|(logs, _)| logs.iter().any(|log| log.patches.contains_key(file)))
}

fn patches_of<'a>(entries: impl IntoIterator<Item = Entry<'a>>) -> Patches {
    let mut patches = Patches::new();
    for entry in entries {
        let name = String::from_utf8_lossy(entry.name).into_owned();
        let (at, bytes) = (entry.value, entry.bytes.to_vec());
        Arc::make_mut(patches.entry(name).or_default()).push(Patch { at, bytes });
    }
    patches
}

/// The state in the header. A journal without one must never have been used: its creation ends with
/// the header.
pub(super) fn state<D: Dir>(root: &D) -> Result<State, StorageError> {
    let path = root.path(NAMES[0]);
    if let Some(header) = writer::read_header(root).doing("read", &path)? {
        return format::state(&header, &path);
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
    let detail = format!("the file is {found}, {IN_PART}");
    Err(StorageError::corrupt(path, at as u64, detail))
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

    fn batches<D: Dir>(&self, root: &D) -> Result<LiveBatches<'_>, StorageError> {
        LiveBatches::find(&self.files, self.salt).map_err(|Place { file, offset }| {
            let detail = format!("a round of the journal is missing, {IN_PART}");
            StorageError::corrupt(&root.path(NAMES[file]), offset as u64, detail)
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

/// The entries that are not void, by folder and incarnation of their logs. Their names are relative
/// to the folder.
fn needed_entries<'a>(
    batches: &LiveBatches<'a>,
) -> BTreeMap<(&'a [u8], Incarnation), Vec<Entry<'a>>> {
    let mut forgotten: BTreeMap<&[u8], u64> = BTreeMap::new();
    for (_, entry) in batches
        .entries()
        .filter(|(_, entry)| entry.kind == Kind::Forget)
    {
        let below = forgotten.entry(entry.name).or_default();
        *below = entry.value.max(*below);
    }
    let mut logs: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (number, entry) in batches.entries() {
        let needed_from = forgotten.get(entry.name).copied().unwrap_or(0);
        if entry.kind == Kind::Write && number >= needed_from {
            let (folder, name) = split_at_log(entry.name);
            let of_log = logs.entry((folder, entry.incarnation)).or_default();
            of_log.push(Entry { name, ..entry });
        }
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

fn incarnation_in<D: Dir>(dir: &D, folder: &str) -> Result<Incarnation, StorageError> {
    Ok(IdentityFile::read_in(dir, folder)?.0.identity.incarnation)
}

/// Writes the patches of the log in `folder` to their files, and flushes these. Then clears its
/// flag, if that names their epoch.
fn restore<D: Dir>(
    dir: &D,
    folder: &str,
    patches: &Patches,
    is_covered: impl FnOnce(Epoch) -> bool,
) -> Result<(), StorageError> {
    for (name, patches) in patches {
        let Some(file) = open_existing(dir, &format!("{folder}{name}"))? else {
            continue; // The log has removed it.
        };
        check_space(&file, patches)?;
        for Patch { at, bytes } in patches.iter() {
            // If the rest of the page is unreadable, recovery finds out which records are lost.
            patch(&file, *at, bytes)?;
        }
        file.sync().doing("flush", file.path())?;
    }
    needs_journal::clear_if(dir, folder, is_covered)
}

/// Refuses a file that ends before its patches.
fn check_space<F: File>(file: &F, patches: &[Patch]) -> Result<(), StorageError> {
    let len = file.length().doing("read the length of", file.path())?;
    if patches.iter().any(|patch| patch.end() > len) {
        let detail = format!("it has {len} bytes, and was longer when the journal was written");
        return Err(StorageError::corrupt(file.path(), len, detail));
    }
    Ok(())
}

/// Keeps the patches of a log for [`replay_set_aside`], durably.
fn set_aside<D: Dir>(
    root: &D,
    incarnation: Incarnation,
    patches: &Patches,
) -> Result<(), StorageError> {
    let salt = root.random();
    let (mut bytes, mut count) = (format::header(State::InUse { salt, epoch: None }), 0);
    bytes.resize(HEADER_LEN + BATCH_HEADER_LEN, 0);
    for (name, patches) in patches {
        for patch in patches.iter() {
            let (file, len) = ((incarnation, name.as_bytes()), patch.bytes.len());
            format::put_entry(&mut bytes, Kind::Write, file, patch.at, len);
            bytes.extend(&patch.bytes);
            count += 1;
        }
    }
    format::seal(&mut bytes[HEADER_LEN..], salt, 0, count, 0);
    let name = set_aside_name(incarnation);
    small_file::replace_file(root, &name, bytes.len() as u64, &bytes, &[0], true)
}

/// The patches in a file of [`set_aside`]. `None` once they were replayed.
fn decode_set_aside(bytes: &[u8], path: &Path) -> Result<Option<Patches>, StorageError> {
    let State::InUse { salt, .. } = format::state(bytes, path)? else {
        return Ok(None);
    };
    let damaged = || StorageError::corrupt(path, 0, "its length or checksum is wrong");
    let batch = StoredBatch::decode(&bytes[HEADER_LEN..], salt).ok_or_else(damaged)?;
    Ok(Some(patches_of(batch.entries().map(|(_, entry)| entry))))
}

fn set_aside_name(incarnation: Incarnation) -> String {
    format!("{SET_ASIDE}{incarnation:016x}")
}
