//! Runs an open loop of [`Load`] on a thread of its own, and sorts its latencies into phases, such
//! as before and during a snapshot. A command belongs to the phase in which it was due.

use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringraft::Node;

use crate::load::{Clients, Load};
use crate::stats::RequestStats;

/// Further commands are sent late, which counts towards their latency.
const MAX_IN_FLIGHT: usize = 8192;
/// Commands that are still unsent this long after the end count as failed.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);

pub struct ConstantRateLoad {
    /// The start and the number of each phase. The load ends when the channel closes.
    changes: Sender<(Instant, usize)>,
    thread: JoinHandle<PhaseStats>,
}

pub struct PhaseStats {
    pub phases: Vec<RequestStats>,
    /// Commands that failed, in all phases. A refused command is sent again instead, which counts
    /// towards its latency.
    pub failed: u64,
}

impl PhaseStats {
    pub fn p99_ms(&self, phase: usize) -> f64 {
        self.ms(phase, 0.99)
    }

    pub fn ms(&self, phase: usize, quantile: f64) -> f64 {
        self.phases[phase].us(quantile) / 1e3
    }
}

impl ConstantRateLoad {
    /// Starts the load in phase 0.
    pub fn begin(node: &Node, per_second: u64, payload: usize, phases: usize) -> Self {
        let (node, (changes, receiver)) = (node.clone(), mpsc::channel());
        let thread = std::thread::spawn(move || {
            let mut load = Load::new(&node, Clients::writers(MAX_IN_FLIGHT, payload));
            load.set_rate(per_second);
            run(load, phases, &receiver)
        });
        Self { changes, thread }
    }

    /// Assigns commands due from now on to this phase.
    pub fn enter(&self, phase: usize) {
        let _ = self.changes.send((Instant::now(), phase)); // `end` reports a thread that is gone.
    }

    /// Waits for all commands that are due.
    pub fn end(self) -> Result<PhaseStats, String> {
        drop(self.changes);
        self.thread.join().map_err(|_| "the load panicked".into())
    }
}

fn run(mut load: Load, phases: usize, changes: &Receiver<(Instant, usize)>) -> PhaseStats {
    let (mut phases, mut starts) = (vec![RequestStats::default(); phases], vec![(0, 0)]);
    let mut end = None;
    loop {
        match changes.try_recv() {
            Ok((start, phase)) => {
                starts.push((load.ns_at(start), phase));
                continue;
            }
            Err(TryRecvError::Disconnected) => end = end.or_else(|| Some(Instant::now())),
            Err(TryRecvError::Empty) => {}
        }
        // The overdue commands have the longest latencies, so they are still sent after the end.
        let may_send =
            end.is_none_or(|end| load.unsent_at(end) > 0 && end.elapsed() < BACKLOG_TIMEOUT);
        if let Some(end) = end.filter(|_| !may_send && load.is_finished()) {
            let failed = load.writes.failed + load.unsent_at(end);
            return PhaseStats { phases, failed };
        }
        load.step(may_send, |due_ns, latency_ns| {
            let start = starts.iter().rfind(|(start_ns, _)| *start_ns <= due_ns);
            let (_, phase) = start.expect("phase 0 starts at 0");
            phases[*phase].latency.saturating_record(latency_ns);
        });
    }
}
