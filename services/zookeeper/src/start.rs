//! Starts the node beneath a server, from the server's configuration.

use std::net::TcpListener;

use ringraft::{Guard, Member, Node, StartOptions, StateMachine};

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
    let mut node = node_config(&setup.config)?;
    node.host.listen = setup
        .wildcard_port
        .map(|port| net::all_addresses(port).to_string());
    node.host.guard = guard;
    setup.settings.timing.apply(&mut node);
    // The directory of a node knows its cluster.
    if setup.cluster_name != config::DEFAULT_NAME || !setup.config.has_node() {
        node.host.cluster.clone_from(&setup.cluster_name);
    }
    let options = match &setup.pod {
        Some(pod) => pod.start_options(),
        // A server that was alone has had the id 1, whatever `myid` says.
        None => (StartOptions::new().renumber(true)).follow_list(setup.follows_list),
    };
    let node = match setup.config.servers.is_empty() {
        // Only `ringraft` connects to a server that is alone, and there may be several on a machine.
        true => {
            let listener = TcpListener::bind("127.0.0.1:0").map_err(|error| error.to_string())?;
            let addr = listener.local_addr().map_err(|error| error.to_string())?;
            tracing::info!(
                "raft address for `ringraft admin` and `backup`: {addr}. It changes with each start, unless the configuration has a \
                 line server.1 and dataDir a file myid"
            );
            options.start_on(listener, node, machine)
        }
        false => options.start(node, machine),
    };
    node.map_err(|error| error.to_string())
}

pub(crate) fn node_config(config: &Config) -> Result<ringraft::Config, String> {
    let id = node_id(config.id);
    let mut members: Vec<Member> = config.servers.iter().map(ServerLine::member).collect();
    if members.is_empty() {
        members.push(Member::voter(id, "127.0.0.1:2888"));
    }
    let mut node = ringraft::Config::new(id, config.node_dir(), members);
    node.group.max_entry_bytes = node
        .group
        .max_entry_bytes
        .max(config.longest_request() + (64 << 10));
    Ok(node)
}
