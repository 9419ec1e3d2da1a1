//! Heartbeats between hosts, which replace the heartbeats of all quiescent groups
//! (`raft/quiesce.rs`).
//!
//! While two hosts are connected, they exchange heartbeats several times per election timeout. A
//! host sends a heartbeat only if the thread of its consensus stages has had a turn since the
//! previous heartbeat: a working connection proves nothing about the groups.
//!
//! Silence is counted in intervals of this host, and not by the clock. So after a suspension, this
//! host reads the input that has arrived meanwhile before taking a peer for silent.
//!
//! A heartbeat also announces the host's lag, for which the timeouts of awake groups allow
//! (`raft/lag.rs`). The announced lag follows the measured lag quickly upwards and slowly
//! downwards, and so outlasts the messages that the lag has delayed.
//!
//! A host announces in the same way how long its groups *wait* for the disk or their state
//! machines, and this thread for the CPU. The wait extends no timeout.
//!
//! Each host decides whether it is itself *slow*, and announces that decision too (`raft/rank.rs`).
//! It compares the longer of its present lag and wait with the announcements of its peers. Time
//! above the threshold counts up, and time below it counts down. A host counts as slow from when
//! the count reaches [`SLOW_INTERVALS`], until it is zero again. So it ignores a brief stall, does
//! not flap, and outlasts its cause by that time at most.
//!
//! Everything here is a function of the inputs: there is no socket and no clock.
//!
//! # Timeouts while a host lags
//!
//! A lag below a tenth of the election timeout counts as zero, as does the lag of a host with fewer
//! than four groups. A change of a decision wakes only the quiescent leaders that have to transfer
//! their leadership, and the followers of a slow host.
//!
//! | situation | rule |
//! |---|---|
//! | waiting for a quorum | the timeout grows by four times the sum of both hosts' lags, and by at most 32 election timeouts |
//! | waiting for a leader or for votes | the timeout grows in the same way, unless the peer's host is slow and a quorum is not; an election waits only for the quickest quorum |
//! | a group stalls on a live host | its peers notice after the longer timeout, which only the group's own messages restart |
//! | a connection ends | the usual timeouts apply at once |
//! | a host stops sending | the usual timeouts apply after 0.8 to 1.6 election timeouts, depending on its last lag |
//! | heartbeats to the lagging host | one per lag, and at least about one per election timeout; probes follow their replies |
//! | a transfer of the leadership | its time limit grows with the lags of the leader and of the quickest quorum |

use std::collections::BTreeMap;

use crate::raft::{Lags, MAX_LAG_TIMEOUTS, is_much_slower};
use crate::types::NodeId;
use crate::util::counts::Counts;
use crate::wire::host_heartbeat::HostHeartbeat;

/// Heartbeats per election timeout.
const PER_TIMEOUT: u64 = 5;
/// A host counts as silent after this many intervals without a heartbeat, which is less than the
/// election timeout.
const SILENT_INTERVALS: u64 = 4;
/// The lag falls by one interval in this many.
const LAG_DECAY_INTERVALS: u64 = 4;
/// As long as the shortest stall of a disk or a state machine.
const SLOW_INTERVALS: u64 = 4 * PER_TIMEOUT;

/// A connected host.
#[derive(Debug, Default)]
struct Peer {
    /// The host's last heartbeat, whose interval follows from the groups that are open there.
    last: HostHeartbeat,
    silent_us: u64,
    /// The length of silence at which the host is reported next.
    report_us: u64,
    /// `Lanes::received` in the last interval.
    received: (u64, usize),
}

impl Peer {
    /// The time without a heartbeat after which the host is silent. The heartbeats of a lagging
    /// host are late too. Such a host gets up to twice the time, which is less than the longest
    /// election timer.
    fn silence_limit_us(&self, own_interval_us: u64) -> u64 {
        let usual_us = SILENT_INTERVALS.saturating_mul(own_interval_us.max(self.last.interval_us));
        usual_us.saturating_add(self.last.lag_us.min(usual_us))
    }
}

/// The next value of a lag or a wait. The value rises by at most one election timeout: a host that
/// was suspended is not overloaded.
fn smooth(before_us: u64, measured_us: u64, interval_us: u64) -> u64 {
    let highest_us = before_us + PER_TIMEOUT * interval_us;
    let lowest_us = before_us.saturating_sub(interval_us.div_ceil(LAG_DECAY_INTERVALS));
    let smoothed_us = measured_us.clamp(lowest_us, highest_us);
    smoothed_us.min(MAX_LAG_TIMEOUTS * PER_TIMEOUT * interval_us)
}

#[derive(Debug, Default)]
pub(crate) struct HostHeartbeats {
    /// The election timeout of each open group.
    timeouts: BTreeMap<u32, u64>,
    /// The number of groups with each timeout.
    by_timeout: Counts<u64>,
    /// The time between two heartbeats of this host: a part of the shortest timeout.
    interval_us: u64,
    due_us: u64,
    /// The thread has had a timer for `due_us`, so a delay is a wait for the CPU.
    is_timed: bool,
    /// The longest lag that was measured in this interval.
    measured_us: u64,
    /// The smoothed lag and wait of this host.
    lag_us: u64,
    wait_us: u64,
    /// The time above the threshold, less the time below it.
    slow_us: u64,
    is_slow: bool,
    peers: BTreeMap<NodeId, Peer>,
}

impl HostHeartbeats {
    pub(crate) fn open(&mut self, group: u32, election_timeout_us: u64) {
        if let Some(before_us) = self.timeouts.insert(group, election_timeout_us) {
            self.by_timeout.remove(&before_us);
        }
        self.by_timeout.add(election_timeout_us);
        self.follow_timeouts();
    }

    pub(crate) fn close(&mut self, group: u32) {
        if let Some(timeout_us) = self.timeouts.remove(&group) {
            self.by_timeout.remove(&timeout_us);
        }
        self.follow_timeouts();
    }

    fn follow_timeouts(&mut self) {
        let shortest = self.by_timeout.keys().next();
        let interval_us = shortest.map_or(0, |timeout| timeout.div_ceil(PER_TIMEOUT));
        if interval_us != self.interval_us {
            (self.interval_us, self.due_us, self.is_timed) = (interval_us, 0, false);
        }
    }

    pub(crate) fn connected(&mut self, peer: NodeId) {
        self.is_timed &= self.deadline_us() < u64::MAX;
        self.peers.insert(peer, Peer::default());
    }

    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    pub(crate) fn received(&mut self, peer: NodeId, last: HostHeartbeat) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            *peer = Peer {
                last,
                ..Peer::default()
            };
        }
    }

    /// When [`HostHeartbeats::next`] has something to do.
    pub(crate) fn deadline_us(&self) -> u64 {
        let has_news = !self.peers.is_empty() || self.slow_us > 0 || self.host_lag_us() > 0;
        if self.interval_us == 0 || !has_news {
            u64::MAX
        } else {
            self.due_us
        }
    }

    /// Begins the next interval, if due, and takes the longest wait of the last interval. Returns
    /// the heartbeat for the peers.
    pub(crate) fn next(
        &mut self,
        now_us: u64,
        take_wait_us: impl FnOnce() -> u64,
    ) -> Option<HostHeartbeat> {
        if now_us < self.deadline_us() {
            return None;
        }
        let late_us = now_us - std::mem::replace(&mut self.due_us, now_us + self.interval_us);
        for peer in self.peers.values_mut() {
            peer.silent_us += self.interval_us;
        }
        let measured_us = std::mem::take(&mut self.measured_us);
        self.lag_us = smooth(self.lag_us, measured_us, self.interval_us);
        let was_timed = std::mem::replace(&mut self.is_timed, true);
        let wait_us = take_wait_us().max(late_us * u64::from(was_timed));
        self.wait_us = smooth(self.wait_us, wait_us, self.interval_us);
        self.judge(measured_us.max(wait_us), late_us);
        Some(HostHeartbeat {
            interval_us: self.interval_us,
            asks_for_pieces: false,
            is_slow: self.is_slow,
            lag_us: self.notable(self.lag_us),
            wait_us: self.notable(self.wait_us),
        })
    }

    /// Takes a measurement of this host's lag.
    pub(crate) fn note_lag(&mut self, lag_us: u64) {
        self.measured_us = self.measured_us.max(lag_us);
    }

    /// Less than a tenth of an election timeout counts as none.
    fn notable(&self, time_us: u64) -> u64 {
        if time_us < self.interval_us / 2 {
            0
        } else {
            time_us
        }
    }

    /// The longer of this host's lag and wait.
    pub(crate) fn host_lag_us(&self) -> u64 {
        self.notable(self.lag_us.max(self.wait_us))
    }

    /// Counts an interval that has ended `late_us` too late. Half of all hosts have to be much
    /// quicker, so a single idle host does not make the other hosts slow.
    fn judge(&mut self, measured_us: u64, late_us: u64) {
        let timeout_us = PER_TIMEOUT * self.interval_us;
        let own_us = measured_us.min(MAX_LAG_TIMEOUTS * timeout_us);
        let lags = self
            .peers
            .values()
            .map(|it| it.last.lag_us.max(it.last.wait_us));
        let quicker = lags
            .filter(|lag_us| is_much_slower(own_us, *lag_us, timeout_us))
            .count();
        // A starved host has few intervals, but a suspension is only one event.
        let passed_us = timeout_us.min(self.interval_us + late_us);
        let limit_us = SLOW_INTERVALS * self.interval_us;
        self.slow_us = if 2 * quicker > self.peers.len() {
            limit_us.min(self.slow_us + passed_us)
        } else {
            self.slow_us.saturating_sub(passed_us)
        };
        self.is_slow = self.slow_us == limit_us || self.is_slow && self.slow_us > 0;
    }

    fn alive(&self) -> impl Iterator<Item = (NodeId, &Peer)> + Clone {
        let peers = self.peers.iter().map(|(&id, peer)| (id, peer));
        peers.filter(|(_, it)| it.silent_us < it.silence_limit_us(self.interval_us))
    }

    /// The lags of this host, `own`, and of the peers that are not silent; `None` if all are zero,
    /// and no host is slow.
    pub(crate) fn lags(&self, own: NodeId) -> Option<Lags> {
        let peers = self.alive().map(|(id, peer)| (id, peer.last.lag_us));
        let slow = self.peers.iter().filter(|(_, peer)| peer.last.is_slow);
        let slow = slow.map(|(id, _)| *id);
        let slow = Vec::from_iter(slow.chain(self.is_slow.then_some(own)));
        let own_us = self.notable(self.lag_us);
        let has_lag = own_us > 0 || peers.clone().any(|(_, lag_us)| lag_us > 0);
        (has_lag || !slow.is_empty()).then(|| Lags {
            own_us,
            peers: peers.collect(),
            slow,
        })
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// The peers from which a single frame has been arriving for the whole last interval. Their
    /// heartbeats wait behind that frame, so these peers are not silent.
    pub(crate) fn sending(&mut self, received: impl Fn(NodeId) -> (u64, usize)) -> Vec<NodeId> {
        let mut sending = Vec::new();
        for (&id, peer) in &mut self.peers {
            let (frames, bytes) = received(id);
            if frames == peer.received.0 && peer.received.1 < bytes {
                peer.silent_us = 0;
                sending.push(id);
            }
            peer.received = (frames, bytes);
        }
        sending
    }

    /// A silent peer, and the length of its silence. The peer is reported again after the same
    /// time, because a group may have quiesced meanwhile.
    pub(crate) fn take_silent(&mut self) -> Option<(NodeId, u64)> {
        let own_us = self.interval_us;
        self.peers.iter_mut().find_map(|(&id, peer)| {
            let limit_us = peer.silence_limit_us(own_us);
            if peer.silent_us < limit_us.max(peer.report_us) {
                return None;
            }
            peer.report_us = peer.silent_us.saturating_add(limit_us);
            Some((id, peer.silent_us))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat(interval_us: u64, lag_us: u64) -> HostHeartbeat {
        HostHeartbeat {
            interval_us,
            lag_us,
            ..HostHeartbeat::default()
        }
    }

    /// Runs a host for some intervals. Returns the silences that it has reported.
    fn run(host: &mut HostHeartbeats, now_us: &mut u64, intervals: u64) -> Vec<(NodeId, u64)> {
        let mut silent = Vec::new();
        for _ in 0..intervals {
            *now_us = host.deadline_us().max(*now_us);
            assert!(host.next(*now_us, || 0).is_some());
            silent.extend(std::iter::from_fn(|| host.take_silent()));
        }
        silent
    }

    #[test]
    fn a_silent_peer_is_reported_within_an_election_timeout_and_again() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 1_000);
        assert_eq!(host.deadline_us(), u64::MAX, "nobody is connected");
        host.connected(NodeId(2));
        host.connected(NodeId(3));
        for _ in 0..10 {
            host.received(NodeId(2), heartbeat(200, 0));
            host.received(NodeId(3), heartbeat(200, 0));
            assert_eq!(run(&mut host, &mut now_us, 1), []);
        }
        for _ in 0..2 {
            host.received(NodeId(2), heartbeat(200, 0));
            assert_eq!(run(&mut host, &mut now_us, 1), []);
        }
        host.received(NodeId(2), heartbeat(200, 0));
        assert_eq!(run(&mut host, &mut now_us, 1), [(NodeId(3), 800)]);
        host.received(NodeId(2), heartbeat(200, 0));
        let silent = run(&mut host, &mut now_us, 4);
        assert_eq!(silent, [(NodeId(2), 800), (NodeId(3), 1_600)]);
        host.disconnected(NodeId(3));
        host.received(NodeId(2), heartbeat(200, 0));
        assert_eq!(run(&mut host, &mut now_us, 3), []);
    }

    #[test]
    fn a_suspended_host_takes_nobody_for_silent() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 1_000);
        host.connected(NodeId(2));
        assert_eq!(run(&mut host, &mut now_us, 1), []);
        now_us += 1_000_000;
        assert_eq!(run(&mut host, &mut now_us, 1), []);
    }

    #[test]
    fn a_peer_whose_groups_have_longer_timeouts_may_be_silent_for_longer() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 10_000);
        host.open(2, 1_000);
        host.connected(NodeId(2));
        host.received(NodeId(2), heartbeat(2_000, 0));
        assert_eq!(run(&mut host, &mut now_us, 39), []);
        assert_eq!(run(&mut host, &mut now_us, 1), [(NodeId(2), 8_000)]);
        host.close(2);
        host.received(NodeId(2), heartbeat(2_000, 0));
        assert_eq!(run(&mut host, &mut now_us, 3), []);
        assert_eq!(run(&mut host, &mut now_us, 1), [(NodeId(2), 8_000)]);
        host.close(1);
        assert_eq!(host.deadline_us(), u64::MAX);
    }

    #[test]
    fn a_lag_rises_by_steps_is_bounded_and_decays() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 1_000);
        host.connected(NodeId(2));
        let mut measure = |lag_us, intervals| {
            for _ in 0..intervals {
                host.note_lag(lag_us);
                host.note_lag(0);
                run(&mut host, &mut now_us, 1);
            }
            host.lags(NodeId(1)).map(|lags| lags.own_us)
        };
        assert_eq!(measure(99, 5), None);
        assert_eq!(measure(500, 1), Some(500));
        assert_eq!(measure(u64::MAX, 1), Some(1_500));
        assert_eq!(measure(u64::MAX, 20), Some(8_000));
        assert_eq!(measure(0, 20), Some(7_000));
        assert_eq!(measure(0, 140), None);
    }

    #[test]
    fn the_lag_of_a_peer_ends_with_its_silence_or_its_connection() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 1_000);
        host.connected(NodeId(2));
        host.received(NodeId(2), heartbeat(200, u64::MAX));
        assert_eq!(run(&mut host, &mut now_us, 7), []);
        assert_eq!(
            host.lags(NodeId(1)).expect("it lags").peers,
            [(NodeId(2), u64::MAX)]
        );
        assert_eq!(run(&mut host, &mut now_us, 1), [(NodeId(2), 1_600)]);
        assert_eq!(host.lags(NodeId(1)), None);
        host.received(NodeId(2), heartbeat(200, 500));
        assert!(host.lags(NodeId(1)).is_some());
        host.connected(NodeId(2));
        assert_eq!(host.lags(NodeId(1)), None);
    }

    /// The intervals until the decision is `is_slow`, while this host's groups wait so long.
    fn until_decision(host: &mut HostHeartbeats, wait_us: u64, is_slow: bool) -> Option<u64> {
        (1..100).find(|_| {
            let heartbeat = host.next(host.deadline_us(), || wait_us);
            heartbeat.expect("it is due").is_slow == is_slow
        })
    }

    fn host_beside(groups: u32, lags_us: &[u64]) -> HostHeartbeats {
        let mut host = HostHeartbeats::default();
        (1..=groups).for_each(|group| host.open(group, 1_000));
        for (peer, &lag_us) in (2..).zip(lags_us) {
            host.connected(NodeId(peer));
            host.received(NodeId(peer), heartbeat(200, lag_us));
        }
        host
    }

    #[test]
    fn a_host_is_slow_only_if_half_of_the_hosts_are_much_quicker() {
        for (groups, wait_us, lags_us, is_slow) in [
            (2, 500, &[0, 0][..], false),
            (2, 501, &[0, 0], true),
            (2, 501, &[0], true),
            (2, 2_000, &[0, 500], false),
            (2, 2_001, &[0, 500], true),
            (2, u64::MAX, &[8_000, 8_000], false),
            (1, 501, &[0, 0], true),
        ] {
            let took = until_decision(&mut host_beside(groups, lags_us), wait_us, true);
            assert_eq!(took, is_slow.then_some(20), "{wait_us} beside {lags_us:?}");
        }
    }

    #[test]
    fn slowness_ends_four_timeouts_after_its_cause_with_or_without_peers() {
        for has_peer in [true, false] {
            let mut host = host_beside(2, &[0]);
            assert!(until_decision(&mut host, u64::MAX, true).is_some());
            assert_eq!(host.lags(NodeId(1)).expect("it is slow").slow, [NodeId(1)]);
            if !has_peer {
                host.disconnected(NodeId(2));
            }
            assert_eq!(until_decision(&mut host, 0, false), Some(20));
        }
    }

    #[test]
    fn a_late_timer_is_a_wait_unless_the_host_was_alone() {
        let mut host = host_beside(1, &[0]);
        let wait_at =
            |host: &mut HostHeartbeats, now_us| host.next(now_us, || 0).expect("it is due").wait_us;
        assert_eq!(wait_at(&mut host, 5_000), 0);
        host.disconnected(NodeId(2));
        host.connected(NodeId(2));
        assert_eq!(wait_at(&mut host, 9_000), 0);
        assert_eq!(wait_at(&mut host, 9_900), 700);
    }

    #[test]
    fn a_suspension_makes_no_host_slow() {
        let mut host = host_beside(2, &[0]);
        let heartbeat = host.next(1_000_000, || 1_000_000);
        assert!(!heartbeat.expect("it is due").is_slow);
        assert_eq!(until_decision(&mut host, 0, true), None);
    }
}
