//! Host name verification: the certificate of the other side has to name its host.
//!
//! The host of a listed node is in the list. An unlisted node declares its own, which has to
//! resolve to the IP address of the connection. A client may use the certificate of any listed
//! node. The IP address of the connection always counts.

use ringraft_session::NodeId;

use crate::body::FrameBody;
use crate::conn::Conn;
use crate::net::Net;

impl<B: FrameBody> Net<B> {
    /// Whether the certificate on a connection may belong to the node `id`, which has declared
    /// this address. `NodeId::NONE` stands for a client. `None` while that address is looked up.
    pub(crate) fn is_certified(&mut self, conn: &Conn, id: NodeId, declared: &str) -> Option<bool> {
        if !conn.stream.is_named(id) {
            return Some(false);
        }
        let check = self.config.guard.host_check();
        let Some(check) = check.filter(|it| it.includes_accepted || conn.peer().is_some()) else {
            return Some(true);
        };
        let names = |host: &str| {
            conn.stream
                .certificate_passes(|it| (check.matches)(it, host))
        };
        let ip = conn.remote.ip().to_canonical();
        if names(&ip.to_string()) {
            return Some(true);
        }
        if id == NodeId::NONE {
            let listed = self.peers.iter().filter(|peer| peer.listed);
            let mut addresses = listed
                .map(|peer| &peer.address.name)
                .chain([&self.config.address]);
            return Some(addresses.any(|address| names(host_of(address))));
        }
        let known = self
            .peer(id)
            .filter(|peer| peer.listed || conn.peer().is_some());
        let is_named = names(host_of(known.map_or(declared, |peer| &peer.address.name)));
        if known.is_some() || !is_named {
            return Some(is_named);
        }
        let (resolver, waker) = (&self.config.resolver, self.waker());
        self.declared_names
            .resolves_to(declared, ip, resolver, waker, self.now)
    }
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}
