//! The trait that the embedder implements, and the context of an entry.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::state_machine::{Batch, SessionEnd};
use crate::typed::output::Outputs;
use crate::types::{Index, Term};

/// The default of [`App::version_of`].
pub(super) const DERIVED: u16 = u16::MAX;

/// The replicated state of a service, and what its commands do.
///
/// Every node applies the same commands in the same order. So the methods that change the state may
/// depend only on it, on their arguments and on the [`Context`]: not on a clock, random numbers,
/// the node's configuration, or the order of a `HashMap`. Refuse a command in its reply. A panic
/// stops every node.
///
/// A snapshot is a clone of the state, which another thread serializes while commands go on. They
/// wait only for `clone`, so keep whatever grows in a collection whose clones share their parts,
/// such as the maps of the crate `imbl`. A collection of the standard library is copied whole.
///
/// All types are stored as MessagePack, with the names of their fields and variants. A tuple has no
/// names, and can never grow: make the state a struct, and the command an enum. A command or a
/// snapshot that would not read back as it is, such as one with a `Some(None)`, is refused with the
/// name of its field. A message may nest 128 levels deep, and the state 10,000. Mark a long
/// `Vec<u8>` with `serde_bytes`, which is many times faster.
pub trait App: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// A change of the state. The log stores it, so later releases have to read it.
    type Command: Serialize + DeserializeOwned;
    /// The answer to a command.
    type Reply: Serialize + DeserializeOwned;
    /// A question that changes nothing.
    type Query: Serialize + DeserializeOwned;
    /// The answer to a query.
    type QueryReply: Serialize + DeserializeOwned;
    /// News for a [watch](super::Replica::watch); `()` if there are none.
    type Event: Serialize + DeserializeOwned;

    /// The name of the service, at most 32 bytes. No service with another name opens its directory,
    /// or joins its group. Never change it.
    const NAME: &'static str = "";

    /// A session that the group has not heard of for this long ends, and its locks with it. Its
    /// [lease](super::Replica::lease) lasts for two thirds of that. Leave time for an election.
    /// A shorter one takes effect [in steps](crate::session::SessionLimits::expire_after).
    const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

    /// The version of this release. Raise it by one if the state, a command, a reply or an event
    /// changes its type, or a command has another effect. A node whose types have changed without
    /// it stops before it applies a command. The version takes effect when all members have it: see
    /// [`StateMachine::newest_version`](crate::StateMachine::newest_version).
    const VERSION: u16 = 0;

    /// Applies a committed command. A command that was retried arrives once.
    fn apply(&mut self, command: Self::Command, cx: &mut Context<'_, Self>) -> Self::Reply;

    /// Answers a read. Commands wait meanwhile.
    fn query(&self, query: Self::Query) -> Self::QueryReply;

    /// The [timer](Context::set_timer) with this key has fired. Default: does nothing.
    fn on_timer(&mut self, key: u64, cx: &mut Context<'_, Self>) {
        let _ = (key, cx);
    }

    /// A [session](Context::session) was closed or has expired: release what it holds. Default:
    /// does nothing.
    fn end_session(&mut self, session: u64, cx: &mut Context<'_, Self>) {
        let _ = (session, cx);
    }

    /// [Version](Self::VERSION) `to` takes effect: fill the new fields of the state here. Every
    /// node calls it once for each version, between the same two commands. A new group, and a node
    /// that replays its log, call it too, so keep the steps of earlier versions.
    ///
    /// Before the call, each field that the last version lacks has its `#[serde(default)]`,
    /// whatever it held during the rollout. The library does not see a field below `#[serde(tag)]`,
    /// `untagged` or `flatten`: write such a field only once [`Context::version`] has reached its
    /// version. Default: does nothing.
    fn upgrade(&mut self, to: u16) {
        let _ = to;
    }

    /// The [version](Self::VERSION) that a command needs, where the library cannot see it. The
    /// command is [not in force](super::Error::NotInForce) before that version is effective.
    ///
    /// The library sees a new variant, and a new field that does not have its default, whatever
    /// this method returns. It does not see a new meaning of an old value, or the names below
    /// `#[serde(tag)]`, `untagged` and `flatten`. By default, an upgraded node refuses each command
    /// with such names until the rollout ends. With this method it relies on your answer.
    fn version_of(command: &Self::Command) -> u16 {
        let _ = command;
        DERIVED
    }
}

/// The entry that an [`App`] is applying, and its effects beside those on the state. They are the
/// same on every node.
pub struct Context<'a, A> {
    entry: EntryFacts,
    effects: &'a mut dyn Effects,
    outputs: &'a mut Outputs,
    /// Whether the session holds something after the command. `None`: as before the command.
    pub(super) is_holder: Cell<Option<bool>>,
    app: PhantomData<fn(A)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct EntryFacts {
    pub(super) index: Index,
    pub(super) term: Term,
    pub(super) time_us: u64,
    pub(super) session: Option<u64>,
    pub(super) version: u16,
}

/// The calls that a batch and the end of a session share.
pub(super) trait Effects {
    fn emit(&mut self, output: &[u8]);
    fn set_timer_after(&mut self, key: u64, delay: Duration);
    fn cancel_timer(&mut self, key: u64) -> bool;
}

impl<'a, A: App> Context<'a, A> {
    #[inline]
    pub(super) fn new(
        entry: EntryFacts,
        effects: &'a mut dyn Effects,
        outputs: &'a mut Outputs,
    ) -> Self {
        Self {
            entry,
            effects,
            outputs,
            is_holder: Cell::new(None),
            app: PhantomData,
        }
    }

    /// The entry's position in the log. Indexes repeat after a restore from a backup.
    pub fn index(&self) -> Index {
        self.entry.index
    }

    /// A number that rises from entry to entry, also across a [restore](crate::Builder::restore):
    /// the term in the upper 64 bits, and the index in the lower ones. It does not fit the numbers
    /// of JSON, so pass it as `format!("{token:032x}")`: these strings sort like the tokens.
    pub fn fencing_token(&self) -> u128 {
        (u128::from(self.entry.term) << 64) | u128::from(self.entry.index)
    }

    /// The entry's [log time](crate::Entry::time_us), in microseconds since the Unix epoch. Use it
    /// in place of the clock.
    pub fn time_us(&self) -> u64 {
        self.entry.time_us
    }

    /// The session that has proposed the command. Each [`Replica`](super::Replica) has one at a
    /// time. `None` for a timer, for the end of a session, and for a command that a program has
    /// framed without a session.
    ///
    /// From this call on, the session counts as the holder of a lock: its replica or client keeps
    /// it alive while idle, until [`release_session`](Self::release_session). Any other session is
    /// closed when it is idle, so that the group can quiesce.
    pub fn session(&self) -> Option<u64> {
        self.is_holder.set(Some(true));
        self.entry.session
    }

    /// Declares that nothing in the state is tied to the command's [session](Self::session) any
    /// more, so that its replica or client may close the session when it is idle. All tasks of a
    /// replica share the session, so check the locks of all of them first. A later call of
    /// `session`, also by this command, makes it a holder again.
    pub fn release_session(&mut self) {
        self.is_holder.set(Some(false));
    }

    /// The effective [version](App::VERSION) of the commands.
    pub fn version(&self) -> u16 {
        self.entry.version
    }

    /// Passes an event to the [watches](super::Replica::watch) on all nodes.
    pub fn emit(&mut self, event: &A::Event) {
        self.effects.emit(self.outputs.event(event));
    }

    /// Has [`App::on_timer`] called after `delay`, or moves the pending timer with this key. It
    /// fires once, late without a leader, and never early. The longest delay is five years.
    pub fn set_timer(&mut self, key: u64, delay: Duration) {
        self.effects.set_timer_after(key, delay);
    }

    /// Cancels a timer, and returns whether it was pending.
    pub fn cancel_timer(&mut self, key: u64) -> bool {
        self.effects.cancel_timer(key)
    }
}

impl<A> fmt::Debug for Context<'_, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Context of entry {}", self.entry.index)
    }
}

impl Effects for Batch<'_> {
    fn emit(&mut self, output: &[u8]) {
        self.emit(output);
    }

    fn set_timer_after(&mut self, key: u64, delay: Duration) {
        self.set_timer_after(key, delay);
    }

    fn cancel_timer(&mut self, key: u64) -> bool {
        self.cancel_timer(key)
    }
}

impl Effects for SessionEnd<'_> {
    fn emit(&mut self, output: &[u8]) {
        self.emit(output);
    }

    fn set_timer_after(&mut self, key: u64, delay: Duration) {
        self.set_timer_after(key, delay);
    }

    fn cancel_timer(&mut self, key: u64) -> bool {
        self.cancel_timer(key)
    }
}
