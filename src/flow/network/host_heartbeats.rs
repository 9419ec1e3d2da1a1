//! Heartbeats between hosts. They replace the heartbeats of all quiescent groups
//! (`raft/quiesce.rs`).
//!
//! While two hosts are connected, each sends the other one several times per election timeout. It
//! does so only if the thread of its consensus stages has had a turn since the last one: a
//! connection that works proves nothing about the groups.
//!
//! Silence is counted in intervals of this host, and not by the clock: after this host has been
//! suspended, it looks at what has arrived meanwhile before it takes a peer for silent.
//!
//! Everything here is a function of the inputs: there is no socket and no clock.

use std::collections::BTreeMap;

/// Heartbeats per election timeout.
const PER_TIMEOUT: u64 = 5;
/// After this many intervals without a heartbeat a host is silent. That is before the election
/// timeout is over.
const SILENT_INTERVALS: u64 = 4;

/// A connected host.
#[derive(Debug, Default)]
struct Peer {
    /// The time between two of the host's heartbeats. It follows from the groups that are open
    /// there.
    interval_us: u64,
    silent_us: u64,
    /// The host's silence is reported when it is this long.
    report_us: u64,
    /// `Lanes::received` in the last interval.
    received: (u64, usize),
}

#[derive(Debug, Default)]
pub(crate) struct HostHeartbeats {
    /// The election timeout of each open group.
    timeouts: BTreeMap<u32, u64>,
    /// The time between two heartbeats of this host: a part of the shortest timeout.
    interval_us: u64,
    due_us: u64,
    peers: BTreeMap<u64, Peer>,
}

impl HostHeartbeats {
    pub(crate) fn open(&mut self, group: u32, election_timeout_us: u64) {
        self.timeouts.insert(group, election_timeout_us);
        self.follow_timeouts();
    }

    pub(crate) fn close(&mut self, group: u32) {
        self.timeouts.remove(&group);
        self.follow_timeouts();
    }

    fn follow_timeouts(&mut self) {
        let shortest = self.timeouts.values().min();
        let interval_us = shortest.map_or(0, |timeout| timeout.div_ceil(PER_TIMEOUT));
        if interval_us != self.interval_us {
            (self.interval_us, self.due_us) = (interval_us, 0);
        }
    }

    pub(crate) fn connected(&mut self, peer: u64) {
        self.peers.insert(peer, Peer::default());
    }

    pub(crate) fn disconnected(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }

    /// A heartbeat has arrived; the next one follows after `interval_us`.
    pub(crate) fn received(&mut self, peer: u64, interval_us: u64) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            *peer = Peer {
                interval_us,
                ..Peer::default()
            };
        }
    }

    /// When [`HostHeartbeats::next`] has something to do.
    pub(crate) fn deadline_us(&self) -> u64 {
        if self.interval_us == 0 || self.peers.is_empty() {
            u64::MAX
        } else {
            self.due_us
        }
    }

    /// Begins the next interval, if it is time. Returns its length: each peer is to get a
    /// heartbeat.
    pub(crate) fn next(&mut self, now_us: u64) -> Option<u64> {
        if now_us < self.deadline_us() {
            return None;
        }
        self.due_us = now_us + self.interval_us;
        for peer in self.peers.values_mut() {
            peer.silent_us += self.interval_us;
        }
        Some(self.interval_us)
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = u64> {
        self.peers.keys().copied()
    }

    /// The peers of which one frame has been arriving for the whole last interval. Their heartbeats
    /// wait behind it, so they are not silent.
    pub(crate) fn sending(&mut self, received: impl Fn(u64) -> (u64, usize)) -> Vec<u64> {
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

    /// A peer that is silent, and for how long. It is reported again after the same time: a group
    /// may have quiesced meanwhile.
    pub(crate) fn take_silent(&mut self) -> Option<(u64, u64)> {
        let own_us = self.interval_us;
        self.peers.iter_mut().find_map(|(&id, peer)| {
            let limit_us = SILENT_INTERVALS.saturating_mul(own_us.max(peer.interval_us));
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

    /// Runs a host for some intervals. Returns the silences that it has reported.
    fn run(host: &mut HostHeartbeats, now_us: &mut u64, intervals: u64) -> Vec<(u64, u64)> {
        let mut silent = Vec::new();
        for _ in 0..intervals {
            *now_us = host.deadline_us().max(*now_us);
            assert!(host.next(*now_us).is_some());
            silent.extend(std::iter::from_fn(|| host.take_silent()));
        }
        silent
    }

    #[test]
    fn a_silent_peer_is_reported_within_an_election_timeout_and_again() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 1_000);
        assert_eq!(host.deadline_us(), u64::MAX, "nobody is connected");
        host.connected(2);
        host.connected(3);
        for _ in 0..10 {
            host.received(2, 200);
            host.received(3, 200);
            assert_eq!(run(&mut host, &mut now_us, 1), []);
        }
        for _ in 0..2 {
            host.received(2, 200);
            assert_eq!(run(&mut host, &mut now_us, 1), []);
        }
        host.received(2, 200);
        assert_eq!(run(&mut host, &mut now_us, 1), [(3, 800)]);
        host.received(2, 200);
        let silent = run(&mut host, &mut now_us, 4);
        assert_eq!(silent, [(2, 800), (3, 1_600)]);
        host.disconnected(3);
        host.received(2, 200);
        assert_eq!(run(&mut host, &mut now_us, 3), []);
    }

    #[test]
    fn a_suspended_host_takes_nobody_for_silent() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 1_000);
        host.connected(2);
        assert_eq!(run(&mut host, &mut now_us, 1), []);
        now_us += 1_000_000;
        assert_eq!(run(&mut host, &mut now_us, 1), []);
    }

    #[test]
    fn a_peer_whose_groups_have_longer_timeouts_may_be_silent_for_longer() {
        let (mut host, mut now_us) = (HostHeartbeats::default(), 0);
        host.open(1, 10_000);
        host.open(2, 1_000);
        host.connected(2);
        host.received(2, 2_000);
        assert_eq!(run(&mut host, &mut now_us, 39), []);
        assert_eq!(run(&mut host, &mut now_us, 1), [(2, 8_000)]);
        host.close(2);
        host.received(2, 2_000);
        assert_eq!(run(&mut host, &mut now_us, 3), []);
        assert_eq!(run(&mut host, &mut now_us, 1), [(2, 8_000)]);
        host.close(1);
        assert_eq!(host.deadline_us(), u64::MAX);
    }
}
