//! Moves: the operator's actions on a site, correct or mistaken. A move returns whether it was
//! *proper*: done as the manual says, so that a site that was right before becomes right again
//! without any command.

use std::pin::pin;
use std::task::{Context, Waker};

use storage::simulated::memory::Loss;

use crate::admin::member_change::MemberChange;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::node::task::ALL_TASKS;
use crate::sim::site::server::Directory;
use crate::sim::site::{BESIDE, ELECTION_US, MAX_SLOW_START_US, OWN, Site, show};
use crate::sim::world::trace;
use crate::status::Role;
use crate::types::{Member, NodeId};

type IsProper = Result<bool, Violation>;

/// Whether a site that was right before a move has to become right again without any command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conduct {
    Proper,
    /// The move is proper, but one of the exemptions in `checks.rs` applies.
    Exempt,
    Mistaken,
}

impl Conduct {
    fn of(is_proper: bool, is_exempt: bool) -> Self {
        match (is_proper, is_exempt) {
            (false, _) => Self::Mistaken,
            (true, true) => Self::Exempt,
            (true, false) => Self::Proper,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Grow,
    Shrink,
    Replace,
    Relocate,
    Mistype,
    Restart,
    Administer,
    Wipe,
    WipeMajority,
    Clone,
    Copy,
    ReturnVolume,
    RollBack,
    Unmounted,
    RestoreBeside,
    RestoreInPlace,
    CopyBeside,
    LeaveBehind,
    ReuseAddress,
    Reset,
    Skip,
}

pub(super) const MOVES: [(Move, &str); 21] = [
    (Move::Grow, "operator: lists grow"),
    (Move::Shrink, "operator: lists shrink"),
    (Move::Replace, "operator: a node is replaced in the lists"),
    (Move::Relocate, "operator: a node moves"),
    (Move::Mistype, "operator: a list gets a typing error"),
    (Move::Restart, "operator: nodes restart with their lists"),
    (Move::Administer, "operator: an administrator's change"),
    (Move::Wipe, "operator: a directory is wiped"),
    (Move::WipeMajority, "operator: a majority is wiped"),
    (
        Move::Clone,
        "operator: a second machine runs with a member's id",
    ),
    (Move::Copy, "operator: volumes are copied"),
    (Move::ReturnVolume, "operator: an old volume returns"),
    (Move::RollBack, "operator: volumes return in a partition"),
    (Move::Unmounted, "operator: lists grow without a volume"),
    (Move::RestoreBeside, "operator: a backup is restored beside"),
    (
        Move::RestoreInPlace,
        "operator: a backup is restored in place",
    ),
    (
        Move::CopyBeside,
        "operator: a copy runs beside its original",
    ),
    (Move::LeaveBehind, "operator: nodes move by command"),
    (
        Move::ReuseAddress,
        "operator: another cluster reuses an address",
    ),
    (Move::Reset, "operator: nodes that are cut off are reset"),
    (
        Move::Skip,
        "operator: a command is skipped beside a learner",
    ),
];

impl Site<'_> {
    /// Starts the first cluster.
    pub(super) fn found(&mut self) -> Result<Conduct, Violation> {
        self.wanted = (0..self.rng.pick(&[1, 1, 3, 3, 3, 5])).collect();
        self.is_calm = false;
        let (mut initial_members, list) = (self.shuffled(&self.wanted.clone()), self.wanted_list());
        let is_proper = self.rng.chance(850_000);
        if !is_proper {
            self.counts.add("operator: a founder has another list");
            let at = initial_members.pop().expect("there is one");
            let other = if self.rng.chance(500_000) {
                vec![self.servers[at].line()]
            } else {
                self.mistyped(list.clone())
            };
            self.restart_all(&[at], &other)?;
        }
        self.restart_all(&initial_members, &list)?;
        Ok(Conduct::of(is_proper, false))
    }

    pub(super) fn make_move(&mut self) -> Result<Conduct, Violation> {
        let (drawn, name) = self.rng.pick(&MOVES);
        let (count, one) = (self.wanted.len(), self.rng.pick(&self.wanted));
        let spare: Vec<usize> = (0..OWN).filter(|at| !self.wanted.contains(at)).collect();
        let (spare, mut next) = (self.shuffled(&spare), self.shuffled(&self.wanted.clone()));
        let has_copy = self.servers.iter().any(|server| !server.copies.is_empty());
        let backup = self.back_up(one);
        let is_beside_free = self.servers[OWN..].iter().all(|it| it.dir.host.is_none());
        let is_possible = match drawn {
            Move::CopyBeside | Move::LeaveBehind => {
                count > 1 && one < BESIDE && is_beside_free && self.is_steady()
            }
            Move::ReuseAddress => count > 2 && one < BESIDE && is_beside_free,
            Move::Reset => count > 2,
            Move::Skip => count < 5 && !self.has_skipped && self.is_steady(),
            Move::Grow | Move::Unmounted => count < 5,
            Move::Shrink | Move::WipeMajority => count > 1,
            Move::Clone => one < BESIDE && self.servers[OWN].dir.host.is_none(),
            Move::ReturnVolume => has_copy,
            Move::RestoreBeside => backup.is_some() && self.servers[OWN].dir.host.is_none(),
            Move::RestoreInPlace => backup.is_some() && self.rng.chance(300_000),
            _ => true,
        };
        if !is_possible {
            return self.make_move();
        }
        trace!(self, "{name}");
        self.counts.add(name);
        let is_proper = match drawn {
            Move::Grow => {
                next.extend(&spare[..self.rng.pick(&[1, 2, 2]).min(5 - count)]);
                self.edit_lists(next)?
            }
            Move::Shrink => {
                next.truncate(count - self.rng.pick(&[1, 2, 2]).min(count - 1));
                self.edit_lists(next)?
            }
            Move::Replace => {
                next[0] = spare[0];
                self.edit_lists(next)?
            }
            Move::Relocate => {
                self.stop(one)?;
                self.servers[one].address = format!("s{one}:{}", self.rng.between(2, 60_000));
                // One of two voters is no majority, and cannot commit the move.
                self.edit_lists(next)? && count != 2
            }
            Move::Mistype => {
                let list = self.mistyped(self.wanted_list());
                next.truncate(self.rng.between(1, count as u64) as usize);
                self.restart_all(&next, &list).map(|()| false)?
            }
            Move::Restart => {
                for at in next {
                    self.restart_all(&[at], &self.servers[at].list.clone())?;
                }
                true
            }
            Move::Administer => self.change_members(one, spare[0]).map(|()| false)?,
            Move::Wipe => self.wipe_all(&[one])? && count > 2,
            Move::WipeMajority => {
                next.truncate(self.rng.between(count as u64 / 2 + 1, count as u64) as usize);
                self.wipe_all(&next).map(|_| false)?
            }
            Move::Clone => self.run_clone(one).map(|()| true)?,
            Move::CopyBeside => self.run_copy(one, next[0]).map(|()| true)?,
            Move::LeaveBehind => {
                next.retain(|at| *at != one && *at < BESIDE);
                next.truncate(self.rng.pick(&[0, 1, 1]));
                next.push(one);
                self.leave_behind(&next).map(|()| false)?
            }
            Move::ReuseAddress => self.reuse_address(one).map(|()| false)?,
            Move::Reset => {
                next.truncate(self.rng.pick(&[1, 2]));
                self.reset_each(&next).map(|()| false)?
            }
            Move::Skip => self.skip_command(spare[0]).map(|()| false)?,
            Move::Copy => {
                next.into_iter().for_each(|at| self.copy_volume(at));
                self.run_for(1_000_000).map(|()| true)?
            }
            Move::ReturnVolume => self.return_volumes().map(|()| false)?,
            Move::RollBack => {
                next.iter().for_each(|at| self.copy_volume(*at));
                self.run_for(500_000)?;
                self.network.state().partition(1 << one);
                self.return_volumes()?;
                self.run_for(1_000_000).map(|()| false)?
            }
            Move::Unmounted => {
                self.empty_directory(one)?;
                next.extend(&spare[..2.min(5 - count)]);
                self.edit_lists(next)?;
                self.run_for(1_500_000)?;
                self.return_volume(one).map(|()| false)?
            }
            Move::RestoreBeside | Move::RestoreInPlace => {
                let is_beside = drawn == Move::RestoreBeside;
                let (servers, list) = if is_beside {
                    self.prepare_beside()
                } else {
                    // The operator may miss one of the old nodes.
                    (
                        next.split_off(self.rng.below(count.min(2) as u64) as usize),
                        self.wanted_list(),
                    )
                };
                let restored = if !is_beside && self.rng.chance(400_000) {
                    self.rng.between(1, servers.len() as u64) as usize
                } else {
                    servers.len()
                };
                for &at in &servers[restored..] {
                    self.counts.add("operator: only some members are restored");
                    self.empty_directory(at)?;
                }
                for &at in &servers[..restored] {
                    self.servers[at].list.clone_from(&list);
                    match self.restore(at, backup.as_ref().expect("checked above")) {
                        Ok(dir) => drop(self.swap_directory(at, dir)?),
                        Err(error) => violation("a backup is restored", error)?,
                    }
                }
                if !is_beside && servers.len() > 2 && self.rng.chance(400_000) {
                    self.start_one_late(&servers, &list)?;
                }
                self.restart_all(&servers, &list).map(|()| is_beside)?
            }
        };
        // A list with the clone's machine says that the member has moved there.
        let lists_clone = drawn == Move::Clone && {
            let line = self.servers[OWN + one].line();
            self.servers[..OWN].iter().any(|it| it.list.contains(&line))
        };
        let is_rolled_back = self.histories.iter().any(|it| it.is_rolled_back);
        let is_exempt = lists_clone || self.has_skipped || is_rolled_back;
        Ok(Conduct::of(is_proper, is_exempt))
    }

    /// The group runs without its first server. Then a directory is lost, and only these two run
    /// for a while.
    fn start_one_late(&mut self, servers: &[usize], list: &[Member]) -> CheckResult {
        self.counts.add("operator: a restored member starts late");
        self.restart_all(&servers[1..], list)?;
        self.run_for(3_000_000)?;
        servers.iter().try_for_each(|at| self.stop(*at))?;
        self.empty_directory(servers[1])?;
        self.restart_all(&servers[..2], list)?;
        self.run_for(3_000_000)
    }

    pub(super) fn wanted_list(&self) -> Vec<Member> {
        let lines = self.wanted.iter().map(|at| self.servers[*at].line());
        lines.collect()
    }

    pub(super) fn shuffled(&mut self, servers: &[usize]) -> Vec<usize> {
        let mut order = servers.to_vec();
        for at in (1..order.len()).rev() {
            order.swap(at, self.rng.below(at as u64 + 1) as usize);
        }
        order
    }

    /// Restarts servers in turn, or starts them, with this list.
    pub(super) fn restart_all(&mut self, servers: &[usize], list: &[Member]) -> CheckResult {
        for &at in servers {
            self.stop(at)?;
            let down_us = self.rng.around(30_000);
            self.run_for(down_us)?;
            self.servers[at].list = list.to_vec();
            self.start(at)?;
            if !self.is_calm {
                self.pause()?;
            }
        }
        Ok(())
    }

    /// Edits the lists so that these servers become the members, in any order. Some lists may stay
    /// as they are.
    fn edit_lists(&mut self, mut next: Vec<usize>) -> IsProper {
        next.sort_unstable();
        let before = std::mem::replace(&mut self.wanted, next.clone());
        // The first list of a node that has joined without one asks for nothing, and neither does
        // the one that it has already.
        let list = self.wanted_list();
        let has_list = |at: &usize| ![&[][..], &list].contains(&&self.servers[*at].list[..]);
        let mut is_proper = self.plan.follows && before.iter().all(has_list);
        let is_careful = self.rng.chance(600_000);
        for &at in next.iter().filter(|at| !before.contains(at)) {
            if is_careful && self.servers[at].dir.host.is_some() {
                self.empty_directory(at)?;
            }
        }
        // The nodes that leave get the new list only by mistake: it lacks them.
        let leaving: Vec<usize> = before
            .iter()
            .copied()
            .filter(|at| !next.contains(at))
            .collect();
        is_proper &= 2 * leaving.len() < before.len();
        let mut order = self.shuffled(&next);
        if is_careful {
            // Empty nodes that reach nobody with history would bootstrap a cluster.
            order.sort_by_key(|at| !before.contains(at));
            is_proper &= !self.plan.has_faults
                || 2 * (next.len() + leaving.len() - before.len()) <= next.len();
        } else {
            is_proper = false;
            let stale = self.rng.below(order.len() as u64) as usize;
            self.counts
                .add_many("operator: a list stays stale", stale as u64);
            order.truncate(order.len() - stale);
            for &at in before.iter() {
                if self.rng.chance(300_000) && (leaving.contains(&at) || order.contains(&at)) {
                    self.stop(at)?;
                }
            }
        }
        let staying = order.iter().take_while(|at| before.contains(at)).count();
        let (first, rest) = order.split_at(staying);
        self.restart_all(first, &list)?;
        // An empty majority that does not wait for all voters would bootstrap a cluster during a
        // slow start.
        let may_bootstrap = !self.plan.config.group.found_with_all && 2 * rest.len() > next.len();
        if is_proper && may_bootstrap && first.iter().any(|at| self.status(*at).is_none()) {
            self.run_for(MAX_SLOW_START_US)?;
        }
        self.restart_all(rest, &list)?;
        Ok(is_proper)
    }

    fn mistyped(&mut self, mut list: Vec<Member>) -> Vec<Member> {
        let at = self.rng.below(list.len() as u64) as usize;
        let other = self.rng.below(self.servers.len() as u64) as usize;
        let beside = OWN + (list[at].id.0 as usize - 1) % BESIDE;
        match self.rng.below(8) {
            0 => list[at].addr = "nowhere:1".into(),
            1 => list[at].addr.clone_from(&self.servers[other].address),
            2 | 3 => list[at].addr.clone_from(&self.servers[beside].address),
            4 => list[at].id = self.servers[other].id,
            5 if list.len() > 1 => drop(list.remove(at)),
            6 => list[at].votes = false,
            _ => list.push(Member::voter(NodeId(9), "nowhere:1")),
        }
        list.sort_by_key(|line| line.id);
        list
    }

    /// Gives a server an empty directory. It is stopped. Its volume may return: it may only have
    /// been unmounted.
    pub(super) fn empty_directory(&mut self, at: usize) -> CheckResult {
        let empty = Directory::empty(self.rng.next());
        let old = self.swap_directory(at, empty)?;
        if old.host.is_some() {
            self.servers[at].copies.push(old);
        }
        Ok(())
    }

    /// Each of these servers starts with an empty directory, and with the list that it has. Now and
    /// then that is its first one.
    fn wipe_all(&mut self, servers: &[usize]) -> IsProper {
        let is_unmounted = self.rng.chance(400_000);
        for &at in servers {
            let had = self.servers[at].copies.len();
            self.empty_directory(at)?;
            let copies = self.servers[at].copies.iter_mut().enumerate();
            copies.for_each(|(number, it)| it.is_unmounted = is_unmounted && number == had);
        }
        let mut is_proper = self.plan.follows;
        for &at in servers {
            let mut list = self.servers[at].list.clone();
            if self.rng.chance(150_000) {
                self.counts.add("operator: an empty node lists only itself");
                list = vec![self.servers[at].line()];
            }
            is_proper &= list == self.wanted_list();
            self.restart_all(&[at], &list)?;
        }
        Ok(is_proper)
    }

    /// A machine beside the site runs for a while with the id and the list of a member, and with an
    /// empty directory.
    fn run_clone(&mut self, original: usize) -> CheckResult {
        let (at, mut list) = (OWN + original, self.wanted_list());
        let line = self.servers[at].line();
        list.iter_mut()
            .filter(|it| it.id == line.id)
            .for_each(|it| *it = line.clone());
        if list.len() > 1 {
            self.restart_all(&[at], &list)?;
            self.run_for(2_000_000)?;
        }
        self.stop(at)?;
        self.servers[at].dir = Directory::empty(self.rng.next());
        Ok(())
    }

    /// Takes a snapshot of a volume, which is what a power cut would leave.
    pub(super) fn copy_volume(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server.look();
        let disk = server.dir.disk.power_cut(Loss::Nothing);
        let copy = Directory {
            disk,
            ..server.dir.clone()
        };
        server.copies.extend(copy.host.is_some().then_some(copy));
    }

    /// Gives a server one of its copies. It is stopped.
    pub(super) fn mount(&mut self, at: usize, copy: usize) -> CheckResult {
        let copies = &mut self.servers[at].copies;
        copies.iter_mut().for_each(|it| it.is_unmounted = false);
        let copy = copies.remove(copy);
        let old = self.swap_directory(at, copy)?;
        self.servers[at]
            .copies
            .extend(old.host.is_some().then_some(old));
        Ok(())
    }

    /// Restarts a server with the volume that it had before.
    fn return_volume(&mut self, at: usize) -> CheckResult {
        if let Some(last) = self.servers[at].copies.len().checked_sub(1) {
            self.mount(at, last)?;
        }
        self.restart_all(&[at], &self.servers[at].list.clone())
    }

    fn return_volumes(&mut self) -> CheckResult {
        let has_copy = |at: &usize| !self.servers[*at].copies.is_empty();
        let servers: Vec<usize> = (0..OWN).filter(has_copy).collect();
        let mut servers = self.shuffled(&servers);
        servers.truncate(self.rng.pick(&[1, 1, 2, 5]));
        for &at in &servers {
            let last = self.servers[at].copies.len() - 1;
            let drawn = self.rng.below(last as u64 + 1) as usize;
            let copy = self.rng.pick(&[drawn, last]);
            self.mount(at, copy)?;
        }
        for at in servers {
            let server = &self.servers[at];
            // The list may be on the volume.
            let list = server
                .dir
                .list
                .as_ref()
                .filter(|_| self.rng.chance(300_000));
            let list = list.unwrap_or(&server.list).clone();
            self.restart_all(&[at], &list)?;
        }
        Ok(())
    }

    /// The servers of a cluster beside the operator's, and their list. It has the same name, unless
    /// the operator thinks of that.
    fn prepare_beside(&mut self) -> (Vec<usize>, Vec<Member>) {
        let servers: Vec<usize> = (OWN..OWN + self.rng.pick(&[1, BESIDE])).collect();
        if self.rng.chance(300_000) {
            servers
                .iter()
                .for_each(|at| self.servers[*at].cluster = "beside".into());
        }
        let list = servers.iter().map(|at| self.servers[*at].line()).collect();
        (servers, list)
    }

    /// An administrator removes `one`, gives it a priority, or adds `spare`. The lists stay as they
    /// are.
    fn change_members(&mut self, one: usize, spare: usize) -> CheckResult {
        let node = self.servers[one].id;
        let change = match (self.rng.below(3), self.wanted.len()) {
            (0, 2..) => {
                self.wanted.retain(|at| *at != one);
                MemberChange::Remove(node)
            }
            (1, ..5) => {
                self.wanted.push(spare);
                self.wanted.sort_unstable();
                self.empty_directory(spare)?;
                self.restart_all(&[spare], &self.wanted_list())?;
                MemberChange::Add(self.servers[spare].line())
            }
            _ => return self.toggle_priority(None, node),
        };
        self.administer(None, &change).map(drop)
    }

    /// Gives a member a priority, and takes it away again.
    pub(super) fn toggle_priority(&mut self, history: Option<usize>, node: NodeId) -> CheckResult {
        for priority in [Some(1), None] {
            self.administer(history, &MemberChange::Prioritize { node, priority })?;
        }
        Ok(())
    }

    /// Makes a change as `ringraft admin` does, on the leader of this history or of any. Returns
    /// whether it was made within a few seconds.
    pub(super) fn administer(&mut self, history: Option<usize>, change: &MemberChange) -> IsProper {
        trace!(self, "administrator: {change:?}");
        let (until_us, mut has_begun) = (self.now_us + 20 * ELECTION_US, false);
        let is_beside = history.is_some_and(|it| self.histories[it].is_beside);
        let asked = if is_beside { self.servers.len() } else { OWN };
        while self.now_us < until_us {
            let leaders = (0..asked).filter_map(|at| {
                let own = self.servers[at].dir.history?;
                let status = self.status(at).filter(|it| it.role == Role::Leader)?;
                history
                    .is_none_or(|it| it == own)
                    .then_some((status, at, own))
            });
            let leader = leaders.max_by_key(|(status, ..)| status.term);
            if let Some((status, at, own)) = leader.filter(|it| it.0.change.is_none()) {
                let Ok(next) = change.next_step(&status.members.list, has_begun) else {
                    return Ok(false);
                };
                let Some(next) = next else { return Ok(true) };
                trace!(self, "administrator asks s{at} for {}", show(&next));
                self.histories[own].asked.insert(status.members.index);
                let running = self.servers[at].running.as_mut().expect("it leads");
                running.runnable = ALL_TASKS;
                let node = &running.process.node;
                if let Ok(pending) = node.change_members(&next, status.members.index) {
                    self.run_for(ELECTION_US)?;
                    let answer = pin!(pending).poll(&mut Context::from_waker(Waker::noop()));
                    has_begun |= matches!(answer, std::task::Poll::Ready(Ok(_)));
                    continue;
                }
            }
            self.run_for(ELECTION_US)?;
        }
        Ok(false)
    }
}
