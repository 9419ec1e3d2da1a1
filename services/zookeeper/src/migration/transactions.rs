//! ZooKeeper's transaction log, and the state that it leads to.
//!
//! Transactions say what has changed, not what was asked for. Those that a snapshot already
//! contains are applied again, so each has to lead to the same state the second time.

use std::collections::{BTreeMap, BTreeSet};

use crate::migration::checksum;
use crate::protocol::jute::{Input, Malformed};
use crate::protocol::path;
use crate::protocol::records::{Acl, op};
use crate::protocol::update::Lifetime;
use crate::store::command::Password;
use crate::store::tree::{CONFIG, Tree};
use crate::store::znode::{Data as Bytes, Node, Rules};

/// The version of the format of logs and snapshots.
pub(super) const VERSION: i32 = 2;
const MAGIC: i32 = i32::from_be_bytes(*b"ZKLG");
/// The byte that ends each transaction.
const END: u8 = b'B';
const OPEN_SESSION: i32 = -10;
/// The digest of ZooKeeper's tree, which may follow a transaction.
const DIGEST: usize = 12;
/// The epoch of a zxid grows with each leader and restore, and clients need it below 2^31. This
/// leaves 16 million epochs.
const MAX_ZXID: i64 = 0x7f << 56;
/// The scheme in the stand-in for an access list that a snapshot lacks.
pub(super) const UNKNOWN_LIST: &str = "\0unknown";

/// The state of one of ZooKeeper's own servers.
#[derive(Debug, Default)]
pub(crate) struct Data {
    /// By [`path::key`].
    pub(super) nodes: BTreeMap<String, Node>,
    /// Each with its timeout.
    pub(super) sessions: BTreeMap<i64, i32>,
    pub(super) zxid: i64,
    /// The paths of the ephemeral nodes of each session.
    ephemerals: BTreeMap<i64, BTreeSet<String>>,
}

#[derive(Clone, Copy, Debug)]
struct Header {
    session: i64,
    zxid: i64,
    time: i64,
    kind: i32,
}

/// Applies the transactions of a log that the state does not have; returns their number.
pub(super) fn replay(bytes: &[u8], data: &mut Data) -> Result<usize, String> {
    let mut input = Input(bytes);
    let header = (input.int(), input.int(), input.long());
    match header {
        // The server has stopped before it wrote anything.
        (_, _, Err(_)) => return Ok(0),
        _ if bytes.iter().all(|byte| *byte == 0) => return Ok(0),
        (Ok(MAGIC), Ok(VERSION), Ok(_)) => {}
        _ => return Err("it is no log of ZooKeeper".into()),
    }
    let (mut applied, mut rest) = (0, input.0);
    // What follows the last complete transaction was never acknowledged, or is space for further
    // ones.
    while let Some((sum, record)) = next(&mut input) {
        if checksum::of(record) != sum {
            return Err(format!(
                "the transaction after 0x{:x} has a wrong checksum",
                data.zxid
            ));
        }
        applied += usize::from(apply(record, data)?);
        rest = input.0;
    }
    let end = rest.iter().rposition(|byte| *byte == END).unwrap_or(0);
    let is_whole = |(sum, record)| u32::try_from(sum).is_ok() && checksum::of(record) == sum;
    if (0..end).any(|at| next(&mut Input(&rest[at..])).is_some_and(is_whole)) {
        return Err(format!(
            "byte {} begins a damaged transaction, and whole ones follow",
            bytes.len() - rest.len()
        ));
    }
    Ok(applied)
}

fn next<'a>(input: &mut Input<'a>) -> Option<(i64, &'a [u8])> {
    let (sum, record) = (input.long().ok()?, input.buffer().ok()??);
    (!record.is_empty() && input.byte() == Ok(END)).then_some((sum, record))
}

impl Header {
    fn read(input: &mut Input<'_>) -> Result<Self, Malformed> {
        let (session, _) = (input.long()?, input.int()?);
        Ok(Self {
            session,
            zxid: input.long()?,
            time: input.long()?,
            kind: input.int()?,
        })
    }
}

/// Returns whether the transaction is new to the state.
fn apply(record: &[u8], data: &mut Data) -> Result<bool, String> {
    let (mut input, last) = (Input(record), data.zxid);
    let unreadable = |Malformed| format!("the transaction after {last:#x} cannot be read");
    let header = Header::read(&mut input).map_err(unreadable)?;
    let zxid = header.zxid;
    if zxid <= last {
        return Ok(false);
    }
    let begins_epoch = zxid >> 32 > last >> 32 && zxid as u32 <= 1;
    if zxid != last + 1 && !begins_epoch {
        return Err(format!(
            "the log with the transactions between {last:#x} and {zxid:#x} is missing"
        ));
    }
    execute(header, input, data).map_err(unreadable)?;
    data.zxid = zxid;
    Ok(true)
}

fn execute(header: Header, mut input: Input<'_>, data: &mut Data) -> Result<(), Malformed> {
    let session = header.session;
    match header.kind {
        OPEN_SESSION => drop(data.sessions.insert(session, input.int()?)),
        op::CLOSE_SESSION => {
            data.sessions.remove(&session);
            data.end_session(header, input);
        }
        op::MULTI => {
            let parts =
                input.list(|input| Ok((input.int()?, input.buffer()?.unwrap_or_default())))?;
            if parts.iter().all(|(kind, _)| *kind != op::ERROR) {
                for (kind, part) in parts {
                    data.change(Header { kind, ..header }, Input(part))?;
                }
            }
        }
        _ => data.change(header, input)?,
    }
    Ok(())
}

impl Data {
    /// The state of a server before its first transaction.
    pub(super) fn initial() -> Self {
        let tree = Tree::new();
        let nodes = tree.nodes().map(|(key, node)| (key.into(), node.clone()));
        Self {
            nodes: nodes.collect(),
            ..Self::default()
        }
    }

    pub(super) fn insert(&mut self, path: &str, node: Node) {
        if node.owner != 0 {
            let owned = self.ephemerals.entry(node.owner).or_default();
            owned.insert(path.to_owned());
        }
        self.nodes.insert(path::key(path), node);
    }

    fn change(&mut self, header: Header, mut input: Input<'_>) -> Result<(), Malformed> {
        let Header { zxid, time, .. } = header;
        match header.kind {
            op::ERROR | op::CHECK => {}
            op::CREATE | op::CREATE2 | op::CREATE_TTL | op::CREATE_CONTAINER => {
                let (path, bytes) = (input.string()?, input.buffer()?);
                let acl = input.list(Acl::read)?;
                let is_ephemeral =
                    [op::CREATE, op::CREATE2].contains(&header.kind) && input.bool()?;
                // Versions before 3.4 do not write it.
                let created = input.int().unwrap_or(-1);
                let lifetime = match header.kind {
                    op::CREATE_TTL => Lifetime::Ttl(input.long()?),
                    op::CREATE_CONTAINER => Lifetime::Container,
                    _ if is_ephemeral => Lifetime::Ephemeral,
                    _ => Lifetime::Persistent,
                };
                let rules = Rules::new(acl).with_lifetime(lifetime);
                let mut node = Node::new(bytes, rules, zxid, time);
                if is_ephemeral {
                    node.owner = header.session;
                }
                self.create(path, node, created);
            }
            op::DELETE | op::DELETE_CONTAINER => self.delete(input.string()?, zxid),
            op::SET_DATA | op::RECONFIG => {
                let (path, bytes, version) = (input.string()?, input.buffer()?, input.int()?);
                if let Some(node) = self.nodes.get_mut(&path::key(path)) {
                    node.data = bytes.map(Bytes::from);
                    (node.version, node.mzxid, node.mtime) = (version, zxid, time);
                }
            }
            op::SET_ACL => {
                let (path, acl, version) = (input.string()?, input.list(Acl::read)?, input.int()?);
                if let Some(node) = self.nodes.get_mut(&path::key(path)) {
                    (node.rules, node.aversion) = (node.rules.with_acl(acl), version);
                }
            }
            _ => return Err(Malformed),
        }
        Ok(())
    }

    /// `created`: children of its parent that were ever created, this one included.
    fn create(&mut self, path: &str, node: Node, created: i32) {
        let parent = path::parent(path).unwrap_or_default();
        let Some(parent) = self.nodes.get_mut(&path::key(parent)) else {
            return; // The snapshot is later than the end of the parent.
        };
        let created = match created {
            -1 => parent.created.wrapping_add(1),
            created => created,
        };
        if created > parent.created {
            (parent.created, parent.pzxid) = (created, node.czxid);
        }
        match self.nodes.get_mut(&path::key(path)) {
            // The snapshot has it, with later changes.
            Some(existing) => existing.rules = existing.rules.with_acl(node.acl().to_vec()),
            None => self.insert(path, node),
        }
    }

    fn delete(&mut self, path: &str, zxid: i64) {
        let parent = path::parent(path).unwrap_or_default();
        if let Some(parent) = self.nodes.get_mut(&path::key(parent)) {
            parent.pzxid = parent.pzxid.max(zxid);
        }
        let removed = self.nodes.remove(&path::key(path));
        if let Some(owned) = removed.and_then(|node| self.ephemerals.get_mut(&node.owner)) {
            owned.remove(path);
        }
    }

    /// The transaction names the nodes to delete since version 3.6. A snapshot may have others of
    /// the same session.
    fn end_session(&mut self, header: Header, mut input: Input<'_>) {
        let named = input.list(|input| input.string());
        let named = named.ok().filter(|_| [0, DIGEST].contains(&input.0.len()));
        let named = named.iter().flatten().copied();
        let own = self.ephemerals.remove(&header.session).unwrap_or_default();
        let all = named.chain(own.iter().map(|path| &**path));
        all.for_each(|path| self.delete(path, header.zxid));
    }

    /// Raises the zxid to that of the newest node, and refuses a state that could not be served.
    fn check_nodes(&mut self) -> Result<(), String> {
        let too_high =
            |zxid: i64| format!("the zxid {zxid:#x}, which leaves no room for further changes");
        if self.zxid > MAX_ZXID {
            return Err(format!("the last change has {}", too_high(self.zxid)));
        }
        for (key, node) in &self.nodes {
            let wrong = |what| Err(format!("the node {} has {what}", path::path_of(key)));
            self.zxid = self.zxid.max(node.czxid).max(node.mzxid).max(node.pzxid);
            if self.zxid > MAX_ZXID {
                return wrong(too_high(self.zxid));
            }
            if node
                .acl()
                .iter()
                .any(|entry| &*entry.id.scheme == UNKNOWN_LIST)
            {
                return wrong("an access list that is missing".into());
            }
        }
        Ok(())
    }

    /// Removes the ephemeral nodes whose session has ended, as ZooKeeper does when it starts.
    /// Nothing else would ever delete them.
    fn drop_orphans(&mut self) {
        let mut owned = std::mem::take(&mut self.ephemerals);
        owned.retain(|session, _| !self.sessions.contains_key(session));
        for path in owned.values().flatten() {
            tracing::warn!("ephemeral node left out: the session of {path:?} has ended");
            self.delete(path, self.zxid);
        }
    }

    /// Counts the children, and compares the nodes with the sessions.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        self.check_nodes()?;
        self.drop_orphans();
        // The new ensemble has other servers. Versions before 3.5 lack the node.
        self.nodes.remove(&path::key(CONFIG));
        for (key, node) in Tree::new().nodes() {
            if path::path_of(key) != CONFIG && !self.nodes.contains_key(key) {
                self.nodes.insert(key.to_owned(), node.clone());
            }
        }
        let mut children: BTreeMap<String, i32> = BTreeMap::new();
        *children.entry(path::key("/zookeeper")).or_default() += 1;
        for key in self.nodes.keys().filter(|key| !key.is_empty()) {
            let path = path::path_of(key);
            let parent = path::key(path::parent(&path).unwrap_or_default());
            if !self.nodes.contains_key(&parent) {
                return Err(format!("the node {path} has no parent"));
            }
            *children.entry(parent).or_default() += 1;
        }
        for (key, node) in &mut self.nodes {
            node.children = children.remove(key).unwrap_or(0);
        }
        Ok(())
    }
}

/// The password of a session: ZooKeeper's servers compute it from the id with Java's `Random`.
pub(super) fn password(session: i64) -> Password {
    const SECRET: i64 = 0xB341_5C00;
    const FACTOR: u64 = 0x5_DEEC_E66D;
    const MASK: u64 = (1 << 48) - 1;
    let mut state = ((session ^ SECRET) as u64 ^ FACTOR) & MASK;
    let mut password = [0; 16];
    for bytes in password.as_chunks_mut().0 {
        state = state.wrapping_mul(FACTOR).wrapping_add(0xB) & MASK;
        *bytes = ((state >> 16) as u32).to_le_bytes();
    }
    password
}
