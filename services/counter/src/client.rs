//! The state of a connection that its commands change, and the context in which they run.

use common::quota::Usage;
use ringraft::session::SessionMetrics;
use ringraft::{Consistency, Node};

use crate::access::{Access, Login};
use crate::errors::ErrorCounts;
use crate::limits::{ClientStats, Limits};
use crate::log_clock::LogClock;
use crate::machine::KeyCounts;
use crate::saves::Saves;
use crate::transaction::{Transaction, Watches};

/// The state of a client's session with this server.
#[derive(Debug)]
pub struct Client {
    pub id: u64,
    /// The client is on this machine.
    pub is_local: bool,
    pub resp3: bool,
    pub login: Login,
    pub name: Vec<u8>,
    /// Consistency of reads, set by `READMODE`.
    pub reads: Consistency,
    /// Set between `MULTI` and `EXEC`.
    pub transaction: Option<Transaction>,
    pub watches: Watches,
}

impl Client {
    /// Call this after a transaction was executed or discarded: no key is watched any longer.
    pub fn end_transaction(&mut self) {
        self.transaction = None;
        self.watches = Watches::default();
    }

    /// Returns to the state of a new connection, as `RESET` does. The id stays.
    pub fn reset(&mut self) {
        self.resp3 = false;
        self.login = Login::default();
        self.name = Vec::new();
        self.reads = Consistency::Linearizable;
        self.end_transaction();
    }

    /// Approximate memory use in bytes.
    pub fn memory(&self) -> usize {
        let queued = self.transaction.as_ref().map_or(0, Transaction::memory);
        self.name.capacity() + queued + self.watches.memory()
    }
}

impl Default for Client {
    fn default() -> Self {
        Self {
            id: 0,
            is_local: false,
            resp3: false,
            login: Login::default(),
            name: Vec::new(),
            reads: Consistency::Linearizable,
            transaction: None,
            watches: Watches::default(),
        }
    }
}

/// The parts of the server that the commands can access.
#[derive(Debug)]
pub struct Context<'a> {
    pub node: &'a Node,
    pub sessions: &'a SessionMetrics,
    pub key_counts: &'a KeyCounts,
    pub clock: &'a LogClock,
    pub usage: &'a Usage,
    pub saves: &'a Saves,
    pub errors: &'a ErrorCounts,
    pub clients: ClientStats,
    pub limits: &'a Limits,
    pub access: &'a Access,
    pub commands: u64,
    pub port: u16,
}
