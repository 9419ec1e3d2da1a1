//! Runs an open loop of [`Load`] on a thread of its own, and sorts its latencies into phases, such as before and during a snapshot.
//! A command belongs to the phase in which it was due.

use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::Instant;

use ringraft::Node;

use crate::load::{Clients, Load};
use crate::stats::RequestStats;

/// Further commands are sent late, which counts towards their latency.
const MAX_IN_FLIGHT: usize = 8192;

pub struct ConstantRateLoad {
    /// The start and the number of each phase. The load ends when the channel closes.
    changes: Sender<(Instant, usize)>,
    thread: JoinHandle<PhaseStats>,
}

pub struct PhaseStats {
    pub phases: Vec<RequestStats>,
    /// Commands that failed, in all phases.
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

    /// Waits for the commands in flight.
    pub fn end(self) -> Result<PhaseStats, String> {
        drop(self.changes);
        self.thread.join().map_err(|_| "the load panicked".into())
    }
}

fn run(mut load: Load, phases: usize, changes: &Receiver<(Instant, usize)>) -> PhaseStats {
    let (mut phases, mut starts) = (vec![RequestStats::default(); phases], vec![(0, 0)]);
    loop {
        match changes.try_recv() {
            Ok((start, phase)) => starts.push((load.ns_at(start), phase)),
            Err(TryRecvError::Disconnected) if load.is_finished() => break,
            Err(state) => load.step(state == TryRecvError::Empty, |due_ns, latency_ns| {
                let start = starts.iter().rfind(|(start_ns, _)| *start_ns <= due_ns);
                let (_, phase) = start.expect("phase 0 starts at 0");
                phases[*phase].latency.saturating_record(latency_ns);
            }),
        }
    }
    let failed = load.writes.failed;
    PhaseStats { phases, failed }
}
