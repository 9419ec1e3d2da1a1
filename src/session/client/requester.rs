//! A *requester* sends one request of a session to the nodes of this process, until the request's
//! outcome is known or its timeout expires. After a failed attempt it pauses, and tries the next
//! node.
//!
//! **An attempt without an answer is not repeated on a timer.** The attempt may be only slow, and
//! copies of a long command would add to the load that slows it. Instead, after each probe
//! interval, the requester keeps one *probe* in flight on every node. A probe is a `Request::Keep`,
//! proposed like an ordinary command, so it queues behind the attempt. The requester repeats the
//! request only if a probe has *overtaken* the attempt: the probe has an answer, and the attempt
//! has none. The next attempt then goes to the node that has answered the probe.
//!
//! For example, a command waits on node A, and probes wait on nodes A and B.
//!
//! - If the whole group is slow, no probe is answered before the command. The command is in the log
//!   once.
//! - If the state machine of A hangs, or the command was lost on its way to the leader, B answers
//!   its probe first. The requester repeats the command on B. Should both copies reach the log, the
//!   session table applies the first, and answers the second with the stored reply.
//!
//! An overtaken attempt stays in flight, and its reply is accepted if it still comes.
//!
//! **Doubt is permanent.** Once an attempt has ended with an unknown outcome, or was overtaken,
//! later refusals prove nothing. For example, an attempt on A is overtaken, and B then refuses each
//! attempt with `Busy` until the timeout. The result is `Unknown`, and not `Refused(Busy)`, because
//! A's copy may still be applied.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ringraft_session::{Answer, Request, Sequence};

use crate::error::{ProposeError, ReadError};
use crate::node::{Consistency, Node};
use crate::request::pending::Pending;
use crate::request::token::Reply;
use crate::session::client::error::SessionError;
use crate::session::client::keeper::Keeper;
use crate::session::client::lease::SendTime;
use crate::session::client::time::{Backoff, Deadline};
use crate::session::client::wait::{Outcome, Wait};
use crate::types::Term;

/// The number of probe intervals within a request's timeout. Finding a lost attempt takes two
/// intervals: one before the probes are sent, and one before their answers are read. So the timeout
/// leaves time for four attempts.
const PROBES_PER_TIMEOUT: u32 = 8;

/// Sends the requests of a session, one at a time. `W` is the way in which it waits (`wait.rs`).
#[derive(Debug)]
pub(super) struct Requester<W> {
    pub(super) nodes: Vec<Node>,
    /// The position in `nodes` of the *current node*, which gets the next attempt. It stays at a
    /// node that has answered. It is atomic because concurrent reads share a requester.
    pub(super) at: AtomicUsize,
    /// The time for all attempts of one request.
    pub(super) timeout: Duration,
    /// The id of the session, or 0 until it is open.
    pub(super) session: u64,
    /// The client has finished all commands below this number. Probes carry it too.
    pub(super) acked_below: Sequence,
    /// The current request, with its header.
    pub(super) bytes: Vec<u8>,
    /// If set, only the leader of this term may append the request.
    pub(super) term: Option<Term>,
    /// An upper bound on the result of [`probe_interval`].
    pub(super) longest_probe_interval: Duration,
    /// The request is a keep-alive or a close. These bypass overload control.
    is_keep_alive: bool,
    /// The error of an attempt that the caller has already made on the current node. The requester
    /// takes it in place of its own first attempt.
    pub(super) first_error: Option<ProposeError>,
    wait: W,
}

/// Returns the time between two probes of an attempt on `node`: an eighth of the request's
/// `timeout`, and at most half the timeout of the node's handle.
pub(super) fn probe_interval(node: &Node, timeout: Duration) -> Duration {
    (timeout / PROBES_PER_TIMEOUT).min(node.timeout() / 2)
}

/// Replaces the contents of `bytes` by the header of a numbered command, followed by `command`.
fn encode_command(
    bytes: &mut Vec<u8>,
    session: u64,
    (sequence, acked_below): (Sequence, Sequence),
    command: &[u8],
) {
    bytes.clear();
    let header = Request::Numbered {
        session,
        sequence,
        acked_below: Some(acked_below),
    };
    header.encode(bytes);
    bytes.extend_from_slice(command);
}

/// Returns `query` behind the header for `Sessions`.
pub(super) fn framed(query: &[u8]) -> Vec<u8> {
    [&[Request::PLAIN_HEADER], query].concat()
}

/// Proposes `request` on `node`. With a `term`, only the leader of that term may append it.
pub(super) fn propose(
    node: &Node,
    term: Option<Term>,
    request: &[u8],
) -> Result<Pending, ProposeError> {
    match term {
        Some(term) => node.propose_in_term(term, request),
        None => node.propose(request),
    }
}

/// The session table's answer to a request.
pub(super) struct Answered {
    pub(super) reply: Reply,
    /// An earlier attempt had no known outcome. So even if this answer is a refusal, the command
    /// may have been applied.
    pub(super) in_doubt: bool,
}

impl Answered {
    /// Returns the wrapped machine's reply, or the error that the session table's answer stands
    /// for. `session` and `sequence` name the command in the text of an error.
    pub(super) fn into_reply(
        self,
        session: u64,
        sequence: Sequence,
    ) -> Result<Reply, SessionError> {
        let Self {
            mut reply,
            in_doubt,
        } = self;
        match Answer::decode(&reply.bytes) {
            Answer::Applied(answer) => {
                reply.bytes.truncate(answer.len());
                Ok(reply)
            }
            other => Err(refusal(other, in_doubt, session, sequence)),
        }
    }
}

/// Returns the error that an answer without a reply stands for.
#[cold]
pub(super) fn refusal(
    answer: Answer<'_>,
    in_doubt: bool,
    session: u64,
    sequence: Sequence,
) -> SessionError {
    match answer {
        Answer::NotKept => SessionError::NotKept,
        Answer::Expired | Answer::NotOwner => SessionError::Expired { in_doubt },
        other => unexpected(other, &format!("command {sequence} of session {session}")),
    }
}

impl<W: Wait> Requester<W> {
    pub(super) fn new(nodes: Vec<Node>, timeout: Duration, session: u64) -> Self {
        Self {
            nodes,
            at: AtomicUsize::new(0),
            timeout,
            session,
            acked_below: 1,
            bytes: Vec::new(),
            term: None,
            longest_probe_interval: Duration::MAX,
            is_keep_alive: false,
            first_error: None,
            wait: W::default(),
        }
    }

    /// Makes `command` the current request, with the number `sequence`.
    pub(super) fn set_command(
        &mut self,
        sequence: Sequence,
        acked_below: Sequence,
        command: &[u8],
    ) {
        self.acked_below = acked_below;
        self.is_keep_alive = false;
        let numbers = (sequence, acked_below);
        encode_command(&mut self.bytes, self.session, numbers, command);
    }

    /// Rewrites the header of the current request, which must be a command. A retry so carries the
    /// newest `acked_below`.
    pub(super) fn set_numbers(&mut self, sequence: Sequence, acked_below: Sequence) {
        debug_assert!(
            matches!(
                Request::decode(&self.bytes),
                Some((Request::Numbered { .. }, _))
            ),
            "the request is no command, so its header has another length"
        );
        self.acked_below = acked_below;
        let mut header = Vec::new();
        encode_command(&mut header, self.session, (sequence, acked_below), &[]);
        self.bytes[..header.len()].copy_from_slice(&header);
    }

    pub(super) fn at(&self) -> usize {
        self.at.load(Ordering::Relaxed)
    }

    /// Returns `error` as the caller of a request gets it: see [`SessionError::on`].
    pub(super) fn explain(&self, error: SessionError) -> SessionError {
        error.on(&self.nodes)
    }

    /// Opens a session. Returns the session's keeper, which sends no keep-alives yet, and the size
    /// of its window. An opening has no sequence number, so a retry may leave an unused session
    /// behind.
    pub(super) async fn open(&mut self) -> Result<(Keeper, u32), SessionError> {
        let sent = SendTime::now(&self.nodes);
        match Answer::decode(&self.request(Request::Open).await?.bytes) {
            Answer::Opened { session, window } => {
                self.session = session;
                let keeper = Keeper::new(session);
                keeper.lease_state.renew(sent, &self.nodes);
                Ok((keeper, window))
            }
            other => Err(unexpected(other, "opening a session")),
        }
    }

    pub(super) async fn close(&mut self) -> Result<(), SessionError> {
        let session = self.session;
        match Answer::decode(&self.request(Request::Close { session }).await?.bytes) {
            // `Expired` is a success too: an earlier attempt may have closed the session.
            Answer::Done | Answer::Expired | Answer::NotOwner => Ok(()),
            other => Err(unexpected(other, &format!("closing session {session}"))),
        }
    }

    /// Sends a request that carries no command: an opening, a keep-alive or a close.
    pub(super) async fn request(&mut self, request: Request) -> Result<Reply, SessionError> {
        self.term = None;
        self.is_keep_alive = matches!(request, Request::Keep { .. } | Request::Close { .. });
        self.bytes.clear();
        request.encode(&mut self.bytes);
        Ok(self.retry().await?.reply)
    }

    /// Returns the wrapped machine's answer to `query`.
    pub(super) async fn read(
        &self,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Reply, SessionError> {
        let deadline = Deadline::after(&self.nodes, self.timeout);
        (self.read_framed(&framed(query), consistency, deadline, None)).await
    }

    /// Like [`read`](Self::read), for a query that begins with its header. `first_error` is that of
    /// an attempt which the caller has already made on the current node.
    pub(super) async fn read_framed(
        &self,
        request: &[u8],
        consistency: Consistency,
        deadline: Deadline,
        first_error: Option<ReadError>,
    ) -> Result<Reply, SessionError> {
        let mut reply = self
            .retry_read(request, consistency, deadline, first_error)
            .await
            .map_err(|error| SessionError::Read(error).on(&self.nodes))?;
        match Answer::decode(&reply.bytes) {
            Answer::Applied(answer) => reply.bytes.truncate(answer.len()),
            other => return Err(unexpected(other, "a read")),
        }
        Ok(reply)
    }

    /// Tries a read on the nodes in turn. A read has no effect, so it needs no probes: each attempt
    /// gets an equal share of the timeout, and is then simply repeated on the next node.
    async fn retry_read(
        &self,
        request: &[u8],
        consistency: Consistency,
        deadline: Deadline,
        mut first_error: Option<ReadError>,
    ) -> Result<Reply, ReadError> {
        if self.nodes.iter().any(|node| self.wait.would_deadlock(node)) {
            return Err(ReadError::WouldDeadlock);
        }
        let mut backoff = Backoff::new();
        let mut stopped = 0;
        for (at, node) in self.nodes.iter().enumerate().cycle().skip(self.at()) {
            let share = self.timeout / self.nodes.len() as u32;
            let attempt = node.with_attempt_timeout(share.min(deadline.left(&self.nodes)));
            let outcome = match first_error.take() {
                Some(error) => Err(error),
                None => async { W::read(attempt.read(request, consistency)?).await }.await,
            };
            let error = match outcome {
                Ok(reply) => {
                    self.at.store(at, Ordering::Relaxed);
                    return Ok(reply);
                }
                Err(error) => error,
            };
            // Count the consecutive nodes that will never answer.
            stopped = match error {
                ReadError::TooLarge { .. } | ReadError::QueryPanicked => return Err(error),
                ReadError::Stopped | ReadError::Removed => stopped + 1,
                _ => 0,
            };
            if deadline.left(&self.nodes) <= backoff.peek() || stopped == self.nodes.len() {
                return Err(error);
            }
            W::default().pause(node, backoff.next_pause()).await;
        }
        Err(ReadError::Stopped)
    }

    /// Sends the current request to the nodes in turn, until one answers.
    ///
    /// It gives up at the timeout, after a refusal that any node would repeat (`TooLarge`,
    /// `ElectionOnly`), or when no node is left that could take the request. The error is then
    /// `Unknown` if any attempt is in doubt, and otherwise the last refusal.
    pub(super) async fn retry(&mut self) -> Result<Answered, SessionError> {
        if self.nodes.iter().any(|node| self.wait.would_deadlock(node)) {
            return Err(SessionError::Refused(ProposeError::WouldDeadlock));
        }
        let deadline = Deadline::after(&self.nodes, self.timeout);
        let mut backoff = Backoff::new();
        let mut in_doubt = false;
        // Consecutive attempts on nodes that will never take the request: they have stopped, were
        // removed, or do not lead in the requested term.
        let mut stopped = 0;
        let mut overtaken = Vec::new();
        loop {
            let mut next = (self.at() + 1) % self.nodes.len().max(1);
            let attempt = self.attempt(deadline, &mut next, &mut overtaken);
            let refused = match attempt.await {
                Ok(reply) => return Ok(Answered { reply, in_doubt }),
                Err(refused) => refused,
            };
            in_doubt |= !refused.definitely_not_applied();
            stopped = match refused {
                ProposeError::Stopped | ProposeError::Removed => stopped + 1,
                ProposeError::NotLeader { .. } if self.term.is_some() => stopped + 1,
                _ => 0,
            };
            let is_late = deadline.left(&self.nodes) <= backoff.peek();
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
            *self.at.get_mut() = next;
            let pause = backoff.next_pause();
            if let Some(next) = self.nodes.get(next) {
                self.wait.pause(next, pause).await;
            }
        }
    }

    /// Makes one attempt on the current node, and waits for its outcome until `deadline`, with
    /// probes.
    ///
    /// If a probe overtakes the attempt, the outcome is `Unknown`, and `next` becomes the position
    /// of the probe's node. The attempt then joins `overtaken`. A reply to any of the overtaken
    /// attempts counts as the outcome too.
    async fn attempt(
        &mut self,
        deadline: Deadline,
        next: &mut usize,
        overtaken: &mut Vec<Pending>,
    ) -> Outcome {
        // The owner of a `Session` may have shortened or emptied the list of nodes.
        let node = self.nodes.get(self.at()).ok_or(ProposeError::Stopped)?;
        let interval = probe_interval(node, self.timeout).min(self.longest_probe_interval);
        if let Some(error) = self.first_error.take() {
            return Err(error);
        }
        let attempt = node.with_attempt_timeout(deadline.left(&self.nodes));
        let mut pending = if self.is_keep_alive {
            attempt.keep_alive(&self.bytes)?
        } else {
            propose(&attempt, self.term, &self.bytes)?
        };
        let mut probes = Vec::new();
        loop {
            match self
                .wait
                .outcome(node, pending, interval.min(deadline.left(&self.nodes)))
                .await
            {
                Ok(outcome) => return outcome,
                Err(_) if deadline.left(&self.nodes).is_zero() => {
                    return Err(ProposeError::Unknown);
                }
                Err(unanswered) => pending = unanswered,
            }
            let faster = self.probe(&mut probes, deadline.left(&self.nodes));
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

    /// Keeps one probe in flight on each node, and replaces the probes that have failed. Returns
    /// the position of a node whose probe has been answered.
    pub(super) fn probe(
        &self,
        probes: &mut Vec<Option<Pending>>,
        timeout: Duration,
    ) -> Option<usize> {
        let keep = Request::Keep {
            session: self.session,
            acked_below: self.acked_below,
        };
        let mut request = Vec::new();
        keep.encode(&mut request);
        probes.resize_with(self.nodes.len(), || None);
        for (at, (node, probe)) in self.nodes.iter().zip(probes).enumerate() {
            *probe = match probe.take().map(|probe| probe.wait_timeout(Duration::ZERO)) {
                Some(Ok(Ok(_))) => return Some(at),
                Some(Err(unanswered)) => Some(unanswered),
                Some(Ok(Err(_))) | None => {
                    node.with_attempt_timeout(timeout).propose(&request).ok()
                }
            };
        }
        None
    }
}

/// Returns the reply to one of the overtaken `attempts`, if one has arrived. Otherwise it removes
/// the attempts that have failed, and keeps those that still wait.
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

/// Returns the error for an answer that the session table never gives to `request` of a correct
/// client.
pub(super) fn unexpected(answer: Answer<'_>, request: &str) -> SessionError {
    SessionError::UnexpectedAnswer(format!("{answer:?} to {request}"))
}
