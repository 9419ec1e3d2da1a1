//! The watches of the clients of this server. They are neither replicated nor stored: a client sets its watches again when it
//! connects to another server.
//!
//! A change makes one event at most for each connection and path. The server checks the right to read when it sends the event, because
//! only the server knows the present ids of a connection.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use crate::protocol::jute::{Output, frame};
use crate::protocol::path;
use crate::protocol::records::{Acl, Code, reply_header, xid};
use crate::store::tree::{Event, Happened};

/// The type of an event.
const CREATED: i32 = 1;
const DELETED: i32 = 2;
const DATA_CHANGED: i32 = 3;
const CHILDREN_CHANGED: i32 = 4;
/// The state in an event: connected.
const CONNECTED: i32 = 3;

/// A watch takes about this, and its path.
const WATCH_BYTES: usize = 200;
/// The watches of a connection take no more: more than a million with short paths.
const MAX_BYTES: usize = 256 << 20;

/// A connection of this server, for as long as the server runs.
pub(crate) type ConnectionId = u64;

/// What a watch is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The node itself, once.
    Node,
    /// The same, by a client that may not read the node. Its event needs no right, like the `exists` that has set it.
    Existence,
    /// Its list of children, once.
    Children,
    /// Both, until it is removed.
    Persistent,
    /// The node and all its descendants, until it is removed.
    Recursive,
}

const KINDS: [Kind; 5] = [
    Kind::Node,
    Kind::Existence,
    Kind::Children,
    Kind::Persistent,
    Kind::Recursive,
];

/// Who sets a watch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) connection: ConnectionId,
    pub(crate) session: i64,
}

#[derive(Debug)]
struct Watcher {
    session: i64,
    paths: HashSet<Box<str>>,
    /// What its watches take, about.
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Watches {
    by_path: HashMap<Box<str>, BTreeSet<(Kind, ConnectionId)>>,
    by_connection: HashMap<ConnectionId, Watcher>,
    /// While there are none, a change need not look at the ancestors.
    recursive: usize,
    count: usize,
}

impl Watches {
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The watches for nodes, each with its session. Several kinds of one client for one path count once.
    pub(crate) fn of_nodes(&self) -> impl Iterator<Item = (i64, &str)> {
        let of_nodes = [
            Kind::Node,
            Kind::Existence,
            Kind::Persistent,
            Kind::Recursive,
        ];
        self.by_path.iter().flat_map(move |(path, watches)| {
            let first = watches.iter().filter(move |(kind, id)| {
                let first = of_nodes
                    .iter()
                    .find(|kind| watches.contains(&(**kind, *id)));
                first == Some(kind)
            });
            first.filter_map(|(_, id)| Some((self.by_connection.get(id)?.session, &**path)))
        })
    }

    /// # Errors
    /// The connection has too many watches already.
    pub(crate) fn add(&mut self, client: Client, path: &str, kind: Kind) -> Result<(), Code> {
        let connection = client.connection;
        let watcher = self.by_connection.entry(connection);
        let watcher = watcher.or_insert_with(|| Watcher {
            session: client.session,
            paths: HashSet::new(),
            bytes: 0,
        });
        let is_new = !watcher.paths.contains(path);
        if is_new && watcher.bytes + path.len() + WATCH_BYTES > MAX_BYTES {
            return Err(Code::THROTTLED);
        }
        if is_new {
            watcher.paths.insert(path.into());
            watcher.bytes += path.len() + WATCH_BYTES;
        }
        let watches = self.by_path.entry(path.into()).or_default();
        if watches.insert((kind, connection)) {
            self.count += 1;
            self.recursive += usize::from(kind == Kind::Recursive);
        }
        Ok(())
    }

    pub(crate) fn has(&self, connection: ConnectionId, path: &str, kinds: &[Kind]) -> bool {
        let watches = self.by_path.get(path);
        watches.is_some_and(|watches| {
            kinds
                .iter()
                .any(|kind| watches.contains(&(*kind, connection)))
        })
    }

    /// Removes the watches of these kinds; returns whether there were any.
    pub(crate) fn remove(&mut self, connection: ConnectionId, path: &str, kinds: &[Kind]) -> bool {
        let Some(watches) = self.by_path.get_mut(path) else {
            return false;
        };
        let mut found = false;
        for kind in kinds {
            if watches.remove(&(*kind, connection)) {
                found = true;
                self.count -= 1;
                self.recursive -= usize::from(*kind == Kind::Recursive);
            }
        }
        let is_left = |kind: &Kind| watches.contains(&(*kind, connection));
        if !KINDS.iter().any(is_left)
            && let Some(watcher) = self.by_connection.get_mut(&connection)
            && watcher.paths.remove(path)
        {
            watcher.bytes -= path.len() + WATCH_BYTES;
            if watcher.paths.is_empty() {
                self.by_connection.remove(&connection);
            }
        }
        if self.by_path.get(path).is_some_and(BTreeSet::is_empty) {
            self.by_path.remove(path);
        }
        found
    }

    /// Removes all watches of a connection that has ended.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        let watcher = self.by_connection.remove(&connection);
        for path in watcher.into_iter().flat_map(|watcher| watcher.paths) {
            self.remove(connection, &path, &KINDS);
        }
    }

    /// Passes on the events of a change, each with its connection. The access list says who may hear of the event.
    pub(crate) fn fire(
        &mut self,
        event: &Event,
        zxid: i64,
        mut each: impl FnMut(ConnectionId, Vec<u8>, Option<&Arc<[Acl]>>),
    ) {
        if self.count == 0 {
            return;
        }
        let path = &*event.path;
        let kind = match event.happened {
            Happened::Created => CREATED,
            Happened::Deleted => DELETED,
            Happened::DataChanged => DATA_CHANGED,
        };
        let mut heard = self.take(path, kind);
        let mut ancestor = Some(path);
        while let Some(path) = ancestor.filter(|_| self.recursive > 0) {
            let watches = self.by_path.get(path).into_iter().flatten();
            for (_, id) in watches.filter(|(kind, _)| *kind == Kind::Recursive) {
                heard.entry(*id).or_insert(true);
            }
            ancestor = path::parent(path).filter(|_| path != "/");
        }
        for (id, needs_right) in heard {
            each(
                id,
                encode(kind, path, zxid),
                needs_right.then_some(&event.acl),
            );
        }
        if event.happened != Happened::DataChanged
            && let Some(parent) = path::parent(path).filter(|_| path != "/")
        {
            for id in self.take(parent, CHILDREN_CHANGED).into_keys() {
                each(
                    id,
                    encode(CHILDREN_CHANGED, parent, zxid),
                    Some(&event.parent_acl),
                );
            }
        }
    }

    /// The connections that watch a node for this event, and whether each needs the right to read. Removes the one-time watches.
    fn take(&mut self, path: &str, event: i32) -> BTreeMap<ConnectionId, bool> {
        let kinds: &[Kind] = match event {
            CHILDREN_CHANGED => &[Kind::Children, Kind::Persistent],
            DELETED => &[
                Kind::Node,
                Kind::Existence,
                Kind::Children,
                Kind::Persistent,
            ],
            _ => &[Kind::Node, Kind::Existence, Kind::Persistent],
        };
        let watches = self.by_path.get(path).into_iter().flatten();
        let found = watches.filter(|(kind, _)| kinds.contains(kind));
        let found: Vec<_> = found.copied().collect();
        let mut heard = BTreeMap::new();
        for (kind, id) in found {
            *heard.entry(id).or_insert(true) &= kind != Kind::Existence;
            if kind != Kind::Persistent {
                self.remove(id, path, &[kind]);
            }
        }
        heard
    }
}

/// An event as it is sent, with the change that has caused it.
fn encode(event: i32, path: &str, zxid: i64) -> Vec<u8> {
    let mut out = Vec::with_capacity(32 + path.len());
    frame(&mut out, |out| {
        reply_header(out, xid::WATCH_EVENT, zxid, 0);
        out.int(event);
        out.int(CONNECTED);
        out.string(path);
    });
    out
}

/// The events that a client has missed while it was not connected, in reply to its watches.
pub(crate) mod missed {
    pub(crate) const CREATED: i32 = super::CREATED;
    pub(crate) const DELETED: i32 = super::DELETED;
    pub(crate) const DATA_CHANGED: i32 = super::DATA_CHANGED;
    pub(crate) const CHILDREN_CHANGED: i32 = super::CHILDREN_CHANGED;

    pub(crate) fn write(out: &mut Vec<u8>, event: i32, path: &str) {
        out.extend(super::encode(event, path, -1)); // As in ZooKeeper, it names no change.
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::acl;

    fn fired(
        watches: &mut Watches,
        happened: Happened,
        path: &str,
    ) -> Vec<(ConnectionId, i32, String)> {
        let mut events = Vec::new();
        let acl = [acl::world(acl::ALL)];
        let event = Event {
            happened,
            path: path.to_owned(),
            acl: acl.clone().into(),
            parent_acl: acl.into(),
        };
        watches.fire(&event, 1, |id, frame, _| {
            let event = i32::from_be_bytes(frame[20..24].try_into().expect("four bytes"));
            let path = String::from_utf8(frame[32..].to_vec()).expect("text");
            events.push((id, event, path));
        });
        events
    }

    fn client(connection: ConnectionId) -> Client {
        Client {
            connection,
            session: connection as i64 * 10,
        }
    }

    #[test]
    fn watches_for_nodes_are_listed_once_with_their_session() {
        let mut watches = Watches::default();
        for kind in [Kind::Recursive, Kind::Node, Kind::Children] {
            add(&mut watches, 1, "/a", kind);
        }
        add(&mut watches, 2, "/a", Kind::Children);
        assert_eq!(watches.of_nodes().collect::<Vec<_>>(), [(10, "/a")]);
    }

    fn add(watches: &mut Watches, connection: ConnectionId, path: &str, kind: Kind) {
        let added = watches.add(client(connection), path, kind);
        added.expect("there are few");
    }

    #[test]
    fn the_watches_of_a_connection_are_limited() {
        let mut watches = Watches::default();
        add(&mut watches, 1, "/a", Kind::Node);
        add(&mut watches, 1, "/b", Kind::Node);
        watches.by_connection.get_mut(&1).expect("added").bytes = MAX_BYTES;
        let mut one = |path| watches.add(client(1), path, Kind::Children);
        assert_eq!(one("/c"), Err(Code::THROTTLED));
        assert_eq!(one("/a"), Ok(()), "it takes hardly more");
        assert!(watches.remove(1, "/b", &[Kind::Node]));
        add(&mut watches, 1, "/c", Kind::Node);
        watches.forget(1);
        assert_eq!((watches.len(), watches.by_path.len()), (0, 0));
    }

    #[test]
    fn a_watch_fires_once_and_a_persistent_one_always() {
        let mut watches = Watches::default();
        add(&mut watches, 1, "/a", Kind::Node);
        add(&mut watches, 2, "/a", Kind::Persistent);
        let changed = |id| (id, DATA_CHANGED, "/a".to_owned());
        assert_eq!(
            fired(&mut watches, Happened::DataChanged, "/a"),
            [changed(1), changed(2)]
        );
        assert_eq!(
            fired(&mut watches, Happened::DataChanged, "/a"),
            [changed(2)]
        );
        watches.forget(2);
        assert_eq!(watches.len(), 0);
        assert!(watches.by_path.is_empty() && watches.by_connection.is_empty());
    }

    #[test]
    fn a_deleted_node_is_told_once_and_its_parent_has_changed() {
        let mut watches = Watches::default();
        add(&mut watches, 1, "/a/b", Kind::Node);
        add(&mut watches, 1, "/a/b", Kind::Children);
        add(&mut watches, 1, "/a", Kind::Children);
        add(&mut watches, 3, "/", Kind::Recursive);
        assert_eq!(
            fired(&mut watches, Happened::Deleted, "/a/b"),
            [
                (1, DELETED, "/a/b".to_owned()),
                (3, DELETED, "/a/b".to_owned()),
                (1, CHILDREN_CHANGED, "/a".to_owned()),
            ]
        );
        assert_eq!(watches.len(), 1);
        assert!(watches.remove(3, "/", &[Kind::Recursive]));
        assert!(!watches.remove(3, "/", &[Kind::Recursive]));
        assert_eq!((watches.len(), watches.recursive), (0, 0));
    }
}
