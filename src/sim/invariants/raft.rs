//! Raft's invariants for a group that has one history, and whose disks lose nothing durable. The
//! runs with capacities call these checks after each poll. `world/checks.rs` calls the same checks
//! of `logs.rs` and `leadership.rs`, beside those for damaged disks and resets.

use crate::raft::Membership;
use crate::sim::invariants::leadership::{Leadership, LogCopy};
use crate::sim::invariants::logs::{EntryRegistry, LogModel};
use crate::sim::invariants::{CheckResult, Violation, promises};
use crate::sim::network::SimNetwork;
use crate::sim::node::Process;
use crate::sim::node::task::Task;
use crate::status::Role;

#[derive(Default)]
pub(crate) struct RaftChecks {
    leadership: Leadership,
    registry: EntryRegistry,
    /// By host.
    nodes: Vec<Seen>,
}

/// A node at its last check.
#[derive(Default)]
struct Seen {
    log: LogModel,
    /// The log's end and `durable_write` when `log` was last read.
    version: (u64, u64),
    durable: u64,
    committed: u64,
    members: Membership,
    /// The term that the node leads.
    leads: Option<u64>,
}

impl RaftChecks {
    /// A process has started. Its log may lack entries that were not durable.
    pub(crate) fn on_start(&mut self, host: usize, process: &Process) -> CheckResult {
        if self.nodes.len() <= host {
            self.nodes.resize_with(host + 1, Seen::default);
        }
        self.nodes[host].leads = None;
        self.nodes[host].committed = 0;
        self.follow_log(host, process).map(drop)
    }

    pub(crate) fn after_poll(
        &mut self,
        (host, task): (usize, Task),
        process: &Process,
        network: &SimNetwork,
    ) -> CheckResult {
        // The log is checked after any task, since another thread may have written it.
        if self.nodes[host].version != version(process)
            && let Some(cut) = self.follow_log(host, process)?
        {
            self.leadership.check_truncation(host, cut)?;
        }
        match task {
            Task::Consensus => self.check_leadership(host, process),
            Task::Send => {
                let log = &self.nodes[host].log;
                promises::check_sent(network, process, |index| log.term(index))
            }
            _ => Ok(()),
        }
    }

    /// Checks log matching. Returns the index and term of the first entry that was removed.
    fn follow_log(
        &mut self,
        host: usize,
        process: &Process,
    ) -> Result<Option<(u64, u64)>, Violation> {
        let (node, watermarks) = (&mut self.nodes[host], &process.shared.watermarks);
        node.version = version(process);
        node.durable = watermarks.durable.get();
        let (base, committed) = (watermarks.first.get() - 1, |it| self.leadership.term(it));
        let followed = (node.log).follow(&process.reader, base, &committed, &mut self.registry)?;
        Ok(followed.cut)
    }

    /// Checks election safety, leader completeness and commits.
    fn check_leadership(&mut self, host: usize, process: &Process) -> CheckResult {
        let (shared, core) = (&process.shared, process.stages.consensus.core());
        let node = &mut self.nodes[host];
        let leads = (shared.role() == Role::Leader).then(|| shared.term());
        // A leader may commit and step down in one poll.
        let led = leads.or(std::mem::replace(&mut node.leads, leads));
        if let Some(term) = leads
            && self.leadership.on_election(host, term)?
        {
            // The leader's vote is durable, and so is the log before the vote.
            let (elected, before) = (
                (term, core.term_start()),
                self.leadership.committed_before(term),
            );
            self.leadership
                .check_completeness(host, elected, before, &node.log)?;
        }
        let members = core.membership().1;
        let former = (node.members != *members)
            .then(|| std::mem::replace(&mut node.members, members.clone()));
        let committed = if shared.life_cycle.flags().is_tentative {
            core.commit() // The other stages learn of no commit before that of the seats.
        } else {
            shared.watermarks.committed.get()
        };
        if committed <= std::mem::replace(&mut node.committed, committed) {
            return Ok(());
        }
        let is_new = committed > self.leadership.committed();
        let Some(term) = led.filter(|_| leads.is_some() || is_new) else {
            return self.leadership.check_follower_commit(host, committed);
        };
        let logs = Vec::from_iter(self.nodes.iter().map(|node| LogCopy {
            model: &node.log,
            durable: node.durable,
            lost_log: None,
        }));
        // The poll may have appended other members after it had counted, or before.
        let in_force = [former.as_ref().unwrap_or(members), members];
        let commit = self
            .leadership
            .on_commit((host, term), committed, &logs, &in_force);
        commit.map(drop)
    }
}

fn version(process: &Process) -> (u64, u64) {
    let durable_write = process.shared.watermarks.durable_write.get();
    (process.reader.written(), durable_write)
}
