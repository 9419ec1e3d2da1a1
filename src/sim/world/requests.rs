//! Sends the requests of the clients, and hands them their answers.

use crate::error::ProposeError;
use crate::request::token::Reply;
use crate::sim::clients::operation;
use crate::sim::clients::{OperationKind, Outcome};
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::node::task::Task;
use crate::sim::nodes::Replica;
use crate::sim::world::{World, trace};
use crate::status::Role;

/// The answer to a probe's write causes the next probe. On links of microseconds there would be
/// millions before the deposed leader steps down.
const MAX_PROBES_PER_TERM: u32 = 2_000;

impl World<'_> {
    /// Hands the node's answers to the clients.
    pub(crate) fn take_answers(&mut self, at: Replica, limit: usize) -> Result<usize, Violation> {
        let Some(process) = &mut self.nodes[at].process else {
            return Ok(0);
        };
        let mut answers = process.answers.take();
        let taken = process.queue.drain(limit, |answer| {
            let outcome = answer.result.map(|index| Reply {
                index,
                bytes: answer.reply.to_vec(),
            });
            answers.push((answer.tag, outcome));
        });
        let leads = self.nodes[at].seen.role.0 == Role::Leader;
        let count = answers.len();
        for (op, outcome) in answers {
            trace!(self, at => "answers operation {op}: {outcome:?}");
            let read_elsewhere = outcome.is_ok() && !leads;
            match self.groups[at.group].clients.answered(op, outcome)? {
                Outcome::Done if read_elsewhere => self.counts.add("answer: from a follower"),
                Outcome::Done => self.counts.add("answer: from a leader"),
                Outcome::Refused(why) => self.counts.add(why),
                Outcome::Unknown => self.counts.add("answer: unknown"),
            }
        }
        if count > 0 {
            self.check_reference(at.group)?;
        }
        if leads && count > 0 {
            self.probe_deposed_leader(at)?;
        }
        Ok(taken.max(count))
    }

    /// The clients of a group send what is due.
    pub(crate) fn on_client_time(&mut self, group: usize) -> CheckResult {
        let clients = &mut self.groups[group].clients;
        let count = clients.due(self.now_us, &self.plan);
        let host = clients.pick_node(self.hosts.len());
        let at = Replica { group, host };
        if !self.runs(at) {
            return Ok(());
        }
        if count < 2 {
            return (0..count).try_for_each(|_| self.start_operation(at));
        }
        self.groups[group].clients.gather_commands();
        for _ in 0..count {
            self.start_operation(at)?;
        }
        let process = self.nodes[at].running();
        for outcome in self.groups[group].clients.propose_gathered(process)? {
            self.count_refusal(outcome);
        }
        Ok(())
    }

    /// `newer` leads and has just committed or answered something. If an older leader has not
    /// stepped down yet, writes through the new one and reads from the old one: a stale answer
    /// would violate linearizability.
    pub(crate) fn probe_deposed_leader(&mut self, newer: Replica) -> CheckResult {
        let (role, term) = self.nodes[newer].seen.role;
        let older = self.find(newer.group, |at, node| {
            self.runs(at) && node.seen.role.0 == Role::Leader && node.seen.role.1 < term
        });
        let Some(older) = older.filter(|_| role == Role::Leader && !self.fault_free) else {
            return Ok(());
        };
        let group = &mut self.groups[newer.group];
        let probes = group.probes.entry(term).or_default();
        if group.clients.open() > self.plan.max_open || *probes == MAX_PROBES_PER_TERM {
            return Ok(());
        }
        *probes += 1;
        self.counts.add("path: read sent to a deposed leader");
        if self.runs(newer) {
            self.start_operation_of(newer, OperationKind::Write)?;
        }
        self.start_operation_of(older, OperationKind::Read)
    }

    pub(crate) fn start_operation(&mut self, at: Replica) -> CheckResult {
        self.start_operation_of(at, OperationKind::Any)
    }

    fn start_operation_of(&mut self, at: Replica, kind: OperationKind) -> CheckResult {
        self.schedule(at, Task::Consensus.bit() | Task::Apply.bit());
        let process = self.nodes[at].running();
        let own_us = process.clock.now_us();
        let has_lease = process.core().lease_index(own_us).is_some();
        let clients = &mut self.groups[at.group].clients;
        let outcome = clients.start(at.host, process, &self.plan, kind);
        if has_lease && clients.last_was_lease_read() {
            self.counts.add("path: lease read under a valid lease");
        }
        if let Some(outcome) = outcome {
            self.count_refusal(outcome);
        }
        let count = self.groups[at.group].clients.operation_count();
        trace!(self, at => "receives operation {}", count - 1);
        Ok(())
    }

    fn count_refusal(&mut self, outcome: Outcome) {
        let Outcome::Refused(why) = outcome else {
            unreachable!("only refusals are known at once");
        };
        self.counts.add(why);
        if why == operation::name(&ProposeError::Busy.into()) {
            self.counts.add("path: request refused as busy");
        }
    }
}
