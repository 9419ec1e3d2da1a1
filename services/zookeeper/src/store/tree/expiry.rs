//! The containers and nodes with a time limit, in the order in which they expire. So the leader
//! finds those that are due without a visit to the others.
//!
//! Invariant: the index has the present version of each such node without children. It follows from
//! the nodes, and is no part of a snapshot or a digest.

use imbl::OrdSet;

use crate::protocol::update::Lifetime;
use crate::store::tree::entry::Entry;
use crate::store::znode::Node;

/// Nodes by a time in milliseconds since 1970. The expired ones come first.
type Queue = OrdSet<(i64, Entry)>;

/// A clone costs nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct ExpiryIndex {
    /// Nodes with a time limit, and emptied containers, by their deadline.
    timed: Queue,
    /// Containers that never had a child, by their last change. Their lifetime is an option of the
    /// leader.
    unused: Queue,
}

impl ExpiryIndex {
    pub(super) fn insert(&mut self, entry: &Entry) {
        if let Some((queue, time)) = self.place_of(entry.node()) {
            queue.insert((time, entry.clone()));
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        if let Some((queue, time)) = self.place_of(entry.node()) {
            queue.remove(&(time, entry.clone()));
        }
    }

    /// The nodes that are expired by [`Node::is_expired`].
    pub(super) fn expired(
        &self,
        now: i64,
        max_unused_ms: Option<i64>,
    ) -> impl Iterator<Item = &Entry> {
        [&self.timed, &self.unused]
            .into_iter()
            .flat_map(move |queue| {
                let entries = queue.iter().map(|(_, entry)| entry);
                entries.take_while(move |entry| entry.node().is_expired(now, max_unused_ms))
            })
    }

    fn place_of(&mut self, node: &Node) -> Option<(&mut Queue, i64)> {
        match node.lifetime() {
            _ if node.children != 0 => None,
            Lifetime::Persistent | Lifetime::Ephemeral => None,
            Lifetime::Ttl(ttl) => Some((&mut self.timed, node.mtime.saturating_add(ttl))),
            Lifetime::Container if node.created > 0 => Some((&mut self.timed, i64::MIN)),
            Lifetime::Container => Some((&mut self.unused, node.mtime)),
        }
    }
}
