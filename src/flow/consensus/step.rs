//! A *step* is a call of the core, together with carrying out what the call has decided.
//!
//! Invariant: between two steps the core has no outputs. The rest of the stage can only read the
//! core ([`GuardedCore`]), so no code can make a call and forget its outputs.

use std::ops::Deref;

use crate::flow::consensus::Engine;
use crate::flow::consensus::log_sizes::LogSizes;
use crate::flow::links::rings::InBulk;
use crate::raft::{Core, Message};

/// The core, which only this file can change.
pub(super) struct GuardedCore(Core);

impl Deref for GuardedCore {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.0
    }
}

impl GuardedCore {
    pub(super) fn new(core: Core) -> Self {
        Self(core)
    }

    /// Makes a call that decides nothing, such as one that records a fact.
    #[inline]
    pub(super) fn update<T>(&mut self, call: impl FnOnce(&mut Core) -> T) -> T {
        let outputs = self.0.output_count();
        let result = call(&mut self.0);
        debug_assert_eq!(self.0.output_count(), outputs, "this call needs a step");
        result
    }
}

impl Engine {
    /// Calls the core, and carries out its decisions.
    #[inline]
    pub(super) fn step<T>(
        &mut self,
        now_us: u64,
        call: impl FnOnce(&mut Core, &LogSizes) -> T,
    ) -> T {
        self.step_then(now_us, call, |_, result| result)
    }

    /// A step in which `then` gets the result of the call before the decisions are carried out.
    #[inline]
    pub(super) fn step_then<T, U>(
        &mut self,
        now_us: u64,
        call: impl FnOnce(&mut Core, &LogSizes) -> T,
        then: impl FnOnce(&mut Self, T) -> U,
    ) -> U {
        let result = call(&mut self.core.0, &self.sizes);
        let result = then(self, result);
        self.act(now_us, None);
        result
    }

    /// The step for an append of the leader, whose records the decisions refer to.
    #[inline]
    pub(super) fn step_with_records(&mut self, now_us: u64, append: &Message, slot: &InBulk) {
        let own = self.life_cycle.own();
        let memberships = slot.records.memberships.iter();
        let memberships = Vec::from_iter(memberships.map(|one| (one.index, own.ids_of(one))));
        let core = &mut self.core.0;
        core.receive(now_us, slot.from, append, &memberships, &self.sizes);
        self.act(now_us, Some(slot));
    }

    fn act(&mut self, now_us: u64, received: Option<&InBulk>) {
        while let Some(output) = self.core.0.pop_output() {
            self.carry_out(now_us, output, received);
        }
        self.follow_core();
    }
}
