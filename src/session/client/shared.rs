//! [`SharedSession`], the client that async tasks share. `mod.rs` has a map of a command's way.
//!
//! A command takes a sequence number, and joins the commands of other tasks in a run (`run.rs`). So
//! do reads, without a number. Under a steady load neither needs an allocation of its own.
//!
//! **A command takes a new number only if it is certain that the old number was not applied, and
//! never will be.** Otherwise the command could be applied under both numbers. That happens when
//! the session has ended, and the answer is `Expired`. If no attempt is in doubt, the command
//! starts again in a new session, and the caller notices nothing. Otherwise the caller gets
//! `Expired { in_doubt: true }`, because the new session would not recognise the command as a
//! retry. In a typed service, the session's tombstone (`state_machine/holders.rs`) removes the
//! doubt.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ringraft_session::NUMBERED_BYTES;

use crate::error::ProposeError;
use crate::node::{Consistency, Node};
use crate::request::token::Reply;
use crate::session::client::call::{Kind, NewCall};
use crate::session::client::dispatcher::Dispatcher;
use crate::session::client::error::SessionError;
use crate::session::client::keeper::{Closing, close_in_background};
use crate::session::client::lease::SessionLease;
use crate::session::client::opener::Opener;
use crate::session::client::requester::{Requester, framed};
use crate::session::client::run::Outcome;
use crate::session::client::time::Deadline;
use crate::session::client::timer;
use crate::session::client::wait::Await;
use crate::types::{Index, Term};
use crate::util::inline_bytes::InlineBytes;

/// A client session that tasks share, on any runtime: cheap to clone, with many commands in flight.
/// [`Node::session`] makes one. See the [module](crate::session).
///
/// ```no_run
/// # async fn f(node: ringraft::Node) -> Result<(), ringraft::session::SessionError> {
/// let session = node.session();
/// let for_another_task = session.clone();
/// let reply = session.propose(b"hello").await?;
/// println!("{:?} at index {}", reply.bytes, reply.index);
/// session.close().await?;
/// # Ok(()) }
/// ```
///
/// The commands and the reads of concurrent tasks travel together, and a lone one waits for
/// nothing. Commands that are in flight together may be applied in any order. At most
/// [`SessionLimits::window`](crate::session::SessionLimits::window) commands are in flight, counted
/// from the oldest one without an outcome. Further commands wait, in the order of their arrival.
///
/// Dropping a future gives its command up, and the command is then applied once or never. A future
/// that is kept but not polled blocks no other command either.
///
/// Dropping the last handle closes the session in the background. If no node reaches a leader
/// within the timeout, or all nodes stop before, the session stays until it expires or is evicted.
#[derive(Clone)]
pub struct SharedSession(Arc<Inner>);

struct Inner {
    /// These handles keep the nodes running.
    nodes: Vec<Node>,
    timeout: Duration,
    /// Each command has to pass the filter of its node's state machine, so none joins another.
    is_filtered: bool,
    dispatcher: Arc<Dispatcher>,
}

/// # Sessions
impl Node {
    /// Returns a session for all tasks of this process, in which each command is applied exactly
    /// once. The state machine must be wrapped in [`Sessions`](crate::session::Sessions). This call
    /// never blocks. Call it once, and clone the result.
    ///
    /// The first command opens the session, which then keeps itself alive. If the session still
    /// ends, for example during a partition, later commands go on in a new one. So the holder of a
    /// lock has to watch the session's [`lease`](SharedSession::lease). Each request is retried for
    /// [the timeout of this handle](Node::with_timeout).
    #[doc(alias = "exactly_once")]
    pub fn session(&self) -> SharedSession {
        SharedSession::new([self.clone()], self.timeout())
    }
}

impl SharedSession {
    /// Like [`Node::session`], for a process with several nodes of one group, such as a test. Each
    /// request tries the nodes in turn. It gives up after the timeout `limit`, or when all nodes
    /// have stopped.
    pub fn new(nodes: impl Into<Vec<Node>>, limit: Duration) -> Self {
        let nodes = nodes.into();
        let dispatcher = Arc::new_cyclic(|own| {
            Dispatcher::new(&nodes, limit, timer::start(own.clone(), nodes.len()))
        });
        Self(Arc::new(Inner {
            is_filtered: nodes.iter().any(Node::is_filtered),
            nodes,
            timeout: limit,
            dispatcher,
        }))
    }

    /// The id of the current session. It is 0 while no session is open: before the first command,
    /// between two sessions, and after [`close`](Self::close). A typed service keeps a session
    /// whose id was read, even if it is idle and holds nothing.
    pub fn id(&self) -> u64 {
        self.0.opener().name()
    }

    /// Applies `command` exactly once and returns the wrapped machine's answer. Retries on the
    /// nodes in turn, until the outcome is known or the timeout expires.
    ///
    /// The reply has the index of the command's entry, or of a later entry that has repeated the
    /// command. So a node that [has applied that index](crate::Node::until_applied) has applied the
    /// command.
    ///
    /// # Errors
    /// [`SessionError`] says whether the command was applied. The error is also `Refused(Busy)` if
    /// the window stays full until the timeout.
    pub async fn propose(&self, command: &[u8]) -> Result<Reply, SessionError> {
        self.0.propose(None, command).await.map(owned)
    }

    /// Like [`propose`](Self::propose), without an allocation for a short reply.
    #[cfg(feature = "typed")]
    pub(crate) fn propose_inline(
        &self,
        command: &[u8],
    ) -> impl Future<Output = Result<(Index, InlineBytes), SessionError>> {
        self.0.propose(None, command)
    }

    /// Like [`propose`](Self::propose), for a decision of the leader of `term`: see
    /// [`Node::propose_in_term`](crate::Node::propose_in_term).
    ///
    /// # Errors
    /// The errors of [`propose`](Self::propose). It also fails as soon as none of the nodes leads
    /// in `term`.
    pub async fn propose_in_term(&self, term: Term, command: &[u8]) -> Result<Reply, SessionError> {
        self.0.propose(Some(term), command).await.map(owned)
    }

    /// Like [`Session::read`](crate::session::Session::read). The reply also has the index of the
    /// state that has answered.
    ///
    /// # Errors
    /// [`SessionError::Read`], or `Stopped` after a fault.
    pub async fn read(
        &self,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Reply, SessionError> {
        self.0.read(&framed(query), consistency).await.map(owned)
    }

    /// Like [`read`](Self::read), for a query that begins with its header.
    #[cfg(feature = "typed")]
    pub(crate) fn read_framed(
        &self,
        request: &[u8],
        consistency: Consistency,
    ) -> impl Future<Output = Result<(Index, InlineBytes), SessionError>> {
        self.0.read(request, consistency)
    }

    /// Returns the lease of the session with the id `session`. Take that id from the state
    /// machine's grant of the lock ([`Entry::session`](crate::Entry::session)), and not from
    /// [`id`](Self::id): the session that got the lock may have ended since, and a new one may have
    /// followed. Only the current session has a valid lease. The lease of any other session has
    /// ended.
    pub fn lease(&self, session: u64) -> SessionLease {
        self.0.opener().lease(session)
    }

    /// Ends the lease and closes the session, also for the clones of this handle. Later commands
    /// get [`Closed`](SessionError::Closed), and reads go on. In an overloaded group, the request
    /// overtakes the commands that wait. If the close fails, or its future is dropped, it can be
    /// repeated.
    ///
    /// The close first waits for the holders of the lease. It waits until all [work under the
    /// lease](SessionLease::while_valid) is dropped, and so is each lease whose [remaining
    /// time](SessionLease::remaining) was read. It waits no longer than until the session could
    /// expire.
    ///
    /// # Errors
    /// The errors of [`Session::close`](crate::session::Session::close).
    pub async fn close(&self) -> Result<(), SessionError> {
        let (inner, opener) = (&*self.0, self.0.opener());
        let Some(closing) = opener.close() else {
            return Ok(());
        };
        let Closing {
            session,
            lease_state,
        } = closing.clone();
        if !lease_state.revoke(&inner.nodes).is_zero() {
            // The lease has holders, and the caller may be one of them: work under the lease, which
            // is dropped with this future now that the lease has ended. A background task then
            // completes the close.
            close_in_background(&inner.nodes, inner.at(), closing, inner.timeout);
            let deadline = Deadline::after(&inner.nodes, inner.timeout);
            let revoked = deadline.timeout(&inner.nodes, lease_state.until_revoked(&inner.nodes));
            let revoked = revoked.await.and_then(|it| it.ok_or(ProposeError::Stopped));
            revoked.map_err(|error| inner.explain(SessionError::Refused(error)))?;
        }
        let mut requester = Requester::<Await>::new(inner.nodes.clone(), inner.timeout, session);
        *requester.at.get_mut() = inner.at();
        requester.close().await.map_err(|it| inner.explain(it))?;
        opener.on_closed();
        Ok(())
    }

    /// Like [`close`](Self::close), for a shutdown. Blocks until the holders of the lease are gone,
    /// for the timeout at most. Then it starts the close, without waiting for the answer.
    #[cfg(feature = "typed")]
    pub(crate) fn begin_close(&self) {
        let (inner, opener) = (&*self.0, self.0.opener());
        let Some(closing) = opener.close() else {
            return;
        };
        let mut revoked = std::pin::pin!(closing.lease_state.until_revoked(&inner.nodes));
        crate::request::park::park_until(crate::util::clock::deadline(inner.timeout), |waker| {
            let mut context = std::task::Context::from_waker(waker);
            revoked.as_mut().poll(&mut context).is_ready().then_some(())
        });
        close_in_background(&inner.nodes, inner.at(), closing.clone(), inner.timeout);
    }
}

impl Inner {
    fn opener(&self) -> &Arc<Opener> {
        &self.dispatcher.opener
    }

    /// The position of the node that gets first attempts.
    fn at(&self) -> usize {
        self.dispatcher.context.requester.at()
    }

    /// Returns `error` as the caller of a request gets it.
    fn explain(&self, error: SessionError) -> SessionError {
        error.on(&self.nodes)
    }

    /// Takes a command through the steps of the map in `mod.rs`. Each pass of the loop uses one
    /// sequence number.
    async fn propose(
        &self,
        term: Option<Term>,
        command: &[u8],
    ) -> Result<(Index, InlineBytes), SessionError> {
        let deadline = Deadline::after(&self.nodes, self.timeout);
        let error = loop {
            let mut session = self.opener().id();
            if session == 0 {
                // The futures of rare paths are boxed, which keeps the future of each call small.
                let opened = Box::pin(self.opener().open(deadline)).await;
                session = opened.map_err(|error| self.explain(error))?;
            }
            let ticket = poll_fn(|task| {
                let kind = self.kind_of(session, term, command);
                let mut call = NewCall::new(kind, command, deadline, task.waker());
                Poll::Ready(self.dispatcher.propose(&mut call))
            });
            let Some(ticket) = ticket.await else {
                continue;
            };
            match ticket.await {
                Outcome::Replied(index, reply) => return Ok((index, reply)),
                Outcome::Restart => {}
                Outcome::Failed(SessionError::Expired { in_doubt }) => {
                    self.opener().on_end(session);
                    if in_doubt {
                        break SessionError::Expired { in_doubt };
                    }
                }
                Outcome::Failed(error) => break error,
            }
            if deadline.left(&self.nodes).is_zero() {
                break SessionError::Refused(ProposeError::Busy);
            }
        };
        Err(self.explain(error))
    }

    #[inline]
    fn kind_of(&self, session: u64, term: Option<Term>, command: &[u8]) -> Kind {
        let limits = self.dispatcher.context.limits;
        if term.is_none() && !self.is_filtered && limits.admit(NUMBERED_BYTES + command.len()) {
            Kind::Commands { session }
        } else {
            Kind::Alone { session, term }
        }
    }

    /// Sends a query with its header. A read has no effect, so its own future repeats it.
    async fn read(
        &self,
        request: &[u8],
        consistency: Consistency,
    ) -> Result<(Index, InlineBytes), SessionError> {
        let context = &self.dispatcher.context;
        let deadline = Deadline::after(&self.nodes, self.timeout);
        let mut first_error = None;
        if consistency != Consistency::Log && context.limits.admit(request.len()) {
            let ticket = poll_fn(|task| {
                let mut call =
                    NewCall::new(Kind::Reads(consistency), request, deadline, task.waker());
                Poll::Ready(self.dispatcher.read(&mut call))
            });
            match ticket.await.await {
                Outcome::Replied(index, reply) => return Ok((index, reply)),
                Outcome::Failed(SessionError::Read(error)) => first_error = Some(error),
                Outcome::Failed(error) => return Err(error),
                Outcome::Restart => unreachable!("a read needs no session"),
            }
        }
        let read = (context.requester).read_framed(request, consistency, deadline, first_error);
        let Reply { index, bytes } = Box::pin(read).await?;
        Ok((index, InlineBytes::Long(bytes)))
    }
}

fn owned((index, bytes): (Index, InlineBytes)) -> Reply {
    let bytes = bytes.into_vec();
    Reply { index, bytes }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(closing) = self.opener().close() {
            close_in_background(&self.nodes, self.at(), closing, self.timeout);
        }
    }
}

impl fmt::Debug for SharedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedSession {}", self.0.opener().id())
    }
}
