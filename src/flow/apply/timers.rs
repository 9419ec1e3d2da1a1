//! Timers on the apply stage: the leader's apply stage proposes an entry for each timer that is due
//! (`state_machine/timers.rs`).
//!
//! The stage proposes the timers in waves, and begins a wave when all entries of the last wave are
//! applied. A leader that loses its proposals has lost its leadership too, and the next leader
//! begins anew. An entry that comes too early fires nothing, and is proposed again.

use std::io;
use std::sync::Arc;

use ringbuf::ManySender;

use crate::error::{Fault, StateMachineFailure};
use crate::flow::apply::state::{State, machine_fault};
use crate::flow::links::rings::{Control, Proposal};
use crate::flow::links::shared::Shared;

/// The most entries in a wave. A wave takes at most a quarter of the propose ring.
const MAX_WAVE_ENTRIES: usize = 1024;
/// The pause after the propose ring was full.
const RETRY_US: u64 = 1_000;
/// The longest sleep while a timer is pending: log time may be steered meanwhile.
const LONGEST_SLEEP_US: u64 = 60_000_000;

/// Why a state machine with files of its own cannot have timers.
pub(crate) const NOT_DURABLE: &str = "the state machine stores its state itself and sets timers, which each start would lose: \
                                      implement StateMachine::durable";

pub(crate) struct TimerProposer {
    propose: ManySender<Proposal>,
    /// The state has continued from the machine's own files, without a checkpoint.
    has_lost_timers: bool,
    /// Only on a leader with timers.
    wave: Option<Box<Wave>>,
}

#[derive(Default)]
struct Wave {
    /// Entries that were proposed and are not applied yet.
    in_flight: u32,
    due_us: u64,
}

impl TimerProposer {
    pub(crate) fn new(propose: ManySender<Proposal>, has_lost_timers: bool) -> Self {
        Self {
            propose,
            has_lost_timers,
            wave: None,
        }
    }

    pub(super) fn deadline_us(&self) -> u64 {
        self.wave.as_ref().map_or(u64::MAX, |wave| wave.due_us)
    }

    pub(super) fn end_leadership(&mut self) {
        self.wave = None;
    }

    /// Stops a node whose timers differ from the other nodes' timers.
    #[cold]
    pub(super) fn check(&self, state: &State) -> Result<(), Fault> {
        if !self.has_lost_timers {
            return Ok(());
        }
        let failure = StateMachineFailure::Error(Arc::new(io::Error::other(NOT_DURABLE)));
        Err(machine_fault("apply", state.applied(), failure))
    }

    /// Proposes the timers that are due. Returns their number.
    #[cold]
    pub(super) fn propose(&mut self, shared: &Shared, state: &mut State) -> usize {
        let applied_entries = std::mem::take(&mut state.effects_mut().timer_entries);
        let Self { propose, wave, .. } = self;
        if shared.apply.machine_term().is_none() || shared.is_stopping() {
            *wave = None;
            return 0;
        }
        let now_us = shared.clock.now_us();
        let wave = wave.get_or_insert_default();
        wave.in_flight = wave.in_flight.saturating_sub(applied_entries);
        wave.due_us = u64::MAX;
        if wave.in_flight > 0 {
            return 0;
        }
        let log_us = shared.consensus.log_time_us(now_us).unwrap_or(0);
        let mut pause_us = u64::MAX;
        let most = MAX_WAVE_ENTRIES.min(propose.gauge().capacity() / 4);
        for (due_us, key) in state.effects().timers.by_time().take(most) {
            let fill = |slot: &mut Proposal| {
                slot.kind = Control::Timer.into();
                slot.token = key;
                slot.is_large = false;
                slot.inline.clear();
            };
            pause_us = match delay_us(due_us, state.stamp().time_us, log_us) {
                0 if propose.try_send(fill).is_ok() => 0,
                0 => RETRY_US,
                delay_us => delay_us.min(LONGEST_SLEEP_US),
            };
            if pause_us > 0 {
                break;
            }
            wave.in_flight += 1;
        }
        if wave.in_flight == 0 {
            wave.due_us = now_us.saturating_add(pause_us);
        }
        wave.in_flight as usize
    }
}

/// The time until a timer is due. The last applied entry may be ahead of the log time that is
/// `reached_us`, but its time stands still: a delay measured from there would repeat.
fn delay_us(due_us: u64, applied_us: u64, reached_us: u64) -> u64 {
    if due_us <= applied_us {
        0
    } else {
        due_us.saturating_sub(reached_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_just_after_the_last_entry_needs_one_wake_up() {
        let delays = [9_000, 9_001].map(|due_us| delay_us(due_us, 9_000, 4_000));
        assert_eq!(delays, [0, 5_001]);
        assert_eq!(delay_us(9_001, 9_000, 4_000 + 5_001), 0);
    }
}
