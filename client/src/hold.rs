//! Named holds, which keep the log for a subscriber. Each node has its own, so a change goes to
//! every address.

use std::net::{SocketAddr, ToSocketAddrs};

use ringraft_session::Position;
use ringraft_session::wire::{Call, Hold, MAX_HOLD_NAME_BYTES};

use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Makes the node at each address keep the feed from a position on: at most `max_bytes` of log
    /// more than it would keep anyway. The hold lasts until [`release_hold`](Client::release_hold),
    /// across restarts of client and nodes. All clients share the names, of 1 to 48 bytes.
    ///
    /// Call it again from time to time with the stored position. A hold that is never moved keeps
    /// the last `max_bytes`; 0 releases it.
    ///
    /// **Blocks** while it resolves the names, and while it connects to each address, for about
    /// [`connection_timeout`](crate::Options::connection_timeout) at most.
    ///
    /// # Errors
    /// `HoldRefused`, for example beyond a node's `ServeOptions::max_hold_bytes`. `Unavailable`,
    /// `Refused` or `Failed` if a node has not stored it. The other nodes have the hold all the
    /// same.
    pub fn hold_log(&self, name: &str, from: Position, max_bytes: u64) -> Result<(), Error> {
        if !Hold::is_name(name) {
            let why = format!(
                "its name has {} bytes, and must have 1 to {MAX_HOLD_NAME_BYTES}",
                name.len()
            );
            return Err(Error::HoldRefused(why));
        }
        let call = Call::Hold(Hold {
            name,
            from,
            max_bytes,
        });
        let requests = (0..)
            .map_while(|index| self.address(index))
            .flat_map(|name| nodes_of(&name, name.to_socket_addrs().unwrap_or_default()))
            .map(|address| self.of_address(&address))
            .map(|client| {
                let client = client.map_err(|error| {
                    Error::Failed(format!("cannot open a further connection: {error}"))
                })?;
                client.request(|engine, promise| engine.call(promise, call))
            });
        let errors = Vec::from_iter(requests)
            .into_iter()
            .filter_map(|request| request.and_then(|it| it.wait()).err());
        // A caller may tolerate a node that is down, and must not miss a refusal for that.
        errors
            .min_by_key(|error| matches!(error, Error::Unavailable(_)))
            .map_or(Ok(()), Err)
    }

    /// Ends a hold on the node at each address, if it has one. **Blocks** like
    /// [`hold_log`](Client::hold_log).
    ///
    /// # Errors
    /// As there.
    pub fn release_hold(&self, name: &str) -> Result<(), Error> {
        self.hold_log(name, Position::at(1), 0)
    }
}

/// The nodes behind a name that has resolved to `found`. One node may have an address in both
/// families.
fn nodes_of(name: &str, found: impl IntoIterator<Item = SocketAddr>) -> Vec<String> {
    let (v4, v6): (Vec<_>, Vec<_>) = found.into_iter().partition(SocketAddr::is_ipv4);
    match &std::cmp::max_by_key(v6, v4, Vec::len)[..] {
        [] | [_] => vec![name.into()],
        several => several.iter().map(SocketAddr::to_string).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_several_nodes_stands_for_each() {
        let of =
            |found: &[&str]| nodes_of("all:1", found.iter().map(|it| it.parse().expect("valid")));
        assert_eq!(of(&[]), ["all:1"]);
        assert_eq!(of(&["127.0.0.1:1", "[::1]:1"]), ["all:1"]);
        assert_eq!(
            of(&["127.0.0.1:1", "[::1]:1", "127.0.0.2:1"]),
            ["127.0.0.1:1", "127.0.0.2:1"]
        );
    }
}
