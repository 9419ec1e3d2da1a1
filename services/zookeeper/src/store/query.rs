//! Requests that change nothing, answered from the state of this server. They may set watches, at exactly the state that they read.

use crate::protocol::jute::{Input, Malformed, Output, frame};
use crate::protocol::records::{Acl, Code, Id, Ids, UNCHECKED, op, reply_header};
use crate::store::acl;
use crate::store::state::State;
use crate::store::tree::shown;
use crate::store::watches::{Client, ConnectionId, Kind, Watches, missed};
use crate::store::znode::Node;

/// For the server itself: a connection has ended, and its watches with it.
pub(crate) const FORGET: i32 = -1000;
/// For the server itself: the nodes that it may delete.
pub(crate) const EXPIRED: i32 = -1001;
/// For an export: the state is handed over.
pub(crate) const EXPORT: i32 = -1003;
/// For the server itself: the servers after a client's `reconfig`; nothing if that would be refused.
pub(crate) const PREVIEW: i32 = -1004;
/// For the server itself: the body has many queries (`query_batch.rs`).
pub(crate) const BATCH: i32 = -1005;

/// A request, and who asks.
#[derive(Clone, Debug)]
pub(crate) struct Query<'a> {
    pub(crate) connection: ConnectionId,
    pub(crate) session: i64,
    pub(crate) ids: Ids<'a>,
    pub(crate) xid: i32,
    pub(crate) operation: i32,
    pub(crate) body: &'a [u8],
}

impl<'a> Query<'a> {
    /// Whether requests with this operation are queries.
    pub(crate) fn is(operation: i32) -> bool {
        matches!(
            operation,
            op::EXISTS
                | op::GET_DATA
                | op::GET_ACL
                | op::GET_CHILDREN
                | op::GET_CHILDREN2
                | op::SYNC
                | op::CHECK_WATCHES
                | op::REMOVE_WATCHES
                | op::MULTI_READ
                | op::SET_WATCHES
                | op::SET_WATCHES2
                | op::ADD_WATCH
                | op::GET_EPHEMERALS
                | op::COUNT_DESCENDANTS
                | op::WHO_AM_I
        )
    }

    /// An encoded query of the server itself.
    pub(crate) fn own(operation: i32, connection: ConnectionId, body: &'a [u8]) -> Vec<u8> {
        let mut encoded = Vec::new();
        Self::of_server(operation, connection, body).write(&mut encoded);
        encoded
    }

    /// A query of the server itself.
    pub(crate) fn of_server(operation: i32, connection: ConnectionId, body: &'a [u8]) -> Self {
        Self {
            connection,
            session: 0,
            ids: Ids::NONE,
            xid: 0,
            operation,
            body,
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.long(self.connection as i64);
        out.long(self.session);
        self.ids.write(out);
        out.int(self.xid);
        out.int(self.operation);
        out.bytes(self.body);
    }

    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        Ok(Self {
            connection: input.long()? as u64,
            session: input.long()?,
            ids: Ids::read(&mut input)?,
            xid: input.int()?,
            operation: input.int()?,
            body: input.0,
        })
    }

    fn client(&self) -> Client {
        Client {
            connection: self.connection,
            session: self.session,
        }
    }

    /// The kind of a one-time watch that is set without a check of rights.
    fn kind_for(&self, node: Option<&Node>) -> Kind {
        match node.map(|node| acl::check(node.acl(), acl::READ, self.ids)) {
            Some(Err(_)) => Kind::Existence,
            _ => Kind::Node,
        }
    }

    /// Answers with complete packets.
    pub(crate) fn answer(&self, state: &State, watches: &mut Watches, reply: &mut Vec<u8>) {
        let (mut body, mut events) = (Vec::new(), Vec::new());
        let answered = self.answer_with(state, watches, &mut body, &mut events);
        // A client hears of what it has missed before its watches are set.
        reply.extend(events);
        frame(reply, |out| {
            let code = answered.map_or_else(|code| code.0, |()| 0);
            reply_header(out, self.xid, state.zxid(), code);
            if code == 0 {
                out.extend(body);
            }
        });
    }

    fn answer_with(
        &self,
        state: &State,
        watches: &mut Watches,
        out: &mut Vec<u8>,
        events: &mut Vec<u8>,
    ) -> Result<(), Code> {
        let input = &mut Input(self.body);
        match self.operation {
            op::SET_WATCHES | op::SET_WATCHES2 => self.set_watches(state, watches, input, events),
            op::MULTI_READ => self.read_many(state, watches, input, out),
            op::WHO_AM_I => {
                let ids = || self.ids.iter().filter(|id| *id != UNCHECKED);
                out.int(ids().count() as i32);
                for (scheme, id) in ids() {
                    out.string(scheme);
                    out.string(acl::user(scheme, id));
                }
                Ok(())
            }
            operation => self.read_one(operation, state, watches, input, out),
        }
    }

    fn read_one(
        &self,
        operation: i32,
        state: &State,
        watches: &mut Watches,
        input: &mut Input<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Code> {
        let path = input.string()?;
        if path.contains('\0') {
            return Err(Code::BAD_ARGUMENTS);
        }
        let node = state.tree.get(path).ok_or(Code::NO_NODE);
        match operation {
            op::EXISTS => {
                if input.bool()? {
                    watches.add(self.client(), path, self.kind_for(node.ok()))?;
                }
                shown(path, node?.stat()).write(out);
            }
            op::GET_DATA => {
                let (node, is_watched) = (node?, input.bool()?);
                acl::check(node.acl(), acl::READ, self.ids)?;
                if is_watched {
                    watches.add(self.client(), path, Kind::Node)?;
                }
                out.buffer(node.data.as_deref());
                shown(path, node.stat()).write(out);
            }
            op::GET_CHILDREN | op::GET_CHILDREN2 => {
                let (node, is_watched) = (node?, input.bool()?);
                acl::check(node.acl(), acl::READ, self.ids)?;
                if is_watched {
                    watches.add(self.client(), path, Kind::Children)?;
                }
                let names: Vec<String> = state.tree.children(path).collect();
                out.list(names.iter(), |out, name| out.string(name));
                if operation == op::GET_CHILDREN2 {
                    shown(path, node.stat()).write(out);
                }
            }
            op::GET_ACL => {
                let node = node?;
                acl::check(node.acl(), acl::READ | acl::ADMIN, self.ids)?;
                let is_admin = acl::check(node.acl(), acl::ADMIN, self.ids).is_ok();
                let masked = |acl: &Acl| match &*acl.id.scheme {
                    "digest" if !is_admin => {
                        let user = acl::user("digest", &acl.id.id);
                        let id = Id::new("digest", &format!("{user}:x"));
                        Acl { id, ..*acl }
                    }
                    _ => acl.clone(),
                };
                out.list(node.acl().iter(), |out, acl| masked(acl).write(out));
                shown(path, node.stat()).write(out);
            }
            op::SYNC => out.string(path),
            op::GET_EPHEMERALS => {
                let mut paths = state.tree.ephemerals_of(self.session);
                paths.retain(|one| one.starts_with(path));
                out.list(paths.iter(), |out, path| out.string(path));
            }
            op::COUNT_DESCENDANTS => {
                acl::check(node?.acl(), acl::READ, self.ids)?;
                out.int(state.tree.descendants(path) as i32);
            }
            op::ADD_WATCH => {
                let kind = match input.int()? {
                    0 => Kind::Persistent,
                    1 => Kind::Recursive,
                    _ => return Err(Code::BAD_ARGUMENTS),
                };
                watches.add(self.client(), path, kind)?;
                out.int(0);
            }
            op::CHECK_WATCHES | op::REMOVE_WATCHES => {
                let kinds: &[Kind] = match input.int()? {
                    1 => &[Kind::Children],
                    2 => &[Kind::Node, Kind::Existence],
                    3 => &[
                        Kind::Node,
                        Kind::Existence,
                        Kind::Children,
                        Kind::Persistent,
                        Kind::Recursive,
                    ],
                    4 => &[Kind::Persistent],
                    5 => &[Kind::Recursive],
                    _ => return Err(Code::BAD_ARGUMENTS),
                };
                let found = match operation {
                    op::CHECK_WATCHES => watches.has(self.connection, path, kinds),
                    _ => watches.remove(self.connection, path, kinds),
                };
                found.then_some(()).ok_or(Code::NO_WATCHER)?;
            }
            _ => return Err(Code::UNIMPLEMENTED),
        }
        Ok(())
    }

    /// Answers each part, also if others fail.
    fn read_many(
        &self,
        state: &State,
        watches: &mut Watches,
        input: &mut Input<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Code> {
        let header = |out: &mut Vec<u8>, operation, is_last, code| {
            out.int(operation);
            out.bool(is_last);
            out.int(code);
        };
        loop {
            let (operation, is_last, _) = (input.int()?, input.bool()?, input.int()?);
            if is_last {
                header(out, op::ERROR, true, -1);
                return Ok(());
            }
            if ![op::GET_DATA, op::GET_CHILDREN].contains(&operation) {
                return Err(Code::MARSHALLING);
            }
            let (mut body, mut rest) = (Vec::new(), *input);
            let answered = self.read_one(operation, state, watches, &mut rest, &mut body);
            // An error may come before the whole part was read.
            input.string()?;
            input.bool()?;
            match answered {
                Ok(()) => {
                    header(out, operation, false, 0);
                    out.extend(body);
                }
                Err(code) => {
                    header(out, op::ERROR, false, code.0);
                    out.int(code.0);
                }
            }
        }
    }

    /// Sets the watches of a client that was connected to another server, or not at all, since it has seen the change `since`.
    fn set_watches(
        &self,
        state: &State,
        watches: &mut Watches,
        input: &mut Input<'_>,
        events: &mut Vec<u8>,
    ) -> Result<(), Code> {
        let since = input.long()?;
        let mut paths = || input.list(|input| input.string());
        let (of_data, of_existence, of_children) = (paths()?, paths()?, paths()?);
        let (persistent, recursive) = match self.operation {
            op::SET_WATCHES2 => (paths()?, paths()?),
            _ => (Vec::new(), Vec::new()),
        };
        let stat = |path: &str| state.tree.get(path).map(|node| node.stat());
        let mut set = |path: &str, event, kind| match event {
            Some(event) => {
                missed::write(events, event, path);
                Ok(())
            }
            None => watches.add(self.client(), path, kind),
        };
        for path in of_data {
            let event = match stat(path) {
                None => Some(missed::DELETED),
                Some(stat) => (stat.mzxid > since).then_some(missed::DATA_CHANGED),
            };
            set(path, event, self.kind_for(state.tree.get(path)))?;
        }
        for path in of_existence {
            set(path, stat(path).map(|_| missed::CREATED), Kind::Node)?;
        }
        for path in of_children {
            let event = match stat(path) {
                None => Some(missed::DELETED),
                Some(stat) => (stat.pzxid > since).then_some(missed::CHILDREN_CHANGED),
            };
            set(path, event, Kind::Children)?;
        }
        for (paths, kind) in [(persistent, Kind::Persistent), (recursive, Kind::Recursive)] {
            for path in paths {
                set(path, None, kind)?;
            }
        }
        Ok(())
    }
}
