//! A cluster with one node in each process, as on real servers. Node 1 leads, and runs the load.
//!
//! The processes send each other a *report* ten times a second, beside the log. Node 1 begins when
//! it has the reports of all. At the end it reports its last index, and each other node repeats
//! that index once it has applied it. A process whose reports stop before then is lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::{Duration, Instant};

use ringraft::{Node, NodeId};

use crate::progress::Progress;
use crate::wait::WAIT_TIMEOUT;

/// The node that runs the load.
const FIRST: NodeId = NodeId(1);
/// Longer than the interval of heartbeats, so the reports add little to an idle cluster.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The silence after which a process is lost: many attempts to reconnect.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// The silence after which node 1 has left, once the measurement has ended.
const LEFT_AFTER: Duration = Duration::from_secs(1);

/// The place of this process in the cluster.
#[derive(Clone, Debug)]
pub struct Placement {
    /// The position of its node in `addresses`, from 0.
    pub at: usize,
    pub addresses: Vec<String>,
    /// The address to bind, if it differs from the node's own in `addresses`.
    pub listen: Option<String>,
}

/// The other processes of the cluster.
pub struct Peers {
    node: Node,
    /// The other nodes, with their addresses.
    others: Vec<(NodeId, String)>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The latest report of each other node, and the time of its arrival.
    reports: BTreeMap<NodeId, (Report, Instant)>,
    /// The `end` of this node's reports.
    end: Option<u64>,
}

#[derive(Clone, Copy)]
struct Report {
    progress: Progress,
    /// The last index of the measurement, once this node has applied it.
    end: Option<u64>,
}

impl Peers {
    /// Waits until all processes run, and on node 1 until it leads.
    pub(crate) fn meet(node: &Node, placement: &Placement) -> Result<Self, String> {
        let own = node.status().id;
        let all = (1..).map(NodeId).zip(placement.addresses.iter().cloned());
        let peers = Self {
            node: node.clone(),
            others: all.filter(|(id, _)| *id != own).collect(),
            state: Arc::default(),
        };
        let (node, state) = (node.clone(), Arc::downgrade(&peers.state));
        let ids = Vec::from_iter(peers.others.iter().map(|(id, _)| *id));
        thread::spawn(move || exchange_reports(&node, &ids, &state));
        peers.wait_for_reports()?;
        let begin = Instant::now();
        while own == FIRST && peers.node.leader() != Some(FIRST) {
            peers.check_none_is_lost()?;
            if begin.elapsed() > WAIT_TIMEOUT {
                return Err(format!("node 1 does not lead within {WAIT_TIMEOUT:?}"));
            }
            peers.pause()?;
        }
        Ok(peers)
    }

    /// On the other nodes: takes part until node 1 has ended the measurement, and has left.
    pub fn follow(&self) -> Result<(), String> {
        let own = self.node.status().id;
        loop {
            let (report, arrival) = lock(&self.state).reports[&FIRST];
            let end = report.end.filter(|end| self.node.applied() >= *end);
            lock(&self.state).end = end;
            if end.is_some() && arrival.elapsed() > LEFT_AFTER {
                return Ok(());
            } else if arrival.elapsed() > LOST_AFTER {
                return Err(self.describe_loss(FIRST));
            } else if report.end.is_none() && self.node.leader() == Some(own) {
                // A transfer that fails is tried again.
                let transfer = self.node.transfer_leadership(Some(FIRST));
                let _ = transfer.and_then(|it| it.wait());
            }
            self.pause()?;
        }
    }

    /// On node 1: ends the measurement, and waits until all nodes have applied its commands.
    pub fn end(&self) -> Result<(), String> {
        lock(&self.state).end = Some(self.node.applied());
        let is_awaited = |(report, arrival): &(Report, Instant)| {
            report.end.is_none() && arrival.elapsed() <= LOST_AFTER
        };
        let begin = Instant::now();
        while lock(&self.state).reports.values().any(is_awaited) {
            if begin.elapsed() > WAIT_TIMEOUT {
                return Err(format!("a node has not caught up within {WAIT_TIMEOUT:?}"));
            }
            self.pause()?;
        }
        self.check_none_is_lost()
    }

    /// A lost process reports no progress, so it would hold up the warm-up.
    pub(crate) fn progress(&self) -> Vec<Progress> {
        let state = lock(&self.state);
        let live = state
            .reports
            .values()
            .filter(|(_, arrival)| arrival.elapsed() <= LOST_AFTER);
        live.map(|(report, _)| report.progress).collect()
    }

    fn wait_for_reports(&self) -> Result<(), String> {
        let (begin, mut announced) = (Instant::now(), String::new());
        loop {
            let reports = lock(&self.state).reports.clone();
            let refusals = self.node.status().refusals;
            let describe = |(id, addr): &(NodeId, String)| {
                let refusal = refusals.iter().find(|it| it.peer == *id);
                let reason = refusal.map(|it| format!(" (refused: {})", it.reason));
                format!("node {id} at {addr}{}", reason.unwrap_or_default())
            };
            let missing = self.others.iter().filter(|it| !reports.contains_key(&it.0));
            let missing = Vec::from_iter(missing.map(describe)).join(", ");
            if missing.is_empty() {
                return Ok(());
            } else if begin.elapsed() > WAIT_TIMEOUT {
                return Err(format!(
                    "no connection to {missing} within {WAIT_TIMEOUT:?}: give all nodes the same \
                     options, and open these ports"
                ));
            } else if missing != announced {
                eprintln!("waiting for {missing}");
                announced = missing;
            }
            self.pause()?;
        }
    }

    fn check_none_is_lost(&self) -> Result<(), String> {
        let state = lock(&self.state);
        let lost = state
            .reports
            .iter()
            .find(|(_, (report, arrival))| report.end.is_none() && arrival.elapsed() > LOST_AFTER);
        lost.map_or(Ok(()), |(id, _)| Err(self.describe_loss(*id)))
    }

    fn describe_loss(&self, id: NodeId) -> String {
        let other = self.others.iter().find(|(other, _)| *other == id);
        let (_, addr) = other.expect("only the other nodes report");
        format!(
            "node {id} at {addr} has been silent for {LOST_AFTER:?}, so the measurement is void: \
             see its output, and start all nodes again"
        )
    }

    /// Sleeps between two looks at the reports. Fails if the own node has stopped.
    fn pause(&self) -> Result<(), String> {
        thread::sleep(REPORT_INTERVAL);
        let fault = self.node.status().error;
        fault.map_or(Ok(()), |it| Err(format!("this node has stopped: {it}")))
    }
}

/// Sends and takes reports for as long as the state exists.
fn exchange_reports(node: &Node, others: &[NodeId], state: &Weak<Mutex<State>>) {
    while let Some(state) = state.upgrade() {
        let report = Report {
            progress: Progress::of(node),
            end: lock(&state).end,
        };
        for id in others {
            let _ = node.message_member(*id, &report.encode()); // The next one replaces it.
        }
        while let Some((from, message)) = node.next_message() {
            if let Some(report) = Report::decode(&message).filter(|_| others.contains(&from)) {
                lock(&state).reports.insert(from, (report, Instant::now()));
            }
        }
        thread::sleep(REPORT_INTERVAL);
    }
}

impl Report {
    fn encode(&self) -> Vec<u8> {
        let words = [
            self.progress.first,
            self.progress.awaits_direct_flush.into(),
            self.end.unwrap_or(u64::MAX),
        ];
        words.map(u64::to_le_bytes).concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let words: [[u8; 8]; 3] = bytes.as_chunks().0.try_into().ok()?;
        let [first, awaits_direct_flush, end] = words.map(u64::from_le_bytes);
        Some(Self {
            progress: Progress {
                first,
                awaits_direct_flush: awaits_direct_flush != 0,
            },
            end: (end != u64::MAX).then_some(end),
        })
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no holder panics")
}
