//! The client side of a session on nodes of this process: retries each command until its outcome is
//! known.
//!
//! [`Session`] blocks and [`AsyncSession`] is awaited. Both are a [`Client`], which is written
//! once, as futures: those of a `Session` block in [`Block`] and never return `Pending`.
//!
//! A command whose answer is late may be slow or lost. The client finds out by a probe through each
//! node: a short request that follows the command into the log. It repeats the command only if a
//! probe has overtaken it.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ringraft_session::{Answer, Request, Sequence, SequenceTracker};

use crate::error::ProposeError;
use crate::node::Node;
use crate::request::pending::Pending;
use crate::request::room;
use crate::request::token::Reply;
use crate::util::clock::{deadline, time_left};

/// Probes are sent or checked so many times within the session's limit. An attempt that is lost
/// takes two of these rounds, so there is time for four.
const PROBE_ROUNDS: u32 = 8;
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// A client session that sends one command at a time and blocks. See the [module](super).
#[derive(Debug)]
pub struct Session(Client<Block>);

/// A client session that sends one command at a time and is awaited, on any runtime. See the
/// [module](super).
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

/// Why a session's request has no answer, and whether the command was applied.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionError {
    /// The session no longer exists, or a remote client has claimed it, so this attempt was not
    /// applied. Open a new session.
    Expired {
        /// An earlier attempt had no known outcome: the command may have been applied, at most
        /// once.
        in_doubt: bool,
    },
    /// The command was applied once, but its stored answer was evicted to make room for others.
    NotKept,
    /// The timeout expired and the outcome of at least one attempt is unknown. The command may
    /// still be applied, until a later command of this session is.
    Unknown,
    /// The command was not applied. Carries the reason for the last refusal.
    Refused(ProposeError),
    /// The answer makes no sense for this session (`TooOld`, `TooFar`, `Malformed`, or bytes that
    /// no `Sessions` machine writes). Two clients share the session, or the nodes run another state
    /// machine.
    UnexpectedAnswer(String),
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired { in_doubt: false } => {
                f.write_str("session expired: the command was not applied; open a new session")
            }
            Self::Expired { in_doubt: true } => f.write_str(
                "session expired: an earlier attempt may have applied the command; open a new session",
            ),
            Self::NotKept => f.write_str(
                "the command was applied once, but its answer was evicted (see SessionLimits::kept_bytes)",
            ),
            Self::Unknown => {
                f.write_str("outcome unknown: the time limit passed, and the command may have been applied")
            }
            Self::Refused(ProposeError::WouldDeadlock) => f.write_str(
                "not applied: this thread belongs to the node and would wait for itself; use the session on another thread, or an AsyncSession",
            ),
            Self::Refused(error) => write!(f, "not applied: {error}"),
            Self::UnexpectedAnswer(what) => write!(
                f,
                "unexpected answer: {what}; do two clients share the session, or do the nodes run without `Sessions`?"
            ),
        }
    }
}

/// Prints the message, so that a `main` that returns this error shows it.
impl fmt::Debug for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for SessionError {}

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
        at_once(Client::open(nodes.into(), limit, Block)).map(Self)
    }

    /// The session's id.
    pub fn id(&self) -> u64 {
        self.0.tracker.session()
    }

    /// The nodes to try. Replace those that have stopped.
    pub fn nodes(&mut self) -> &mut Vec<Node> {
        &mut self.0.nodes
    }

    /// Changes how long each later request is retried.
    pub fn set_limit(&mut self, limit: Duration) {
        self.0.limit = limit;
    }

    /// Returns the sequence numbers, for a client that continues with many commands in flight.
    pub fn into_tracker(self) -> SequenceTracker {
        self.0.tracker
    }

    /// Applies `command` exactly once and returns the wrapped machine's answer. Blocks, and retries
    /// on the nodes in turn, until the outcome is known or the timeout expires.
    ///
    /// # Errors
    /// [`SessionError`] says whether the command was applied.
    pub fn propose(&mut self, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        at_once(self.0.propose(command))
    }

    /// Marks the session as used, so that it does not expire
    /// ([`SessionLimits::expire_after`](super::SessionLimits::expire_after)). Call it from time to
    /// time while there are no commands. Blocks like [`propose`](Self::propose).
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
        Client::open(nodes.into(), limit, Await::default())
            .await
            .map(Self)
    }

    /// The session's id.
    pub fn id(&self) -> u64 {
        self.0.tracker.session()
    }

    /// The nodes to try. Replace those that have stopped.
    pub fn nodes(&mut self) -> &mut Vec<Node> {
        &mut self.0.nodes
    }

    /// Changes how long each later request is retried.
    pub fn set_limit(&mut self, limit: Duration) {
        self.0.limit = limit;
    }

    /// As [`Session::propose`].
    ///
    /// # Errors
    /// [`SessionError`] says whether the command was applied.
    pub async fn propose(&mut self, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        self.0.propose(command).await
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

/// The outcome of an attempt.
type Outcome = Result<Reply, ProposeError>;

/// How a client waits.
trait Wait {
    /// Whether this thread must not wait for `node`.
    fn would_deadlock(&self, node: &Node) -> bool;

    /// Waits for the outcome of a request to `node`. Returns the request after `limit`.
    fn outcome(
        &mut self,
        node: &Node,
        pending: Pending,
        limit: Duration,
    ) -> impl Future<Output = Result<Outcome, Pending>> + Send;

    /// Waits before the next attempt, which is on `node`.
    fn pause(&mut self, node: &Node, pause: Duration) -> impl Future<Output = ()> + Send;
}

/// Blocks the thread. Its futures are ready when they are first polled.
#[derive(Debug)]
struct Block;

impl Wait for Block {
    fn would_deadlock(&self, node: &Node) -> bool {
        node.refuses_wait()
    }

    async fn outcome(
        &mut self,
        _: &Node,
        pending: Pending,
        limit: Duration,
    ) -> Result<Outcome, Pending> {
        pending.wait_timeout(limit)
    }

    async fn pause(&mut self, _: &Node, pause: Duration) {
        std::thread::sleep(pause);
    }
}

/// The result of a future that blocks instead of being pending.
fn at_once<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("it blocks until it is ready"),
    }
}

/// Lets the node wake the task, also after a time.
#[derive(Default)]
struct Await {
    /// A pause of the node, and its length at most. It outlasts its request, because a new one
    /// costs an allocation and a lock.
    alarm: Option<(room::Wait, Duration)>,
}

impl fmt::Debug for Await {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Await")
    }
}

impl Wait for Await {
    fn would_deadlock(&self, _: &Node) -> bool {
        false
    }

    async fn outcome(
        &mut self,
        node: &Node,
        mut pending: Pending,
        limit: Duration,
    ) -> Result<Outcome, Pending> {
        let due = deadline(limit);
        // An alarm of an earlier request serves first, unless it would come too late.
        self.alarm.take_if(|(_, length)| limit < *length);
        loop {
            let is_own = self.alarm.is_none();
            let (alarm, _) = self
                .alarm
                .get_or_insert_with(|| (node.pause(time_left(due)), limit));
            let outcome = poll_fn(|context| match Pin::new(&mut pending).poll(context) {
                Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
                Poll::Pending => Pin::new(&mut *alarm).poll(context).map(|()| None),
            });
            if let Some(outcome) = outcome.await {
                return Ok(outcome);
            }
            self.alarm = None;
            if is_own {
                return Err(pending);
            }
        }
    }

    async fn pause(&mut self, node: &Node, pause: Duration) {
        self.alarm = None; // It belongs to the node that is left.
        node.pause(pause).await;
    }
}

/// Either kind of session.
#[derive(Debug)]
struct Client<W> {
    nodes: Vec<Node>,
    /// Position in `nodes` of the next one to try.
    at: usize,
    limit: Duration,
    tracker: SequenceTracker,
    /// The command in flight. Still set when the next one begins if its future was dropped.
    current: Option<Sequence>,
    /// The present request.
    bytes: Vec<u8>,
    wait: W,
}

/// The answer to a request, and whether an earlier attempt had no known outcome.
struct Answered {
    bytes: Vec<u8>,
    in_doubt: bool,
}

impl<W: Wait> Client<W> {
    async fn open(nodes: Vec<Node>, limit: Duration, wait: W) -> Result<Self, SessionError> {
        let mut client = Self {
            nodes,
            at: 0,
            limit,
            tracker: SequenceTracker::new(0, 0),
            current: None,
            bytes: Vec::new(),
            wait,
        };
        let answered = client.request(Request::Open).await?;
        match Answer::decode(&answered.bytes) {
            Answer::Opened { session, window } => {
                client.tracker = SequenceTracker::new(session, window);
                Ok(client)
            }
            other => Err(unexpected(other, "opening a session")),
        }
    }

    async fn propose(&mut self, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        if let Some(given_up) = self.current.take() {
            self.tracker.ack(given_up);
        }
        let Some(sequence) = self.tracker.allocate() else {
            let what = "the session was opened with a window of 0".to_owned();
            return Err(SessionError::UnexpectedAnswer(what));
        };
        self.current = Some(sequence);
        self.bytes.clear();
        self.tracker.encode(sequence, &mut self.bytes);
        self.bytes.extend_from_slice(command);
        let answered = self.retry().await;
        self.current = None;
        self.tracker.ack(sequence);
        let Answered {
            mut bytes,
            in_doubt,
        } = answered?;
        match Answer::decode(&bytes) {
            Answer::Applied(answer) => {
                bytes.truncate(answer.len());
                Ok(bytes)
            }
            Answer::NotKept => Err(SessionError::NotKept),
            Answer::Expired | Answer::NotOwner => Err(SessionError::Expired { in_doubt }),
            other => {
                let session = self.tracker.session();
                let request = format!("command {sequence} of session {session}");
                Err(unexpected(other, &request))
            }
        }
    }

    async fn keep_alive(&mut self) -> Result<(), SessionError> {
        let session = self.tracker.session();
        let acked_below = self.tracker.acked_below();
        let keep = Request::Keep {
            session,
            acked_below,
        };
        match Answer::decode(&self.request(keep).await?.bytes) {
            Answer::Done => Ok(()),
            Answer::Expired | Answer::NotOwner => Err(SessionError::Expired { in_doubt: false }),
            other => Err(unexpected(other, &format!("keeping session {session}"))),
        }
    }

    async fn close(&mut self) -> Result<(), SessionError> {
        let session = self.tracker.session();
        match Answer::decode(&self.request(Request::Close { session }).await?.bytes) {
            // `Expired`: an earlier attempt may have closed it.
            Answer::Done | Answer::Expired | Answer::NotOwner => Ok(()),
            other => Err(unexpected(other, &format!("closing session {session}"))),
        }
    }

    async fn request(&mut self, request: Request) -> Result<Answered, SessionError> {
        self.bytes.clear();
        request.encode(&mut self.bytes);
        self.retry().await
    }

    /// Sends `bytes` to the nodes in turn, until one answers.
    async fn retry(&mut self) -> Result<Answered, SessionError> {
        if self.nodes.iter().any(|node| self.wait.would_deadlock(node)) {
            return Err(SessionError::Refused(ProposeError::WouldDeadlock));
        }
        let deadline = deadline(self.limit);
        let mut pause = FIRST_PAUSE;
        let mut in_doubt = false;
        let mut stopped = 0; // Attempts in a row that found no running node.
        let mut overtaken = Vec::new();
        loop {
            let mut next = (self.at + 1) % self.nodes.len().max(1);
            let attempt = self.attempt(time_left(deadline), &mut next, &mut overtaken);
            let refused = match attempt.await {
                Ok(Reply { bytes, .. }) => return Ok(Answered { bytes, in_doubt }),
                Err(refused) => refused,
            };
            in_doubt |= !refused.definitely_not_applied();
            stopped = match refused {
                ProposeError::Stopped => stopped + 1,
                _ => 0,
            };
            let is_late = time_left(deadline) <= pause;
            let is_final = matches!(
                refused,
                ProposeError::TooLarge { .. } | ProposeError::ElectionOnly
            );
            if is_late || is_final || stopped > self.nodes.len() {
                return Err(if in_doubt {
                    SessionError::Unknown
                } else {
                    SessionError::Refused(refused)
                });
            }
            self.at = next;
            if let Some(next) = self.nodes.get(self.at) {
                self.wait.pause(next, pause).await;
            }
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Proposes `bytes` on the present node, and waits for `limit` at most. If a probe overtakes
    /// the attempt, the outcome is `Unknown`, and `next` becomes the position of the probe's node.
    /// The attempt then joins the `overtaken` ones, which may still be answered.
    async fn attempt(
        &mut self,
        limit: Duration,
        next: &mut usize,
        overtaken: &mut Vec<Pending>,
    ) -> Outcome {
        // The list may have become shorter, or empty.
        let node = self.nodes.get(self.at).ok_or(ProposeError::Stopped)?;
        let deadline = deadline(limit);
        let round = (self.limit / PROBE_ROUNDS).min(node.timeout() / 2);
        let mut pending = node.with_attempt_timeout(limit).propose(&self.bytes)?;
        let mut probes = Vec::new();
        loop {
            match self
                .wait
                .outcome(node, pending, round.min(time_left(deadline)))
                .await
            {
                Ok(outcome) => return outcome,
                Err(_) if time_left(deadline).is_zero() => return Err(ProposeError::Unknown),
                Err(unanswered) => pending = unanswered,
            }
            let faster = self.probe(&mut probes, time_left(deadline));
            if let Some(reply) = late_reply(overtaken) {
                return Ok(reply);
            }
            if let Some(at) = faster {
                *next = at;
                overtaken.push(pending);
                return late_reply(overtaken).ok_or(ProposeError::Unknown);
            }
        }
    }

    /// Keeps one probe in flight on each node. Returns the position of a node that has applied one.
    fn probe(&self, probes: &mut Vec<Option<Pending>>, limit: Duration) -> Option<usize> {
        let keep = Request::Keep {
            session: self.tracker.session(),
            acked_below: self.tracker.acked_below(),
        };
        let mut request = Vec::new();
        keep.encode(&mut request);
        probes.resize_with(self.nodes.len(), || None);
        for (at, (node, probe)) in self.nodes.iter().zip(probes).enumerate() {
            *probe = match probe.take().map(|probe| probe.wait_timeout(Duration::ZERO)) {
                Some(Ok(Ok(_))) => return Some(at),
                Some(Err(unanswered)) => Some(unanswered),
                Some(Ok(Err(_))) | None => node.with_attempt_timeout(limit).propose(&request).ok(),
            };
        }
        None
    }
}

/// Returns the reply to one of these attempts, and keeps those that still wait.
fn late_reply(attempts: &mut Vec<Pending>) -> Option<Reply> {
    for attempt in std::mem::take(attempts) {
        match attempt.wait_timeout(Duration::ZERO) {
            Ok(Ok(reply)) => return Some(reply),
            Ok(Err(_)) => {}
            Err(unanswered) => attempts.push(unanswered),
        }
    }
    None
}

fn unexpected(answer: Answer<'_>, request: &str) -> SessionError {
    SessionError::UnexpectedAnswer(format!("{answer:?} to {request}"))
}
