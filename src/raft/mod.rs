//! The Raft core: a pure state machine that takes an input and says what to do.
//!
//! The core has no clock, thread, file, socket or ring, and sees no payload, so its behaviour is a
//! function of its inputs and the seed. The caller invokes one of the entry points of [`Core`],
//! then takes the [`Output`]s and carries out each in order. Writes are numbered;
//! [`Core::persisted`] reports writes as durable. No input from a peer makes the core panic: what a
//! correct peer cannot have sent is ignored (`tests/hostile.rs`).
//!
//! Each part of the state is a struct with private fields, so only the file that defines a part
//! changes its fields. Debug builds check the stated invariants whenever the outputs are taken.
//!
//! # Reading order
//!
//! Sections are those of Ongaro, "Consensus: Bridging Theory and Practice" (the thesis).
//! `docs/paper.md` lists the differences.
//!
//! | file | contents | thesis |
//! |---|---|---|
//! | `message.rs` | the messages between nodes | figure 3.1 |
//! | `output.rs` | what the core asks its caller to do | |
//! | `mod.rs` | the entry points, the state, the dispatch of messages | |
//! | `quorum.rs` | majorities, also of two sets of voters; learners | 4.2.1, 4.3 |
//! | `membership.rs` | **which membership is effective**, who may campaign, who is heard | 4.1, 4.2.2 |
//! | `log.rs` | the terms of the log's entries | 3.5 |
//! | `writes.rs` | what must be durable before a message is sent | 3.8 |
//! | `role.rs` | term, vote and role, and their changes | 3.3 |
//! | `peer.rs` | what a node in any role knows of another member | |
//! | `connections.rs` | which peers are connected | |
//! | `election.rs` | timer, pre-vote, candidacy | 3.4, 9.6 |
//! | `vote.rs` | **the vote rule** | 3.4, 3.6.1, 4.2.3 |
//! | `leader.rs` | replication, heartbeats, check-quorum | 3.5, 6.2, 10.2.1 |
//! | `progress.rs` | what the leader knows of each follower | 3.5, 10.2.2 |
//! | `slow_links.rs` | probes for lost appends; full links | not there |
//! | `follower.rs` | **log matching** | 3.5 |
//! | `commit.rs` | **the commit rule** | 3.6.2 |
//! | `change.rs` | **membership changes**: learners, joint consensus | 4.2.1, 4.3 |
//! | `read.rs` | **linearizable reads**: read index | 6.4 |
//! | `lease.rs` | linearizable reads by a leader lease | 6.4.1 |
//! | `leader_transfer.rs` | the steps of a leadership transfer | 3.10 |
//! | `quiesce.rs` | an idle group sends no heartbeats | not there |
//! | `lag.rs` | timeouts on overloaded hosts | not there |
//! | `health.rs` | whether a node does its work | not there |
//! | `successor.rs` | which voters have the log, can commit, or are stalled | 4.2.1 |
//! | `rank.rs` | which voter should lead; who campaigns first | not there |
//! | `transfer_policy.rs` | when a leader transfers its leadership to a better voter | not there |
//! | `snapshot.rs` | log compaction, a follower behind the log | 5 |
//! | `loss_recovery.rs` | a node that has lost durable data | not there |
//! | `divergence.rs` | a node that returns from an earlier copy, and the histories that follow | not there |
//! | `exclusion.rs` | a node with the wrong directory; bootstrap | not there |
//! | `lost_majority.rs` | a node that goes on alone | not there |
//! | `trace.rs` | a record of the steps, for the simulator | |
//!
//! `testdata/*.txt` are short stories in which every message can be followed; `figure_8.txt` and
//! `election_3.txt` are good ones to begin with.

mod change;
mod commit;
mod connections;
mod divergence;
mod election;
mod exclusion;
mod follower;
mod health;
mod lag;
mod leader;
mod leader_transfer;
mod lease;
mod log;
mod loss_recovery;
mod lost_majority;
mod membership;
mod message;
mod output;
mod peer;
mod progress;
mod quiesce;
mod quorum;
mod rank;
mod read;
mod rng;
mod role;
mod slow_links;
mod snapshot;
mod successor;
#[cfg(test)]
mod tests;
mod trace;
mod transfer_policy;
mod vote;
mod writes;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

pub(crate) use self::change::ChangeRefused;
pub(crate) use self::health::{Delays, LIMIT_TIMEOUTS, Sample};
pub(crate) use self::lag::{Lags, MAX_LAG_TIMEOUTS, is_much_slower};
pub(crate) use self::leader_transfer::TransferRefused;
pub(crate) use self::lease::lease_duration_us;
pub(crate) use self::loss_recovery::DataLoss;
pub(crate) use self::lost_majority::ResetRefused;
pub(crate) use self::message::{Append, MAX_SPANS, Message, Outcome};
pub(crate) use self::output::Output;
pub(crate) use self::quorum::Membership;
pub(crate) use self::trace::Step;
#[cfg(feature = "sim")]
pub(crate) use self::trace::Transition;

use self::commit::Commit;
use self::connections::Connections;
use self::election::ElectionTimer;
use self::exclusion::Exclusion;
use self::follower::LeaderContact;
use self::health::Health;
use self::leader_transfer::Transfers;
use self::lease::Leases;
use self::log::{LogId, TermSpans};
use self::loss_recovery::LossRecovery;
use self::membership::Memberships;
use self::peer::Peer;
use self::progress::Progress;
use self::quiesce::Quiescence;
use self::read::Reads;
use self::rng::Rng;
use self::role::RoleState;
use self::successor::Reports;
use self::transfer_policy::TransferPolicy;
use self::writes::{Action, Writes};
use crate::types::NodeId;

/// Exclusive upper bound for terms and indexes from peers. Sums of smaller ones do not overflow.
const MAX_INDEX: u64 = 1 << 62;

/// The sizes of the log's entries, which the core does not store.
pub(crate) trait EntrySizes {
    /// The last of the entries `first ..= last` that fits into `max_bytes` together with the
    /// earlier entries, at least `first`, and the total size. Entries that are stored as one record
    /// are not divided.
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64);

    /// The last of the entries `first ..= last` that can be sent to `peer` without waiting for the
    /// disk. After `None`, the caller reads the entries and calls [`Core::entries_loaded`].
    fn in_memory(&self, _peer: NodeId, _first: u64, last: u64) -> Option<u64> {
        Some(last)
    }

    /// Whether entry `index` is stored in one record with the preceding entry.
    fn continues_record(&self, _index: u64) -> bool {
        false
    }
}

/// The core's limits and times.
#[derive(Clone, Debug)]
pub(crate) struct CoreConfig {
    pub(crate) id: NodeId,
    pub(crate) election_timeout_us: u64,
    pub(crate) heartbeat_us: u64,
    /// The least time between a transfer of the leadership and a transfer to a voter with a higher
    /// priority.
    pub(crate) fail_back_us: u64,
    pub(crate) seed: u64,
    pub(crate) max_append_bytes: u64,
    pub(crate) max_inflight_messages: usize,
    pub(crate) max_inflight_bytes: u64,
    /// The shortest wait for the disk or the state machine that counts as a stall (`successor.rs`).
    pub(crate) disk_stall_us: u64,
    /// A node with an untried directory neither campaigns nor votes until all voters have
    /// connected.
    pub(crate) bootstraps_with_all: bool,
    /// The duration of a leader lease, less than an election timeout. `None`: this node neither
    /// requests nor grants leases.
    pub(crate) lease_us: Option<u64>,
    /// A group quiesces when it has had nothing to do for this long; `u64::MAX`: never.
    pub(crate) quiesce_after_us: u64,
}

/// The state that recovery has found on disk.
#[derive(Clone, Debug)]
pub(crate) struct InitialState {
    pub(crate) term: u64,
    pub(crate) vote: Option<NodeId>,
    /// The last compacted entry and its term; zeros without compaction.
    pub(crate) base_index: u64,
    pub(crate) base_term: u64,
    /// The terms of the log's entries: `(term, first index)`.
    pub(crate) term_spans: Vec<(u64, u64)>,
    pub(crate) last_index: u64,
    /// The last entry known to be committed: a snapshot covers the entry, or the state machine has
    /// applied the entry. The index may be beyond `last_index`: a state machine with a disk of its
    /// own can keep an entry that the log had written but not flushed.
    pub(crate) committed: u64,
    /// The commit index that an earlier process has stored; at most `last_index`.
    pub(crate) stored_commit: u64,
    pub(crate) data_loss: Option<DataLoss>,
    /// A peer has refused this node's directory.
    pub(crate) excluded: bool,
    /// The directory was made from a backup, and has taken part in no election.
    pub(crate) is_as_restored: bool,
    /// The initial membership (index 0; without members if the node joins) or the snapshot's
    /// membership, and the later memberships in the log, each with the index of its entry.
    pub(crate) memberships: Vec<(u64, Membership)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
    Learner,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
        })
    }
}

/// The place of a batch of proposals in the log, and the write that must store the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proposed {
    pub(crate) write: u64,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// A leader's view of a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    pub(crate) id: NodeId,
    pub(crate) matched: u64,
    pub(crate) next: u64,
    pub(crate) inflight_bytes: u64,
    /// The peer is connected, and has replied within an election timeout.
    pub(crate) is_active: bool,
}

/// The Raft state of one node.
#[derive(Debug)]
pub(crate) struct Core {
    config: CoreConfig,
    role: RoleState,
    log: TermSpans,
    commit: Commit,
    memberships: Memberships,
    writes: Writes,
    /// All other members. On a leader, also former members that may not know of their removal.
    peers: Vec<Peer>,
    connections: Connections,
    /// `None` while no host lags.
    lags: Option<Arc<Lags>>,

    timer: ElectionTimer,
    contact: LeaderContact,
    reads: Reads,
    leases: Leases,
    transfers: Transfers,
    transfer_policy: TransferPolicy,
    quiescence: Quiescence,
    health: Health,
    reports: Reports,
    exclusion: Exclusion,
    /// `None` unless the node has lost durable data.
    loss_recovery: Option<Box<LossRecovery>>,

    rng: Rng,
    now_us: u64,
    outputs: VecDeque<Output>,
    #[cfg(feature = "sim")]
    recorded: trace::Recorded,
}

/// Entry points. Each entry point takes the time, which must not go backwards.
impl Core {
    pub(crate) fn new(config: CoreConfig, initial: InitialState, now_us: u64) -> Self {
        let loss_recovery = LossRecovery::at_start(&initial, &config, now_us);
        let commit = Commit::new(&initial);
        let memberships = Memberships::new(initial.memberships, commit.index());
        let is_sole_voter = memberships.is_sole_voter(config.id);
        let members = memberships.current().members();
        let mut peers = Vec::from_iter(members.filter(|&id| id != config.id).map(Peer::new));
        peers.shrink_to_fit();
        let log = TermSpans::new(
            initial.base_index,
            initial.base_term,
            initial.term_spans,
            initial.last_index,
        );
        // Entries and vote are in different files: a crash may have kept an entry of a term that
        // the vote file lacks.
        let term = initial.term.max(log.last_term());
        let vote = initial.vote.filter(|_| term == initial.term);

        let mut core = Self {
            role: RoleState::new(term, vote, memberships.may_campaign(config.id)),
            log,
            commit,
            memberships,
            writes: Writes::default(),
            connections: Connections::default(),
            peers,
            lags: None,
            timer: ElectionTimer::default(),
            contact: LeaderContact::default(),
            reads: Reads::default(),
            leases: Leases::new(&config, is_sole_voter, now_us),
            transfers: Transfers::default(),
            transfer_policy: TransferPolicy::default(),
            quiescence: Quiescence::default(),
            health: Health::default(),
            reports: Reports::default(),
            exclusion: Exclusion::new(term, initial.is_as_restored),
            loss_recovery,
            rng: Rng::new(config.seed),
            now_us,
            outputs: VecDeque::new(),
            #[cfg(feature = "sim")]
            recorded: None,
            config,
        };
        core.reset_election_timer();
        if initial.excluded {
            core.stop_participating();
        } else if is_sole_voter && (core.peers.is_empty() || !core.is_untried()) {
            // An untried voter waits for its timer, so that a learner can show its history.
            core.set_election_timer(now_us, 0); // No other node could lead.
        }
        core
    }

    /// Runs the timers that have expired.
    pub(crate) fn tick(&mut self, now_us: u64, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        if self.is_excluded() {
            return;
        }
        self.tick_forwarded_reads();
        self.tick_pause();
        self.send_loss_recovery_requests();
        if self.is_leader() {
            self.tick_leader(sizes);
        } else if now_us >= self.timer.due_us() {
            self.on_election_timeout(sizes);
        }
    }

    /// When the next tick is due.
    pub(crate) fn next_deadline(&self) -> u64 {
        if self.is_excluded() {
            return u64::MAX;
        }
        let due = match self.role.as_leader() {
            Some(leader) => self.leader_deadline(leader),
            None => self.timer.due_us(),
        };
        due.min(self.loss_recovery_deadline())
            .min(self.pause_deadline())
            .min(self.forwarded_reads_deadline())
    }

    /// Takes a message from another node of the cluster. The caller must keep the entries of an
    /// append until it has taken the outputs. `memberships`: the memberships among the entries,
    /// each with its index.
    pub(crate) fn receive(
        &mut self,
        now_us: u64,
        from: NodeId,
        message: &Message,
        memberships: &[(u64, Membership)],
        sizes: &impl EntrySizes,
    ) {
        self.now_us = now_us;
        // A node that adopted a term beyond the bound would have no term left to campaign in.
        if from == self.id() || message.term() >= MAX_INDEX || self.is_excluded() {
            return;
        }
        if self.has_lost_vote() {
            self.resolve_lost_vote(from, message);
            return;
        }
        self.record(Step::Receive {
            from,
            message: *message,
        });
        self.disturb_quiescence(from, message);
        match *message {
            Message::Vote {
                term,
                pre,
                last_index,
                last_term,
                transfer,
            } => {
                let last = LogId {
                    term: last_term,
                    index: last_index,
                };
                self.on_vote(from, term, pre, last, transfer);
            }
            Message::VoteReply { term, pre, granted } => {
                self.on_vote_reply(from, term, pre, granted, sizes);
            }
            Message::Append(ref append) => self.on_append(from, append, memberships, sizes),
            Message::AppendReply {
                term,
                round,
                outcome,
            } => self.on_append_reply(from, term, round, outcome, sizes),
            Message::Heartbeat {
                term,
                commit,
                round,
            } => self.on_heartbeat(from, term, commit, round),
            Message::HeartbeatReply { term, round } => {
                self.on_heartbeat_reply(from, term, round, sizes);
            }
            Message::Rest {
                term,
                commit,
                number,
            } => self.on_quiescence_offer(from, term, commit, number),
            Message::Resting { term, number } => self.on_quiescence_accepted(from, term, number),
            Message::ReadIndex { term, request_id } => self.on_read_index(from, term, request_id),
            Message::ReadIndexReply {
                term,
                request_id,
                index,
            } => self.on_read_index_reply(from, term, request_id, index),
            Message::LeaseRequest {
                term,
                number,
                duration_us,
            } => self.on_lease_request(from, term, number, duration_us),
            Message::LeaseGrant { term, number } => self.on_lease_grant(from, term, number),
            Message::Pause { term, duration_us } => self.on_pause(from, term, duration_us),
            Message::Paused { term } => self.on_paused(from, term),
            Message::TimeoutNow {
                term,
                lease_request,
                by_request,
            } => self.on_timeout_now(from, term, lease_request, by_request),
            Message::Removed {
                index, index_term, ..
            } => self.on_removed(index, index_term),
            Message::LossRecoveryRequest {
                term,
                request_id,
                membership,
            } => self.on_loss_recovery_request(from, term, request_id, membership),
            Message::LossRecoveryReply {
                term,
                request_id,
                index,
            } => self.on_loss_recovery_reply(term, request_id, index),
        }
    }

    /// Appends `count` entries of `bytes` in total. `None` if this node does not lead.
    pub(crate) fn propose(
        &mut self,
        now_us: u64,
        count: u64,
        bytes: u64,
        sizes: &impl EntrySizes,
    ) -> Option<Proposed> {
        self.now_us = now_us;
        if !self.is_leader() || count == 0 {
            return None;
        }
        self.wake(now_us);
        let first = self.log.last() + 1;
        self.record_entries(count);
        let write = self.append_own(count, bytes);
        self.replicate_to_all(sizes);
        Some(Proposed {
            write,
            first,
            last: self.log.last(),
        })
    }

    /// All writes up to number `upto` are durable.
    pub(crate) fn persisted(&mut self, now_us: u64, upto: u64, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        let was_voting = self.is_voting();
        let own = self.writes.mark_durable(upto, self.term(), now_us);
        self.count_stalled_writes();
        if was_voting && !self.is_voting() {
            self.await_outcome();
        }
        self.release_deferred(sizes);
        if let Some(last) = own.filter(|_| self.is_leader()) {
            self.record(Step::CountOwnEntries { last });
            self.role.leading_mut().entries.on_durable(last);
            if self.advance_commit() {
                self.replicate_to_all(sizes);
                self.step_down_if_removed();
            }
        }
    }

    // The other entry points are in the files of their subjects.

    /// The next action for the caller.
    pub(crate) fn pop_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if output.is_none() {
            self.record_outputs_taken();
            if cfg!(debug_assertions) {
                self.check_invariants();
            }
        }
        output
    }

    /// The number of outputs that are not taken yet.
    pub(crate) fn output_count(&self) -> usize {
        self.outputs.len()
    }

    /// Frees the spare memory for messages and requests that do not wait: the group is quiescent.
    pub(crate) fn release_memory(&mut self) {
        self.outputs.shrink_to_fit();
        if let Some(leader) = self.role.as_leader_mut() {
            leader.entries.release_memory();
            leader.reads.release_memory();
        }
        let followers = self.peers.iter_mut().filter_map(Peer::progress_mut);
        followers.for_each(Progress::release_memory);
        self.log.release_memory();
        self.health.release_memory();
        self.memberships.release_memory();
        self.writes.release_memory();
        self.reads.release_memory();
    }

    /// Asserts the invariants that the heads of the files state. No message may violate one.
    fn check_invariants(&self) {
        self.check_role();
        self.log.check();
        self.memberships.check(self.commit());
        for peer in &self.peers {
            peer.check(self.is_leader(), &self.config);
        }
        if self.is_leader() {
            self.check_lease();
            self.check_quiescence();
        }
    }
}

/// Status.
impl Core {
    pub(crate) fn last_index(&self) -> u64 {
        self.log.last()
    }

    /// The number of the latest write that the core has asked for.
    pub(crate) fn last_write(&self) -> u64 {
        self.writes.last_issued()
    }

    /// The term of an entry; `None` if the entry is not in the log. For the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn entry_term(&self, index: u64) -> Option<u64> {
        let is_there = index > self.log.base_index();
        self.log.term(index).filter(|_| is_there)
    }

    /// The term of an entry in the log or of the last compacted entry; 0 if the term is not known.
    #[cfg(feature = "sim")]
    pub(crate) fn term_upto(&self, index: u64) -> u64 {
        self.log.term(index).unwrap_or(0)
    }

    /// The leader's view of the peers; empty in another role.
    pub(crate) fn followers(&self) -> impl Iterator<Item = Follower> {
        self.peers.iter().filter_map(|peer| {
            let progress = peer.progress()?;
            Some(Follower {
                id: peer.id,
                matched: progress.matched(),
                next: progress.next(),
                inflight_bytes: progress.window().bytes(),
                is_active: self.is_active(peer.id),
            })
        })
    }
}

/// The members.
impl Core {
    fn id(&self) -> NodeId {
        self.config.id
    }

    fn is_voter(&self, id: NodeId) -> bool {
        self.memberships.current().is_voter(id)
    }

    /// The highest number that a quorum has reached, where this node has reached `own`.
    fn quorum_reached(&self, own: u64, of_peer: impl Fn(&Peer) -> u64) -> u64 {
        self.memberships.current().quorum_index(|id| {
            if id == self.id() {
                own
            } else {
                self.peer(id).map_or(0, &of_peer)
            }
        })
    }

    /// Whether this node and the peers for which `counts` is true are a quorum.
    fn has_quorum_with(&self, counts: impl Fn(&Peer) -> bool) -> bool {
        self.quorum_reached(1, |peer| counts(peer).into()) > 0
    }
}

/// Output.
impl Core {
    fn send(&mut self, to: NodeId, message: Message) {
        self.record(Step::Send { to, message });
        self.outputs.push_back(Output::Send { to, message });
    }

    /// Sends a message to the peers for which `gets` is true.
    fn broadcast(&mut self, message: Message, gets: impl Fn(&Self, &Peer) -> bool) {
        for at in 0..self.peers.len() {
            if gets(self, &self.peers[at]) {
                self.send(self.peers[at].id, message);
            }
        }
    }

    /// Sends a message that depends on `write`: now, or when that write is durable.
    fn send_when_durable(&mut self, write: u64, to: NodeId, message: Message) {
        if self.writes.is_durable(write) {
            self.send(to, message);
        } else {
            self.writes
                .defer(write, self.term(), Action::Send { to, message });
        }
    }

    /// Carries out the deferred actions whose writes are durable.
    fn release_deferred(&mut self, sizes: &impl EntrySizes) {
        while let Some(action) = self.writes.next_released(self.term()) {
            match action {
                // A promise made in the node's other directory may contradict the message.
                _ if self.is_excluded() => {}
                Action::StartElection => self.start_election(sizes),
                Action::Send { to, message } => self.send_or_replace(to, message),
            }
        }
    }

    /// Sends a message, and replaces the previous message if that is superfluous now:
    /// acknowledgements are cumulative, so a flush needs to release only the last acknowledgement.
    fn send_or_replace(&mut self, to: NodeId, message: Message) {
        if let Some(Output::Send {
            to: last_to,
            message: last,
        }) = self.outputs.back_mut()
            && *last_to == to
            && supersedes(&message, last)
        {
            *last = message;
            self.unrecord_sent();
            self.record(Step::Send { to, message });
        } else {
            self.send(to, message);
        }
    }
}

/// Whether the later message is an acknowledgement that covers the earlier message.
fn supersedes(later: &Message, earlier: &Message) -> bool {
    let acknowledged = |message: &Message| match *message {
        Message::AppendReply {
            term,
            round,
            outcome: Outcome::Matched { index },
        } => Some((term, round, index)),
        _ => None,
    };
    match (acknowledged(later), acknowledged(earlier)) {
        (Some(later), Some(earlier)) => {
            later.0 == earlier.0 && earlier.1 <= later.1 && earlier.2 <= later.2
        }
        _ => false,
    }
}
