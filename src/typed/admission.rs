//! Decides whether all nodes will apply a command alike, and seals it for the log.
//!
//! This runs on the thread that proposes. The machine publishes its versions here, and these decide
//! how much a command costs:
//!
//! | the effective version | a command is |
//! |---|---|
//! | is the one of this release | encoded, and decoded again |
//! | is earlier, and its types are recorded | also rewritten for the earlier release, and must mean the same in that form |
//! | is earlier, and its types are unknown | taken only if `App::version_of` names an effective version |
//!
//! For example, release 2 adds `priority` to `Submit`, and runs on node A only. A proposes
//! `Submit { priority: 0 }` without that field, since it reads back as 0. It refuses
//! `Submit { priority: 9 }`, which nodes B and C would apply as another command.
//!
//! A node that has just started does not know the types until it has replayed its log. Until then
//! it does not rely on `App::version_of`, which the record may prove wrong.
//!
//! The published version may lag behind the group's. That is safe, because versions only rise.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use storage::lock::Mutex;

use crate::state_machine::Filter;
use crate::typed::app::{App, DERIVED};
use crate::typed::buffer::with_buffer;
use crate::typed::error::Error;
use crate::typed::format::SEALED_COMMAND;
use crate::typed::msgpack::{self, MAX_DEPTH, SomeNil};
use crate::typed::record::Record;
use crate::typed::request::{self, Refusal};
use crate::typed::types::{Rollout, Types};
use crate::typed::view::Views;

/// The bit beside the effective version: all nodes have the types of this release.
const IS_CURRENT: u32 = 1 << 16;
/// The form and the version of a sealed command.
const HEAD_BYTES: usize = 3;

/// The part of a machine that its node's handles share.
pub(super) struct Admission<A> {
    /// The effective version, and [`IS_CURRENT`].
    versions: AtomicU32,
    /// The effective version with its types, while these are recorded and earlier.
    rollout: Mutex<Option<(u16, Rollout)>>,
    lacks_record: AtomicBool,
    has_replayed: AtomicBool,
    /// No comparison of schemas finds each change of the command, so every seal is strict.
    has_opaque_command: bool,
    initial_state: Option<Vec<u8>>,
    pub(super) views: Views<A>,
}

/// What a machine knows about the types of its group.
pub(super) enum Stage<'a> {
    /// All nodes have the types of this release. `lacks_record`: the state does not say so yet.
    Current { lacks_record: bool },
    /// The effective version is earlier, with these types if they are recorded.
    Earlier(Option<&'a Rollout>),
}

impl<A: App> Admission<A> {
    pub(super) fn new(types: &Types, initial_state: Option<Vec<u8>>) -> Self {
        Self {
            versions: AtomicU32::new(0),
            rollout: Mutex::new(None),
            lacks_record: AtomicBool::new(false),
            has_replayed: AtomicBool::new(false),
            has_opaque_command: types.command.has_opaque_part(),
            initial_state,
            views: Views::default(),
        }
    }

    pub(super) fn publish(&self, version: u16, stage: Stage<'_>) {
        let (flag, lacks_record, rollout) = match stage {
            Stage::Current { lacks_record } => (IS_CURRENT, lacks_record, None),
            Stage::Earlier(rollout) => (0, false, rollout),
        };
        *self.rollout.lock() = rollout.map(|it| (version, it.clone()));
        self.lacks_record.store(lacks_record, Ordering::Relaxed);
        (self.versions).store(u32::from(version) | flag, Ordering::Release);
    }

    /// Whether the group has begun with this release, whose version is not effective yet.
    pub(super) fn is_new_group(&self) -> bool {
        let versions = self.versions.load(Ordering::Acquire);
        versions & IS_CURRENT != 0 && (versions as u16) < A::VERSION
    }

    /// Writes the sealed command into the empty buffer `to`. `named` is a version that the caller
    /// has named for the command, or 0.
    #[inline]
    pub(super) fn seal(
        &self,
        command: &A::Command,
        named: u16,
        to: &mut Vec<u8>,
    ) -> Result<(), Error> {
        // This comes first, so that the versions are at least as new.
        let has_replayed = self.has_replayed.load(Ordering::Acquire);
        let versions = self.versions.load(Ordering::Acquire);
        let effective = versions as u16;
        let declared = Some(A::version_of(command)).filter(|it| *it != DERIVED);
        let needed = named.max(declared.unwrap_or(0));
        if needed > effective {
            return Err(not_in_force(needed, effective, "App::version_of says so"));
        }
        let [low, high] = effective.to_le_bytes();
        to.extend_from_slice(&[SEALED_COMMAND, low, high]);
        let is_strict = request::put_command(to, command).map_err(Error::encode)?;
        let is_current = versions & IS_CURRENT != 0;
        if !is_current {
            let rewritten = self.rewrite(to, effective, declared.is_some(), has_replayed);
            rewritten.map_err(|why| not_in_force(A::VERSION, effective, why))?;
        }
        request::seal(to, (is_strict || self.has_opaque_command) && is_current);
        Ok(())
    }

    /// Gives a command the form of the `effective` version. `is_declared`: the application says
    /// that the command needs no later version.
    #[cold]
    fn rewrite(
        &self,
        to: &mut Vec<u8>,
        effective: u16,
        is_declared: bool,
        has_replayed: bool,
    ) -> msgpack::Result<()> {
        let unknown = |why| {
            is_declared
                .then_some(())
                .ok_or_else(|| msgpack::Error::new(why))
        };
        let rollout = self.rollout.lock().clone().filter(|it| it.0 == effective);
        let Some((_, rollout)) = rollout else {
            if !has_replayed {
                return Err(msgpack::Error::new("the node is still replaying its log"));
            }
            return unknown("the group has not recorded its types, and App::version_of is missing");
        };
        let whole = to[HEAD_BYTES..].to_vec();
        if rollout.project(|types| &types.command, to, HEAD_BYTES)? {
            unknown(
                "`tag`, `untagged` or `flatten` hide its names, and App::version_of is missing",
            )?;
        }
        let (command, _) = msgpack::decode::<A::Command>(&to[HEAD_BYTES..], MAX_DEPTH)?;
        let mut read = Vec::new();
        msgpack::encode(&mut read, &command, MAX_DEPTH, SomeNil::Mark)?;
        let uses_new_field = |error: msgpack::Error| error.saying("the field is new");
        msgpack::require_equal(&whole, &read).map_err(uses_new_field)
    }

    /// Writes the sealed command for the bytes of a caller into the empty buffer `to`.
    pub(super) fn seal_request(&self, request: &[u8], to: &mut Vec<u8>) -> Result<(), Refusal> {
        let request = request::read_command::<A>(request)?;
        let is_explained = request.is_explained;
        let sealed = self.seal(&request.command, request.version, to);
        sealed.map_err(|error| Refusal {
            error,
            is_explained,
        })
    }
}

#[cold]
fn not_in_force(needed: u16, effective: u16, why: impl std::fmt::Display) -> Error {
    Error::NotInForce(format!(
        "the command needs version {needed}, and the group has version {effective}: {why}"
    ))
}

impl<A: App> Filter for Admission<A> {
    fn put(&self, request: &[u8], to: &mut Vec<u8>) {
        with_buffer(|sealed| {
            let seal = std::panic::AssertUnwindSafe(|| self.seal_request(request, sealed));
            match std::panic::catch_unwind(seal) {
                Ok(Ok(())) => to.extend_from_slice(sealed),
                Ok(Err(refusal)) => refusal.put_entry(to),
                Err(_) => Refusal {
                    error: Error::Rejected("its type has panicked".into()),
                    is_explained: false,
                }
                .put_entry(to),
            }
        });
    }

    fn record(&self, is_first: bool) -> Vec<u8> {
        Record::own::<A>().entry(self.initial_state.as_deref().filter(|_| is_first))
    }

    fn lacks_record(&self) -> bool {
        self.lacks_record.load(Ordering::Relaxed)
    }

    fn note_replayed(&self) {
        self.has_replayed.store(true, Ordering::Release);
    }
}
