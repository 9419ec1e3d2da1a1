//! The commands of a shared session that wait for sequence numbers, in the order of their arrival.
//!
//! They wait in runs, which the timer's task numbers and sends. So a future that is not polled
//! keeps no number, and delays no other command.
//!
//! Thread A may queue a command while thread B frees numbers. A sets `has_queue` and then lets the
//! timer look at the window. B advances the window and then reads `has_queue`. All these accesses
//! are sequentially consistent, so one of the threads finds that the command can go.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use storage::lock::Mutex;

use crate::session::client::call::NewCall;
use crate::session::client::context::SessionContext;
use crate::session::client::run::{Run, Ticket};
use crate::session::client::time::Deadline;

#[derive(Default)]
pub(super) struct Queue {
    /// Each run with the earliest deadline of its commands. `has_queue` is written under this lock.
    runs: Mutex<VecDeque<(Arc<Run>, Deadline)>>,
}

impl Queue {
    /// Adds a command to the last run while that has fewer than `most`, or else to a `new` run.
    pub(super) fn push(
        &self,
        context: &SessionContext,
        call: &mut NewCall<'_>,
        most: usize,
        new: impl FnOnce() -> Arc<Run>,
    ) -> Ticket {
        let mut runs = self.runs.lock();
        if let Some((last, deadline)) = runs.back_mut()
            && let Some(ticket) = last.join_queued(call, most)
        {
            *deadline = call.deadline.min(*deadline);
            return ticket;
        }
        // While the oldest command hangs, no run leaves at the front.
        if runs.len() == runs.capacity() {
            runs.retain(|(run, _)| run.is_awaited());
        }
        let run = new();
        let ticket = run.begin(call);
        runs.push_back((run, call.deadline));
        let had_queue = context.has_queue.swap(true, SeqCst);
        drop(runs);
        if !had_queue {
            context.timer.wake_by_ref();
        }
        ticket
    }

    /// Takes the oldest run, if the window has numbers for its commands.
    pub(super) fn pop_numbered(&self, context: &SessionContext) -> Option<Arc<Run>> {
        let mut runs = self.runs.lock();
        let first = runs.pop_front_if(|(run, _)| run.take_numbers());
        context.has_queue.store(!runs.is_empty(), SeqCst);
        first.map(|(run, _)| run)
    }

    /// The runs that have, or had, a command with a deadline of at most `now`.
    pub(super) fn due_at(&self, now: Deadline) -> Vec<Arc<Run>> {
        let mut runs = self.runs.lock();
        runs.retain(|(run, deadline)| now < *deadline || run.is_awaited());
        let due = runs.iter().filter(|(_, deadline)| *deadline <= now);
        due.map(|(run, _)| run.clone()).collect()
    }
}
