//! The async handle of a typed service on one node.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use crate::builder::Builder;
use crate::error::{ShutdownError, StartError};
use crate::feed::{Position, SubscribeError};
use crate::node::stopped::Stopped;
use crate::node::{Consistency, Node};
use crate::session::{Request, SessionError, SessionLease, SharedSession};
use crate::state_machine::Filter;
use crate::typed::admission::Admission;
use crate::typed::app::App;
use crate::typed::blocking::on_thread;
use crate::typed::buffer::{keep, with_buffer};
use crate::typed::error::Error;
use crate::typed::format::decode;
use crate::typed::machine::machine;
use crate::typed::request::{client_command, client_query};
use crate::typed::shared_reader::SharedReader;
use crate::typed::watch::Watch;
use crate::types::Index;
use crate::util::inline_bytes::InlineBytes;

/// An [`App`] on one node: cheap to clone, `Send` and `Sync`. Clones share a
/// [session](Node::session). Its futures run on any runtime.
///
/// A request is retried for [`Builder::proposal_timeout`]. Dropping its future gives a command up,
/// which is then applied once or never.
pub struct Replica<A> {
    session: SharedSession,
    node: Node,
    /// `None`: the node runs another type than `A`, and checks the commands as those of a client.
    admission: Option<Arc<Admission<A>>>,
    reader: Arc<SharedReader>,
}

/// A command on its way to the session.
enum Prepared {
    Ready(InlineBytes),
    /// The request of a command that is not in force as far as this node has applied the log.
    Early(Vec<u8>),
}

/// The answer of an [`App`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply<T> {
    /// For a read, the last entry that it has seen. For a command, its entry, or a later one that
    /// has repeated it.
    pub index: Index,
    /// The value that the state has returned.
    pub value: T,
}

impl<T> Reply<T> {
    /// The position at which a [watch](Replica::watch) continues the state that a read has seen.
    pub fn position(&self) -> Position {
        Position::at(self.index + 1)
    }
}

impl<A: App> Replica<A> {
    /// Starts a node, as [`Builder::start`] does, on a thread of its own. `app` is the state before
    /// the first command of a new group. Requests wait for a leader.
    ///
    /// # Errors
    /// [`StartError`]: the node does not run.
    pub async fn start(builder: Builder, app: A) -> Result<Self, StartError> {
        let node = on_thread(move || builder.start(machine(app))).await?;
        Ok(Self::new(node))
    }

    /// The handle for a node that was started with [`machine`]. Its requests have the
    /// [timeout](Node::with_timeout) of `node`.
    pub fn new(node: Node) -> Self {
        let filter = node.command_filter().map(|it| it.machine.clone());
        let admission = filter.and_then(|it| (it as Arc<dyn Any + Send + Sync>).downcast().ok());
        // With the admission, `propose` seals its commands itself.
        let session = match admission {
            Some(_) => node.unfiltered().session(),
            None => node.session(),
        };
        Self {
            session,
            node,
            admission,
            reader: Arc::default(),
        }
    }

    /// Applies a command exactly once, on whichever node leads. The reply means that it is durable
    /// on a majority, and applied here. Commands that are in flight together may be applied in any
    /// order.
    ///
    /// # Errors
    /// [`Error::definitely_not_applied`] tells whether it may have been applied.
    pub fn propose<'a>(
        &'a self,
        command: &A::Command,
    ) -> impl Future<Output = Result<Reply<A::Reply>, Error>> + Send + use<'a, A> {
        let mut prepared = self.prepare(command);
        async move {
            if let Ok(Prepared::Early(request)) = &prepared {
                prepared = Box::pin(self.seal_when_caught_up(request)).await;
            }
            match &prepared {
                Ok(Prepared::Ready(command)) => {
                    typed(self.session.propose_inline(command.bytes()).await)
                }
                Ok(Prepared::Early(_)) => unreachable!("the second try is the last one"),
                Err(error) => Err(error.clone()),
            }
        }
    }

    #[inline]
    fn prepare(&self, command: &A::Command) -> Result<Prepared, Error> {
        let Some(admission) = &self.admission else {
            return client_command::<A>(command).map(|it| Prepared::Ready(InlineBytes::Long(it)));
        };
        with_buffer(|sealed| match admission.seal(command, 0, sealed) {
            Ok(()) => Ok(Prepared::Ready(keep(sealed))),
            Err(Error::NotInForce(_)) => client_command::<A>(command).map(Prepared::Early),
            Err(error) => Err(error),
        })
    }

    /// A node that has just started does not know the effective version yet.
    async fn seal_when_caught_up(&self, request: &[u8]) -> Result<Prepared, Error> {
        let admission = self.admission.as_ref().expect("it has refused the command");
        // Any query will do, and the machine refuses this one.
        let catch_up = |consistency| {
            self.session
                .read_framed(&[Request::PLAIN_HEADER], consistency)
        };
        catch_up(Consistency::Linearizable).await?;
        admission.note_replayed();
        if admission.is_new_group() {
            // The first leader appends the switch of versions as soon as all members are connected.
            catch_up(Consistency::Log).await?;
        }
        let mut sealed = Vec::new();
        (admission.seal_request(request, &mut sealed)).map_err(|refusal| refusal.error)?;
        Ok(Prepared::Ready(InlineBytes::Long(sealed)))
    }

    /// Answers a query from this node's state, once that has what `consistency` requires.
    ///
    /// # Errors
    /// [`Error`]. A read changes nothing, so it may always be repeated.
    pub fn read<'a>(
        &'a self,
        query: &A::Query,
        consistency: Consistency,
    ) -> impl Future<Output = Result<Reply<A::QueryReply>, Error>> + Send + use<'a, A> {
        let query = client_query::<A>(query, true);
        async move {
            let query = query.as_ref().map_err(Error::clone)?;
            typed(self.session.read_framed(query.bytes(), consistency).await)
        }
    }

    /// Returns a clone of this node's state, once that has what `consistency` requires. Use it for
    /// a long read: commands wait only for `clone`, and never change the clone.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn view(&self, consistency: Consistency) -> Result<Reply<A>, Error> {
        let other_type = || Error::Rejected("the node runs a state of another type".into());
        let ticket = self
            .admission
            .as_ref()
            .ok_or_else(other_type)?
            .views
            .ticket();
        let (index, _) = self
            .session
            .read_framed(&ticket.query(), consistency)
            .await?;
        Ok(Reply {
            index,
            value: ticket.take().ok_or_else(other_type)?,
        })
    }

    /// Follows the [events](super::Context::emit) after a position: that of [a
    /// read](Reply::position), or a stored one of an earlier watch on any node. Waits until this
    /// node has reached it.
    ///
    /// # Errors
    /// `Watch`: after `Compacted` or `OtherHistory`, read the state and watch from that reply.
    /// `Session`: the node has not caught up in time.
    pub async fn watch(&self, position: Position) -> Result<Watch<A>, Error> {
        let subscription = match self.node.subscribe_at(position) {
            Err(SubscribeError::Future { .. }) => {
                let caught_up = async { self.node.until_caught_up()?.await };
                let failed = |error| SessionError::Read(error).on(std::slice::from_ref(&self.node));
                caught_up.await.map_err(failed)?;
                self.node.subscribe_at(position)
            }
            subscription => subscription,
        };
        Ok(Watch::new(subscription?, self.reader.clone()))
    }

    /// Returns the lease of a session, for the holder of a lock. Let the reply of the grant name
    /// the [session](super::Context::session): after a partition this replica may have another one.
    /// The lease of any but its present session has ended.
    pub fn lease(&self, session: u64) -> SessionLease {
        self.session.lease(session)
    }

    /// The node, for its status, its members and a [port for clients](Node::serve).
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Completes when the node has stopped, with the fault if one has stopped it: see
    /// [`Node::stopped`].
    pub fn stopped(&self) -> Stopped {
        self.node.stopped()
    }

    /// Closes the session, so that its locks are free at once, and shuts the node down, also for
    /// the clones. It [first waits](SharedSession::close) for the holders of the lease. Without a
    /// majority the session expires later. Not for a simulated node: drop its replica.
    ///
    /// # Errors
    /// As [`Node::shutdown`], which it calls on a thread of its own.
    pub async fn shutdown(&self) -> Result<(), ShutdownError> {
        let (session, node) = (self.session.clone(), self.node.clone());
        let shut_down = move || {
            // The shutdown finishes the requests in flight.
            session.begin_close();
            node.shutdown()
        };
        on_thread(shut_down).await
    }
}

#[inline]
fn typed<T: DeserializeOwned>(
    reply: Result<(Index, InlineBytes), SessionError>,
) -> Result<Reply<T>, Error> {
    let (index, bytes) = reply?;
    let value = decode(bytes.bytes())?;
    Ok(Reply { index, value })
}

impl<A> Clone for Replica<A> {
    fn clone(&self) -> Self {
        Self {
            session: self.session.clone(),
            node: self.node.clone(),
            admission: self.admission.clone(),
            reader: self.reader.clone(),
        }
    }
}

impl<A> fmt::Debug for Replica<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Replica {{ {:?} }}", self.node)
    }
}
