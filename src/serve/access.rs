//! Who may use a port for clients that has no guard: a program on the node's machine, or on a
//! member's.

use std::io;
use std::time::Instant;

use net::channel::{Channel, ChannelError};
use net::{Allowlist, Guard};

use crate::config::open_ports::Port;

pub(super) struct Access {
    /// `None`: the port is open.
    allowlist: Option<Allowlist>,
}

impl Access {
    /// `peers_have_secret`: the raft port admits not even this machine without a key or a
    /// certificate, so this port does that only if it is told to.
    pub(super) fn new(
        guard: &Guard,
        allowlist: &Allowlist,
        peers_have_secret: bool,
    ) -> io::Result<Self> {
        let invalid = |problem| io::Error::new(io::ErrorKind::InvalidInput, problem);
        let is_open = Port::Serve.is_open(guard).map_err(invalid)?;
        if peers_have_secret && !guard.has_secret() && !is_open {
            return Err(invalid(
                "the node has a shared key or TLS, and its port for clients has neither. Give that \
                 port a key or certificates of its own with ServeOptions::guard, or admit anybody \
                 with Guard::open() or RINGRAFT_OPEN_PORTS=serve"
                    .into(),
            ));
        }
        let allowlist = (!is_open).then(|| allowlist.clone());
        Ok(Self { allowlist })
    }

    /// Whether the client that has connected at `since` may begin. `false` while names are looked
    /// up: ask again in a moment.
    pub(super) fn admits(&self, channel: &Channel, since: Instant) -> Result<bool, ChannelError> {
        let Some(allowlist) = self.allowlist.as_ref().filter(|_| !channel.is_guarded()) else {
            return Ok(true);
        };
        let ends = channel.ends();
        let ends = ends.map_err(|error| ChannelError::Lost(error.to_string()))?;
        match allowlist.contains(ends, since, Instant::now()) {
            Some(false) => Err(ChannelError::Refused(format!(
                "{} is not the machine of a member, and the port asks for no key. Give the port \
                 (ServeOptions::guard) and its clients a shared key or TLS, or admit anybody with \
                 Guard::open() or RINGRAFT_OPEN_PORTS=serve",
                ends.0.to_canonical()
            ))),
            decided => Ok(decided.is_some()),
        }
    }
}
