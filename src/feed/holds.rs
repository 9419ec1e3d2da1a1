//! Named holds. A hold keeps the node's log from being compacted past a subscriber; a named one
//! survives restarts.

use std::fmt;

use ringraft_session::Position;
use storage::{StorageError, StoredHold};

use crate::flow::links::shared::Shared;
use crate::flow::links::shared::subscribers::Subscribers;
use crate::node::Node;
use crate::types::Index;

/// A named hold on a node's log, from [`Node::holds`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogHold {
    /// The name of the subscriber.
    pub name: String,
    /// The first entry that the subscriber needs; 1 after a start, until the hold is moved.
    pub from: Index,
    /// The most bytes of log that the node keeps for it.
    pub max_bytes: u64,
}

impl fmt::Display for LogHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            from,
            max_bytes,
        } = self;
        write!(
            f,
            "{name:?} holds the log from entry {from}, up to {max_bytes} bytes"
        )
    }
}

/// Why a named hold was not set or released.
#[derive(Clone)]
#[non_exhaustive]
pub enum HoldError {
    /// The name is empty, or longer than 64 bytes.
    Name,
    /// The group has 50 other holds on this node.
    TooMany,
    /// The file of the holds could not be written. After a restart, the change may be effective or
    /// not.
    Storage(StorageError),
    /// The node has stopped.
    Stopped,
}

impl fmt::Display for HoldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name => write!(
                f,
                "the name of a hold has 1 to {} bytes",
                StoredHold::MAX_NAME_BYTES
            ),
            Self::TooMany => write!(
                f,
                "the log has {} named holds already: release one (Node::holds, Node::release_hold)",
                StoredHold::MAX_COUNT
            ),
            Self::Storage(error) => write!(f, "hold not changed: {error}"),
            Self::Stopped => f.write_str("the node has stopped"),
        }
    }
}

/// The sentence of `Display`, which a `main` that returns the error shows.
impl fmt::Debug for HoldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for HoldError {}

/// # Log retention
impl Node {
    /// Keeps this node's log, with its outputs, from a position on: at most `max_bytes` more than
    /// the node would keep anyway. The hold lasts until [`release_hold`](Node::release_hold),
    /// across restarts and crashes. A full or damaged disk and a snapshot from the leader override
    /// it.
    ///
    /// Call it again to move the hold, or let
    /// [`Subscription::hold_log_as`](crate::feed::Subscription::hold_log_as) do that. Only a new
    /// name or bound blocks, until a file is flushed. A hold that is never moved keeps the last
    /// `max_bytes`, which suits a standby node.
    ///
    /// A group has at most 50 named holds on a node. After a start, each keeps all that its bound
    /// allows, until it is moved again.
    ///
    /// The disk counts as full only if the group's own log is about to stop. A failed snapshot ends
    /// no hold. Nor does a shortage that passes before the last quarter of the current segment, if
    /// a segment takes eight of the longest batches, as it does by default and with `one_of_many`.
    ///
    /// # Errors
    /// [`HoldError`].
    #[doc(alias = "retention")]
    pub fn hold_log(&self, name: &str, from: Position, max_bytes: u64) -> Result<(), HoldError> {
        set(self.shared(), name, from.index(), max_bytes)
    }

    /// Ends a named hold on this node, and returns whether there was one. Blocks until a file is
    /// flushed.
    ///
    /// # Errors
    /// `Storage`, `Stopped`.
    pub fn release_hold(&self, name: &str) -> Result<bool, HoldError> {
        replace(self.shared(), name, None)
    }

    /// The named holds on this node's log.
    pub fn holds(&self) -> Vec<LogHold> {
        let named = self.shared().subscribers.with_named(|named| named.clone());
        let public = |(StoredHold { name, max_bytes }, from)| LogHold {
            name,
            from,
            max_bytes,
        };
        named.into_iter().map(public).collect()
    }
}

pub(super) fn set(
    shared: &Shared,
    name: &str,
    from: Index,
    max_bytes: u64,
) -> Result<(), HoldError> {
    if !(1..=StoredHold::MAX_NAME_BYTES).contains(&name.len()) {
        return Err(HoldError::Name);
    }
    if move_to(&shared.subscribers, name, from) == Some(max_bytes) {
        return Ok(());
    }
    let hold = StoredHold {
        name: name.into(),
        max_bytes,
    };
    replace(shared, name, Some((hold, from))).map(drop)
}

/// Moves a hold, and returns its bound; `None` if there is none with this name.
pub(super) fn move_to(subscribers: &Subscribers, name: &str, from: Index) -> Option<u64> {
    subscribers.with_named(|named| {
        let (hold, held) = named.iter_mut().find(|(hold, _)| hold.name == name)?;
        *held = from;
        Some(hold.max_bytes)
    })
}

/// Replaces or removes a hold, first in the file. Returns whether there was one.
fn replace(
    shared: &Shared,
    name: &str,
    new: Option<(StoredHold, Index)>,
) -> Result<bool, HoldError> {
    let change = |named: &mut Vec<(StoredHold, Index)>| {
        let old = named.iter().position(|(hold, _)| hold.name == name);
        named.extend(new.clone());
        old.map(|at| named.swap_remove(at)).is_some()
    };
    let changed = shared.exports.with_files(|files| {
        let mut named = shared.subscribers.with_named(|named| named.clone());
        if !change(&mut named) && new.is_none() {
            return Ok(false);
        }
        if named.len() > StoredHold::MAX_COUNT {
            return Err(HoldError::TooMany);
        }
        let stored: Vec<_> = named.into_iter().map(|(hold, _)| hold).collect();
        files.write_holds(&stored).map_err(HoldError::Storage)?;
        Ok(shared.subscribers.with_named(change))
    });
    changed.unwrap_or(Err(HoldError::Stopped))
}
