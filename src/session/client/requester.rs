//! Sends one request of a session to nodes of this process, until its outcome is known.
//!
//! A command whose answer is late may be slow or lost. The client finds out by a probe through each
//! node: a short request that follows the command into the log. It repeats the command only if a
//! probe has overtaken it.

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

/// Probes are sent or checked so many times within the session's limit. An attempt that is lost
/// takes two of these intervals, so there is time for four.
const PROBES_PER_TIMEOUT: u32 = 8;

#[derive(Debug)]
pub(super) struct Requester<W> {
    pub(super) nodes: Vec<Node>,
    /// Position in `nodes` of the next one to try.
    pub(super) at: AtomicUsize,
    pub(super) timeout: Duration,
    /// The id of the session; 0 until it is open.
    pub(super) session: u64,
    /// The client has finished all commands below this number. Probes repeat it.
    pub(super) acked_below: Sequence,
    /// The present request.
    pub(super) bytes: Vec<u8>,
    /// The only term in which it may be appended.
    pub(super) term: Option<Term>,
    pub(super) longest_probe_interval: Duration,
    /// It keeps or closes the session, and so passes the load.
    is_keep_alive: bool,
    /// An attempt on the present node that the caller has made: it has failed, or is late.
    pub(super) first_attempt: Option<Result<Pending, ProposeError>>,
    wait: W,
}

/// The time between two probes of a request to `node`.
pub(super) fn probe_interval(node: &Node, timeout: Duration) -> Duration {
    (timeout / PROBES_PER_TIMEOUT).min(node.timeout() / 2)
}

/// Replaces `bytes` by the request for a command.
pub(super) fn encode_command(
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

/// Proposes a request, which may be appended only in `term` if there is one.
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

/// The answer to a request, and whether an earlier attempt had no known outcome.
pub(super) struct Answered {
    pub(super) reply: Reply,
    pub(super) in_doubt: bool,
}

impl Answered {
    /// The wrapped machine's reply to command `sequence` of `session`.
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
            Answer::NotKept => Err(SessionError::NotKept),
            Answer::Expired | Answer::NotOwner => Err(SessionError::Expired { in_doubt }),
            other => {
                let request = format!("command {sequence} of session {session}");
                Err(unexpected(other, &request))
            }
        }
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
            first_attempt: None,
            wait: W::default(),
        }
    }

    /// Makes a command the present request.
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

    /// Replaces the header of the present command.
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

    /// Opens a session. Returns its keeper, which sends nothing yet, and its window.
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
            // `Expired`: an earlier attempt may have closed it.
            Answer::Done | Answer::Expired | Answer::NotOwner => Ok(()),
            other => Err(unexpected(other, &format!("closing session {session}"))),
        }
    }

    /// Sends a request that is no command.
    pub(super) async fn request(&mut self, request: Request) -> Result<Reply, SessionError> {
        self.term = None;
        self.is_keep_alive = matches!(request, Request::Keep { .. } | Request::Close { .. });
        self.bytes.clear();
        request.encode(&mut self.bytes);
        Ok(self.retry().await?.reply)
    }

    pub(super) async fn read(
        &self,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Reply, SessionError> {
        let mut request = Vec::with_capacity(1 + query.len());
        Request::Plain.encode(&mut request);
        request.extend_from_slice(query);
        self.read_framed(&request, consistency).await
    }

    /// Like [`read`](Self::read), for a query that begins with its header.
    pub(super) async fn read_framed(
        &self,
        request: &[u8],
        consistency: Consistency,
    ) -> Result<Reply, SessionError> {
        let mut reply = self
            .retry_read(request, consistency)
            .await
            .map_err(SessionError::Read)?;
        match Answer::decode(&reply.bytes) {
            Answer::Applied(answer) => reply.bytes.truncate(answer.len()),
            other => return Err(unexpected(other, "a read")),
        }
        Ok(reply)
    }

    async fn retry_read(
        &self,
        request: &[u8],
        consistency: Consistency,
    ) -> Result<Reply, ReadError> {
        if self.nodes.iter().any(|node| self.wait.would_deadlock(node)) {
            return Err(ReadError::WouldDeadlock);
        }
        let deadline = Deadline::after(&self.nodes, self.timeout);
        let mut backoff = Backoff::new();
        let mut stopped = 0;
        for (at, node) in self.nodes.iter().enumerate().cycle().skip(self.at()) {
            let share = self.timeout / self.nodes.len() as u32;
            let attempt = node.with_attempt_timeout(share.min(deadline.left(&self.nodes)));
            let error = match async { W::read(attempt.read(request, consistency)?).await }.await {
                Ok(reply) => {
                    self.at.store(at, Ordering::Relaxed);
                    return Ok(reply);
                }
                Err(error) => error,
            };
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

    /// Sends `bytes` to the nodes in turn, until one answers.
    pub(super) async fn retry(&mut self) -> Result<Answered, SessionError> {
        if self.nodes.iter().any(|node| self.wait.would_deadlock(node)) {
            return Err(SessionError::Refused(ProposeError::WouldDeadlock));
        }
        let deadline = Deadline::after(&self.nodes, self.timeout);
        let mut backoff = Backoff::new();
        let mut in_doubt = false;
        let mut stopped = 0; // Attempts in a row that found no node that will ever take it.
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

    /// Proposes `bytes` on the present node, and waits until `deadline`. If a probe overtakes
    /// the attempt, the outcome is `Unknown`, and `next` becomes the position of the probe's node.
    /// The attempt then joins the `overtaken` ones, which may still be answered.
    async fn attempt(
        &mut self,
        deadline: Deadline,
        next: &mut usize,
        overtaken: &mut Vec<Pending>,
    ) -> Outcome {
        // The list may have become shorter, or empty.
        let node = self.nodes.get(self.at()).ok_or(ProposeError::Stopped)?;
        let interval = probe_interval(node, self.timeout).min(self.longest_probe_interval);
        let (mut pending, mut wait) = match self.first_attempt.take() {
            Some(late) => (late?, Duration::ZERO),
            None => {
                let attempt = node.with_attempt_timeout(deadline.left(&self.nodes));
                if self.is_keep_alive {
                    (attempt.keep_alive(&self.bytes)?, interval)
                } else {
                    (propose(&attempt, self.term, &self.bytes)?, interval)
                }
            }
        };
        let mut probes = Vec::new();
        loop {
            match self
                .wait
                .outcome(node, pending, wait.min(deadline.left(&self.nodes)))
                .await
            {
                Ok(outcome) => return outcome,
                Err(_) if deadline.left(&self.nodes).is_zero() => {
                    return Err(ProposeError::Unknown);
                }
                Err(unanswered) => pending = unanswered,
            }
            wait = interval;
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

    /// Keeps one probe in flight on each node. Returns the position of a node that has applied one.
    fn probe(&self, probes: &mut Vec<Option<Pending>>, timeout: Duration) -> Option<usize> {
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

pub(super) fn unexpected(answer: Answer<'_>, request: &str) -> SessionError {
    SessionError::UnexpectedAnswer(format!("{answer:?} to {request}"))
}
