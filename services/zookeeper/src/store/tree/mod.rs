//! The tree of nodes, and how requests change it. Every server runs the same checks in the same
//! order, so all have the same tree.

mod entry;
mod expiry;
pub(super) mod quota;

use std::borrow::Borrow;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdSet;

use crate::protocol::jute::{Input, Malformed, Output};
use crate::protocol::path;
use crate::protocol::records::{Code, Edition, Ids, Stat};
use crate::protocol::update::{Create, Lifetime, MAX_TTL, Mode, Parts, Update};
use crate::store::access_list::AccessList;
use crate::store::acl;
use crate::store::command::Policy;
use crate::store::tree::entry::Entry;
use crate::store::tree::expiry::ExpiryIndex;
use crate::store::tree::quota::Usage;
use crate::store::znode::{Data, Node, Rules};

/// Nodes that the servers need, and clients cannot delete.
const OWN: [&str; 4] = ["/", "/zookeeper", "/zookeeper/quota", CONFIG];
/// The servers of the ensemble.
pub(crate) const CONFIG: &str = "/zookeeper/config";
/// The leader's node has no capacity for more deletions at once (`max_pending`).
const MAX_EXPIRED_PATHS: usize = 16_384;

/// The circumstances of a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    pub(crate) zxid: i64,
    /// In milliseconds since 1970.
    pub(crate) time: i64,
    /// The session that asks for the change.
    pub(crate) session: i64,
    pub(crate) ids: Ids<'a>,
    pub(crate) policy: Policy,
}

/// The kind of change to a node, for its watchers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Happened {
    Created,
    Deleted,
    DataChanged,
}

/// A change of a node, with those who may read it and its parent: only they hear of it.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) happened: Happened,
    pub(crate) path: String,
    pub(crate) acl: Arc<AccessList>,
    pub(crate) parent_acl: Arc<AccessList>,
}

/// The result of a part of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Done {
    Created {
        path: String,
        stat: Option<Stat>,
    },
    Changed(Stat),
    Deleted,
    Checked,
    /// The servers as text.
    Configured {
        text: Arc<[u8]>,
        stat: Stat,
    },
    Parts(Vec<Done>),
    /// A part of a `multi` has failed, so none had an effect: its place, and why.
    PartFailed {
        parts: usize,
        at: usize,
        why: Code,
    },
}

/// A clone costs nothing, so it is a snapshot, and also the way back if a request fails halfway.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    nodes: OrdSet<Entry>,
    /// Session and key of each ephemeral node.
    ephemerals: OrdSet<(i64, Arc<str>)>,
    expiry: ExpiryIndex,
    /// Paths with a quota.
    quotas: usize,
    /// Bytes of all paths and data.
    pub(crate) bytes: u64,
    /// The sum of [`AccessList::counted_bytes`]. A shared list counts for each node, as it does in
    /// a snapshot.
    pub(crate) acl_bytes: u64,
    /// The sum of the digests of all nodes, kept up to date with each change.
    pub(crate) digest: u64,
}

impl Tree {
    pub(crate) fn new() -> Self {
        let mut tree = Self::empty();
        for path in OWN {
            let perms = if path == CONFIG { acl::READ } else { acl::ALL };
            let rules = Rules::new([acl::world(perms)]);
            tree.insert(&path::key(path), Node::new(Some(&[]), rules, 0, 0));
            if let Some(parent) = path::parent(path).filter(|_| path != "/") {
                // ZooKeeper's own server does not count them as created.
                tree.change(parent, |parent| parent.children += 1);
            }
        }
        tree
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn ephemerals(&self) -> usize {
        self.ephemerals.len()
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Node> {
        self.get_by_key(&path::key(path))
    }

    fn get_by_key(&self, key: &str) -> Option<&Node> {
        self.nodes.get(key.as_bytes()).map(Entry::node)
    }

    /// Changes a node. `None` if it does not exist.
    fn change<T>(&mut self, path: &str, change: impl FnOnce(&mut Node) -> T) -> Option<T> {
        let key = path::key(path);
        let replaced = self.nodes.get(key.as_bytes())?;
        let before = replaced.node();
        let mut node = before.clone();
        let result = change(&mut node);
        self.digest = self.digest.wrapping_add(node.digest_since(before, &key));
        self.acl_bytes = self.acl_bytes + node.acl().counted_bytes - before.acl().counted_bytes;
        let entry = Entry::new(&key, node);
        self.expiry.remove(replaced);
        self.expiry.insert(&entry);
        self.nodes.insert(entry);
        Some(result)
    }

    fn with_prefix<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let prefix = prefix.as_bytes().to_owned();
        let from = (Bound::Included(&*prefix), Bound::Unbounded);
        let nodes = self.nodes.range::<_, [u8]>(from);
        nodes.take_while(move |entry| Borrow::<[u8]>::borrow(*entry).starts_with(&prefix))
    }

    /// The names of the children of a node.
    pub(crate) fn children(&self, path: &str) -> impl Iterator<Item = &[u8]> {
        let prefix = path::prefix_of_children(path);
        let children = self.with_prefix(&prefix);
        children.map(move |entry| &Borrow::<[u8]>::borrow(entry)[prefix.len()..])
    }

    /// The number of all descendants of a node.
    pub(crate) fn descendants(&self, path: &str) -> usize {
        let prefixes = [
            path::prefix_of_children(path),
            path::prefix_of_descendants(path),
        ];
        prefixes
            .iter()
            .map(|prefix| self.with_prefix(prefix).count())
            .sum()
    }

    /// The keys of all ephemeral nodes, each with its session, in the order of the sessions.
    pub(crate) fn owned(&self) -> impl Iterator<Item = (i64, &str)> {
        let keys = self.ephemerals.iter();
        keys.map(|(session, key)| (*session, &**key))
    }

    /// The paths of the ephemeral nodes of a session.
    pub(crate) fn ephemerals_of(&self, session: i64) -> impl Iterator<Item = String> {
        let from = (session, Arc::from(""));
        let keys = self
            .ephemerals
            .range(from..)
            .take_while(move |(owner, _)| *owner == session);
        keys.map(|(_, key)| path::path_of(key))
    }

    /// The paths of containers that were left by their children, and of nodes whose time is over.
    /// Returns at most [`MAX_EXPIRED_PATHS`].
    pub(crate) fn expired(&self, now: i64, max_unused_ms: Option<i64>) -> Vec<String> {
        let expired = self
            .expiry
            .expired(now, max_unused_ms)
            .take(MAX_EXPIRED_PATHS);
        expired.map(|entry| path::path_of(entry.key())).collect()
    }

    /// Compares what is stored twice.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn check(&self) -> Result<(), String> {
        let (mut bytes, mut digest) = (0, 0_u64);
        for (key, node) in self.nodes() {
            let path = path::path_of(key);
            digest = digest.wrapping_add(node.digest(key));
            bytes += (key.len() + node.data_len()) as u64;
            let children = self.children(&path).count();
            if node.children as usize != children {
                return Err(format!(
                    "{path} has {children} children, and counts {}",
                    node.children
                ));
            }
            if path::parent(&path).is_none_or(|parent| self.get(parent).is_none()) {
                return Err(format!("{path} has no parent"));
            }
        }
        if digest != self.digest {
            return Err(format!(
                "the digest is {digest:x}, kept as {:x}",
                self.digest
            ));
        }
        let acl_bytes: u64 = self.nodes().map(|(_, node)| node.acl().counted_bytes).sum();
        if acl_bytes != self.acl_bytes {
            return Err(format!(
                "{acl_bytes} bytes of access lists, counted {}",
                self.acl_bytes
            ));
        }
        let ephemerals = self.nodes().filter(|(_, node)| node.owner != 0).count();
        if (ephemerals, bytes) == (self.ephemerals.len(), self.bytes) {
            Ok(())
        } else {
            Err(format!(
                "{ephemerals} ephemeral nodes and {bytes} bytes, counted {} and {}",
                self.ephemerals.len(),
                self.bytes
            ))
        }
    }

    /// Builds the event for a node that exists.
    fn event(&self, happened: Happened, path: &str) -> Event {
        let acl = |path: &str| {
            self.get(path)
                .map_or_else(Arc::default, |node| node.acl().clone())
        };
        Event {
            happened,
            path: path.to_owned(),
            acl: acl(path),
            parent_acl: path::parent(path).map_or_else(Arc::default, acl),
        }
    }

    fn insert(&mut self, key: &str, node: Node) {
        self.bytes += (key.len() + node.data_len()) as u64;
        self.digest = self.digest.wrapping_add(node.digest(key));
        self.acl_bytes += node.acl().counted_bytes;
        self.quotas += usize::from(quota::is_limit(key));
        if node.lifetime() == Lifetime::Ephemeral {
            self.ephemerals.insert((node.owner, key.into()));
        }
        let entry = Entry::new(key, node);
        self.expiry.insert(&entry);
        self.nodes.insert(entry);
    }

    fn remove(&mut self, path: &str, zxid: i64) {
        let key = path::key(path);
        let Some(entry) = self.nodes.remove(key.as_bytes()) else {
            return;
        };
        let node = entry.node();
        self.bytes -= (key.len() + node.data_len()) as u64;
        self.digest = self.digest.wrapping_sub(node.digest(&key));
        self.acl_bytes -= node.acl().counted_bytes;
        self.quotas -= usize::from(quota::is_limit(&key));
        if node.lifetime() == Lifetime::Ephemeral {
            self.ephemerals.remove(&(node.owner, key.into()));
        }
        self.expiry.remove(&entry);
        self.use_quota(
            path,
            Usage {
                nodes: -1,
                bytes: -(node.data_len() as i64),
            },
        );
        if let Some(parent) = path::parent(path) {
            self.change(parent, |parent| {
                parent.children -= 1;
                parent.pzxid = zxid;
            });
        }
    }

    /// Executes a request, or nothing of it. What has happened is added to `events`.
    pub(crate) fn update(
        &mut self,
        change: Change<'_>,
        update: &Update<'_>,
        events: &mut Vec<Event>,
    ) -> Result<Done, Code> {
        match update {
            Update::Create(create) => self.create(change, create, events),
            Update::Delete { path, version } => {
                let parent =
                    path::parent(path).filter(|_| !path.contains('\0') && !OWN.contains(path));
                let parent = self
                    .get(parent.ok_or(Code::BAD_ARGUMENTS)?)
                    .ok_or(Code::NO_NODE)?;
                acl::check(parent.acl(), acl::DELETE, change.ids)?;
                let node = self.get(path).ok_or(Code::NO_NODE)?;
                next_version(node.version, *version)?;
                if node.children > 0 {
                    return Err(Code::NOT_EMPTY);
                }
                events.push(self.event(Happened::Deleted, path));
                self.remove(path, change.zxid);
                Ok(Done::Deleted)
            }
            Update::DeleteExpired {
                path,
                max_unused_ms,
            } => {
                let node = self.get(path).ok_or(Code::NO_NODE)?;
                if !node.is_expired(change.time, *max_unused_ms) {
                    return Err(Code::NOT_EMPTY);
                }
                events.push(self.event(Happened::Deleted, path));
                self.remove(path, change.zxid);
                Ok(Done::Deleted)
            }
            Update::SetData {
                path,
                data,
                version,
            } => {
                path::validate(path)?;
                let node = self.get(path).ok_or(Code::NO_NODE)?;
                acl::check(node.acl(), acl::WRITE, change.ids)?;
                let before = node.data_len() as i64;
                let more = Usage {
                    nodes: 0,
                    bytes: data.map_or(0, |data| data.len() as i64) - before,
                };
                self.check_quota(change, path, more)?;
                let version = next_version(node.version, *version)?;
                let stat = self.change(path, |node| {
                    node.data = data.map(Data::from);
                    (node.version, node.mzxid, node.mtime) = (version, change.zxid, change.time);
                    node.stat()
                });
                let stat = stat.expect("it was found above");
                self.bytes = self.bytes.wrapping_add_signed(more.bytes);
                self.use_quota(path, more);
                events.push(self.event(Happened::DataChanged, path));
                Ok(Done::Changed(shown(path, stat)))
            }
            Update::SetAcl { path, acl, version } => {
                path::validate(path)?;
                acl::validate(*acl, change.ids, change.policy)?;
                let node = self.get(path).ok_or(Code::NO_NODE)?;
                acl::check(node.acl(), acl::ADMIN, change.ids)?;
                let is_shifted =
                    *path == CONFIG && *version != -1 && change.policy.edition == Edition::Second;
                let version = next_version(node.aversion, version.wrapping_add(is_shifted.into()))?;
                let acl = acl::stored(*acl, change.ids, change.policy.edition);
                let stat = self.change(path, |node| {
                    (node.rules, node.aversion) = (node.rules.with_acl(acl), version);
                    node.stat()
                });
                Ok(Done::Changed(shown(
                    path,
                    stat.expect("it was found above"),
                )))
            }
            Update::Check { path, version } => {
                path::validate(path)?;
                let node = self.get(path).ok_or(Code::NO_NODE)?;
                acl::check(node.acl(), acl::READ, change.ids)?;
                next_version(node.version, *version)?;
                Ok(Done::Checked)
            }
            Update::Reconfigure(request) => {
                let node = self.get(CONFIG).ok_or(Code::NO_NODE)?;
                // The leader has not written down yet with which servers the ensemble has begun.
                if node.data_len() == 0 {
                    return Err(Code::RECONFIG_IN_PROGRESS);
                }
                let text = request.apply(
                    node.data.as_deref().unwrap_or_default(),
                    change.zxid,
                    change.policy.edition,
                )?;
                acl::check(node.acl(), acl::WRITE, change.ids)?;
                Ok(self.configure(text, change, events))
            }
            Update::Found { servers } => {
                let node = self.get(CONFIG).ok_or(Code::NO_NODE)?;
                if node.data_len() > 0 {
                    return Err(Code::NODE_EXISTS);
                }
                let text = format!("{servers}\nversion=0");
                Ok(self.configure(text, change, events))
            }
            Update::Multi(parts) => Ok(self.multi(change, *parts, events)),
        }
    }

    fn configure(&mut self, text: String, change: Change<'_>, events: &mut Vec<Event>) -> Done {
        let text: Arc<[u8]> = text.into_bytes().into();
        let before = self.get(CONFIG).map_or(0, |node| node.data_len());
        self.bytes = self.bytes + text.len() as u64 - before as u64;
        let stat = self.change(CONFIG, |node| {
            node.data = Some((&*text).into());
            (node.mzxid, node.mtime, node.version) = (change.zxid, change.time, node.version + 1);
            node.stat()
        });
        let stat = shown(CONFIG, stat.expect("it exists from the start"));
        events.push(self.event(Happened::DataChanged, CONFIG));
        Done::Configured { text, stat }
    }

    fn multi(&mut self, change: Change<'_>, parts: Parts<'_>, events: &mut Vec<Event>) -> Done {
        let (before, known) = (self.clone(), events.len());
        let mut done = Vec::with_capacity(parts.count);
        for (at, part) in parts.iter().enumerate() {
            match self.update(change, &part, events) {
                Ok(part) => done.push(part),
                Err(why) => {
                    *self = before;
                    events.truncate(known);
                    let parts = parts.count;
                    return Done::PartFailed { parts, at, why };
                }
            }
        }
        Done::Parts(done)
    }

    fn create(
        &mut self,
        change: Change<'_>,
        create: &Create<'_>,
        events: &mut Vec<Event>,
    ) -> Result<Done, Code> {
        // The servers themselves have no session.
        let has_owner = |mode: &Mode| mode.lifetime != Lifetime::Ephemeral || change.session != 0;
        let mode = create.mode.filter(has_owner).ok_or(Code::BAD_ARGUMENTS)?;
        if let Lifetime::Ttl(ttl) = mode.lifetime {
            if change.policy.refuses_time_limits {
                return Err(Code::UNIMPLEMENTED);
            }
            if !(1..=MAX_TTL).contains(&ttl) {
                return Err(Code::BAD_ARGUMENTS);
            }
        }
        let parent_path = path::parent(create.path).filter(|_| !create.path.contains('\0'));
        let parent_path = parent_path.ok_or(Code::BAD_ARGUMENTS)?;
        acl::validate(create.acl, change.ids, change.policy)?;
        let parent = self.get(parent_path).ok_or(Code::NO_NODE)?;
        acl::check(parent.acl(), acl::CREATE, change.ids)?;
        let path = if mode.is_sequential {
            format!("{}{:010}", create.path, parent.created)
        } else {
            create.path.to_owned()
        };
        path::validate(&path)?;
        if self.get(&path).is_some() {
            return Err(Code::NODE_EXISTS);
        }
        if parent.lifetime() == Lifetime::Ephemeral {
            return Err(Code::NO_CHILDREN_FOR_EPHEMERALS);
        }
        let more = Usage {
            nodes: 1,
            bytes: create.data.map_or(0, |data| data.len() as i64),
        };
        self.check_quota(change, &path, more)?;
        let acl = acl::stored(create.acl, change.ids, change.policy.edition);
        let rules = parent.rules.with_acl(acl).with_lifetime(mode.lifetime);
        self.change(parent_path, |parent| {
            parent.created = parent.created.wrapping_add(1);
            parent.children += 1;
            parent.pzxid = change.zxid;
        });
        let mut node = Node::new(create.data, rules, change.zxid, change.time);
        if mode.lifetime == Lifetime::Ephemeral {
            node.owner = change.session;
        }
        let stat = create.wants_stat.then(|| node.stat());
        self.insert(&path::key(&path), node);
        self.begin_quota(&path);
        self.use_quota(&path, more);
        events.push(self.event(Happened::Created, &path));
        Ok(Done::Created { path, stat })
    }

    /// Removes the ephemeral nodes of a session that has ended.
    pub(crate) fn end_session(&mut self, session: i64, zxid: i64, events: &mut Vec<Event>) {
        for path in Vec::from_iter(self.ephemerals_of(session)) {
            events.push(self.event(Happened::Deleted, &path));
            self.remove(&path, zxid);
        }
    }

    /// Raises the sequence numbers and versions to those of the `replaced` tree, because clients
    /// use them as fencing tokens. A node with other data gets a version that nobody has seen, so a
    /// change that expects the replaced data fails.
    pub(crate) fn keep_counters_of(&mut self, replaced: &Self) {
        for (key, old) in replaced.nodes() {
            let Some(node) = self.get_by_key(key) else {
                continue;
            };
            let created = node.created.max(old.created);
            let is_changed = node.data.as_deref() != old.data.as_deref();
            let version = node
                .version
                .max(old.version.saturating_add(is_changed.into()));
            if (created, version) != (node.created, node.version) {
                self.change(&path::path_of(key), |node| {
                    node.created = created;
                    node.version = version;
                });
            }
        }
    }

    /// The nodes in the order of their keys, each encoded.
    pub(crate) fn encode(
        &self,
        mut each: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        let mut out = Vec::new();
        for (key, node) in self.nodes() {
            out.clear();
            out.string(key);
            node.write(&mut out);
            each(&out)?;
        }
        Ok(())
    }

    pub(crate) fn empty() -> Self {
        Self {
            nodes: OrdSet::new(),
            ephemerals: OrdSet::new(),
            expiry: ExpiryIndex::default(),
            quotas: 0,
            bytes: 0,
            acl_bytes: 0,
            digest: 0,
        }
    }

    /// The nodes in the order of their keys: each comes after its parent.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.nodes.iter().map(|entry| (entry.key(), entry.node()))
    }

    /// A tree with only the node that names the servers.
    pub(crate) fn without_nodes_of_clients(&self) -> Self {
        let mut tree = Self::empty();
        if let Some(node) = self.get(CONFIG) {
            tree.insert(&path::key(CONFIG), node.clone());
        }
        tree
    }

    /// Adds a node as [`encode`](Self::encode) has written it.
    pub(crate) fn decode(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let mut input = Input(bytes);
        let key = input.string()?;
        // A snapshot is in the order of the keys, so only an import needs the search.
        let last = self.nodes.get_max();
        let is_last = last.is_none_or(|it| Borrow::<[u8]>::borrow(it) < key.as_bytes());
        if !is_last && self.nodes.contains(key.as_bytes()) {
            return Err(Malformed);
        }
        let node = Node::read(&mut input, last.map(Entry::node))?;
        self.insert(key, node);
        Ok(())
    }
}

/// The properties that clients see. In ZooKeeper, the versions of the access list of [`CONFIG`]
/// begin with -1.
pub(crate) fn shown(path: &str, mut stat: Stat) -> Stat {
    stat.aversion = stat.aversion.wrapping_sub((path == CONFIG).into());
    stat
}

/// The version after a change, if the present one is the expected one. Clients mean any by -1, so
/// that is skipped.
fn next_version(present: i32, expected: i32) -> Result<i32, Code> {
    if expected != -1 && expected != present {
        return Err(Code::BAD_VERSION);
    }
    Ok(match present.wrapping_add(1) {
        -1 => 0,
        next => next,
    })
}

#[cfg(test)]
mod tests {
    use test_support::rng::Rng;

    use super::*;

    #[test]
    fn the_index_finds_the_same_expired_nodes_as_a_full_scan() {
        let (mut tree, mut rng, mut found) = (Tree::new(), Rng::new(1, "expiry", 0), 0);
        let open = Rules::new([acl::world(acl::ALL)]);
        for now in 0..2000 {
            let path = format!("/{}", rng.below(20));
            match rng.below(4) {
                kind if tree.get(&path).is_none() => {
                    let rules = open.with_lifetime(match kind {
                        0 => Lifetime::Persistent,
                        1 => Lifetime::Container,
                        _ => Lifetime::Ttl(1 + rng.below(60) as i64),
                    });
                    tree.insert(&path::key(&path), Node::new(None, rules, now, now));
                }
                0 => tree.remove(&path, now),
                1 => tree.change(&path, |node| node.mtime = now).expect("a node"),
                _ => {
                    let toggle_child = |node: &mut Node| {
                        node.children = 1 - node.children;
                        node.created += node.children;
                    };
                    tree.change(&path, toggle_child);
                }
            }
            for max_unused_ms in [None, Some(20)] {
                let scanned = tree
                    .nodes()
                    .filter(|(_, it)| it.is_expired(now, max_unused_ms));
                let scanned = Vec::from_iter(scanned.map(|(key, _)| path::path_of(key)));
                let mut indexed = tree.expired(now, max_unused_ms);
                indexed.sort();
                assert_eq!(indexed, scanned, "at {now}");
                found += indexed.len();
            }
        }
        assert!(found > 1000, "{found}");
    }

    #[test]
    fn decoded_nodes_keep_their_own_rules_and_none_is_added_twice() {
        let [open, closed] = [acl::ALL, acl::READ].map(|it| Rules::new([acl::world(it)]));
        let container = open.with_lifetime(Lifetime::Container);
        let mut tree = Tree::empty();
        for (path, rules) in [
            ("/b", &container),
            ("/c", &open),
            ("/d", &open),
            ("/e", &closed),
            ("/a", &open),
        ] {
            let mut record = Vec::new();
            record.string(&path::key(path));
            Node::new(None, rules.clone(), 1, 1).write(&mut record);
            assert_eq!(tree.decode(&record), Ok(()));
            assert_eq!(tree.decode(&record), Err(Malformed));
            assert_eq!(tree.get(path).map(|it| &it.rules), Some(rules));
        }
        let address = |path| tree.get(path).map(|it| Arc::as_ptr(&it.rules));
        assert_eq!(address("/c"), address("/d"));
    }
}
