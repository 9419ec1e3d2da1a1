//! Finds out who is at the other end: a certain server, or a client on this machine.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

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

/// Whether a connection from `peer` to this server's address `own` comes from this machine.
pub fn is_local(peer: IpAddr, own: IpAddr) -> bool {
    let peer = peer.to_canonical();
    // Not all of 127.0.0.0/8: the sidecar of a service mesh passes on the connections of other
    // machines from 127.0.0.6.
    peer == own.to_canonical() || peer == Ipv4Addr::LOCALHOST
}

/// Whether an HTTP request shows that a proxy has passed it on. A proxy on this machine does not
/// make its own clients local. `headers` are the names of the request's headers.
///
/// A plain `proxy_pass` of nginx adds no header, but speaks HTTP/1.0, unlike operators' tools.
pub fn is_proxied<'a>(is_http_1_0: bool, mut headers: impl Iterator<Item = &'a str>) -> bool {
    const OF_PROXIES: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];
    is_http_1_0 || headers.any(|name| OF_PROXIES.iter().any(|it| it.eq_ignore_ascii_case(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_from_this_machine_is_local() {
        for (ip, own, expected) in [
            ("127.0.0.1", "127.0.0.2", true),
            ("::1", "::1", true),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.2", true),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.2", "192.0.2.1", false),
            ("127.0.0.6", "192.0.2.1", false),
        ] {
            let found = is_local(ip.parse().unwrap(), own.parse().unwrap());
            assert_eq!(found, expected, "{ip}");
        }
    }
}
