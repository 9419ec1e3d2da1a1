//! Submits the backlogs of connections to the node (`clients/backlog.rs`), and resubmits those that
//! it has refused. So an election delays a client, and does not disconnect it.

use std::time::{Duration, Instant};

use common::clients::cut_off_with;
use common::outbox::may_resubmit;
use ringraft::Consistency;
use ringraft::error::{ProposeError, RequestError};

use super::{IGNORED, Server};
use crate::clients::connection::{Connection, Pending};
use crate::store::command::Command;

/// A refused request of this age ends its connection. The node waits as long for an outcome.
const RESUBMIT_TIMEOUT: Duration = Duration::from_secs(10);

impl Server {
    /// Submits the requests of a connection that are due, as far as the node has capacity.
    pub(super) fn submit_backlog(&mut self, connection: &mut Connection, at: usize) {
        while !connection.is_cut
            && let Some(request) = connection.backlog.due()
            && let Some(oldest) = connection.pending.front()
        {
            match self.submit_request(self.clients.id(at), oldest.kind, request) {
                Ok(()) => connection.backlog.advance(),
                Err(error) if may_resubmit(&error) => return self.clients.slots.retry_later(at),
                Err(error) => {
                    cut_off_with(connection.socket.peer, "its request has failed", error);
                    connection.is_closing = true;
                    connection.is_cut = true;
                }
            }
        }
    }

    /// Submits the `closeSession` that an ended connection has left behind. The C client may hang
    /// up right after that request, so that the reply to an earlier one fails.
    pub(super) fn submit_waiting_close(&mut self, connection: &Connection) {
        if connection.has_waiting_close
            && let Some(attached) = connection.attached()
        {
            let end = Command::End {
                session: attached.session,
                connection: attached.connection,
                xid: 0,
            };
            self.outbox.push(IGNORED, |out| end.write(out));
        }
    }

    /// Gives the refused backlogs their next attempt. The interval of the checks is the pause
    /// between two attempts.
    pub(super) fn rewind_refused(&mut self, has_leader: bool) {
        let timeout = self.settings.timing.request_timeout(RESUBMIT_TIMEOUT);
        self.clients
            .rewind_refused(has_leader, timeout, Instant::now());
    }

    fn submit_request(
        &mut self,
        tag: u64,
        kind: Pending,
        request: &[u8],
    ) -> Result<(), RequestError> {
        let queue = self.completions.id();
        if kind == Pending::Sync {
            self.node
                .read_to(queue, tag, request, Consistency::Linearizable)?;
        } else if self.outbox.reclaim_capacity(&self.node, queue) {
            self.outbox.push(tag, |out| out.extend_from_slice(request));
        } else {
            return Err(ProposeError::Busy.into());
        }
        Ok(())
    }
}
