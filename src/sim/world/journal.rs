//! The journal of each host: its start, its steps, the faults of its disk, and its end.
//!
//! A single group has one disk with its journal. With several groups, each has a disk of its own,
//! which is mounted on that of the journal. So a fault has one place, and the checks know which
//! groups it may end: its own, or any if it is on the disk of the journal.

use ringbuf::Waker;
use storage::backend::OnComplete;
use storage::journal::replay;
use storage::simulated::memory::Fault;
use storage::{Dir, Memory, StorageError};

use crate::sim::invariants::{CheckResult, violation};
use crate::sim::journal::SimJournal;
use crate::sim::node::disk::{self, DiskSpeed, JOURNAL_FILES, SimDisk};
use crate::sim::node::task::Task;
use crate::sim::node::{ArmedFaults, SimNode};
use crate::sim::nodes::Replica;
use crate::sim::plan::FaultKind;
use crate::sim::world::{World, trace};

impl World<'_> {
    /// Whether the journals have disks of their own.
    pub(super) fn shares_journal(&self) -> bool {
        self.groups.len() > 1
    }

    /// The directory of a group, as a folder of its host's.
    fn mount(&self, at: Replica) -> Memory {
        let (name, own) = (format!("group-{}", at.number()), &self.nodes[at].disk);
        if self.shares_journal() {
            self.hosts[at.host].disk.memory.mount(&name, own)
        } else {
            own.clone()
        }
    }

    /// The data directory of a host, with the present directories of its groups.
    fn data_directory(&self, host: usize) -> Memory {
        if !self.shares_journal() {
            return self.mount(Replica { group: 0, host });
        }
        self.nodes
            .replicas(host)
            .for_each(|at| drop(self.mount(at)));
        self.hosts[host].disk.memory.clone()
    }

    /// Whether no operation can fail on any disk of a host.
    pub(super) fn has_sound_disks(&self, host: usize) -> bool {
        let is_sound = |armed: ArmedFaults, reads_fail: bool| {
            !(armed.error || armed.power || armed.full || reads_fail)
        };
        let of_node = |node: &SimNode| is_sound(node.armed, node.reads_fail);
        let own = &self.hosts[host].disk;
        is_sound(own.armed, own.reads_fail) && self.nodes.on_host(host).iter().all(of_node)
    }

    /// Completes the directories of a stopped host with its journal, as the tools of an operator
    /// do.
    pub(super) fn replay_journal(&self, host: usize) -> Result<(), StorageError> {
        replay(&self.data_directory(host))
    }

    /// The directory of a node that opens, and the callback for its flushes. The first node of a
    /// process starts the journal.
    pub(super) fn open_directory(
        &mut self,
        at: Replica,
        append: Waker,
    ) -> Result<(SimDisk, OnComplete), StorageError> {
        if self.hosts[at.host].journal().is_none() {
            let root = self.data_directory(at.host);
            replay(&root)?;
            let is_driven = self.hosts[at.host].driver().is_some();
            let journal = SimJournal::start(&root, self.groups.len(), is_driven, self.rng.fork());
            self.hosts[at.host].journal = Some(journal);
        }
        let dir = self.mount(at);
        let journal = self.hosts[at.host].journal().expect("it was started");
        Ok(journal.open(at.group, dir, append))
    }

    /// An operator's copy leaves the journal of an earlier epoch beside newer files. The start has
    /// to lose nothing by it.
    pub(super) fn return_old_journal(&mut self, host: usize) {
        if self.fault_free || self.hosts[host].journal().is_some() || !self.has_sound_disks(host) {
            return;
        }
        let copied = disk::copy_journal(&self.data_directory(host), self.rng.chance(250_000));
        if copied.expect("no fault is armed") {
            self.counts.add("path: old journal returned");
        }
    }

    /// Lets the power fail during one of the next operations of a node that starts, or of the
    /// replay before that.
    pub(super) fn arm_power_cut_during_recovery(&mut self, at: Replica) {
        let may_fail = !self.fault_free && self.plan.faults.contains(&FaultKind::PowerCutInside);
        if !may_fail || !self.rng.chance(200_000) {
            return;
        }
        let replays = self.shares_journal() && self.hosts[at.host].journal().is_none();
        let (node, own) = (&mut self.nodes[at], &mut self.hosts[at.host].disk);
        let (disk, armed) = if replays && self.rng.chance(500_000) {
            (&own.memory, &mut own.armed)
        } else {
            (&node.disk, &mut node.armed)
        };
        disk.fail_at(disk.steps() + self.rng.below(24), Fault::PowerOff);
        armed.power = true;
    }

    /// Makes one of the next operations on the disk of a shared journal fail. `false`: that is not
    /// possible now.
    pub(super) fn arm_journal_fault(&mut self, host: usize, fault: Fault) -> bool {
        let has_journal = self.shares_journal() && self.hosts[host].journal().is_some();
        let (own, rng) = (&mut self.hosts[host].disk, &mut self.faults.rng);
        if !has_journal || own.armed.error || rng.chance(500_000) {
            return false;
        }
        let disk = &own.memory;
        if fault == Fault::Io && disk.open(JOURNAL_FILES[1]).is_ok() && rng.chance(700_000) {
            for name in JOURNAL_FILES {
                disk.fail_next_flush(name).expect("the journal is in use");
            }
        } else {
            disk.fail_at(disk.steps() + rng.below(12), fault);
        }
        own.armed.error = fault == Fault::Io;
        own.armed.power |= fault == Fault::PowerOff;
        true
    }

    /// How long the flushes of a host take now.
    pub(super) fn disk_speed(&self, host: usize) -> DiskSpeed {
        DiskSpeed {
            mean_us: self.plan.flush_us,
            election_us: self.plan.config.group.election_timeout.as_micros() as u64,
            is_slow: self.now_us < self.hosts[host].slow_until_us,
            has_faults: !self.fault_free,
        }
    }

    /// Takes the steps of a journal that are due, and lets the nodes be polled whose flush has
    /// ended. Call it after anything that may have used the journal.
    pub(super) fn advance_journal(&mut self, host: usize) -> CheckResult {
        let speed = self.disk_speed(host);
        let Some(journal) = self.hosts[host].journal() else {
            return Ok(());
        };
        let flushed = journal.advance(self.now_us, speed, &mut self.counts)?;
        self.hosts[host].receives |= journal.has_unreaped();
        for at in self.nodes.replicas(host) {
            if flushed >> at.group & 1 == 1 && self.nodes[at].process.is_some() {
                trace!(self, at => "has its round of the journal");
                self.schedule(at, Task::FinishFlush.bit());
            }
        }
        Ok(())
    }

    /// A host ends in order, and all its logs are closed. The journal is written back, unless a
    /// disk fails.
    pub(super) fn close_journal(&mut self, host: usize, journal: &SimJournal) -> CheckResult {
        let may_fail = !self.has_sound_disks(host) || self.hosts[host].disk.failed_groups != 0;
        match journal.stepped().journal().close() {
            Ok(()) => self.counts.add("journal: closed"),
            Err(_) if may_fail => {}
            Err(error) => violation("a journal closes", format!("host {}: {error}", host + 1))?,
        }
        Ok(())
    }
}
