//! Starts the node beneath a server, from the server's configuration.

use std::net::TcpListener;

use ringraft::options::Guard;
use ringraft::{Builder, Member, Node, StateMachine};

use crate::config::{self, Config, Setup};
use crate::protocol::server_line::{ServerLine, node_id};

/// Starts the node of this server.
pub(crate) fn start_node(setup: &Setup, machine: impl StateMachine) -> Result<Node, String> {
    start_guarded(setup, setup.peer_guard()?, machine)
}

/// [`start_node`] with the result of [`Setup::peer_guard`], for a caller that reloads it.
pub(crate) fn start_guarded(
    setup: &Setup,
    guard: Guard,
    machine: impl StateMachine,
) -> Result<Node, String> {
    let mut node = node_builder(&setup.config).guard(guard);
    if let Some(port) = setup.wildcard_port {
        node = node.listen(net::all_addresses(port).to_string());
    }
    node = setup.settings.timing.apply(node);
    setup.settings.timing.log();
    node = node.found_with_all(common::start::bootstraps_with_all()?);
    if let Some(version) = setup.settings.max_command_version {
        node = node.max_version(version);
    }
    // The directory of a node knows its cluster.
    if setup.cluster_name != config::DEFAULT_NAME || !setup.config.has_node() {
        node = node.cluster(&setup.cluster_name);
    }
    let node = match &setup.pod {
        Some(pod) => pod.apply(node),
        // A server that was alone has had the id 1, whatever `myid` says.
        None => node.renumber(true).follow_list(setup.follows_list),
    };
    let node = if setup.config.servers.is_empty() {
        // Only `ringraft` connects to a server that is alone, and there may be several on a
        // machine.
        let listener = TcpListener::bind("127.0.0.1:0").map_err(|error| error.to_string())?;
        let addr = listener.local_addr().map_err(|error| error.to_string())?;
        tracing::info!(
            "raft address for `ringraft admin` and `backup`: {addr}. It changes with each start, unless the configuration has a \
                 line server.1"
        );
        node.listener(listener).start(machine)
    } else {
        node.start(machine)
    };
    node.map_err(|error| error.to_string())
}

fn node_builder(config: &Config) -> Builder {
    let id = node_id(config.id);
    let mut members: Vec<Member> = config.servers.iter().map(ServerLine::member).collect();
    if members.is_empty() {
        members.push(Member::voter(id, "127.0.0.1:2888"));
    }
    let node = Node::builder(id, config.node_dir(), members);
    common::capacity::fit_log(node, max_entry_bytes(config))
        .max_entry_bytes(max_entry_bytes(config))
        .quick_restart(true)
}

/// The longest entry: a request with its header, and at least the library's default.
pub(crate) fn max_entry_bytes(config: &Config) -> usize {
    (config.longest_request() + (64 << 10)).max(1 << 20)
}
