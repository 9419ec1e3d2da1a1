//! Gives the checks of time (`machine/true_time.rs`) the true time of each entry, and checks that
//! no timer is late.

use crate::sim::fault_schedule::Undo;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::machine::true_time::{ClockErrors, STEERING_PPM};
use crate::sim::node::clock::TRUE_RATE;
use crate::sim::nodes::Replica;
use crate::sim::world::World;
use crate::types::NodeId;
use crate::util::clock::micros;

const YEAR_US: u64 = 365 * 86_400_000_000;

impl World<'_> {
    fn clock_errors(&self) -> ClockErrors {
        let mut errors = ClockErrors::default();
        for host in &self.hosts {
            errors.wall_us = errors.wall_us.max(host.worst_wall_us);
            errors.rate_ppm = errors.rate_ppm.max(host.rate_ppm.abs_diff(TRUE_RATE));
        }
        // Wrong clocks may steer log time only if they can have been a majority.
        let mut wrong = self.hosts.iter().filter(|host| host.has_had_wrong_clock);
        if (wrong.next()).is_some_and(|first| first.has_led_alone || wrong.next().is_some()) {
            errors.rate_ppm += STEERING_PPM;
        }
        errors
    }

    /// Makes a wall clock wrong by years, which the checks do not allow for. Only on a host that
    /// leads all groups, and until a node starts there: a node that has nobody to ask can only
    /// believe its clock.
    pub(super) fn set_clock_wrong(&mut self, host: usize) -> bool {
        let leads = |at: Replica| {
            let process = self.nodes[at].process.as_ref();
            process.is_some_and(|process| process.core().is_leader())
        };
        let leads_all = self.nodes.replicas(host).all(leads);
        let Some(process) = self.hosts[host].process.as_ref().filter(|_| leads_all) else {
            return false;
        };
        let rng = &mut self.faults.rng;
        let error_us = rng.between(YEAR_US, 10 * YEAR_US) as i64;
        process.clock.jump(rng.pick(&[error_us, -error_us]));
        let until_us = self.now_us + rng.around(self.plan.fault_duration_us);
        self.hosts[host].has_had_wrong_clock = true;
        self.faults.undos.push((until_us, Undo::Clock(host)));
        self.counts
            .add("fault: clock of a leader wrong for a moment");
        true
    }

    /// Notes the entries that a leader has appended in its last poll.
    pub(super) fn note_true_time(&mut self, at: Replica) {
        let node = &self.nodes[at];
        let core = node.running().core();
        if core.is_leader() && !node.is_left_behind {
            let is_own = |id: NodeId| u64::from(id == at.id());
            self.hosts[at.host].has_led_alone |= core.membership().1.quorum_index(is_own) == 1;
            let times = &mut self.groups[at.group].reference.lock().true_times;
            times.errors = self.clock_errors();
            times.note_log(core.term(), core.last_index(), self.now_us);
        }
    }

    /// No timer stays pending while a leader serves.
    pub(super) fn check_timers_of_leader(&mut self, at: Replica) -> CheckResult {
        let process = self.nodes[at].running();
        let (core, shared) = (process.core(), &process.shared);
        let group = &mut self.groups[at.group];
        if !group.workload.has_timers || !core.is_leader() || shared.is_stopping() {
            return Ok(());
        }
        let positions = (shared.watermarks.applied.get(), core.last_index());
        let Some((since_us, applied)) = group.service.note(core.term(), positions, self.now_us)
        else {
            return Ok(());
        };
        let allowed_us = self.clock_errors().of_duration(self.now_us);
        let reference = self.groups[at.group].reference.lock();
        for timer in reference.timers.pending().filter(|it| it.index <= applied) {
            if let Some(due_us) = reference.true_times.due_us(timer)
                && due_us + allowed_us < since_us
            {
                let facts = format!(
                    "{timer:?} is due at {due_us} us, and node {} serves since {since_us}",
                    at.id()
                );
                return violation("no timer fires late", facts);
            }
        }
        Ok(())
    }

    /// Runs until all timers have fired. There are no faults any more, and each group has a leader,
    /// unless the group awaits an operator.
    pub(crate) fn check_timers_fire(&mut self) -> CheckResult {
        let (from_us, errors) = (self.now_us, self.clock_errors());
        // The leader may still change, by the priorities of the members.
        let election_us = micros(self.plan.config.group.election_timeout);
        loop {
            let mut is_pending = false;
            let groups = self.groups.iter().enumerate();
            for (number, group) in groups.filter(|(_, group)| !group.awaits_operator) {
                let reference = group.reference.lock();
                for timer in reference.timers.pending() {
                    // Whatever the wall clocks show, log time has the speed of a monotonic clock,
                    // of which none is half as fast as another.
                    let latest_us = from_us + 2 * timer.delay_us;
                    let due_us = reference.true_times.due_us(timer).unwrap_or(latest_us);
                    let due_us = due_us + errors.of_duration(self.now_us);
                    if self.now_us > due_us.clamp(from_us, latest_us) + 4 * election_us {
                        let facts = format!(
                            "{timer:?} of group {} is due by {due_us} us, and still pending",
                            number + 1
                        );
                        return violation("no timer fires late", facts);
                    }
                    is_pending = true;
                }
            }
            if !is_pending {
                break;
            }
            self.run(self.now_us + election_us, u64::MAX)?;
        }
        for group in &self.groups {
            let reference = group.reference.lock();
            self.counts.add_many("timers fired", reference.timers_fired);
            let expired = reference.true_times.sessions_expired;
            self.counts.add_many("sessions: expired in time", expired);
        }
        Ok(())
    }
}
