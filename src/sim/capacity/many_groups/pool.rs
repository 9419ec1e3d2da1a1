//! A bounded number of simulated threads that take jobs in order.

use std::collections::VecDeque;

pub(super) struct SimPool<T> {
    threads: usize,
    pub(super) waiting: VecDeque<T>,
    /// The jobs that occupy a thread, each with its end.
    running: Vec<(u64, T)>,
}

impl<T> SimPool<T> {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            threads,
            waiting: VecDeque::new(),
            running: Vec::new(),
        }
    }

    /// Gives jobs to the free threads. `run` does one, and returns when it ends.
    pub(super) fn start(&mut self, mut run: impl FnMut(&T) -> u64) {
        while self.running.len() < self.threads
            && let Some(job) = self.waiting.pop_front()
        {
            self.running.push((run(&job), job));
        }
    }

    pub(super) fn take_ended(&mut self, now_us: u64) -> impl Iterator<Item = T> {
        let ended = self
            .running
            .extract_if(.., move |(end_us, _)| *end_us <= now_us);
        ended.map(|(_, job)| job)
    }

    /// When the next job starts or ends.
    pub(super) fn deadline_us(&self) -> u64 {
        if self.running.len() < self.threads && !self.waiting.is_empty() {
            return 0;
        }
        self.running
            .iter()
            .map(|(end_us, _)| *end_us)
            .fold(u64::MAX, u64::min)
    }
}
