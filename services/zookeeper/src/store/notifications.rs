//! Notifications from the state machine to the server: events of watches, and what became of
//! sessions.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use common::budget::{Budget, Charge};
use common::lock::Mutex;
use common::quota::Usage;
use ringraft::Index;

use crate::protocol::reconfiguration::Configured;
use crate::store::access_list::AccessList;
use crate::store::command::Password;
use crate::store::state::State;
use crate::store::watches::ConnectionId;

/// The highest default of `maxClientMemory`.
pub(crate) const CLIENT_MEMORY_BYTES: usize = 2 << 30;
/// The capacity that an empty list of news keeps.
const KEPT_NEWS: usize = 16 << 10;

#[derive(Debug)]
pub(crate) enum News {
    /// For a client: an event of a watch, if the client is among the `readers`.
    Event {
        to: ConnectionId,
        frame: Vec<u8>,
        readers: Arc<AccessList>,
        charge: Charge,
    },
    /// The budget had no capacity for an event of this connection, which has lost its watches.
    EventLost { to: ConnectionId },
    /// A session was opened, or connected anew. `connection` counts its connections.
    Connected {
        session: i64,
        timeout: i32,
        connection: u32,
        password: Password,
    },
    /// A session has ended.
    Ended { session: i64 },
    /// The servers of the ensemble have changed.
    Configured(Configured),
    /// The history that the sessions belong to; 0 if the state has none.
    History(u64),
    /// A snapshot of another server has replaced the state: events were lost.
    Replaced,
}

/// The state that a server and its state machine share.
#[derive(Clone)]
pub(crate) struct Shared(Arc<Inner>, Budget);

#[derive(Default)]
struct Inner {
    /// In the order of the entries that have caused them.
    news: Mutex<Vec<(Index, News)>>,
    has_news: AtomicBool,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
    figures: Figures,
    usage: Usage,
    exported: Mutex<Option<State>>,
}

/// The state in numbers, for operators.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    /// The last change that was applied.
    pub(crate) zxid: AtomicI64,
    pub(crate) nodes: AtomicU64,
    pub(crate) ephemerals: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) sessions: AtomicU64,
    pub(crate) watches: AtomicU64,
    /// The requests of this server that the quota has refused since the server last took the count.
    pub(crate) beyond_quota: AtomicU64,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.0.figures)
    }
}

impl Default for Shared {
    fn default() -> Self {
        Self::new(CLIENT_MEMORY_BYTES)
    }
}

impl Shared {
    pub(crate) fn new(client_memory_bytes: usize) -> Self {
        Self(Arc::default(), Budget::new(client_memory_bytes))
    }

    /// The memory for all clients of the server.
    pub(crate) fn budget(&self) -> &Budget {
        &self.1
    }

    /// Calls `wake` whenever there is news.
    pub(crate) fn on_news(&self, wake: impl Fn() + Send + Sync + 'static) {
        let _ = self.0.wake.set(Box::new(wake)); // There is one server.
    }

    pub(crate) fn figures(&self) -> &Figures {
        &self.0.figures
    }

    /// The size of the tree, and its quota.
    pub(crate) fn usage(&self) -> &Usage {
        &self.0.usage
    }

    /// Hands over the whole state.
    pub(crate) fn export(&self, state: State) {
        *self.0.exported.lock() = Some(state);
    }

    pub(crate) fn take_exported(&self) -> Option<State> {
        self.0.exported.lock().take()
    }

    /// Hands over news, before the reply to the request that has caused them.
    pub(crate) fn tell(&self, index: Index, news: &mut Vec<News>) {
        if news.is_empty() {
            return;
        }
        let mut all = self.0.news.lock();
        all.extend(news.drain(..).map(|news| (index, news)));
        drop(all);
        news.shrink_to(KEPT_NEWS);
        if !self.0.has_news.swap(true, Ordering::AcqRel)
            && let Some(wake) = self.0.wake.get()
        {
            wake();
        }
    }

    /// Takes all news into `into`, which is empty.
    pub(crate) fn take(&self, into: &mut Vec<(Index, News)>) {
        into.shrink_to(KEPT_NEWS);
        let has_news = &self.0.has_news;
        if has_news.load(Ordering::Acquire) && has_news.swap(false, Ordering::AcqRel) {
            let mut all = self.0.news.lock();
            std::mem::swap(&mut *all, into);
        }
    }
}
