//! Encodes the replies and the events of a machine.
//!
//! During a rollout they have the form of the effective version, so that all nodes store the same
//! bytes. A new field of them then reads as its default.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::typed::format::put_or_mark;
use crate::typed::msgpack::{self, MAX_DEPTH, SomeNil};
use crate::typed::types::{Rollout, Types};

pub(super) struct Outputs {
    /// Set while the effective version has earlier types.
    pub(super) rollout: Option<Rollout>,
    /// Only a decoding tells whether any event reads back.
    checks_all_events: bool,
    event: Vec<u8>,
}

impl Outputs {
    pub(super) fn new(types: &Types) -> Self {
        Self {
            rollout: None,
            checks_all_events: types.event.has_opaque_part(),
            event: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn put_reply(&self, to: &mut Vec<u8>, reply: &impl Serialize) {
        put_or_mark(to, |to| {
            let start = to.len();
            msgpack::encode(to, reply, MAX_DEPTH, SomeNil::Mark)?;
            if let Some(rollout) = &self.rollout {
                rollout.project(|types| &types.reply, to, start)?;
            }
            Ok(())
        });
    }

    /// Returns the bytes of an event. The feed stores them, so they have to read back.
    pub(super) fn event<T: Serialize + DeserializeOwned>(&mut self, event: &T) -> &[u8] {
        self.event.clear();
        put_or_mark(&mut self.event, |to| {
            let start = to.len();
            let encoding = msgpack::encode(to, event, MAX_DEPTH, SomeNil::Mark)?;
            if self.checks_all_events || encoding.is_doubtful() {
                msgpack::read_back::<T>(&to[start..], encoding, MAX_DEPTH, false)?;
            }
            if let Some(rollout) = &self.rollout {
                rollout.project(|types| &types.event, to, start)?;
            }
            Ok(())
        });
        &self.event
    }
}
