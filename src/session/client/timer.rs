//! The timer of a shared session: tells the commands that have waited too long for their first
//! attempt. A command that is answered in time costs it two loads.
//!
//! The timer fires at an interval while commands are in flight. Those that had begun before the
//! last firing are *late*. It runs on the node of the attempts, so a node that hangs delays only its
//! own.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use ringraft_session::Sequence;

use crate::node::{Node, WeakNode};
use crate::request::pending::Pending;
use crate::session::client::background::run_in_background;
use crate::session::client::in_flight::InFlight;
use crate::session::client::wait::Outcome;

/// The task of a timer outlives its session by this time at most.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Timer {
    in_flight: Arc<InFlight>,
    interval: Duration,
    late_below: AtomicU64,
    is_set: AtomicBool,
}

impl Timer {
    pub(super) fn new(in_flight: Arc<InFlight>, interval: Duration) -> Arc<Self> {
        Arc::new(Self {
            in_flight,
            interval: interval.min(MAX_INTERVAL),
            late_below: AtomicU64::new(0),
            is_set: AtomicBool::new(false),
        })
    }

    /// Waits for the outcome of the first attempt of a command on `node`. `None`: it is late.
    pub(super) async fn outcome(
        self: &Arc<Self>,
        node: &Node,
        sequence: Sequence,
        attempt: &mut Pending,
    ) -> Option<Outcome> {
        if !self.is_set.load(SeqCst) && !self.is_set.swap(true, SeqCst) {
            run_in_background(fire(Arc::downgrade(self), node.downgrade()));
        }
        poll_fn(|context| match Pin::new(&mut *attempt).poll(context) {
            Poll::Pending if sequence < self.late_below.load(SeqCst) => Poll::Ready(None),
            poll => poll.map(Some),
        })
        .await
    }

    /// Wakes the commands below `sequence` that still wait.
    fn wake_late(&self, node: &Node, sequence: Sequence) {
        self.late_below.store(sequence, SeqCst);
        // A firing that misses the token of an attempt is followed by another.
        for late in self.in_flight.window.acked_below()..sequence {
            let token = self.in_flight.attempt(late);
            node.shared().requests.table.wake_early(token);
        }
    }

    /// Turns the timer off, unless commands are in flight. Returns whether the caller may stop
    /// firing.
    fn rests(&self) -> bool {
        if !self.in_flight.window.is_empty() {
            return false;
        }
        self.is_set.store(false, SeqCst);
        // A command that has begun meanwhile may have seen that it was set.
        self.in_flight.window.is_empty() || self.is_set.swap(true, SeqCst)
    }
}

/// Keeps neither the session nor the node alive.
async fn fire(timer: Weak<Timer>, node: WeakNode) -> Option<()> {
    loop {
        let (begun_below, interval) = timer
            .upgrade()
            .map(|it| (it.in_flight.window.next(), it.interval))?;
        let pause = node.upgrade()?.pause(interval);
        pause.await;
        let (timer, node) = (timer.upgrade()?, node.upgrade()?);
        // A node that stops keeps no time, so all its commands watch themselves.
        if node.has_stopped() {
            timer.wake_late(&node, timer.in_flight.window.next());
            return None;
        }
        timer.wake_late(&node, begun_below);
        if timer.rests() {
            return None;
        }
    }
}
