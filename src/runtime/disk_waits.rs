//! Runs the steps of a thread's groups that wait for flushes on a pool, so that these flushes
//! overlap, and hold up no other group.
//!
//! ```text
//!  the groups of the thread ── has_long_turn ───▶ pool: long_turn ── arrives anew ──▶ the groups of the thread
//!                           ── has_long_close ──▶ pool: long_close ──▶ leaves its group
//! ```
//!
//! As in `long_turns.rs`, the part of the group moves as a whole. A thread with a single group
//! waits itself, and has no pool.

use std::sync::mpsc::{self, Receiver};

use ringbuf::Waker;
use storage::medium::pool::Pool;

use crate::flow::shared::Stop;
use crate::runtime::scheduler::{Agent, Groups, Part};

enum Job<A> {
    /// With the number of the group.
    Turn(usize, Part<A>),
    Close(Part<A>),
}

pub(super) struct DiskWaits<A> {
    /// Made for the first job.
    threads: Option<Threads<A>>,
    /// The jobs whose end this thread has not seen yet.
    running: usize,
    /// Wakes the thread of the groups.
    thread: Waker,
}

/// Jobs and parts are boxed, since the queues keep their capacity.
struct Threads<A> {
    pool: Pool<Box<Job<A>>>,
    /// The outcome of each job. `None`: the part has left its group.
    returned: Receiver<Option<(usize, Box<Part<A>>)>>,
}

impl<A: Agent> DiskWaits<A> {
    pub(super) fn new(thread: Waker) -> Self {
        Self {
            threads: None,
            running: 0,
            thread,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running == 0
    }

    /// Gives back the parts whose wait has ended, and takes those that would wait in the next turn.
    /// Returns the number of jobs that have ended.
    pub(super) fn exchange(&mut self, groups: &mut Groups<A>) -> usize {
        let mut ended = 0;
        if let Some(threads) = self.threads.as_ref().filter(|_| self.running > 0) {
            for returned in threads.returned.try_iter() {
                ended += 1;
                if let Some((number, part)) = returned {
                    let has_failed = part.shared.stop() == Stop::Now;
                    groups.add(number, *part);
                    if has_failed && !A::ENDS_WHEN_DRAINED {
                        groups.end(number); // A turn would repeat the failed write.
                    }
                }
            }
            self.running -= ended;
        }
        if A::HAS_DISK_WAITS && 1 < groups.len() + self.running {
            groups.take_long_turns(|number, part| self.start(Job::Turn(number, part)));
        }
        ended
    }

    /// Ends the parts that have a long close. `is_ending`: the thread gets no further group.
    pub(super) fn close(&mut self, groups: &mut Groups<A>, is_ending: impl Fn() -> bool) {
        let mut closing = groups.take_closing().peekable();
        while let Some(part) = closing.next() {
            if closing.peek().is_none() && groups.is_empty() && self.is_empty() && is_ending() {
                part.run_long_close();
            } else {
                self.start(Job::Close(part));
            }
        }
    }

    fn start(&mut self, job: Job<A>) {
        let (Job::Turn(_, part) | Job::Close(part)) = &job;
        let name = || format!("rr{}-io-{}", part.shared.id, part.label.0);
        let new = || Threads::new(name(), self.thread.clone());
        self.threads.get_or_insert_with(new).pool.add(Box::new(job));
        self.running += 1;
    }
}

impl<A: Agent> Threads<A> {
    fn new(name: String, thread: Waker) -> Self {
        let (send, returned) = mpsc::channel();
        let pool = Pool::new(name, move |job: Box<Job<A>>| {
            // The receiver is dropped after the pool.
            let _ = send.send(match *job {
                Job::Turn(number, part) => part.run_long_turn().map(|it| (number, Box::new(it))),
                Job::Close(part) => {
                    part.run_long_close();
                    None
                }
            });
            thread.wake();
        });
        Self { pool, returned }
    }
}
