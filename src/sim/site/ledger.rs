//! The state machine of a site: a hash chain of everything that it has applied, which also tells
//! which history that is from.

use std::io;
use std::sync::Arc;

use storage::lock::Mutex;

use crate::sim::rng::{digest, mix};
use crate::state_machine::{Batch, CapturedState, SessionEnd, StateMachine};
use crate::types::{Index, StateDigest, Term};

/// A state. Two with the same `count` and `hash` have come from the same commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    /// Stands for the first entry of the log; 0 before it.
    pub(super) genesis: u64,
    pub(super) count: u64,
    pub(super) hash: u64,
}

impl State {
    fn encode(&self) -> Vec<u8> {
        let words = [self.genesis, self.count, self.hash];
        words.map(u64::to_le_bytes).concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let ([genesis, count, hash], []) = bytes.as_chunks() else {
            return None;
        };
        let [genesis, count, hash] = [*genesis, *count, *hash].map(u64::from_le_bytes);
        Some(Self {
            genesis,
            count,
            hash,
        })
    }
}

/// The states that a state machine has had since they were last taken.
#[derive(Clone, Debug, Default)]
pub(super) struct States(Arc<Mutex<Vec<State>>>);

impl States {
    fn push(&self, state: State) {
        let mut states = self.0.lock();
        states.push(state);
    }

    pub(super) fn take(&self) -> Vec<State> {
        std::mem::take(&mut *self.0.lock())
    }
}

pub(super) struct Ledger {
    state: State,
    states: States,
}

impl Ledger {
    pub(super) fn new(states: States) -> Self {
        let state = State::default();
        Self { state, states }
    }

    fn add(&mut self, what: u64, time_us: u64) {
        let state = &mut self.state;
        if state.genesis == 0 {
            state.genesis = mix(time_us).max(1);
        }
        state.count += 1;
        state.hash = mix(state.hash ^ what) ^ time_us;
        self.states.push(*state);
    }
}

impl StateMachine for Ledger {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.add(digest(entry.command), entry.time_us);
            reply.extend_from_slice(&self.state.encode());
        }
        Ok(())
    }

    fn new_term(&mut self, term: Term, _: Index, time_us: u64) {
        self.add(term, time_us);
    }

    /// Hashes the end of a session, so that session limits that differ between the nodes show.
    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        self.add(end.session, end.time_us);
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.state.encode());
    }

    fn digest(&self) -> io::Result<StateDigest> {
        let value = self.state.hash;
        Ok(StateDigest { version: 1, value })
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let bytes = self.state.encode();
        Ok(Box::new(move |out| out.write_all(&bytes)))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = [0; 24];
        from.read_exact(&mut bytes)?;
        self.state = State::decode(&bytes).expect("three numbers");
        self.states.push(self.state);
        Ok(())
    }
}
