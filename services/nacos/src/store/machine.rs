//! The state machine: applies the changes in the order of the log, and tells those who wait for them.

use std::io;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use ringraft::{Batch, CapturedState, Entry, Service, StateDigest, StateMachine};
use serde::{Deserialize, Serialize};

use super::command::Change;
use super::{access, config, naming, raftcore, servers};
use crate::digest;

/// All that the servers have in common. A clone costs nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) config: config::State,
    pub(crate) naming: naming::State,
    pub(crate) data: raftcore::State,
    pub(crate) access: access::State,
    pub(crate) servers: servers::State,
}

impl State {
    /// Differs if the state does.
    pub(crate) fn digest(&self) -> u64 {
        let Self {
            config,
            naming,
            data,
            access,
            servers,
        } = self;
        digest::hash(&(config.digest(), naming.digest(), data.sum, access, servers))
    }
}

/// The state as this server has applied it, and those who wait for changes of it.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    state: RwLock<State>,
    pub(crate) listeners: config::Listeners,
}

impl Shared {
    /// The state now. Changes wait meanwhile: clone what takes long to read.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        // A panic in `apply` stops the node.
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Machine {
    shared: Arc<Shared>,
}

impl Machine {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.shared.state()
    }

    fn execute(&self, entry: &Entry<'_>, reply: &mut Vec<u8>) -> io::Result<()> {
        // An unreadable change has no answer, which its proposer reports.
        let Ok(change) = postcard::from_bytes(entry.command) else {
            return Ok(());
        };
        let time_ms = entry.time_us / 1_000;
        // Readers see a change before its answer is sent.
        let mut state = self
            .shared
            .state
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        match change {
            Change::Config(change) => {
                let (answer, news) = state.config.apply(change, time_ms);
                drop(state);
                self.shared.listeners.tell(&news);
                write(&answer, reply)
            }
            Change::Naming(change) => {
                let answer = state.naming.apply(change, time_ms);
                drop(state);
                write(&answer, reply)
            }
            Change::Datum(change) => {
                let answer = state.data.apply(change);
                write(&answer, reply)
            }
            Change::Access(change) => write(&state.access.apply(change), reply),
            Change::Server(change) => {
                state.servers.apply(change);
                write(&raftcore::Done::Done, reply)
            }
        }
    }
}

fn write(answer: &impl Serialize, reply: &mut Vec<u8>) -> io::Result<()> {
    postcard::to_io(answer, reply)
        .map(drop)
        .map_err(io::Error::other)
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.execute(&entry, reply)?;
        }
        Ok(())
    }

    /// Reads go to the shared state; this only awaits that it is new enough.
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let state = self.shared.state().clone();
        Ok(Box::new(move |to| {
            let mut to = io::BufWriter::new(to);
            postcard::to_io(&state, &mut to).map_err(io::Error::other)?;
            io::Write::flush(&mut to)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let state: State = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        *self
            .shared
            .state
            .write()
            .unwrap_or_else(PoisonError::into_inner) = state;
        self.shared
            .listeners
            .compare_all(&self.shared.state().config);
        Ok(())
    }

    fn digest(&self) -> io::Result<StateDigest> {
        Ok(StateDigest {
            version: digest::VERSION,
            value: self.shared.state().digest(),
        })
    }

    fn service(&self) -> Service {
        Service {
            name: "nacos",
            version: 1,
        }
    }
}
