//! The numbers that the commands of a shared session hold, and the *reaper*, which takes a number
//! back from a future that nobody polls. Such a future would otherwise hold the window shut.
//!
//! The reaper runs while tasks wait for the window, and acts only while the oldest number stays.
//!
//! | the command with the oldest number | loses the number | its future, if it is polled again |
//! |---|---|---|
//! | has its reply, or a refusal | at once | returns the reply, or takes another number |
//! | was not sent | after a short grace, which doubles whenever its task was only slow | takes another number |
//! | has a first attempt in doubt | after two probe intervals, the time of a first retry | may be `Unknown` |
//! | is retried in the background | when the retries end | returns their outcome |
//!
//! Invariant: a command takes another number only if no attempt with the old one can be applied. So
//! a wrong verdict of the reaper never applies a command twice.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringraft_session::Sequence;

use crate::node::Node;
use crate::request::token::Token;
use crate::session::client::background::run_in_background;
use crate::session::client::window::{Queued, Window};

/// The time between two checks of the reaper. It counts its checks, so a paused process is no stall.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// In place of the token of a first attempt.
const IN_BACKGROUND: Token = Token(u64::MAX);

pub(super) struct InFlight {
    pub(super) window: Window,
    /// For each number in the window, or for an earlier one.
    commands: Box<[Command]>,
    /// They do not keep the nodes running.
    nodes: Vec<Node>,
    /// The checks after which a command that still waits for its first attempt is abandoned.
    max_checks: u32,
    has_reaper: AtomicBool,
    /// A task has come back for a number that it lost before it was sent.
    was_premature: AtomicBool,
}

#[derive(Default)]
struct Command {
    sequence: AtomicU64,
    /// The token of its first attempt, and the position of that node.
    token: AtomicU64,
    node: AtomicU32,
}

/// The time in which the oldest number has stayed the same.
#[derive(Default)]
struct Stall {
    oldest: Sequence,
    /// The commands below this number are older than the stall.
    next: Sequence,
    checks: u32,
}

impl InFlight {
    /// A future that is polled begins its retries within `probe_interval`.
    pub(super) fn new(window: Window, nodes: &[Node], probe_interval: Duration) -> Self {
        let max_checks = probe_interval.saturating_mul(2).as_micros() / CHECK_INTERVAL.as_micros();
        Self {
            commands: (0..window.len()).map(|_| Command::default()).collect(),
            window,
            nodes: nodes.iter().map(Node::borrowed).collect(),
            max_checks: max_checks.clamp(2, u32::MAX.into()) as u32,
            has_reaper: AtomicBool::new(false),
            was_premature: AtomicBool::new(false),
        }
    }

    /// Queues for a number.
    pub(super) fn queue(self: &Arc<Self>) -> Queued<'_> {
        let queued = self.window.queue();
        if !self.has_reaper.load(SeqCst) && !self.has_reaper.swap(true, SeqCst) {
            run_in_background(reaper(Arc::downgrade(self)));
        }
        queued
    }

    /// Returns `acked_below` for the first attempt of a command. `None`: it has lost its number.
    #[inline]
    pub(super) fn acked_below_for(&self, sequence: Sequence) -> Option<Sequence> {
        let acked_below = self.window.acked_below();
        if acked_below > sequence {
            self.was_premature.store(true, Relaxed);
            return None;
        }
        Some(acked_below)
    }

    /// A command has begun on the node at position `node`: with a first attempt, or else with
    /// retries in the background.
    #[inline]
    pub(super) fn begin(&self, sequence: Sequence, node: usize, attempt: Option<Token>) {
        let command = self.command(sequence);
        command
            .token
            .store(attempt.unwrap_or(IN_BACKGROUND).0, Relaxed);
        command.node.store(node as u32, Relaxed);
        command.sequence.store(sequence, Release);
    }

    /// The first attempt of this command, or of an earlier one.
    pub(super) fn attempt(&self, sequence: Sequence) -> Token {
        Token(self.command(sequence).token.load(Relaxed))
    }

    #[inline]
    fn command(&self, sequence: Sequence) -> &Command {
        &self.commands[(sequence % self.commands.len() as u64) as usize]
    }

    /// Takes the oldest numbers back, as far as they are abandoned. `grace` is in checks.
    fn check(&self, stall: &mut Stall, grace: u32) {
        let oldest = self.window.acked_below();
        if oldest != stall.oldest || stall.checks >= self.max_checks {
            let (next, checks) = (self.window.next(), 0);
            *stall = Stall {
                oldest,
                next,
                checks,
            };
            return;
        }
        let older = oldest..stall.next;
        stall.checks += 1;
        for sequence in older.take_while(|it| self.is_abandoned(*it, stall.checks, grace)) {
            self.window.release(sequence);
        }
    }

    fn is_abandoned(&self, sequence: Sequence, checks: u32, grace: u32) -> bool {
        let command = self.command(sequence);
        if self.window.is_finished(sequence) {
            return true;
        }
        if command.sequence.load(Acquire) != sequence {
            return checks >= grace;
        }
        let node = self.nodes.get(command.node.load(Relaxed) as usize);
        let attempt = self.attempt(sequence);
        let is_settled = |node: &Node| node.shared().requests.table.is_settled(attempt);
        attempt != IN_BACKGROUND && (node.is_some_and(is_settled) || checks >= self.max_checks)
    }

    /// Dismisses the reaper, unless tasks wait. Returns whether the caller may stop checking.
    fn rests(&self) -> bool {
        if self.window.has_waiters() {
            return false;
        }
        self.has_reaper.store(false, SeqCst);
        // A task that has queued meanwhile may have seen the reaper.
        !self.window.has_waiters() || self.has_reaper.swap(true, SeqCst)
    }
}

/// Keeps neither the session nor a node alive.
async fn reaper(in_flight: Weak<InFlight>) -> Option<()> {
    let (mut stall, mut grace) = (Stall::default(), 1u32);
    loop {
        let pause = {
            let in_flight = in_flight.upgrade()?;
            if in_flight.rests() {
                return None;
            }
            if in_flight.was_premature.swap(false, Relaxed) {
                grace = grace.saturating_mul(2).min(in_flight.max_checks);
            }
            in_flight.check(&mut stall, grace);
            let mut nodes = in_flight.nodes.iter();
            (nodes.find(|node| !node.has_stopped())?).pause(CHECK_INTERVAL)
        };
        pause.await;
    }
}
