//! The async handle of a typed service in another process: a thin layer over `ringraft-client`.

use std::marker::PhantomData;
use std::{fmt, io};

use ringraft_client::{Cluster, Options, SessionLease};
use serde::de::DeserializeOwned;

use crate::feed::Position;
use crate::node::Consistency;
use crate::session::SessionError;
use crate::typed::app::App;
use crate::typed::error::Error;
use crate::typed::format::decode;
use crate::typed::replica::Reply;
use crate::typed::request::{client_command, client_query};
use crate::typed::watch::Watch;

/// A client of an [`App`] whose nodes have [a port](crate::Node::serve): cheap to clone, `Send` and
/// `Sync`. Clones share a connection, a session and a thread. Its futures run on any runtime.
///
/// The client finds the leader, and retries a request on any node for [`Options::timeout`]. A
/// request is sent when its future is first polled. Dropping the future after that does not cancel
/// a command.
///
/// Dropping the last clone, watch and lease [closes](Self::close) the client in the background.
pub struct Client<A> {
    client: ringraft_client::Client,
    app: PhantomData<fn(A)>,
}

impl<A: App> Client<A> {
    /// Creates a client of the nodes that serve at these addresses, each as `host:port`. List all
    /// nodes. The client connects in the background, and requests wait for the connection.
    ///
    /// # Errors
    /// `InvalidInput` if there is no address, or an address or an option is invalid. Otherwise the
    /// system has no further thread or descriptor.
    pub fn new(
        addresses: impl IntoIterator<Item: ToString>,
        options: &Options,
    ) -> io::Result<Self> {
        ringraft_client::Client::new(addresses, options).map(Self::on)
    }

    /// Returns the client of one group on hosts that call [`Host::serve`](crate::Host::serve). The
    /// clients of a `cluster` share a thread, and one connection to each host. Each call for a
    /// group returns a client with the same session, until that client is closed.
    pub fn of_group(cluster: &Cluster, group: u32) -> Self {
        Self::on(cluster.group(group))
    }

    /// Applies a command exactly once. The reply means that it is durable on a majority. Commands
    /// are applied in the order in which their futures are first polled.
    ///
    /// # Errors
    /// [`Error::definitely_not_applied`] tells whether it may have been applied.
    pub fn propose<'a>(
        &'a self,
        command: &A::Command,
    ) -> impl Future<Output = Result<Reply<A::Reply>, Error>> + Send + use<'a, A> {
        let command = client_command::<A>(command);
        async move {
            let pending = self.client.propose(&command?)?;
            typed(pending.await.map_err(of_command)?)
        }
    }

    /// Answers a query from the state of the connected node, once that has what `consistency`
    /// requires.
    ///
    /// # Errors
    /// [`Error`]. A read changes nothing, so it may always be repeated.
    pub fn read<'a>(
        &'a self,
        query: &A::Query,
        consistency: Consistency,
    ) -> impl Future<Output = Result<Reply<A::QueryReply>, Error>> + Send + use<'a, A> {
        let query = client_query::<A>(query, false);
        async move {
            let pending = self.client.read(query?.bytes(), for_port(consistency))?;
            typed(pending.await?)
        }
    }

    /// Follows the [events](super::Context::emit) after a position: that of [a
    /// read](Reply::position), or a stored one of an earlier watch. Waits until a node has
    /// answered. If that node fails later, the watch goes on at another one.
    ///
    /// # Errors
    /// `Watch`: after `Compacted` or `OtherHistory`, read the state and watch from that reply.
    /// `Client`: no node has answered.
    pub async fn watch(&self, position: Position) -> Result<Watch<A>, Error> {
        Watch::through_port(self.client.subscribe_at(position)).await
    }

    /// Returns the lease of a session, for the holder of a lock. Let the reply of the grant name
    /// the [session](super::Context::session): after a partition this client may have another one.
    /// The lease of any but its present session has ended.
    pub fn lease(&self, session: u64) -> SessionLease {
        self.client.lease(session)
    }

    /// Refuses further requests, also from clones, and closes the session after the pending
    /// commands, so that its locks are free at once. It [first
    /// waits](ringraft_client::Client::close) for the holders of the lease.
    ///
    /// # Errors
    /// The client was closed before, or no node has answered. The session then expires later.
    pub async fn close(&self) -> Result<(), Error> {
        self.client.close()?.await?;
        Ok(())
    }

    /// The client on bytes below this one, for its addresses, its node and holds of the log.
    pub fn untyped(&self) -> &ringraft_client::Client {
        &self.client
    }
}

impl<A> Client<A> {
    fn on(client: ringraft_client::Client) -> Self {
        let app = PhantomData;
        Self { client, app }
    }
}

fn typed<T: DeserializeOwned>(reply: ringraft_client::Reply) -> Result<Reply<T>, Error> {
    Ok(Reply {
        index: reply.index,
        value: decode(&reply.bytes)?,
    })
}

/// A command loses its reply by an eviction, which is transient as on a `Replica`. A read or a
/// watch loses it only by its length, and would lose it again.
fn of_command(error: ringraft_client::Error) -> Error {
    match error {
        ringraft_client::Error::ReplyLost => SessionError::NotKept.into(),
        other => other.into(),
    }
}

fn for_port(consistency: Consistency) -> ringraft_client::Consistency {
    use ringraft_client::Consistency as Port;
    match consistency {
        Consistency::Linearizable => Port::Linearizable,
        Consistency::Lease => Port::Lease,
        Consistency::BoundedStaleness { max_age, max_lag } => {
            Port::BoundedStaleness { max_age, max_lag }
        }
        Consistency::Stale => Port::Stale,
        Consistency::Log => Port::Log,
    }
}

impl<A> Clone for Client<A> {
    fn clone(&self) -> Self {
        Self::on(self.client.clone())
    }
}

impl<A> fmt::Debug for Client<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.client.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringraft_client::Error as Port;

    use super::*;

    #[test]
    fn each_error_of_the_port_keeps_its_outcome_and_says_whether_to_retry() {
        let cases = [
            (Port::Busy, true),
            (Port::Unavailable("no leader".into()), true),
            (Port::Unknown, true),
            (Port::Expired { in_doubt: false }, true),
            (Port::Expired { in_doubt: true }, true),
            (Port::Compacted { first: 9 }, true),
            (Port::OtherHistory, true),
            (Port::ReplyLost, false),
            (Port::TooLarge { max: 9 }, false),
            (Port::Refused("another key".into()), false),
            (Port::Failed("the query has panicked".into()), false),
            (Port::UnknownGroup { group: 9 }, false),
            (Port::Closed, false),
        ];
        for (cause, is_transient) in cases {
            let error = Error::from(cause.clone());
            assert_eq!(error.is_transient(), is_transient, "{cause}");
            let is_not_applied = cause.definitely_not_applied();
            assert_eq!(error.definitely_not_applied(), is_not_applied, "{cause}");
        }
        let evicted = of_command(Port::ReplyLost);
        assert!(evicted.is_transient() && !evicted.definitely_not_applied());
    }

    #[test]
    fn a_node_gets_the_consistency_that_the_caller_has_named() {
        let (max_age, max_lag) = (Duration::from_secs(3), 7);
        for consistency in [
            Consistency::Linearizable,
            Consistency::Lease,
            Consistency::BoundedStaleness { max_age, max_lag },
            Consistency::Stale,
            Consistency::Log,
        ] {
            assert_eq!(Consistency::from(for_port(consistency)), consistency);
        }
    }
}
