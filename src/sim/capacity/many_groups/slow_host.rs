//! A host that is slow alone loses its leaders, while the load goes on. It gets none back until it
//! has recovered. `shortage.rs` has the mirror case, in which the hosts share the shortage.

use std::sync::atomic::Ordering;

use crate::sim::capacity::checks::{CHOOSES_WELL, COMMITS, RECOVERS};
use crate::sim::capacity::clients::Pace;
use crate::sim::capacity::leaders::{RELIEF_US, SURELY_SLOW_US};
use crate::sim::capacity::many_groups::plan::Cause;
use crate::sim::capacity::many_groups::queue::QueueSpeed;
use crate::sim::capacity::many_groups::shortage::SHORT;
use crate::sim::capacity::slowness::Expected;
use crate::sim::capacity::{ELECTION_US, LEADER, SECOND_US, Testbed};
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::nodes::Replica;
use crate::sim::world::trace;
use crate::types::NodeId;

const LOSES_LEADERS: &str = "a host that is slow alone loses its leaders";
const ACTS_ON_REPORT: &str = "a host that reports itself as slow wins no group";

/// The slow host, which leads all groups or a third of them, and the others.
const SLOW: usize = LEADER;
const SOUND: [usize; 2] = [1, 2];
/// The time to work off the backlog, once the slow work has ended.
const RECOVERY_US: u64 = 60 * ELECTION_US;
/// Every sixth group gets no command, so that its members know nothing of the shortage themselves.
const IDLE_EVERY: usize = 6;

/// The report of a host whose groups together need `lag_us` for one turn, flush or command each.
/// The sound hosts lag by more than `sound_lag_us`, because their frames cost CPU time too.
fn expected_of_lag(cause: Cause, lag_us: u64, sound_lag_us: u64) -> Expected {
    let (quick_below_us, slow_from_us) = match cause {
        Cause::Cpu => (
            ELECTION_US / 3 + 2 * sound_lag_us,
            ELECTION_US + 5 * sound_lag_us,
        ),
        // A write waits for several requests, so even the shortest lag can make the host slow.
        Cause::Disk => (0, 3 * ELECTION_US / 4 + 3 * sound_lag_us),
        // Each group gets a command per election timeout, so a backlog begins at that lag.
        Cause::StateMachines => (
            3 * ELECTION_US / 4 + sound_lag_us,
            5 * ELECTION_US / 4 + 4 * sound_lag_us,
        ),
    };
    Expected::of(lag_us, quick_below_us, slow_from_us..=u64::MAX)
}

impl Testbed<'_> {
    pub(super) fn slow_host(&mut self, cause: Cause) -> CheckResult {
        self.spread_leaders_by_chance()?;
        let (idle, busy): (Vec<_>, Vec<_>) =
            (0..self.plan.groups).partition(|group| group % IDLE_EVERY == 1);
        for &group in idle.iter().step_by(2) {
            let at = Replica { host: SLOW, group };
            drop(self.node(at).transfer_leadership(Some(NodeId(2))));
        }
        self.run_for(ELECTION_US / 2)?;
        let interval_us = self.rng.pick(&[1, 3]) * SECOND_US;
        trace!(self, "a command for each busy group every {interval_us} us");
        for &group in &busy {
            let at = Replica { host: 1, group };
            self.add_clients(at, SHORT, Pace::Open { interval_us });
        }
        // The sound hosts lag a little in some runs.
        let sound_lag_us = self.rng.pick(&[0, 0, ELECTION_US / 10]);
        self.set_turn_time(&SOUND, sound_lag_us / self.plan.groups as u64);
        self.run_for(3 * SECOND_US)?;

        // In steps: a host that falls silent at once is replaced like a dead one.
        let lag_us = self.rng.pick(&[6, 12]) * ELECTION_US;
        for halvings in (1..=4).rev() {
            self.slow_down(cause, (lag_us >> halvings) / self.plan.groups as u64);
            self.run_for(2 * ELECTION_US)?;
        }
        self.slow_down(cause, lag_us / self.plan.groups as u64);
        self.run_for(RELIEF_US)?;
        let terms = self.terms_on_sound_host();
        self.check_next_commands_succeed()?;
        self.check_leads_nothing()?;
        let late = self.terms_on_sound_host() - terms;
        self.require(LOSES_LEADERS, late == 0, format!("{late} late elections"))?;

        self.check_is_passed_over()?;
        self.check_readiness(CHOOSES_WELL, false)?;
        self.slow_down(cause, 0);
        self.check_recovers()
    }

    /// The case between a sound and a sick host. Above the band of [`expected_of_lag`], the host
    /// has to report itself as slow, and may win no group. From the manual's lag on, the host also
    /// has to lose its leaders in time. All groups serve at any lag.
    pub(super) fn barely_slow_host(&mut self) -> CheckResult {
        self.spread_leaders_by_chance()?;
        let cause = self
            .rng
            .pick(&[Cause::Cpu, Cause::Disk, Cause::StateMachines]);
        let (lag_us, groups) = (
            self.rng.between(ELECTION_US / 4, 3 * ELECTION_US),
            self.plan.groups as u64,
        );
        // The others have to be able to carry the load.
        let sound_lag_us = (lag_us / self.rng.pick(&[4, 16, 1_000])).min(ELECTION_US / 3);
        self.set_turn_time(&SOUND, sound_lag_us / groups);
        self.slow_down(cause, lag_us / groups);
        let (interval_us, before) = (SECOND_US, self.leaderships_of_slow_host());
        self.add_load(&SOUND[..1], SHORT, Pace::Open { interval_us });
        let (at, mut reports_slow) = (self.plan.nodes_of(&[SLOW])[0], false);
        self.run_until(RELIEF_US, |testbed| {
            reports_slow |= testbed.process(at).shared.host.is_slow();
            false
        })?;
        let expected = expected_of_lag(cause, lag_us, sound_lag_us);
        trace!(
            self,
            "{cause:?} lags by {lag_us} us beside {sound_lag_us} us"
        );
        self.check_slowness(expected, reports_slow)?;
        if lag_us >= SURELY_SLOW_US && sound_lag_us <= ELECTION_US / 10 {
            self.check_leads_nothing()?;
        }
        // The host may cross the limit at any time, so a leader may move only now.
        self.check_serves_within(COMMITS, &SOUND[..1], RELIEF_US)?;
        let won = self.leaderships_of_slow_host() - before;
        let may_win = expected != Expected::Slow && lag_us < SURELY_SLOW_US;
        let facts = format!("the host wins {won} groups; it may win: {may_win}");
        self.require(LOSES_LEADERS, won == 0 || may_win, facts)?;
        let facts = format!("the host wins {won} groups; it has been slow: {reports_slow}");
        self.require(ACTS_ON_REPORT, won == 0 || !reports_slow, facts)?;
        // A split vote costs a second term, and so do entries that arrive after a pre-vote.
        let count = self.terms_on_sound_host() - self.initial_terms;
        let facts = format!("{count} new terms in {groups} groups");
        self.require(LOSES_LEADERS, count <= 2 * groups, facts)
    }

    /// Lets a turn of a group, a request to the disk or a command take so long; 0 ends that.
    fn slow_down(&mut self, cause: Cause, time_us: u64) {
        match cause {
            Cause::Cpu => self.set_turn_time(&[SLOW], time_us),
            Cause::Disk if time_us == 0 => self.set_disks(&[SLOW], QueueSpeed::FAST),
            // The groups share their flushes, so each has to be slow.
            Cause::Disk => {
                let request_us = time_us * self.plan.groups as u64;
                self.set_disks(
                    &[SLOW],
                    QueueSpeed {
                        request_us,
                        depth: 1,
                    },
                );
            }
            Cause::StateMachines => {
                trace!(self, "a command takes {time_us} us on the slow host");
                self.servers[SLOW]
                    .command_us
                    .store(time_us, Ordering::Relaxed);
            }
        }
    }

    fn leaderships_of_slow_host(&self) -> u64 {
        let running = self.servers[SLOW].running.as_ref().expect("it runs");
        running.nodes.all.iter().map(|it| it.leaderships).sum()
    }

    fn terms_on_sound_host(&self) -> u64 {
        let nodes = self.plan.nodes_of(&SOUND[..1]).into_iter();
        nodes
            .map(|at| self.process(at).shared.consensus.term())
            .sum()
    }

    /// The slow host learns late that it was replaced, so the sound ones are asked.
    fn check_leads_nothing(&mut self) -> CheckResult {
        let has_sound_leader = |group| {
            SOUND
                .iter()
                .any(|&host| self.leads(Replica { host, group }))
        };
        let groups = self.plan.groups;
        let kept = (0..groups).filter(|it| !has_sound_leader(*it)).count();
        let facts = format!("the slow host leads {kept} of {groups} groups");
        self.require(LOSES_LEADERS, kept == 0, facts)
    }

    /// All commands that begin within the next seconds must succeed, and soon.
    fn check_next_commands_succeed(&mut self) -> CheckResult {
        let (since_us, before) = (self.now_us, self.clients.request_count());
        self.run_for(4 * SECOND_US)?;
        let (until_us, sent) = (self.now_us, self.clients.request_count() - before);
        self.run_for(ELECTION_US)?;
        let successes = self.clients.successes_since(since_us).iter();
        let served = successes
            .filter(|it| since_us < it.begun_us && it.begun_us <= until_us)
            .count();
        let facts = format!("{served} of {sent} commands succeed beside the slow host");
        self.require(COMMITS, served as u64 == sent, facts)
    }

    /// Each leader, also of an idle group, chooses a successor. That has to be the other sound
    /// host.
    fn check_is_passed_over(&mut self) -> CheckResult {
        let mut leaders = self.plan.nodes_of(&SOUND);
        leaders.retain(|at| self.leads(*at));
        for &at in &leaders {
            drop(self.node(at).transfer_leadership(None));
        }
        self.run_for(ELECTION_US)?;
        let other = |at: &Replica| Replica {
            host: SOUND[0] + SOUND[1] - at.host,
            group: at.group,
        };
        // So many elections at once can take longer on hosts that lag a little.
        self.run_until(2 * ELECTION_US, |testbed| {
            leaders.iter().all(|at| testbed.leads(other(at)))
        })?;
        let missed = leaders.iter().filter(|at| !self.leads(other(at))).count();
        let facts = format!(
            "{missed} of {} transfers miss the sound host",
            leaders.len()
        );
        self.require(CHOOSES_WELL, missed == 0, facts)
    }

    /// Checks the answer that each group of the slow host gives to the spreading of leaders.
    fn check_readiness(&mut self, check: &'static str, expected: bool) -> CheckResult {
        let mut nodes = self.plan.nodes_of(&[SLOW]);
        nodes.retain(|at| self.process(*at).shared.is_ready_to_lead(0) != expected);
        let facts = format!("{} groups are not `ready: {expected}`", nodes.len());
        self.require(check, nodes.is_empty(), facts)
    }

    /// After the shortage, the host is ready to lead again.
    fn check_recovers(&mut self) -> CheckResult {
        self.clients.stop();
        let running = self.servers[SLOW].running.as_ref().expect("it runs");
        let cpu_until_us = running.server.clock.true_us();
        let disk_until_us = self.threads(SLOW).queue.busy_until_us();
        let busy_us = cpu_until_us.max(disk_until_us) - self.now_us;
        let nodes = self.plan.nodes_of(&[SLOW]);
        self.run_until(busy_us + RECOVERY_US, |testbed| {
            let is_ready = |at: &Replica| testbed.process(*at).shared.is_ready_to_lead(0);
            nodes.iter().all(is_ready)
        })?;
        self.check_readiness(RECOVERS, true)
    }
}
