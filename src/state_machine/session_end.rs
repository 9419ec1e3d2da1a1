//! The end of a session, as the state machine inside `Sessions` gets it.

use std::fmt;
use std::time::Duration;

use storage::feed::FeedRecord;

use crate::state_machine::batch::Lend;
use crate::state_machine::timers::{self, TimerError};
use crate::types::{Index, Term};

/// A session that has ended: see [`StateMachine::end_session`](crate::StateMachine::end_session).
pub struct SessionEnd<'a> {
    /// The id of the session, as in [`Entry::session`](crate::Entry::session).
    pub session: u64,
    /// The entry at which it ends.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The log time of that entry.
    pub time_us: u64,
    pub(crate) batch: &'a mut dyn Lend,
    /// The timer that this entry is about to fire.
    pub(crate) firing: &'a mut Option<u64>,
    /// Set by a typed machine (`forwarding.rs`).
    pub(crate) has_reached_app: bool,
}

impl SessionEnd<'_> {
    /// Sets or moves a timer, as [`Batch::set_timer`](crate::Batch::set_timer) does: for example
    /// the deadline of the next holder of a lock. A timer that this entry was about to fire is
    /// moved too.
    ///
    /// # Errors
    /// [`TimerError`]: the time is in the past, or more than five years ahead.
    pub fn set_timer(&mut self, key: u64, due_us: u64) -> Result<(), TimerError> {
        let (timers, now_us) = self.batch.timers().ok_or(TimerError::NoEntry)?;
        let is_first = timers.is_unused();
        timers.set(key, due_us, now_us)?;
        if is_first {
            self.batch.first_timer_set();
        }
        self.firing.take_if(|firing| *firing == key);
        Ok(())
    }

    /// Like [`set_timer`](Self::set_timer), for a time after that of the entry. A delay of more
    /// than five years counts as five years.
    pub fn set_timer_after(&mut self, key: u64, delay: Duration) {
        let set = self.set_timer(key, self.time_us.saturating_add(timers::delay_us(delay)));
        set.expect("a session ends at an entry, and the delay is in range");
    }

    /// Cancels a timer, and returns whether it was pending. It does not fire, even if the session
    /// has expired at the timer's own entry.
    pub fn cancel_timer(&mut self, key: u64) -> bool {
        self.firing.take_if(|firing| *firing == key).is_some()
            || (self.batch.timers()).is_some_and(|(timers, _)| timers.cancel(key))
    }

    /// Emits an output, as [`Batch::emit`](crate::Batch::emit) does. In the feed it follows the end
    /// of the session.
    pub fn emit(&mut self, output: &[u8]) {
        self.batch
            .add_feed_record(FeedRecord::SessionOutput(output));
    }
}

impl fmt::Debug for SessionEnd<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionEnd of {} at entry {}", self.session, self.index)
    }
}
