//! The histories of a site. A history is a log from its first entry on, as one group continues it.
//! Empty directories that bootstrap a group begin a new one; so does a restored backup, and a reset
//! of the members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use storage::{HistoryId, Membership};

use crate::sim::invariants::{CheckResult, violation};
use crate::sim::site::server::{Directory, Position, Server};
use crate::sim::site::{OWN, Site, names};
use crate::sim::world::trace;
use crate::types::{Index, Member, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Begin {
    Bootstrapped,
    Restored,
    Reset,
}

#[derive(Debug)]
pub(super) struct History {
    /// `State::genesis`, and the history id of the group.
    pub(super) key: (u64, HistoryId),
    /// The history id in the log, which a skipped command does not change.
    pub(super) logged_id: HistoryId,
    pub(super) begin: Begin,
    /// The history has begun on the servers beside the operator's.
    pub(super) is_beside: bool,
    /// By count: the hash of each state that a node has had.
    pub(super) hashes: BTreeMap<u64, u64>,
    /// When a client first saw a count; both rise.
    pub(super) answered: Vec<(u64, u64)>,
    /// Id and address of each of its members, in the log or in fact, at any time.
    pub(super) places: BTreeSet<(NodeId, String)>,
    /// The highest entry whose members were effective on one of its nodes.
    pub(super) members_index: Index,
    /// The entries whose members an administrator has asked to change.
    pub(super) asked: BTreeSet<Index>,
    /// The latest members that a node has known to be committed.
    pub(super) committed: Arc<Membership>,
    /// A client's command was acknowledged.
    pub(super) is_written: bool,
    /// The lowest count of a state with which a command was acknowledged; `u64::MAX` without one.
    pub(super) written_count: u64,
    /// The history from which it was reset.
    pub(super) parent: Option<usize>,
    /// The operator has reset the members on one of its directories.
    pub(super) was_reset: bool,
    /// The directories that the operator has taken away: their node ids and their positions.
    lost: Vec<(NodeId, Position)>,
    /// Each server that has led it, with the term.
    leaderships: BTreeSet<(usize, u64)>,
    /// A majority may have forgotten a promise, and nothing tells the others so: see
    /// [`Site::lose_promises`].
    pub(super) is_rolled_back: bool,
    /// No rollback can have undone the states up to this count.
    pub(super) safe_count: u64,
}

impl History {
    /// The voters, if the group is *established*: it has several, all voter records are held, and a
    /// client has written to it.
    pub(super) fn established_voters(&self) -> Option<Vec<&storage::Member>> {
        self.held_voters().filter(|_| !self.committed.joint)
    }

    /// The voters, if the group is established but for a joint change of the members.
    pub(super) fn held_voters(&self) -> Option<Vec<&storage::Member>> {
        let voters = Vec::from_iter(self.committed.members().iter().filter(|it| it.voter));
        let are_held = voters.iter().all(|it| it.incarnation.is_some());
        (self.is_written && voters.len() > 1 && are_held).then_some(voters)
    }
}

impl Site<'_> {
    /// The history of a server that has a state with this genesis.
    pub(super) fn history_of(&mut self, at: usize, genesis: u64) -> usize {
        let running = self.servers[at].running.as_ref().expect("it runs");
        let history_id = running.history_id();
        let key = (genesis, history_id);
        // A skipped command changes the number that a node announces, and not that in its log.
        let logged = running.process.shared.report.members.get().history;
        let find = |key| self.histories.iter().position(|one| one.key == key);
        let unskipped = || find((genesis, logged)).filter(|_| self.has_skipped);
        if let Some(found) = find(key).or_else(unskipped) {
            return found;
        }
        let begin = if self.restored.contains(&history_id) {
            Begin::Restored
        } else if self.histories.iter().any(|one| one.key.0 == genesis) {
            Begin::Reset
        } else {
            Begin::Bootstrapped
        };
        let number = self.histories.len();
        trace!(self, "s{at} begins history {number}: {begin:?}");
        if number > 0 && begin == Begin::Bootstrapped && at < OWN {
            self.counts.add("path: second history founded");
        }
        self.histories.push(History {
            key,
            logged_id: logged,
            begin,
            is_beside: at >= OWN,
            hashes: BTreeMap::new(),
            answered: Vec::new(),
            places: BTreeSet::new(),
            members_index: 0,
            asked: BTreeSet::new(),
            committed: Arc::default(),
            is_written: false,
            written_count: u64::MAX,
            parent: None,
            was_reset: false,
            lost: Vec::new(),
            leaderships: BTreeSet::new(),
            is_rolled_back: false,
            safe_count: u64::MAX,
        });
        number
    }

    /// A directory is restored for the group with this history id. The same backup with the
    /// same members gives the same group again, so a history that has it already is rolled back.
    pub(super) fn note_restore(&mut self, history_id: HistoryId) {
        self.restored.insert(history_id);
        if let Some(history) = self.histories.iter().position(|it| it.key.1 == history_id) {
            self.roll_back(history, 0, "exempt: group began twice with a backup");
        }
    }

    /// A server's directory goes on with the history `next`. For the `former` one it is lost.
    pub(super) fn leave_history(&mut self, at: usize, former: usize, next: usize) -> CheckResult {
        let (old, new) = (&self.histories[former], &self.histories[next]);
        let continues = old.was_reset && new.begin == Begin::Reset && old.key.0 == new.key.0;
        self.counts.add_occasion(names::NO_WRITE_OVERWRITTEN, false);
        if !continues && !old.answered.is_empty() {
            let facts = format!("s{at} had history {former}, and has {next}");
            violation(names::NO_WRITE_OVERWRITTEN, facts)?;
        }
        if continues {
            self.histories[next].parent.get_or_insert(former);
        }
        let server = &mut self.servers[at];
        server.look();
        let lost = (server.id, server.dir.written);
        self.histories[former].lost.push(lost);
        Ok(())
    }

    /// Gives a server another directory, and returns the one that it had. The server is stopped.
    pub(super) fn swap_directory(
        &mut self,
        at: usize,
        new: Directory,
    ) -> Result<Directory, crate::sim::Violation> {
        self.stop(at)?;
        if let Some(history) = new.history {
            let returned = (self.servers[at].id, new.written);
            self.histories[history].lost.retain(|it| *it != returned);
        }
        let old = std::mem::replace(&mut self.servers[at].dir, new);
        self.servers.iter_mut().for_each(|server| server.look());
        // A directory may have entries before it applies the first one.
        let history_id = old.members.history;
        for history in 0..self.histories.len() {
            let is_of = old.history.is_none() && self.histories[history].key.1 == history_id;
            if is_of || old.history == Some(history) {
                self.histories[history]
                    .lost
                    .push((self.servers[at].id, old.written));
            }
            self.lose_promises(history, &old);
        }
        Ok(old)
    }

    /// Raft assumes that a voter keeps its promises. A history is *rolled back* once a voter lacks
    /// the term or the last entry of the directory that was taken from it, and could elect a leader
    /// with others that lack them, by the members that any directory has.
    ///
    /// An earlier copy of a directory always could: nobody can tell it from the right one. An empty
    /// directory never could.
    fn lose_promises(&mut self, history: usize, taken: &Directory) {
        let servers = || {
            let is_beside = self.histories[history].is_beside;
            let all = self.servers.iter().enumerate();
            all.filter_map(move |(at, server)| ((at >= OWN) == is_beside).then_some(server))
        };
        let of = &self.histories[history];
        let is_of = |dir: &Directory| match dir.history {
            Some(own) => own == history,
            None => dir.members.history == of.key.1 && dir.written.entry.1 > 0,
        };
        let could_elect = |voters: &[NodeId], (loser, lost): &(NodeId, Position)| {
            let lacks =
                |dir: &Directory| dir.durable.term < lost.term || dir.durable.entry < lost.entry;
            let voters_servers = || servers().filter(|it| voters.contains(&it.id));
            let behind = || voters_servers().filter(|it| is_of(&it.dir) && lacks(&it.dir));
            let empty = voters_servers().filter(|it| !is_of(&it.dir));
            // A copy from before its first entry is an earlier copy like any other.
            let is_copy = |id: NodeId, dir: &Directory| {
                let own = servers().map(|other| &other.dir).filter(|it| is_of(it));
                let mut named = own.filter_map(|other| other.members.member(id));
                dir.incarnation.is_some()
                    && named.any(|member| member.incarnation == dir.incarnation)
            };
            let accepted = empty.filter(|it| it.dir.history.is_none() && is_copy(it.id, &it.dir));
            let electors: Vec<NodeId> = behind().chain(accepted).map(|it| it.id).collect();
            electors.contains(loser) && 2 * electors.len() > voters.len()
        };
        let dirs = servers().map(|server| &server.dir).chain([taken]);
        let mut quorums = dirs
            .filter(|dir| is_of(dir))
            .flat_map(|dir| voters_of(&dir.members));
        let is_rolled_back =
            quorums.any(|voters| of.lost.iter().any(|it| could_elect(&voters, it)));
        drop(quorums);
        if is_rolled_back {
            // Each directory that may vote has what it has applied.
            let is_named = |dir: &Directory| {
                let mut members = taken.members.members().iter().chain(of.committed.members());
                members.any(|it| it.incarnation == dir.incarnation && it.incarnation.is_some())
            };
            let dirs = servers()
                .map(|server| &server.dir)
                .filter(|it| is_of(it) || is_named(it));
            let safe_count = dirs.map(|it| it.applied).min().unwrap_or(0);
            self.roll_back(history, safe_count, "exempt: history rolled back");
        }
    }

    /// A server leads its history in this term. A restored one begins again if each voter's id is
    /// taken by a directory without voter records.
    pub(super) fn note_leader(&mut self, at: usize, history: usize, term: u64) {
        let of = &mut self.histories[history];
        if !of.leaderships.insert((at, term)) || of.begin != Begin::Restored || of.hashes.len() < 2
        {
            return;
        }
        let has_no_voter_records = |it: &&Server| {
            it.dir.members.index == 0 && it.dir.history.is_none_or(|own| own == history)
        };
        let unrecorded = || {
            self.servers
                .iter()
                .filter(|it| it.is_on())
                .filter(has_no_voter_records)
        };
        let is_taken = |id: &NodeId| unrecorded().any(|it| it.id == *id);
        let members = &self.servers[at].dir.members;
        let are_taken = voters_of(members).all(|voters| voters.iter().all(is_taken));
        if members.index == 0 && are_taken {
            self.roll_back(history, 0, "exempt: group began twice with a backup");
        }
    }

    pub(super) fn roll_back(&mut self, history: usize, safe_count: u64, why: &'static str) {
        self.end_checks(history);
        let of = &mut self.histories[history];
        of.safe_count = of.safe_count.min(safe_count);
        if !std::mem::replace(&mut of.is_rolled_back, true) {
            self.counts.add(why);
        }
        trace!(
            self,
            "history {history} is rolled back, at most to {safe_count}"
        );
    }

    /// The wanted servers serve one state, and no other runs their history. So what they
    /// acknowledge from now on has to last, until one of the other directories starts.
    pub(super) fn end_rollback(&mut self) -> CheckResult {
        let history = self.servers[self.wanted[0]].dir.history;
        let is_alone = (0..self.servers.len()).all(|at| {
            let server = &self.servers[at];
            self.wanted.contains(&at) == (server.is_on() && server.dir.history == history)
        });
        let Some(of) = history.map(|it| &mut self.histories[it]) else {
            return Ok(());
        };
        if !is_alone || of.safe_count == u64::MAX {
            return Ok(());
        }
        let safe_count = std::mem::replace(&mut of.safe_count, u64::MAX);
        of.hashes.retain(|count, _| *count <= safe_count);
        of.answered.retain(|(_, count)| *count <= safe_count);
        for server in &mut self.servers {
            let is_stopped = !server.is_on();
            let stopped = is_stopped.then_some(&mut server.dir);
            for dir in server
                .copies
                .iter_mut()
                .chain(stopped)
                .filter(|it| it.history == history)
            {
                dir.safe_count = dir.safe_count.min(safe_count);
            }
        }
        self.counts.add("path: checks resumed after a rollback");
        self.resume_checks()
    }
}

/// The voters, and during a change also the outgoing ones.
fn voters_of(members: &Arc<Membership>) -> impl Iterator<Item = Vec<NodeId>> + use<> {
    let ids = crate::life_cycle::members::ids_of(members);
    let both = [ids.voters, ids.outgoing].into_iter();
    both.filter(|voters| !voters.is_empty())
}

/// The members as a list has them. One that has lost its directory, and will vote again by itself,
/// is a voter. During a change: the new ones.
pub(super) fn as_list(members: &Membership) -> Vec<Member> {
    let all = members
        .members()
        .iter()
        .filter(|one| one.voter || one.learner);
    let lines = all.map(|one| Member {
        votes: one.voter || one.is_returning_voter(),
        ..Member::voter(one.id, &one.address)
    });
    lines.collect()
}
