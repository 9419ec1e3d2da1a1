//! The other end of a connection, and whether it is on the server's machine.

use std::net::IpAddr;

use axum::http::{HeaderName, Request, Version};

/// The other end of a connection. Each request has it as an extension.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) ip: IpAddr,
    /// Whether the sender is on the server's machine. No header can make this true.
    pub(crate) is_local: bool,
}

impl Peer {
    /// `own` is the server's address in this connection.
    pub(crate) fn new(ip: IpAddr, own: IpAddr) -> Self {
        Self {
            ip: ip.to_canonical(),
            is_local: common::peer::is_local(ip, own),
        }
    }

    /// The peer of one request. A proxy on this machine does not make its own clients local.
    pub(crate) fn of_request<B>(mut self, request: &Request<B>) -> Self {
        let is_http_1_0 = request.version() == Version::HTTP_10;
        let headers = request.headers().keys().map(HeaderName::as_str);
        self.is_local = self.is_local && !common::peer::is_proxied(is_http_1_0, headers);
        self
    }
}
