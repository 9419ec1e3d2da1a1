//! Brings the instances that a connection wants into the log
//! (`store/naming/connection_registrations.rs`).

use super::App;
use super::connections::connection::Connection;
use crate::error::Refusal;
use crate::store::naming::connection_registrations::{ConnectionId, ConnectionRegistration};
use crate::store::naming::service::ServiceKey;
use crate::store::naming::state::{Answer, Change};

/// Most proposals for one request. Each further one needs a concurrent deregistration on the same
/// connection.
const MAX_TRIES: usize = 16;

impl App {
    pub(crate) fn owner(&self, connection: u64) -> ConnectionId {
        let incarnation = self.connections.incarnation;
        ConnectionId {
            incarnation,
            connection,
        }
    }

    /// Proposes what a connection wants in a service now.
    ///
    /// # Errors
    /// As [`propose`](Self::propose). `tasks/connection_registrations.rs` then tries again, for as
    /// long as the connection is open.
    pub(crate) async fn register_by_connection(
        &self,
        connection: &Connection,
        service: &ServiceKey,
    ) -> Result<(), Refusal> {
        connection.wanted().in_flight += 1;
        let _in_flight = InFlight(self, connection);
        for _ in 0..MAX_TRIES {
            // Take the number and the desired instances under one lock, so that the highest number
            // has the latest instances.
            let registration = {
                let mut wanted = connection.wanted();
                wanted.sequence += 1;
                ConnectionRegistration {
                    owner: self.owner(connection.number),
                    sequence: wanted.sequence,
                    service: service.clone(),
                    claims: wanted.services.get(service).cloned().unwrap_or_default(),
                }
            };
            if self
                .propose(Change::RegisterByConnection(registration))
                .await?
                != Answer::Overtaken
            {
                return Ok(());
            }
        }
        Err(Refusal::down())
    }
}

/// Counts a proposal as in flight. On drop it asks `tasks/connection_registrations.rs` to check the
/// connection: the proposal may have failed or been cancelled, and a successful one may have
/// expired since.
struct InFlight<'a>(&'a App, &'a Connection);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.1.wanted().in_flight -= 1;
        self.0.connections.report_proposal(self.1.number);
    }
}
