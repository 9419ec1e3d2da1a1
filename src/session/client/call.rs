//! A *call* is one command or read of a shared session, with its own deadline, sequence number and
//! outcome. It belongs to a run (`run.rs`).
//!
//! ```text
//!              first attempt answered
//!   Waiting ─────────────────────────────▶ Ended ─── the future takes the outcome ───▶ Gone
//!      │ failed or overtaken                ▲                                           ▲
//!      └──────────────────────▶ Retrying ───┘           from any state: it is dropped ──┘
//! ```
//!
//! Invariant: a call keeps its sequence number until it leaves `Waiting` and `Retrying`. All its
//! attempts carry that number, so the session table applies at most one of them.

use std::ops::Range;
use std::task::Waker;

use ringraft_session::{NUMBERED_BYTES, Request, Sequence};

use crate::node::Consistency;
use crate::request::table::run::MAX_RUN;
use crate::session::client::background::Background;
use crate::session::client::context::SessionContext;
use crate::session::client::error::SessionError;
use crate::session::client::retry::Retry;
use crate::session::client::time::Deadline;
use crate::types::{Index, Term};
use crate::util::panic;

/// What all calls of a run have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Commands {
        session: u64,
    },
    /// One command that cannot join others. With a term, only that term's leader may append it.
    Alone {
        session: u64,
        term: Option<Term>,
    },
    /// Never through the log.
    Reads(Consistency),
}

/// A call on its way into a run.
pub(super) struct NewCall<'a> {
    pub(super) kind: Kind,
    /// A command without its header, or a query with its header.
    pub(super) bytes: &'a [u8],
    pub(super) deadline: Deadline,
    /// The run takes it.
    pub(super) waker: Option<Waker>,
    pub(super) numbers: Numbers,
}

/// The numbers in the header of a command. Both are 0 for a read, and while a command is queued.
#[derive(Clone, Copy, Default)]
pub(super) struct Numbers {
    pub(super) sequence: Sequence,
    pub(super) acked_below: Sequence,
}

pub(super) struct Call {
    pub(super) status: Status,
    /// The place in the run's requests.
    pub(super) request: Range<usize>,
    /// 0 if the call has no number.
    pub(super) sequence: Sequence,
    pub(super) deadline: Deadline,
    pub(super) waker: Option<Waker>,
}

pub(super) enum Status {
    Waiting,
    /// With the task of the retries, once that has started. Dropping the task cancels it.
    Retrying(Option<Background>),
    Ended(Ending),
    Gone,
}

pub(super) enum Ending {
    /// With the place in the run's replies.
    Replied(Index, Range<usize>),
    Failed(SessionError),
    Restart,
}

/// What has to follow a change of a run, once its lock is released. Wakers are the program's code,
/// and a background task takes the lock itself.
pub(super) struct Effects<'a> {
    pub(super) context: &'a SessionContext,
    has_finished_numbers: bool,
    wakers: [Option<Waker>; MAX_RUN],
    waker_count: usize,
    cancelled: Vec<Status>,
    pub(super) retries: Vec<Retry>,
}

impl Kind {
    /// 0 for reads.
    pub(super) fn session(self) -> u64 {
        match self {
            Self::Commands { session } | Self::Alone { session, .. } => session,
            Self::Reads(_) => 0,
        }
    }

    pub(super) fn is_command(self) -> bool {
        !matches!(self, Self::Reads(_))
    }

    pub(super) fn header_bytes(self) -> usize {
        usize::from(self.is_command()) * NUMBERED_BYTES
    }

    pub(super) fn put_header(self, numbers: Numbers, to: &mut Vec<u8>) {
        if self.is_command() {
            let header = Request::Numbered {
                session: self.session(),
                sequence: numbers.sequence,
                acked_below: Some(numbers.acked_below),
            };
            header.encode(to);
        }
    }
}

impl<'a> NewCall<'a> {
    #[inline]
    pub(super) fn new(kind: Kind, bytes: &'a [u8], deadline: Deadline, waker: &Waker) -> Self {
        Self {
            kind,
            bytes,
            deadline,
            waker: Some(waker.clone()),
            numbers: Numbers::default(),
        }
    }
}

impl Call {
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.status, Status::Waiting)
    }

    /// Gives the call its outcome, unless it has one or was given up.
    #[inline]
    pub(super) fn end(&mut self, ending: Ending, effects: &mut Effects<'_>) {
        if self.leave(Status::Ended(ending), effects) {
            effects.wakers[effects.waker_count] = self.waker.take();
            effects.waker_count += 1;
        }
    }

    /// Leaves `Waiting` or `Retrying`, and finishes the number. False: the call is in neither.
    #[inline]
    pub(super) fn leave(&mut self, to: Status, effects: &mut Effects<'_>) -> bool {
        match self.status {
            Status::Waiting => self.status = to,
            Status::Retrying(_) => {
                (effects.cancelled).push(std::mem::replace(&mut self.status, to))
            }
            Status::Ended(_) | Status::Gone => return false,
        }
        if self.sequence != 0 {
            effects.context.window().finish(self.sequence);
            effects.has_finished_numbers = true;
        }
        true
    }
}

impl<'a> Effects<'a> {
    pub(super) fn new(context: &'a SessionContext) -> Self {
        Self {
            context,
            has_finished_numbers: false,
            wakers: [const { None }; MAX_RUN],
            waker_count: 0,
            cancelled: Vec::new(),
            retries: Vec::new(),
        }
    }

    /// Carries out all effects but the retries.
    pub(super) fn carry_out(&mut self) {
        self.cancelled.clear();
        // First the numbers, so that a woken task finds one for its next command.
        if self.has_finished_numbers {
            self.context.advance_window();
        }
        for waker in self.wakers.iter_mut().map_while(Option::take) {
            panic::contain("the waker of a session's task", || waker.wake());
        }
    }
}
