//! Metrics and health of this server.

use monitoring::{Endpoint, Metrics, Registry, readiness};
use ringraft::Node;

/// Lets the endpoint answer for the node.
pub fn report(endpoint: &Endpoint, node: &Node) {
    let mut registry = Registry::default();
    let monitored = node.clone();
    let metrics = Metrics::new(move || vec![monitored.status()]);
    registry.register_collector(Box::new(metrics));
    let node = node.clone();
    endpoint.report(registry, move || readiness(&node));
}
