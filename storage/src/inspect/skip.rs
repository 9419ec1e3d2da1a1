//! Finds a command or a timer's entry that an operator wants all nodes to skip, and checks that
//! this node has not applied it.

use std::fmt;
use std::ops::ControlFlow;

use crate::backend::Dir;
use crate::entries::EntryReader;
use crate::error::StorageError;
use crate::identifiers::HistoryId;
use crate::inspect::dump::{Dumped, dump_as_stored};
use crate::inspect::{Inspection, Outcome};
use crate::record::{
    KIND_CLAIM, KIND_COMMAND, KIND_SKIPPED, KIND_SKIPPED_TIMER, KIND_TIMER, Record,
    SKIPPABLE_SESSIONS, skip_token, skipped_session,
};
use crate::recovery::segments::seq_of;
use crate::recovery::skip_command::{SkipCommand, SkippedRecord};
use crate::snapshot::id::{FOLDER, SnapshotId, WHOLE};

/// The state, in one directory, of a command that is to be skipped.
#[derive(Clone, Debug)]
pub enum Skippable {
    /// The command can be skipped.
    Command {
        /// The change to make to the directory.
        order: SkipCommand,
        /// The command's term and bytes.
        command: (u64, Vec<u8>),
        /// The session whose end is skipped too.
        session: Option<u64>,
    },
    /// The log ends with this index, before the command. The node gets it from the others.
    NotReceived {
        /// The change to make to the directory.
        order: SkipCommand,
        /// The last index in the log.
        last: u64,
    },
    /// The command is skipped already.
    Skipped,
}

/// A command that this node has not received is at most so far beyond the end of its log; more is
/// taken for a mistake.
const MAX_AHEAD: u64 = 100_000;

/// Why a command cannot be skipped.
#[derive(Clone, Debug)]
pub enum NotSkippable {
    /// There can hardly be such an entry.
    NoSuchEntry {
        /// The last index in the log.
        last: u64,
    },
    /// This snapshot contains the entry, so the node has applied it.
    Applied {
        /// The last index in the snapshot.
        snapshot: u64,
    },
    /// The entry is neither a command nor that of a timer.
    NoCommand {
        /// The entry's kind.
        kind: u8,
    },
    /// No session has so large an id.
    NoSuchSession,
    /// There is no intact log.
    NoLog,
    /// The directory cannot be read.
    Storage(StorageError),
}

impl fmt::Display for NotSkippable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSuchEntry { last } => write!(
                f,
                "the log ends with index {last}, and begins with 1. The log line about the fault names the index"
            ),
            Self::Applied { snapshot } => write!(
                f,
                "this node has applied it: the snapshot of index {snapshot} contains it. If other nodes cannot apply it, replace their \
                 directories, so that they get this snapshot"
            ),
            Self::NoCommand { kind } => write!(
                f,
                "the entry is of kind {kind}, and only commands and timers can be skipped. Check the index: the log line about the \
                 fault names it. If the other nodes skip that entry, this log has another one there that was never committed: \
                 replace this directory"
            ),
            Self::NoSuchSession => f.write_str(
                "the id of the session is too large. The log line about the fault names the session",
            ),
            Self::NoLog => f.write_str("there is no intact log"),
            Self::Storage(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for NotSkippable {}

impl From<StorageError> for NotSkippable {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// Looks up the command at `index`, and what is to be changed so that no node applies it. Changes
/// nothing. `session` is a session that is to end at that entry without a call of the state
/// machine.
///
/// # Errors
/// [`NotSkippable`].
pub fn skippable<D: Dir>(
    dir: &D,
    inspection: &Inspection,
    index: u64,
    mut session: Option<u64>,
) -> Result<Skippable, NotSkippable> {
    let Outcome::Opens { last, .. } = inspection.next_start() else {
        return Err(NotSkippable::NoLog);
    };
    if index == 0 || index > last + MAX_AHEAD {
        return Err(NotSkippable::NoSuchEntry { last: *last });
    }
    if session >= Some(SKIPPABLE_SESSIONS) {
        return Err(NotSkippable::NoSuchSession);
    }
    let peers = inspection.peers.value();
    let recorded = peers.map_or(HistoryId::NONE, |peers| peers.history);
    let members = inspection.effective_membership();
    let history = match (recorded, members) {
        (HistoryId::NONE, Some(members)) => members.history,
        (HistoryId::NONE, None) => return Err(NotSkippable::NoLog),
        (recorded, _) => recorded,
    };
    let history_with = |session: Option<u64>| {
        let history = history.after_skip(index);
        session.map_or(history, |it| history.after_skip(skip_token(index, it)))
    };
    let mut order = SkipCommand {
        index,
        history: history_with(session),
        record: None,
    };
    if peers.is_some_and(|peers| peers.index == index) {
        return Ok(Skippable::Skipped);
    }
    if index > *last {
        return Ok(Skippable::NotReceived { order, last: *last });
    }
    let snapshots = inspection.snapshots.iter();
    let ids = snapshots.filter_map(|one| {
        let name = one.file.strip_prefix(FOLDER)?.trim_start_matches('/');
        SnapshotId::of_file(name, WHOLE)
    });
    let mut later = ids.map(|id| id.index).filter(|snapshot| *snapshot >= index);
    let applied = later
        .next()
        .map(|snapshot| NotSkippable::Applied { snapshot });
    // Without a record, a snapshot has replaced it.
    let mut found = Err(applied.clone().unwrap_or(NotSkippable::NoLog));
    dump_as_stored(dir, index..=index, &mut |what| {
        if let Dumped::Record {
            file,
            offset,
            record,
            after_damage: false,
        } = what
            && let Some((header, payload)) = EntryReader::new(record.bytes, index, index).next()
        {
            found = match (header.kind, seq_of(file.trim_start_matches("log/"))) {
                (KIND_COMMAND | KIND_CLAIM | KIND_TIMER, Some(seq)) => {
                    // The tokens of a run can name only one session. A second one ends at a later
                    // entry, where it can be skipped.
                    session.take_if(|_| skips_session(&record));
                    order.history = history_with(session);
                    order.record = Some(SkippedRecord::new(seq, offset, &record, index, session));
                    Ok(Some((header.term, payload.to_vec())))
                }
                (KIND_SKIPPED | KIND_SKIPPED_TIMER, _) => Ok(None),
                (kind, _) => Err(NotSkippable::NoCommand { kind }),
            };
        }
        ControlFlow::Break(())
    })?;
    let Some(command) = found? else {
        return Ok(Skippable::Skipped);
    };
    match applied {
        Some(applied) => Err(applied),
        None => Ok(Skippable::Command {
            order,
            command,
            session,
        }),
    }
}

/// Whether an entry of this record skips the end of a session.
fn skips_session(record: &Record<'_>) -> bool {
    EntryReader::new(record.bytes, 0, u64::MAX).any(|(it, _)| skipped_session(&it).is_some())
}
