//! The *dispatcher* of a shared session puts each command and each read into a run.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;
use std::time::Duration;

use ringraft_session::MAX_WINDOW;

use crate::error::ProposeError;
use crate::node::{Consistency, Node};
use crate::session::client::call::{Kind, NewCall};
use crate::session::client::context::SessionContext;
use crate::session::client::opener::Opener;
use crate::session::client::pool::Pool;
use crate::session::client::queue::Queue;
use crate::session::client::run::{Run, Ticket};
use crate::session::client::time::Deadline;
use crate::session::client::window::Window;

/// A run in the queue needs all its numbers at once. With at most this part of the window for each
/// run, several of them are in flight.
const QUEUED_RUNS_PER_WINDOW: usize = 4;
/// A lone stale read takes less time than the wake-up of an executor that has gone to sleep. So its
/// future keeps the executor awake, for up to about 100 µs.
const STALE_READ_POLLS: u8 = 48;

pub(super) struct Dispatcher {
    pub(super) opener: Arc<Opener>,
    pub(super) context: Arc<SessionContext>,
    commands: Pool,
    reads: Pool,
    pub(super) queue: Queue,
}

impl Dispatcher {
    pub(super) fn new(nodes: &[Node], timeout: Duration, timer: Waker) -> Self {
        let opener = Arc::new(Opener::new(nodes, timeout));
        Self {
            context: Arc::new(SessionContext::new(&opener.nodes, timeout, timer)),
            opener,
            commands: Pool::default(),
            reads: Pool::default(),
            queue: Queue::default(),
        }
    }

    /// Sends a command, or queues it. `None`: the session has just been closed, and the command has
    /// to go into the next one.
    #[inline]
    pub(super) fn propose(&self, call: &mut NewCall<'_>) -> Option<Ticket> {
        let window = self.context.window.get_or_init(|| self.new_window());
        // A new command does not overtake those in the queue.
        let is_next = !self.context.has_queue.load(SeqCst);
        let Some(sequence) = is_next.then(|| window.take(1)).flatten() else {
            return Some(self.enqueue(call));
        };
        if !self.opener.admits(call.kind.session()) {
            window.finish(sequence);
            self.context.advance_window();
            return None;
        }
        call.numbers.sequence = sequence;
        call.numbers.acked_below = window.acked_below();
        Some(self.join_or_send(&self.commands, call))
    }

    /// Sends a query that is short enough for a run.
    #[inline]
    pub(super) fn read(&self, call: &mut NewCall<'_>) -> Ticket {
        self.join_or_send(&self.reads, call)
    }

    #[inline]
    fn join_or_send(&self, pool: &Pool, call: &mut NewCall<'_>) -> Ticket {
        let (mut runs, at) = (pool.own(), self.context.requester.at());
        if let Some(ticket) = runs.last().and_then(|last| last.join(call, at)) {
            drop(runs);
            if call.kind.is_command() {
                self.context.target(at).node.note_joined(call.bytes);
            }
            return ticket;
        }
        let polls = call.kind == Kind::Reads(Consistency::Stale)
            && self.context.target(at).node.are_reads_quick()
            && runs.last().is_some_and(|last| !last.is_in_flight());
        let run = (runs.take_unused()).unwrap_or_else(|| Run::new(&self.context));
        let mut ticket = run.begin(call);
        ticket.polls = if polls { STALE_READ_POLLS } else { 0 };
        runs.push(run.clone());
        drop(runs);
        run.send(at);
        ticket
    }

    fn enqueue(&self, call: &mut NewCall<'_>) -> Ticket {
        let context = &self.context;
        let most = context.window().len().div_ceil(QUEUED_RUNS_PER_WINDOW);
        let new = || (self.commands.own().take_unused()).unwrap_or_else(|| Run::new(context));
        self.queue.push(context, call, most, new)
    }

    /// Sends a run of the queue, which has just got its numbers, to the node at position `at`.
    pub(super) fn send_queued(&self, run: &Arc<Run>, at: usize) {
        if !self.opener.admits(run.session()) {
            return run.restart();
        }
        let now = Deadline::after(self.context.nodes(), Duration::ZERO);
        run.refuse_queued(now, &ProposeError::Busy);
        self.commands.own().push(run.clone());
        run.send(at);
    }

    /// Returns the runs that are in flight on the node at position `at`, and frees those that have
    /// ended.
    pub(super) fn runs_on(&self, at: usize) -> Vec<Arc<Run>> {
        let mut runs = self.commands.sweep();
        runs.append(&mut self.reads.sweep());
        runs.retain(|run| run.is_on(at));
        runs
    }

    #[cold]
    fn new_window(&self) -> Arc<Window> {
        let len = self.opener.window().clamp(1, MAX_WINDOW);
        let window = Arc::new(Window::new(len as usize));
        self.opener.set_window(window.clone());
        window
    }
}
