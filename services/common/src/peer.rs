//! Finds out who is at the other end: a certain server, or a client on this machine.

use std::time::Duration;

pub use net::is_local;
use ringraft::NodeId;
use ringraft::admin::Client;
use ringraft::options::Guard;

/// Connects to the process at `addr`, if it answers within `limit` and has this id. Blocks.
///
/// The process may be of another cluster, or the caller itself if that listens already.
pub fn find(id: NodeId, addr: &str, guard: &Guard, limit: Duration) -> Option<Client> {
    let client = Client::connect(addr, guard, limit).ok()?;
    (client.node() == id).then_some(client)
}

/// Whether an HTTP request shows that a proxy has passed it on. A proxy on this machine does not
/// make its own clients local. `headers` are the names of the request's headers.
///
/// A plain `proxy_pass` of nginx adds no header, but speaks HTTP/1.0, unlike operators' tools.
pub fn is_proxied<'a>(is_http_1_0: bool, mut headers: impl Iterator<Item = &'a str>) -> bool {
    const OF_PROXIES: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];
    is_http_1_0 || headers.any(|name| OF_PROXIES.iter().any(|it| it.eq_ignore_ascii_case(name)))
}
