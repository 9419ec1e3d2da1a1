//! The client side of a session on nodes of this process: retries each command until its outcome is
//! known.
//!
//! [`Session`] blocks and [`AsyncSession`] is awaited. Both are a [`Client`], which is written
//! once, as futures: those of a `Session` block in [`Block`] and never return `Pending`.

use std::time::Duration;

use ringraft_session::{Answer, Request, Sequence, SequenceTracker};

use crate::node::{Consistency, Node};
use crate::session::error::SessionError;
use crate::session::keeper::Keeper;
use crate::session::lease::{Sending, SessionLease};
use crate::session::requester::{Requester, unexpected};
use crate::session::shared::SharedSession;
use crate::session::wait::{Await, Block, Wait, at_once};
use crate::types::Term;

/// A client session that sends one command at a time and blocks. See the [module](super).
#[derive(Debug)]
pub struct Session(Client<Block>);

/// A client session that sends one command at a time and is awaited, on any runtime. Most async
/// programs take [`Node::session`] instead: this one is for a process with several nodes of one
/// group, such as a test. Tasks can share it after [`into_shared`](Self::into_shared).
///
/// A future that is dropped gives its command up: it may have been applied, or may still be, until
/// a later command of this session is.
///
/// ```no_run
/// # async fn f(nodes: Vec<ringraft::Node>) -> Result<(), ringraft::session::SessionError> {
/// use std::time::Duration;
/// use ringraft::session::AsyncSession;
/// let mut session = AsyncSession::open(nodes, Duration::from_secs(10)).await?;
/// let answer = session.propose(b"hello").await?;
/// session.close().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct AsyncSession(Client<Await>);

impl Session {
    /// Opens a session on any of `nodes`, which must run a [`Sessions`](super::Sessions) machine.
    ///
    /// This call, and every later request, blocks and tries the nodes in turn for at most `limit`,
    /// or until all have stopped. `Duration::MAX`: without a limit.
    ///
    /// # Errors
    /// `Refused`: no session was opened. `Unknown`: one may have been; it stays unused until it is
    /// evicted.
    pub fn open(nodes: impl Into<Vec<Node>>, limit: Duration) -> Result<Self, SessionError> {
        at_once(Client::open(nodes.into(), limit)).map(Self)
    }

    /// The session's id.
    pub fn id(&self) -> u64 {
        self.0.tracker.session()
    }

    /// The nodes to try. Replace those that have stopped.
    pub fn nodes(&mut self) -> &mut Vec<Node> {
        &mut self.0.requester.nodes
    }

    /// Changes how long each later request is retried.
    pub fn set_limit(&mut self, limit: Duration) {
        self.0.requester.limit = limit;
    }

    /// Returns the sequence numbers, for a client that continues with many commands in flight.
    /// Ends the [keep-alives](Self::keep_alive_every).
    pub fn into_tracker(self) -> SequenceTracker {
        self.0.tracker
    }

    /// Applies `command` exactly once and returns the wrapped machine's answer. Blocks, and retries
    /// on the nodes in turn, until the outcome is known or the timeout expires.
    ///
    /// # Errors
    /// [`SessionError`] says whether the command was applied.
    pub fn propose(&mut self, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        at_once(self.0.propose(None, command))
    }

    /// Like [`propose`](Self::propose), for a decision of the leader of `term`: see
    /// [`Node::propose_in_term`].
    ///
    /// # Errors
    /// As [`propose`](Self::propose), and as soon as none of the nodes leads in `term`.
    pub fn propose_in_term(&mut self, term: Term, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        at_once(self.0.propose(Some(term), command))
    }

    /// Returns the wrapped machine's answer to a query. Blocks, and tries the nodes in turn, each
    /// for an equal share of the limit at most. A read does not keep the session alive, and works
    /// after its end.
    ///
    /// # Errors
    /// [`SessionError::Read`].
    pub fn read(&self, query: &[u8], consistency: Consistency) -> Result<Vec<u8>, SessionError> {
        at_once(self.0.read(query, consistency))
    }

    /// Keeps the session alive in the background, until it is dropped: each of its present nodes
    /// proposes a keep-alive now and once in each `interval`. Choose at most a third of
    /// [`SessionLimits::expire_after`](super::SessionLimits::expire_after). The session still
    /// expires if these nodes reach no leader for that long, but not because they are overloaded.
    ///
    /// Needs no thread and no runtime. Call it again after a change of [`nodes`](Self::nodes).
    pub fn keep_alive_every(&mut self, interval: Duration) {
        self.0.keep_alive_every(interval);
    }

    /// Returns the session's lease, for the holder of a lock. The session keeps itself alive from
    /// now on, unless it [does so](Self::keep_alive_every) already.
    pub fn lease(&mut self) -> SessionLease {
        self.0.lease()
    }

    /// Marks the session as used, so that it does not expire
    /// ([`SessionLimits::expire_after`](super::SessionLimits::expire_after)). Blocks like
    /// [`propose`](Self::propose).
    ///
    /// # Errors
    /// `Expired`: the session has ended. After other errors it may be kept.
    pub fn keep_alive(&mut self) -> Result<(), SessionError> {
        at_once(self.0.keep_alive())
    }

    /// Closes the session and frees its place in the table. Blocks like [`propose`](Self::propose).
    ///
    /// # Errors
    /// As [`propose`](Self::propose). A session that could not be closed is evicted in time.
    pub fn close(mut self) -> Result<(), SessionError> {
        at_once(self.0.close())
    }
}

impl AsyncSession {
    /// As [`Session::open`].
    ///
    /// # Errors
    /// As [`Session::open`].
    pub async fn open(nodes: impl Into<Vec<Node>>, limit: Duration) -> Result<Self, SessionError> {
        Client::open(nodes.into(), limit).await.map(Self)
    }

    /// The session's id.
    pub fn id(&self) -> u64 {
        self.0.tracker.session()
    }

    /// The nodes to try. Replace those that have stopped.
    pub fn nodes(&mut self) -> &mut Vec<Node> {
        &mut self.0.requester.nodes
    }

    /// Changes how long each later request is retried.
    pub fn set_limit(&mut self, limit: Duration) {
        self.0.requester.limit = limit;
    }

    /// Turns it into a session that tasks can share, with the same id, nodes, limit and
    /// [keep-alives](Self::keep_alive_every). No other session follows its end.
    pub fn into_shared(mut self) -> SharedSession {
        self.0.give_up_current();
        let Client {
            keeper,
            requester,
            tracker,
            window,
            ..
        } = self.0;
        SharedSession::of(requester, keeper, tracker.acked_below(), window)
    }

    /// As [`Session::propose`].
    ///
    /// # Errors
    /// [`SessionError`] says whether the command was applied.
    pub async fn propose(&mut self, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        self.0.propose(None, command).await
    }

    /// As [`Session::propose_in_term`].
    ///
    /// # Errors
    /// As [`Session::propose_in_term`].
    pub async fn propose_in_term(
        &mut self,
        term: Term,
        command: &[u8],
    ) -> Result<Vec<u8>, SessionError> {
        self.0.propose(Some(term), command).await
    }

    /// As [`Session::read`].
    ///
    /// # Errors
    /// [`SessionError::Read`].
    pub async fn read(
        &self,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Vec<u8>, SessionError> {
        self.0.read(query, consistency).await
    }

    /// As [`Session::keep_alive_every`].
    pub fn keep_alive_every(&mut self, interval: Duration) {
        self.0.keep_alive_every(interval);
    }

    /// As [`Session::lease`].
    pub fn lease(&mut self) -> SessionLease {
        self.0.lease()
    }

    /// As [`Session::keep_alive`].
    ///
    /// # Errors
    /// As [`Session::keep_alive`].
    pub async fn keep_alive(&mut self) -> Result<(), SessionError> {
        self.0.keep_alive().await
    }

    /// As [`Session::close`].
    ///
    /// # Errors
    /// As [`Session::close`].
    pub async fn close(mut self) -> Result<(), SessionError> {
        self.0.close().await
    }
}

/// Either kind of session.
#[derive(Debug)]
struct Client<W> {
    keeper: Keeper,
    requester: Requester<W>,
    tracker: SequenceTracker,
    /// The most commands that the group lets it have in flight.
    window: u32,
    /// The command in flight. Still set when the next one begins if its future was dropped.
    current: Option<Sequence>,
}

impl<W: Wait> Client<W> {
    async fn open(nodes: Vec<Node>, limit: Duration) -> Result<Self, SessionError> {
        let mut requester = Requester::new(nodes, limit, 0);
        let (keeper, window) = requester.open().await?;
        Ok(Self {
            tracker: SequenceTracker::new(keeper.session, window),
            keeper,
            requester,
            window,
            current: None,
        })
    }

    async fn read(&self, query: &[u8], consistency: Consistency) -> Result<Vec<u8>, SessionError> {
        Ok(self.requester.read(query, consistency).await?.bytes)
    }

    fn keep_alive_every(&mut self, interval: Duration) {
        self.keeper.start(&self.requester.nodes, Some(interval));
    }

    fn lease(&mut self) -> SessionLease {
        self.keeper.lease(&self.requester.nodes)
    }

    /// Brings the lease up to date with the outcome of a request.
    fn note<T>(&self, sent: Sending, outcome: &Result<T, SessionError>) {
        match outcome {
            Ok(_) => self.keeper.liveness.renew(sent, &self.requester.nodes),
            Err(SessionError::Expired { .. }) => self.keeper.liveness.end(),
            Err(_) => {}
        }
    }

    fn give_up_current(&mut self) {
        if let Some(given_up) = self.current.take() {
            self.tracker.ack(given_up);
        }
    }

    async fn propose(
        &mut self,
        term: Option<Term>,
        command: &[u8],
    ) -> Result<Vec<u8>, SessionError> {
        self.give_up_current();
        let Some(sequence) = self.tracker.allocate() else {
            let what = "the session was opened with a window of 0".to_owned();
            return Err(SessionError::UnexpectedAnswer(what));
        };
        self.current = Some(sequence);
        self.requester.term = term;
        self.requester
            .set_command(sequence, self.tracker.acked_below(), command);
        let sent = Sending::now(&self.requester.nodes);
        let answered = self.requester.retry().await;
        self.current = None;
        self.tracker.ack(sequence);
        let outcome = answered?.into_reply(self.tracker.session(), sequence);
        self.note(sent, &outcome);
        Ok(outcome?.bytes)
    }

    async fn keep_alive(&mut self) -> Result<(), SessionError> {
        let session = self.tracker.session();
        let acked_below = self.tracker.acked_below();
        let keep = Request::Keep {
            session,
            acked_below,
        };
        self.requester.acked_below = acked_below;
        let sent = Sending::now(&self.requester.nodes);
        let outcome = match Answer::decode(&self.requester.request(keep).await?.bytes) {
            Answer::Done => Ok(()),
            Answer::Expired | Answer::NotOwner => Err(SessionError::Expired { in_doubt: false }),
            other => Err(unexpected(other, &format!("keeping session {session}"))),
        };
        self.note(sent, &outcome);
        outcome
    }

    async fn close(&mut self) -> Result<(), SessionError> {
        self.keeper.liveness.end();
        self.requester.acked_below = self.tracker.acked_below();
        self.requester.close().await
    }
}
