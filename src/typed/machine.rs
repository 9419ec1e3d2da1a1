//! The state machine around an `App`.

use std::sync::Arc;
use std::{fmt, io};

use crate::session::{SessionLimits, Sessions};
use crate::state_machine::forwarding::BuiltIn;
use crate::state_machine::holders::Holders;
use crate::state_machine::{
    Batch, CapturedDigest, CapturedState, CommandFilter, Service, SessionEnd, StateMachine,
};
use crate::typed::admission::{Admission, Stage};
use crate::typed::app::{App, Context, EntryFacts};
use crate::typed::format::{self, MESSAGE, REJECTED, VIEW};
use crate::typed::msgpack::{self, MAX_DEPTH, SomeNil};
use crate::typed::output::Outputs;
use crate::typed::record::{self, Record};
use crate::typed::request::{self, Logged};
use crate::typed::snapshot::{self, Captured};
use crate::typed::types::Rollout;
use crate::types::{Index, StateDigest};

/// The commands that one replica has in flight: as many as a node takes by default.
const WINDOW: u32 = 16 << 10;

/// Returns the state machine of `app`, for a start that [`Replica::start`](super::Replica::start)
/// does not make: of a group on a [`Host`](crate::Host), or in a simulated cluster.
///
/// # Panics
/// If [`App::SESSION_TIMEOUT`] is zero.
pub fn machine<A: App>(app: A) -> Sessions<Machine<A>> {
    let limits = SessionLimits::DEFAULT
        .with_window(WINDOW)
        .with_leases(A::SESSION_TIMEOUT);
    let mut machine = Machine::new(app);
    let holders = machine.holders.insert(Arc::default()).clone();
    Sessions::new(machine, limits).with_holders(holders)
}

/// An [`App`] as a [`StateMachine`], without sessions. [`machine`] adds them.
pub struct Machine<A> {
    app: A,
    /// The effective version of the commands.
    version: u16,
    /// The types of this release.
    own: Record,
    /// The newest types that the group has recorded.
    record: Option<Record>,
    admission: Arc<Admission<A>>,
    outputs: Outputs,
    /// Shared with the session table, which keeps it.
    holders: Option<Arc<Holders>>,
    /// The commands that were rejected or not read in full, since this node started.
    warnings: u64,
}

impl<A: App> Machine<A> {
    /// For a [`TestLog`](crate::machine::TestLog), or for other [`SessionLimits`].
    pub fn new(app: A) -> Self {
        let own = Record::own::<A>();
        let mut machine = Self {
            admission: Arc::new(Admission::new(&own.types, record::initial_state(&app))),
            outputs: Outputs::new(&own.types),
            app,
            version: 0,
            own,
            record: None,
            holders: None,
            warnings: 0,
        };
        machine.publish();
        machine
    }

    /// The state.
    pub fn app(&self) -> &A {
        &self.app
    }

    /// Whether all nodes have the types of this release. A new group has them from its first entry
    /// on, before their version is effective.
    fn is_current(&self) -> bool {
        self.version == A::VERSION || self.recorded_version() == Some(A::VERSION)
    }

    fn recorded_version(&self) -> Option<u16> {
        self.record.as_ref().map(|record| record.version)
    }

    /// Follows a change of the effective version or of the record.
    fn publish(&mut self) {
        let is_earlier = |it: &&Record| it.version == self.version && it.version < A::VERSION;
        self.outputs.rollout = self
            .record
            .as_ref()
            .filter(is_earlier)
            .map(|record| Rollout {
                own: self.own.types.clone(),
                effective: record.types.clone(),
            });
        let stage = if self.is_current() {
            let lacks_record = self.recorded_version() < Some(A::VERSION);
            Stage::Current { lacks_record }
        } else {
            Stage::Earlier(self.outputs.rollout.as_ref())
        };
        self.admission.publish(self.version, stage);
    }

    /// Takes the first record of the effective version, and the one in entry 1.
    #[cold]
    fn apply_record(&mut self, index: Index, bytes: &[u8]) -> Result<(), String> {
        let unreadable =
            |why| format!("entry {index} has a record of types that is unreadable: {why}");
        let (record, initial_state) = Record::read(bytes).map_err(unreadable)?;
        let is_news =
            record.version == self.version && self.recorded_version() < Some(self.version);
        if index != 1 && !is_news {
            return Ok(());
        }
        self.record = Some(record.admit(&self.own)?);
        if let Some(state) = initial_state.filter(|_| index == 1) {
            snapshot::adopt_initial(&mut self.app, state).map_err(|why| {
                format!(
                    "the initial state of the group does not read as that of this program: {why}"
                )
            })?;
        }
        self.publish();
        Ok(())
    }

    /// Counts a warning, and returns its number unless there are too many to log.
    fn count_warning(&mut self) -> Option<u64> {
        self.warnings += 1;
        Some(self.warnings).filter(|count| *count <= 8 || count.is_power_of_two())
    }

    #[cold]
    fn warn_of_rejection(&mut self, index: Index, reason: &[u8]) {
        if let Some(count) = self.count_warning() {
            let why = String::from_utf8_lossy(reason);
            tracing::warn!(index, count, "typed command rejected: {why}");
        }
    }

    /// Without a record, nothing has compared the types. The log may still have the fields of a
    /// release that was rolled back, so this is no reason to stop.
    #[cold]
    fn warn_of_loss(&mut self, index: Index, why: &msgpack::Error) {
        if self.record.is_none()
            && let Some(count) = self.count_warning()
        {
            tracing::warn!(
                index,
                count,
                "typed command has a value that this program drops: {why}"
            );
        }
    }
}

/// A command was valid once: to go on without it would lose a write.
#[cold]
fn type_changed(index: Index, why: &msgpack::Error) -> io::Error {
    invalid(format!(
        "entry {index} has a command that this program does not read as its proposer did: {why}. \
         Nothing has changed: run the earlier release, or keep the names of variants and fields, \
         give a new field #[serde(default)], and raise App::VERSION"
    ))
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl<A: App> StateMachine for Machine<A> {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        BuiltIn::Typed.admit_batch(self)?;
        while let Some((entry, reply)) = batch.next() {
            let facts = EntryFacts {
                index: entry.index,
                term: entry.term,
                time_us: entry.time_us,
                session: entry.session,
                version: self.version,
            };
            if let Some(key) = entry.timer {
                let mut cx = Context::new(facts, batch, &mut self.outputs);
                self.app.on_timer(key, &mut cx);
                continue;
            }
            let command = match request::read_entry::<A>(entry.command, self.version) {
                Logged::Command(command, None) => command,
                Logged::Command(command, Some(why)) => {
                    self.warn_of_loss(entry.index, &why);
                    command
                }
                Logged::Refused {
                    is_transient,
                    reason,
                } => {
                    // A caller that gets the reason needs no warning.
                    if is_transient.is_none() {
                        self.warn_of_rejection(entry.index, &reason);
                    }
                    format::put_refusal(reply, is_transient, &reason);
                    continue;
                }
                Logged::Record(record) => {
                    self.apply_record(entry.index, record).map_err(invalid)?;
                    continue;
                }
                Logged::TypeChanged(why) => return Err(type_changed(entry.index, &why)),
            };
            let mut cx = Context::new(facts, batch, &mut self.outputs);
            let reply = self.app.apply(command, &mut cx);
            if let Some(is_holder) = cx.is_holder.get() {
                batch.set_holder(is_holder);
            }
            self.outputs.put_reply(batch.reply(), &reply);
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        if let [VIEW, ticket @ ..] = query {
            let is_open = self.admission.views.fill(ticket, &self.app);
            return reply.extend_from_slice(if is_open { &[MESSAGE] } else { &REJECTED });
        }
        match request::read_query::<A>(query) {
            Ok(query) => {
                let answer = self.app.query(query);
                let put =
                    |to: &mut _| msgpack::encode(to, &answer, MAX_DEPTH, SomeNil::Mark).map(drop);
                format::put_or_mark(reply, put);
            }
            Err(refusal) => refusal.put_reply(reply),
        }
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let captured = Captured {
            state: self.app.clone(),
            version: self.version,
            record: self.record.clone(),
            holders: self.holders.as_ref().map(|it| it.all()),
            rollout: self.outputs.rollout.clone(),
        };
        Ok(Box::new(|to| captured.write(to)))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let on_loss =
            |why| tracing::warn!("typed snapshot has a value that this program drops: {why}");
        let captured = snapshot::read(from, &self.own, on_loss)?;
        self.app = captured.state;
        self.version = captured.version;
        self.record = captured.record;
        if let Some(holders) = &self.holders {
            holders.swap_restored(captured.holders);
        }
        self.publish();
        Ok(())
    }

    fn capture_digest(&self) -> io::Result<CapturedDigest> {
        let (app, rollout) = (self.app.clone(), self.outputs.rollout.clone());
        // Only nodes of one release compare. During a rollout they leave out the new fields, which
        // the switch of versions resets.
        let version = u32::from(A::VERSION) | u32::from(rollout.is_some()) << 16;
        Ok(Box::new(move || {
            let value = snapshot::digest(app, rollout.as_ref())?;
            Ok(StateDigest { version, value })
        }))
    }

    fn service(&self) -> Service {
        BuiltIn::Typed.report(self);
        let (name, version) = (A::NAME, 0);
        Service { name, version }
    }

    fn newest_version(&self) -> u16 {
        BuiltIn::Typed.report(self);
        A::VERSION
    }

    fn version_in_force(&self) -> u16 {
        self.version
    }

    fn upgrade(&mut self, to: u16, index: Index) -> io::Result<()> {
        // The comparison of the states finds out whether the nodes differ after a failure.
        if let Some(rollout) = &self.outputs.rollout
            && let Err(why) = snapshot::reset_new_fields(&mut self.app, rollout)
        {
            tracing::warn!(
                index,
                "typed state keeps its new fields at the upgrade: {why}"
            );
        }
        self.version = to;
        self.app.upgrade(to);
        self.publish();
        Ok(())
    }

    fn command_filter(&self) -> Option<CommandFilter> {
        Some(CommandFilter {
            machine: self.admission.clone(),
            is_framed: false,
        })
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        let facts = EntryFacts {
            index: end.index,
            term: end.term,
            time_us: end.time_us,
            session: None,
            version: self.version,
        };
        end.has_reached_app = true;
        let session = end.session;
        let mut cx = Context::new(facts, end, &mut self.outputs);
        self.app.end_session(session, &mut cx);
    }
}

impl<A> fmt::Debug for Machine<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Machine of version {}", self.version)
    }
}
