//! The Raft core: a pure state machine that takes an input and says what to do.
//!
//! It has no clock, thread, file, socket or ring, and sees no payload, so its behaviour is a
//! function of its inputs and the seed. The caller invokes one of the entry points of [`Core`],
//! then takes the [`Output`]s and carries them out in order. Writes are numbered;
//! [`Core::persisted`] reports them as durable. No input from a peer makes the core panic: what a
//! correct peer cannot have sent is ignored (`tests/hostile.rs`).
//!
//! # Reading order
//!
//! Sections are those of Ongaro, "Consensus: Bridging Theory and Practice" (the thesis).
//! `docs/paper.md` lists the differences.
//!
//! | file | contents | thesis |
//! |---|---|---|
//! | `id.rs` | the id of a node | |
//! | `message.rs` | the messages between nodes | figure 3.1 |
//! | `output.rs` | what the core asks its caller to do | |
//! | `mod.rs` | the entry points, the state, the dispatch of messages | |
//! | `quorum.rs` | majorities, also of two sets of voters; learners | 4.2.1, 4.3 |
//! | `membership.rs` | **which membership is in force**, who may campaign, who is heard | 4.1, 4.2.2 |
//! | `log.rs` | the terms of the log's entries | 3.5 |
//! | `writes.rs` | what must be durable before a message is sent | 3.8 |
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
//! | `leader_transfer.rs` | leadership transfer | 3.10 |
//! | `quiesce.rs` | an idle group sends no heartbeats | not there |
//! | `lag.rs` | timeouts on overloaded hosts | not there |
//! | `priority.rs` | which voters should lead | not there |
//! | `fitness.rs` | whether a node does its work | not there |
//! | `successor.rs` | which voters can commit or lead; a stalled leader hands over | 4.2.1 |
//! | `snapshot.rs` | log compaction, a follower behind the log | 5 |
//! | `heal.rs` | a node that has lost durable data | not there |
//! | `divergence.rs` | a node that returns from an earlier copy, and the histories that follow from it | not there |
//! | `exclusion.rs` | a node with the wrong directory; founding | not there |
//! | `lost_majority.rs` | a node that goes on alone | not there |
//! | `trace.rs` | a record of the steps, for the simulator | |
//!
//! `testdata/*.txt` are short stories in which every message can be followed; `figure_8.txt` and
//! `election_3.txt` are good ones to begin with.

mod change;
mod commit;
mod divergence;
mod election;
mod exclusion;
mod fitness;
mod follower;
mod heal;
mod id;
mod lag;
mod leader;
mod leader_transfer;
mod lease;
mod log;
mod lost_majority;
mod membership;
mod message;
mod output;
mod priority;
mod progress;
mod quiesce;
mod quorum;
mod read;
mod rng;
mod slow_links;
mod snapshot;
mod successor;
#[cfg(test)]
mod tests;
mod trace;
mod vote;
mod writes;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

pub(crate) use self::change::ChangeRefused;
pub(crate) use self::fitness::{Delays, LIMIT_TIMEOUTS, Sample};
pub(crate) use self::heal::DataLoss;
pub(crate) use self::id::Id;
pub(crate) use self::lag::Lags;
pub(crate) use self::leader_transfer::TransferRefused;
pub(crate) use self::lease::lease_duration_us;
pub(crate) use self::lost_majority::ResetRefused;
pub(crate) use self::message::{Append, MAX_SPANS, Message, Outcome};
pub(crate) use self::output::Output;
pub(crate) use self::quorum::Membership;
pub(crate) use self::trace::Step;
#[cfg(feature = "sim")]
pub(crate) use self::trace::Transition;

use self::commit::Uncommitted;
use self::fitness::Fitness;
use self::heal::{HealRequests, LostVote};
use self::leader_transfer::{Pause, Transfer};
use self::lease::Lease;
use self::log::TermSpans;
use self::membership::Memberships;
use self::priority::Preference;
use self::progress::{Progress, Window};
use self::quiesce::Quiescence;
use self::read::Reads;
use self::rng::Rng;
use self::successor::Comparison;
use self::writes::{Action, Writes};
use crate::lazy_deque::LazyDeque;

/// Exclusive upper bound for terms and indexes from peers. Sums of smaller ones do not overflow.
const MAX_INDEX: u64 = 1 << 62;

/// The sizes of the log's entries, which the core does not store.
pub(crate) trait EntrySizes {
    /// The last of the entries `first ..= last` that fits into `max_bytes` together with those
    /// before it, at least `first`, and their total size. Entries that are stored as one record are
    /// not divided.
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64);

    /// The last of the entries `first ..= last` that can be sent to `peer` without waiting for the
    /// disk. After `None`, the caller reads them and calls [`Core::entries_loaded`].
    fn in_memory(&self, _peer: Id, _first: u64, last: u64) -> Option<u64> {
        Some(last)
    }

    /// Whether entry `index` is stored in one record with the entry before it.
    fn continues_record(&self, _index: u64) -> bool {
        false
    }
}

/// The core's limits and times.
#[derive(Clone, Debug)]
pub(crate) struct CoreConfig {
    pub(crate) id: Id,
    pub(crate) election_timeout_us: u64,
    pub(crate) heartbeat_us: u64,
    /// The least time between a transfer of the leadership and one to a voter with a higher
    /// priority.
    pub(crate) fail_back_us: u64,
    pub(crate) seed: u64,
    pub(crate) max_append_bytes: u64,
    pub(crate) max_inflight_messages: usize,
    pub(crate) max_inflight_bytes: u64,
    /// The shortest wait for the disk or the state machine that counts as a stall (`successor.rs`).
    pub(crate) disk_stall_us: u64,
    /// How long a node with an untried directory waits for a connection to every peer before it
    /// campaigns or votes.
    pub(crate) founding_wait_us: u64,
    /// The duration of a leader lease, less than an election timeout. `None`: this node neither
    /// requests nor grants leases.
    pub(crate) lease_us: Option<u64>,
    /// A group quiesces when it has had nothing to do for this long; `u64::MAX`: never.
    pub(crate) quiesce_after_us: u64,
}

impl CoreConfig {
    /// The number of bytes that the next message to a peer may carry.
    fn room_in(&self, window: &Window) -> u64 {
        window.room(self.max_inflight_messages, self.max_inflight_bytes)
    }
}

/// The state that recovery has found on disk.
#[derive(Clone, Debug)]
pub(crate) struct InitialState {
    pub(crate) term: u64,
    pub(crate) vote: Option<Id>,
    /// The last compacted entry and its term; zeros if there is none.
    pub(crate) base_index: u64,
    pub(crate) base_term: u64,
    /// The terms of the log's entries: `(term, first index)`.
    pub(crate) term_spans: Vec<(u64, u64)>,
    pub(crate) last_index: u64,
    /// The last entry known to be committed: a snapshot covers it, or the state machine has applied
    /// it. It may be beyond `last_index`: a state machine with a disk of its own can keep an entry
    /// that the log had written but not flushed.
    pub(crate) committed: u64,
    /// The commit index that an earlier process has stored; at most `last_index`.
    pub(crate) stored_commit: u64,
    pub(crate) data_loss: Option<DataLoss>,
    /// A peer has refused this node's directory.
    pub(crate) excluded: bool,
    /// No peer has ever connected to this node with this directory.
    pub(crate) has_met_nobody: bool,
    /// The founding membership (index 0; without members if the node joins) or that of the
    /// snapshot, and those in the log after it, each with the index of its entry.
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

/// The place of a batch of proposals in the log, and the write that must hold it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proposed {
    pub(crate) write: u64,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// The Raft state of one node.
#[derive(Debug)]
pub(crate) struct Core {
    config: CoreConfig,
    memberships: Memberships,
    /// A peer has said that this node was removed by one of the entries up to this one, which it
    /// lacks; 0 if none has.
    removed_by: u64,
    log: TermSpans,
    term: u64,
    vote: Option<Id>,
    role: Role,
    leader: Option<Id>,
    commit: u64,
    /// The last entry known to be committed at the start; the log may end before it. Every leader
    /// has it, so a node that lacks it, this one included, is no candidate.
    known_committed: u64,
    /// The commit index of an earlier process. It only keeps these entries from being replaced
    /// (`divergence.rs`): they are applied when a leader has committed them again.
    stored_commit: u64,
    /// All other members. On a leader, also former ones that may not know yet that they were
    /// removed.
    peers: Vec<Progress>,
    writes: Writes,

    /// As a leader: the last entry that its own disk holds, counted from the first of its term.
    own_matched: u64,
    /// As a leader: the first entry of its term.
    term_start: u64,
    uncommitted: LazyDeque<Uncommitted>,
    uncommitted_bytes: u64,
    /// The bytes of all batches that this node has appended and committed as a leader.
    committed_bytes: u64,

    /// As a candidate: `(voter, granted)`.
    votes: Vec<(Id, bool)>,
    /// The terms that this node has adopted since it last knew a leader.
    leaderless_terms: u32,
    /// When this node last heard from its leader.
    leader_contact_us: Option<u64>,
    /// The peer whose connection broke last, until it is made again.
    lost_peer: Option<Id>,
    /// When to campaign; for a leader, when to check that it still hears from a quorum.
    election_due_us: u64,
    /// When the last election in which this node took part should have ended, without lag.
    outcome_due_us: Option<u64>,
    heartbeat_due_us: u64,
    /// `None` while no host lags.
    lags: Option<Arc<Lags>>,
    /// Term and round of the last heartbeat that this node has answered.
    answered_round: (u64, u64),

    reads: Reads,
    lease: Lease,

    /// As a leader: another node is to lead.
    transfer: Option<Box<Transfer>>,
    pause: Option<Pause>,
    /// The term in which this node campaigns because the leader before has asked for it, and the
    /// last lease request of that leader.
    asked_to_lead: Option<(u64, u64)>,
    /// The last term that this node was to lead because a caller wanted it.
    requested_term: u64,
    preference: Preference,
    quiescence: Quiescence,
    fitness: Fitness,
    comparison: Comparison,

    excluded: bool,
    /// The term of a directory that may be the wrong one, until the node is in a later one
    /// ([`Core::awaits_refusal`]).
    untried_term: Option<u64>,
    /// End of the wait in [`Core::awaits_refusal`].
    founding_until_us: u64,
    /// See [`Core::set_undecided`].
    undecided_until_us: u64,
    /// `(peer, since when it is connected)`; `u64::MAX` if it is not.
    connections: Vec<(Id, u64)>,

    data_loss: Option<DataLoss>,
    lost_vote: Option<Box<LostVote>>,
    heal_requests: HealRequests,

    rng: Rng,
    now_us: u64,
    outputs: VecDeque<Output>,
    #[cfg(feature = "sim")]
    recorded: trace::Recorded,
}

/// Entry points. Each takes the time, which must not go backwards.
impl Core {
    pub(crate) fn new(config: CoreConfig, initial: InitialState, now_us: u64) -> Self {
        let lost_vote = LostVote::new(&initial, config.id).map(Box::new);
        let (base_index, last_index) = (initial.base_index, initial.last_index);
        let commit = base_index.max(initial.committed.min(last_index));
        let memberships = Memberships::new(initial.memberships, commit);
        let is_sole_voter = memberships.is_sole_voter(config.id);
        let members = memberships.current().members();
        let peer_ids: Vec<Id> = members.filter(|&id| id != config.id).collect();

        let log = TermSpans::new(
            base_index,
            initial.base_term,
            initial.term_spans,
            last_index,
        );
        // Entries and vote are in different files: a crash may have kept an entry of a term that
        // the vote file lacks.
        let term = initial.term.max(log.last_term());
        let vote = initial.vote.filter(|_| term == initial.term);

        let mut core = Self {
            log,
            term,
            vote,
            role: Role::Follower,
            leader: None,
            commit,
            known_committed: initial.committed,
            stored_commit: initial.stored_commit.min(last_index),
            peers: peer_ids.iter().copied().map(Progress::new).collect(),
            writes: Writes::new(),
            own_matched: 0,
            term_start: 0,
            uncommitted: LazyDeque::default(),
            uncommitted_bytes: 0,
            committed_bytes: 0,
            votes: Vec::new(),
            leaderless_terms: 0,
            leader_contact_us: None,
            lost_peer: None,
            election_due_us: 0,
            outcome_due_us: None,
            heartbeat_due_us: u64::MAX,
            lags: None,
            answered_round: (0, 0),
            reads: Reads::new(),
            lease: Lease::new(&config, is_sole_voter, now_us),
            transfer: None,
            pause: None,
            asked_to_lead: None,
            requested_term: 0,
            preference: Preference::default(),
            quiescence: Quiescence::default(),
            fitness: Fitness::default(),
            comparison: Comparison::default(),
            excluded: false,
            untried_term: (initial.has_met_nobody || term == 0).then_some(term),
            founding_until_us: now_us.saturating_add(config.founding_wait_us),
            undecided_until_us: 0,
            connections: peer_ids.iter().map(|&id| (id, u64::MAX)).collect(),
            data_loss: initial.data_loss,
            lost_vote,
            heal_requests: HealRequests::new(config.seed, now_us),
            rng: Rng::new(config.seed),
            now_us,
            outputs: VecDeque::new(),
            #[cfg(feature = "sim")]
            recorded: None,
            memberships,
            removed_by: 0,
            config,
        };
        core.role = core.follower_role();
        core.reset_election_timer();
        if initial.excluded {
            core.stop_participating();
        } else if is_sole_voter {
            core.election_due_us = now_us; // No other node could lead.
        }
        core
    }

    /// Runs the timers that have expired.
    pub(crate) fn tick(&mut self, now_us: u64, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        if self.excluded {
            return;
        }
        self.tick_forwarded_reads();
        self.tick_pause();
        self.send_heal_requests();
        match self.role {
            Role::Leader => self.tick_leader(sizes),
            _ if now_us >= self.election_due_us && self.quiescence.is_quiescent => {
                self.wake(now_us)
            }
            _ if now_us >= self.election_due_us && self.is_voting() => self.reset_election_timer(),
            _ if now_us >= self.election_due_us && self.is_late_by_lag() => {
                self.postpone_election()
            }
            _ if now_us >= self.election_due_us => self.campaign(sizes),
            _ => {}
        }
    }

    /// When the next tick is due.
    pub(crate) fn next_deadline(&self) -> u64 {
        if self.excluded {
            return u64::MAX;
        }
        let due = match self.role {
            Role::Leader => {
                let due = self.heartbeat_due_us.min(self.election_due_us);
                due.min(self.transfer_deadline())
                    .min(self.read_round_deadline())
            }
            _ => self.election_due_us,
        };
        due.min(self.heal_deadline())
            .min(self.pause_deadline())
            .min(self.forwarded_reads_deadline())
    }

    /// Takes a message from another node of the cluster. The caller must keep the entries of an
    /// append until it has taken the outputs. `memberships`: those among the entries, each with its
    /// index.
    pub(crate) fn receive(
        &mut self,
        now_us: u64,
        from: Id,
        message: &Message,
        memberships: &[(u64, Membership)],
        sizes: &impl EntrySizes,
    ) {
        self.now_us = now_us;
        // A node that adopted a term beyond the bound would have none left to campaign in.
        if from == self.id() || message.term() >= MAX_INDEX || self.excluded {
            return;
        }
        if self.lost_vote.is_some() {
            self.settle_lost_vote(from, message);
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
            } => self.on_vote(from, term, pre, (last_term, last_index), transfer),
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
            Message::HealRequest {
                term,
                request_id,
                membership,
            } => self.on_heal_request(from, term, request_id, membership),
            Message::HealReply {
                term,
                request_id,
                index,
            } => self.on_heal_reply(term, request_id, index),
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
        if self.role != Role::Leader || count == 0 {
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
        let own = self.writes.mark_durable(upto, self.term, now_us);
        self.count_stalled_writes();
        if was_voting && !self.is_voting() {
            self.await_outcome();
        }
        self.release_deferred(sizes);
        if let Some(last) = own.filter(|_| self.role == Role::Leader) {
            self.record(Step::CountOwnEntries { last });
            self.own_matched = self.own_matched.max(last);
            if self.advance_commit() {
                self.replicate_to_all(sizes);
                self.step_down_if_removed();
            }
        }
    }

    /// A connection to a peer was made.
    pub(crate) fn peer_up(&mut self, now_us: u64, id: Id, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        // Also for a node that is no member yet: one that waits to join knows none.
        self.note_connection(id, now_us);
        self.lost_peer = self.lost_peer.filter(|lost| *lost != id);
        let Some(at) = self.peers.iter().position(|peer| peer.id == id) else {
            return;
        };
        if self.role == Role::Leader {
            self.wake(now_us); // The peer may lack something.
        }
        self.cut_grown_timeout();
        let peer = &mut self.peers[at];
        peer.connected = true;
        peer.backlog_end = peer.backlog_end.max(self.commit);
        peer.probe(peer.next);
        if self.role == Role::Leader {
            self.send_heartbeat(at);
            self.replicate(at, sizes);
        }
    }

    /// The connection to a peer was lost, and the messages in flight with it.
    pub(crate) fn peer_down(&mut self, now_us: u64, id: Id) {
        self.now_us = now_us;
        if self.role == Role::Leader {
            self.wake(now_us); // There may be no quorum left.
        }
        self.note_connection(id, u64::MAX);
        self.lost_peer = Some(id);
        // The leader may go on meanwhile.
        self.fitness.leader_commit.take_if(|(from, _)| *from == id);
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.connected = false;
            peer.assume_lost();
        }
        if self.leader == Some(id) && self.role != Role::Leader {
            self.fail_forwarded_reads();
            self.expect_election();
        }
        self.on_successor_lost(id);
    }

    // Further entry points: `read` in `read.rs`; `observe_clock` in `lease.rs`; `compact` and
    // `snapshot_*` in `snapshot.rs`; `exclude` and `wait_to_join` in `exclusion.rs`; `plan_change`,
    // `due_membership` and `append_membership` in `change.rs`; `transfer` in `leader_transfer.rs`;
    // `check_reset`, `begin_reset` and `reset_members` in `lost_majority.rs`.

    /// The next action for the caller.
    pub(crate) fn pop_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if output.is_none() {
            self.record_hand_over();
        }
        output
    }

    /// Frees the room for messages and requests that do not wait: the group is quiescent.
    pub(crate) fn release_memory(&mut self) {
        self.outputs.shrink_to_fit();
        self.uncommitted.release_memory();
        if self.is_quiescent() {
            self.votes = Vec::new(); // It is no candidate.
        }
        for peer in &mut self.peers {
            peer.window.release_memory();
        }
        self.log.release_memory();
        self.fitness.release_memory();
        self.memberships.release_memory();
        self.writes.release_memory();
        self.reads.release_memory();
    }
}

/// Status.
impl Core {
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    pub(crate) fn role(&self) -> Role {
        self.role
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    pub(crate) fn leader(&self) -> Option<Id> {
        self.leader
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.log.last()
    }

    /// The number of the latest write that the core has asked for.
    pub(crate) fn last_write(&self) -> u64 {
        self.writes.last_issued()
    }

    pub(crate) fn commit(&self) -> u64 {
        self.commit
    }

    /// The first entry of the leader's own term.
    pub(crate) fn term_start(&self) -> u64 {
        self.term_start
    }

    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        self.uncommitted_bytes
    }

    pub(crate) fn committed_bytes(&self) -> u64 {
        self.committed_bytes
    }

    /// As a leader: when it appended the oldest of its batches that are not committed.
    pub(crate) fn uncommitted_since_us(&self) -> Option<u64> {
        self.uncommitted.front().map(|batch| batch.appended_us)
    }

    /// The term of an entry; `None` if it is not in the log. For the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn entry_term(&self, index: u64) -> Option<u64> {
        let is_there = index > self.log.base_index();
        self.log.term(index).filter(|_| is_there)
    }

    /// The term of an entry in the log or of the last compacted one; 0 if it is not known.
    #[cfg(feature = "sim")]
    pub(crate) fn term_upto(&self, index: u64) -> u64 {
        self.log.term(index).unwrap_or(0)
    }

    /// The connected peers, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn connected(&self) -> impl Iterator<Item = Id> {
        let connected = self.connections.iter().filter(|peer| peer.1 != u64::MAX);
        connected.map(|peer| peer.0)
    }

    /// The leader's view of the peers: `(id, matched, next, bytes in flight, has replied within an
    /// election timeout)`.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (Id, u64, u64, u64, bool)> {
        self.peers.iter().map(|peer| {
            let is_active = peer.connected && self.is_heard(peer);
            let inflight_bytes = peer.window.bytes();
            (peer.id, peer.matched, peer.next, inflight_bytes, is_active)
        })
    }
}

/// Output.
impl Core {
    fn id(&self) -> Id {
        self.config.id
    }

    fn send(&mut self, to: Id, message: Message) {
        self.record(Step::Send { to, message });
        self.outputs.push_back(Output::Send { to, message });
    }

    /// Sends a message that depends on `write`: now, or when that write is durable.
    fn send_when_durable(&mut self, write: u64, to: Id, message: Message) {
        if self.writes.is_durable(write) {
            self.send(to, message);
        } else {
            self.writes
                .defer(write, self.term, Action::Send { to, message });
        }
    }

    /// Carries out the deferred actions whose writes are durable.
    fn release_deferred(&mut self, sizes: &impl EntrySizes) {
        while let Some(action) = self.writes.next_released(self.term) {
            match action {
                // A promise made in the node's other directory may contradict it.
                _ if self.excluded => {}
                Action::StartElection => self.start_election(sizes),
                Action::Send { to, message } => self.send_or_replace(to, message),
            }
        }
    }

    /// Sends a message, in place of the one before it if that became superfluous: acknowledgements
    /// are cumulative, so of those that one flush releases only the last is needed.
    fn send_or_replace(&mut self, to: Id, message: Message) {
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

    fn announce_role(&mut self) {
        self.outputs.push_back(Output::Role {
            role: self.role,
            term: self.term,
            leader: self.leader,
        });
    }
}

/// Whether the later message is an acknowledgement that covers the earlier one.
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
