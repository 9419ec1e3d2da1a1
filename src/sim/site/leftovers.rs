//! Moves after which a process runs that should not: on a copy, on an old machine, or where another
//! cluster has had its address. Also the repairs that give a history another number.

use storage::inspect::{ReadOnly, Skippable, inspect_in, skippable};
use storage::simulated::memory::Loss;

use crate::admin::member_change::MemberChange;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::site::server::Directory;
use crate::sim::site::{BESIDE, ELECTION_US, OWN, Site};
use crate::types::Member;

/// An entry that no run reaches, so that skipping it changes only the number of the history.
const SKIPPED_INDEX: u64 = 50_000;

impl Site<'_> {
    /// Whether all wanted servers run, and have the same members: themselves, each with its
    /// directory at a confirmed address.
    pub(super) fn is_steady(&mut self) -> bool {
        self.servers.iter_mut().for_each(|server| server.look());
        let first = &self.servers[self.wanted[0]].dir.members;
        let is_recorded = |at: &usize| {
            let server = &self.servers[*at];
            let is_own = |it: &storage::Member| {
                let is_held = it.voter && it.incarnation == server.dir.incarnation;
                is_held && it.address == server.address && it.has_confirmed_address()
            };
            let own = first.member(server.id);
            server.running.is_some() && server.dir.members == *first && own.is_some_and(is_own)
        };
        !first.joint
            && first.members().len() == self.wanted.len()
            && self.wanted.iter().all(is_recorded)
    }

    /// Gives the machine beside `original` a copy of its directory, and returns that machine.
    pub(super) fn copy_beside(&mut self, original: usize) -> usize {
        let server = &mut self.servers[original];
        server.look();
        let disk = server.dir.disk.power_cut(Loss::Nothing);
        self.servers[OWN + original].dir = Directory {
            disk,
            ..server.dir.clone()
        };
        OWN + original
    }

    /// Lets these machines beside the site run for a while, and takes them away.
    fn run_and_retire(&mut self, machines: &[usize]) -> CheckResult {
        self.run_for(2_000_000)?;
        for &at in machines {
            self.stop(at)?;
            self.servers[at].dir = Directory::empty(self.rng.next());
            self.servers[at].address = format!("s{at}:1");
        }
        Ok(())
    }

    /// The wanted list, with the line of this server in place of the one with its id.
    pub(super) fn list_with(&self, at: usize) -> Vec<Member> {
        let own = self.servers[at].line();
        let lines = self.wanted_list().into_iter();
        lines
            .map(|it| if it.id == own.id { own.clone() } else { it })
            .collect()
    }

    /// A copy of a member's directory runs on another machine. The original may be cut off from all
    /// but one member meanwhile. The site [is steady](Self::is_steady).
    pub(super) fn run_copy(&mut self, original: usize, partner: usize) -> CheckResult {
        let at = self.copy_beside(original);
        // The members follow the lists of a majority, which moves the voter record to the copy.
        let line = self.servers[at].line();
        let listers = self
            .wanted
            .iter()
            .filter(|peer| self.servers[**peer].list.contains(&line));
        if self.plan.follows && 2 * listers.count() > self.wanted.len() {
            self.counts.add("exempt: copy at a listed address");
            self.servers[at].address = format!("s{at}:60001");
        }
        if self.rng.chance(500_000) {
            self.network.state().partition(1 << original | 1 << partner);
        }
        self.restart_all(&[at], &self.list_with(at))?;
        self.run_and_retire(&[at])
    }

    /// These servers move as the manual says. When all members know that, their old machines boot.
    pub(super) fn leave_behind(&mut self, movers: &[usize]) -> CheckResult {
        let (mut machines, mut are_known) = (Vec::new(), true);
        for &at in movers {
            self.stop(at)?;
            let old = self.copy_beside(at);
            let addr = format!("s{at}:{}", self.rng.between(2, 60_000));
            self.servers[old].address =
                std::mem::replace(&mut self.servers[at].address, addr.clone());
            self.servers[old].list = self.servers[at].list.clone();
            machines.push(old);
            self.restart_all(&[at], &[])?;
            let node = self.servers[at].id;
            self.administer(None, &MemberChange::Move { node, addr })?;
            self.run_for(4 * ELECTION_US)?;
            are_known &= self.is_steady();
        }
        for &at in machines.iter().filter(|_| are_known) {
            self.counts.add("operator: an old machine boots");
            self.restart_all(&[at], &self.servers[at].list.clone())?;
        }
        self.run_and_retire(&machines)
    }

    /// The site is shut down, and the machine of `one` becomes a server of a new cluster. Then the
    /// other machines boot.
    pub(super) fn reuse_address(&mut self, one: usize) -> CheckResult {
        let others = Vec::from_iter((0..OWN).filter(|at| *at != one && self.servers[*at].is_on()));
        (0..OWN).try_for_each(|at| self.stop(at))?;
        let fresh = format!("s{one}:{}", self.rng.between(2, 60_000));
        self.servers[OWN + one].address = std::mem::replace(&mut self.servers[one].address, fresh);
        let beside = Vec::from_iter(OWN..OWN + BESIDE);
        let list = Vec::from_iter(beside.iter().map(|at| self.servers[*at].line()));
        self.restart_all(&beside, &list)?;
        self.run_for(2_000_000)?;
        for at in others {
            self.restart_all(&[at], &self.servers[at].list.clone())?;
        }
        self.run_for(2_000_000)
    }

    /// The operator takes the others for lost, and resets the members on each of these servers,
    /// which are only cut off.
    pub(super) fn reset_each(&mut self, servers: &[usize]) -> CheckResult {
        for &at in servers {
            self.network.state().partition(1 << at);
            self.run_for(6 * ELECTION_US)?;
            let server = &self.servers[at];
            if let (Some(history), Some(_)) = (server.dir.history, &server.running) {
                self.reset_on(at, history)?;
            }
        }
        self.network.state().partition(0);
        Ok(())
    }

    /// `learner` is added. Then a command is skipped on one server after the other.
    pub(super) fn skip_command(&mut self, learner: usize) -> CheckResult {
        let line = Member {
            votes: false,
            ..self.servers[learner].line()
        };
        let mut list = self.wanted_list();
        list.push(line.clone());
        list.sort_by_key(|line| line.id);
        self.empty_directory(learner)?;
        self.restart_all(&[learner], &list)?;
        self.administer(None, &MemberChange::Add(line))?;
        self.has_skipped = true;
        for at in self.shuffled(&[&self.wanted[..], &[learner]].concat()) {
            self.stop(at)?;
            let dir = &self.servers[at].dir;
            let view = ReadOnly::of(dir.disk.clone());
            let found = inspect_in(&view).ok().filter(|_| dir.history.is_some());
            if let Some(Ok(Skippable::NotReceived { order, .. })) =
                found.map(|it| skippable(&view, &it, SKIPPED_INDEX, None))
            {
                order.order(&dir.disk).expect("no fault is armed");
            }
            self.restart_all(&[at], &self.servers[at].list.clone())?;
        }
        Ok(())
    }
}
