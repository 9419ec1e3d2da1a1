//! The connections of a host, which all its groups share: dials their members, and waits for
//! everything that wakes the thread. `flow/network/multiplexer.rs` passes what arrives to the
//! groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use net::{Allowlist, ClusterUid, Lane, Net, OwnUid, SendError};
use ringbuf::Waker;
use storage::{Env, HistoryId, Membership, RandomHalf};

use crate::error::Fault;
use crate::flow::consensus::Consensus;
use crate::flow::network::Network;
use crate::flow::network::body::Body;
use crate::flow::network::link::{Lanes, Link, Outgoing};
use crate::flow::network::multiplexer::{Multiplexer, OpenGroups};
use crate::life_cycle::admission::interface::{StatusLink, StatusSender};
use crate::life_cycle::members::voter_record_of;
use crate::life_cycle::rules::VoterRecord;
use crate::runtime::peer_addresses::PeerAddresses;
use crate::runtime::scheduler::{Agent, Common, Groups};
use crate::types::NodeId;
use crate::wire::member_status;
use crate::wire::presence::Announcement;

/// An agent with its group's part of the network stage.
pub(crate) trait HasNetwork {
    fn network(&mut self) -> &mut Network;
}

/// Shows the thread of the connections that the one of the consensus stages is running, and how
/// much it lags, if these are two.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConsensusPulse {
    has_run: Arc<AtomicBool>,
    /// The longest lag since the last heartbeat.
    lag_us: Arc<AtomicU64>,
}

/// The thread of the consensus stages sets the pulse for all its groups.
impl Common<Consensus> for ConsensusPulse {
    fn reap(&mut self) {
        if !self.has_run.load(Ordering::Relaxed) {
            self.has_run.store(true, Ordering::Release);
        }
    }

    fn tick(&mut self, groups: &mut Groups<Consensus>, now_us: u64) -> usize {
        let lag_us = groups.take_lag_us(now_us);
        if lag_us > 0 {
            self.lag_us.fetch_max(lag_us, Ordering::Relaxed);
        }
        0
    }
}

/// Takes over a connection that is not a peer's. Must not block.
pub(crate) type OnClient = Box<dyn Fn(net::Client, Allowlist) + Send>;

/// The parts from which the connections are built.
pub(super) struct RaftPort {
    pub(super) net: Net<Body>,
    pub(super) on_client: Option<OnClient>,
    /// The groups in the host's directory at its start.
    pub(super) stored_groups: Vec<u32>,
    pub(super) uid: Option<OwnUid>,
}

pub(crate) struct Connections {
    net: Net<Body>,
    /// `None`: there are no clients.
    on_client: Option<OnClient>,
    /// The flushes of all logs, if their ends wake this thread.
    flushes: Option<Env>,
    multiplexer: Multiplexer,
    /// The thread of the consensus stages, if it is another one.
    consensus: Option<(ConsensusPulse, Waker)>,
    peers: PeerAddresses,
    /// The stored groups that have not been opened, and so may have data. `None` once the host is
    /// *claimed*: one of its groups has had members or a history.
    unopened: Option<BTreeSet<u32>>,
    /// The uid of the cluster (`net/src/uid.rs`); `None` if the host has only one group.
    uid: Option<OwnUid>,
}

impl Connections {
    pub(super) fn new(node: NodeId, port: RaftPort, flushes: Option<Env>) -> Self {
        let RaftPort {
            net,
            on_client,
            stored_groups,
            uid,
        } = port;
        net.allowlist().set_unclaimed(stored_groups.is_empty());
        Self {
            multiplexer: Multiplexer::new(node, net.max_frame_bytes()),
            net,
            on_client,
            flushes,
            consensus: None,
            peers: PeerAddresses::default(),
            unopened: Some(stored_groups.into_iter().collect()),
            uid,
        }
    }

    /// The consensus stages run on another thread. Without its pulse, no heartbeats are sent to
    /// other hosts.
    pub(super) fn with_consensus(mut self, pulse: ConsensusPulse, thread: Waker) -> Self {
        self.consensus = Some((pulse, thread));
        self
    }

    fn dial_members(&mut self) {
        self.net.set_named_peers(&self.peers.list());
    }

    /// From now on strangers stay out. Of those that the host has admitted before, only the ones
    /// stay that have announced this history of the group first, as its leader has.
    fn claim(&mut self, group: u32, history: HistoryId) {
        if self.unopened.take().is_some() {
            self.net.allowlist().set_unclaimed(false);
            let multiplexer = &self.multiplexer;
            self.net
                .drop_unvetted(|peer| multiplexer.has_announced(peer, group, history));
        }
    }

    /// Call it before a peer is told the number of a group's history.
    fn claim_if_joined(&mut self, group: u32, history: HistoryId) {
        if history.is_some() {
            self.claim(group, history);
        }
    }

    /// Spreads the uid among the hosts. A peer is of this cluster if it has the history of a group
    /// that is open here.
    ///
    /// A uid that conflicts counts only from a peer with this host's history of the anchor, so that
    /// a split brain of that group spreads no uid. It is then the stored uid of a restore, and this
    /// host lacks its roster.
    fn exchange_uids<A: Agent + HasNetwork>(&mut self, groups: &mut Groups<A>) {
        let Some(own) = &self.uid else {
            return;
        };
        for (peer, uid) in self.net.peer_uids() {
            if own.get().join(uid) == own.get() {
                continue;
            }
            let open = match uid.anchor().filter(|_| own.get().conflicts(uid)) {
                Some(anchor) => vec![anchor],
                None => OpenGroups::ids(groups),
            };
            let is_shared = |group| {
                let own = OpenGroups::with(groups, group, |it| it.announcement().history);
                own.is_some_and(|it| {
                    !it.is_tentative && self.multiplexer.has_announced(peer, group, it.id)
                })
            };
            if open.into_iter().any(is_shared) {
                own.join(uid);
            }
        }
        self.net.announce_uid();
    }

    fn hand_over_clients(&mut self) {
        while let Some(client) = self.net.next_client() {
            if let Some(on_client) = &self.on_client {
                on_client(client, self.net.allowlist());
            }
        }
    }

    /// Tells the peers which groups were opened, closed or refused.
    fn announce(&mut self) {
        let Self {
            net, multiplexer, ..
        } = self;
        let mut has_sent = false;
        multiplexer.announce(|peer, group, kind, head| {
            let sent = net.send(peer, Lane::Small, kind, group, head, None).is_ok();
            has_sent |= sent;
            sent
        });
        if has_sent {
            self.flush();
        }
    }

    /// Writes the queued frames as far as the sockets have space.
    fn flush(&mut self) {
        self.net.flush();
        self.refill();
    }

    /// Writes frames of the outboxes. Afterwards frames wait only for a full socket, which wakes
    /// this thread when it has space.
    fn refill(&mut self) {
        while self.multiplexer.release(&mut self.net) > 0 {
            self.net.flush();
        }
    }
}

impl Lanes for Net<Body> {
    #[inline]
    fn push(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
        let Outgoing {
            to,
            group,
            lane,
            kind,
            head,
            body,
        } = frame;
        match body {
            Some(body @ Body::Pooled(_)) => self.send_covered(to, lane, kind, group, head, body),
            body => self.send(to, lane, kind, group, head, body),
        }
    }

    fn bulk_bytes(&self, to: NodeId) -> usize {
        Net::bulk_bytes(self, to)
    }

    fn received(&self, from: NodeId) -> (u64, usize) {
        Net::received(self, from)
    }
}

impl Link for Connections {
    fn send(&mut self, frame: Outgoing<'_>) -> Result<(), SendError> {
        self.multiplexer.send(frame, &mut self.net)
    }

    fn set_members(&mut self, group: u32, members: Arc<Membership>) {
        self.peers.set(group, members.clone());
        self.dial_members();
        // A member that has missed the addition of this node admits it by this.
        for member in members.members() {
            if let VoterRecord::Held(incarnation) = voter_record_of(&members, member.id) {
                self.net.set_password(member.id, incarnation.0);
            }
        }
    }

    /// Takes the uid that the group gives, if the group is lower than the anchor so far.
    fn set_random_half(&mut self, group: u32, random_half: RandomHalf) {
        if let Some(own) = &self.uid
            && own.get().anchor().is_none_or(|anchor| group < anchor)
        {
            own.join(ClusterUid::new(group, random_half.0));
        }
    }

    fn amend(&mut self, announcement: Announcement) {
        self.claim_if_joined(announcement.group, announcement.history.id);
        self.multiplexer.amend(announcement);
        self.announce();
    }

    fn reannounce(&mut self, announcement: Announcement) {
        self.claim_if_joined(announcement.group, announcement.history.id);
        self.multiplexer.reopen(announcement);
        self.announce();
    }
}

impl StatusLink for Connections {
    fn send_member_status(&mut self, to: NodeId, group: u32, head: &[u8]) {
        self.claim_if_joined(group, member_status::history_in(head));
        self.multiplexer.queue_member_status(to, group, head);
        self.announce();
    }

    fn introduce(&mut self, cluster: u64, introduction: Vec<u8>) {
        self.net.set_introduction(introduction);
        self.net.set_cluster(cluster);
    }

    fn contest(&mut self, peer: NodeId) {
        self.net.contest(peer);
    }

    fn protect(&mut self, peer: NodeId, is_protected: bool) {
        self.net.protect(peer, is_protected);
    }
}

impl<A: Agent + HasNetwork> Common<A> for Connections {
    const SENDS: bool = true;

    fn opened(&mut self, agent: &mut A) {
        let network = agent.network();
        let (announcement, members) = (network.announcement(), network.members());
        if announcement.history.id.is_some() || !members.members().is_empty() {
            self.claim(announcement.group, HistoryId::NONE);
        } else if let Some(unopened) = &mut self.unopened {
            unopened.remove(&announcement.group);
            self.net.allowlist().set_unclaimed(unopened.is_empty());
        }
        network.publish_random_half(self);
        self.multiplexer.open(network);
        self.set_members(announcement.group, members);
        network.tell_member_status(self);
    }

    fn closed(&mut self, group: u32) {
        self.multiplexer.close(group);
        self.peers.remove(group);
        self.dial_members();
        self.announce();
    }

    fn reap(&mut self) {
        if let Some(flushes) = &self.flushes {
            flushes.reap();
        }
    }

    fn deadline_us(&self) -> u64 {
        // A group that announces itself anew causes events in its turn.
        if self.multiplexer.has_events() {
            0
        } else {
            self.multiplexer.deadline_us()
        }
    }

    fn tick(&mut self, groups: &mut Groups<A>, now_us: u64) -> usize {
        let Self {
            net,
            multiplexer,
            consensus,
            ..
        } = self;
        if now_us >= multiplexer.deadline_us() {
            // A message waits on both threads.
            let other_us = consensus
                .as_ref()
                .map_or(0, |(pulse, _)| pulse.lag_us.swap(0, Ordering::Relaxed));
            multiplexer.note_lag(groups.take_lag_us(now_us) + other_us);
        }
        let is_running = || {
            consensus.as_ref().is_none_or(|(pulse, thread)| {
                let has_run = pulse.has_run.swap(false, Ordering::Acquire);
                thread.wake(); // An idle thread runs for the next heartbeat.
                has_run
            })
        };
        let was_due = multiplexer.exchange_heartbeats(now_us, is_running, groups, net);
        if was_due {
            self.exchange_uids(groups);
            self.flush();
        }
        was_due.into()
    }

    fn submit(&mut self) {
        if let Some(flushes) = &self.flushes {
            flushes.submit();
        }
    }

    fn poll_until(&mut self, until: Option<Instant>) {
        if let Some(flushes) = &self.flushes {
            flushes.poll_until(until);
        }
    }

    /// Waits for the sockets, and for everything that wakes this thread.
    fn wait(&mut self, timeout: Duration) -> Result<bool, Fault> {
        let waited = self.net.wait(Instant::now(), Some(timeout));
        waited.map_err(|error| Fault::Network(error.into()))
    }

    fn longest_wait(&mut self, timeout: Duration) -> Duration {
        let longest = self.net.longest_wait(Instant::now(), Some(timeout));
        longest.unwrap_or(timeout)
    }

    fn receive(&mut self, groups: &mut Groups<A>) -> usize {
        let Self {
            net, multiplexer, ..
        } = self;
        // Of groups that were opened, and of refusals.
        let taken = multiplexer.deliver_events(groups);
        let received = net.serve_ready(Instant::now(), &mut |event| multiplexer.on(event, groups));
        net.vet(|claim| Multiplexer::vouches_for(claim, groups));
        while let Some(foreign) = net.next_foreign() {
            let from = StatusSender {
                id: foreign.peer,
                cluster: foreign.cluster,
                was_dialed: foreign.was_dialed,
            };
            Multiplexer::foreign(from, &foreign.introduction, groups);
        }
        while let Some((peer, refusal)) = net.next_misdial() {
            Multiplexer::misdial(peer, refusal, groups);
        }
        self.refill();
        self.hand_over_clients();
        self.announce();
        taken + received + self.multiplexer.deliver_events(groups)
    }

    fn send(&mut self) {
        self.flush();
    }
}

impl<A: Agent + HasNetwork> OpenGroups for Groups<A> {
    fn ids(&self) -> Vec<u32> {
        self.ids().collect()
    }

    fn with<T>(&mut self, group: u32, run: impl FnOnce(&mut Network) -> T) -> Option<T> {
        let number = self.number(group)?;
        Groups::with(self, number, |agent| run(agent.network()))
    }

    fn poll_next(&mut self, group: u32) {
        if let Some(number) = self.number(group) {
            Groups::poll_next(self, number);
        }
    }
}
