//! A model of a group: cores, their disks, and the messages in flight. Every step checks the
//! [`invariants`].
//!
//! The model does nothing by itself. A script or a random run decides when a message arrives, a
//! write finishes or time passes.

mod invariants;
mod members;
mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use self::invariants::History;
pub(crate) use self::members::Members;
use self::node::{Disk, Write};
pub(crate) use self::node::{Entry, Log, Node};
use crate::raft::tests::node_id;
use crate::raft::{Core, CoreConfig, Membership, Message, Output, Proposed, Role, TransferRefused};
use crate::types::NodeId;

#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub from: u64,
    pub to: u64,
    pub message: Message,
    entries: Vec<Entry>,
}

#[derive(Debug)]
pub(crate) struct Cluster {
    pub now_us: u64,
    pub nodes: BTreeMap<u64, Node>,
    /// The messages in flight, in the order they were sent.
    pub net: Vec<Envelope>,
    /// The snapshots in flight: sender, receiver, and the covered entries.
    pub snapshots: Vec<(u64, u64, Log)>,
    /// Nodes without a connection.
    pub isolated: BTreeSet<u64>,
    /// All entries that any node has committed.
    pub committed: Log,
    /// How often each kind of event has happened.
    pub counts: BTreeMap<&'static str, u64>,
    /// The events since the trace was last taken, one line each.
    pub trace: Vec<String>,
    pub is_traced: bool,
    pub config: CoreConfig,
    pub initial_membership: Membership,
    /// The memberships in entries, by the entry's index and id.
    memberships: BTreeMap<(u64, u64), Membership>,
    history: History,
    next_entry: u64,
}

impl Cluster {
    /// Starts the initial members, and the `joining` nodes, which know no member.
    pub(crate) fn new(initial_membership: Membership, joining: &[u64], config: CoreConfig) -> Self {
        let ids = initial_membership
            .members()
            .map(NodeId::to_u64)
            .chain(joining.iter().copied());
        let mut cluster = Self {
            now_us: 0,
            nodes: ids.map(|id| (id, Node::default())).collect(),
            net: Vec::new(),
            snapshots: Vec::new(),
            isolated: BTreeSet::new(),
            committed: Log::default(),
            counts: BTreeMap::new(),
            trace: Vec::new(),
            is_traced: true,
            config,
            initial_membership,
            memberships: BTreeMap::new(),
            history: History::default(),
            next_entry: 1,
        };
        cluster.ids().into_iter().for_each(|id| cluster.start(id));
        cluster
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    pub(crate) fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the group")
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn is_up(&self, id: u64) -> bool {
        self.node(id).core.is_some()
    }

    /// The node that believes it leads, in the highest term.
    pub(crate) fn leader(&self) -> Option<u64> {
        let cores = self.nodes.values().filter_map(|node| node.core.as_ref());
        cores
            .filter(|core| core.is_leader())
            .max_by_key(|core| core.term())
            .map(|core| core.id().to_u64())
    }

    pub(crate) fn log_line(&mut self, line: impl Display) {
        if self.is_traced {
            self.trace.push(line.to_string());
        }
    }

    pub(crate) fn count(&mut self, event: &'static str, has_happened: bool) {
        if has_happened {
            *self.counts.entry(event).or_default() += 1;
        }
    }
}

/// Start and stop.
impl Cluster {
    pub(crate) fn start(&mut self, id: u64) {
        self.start_compacted(id, 0);
    }

    /// Starts a node from its durable state, with a log that is compacted up to `base`. The node
    /// takes all others for connected.
    pub(crate) fn start_compacted(&mut self, id: u64, base: u64) {
        let mut config = self.config.clone();
        (config.id, config.seed) = (node_id(id), config.seed.wrapping_mul(31).wrapping_add(id));
        let (is_initial_member, now_us) = (self.initial_membership.has(node_id(id)), self.now_us);
        let node = self.node_mut(id);
        assert!(node.core.is_none(), "{id} is already running");
        (node.log, node.commit) = (node.disk.log.clone(), base);
        node.knows_initial_members = base > 0 || is_initial_member && node.since == 0;
        let memberships = self.memberships_since(id, base);
        let node = self.node_mut(id);
        let initial = node.initial(base, memberships);
        node.core = Some(Core::new(config, initial, now_us + node.clock_offset_us));
        self.carry_out(id, 0, &[]);
        for peer in self.ids().into_iter().filter(|peer| *peer != id) {
            self.peer_up(id, peer);
        }
    }

    /// Stops a node, whose disk keeps the first `kept` pending writes.
    pub(crate) fn crash(&mut self, id: u64, kept: usize) {
        let node = self.node_mut(id);
        node.core = None;
        node.disk.crash(kept, kept, 0);
        node.reads.clear();
        self.net.retain(|envelope| envelope.to != id);
    }

    /// Replaces a node by one with the same id and an empty directory, which knows no member.
    pub(crate) fn replace(&mut self, id: u64) {
        self.crash(id, 0);
        let since = self.next_entry;
        let node = self.node_mut(id);
        (node.disk, node.since) = (Disk::default(), since);
        node.disk.has_lost = true;
        self.start(id);
        let others = self.ids().into_iter().filter(|&other| other != id);
        for other in others.collect::<Vec<_>>() {
            self.call(other, |core, _, _| core.peer_replaced(node_id(id)));
        }
    }

    /// Restarts a node with another durable state.
    pub(crate) fn restore(&mut self, id: u64, term: u64, vote: Option<u64>, terms: &[u64]) {
        self.crash(id, 0);
        let mut log = Log::default();
        for (index, &term) in (1..).zip(terms) {
            log.push(log.next(term, term * 1_000_000 + index, 1));
        }
        let disk = &mut self.node_mut(id).disk;
        (disk.term, disk.vote, disk.log) = (term, vote, log);
        self.start(id);
    }
}

/// Inputs for a node.
impl Cluster {
    /// The core of a running node, the time on its clock, and its log.
    pub(crate) fn input(&mut self, id: u64) -> (&mut Core, u64, &Log) {
        let node = self.nodes.get_mut(&id).expect("a node of the group");
        let core = node.core.as_mut().expect("the node is up");
        (core, self.now_us + node.clock_offset_us, &node.log)
    }

    /// Calls a node's core, unless the node is down, and carries out the outputs.
    pub(crate) fn call(&mut self, id: u64, call: impl FnOnce(&mut Core, u64, &Log)) {
        if self.is_up(id) {
            let (core, now_us, log) = self.input(id);
            call(core, now_us, log);
            self.carry_out(id, 0, &[]);
        }
    }

    pub(crate) fn tick(&mut self, id: u64) {
        self.call(id, Core::tick);
    }

    /// The time until a node needs its next tick.
    pub(crate) fn until_tick_us(&mut self, id: u64) -> u64 {
        let (core, now_us, _) = self.input(id);
        core.next_deadline().saturating_sub(now_us)
    }

    /// Lets the election timer expire. A leader has none.
    pub(crate) fn campaign(&mut self, id: u64) {
        self.call(id, |core, now_us, log| {
            core.now_us = now_us;
            if !core.is_leader() {
                core.campaign(log);
            }
        });
    }

    pub(crate) fn peer_up(&mut self, id: u64, peer: u64) {
        self.call(id, |core, now_us, log| {
            core.peer_up(now_us, node_id(peer), log)
        });
    }

    pub(crate) fn peer_down(&mut self, id: u64, peer: u64) {
        self.call(id, |core, now_us, _| core.peer_down(now_us, node_id(peer)));
    }

    /// The host of `peer` has been silent for an election timeout.
    pub(crate) fn peer_silent(&mut self, id: u64, peer: u64) {
        let silent_us = config().election_timeout_us;
        self.call(id, |core, now, _| {
            core.peer_silent(now, node_id(peer), silent_us)
        });
    }

    pub(crate) fn transfer(&mut self, id: u64, to: Option<u64>) -> Result<(), TransferRefused> {
        let mut begun = Err(TransferRefused::NotLeader);
        self.call(id, |core, now_us, _| {
            begun = core.transfer(now_us, to.map(node_id))
        });
        begun
    }

    pub(crate) fn read(&mut self, id: u64, request_id: u64) {
        let committed = self.committed.last();
        if self.is_up(id) {
            self.node_mut(id).reads.push((request_id, committed));
        }
        self.call(id, |core, now_us, _| core.read(now_us, request_id));
    }

    /// Proposes a batch of entries with these sizes on a leader.
    pub(crate) fn propose(&mut self, id: u64, sizes: &[u64]) {
        let (last, count) = (self.node(id).log.last(), sizes.len() as u64);
        let line = format!("entries {}..={}", last + 1, last + count);
        self.write_batch(id, sizes, line, |core, now_us, log| {
            let proposed = core.propose(now_us, count, sizes.iter().sum(), log);
            proposed.expect("the node leads")
        });
    }

    fn write_batch(
        &mut self,
        id: u64,
        sizes: &[u64],
        line: String,
        append: impl FnOnce(&mut Core, u64, &Log) -> Proposed,
    ) {
        let first = self.node(id).log.last() + 1;
        let entries = self.append_new(id, self.node(id).core().term(), sizes);
        let (core, now_us, log) = self.input(id);
        let placed = append(core, now_us, log);
        assert_eq!((placed.first, placed.last), (first, log.last()), "{line}");
        self.node_mut(id).disk.push(placed.write, entries);
        self.log_line(format_args!("  write {}: {line}", placed.write));
        self.carry_out(id, 0, &[]);
    }

    pub(crate) fn pending_writes(&self, id: u64) -> usize {
        self.node(id).disk.pending.len()
    }

    /// The disk finishes the next `count` writes, and reports the last one.
    pub(crate) fn persist(&mut self, id: u64, count: usize) {
        if self.pending_writes(id) > 0 {
            let upto = self.node_mut(id).disk.finish(count);
            self.report_persisted(id, upto);
        }
    }

    pub(crate) fn report_persisted(&mut self, id: u64, upto: u64) {
        self.log_line(format_args!("{id} disk {upto}"));
        self.call(id, |core, now_us, log| core.persisted(now_us, upto, log));
    }

    pub(crate) fn deliver(&mut self, envelope: &Envelope) {
        let (from, to, mut message) = (envelope.from, envelope.to, envelope.message);
        if self.isolated.contains(&from) || self.isolated.contains(&to) {
            return;
        }
        self.log_line(format_args!("{to} <- {from} {message}"));
        let mut prev = 0;
        if let Message::Append(append) = &mut message {
            (prev, append.bytes) = (append.prev_index, 0); // Only the sender knows the size.
        }
        if self.is_up(to) {
            let memberships = self.memberships_in(to, prev, &envelope.entries);
            let (core, now_us, log) = self.input(to);
            core.receive(now_us, node_id(from), &message, &memberships, log);
            self.carry_out(to, prev, &envelope.entries);
        }
    }

    /// Makes a snapshot durable on a running node.
    pub(crate) fn deliver_snapshot(&mut self, to: u64, snapshot: Log) {
        let (index, term) = (snapshot.last(), snapshot.term(snapshot.last()));
        self.log_line(format_args!("{to} <- snapshot up to {index}"));
        self.count("snapshots", true);
        let (since, members) = self.membership_after(&snapshot);
        let members = (since, members.clone());
        let node = self.node_mut(to);
        // A snapshot behind the state of the node is useless.
        if index > node.disk.snapshot.last() && index > node.commit {
            node.disk.snapshot = snapshot;
        }
        self.call(to, |core, now_us, _| {
            core.snapshot_received(now_us, index, term, members);
        });
    }
}

/// Outputs of a node.
impl Cluster {
    /// Carries out the outputs of a core. `entries`, after `prev`, are those of the append that the
    /// core has just received.
    fn carry_out(&mut self, id: u64, prev: u64, entries: &[Entry]) {
        let mut truncated_term = None;
        while let Some(output) = self.input(id).0.pop_output() {
            self.log_line(format_args!("  {output}"));
            let node = self.node_mut(id);
            match output {
                Output::SaveVote { write, term, vote } => {
                    node.disk.push(
                        write,
                        Write::Vote {
                            term,
                            vote: vote.map(NodeId::to_u64),
                        },
                    );
                }
                Output::Truncate { write, after } => {
                    truncated_term = Some(node.log.term(after + 1));
                    node.disk.push(write, Write::Truncate { after });
                    self.on_truncate(id, after + 1);
                    self.node_mut(id).log.truncate(after);
                }
                Output::AppendReceived { write, first, last } => {
                    assert_eq!(first, node.log.last() + 1, "{id} appends at its end");
                    let received = &entries[(first - prev - 1) as usize..(last - prev) as usize];
                    let is_same = truncated_term.take() == Some(received[0].term);
                    assert!(!is_same, "{id} truncates an entry that did not differ");
                    node.disk.push(write, Write::Entries(received.to_vec()));
                    received.iter().for_each(|entry| self.append(id, *entry));
                }
                Output::AppendTermStart { write, index, term } => {
                    assert_eq!(index, node.log.last() + 1, "{id} appends at its end");
                    let entries = self.append_new(id, term, &[1]);
                    self.node_mut(id).disk.push(write, entries);
                }
                Output::Send { to, message } => self.send(id, to.to_u64(), message),
                Output::SendSnapshot { to } => {
                    let snapshot = node.log.upto(node.core().commit());
                    self.snapshots.push((id, to.to_u64(), snapshot));
                }
                Output::Install { write, index, term } => {
                    let log = node.disk.snapshot.clone();
                    assert_eq!((log.last(), log.term(index)), (index, term));
                    assert!(node.commit < index, "{id} installs an older snapshot");
                    (node.log, node.commit, node.knows_initial_members) =
                        (log.clone(), index, true);
                    node.disk.push(write, Write::Install(log));
                    assert_eq!(node.log.chain(index), self.committed.chain(index));
                }
                Output::LossRecovered { write } => {
                    node.disk.push(write, Write::LossRecovered);
                    self.on_loss_recovered(id);
                }
                Output::Commit { index } => {
                    self.on_commit(id, index);
                    self.node_mut(id).commit = index;
                }
                Output::ReadReady { request_id, index } => {
                    self.on_read_ready(id, request_id, index)
                }
                Output::ReadFailed { request_id } => node.reads.retain(|read| request_id < read.0),
                Output::Role {
                    role: Role::Leader,
                    term,
                    leader,
                } => {
                    assert_eq!(leader, Some(node_id(id)), "the leader as known to itself");
                    self.on_new_leader(id, term);
                }
                // This network reorders, so an old conflict may come after a later acknowledgement.
                Output::Role { .. } | Output::FollowerLost { .. } => {}
                // Recovery reports every loss here, so no node learns of one later, and no history
                // is lost.
                Output::Lost { .. } | Output::Diverged { .. } => panic!("{id}: {output}"),
            }
        }
        assert_eq!(truncated_term, None, "{id} truncates without appending");
        self.check_status(id);
        self.check_leases();
    }

    fn append(&mut self, id: u64, entry: Entry) {
        self.on_append(id, entry);
        self.node_mut(id).log.push(entry);
    }

    /// Creates entries with these sizes, and appends them to a node's log.
    fn append_new(&mut self, id: u64, term: u64, sizes: &[u64]) -> Write {
        let mut batch = Vec::new();
        for &bytes in sizes {
            let entry = self.node(id).log.next(term, self.next_entry, bytes);
            self.next_entry += 1;
            self.append(id, entry);
            batch.push(entry);
        }
        self.on_batch(term, &batch);
        Write::Entries(batch)
    }

    fn send(&mut self, from: u64, to: u64, message: Message) {
        self.on_send(from, to, &message);
        let log = &self.node(from).log;
        let entries = match message {
            Message::Append(append) => log.between(append.prev_index, append.last).to_vec(),
            _ => Vec::new(),
        };
        if !self.isolated.contains(&from) && !self.isolated.contains(&to) {
            self.net.push(Envelope {
                from,
                to,
                message,
                entries,
            });
        }
    }
}

/// The configuration that most tests share: an election timeout of 100 ms, heartbeats every 20 ms.
pub(crate) fn config() -> CoreConfig {
    CoreConfig {
        id: NodeId(0),
        election_timeout_us: 100_000,
        heartbeat_us: 20_000,
        fail_back_us: 3_000_000,
        seed: 1,
        max_append_bytes: 1000,
        max_inflight_messages: 4,
        max_inflight_bytes: 4000,
        disk_stall_us: 400_000,
        bootstraps_with_all: false,
        lease_us: None,
        quiesce_after_us: u64::MAX,
    }
}
