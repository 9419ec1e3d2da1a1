//! The end of a session, as the state machine inside `Sessions` gets it.

use std::fmt;

use storage::feed::Note;

use crate::state_machine::batch::Lend;
use crate::types::Index;

/// A session that has ended: see [`StateMachine::end_session`](crate::StateMachine::end_session).
pub struct SessionEnd<'a> {
    /// The id of the session, as in [`Entry::session`](crate::Entry::session).
    pub session: u64,
    /// The entry at which it ends.
    pub index: Index,
    /// The log time of that entry.
    pub time_us: u64,
    pub(crate) batch: &'a mut dyn Lend,
    /// The timer that this entry is about to fire.
    pub(crate) firing: &'a mut Option<u64>,
}

impl SessionEnd<'_> {
    /// Cancels a timer, and returns whether it was pending. It does not fire, even if the session
    /// has expired at the timer's own entry.
    pub fn cancel_timer(&mut self, key: u64) -> bool {
        self.firing.take_if(|firing| *firing == key).is_some()
            || (self.batch.timers()).is_some_and(|(timers, _)| timers.cancel(key))
    }

    /// Emits an output, as [`Batch::emit`](crate::Batch::emit) does. In the feed it follows the end
    /// of the session.
    pub fn emit(&mut self, output: &[u8]) {
        self.batch.note(Note::SessionOutput(output));
    }
}

impl fmt::Debug for SessionEnd<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionEnd of {} at entry {}", self.session, self.index)
    }
}
