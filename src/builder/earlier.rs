//! The functions that programs of earlier releases start with. Each is a call of the [`Builder`].

use std::net::TcpListener;
use std::path::Path;

use crate::builder::{Builder, Group};
use crate::config::Config;
use crate::config::group::GroupConfig;
use crate::config::host::HostConfig;
use crate::config::start::StartOptions;
use crate::error::StartError;
use crate::host::Host;
use crate::node::Node;
use crate::runtime::driver::Driver;
use crate::state_machine::StateMachine;

/// Continues with the options that a program has in the earlier form.
impl From<Config> for Builder {
    fn from(config: Config) -> Self {
        Self::new(config)
    }
}

#[doc(hidden)]
impl Node {
    /// The earlier form of [`Node::builder`].
    ///
    /// # Errors
    /// As there.
    pub fn start(config: Config, machine: impl StateMachine) -> Result<Self, StartError> {
        Builder::from(config).start(machine)
    }

    /// The earlier form of [`Node::builder`] with [`Builder::listener`].
    ///
    /// # Errors
    /// As there.
    pub fn start_on(
        listener: TcpListener,
        config: Config,
        machine: impl StateMachine,
    ) -> Result<Self, StartError> {
        Builder::from(config).listener(listener).start(machine)
    }

    /// The earlier form of [`Node::builder`] with [`Builder::driven`].
    ///
    /// # Errors
    /// As there.
    pub fn start_driven(
        config: Config,
        machine: impl StateMachine,
    ) -> Result<(Self, Driver), StartError> {
        Builder::from(config).driven().start(machine)
    }
}

impl StartOptions {
    /// The earlier form of [`Node::builder`].
    ///
    /// # Errors
    /// As there.
    pub fn start(&self, config: Config, machine: impl StateMachine) -> Result<Node, StartError> {
        self.builder(config).start(machine)
    }

    /// The earlier form of [`Node::builder`] with [`Builder::listener`].
    ///
    /// # Errors
    /// As there.
    pub fn start_on(
        &self,
        listener: TcpListener,
        config: Config,
        machine: impl StateMachine,
    ) -> Result<Node, StartError> {
        self.builder(config).listener(listener).start(machine)
    }

    /// The earlier form of [`Node::builder`] with [`Builder::driven`].
    ///
    /// # Errors
    /// As there.
    pub fn start_driven(
        &self,
        config: Config,
        machine: impl StateMachine,
    ) -> Result<(Node, Driver), StartError> {
        self.builder(config).driven().start(machine)
    }

    fn builder(&self, config: Config) -> Builder {
        Builder {
            options: self.clone(),
            ..config.into()
        }
    }
}

#[doc(hidden)]
impl Host {
    /// The earlier form of [`Host::builder`].
    ///
    /// # Errors
    /// As there.
    pub fn start(config: HostConfig) -> Result<Self, StartError> {
        of_host(config).start()
    }

    /// The earlier form of [`Host::builder`] with [`Builder::listener`].
    ///
    /// # Errors
    /// As there.
    pub fn start_on(listener: TcpListener, config: HostConfig) -> Result<Self, StartError> {
        of_host(config).listener(listener).start()
    }

    /// The earlier form of [`Host::builder`] with [`Builder::driven`].
    ///
    /// # Errors
    /// As there.
    pub fn start_driven(config: HostConfig) -> Result<(Self, Driver), StartError> {
        of_host(config).driven().start()
    }

    /// The earlier form of [`Host::builder`] with [`Builder::listener`] and [`Builder::driven`].
    ///
    /// # Errors
    /// As there.
    pub fn start_driven_on(
        listener: TcpListener,
        config: HostConfig,
    ) -> Result<(Self, Driver), StartError> {
        of_host(config).listener(listener).driven().start()
    }

    /// The earlier form of [`Host::group`].
    ///
    /// # Errors
    /// As there.
    pub fn open(&self, group: GroupConfig, machine: impl StateMachine) -> Result<Node, StartError> {
        self.open_with(group, &StartOptions::new(), machine)
    }

    /// The earlier form of [`Host::group`].
    ///
    /// # Errors
    /// As there.
    pub fn open_with(
        &self,
        group: GroupConfig,
        options: &StartOptions,
        machine: impl StateMachine,
    ) -> Result<Node, StartError> {
        of_group(self, group, options).start(machine)
    }

    /// The earlier form of [`Host::group`] with [`Builder::backup`].
    ///
    /// # Errors
    /// As there.
    pub fn restore_group(
        &self,
        backup: impl AsRef<Path>,
        group: GroupConfig,
        options: &StartOptions,
        machine: impl StateMachine,
    ) -> Result<Node, StartError> {
        of_group(self, group, options).backup(backup).start(machine)
    }
}

fn of_host(host: HostConfig) -> Builder<Host> {
    let group = GroupConfig::new(0, Vec::new());
    Builder::new(Config { host, group })
}

fn of_group(host: &Host, group: GroupConfig, options: &StartOptions) -> Builder<Group> {
    let mut builder = host.group(group.id, Vec::new());
    (builder.config.group, builder.options) = (group, options.clone());
    builder
}
