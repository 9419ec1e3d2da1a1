//! Clients with sessions: they retry each command, on any node, until they know its outcome.
//!
//! A command is one operation with one sequence number. Each attempt is a request of its own, so
//! the reference history can check that no request is in the log twice and that the operation takes
//! effect once. A client may retry before it has an answer, or long after. It may give up on a
//! command, close its session, or learn that the session was evicted. The outcome of open commands
//! then stays unknown, and no command of that session may be applied any more.

use crate::request::token::Reply;
use crate::session::{Answer, Request, Sequence, SequenceTracker, SessionLimits};
use crate::sim::counts::Counts;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::machine::model::{Observed, Update};
use crate::sim::machine::reference::ReferenceHistory;
use crate::sim::plan::SessionWorkload;
use crate::sim::rng::Rng;
use crate::types::Index;

/// A request within or about a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionRequest {
    /// Opens a session for this client.
    Open(u32),
    Close(u32),
    Keep(u32),
    /// Changes the limits.
    SetLimits(SessionLimits),
    /// Chooses a new command of this session, which is not created yet.
    New(u32),
    /// An attempt at a command, with the client's `acked_below` at that time.
    Attempt(u32, Sequence),
}

#[derive(Debug)]
struct Session {
    tracker: SequenceTracker,
    /// The last entry that found the session open, and the first that did not.
    found: Index,
    missed: Index,
    closed: bool,
    commands: Vec<u32>,
    given_up: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The client retries until it knows the outcome.
    Unknown,
    Known,
    /// Applied once; the answer was evicted.
    NotKept,
    /// The client no longer wants the outcome.
    GivenUp,
    /// The session was closed or evicted.
    Expired,
    /// No node will ever accept it.
    Refused,
}

#[derive(Debug)]
struct Command {
    session: u32,
    sequence: Sequence,
    update: Update,
    len: u64,
    /// The number of its first attempt.
    op: u64,
    /// The event of its call, and the commit index at that time.
    call: u64,
    floor: Index,
    attempts: u32,
    /// Attempts in progress.
    open: u32,
    /// An attempt had an unknown outcome and may have applied it.
    in_doubt: bool,
    state: State,
    /// No attempt can have applied it.
    never: bool,
    /// From this index on the command must not be applied: the client's `acked_below` is above its
    /// number.
    decided: Index,
}

#[derive(Debug)]
pub(crate) struct SessionClients {
    workload: SessionWorkload,
    /// By client: its session, and whether it is opening one.
    clients: Vec<(Option<u32>, bool)>,
    sessions: Vec<Session>,
    commands: Vec<Command>,
    /// Commands in `State::Unknown`.
    unknown: Vec<u32>,
    /// Number of requests to open a session.
    openings: u64,
    limits_changed: bool,
}

/// The answer to a command: its operation, the event of its call if this is the first answer, the
/// update, and what the client observed.
pub(crate) type CommandAnswer = (u64, Option<u64>, Update, Option<Observed>);

impl SessionClients {
    pub(crate) fn new(workload: SessionWorkload) -> Self {
        Self {
            clients: vec![(None, false); workload.clients],
            limits_changed: workload.are_unequal,
            workload,
            sessions: Vec::new(),
            commands: Vec::new(),
            unknown: Vec::new(),
            openings: 0,
        }
    }

    pub(crate) fn unresolved(&self) -> usize {
        self.unknown.len()
    }

    /// One attempt for each command that has none in progress.
    pub(crate) fn waiting(&self) -> Vec<SessionRequest> {
        let waits = |at: &&u32| self.commands[**at as usize].open == 0;
        let waiting = self.unknown.iter().filter(waits);
        waiting.map(|&at| self.attempt(at)).take(64).collect()
    }

    fn attempt(&self, command: u32) -> SessionRequest {
        let Command {
            session, sequence, ..
        } = self.commands[command as usize];
        SessionRequest::Attempt(command, self.acked_below_for(session, sequence))
    }

    /// The `acked_below` that an attempt at this number carries now.
    fn acked_below_for(&self, session: u32, sequence: Sequence) -> Sequence {
        let mut front = Vec::new();
        let tracker = &self.sessions[session as usize].tracker;
        tracker.encode(sequence, &mut front);
        match Request::decode(&front) {
            Some((Request::Numbered { acked_below, .. }, _)) => {
                acked_below.expect("the tracker always sends one")
            }
            other => unreachable!("{other:?} from a tracker"),
        }
    }

    /// Chooses the next request of a random client. `None`: a command without a session.
    pub(crate) fn choose(&mut self, rng: &mut Rng) -> Option<SessionRequest> {
        let client = rng.below(self.clients.len() as u64) as u32;
        let what = rng.below(100);
        let Some(session) = self.clients[client as usize].0 else {
            let asks = self.clients[client as usize].1;
            return (!asks).then_some(SessionRequest::Open(client));
        };
        let commands = &self.sessions[session as usize].commands;
        let recent = commands.len().saturating_sub(16);
        let any = |rng: &mut Rng| match &commands[recent..] {
            [] => None,
            some => Some(rng.pick(some)),
        };
        match what {
            0..8 => return None,
            8 => return Some(SessionRequest::Keep(session)),
            9 => {
                self.clients[client as usize].0 = None;
                self.sessions[session as usize].closed = true;
                return Some(SessionRequest::Close(session));
            }
            10 if rng.chance(200_000) => {
                return Some(SessionRequest::SetLimits(self.draw_limits(rng)));
            }
            10 => {
                let given_up = any(rng);
                if let Some(command) = given_up {
                    self.resolve(command, State::GivenUp);
                }
            }
            // A duplicate of a recent command, in progress or long answered.
            11..20 => {
                if let Some(command) = any(rng) {
                    return Some(self.attempt(command));
                }
            }
            _ => {}
        }
        let commands = &self.sessions[session as usize].commands;
        let waits = |at: &u32| {
            let command = &self.commands[*at as usize];
            command.state == State::Unknown && command.open == 0
        };
        if rng.chance(700_000)
            && let Some(&command) = commands[recent..].iter().find(|at| waits(at))
        {
            return Some(self.attempt(command));
        }
        Some(SessionRequest::New(session))
    }

    fn draw_limits(&self, rng: &mut Rng) -> SessionLimits {
        let initial = self.workload.limits;
        initial
            .with_sessions(rng.pick(&[1, 3, 16]))
            .with_window(rng.pick(&[initial.window, 1, 4]))
            .with_kept_bytes(rng.pick(&[initial.kept_bytes, 0, 1_000]))
    }

    /// Creates a command of this session, called as `(op, call, floor)`. If the window is full,
    /// retries the oldest instead.
    pub(crate) fn begin(
        &mut self,
        session: u32,
        update: Update,
        len: u64,
        (op, call, floor): (u64, u64, Index),
    ) -> SessionRequest {
        let record = &mut self.sessions[session as usize];
        let Some(sequence) = record.tracker.allocate() else {
            let is_unknown = |at: &&u32| self.commands[**at as usize].state == State::Unknown;
            let oldest = *record.commands.iter().find(is_unknown).expect("it is full");
            return self.attempt(oldest);
        };
        let command = self.commands.len() as u32;
        record.commands.push(command);
        self.commands.push(Command {
            session,
            sequence,
            update,
            len,
            op,
            call,
            floor,
            attempts: 0,
            open: 0,
            in_doubt: false,
            state: State::Unknown,
            never: false,
            decided: Index::MAX,
        });
        self.unknown.push(command);
        self.attempt(command)
    }

    /// Encodes the request. Returns true if it is about a session rather than a command.
    pub(crate) fn send(
        &mut self,
        request: SessionRequest,
        number: u64,
        out: &mut Vec<u8>,
        counts: &mut Counts,
    ) -> bool {
        let id = |session: u32| self.sessions[session as usize].tracker.session();
        match request {
            SessionRequest::Open(client) => {
                self.clients[client as usize].1 = true;
                self.openings += 1;
                Request::Open.encode(out);
            }
            SessionRequest::Close(session) => Request::Close {
                session: id(session),
            }
            .encode(out),
            SessionRequest::Keep(session) => Request::Keep {
                session: id(session),
                acked_below: 0,
            }
            .encode(out),
            SessionRequest::SetLimits(limits) => {
                self.limits_changed = true;
                Request::SetLimits(limits).encode(out);
            }
            SessionRequest::New(session) => {
                unreachable!("the command of session {session} was not created")
            }
            SessionRequest::Attempt(command, acked_below) => {
                let tracked = &mut self.commands[command as usize];
                let tracker = &self.sessions[tracked.session as usize].tracker;
                Request::Numbered {
                    session: tracker.session(),
                    sequence: tracked.sequence,
                    acked_below: Some(acked_below),
                }
                .encode(out);
                tracked.update.encode(tracked.op, tracked.len, out);
                out.extend_from_slice(&number.to_le_bytes());
                counts.add(match (tracked.attempts, tracked.state) {
                    (0, _) => "sessions: commands",
                    (_, State::Unknown) if tracked.open > 0 => "sessions: concurrent attempts",
                    (_, State::Unknown) => "sessions: retries",
                    _ => "sessions: attempts after the outcome was known",
                });
                // A node with a higher limit may take what another one has refused for its length.
                if self.workload.has_unequal_lengths && tracked.state == State::Refused {
                    tracked.never = false;
                }
                tracked.attempts += 1;
                tracked.open += 1;
                return false;
            }
        }
        true
    }

    /// A request failed. `certain`: it had no effect. `never`: no node will ever accept it.
    pub(crate) fn refused(&mut self, request: SessionRequest, certain: bool, never: bool) {
        match request {
            SessionRequest::Open(client) => self.clients[client as usize].1 = false,
            SessionRequest::Attempt(command, _) => {
                let tracked = &mut self.commands[command as usize];
                tracked.open -= 1;
                tracked.in_doubt |= !certain;
                if never {
                    self.resolve(command, State::Refused);
                }
            }
            _ => {}
        }
    }

    /// Ends the client's interest in a command.
    fn resolve(&mut self, command: u32, state: State) {
        let tracked = &mut self.commands[command as usize];
        if tracked.state == State::Unknown {
            tracked.state = state;
            let certain = !tracked.in_doubt && tracked.open == 0;
            tracked.never = certain && matches!(state, State::Expired | State::Refused);
            self.unknown.retain(|&other| other != command);
            let session = &mut self.sessions[tracked.session as usize];
            session.tracker.ack(tracked.sequence);
            if state == State::GivenUp {
                session.given_up.push(command);
            }
        }
    }

    /// Checks the answer to a request. Returns what it says about a command, if anything.
    pub(crate) fn answered(
        &mut self,
        number: u64,
        request: SessionRequest,
        reply: &Reply,
        reference: &ReferenceHistory,
        counts: &mut Counts,
    ) -> Result<Option<CommandAnswer>, Violation> {
        let answer = Answer::decode(&reply.bytes);
        let wrong = |why: &str| {
            violation(
                "sessions",
                format!(
                    "request {number} ({request:?}) is answered {answer:?} at {}: {why}",
                    reply.index
                ),
            )
        };
        match (request, answer) {
            (SessionRequest::Attempt(command, acked_below), _) => {
                return self.attempt_answered(
                    command,
                    acked_below,
                    answer,
                    reply.index,
                    reference,
                    counts,
                    wrong,
                );
            }
            (SessionRequest::Open(client), Answer::Opened { session, window }) => {
                // The upper half differs between the processes of a node.
                if session as u32 != reply.index as u32
                    || window != self.workload.limits.window && !self.limits_changed
                {
                    wrong("the session or the window is not that of this request")?;
                }
                let state = &mut self.clients[client as usize];
                state.1 = false;
                counts.add("sessions: opened");
                state.0 = Some(self.sessions.len() as u32);
                self.sessions.push(Session {
                    tracker: SequenceTracker::new(session, window),
                    found: reply.index,
                    missed: Index::MAX,
                    closed: false,
                    commands: Vec::new(),
                    given_up: Vec::new(),
                });
            }
            (SessionRequest::Close(session), Answer::Done) => {
                self.session_found(session, reply.index, wrong)?;
                self.session_missing(session, reply.index + 1, wrong)?;
                counts.add("sessions: closed");
            }
            (SessionRequest::Keep(session), Answer::Done) => {
                self.session_found(session, reply.index, wrong)?
            }
            (SessionRequest::Close(session) | SessionRequest::Keep(session), Answer::Expired) => {
                self.session_missing(session, reply.index, wrong)?;
            }
            (SessionRequest::SetLimits(_), Answer::Done) => counts.add("sessions: limits changed"),
            _ => wrong("no such answer is possible")?,
        }
        Ok(None)
    }

    #[allow(clippy::too_many_arguments)] // The answer and its context.
    fn attempt_answered(
        &mut self,
        command: u32,
        acked_below: Sequence,
        answer: Answer<'_>,
        index: Index,
        reference: &ReferenceHistory,
        counts: &mut Counts,
        wrong: impl Fn(&str) -> CheckResult,
    ) -> Result<Option<CommandAnswer>, Violation> {
        let tracked = &mut self.commands[command as usize];
        tracked.open -= 1;
        let (session, op, state) = (tracked.session, tracked.op, tracked.state);
        let applied_index = reference.index_of(op);
        match answer {
            Answer::Expired => self.session_missing(session, index, &wrong)?,
            _ => self.session_found(session, index, &wrong)?,
        }
        if let Answer::Applied(_) | Answer::NotKept = answer {
            self.note_acked_below(session, acked_below, index);
            let floor = self.commands[command as usize].floor;
            if applied_index
                .is_none_or(|applied_index| applied_index <= floor || applied_index > index)
            {
                wrong(&format!(
                    "the command took effect at {applied_index:?}, but was sent after {floor}"
                ))?;
            }
        } else if applied_index == Some(index) {
            wrong("the command took effect by this attempt")?;
        }
        let tracked = &mut self.commands[command as usize];
        match answer {
            Answer::Applied(answer) => {
                if applied_index < Some(index) {
                    counts.add("sessions: retry got the first answer");
                }
                let call = (state == State::Unknown).then_some(tracked.call);
                let word = (
                    op,
                    call,
                    tracked.update,
                    tracked.update.decode_answer(answer),
                );
                self.resolve(command, State::Known);
                return Ok(Some(word));
            }
            Answer::NotKept => {
                counts.add("sessions: retry answered NotKept");
                self.resolve(command, State::NotKept);
            }
            Answer::Expired => {
                counts.add("sessions: attempt answered Expired");
                self.resolve(command, State::Expired);
            }
            // Not applied by this attempt; a later one may succeed.
            Answer::TooFar if self.limits_changed => {
                counts.add("sessions: attempt answered TooFar")
            }
            Answer::TooOld if state != State::Unknown => {
                counts.add("sessions: late attempt answered TooOld")
            }
            _ => wrong("the client gave no reason for it")?,
        }
        Ok(None)
    }

    /// An entry has found the session open.
    fn session_found(
        &mut self,
        session: u32,
        index: Index,
        wrong: impl Fn(&str) -> CheckResult,
    ) -> CheckResult {
        let record = &mut self.sessions[session as usize];
        record.found = record.found.max(index);
        if record.found >= record.missed {
            wrong(&format!("entry {} did not find the session", record.missed))?;
        }
        Ok(())
    }

    /// An entry has not found the session.
    fn session_missing(
        &mut self,
        session: u32,
        index: Index,
        wrong: impl Fn(&str) -> CheckResult,
    ) -> CheckResult {
        let record = &mut self.sessions[session as usize];
        record.missed = record.missed.min(index);
        if record.found >= record.missed {
            wrong(&format!("entry {} still found the session", record.found))?;
        }
        let limits = self.workload.limits;
        let may_evict = self.openings > u64::from(limits.sessions);
        if !(record.closed || may_evict || limits.expire_after.is_some() || self.limits_changed) {
            wrong("there was no reason to evict the session")?;
        }
        for client in &mut self.clients {
            if client.0 == Some(session) {
                client.0 = None;
            }
        }
        Ok(())
    }

    /// From `index` on the session knows `acked_below`: commands that were given up below it must
    /// not be applied any more.
    fn note_acked_below(&mut self, session: u32, acked_below: Sequence, index: Index) {
        for &command in &self.sessions[session as usize].given_up {
            let tracked = &mut self.commands[command as usize];
            if tracked.sequence < acked_below {
                tracked.decided = tracked.decided.min(index);
            }
        }
    }

    /// Checks at the end that no command took effect when it must not. Returns the updates with
    /// unknown outcomes.
    pub(crate) fn check_history(
        &self,
        reference: &ReferenceHistory,
        counts: &mut Counts,
    ) -> Result<Vec<(u64, Update)>, Violation> {
        for session in &self.sessions {
            let id = session.tracker.session();
            let end = reference.session_end(id);
            // `found` is the end itself if the client has closed the session.
            let right = match end {
                Some(end) => session.found <= end && end <= session.missed,
                None => session.missed == Index::MAX,
            };
            if !right {
                violation(
                    "sessions",
                    format!(
                        "session {id} was open at {} and not at {}, but state machines learned of its end at {end:?}",
                        session.found, session.missed
                    ),
                )?;
            }
        }
        let mut open = Vec::new();
        for (number, tracked) in self.commands.iter().enumerate() {
            let applied_index = reference.index_of(tracked.op);
            let gone = self.sessions[tracked.session as usize].missed;
            let right = match applied_index {
                Some(applied_index) => {
                    applied_index < gone && applied_index < tracked.decided && !tracked.never
                }
                None => !matches!(tracked.state, State::Known | State::NotKept),
            };
            if !right {
                violation(
                    "sessions",
                    format!(
                        "command {number} took effect at {applied_index:?}, but its session ended at {gone}: {tracked:?}"
                    ),
                )?;
            }
            counts.add(match tracked.state {
                State::Known => continue,
                State::Unknown => "sessions: outcome unknown at the end",
                State::NotKept => "sessions: applied, answer not kept",
                State::GivenUp if applied_index.is_some() => {
                    "sessions: given up after the command was applied"
                }
                State::GivenUp => "sessions: given up, command never applied",
                State::Expired if applied_index.is_some() => {
                    "sessions: expired after the command was applied"
                }
                State::Expired => "sessions: expired, command never applied",
                State::Refused => "sessions: refused permanently",
            });
            if !tracked.never {
                open.push((tracked.call, tracked.update));
            }
        }
        Ok(open)
    }
}

#[cfg(test)]
mod tests;
