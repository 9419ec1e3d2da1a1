//! The load, the membership changes and the faults of a random run.

use super::world::{Conditions, Kind, World};
use super::{DISK_STALL_US, ELECTION_US};
use crate::raft::TransferRefused;
use crate::raft::tests::node_id;

impl World {
    fn is_active(&mut self, id: u64) -> bool {
        self.cluster.is_up(id) && self.process(id).paused_until <= self.cluster.now_us
    }

    /// The nodes that believe they lead, and are not paused.
    fn leaders(&mut self) -> Vec<u64> {
        let mut ids = self.cluster.ids();
        ids.retain(|&id| self.cluster.node(id).leads() && self.is_active(id));
        ids
    }

    pub(crate) fn apply_load(&mut self) {
        if !self.has_faults {
            return;
        }
        for id in self.leaders() {
            if self.chance(700) {
                self.propose(id);
            }
            if self.chance(300) {
                self.read(id);
            }
            if self.chance(30) {
                self.transfer(id);
            }
        }
        let id = self.any();
        if self.is_active(id) {
            match self.rng.below(100) {
                0..30 => self.read(id),
                30..40 => {
                    let to = self.rng.below(self.cluster.node(id).commit + 1);
                    self.cluster
                        .call(id, |core, now, log| core.compact(now, to, log));
                }
                40..60 => self.cluster.tick(id), // A tick may come early.
                60..64 => self.cluster.campaign(id),
                64 => self.transfer(id),
                65..68 if self.cluster.pending_writes(id) > 0 => {
                    self.crash(id);
                    self.start(id); // Messages for the earlier process are still in flight.
                }
                _ => {}
            }
        }
        let wait = 1_000 + self.rng.below(15_000);
        self.after(wait, 0, Kind::Other, Self::apply_load);
    }

    pub(crate) fn propose(&mut self, id: u64) {
        let mut sizes = vec![0; 1 + self.rng.below(self.max_batch_entries) as usize];
        sizes.fill_with(|| self.rng.below(self.max_entry_bytes + 1));
        self.cluster.log_line(format_args!("{id} proposes"));
        self.cluster.propose(id, &sizes);
    }

    pub(crate) fn read(&mut self, id: u64) {
        // Request ids are never reused, not even after a restart.
        self.last_request_id += 1;
        self.cluster.log_line(format_args!("{id} reads"));
        self.cluster.read(id, self.last_request_id);
    }

    fn transfer(&mut self, id: u64) {
        let to = self.any();
        let to = self.chance(300).then_some(to);
        let leads = self.cluster.node(id).leads();
        let begun = self.cluster.transfer(id, to);
        assert_eq!(begun != Err(TransferRefused::NotLeader), leads);
    }

    /// Lets each leader finish its change, or take it back, and now and then begin another one.
    pub(crate) fn change_members(&mut self) {
        for leader in self.leaders() {
            if self.cluster.append_due(leader) || !self.has_faults || self.chance(850) {
                continue;
            }
            let (index, mut target) = self.cluster.membership_of(leader);
            // One to three steps: a node becomes a learner, votes, or leaves.
            for _ in 0..1 + self.rng.below(3) {
                let id = node_id(self.any());
                let was_learner = target.learners.contains(&id);
                target.voters.retain(|voter| *voter != id);
                target.learners.retain(|learner| *learner != id);
                match self.rng.below(10) {
                    0..5 if was_learner => target.voters.push(id),
                    0..8 => target.learners.push(id),
                    _ => {}
                }
            }
            let expected = Some(index + self.rng.below(5) / 4);
            // Often there is a reason to refuse it.
            let _ = self.cluster.change(leader, &target, expected);
        }
        let wait = 500 + self.rng.below(8_000);
        self.after(wait, 0, Kind::Other, Self::change_members);
    }

    pub(crate) fn inject_fault(&mut self) {
        if !self.has_faults {
            return;
        }
        let (ids, now_us) = (self.cluster.ids(), self.cluster.now_us);
        let busy = ids.iter().find(|id| self.cluster.pending_writes(**id) > 0);
        // Mostly a node that has something to lose.
        let victim = match self.rng.below(10) {
            0..4 => self.cluster.leader(),
            4..6 => busy.copied(),
            _ => None,
        };
        let victim = victim.unwrap_or_else(|| self.any());
        match self.rng.below(10) {
            0 | 1 if self.cluster.is_up(victim) => self.crash(victim),
            2 if self.chance(200) => ids.into_iter().for_each(|id| self.crash(id)),
            2 if self.chance(500) => self
                .events
                .retain(|_, event| !matches!(event.kind, Kind::Message(_))),
            3 => self.process(victim).paused_until = now_us + self.rng.below(4 * ELECTION_US),
            4 => self.process(victim).disk_slow_until = now_us + self.rng.below(2 * DISK_STALL_US),
            5 => {
                let (both, cuts) = (self.chance(600), self.cuts.clone());
                self.cut(|from, to| {
                    from == victim || both && to == victim || cuts.contains(&(from, to))
                });
            }
            6 => {
                let side = self.rng.next();
                self.cut(|from, to| side >> from & 1 != side >> to & 1);
            }
            7 => self.cut(|_, _| false),
            2 | 8 if self.may_lose_data(victim) => self.lose_data(victim),
            _ => {
                self.conditions = Conditions::bad(&mut self.rng);
                let peer = self.any();
                self.report_connection(10, victim, peer, false);
                self.report_connection(5_000, victim, peer, true);
            }
        }
        let wait = self.rng.below(self.conditions.pause_us);
        self.after(wait, 0, Kind::Other, Self::inject_fault);
    }

    pub(crate) fn start(&mut self, id: u64) {
        if self.cluster.is_up(id) {
            return;
        }
        // Some logs are compacted, always up to the received snapshot. A node that joins takes no
        // snapshot before it knows the members.
        let mut base = self.cluster.node(id).disk.snapshot.last();
        if self.chance(200) && self.cluster.initial_membership.has(node_id(id)) {
            let (log, committed) = (&self.cluster.node(id).disk.log, &self.cluster.committed);
            let most = (base..=committed.last()).rfind(|at| log.chain(*at) == committed.chain(*at));
            base += self.rng.below(most.unwrap_or(base) - base + 1);
        }
        self.cluster.log_line(format!("{id} starts, base {base}"));
        self.cluster.node_mut(id).clock_offset_us = self.rng.below(1 << 40);
        self.cluster.config.seed = self.rng.next();
        self.cluster.start_compacted(id, base);
        for peer in self.cluster.ids() {
            self.report_connection(100, peer, id, true);
        }
    }

    fn crash(&mut self, id: u64) {
        if !self.cluster.is_up(id) {
            return;
        }
        self.cluster.log_line(format_args!("{id} crashes"));
        let pending = self.cluster.pending_writes(id) as u64;
        self.cluster.count("crashes with writes", pending > 0);
        let limits = [pending, pending, self.max_batch_entries];
        let [votes, writes, torn] = limits.map(|most| self.rng.below(most + 1) as usize);
        self.cluster.node_mut(id).disk.crash(votes, writes, torn);
        self.cluster.crash(id, 0);
        let is_remote = |kind| matches!(kind, Kind::Message(_) | Kind::Snapshot);
        self.events
            .retain(|_, event| event.at != id || is_remote(event.kind));
        let before = std::mem::take(self.process(id));
        self.process(id).crashes = before.crashes + 1;
        self.process(id).disk_slow_until = before.disk_slow_until;
        for peer in self.cluster.ids() {
            if self.chance(700) {
                let late = self.rng.below(2_000);
                self.report_connection(late, peer, id, false);
            }
        }
        let down_us = 1_000 + self.rng.below(400_000);
        self.after(down_us, 0, Kind::Other, move |world| world.start(id));
    }

    /// Only one node at a time may lose data, and only if the others are a quorum.
    fn may_lose_data(&self, id: u64) -> bool {
        let cluster = &self.cluster;
        cluster.nodes.values().all(|node| node.disk.lost.is_none())
            && !self.has_changes
            && cluster.initial_membership.voters.len() >= 3
            && cluster.node(id).disk.log.last() > 0
    }

    fn lose_data(&mut self, id: u64) {
        self.crash(id);
        let (is_wiped, vote_lost) = (self.chance(400), self.chance(400));
        let disk = &mut self.cluster.node_mut(id).disk;
        let (least, last) = (disk.snapshot.last(), disk.log.last());
        if is_wiped {
            disk.lose_all();
        } else {
            disk.lose(least + self.rng.below(last - least + 1), vote_lost);
        }
        let line = format!("{id} loses the entries after {}", disk.log.last());
        self.cluster.log_line(line);
        self.cluster.count("losses", true);
        self.cluster.count("wipes", is_wiped);
        // Connections end with the process, and with them the messages in flight.
        self.events.retain(|_, it| it.kind != Kind::Message(id));
    }

    /// Cuts these links, and restores all others. The sender learns of a change, though not always
    /// of a cut.
    fn cut(&mut self, is_cut: impl Fn(u64, u64) -> bool) {
        for from in self.cluster.ids() {
            for to in self.cluster.ids() {
                let late = self.rng.below(5_000);
                if !is_cut(from, to) && self.cuts.remove(&(from, to)) {
                    self.report_connection(late, from, to, true);
                } else if is_cut(from, to) && self.cuts.insert((from, to)) && self.chance(500) {
                    self.report_connection(late, from, to, false);
                }
            }
        }
    }

    fn report_connection(&mut self, late_us: u64, id: u64, peer: u64, is_up: bool) {
        if id == peer || !self.cluster.is_up(id) {
            return;
        }
        self.after(late_us, id, Kind::Connection, move |world| {
            let line = format!("{id} peer {peer} up={is_up}");
            world.cluster.log_line(line);
            if is_up {
                world.process(id).disconnected.remove(&peer);
                world.cluster.peer_up(id, peer);
            } else {
                world.process(id).disconnected.insert(peer);
                world.cluster.peer_down(id, peer);
            }
        });
    }

    pub(crate) fn stop_faults(&mut self) {
        self.cluster.log_line("the faults stop");
        (self.has_faults, self.conditions) = (false, Conditions::good());
        self.cuts.clear();
        for id in self.cluster.ids() {
            let process = self.process(id);
            (process.paused_until, process.disk_slow_until) = (0, 0);
            self.start(id);
        }
        // Only nodes that believe a connection to be lost get a new one. The others must find out
        // themselves which messages were lost.
        self.events.retain(|_, it| it.kind != Kind::Connection);
        for id in self.cluster.ids() {
            for peer in self.process(id).disconnected.clone() {
                self.report_connection(1_000, id, peer, true);
            }
        }
    }
}
