//! Log time: the timestamp that a leader gives to each entry. Timers and sessions run on log time.
//!
//! Each node keeps log time running on its monotonic clock, from a *reference*: a log time, and the
//! monotonic time at which that log time was current.
//!
//! - A node that does not lead gets its reference by asking a peer (`wire/time.rs`). An entry or a
//!   snapshot gives no reference: its timestamp may have any age, and an old timestamp cannot be
//!   told from a wall clock that is ahead. The node asks again on each new connection, since the
//!   monotonic clock of a virtual machine may miss a pause. It also asks each new leader, and now
//!   and then while entries arrive, since clocks drift.
//! - A leader steers log time only towards a time that the wall clocks of a majority of the voters
//!   have reached or passed, and only by [`SLEW_PPM`]. Any faster correction would change the
//!   length of the lifetimes that run meanwhile.
//! - A leader without a reference begins with the median of the voters' wall clocks. A leader lacks
//!   a reference after all nodes were down: a node without a reference answers with its wall clock.
//!   The answers arrive during the election, which never waits for them. With an even number of
//!   clocks the earlier of the two middle readings counts, so that lifetimes end late, not early.
//!   Each node first corrects its reading by what it has stored (`links/shared/start_time.rs`).
//!
//! So log time equals the wall clock while all clocks are right, and keeps the pace of the
//! monotonic clocks whatever the wall clocks do. Timestamps never decrease in the whole log. The
//! simulator checks all three for each entry.
//!
//! A change of the leader can shift log time by a round trip, and by the drift between two nodes.
//! If a leader's monotonic clock misses a pause and the node still leads afterwards, log time lags
//! by the pause. Steering reaches its full rate in a group with an entry every 10 s.

use std::time::Duration;

use crate::flow::consensus::Engine;
use crate::flow::links::rings::BulkMessage;
use crate::flow::links::shared::start_time::Clocks;
use crate::raft::{Membership, Message};
use crate::types::{NodeId, Term};
use crate::util::clock::TOLERANCE_US;
use crate::wire::time::TimeMessage;

/// The most that steering changes the speed of log time, in parts per million. NTP changes the
/// speed of the monotonic clock by as much, so no lifetime is more exact than that anyway.
const SLEW_PPM: u64 = 500;
/// A leader whose wall clock is this near to log time does not steer, and asks no peer.
const DEAD_BAND_US: u64 = 10_000;
/// A larger difference between log time and the wall clock is logged.
const MAX_UNLOGGED_SKEW: Duration = Duration::from_secs(60);
/// How long a leader uses a reference before it steers again.
const REFERENCE_US: u64 = 1_000_000;
/// The age at which the answer of a peer is renewed, if entries are appended. It also limits the
/// time for which a leader steers at once, so a follower's log time is within 5 ms of its leader's.
const RENEWAL_US: u64 = 10_000_000;
/// The pause before a question for the time is repeated.
const ASK_AGAIN_US: u64 = 100_000;

#[derive(Debug)]
pub(crate) struct LogClock {
    node: NodeId,
    group: u32,
    /// The newest timestamp.
    last_us: u64,
    reference: Option<Reference>,
    /// The term in which this node leads, or whose leader has answered since the last new
    /// connection. In any other term the node repeats the question.
    confirmed_term: Option<Term>,
    /// The latest answer of each voter, while this node has no reference or steers.
    wall_clocks: Vec<WallClock>,
    /// No question is repeated before this time on the monotonic clock.
    next_question_us: u64,
    /// A leader does not ask for the wall clocks again before this time.
    next_survey_us: u64,
    /// A difference was logged, but its end has not been logged yet.
    warned: bool,
}

/// A log time, and the monotonic time at which that log time was current.
#[derive(Clone, Copy, Debug)]
struct Reference {
    log_us: u64,
    at_us: u64,
}

impl Reference {
    fn elapsed_us(self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.at_us)
    }

    /// The log time at `now_us`, without steering.
    fn at(self, now_us: u64) -> u64 {
        self.log_us.saturating_add(self.elapsed_us(now_us))
    }
}

/// The wall clock of a peer.
#[derive(Clone, Copy, Debug)]
struct WallClock {
    peer: NodeId,
    /// The reading, and when it arrived.
    reading: Reference,
    /// The reading was at most this old then.
    age_us: u64,
}

impl WallClock {
    /// Of all times that the clock may show at `now_us`, the nearest to `time_us`.
    fn nearest(&self, now_us: u64, time_us: u64) -> u64 {
        let earliest_us = self.reading.at(now_us);
        time_us.clamp(earliest_us, earliest_us.saturating_add(self.age_us))
    }
}

impl Engine {
    /// The log time of entries that this leader appends now.
    pub(super) fn stamp(&mut self) -> u64 {
        // The turn's time may be too old: the thread can be suspended at any point.
        let steady = self.log_clock.steady(self.shared.clock.now_us());
        steady.unwrap_or_else(|| self.steer())
    }

    /// The log time of the first entry of this leader's term.
    pub(super) fn first_stamp(&mut self) -> u64 {
        let clocks = Clocks::read(&self.shared.clock);
        let estimate_us = self.shared.identity.start_time.estimate_us(&clocks);
        let (_, members) = self.core.membership();
        self.log_clock.confirmed_term = Some(self.core.term());
        self.log_clock.lead(clocks.now_us, estimate_us, members);
        self.steer()
    }

    #[cold]
    fn steer(&mut self) -> u64 {
        let (now_us, wall_us) = self.shared.clock.now_and_unix_us();
        let (_, members) = self.core.membership();
        let log_us = self.log_clock.steer(now_us, wall_us, members);
        self.publish_log_time();
        if log_us.abs_diff(wall_us) > DEAD_BAND_US && self.log_clock.next_survey_us <= now_us {
            self.log_clock.next_survey_us = now_us + RENEWAL_US;
            self.ask_voters_for_wall_clocks(now_us);
        }
        log_us
    }

    fn publish_log_time(&self) {
        if let Some(Reference { log_us, at_us }) = self.log_clock.reference {
            (self.shared.consensus).set_log_time(&self.writer, at_us, log_us);
        }
    }

    /// Forgets the voters' wall clocks, and asks for them again. Until a voter answers, its clock
    /// counts as agreeing with log time.
    fn ask_voters_for_wall_clocks(&mut self, now_us: u64) {
        self.log_clock.wall_clocks.clear();
        let own = self.shared.identity.id;
        let peer_at = |members: &Membership, at| {
            let is_peer = |id: &NodeId| *id != own && members.is_voter(*id);
            members.members().filter(is_peer).nth(at)
        };
        let mut at = 0;
        while let Some(peer) = peer_at(self.core.membership().1, at) {
            self.ask_for_time(now_us, peer);
            at += 1;
        }
    }

    /// Entries or a snapshot of another leader have arrived, up to this timestamp.
    pub(super) fn observe_stamp(&mut self, now_us: u64, stamp_us: u64) {
        if !self.log_clock.observe(now_us, stamp_us)
            && let Some(leader) = self.core.leader()
        {
            self.ask_for_time_again(now_us, leader);
        }
    }

    /// A peer has connected.
    pub(super) fn ask_new_peer_for_time(&mut self, now_us: u64, peer: NodeId) {
        if !self.core.is_leader() {
            self.log_clock.confirmed_term = None;
            self.ask_for_time(now_us, peer);
        }
    }

    /// A peer has sent a message.
    pub(super) fn ask_for_unconfirmed_time(
        &mut self,
        now_us: u64,
        peer: NodeId,
        message: &Message,
    ) {
        if self.log_clock.confirmed_term == Some(self.core.term()) {
            return;
        }
        if let Message::VoteReply { pre: true, .. } = message {
            // This node may be about to lead. The answer takes one round trip, and the votes take
            // flushes too.
            self.ask_for_time(now_us, peer);
        } else if self.log_clock.reference.is_none() || self.core.leader() == Some(peer) {
            self.ask_for_time_again(now_us, peer);
        }
    }

    #[cold]
    fn ask_for_time_again(&mut self, now_us: u64, peer: NodeId) {
        if self.log_clock.next_question_us <= now_us {
            self.log_clock.next_question_us = now_us + ASK_AGAIN_US;
            self.ask_for_time(now_us, peer);
        }
    }

    fn ask_for_time(&mut self, now_us: u64, peer: NodeId) {
        let token = self.time_token(now_us);
        let question = BulkMessage::Time(TimeMessage::Question { token });
        self.try_send_bulk(peer, question);
    }

    /// A monotonic time, shifted by a random number of this process, so that an answer to an
    /// earlier process does not fit.
    fn time_token(&self, now_us: u64) -> u64 {
        self.shared.identity.proposer.scramble(now_us)
    }

    /// Answers a question for the time, or takes an answer.
    #[cold]
    pub(super) fn exchange_time(&mut self, peer: NodeId, message: TimeMessage) {
        let clocks @ Clocks {
            now_us, wall_us, ..
        } = Clocks::read(&self.shared.clock);
        let is_from_leader = self.core.leader() == Some(peer);
        match (message, self.log_clock.reference) {
            (TimeMessage::Question { token }, reference) => {
                if let Some(log_us) = reference.map(|own| own.at(now_us)) {
                    let answer = BulkMessage::Time(TimeMessage::Answer { token, log_us });
                    self.try_send_bulk(peer, answer);
                }
                if reference.is_none() || is_from_leader {
                    let estimate_us = || self.shared.identity.start_time.estimate_us(&clocks);
                    let wall_us = reference.map_or_else(estimate_us, |_| wall_us);
                    let answer = BulkMessage::Time(TimeMessage::WallClock { token, wall_us });
                    self.try_send_bulk(peer, answer);
                }
            }
            (TimeMessage::Answer { token, log_us }, reference) => {
                let round_trip_us = self.time_token(now_us).wrapping_sub(token);
                let counts = match (reference, self.core.leader()) {
                    (None, _) => true,
                    (Some(_), Some(_)) => is_from_leader,
                    // A clock that has missed a pause is behind, so the later of two references is
                    // better.
                    (Some(own), None) => own.at(now_us).saturating_add(TOLERANCE_US) < log_us,
                };
                if counts && round_trip_us <= now_us {
                    self.log_clock.set(now_us, wall_us, log_us, round_trip_us);
                    self.publish_log_time();
                    if is_from_leader {
                        self.log_clock.confirmed_term = Some(self.core.term());
                    }
                }
            }
            (TimeMessage::WallClock { token, wall_us }, reference) => {
                let round_trip_us = self.time_token(now_us).wrapping_sub(token);
                let is_wanted = reference.is_none() || self.core.is_leader();
                let is_voter = self.core.membership().1.is_voter(peer);
                // Only the restored directories have the backup's lag.
                let lacks_lag = self.core.empty_voters().any(|it| it == peer);
                let lag_us = self.shared.identity.start_time.stored.lag_us;
                let wall_us = if lacks_lag && reference.is_none() {
                    wall_us.saturating_sub(lag_us)
                } else {
                    wall_us
                };
                if is_wanted && is_voter && round_trip_us <= now_us {
                    self.log_clock
                        .note_wall_clock(now_us, peer, wall_us, round_trip_us);
                }
            }
        }
    }
}

#[cfg(all(test, feature = "sim"))]
impl crate::flow::consensus::Consensus {
    /// Sets this node's log time back, as if its monotonic clock had missed a pause.
    pub(crate) fn miss_time(&mut self, pause_us: u64) {
        let reference = self.engine.log_clock.reference.as_mut();
        reference.expect("it knows the time").log_us -= pause_us;
    }
}

impl LogClock {
    /// `last_us`: the latest timestamp in log and state, or 0.
    pub(crate) fn new(node: NodeId, group: u32, last_us: u64) -> Self {
        Self {
            node,
            group,
            last_us,
            reference: None,
            confirmed_term: None,
            wall_clocks: Vec::new(),
            next_question_us: 0,
            next_survey_us: 0,
            warned: false,
        }
    }

    /// A timestamp of another leader arrived at `now_us`. Returns whether this node's reference is
    /// recent, and agrees with the timestamp. If they disagree, either time may be wrong, or the
    /// timestamp is old.
    fn observe(&mut self, now_us: u64, stamp_us: u64) -> bool {
        self.last_us = self.last_us.max(stamp_us);
        let agrees = |own: Reference| own.at(now_us).abs_diff(stamp_us) <= TOLERANCE_US;
        let recent = (self.reference).filter(|own| own.elapsed_us(now_us) < RENEWAL_US);
        recent.is_some_and(agrees)
    }

    /// A peer's log time was `log_us`, at most `age_us` ago. This node's own time changes only as
    /// far as the answer requires.
    fn set(&mut self, now_us: u64, wall_us: u64, log_us: u64, age_us: u64) {
        let own_us = self.reference.map_or(wall_us, |own| own.at(now_us));
        self.reference = Some(Reference {
            log_us: own_us.clamp(log_us, log_us.saturating_add(age_us)),
            at_us: now_us,
        });
        self.wall_clocks = Vec::new();
    }

    /// A peer's wall clock showed `wall_us`, at most `age_us` ago.
    fn note_wall_clock(&mut self, now_us: u64, peer: NodeId, wall_us: u64, age_us: u64) {
        let reading = Reference {
            log_us: wall_us,
            at_us: now_us,
        };
        self.wall_clocks.retain(|clock| clock.peer != peer);
        self.wall_clocks.push(WallClock {
            peer,
            reading,
            age_us,
        });
    }

    /// This node begins to lead. Without a reference it takes the median of the voters' wall
    /// clocks.
    fn lead(&mut self, now_us: u64, wall_us: u64, members: &Membership) {
        let clocks = std::mem::take(&mut self.wall_clocks);
        let median = || {
            let of_voters = clocks.iter().filter(|it| members.is_voter(it.peer));
            let present = of_voters.map(|clock| clock.nearest(now_us, wall_us));
            let mut times = Vec::from_iter(present.chain([wall_us]));
            times.sort_unstable();
            times[(times.len() - 1) / 2]
        };
        let log_us = self.reference.map_or_else(median, |own| own.at(now_us));
        self.reference = Some(Reference {
            log_us,
            at_us: now_us,
        });
    }

    /// The next timestamp, unless it is time to [steer](Self::steer).
    fn steady(&mut self, now_us: u64) -> Option<u64> {
        let reference = (self.reference).filter(|own| own.elapsed_us(now_us) < REFERENCE_US)?;
        self.last_us = self.last_us.max(reference.at(now_us));
        Some(self.last_us)
    }

    /// Renews the reference, and returns the next timestamp: `now_us` on the monotonic clock,
    /// `wall_us` on the wall clock.
    fn steer(&mut self, now_us: u64, wall_us: u64, members: &Membership) -> u64 {
        let own_us = self.reference.map_or(wall_us, |own| own.at(now_us));
        let mut log_us = own_us.max(self.last_us);
        if log_us.abs_diff(wall_us) > DEAD_BAND_US {
            let elapsed_us = self.reference.map_or(0, |own| own.elapsed_us(now_us));
            let most_us = elapsed_us.min(RENEWAL_US) * SLEW_PPM / 1_000_000;
            let agreed_us = self.agreed_us(now_us, wall_us, log_us, members);
            log_us = agreed_us.clamp(
                log_us.saturating_sub(most_us),
                log_us.saturating_add(most_us),
            );
        }
        self.reference = Some(Reference {
            log_us,
            at_us: now_us,
        });
        self.last_us = self.last_us.max(log_us);
        self.compare(wall_us);
        self.last_us
    }

    /// The time nearest to `log_us` from which no majority of the voters' wall clocks differs in
    /// the same direction.
    fn agreed_us(&self, now_us: u64, wall_us: u64, log_us: u64, members: &Membership) -> u64 {
        let clock_of = |id: NodeId| {
            if id == self.node {
                return wall_us;
            }
            let clock = self.wall_clocks.iter().find(|clock| clock.peer == id);
            clock.map_or(log_us, |clock| clock.nearest(now_us, log_us))
        };
        let earliest_us = members.quorum_index(clock_of);
        let latest_us = u64::MAX - members.quorum_index(|id| u64::MAX - clock_of(id));
        log_us.max(earliest_us).min(latest_us)
    }

    /// Logs once that log time and the wall clock differ, and once that they agree again.
    fn compare(&mut self, wall_us: u64) {
        let difference = Duration::from_micros(self.last_us.abs_diff(wall_us));
        let differs = difference > MAX_UNLOGGED_SKEW;
        if differs == self.warned || (self.warned && difference > MAX_UNLOGGED_SKEW / 2) {
            return;
        }
        self.warned = differs;
        let (node, group, log_us) = (self.node.0, self.group, self.last_us);
        if differs {
            let side = if log_us > wall_us {
                "ahead of"
            } else {
                "behind"
            };
            tracing::warn!(
                node,
                group,
                log_us,
                wall_us,
                "log time differs from the wall clock: it is {difference:?} {side} this leader's. Lifetimes keep their length, but timestamps \
                 may be off: this clock is wrong, or the clocks were when log time began. Check time synchronization; \
                 to end a difference from right clocks, see docs/embedding.md#log-time"
            );
        } else {
            tracing::info!(
                node,
                group,
                "log time and this leader's wall clock agree again"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const TEN_YEARS: u64 = 10 * 365 * 86_400 * SECOND;
    /// Wall clock time at which the monotonic clock is 0.
    const EPOCH: u64 = 1_700_000_000 * SECOND;

    fn clock(last_us: u64) -> LogClock {
        LogClock::new(NodeId(1), 0, last_us)
    }

    fn voters(count: u32) -> Membership {
        Membership::of_voters((1..=count).map(NodeId).collect())
    }

    impl LogClock {
        fn stamp_among(&mut self, now_us: u64, wall_us: u64, count: u32) -> u64 {
            let steady = self.steady(now_us);
            steady.unwrap_or_else(|| self.steer(now_us, wall_us, &voters(count)))
        }

        fn stamp(&mut self, now_us: u64, wall_us: u64) -> u64 {
            self.stamp_among(now_us, wall_us, 3)
        }
    }

    #[test]
    fn a_correct_clock_is_followed_to_the_microsecond() {
        let mut log = clock(EPOCH - 3_600 * SECOND);
        for now in (0..10 * SECOND).step_by(37).chain([86_400 * SECOND]) {
            assert_eq!(log.stamp(now, EPOCH + now), EPOCH + now);
        }
        assert!(!log.warned);
    }

    #[test]
    fn neither_an_old_timestamp_nor_a_late_answer_sets_log_time_back() {
        let now = 600 * SECOND;
        for is_answered in [false, true] {
            let mut log = clock(0);
            assert!(!log.observe(now, EPOCH));
            if is_answered {
                log.set(now, EPOCH + now, EPOCH + SECOND, now);
                assert!(!log.observe(now, EPOCH + SECOND));
                assert!(log.observe(now, EPOCH + now));
            }
            assert_eq!(log.stamp(now + 5, EPOCH + now + 5), EPOCH + now + 5);
        }
    }

    #[test]
    fn log_time_moves_only_towards_a_majority_and_only_by_its_slew() {
        const HOUR: i64 = 3_600 * SECOND as i64;
        // The number of voters, the errors of the clocks from the leader's on, and how far log time
        // moves in 100 s. The other voters do not tell their wall clocks.
        let cases: [(u32, &[i64], i64); 13] = [
            (3, &[HOUR, 0, 0], 0),
            (3, &[-HOUR, 0, 0], 0),
            (3, &[900_000, 0, 0], 0),
            (3, &[HOUR, -HOUR, 0], 0),
            (3, &[HOUR], 0),
            (2, &[HOUR, 0], 0),
            (4, &[-HOUR, -HOUR, 0, 0], 0),
            (3, &[HOUR, HOUR], 50_000),
            (3, &[-HOUR, -HOUR, -HOUR], -50_000),
            (3, &[HOUR, -HOUR, -HOUR], -50_000),
            (3, &[HOUR, 20_000, 0], 20_000),
            (1, &[HOUR], 50_000),
            (1, &[-HOUR], -50_000),
        ];
        for (count, errors, moved) in cases {
            let mut log = clock(0);
            let mut last = log.stamp_among(0, EPOCH, count);
            for (peer, error) in (2..).zip(&errors[1..]) {
                log.note_wall_clock(0, NodeId(peer), EPOCH.saturating_add_signed(*error), 0);
            }
            for now in (1..=1_000).map(|step| step * SECOND / 10) {
                let wall = (EPOCH + now).saturating_add_signed(errors[0]);
                let stamp = log.stamp_among(now, wall, count);
                assert!((stamp - last).abs_diff(SECOND / 10) <= 500, "{errors:?}");
                last = stamp;
            }
            let expected = (EPOCH + 100 * SECOND).saturating_add_signed(moved);
            assert_eq!(last, expected, "{errors:?} among {count}");
        }
    }

    #[test]
    fn a_quiet_time_is_not_made_up_for_in_one_step() {
        let (mut log, now) = (clock(0), 86_400 * SECOND);
        log.stamp_among(0, EPOCH, 1);
        let stamp = log.stamp_among(now, EPOCH + TEN_YEARS, 1);
        assert_eq!(stamp, EPOCH + now + 5_000);
    }

    #[test]
    fn a_new_leader_with_a_wrong_clock_continues_the_time_of_its_peer() {
        for (wall, age) in [(EPOCH + TEN_YEARS, 200), (EPOCH - TEN_YEARS, 0)] {
            let mut log = clock(0);
            log.set(SECOND, wall + SECOND, EPOCH + SECOND, 200);
            let now = 3_600 * SECOND;
            assert_eq!(log.stamp(now, wall + now), EPOCH + now + age);
            assert!(log.warned);
        }
    }

    #[test]
    fn a_leader_without_a_reference_begins_with_the_median_of_the_voters_clocks() {
        let (right, ahead, behind) = (EPOCH, EPOCH + TEN_YEARS, EPOCH - TEN_YEARS);
        let cases: [(u64, &[u64], u64); 9] = [
            (ahead, &[], ahead),
            (ahead, &[right, right], right),
            (behind, &[right, right], right),
            (right, &[ahead, behind], right),
            (ahead, &[ahead, right, right, right], right),
            (right + SECOND / 2, &[right, right], right),
            // Of two clocks the earlier one counts, but log time does not go back.
            (ahead, &[right], right),
            (right, &[ahead], right),
            (right, &[behind], EPOCH - 600 * SECOND),
        ];
        for (own, peers, first) in cases {
            let (mut log, now) = (clock(EPOCH - 600 * SECOND), 5 * SECOND);
            // Node 9 votes no more, and the clock of each peer was set since its first answer.
            log.note_wall_clock(0, NodeId(9), behind, 0);
            for (peer, wall) in (2..).zip(peers) {
                log.note_wall_clock(0, NodeId(peer), 0, 0);
                log.note_wall_clock(SECOND, NodeId(peer), wall - 4 * SECOND, 0);
            }
            log.lead(now, own, &voters(5));
            assert_eq!(
                log.steer(now, own, &voters(5)),
                first,
                "{own} beside {peers:?}"
            );
        }
    }

    #[test]
    fn a_late_reading_of_a_right_clock_does_not_set_log_time_back() {
        let (mut log, now) = (clock(0), 600 * SECOND);
        log.note_wall_clock(now, NodeId(2), EPOCH + SECOND, now);
        log.lead(now, EPOCH + now, &voters(3));
        assert_eq!(log.stamp(now, EPOCH + now), EPOCH + now);
    }

    #[test]
    fn log_time_keeps_its_pace_after_a_clock_was_ahead() {
        // The log was stamped by a clock ten years ahead; this leader's clock is right.
        for step in [3_001, 700_001, 100 * SECOND] {
            let mut log = clock(EPOCH + TEN_YEARS);
            let first = log.stamp_among(0, EPOCH, 1);
            assert_eq!(first, EPOCH + TEN_YEARS, "timestamps never decrease");
            assert!(log.warned);
            for now in (step..=200 * SECOND).step_by(step as usize) {
                let elapsed = log.stamp_among(now, EPOCH + now, 1) - first;
                assert!((now - now / 2_000..=now).contains(&elapsed), "at {now}");
            }
        }
    }

    #[test]
    fn the_largest_times_do_not_overflow() {
        let mut log = clock(u64::MAX - 1);
        assert_eq!(log.stamp(0, u64::MAX), u64::MAX);
        assert_eq!(log.stamp(u64::MAX, 0), u64::MAX);
        log.set(u64::MAX, 0, u64::MAX, u64::MAX);
        assert_eq!(log.stamp(u64::MAX, 0), u64::MAX);
    }
}
