//! Decides who gets in at the admin server.
//!
//! Probes and metrics are public. Any other command needs a client on this machine, the super user,
//! a verified certificate, or `admin.allowRemote`. A right on `/` does not count: by default every
//! client can give itself that right.

use common::clients::due;
use serde_json::json;

use super::Server;
use crate::admin::http::{self, FORBIDDEN, Request};
use crate::clients::connection::Connection;
use crate::config::MONITORING_WORDS;

const REFUSAL: &str = "Not authorized: this command is only for clients on the server's machine. Ask there, without a proxy and in HTTP/1.1, \
    send `Authorization: digest USER:PASSWORD` of the super user, \
    or set admin.allowRemote=true";

impl Server {
    /// Returns the response that refuses a command, if this client may not run it.
    pub(super) fn admin_refusal(
        &self,
        connection: &Connection,
        request: &Request<'_>,
        command: &str,
    ) -> Option<String> {
        let word = http::word(command)?;
        // Load balancers find the leader with `lead`.
        let is_public = MONITORING_WORDS.contains(&word) || word == "lead";
        if is_public || self.is_operator(connection, request) {
            return None;
        }
        if let Some(suppressed) = due("remote admin") {
            let client = connection.socket.peer;
            tracing::warn!(%client, suppressed, "admin command refused: {command}: {REFUSAL}");
        }
        let body = json!({ "command": command, "error": REFUSAL });
        Some(http::json_response(FORBIDDEN, "", &body))
    }

    fn is_operator(&self, connection: &Connection, request: &Request<'_>) -> bool {
        let is_super = || {
            let ids = request
                .credentials()
                .and_then(|(scheme, proof)| self.prove(connection, scheme, proof));
            ids.is_some_and(|ids| ids.iter().any(|id| &*id.scheme == "super"))
        };
        (connection.socket.is_local && !request.is_proxied)
            || self.settings.admin.allows_remote
            || connection.certified().is_some()
            || is_super()
    }
}
