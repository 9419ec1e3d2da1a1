//! How a node starts, with a host of its own.

use std::net::TcpListener;
use std::sync::Arc;

use crate::admin::server::{Nodes, Server};
use crate::config::Config;
use crate::config::host::{HostConfig, Threads};
use crate::config::start::StartOptions;
use crate::error::StartError;
use crate::node::Node;
use crate::runtime::build;
use crate::runtime::connections::OnClient;
use crate::runtime::driver::Driver;
use crate::runtime::group::Handles;
use crate::runtime::listen::listen;
use crate::runtime::threads::HostThreads;
use crate::state_machine::StateMachine;

impl Node {
    /// Starts a node: opens its data directory or creates it, restores the state, listens on this member's address and starts the
    /// threads. Blocks while log and state are read. Returns before there is a leader; see [`wait_for_leader`](Node::wait_for_leader).
    ///
    /// # Errors
    /// [`StartError`]: the node does not run.
    pub fn start(config: Config, machine: impl StateMachine) -> Result<Self, StartError> {
        StartOptions::new().start(config, machine)
    }

    /// Starts a node like [`start`](Node::start), on a listener that the caller has bound. Its peers connect to this member's
    /// address in [`GroupConfig::members`](crate::GroupConfig::members). Blocks as long.
    ///
    /// # Errors
    /// As [`start`](Node::start).
    pub fn start_on(
        listener: TcpListener,
        config: Config,
        machine: impl StateMachine,
    ) -> Result<Self, StartError> {
        StartOptions::new().start_on(listener, config, machine)
    }

    fn started(handles: Handles, config: &Config, host: HostThreads, nodes: &Nodes) -> Self {
        let node = Self::new(handles, config, Some(host));
        nodes.add(config.group.id, &node);
        node
    }

    /// Starts a node whose stages run on the caller's thread, in [`Driver::poll`]. Only time limits, snapshots and transfers have
    /// threads of their own. [`HostConfig::threads`](crate::HostConfig::threads) is ignored: the node runs like one with
    /// [`Threads::Shared`], which states the requirements on user code. Blocks like [`start`](Node::start).
    ///
    /// # Errors
    /// As [`start`](Node::start).
    pub fn start_driven(
        config: Config,
        machine: impl StateMachine,
    ) -> Result<(Self, Driver), StartError> {
        StartOptions::new().start_driven(config, machine)
    }
}

impl StartOptions {
    /// [`Node::start`] with these options.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start(&self, config: Config, machine: impl StateMachine) -> Result<Node, StartError> {
        let config = config.checked()?;
        self.launch(|| listen(&config.host), &config, Box::new(machine))
    }

    /// [`Node::start_on`] with these options.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_on(
        &self,
        listener: TcpListener,
        config: Config,
        machine: impl StateMachine,
    ) -> Result<Node, StartError> {
        self.launch(|| Ok(listener), &config.checked()?, Box::new(machine))
    }

    fn launch(
        &self,
        listener: impl FnOnce() -> Result<TcpListener, StartError>,
        config: &Config,
        machine: Box<dyn StateMachine>,
    ) -> Result<Node, StartError> {
        let nodes = Arc::<Nodes>::default();
        let on_client = serve_clients(&config.host, &nodes);
        let (handles, host) = build::start(listener, (config, self), machine, on_client)?;
        Ok(Node::started(handles, config, host, &nodes))
    }

    /// [`Node::start_driven`] with these options.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_driven(
        &self,
        config: Config,
        machine: impl StateMachine,
    ) -> Result<(Node, Driver), StartError> {
        let mut config = config.checked()?;
        config.host.threads = Threads::Shared; // The embedder's thread is the one that is woken.
        let nodes = Arc::<Nodes>::default();
        let on_client = serve_clients(&config.host, &nodes);
        let (handles, host, driver) = build::start_driven(
            || listen(&config.host),
            (&config, self),
            Box::new(machine),
            on_client,
        )?;
        Ok((Node::started(handles, &config, host, &nodes), driver))
    }
}

/// Serves administration clients, unless the host is configured not to.
pub(crate) fn serve_clients(config: &HostConfig, nodes: &Arc<Nodes>) -> Option<OnClient> {
    let server = config
        .admin
        .then(|| Server::new(config.id, nodes.clone()))?;
    Some(Box::new(move |client| server.accept(client)))
}
