//! Decides when the apply stage takes a digest: a hash of the state and one of the outputs, which
//! the nodes compare. All nodes have to choose the same entries without asking each other:
//!
//! - Under a light load: the last entry in each second of log time. A node that is many entries or
//!   seconds behind leaves these digests out, which costs only a comparison.
//! - Under a heavy load: an index that is a multiple of 1,024, if its log time is in another second
//!   than the log time of the multiple before.
//! - When nothing was applied for a while, the last entry. All nodes of an idle group end there,
//!   also a node that has just started. This digest comes before the group quiesces, and no timer
//!   is left afterwards.
//!
//! A digest of the state that is computed from a capture costs far more, and so has a schedule of
//! its own (`captured_digests.rs`).

use std::io;

use ringbuf::Waker;
use storage::record::Record;

use crate::config::group::GroupConfig;
use crate::error::Fault;
use crate::flow::apply::captured_digests::CapturedDigests;
use crate::flow::apply::state::State;
use crate::flow::links::context::StartState;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::digests::{Digests, OwnDigests};
use crate::flow::links::wakers::Wakers;
use crate::types::{Index, StateDigest};
use crate::util::clock::micros;
use crate::wire::digest::OutputDigest;

const INTERVAL: u64 = 1024;
/// The most entries that are searched for the end of a second.
const MAX_SEARCHED: u64 = 256;
const SECOND_US: u64 = 1_000_000;
const NEVER: u64 = u64::MAX;

pub(crate) struct DigestTrigger {
    /// There is nothing to compare here: neither `StateMachine::digest`, nor an output.
    is_off: bool,
    /// The log time of the last digest index, in seconds.
    second: u64,
    /// The applied index when the timer was set, or when it last expired.
    seen: Index,
    due_us: u64,
    /// The state machine is idle if it applies nothing for this long.
    idle_us: u64,
    /// False once the state machine has said that it has no digests.
    has_state: bool,
    /// The sum of the outputs begins after this entry.
    outputs_after: Index,
    /// Set if the machine captures its digests.
    captured: Option<Box<CapturedDigests>>,
    network: Waker,
    apply: Waker,
}

impl DigestTrigger {
    /// The first digest is due at once, and shows whether the state machine has any.
    pub(crate) fn new(config: &GroupConfig, start: &StartState, wakers: &Wakers) -> Self {
        let before_quiescence_us = config.rest_after.map_or(NEVER, micros) / 4;
        Self {
            is_off: false,
            second: NEVER,
            seen: start.meta.index,
            due_us: 0,
            idle_us: before_quiescence_us.min(micros(config.election_timeout) / 2),
            has_state: true,
            outputs_after: start.feed_records_after,
            captured: None,
            network: wakers.network.clone(),
            apply: wakers.apply.clone(),
        }
    }

    /// The next index after `applied` at which a batch has to end.
    #[inline]
    pub(super) fn next_digest_index(&self, applied: Index) -> Index {
        let mask = if self.is_off { u64::MAX } else { INTERVAL - 1 };
        (applied | mask).saturating_add(1)
    }

    pub(super) fn deadline_us(&self) -> u64 {
        let captured = self.captured.as_ref();
        self.due_us
            .min(captured.map_or(NEVER, |it| it.deadline_us()))
    }

    #[inline]
    pub(super) fn has_work(&self, digests: &Digests, state: &State) -> bool {
        self.begins_to_compare(digests, state)
            || self.captured.as_ref().is_some_and(|it| it.has_result())
    }

    #[cfg(feature = "sim")]
    pub(super) fn captured(&mut self) -> Option<&mut CapturedDigests> {
        self.captured.as_deref_mut()
    }

    /// Captures the state if that is due. Returns the last entry of the next batch, at most `last`.
    #[inline]
    pub(super) fn between_intervals(
        &mut self,
        shared: &Shared,
        state: &State,
        last: Index,
    ) -> Index {
        match &mut self.captured {
            Some(captured) => captured.before_batch(shared, state, last),
            None => last,
        }
    }

    /// The sum of the outputs begins anew after entry `index`.
    pub(super) fn restored(&mut self, index: Index) {
        self.outputs_after = index;
    }

    /// Takes a digest if the next entry begins a new second of log time. Returns the last entry of
    /// that entry's second, or `target`.
    #[inline]
    pub(super) fn between_seconds(
        &mut self,
        shared: &Shared,
        state: &mut State,
        target: Index,
    ) -> Result<Index, Fault> {
        let applied = state.applied();
        if self.is_off || target - applied > MAX_SEARCHED {
            return Ok(target);
        }
        // SAFETY: as in `apply_committed`; these entries are committed, and not applied yet.
        let slice = unsafe { state.reader().slice_in_place(applied + 1, target, u64::MAX) };
        let Some(slice) = slice else {
            return Ok(target);
        };
        let mut records = slice.records().map(|record| record.header);
        let second = records.next().map_or(0, |next| next.time_us / SECOND_US);
        let was_idle = self.seen == applied && self.due_us == NEVER;
        let is_recent = |last: Record<'_>| last.header.time_us / SECOND_US <= second + 1;
        if second != state.stamp().time_us / SECOND_US
            && !was_idle
            && slice.records().last().is_some_and(is_recent)
        {
            self.take_digest(shared, state)?;
        }
        let end_us = (second + 1).saturating_mul(SECOND_US);
        let later = records.find(|header| header.time_us >= end_us);
        Ok(later.map_or(slice.last(), |header| header.index - 1))
    }

    /// A batch has ended at a digest index.
    #[cold]
    pub(super) fn reach_index(&mut self, shared: &Shared, state: &mut State) -> Result<(), Fault> {
        let second = state.stamp().time_us / SECOND_US;
        if std::mem::replace(&mut self.second, second) == second {
            Ok(())
        } else {
            self.take_digest(shared, state)
        }
    }

    /// Takes the digests that are due by the time, and passes on one that was computed.
    #[inline]
    pub(super) fn poll(
        &mut self,
        shared: &Shared,
        state: &mut State,
        now_us: u64,
    ) -> Result<(), Fault> {
        self.when_idle(shared, state, now_us)?;
        if let Some(captured) = &mut self.captured
            && captured.poll(shared, state, now_us)
        {
            self.network.wake();
        }
        Ok(())
    }

    /// Takes a digest when the state machine has become idle.
    #[inline]
    fn when_idle(&mut self, shared: &Shared, state: &mut State, now_us: u64) -> Result<(), Fault> {
        if self.begins_to_compare(&shared.digests, state) {
            self.is_off = false;
            self.due_us = now_us;
        }
        let is_waiting = self.due_us != NEVER;
        if self.is_off || is_waiting && now_us < self.due_us {
            return Ok(());
        }
        if std::mem::replace(&mut self.seen, state.applied()) != state.applied() {
            self.due_us = now_us + self.idle_us;
        } else if is_waiting {
            self.due_us = NEVER;
            self.take_digest(shared, state)?;
        }
        Ok(())
    }

    /// Whether a group without digests of its state has turned out to have outputs.
    #[inline]
    fn begins_to_compare(&self, digests: &Digests, state: &State) -> bool {
        self.is_off && has_outputs(digests, state)
    }

    #[cold]
    fn take_digest(&mut self, shared: &Shared, state: &mut State) -> Result<(), Fault> {
        let (of_state, index) = (self.digest_of_state(shared, state)?, state.applied());
        let has_outputs = has_outputs(&shared.digests, state);
        if !self.has_state && !has_outputs {
            self.is_off = true;
            self.due_us = NEVER;
        }
        if (of_state.is_some() || has_outputs) && state.is_comparable() {
            let outputs = OutputDigest {
                after: self.outputs_after,
                sum: state.effects().feed.output_sum(),
            };
            let own = OwnDigests {
                index,
                state: of_state,
                outputs: Some(outputs),
            };
            shared.digests.push(state.writer(), own);
            self.network.wake();
        }
        Ok(())
    }

    fn digest_of_state(
        &mut self,
        shared: &Shared,
        state: &mut State,
    ) -> Result<Option<StateDigest>, Fault> {
        if !self.has_state {
            return Ok(None);
        }
        let mut digest = state.guard("digest", |machine| machine.digest())?;
        match &mut digest {
            Ok(digest) => digest.value ^= state.effects().timers.digest(),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.has_state = false;
                self.captured = CapturedDigests::start(shared, state, self.idle_us, &self.apply);
            }
            Err(error) => {
                let ((node, group), index) = (shared.ids(), state.applied());
                tracing::debug!(node, group, index, "state not compared: {error}");
            }
        }
        Ok(digest.ok())
    }
}

#[inline]
fn has_outputs(digests: &Digests, state: &State) -> bool {
    state.effects().feed.output_sum() != 0 || digests.has_peer_outputs()
}
