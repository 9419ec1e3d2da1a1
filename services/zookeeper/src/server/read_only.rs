//! Read-only mode: a server without a leader answers the queries of clients that accept that
//! (`readonlymode.enabled`).
//!
//! A client keeps the id and the password of its last handshake. So a client with a session gets
//! the same ones back, and goes on with them when there is a leader again. Only a majority can say
//! that a session has expired.

use std::sync::atomic::Ordering;

use common::clients::cut_off;

use super::{Server, Taken};
use crate::clients;
use crate::clients::connection::{Attached, Connection, Phase};
use crate::protocol::records::{Code, op, reply_header};
use crate::store::command::Password;

/// The password of a session that was opened in read-only mode, and is in no log.
const NO_PASSWORD: Password = [0; 16];

impl Server {
    pub(super) fn connect_read_only(
        &mut self,
        connection: &mut Connection,
        at: usize,
        session: i64,
        password: &[u8],
        timeout: i32,
    ) {
        let leases = &self.clients.leases;
        let (session, password) = match Password::try_from(password) {
            _ if session == 0 => (self.clients.id(at) as i64 | i64::MIN, NO_PASSWORD),
            Ok(NO_PASSWORD) if session < 0 && !leases.has(session) => (session, NO_PASSWORD),
            Ok(password) if leases.has_password(session, &password) => (session, password),
            _ => {
                cut_off(
                    connection.socket.peer,
                    "its session cannot be verified without a leader",
                );
                connection.is_closing = true;
                return;
            }
        };
        // The connection has to end with the mode, also if that ends before the next check.
        self.alone_since.get_or_insert(self.now);
        connection.is_read_only = true;
        connection.phase = Phase::Connecting {
            knows_read_only: true,
            password,
        };
        clients::connected(connection, session, timeout);
        connection.phase = Phase::Up(Attached {
            session,
            connection: 0,
            updates: 0,
        });
    }

    /// Answers a request that needs the log. Only the end of a session that is in no log succeeds.
    pub(super) fn answer_read_only(
        &self,
        connection: &mut Connection,
        session: i64,
        xid: i32,
        operation: i32,
    ) -> Taken {
        if !connection.pending.is_empty() {
            return Taken::Later;
        }
        connection.is_closing = operation == op::CLOSE_SESSION;
        let code = if connection.is_closing && !self.clients.leases.has(session) {
            0
        } else {
            Code::NOT_READ_ONLY.0
        };
        let zxid = self.shared.figures().zxid.load(Ordering::Relaxed);
        connection.send_frame(|out| reply_header(out, xid, zxid, code));
        Taken::Yes
    }
}
