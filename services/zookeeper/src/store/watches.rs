//! The watches of the clients of this server. They are neither replicated nor stored: a client sets
//! its watches again when it connects to another server.
//!
//! A change makes one event at most for each connection and path. The server checks the right to
//! read when it sends the event, because only the server knows the present ids of a connection.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use common::budget::{Budget, Charge};

use crate::protocol::jute::Output;
use crate::protocol::path;
use crate::protocol::records::{Code, reply_header, xid};
use crate::store::access_list::AccessList;
use crate::store::tree::{Event, Happened};

/// The type of an event.
const CREATED: i32 = 1;
const DELETED: i32 = 2;
const DATA_CHANGED: i32 = 3;
const CHILDREN_CHANGED: i32 = 4;
/// The state in an event: connected.
const CONNECTED: i32 = 3;

/// A watch takes about this, and its path. A watched path takes the same once more.
const WATCH_BYTES: usize = 200;
/// The watches of a connection take no more: more than a million with short paths.
const MAX_BYTES: usize = 256 << 20;

/// A connection of this server, for as long as the server runs.
pub(crate) type ConnectionId = u64;

/// The kind of a watch: its subject, and how long it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The node itself, once.
    Node,
    /// The node's list of children, once.
    Children,
    /// Both, until it is removed.
    Persistent,
    /// The node and all its descendants, until it is removed.
    Recursive,
}

const KINDS: [Kind; 4] = [
    Kind::Node,
    Kind::Children,
    Kind::Persistent,
    Kind::Recursive,
];

/// The client that sets a watch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) connection: ConnectionId,
    pub(crate) session: i64,
}

#[derive(Debug)]
struct Watcher {
    session: i64,
    paths: HashSet<Box<str>>,
    /// The approximate memory of this client's watches.
    charge: Charge,
}

#[derive(Debug)]
pub(crate) struct Watches {
    budget: Budget,
    /// The memory of `by_path`.
    charge: Charge,
    by_path: HashMap<Box<str>, BTreeSet<(Kind, ConnectionId)>>,
    by_connection: HashMap<ConnectionId, Watcher>,
    /// While there are none, a change need not look at the ancestors.
    recursive: usize,
    count: usize,
}

impl Watches {
    /// The watches take half of the server's budget at most: they stay, and replies need the rest.
    pub(crate) fn new(server: &Budget) -> Self {
        let budget = server.connection(server.limit() / 2);
        Self {
            charge: budget.empty_charge(),
            budget,
            by_path: HashMap::new(),
            by_connection: HashMap::new(),
            recursive: 0,
            count: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The watches for nodes, each with its session, path by path. Several kinds of one client for
    /// one path count once.
    pub(crate) fn of_nodes(&self) -> impl Iterator<Item = (i64, &str)> {
        let of_nodes = [Kind::Node, Kind::Persistent, Kind::Recursive];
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
    /// The connection or the server has too many watches already.
    pub(crate) fn add(&mut self, client: Client, path: &str, kind: Kind) -> Result<(), Code> {
        let connection = client.connection;
        let watcher = self.by_connection.entry(connection);
        let watcher = watcher.or_insert_with(|| Watcher {
            session: client.session,
            paths: HashSet::new(),
            charge: self.budget.empty_charge(),
        });
        let bytes = path.len() + WATCH_BYTES;
        if !watcher.paths.contains(path) {
            let total = watcher.charge.bytes() + bytes;
            if total > MAX_BYTES || watcher.charge.resize(total).is_err() {
                if let Some(suppressed) = common::clients::due("watches") {
                    let (session, all) = (format!("{:#x}", client.session), self.budget.limit());
                    tracing::warn!(
                        session,
                        suppressed,
                        "watch refused: the watches of a connection may take {MAX_BYTES} bytes, and all {all} (half of maxClientMemory)"
                    );
                }
                return Err(Code::THROTTLED);
            }
            watcher.paths.insert(path.into());
        }
        let watches = self.by_path.entry(path.into()).or_insert_with(|| {
            self.charge.force_resize(self.charge.bytes() + bytes);
            BTreeSet::new()
        });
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
        let (mut found, bytes) = (false, path.len() + WATCH_BYTES);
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
            watcher.charge.force_resize(watcher.charge.bytes() - bytes);
            if is_sparse(watcher.paths.len(), watcher.paths.capacity()) {
                watcher.paths.shrink_to_fit();
            }
            if watcher.paths.is_empty() {
                self.by_connection.remove(&connection);
            }
        }
        if self.by_path.get(path).is_some_and(BTreeSet::is_empty) {
            self.by_path.remove(path);
            self.charge.force_resize(self.charge.bytes() - bytes);
            if is_sparse(self.by_path.len(), self.by_path.capacity()) {
                self.by_path.shrink_to_fit();
            }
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

    /// Passes on the events of a change, each with its connection. The access list says who may
    /// hear of the event.
    pub(crate) fn fire(
        &mut self,
        event: &Event,
        zxid: i64,
        mut each: impl FnMut(ConnectionId, Vec<u8>, &Arc<AccessList>),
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
            for (_, id) in self.of_kind(path, &[Kind::Recursive]) {
                heard.insert(*id);
            }
            ancestor = path::parent(path).filter(|_| path != "/");
        }
        for id in heard {
            each(id, encode(kind, path, zxid), &event.acl);
        }
        if event.happened != Happened::DataChanged
            && let Some(parent) = path::parent(path).filter(|_| path != "/")
        {
            for id in self.take(parent, CHILDREN_CHANGED) {
                each(
                    id,
                    encode(CHILDREN_CHANGED, parent, zxid),
                    &event.parent_acl,
                );
            }
        }
    }

    fn of_kind(&self, path: &str, kinds: &[Kind]) -> impl Iterator<Item = &(Kind, ConnectionId)> {
        self.by_path.get(path).into_iter().flat_map(move |all| {
            kinds
                .iter()
                .flat_map(|kind| all.range((*kind, 0)..=(*kind, ConnectionId::MAX)))
        })
    }

    /// The connections that watch a node for this event. Removes the one-time watches.
    fn take(&mut self, path: &str, event: i32) -> BTreeSet<ConnectionId> {
        let kinds: &[Kind] = match event {
            CHILDREN_CHANGED => &[Kind::Children, Kind::Persistent],
            DELETED => &[Kind::Node, Kind::Children, Kind::Persistent],
            _ => &[Kind::Node, Kind::Persistent],
        };
        let found: Vec<_> = self.of_kind(path, kinds).copied().collect();
        let mut heard = BTreeSet::new();
        for (kind, id) in found {
            heard.insert(id);
            if kind != Kind::Persistent {
                self.remove(id, path, &[kind]);
            }
        }
        heard
    }
}

/// Whether a table takes more memory than its watches are charged for.
fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > 8 * len + 256
}

/// An event as it is sent, with the change that has caused it.
fn encode(event: i32, path: &str, zxid: i64) -> Vec<u8> {
    let mut out = Vec::with_capacity(32 + path.len());
    write_event(&mut out, event, path, zxid);
    out
}

fn write_event(out: &mut impl Output, event: i32, path: &str, zxid: i64) {
    out.int(28 + path.len() as i32); // The length of what follows.
    reply_header(out, xid::WATCH_EVENT, zxid, 0);
    out.int(event);
    out.int(CONNECTED);
    out.string(path);
}

/// The events that a client has missed while it was not connected, in reply to its watches.
pub(crate) mod missed {
    pub(crate) const CREATED: i32 = super::CREATED;
    pub(crate) const DELETED: i32 = super::DELETED;
    pub(crate) const DATA_CHANGED: i32 = super::DATA_CHANGED;
    pub(crate) const CHILDREN_CHANGED: i32 = super::CHILDREN_CHANGED;

    pub(crate) fn write(out: &mut impl super::Output, event: i32, path: &str) {
        super::write_event(out, event, path, -1); // As in ZooKeeper, it names no change.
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
        let acl = Arc::new(AccessList::from(vec![acl::world(acl::ALL)]));
        let event = Event {
            happened,
            path: path.to_owned(),
            acl: acl.clone(),
            parent_acl: acl,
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
        let mut watches = Watches::new(&Budget::new(1 << 30));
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
        let mut watches = Watches::new(&Budget::new(1 << 30));
        add(&mut watches, 1, "/a", Kind::Node);
        add(&mut watches, 1, "/b", Kind::Node);
        watches
            .by_connection
            .get_mut(&1)
            .expect("added")
            .charge
            .force_resize(MAX_BYTES);
        let mut one = |path| watches.add(client(1), path, Kind::Children);
        assert_eq!(one("/c"), Err(Code::THROTTLED));
        assert_eq!(one("/a"), Ok(()), "it takes hardly more");
        assert!(watches.remove(1, "/b", &[Kind::Node]));
        add(&mut watches, 1, "/c", Kind::Node);
        watches.forget(1);
        assert_eq!((watches.len(), watches.by_path.len()), (0, 0));
        assert_eq!(watches.budget.used(), 0);
    }

    #[test]
    fn a_watch_fires_once_and_a_persistent_one_always() {
        let mut watches = Watches::new(&Budget::new(1 << 30));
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
        let mut watches = Watches::new(&Budget::new(1 << 30));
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
