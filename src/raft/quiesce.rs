//! Quiescence: a group with nothing to do sends no heartbeats. Not in the paper.
//!
//! 1. For some time a leader has had nothing in progress, and every connected peer has its whole
//!    log. In place of a heartbeat the leader offers to quiesce ([`Message::Rest`]).
//! 2. A follower with exactly this log accepts ([`Message::Resting`]), and expects no heartbeat for
//!    a long time.
//! 3. When all connected peers have accepted, the leader sends no heartbeats either. Peers that are
//!    down are no obstacle.
//!
//! Meanwhile the connection between the two hosts stands for the heartbeats. The caller reports
//! when the connection ends ([`Core::peer_down`]), and when the thread that runs the peer's core
//! has shown no sign of life for about an election timeout ([`Core::peer_silent`]).
//!
//! # How quiescence ends
//!
//! - The leader has something to do, or gets any message but an acceptance: heartbeats resume at
//!   once.
//! - A voter comes to outrank the leader (`rank.rs`), because a host is slow or has recovered.
//! - A follower learns that its leader's host is slow.
//! - A follower gets any message but the leader's offers: the election timer runs again, and the
//!   follower tells the leader, so that heartbeats arrive before the timer expires.
//! - The leader steps down, and tells the followers. If that message is lost, the followers wake
//!   when the first node of the group campaigns. The former leader campaigns itself, unless it
//!   hears of another leader.
//! - The leader's process or host ends, or closes the group: the connection reports the end.
//! - After [`FOLLOWER_TIMEOUTS`] at the latest. The leader renews its offer before that.
//!
//! # Invariants
//!
//! Quiescence replaces only the timer by which a follower finds out that its leader is gone
//! (`sim/invariants/quiesce.rs`). Votes, commits and reads keep their rules. A quiescent leader
//! does not renew its lease, which [`Core::request_lease`] asserts. A leader quiesces only with a
//! connected quorum, and wakes when it loses any peer ([`Core::check_quiescence`]); then the leader
//! checks its quorum as usual.
//!
//! `testdata/quiesce*.txt`

use crate::raft::peer::Peer;
use crate::raft::progress::Progress;
use crate::raft::{Core, Message};
use crate::types::NodeId;

/// A follower stays quiescent for this many election timeouts at most: a minute, with the default
/// timeout.
const FOLLOWER_TIMEOUTS: u64 = 60;
/// The leader renews its offer after this many election timeouts, and up to a quarter more, so that
/// many groups do not do so together.
const LEADER_TIMEOUTS: u64 = 40;

/// The quiescence of a node, with its leader or with its followers.
#[derive(Debug, Default)]
pub(super) struct Quiescence {
    is_quiescent: bool,
    /// The number of this node's latest offer. Numbers rise over all of its leaderships.
    last_offer: u64,
}

impl Quiescence {
    /// The caller sets the election timer.
    pub(super) fn end(&mut self) {
        self.is_quiescent = false;
    }
}

/// A leader's offers to quiesce.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// When something was last in progress.
    busy_us: u64,
    /// When the latest offer was first sent, while followers may be quiescent: they have got no
    /// heartbeat after that offer.
    open_since_us: Option<u64>,
}

/// On any node.
impl Core {
    /// Whether the node expects no heartbeats, or sends none.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.quiescence.is_quiescent
    }

    /// Ends quiescence: this node is about to need its leader, or its followers.
    pub(crate) fn wake(&mut self, now_us: u64) {
        self.now_us = now_us;
        self.stay_awake(now_us);
        if !self.is_quiescent() {
            return;
        }
        if self.is_leader() {
            self.resume_heartbeats();
        } else {
            self.resume_election_timer();
            self.tell_leader();
        }
    }

    /// A message other than an offer or an acceptance has arrived.
    pub(super) fn disturb_quiescence(&mut self, from: NodeId, message: &Message) {
        if let Message::Rest { .. } | Message::Resting { .. } = message {
            return;
        }
        if self.is_leader() {
            if let Some(at) = self.peer_index(from) {
                self.progress_mut(at).accepted_quiescence = 0;
            }
            if self.is_quiescent() {
                self.resume_heartbeats();
            }
        } else if self.is_quiescent() {
            self.resume_election_timer();
            match message {
                _ if self.leader() != Some(from) => self.tell_leader(),
                Message::Vote { .. } => self.contact.set_heard(None), // The leader campaigns.
                _ => {}
            }
        }
    }

    /// The host of a connected peer has shown no sign of life for `silent_us`: heartbeats and
    /// timers have to show whether the peer is there.
    pub(crate) fn peer_silent(&mut self, now_us: u64, id: NodeId, silent_us: u64) {
        self.now_us = now_us;
        if !self.is_quiescent() {
            return;
        }
        let heard_us = now_us.saturating_sub(silent_us);
        if self.is_leader() {
            self.resume_heartbeats();
            if let Some(peer) = self.peer_mut(id) {
                peer.set_contact(heard_us);
            }
        } else if self.leader() == Some(id) {
            self.quiescence.is_quiescent = false;
            self.contact.set_heard(Some(heard_us));
            // The leader has been silent for long. If the leader answers now, the answer arrives
            // before the timer expires.
            let timeout_us = self.config.election_timeout_us;
            let silent_until_us = now_us.max(heard_us + timeout_us);
            let quarter = timeout_us / 4;
            self.set_election_timer(silent_until_us + quarter, quarter);
            self.tell_leader();
        }
    }
}

/// As a leader.
impl Core {
    /// Keeps the group from quiescing for now: work is in progress that no entry and no message
    /// shows.
    pub(crate) fn stay_awake(&mut self, now_us: u64) {
        if let Some(leader) = self.role.as_leader_mut() {
            leader.offers.busy_us = now_us;
        }
    }

    /// Sends the peers an offer to quiesce, when a heartbeat is due. False: the peers need the
    /// heartbeat.
    pub(super) fn offer_quiescence(&mut self) -> bool {
        // The acceptance of a lagging peer is late, so the offer stays open. The offer's
        // repetitions serve as heartbeats.
        let Offers {
            busy_us,
            open_since_us,
        } = self.role.leading().offers;
        let is_repeated = open_since_us.is_some_and(|offered_us| {
            busy_us < offered_us && self.now_us < offered_us + self.longest_allowance_us()
        });
        if open_since_us.is_some() && !is_repeated {
            self.stay_awake(self.now_us); // Not all peers have accepted the last offer.
        }
        if !self.may_quiesce() {
            self.role.leading_mut().offers.open_since_us = None;
            return false;
        }
        let leader = self.role.leading_mut();
        if !is_repeated {
            self.quiescence.last_offer += 1;
            leader.offers.open_since_us = Some(self.now_us);
        }
        let max_wait_us = self.config.election_timeout_us / 4;
        leader.set_heartbeat_timer(self.now_us + self.config.heartbeat_us.max(max_wait_us));
        let offer = Message::Rest {
            term: self.term(),
            commit: self.commit(),
            number: self.quiescence.last_offer,
        };
        for at in 0..self.peers.len() {
            if self.is_connected(self.peers[at].id) && (self.take_due_heartbeat(at) || !is_repeated)
            {
                self.send(self.peers[at].id, offer);
            }
        }
        self.quiesce_if_accepted();
        true
    }

    pub(super) fn on_quiescence_accepted(&mut self, from: NodeId, term: u64, number: u64) {
        let Some(at) = self.accept_reply(from, term, 0) else {
            return;
        };
        self.progress_mut(at).accepted_quiescence = number;
        if self.role.leading().offers.open_since_us.is_some() && !self.is_quiescent() {
            self.quiesce_if_accepted();
        }
    }

    fn quiesce_if_accepted(&mut self) {
        let has_accepted = |it: &Progress| it.accepted_quiescence == self.quiescence.last_offer;
        let mut present = self.peers.iter().filter(|peer| self.is_connected(peer.id));
        if !present.all(|peer| peer.progress().is_some_and(has_accepted)) || !self.may_quiesce() {
            return;
        }
        self.quiescence.is_quiescent = true;
        let quiescent_us = LEADER_TIMEOUTS * self.config.election_timeout_us;
        let leader = self.role.leading_mut();
        leader.set_heartbeat_timer(self.now_us + quiescent_us + self.rng.below(quiescent_us / 4));
        leader.set_quorum_timer(u64::MAX);
    }

    /// Ends quiescence when its time is over. The leader renews its offer if it is still idle.
    pub(super) fn end_due_quiescence(&mut self) {
        let leader = self.role.leading();
        if self.is_quiescent() && self.now_us >= leader.heartbeat_due_us() {
            let busy_us = leader.offers.busy_us;
            self.resume_heartbeats();
            self.role.leading_mut().offers = Offers {
                busy_us,
                open_since_us: None,
            };
        }
    }

    pub(super) fn check_quiescence(&self) {
        debug_assert!(
            !self.is_quiescent() || self.has_quorum_with(|peer| self.is_connected(peer.id)),
            "a leader is quiescent without a quorum: {:?}",
            self.connections
        );
    }

    /// Whether the peer has replied within the last election timeout, or is quiescent.
    pub(super) fn is_heard(&self, peer: &Peer) -> bool {
        let silent_from_us = peer.contact_us() + self.timeout_of(peer.id);
        self.now_us < silent_from_us || self.is_quiescent() && self.is_connected(peer.id)
    }

    /// Whether nothing has been in progress for long enough, and the peers that are there have
    /// everything.
    fn may_quiesce(&self) -> bool {
        let (last, leader) = (self.log.last(), self.role.leading());
        let is_idle = self.commit() == last
            && self.own_matched() == last
            && self.writes.are_durable()
            && leader.reads.are_answered()
            && !self.memberships.current().is_joint()
            && !self.is_transferring()
            && !self.is_paused()
            && !self.needs_samples()
            && !self.has_delayed_peer();
        let has_all = |it: &Progress| it.matched() == last && it.is_replicating();
        let needs_nothing = |peer: &Peer| {
            peer.is_member()
                && (peer.progress().is_some_and(has_all) || !self.is_connected(peer.id))
        };
        let busy_us = leader.offers.busy_us;
        is_idle
            && self.now_us >= busy_us.saturating_add(self.config.quiesce_after_us)
            && self.peers.iter().all(needs_nothing)
            && self.has_quorum_with(|peer| self.is_connected(peer.id))
            && !self.has_better_voter()
    }

    /// The peers have been there until now. From now on the peers have to answer again.
    fn resume_heartbeats(&mut self) {
        self.quiescence.is_quiescent = false;
        let leader = self.role.leading_mut();
        leader.offers.busy_us = self.now_us;
        leader.set_heartbeat_timer(self.now_us);
        leader.set_quorum_timer(self.now_us + self.config.election_timeout_us);
        for at in 0..self.peers.len() {
            if self.is_connected(self.peers[at].id) {
                self.peers[at].set_contact(self.now_us);
            }
        }
    }

    /// This node leads no more: quiescent followers must not wait for its heartbeats.
    pub(super) fn wake_quiescent_followers(&mut self, offers: &Offers) {
        if offers.open_since_us.is_none() {
            return;
        }
        for at in 0..self.peers.len() {
            if self.is_connected(self.peers[at].id) {
                self.reply_to_heartbeat(self.peers[at].id, 0);
            }
        }
    }
}

/// As a follower.
impl Core {
    /// The leader has nothing to do, and its log ends with the committed entry `commit`.
    pub(super) fn on_quiescence_offer(
        &mut self,
        from: NodeId,
        term: u64,
        commit: u64,
        number: u64,
    ) {
        if !self.accept_leader(from, term) {
            if term < self.term() {
                self.reply_to_heartbeat(from, 0);
            }
            return;
        }
        self.follow_bare_commit(commit);
        let has_all = self.log.last() == commit && self.commit() == commit;
        let has_work = !self.writes.are_durable() || self.needs_samples();
        if !has_all || has_work || self.is_in_loss_recovery() || self.is_paused() {
            self.reply_to_heartbeat(from, 0);
            return;
        }
        let timeout_us = self.config.election_timeout_us;
        let quiescent_us = FOLLOWER_TIMEOUTS * timeout_us;
        self.quiescence.is_quiescent = true;
        self.set_election_timer(self.now_us + quiescent_us, timeout_us);
        self.send(from, Message::Resting { term, number });
    }

    fn resume_election_timer(&mut self) {
        self.contact.set_heard(Some(self.now_us));
        self.reset_election_timer();
    }

    /// Without a heartbeat soon, this node will campaign.
    fn tell_leader(&mut self) {
        if let Some(leader) = self.leader() {
            self.reply_to_heartbeat(leader, 0);
        }
    }
}
