//! A group of cores with model disks and a model network, and the checks at every step:
//!
//! - There is at most one leader per term, and it has every committed entry when it is elected.
//! - Committed entries never change. A leader commits them first, and at that moment they are on the disks of a quorum,
//!   whatever the leader itself believes.
//! - No vote, candidacy, acknowledgement or new term is sent before it is durable.
//! - A read sees everything that was committed anywhere when it was requested. So does a read by a lease, at any moment.
//! - The limits of the windows are kept.
//!
//! Quorums are those of the membership in force at the leader, by its log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use crate::raft::quorum::NAMESAKE;
use crate::raft::{
    ChangeRefused, Core, CoreConfig, EntrySizes, InitialState, Membership, Message, Outcome,
    Output, Proposed, ResetRefused, Role, TransferRefused,
};

/// An entry. Its `id` is unique, so two entries of the same index and term can be told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) term: u64,
    pub(super) id: u64,
    pub(super) bytes: u64,
}

/// The size of each entry, from index 1 on. The first entry of a term, which the core may ask for before it is written, has
/// one byte.
#[derive(Debug, Default)]
pub(super) struct EntryBytes(Vec<u64>);

impl EntrySizes for EntryBytes {
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64) {
        assert!(1 <= first && first <= last, "sizes of {first} ..= {last}");
        let bytes_of = |index: u64| self.0.get(index as usize - 1).copied().unwrap_or(1);
        let (mut fits, mut bytes) = (first, bytes_of(first));
        while fits < last && bytes + bytes_of(fits + 1) <= max_bytes {
            fits += 1;
            bytes += bytes_of(fits);
        }
        (fits, bytes)
    }
}

#[derive(Clone, Debug)]
enum Write {
    Vote { term: u64, vote: Option<u64> },
    Truncate { after: u64 },
    Append(Vec<Entry>),
}

/// The durable state: what a power failure leaves.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) term: u64,
    pub(super) vote: Option<u64>,
    pub(super) log: Vec<Entry>,
}

impl Image {
    fn carry_out(&mut self, write: Write) {
        match write {
            Write::Vote { term, vote } => (self.term, self.vote) = (term, vote),
            Write::Truncate { after } => self.log.truncate(after as usize),
            Write::Append(entries) => self.log.extend(entries),
        }
    }

    fn known_term(&self) -> u64 {
        self.term.max(self.log.last().map_or(0, |entry| entry.term))
    }

    fn initial(&self, memberships: Vec<(u64, Membership)>) -> InitialState {
        let mut term_runs: Vec<(u64, u64)> = Vec::new();
        for (index, entry) in (1..).zip(&self.log) {
            if term_runs.last().is_none_or(|run| run.0 != entry.term) {
                term_runs.push((entry.term, index));
            }
        }
        InitialState {
            term: self.term,
            vote: self.vote,
            base_index: 0,
            base_term: 0,
            term_runs,
            last_index: self.log.len() as u64,
            committed: 0,
            data_loss: None,
            excluded: false,
            has_met_nobody: false,
            memberships,
        }
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: u64,
    /// `None` while it is down.
    pub(super) core: Option<Core>,
    /// The log as written, durable or not. Appends are sent from it.
    pub(super) log: Vec<Entry>,
    pub(super) image: Image,
    /// Memberships in entries with a lower id mean an earlier node with this id, whose directory is gone.
    since: u64,
    writes: VecDeque<(u64, Write)>,
    bytes: EntryBytes,
    commit: u64,
    /// Waiting reads: the request id, and the highest commit index anywhere when they were requested.
    reads: VecDeque<(u64, u64)>,
}

#[derive(Clone, Debug)]
pub(super) struct Envelope {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) message: Message,
    entries: Vec<Entry>,
}

/// Counts of events. A random test in which none of them happens proves nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) leaderships: u64,
    pub(super) truncations: u64,
    pub(super) reads_ready: u64,
    /// Checks of a valid lease.
    pub(super) leases: u64,
    pub(super) crashes_with_writes: u64,
    /// Commits that did not need the leader's own disk.
    pub(super) commits_ahead_of_own_disk: u64,
    /// Committed changes of the voters.
    pub(super) changes: u64,
    pub(super) changes_taken_back: u64,
    /// Leaders that were asked to lead by the one before.
    pub(super) transfers: u64,
}

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) now_us: u64,
    pub(super) nodes: Vec<Node>,
    /// The messages in flight, in the order they were sent.
    pub(super) net: Vec<Envelope>,
    /// Nodes without a connection.
    pub(super) isolated: BTreeSet<u64>,
    pub(super) committed: Vec<Entry>,
    pub(super) counts: Counts,
    /// What happened since the trace was last taken, one line each.
    pub(super) trace: Vec<String>,
    config: CoreConfig,
    founding: Membership,
    /// Those in entries, by the entry's id.
    memberships: BTreeMap<u64, Membership>,
    leaders: BTreeMap<u64, u64>,
    next_entry: u64,
}

impl Cluster {
    /// `joining`: nodes that start without any member.
    pub(super) fn new(founding: Membership, joining: &[u64], config: CoreConfig) -> Self {
        let mut cluster = Self {
            now_us: 0,
            nodes: Vec::new(),
            net: Vec::new(),
            isolated: BTreeSet::new(),
            committed: Vec::new(),
            counts: Counts::default(),
            trace: Vec::new(),
            config,
            leaders: BTreeMap::new(),
            next_entry: 1,
            founding,
            memberships: BTreeMap::new(),
        };
        let members = cluster.founding.members();
        for id in members.chain(joining.iter().copied()).collect::<Vec<_>>() {
            cluster.nodes.push(Node {
                id,
                core: None,
                log: Vec::new(),
                image: Image::default(),
                since: 0,
                writes: VecDeque::new(),
                bytes: EntryBytes::default(),
                commit: 0,
                reads: VecDeque::new(),
            });
            cluster.start(id);
        }
        cluster
    }

    pub(super) fn node(&self, id: u64) -> &Node {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .expect("a node of the group")
    }

    fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes
            .iter_mut()
            .find(|node| node.id == id)
            .expect("a node of the group")
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    pub(super) fn is_up(&self, id: u64) -> bool {
        self.node(id).core.is_some()
    }

    /// The node that believes it leads, in the highest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let cores = self.nodes.iter().filter_map(|node| node.core.as_ref());
        cores
            .filter(|core| core.is_leader())
            .max_by_key(|core| core.term())
            .map(|core| core.id())
    }

    pub(super) fn log_line(&mut self, line: impl Into<String>) {
        self.trace.push(line.into());
    }
}

/// Members.
impl Cluster {
    /// Those in the entries after `prev`, as node `id` reads them.
    fn memberships_in(&self, id: u64, prev: u64, entries: &[Entry]) -> Vec<(u64, Membership)> {
        let since = self.node(id).since;
        let read = |(index, entry): (u64, &Entry)| {
            let membership = self.memberships.get(&entry.id)?;
            let means_it = entry.id >= since;
            let membership = match means_it {
                true => membership.clone(),
                false => membership.with_namesake(id),
            };
            Some((index, membership))
        };
        (prev + 1..).zip(entries).filter_map(read).collect()
    }

    /// All that a node with this log knows.
    fn memberships_of(&self, id: u64, log: &[Entry]) -> Vec<(u64, Membership)> {
        let founding = match self.founding.has(id) && self.node(id).since == 0 {
            true => self.founding.clone(),
            false => Membership::default(),
        };
        let mut all = vec![(0, founding)];
        all.extend(self.memberships_in(id, 0, log));
        all
    }

    /// The members by the log of the leader, or all nodes.
    pub(super) fn members(&self) -> Vec<u64> {
        let core = self.leader().and_then(|id| self.node(id).core.as_ref());
        core.map_or_else(
            || self.ids(),
            |core| core.membership().1.members().collect(),
        )
    }

    /// Whether a change is not finished: there is no leader, it has to append a membership, or it will step down.
    pub(super) fn is_changing(&self) -> bool {
        let core = self.leader().and_then(|id| self.node(id).core.as_ref());
        core.is_none_or(|core| core.membership().1.is_joint() || !core.votes())
    }

    /// Begins a change on a leader.
    pub(super) fn change(
        &mut self,
        id: u64,
        target: &Membership,
        expected: Option<u64>,
    ) -> Result<(), ChangeRefused> {
        let now_us = self.now_us;
        let core = self.node_mut(id).core.as_mut().expect("it is up");
        let expected = expected.unwrap_or_else(|| core.membership().0);
        let next = core.plan_change(now_us, target, expected)?;
        self.append_membership(id, next);
        Ok(())
    }

    /// Appends the membership that is due on a leader. Returns false if there is none.
    pub(super) fn append_due(&mut self, id: u64) -> bool {
        let core = self.node(id).core.as_ref();
        let Some(next) = core.and_then(Core::due_membership) else {
            return false;
        };
        let core = core.expect("it is up");
        let is_taken_back = core.commit < core.membership().0;
        self.counts.changes_taken_back += u64::from(is_taken_back);
        self.counts.changes += u64::from(!is_taken_back);
        self.append_membership(id, next);
        true
    }

    /// Takes back the change that a leader has begun, by order of its operator.
    pub(super) fn take_back_change(&mut self, id: u64) -> Result<(), ChangeRefused> {
        let core = self.node(id).core.as_ref().expect("it is up");
        let next = core.take_back_change()?;
        self.append_membership(id, next);
        Ok(())
    }

    /// Makes a node the only member, by order of its operator.
    pub(super) fn reset_members(&mut self, id: u64) -> Result<(), ResetRefused> {
        let now_us = self.now_us;
        let core = self.node_mut(id).core.as_mut().expect("it is up");
        core.check_reset(now_us)?;
        core.begin_reset(now_us);
        self.carry_out_all(id, &[], 0);
        let alone = Membership::of_voters(vec![id]);
        self.write_membership(id, alone, |core, _, _| core.reset_members(now_us));
        Ok(())
    }

    fn append_membership(&mut self, id: u64, membership: Membership) {
        let now_us = self.now_us;
        self.write_membership(id, membership, |core, membership, bytes| {
            core.append_membership(now_us, membership, 1, bytes)
        });
    }

    fn write_membership(
        &mut self,
        id: u64,
        membership: Membership,
        append: impl FnOnce(&mut Core, Membership, &EntryBytes) -> Proposed,
    ) {
        let next_entry = self.next_entry;
        self.memberships.insert(next_entry, membership.clone());
        self.next_entry += 1;
        let node = self.node_mut(id);
        let core = node.core.as_mut().expect("it is up");
        let entry = Entry {
            term: core.term(),
            id: next_entry,
            bytes: 1,
        };
        node.bytes.0.push(1);
        node.log.push(entry);
        let line = format!("entry {}: {}", node.log.len(), Members(&membership));
        let placed = append(core, membership, &node.bytes);
        assert_eq!(
            placed.first,
            node.log.len() as u64,
            "the place of the entry"
        );
        node.writes
            .push_back((placed.write, Write::Append(vec![entry])));
        self.log_line(format!("  write {}: {line}", placed.write));
        self.carry_out_all(id, &[], 0);
    }
}

/// `1,2,3 after 1,2 with learners 4`
pub(super) struct Members<'a>(pub(super) &'a Membership);

impl fmt::Display for Members<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &[u64]| {
            let name = |id: &u64| match id & NAMESAKE {
                0 => id.to_string(),
                _ => format!("earlier {}", id ^ NAMESAKE),
            };
            let ids: Vec<String> = ids.iter().map(name).collect();
            ids.join(",")
        };
        let Membership {
            voters,
            outgoing,
            learners,
            priorities,
        } = self.0;
        match voters.is_empty() {
            true => write!(f, "no voters")?,
            false => write!(f, "voters {}", list(voters))?,
        }
        if !outgoing.is_empty() {
            write!(f, " after {}", list(outgoing))?;
        }
        if !learners.is_empty() {
            write!(f, ", learners {}", list(learners))?;
        }
        for (id, priority) in priorities {
            write!(f, ", {id} with priority {priority}")?;
        }
        Ok(())
    }
}

/// Start and stop.
impl Cluster {
    /// Starts a node from its durable state.
    pub(super) fn start(&mut self, id: u64) {
        let mut config = self.config.clone();
        config.id = id;
        config.seed = self.config.seed.wrapping_mul(31).wrapping_add(id);
        let memberships = self.memberships_of(id, &self.node(id).image.log);
        let now_us = self.now_us;
        let node = self.node_mut(id);
        assert!(node.core.is_none(), "{id} is already running");
        node.log = node.image.log.clone();
        node.bytes = EntryBytes(node.log.iter().map(|entry| entry.bytes).collect());
        node.core = Some(Core::new(config, node.image.initial(memberships), now_us));
        self.carry_out_all(id, &[], 0);
    }

    /// Stops a node. Of the writes that were not reported yet, its disk keeps the first `kept`.
    pub(super) fn crash(&mut self, id: u64, kept: usize) {
        let node = self.node_mut(id);
        node.core = None;
        for (at, (_, write)) in std::mem::take(&mut node.writes).into_iter().enumerate() {
            if at < kept {
                node.image.carry_out(write);
            }
        }
        node.commit = 0;
        node.reads.clear();
        self.net.retain(|envelope| envelope.to != id);
    }

    /// Replaces a node by one with the same id and an empty directory, which knows no member.
    pub(super) fn replace(&mut self, id: u64) {
        self.crash(id, 0);
        let since = self.next_entry;
        let node = self.node_mut(id);
        (node.image, node.since) = (Image::default(), since);
        self.start(id);
        let others = self.ids().into_iter().filter(|&other| other != id);
        for other in others.collect::<Vec<_>>() {
            self.step(other, |core, _, _| core.peer_replaced(id));
        }
    }

    /// Restarts a node with another durable state.
    pub(super) fn restore(&mut self, id: u64, term: u64, vote: Option<u64>, terms: &[u64]) {
        self.crash(id, 0);
        let log = (1..).zip(terms).map(|(index, &term)| Entry {
            term,
            id: term * 1_000_000 + index,
            bytes: 1,
        });
        self.node_mut(id).image = Image {
            term,
            vote,
            log: log.collect(),
        };
        self.start(id);
    }
}

/// Inputs for a node.
impl Cluster {
    /// Calls a running node's core and carries out its outputs.
    fn step(&mut self, id: u64, what: impl FnOnce(&mut Core, &EntryBytes, u64)) {
        let now_us = self.now_us;
        let node = self.node_mut(id);
        if let Some(core) = &mut node.core {
            what(core, &node.bytes, now_us);
            self.carry_out_all(id, &[], 0);
            self.check_leases();
        }
    }

    pub(super) fn tick(&mut self, id: u64) {
        self.step(id, |core, bytes, now_us| core.tick(now_us, bytes));
    }

    pub(super) fn log_deadline(&mut self, id: u64) {
        let core = self.node_mut(id).core.as_ref();
        let due_us = core.expect("it runs").next_deadline();
        self.log_line(format!("in {} us", due_us.saturating_sub(self.now_us)));
    }

    /// Lets the election timer expire. A leader has none.
    pub(super) fn campaign(&mut self, id: u64) {
        self.step(id, |core, bytes, now_us| {
            core.now_us = now_us;
            if !core.is_leader() {
                core.campaign(bytes);
            }
        });
    }

    pub(super) fn peer_up(&mut self, id: u64, peer: u64) {
        self.step(id, |core, bytes, now_us| core.peer_up(now_us, peer, bytes));
    }

    pub(super) fn peer_down(&mut self, id: u64, peer: u64) {
        self.step(id, |core, _, now_us| core.peer_down(now_us, peer));
    }

    /// The host of `peer` has been silent for an election timeout.
    pub(super) fn peer_silent(&mut self, id: u64, peer: u64) {
        let silent_us = config().election_timeout_us;
        self.step(id, |core, _, now| core.peer_silent(now, peer, silent_us));
    }

    pub(super) fn transfer(&mut self, id: u64, to: Option<u64>) -> Result<(), TransferRefused> {
        let mut begun = Err(TransferRefused::NotLeader);
        self.step(id, |core, _, now_us| begun = core.transfer(now_us, to));
        begun
    }

    pub(super) fn observe_clock(&mut self, id: u64, now_us: u64) {
        let core = self.node_mut(id).core.as_mut().expect("it is up");
        core.observe_clock(now_us);
    }

    pub(super) fn read(&mut self, id: u64, request_id: u64) {
        let committed = self.committed.len() as u64;
        if self.is_up(id) {
            self.node_mut(id).reads.push_back((request_id, committed));
        }
        self.step(id, |core, _, now_us| core.read(now_us, request_id));
    }

    /// Proposes a batch. Returns false if the node does not lead.
    pub(super) fn propose(&mut self, id: u64, count: u64, bytes_each: u64) -> bool {
        let (now_us, next_entry) = (self.now_us, self.next_entry);
        let node = self.node_mut(id);
        let Some(core) = node.core.as_mut().filter(|core| core.is_leader()) else {
            return false;
        };
        node.bytes.0.extend((0..count).map(|_| bytes_each));
        let term = core.term();
        let batch_bytes = count * bytes_each;
        let proposed = core
            .propose(now_us, count, batch_bytes, &node.bytes)
            .expect("it leads");
        let entries: Vec<_> = (0..count)
            .map(|n| Entry {
                term,
                id: next_entry + n,
                bytes: bytes_each,
            })
            .collect();
        let place = (node.log.len() as u64 + 1, node.log.len() as u64 + count);
        assert_eq!(
            (proposed.first, proposed.last),
            place,
            "the place of the batch"
        );
        node.log.extend_from_slice(&entries);
        node.writes
            .push_back((proposed.write, Write::Append(entries)));
        self.next_entry += count;
        self.log_line(format!(
            "  write {}: entries {}..={}",
            proposed.write, place.0, place.1
        ));
        self.carry_out_all(id, &[], 0);
        true
    }

    pub(super) fn expedite_commit(&mut self, id: u64) {
        let core = self.node_mut(id).core.as_mut();
        core.expect("it runs").expedite_commit();
    }

    /// The number of unfinished writes.
    pub(super) fn pending_writes(&self, id: u64) -> usize {
        self.node(id).writes.len()
    }

    /// The disk finishes the next `count` writes, and reports the last one.
    pub(super) fn persist(&mut self, id: u64, count: usize) {
        let node = self.node_mut(id);
        let mut upto = None;
        for _ in 0..count {
            let Some((seq, write)) = node.writes.pop_front() else {
                break;
            };
            assert!(upto < Some(seq), "write {seq} comes after {upto:?}");
            node.image.carry_out(write);
            upto = Some(seq);
        }
        if let Some(upto) = upto {
            self.report_persisted(id, upto);
        }
    }

    /// The disk reports writes as durable, possibly again.
    pub(super) fn report_persisted(&mut self, id: u64, upto: u64) {
        self.log_line(format!("{id} disk {upto}"));
        self.step(id, |core, bytes, now_us| {
            core.persisted(now_us, upto, bytes)
        });
    }

    pub(super) fn deliver(&mut self, envelope: &Envelope) {
        let Envelope {
            from,
            to,
            message,
            entries,
        } = envelope;
        let now_us = self.now_us;
        if self.isolated.contains(from) || self.isolated.contains(to) {
            return;
        }
        self.log_line(format!("{to} <- {from} {message}"));
        let first = match message {
            Message::Append(append) => append.prev_index + 1,
            _ => 1,
        };
        let memberships = self.memberships_in(*to, first - 1, entries);
        let node = self.node_mut(*to);
        let Some(core) = &mut node.core else { return };
        core.receive(now_us, *from, message, &memberships, &node.bytes);
        self.carry_out_all(*to, entries, first);
    }
}

/// Carrying out outputs, and checking them.
impl Cluster {
    /// Carries out the outputs of a core. If it has just received an append, `received` are its entries, from index `first`.
    fn carry_out_all(&mut self, id: u64, received: &[Entry], first: u64) {
        while let Some(output) = self.node_mut(id).core.as_mut().and_then(Core::pop_output) {
            self.log_line(format!("  {output}"));
            self.carry_out(id, output, received, first);
        }
        self.check_node(id);
    }

    fn carry_out(&mut self, id: u64, output: Output, received: &[Entry], received_first: u64) {
        let next_entry = self.next_entry;
        let node = self.node_mut(id);
        match output {
            Output::SaveVote { write, term, vote } => {
                node.writes.push_back((write, Write::Vote { term, vote }));
            }
            Output::Truncate { write, after } => {
                assert!(
                    node.commit <= after,
                    "{id} truncates after {after}, below its commit"
                );
                node.log.truncate(after as usize);
                node.bytes.0.truncate(after as usize);
                node.writes.push_back((write, Write::Truncate { after }));
                self.counts.truncations += 1;
            }
            Output::AppendReceived { write, first, last } => {
                assert_eq!(first, node.log.len() as u64 + 1, "{id} appends with a gap");
                let at = |index: u64| (index - received_first) as usize;
                let entries = received[at(first)..=at(last)].to_vec();
                node.log.extend_from_slice(&entries);
                node.bytes.0.extend(entries.iter().map(|entry| entry.bytes));
                node.writes.push_back((write, Write::Append(entries)));
            }
            Output::AppendTermStart { write, index, term } => {
                assert_eq!(index, node.log.len() as u64 + 1, "{id} appends with a gap");
                let entry = Entry {
                    term,
                    id: next_entry,
                    bytes: 1,
                };
                node.log.push(entry);
                node.bytes.0.push(1);
                node.writes.push_back((write, Write::Append(vec![entry])));
                self.next_entry += 1;
            }
            Output::Send { to, message } => self.send(id, to, message),
            Output::Commit { index } => self.commit(id, index),
            Output::ReadReady { request_id, index } => self.read_ready(id, request_id, index),
            Output::ReadFailed { request_id } => node.reads.retain(|read| read.0 > request_id),
            Output::Role {
                role: Role::Leader,
                term,
                ..
            } => self.check_new_leader(id, term),
            // This network reorders, so an old conflict may come after a later acknowledgement.
            Output::Role { .. } | Output::FollowerLost { .. } => {}
            Output::SendSnapshot { .. }
            | Output::Install { .. }
            | Output::Healed { .. }
            | Output::Lost { .. }
            | Output::Diverged { .. } => {
                unreachable!("there are no compactions and no data loss here")
            }
        }
    }

    fn check_new_leader(&mut self, id: u64, term: u64) {
        self.counts.leaderships += 1;
        let core = self.node(id).core.as_ref().expect("it leads");
        let is_asked = core.asked_to_lead.is_some_and(|asked| asked.0 == term);
        self.counts.transfers += u64::from(is_asked);
        let leader = *self.leaders.entry(term).or_insert(id);
        assert_eq!(leader, id, "two leaders in term {term}");
        let log = &self.node(id).log;
        for (index, entry) in (1..).zip(&self.committed) {
            let here = log.get(index - 1);
            assert_eq!(
                here,
                Some(entry),
                "leader {id} of term {term} lacks committed {index}"
            );
        }
    }

    fn commit(&mut self, id: u64, index: u64) {
        let known = self.committed.len();
        let at = index as usize;
        let node = self.node(id);
        assert!(
            node.commit < index,
            "{id} commits {index} after {}",
            node.commit
        );
        assert!(
            at <= node.log.len(),
            "{id} commits {index} of a log to {}",
            node.log.len()
        );
        let same = at.min(known);
        assert_eq!(
            node.log[..same],
            self.committed[..same],
            "{id} commits other entries"
        );
        if at > known {
            // It may have stepped down with this commit, if that removes it.
            let term = node.core.as_ref().map_or(0, Core::term);
            let leads = self.leaders.get(&term) == Some(&id);
            assert!(leads, "{id} commits {index} before any leader does");
            let log = node.log[..at].to_vec();
            let durable = |peer: u64| {
                let image = &self.node(peer).image;
                u64::from(image.log.len() >= at && image.log[..at] == log[..])
            };
            let on_own_disk = durable(id) == 1;
            let known = self.memberships_of(id, &node.log);
            let (_, in_force) = known.last().expect("the founding one");
            let on_quorum = in_force.quorum_index(durable) == 1;
            assert!(
                on_quorum,
                "{id} commits {index}, which is not on the disks of a quorum"
            );
            self.counts.commits_ahead_of_own_disk += u64::from(!on_own_disk);
            self.committed = log;
        }
        self.node_mut(id).commit = index;
    }

    fn read_ready(&mut self, id: u64, request_id: u64, index: u64) {
        let node = self.node_mut(id);
        let mut answered = 0;
        while let Some(&(asked, committed)) = node.reads.front()
            && asked <= request_id
        {
            node.reads.pop_front();
            assert!(
                committed <= index,
                "{id} reads at {index}, but {committed} was committed"
            );
            answered += 1;
        }
        self.counts.reads_ready += answered;
    }

    fn send(&mut self, from: u64, to: u64, message: Message) {
        let node = self.node(from);
        let image = &node.image;
        match message {
            Message::Vote {
                term, pre: false, ..
            } => {
                let kept = (image.term, image.vote);
                assert_eq!(
                    kept,
                    (term, Some(from)),
                    "{from} requests votes before its own is durable"
                );
            }
            Message::VoteReply {
                term,
                pre: false,
                granted: true,
            } => {
                let kept = (image.term, image.vote);
                assert_eq!(
                    kept,
                    (term, Some(to)),
                    "{from} grants a vote before it is durable"
                );
            }
            Message::AppendReply {
                term,
                outcome: Outcome::Matched { index },
                ..
            } => {
                let at = index as usize;
                let durable = image.log.len();
                assert!(
                    at <= durable,
                    "{from} acknowledges {index}, but is durable only up to {durable}"
                );
                let leader = self.node(to);
                if leader
                    .core
                    .as_ref()
                    .is_some_and(|core| core.is_leader() && core.term() == term)
                {
                    let same = image.log[..at] == leader.log[..at];
                    assert!(
                        same,
                        "{from} acknowledges {index}, but its log differs from that of {to}"
                    );
                }
            }
            _ => {}
        }
        let says_term = match message {
            Message::VoteReply {
                pre: true, granted, ..
            } => !granted,
            Message::VoteReply { .. } | Message::AppendReply { .. } => true,
            Message::HeartbeatReply { .. } | Message::Resting { .. } => true,
            _ => false,
        };
        if says_term {
            let (term, known) = (message.term(), image.known_term());
            assert!(
                term <= known,
                "{from} sends term {term}, but durable is {known}"
            );
        }
        let mut entries = Vec::new();
        if let Message::Append(append) = &message {
            entries = node.log[append.prev_index as usize..append.last as usize].to_vec();
            let told: Vec<u64> = (append.prev_index + 1..=append.last)
                .map(|index| {
                    let runs = append.runs.as_slice();
                    runs[runs.partition_point(|run| run.1 <= index) - 1].0
                })
                .collect();
            assert!(
                told.iter().eq(entries.iter().map(|entry| &entry.term)),
                "terms of {message}"
            );
        }
        if !self.isolated.contains(&from) && !self.isolated.contains(&to) {
            self.net.push(Envelope {
                from,
                to,
                message,
                entries,
            });
        }
    }

    /// A read by a valid lease must see everything that was ever committed.
    fn check_leases(&mut self) {
        for node in &self.nodes {
            let Some(core) = &node.core else { continue };
            let Some(index) = core.lease_index(self.now_us) else {
                continue;
            };
            let committed = self.committed.len() as u64;
            assert!(
                index >= committed,
                "{} would read at {index} by its lease, but {committed} is committed",
                node.id
            );
            self.counts.leases += 1;
        }
    }

    fn check_node(&mut self, id: u64) {
        let config = &self.config;
        let node = self.node(id);
        let Some(core) = &node.core else { return };
        assert_eq!(
            core.last_index(),
            node.log.len() as u64,
            "the last index of {id}"
        );
        let known = self.memberships_of(id, &node.log);
        let (index, membership) = known.last().expect("the founding one");
        assert_eq!(
            core.membership(),
            (*index, membership),
            "the members at {id}"
        );
        if !core.is_leader() || core.commit == core.last_index() {
            let waiting = core.uncommitted_bytes();
            assert_eq!(
                waiting, 0,
                "{id} counts uncommitted bytes without uncommitted entries"
            );
        }
        if !core.is_leader() {
            return;
        }
        for peer in &core.peers {
            let (sent, bytes) = (peer.window.messages(), peer.window.bytes());
            let fits = bytes <= config.max_inflight_bytes || sent <= 1;
            assert!(
                sent <= config.max_inflight_messages,
                "{sent} in flight to {}",
                peer.id
            );
            assert!(fits, "{bytes} bytes in flight to {}", peer.id);
            assert!(
                peer.matched < peer.next,
                "{} of {}",
                peer.matched,
                peer.next
            );
        }
    }
}

/// The configuration that most tests share: an election timeout of 100 ms, heartbeats every 20 ms.
pub(super) fn config() -> CoreConfig {
    CoreConfig {
        id: 0,
        election_timeout_us: 100_000,
        heartbeat_us: 20_000,
        fail_back_us: 3_000_000,
        seed: 1,
        max_append_bytes: 1000,
        max_inflight_messages: 4,
        max_inflight_bytes: 4000,
        disk_stall_us: 400_000,
        founding_wait_us: 0,
        lease_us: None,
        rest_after_us: u64::MAX,
        commit_delay_us: 0,
    }
}
