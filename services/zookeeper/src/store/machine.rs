//! The state machine: decides on the clients' requests in the order of the log, and answers
//! queries.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringraft::machine::{Service, StateDigest};
use ringraft::{Batch, CapturedState, Index, NodeId, StateMachine, Term};

use crate::protocol::jute::{Input, Output, frame};
use crate::protocol::reconfiguration::Configured;
use crate::protocol::records::{Code, Edition, op, reply_header};
use crate::protocol::update::Update;
use crate::store::answer::{Answer, AnswerCapacity};
use crate::store::audit;
use crate::store::command::{Command, Policy, Reply, Request};
use crate::store::notifications::{News, Shared};
use crate::store::query::{BATCH, EXPIRED, EXPORT, FORGET, PREVIEW, Query};
use crate::store::query_batch;
use crate::store::report;
use crate::store::size;
use crate::store::state::{FENCED_RESTORES, Session, State};
use crate::store::tree::{CONFIG, Change, Done, Event};
use crate::store::watches::Watches;

/// The memory of an event on its way to its connection, beside its packet.
const EVENT_BYTES: usize = 256;

/// When a command got into the log, and from which server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryInfo {
    pub(crate) time_us: u64,
    pub(crate) origin: NodeId,
    /// This process has proposed it.
    pub(crate) is_local: bool,
}

pub(crate) struct Machine {
    state: State,
    /// Queries set them, too. They run on the thread of all other methods.
    watches: RefCell<Watches>,
    shared: Shared,
    news: Vec<News>,
    /// The changes of this server's clients go to the audit log.
    pub(crate) audits: bool,
}

impl Machine {
    pub(crate) fn new(shared: Shared) -> Self {
        Self {
            state: State::new(),
            watches: RefCell::new(Watches::new(shared.budget())),
            shared,
            news: Vec::new(),
            audits: false,
        }
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    #[cfg(test)]
    pub(crate) fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }

    /// Tells the server that the whole state is another one.
    fn announce(&mut self) {
        self.shared.usage().set_quota(&self.state.quota);
        self.news.push(News::Replaced);
        self.news.push(News::History(self.state.history));
        for (id, session) in &self.state.sessions {
            self.news.push(News::Connected {
                session: *id,
                password: session.password,
                timeout: session.timeout,
                connection: session.connection,
            });
        }
        self.announce_servers();
    }

    fn announce_servers(&mut self) {
        if let Some(node) = self.state.tree.get(CONFIG) {
            self.news.push(News::Configured(Configured {
                text: Arc::from(node.data.as_deref().unwrap_or_default()),
                version: node.version,
                zxid: node.mzxid,
            }));
        }
    }

    fn publish(&self) {
        let (figures, state, watches) = (self.shared.figures(), &self.state, self.watches.borrow());
        figures.zxid.store(state.zxid(), Ordering::Release);
        self.shared.usage().set_used_bytes(size::of(&state.tree));
        for (figure, value) in [
            (&figures.nodes, state.tree.len() + 1), // ZooKeeper counts the root twice.
            (&figures.ephemerals, state.tree.ephemerals()),
            (&figures.bytes, state.tree.bytes as usize),
            (&figures.sessions, state.sessions.len()),
            (&figures.watches, watches.len()),
        ] {
            figure.store(value as u64, Ordering::Relaxed);
        }
    }

    /// Appends the answer to a single query.
    fn answer(&self, query: &[u8], reply: &mut Answer<'_>) {
        let mut watches = self.watches.borrow_mut();
        match Query::read(query) {
            Ok(query) if query.operation == FORGET => watches.forget(query.connection),
            Ok(query) if query.operation == EXPIRED => {
                let mut input = Input(query.body);
                let now = input.long().unwrap_or(0);
                let paths = self.state.tree.expired(now, input.long().ok());
                reply.list(paths.iter(), |out, path| out.string(path));
            }
            Ok(query) if query.operation == EXPORT => self.shared.export(self.state.clone()),
            Ok(query) if query.operation == PREVIEW => {
                reply.bytes(&self.preview(&query).unwrap_or_default())
            }
            Ok(query) => {
                let as_json = !query.body.is_empty();
                if report::answer(query.operation, as_json, &self.state, &watches, reply).is_none()
                {
                    query.answer(&self.state, &mut watches, reply);
                }
            }
            Err(_) => {}
        }
        let figure = &self.shared.figures().watches;
        figure.store(watches.len() as u64, Ordering::Relaxed);
    }

    /// Decides on a command.
    pub(crate) fn decide(&mut self, info: EntryInfo, command: &[u8], reply: &mut Vec<u8>) {
        match Command::read(command) {
            Err(_) => reply.push(Reply::Close as u8),
            Ok(Command::History { .. } | Command::Limit(_))
                if self.state.version < FENCED_RESTORES =>
            {
                reply.push(Reply::Close as u8);
            }
            Ok(Command::Limit(change)) => {
                self.state.quota.apply(change, size::of(&self.state.tree));
                self.shared.usage().set_quota(&self.state.quota);
            }
            Ok(Command::History { id, epoch }) => {
                if self.state.begin_history(id, epoch) {
                    for session in Vec::from_iter(self.state.sessions.keys().copied()) {
                        self.close_session(session, info);
                    }
                }
                self.news.push(News::History(id));
            }
            Ok(Command::Import(import)) => match self.state.import(import) {
                Ok(()) if !self.state.is_importing => self.announce(),
                Ok(()) => {}
                Err(why) => reply.extend(why.into_bytes()),
            },
            Ok(Command::Restore { attempt, step }) => match self.state.restore(attempt, step) {
                Ok(true) => {
                    common::memory::release();
                    self.announce();
                }
                Ok(false) => {}
                Err(why) => reply.extend(why.into_bytes()),
            },
            Ok(Command::Open { .. } | Command::Connect { .. } | Command::Update(_))
                if self.state.is_importing =>
            {
                reply.push(Reply::Close as u8);
            }
            Ok(Command::Open { timeout, password }) => {
                self.state.next_zxid();
                let id = self.state.next_session(info.origin.0);
                let session = Session {
                    password,
                    timeout,
                    connection: 0,
                    updates: 0,
                };
                self.state.sessions.insert(id, session);
                self.connected(id, reply);
            }
            Ok(Command::Connect {
                session: id,
                timeout,
                password,
            }) => {
                let session = self.state.sessions.get_mut(&id);
                let Some(session) = session.filter(|session| session.password == password) else {
                    return reply.push(Reply::Expired as u8);
                };
                session.timeout = timeout;
                session.connection = session.connection.wrapping_add(1);
                session.updates = 0;
                self.connected(id, reply);
            }
            Ok(Command::End {
                session: id,
                connection,
                xid,
            }) => {
                let session = self.state.sessions.get(&id);
                if session.is_none_or(|session| session.connection != connection) {
                    return reply.push(Reply::Close as u8);
                }
                let zxid = self.close_session(id, info);
                reply.push(Reply::SendAndClose as u8);
                frame(reply, |out| reply_header(out, xid, zxid, 0));
            }
            Ok(Command::Update(request)) => self.update(&request, info, reply),
            Ok(Command::Compare { .. } | Command::Digest { .. }) => {}
        }
    }

    /// Removes a session with its ephemeral nodes. Returns the zxid of that change.
    fn close_session(&mut self, id: i64, info: EntryInfo) -> i64 {
        let zxid = self.state.next_zxid();
        self.state.sessions.remove(&id);
        let mut events = Vec::new();
        self.state.tree.end_session(id, zxid, &mut events);
        if self.audits && info.is_local {
            audit::session_ended(id, &events);
        }
        self.fire(events);
        self.news.push(News::Ended { session: id });
        zxid
    }

    fn connected(&mut self, id: i64, reply: &mut Vec<u8>) {
        let session = &self.state.sessions[&id];
        reply.push(Reply::Connected as u8);
        reply.long(id);
        reply.int(session.connection as i32);
        reply.int(session.timeout);
        self.news.push(News::Connected {
            session: id,
            password: session.password,
            timeout: session.timeout,
            connection: session.connection,
        });
    }

    fn update(&mut self, request: &Request<'_>, info: EntryInfo, reply: &mut Vec<u8>) {
        if request.session != 0 {
            let session = self.state.sessions.get_mut(&request.session);
            let is_next = |session: &&mut Session| {
                session.connection == request.connection && session.updates == request.number
            };
            let Some(session) = session.filter(is_next) else {
                return reply.push(Reply::Close as u8);
            };
            session.updates += 1;
        }
        let zxid = self.state.next_zxid();
        let change = Change {
            zxid,
            time: (info.time_us / 1000) as i64,
            session: request.session,
            ids: request.ids,
            policy: request.policy,
        };
        let mut events = Vec::new();
        let update = Update::read(request.operation, &mut Input(request.body));
        let done = update.map_err(Code::from).and_then(|update| {
            let done = (self.check_quota(request, &update, info))
                .and_then(|()| self.state.tree.update(change, &update, &mut events));
            if self.audits && info.is_local && request.session != 0 {
                audit::request(request, &update, done.as_ref().ok());
            }
            done
        });
        if events.iter().any(|event| event.path == CONFIG) {
            self.announce_servers();
        }
        self.fire(events);
        reply.push(Reply::Send as u8);
        frame(reply, |out| {
            let code = done.as_ref().map_or_else(|code| code.0, |_| 0);
            reply_header(out, request.xid, zxid, code);
            if let Ok(done) = &done {
                write_done(out, done);
            }
        });
    }

    /// Refuses a request that may add to a tree which has reached the quota.
    fn check_quota(
        &self,
        request: &Request<'_>,
        update: &Update<'_>,
        info: EntryInfo,
    ) -> Result<(), Code> {
        let State { tree, quota, .. } = &self.state;
        if quota.check(size::of(tree)).is_ok() || !size::may_grow(tree, request, update) {
            return Ok(());
        }
        let refused = &self.shared.figures().beyond_quota;
        refused.fetch_add(info.is_local.into(), Ordering::Relaxed);
        Err(Code::THROTTLED)
    }

    /// The text of `/zookeeper/config` if this `reconfig` were applied now.
    fn preview(&self, query: &Query<'_>) -> Option<Arc<[u8]>> {
        let update = Update::read(op::RECONFIG, &mut Input(query.body)).ok()?;
        let policy = Policy {
            edition: Edition::Second,
            ..Policy::default()
        };
        let change = Change {
            zxid: 0,
            time: 0,
            session: 0,
            ids: query.ids,
            policy,
        };
        match self
            .state
            .tree
            .clone()
            .update(change, &update, &mut Vec::new())
        {
            Ok(Done::Configured { text, .. }) => Some(text),
            _ => None,
        }
    }

    /// Tells the clients that watch what has happened.
    fn fire(&mut self, events: Vec<Event>) {
        let (watches, news) = (self.watches.get_mut(), &mut self.news);
        for event in events {
            let mut lost = Vec::new();
            watches.fire(&event, self.state.zxid(), |to, frame, readers| {
                let readers = readers.clone();
                match self.shared.budget().charge(EVENT_BYTES + frame.len()) {
                    Ok(charge) => news.push(News::Event {
                        to,
                        frame,
                        readers,
                        charge,
                    }),
                    Err(_) => {
                        news.push(News::EventLost { to });
                        lost.push(to);
                    }
                }
            });
            lost.into_iter().for_each(|to| watches.forget(to));
        }
    }
}

fn write_done(out: &mut Vec<u8>, done: &Done) {
    let header = |out: &mut Vec<u8>, operation, is_last, code| {
        out.int(operation);
        out.bool(is_last);
        out.int(code);
    };
    match done {
        Done::Created { path, stat } => {
            out.string(path);
            stat.iter().for_each(|stat| stat.write(out));
        }
        Done::Changed(stat) => stat.write(out),
        Done::Deleted | Done::Checked => {}
        Done::Configured { text, stat } => {
            out.buffer(Some(text));
            stat.write(out);
        }
        Done::Parts(parts) => {
            for part in parts {
                let operation = match part {
                    Done::Created { stat: None, .. } => op::CREATE,
                    Done::Created { .. } => op::CREATE2,
                    Done::Changed(_) => op::SET_DATA,
                    Done::Deleted => op::DELETE,
                    _ => op::CHECK,
                };
                header(out, operation, false, 0);
                write_done(out, part);
            }
            header(out, op::ERROR, true, -1);
        }
        Done::PartFailed { parts, at, why } => {
            for part in 0..*parts {
                let code = match part.cmp(at) {
                    std::cmp::Ordering::Less => 0,
                    std::cmp::Ordering::Equal => why.0,
                    std::cmp::Ordering::Greater => Code::RUNTIME_INCONSISTENCY.0,
                };
                header(out, op::ERROR, false, code);
                out.int(code);
            }
            header(out, op::ERROR, true, -1);
        }
    }
}

impl StateMachine for Machine {
    fn housekeeping(&self) -> Vec<Vec<u8>> {
        Command::housekeeping()
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            let index = entry.index;
            let info = EntryInfo {
                time_us: entry.time_us,
                origin: entry.origin,
                is_local: entry.local,
            };
            self.decide(info, entry.command, reply);
            // Before the reply, which is sent when the next command is taken.
            self.publish();
            self.shared.tell(index, &mut self.news);
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        match Query::read(query) {
            Ok(batch) if batch.operation == BATCH => {
                query_batch::answer(batch.body, reply, |query, out| self.answer(query, out));
            }
            _ => self.answer(query, &mut Answer::new(reply, AnswerCapacity::UNLIMITED)),
        }
    }

    /// Raise the version with everything that gives the same requests another result, or the same
    /// state another digest.
    fn digest(&self) -> io::Result<StateDigest> {
        let (version, value) = (3, self.state.digest());
        Ok(StateDigest { version, value })
    }

    /// No other service opens the directory. Builds before the name was there had this version as
    /// well.
    fn service(&self) -> Service {
        Service {
            name: "zookeeper",
            version: 0,
        }
    }

    fn newest_version(&self) -> u16 {
        FENCED_RESTORES
    }

    fn version_in_force(&self) -> u16 {
        self.state.version
    }

    fn upgrade(&mut self, to: u16, _: Index) -> io::Result<()> {
        self.state.version = to;
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let state = self.state.clone();
        Ok(Box::new(move |to| state.write(to)))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        // The memory may not suffice for two states. After an error the node stops.
        self.state = State::new();
        common::memory::release();
        self.state = State::read(from)?;
        self.announce();
        self.shared.tell(0, &mut self.news);
        self.publish();
        Ok(())
    }

    fn new_term(&mut self, term: Term, _: Index, _: u64) {
        self.state.begin_epoch(term);
        self.publish();
    }
}
