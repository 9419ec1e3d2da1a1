//! The scheduler of a random run: it decides when messages arrive, flushes end and ticks happen.
//! Time advances from event to event.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use super::ELECTION_US;
use crate::raft::rng::Rng;
use crate::raft::tests::cluster::{Cluster, Envelope, Log};
use crate::raft::tests::node_id;

const MAX_EVENTS: u64 = 500_000;

/// The current faults of network and disks. Probabilities are in thousandths.
pub(crate) struct Conditions {
    lose: u64,
    double: u64,
    /// Messages that arrive long after they were sent.
    straggle: u64,
    delay_us: u64,
    disk_us: u64,
    tick_late_us: u64,
    /// Longest time between two faults.
    pub pause_us: u64,
    /// The leader's disk is the slowest, so the others must commit without it.
    slow_leader: bool,
}

impl Conditions {
    pub(crate) fn bad(rng: &mut Rng) -> Self {
        Self {
            lose: [0, 0, 20, 100, 300][rng.below(5) as usize],
            double: [0, 50, 300][rng.below(3) as usize],
            straggle: [0, 50, 300][rng.below(3) as usize],
            delay_us: [500, 5_000, 30_000][rng.below(3) as usize],
            disk_us: [200, 5_000, 40_000][rng.below(3) as usize],
            tick_late_us: [1, 1_000, 50_000][rng.below(3) as usize],
            slow_leader: rng.below(4) == 0,
            pause_us: [100_000, 300_000, 900_000][rng.below(3) as usize],
        }
    }

    pub(crate) fn good() -> Self {
        Self {
            lose: 0,
            double: 0,
            straggle: 0,
            delay_us: 500,
            disk_us: 500,
            tick_late_us: 1,
            slow_leader: false,
            pause_us: 0,
        }
    }
}

/// The kind of an event, by which faults postpone or cancel it.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// A message from this node. It may arrive after a restart of its receiver.
    Message(u64),
    /// A snapshot, which may arrive after a restart too.
    Snapshot,
    /// The end of a flush. Disks go on while a process is paused.
    Flush,
    /// A report that a connection was made or lost.
    Connection,
    Other,
}

pub(crate) struct Event {
    /// The node at which the event happens; 0 for load and faults.
    pub at: u64,
    pub kind: Kind,
    action: Box<dyn FnOnce(&mut World)>,
}

/// The scheduler's state of a node.
#[derive(Default)]
pub(crate) struct Process {
    pub crashes: u64,
    pub is_flushing: bool,
    /// The deadline for which a tick is scheduled.
    pub tick_at: Option<u64>,
    pub paused_until: u64,
    pub disk_slow_until: u64,
    /// The peers to which the connection was reported lost.
    pub disconnected: BTreeSet<u64>,
}

pub(crate) struct World {
    pub cluster: Cluster,
    pub rng: Rng,
    /// The future events, by time and number.
    pub events: BTreeMap<(u64, u64), Event>,
    pub conditions: Conditions,
    /// The links, as sender and receiver, that lose all messages.
    pub cuts: BTreeSet<(u64, u64)>,
    pub has_faults: bool,
    /// Whether members come and go.
    pub has_changes: bool,
    pub max_entry_bytes: u64,
    pub max_batch_entries: u64,
    pub last_request_id: u64,
    processes: [Process; 9],
    scheduled: u64,
}

impl World {
    pub(crate) fn new(cluster: Cluster, has_changes: bool, mut rng: Rng) -> Self {
        Self {
            cluster,
            events: BTreeMap::new(),
            conditions: Conditions::bad(&mut rng),
            cuts: BTreeSet::new(),
            has_faults: true,
            has_changes,
            max_entry_bytes: 1 + rng.below(300),
            max_batch_entries: 1 + rng.below(6),
            last_request_id: 0,
            processes: Default::default(),
            scheduled: 0,
            rng,
        }
    }

    pub(crate) fn process(&mut self, id: u64) -> &mut Process {
        &mut self.processes[id as usize]
    }

    pub(crate) fn chance(&mut self, thousandths: u64) -> bool {
        self.rng.below(1000) < thousandths
    }

    pub(crate) fn any(&mut self) -> u64 {
        1 + self.rng.below(self.cluster.nodes.len() as u64)
    }

    /// Schedules an event at a node.
    pub(crate) fn after(
        &mut self,
        us: u64,
        at: u64,
        kind: Kind,
        action: impl FnOnce(&mut Self) + 'static,
    ) {
        self.scheduled += 1;
        assert!(self.scheduled < MAX_EVENTS, "the group is never idle");
        let (key, action) = ((self.cluster.now_us + us, self.scheduled), Box::new(action));
        self.events.insert(key, Event { at, kind, action });
    }

    pub(crate) fn run_for(&mut self, us: u64) {
        self.run_until(us, |_| false);
    }

    /// Runs until a condition holds. Returns false if that takes longer than `us`.
    pub(crate) fn run_until(&mut self, us: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.cluster.now_us + us;
        self.schedule_outputs(0);
        while !holds(self) {
            let next = self.events.first_entry();
            let Some(next) = next.filter(|next| next.key().0 <= deadline) else {
                self.cluster.now_us = deadline;
                return false;
            };
            let ((now_us, number), event) = next.remove_entry();
            self.cluster.now_us = now_us;
            let paused_until = self.process(event.at).paused_until;
            if now_us < paused_until && event.kind != Kind::Flush {
                self.events.insert((paused_until, number), event);
                continue;
            }
            (event.action)(self);
            self.schedule_outputs(event.at);
            self.cluster.check_committed_is_durable();
        }
        true
    }

    /// Schedules the consequences of an event at a node, or with 0 at any node.
    fn schedule_outputs(&mut self, at: u64) {
        self.print_trace();
        for envelope in take(&mut self.cluster.net) {
            self.send(&envelope);
        }
        for (from, to, snapshot) in take(&mut self.cluster.snapshots) {
            self.send_snapshot(from, to, snapshot);
        }
        for id in 1..=self.cluster.nodes.len() as u64 {
            if (at == 0 || at == id) && self.cluster.is_up(id) {
                self.flush(id);
                self.schedule_tick(id);
            }
        }
    }

    pub(crate) fn print_trace(&mut self) {
        for line in take(&mut self.cluster.trace) {
            eprintln!("{:>8} {line}", self.cluster.now_us);
        }
    }

    fn send(&mut self, envelope: &Envelope) {
        let Envelope { from, to, .. } = *envelope;
        if self.cuts.contains(&(from, to)) || self.chance(self.conditions.lose) {
            return;
        }
        for _ in 0..1 + u64::from(self.chance(self.conditions.double)) {
            let mut delay = 50 + self.rng.below(self.conditions.delay_us);
            if self.chance(self.conditions.straggle) {
                delay += self.rng.below(10 * ELECTION_US);
            }
            let envelope = envelope.clone();
            let deliver = move |world: &mut Self| world.cluster.deliver(&envelope);
            self.after(delay, to, Kind::Message(from), deliver);
        }
    }

    /// Transfers a snapshot. The snapshot may be lost, and so may the report of its arrival.
    fn send_snapshot(&mut self, from: u64, to: u64, snapshot: Log) {
        let (index, crashes) = (snapshot.last(), self.process(from).crashes);
        let takes = 1_000 + self.rng.below(20 * self.conditions.delay_us);
        self.after(takes, to, Kind::Snapshot, move |world| {
            let is_lost = world.cuts.contains(&(from, to)) || world.has_faults && world.chance(200);
            let mut is_sent = !is_lost && world.cluster.is_up(to);
            if is_sent {
                world.cluster.deliver_snapshot(to, snapshot);
            }
            let mut late = world.rng.below(world.conditions.delay_us + 1);
            if world.has_faults && world.chance(100) {
                (is_sent, late) = (false, 10 * ELECTION_US);
            }
            if world.process(from).crashes != crashes {
                return;
            }
            world.after(late, from, Kind::Other, move |world| {
                world.cluster.call(from, |core, now_us, log| {
                    if is_sent {
                        core.snapshot_sent(now_us, node_id(to), index, log);
                    } else {
                        core.snapshot_failed(now_us, node_id(to));
                    }
                });
            });
        });
    }

    /// Begins a flush, mostly of all pending writes, unless one is in progress.
    fn flush(&mut self, id: u64) {
        let (mut count, now_us) = (self.cluster.pending_writes(id), self.cluster.now_us);
        if count == 0 || std::mem::replace(&mut self.process(id).is_flushing, true) {
            return;
        }
        if self.chance(200) {
            count = 1 + self.rng.below(count as u64) as usize;
        }
        let mut takes = 1 + self.rng.below(self.conditions.disk_us);
        takes += self.process(id).disk_slow_until.saturating_sub(now_us);
        if self.conditions.slow_leader && self.cluster.node(id).leads() {
            takes += self.rng.below(ELECTION_US);
        }
        self.after(takes, id, Kind::Flush, move |world| {
            let upto = world.cluster.node_mut(id).disk.finish(count);
            world.process(id).is_flushing = false;
            let late = world.rng.below(world.conditions.disk_us / 4 + 1);
            let report = move |world: &mut Self| world.cluster.report_persisted(id, upto);
            world.after(late, id, Kind::Other, report);
        });
    }

    /// Schedules the next tick of a core, unless an earlier one is scheduled.
    fn schedule_tick(&mut self, id: u64) {
        let wait = self.cluster.until_tick_us(id);
        let due = self.cluster.now_us + wait;
        if self.process(id).tick_at.unwrap_or(u64::MAX) <= due {
            return;
        }
        self.process(id).tick_at = Some(due);
        let late = self.rng.below(self.conditions.tick_late_us);
        self.after(wait + late, id, Kind::Other, move |world| {
            if world.process(id).tick_at.take_if(|at| *at == due).is_some() {
                world.cluster.log_line(format_args!("{id} tick"));
                world.cluster.tick(id);
                assert!(world.cluster.until_tick_us(id) > 0, "{id} left work undone");
            }
        });
    }
}
