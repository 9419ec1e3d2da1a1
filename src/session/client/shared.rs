//! A session that tasks share. Each command takes a number from the window. Its first attempt is a
//! plain proposal, which the session's timer watches, so a steady load needs no lock and no further
//! allocation. Only a command whose first attempt fails or is late gets a requester, which
//! runs in the background.
//!
//! The numbers go on when another session follows one that has ended, so only the id changes.

use std::cell::Cell;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringraft_session::{Answer, MAX_WINDOW, Sequence};

use crate::error::ProposeError;
use crate::node::{Consistency, Node};
use crate::request::pending::Pending;
use crate::request::token::Reply;
use crate::session::client::background::outcome_in_background;
use crate::session::client::error::SessionError;
use crate::session::client::in_flight::InFlight;
use crate::session::client::keeper::{Closing, close_in_background};
use crate::session::client::lease::SessionLease;
use crate::session::client::opener::Opener;
use crate::session::client::requester::{
    Answered, Requester, encode_command, probe_interval, propose,
};
use crate::session::client::time::{Backoff, Deadline};
use crate::session::client::timer::{NodeTimer, Timer};
use crate::session::client::wait::Await;
use crate::session::client::window::Window;
use crate::types::Term;

/// The longest time between two probes, whatever the limit is. A command whose first attempt is
/// lost holds its number for two of them.
const LONGEST_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A thread keeps a buffer of at most this size for its next command.
const KEEP_COMMAND_BYTES: usize = 128 << 10;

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
/// Commands that are in flight together may be applied in any order. Beyond
/// [`SessionLimits::window`](crate::session::SessionLimits::window) of them, counted from the oldest,
/// further ones wait their turn.
///
/// A future that is dropped gives its command up, which is then applied once or never. A future
/// that is kept and not polled may end with [`Unknown`](SessionError::Unknown) where a retry would
/// have told. Neither holds up the other commands.
///
/// Dropping the last handle closes the session in the background. If no node reaches a leader
/// within the limit, or all stop before, the session stays until it expires or is evicted.
#[derive(Clone)]
pub struct SharedSession(Arc<Inner>);

struct Inner {
    opener: Arc<Opener>,
    /// Makes the reads, and knows the node that has answered last.
    main: Requester<Await>,
    /// Made when the first session has told its window.
    commands: OnceLock<Commands>,
}

struct Commands {
    in_flight: Arc<InFlight>,
    timer: Arc<Timer>,
}

/// The number and the conditions of a command.
#[derive(Clone, Copy)]
struct Numbered {
    session: u64,
    sequence: Sequence,
    term: Option<Term>,
    deadline: Deadline,
}

/// # Sessions
impl Node {
    /// Returns a session for all tasks of this process, in which each command is applied exactly
    /// once. The state machine must be wrapped in [`Sessions`](crate::session::Sessions). Never blocks. Call
    /// it once, and clone the result.
    ///
    /// The first command opens the session, which then keeps itself alive. If it ends all the same,
    /// for example in a partition, the commands go on in a new one: the holder of a lock needs its
    /// [`lease`](SharedSession::lease). Each request is retried for
    /// [the timeout of this handle](Node::with_timeout).
    #[doc(alias = "exactly_once")]
    pub fn session(&self) -> SharedSession {
        SharedSession::new([self.clone()], self.timeout())
    }
}

impl SharedSession {
    /// Like [`Node::session`], for a process with several nodes of one group, such as a test. Each
    /// request tries the nodes in turn for at most `limit`, or until all have stopped.
    pub fn new(nodes: impl Into<Vec<Node>>, limit: Duration) -> Self {
        let main = Requester::new(nodes.into(), limit, 0);
        Self(Arc::new(Inner {
            opener: Arc::new(Opener::new(&main.nodes, limit)),
            main,
            commands: OnceLock::new(),
        }))
    }

    /// The id of the session that was opened last; 0 before the first command, and after
    /// [`close`](Self::close).
    pub fn id(&self) -> u64 {
        self.0.opener.id()
    }

    /// Applies `command` exactly once and returns the wrapped machine's answer. Retries on the
    /// nodes in turn, until the outcome is known or the limit has passed.
    ///
    /// The index is that of the command's entry, or of a later one that has repeated it. A node
    /// that [has applied it](crate::Node::until_applied) has the command.
    ///
    /// # Errors
    /// [`SessionError`] says whether the command was applied. `Refused(Busy)` also if the window
    /// stays full.
    pub async fn propose(&self, command: &[u8]) -> Result<Reply, SessionError> {
        self.0.propose(None, command).await
    }

    /// Like [`propose`](Self::propose), for a decision of the leader of `term`: see
    /// [`Node::propose_in_term`](crate::Node::propose_in_term).
    ///
    /// # Errors
    /// As [`propose`](Self::propose), and as soon as none of the nodes leads in `term`.
    pub async fn propose_in_term(&self, term: Term, command: &[u8]) -> Result<Reply, SessionError> {
        self.0.propose(Some(term), command).await
    }

    /// As [`Session::read`](crate::session::Session::read), with the index of the state that has answered.
    ///
    /// # Errors
    /// [`SessionError::Read`].
    pub async fn read(
        &self,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Reply, SessionError> {
        self.0.main.read(query, consistency).await
    }

    /// Like [`read`](Self::read), for a query that begins with its header.
    #[cfg(feature = "typed")]
    pub(crate) async fn read_framed(
        &self,
        request: &[u8],
        consistency: Consistency,
    ) -> Result<Reply, SessionError> {
        self.0.main.read_framed(request, consistency).await
    }

    /// Returns the lease of `session`, which keeps itself alive from now on. Take the id from the
    /// state machine's grant ([`Entry::session`](crate::Entry::session)), not from
    /// [`id`](Self::id): another session may have followed since. The lease of any but the present
    /// session has ended.
    pub fn lease(&self, session: u64) -> SessionLease {
        self.0.opener.lease(session)
    }

    /// Ends the lease and closes the session, also for the clones. Later commands get
    /// [`Closed`](SessionError::Closed), and reads go on. The request passes the commands that wait
    /// for an overloaded group. If it fails, or its future is dropped, it can be repeated.
    ///
    /// It first waits for the holders of the lease: until their
    /// [work](SessionLease::while_valid) is dropped, and each lease that has told its
    /// [remaining time](SessionLease::remaining), or until the session could expire.
    ///
    /// # Errors
    /// As [`Session::close`](crate::session::Session::close).
    pub async fn close(&self) -> Result<(), SessionError> {
        let Inner { opener, main, .. } = &*self.0;
        let Some(closing) = opener.close() else {
            return Ok(());
        };
        let Closing {
            session,
            lease_state,
        } = closing.clone();
        if !lease_state.revoke(&main.nodes).is_zero() {
            // The caller may be the holder's work, which is about to be dropped.
            close_in_background(&main.nodes, main.at(), closing, main.timeout);
            let deadline = Deadline::after(&main.nodes, main.timeout);
            let revoked = deadline.timeout(&main.nodes, lease_state.until_revoked(&main.nodes));
            let revoked = revoked.await.map_err(SessionError::Refused)?;
            revoked.ok_or(SessionError::Refused(ProposeError::Stopped))?;
        }
        let mut requester = Requester::<Await>::new(main.nodes.clone(), main.timeout, session);
        *requester.at.get_mut() = main.at();
        requester.close().await?;
        opener.on_closed();
        Ok(())
    }

    /// Like [`close`](Self::close), but blocks for the holders, and then only proposes the request.
    #[cfg(feature = "typed")]
    pub(crate) fn begin_close(&self) {
        let Inner { opener, main, .. } = &*self.0;
        let Some(closing) = opener.close() else {
            return;
        };
        let mut revoked = std::pin::pin!(closing.lease_state.until_revoked(&main.nodes));
        crate::request::park::park_until(crate::util::clock::deadline(main.timeout), |waker| {
            let mut context = std::task::Context::from_waker(waker);
            revoked.as_mut().poll(&mut context).is_ready().then_some(())
        });
        close_in_background(&main.nodes, main.at(), closing.clone(), main.timeout);
    }
}

impl Commands {
    fn new(main: &Requester<Await>, window: u32) -> Self {
        let window = Window::new(1, window.clamp(1, MAX_WINDOW) as usize);
        let in_flight = Arc::new(InFlight::new(window));
        let node_timers = main.nodes.iter().map(|node| {
            let interval = probe_interval(node, main.timeout).min(LONGEST_PROBE_INTERVAL);
            NodeTimer::new(node, main.timeout, interval)
        });
        let timer = Timer::new(in_flight.clone(), node_timers.collect());
        Self { in_flight, timer }
    }
}

impl Inner {
    async fn propose(&self, term: Option<Term>, command: &[u8]) -> Result<Reply, SessionError> {
        let Self { opener, main, .. } = self;
        let deadline = Deadline::after(&main.nodes, main.timeout);
        let mut has_waited = false;
        loop {
            // The boxes keep the future of a command small.
            let mut session = opener.id();
            if session == 0 {
                session = Box::pin(opener.open(deadline)).await?;
                has_waited = true;
            }
            let new = || Commands::new(main, opener.window());
            let commands = self.commands.get_or_init(new);
            let permit = match commands.in_flight.window.try_take() {
                Some(permit) => permit,
                None => {
                    has_waited = true;
                    let queued = Box::pin(deadline.timeout(&main.nodes, commands.timer.queue()));
                    queued.await.map_err(SessionError::Refused)?
                }
            };
            let numbered = Numbered {
                session,
                sequence: permit.sequence,
                term,
                deadline,
            };
            // The timer would come too late for a command with less time.
            let has_time = !has_waited || deadline.left(&main.nodes) > main.timeout / 2;
            match self.send(commands, &numbered, command, has_time).await {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => debug_assert!(
                    commands.in_flight.window.is_finished(numbered.sequence),
                    "command {} starts again, although it still has its number",
                    numbered.sequence
                ),
                Err(SessionError::Expired { in_doubt }) => {
                    opener.on_end(session);
                    if in_doubt {
                        return Err(SessionError::Expired { in_doubt });
                    }
                }
                Err(error) => return Err(error),
            }
            if deadline.left(&main.nodes).is_zero() {
                return Err(SessionError::Refused(ProposeError::Busy));
            }
            has_waited = true;
        }
    }

    /// `None`: the command has lost its number, and was not applied.
    async fn send(
        &self,
        commands: &Commands,
        numbered: &Numbered,
        command: &[u8],
        has_time: bool,
    ) -> Result<Option<Reply>, SessionError> {
        let (in_flight, sequence, at) = (&commands.in_flight, numbered.sequence, self.main.at());
        let Some(acked_below) = in_flight.acked_below_for(sequence) else {
            return Ok(None);
        };
        let node_timer = commands.timer.of_node(at).filter(|_| has_time);
        let mut first_attempt =
            node_timer.map(|it| numbered.propose_on(&it.node, acked_below, command));
        let token = first_attempt.iter().flatten().next().map(Pending::token);
        in_flight.begin(sequence, at, token);
        if let (Some(node_timer), Some(Ok(attempt))) = (node_timer, &mut first_attempt) {
            match commands.timer.outcome(node_timer, sequence, attempt).await {
                Some(Ok(reply)) if Answer::decode(&reply.bytes) == Answer::TooFar => {
                    first_attempt = None;
                }
                Some(Ok(reply)) => {
                    let in_doubt = false;
                    return numbered.outcome(in_flight, Answered { reply, in_doubt });
                }
                Some(Err(refused))
                    if refused.definitely_not_applied()
                        && in_flight.window.is_finished(sequence) =>
                {
                    return Ok(None);
                }
                Some(Err(failed)) => first_attempt = Some(Err(failed)),
                None => {}
            }
        }
        Box::pin(self.retry(in_flight, *numbered, command, at, first_attempt)).await
    }

    /// Sends a command until it has its answer, from the node at position `at` on.
    async fn retry(
        &self,
        in_flight: &Arc<InFlight>,
        numbered: Numbered,
        command: &[u8],
        at: usize,
        first_attempt: Option<Result<Pending, ProposeError>>,
    ) -> Result<Option<Reply>, SessionError> {
        let (in_flight, sequence) = (in_flight.clone(), numbered.sequence);
        let nodes = self.opener.nodes.clone();
        let mut requester = Requester::new(nodes, Duration::ZERO, numbered.session);
        *requester.at.get_mut() = at;
        requester.longest_probe_interval = LONGEST_PROBE_INTERVAL;
        (requester.term, requester.first_attempt) = (numbered.term, first_attempt);
        requester.set_command(sequence, sequence, command);
        // A number that was taken back may have a successor in its place.
        if !in_flight.window.is_finished(sequence) {
            in_flight.begin(sequence, at, None);
        }
        let retries = outcome_in_background(async move {
            let answered = numbered.retry(&in_flight, &mut requester).await;
            let outcome = answered.and_then(|answered| numbered.outcome(&in_flight, answered));
            in_flight.window.release(sequence);
            (outcome, requester.at())
        });
        let (outcome, answered_at) = retries.await;
        if answered_at != at {
            self.main.at.store(answered_at, Relaxed);
        }
        outcome
    }
}

impl Numbered {
    fn propose_on(
        &self,
        node: &Node,
        acked_below: Sequence,
        command: &[u8],
    ) -> Result<Pending, ProposeError> {
        thread_local!(static REQUEST: Cell<Vec<u8>> = const { Cell::new(Vec::new()) });
        let (mut request, header) = (REQUEST.take(), (self.sequence, acked_below));
        encode_command(&mut request, self.session, header, command);
        let attempt = propose(node, self.term, &request);
        if request.capacity() <= KEEP_COMMAND_BYTES {
            REQUEST.set(request);
        }
        attempt
    }

    /// If the group's window has shrunk since the session was opened, the command may have to wait
    /// there for older ones.
    async fn retry(
        &self,
        in_flight: &InFlight,
        requester: &mut Requester<Await>,
    ) -> Result<Answered, SessionError> {
        let mut backoff = Backoff::new();
        let mut in_doubt = false;
        loop {
            requester.timeout = self.deadline.left(&requester.nodes);
            let acked_below = in_flight.window.acked_below().min(self.sequence);
            requester.set_numbers(self.sequence, acked_below);
            let mut answered = match requester.retry().await {
                Err(_) if in_doubt => return Err(SessionError::Unknown),
                outcome => outcome?,
            };
            in_doubt |= answered.in_doubt;
            answered.in_doubt = in_doubt;
            if Answer::decode(&answered.reply.bytes) != Answer::TooFar {
                return Ok(answered);
            }
            requester.nodes[requester.at()]
                .pause(backoff.next_pause())
                .await;
            if self.deadline.left(&requester.nodes).is_zero() {
                let busy = SessionError::Refused(ProposeError::Busy);
                return Err(if in_doubt {
                    SessionError::Unknown
                } else {
                    busy
                });
            }
        }
    }

    /// `None`: the command has lost its number, and was not applied.
    #[inline]
    fn outcome(
        &self,
        in_flight: &InFlight,
        answered: Answered,
    ) -> Result<Option<Reply>, SessionError> {
        let is_too_old = Answer::decode(&answered.reply.bytes) == Answer::TooOld;
        if !is_too_old || !in_flight.window.is_finished(self.sequence) {
            answered.into_reply(self.session, self.sequence).map(Some)
        } else if answered.in_doubt {
            Err(SessionError::Unknown)
        } else {
            Ok(None)
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(closing) = self.opener.close() {
            close_in_background(&self.main.nodes, self.main.at(), closing, self.main.timeout);
        }
    }
}

impl fmt::Debug for SharedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedSession {}", self.id())
    }
}
