//! Calls into a state machine.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::{fmt, io};

use crate::error::{StartError, StateMachineError, StateMachineFailure};
use crate::state_machine::{CapturedState, SessionEnd, StateMachine};
use crate::util::panic::text;

/// Calls user code that may fail or panic.
#[inline]
pub(crate) fn attempt<T>(call: impl FnOnce() -> io::Result<T>) -> Result<T, StateMachineFailure> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(outcome) => outcome.map_err(|error| StateMachineFailure::Error(Arc::new(error))),
        Err(panic) => Err(StateMachineFailure::Panic(text(&*panic).into())),
    }
}

/// A panic of `end_session`, on its way through the `apply` of `Sessions`.
#[derive(Debug)]
pub(crate) struct EndSessionPanic {
    pub(crate) session: u64,
    pub(crate) message: Arc<str>,
}

impl fmt::Display for EndSessionPanic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session, message } = self;
        write!(f, "end_session panicked for session {session}: {message}")
    }
}

impl std::error::Error for EndSessionPanic {}

/// Calls `end_session`, and turns its panic into an error that holds an [`EndSessionPanic`].
pub(crate) fn end_session(
    machine: &mut dyn StateMachine,
    end: &mut SessionEnd<'_>,
) -> io::Result<()> {
    let session = end.session;
    catch_unwind(AssertUnwindSafe(|| machine.end_session(end))).map_err(|panic| {
        let message = text(&*panic).into();
        io::Error::other(EndSessionPanic { session, message })
    })
}

/// Calls the state machine's method `name` while its group opens. A failure prevents the start.
pub(crate) fn at_start<T>(
    name: &'static str,
    call: impl FnOnce() -> io::Result<T>,
) -> Result<T, StartError> {
    let failed = |failure| StartError::StateMachine(StateMachineError::new(name, 0, failure));
    attempt(call).map_err(failed)
}

/// Calls a captured state whose snapshot has failed before its first byte, so that it releases its
/// resources. Its writes get a copy of `error`.
pub(crate) fn release(state: CapturedState, error: &io::Error) {
    // The first failure is the one to report.
    let _ = attempt(|| state(&mut RefusingWriter::new(error)));
}

/// Fails each write and each flush with a copy of an error.
pub(crate) struct RefusingWriter<'a> {
    error: &'a io::Error,
    pub(crate) has_refused: bool,
}

impl<'a> RefusingWriter<'a> {
    pub(crate) fn new(error: &'a io::Error) -> Self {
        let has_refused = false;
        Self { error, has_refused }
    }
}

impl io::Write for RefusingWriter<'_> {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        self.flush().map(|()| 0)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.has_refused = true;
        Err(io::Error::new(self.error.kind(), self.error.to_string()))
    }
}
