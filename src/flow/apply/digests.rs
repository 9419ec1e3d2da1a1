//! Decides when the apply stage takes a digest: a hash of the state and one of the outputs, which
//! the nodes compare. All nodes have to choose the same entries without asking each other:
//!
//! - Under a light load: the last entry in each second of log time. A node that is many entries or
//!   seconds behind leaves these out, which costs only a comparison.
//! - Under a heavy load: an index that is a multiple of 1,024, if its log time is in another second
//!   than that of the multiple before.
//! - When nothing was applied for a while, the last entry. All nodes of an idle group end there,
//!   also one that has just started. This comes before the group quiesces, and no timer is left
//!   afterwards.

use std::io;
use std::sync::atomic::Ordering;

use ringbuf::Waker;
use storage::record::Record;

use crate::config::group::GroupConfig;
use crate::error::Fault;
use crate::flow::apply::{Apply, guard, here};
use crate::flow::shared::digests::OwnDigests;
use crate::types::{Index, StateDigest};
use crate::util::clock::micros;
use crate::wire::digest::OutputDigest;

const INTERVAL: u64 = 1024;
/// The most entries that are searched for the end of a second.
const MAX_SEARCHED: u64 = 256;
const SECOND_US: u64 = 1_000_000;
const NEVER: u64 = u64::MAX;

pub(crate) struct DigestTrigger {
    /// There is nothing to compare: neither a digest of the state, nor an output.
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
    pub(super) outputs_after: Index,
    network: Waker,
}

impl DigestTrigger {
    /// The first digest is due at once, and shows whether the state machine has any.
    pub(crate) fn new(config: &GroupConfig, applied: Index, network: Waker) -> Self {
        let before_quiescence_us = config.rest_after.map_or(NEVER, micros) / 4;
        Self {
            is_off: false,
            second: NEVER,
            seen: applied,
            due_us: 0,
            idle_us: before_quiescence_us.min(micros(config.election_timeout) / 2),
            has_state: true,
            outputs_after: applied,
            network,
        }
    }

    /// The next index after `applied` at which a batch has to end.
    #[inline]
    pub(super) fn next_digest_index(&self, applied: Index) -> Index {
        let mask = if self.is_off { u64::MAX } else { INTERVAL - 1 };
        (applied | mask).saturating_add(1)
    }

    pub(super) fn deadline_us(&self) -> u64 {
        self.due_us
    }
}

impl Apply {
    /// Takes a digest if the next entry begins a new second of log time. Returns the last entry of
    /// that entry's second, or `target`.
    #[inline]
    pub(super) fn digest_between_seconds(&mut self, target: Index) -> Result<Index, Fault> {
        let trigger = &self.digests;
        if trigger.is_off || target - self.applied > MAX_SEARCHED {
            return Ok(target);
        }
        // SAFETY: as in `apply_committed`; these entries are committed, and not applied yet.
        let slice = unsafe {
            self.reader
                .slice_in_place(self.applied + 1, target, u64::MAX)
        };
        let Some(slice) = slice else {
            return Ok(target);
        };
        let mut records = slice.records().map(|record| record.header);
        let second = records.next().map_or(0, |next| next.time_us / SECOND_US);
        let was_idle = trigger.seen == self.applied && trigger.due_us == NEVER;
        let is_recent = |last: Record<'_>| last.header.time_us / SECOND_US <= second + 1;
        if second != self.time_us / SECOND_US
            && !was_idle
            && slice.records().last().is_some_and(is_recent)
        {
            self.take_digest()?;
        }
        let end_us = (second + 1).saturating_mul(SECOND_US);
        let later = records.find(|header| header.time_us >= end_us);
        Ok(later.map_or(slice.last(), |header| header.index - 1))
    }

    /// A batch has ended at a digest index.
    #[cold]
    pub(super) fn reach_digest_index(&mut self) -> Result<(), Fault> {
        let second = self.time_us / SECOND_US;
        if std::mem::replace(&mut self.digests.second, second) == second {
            Ok(())
        } else {
            self.take_digest()
        }
    }

    /// Takes a digest when the state machine has become idle.
    #[inline]
    pub(super) fn digest_when_idle(&mut self, now_us: u64) -> Result<(), Fault> {
        if self.begins_to_compare() {
            self.digests.is_off = false;
            self.digests.due_us = now_us;
        }
        let trigger = &mut self.digests;
        let is_waiting = trigger.due_us != NEVER;
        if trigger.is_off || is_waiting && now_us < trigger.due_us {
            return Ok(());
        }
        if std::mem::replace(&mut trigger.seen, self.applied) != self.applied {
            trigger.due_us = now_us + trigger.idle_us;
        } else if is_waiting {
            trigger.due_us = NEVER;
            self.take_digest()?;
        }
        Ok(())
    }

    /// Whether a group without digests of its state has turned out to have outputs.
    #[inline]
    pub(super) fn begins_to_compare(&self) -> bool {
        self.digests.is_off && self.has_outputs()
    }

    #[inline]
    fn has_outputs(&self) -> bool {
        self.effects.feed.output_sum() != 0
            || self.shared.digests.has_peer_outputs.load(Ordering::Relaxed)
    }

    #[cold]
    fn take_digest(&mut self) -> Result<(), Fault> {
        let (state, index) = (self.digest_of_state()?, self.applied);
        let has_outputs = self.has_outputs();
        let trigger = &mut self.digests;
        if !trigger.has_state && !has_outputs {
            trigger.is_off = true;
            trigger.due_us = NEVER;
        }
        // Before the first entry each node has its own settings.
        if (state.is_some() || has_outputs) && index >= self.replays_to.max(1) {
            let outputs = OutputDigest {
                after: trigger.outputs_after,
                sum: self.effects.feed.output_sum(),
            };
            self.shared.digests.push(OwnDigests {
                index,
                state,
                outputs,
            });
            trigger.network.wake();
        }
        Ok(())
    }

    fn digest_of_state(&mut self) -> Result<Option<StateDigest>, Fault> {
        let (machine, index) = (here(&mut self.machine), self.applied);
        let mut digest = Err(io::ErrorKind::Unsupported.into());
        if self.digests.has_state {
            guard("digest", index, || digest = machine.digest())?;
        }
        match &mut digest {
            Ok(digest) => digest.value ^= self.effects.timers.digest(),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.digests.has_state = false
            }
            Err(error) => {
                let (node, group) = self.shared.ids();
                tracing::debug!(node, group, index, "state not compared: {error}");
            }
        }
        Ok(digest.ok())
    }
}
