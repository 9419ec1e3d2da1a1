//! A *run* has the commands, or the reads, that concurrent tasks have given a shared session. They
//! travel together, as one joint request (`request/table/joint.rs`). A long command, and a command
//! for a certain term, is a run of its own, which travels as a plain proposal.
//!
//! The run, and not the caller's future, finishes the number of a call (`call.rs`) and starts its
//! retries. The future only holds a [`Ticket`] for the outcome. So a future that is not polled
//! delays no other.
//!
//! The lock of a run is shared by its callers and the reply stage, which runs the program's code
//! anyway. Invariant: nothing is woken, started or cancelled under that lock ([`Effects`]).

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use ringbuf::{Expect, IdleStrategy, Idler};
use ringraft_session::Answer;
use storage::entries::{self, PACKED_PREFIX};
use storage::lock::Mutex;

use crate::error::{ProposeError, ReadError};
use crate::request::failure::Failure;
use crate::request::pending::Pending;
use crate::request::table::joint::{Answers, Contents, Joint};
use crate::request::token::Reply;
use crate::session::client::background::Background;
use crate::session::client::call::{Call, Effects, Ending, Kind, NewCall, Numbers, Status};
use crate::session::client::context::SessionContext;
use crate::session::client::error::SessionError;
use crate::session::client::requester::{propose, refusal, unexpected};
use crate::session::client::retry::{Cause, Retry};
use crate::session::client::time::Deadline;
use crate::types::Index;
use crate::util::inline_bytes::InlineBytes;

/// The firings of the timer after which a run is late.
const LATE: u8 = 2;
/// A run that is used again keeps its buffers up to this length.
const KEEP_BYTES: usize = 128 << 10;

/// The future of a call's outcome. Dropping it gives the call up.
pub(super) struct Ticket {
    run: Arc<Run>,
    call: usize,
    /// The call has the waker of the poll that has made it.
    is_new: bool,
    is_taken: bool,
    /// How often the future still asks its executor for a further poll, instead of sleeping.
    pub(super) polls: u8,
}

pub(super) enum Outcome {
    Replied(Index, InlineBytes),
    /// For a read, this is the error of its first attempt.
    Failed(SessionError),
    /// The command was not sent, because its session was closed. It has to go into the next one.
    Restart,
}

pub(super) struct Run {
    state: Mutex<State>,
    /// The wake-ups by the node that no look at the answers has followed yet. The thread that
    /// raises the count from 0 looks until it is 0 again, so looks neither overlap nor nest.
    wakes: AtomicU32,
    context: Arc<SessionContext>,
}

struct State {
    kind: Kind,
    attempt: Attempt,
    /// The position of the first attempt's node.
    at: usize,
    /// How often the timer has found the first attempt in flight.
    firings: u8,
    calls: Vec<Call>,
    /// The call at each position of the first attempt. It lacks the calls that ended in the queue.
    sent: Vec<u8>,
    /// The commands with their headers, or the queries.
    requests: Vec<u8>,
    replies: Vec<u8>,
    /// Empty, except while the answers are distributed.
    answers: Answers,
    /// `None` while the node has them.
    contents: Option<Box<Contents>>,
}

/// The first attempt of a run.
enum Attempt {
    Unsent,
    Joint(Joint),
    Alone(Pending),
    Ended,
}

impl Run {
    pub(super) fn new(context: &Arc<SessionContext>) -> Arc<Self> {
        let state = State {
            kind: Kind::Commands { session: 0 },
            attempt: Attempt::Ended,
            at: 0,
            firings: 0,
            calls: Vec::new(),
            sent: Vec::new(),
            requests: Vec::new(),
            replies: Vec::new(),
            answers: Answers::default(),
            contents: None,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            wakes: AtomicU32::new(0),
            context: context.clone(),
        })
    }

    /// Begins a new or unused run with its first call.
    pub(super) fn begin(self: &Arc<Self>, call: &mut NewCall<'_>) -> Ticket {
        let state = &mut *self.state.lock();
        state.kind = call.kind;
        state.attempt = Attempt::Unsent;
        state.firings = 0;
        state.calls.clear();
        state.sent.clear();
        for buffer in [&mut state.requests, &mut state.replies] {
            buffer.clear();
            buffer.shrink_to(KEEP_BYTES);
        }
        let request = state.put_request(call);
        self.add(state, call, request)
    }

    /// Adds a call, if the run is on its way to the node at position `at`, and is not sealed.
    #[inline]
    pub(super) fn join(self: &Arc<Self>, call: &mut NewCall<'_>, at: usize) -> Option<Ticket> {
        let state = &mut *self.state.lock();
        // The node fails the whole run at the deadline of its first call.
        let is_in_time = state.calls[0].deadline <= call.deadline && state.firings < LATE;
        if state.at != at || !is_in_time || !self.fits(state, call) {
            return None;
        }
        let request = state.put_request(call);
        let pack = |to: &mut _| entries::pack(to, &state.requests[request.clone()]);
        if !matches!(&state.attempt, Attempt::Joint(joint) if joint.join(pack)) {
            state.requests.truncate(request.start);
            return None;
        }
        state.sent.push(state.calls.len() as u8);
        Some(self.add(state, call, request))
    }

    /// Adds a command to a run in the queue, if that has fewer than `most`.
    pub(super) fn join_queued(
        self: &Arc<Self>,
        call: &mut NewCall<'_>,
        most: usize,
    ) -> Option<Ticket> {
        let state = &mut *self.state.lock();
        (state.calls.len() < most && self.fits(state, call)).then(|| {
            let request = state.put_request(call);
            self.add(state, call, request)
        })
    }

    #[inline]
    fn fits(&self, state: &State, call: &NewCall<'_>) -> bool {
        let count = state.calls.len() + 1;
        let bytes = state.requests.len() + call.kind.header_bytes() + call.bytes.len();
        state.kind == call.kind
            && !matches!(call.kind, Kind::Alone { .. })
            && count <= self.context.limits.count
            && bytes + count * PACKED_PREFIX <= self.context.limits.bytes
    }

    #[inline]
    fn add(
        self: &Arc<Self>,
        state: &mut State,
        call: &mut NewCall<'_>,
        request: Range<usize>,
    ) -> Ticket {
        state.calls.push(Call {
            status: Status::Waiting,
            request,
            sequence: call.numbers.sequence,
            deadline: call.deadline,
            waker: call.waker.take(),
        });
        Ticket {
            run: self.clone(),
            call: state.calls.len() - 1,
            is_new: true,
            is_taken: false,
            polls: 0,
        }
    }

    /// Gives the queued commands their numbers. False: too few numbers are free.
    pub(super) fn take_numbers(&self) -> bool {
        let (state, window) = (&mut *self.state.lock(), self.context.window());
        let Some(first) = window.take(state.waiting().count() as u64) else {
            return false;
        };
        let (acked_below, header) = (window.acked_below(), &mut state.replies);
        let waiting = state.calls.iter_mut().filter(|call| call.is_waiting());
        for (call, sequence) in waiting.zip(first..) {
            call.sequence = sequence;
            let numbers = Numbers {
                sequence,
                acked_below,
            };
            state.kind.put_header(numbers, header);
            state.requests[call.request.start..][..header.len()].copy_from_slice(header);
            header.clear();
        }
        true
    }

    /// Makes the first attempt, on the node at position `at`.
    pub(super) fn send(self: &Arc<Self>, at: usize) {
        // The node may wake the run within this call, and under its lock.
        self.wakes.fetch_add(1, Ordering::AcqRel);
        let waker = Waker::from(self.clone());
        self.update(|state, effects| state.send(at, &waker, effects));
        self.context.arm_timer(at);
        self.look(self.wakes.fetch_sub(1, Ordering::AcqRel) - 1);
    }

    /// Distributes the new answers, until no wake-up is left.
    fn look(self: &Arc<Self>, mut wakes: u32) {
        while wakes > 0 {
            let waker = Waker::from(self.clone());
            self.update(|state, effects| state.take_answers(&waker, effects));
            wakes = self.wakes.fetch_sub(wakes, Ordering::AcqRel) - wakes;
        }
    }

    /// Repeats the commands without an answer, from the node at position `faster` on.
    pub(super) fn repeat_overtaken(self: &Arc<Self>, faster: usize) {
        self.update(|state, effects| {
            for call in 0..state.calls.len() {
                state.repeat(call, Cause::Overtaken, faster, effects);
            }
        });
    }

    fn end_retries(self: &Arc<Self>, call: usize, outcome: Result<Reply, SessionError>) {
        self.update(|state, effects| {
            let ending = outcome.map(|reply| state.put_reply(reply.index, &reply.bytes));
            state.calls[call].end(ending.unwrap_or_else(Ending::Failed), effects);
        });
    }

    /// Fails the commands in the queue whose deadline is at most `now`.
    pub(super) fn refuse_queued(self: &Arc<Self>, now: Deadline, error: &ProposeError) {
        self.update(|state, effects| state.refuse(now, error, effects));
    }

    /// Returns the unsent commands to their futures.
    pub(super) fn restart(self: &Arc<Self>) {
        self.update(|state, effects| {
            for call in &mut state.calls {
                call.end(Ending::Restart, effects);
            }
        });
    }

    /// Counts a firing of the timer. Returns true once: when the commands become late.
    pub(super) fn becomes_late(&self, at_once: bool) -> bool {
        let state = &mut *self.state.lock();
        let before = state.firings;
        state.firings = LATE.min(before + if at_once { LATE } else { 1 });
        state.kind.is_command() && before < LATE && state.firings == LATE
    }

    /// The earliest deadline of the calls that wait for the first attempt.
    pub(super) fn first_deadline(&self) -> Option<Deadline> {
        self.state.lock().first_deadline()
    }

    /// Whether a call waits for the first attempt.
    pub(super) fn is_awaited(&self) -> bool {
        self.first_deadline().is_some()
    }

    pub(super) fn is_in_flight(&self) -> bool {
        !matches!(self.state.lock().attempt, Attempt::Ended)
    }

    /// Whether the first attempt is in flight on the node at position `at`.
    pub(super) fn is_on(&self, at: usize) -> bool {
        let state = self.state.lock();
        state.at == at && matches!(state.attempt, Attempt::Joint(_) | Attempt::Alone(_))
    }

    pub(super) fn session(&self) -> u64 {
        self.state.lock().kind.session()
    }

    /// Changes the state under the lock, and carries out the effects afterwards.
    fn update(self: &Arc<Self>, change: impl FnOnce(&mut State, &mut Effects<'_>)) {
        let mut effects = Effects::new(&self.context);
        change(&mut self.state.lock(), &mut effects);
        effects.carry_out();
        for retry in effects.retries.drain(..) {
            let (run, call) = (self.clone(), retry.call);
            let mut task = Some(Background::start(async move {
                let outcome = retry.run(&run.context).await;
                run.end_retries(call, outcome);
                None
            }));
            if let Status::Retrying(kept) = &mut self.state.lock().calls[call].status {
                *kept = task.take();
            }
        }
    }
}

impl Wake for Run {
    fn wake(self: Arc<Self>) {
        self.look((self.wakes.fetch_add(1, Ordering::AcqRel) == 0).into());
    }
}

impl State {
    #[inline]
    fn put_request(&mut self, call: &NewCall<'_>) -> Range<usize> {
        let start = self.requests.len();
        call.kind.put_header(call.numbers, &mut self.requests);
        self.requests.extend_from_slice(call.bytes);
        start..self.requests.len()
    }

    #[inline]
    fn put_reply(&mut self, index: Index, reply: &[u8]) -> Ending {
        let start = self.replies.len();
        self.replies.extend_from_slice(reply);
        Ending::Replied(index, start..self.replies.len())
    }

    fn waiting(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| call.is_waiting())
    }

    fn first_deadline(&self) -> Option<Deadline> {
        self.waiting().map(|call| call.deadline).min()
    }

    /// Fails the unsent commands whose deadline is at most `now`.
    fn refuse(&mut self, now: Deadline, error: &ProposeError, effects: &mut Effects<'_>) {
        if matches!(self.attempt, Attempt::Unsent) {
            for call in self.calls.iter_mut().filter(|call| call.deadline <= now) {
                let refused = SessionError::Refused(error.clone());
                call.end(Ending::Failed(refused), effects);
            }
        }
    }

    fn send(&mut self, at: usize, waker: &Waker, effects: &mut Effects<'_>) {
        let (nodes, node) = (effects.context.nodes(), &effects.context.target(at).node);
        self.at = at;
        self.attempt = Attempt::Ended;
        let Some(deadline) = self.first_deadline() else {
            return;
        };
        let calls = (0..).zip(&self.calls).filter(|(_, call)| call.is_waiting());
        self.sent.extend(calls.map(|(call, _)| call));
        let timeout = deadline.left(nodes).min(node.timeout());
        let (level, timeout) = match self.kind {
            Kind::Commands { .. } => (None, timeout),
            // A read needs no probes: each node gets an equal share of the time.
            Kind::Reads(consistency) => (consistency.level(), timeout / nodes.len() as u32),
            Kind::Alone { term, .. } => {
                match propose(&node.with_timeout(timeout), term, &self.requests) {
                    Ok(pending) => self.attempt = Attempt::Alone(pending),
                    Err(error) => self.repeat(0, Cause::Failed(error), at, effects),
                }
                return self.take_answers(waker, effects);
            }
        };
        let mut contents = self.contents.take().unwrap_or_default();
        for call in self.waiting() {
            contents.push(|to| entries::pack(to, &self.requests[call.request.clone()]));
        }
        match node.submit_joint(level, contents, timeout, waker) {
            Ok(joint) => self.attempt = Attempt::Joint(joint),
            Err(failure) => {
                for call in 0..self.calls.len() {
                    self.on_failure(call, failure.clone(), effects);
                }
            }
        }
    }

    fn take_answers(&mut self, waker: &Waker, effects: &mut Effects<'_>) {
        if let Attempt::Alone(pending) = &mut self.attempt
            && let Poll::Ready(outcome) = Pin::new(pending).poll(&mut Context::from_waker(waker))
        {
            self.attempt = Attempt::Ended;
            match outcome {
                Ok(reply) => self.on_answer(0, reply.index, &reply.bytes, effects),
                Err(error) => self.repeat(0, Cause::Failed(error), self.at, effects),
            }
        }
        if let Attempt::Joint(joint) = &self.attempt
            && let Some(mut contents) = joint.take_answers(&mut self.answers, waker)
        {
            contents.reset(KEEP_BYTES);
            self.contents = Some(contents);
            self.attempt = Attempt::Ended;
        }
        let mut answers = std::mem::take(&mut self.answers);
        for answer in answers.list.drain(..) {
            let call = self.sent[answer.position].into();
            match answer.outcome {
                Ok(index) => self.on_answer(call, index, &answers.bytes[answer.reply], effects),
                Err(failure) => self.on_failure(call, failure, effects),
            }
        }
        answers.bytes.clear();
        answers.bytes.shrink_to(KEEP_BYTES);
        self.answers = answers;
    }

    /// Takes the session table's answer to the first attempt. Once the retries have begun, only a
    /// reply counts: a refusal proves nothing about the other attempts.
    #[inline]
    fn on_answer(&mut self, call: usize, index: Index, answer: &[u8], effects: &mut Effects<'_>) {
        let ending = match Answer::decode(answer) {
            Answer::Applied(reply) => self.put_reply(index, reply),
            _ if !self.calls[call].is_waiting() => return,
            other if !self.kind.is_command() => Ending::Failed(unexpected(other, "a read")),
            Answer::TooFar => return self.repeat(call, Cause::TooFar, self.at, effects),
            other => {
                let (session, sequence) = (self.kind.session(), self.calls[call].sequence);
                Ending::Failed(refusal(other, false, session, sequence))
            }
        };
        self.calls[call].end(ending, effects);
    }

    #[cold]
    fn on_failure(&mut self, call: usize, failure: Failure, effects: &mut Effects<'_>) {
        if self.kind.is_command() {
            self.repeat(call, Cause::Failed(failure.into()), self.at, effects);
        } else {
            let error = SessionError::Read(ReadError::from(failure));
            self.calls[call].end(Ending::Failed(error), effects);
        }
    }

    /// Plans the retries of a command that waits for its first attempt.
    #[cold]
    fn repeat(&mut self, call: usize, cause: Cause, at: usize, effects: &mut Effects<'_>) {
        let command = &mut self.calls[call];
        if !command.is_waiting() {
            return;
        }
        command.status = Status::Retrying(None);
        effects.retries.push(Retry {
            call,
            session: self.kind.session(),
            sequence: command.sequence,
            term: match self.kind {
                Kind::Alone { term, .. } => term,
                _ => None,
            },
            deadline: command.deadline,
            request: self.requests[command.request.clone()].to_vec(),
            at,
            cause,
        });
    }
}

impl Ticket {
    /// Lets the node's threads run, takes their answer without the reply stage, and asks for a
    /// further poll. The executor runs its other tasks before that poll.
    #[inline(never)]
    fn look_for_answer(&mut self, context: &Context<'_>) {
        self.polls -= 1;
        let mut idler = Idler::new(IdleStrategy::Auto);
        idler.expect(Expect::Step);
        if idler.yields_for_step() {
            self.run.wake_by_ref();
            context.waker().wake_by_ref();
        }
    }
}

impl Future for Ticket {
    type Output = Outcome;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let ticket = self.get_mut();
        if ticket.polls > 0 {
            ticket.look_for_answer(context);
        }
        if std::mem::take(&mut ticket.is_new) {
            return Poll::Pending;
        }
        let mut guard = ticket.run.state.lock();
        let state = &mut *guard;
        let call = &mut state.calls[ticket.call];
        let ending = match std::mem::replace(&mut call.status, Status::Gone) {
            Status::Ended(ending) => ending,
            status => {
                call.status = status;
                let earlier = call.waker.replace(context.waker().clone());
                drop(guard);
                drop(earlier);
                return Poll::Pending;
            }
        };
        ticket.is_taken = true;
        Poll::Ready(match ending {
            Ending::Replied(index, reply) => Outcome::Replied(index, state.replies[reply].into()),
            Ending::Failed(error) => Outcome::Failed(error),
            Ending::Restart => Outcome::Restart,
        })
    }
}

impl Drop for Ticket {
    #[inline]
    fn drop(&mut self) {
        if self.is_taken {
            return;
        }
        let (mut waker, mut unwanted_reads) = (None, None);
        self.run.update(|state, effects| {
            let call = &mut state.calls[self.call];
            call.leave(Status::Gone, effects);
            waker = call.waker.take();
            if let (Kind::Reads(_), Attempt::Joint(joint)) = (state.kind, &state.attempt)
                && state.waiting().next().is_none()
            {
                unwanted_reads = Some(joint.clone());
            }
        });
        if let Some(joint) = unwanted_reads {
            joint.abandon();
        }
    }
}
