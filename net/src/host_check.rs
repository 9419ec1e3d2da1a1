//! Host name verification: the certificate of the other side has to name its host.
//!
//! The host of a listed node is in the list, and an unlisted node declares its own. A client may
//! use the certificate of any listed node. The IP address of the connection always counts. No name
//! is looked up, since that would block the poll.

use crate::conn::Conn;
use crate::net::Net;

impl<B: AsRef<[u8]>> Net<B> {
    /// Whether the certificate on a connection may belong to the node `id`, which has declared
    /// this address. The id 0 stands for a client.
    pub(crate) fn is_certified(&self, conn: &Conn, id: u64, declared: &str) -> bool {
        conn.stream.is_named(id) && self.names_host(conn, id, declared)
    }

    fn names_host(&self, conn: &Conn, id: u64, declared: &str) -> bool {
        let check = self.config.guard.host_check();
        let Some(check) = check.filter(|it| it.includes_accepted || conn.peer().is_some()) else {
            return true;
        };
        let names = |host: &str| {
            conn.stream
                .certificate_passes(|it| (check.matches)(it, host))
        };
        if names(&conn.remote.ip().to_canonical().to_string()) {
            return true;
        }
        if id == 0 {
            let listed = self.peers.iter().filter(|peer| peer.listed);
            let mut addresses = listed
                .map(|peer| &peer.address.name)
                .chain([&self.config.address]);
            return addresses.any(|address| names(host_of(address)));
        }
        let known = self
            .peer(id)
            .filter(|peer| peer.listed || conn.peer().is_some());
        names(host_of(known.map_or(declared, |peer| &peer.address.name)))
    }
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}
