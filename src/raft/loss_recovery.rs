//! *Loss recovery*: the recovery of a node that has lost durable data. Not in the paper, which
//! assumes stable storage (thesis §3.8).
//!
//! The node's disk has less than the node once acknowledged, and the recovery at the start has
//! reported the loss ([`DataLoss`]). A lost entry may have been committed *because* this node had
//! the entry. So until the entry is certainly back, the node does not campaign, and compares
//! candidates with the log that it may have had, not with the shortened log ([`Core::vote_floor`]).
//! Otherwise the node is a follower, which refetches the entries from its leader, and its new
//! acknowledgements count as usual.
//!
//! Loss recovery ends when the node's commit index has reached the last entry that it may have
//! acknowledged (`upto`), or when the entry there is of a later term than any term in which the
//! node acknowledged something (`term`): the leader elected in that term had every entry committed
//! before, and no shortened log helped to elect that leader.
//!
//! # Lost vote
//!
//! If term and vote are lost too, the node may have voted, and acknowledged entries, in terms that
//! it does not know. Until the vote is resolved the node replies to nothing, since a reply to an
//! old leader could contradict a promise to a newer leader:
//!
//! 1. The node asks every other voter, not only a majority, for its term, and repeats the request.
//! 2. A peer that got this node's vote or acknowledgement in some term was in that term, and terms
//!    never fall. So the highest term reported is at least as high as any term in which this node
//!    promised something.
//! 3. The node adopts that term with a vote for itself. So the node votes for no other node in that
//!    term or an earlier term.
//!
//! A voter that is in loss recovery too is no candidate: its own request counts as its reply,
//! without a term. But the voters that do report a term must have a member in every quorum. Then a
//! leader *elected* in any term is a reporting voter or got a vote from a reporting voter, and a
//! mere candidate reports its own term. Otherwise the node keeps waiting: more is lost than the
//! other members can reconstruct.
//!
//! A reply from term 0 does not count. Such a reply comes from a member with an empty directory,
//! which the other members refuse (`exclusion.rs`); a node that has forgotten its peers'
//! incarnations must not readmit that member.
//!
//! The node must ask the right voters. So the request names the entry of the node's membership, and
//! a peer with a later membership does not reply: a majority of the voters has the entry of the
//! change, so at least one other voter has that entry. A node that has lost its vote and does not
//! know the members any more stays out until it is removed from the group.
//!
//! # Lost directory
//!
//! A node that has lost everything recovers in the same way: `upto` is unknown, the vote is lost,
//! and the log is empty. The node asks the learners, too: a learner that has not met the new
//! directory before the end of the loss recovery would refuse the directory later, and a refusal
//! excludes the node (`exclusion.rs`). This is safe for everything that the old directory may have
//! promised:
//!
//! - *Votes*: steps 1 to 3.
//! - *Acknowledgements* were of terms up to the resolved term, since their receivers were in those
//!   terms. The vote floor is (that term, `u64::MAX`), no lower than the log that the node had. So
//!   the argument for leader completeness (thesis §3.6.3) applies to the node's vote as before: a
//!   candidate that gets the vote has an entry of a later term, and with that entry everything that
//!   was committed before that term.
//! - *Acknowledgements that are not counted yet*: a leader may have an acknowledgement in `matched`
//!   and complete the quorum later, when its own disk is done. The vote floor makes such a late
//!   count harmless; the next section is about the time after the floor has ended.
//! - *Leases*: after a start a node grants no vote for an election timeout, whatever its directory
//!   contains (`lease.rs`). By then a lease that the previous process granted has expired.
//! - *Confirmations of reads*: a reply says that the sender had not voted in a later term before.
//!   The sender's later votes come after the read was requested, with the new directory as with the
//!   old directory, and the node replies to no confirmation of an earlier term than the resolved
//!   term.
//! - *Messages to and from the old process* end with its connections.
//!
//! # How far to catch up
//!
//! If `upto` is unknown, or was never committed, the node would stay in this state until the next
//! election, and could not help to win that election. So once the vote is resolved, the node asks
//! its leader how far to catch up ([`Message::LossRecoveryRequest`]). The leader first discards
//! this node's earlier acknowledgements ([`Core::on_loss_recovery_request`]), then replies as to a
//! read: with the commit index, after a confirmation. No entry beyond that index was or will be
//! committed with the help of a lost acknowledgement:
//!
//! - Entries of earlier terms are within the index, since the leader has committed an entry of its
//!   own term.
//! - Entries of the leader's term are within the index if the lost acknowledgements were counted;
//!   uncounted acknowledgements are discarded.
//!
//! The reply names the request, whose id no other process of this node has used. So a late reply to
//! an earlier process is ignored: that reply says nothing about later losses.
//!
//! Tests: `tests/loss_recovery.rs` has each step; the random runs of `tests/random` remove records,
//! votes and whole directories.

use crate::raft::log::LogId;
use crate::raft::progress::Mode;
use crate::raft::quorum::Tally;
use crate::raft::read::Reader;
use crate::raft::rng::Rng;
use crate::raft::{Core, CoreConfig, InitialState, Message, Output};
use crate::types::NodeId;

/// The durable data that a node has lost and must refetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DataLoss {
    /// Last entry that the node may have acknowledged; `u64::MAX` when unknown.
    pub(crate) upto: u64,
    /// Last term in which the node may have acknowledged an entry or voted.
    pub(crate) term: u64,
    /// The node may have voted for any node in terms that its directory does not record.
    pub(crate) vote_lost: bool,
    /// Everything was lost, and the node has a new directory.
    pub(crate) has_new_directory: bool,
}

/// The state of a node that is in loss recovery.
#[derive(Debug)]
pub(super) struct LossRecovery {
    loss: DataLoss,
    /// `None` if the vote is not lost, or is resolved.
    lost_vote: Option<LostVote>,
    /// The id of all loss recovery requests about this loss. No other process of the node uses the
    /// id.
    request_id: u64,
    /// When the requests are repeated.
    due_us: u64,
    /// The leader has said how far this node must catch up.
    is_upto_confirmed: bool,
}

/// The terms of the other members, collected to resolve a lost vote.
#[derive(Debug)]
struct LostVote {
    reports: Vec<(NodeId, Report)>,
    highest_term: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Report {
    Missing,
    /// The member is in loss recovery too, and has sent a request instead.
    InLossRecovery,
    Term,
}

impl LostVote {
    /// `None` when the vote of node `id` is not lost.
    fn new(initial: &InitialState, id: NodeId) -> Option<Self> {
        let loss = initial.data_loss.filter(|loss| loss.vote_lost)?;
        let (_, membership) = initial.memberships.last()?;
        let is_asked = |peer: &NodeId| membership.is_voter(*peer) || loss.has_new_directory;
        let others = membership.members().filter(|peer| *peer != id);
        Some(Self {
            reports: others
                .filter(is_asked)
                .map(|peer| (peer, Report::Missing))
                .collect(),
            highest_term: 0,
        })
    }
}

impl LossRecovery {
    fn new(loss: DataLoss, lost_vote: Option<LostVote>, seed: u64, now_us: u64) -> Box<Self> {
        Box::new(Self {
            loss,
            lost_vote,
            request_id: Rng::new(!seed).below(MAX_REQUEST_ID),
            due_us: now_us,
            is_upto_confirmed: false,
        })
    }

    /// `None` if recovery has reported no loss.
    pub(super) fn at_start(
        initial: &InitialState,
        config: &CoreConfig,
        now_us: u64,
    ) -> Option<Box<Self>> {
        let lost_vote = LostVote::new(initial, config.id);
        Some(Self::new(
            initial.data_loss?,
            lost_vote,
            config.seed,
            now_us,
        ))
    }

    /// Whether the leader must still say how far this node has to catch up.
    fn needs_upto(&self) -> bool {
        self.lost_vote.is_none() && !self.is_upto_confirmed
    }
}

/// Exclusive upper bound of request ids: frames have 63 bits for an id.
const MAX_REQUEST_ID: u64 = 1 << 63;

impl Core {
    pub(super) fn is_in_loss_recovery(&self) -> bool {
        self.loss_recovery.is_some()
    }

    pub(super) fn has_lost_vote(&self) -> bool {
        let loss_recovery = self.loss_recovery.as_ref();
        loss_recovery.is_some_and(|loss_recovery| loss_recovery.lost_vote.is_some())
    }

    /// The running node has learned that it lacks entries which it had acknowledged.
    pub(super) fn begin_loss_recovery(&mut self, loss: DataLoss) {
        // A late reply to a request about an earlier loss says nothing about this loss.
        let seed = self.rng.below(u64::MAX);
        self.loss_recovery = Some(LossRecovery::new(loss, None, seed, self.now_us));
    }

    /// The entry that a candidate's log must reach to get this node's vote: the end of this node's
    /// log, or of the log that the node may have had.
    pub(super) fn vote_floor(&self) -> LogId {
        let own = self.log.last_id();
        let loss = self
            .loss_recovery
            .as_ref()
            .map(|loss_recovery| loss_recovery.loss);
        let had = loss.map_or(own, |loss| LogId {
            term: loss.term,
            index: loss.upto,
        });
        own.max(had)
    }

    /// When the next loss recovery requests are due.
    pub(super) fn loss_recovery_deadline(&self) -> u64 {
        match &self.loss_recovery {
            Some(loss_recovery) if loss_recovery.lost_vote.is_some() => loss_recovery.due_us,
            Some(loss_recovery) if loss_recovery.needs_upto() && self.leader().is_some() => {
                loss_recovery.due_us
            }
            _ => u64::MAX,
        }
    }

    /// Sends the loss recovery requests that are due: to the members whose term is missing, then to
    /// the leader.
    pub(super) fn send_loss_recovery_requests(&mut self) {
        if self.now_us < self.loss_recovery_deadline() {
            return;
        }
        let term = self.term();
        let loss_recovery = self.loss_recovery.as_mut().expect("requests are due");
        loss_recovery.due_us = self.now_us + self.config.election_timeout_us / 2;
        let request = Message::LossRecoveryRequest {
            term,
            request_id: loss_recovery.request_id,
            membership: self.memberships.index(),
        };
        let Some(lost) = &loss_recovery.lost_vote else {
            let leader = self.leader().expect("nothing is due without a leader");
            self.send(leader, request);
            return;
        };
        for &(to, report) in &lost.reports {
            if report != Report::Term {
                let message = request;
                self.outputs.push_back(Output::Send { to, message });
            }
        }
    }

    /// Takes the term of another member from its message, and resolves the lost vote when all have
    /// reported.
    pub(super) fn resolve_lost_vote(&mut self, from: NodeId, message: &Message) {
        let own_term = self.term();
        let loss_recovery = self
            .loss_recovery
            .as_mut()
            .expect("a lost vote is a data loss");
        let lost = loss_recovery.lost_vote.as_mut().expect("the vote is lost");
        let (term, report) = match *message {
            // Other messages may have been sent before their sender knew of the loss. A sender in
            // term 0 has lost everything too without saying so: other members have been in some
            // term.
            Message::LossRecoveryReply {
                term, request_id, ..
            } if request_id == loss_recovery.request_id && term > 0 => (term, Report::Term),
            Message::LossRecoveryRequest { .. } => (0, Report::InLossRecovery),
            _ => return,
        };
        let Some((_, known)) = lost.reports.iter_mut().find(|(peer, _)| *peer == from) else {
            return;
        };
        if *known != Report::Term {
            *known = report;
        }
        lost.highest_term = lost.highest_term.max(term);
        let reports = &lost.reports;
        if reports.iter().any(|(_, known)| *known == Report::Missing) {
            return;
        }
        let has_term = |id| reports.contains(&(id, Report::Term));
        if self.memberships.current().tally(|id| Some(!has_term(id))) == Tally::Won {
            return; // The voters without a term could have elected a leader among themselves.
        }
        let resolved_term = lost.highest_term.max(own_term);
        loss_recovery.lost_vote = None;
        loss_recovery.loss.term = loss_recovery.loss.term.max(resolved_term);
        loss_recovery.due_us = self.now_us;
        self.replace_lost_vote(resolved_term);
        self.reset_election_timer();
        self.check_loss_recovered();
    }

    /// A peer is in loss recovery and may have lost acknowledged entries, so its acknowledgements
    /// no longer count. A leader replies with the index that the peer must reach, other nodes with
    /// their term only.
    pub(super) fn on_loss_recovery_request(
        &mut self,
        from: NodeId,
        term: u64,
        request_id: u64,
        membership: u64,
    ) {
        if self.is_leader()
            && let Some(at) = self.peer_index(from)
        {
            let peer = self.progress_mut(at);
            // While the peer is probed, its acknowledgements are from before the loss.
            if peer.matched() > 0 && matches!(peer.mode(), Mode::Probe { .. }) {
                self.note_follower_loss(at);
            } else {
                peer.forget_acknowledged();
            }
        }
        if membership < self.memberships.index() {
            return; // The peer may ask the wrong voters.
        }
        self.lead_peer_read(Reader::PeerAfterLoss(from), term, request_id);
    }

    /// The leader of `term` says that everything committed with the help of lost entries is within
    /// `index`.
    pub(super) fn on_loss_recovery_reply(
        &mut self,
        term: u64,
        request_id: u64,
        index: Option<u64>,
    ) {
        if term == self.term()
            && let (Some(loss_recovery), Some(index)) = (&mut self.loss_recovery, index)
            && loss_recovery.needs_upto()
            && request_id == loss_recovery.request_id
        {
            loss_recovery.loss.upto = loss_recovery.loss.upto.min(index);
            loss_recovery.is_upto_confirmed = true;
            self.check_loss_recovered();
        }
    }

    /// Ends loss recovery if the new commit index, or `upto`, shows that the node has caught up.
    pub(super) fn check_loss_recovered(&mut self) {
        let Some(&LossRecovery {
            loss,
            lost_vote: None,
            ..
        }) = self.loss_recovery.as_deref()
        else {
            return;
        };
        let committed_term = self.log.term(self.commit());
        if self.commit() >= loss.upto || committed_term.is_some_and(|term| term > loss.term) {
            self.loss_recovery = None;
            let write = self.writes.issue(self.now_us);
            self.outputs.push_back(Output::LossRecovered { write });
        }
    }
}
