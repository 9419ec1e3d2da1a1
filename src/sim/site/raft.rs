//! Raft's invariants on a site. Each history has its own [`RaftChecks`], and the history id in
//! a node's log says to which history the node belongs.
//!
//! A history's checks begin after the entry that has drawn its number: the voter records, or the
//! members of a reset. Those of a restored group begin after its backup. Before that entry, initial
//! members that have never met cannot be told from one group.
//!
//! A rollback breaks Raft's assumptions (`histories.rs`), and ends the checks of its history. New
//! checks begin when the site is right again.

use storage::HistoryId;

use crate::life_cycle::members::ids_of;
use crate::sim::invariants::logs::term_in;
use crate::sim::invariants::raft::RaftChecks;
use crate::sim::invariants::seen::SeenNode;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::node::task::Task;
use crate::sim::site::{Site, names};

pub(super) struct CheckedHistory {
    id: HistoryId,
    /// `None` after a rollback.
    pub(super) checks: Option<RaftChecks>,
    /// The logs at the ends of processes. A leader may count an acknowledgement after the operator
    /// has taken the directory away.
    former_logs: Vec<SeenNode>,
}

impl Site<'_> {
    /// Checks Raft's invariants after a poll of a server.
    pub(super) fn check_raft(&mut self, at: usize, poll: (Task, usize)) -> CheckResult {
        let number = self.follow_history(at)?;
        if poll.1 > 0 && self.servers[at].process().core().last_index() > 0 {
            self.counts.add_occasion(names::RAFT, number.is_none());
        }
        let Some(number) = number else {
            return Ok(());
        };
        let history = &mut self.checked[number];
        let checks = history.checks.as_mut().expect("the server follows them");
        let mut seen = std::mem::take(&mut self.servers[at].dir.seen);
        let dirs = self.servers.iter().map(|server| &server.dir);
        let dirs = dirs.filter(|dir| dir.checked == Some(number));
        let others = dirs.map(|dir| &dir.seen).chain(&history.former_logs);
        let node = (&mut seen, self.servers[at].process());
        let found = checks.after_poll(poll, node, others.map(SeenNode::copy), &self.network)?;
        self.servers[at].dir.seen = seen;
        self.counts
            .add_many("path: commit checked", found.commit.is_some().into());
        Ok(())
    }

    /// Returns the checked history of a running server, if it has one now. The first call for a
    /// process and a history checks the whole log.
    pub(super) fn follow_history(&mut self, at: usize) -> Result<Option<usize>, Violation> {
        let Some(number) = self.checked_history_of(at) else {
            return Ok(None);
        };
        let server = &mut self.servers[at];
        let (dir, running) = (&mut server.dir, server.running.as_mut().expect("it runs"));
        if dir.checked.replace(number) != Some(number) {
            dir.seen = SeenNode::default();
            running.is_followed = false;
        }
        if !std::mem::replace(&mut running.is_followed, true) {
            let checks = self.checked[number].checks.as_mut().expect("found above");
            checks.on_start(at, &mut dir.seen, &running.process)?;
        }
        Ok(Some(number))
    }

    /// The history to which the written log of a server belongs. Begins its checks if it is new.
    fn checked_history_of(&mut self, at: usize) -> Option<usize> {
        let server = &self.servers[at];
        let (process, core) = (server.process(), server.process().core());
        let members = process.shared.report.members.get();
        if members.index == 0 && !self.restored.contains(&members.history) {
            return None;
        }
        let is_own = |history: &CheckedHistory| history.id == members.history;
        let found = self.checked.iter().rposition(is_own);
        // The core has new members before the log has. It forgets the terms of compacted entries,
        // which the log may keep for longer.
        let is_written = members.index < process.first()
            || members.index <= process.shared.watermarks.committed.get()
            || term_in(&process.reader, members.index) == Some(core.term_upto(members.index));
        if !is_written && (found.is_none() || found != server.dir.checked) {
            return None;
        }
        let number = found.unwrap_or_else(|| self.begin_checks(at));
        let checks = self.checked[number].checks.as_ref()?;
        let (process, core) = (
            self.servers[at].process(),
            self.servers[at].process().core(),
        );
        // A node that joins after a reset first gets the entries of the former history.
        let is_of_later = !core.is_leader()
            && !process.stages.network.announcement().history.is_tentative
            && process.shared.life_cycle.history() != members.history
            && core.commit() > checks.leadership.committed();
        (!is_of_later && process.reader.written() >= checks.inherited()).then_some(number)
    }

    /// Begins checks that take the members and the committed entries of this server as given.
    fn begin_checks(&mut self, at: usize) -> usize {
        let process = self.servers[at].process();
        let (core, members) = (process.core(), process.shared.report.members.get());
        let last = core.commit().max(members.index);
        let checks = RaftChecks::after((last, core.term_upto(last)), ids_of(&members));
        self.checked.push(CheckedHistory {
            id: members.history,
            checks: Some(checks),
            former_logs: Vec::new(),
        });
        self.checked.len() - 1
    }

    /// The process of a server ends.
    pub(super) fn keep_log(&mut self, at: usize) {
        let dir = &self.servers[at].dir;
        if let Some(number) = dir.checked {
            self.checked[number].former_logs.push(dir.seen.clone());
        }
    }

    /// A history is rolled back.
    pub(super) fn end_checks(&mut self, history: usize) {
        let id = self.histories[history].logged_id;
        for checked in self.checked.iter_mut().filter(|it| it.id == id) {
            checked.checks = None;
        }
    }

    /// The wanted servers serve one state after a rollback.
    pub(super) fn resume_checks(&mut self) -> CheckResult {
        let mut running = self.wanted.clone();
        running.retain(|at| self.servers[*at].running.is_some());
        let commit = |at: &&usize| self.servers[**at].process().core().commit();
        if let Some(&latest) = running.iter().max_by_key(commit) {
            self.begin_checks(latest);
        }
        (running.iter()).try_for_each(|at| self.follow_history(*at).map(drop))
    }
}
