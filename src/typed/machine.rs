//! The state machine around an `App`.

use std::any::TypeId;
use std::{fmt, io};

use crate::session::{SessionLimits, Sessions};
use crate::state_machine::forwarding::BuiltIn;
use crate::state_machine::{
    Batch, CapturedState, CommandFilter, Service, SessionEnd, StateMachine,
};
use crate::typed::app::{App, Context, EntryFacts};
use crate::typed::error::Error;
use crate::typed::format::{self, Refusal};
use crate::types::Index;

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
    Sessions::new(Machine::new(app), limits)
}

/// Returns the bytes of a command, for a client in another process or for a
/// [`TestLog`](crate::machine::TestLog).
///
/// # Errors
/// [`Error::Encode`].
pub fn encode_command<A: App>(command: &A::Command) -> Result<Vec<u8>, Error> {
    format::unsealed_command(A::version_of(command), command)
}

/// An [`App`] as a [`StateMachine`], without sessions. [`machine`] adds them.
pub struct Machine<A> {
    app: A,
    /// The effective version of the commands.
    version: u16,
    /// For the bytes of an event.
    buffer: Vec<u8>,
    /// The commands that did not decode, since this node started.
    malformed: u64,
}

impl<A: App> Machine<A> {
    /// For a [`TestLog`](crate::machine::TestLog), or for other [`SessionLimits`].
    pub fn new(app: A) -> Self {
        Self {
            app,
            version: 0,
            buffer: Vec::new(),
            malformed: 0,
        }
    }

    /// The state.
    pub fn app(&self) -> &A {
        &self.app
    }

    /// Fails for a command that was valid once: to go on without it would lose a write.
    #[cold]
    fn refuse(&mut self, index: Index, refusal: Refusal) -> io::Result<()> {
        match refusal {
            Refusal::TooNew => {}
            Refusal::TypeChanged(why) => {
                let what = format!(
                    "entry {index} has a command that its proposer could read, and this program cannot: {why}; \
                     run a program that reads it: keep the names of variants and fields, give a new field \
                     #[serde(default)], and a new command a new version"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, what));
            }
            Refusal::Malformed(why) => {
                self.malformed += 1;
                let count = self.malformed;
                if count <= 8 || count.is_power_of_two() {
                    tracing::warn!(index, count, "typed command rejected: {why}");
                }
            }
        }
        Ok(())
    }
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
                let mut cx = Context::new(facts, batch, &mut self.buffer);
                self.app.on_timer(key, &mut cx);
                continue;
            }
            let command = match format::decode_command(entry.command, self.version) {
                Ok(command) => command,
                Err(refusal) => {
                    self.refuse(entry.index, refusal)?;
                    reply.extend(format::REJECTED);
                    continue;
                }
            };
            let mut cx = Context::new(facts, batch, &mut self.buffer);
            let reply = self.app.apply(command, &mut cx);
            format::put_or_mark(batch.reply(), &reply);
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        match format::decode_query(query) {
            Some(query) => format::put_or_mark(reply, &self.app.query(query)),
            None => reply.extend(format::REJECTED),
        }
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (version, app) = (self.version, self.app.clone());
        Ok(Box::new(move |to| {
            format::write_snapshot(to, version, &app)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        (self.version, self.app) = format::read_snapshot(from)?;
        Ok(())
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

    fn upgrade(&mut self, to: u16, _: Index) -> io::Result<()> {
        self.version = to;
        Ok(())
    }

    fn command_filter(&self) -> Option<&'static CommandFilter> {
        Some(
            &const {
                CommandFilter {
                    put: |bytes, to| format::put_filtered(to, bytes, A::VERSION, A::version_of),
                    app: TypeId::of::<A>(),
                }
            },
        )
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
        let mut cx = Context::new(facts, end, &mut self.buffer);
        self.app.end_session(session, &mut cx);
    }
}

impl<A> fmt::Debug for Machine<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Machine of version {}", self.version)
    }
}
