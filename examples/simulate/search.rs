//! Runs seeds side by side, each on a thread of its own, and goes on without one that takes too
//! long.
//!
//! The limit is in CPU time, so that a busy machine does not exceed it. A thread cannot be ended
//! from outside: that of an overdue seed runs on until it is done, or until the process ends.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use ringraft::sim::{self, Report};

/// No further seed begins while so many overdue ones take CPU time and memory.
const MAX_OVERDUE: usize = 8;
/// The interval at which the running seeds are compared with the limit.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

pub enum Event {
    Ended(Report),
    /// This seed has exceeded the limit. The search no longer waits for it.
    Overdue(u64),
}

#[derive(Default)]
struct Running {
    cpu_time: Duration,
    is_overdue: bool,
}

/// An iterator over the events of the runs that `R` describes.
pub struct Search<R> {
    runs: R,
    jobs: usize,
    limit: Duration,
    running: BTreeMap<u64, Running>,
    /// The CPU time of the process that is already charged to seeds.
    charged: Duration,
    sender: Sender<thread::Result<Report>>,
    reports: Receiver<thread::Result<Report>>,
}

impl<R: Iterator<Item = sim::Options>> Search<R> {
    pub fn new(runs: R, jobs: usize, limit: Duration) -> Self {
        let (sender, reports) = mpsc::channel();
        Self {
            runs,
            jobs,
            limit,
            running: BTreeMap::new(),
            charged: process_cpu_time(),
            sender,
            reports,
        }
    }

    /// The number of running seeds that are not overdue.
    fn awaited(&self) -> usize {
        self.running.values().filter(|it| !it.is_overdue).count()
    }

    fn start_runs(&mut self) {
        while self.awaited() < self.jobs
            && self.running.len() - self.awaited() < MAX_OVERDUE
            && let Some(run) = self.runs.next()
        {
            self.running.insert(run.seed, Running::default());
            let sender = self.sender.clone();
            thread::spawn(move || {
                // The search may be over by then.
                let _ = sender.send(catch_unwind(AssertUnwindSafe(|| sim::run(&run))));
            });
        }
    }

    /// A run never sleeps, so all have had the same share of the CPU time since the last call.
    fn charge_cpu_time(&mut self) {
        let now = process_cpu_time();
        let share = (now - self.charged) / self.running.len() as u32;
        self.charged = now;
        for running in self.running.values_mut() {
            running.cpu_time += share;
        }
    }
}

impl<R: Iterator<Item = sim::Options>> Iterator for Search<R> {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        self.start_runs();
        while self.awaited() > 0 {
            for (seed, running) in &mut self.running {
                if !running.is_overdue && self.limit < running.cpu_time {
                    running.is_overdue = true;
                    return Some(Event::Overdue(*seed));
                }
            }
            let ended = self.reports.recv_timeout(REVIEW_INTERVAL.min(self.limit));
            self.charge_cpu_time();
            if let Ok(ended) = ended {
                let report = ended.unwrap_or_else(|panic| resume_unwind(panic));
                self.running.remove(&report.seed);
                return Some(Event::Ended(report));
            }
        }
        if let Some(run) = self.runs.next() {
            println!(
                "the search ends before seed {}: {MAX_OVERDUE} seeds are overdue",
                run.seed
            );
        }
        None
    }
}

fn process_cpu_time() -> Duration {
    Duration::from_secs_f64(benches::process::cpu_seconds())
}
