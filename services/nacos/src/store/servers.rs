//! The addresses at which clients and peers reach each server. A server announces its own after its
//! start: the lists of the others may be older.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(crate) clients: Arc<str>,
    /// For the other servers.
    pub(crate) raft: Arc<str>,
}

/// The addresses of a server, by its id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Change(pub(crate) u32, pub(crate) Addresses);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State(pub(crate) OrdMap<u32, Addresses>);

impl State {
    pub(crate) fn apply(&mut self, Change(id, addresses): Change) {
        self.0.insert(id, addresses);
    }
}
