//! Raft's invariants for one history of a group. Every simulator calls [`RaftChecks::after_poll`]
//! after each poll of a node, and gets all checks of `logs`, `leadership`, `members` and
//! `promises`.
//!
//! Each task has its own checks, which keeps them cheap. A write updates the model of the node's
//! log; a commit is compared with all logs at that moment; a message is compared with the sender's
//! disk when it is sent.

use crate::raft::Membership;
use crate::sim::invariants::leadership::{Leadership, LogCopy, NewCommit};
use crate::sim::invariants::logs::{EntryRegistry, Followed, LogModel};
use crate::sim::invariants::members::{ChangeKind, EntryId, KnownMembers};
use crate::sim::invariants::seen::{Election, SeenNode};
use crate::sim::invariants::{CheckResult, Violation, promises, violation};
use crate::sim::network::SimNetwork;
use crate::sim::node::Process;
use crate::sim::node::task::Task;
use crate::status::Role;
use crate::types::NodeId;

/// The facts on which all nodes of a history must agree.
#[derive(Debug)]
pub(crate) struct RaftChecks {
    pub(crate) leadership: Leadership,
    pub(crate) registry: EntryRegistry,
    pub(crate) members: KnownMembers,
    /// The entries up to this index are from before the history. No check reads them.
    inherited: u64,
}

/// The events of a poll, for the coverage counters and for further checks.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Set if the log was written.
    pub(crate) followed: Option<Followed>,
    /// The members that the node has written before any other node.
    pub(crate) changes: Vec<(EntryId, ChangeKind)>,
    /// The role and the term before, if one of them has changed.
    pub(crate) former_role: Option<(Role, u64)>,
    pub(crate) is_elected: bool,
    /// The commit index, if it has risen.
    pub(crate) committed: Option<u64>,
    /// Set if the node has committed as a leader.
    pub(crate) commit: Option<NewCommit>,
}

impl RaftChecks {
    /// The history of a group that the nodes 1 to `initial_members` found.
    pub(crate) fn new(initial_members: usize) -> Self {
        let members = Membership::of_voters((1..=initial_members as u32).map(NodeId).collect());
        Self::after((0, 0), members)
    }

    /// A history that continues a log after an entry, with the effective members there.
    pub(crate) fn after((index, term): EntryId, members: Membership) -> Self {
        Self {
            leadership: Leadership::of_committed(&vec![term; index as usize]),
            registry: EntryRegistry::after((index, term)),
            members: KnownMembers::new(members),
            inherited: index,
        }
    }

    pub(crate) fn inherited(&self) -> u64 {
        self.inherited
    }

    /// Checks the log with which a process has started, on a disk that loses nothing durable.
    pub(crate) fn on_start(
        &mut self,
        host: usize,
        node: &mut SeenNode,
        process: &Process,
    ) -> CheckResult {
        node.begin_process(host, process.shared.identity.id);
        let durable = std::mem::replace(&mut node.durable, process.durable());
        let cut = self.read_log(node, process)?.cut;
        if let Some(cut) = cut.filter(|(index, _)| *index <= durable) {
            self.leadership.check_truncation(host, cut)?;
        }
        self.check_changes(&node.log).map(drop)
    }

    /// Checks everything that a poll of `task` may have violated. `others` are the logs of all
    /// other directories that may count towards a commit.
    pub(crate) fn after_poll<'a>(
        &mut self,
        (task, work): (Task, usize),
        (node, process): (&mut SeenNode, &Process),
        others: impl Iterator<Item = LogCopy<'a>>,
        network: &SimNetwork,
    ) -> Result<Findings, Violation> {
        node.durable = process.durable();
        // The thread `disk` writes a log that is lent between the polls.
        let may_lend = process.borrower.is_none();
        let is_written = task == Task::Write && work > 0;
        let mut findings = if is_written || may_lend && node.version != version(process) {
            self.follow_log(node, process)?
        } else {
            Findings::default()
        };
        if task == Task::Send {
            promises::check_sent(network, process, |index| node.log.term(index))?;
        }
        if work > 0 {
            if task == Task::Consensus {
                let former_role = node.role;
                self.check_role(node, process, &mut findings)?;
                self.check_commit((node, process), former_role, others, &mut findings)?;
            }
            node.committed = process.shared.watermarks.committed.get();
        }
        Ok(findings)
    }

    /// Updates the model of the node's log, and checks what has changed.
    pub(crate) fn follow_log(
        &mut self,
        node: &mut SeenNode,
        process: &Process,
    ) -> Result<Findings, Violation> {
        let followed = self.read_log(node, process)?;
        if let Some(cut) = followed.cut {
            self.leadership.check_truncation(node.host, cut)?;
        }
        self.check_completeness(node)?;
        Ok(Findings {
            followed: Some(followed),
            changes: self.check_changes(&node.log)?,
            ..Findings::default()
        })
    }

    /// Checks log matching.
    fn read_log(&mut self, node: &mut SeenNode, process: &Process) -> Result<Followed, Violation> {
        node.version = version(process);
        let base = self.inherited.max(process.first() - 1);
        let committed = |index| self.leadership.term(index);
        (node.log).follow(&process.reader, base, &committed, &mut self.registry)
    }

    /// Checks the members in the new entries, which are those of this log.
    pub(crate) fn check_changes(
        &mut self,
        log: &LogModel,
    ) -> Result<Vec<(EntryId, ChangeKind)>, Violation> {
        let mut changes = Vec::new();
        for (term, stored) in self.registry.take_new_members() {
            let entry = self.members.learn(term, stored);
            let kind = self.members.check_change(log, &self.leadership, entry)?;
            changes.push((entry, kind));
        }
        Ok(changes)
    }

    /// Checks campaigns and elections.
    fn check_role(
        &mut self,
        node: &mut SeenNode,
        process: &Process,
        findings: &mut Findings,
    ) -> CheckResult {
        let (role, term) = (process.shared.role(), process.shared.consensus.term());
        if node.role != (role, term) {
            findings.former_role = Some(std::mem::replace(&mut node.role, (role, term)));
            self.check_may_campaign(node, process)?;
        }
        if role == Role::Leader && self.leadership.on_election(node.host, term)? {
            findings.is_elected = true;
            node.unchecked_leader = Some(Election {
                term,
                start: process.core().term_start(),
                // The poll may report the election so late that a later leader has already
                // committed more.
                committed: self.leadership.committed_before(term),
            });
        }
        self.check_completeness(node)
    }

    /// Only a voter campaigns: of the effective members, or of any since the last ones that the
    /// node knows to be committed.
    fn check_may_campaign(&self, node: &SeenNode, process: &Process) -> CheckResult {
        let (role, core) = (node.role.0, process.core());
        let last = core.last_index();
        let is_written =
            node.log.last() == last && node.log.term(last) == Some(core.term_upto(last));
        let known = self.members.since(&node.log, node.committed);
        let mut known = known.chain([core.membership().1]);
        if !matches!(role, Role::Candidate | Role::Leader)
            || !is_written
            || known.any(|members| members.is_voter(node.id))
        {
            return Ok(());
        }
        let id = node.id;
        let facts = format!("node {id} is {role}, but votes in no members that it knows");
        violation("only voters campaign", facts)
    }

    /// Checks a new leader's log once everything before its own term has been written.
    fn check_completeness(&self, node: &mut SeenNode) -> CheckResult {
        let leads = node.role.0 == Role::Leader;
        let is_due = |election: &mut Election| !leads || node.log.last() + 1 >= election.start;
        let Some(election) = node.unchecked_leader.take_if(is_due).filter(|_| leads) else {
            return Ok(());
        };
        let elected = (election.term, election.start);
        self.leadership
            .check_completeness(node.host, elected, election.committed, &node.log)
    }

    /// A leader commits by a quorum, and any other node only what a leader has committed.
    fn check_commit<'a>(
        &mut self,
        (node, process): (&SeenNode, &Process),
        former_role: (Role, u64),
        others: impl Iterator<Item = LogCopy<'a>>,
        findings: &mut Findings,
    ) -> CheckResult {
        let committed = if process.shared.life_cycle.flags().is_tentative {
            // The other stages learn of no commit before that of the voter records.
            process.core().commit()
        } else {
            process.shared.watermarks.committed.get()
        };
        if committed <= node.committed {
            return Ok(());
        }
        findings.committed = Some(committed);
        let term = match (node.role, former_role) {
            ((Role::Leader, term), _) => term,
            // The node committed as a leader and stepped down in the same poll.
            (_, (Role::Leader, term)) if committed > self.leadership.committed() => term,
            _ => return self.leadership.check_follower_commit(node.host, committed),
        };
        let mut logs = vec![node.copy()];
        others.for_each(|log| logs.push(log));
        // The poll may have appended other members after it had counted, or before.
        let (_, counted) = self.members.effective(&node.log, committed);
        let effective = [counted, process.core().membership().1];
        let leader = (node.host, term);
        let commit = (self.leadership).on_commit(leader, committed, &logs, &effective)?;
        findings.commit = Some(commit);
        Ok(())
    }
}

fn version(process: &Process) -> (u64, u64) {
    let durable_write = process.shared.watermarks.durable_write.get();
    (process.reader.written(), durable_write)
}
