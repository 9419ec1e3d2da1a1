//! The replicated state: the tree, the sessions, and the number of the last change.

use std::io;

use common::quota::Quota;
use imbl::OrdMap;
use xxhash_rust::xxh3::Xxh3;

use crate::protocol::jute::{Input, Malformed, Output};
use crate::store::command::{Import, Password};
use crate::store::tree::Tree;

/// The first bytes of a snapshot: a name and a version.
const MAGIC: &[u8; 8] = b"rrzk\0\0\0\x02";
/// The first bytes during a restore. The number of the attempt follows, and then two snapshots: the
/// present state and the staged one.
const MAGIC_WITH_STAGED: &[u8; 8] = b"rrzk\0\0\0\x03";
/// The first bytes from version 1 of the commands on. That version, the history and the quota
/// follow, and then one of the other forms.
const MAGIC_WITH_VERSION: &[u8; 8] = b"rrzk\0\0\0\x04";
/// The version of the commands in which a restore ends all sessions, and lowers no fencing token.
/// It also has the quota.
pub(crate) const FENCED_RESTORES: u16 = 1;
/// A snapshot is written in pieces of about this size.
const PIECE: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) password: Password,
    /// In milliseconds.
    pub(crate) timeout: i32,
    /// Counts its connections. Only the latest one may change anything.
    pub(crate) connection: u32,
    /// Changes that were asked for on that connection.
    pub(crate) updates: u32,
}

/// A clone costs nothing.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) tree: Tree,
    pub(crate) sessions: OrdMap<i64, Session>,
    /// Sessions that were ever opened.
    pub(crate) opened: i64,
    /// The state of another ensemble arrives: nobody is served.
    pub(crate) is_importing: bool,
    /// The effective version of the commands.
    pub(crate) version: u16,
    /// The identifier of the history that the sessions belong to; 0 until a leader has recorded it.
    pub(crate) history: u64,
    /// The limits of the servers for the size of the tree.
    pub(crate) quota: Quota,
    epoch: u32,
    counter: u32,
    /// The state that a restore has brought so far, with the number of its attempt.
    staged: Option<(i64, Box<State>)>,
}

impl State {
    pub(crate) fn new() -> Self {
        Self {
            tree: Tree::new(),
            sessions: OrdMap::new(),
            opened: 0,
            is_importing: false,
            version: 0,
            history: 0,
            quota: Quota::default(),
            epoch: 0,
            counter: 0,
            staged: None,
        }
    }

    /// The number of the last change: an epoch, which begins with each leader, and a counter.
    pub(crate) fn zxid(&self) -> i64 {
        i64::from(self.epoch) << 32 | i64::from(self.counter)
    }

    pub(crate) fn next_zxid(&mut self) -> i64 {
        if self.counter == u32::MAX {
            (self.epoch, self.counter) = (self.epoch.wrapping_add(1), 0);
        }
        self.counter += 1;
        self.zxid()
    }

    /// The id of the next session that a server opens.
    pub(crate) fn next_session(&mut self, server: u32) -> i64 {
        loop {
            self.opened += 1;
            let id = i64::from(server) << 56 | self.opened;
            // An imported session may have it.
            if !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }

    /// Another leader begins: its changes are numbered from 1.
    pub(crate) fn begin_epoch(&mut self, term: u64) {
        self.epoch = self.epoch.wrapping_add(1).max(term as u32);
        self.counter = 0;
        self.staged = None; // Its server may be gone.
    }

    /// Records the history. Returns whether it follows another one, whose last changes may be lost:
    /// the zxids then go on in `epoch` at least, and the caller has to end all sessions.
    pub(crate) fn begin_history(&mut self, history: u64, epoch: u32) -> bool {
        let before = std::mem::replace(&mut self.history, history);
        let is_new = before != 0 && before != history;
        if is_new {
            (self.epoch, self.counter) = (self.epoch.wrapping_add(1).max(epoch), 0);
        }
        is_new
    }

    /// Takes a step of a restore. Returns whether that has replaced the nodes and sessions; until
    /// then clients are served as before.
    ///
    /// # Errors
    /// Why the restore has no effect.
    pub(crate) fn restore(&mut self, attempt: i64, step: Import<'_>) -> Result<bool, String> {
        if step == Import::Begin {
            let (tree, is_importing) = (self.tree.without_nodes_of_clients(), true);
            self.staged = Some((
                attempt,
                Box::new(Self {
                    tree,
                    is_importing,
                    ..Self::new()
                }),
            ));
            return Ok(false);
        }
        let staged = self.staged.take_if(|(own, _)| *own == attempt);
        let (_, mut staged) = staged
            .ok_or("another restore or a change of the leader has ended this one. Try it again")?;
        staged.import(step)?;
        if staged.is_importing {
            self.staged = Some((attempt, staged));
            return Ok(false);
        }
        // Clients have seen the zxids of both.
        (self.epoch, self.counter) = (self.epoch.max(staged.epoch).wrapping_add(1), 0);
        if self.version >= FENCED_RESTORES {
            // No events are needed: all connections end with the restore.
            for (id, _) in std::mem::take(&mut staged.sessions) {
                staged.tree.end_session(id, self.zxid(), &mut Vec::new());
            }
            staged.tree.keep_counters_of(&self.tree);
        }
        (self.tree, self.sessions, self.is_importing) = (staged.tree, staged.sessions, false);
        Ok(true)
    }

    /// Takes a step of an import.
    ///
    /// # Errors
    /// Why it has no effect.
    pub(crate) fn import(&mut self, import: Import<'_>) -> Result<(), String> {
        let wrong = |_: Malformed| "import not finished: a record cannot be read".to_owned();
        match import {
            Import::Begin => {
                let is_new = self.sessions.is_empty() && self.tree.len() == Tree::new().len();
                if !self.is_importing && !is_new {
                    return Err(
                        "the ensemble has sessions or nodes already: import into a new one".into(),
                    );
                }
                self.is_importing = true;
                self.sessions = OrdMap::new();
                self.tree = self.tree.without_nodes_of_clients();
            }
            _ if !self.is_importing => return Err("another import has ended".into()),
            Import::Sessions(sessions) => {
                let mut input = Input(sessions);
                while !input.0.is_empty() {
                    let (id, timeout) = (input.long().map_err(wrong)?, input.int().map_err(wrong)?);
                    let password = input.take(16).map_err(wrong)?;
                    let session = Session {
                        password: password.try_into().expect("16 bytes"),
                        timeout,
                        connection: 0,
                        updates: 0,
                    };
                    self.sessions.insert(id, session);
                }
            }
            Import::Nodes(nodes) => {
                let mut input = Input(nodes);
                while !input.0.is_empty() {
                    let node = input.buffer().map_err(wrong)?.unwrap_or_default();
                    self.tree.decode(node).map_err(wrong)?;
                }
            }
            Import::End { zxid, nodes } => {
                // The node that names the servers is not imported.
                if self.tree.len() != nodes as usize + 1 {
                    return Err(
                        "import not finished: another has disturbed it. Try it again".into(),
                    );
                }
                if zxid > self.zxid() {
                    (self.epoch, self.counter) = ((zxid >> 32) as u32, zxid as u32);
                }
                // ZooKeeper's log does not have it.
                self.tree.begin_quotas();
                // The servers record their limits again, which then leave capacity for this tree.
                self.quota = Quota::default();
                self.is_importing = false;
            }
        }
        Ok(())
    }

    /// Differs if the state does. The sessions count by their number: what they may do shows in the
    /// tree.
    pub(crate) fn digest(&self) -> u64 {
        let mut hash = Xxh3::new();
        hash.long(self.tree.digest as i64);
        for value in [self.zxid(), self.opened, self.sessions.len() as i64] {
            hash.long(value);
        }
        if self.quota.bytes().is_some() {
            let mut quota = Vec::new();
            self.quota.encode(&mut quota);
            hash.update(&quota);
        }
        hash.digest()
    }

    pub(crate) fn write(&self, to: &mut dyn io::Write) -> io::Result<()> {
        if self.version > 0 {
            to.write_all(MAGIC_WITH_VERSION)?;
            to.write_all(&u64::from(self.version).to_be_bytes())?;
            to.write_all(&self.history.to_be_bytes())?;
            let mut quota = Vec::new();
            self.quota.encode(&mut quota);
            to.write_all(&quota)?;
        }
        let Some((attempt, staged)) = &self.staged else {
            return self.write_one(to);
        };
        to.write_all(MAGIC_WITH_STAGED)?;
        to.write_all(&attempt.to_be_bytes())?;
        self.write_one(to)?;
        staged.write_one(to)
    }

    fn write_one(&self, to: &mut dyn io::Write) -> io::Result<()> {
        let mut piece = MAGIC.to_vec();
        let is_importing = i64::from(self.is_importing);
        for value in [self.zxid(), self.opened, is_importing] {
            piece.long(value);
        }
        piece.long(self.sessions.len() as i64);
        for (id, session) in &self.sessions {
            piece.long(*id);
            piece.bytes(&session.password);
            piece.int(session.timeout);
            piece.int(session.connection as i32);
            piece.int(session.updates as i32);
        }
        piece.long(self.tree.len() as i64);
        self.tree.encode(|node| {
            piece.buffer(Some(node));
            if piece.len() >= PIECE {
                to.write_all(&piece)?;
                piece.clear();
            }
            Ok(())
        })?;
        to.write_all(&piece)
    }

    pub(crate) fn read(from: &mut dyn io::Read) -> io::Result<Self> {
        let mut from = Pieces {
            from: io::BufReader::with_capacity(PIECE, from),
            record: Vec::new(),
        };
        let (mut version, mut history, mut quota) = (0, 0, Quota::default());
        if from.take(MAGIC.len())? == MAGIC_WITH_VERSION {
            version = from.long()? as u16;
            history = from.long()? as u64;
            quota = Quota::read(&mut from.from)?;
            from.take(MAGIC.len())?;
        }
        Ok(Self {
            version,
            history,
            quota,
            ..Self::read_with_staged(&mut from)?
        })
    }

    /// Reads a state and the one that it may have staged. `from.record` has the first magic bytes.
    fn read_with_staged(from: &mut Pieces<'_>) -> io::Result<Self> {
        if from.record != MAGIC_WITH_STAGED {
            return Self::read_one(from);
        }
        let attempt = from.long()?;
        let mut next = || {
            from.take(MAGIC.len())?;
            Self::read_one(from)
        };
        let mut state = next()?;
        state.staged = Some((attempt, next()?.into()));
        Ok(state)
    }

    /// Reads one state. The caller has just read its magic bytes into `from.record`.
    fn read_one(from: &mut Pieces<'_>) -> io::Result<Self> {
        if from.record != MAGIC {
            return Err(malformed("it has another format"));
        }
        let [zxid, opened] = [from.long()?, from.long()?];
        let is_importing = from.long()? != 0;
        let mut state = Self {
            tree: Tree::empty(),
            sessions: OrdMap::new(),
            opened,
            is_importing,
            version: 0,
            history: 0,
            quota: Quota::default(),
            epoch: (zxid >> 32) as u32,
            counter: zxid as u32,
            staged: None,
        };
        for _ in 0..from.long()? {
            let mut input = Input(from.take(36)?);
            let mut session = || -> Result<_, Malformed> {
                let (id, password) = (input.long()?, input.take(16)?);
                let session = Session {
                    password: password.try_into().expect("16 bytes"),
                    timeout: input.int()?,
                    connection: input.int()? as u32,
                    updates: input.int()? as u32,
                };
                Ok((id, session))
            };
            let (id, session) = session().map_err(|_| malformed("a session cannot be read"))?;
            state.sessions.insert(id, session);
        }
        for _ in 0..from.long()? {
            let len = Input(from.take(4)?).int().map_or(0, |len| len as usize);
            let node = state.tree.decode(from.take(len)?);
            node.map_err(|_| malformed("a node cannot be read"))?;
        }
        Ok(state)
    }
}

fn malformed(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot: {why}"))
}

struct Pieces<'a> {
    from: io::BufReader<&'a mut dyn io::Read>,
    record: Vec<u8>,
}

impl Pieces<'_> {
    fn take(&mut self, len: usize) -> io::Result<&[u8]> {
        self.record.clear();
        // The record grows with the bytes that exist, so a wrong length takes no memory.
        while self.record.len() < len {
            let at = self.record.len();
            self.record.resize(len.min(at + PIECE), 0);
            io::Read::read_exact(&mut self.from, &mut self.record[at..])?;
        }
        Ok(&self.record)
    }

    fn long(&mut self) -> io::Result<i64> {
        let bytes = self.take(8)?;
        Ok(i64::from_be_bytes(bytes.try_into().expect("eight bytes")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_has_no_effect_before_its_last_step_and_survives_a_snapshot() {
        let mut state = State::new();
        state.begin_epoch(3);
        let before = state.digest();
        let session = [&7_i64.to_be_bytes()[..], &[1; 20]].concat();
        let end = Import::End {
            zxid: 9 << 32 | 5,
            nodes: 0,
        };
        for step in [Import::Begin, Import::Sessions(&session)] {
            assert_eq!(state.restore(1, step), Ok(false));
        }
        assert!(state.restore(2, end).is_err(), "of another attempt");
        let mut snapshot = Vec::new();
        state.write(&mut snapshot).expect("memory takes all");
        state.begin_epoch(4);
        assert!(
            state.restore(1, end).is_err(),
            "after a change of the leader"
        );

        let mut state = State::read(&mut &snapshot[..]).expect("a snapshot");
        assert_eq!(state.digest(), before);
        assert_eq!(state.restore(1, end), Ok(true));
        assert_eq!(
            (state.zxid(), state.sessions.contains_key(&7)),
            (10 << 32, true)
        );
    }

    #[test]
    fn a_snapshot_keeps_the_quota_and_an_import_ends_it() {
        let mut state = State::new();
        state.version = FENCED_RESTORES;
        let (before, limit) = (state.digest(), Some(common::quota::Limit::exactly(7)));
        (state.quota).apply(common::quota::Change { node: 1, limit }, 0);
        assert_ne!(state.digest(), before);
        let mut snapshot = Vec::new();
        state.write(&mut snapshot).expect("memory takes all");

        let mut state = State::read(&mut &snapshot[..]).expect("a snapshot");
        assert_eq!(state.quota.bytes(), Some(7));
        state.import(Import::Begin).expect("it is new");
        let end = Import::End { zxid: 0, nodes: 0 };
        state.import(end).expect("it is complete");
        assert_eq!(state.quota.bytes(), None);
    }

    #[test]
    fn only_another_history_raises_the_epoch_and_a_snapshot_keeps_the_history() {
        let mut state = State::new();
        state.version = FENCED_RESTORES;
        state.begin_epoch(3);
        assert!(!state.begin_history(7, 100), "the first one");
        assert_eq!(state.restore(1, Import::Begin), Ok(false));
        let mut snapshot = Vec::new();
        state.write(&mut snapshot).expect("memory takes all");

        let mut state = State::read(&mut &snapshot[..]).expect("a snapshot");
        assert!(state.version == FENCED_RESTORES && state.staged.is_some());
        assert!(!state.begin_history(7, 100));
        assert_eq!(state.zxid(), 3 << 32);
        assert!(state.begin_history(8, 100));
        assert_eq!(state.zxid(), 100 << 32);
        assert!(state.begin_history(9, 0), "with a wrong clock");
        assert_eq!(state.zxid(), 101 << 32);
    }
}
