//! A *hold* keeps a node from compacting the log that a subscriber of the feed still needs. Holds
//! are not replicated: each node stores its own. So the client sends a change to every address,
//! each through a client that is pinned to that address.

use std::net::ToSocketAddrs;

use ringraft_session::Position;
use ringraft_session::wire::{Call, Hold, MAX_HOLD_NAME_BYTES};

use crate::client::Client;
use crate::error::Error;
use crate::names::nodes_of;

impl Client {
    /// Makes the node at each address keep the feed from a position on. A node keeps at most
    /// `max_bytes` of log more than it would keep anyway. The hold lasts until
    /// [`release_hold`](Client::release_hold), across restarts of the client and the nodes. A name
    /// has 1 to 48 bytes, and all clients share the names.
    ///
    /// Call it again from time to time with the stored position. A hold that is never moved keeps
    /// the last `max_bytes` of the log. A `max_bytes` of 0 releases the hold.
    ///
    /// In a [`Cluster`](crate::Cluster), the hosts without the group are skipped. A replica that is
    /// added later has no hold until the next call.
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
        let results = Vec::from_iter(requests)
            .into_iter()
            .map(|request| request.and_then(|it| it.wait()).map(drop));
        // Report the most serious result. A caller may tolerate `Unavailable` from a node that is
        // down, so that error must not hide another node's refusal. A host without the group counts
        // only if no host has the group.
        let urgency = |result: &Result<(), Error>| match result {
            Err(Error::UnknownGroup { .. }) => 3,
            Ok(()) => 2,
            Err(Error::Unavailable(_)) => 1,
            Err(_) => 0,
        };
        results.min_by_key(urgency).unwrap_or(Ok(()))
    }

    /// Ends a hold on the node at each address, if it has one. **Blocks** like
    /// [`hold_log`](Client::hold_log).
    ///
    /// # Errors
    /// As [`hold_log`](Client::hold_log).
    pub fn release_hold(&self, name: &str) -> Result<(), Error> {
        self.hold_log(name, Position::at(1), 0)
    }
}
