//! Gathers the status of a node from the values that its stages publish, without making any stage
//! wait.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::event::members_of;
use crate::flow::links::shared::Shared;
use crate::life_cycle::members::open_voter_records;
use crate::status::{ChangeStatus, RingStatus, Role, SnapshotStatus, Status};
use crate::util::clock::TOLERANCE_US;
use crate::wire::level::Level;

impl Shared {
    /// How many more commands the propose ring takes. A run has one slot, and counts with all its
    /// commands.
    pub(crate) fn free_proposal_slots(&self) -> usize {
        let ring = &self.rings[0];
        ring.capacity()
            .saturating_sub(ring.depth() + self.requests.intake.beyond_slots())
    }

    /// Returns `free_proposal_slots` to a sender, and counts a refusal if there is no capacity.
    pub(crate) fn slots_to_propose(&self) -> usize {
        let free_capacity = self.free_proposal_slots();
        if free_capacity == 0 {
            self.requests
                .intake
                .full_count
                .fetch_add(1, Ordering::Relaxed);
        }
        free_capacity
    }

    /// Whether ring 5, `send_bulk`, has slots.
    pub(crate) fn has_bulk_to_send(&self) -> bool {
        self.rings[4].depth() > 0
    }

    fn ring_status(&self) -> Vec<RingStatus> {
        let mut rings = Vec::from_iter(self.rings.iter().map(|gauge| RingStatus {
            name: gauge.name(),
            capacity: gauge.capacity(),
            depth: gauge.depth(),
            sent: gauge.sent(),
            full: gauge.full_count(),
        }));
        let propose = &mut rings[0];
        propose.depth = propose.capacity - self.free_proposal_slots();
        propose.full += self.requests.intake.full_count.load(Ordering::Relaxed);
        rings
    }

    fn log_time_skew(&self) -> Duration {
        let (now_us, wall_us) = self.clock.now_and_unix_us();
        let skew_us = (self.consensus.log_time_us(now_us)).map(|it| it.abs_diff(wall_us));
        Duration::from_micros(skew_us.filter(|it| *it > TOLERANCE_US).unwrap_or(0))
    }

    /// The parts are copied one after the other, each under its own lock, if any.
    pub(crate) fn status(&self) -> Status {
        let watermarks = &self.watermarks;
        let role = self.role();
        let members = members_of(&self.report.members.get());
        let peers = match role {
            Role::Leader => self.report.peers(),
            _ => Vec::new(),
        };
        let (committed, durable) = (watermarks.committed.get(), watermarks.durable.get());
        let has_members = |id| {
            if id == self.identity.id {
                durable >= members.index
            } else {
                peers
                    .iter()
                    .any(|peer| peer.id == id && peer.matched >= members.index)
            }
        };
        // Only a leader knows which entries the other members have.
        let is_awaited = |id| role == Role::Leader && !has_members(id);
        let change = ChangeStatus::new(&members, committed, is_awaited);
        let log_bytes = self.reader().used_bytes_from(0);
        let levels = &self.network.levels;
        let common_level = levels.common(&self.report.members.get(), self.identity.id);
        let version_in_force = self.apply.versions.effective();
        Status {
            id: self.identity.id,
            group: self.identity.group,
            generation: self.network.generation(),
            cluster: self.network.cluster(),
            role,
            term: self.consensus.term(),
            leader: self.leader(),
            since: self.unchanged_for(),
            resting: self.is_quiescent(),
            applied: watermarks.applied.get(),
            committed,
            durable,
            first: watermarks.first.get(),
            log_bytes,
            last: watermarks.last.get(),
            flush_times: watermarks.flush_times(),
            flush_sizes: watermarks.flush_sizes(),
            direct_flushes: watermarks.direct_flushes.get(),
            batch_pause: self.requests.intake.pause(self.clock.now_us()),
            log_time_skew: self.log_time_skew(),
            host_lag: Duration::from_micros(self.host.lags.get().map_or(0, |it| it.host_lag_us())),
            is_host_slow: self.host.is_slow(),
            apply_times: watermarks.apply_times(),
            verified: self.digests.verified(),
            disputed: self.digests.disputed(),
            state_mismatches: self.digests.mismatches(),
            slow_calls: self.report.slow_calls.get(),
            pending: self.requests.table.taken(),
            failed: self.requests.table.failures().get(),
            events: self.consensus.events.counts(),
            flush_backend: self.host.flush_backend,
            rings: self.ring_status(),
            format_level: Level::OWN.bits() as u32,
            common_format_level: common_level.map_or(0, Level::bits) as u32,
            lowest_format_level: levels.lowest(&self.report.members.get()).bits() as u32,
            version_in_force,
            version_held_back_by: self.consensus.version_held_back_by(version_in_force),
            founding: self.report.members.get().history.0,
            open_seats: open_voter_records(&self.report.members.get()).collect(),
            members,
            change,
            peers,
            hops: self.requests.hops.status(),
            snapshot: SnapshotStatus {
                installing: self.installing(),
                error: (self.requests.table.restore_lock.alarm())
                    .or_else(|| self.report.failures.text(committed)),
                ..self.report.snapshots().clone()
            },
            unfit: self.health().err(),
            healing: self.consensus.is_in_loss_recovery(),
            removed: self.consensus.is_removed(),
            excluded: self.report.exclusion().cloned(),
            is_member: self.life_cycle.flags().is_member,
            is_returning: (self.report.members.get().member(self.identity.id))
                .is_some_and(storage::Member::is_returning_voter),
            listed: self.life_cycle.listed(),
            list_problem: self.life_cycle.list_problem(),
            lost_by_followers: self.life_cycle.lost_by_followers(),
            refusals: self.report.refusals.shown(self.clock.now_us()),
            rejected: self.host.rejected.load(Ordering::Relaxed),
            repairs: self.report.repairs().clone(),
            error: self.fault(),
        }
    }
}
