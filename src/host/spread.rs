//! Spreads the leaders of the groups over the hosts, by the moves that `admin/planner.rs` chooses.
//!
//! Each host only gives away its own leaderships. It compares the hosts among the groups that have
//! the same candidates, because all of those candidates know all of these groups, and so count
//! alike.
//!
//! The thread holds no `Node` while it waits, so that a group can close meanwhile.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::admin::planner::{APPLY_LAG, Attempt, Placement, Plan, candidates};
use crate::admin::server::Nodes;
use crate::node::Node;
use crate::types::{Index, NodeId};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest wait for a member's answer, and for a transfer. Then the next group has its turn.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a group is left alone after a failed transfer, which may have paused its commands.
const BACKOFF: Duration = Duration::from_secs(10);

/// The thread that moves leaderships. It ends when this is dropped.
pub(super) struct Spreader {
    _stop: Sender<()>,
}

impl Spreader {
    pub(super) fn start(own: NodeId, nodes: Weak<Nodes>) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let mut rounds = Rounds {
            own,
            nodes,
            stopped,
            failed: BTreeMap::new(),
        };
        let run = move || {
            while rounds.pause(PAUSE) {
                rounds.run();
            }
        };
        thread::Builder::new()
            .name(format!("rr{own}-spread"))
            .spawn(run)?;
        Ok(Self { _stop: stop })
    }
}

struct Rounds {
    own: NodeId,
    nodes: Weak<Nodes>,
    stopped: Receiver<()>,
    /// When a transfer has failed, by group.
    failed: BTreeMap<u32, Instant>,
}

impl Rounds {
    /// Returns false, at once, if the thread is to end.
    fn pause(&self, time: Duration) -> bool {
        self.stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    fn node(&self, group: u32) -> Option<Node> {
        self.nodes.upgrade()?.get(group)
    }

    /// Makes all moves that are useful and possible now.
    fn run(&mut self) {
        self.failed.retain(|_, at| at.elapsed() < BACKOFF);
        let (mut plans, mut applied) = (BTreeMap::new(), BTreeMap::new());
        for group in self.nodes.upgrade().map_or_else(Vec::new, |it| it.groups()) {
            if let Some(node) = self.node(group)
                && let Some(leader) = node.leader()
            {
                let targets = candidates(&node.members().list);
                let plan = plans
                    .entry(targets.clone())
                    .or_insert_with(|| Plan::among(&targets));
                plan.groups.push(Placement {
                    group,
                    leader,
                    targets,
                });
                applied.insert(group, node.shared().watermarks.applied.get());
            }
        }
        plans.retain(|_, plan| !plan.moves().is_empty());
        if plans.is_empty() || !self.pause(APPLY_LAG) {
            return;
        }
        for plan in plans.values_mut() {
            self.refresh(plan);
            while plan.step(|it, to| self.attempt(it.group, to, applied[&it.group])) {
                self.refresh(plan);
            }
        }
    }

    /// Reads the leaders again, since the other hosts move theirs at the same time.
    fn refresh(&self, plan: &mut Plan) {
        for it in &mut plan.groups {
            it.leader = self
                .node(it.group)
                .and_then(|node| node.leader())
                .unwrap_or(it.leader);
            if it.leader != self.own || self.failed.contains_key(&it.group) {
                it.targets.clear();
            }
        }
    }

    /// Lets `to` lead if it is healthy, and has applied `index`.
    fn attempt(&mut self, group: u32, to: NodeId, index: Index) -> Attempt {
        let answer = self.movable(group).and_then(|node| ask(&node, to, index));
        let is_ready = answer.is_some_and(|answer| answer.recv_timeout(STEP_TIMEOUT) == Ok(true));
        let node = self.movable(group).filter(|_| is_ready);
        let Some(Ok(pending)) = node.map(|node| node.move_leadership(Some(to), false)) else {
            return Attempt::NotReady;
        };
        if matches!(pending.wait_timeout(STEP_TIMEOUT), Ok(Ok(leader)) if leader.id == to) {
            return Attempt::Moved;
        }
        self.failed.insert(group, Instant::now());
        Attempt::Failed
    }

    /// The group, unless a caller has chosen its leader, or the spreading was turned off.
    fn movable(&self, group: u32) -> Option<Node> {
        self.node(group).filter(|node| {
            !node.shared().consensus.leads_by_request() && self.pause(Duration::ZERO)
        })
    }
}

/// Asks a follower whether it is ready. `None` if its leader knows that it is not.
fn ask(leader: &Node, to: NodeId, index: Index) -> Option<Receiver<bool>> {
    let shared = leader.shared();
    let peers = shared.report.peers();
    let is_healthy = peers.iter().any(|it| it.id == to && it.fit);
    (is_healthy && !leader.members().changing).then(|| {
        let token = shared.clock.now_us();
        let answer = shared.readiness.ask(to, token, index);
        shared.wake_all();
        answer
    })
}
