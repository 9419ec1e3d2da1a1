//! A bounded number of simulated threads that take jobs in order, and the thread `disk` with such a
//! pool.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use ringbuf::Waker;
use storage::backend::pool::MAX_THREADS;

use crate::runtime::loan::Borrower;
use crate::runtime::offload::{Home, Job, Outcome};
use crate::runtime::worker::{Inbox, Worker};
use crate::sim::capacity::bulk_time::Waits;
use crate::sim::capacity::many_groups::queue::DiskQueue;
use crate::sim::driver::{Descriptor, new_part};
use crate::sim::node::Process;
use crate::sim::node::clock::NodeClock;
use crate::sim::node::disk::SimDisk;

pub(super) struct SimPool<J, O> {
    pub(super) waiting: VecDeque<J>,
    /// The outcomes of the jobs that occupy a thread, each with the job's end.
    running: Vec<(u64, O)>,
}

impl<J, O> SimPool<J, O> {
    pub(super) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            running: Vec::new(),
        }
    }

    /// Passes the outcomes of the jobs that have ended to `end`, and `run`s jobs on the free
    /// threads.
    pub(super) fn step(
        &mut self,
        (now_us, queue): (u64, &DiskQueue),
        run: impl Fn(J) -> O,
        end: impl Fn(O),
    ) {
        let ended = self.running.extract_if(.., |(end_us, _)| *end_us <= now_us);
        ended.for_each(|(_, outcome)| end(outcome));
        while self.running.len() < MAX_THREADS
            && let Some(job) = self.waiting.pop_front()
        {
            let outcome = run(job);
            self.running.push((queue.step(|| ()), outcome));
        }
    }

    /// When the next job starts or ends.
    pub(super) fn deadline_us(&self) -> u64 {
        if self.running.len() < MAX_THREADS && !self.waiting.is_empty() {
            return 0;
        }
        let ends_us = self.running.iter().map(|(end_us, _)| *end_us);
        ends_us.fold(u64::MAX, u64::min)
    }
}

type Agent = Borrower<SimDisk>;

/// The product's worker of the thread `disk`, which takes no CPU time. Only the pool is simulated.
pub(super) struct DiskThread {
    worker: Worker<Agent>,
    inbox: Inbox<Agent>,
    descriptor: Descriptor,
    jobs: Receiver<Box<Job<Agent>>>,
    pool: SimPool<Box<Job<Agent>>, Outcome<Agent>>,
    home: Home<Agent>,
}

impl DiskThread {
    pub(super) fn new(clock: NodeClock) -> Self {
        let descriptor = Descriptor::default();
        let (mut worker, inbox) = descriptor.worker((), clock);
        let (sender, jobs) = mpsc::channel();
        let home = worker.simulate_pool(move |job| drop(sender.send(job)));
        worker.prepare_sleep();
        Self {
            worker,
            inbox,
            descriptor,
            jobs,
            pool: SimPool::new(),
            home,
        }
    }

    pub(super) fn waker(&self, group: usize) -> Waker {
        self.inbox.waker(group + 1)
    }

    pub(super) fn add(&self, group: usize, process: &mut Process) {
        let borrower = process.borrower.take().expect("the process is new");
        let part = new_part(borrower, Arc::clone(&process.shared));
        self.inbox.add(group + 1, part);
    }

    pub(super) fn deadline_us(&self) -> u64 {
        if self.descriptor.is_readable() {
            return 0;
        }
        self.pool.deadline_us()
    }

    /// Polls the worker, if it was woken, until it may sleep. Then takes the steps of the pool.
    pub(super) fn run(&mut self, now_us: u64, queue: &DiskQueue) {
        let mut is_awake = self.descriptor.take();
        while is_awake {
            let polled = self.worker.drive(|it| (it.poll(), it.prepare_sleep()));
            is_awake = polled.expect("the worker does not panic").1.is_zero();
        }
        let waited_us = queue.take_waited_us();
        assert_eq!(waited_us, 0, "the thread `disk` waits outside its pool");
        self.pool.waiting.extend(self.jobs.try_iter());
        let deliver = |outcome| self.home.deliver(outcome);
        self.pool.step((now_us, queue), |job| job.run(), deliver);
    }
}
