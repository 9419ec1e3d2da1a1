//! [`SharedSession`], the client that async tasks share. `mod.rs` has a map of a command's way.
//!
//! Each command takes a sequence number from the window. Its first attempt is a plain
//! `Node::propose`, which the session's timer watches. So under a steady load a command takes no
//! lock here, and needs no allocation of its own. Only a command whose first attempt fails or is
//! late gets a requester, which retries it in a background task.
//!
//! **A command takes a new number only if it is certain that the old number was not applied, and
//! never will be.** Otherwise the command could be applied under both numbers. There are two
//! reasons for a new number:
//!
//! - The reaper has released the old number (`reaper.rs`). The command starts again if it was never
//!   sent, or if all its attempts were definitely refused or answered `TooOld`. For example, an
//!   attempt with number 5 times out on node A, so it is in doubt. Number 5 is released, and the
//!   retry on node B is answered `TooOld`. The caller gets `Unknown`, because A's attempt may have
//!   been applied.
//! - The session has ended, and the answer is `Expired`. If no attempt is in doubt, the command
//!   starts again in a new session, and the caller notices nothing. Otherwise the caller gets
//!   `Expired { in_doubt: true }`, because the new session would not recognise the command as a
//!   retry. In a typed service, the session's tombstone (`state_machine/holders.rs`) removes the
//!   doubt.
//!
//! A new session continues the sequence numbers of the old one, so that only the id changes, and
//! the window and the timer stay. For example, the first command of the second session may have the
//! number 1,000. The session table accepts that, since the command carries an `acked_below` close
//! to it.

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

/// The longest time between two probes, however long the timeout is. A command whose first attempt
/// is lost holds its number for two such intervals, and may block the window meanwhile.
const LONGEST_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Each thread reuses one buffer to put the header before a command. A buffer that has grown beyond
/// this size is freed instead.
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
/// Commands that are in flight together may be applied in any order. At most
/// [`SessionLimits::window`](crate::session::SessionLimits::window) commands are in flight, counted
/// from the oldest one without an outcome. Further commands wait, in the order of their arrival.
///
/// Dropping a future gives its command up, and the command is then applied once or never. A future
/// that is kept but not polled may end with [`Unknown`](SessionError::Unknown), where a polled one
/// would have learned the outcome by a retry. Neither blocks the other commands.
///
/// Dropping the last handle closes the session in the background. If no node reaches a leader
/// within the timeout, or all nodes stop before, the session stays until it expires or is evicted.
#[derive(Clone)]
pub struct SharedSession(Arc<Inner>);

struct Inner {
    opener: Arc<Opener>,
    /// Holds the session's nodes, which it keeps running, its timeout, and the position of the node
    /// that gets first attempts. It sends the reads, but no commands.
    main: Requester<Await>,
    /// Made for the first command, once the group has told the size of the window.
    commands: OnceLock<Commands>,
}

/// The state that the commands of all consecutive sessions share.
struct Commands {
    in_flight: Arc<InFlight>,
    timer: Arc<Timer>,
}

/// A command's session and sequence number, and the conditions that all its attempts share.
#[derive(Clone, Copy)]
struct Numbered {
    session: u64,
    sequence: Sequence,
    /// If set, only the leader of this term may append the command.
    term: Option<Term>,
    deadline: Deadline,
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
        let main = Requester::new(nodes.into(), limit, 0);
        Self(Arc::new(Inner {
            opener: Arc::new(Opener::new(&main.nodes, limit)),
            main,
            commands: OnceLock::new(),
        }))
    }

    /// The id of the current session. It is 0 while no session is open: before the first command,
    /// between two sessions, and after [`close`](Self::close). A typed service keeps a session
    /// whose id was read, even if it is idle and holds nothing.
    pub fn id(&self) -> u64 {
        self.0.opener.name()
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
        let reply = self.0.propose(None, command).await;
        reply.map_err(|error| self.0.main.explain(error))
    }

    /// Like [`propose`](Self::propose), for a decision of the leader of `term`: see
    /// [`Node::propose_in_term`](crate::Node::propose_in_term).
    ///
    /// # Errors
    /// The errors of [`propose`](Self::propose). It also fails as soon as none of the nodes leads
    /// in `term`.
    pub async fn propose_in_term(&self, term: Term, command: &[u8]) -> Result<Reply, SessionError> {
        let reply = self.0.propose(Some(term), command).await;
        reply.map_err(|error| self.0.main.explain(error))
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

    /// Returns the lease of the session with the id `session`. Take that id from the state
    /// machine's grant of the lock ([`Entry::session`](crate::Entry::session)), and not from
    /// [`id`](Self::id): the session that got the lock may have ended since, and a new one may have
    /// followed. Only the current session has a valid lease. The lease of any other session has
    /// ended.
    pub fn lease(&self, session: u64) -> SessionLease {
        self.0.opener.lease(session)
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
        let Inner { opener, main, .. } = &*self.0;
        let Some(closing) = opener.close() else {
            return Ok(());
        };
        let Closing {
            session,
            lease_state,
        } = closing.clone();
        if !lease_state.revoke(&main.nodes).is_zero() {
            // The lease has holders, and the caller may be one of them: work under the lease, which
            // is dropped with this future now that the lease has ended. A background task then
            // completes the close.
            close_in_background(&main.nodes, main.at(), closing, main.timeout);
            let deadline = Deadline::after(&main.nodes, main.timeout);
            let revoked = deadline.timeout(&main.nodes, lease_state.until_revoked(&main.nodes));
            let revoked = revoked.await.and_then(|it| it.ok_or(ProposeError::Stopped));
            revoked.map_err(|error| main.explain(SessionError::Refused(error)))?;
        }
        let mut requester = Requester::<Await>::new(main.nodes.clone(), main.timeout, session);
        *requester.at.get_mut() = main.at();
        requester.close().await.map_err(|it| main.explain(it))?;
        opener.on_closed();
        Ok(())
    }

    /// Like [`close`](Self::close), for a shutdown. Blocks until the holders of the lease are gone,
    /// for the timeout at most. Then it starts the close, without waiting for the answer.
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
    fn new(main: &Requester<Await>, opener: &Opener) -> Self {
        let window = Window::new(1, opener.window().clamp(1, MAX_WINDOW) as usize);
        let in_flight = Arc::new(InFlight::new(window));
        opener.set_in_flight(in_flight.clone());
        let node_timers = main.nodes.iter().map(|node| {
            let interval = probe_interval(node, main.timeout).min(LONGEST_PROBE_INTERVAL);
            NodeTimer::new(node, main.timeout, interval)
        });
        let timer = Timer::new(in_flight.clone(), node_timers.collect());
        Self { in_flight, timer }
    }
}

impl Inner {
    /// Takes a command through the steps of the map in `mod.rs`. Each pass of the loop uses one
    /// sequence number, which `permit` finishes at the end of the pass.
    async fn propose(&self, term: Option<Term>, command: &[u8]) -> Result<Reply, SessionError> {
        let Self { opener, main, .. } = self;
        let deadline = Deadline::after(&main.nodes, main.timeout);
        let mut has_waited = false;
        loop {
            // The futures of the rare paths are boxed, which keeps the future of each command
            // small.
            let mut session = opener.id();
            if session == 0 {
                session = Box::pin(opener.open(deadline)).await?;
                has_waited = true;
            }
            let new = || Commands::new(main, opener);
            let commands = self.commands.get_or_init(new);
            let permit = match commands.in_flight.window.try_take() {
                Some(permit) => permit,
                None => {
                    has_waited = true;
                    let queued = Box::pin(deadline.timeout(&main.nodes, commands.timer.queue()));
                    queued.await.map_err(SessionError::Refused)?
                }
            };
            if !opener.admits(session) {
                continue;
            }
            let numbered = Numbered {
                session,
                sequence: permit.sequence,
                term,
                deadline,
            };
            // The timer's intervals are sized for a whole timeout. A command that has used up half
            // of it by waiting goes straight to a requester, which fits its probes to the time
            // left.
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

    /// Sends a command under one sequence number: makes the first attempt if the command
    /// `has_time`, and starts the retries if that brings no final answer.
    ///
    /// Returns `Ok(None)` if the command has lost its number and was definitely not applied, so
    /// that it may take a new one.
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
                // The group's window has shrunk. The attempt was not applied, so the retries begin
                // afresh.
                Some(Ok(reply)) if Answer::decode(&reply.bytes) == Answer::TooFar => {
                    first_attempt = None;
                }
                Some(Ok(reply)) => {
                    let in_doubt = false;
                    return numbered.outcome(in_flight, Answered { reply, in_doubt });
                }
                // The only attempt was refused, and the reaper has released the number.
                Some(Err(refused))
                    if refused.definitely_not_applied()
                        && in_flight.window.is_finished(sequence) =>
                {
                    return Ok(None);
                }
                Some(Err(failed)) => first_attempt = Some(Err(failed)),
                // The command is late. Its attempt stays in flight, and the requester probes it.
                None => {}
            }
        }
        Box::pin(self.retry(in_flight, *numbered, command, at, first_attempt)).await
    }

    /// Retries a command in a background task, from the node at position `at` on, and returns what
    /// [`send`](Self::send) returns. The task goes on, and releases the number at its end, even if
    /// the caller's future is not polled. Later first attempts go to the node at which the retries
    /// ended.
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
        // Tell the reaper to leave the number alone. If the number is released already, its record
        // may belong to a later command, and must stay as it is.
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
    /// Makes the first attempt: puts the header before `command`, and proposes both on `node`.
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

    /// Lets `requester` send the command until the deadline, and repeats it while the answer is
    /// `TooFar`.
    ///
    /// `TooFar` means that the group's window has become smaller than this client's. For example,
    /// the client has numbers 1 to 64 in flight, and the group lowers the window to 2. Command 10
    /// is then refused until commands 1 to 8 are finished, so each repetition carries the newest
    /// `acked_below`.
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
            answered.in_doubt =
                in_doubt && !self.was_never_applied(in_flight, requester, &answered);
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

    /// Whether the answer proves that no attempt was applied. A node that has the tombstone of the
    /// session gives the first answer of an applied command instead of `Expired`, unless the client
    /// has finished the command's number.
    fn was_never_applied(
        &self,
        in_flight: &InFlight,
        requester: &Requester<Await>,
        answered: &Answered,
    ) -> bool {
        let has_tombstone = |node: &Node| {
            let key = (node.holders()).and_then(|it| it.tombstone(self.session, |it| Some(it.key)));
            key == Some(0)
        };
        Answer::decode(&answered.reply.bytes) == Answer::Expired
            && !in_flight.window.is_finished(self.sequence)
            && requester.nodes.iter().all(has_tombstone)
    }

    /// Turns the session table's answer into the result of [`Inner::send`].
    ///
    /// `TooOld` is expected if the number was released while an attempt was under way. Then the
    /// command may take a new number (`Ok(None)`), unless an earlier attempt is in doubt. For a
    /// number that this client still holds, `TooOld` is an error: another client uses the session.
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
        write!(f, "SharedSession {}", self.0.opener.id())
    }
}
