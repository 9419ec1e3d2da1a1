//! The builder, which starts a node, a host or a group. `options.rs` has every option.

mod many;
mod options;
mod replicas;
#[cfg(test)]
mod tests;
mod tool;

use std::marker::PhantomData;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::admin::server::Nodes;
use crate::config::Config;
use crate::config::group::GroupConfig;
use crate::config::host::Threads;
use crate::error::StartError;
use crate::host::{Host, serve_clients};
use crate::node::Node;
use crate::node::backup;
use crate::runtime::build;
use crate::runtime::driver::Driver;
use crate::runtime::listen::listen;
use crate::state_machine::StateMachine;
use crate::types::{Index, Member, NodeId};

/// Starts a node, a host or a group, and has a method for every option.
///
/// ```no_run
/// # use ringraft::{Member, Node, NodeId, StateMachine};
/// # use ringraft::error::StartError;
/// # use std::time::Duration;
/// # fn f(members: Vec<Member>, machine: impl StateMachine) -> Result<(), StartError> {
/// let node = Node::builder(NodeId(1), "/var/lib/orders", members)
///     .cluster("orders")
///     .election_timeout(Duration::from_millis(300))
///     .start(machine)?;
/// # Ok(()) }
/// ```
///
/// | to run | begin with | its options |
/// |---|---|---|
/// | a node with one group | [`Node::builder`] | those of a host and of a group |
/// | a host for many groups | [`Host::builder`] | those of a host |
/// | a group on that host | [`Host::group`] | those of a group |
///
/// `start` checks each option and the relations between them, and names the option that it refuses.
/// An option in the wrong place does not compile:
///
/// ```compile_fail,E0599
/// # fn f(host: ringraft::Host) {
/// let group = host.group(7, Vec::new()).cluster("orders");
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing runs before `start`"]
#[doc(alias = "config")]
pub struct Builder<T = Node> {
    config: Config,
    listener: Option<TcpListener>,
    zone: Option<String>,
    /// The host on which a `Builder<Group>` starts.
    host: Option<Host>,
    backup: Option<PathBuf>,
    starts: PhantomData<fn() -> T>,
}

/// Marks the [`Builder`] of a group on a running host, from [`Host::group`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Group;

/// Marks the [`Builder`]s that have the options of a host.
pub trait HasHost {}
impl HasHost for Node {}
impl HasHost for Host {}

/// Marks the [`Builder`]s that have the options of a group.
pub trait HasGroup {}
impl HasGroup for Node {}
impl HasGroup for Group {}

/// # Start
impl Node {
    /// Prepares the start of node `id`, with one group and a host that ends with it.
    ///
    /// `data_dir` is created if it is missing, and is used by one process at a time. A relative
    /// path is resolved at the start.
    ///
    /// `members` are the initial members, 32 at most: give each of them the same list. The first
    /// start, with an empty directory, bootstraps the group with this list, and the directory keeps
    /// it. A later start dials the listed addresses too, and logs a warning if the members differ,
    /// unless they [follow the list](Builder::follow_list). An empty directory bootstraps nothing
    /// if a listed node belongs to a group that exists: the node then waits to be added.
    ///
    /// Ids and addresses are unique, and the other members must be able to connect to each address.
    /// A host name is resolved on a separate thread, each time that its node is dialed; a node
    /// whose name does not resolve counts as unreachable.
    ///
    /// With an empty list this node joins a group that exists, and needs [`addr`](Builder::addr)
    /// and, at its first start, [`cluster`](Builder::cluster). It waits until a leader adds it
    /// ([`Node::change_members`]).
    #[doc(alias("bootstrap", "join"))]
    pub fn builder(id: NodeId, data_dir: impl Into<PathBuf>, members: Vec<Member>) -> Builder {
        Builder::new(Config::new(id, data_dir, members))
    }
}

/// # Start
impl Host {
    /// Prepares the start of a host without groups, which the others reach at `addr` (`host:port`).
    /// All hosts have the same [`cluster`](Builder::cluster). `data_dir` is as for
    /// [`Node::builder`].
    pub fn builder(
        id: NodeId,
        data_dir: impl Into<PathBuf>,
        addr: impl Into<String>,
        cluster: impl Into<String>,
    ) -> Builder<Self> {
        Builder::new(Config::joining(id, data_dir, addr, cluster))
    }

    /// Prepares the start of this host's member of group `id`. `members` are as for
    /// [`Node::builder`].
    pub fn group(&self, id: u32, members: Vec<Member>) -> Builder<Group> {
        let (host, group) = (self.config().clone(), GroupConfig::new(id, members));
        Builder {
            host: Some(self.clone()),
            ..Builder::new(Config { host, group })
        }
    }
}

impl<T> Builder<T> {
    fn new(config: Config) -> Self {
        Self {
            config,
            listener: None,
            zone: None,
            host: None,
            backup: None,
            starts: PhantomData,
        }
    }

    /// Applies `options` to the group of `config`, for a simulation that starts the group itself.
    #[cfg(feature = "sim")]
    pub(crate) fn group_config(config: Config, options: impl FnOnce(Self) -> Self) -> GroupConfig {
        options(Self::new(config)).config.group
    }
}

/// # A node with one group
impl Builder<Node> {
    /// Starts the node: opens its data directory or creates it, restores the state, listens on this
    /// member's address and starts the threads. Blocks while log and state are read. Returns before
    /// there is a leader; see [`Node::wait_for_leader`].
    ///
    /// `machine` has to be empty, apart from what a node has applied to it: other data reaches no
    /// other member. To begin with existing data, see
    /// [`write_backup`](crate::offline::write_backup).
    ///
    /// # Errors
    /// [`StartError`]: the node does not run.
    pub fn start(self, machine: impl StateMachine) -> Result<Node, StartError> {
        let (config, nodes) = (self.config.checked()?, Arc::<Nodes>::default());
        let (handles, host) = build::start(
            || listen(self.listener, &config.host),
            &config,
            Box::new(machine),
            serve_clients(&config.host, &nodes),
        )?;
        let node = Node::new(handles, &config, Some(host));
        nodes.add(config.group.id, &node);
        Ok(node)
    }

    /// Creates the data directory from a backup of [`Node::export_snapshot`],
    /// [`write_backup`](crate::offline::write_backup) or `ringraft backup`, for a cluster that
    /// begins with it. Blocks until the whole state is copied, and returns the index of its last
    /// entry. Afterwards the node starts as usual.
    ///
    /// The listed members bootstrap the new cluster. **Restore the same backup on each of them,**
    /// with the same list, before it starts. A member that begins with another backup is refused by
    /// the others, which say why. The new cluster can have another name, and other members. Nodes
    /// of the old one are refused in the same way, and so are the positions of its subscribers. A
    /// backup has no holds.
    ///
    /// The terms of the new cluster begin at least 2^20 above those of the backup, so they go on
    /// rising as fencing tokens. Indexes continue from the backup. With
    /// [`Sessions`](crate::session::Sessions), the next entry ends all sessions of the backup.
    ///
    /// # Errors
    /// [`StartError`]: the backup is damaged or [of another group](Builder::backup_of_group), the
    /// directory has this group already or belongs to another node, or the disk is full. Nothing of
    /// the group was created.
    pub fn restore(&self, backup: impl AsRef<Path>) -> Result<Index, StartError> {
        backup::create_directory(backup.as_ref(), &self.config)
    }
}

/// # A host for many groups
impl Builder<Host> {
    /// Starts the host: locks its data directory, listens for its peers, and starts the threads.
    /// Blocks meanwhile.
    ///
    /// # Errors
    /// [`StartError`]: nothing runs, and directory and address are free.
    pub fn start(self) -> Result<Host, StartError> {
        Host::launch(self.listener, self.config.host, self.zone)
    }
}

/// # A group on a host
impl Builder<Group> {
    /// Opens the group: its log, its state, its place on the threads. Blocks while log and state
    /// are read; several threads can open groups at the same time, as [`Builder::start_all`] does.
    /// On the thread of a [`Driver`], the other groups wait meanwhile.
    ///
    /// The returned [`Node`] is this host's member of the group. Keep it: the group closes when its
    /// last handle is dropped, or by [`Node::shutdown`]. Then it can be opened again.
    ///
    /// `machine` has to be empty, apart from what a node has applied to it: other data reaches no
    /// other member. To begin with existing data, see
    /// [`write_backup`](crate::offline::write_backup).
    ///
    /// # Errors
    /// [`StartError`]: the group does not run. The other groups are not affected.
    pub fn start(self, machine: impl StateMachine) -> Result<Node, StartError> {
        let host = self.host.ok_or_else(|| StartError::Config {
            option: "host",
            problem: "the builder belongs to a TestCluster, which starts the group; return the \
                      builder without a call of `start`"
                .into(),
        })?;
        if let Some(backup) = self.backup {
            host.create_group(&backup, &self.config.group, &machine)?;
        }
        host.open_group(&self.config, Box::new(machine))
    }

    /// Lets this start create the group from a backup, while the other groups run. The rules of
    /// [`restore`](Builder::restore) apply. To replace a group, [delete](Host::delete_group) it
    /// first, and give the new one a higher [`generation`](Builder::generation).
    ///
    /// The start creates nothing if the backup is damaged, of another service or [of another
    /// group](Builder::backup_of_group), if the host has this group already, or if the disk is
    /// full. After another error the group is stored, and starts without this option.
    pub fn backup(mut self, path: impl AsRef<Path>) -> Self {
        self.backup = Some(path.as_ref().into());
        self
    }
}

/// # On your own thread
impl<T: HasHost> Builder<T> {
    /// Lets the stages run on a thread of yours, in [`Driver::poll`]: `start` then returns the
    /// driver too. Only timeouts, snapshots and transfers have threads of their own. It replaces
    /// [`threads`](Builder::threads) by [`Threads::Shared`], which states the requirements on user
    /// code. Call it after the other options.
    pub fn driven(mut self) -> Builder<(T, Driver)> {
        // The embedder's thread is the one that is woken.
        self.config.host.threads = Threads::Shared;
        Builder {
            listener: self.listener,
            zone: self.zone,
            ..Builder::new(self.config)
        }
    }
}

impl Builder<(Node, Driver)> {
    /// Starts the node, which runs while its driver is polled. Blocks while log and state are read.
    ///
    /// # Errors
    /// [`StartError`]: the node does not run.
    pub fn start(self, machine: impl StateMachine) -> Result<(Node, Driver), StartError> {
        let (config, nodes) = (self.config.checked()?, Arc::<Nodes>::default());
        let (handles, host, driver) = build::start_driven(
            || listen(self.listener, &config.host),
            &config,
            Box::new(machine),
            serve_clients(&config.host, &nodes),
        )?;
        let node = Node::new(handles, &config, Some(host));
        nodes.add(config.group.id, &node);
        Ok((node, driver))
    }
}

impl Builder<(Host, Driver)> {
    /// Starts the host, which runs until it is shut down or its driver is dropped.
    ///
    /// # Errors
    /// [`StartError`]: nothing runs, and directory and address are free.
    pub fn start(self) -> Result<(Host, Driver), StartError> {
        Host::launch_driven(self.listener, self.config.host, self.zone)
    }
}
