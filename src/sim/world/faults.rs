//! Injects faults, and ends them again.

use std::sync::atomic::Ordering;

use storage::backend::Dir;
use storage::simulated::memory::{Fault, Loss, Memory};

use crate::flow::links::shared::Stop;
use crate::sim::fault_schedule::Undo;
use crate::sim::invariants::logs::LogModel;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::machine::recorder::MachineDisk;
use crate::sim::node::task::ALL_TASKS;
use crate::sim::node::{Damage, SimNode};
use crate::sim::nodes::Replica;
use crate::sim::plan::{FAULTS, FaultKind};
use crate::sim::world::restart::ProcessEnd;
use crate::sim::world::{World, trace};
use crate::status::Role;
use crate::types::NodeId;

/// A due fault waits for up to this many polls, so that it can come between any two of them.
const MAX_DELAY_POLLS: u64 = 60;
const HOUR_US: u64 = 3_600_000_000;

impl World<'_> {
    /// Ends the faults that are over, and schedules the next one.
    pub(crate) fn on_fault_time(&mut self) -> CheckResult {
        self.check_quiescent_followers()?;
        let now_us = self.now_us;
        let over: Vec<Undo> = self
            .faults
            .undos
            .extract_if(.., |(at, _)| *at <= now_us)
            .map(|(_, undo)| undo)
            .collect();
        for undo in over {
            self.undo(&undo);
        }
        if self.faults.next_us <= now_us {
            let next = self.faults.rng.around(self.plan.fault_interval_us);
            self.faults.next_us = now_us + next;
            self.faults.in_polls = Some(self.faults.rng.below(MAX_DELAY_POLLS));
        }
        Ok(())
    }

    /// Injects a random fault at a random node, with a preference for the leader.
    pub(crate) fn inject_fault(&mut self) -> CheckResult {
        self.faults.in_polls = None;
        if let Some(at) = self.faults.aimed.take() {
            return self.inject(FaultKind::PowerCut, at).map(drop);
        }
        let fault = self.faults.rng.pick(&self.plan.faults);
        let group = self.faults.pick_group(self.groups.len());
        let host = self.faults.rng.below(self.hosts.len() as u64) as usize;
        let leader = self.find(group, |_, node| node.seen.role.0 == Role::Leader);
        let at = leader
            .filter(|_| self.faults.rng.chance(400_000))
            .unwrap_or(Replica { group, host });
        if self.inject(fault, at)? {
            let name = FAULTS.iter().find(|(kind, _)| *kind == fault);
            let name = name.map_or("fault", |(_, name)| *name);
            self.counts.add(name);
            trace!(self, at => "has a {name}");
            self.trace.note(fault as u64 ^ 0xdead << 32);
        }
        Ok(())
    }

    /// `false`: the fault is not possible now.
    fn inject(&mut self, fault: FaultKind, at: Replica) -> Result<bool, Violation> {
        match fault {
            FaultKind::Kill
            | FaultKind::Leave
            | FaultKind::PowerCut
            | FaultKind::PowerCutInside
            | FaultKind::Blackout
            | FaultKind::Pause
            | FaultKind::ClockJump
            | FaultKind::MachinePanic => self.inject_process_fault(fault, at),
            FaultKind::Partition
            | FaultKind::Isolate
            | FaultKind::Unplug
            | FaultKind::OneWay
            | FaultKind::Bridge
            | FaultKind::Reset
            | FaultKind::SlowNetwork => self.inject_network_fault(fault, at),
            FaultKind::SlowDisk
            | FaultKind::DiskError
            | FaultKind::DiskFull
            | FaultKind::ReadError => self.inject_disk_fault(fault, at),
            FaultKind::BitRot | FaultKind::Misdirected | FaultKind::RotInUse | FaultKind::Wipe => {
                self.inject_data_loss(fault, at)
            }
        }
    }

    fn inject_process_fault(&mut self, fault: FaultKind, at: Replica) -> Result<bool, Violation> {
        let (host, runs) = (at.host, self.nodes[at].process.is_some());
        let host_runs = self.hosts[host].process.is_some();
        match fault {
            FaultKind::Kill if host_runs => self.end_host(host, ProcessEnd::Killed)?,
            FaultKind::Leave
                if runs && self.groups.len() > 1 && self.faults.rng.chance(500_000) =>
            {
                self.counts.add("fault: one group closed");
                self.begin_shutdown(at);
            }
            FaultKind::Leave if runs => {
                self.hosts[host].leaves = true;
                if self.shares_journal()
                    && let Some(journal) = self.hosts[host].journal()
                {
                    journal.stepped().begin_close();
                }
                let replicas = self.nodes.replicas(host);
                replicas.for_each(|at| self.begin_shutdown(at));
            }
            FaultKind::PowerCut if host_runs => {
                let loss = self.draw_loss();
                self.end_host(host, ProcessEnd::PowerCut(loss))?;
            }
            FaultKind::PowerCutInside if self.arm_journal_fault(host, Fault::PowerOff) => {}
            FaultKind::PowerCutInside if runs => {
                self.arm_disk_fault(at, Fault::PowerOff, 12);
                self.nodes[at].armed.power = true;
            }
            FaultKind::Blackout => {
                for host in 0..self.hosts.len() {
                    let loss = self.draw_loss();
                    self.end_host(host, ProcessEnd::PowerCut(loss))?;
                }
            }
            FaultKind::Pause if host_runs => {
                let until = self.draw_fault_end();
                self.hosts[host].paused_until_us = Some(until);
                self.network.state().set_paused(host, true);
            }
            FaultKind::ClockJump if self.plan.has_right_clocks => {
                return Ok(self.set_clock_wrong(host));
            }
            FaultKind::ClockJump => {
                // Mostly by up to an hour, sometimes by up to ten years.
                let most = match self.faults.rng.below(4) {
                    0 => 10 * 365 * 24 * HOUR_US,
                    _ => HOUR_US,
                };
                let offset = self.faults.rng.below(2 * most) as i64 - most as i64;
                let host = &mut self.hosts[host];
                host.wall_offset_us = offset;
                host.worst_wall_us = host.worst_wall_us.max(offset.unsigned_abs());
                if let Some(process) = &host.process {
                    process.clock.jump(offset);
                }
            }
            FaultKind::MachinePanic if runs => {
                self.nodes[at].panics.store(true, Ordering::Relaxed);
                self.nodes[at].armed.panic = true;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn inject_network_fault(&mut self, fault: FaultKind, at: Replica) -> Result<bool, Violation> {
        let (count, host) = (self.hosts.len(), at.host);
        match fault {
            _ if count == 1 => return Ok(false),
            FaultKind::Partition => {
                let sides = self.faults.rng.between(1, (1 << count) - 2);
                self.cut(|to, from| (sides >> to & 1) != (sides >> from & 1));
            }
            FaultKind::Isolate => {
                self.cut(|to, from| to == host || from == host);
                self.write_to_both_sides(at)?;
            }
            FaultKind::Unplug => {
                self.cut(|to, from| to == host || from == host);
                for other in (0..count).filter(|&other| other != host) {
                    self.network.state().disconnect(host, other);
                }
            }
            FaultKind::OneWay => {
                let other = self.pick_peer(host);
                self.cut(|to, from| (to, from) == (host, other));
            }
            FaultKind::Bridge if count > 2 => {
                let side = |other: usize| (other + count - host) % count <= count / 2;
                self.cut(|to, from| to != host && from != host && side(to) != side(from));
            }
            FaultKind::Reset => {
                let other = self.pick_peer(host);
                self.network.state().disconnect(host, other);
            }
            FaultKind::SlowNetwork => {
                let slow = self.plan.config.group.election_timeout.as_micros() as u64;
                let delay_us = self.faults.rng.below(slow);
                self.network.state().conditions.delay_us = delay_us;
                let until = self.draw_fault_end();
                self.faults.undos.push((until, Undo::Network));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn inject_disk_fault(&mut self, fault: FaultKind, at: Replica) -> Result<bool, Violation> {
        let runs = self.nodes[at].process.is_some();
        match fault {
            FaultKind::SlowDisk => self.hosts[at.host].slow_until_us = self.draw_fault_end(),
            FaultKind::DiskError if self.arm_journal_fault(at.host, Fault::Io) => {}
            FaultKind::DiskError if runs => {
                self.arm_disk_fault(at, Fault::Io, 6);
                self.nodes[at].armed.error = true;
            }
            FaultKind::DiskFull => {
                let own = &mut self.hosts[at.host].disk;
                own.memory.set_capacity(Some(0));
                (own.is_full, own.armed.full) = (true, true);
                for at in self.nodes.replicas(at.host) {
                    let node = &mut self.nodes[at];
                    node.disk.set_capacity(Some(0));
                    (node.disk_full, node.armed.full) = (true, true);
                }
                let until = self.draw_fault_end();
                self.faults.undos.push((until, Undo::DiskSpace(at.host)));
            }
            FaultKind::ReadError if self.hosts[at.host].process.is_some() => {
                self.end_host(at.host, ProcessEnd::Killed)?;
                self.hosts[at.host].disk.fail_reads(true);
                for at in self.nodes.replicas(at.host) {
                    self.nodes[at].disk.fail_reads(true);
                    self.nodes[at].reads_fail = true;
                }
                let until = self.draw_fault_end();
                self.faults.undos.push((until, Undo::Reads(at.host)));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Damages or wipes the disk of a node, as far as the cluster can recover from it.
    ///
    /// A node that rejoins with an empty directory must hear from all others, so no other node may
    /// lose data until it is done, unless that one rejoins too.
    fn inject_data_loss(&mut self, fault: FaultKind, at: Replica) -> Result<bool, Violation> {
        let some_rejoins = self.is_any_damaged(at.group, |how| how == Damage::Rejoining);
        match fault {
            FaultKind::BitRot | FaultKind::Misdirected if self.may_damage(at) && !some_rejoins => {
                self.damage(at, fault)
            }
            // A single node cannot recover: it must refuse to start, and its operator restores a
            // backup.
            FaultKind::BitRot | FaultKind::Misdirected if self.may_damage_single(at) => {
                self.end_host(at.host, ProcessEnd::Killed)?;
                // The backup of one group has no shared journal, so it has to be complete without.
                if self.shares_journal()
                    && !(self.has_sound_disks(at.host) && self.replay_journal(at.host).is_ok())
                {
                    return Ok(false);
                }
                let copy = self.nodes[at].disk.power_cut(Loss::Nothing);
                let is_damaged = self.damage(at, fault)?;
                if is_damaged {
                    self.nodes[at].backup = Some(copy);
                }
                Ok(is_damaged)
            }
            // The node may restart before the record is repaired, and then refuse to start.
            FaultKind::RotInUse
                if self.nodes[at].process.is_some() && self.may_damage(at) && !some_rejoins =>
            {
                Ok(self.corrupt_applied_record(at))
            }
            FaultKind::Wipe if self.groups[at.group].raft.members.were_reset() => Ok(false),
            FaultKind::Wipe if self.may_damage(at) && self.is_known_to_all_peers(at) => {
                let rejoins = some_rejoins || self.faults.rng.chance(500_000);
                let is_initial_member = !self.nodes[at].joins() && self.plan.initial_members >= 3;
                let is_other_damaged =
                    self.is_any_damaged(at.group, |how| how != Damage::Rejoining);
                if rejoins && (is_other_damaged || !is_initial_member) {
                    // Only initial members have the list of members that it takes.
                    return Ok(false);
                }
                if !rejoins && !self.may_lose_initial_member(at) {
                    return Ok(false);
                }
                self.wipe(at, rejoins)?;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn draw_fault_end(&mut self) -> u64 {
        self.now_us + self.faults.rng.around(self.plan.fault_duration_us)
    }

    fn pick_peer(&mut self, host: usize) -> usize {
        let count = self.hosts.len();
        (host + 1 + self.faults.rng.below(count as u64 - 1) as usize) % count
    }

    /// Sometimes sends commands to both sides of a cut, so that their logs diverge.
    fn write_to_both_sides(&mut self, at: Replica) -> CheckResult {
        if !self.faults.rng.chance(300_000) {
            return Ok(());
        }
        for host in 0..self.hosts.len() {
            let count = self.faults.rng.between(1, 12) * if host == at.host { 3 } else { 1 };
            let node = Replica { host, ..at };
            for _ in 0..count {
                if self.runs(node) {
                    self.start_operation(node)?;
                }
            }
        }
        Ok(())
    }

    fn draw_loss(&mut self) -> Loss {
        match self.faults.rng.below(4) {
            0 => Loss::All,
            _ => Loss::Random(self.faults.rng.next()),
        }
    }

    /// Makes one of the next `most` disk operations fail.
    fn arm_disk_fault(&mut self, at: Replica, fault: Fault, most: u64) {
        let disk = &self.nodes[at].disk;
        disk.fail_at(disk.steps() + self.faults.rng.below(most), fault);
    }

    pub(crate) fn begin_shutdown(&mut self, at: Replica) {
        let node = &mut self.nodes[at];
        let Some(process) = &node.process else {
            return;
        };
        process.shared.request_stop(Stop::Drain);
        let limit = node.config.group.proposal_timeout.as_micros() as u64;
        node.drains_until_us
            .get_or_insert(process.clock.now_us() + limit);
        self.schedule(at, ALL_TASKS);
    }

    /// Blocks the directions that `which(to, from)` selects, for a while.
    fn cut(&mut self, which: impl Fn(usize, usize) -> bool) {
        let count = self.hosts.len();
        let cuts: Vec<(usize, usize)> = (0..count * count)
            .map(|at| (at / count, at % count))
            .filter(|&(to, from)| to != from && which(to, from))
            .collect();
        let mut state = self.network.state();
        for &(to, from) in &cuts {
            state.cut(to, from, true);
        }
        drop(state);
        let until = self.draw_fault_end();
        self.faults.undos.push((until, Undo::Cuts(cuts)));
    }

    fn undo(&mut self, undo: &Undo) {
        match undo {
            Undo::Cuts(cuts) => {
                let still = |direction: &(usize, usize)| {
                    let mut undos = self.faults.undos.iter();
                    undos.any(
                        |(_, undo)| matches!(undo, Undo::Cuts(cuts) if cuts.contains(direction)),
                    )
                };
                let mut state = self.network.state();
                for direction in cuts.iter().filter(|direction| !still(direction)) {
                    state.cut(direction.0, direction.1, false);
                }
            }
            Undo::Clock(host) => self.hosts[*host].set_clock_back(),
            Undo::Network => {
                self.network.state().conditions.delay_us = self.plan.conditions.delay_us;
            }
            Undo::Reads(host) => {
                self.hosts[*host].disk.fail_reads(false);
                for at in self.nodes.replicas(*host) {
                    self.nodes[at].disk.fail_reads(false);
                    self.nodes[at].reads_fail = false;
                }
            }
            Undo::DiskSpace(host) => {
                // `armed.full` stays: this process may still report an earlier failure.
                let own = &mut self.hosts[*host].disk;
                own.memory.set_capacity(None);
                own.is_full = false;
                for at in self.nodes.replicas(*host) {
                    self.nodes[at].disk.set_capacity(None);
                    self.nodes[at].disk_full = false;
                }
            }
        }
    }

    /// Whether the node's disk is intact and a quorum of intact disks remains without it.
    fn may_damage(&self, at: Replica) -> bool {
        let node = &self.nodes[at];
        let group = &self.groups[at.group];
        let holds_voter_record = |id| {
            let directory = self.nodes[Replica::of(at.group, id)].rejoined_with;
            !group
                .raft
                .members
                .lacks_voter_record(&group.raft.leadership, id, directory)
        };
        let remains = |id| id != at.id() && self.is_intact(at.group, id) && holds_voter_record(id);
        node.damaged.is_none()
            && !node.is_left_behind
            && node.starts > 0
            && group.all_quorums(Some(at.id()), remains)
    }

    /// Whether this is a cluster of one host, and the node's disk is intact.
    fn may_damage_single(&self, at: Replica) -> bool {
        let node = &self.nodes[at];
        self.hosts.len() == 1 && node.damaged.is_none() && node.starts > 0
    }

    /// Whether the initial members without their first directory stay a minority when this one
    /// loses its own. A majority would bootstrap the group a second time, whoever its members are
    /// by now (`docs/operating.md`).
    pub(super) fn may_lose_initial_member(&self, at: Replica) -> bool {
        let initial_members = self
            .nodes
            .of_group(at.group)
            .take(self.plan.initial_members);
        let is_first = |node: &SimNode| !node.joins() && node.damaged != Some(Damage::Wiped);
        let remaining = initial_members
            .enumerate()
            .filter(|(host, initial_member)| *host != at.host && is_first(initial_member));
        2 * remaining.count() > self.plan.initial_members
    }

    /// Gives a node that is no member an empty directory, with which it can join.
    pub(super) fn renew(&mut self, at: Replica) -> CheckResult {
        trace!(self, at => "gets an empty directory, to join");
        self.end_node(at)?;
        let disk = Memory::new(self.faults.rng.next());
        let mut config = self.nodes[at].config.clone();
        config.group.members.clear();
        config.group.rejoin_with_empty_dir = false;
        self.nodes[at] = SimNode::with_disk(config, disk);
        // Until the operator needs it.
        self.nodes[at].start_us = u64::MAX;
        Ok(())
    }

    /// Whether every node that may count this one as a voter has stored its incarnation. Only then
    /// is a wiped directory recognized as another one.
    pub(crate) fn is_known_to_all_peers(&self, at: Replica) -> bool {
        let group = &self.groups[at.group];
        let members = &group.raft.members;
        let counts_it = |host: usize, peer: &SimNode| {
            let (_, known) = members.effective(&peer.seen.log, peer.seen.log.last());
            group.may_be_member(NodeId(host as u32 + 1)) || peer.starts > 0 && known.has(at.id())
        };
        let nodes = self.nodes.of_group(at.group).enumerate();
        let mut peers = nodes.filter(|(host, peer)| *host != at.host && counts_it(*host, peer));
        peers.all(|(_, peer)| peer.known_peers >> at.host & 1 == 1)
    }

    /// Whether a member of the group is damaged in this way.
    pub(crate) fn is_any_damaged(&self, group: usize, how: impl Fn(Damage) -> bool) -> bool {
        let nodes = self.nodes.of_group(group).enumerate();
        let mut damaged = nodes.filter(|(_, node)| node.damaged.is_some_and(&how));
        damaged.any(|(host, _)| self.groups[group].may_be_member(NodeId(host as u32 + 1)))
    }

    /// Lets the node restart with an empty directory. If `rejoin`, its operator declares the old
    /// one lost; otherwise the node pretends nothing happened.
    pub(crate) fn wipe(&mut self, at: Replica, rejoin: bool) -> CheckResult {
        self.end_node(at)?;
        let disk = Memory::new(self.faults.rng.next());
        let node = &mut self.nodes[at];
        node.lost_log = Some((node.seen.log.clone(), node.durable()));
        (node.known_peers, node.disk, node.armed) = (0, disk, Default::default());
        node.rejoined_with = None;
        node.damaged = Some(if rejoin {
            Damage::Rejoining
        } else {
            Damage::Wiped
        });
        if !rejoin {
            node.machine_disk = MachineDisk::default();
        }
        if rejoin {
            node.config.group.rejoin_with_empty_dir = true;
            (node.seen.log, node.last_durable) = (LogModel::default(), None);
            self.counts.add("path: wiped node rejoined");
        }
        Ok(())
    }

    /// Ends the node's process and damages one of its files. `false`: there was nothing to damage.
    fn damage(&mut self, at: Replica, fault: FaultKind) -> Result<bool, Violation> {
        self.end_node(at)?;
        let disk = &self.nodes[at].disk;
        let log = disk.list("log").unwrap_or_default();
        let mut names: Vec<String> = log.iter().map(|name| format!("log/{name}")).collect();
        // Recovery reads the whole log and finds damage there at once. A single node gets no other
        // damage: it could not recover from what shows up later.
        if self.hosts.len() > 1 {
            let folder = disk.list("").unwrap_or_default();
            names.splice(0..0, folder);
            for folder in ["snap", "feed"] {
                let files = disk.list(folder).unwrap_or_default();
                names.extend(files.iter().map(|name| format!("{folder}/{name}")));
            }
            names.retain(|name| name != "lock");
        }
        if names.is_empty() {
            return Ok(false);
        }
        let name = &names[self.faults.rng.below(names.len() as u64) as usize];
        let rng = &mut self.faults.rng;
        let mut is_empty = false;
        let changed = disk.damage(name, |bytes| {
            // For example a snapshot that is not written yet.
            is_empty = bytes.is_empty();
            if is_empty {
                return;
            }
            let sectors = (bytes.len() / 512).max(1) as u64;
            if fault == FaultKind::BitRot {
                // Rather near the front, where the data is.
                let sector = rng.below(1 + rng.clone().below(sectors));
                let bit = rng.below(512 * 8) as usize;
                let byte = (sector as usize * 512 + bit / 8) % bytes.len();
                bytes[byte] ^= 1 << (bit % 8);
            } else if sectors > 1 {
                let from = rng.below(sectors) as usize * 512;
                let to = rng.below(sectors) as usize * 512;
                bytes.copy_within(from..from + 512, to);
            }
        });
        if changed.is_err() || is_empty {
            return Ok(false);
        }
        self.nodes[at].damaged = Some(Damage::Corrupt);
        self.nodes[at].was_damaged = true;
        self.nodes[at].may_lack_feed_records |= name.starts_with("feed/");
        Ok(true)
    }

    /// Flips a bit in an applied record of a running node. `false`: there is none.
    pub(crate) fn corrupt_applied_record(&mut self, at: Replica) -> bool {
        let node = &mut self.nodes[at];
        let rng = &mut self.faults.rng;
        let process = node.running();
        let first = process.shared.watermarks.first.get();
        let certain = process.shared.watermarks.certain();
        // Not the last record: recovery uses it to decide whether the log is continuous.
        if first == 0 || certain <= first {
            return false;
        }
        let index = rng.between(first, certain - 1);
        let record = process.reader.slice_as_stored(index, u64::MAX, 1);
        let Some(record) = record.filter(|record| record.last() < certain) else {
            return false;
        };
        let is_run = record
            .records()
            .any(|record| record.last() > record.header.index);
        let record = record.as_ref().to_vec();
        let log = node.disk.list("log").unwrap_or_default();
        let bit = rng.below(record.len() as u64 * 8) as usize;
        // Keep length, index and count intact: readers need them to find the next record until this
        // one is repaired.
        let byte = if (4..16).contains(&(bit / 8)) || is_run && (49..52).contains(&(bit / 8)) {
            0
        } else {
            bit / 8
        };
        let changed = log.iter().any(|name| {
            let mut found = false;
            let damaged = node.disk.damage(&format!("log/{name}"), |bytes| {
                let offset = bytes.windows(record.len()).position(|at| at == record);
                if let Some(offset) = offset {
                    bytes[offset + byte] ^= 1 << (bit % 8);
                    found = true;
                }
            });
            damaged.is_ok() && found
        });
        if changed {
            node.damaged = Some(Damage::CorruptInUse);
        }
        changed
    }

    /// Ends all faults and starts the fault-free phase.
    pub(crate) fn end_faults(&mut self) -> CheckResult {
        self.fault_free = true;
        self.faults.next_us = u64::MAX;
        self.faults.in_polls = None;
        for (_, undo) in std::mem::take(&mut self.faults.undos) {
            self.undo(&undo);
        }
        {
            let mut state = self.network.state();
            let conditions = &mut state.conditions;
            (conditions.loss_ppm, conditions.spike_ppm) = (0, 0);
            (conditions.double_ppm, conditions.overtake_ppm) = (0, 0);
        }
        for host in 0..self.hosts.len() {
            self.end_faults_of(host)?;
        }
        Ok(())
    }

    pub(super) fn end_faults_of(&mut self, at: usize) -> CheckResult {
        let soon = self.now_us + 1;
        let host = &mut self.hosts[at];
        host.slow_until_us = 0;
        host.paused_until_us = host.paused_until_us.map(|_| soon);
        for at in self.nodes.replicas(at) {
            let node = &mut self.nodes[at];
            node.panics.store(false, Ordering::Relaxed);
            if node.start_us != u64::MAX {
                node.start_us = node.start_us.min(soon);
            }
        }
        if !self.has_sound_disks(at) || self.hosts[at].disk.failed_groups != 0 {
            // An armed fault would still fire: restart the process on a copy of its disk without
            // the fault.
            self.end_host(at, ProcessEnd::Killed)?;
            let own = &mut self.hosts[at].disk;
            (own.memory, own.armed) = (own.memory.power_cut(Loss::Nothing), Default::default());
            for at in self.nodes.replicas(at) {
                let node = &mut self.nodes[at];
                node.disk = node.disk.power_cut(Loss::Nothing);
                node.armed = Default::default();
                if node.start_us != u64::MAX {
                    node.start_us = soon;
                }
            }
        }
        Ok(())
    }
}
