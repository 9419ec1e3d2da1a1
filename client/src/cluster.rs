//! [`Cluster`]: the clients of many groups, which share one thread and one connection to each host.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use crate::client::{Client, Thread};
use crate::driven::Driven;
use crate::hub::Hub;
use crate::options::Options;
use crate::pending::Pending;

/// A Multi-Raft client, for any group on hosts that call `Host::serve`: cheap to clone, `Send` and
/// `Sync`. All groups share one thread, and one connection to each host.
///
/// Each group has its own session, order, leader and limits, so a stalled group delays no other.
/// Commands of different groups are not ordered.
///
/// It talks to one cluster only. The first host that is healthy for a group, or that answers a
/// request, decides which. From then on every group refuses the hosts of other clusters, also after
/// [`set_addresses`](Cluster::set_addresses). A cluster that was restored from a backup counts as
/// another cluster, even with the same name and addresses.
///
/// ```no_run
/// use ringraft_client::{Cluster, Options};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = Cluster::new(["10.0.0.1:8100", "10.0.0.2:8100", "10.0.0.3:8100"], &Options::new())?;
/// cluster.group(7).propose(b"set sky blue")?.wait()?;
/// for closing in cluster.close() {
///     closing.wait()?;
/// }
/// # Ok(()) }
/// ```
///
/// Dropping the last clone of the `Cluster` closes each group's client in the background, once that
/// client has no other clone.
#[derive(Clone)]
#[doc(alias("multiraft", "shard", "multi_raft"))]
pub struct Cluster(Arc<Handle>);

struct Handle {
    thread: Thread,
    clients: Mutex<BTreeMap<u32, Client>>,
}

impl Cluster {
    /// Creates a client of the hosts that serve at these addresses, each as `host:port`. List every
    /// host, or a name that resolves to all: the hosts do not tell each other's addresses. The
    /// client connects when a group has its first request.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn new(
        addresses: impl IntoIterator<Item: ToString>,
        options: &Options,
    ) -> io::Result<Self> {
        let (hub, poller, waker) = Hub::new(addresses, options)?;
        Ok(Self(Arc::new(Handle {
            thread: Thread::start(Driven::Many(Box::new(hub)), poller, waker)?,
            clients: Mutex::default(),
        })))
    }

    /// Returns the client of a group. Each call returns the same client, with the same session,
    /// until that client is [closed](Client::close). If no host serves the group, the client's
    /// requests end with [`UnknownGroup`](crate::Error::UnknownGroup).
    pub fn group(&self, group: u32) -> Client {
        let mut clients = self.clients();
        if let Some(client) = clients.get(&group).filter(|client| !client.is_closed()) {
            return client.clone();
        }
        let thread = self.0.thread.clone();
        let slot = thread.change(|driven| driven.hub().expect("made with a hub").add(group));
        let client = Client::on(thread, slot);
        clients.insert(group, client.clone());
        client
    }

    /// Like [`Client::set_addresses`], for all groups. List a new host before groups move to it.
    ///
    /// # Errors
    /// `InvalidInput` if there is no address, or one is invalid.
    pub fn set_addresses(&self, addresses: impl IntoIterator<Item: ToString>) -> io::Result<()> {
        self.0.thread.set_addresses(addresses)
    }

    /// [Closes](Client::close) the client of each group, and returns those requests.
    #[must_use = "wait for them before the process exits, or the sessions stay until they are evicted"]
    pub fn close(&self) -> Vec<Pending> {
        let clients = std::mem::take(&mut *self.clients());
        Vec::from_iter(clients.values().filter_map(|client| client.close().ok()))
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<u32, Client>> {
        self.0
            .clients
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.thread.release(|driven| {
            if let Some(hub) = driven.hub() {
                hub.close();
            }
        });
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster {{ groups: {} }}", self.clients().len())
    }
}
