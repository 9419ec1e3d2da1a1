//! Runs the blocking steps of a thread's groups on a pool, so that these steps overlap, and hold up
//! no other group. A step is a *long turn*, such as a snapshot or the wait for a segment, or the
//! *long close* of a group that has ended.
//!
//! ```text
//!  the thread's groups ── has_long_turn ───▶ pool: long_turn ───▶ the thread's groups: flush
//!                      ── has_long_close ──▶ pool: long_close ──▶ the part leaves its group
//! ```
//!
//! A job owns the group's part. So the part runs on one thread at a time, and the end of the group
//! waits for the job. `tests/flushes` and the simulator's scenario `Segments` check that the steps
//! overlap.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, Sender};

use ringbuf::Waker;
use storage::backend::pool::{MAX_THREADS, Pool};

use crate::error::Fault;
use crate::runtime::scheduler::{Agent, Groups, LongTurns, Part};

/// The most snapshot jobs at a time, while their groups go on running.
const MAX_SNAPSHOTS: usize = MAX_THREADS / 2;
/// The limit for a stopping group that may write a last snapshot. The limit is higher, so that such
/// a group waits for no running group. The pool's last thread stays free for the other stopping
/// groups, whose jobs end at their next read or write.
const MAX_LAST_SNAPSHOTS: usize = MAX_THREADS - 1;

pub(crate) enum Job<A> {
    /// With the number of the group.
    Turn(usize, Part<A>),
    Close(Part<A>),
}

/// The end of a job: the group's number, its part, and the result of the long turn. `None`: the
/// part has left its group. Jobs and outcomes are boxed, since the queues keep their capacity.
pub(crate) type Outcome<A> = Option<Box<(usize, Part<A>, Result<(), Fault>)>>;

/// Runs each job elsewhere, and passes the outcome to a [`Home`].
type Executor<A> = Box<dyn Fn(Box<Job<A>>) + Send>;

/// The way back to the thread of the groups.
pub(crate) struct Home<A>(Sender<Outcome<A>>, Waker);

pub(super) struct Offload<A> {
    /// The jobs that exceed their limit, oldest first.
    waiting: VecDeque<Job<A>>,
    /// The number of started jobs whose outcome has not arrived.
    running: usize,
    /// Made for the first job.
    executor: Option<Executor<A>>,
    home: Home<A>,
    outcomes: Receiver<Outcome<A>>,
}

impl<A: Agent> Offload<A> {
    /// `thread` wakes the thread of the groups.
    pub(super) fn new(thread: Waker) -> Self {
        let (sender, outcomes) = mpsc::channel();
        Self {
            waiting: VecDeque::new(),
            running: 0,
            executor: None,
            home: Home(sender, thread),
            outcomes,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running == 0
    }

    /// Returns the parts whose jobs have ended to `groups`, and starts the long turns that are due.
    /// Returns the number of steps that have ended.
    pub(super) fn exchange(&mut self, groups: &mut Groups<A>) -> usize {
        let mut ended = 0;
        while self.running > 0
            && let Ok(outcome) = self.outcomes.try_recv()
        {
            self.running -= 1;
            ended += 1;
            if let Some((number, part, result)) = outcome.map(|boxed| *boxed) {
                groups.add(number, part);
                groups.end_long_turn(number, result);
            }
        }
        if A::LONG_TURNS == LongTurns::Never {
            return ended;
        }
        for job in std::mem::take(&mut self.waiting) {
            self.add(job);
        }
        // On a thread with a single group, a wait for the disk holds up no other group, so the
        // thread needs no pool. A snapshot may last until another group has arrived.
        if A::LONG_TURNS == LongTurns::DiskWaits && groups.len() + self.running <= 1 {
            return ended + groups.run_long_turns();
        }
        groups.take_long_turns(|number, part| self.add(Job::Turn(number, part)));
        ended
    }

    /// Starts the long closes. `is_ending`: the thread gets no further group, and so makes the last
    /// close itself.
    pub(super) fn close(&mut self, groups: &mut Groups<A>, is_ending: impl Fn() -> bool) {
        let mut closing = groups.take_closing().peekable();
        while let Some(part) = closing.next() {
            if closing.peek().is_none() && groups.is_empty() && self.is_empty() && is_ending() {
                part.run_long_close();
            } else {
                self.add(Job::Close(part));
            }
        }
    }

    /// Starts a job, unless it exceeds its limit.
    fn add(&mut self, job: Job<A>) {
        let (Job::Turn(_, part) | Job::Close(part)) = &job;
        let limit = match A::LONG_TURNS {
            LongTurns::Snapshots if !part.shared.is_stopping() => MAX_SNAPSHOTS,
            LongTurns::Snapshots if part.shared.interim.is_some() => MAX_LAST_SNAPSHOTS,
            _ => usize::MAX, // The pool's queue takes the jobs beyond its threads.
        };
        if self.running >= limit {
            return self.waiting.push_back(job);
        }
        let new = || new_pool(part, self.home.clone());
        self.executor.get_or_insert_with(new)(Box::new(job));
        self.running += 1;
    }

    /// Replaces the pool by simulated threads.
    #[cfg(feature = "sim")]
    pub(super) fn simulate_pool(&mut self, executor: Executor<A>) -> Home<A> {
        self.executor = Some(executor);
        self.home.clone()
    }
}

fn new_pool<A: Agent>(first: &Part<A>, home: Home<A>) -> Executor<A> {
    let name = match A::LONG_TURNS {
        LongTurns::Snapshots => format!("rr{}-snap", first.shared.identity.id),
        _ => format!("rr{}-io-{}", first.shared.identity.id, first.label.0),
    };
    let pool = Pool::new(name, move |job: Box<Job<A>>| home.deliver(job.run()));
    Box::new(move |job| pool.add(job))
}

impl<A: Agent> Job<A> {
    /// Runs the step. A panic ends only the step's group.
    pub(crate) fn run(self) -> Outcome<A> {
        match self {
            Self::Turn(number, part) => {
                let (part, result) = part.run_long_turn()?;
                Some(Box::new((number, part, result)))
            }
            Self::Close(part) => {
                part.run_long_close();
                None
            }
        }
    }
}

impl<A> Home<A> {
    pub(crate) fn deliver(&self, outcome: Outcome<A>) {
        let _ = self.0.send(outcome); // The receiver is dropped after the pool.
        self.1.wake();
    }
}

impl<A> Clone for Home<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}
