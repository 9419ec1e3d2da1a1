//! A site: simulated servers with an operator who makes mistakes. It is the second kind of
//! simulated run, about the life cycle of a cluster (`life_cycle`).
//!
//! The other kind (`world`) has one history in each group, and checks every entry of it. Here there
//! may be several: servers have addresses, lists and volumes, which the operator edits, wipes and
//! replaces. They run the same production stages on the same network.
//!
//! A run is some rounds. In each one the operator makes moves while clients and faults go on. Then
//! the faults pause, and the site is checked. Then, mostly, the operator puts things right.
//!
//! | file | what |
//! |---|---|
//! | `server.rs`, `ledger.rs` | a server, and its state machine |
//! | `clients.rs` | commands and reads |
//! | `moves.rs`, `leftovers.rs`, `advice.rs`, `remedies.rs` | how the operator errs, and puts things right |
//! | `histories.rs`, `checks.rs`, `meetings.rs`, `names.rs` | which histories there are; the checks, and what each one exempts |
//! | `raft.rs` | Raft's invariants, for each history |

mod advice;
mod checks;
mod clients;
mod histories;
mod ledger;
mod leftovers;
mod meetings;
#[cfg(test)]
mod move_tests;
mod moves;
mod names;
mod raft;
mod remedies;
mod server;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use storage::{HistoryId, Incarnation, Membership};

use crate::config::Config;
use crate::request::own_thread::HostNumber;
use crate::sim::counts::Counts;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::logs::term_in;
use crate::sim::invariants::standstill::Standstill;
use crate::sim::invariants::{CheckResult, Violation, promises, violation};
use crate::sim::network::{NetworkConditions, SimNetwork};
use crate::sim::node::task::{ALL_TASKS, CLIENT, RECEIVE, TASKS, Task};
use crate::sim::rng::Rng;
use crate::sim::site::clients::Clients;
use crate::sim::site::histories::History;
use crate::sim::site::ledger::State;
use crate::sim::site::moves::Conduct;
use crate::sim::site::raft::CheckedHistory;
use crate::sim::site::server::{Directory, Server};
use crate::sim::trace::{Listener, Trace};
use crate::sim::world::trace;
use crate::sim::{Options, Report, failure_of};
use crate::types::{Member, NodeId};

/// The servers of the operator's cluster, with the ids 1 and up.
const OWN: usize = 6;
/// The servers of the neighbouring cluster, with the ids 1 and up too.
const BESIDE: usize = 3;
const ELECTION_US: u64 = 150_000;
const MAX_SLOW_START_US: u64 = 1_500_000;
/// `HostConfig::connection_timeout`
const STALL_US: u64 = 600_000;
const DAY_US: i64 = 86_400_000_000;

/// The paths that a long run must have reached.
const PATHS: [&str; 30] = [
    "path: founding checked",
    "path: commit checked",
    "operator: an old machine boots",
    "path: settled majority checked",
    "path: checks resumed after a rollback",
    "operator: a restored member starts late",
    "operator: only some members are restored",
    "path: seats written",
    "path: excluded, members reset elsewhere",
    "operator: an old journal returns",
    "path: list refused at the start",
    "path: wrong node dialed",
    "path: node of another cluster refused",
    "path: node changed its cluster",
    "path: node gave up founding",
    "path: second history founded",
    "path: two histories met",
    "path: members followed a list",
    "path: lost directory replaced",
    "path: excluded, founded over a member",
    "path: excluded, another directory",
    "path: excluded, diverged",
    "path: right without a command",
    "remedy: members reset",
    "remedy: members set",
    "advice: volume mounted",
    "advice: group resumed",
    "advice: excluded directory moved aside",
    "advice: empty node rejoins",
    "advice: voters started as they were",
];

/// The names in [`Counts`] that a long run must have reached.
pub(super) fn expected() -> impl Iterator<Item = &'static str> {
    moves::MOVES.iter().map(|(_, name)| *name).chain(PATHS)
}

/// The parameters that a seed draws for the whole run.
#[derive(Debug)]
struct Plan {
    follows: bool,
    is_named: bool,
    has_sessions: bool,
    has_faults: bool,
    /// Unit of the errors of the wall clocks.
    skew_us: i64,
    flush_us: u64,
    conditions: NetworkConditions,
    config: Config,
}

impl Plan {
    fn draw(rng: &mut Rng) -> Self {
        let mut config = Config::new(NodeId(1), "simulated", Vec::new());
        config.host.connection_timeout = Duration::from_micros(STALL_US);
        let group = &mut config.group;
        group.election_timeout = Duration::from_micros(ELECTION_US);
        group.heartbeat = Some(Duration::from_micros(ELECTION_US / 3));
        group.proposal_timeout = Duration::from_micros(4 * ELECTION_US);
        group.rest_after = rng.pick(&[None, Some(Duration::from_micros(2 * ELECTION_US))]);
        group.snapshot_every_entries = rng.pick(&[None, Some(10), Some(40)]);
        group.trailing_entries = rng.pick(&[0, 100]);
        group.scrub_every = None;
        group.segment_bytes = 64 << 10;
        (group.max_pending, group.propose_ring) = (64, 64);
        (group.max_batch_bytes, group.max_append_bytes) = (4 << 10, 4 << 10);
        (group.max_inflight_messages, group.inline_bytes) = (16, 64);
        group.snapshot_window_bytes = 16 << 10;
        let mut plan = Self {
            follows: rng.chance(750_000),
            is_named: rng.chance(500_000),
            has_sessions: rng.chance(300_000),
            has_faults: rng.chance(700_000),
            skew_us: rng.pick(&[0, 1_000, DAY_US]),
            flush_us: rng.pick(&[100, 3_000]),
            // Like TCP: nothing repeats a member status that gets lost.
            conditions: NetworkConditions {
                delay_us: 20,
                spread_us: rng.pick(&[50, 500, 5_000]),
                spike_ppm: rng.pick(&[0, 0, 500]),
                spike_us: ELECTION_US / 3,
                loss_ppm: 0,
                double_ppm: 0,
                overtake_ppm: 0,
                stall_us: STALL_US,
                queue_frames: rng.pick(&[64, 1024]),
                repeat_ppm: 0,
            },
            config,
        };
        plan.config.group.found_with_all = rng.chance(600_000);
        plan
    }
}

struct Site<'a> {
    plan: Plan,
    now_us: u64,
    steps: u64,
    most_steps: u64,
    standstill: Standstill,
    number: HostNumber,
    /// The operator's own, then those beside them.
    servers: Vec<Server>,
    network: SimNetwork,
    clients: Clients,
    /// In the order in which they have first applied something.
    histories: Vec<History>,
    /// In the order in which their checks of Raft's invariants have begun.
    checked: Vec<CheckedHistory>,
    /// Server and incarnation of every directory that has run.
    directories: BTreeSet<(usize, Incarnation)>,
    /// The incarnations of those whose node has bootstrapped a group.
    initial_members: BTreeSet<Incarnation>,
    /// The incarnations of those whose node has stopped for its digest.
    diverged: BTreeSet<Incarnation>,
    /// By server: the history from which it has answered during the last probe.
    served: Vec<Option<usize>>,
    /// The history ids of the groups that were restored from a backup.
    restored: BTreeSet<HistoryId>,
    /// The addresses that a server of the operator has had, or listed.
    used_addresses: BTreeSet<String>,
    /// The members that an administrator or a reset has chosen, and those that have followed from
    /// them without a changed list.
    administered: Vec<Arc<Membership>>,
    /// The servers that the operator means to be the members.
    wanted: Vec<usize>,
    /// The operator has skipped a command.
    has_skipped: bool,
    /// There are no faults for now.
    is_calm: bool,
    fault_us: u64,
    counts: Counts,
    trace: Trace<'a>,
    rng: Rng,
}

/// Runs one seed.
pub(super) fn run(options: &Options, listener: Option<Listener<'_>>) -> Report {
    let mut site = Site::new(options, listener);
    let failure = failure_of(|| site.run_whole());
    // The end of the steps unwinds the operator's script like a failed check.
    let failure = failure.filter(|_| site.steps < site.most_steps);
    if let Some(failure) = &failure {
        site.trace_servers();
        trace!(site, "FAILED {failure}");
    }
    site.counts.merge(&site.network.state().counts);
    Report {
        seed: options.seed,
        hosts: site.servers.len(),
        groups: 1,
        simulated: Duration::from_micros(site.now_us),
        steps: site.steps,
        operations: site.clients.count(),
        trace_hash: site.trace.hash(),
        counts: site.counts,
        failure,
        tail: site.trace.into_tail(),
        commands: Vec::new(),
    }
}

impl<'a> Site<'a> {
    fn new(options: &Options, listener: Option<Listener<'a>>) -> Self {
        let mut rng = Rng::new(options.seed);
        let plan = Plan::draw(&mut rng.fork());
        let mut counts = Counts::default();
        for check in names::ALL {
            counts.add_check(check);
        }
        let server = |at: usize| Server {
            id: NodeId((at % OWN) as u32 + 1),
            address: format!("s{at}:1"),
            cluster: if plan.is_named { "site" } else { "" }.to_owned(),
            list: Vec::new(),
            dir: Directory::empty(rng.next()),
            copies: Vec::new(),
            running: None,
            state: State::default(),
            start_us: u64::MAX,
            is_armed: false,
            ran_without_data_us: None,
        };
        Self {
            servers: (0..OWN + BESIDE).map(server).collect(),
            network: SimNetwork::new(OWN + BESIDE, plan.conditions.clone(), rng.fork()),
            plan,
            now_us: 0,
            steps: 0,
            standstill: Standstill::default(),
            most_steps: options.steps.unwrap_or(u64::MAX),
            number: HostNumber::next(),
            clients: Clients::default(),
            histories: Vec::new(),
            checked: Vec::new(),
            directories: BTreeSet::new(),
            initial_members: BTreeSet::new(),
            diverged: BTreeSet::new(),
            served: Vec::new(),
            restored: BTreeSet::new(),
            used_addresses: BTreeSet::new(),
            administered: Vec::new(),
            wanted: Vec::new(),
            has_skipped: false,
            is_calm: true,
            fault_us: 0,
            counts,
            trace: Trace::new(listener, 1),
            rng,
        }
    }

    fn run_whole(&mut self) -> CheckResult {
        let Plan {
            follows, is_named, ..
        } = self.plan;
        let with_all = self.plan.config.group.found_with_all;
        trace!(
            self,
            "follow_list: {follows}, named: {is_named}, found_with_all: {with_all}"
        );
        let conduct = self.found()?;
        let needs_no_command = self.count_move(conduct);
        let mut was_right = self.converge(needs_no_command, false)?;
        let rounds = self.rng.between(1, 4);
        for round in 1..=rounds {
            self.is_calm = false;
            let moves = self.rng.pick(&[1, 1, 2, 3]);
            let mut needs_no_command = false;
            for _ in 0..moves {
                let conduct = self.make_move()?;
                needs_no_command = was_right && moves == 1 && self.count_move(conduct);
                self.pause()?;
            }
            was_right = self.converge(needs_no_command, round == rounds)?;
        }
        Ok(())
    }

    /// Counts the only move on a site that was right. Returns whether the site has to become right
    /// again without a command.
    fn count_move(&mut self, conduct: Conduct) -> bool {
        if conduct != Conduct::Mistaken {
            self.counts
                .add_occasion(names::NEEDS_NO_COMMAND, conduct == Conduct::Exempt);
        }
        conduct == Conduct::Proper
    }

    /// Ends the faults, checks the site, and mostly puts it right. Returns whether it is right.
    fn converge(&mut self, needs_no_command: bool, is_last: bool) -> Result<bool, Violation> {
        self.calm_down()?;
        let wrong = self.check_calm_site()?;
        match wrong {
            None if needs_no_command => self.counts.add("path: right without a command"),
            None => {}
            Some(wrong) if needs_no_command => violation(names::NEEDS_NO_COMMAND, wrong)?,
            Some(_) if is_last || self.rng.chance(700_000) => self.put_right()?,
            Some(_) => return Ok(false),
        }
        Ok(true)
    }

    fn calm_down(&mut self) -> CheckResult {
        trace!(self, "faults pause");
        self.is_calm = true;
        self.network.state().partition(0);
        for at in 0..self.servers.len() {
            if self.servers[at].is_armed {
                let is_on = self.servers[at].is_on();
                self.cut_power(at)?;
                self.servers[at].start_us = if is_on { self.now_us } else { u64::MAX };
            }
        }
        Ok(())
    }

    /// The time between two steps of the operator: none, or enough for an election, or for a
    /// bootstrap.
    fn pause(&mut self) -> CheckResult {
        let mean_us = self.rng.pick(&[1_000, 100_000, 400_000, 1_500_000]);
        let pause_us = self.rng.around(mean_us);
        self.run_for(pause_us)
    }

    /// Picks a server with work, and one of its tasks.
    fn pick(&mut self) -> Option<(usize, u16)> {
        let (count, random) = (self.servers.len(), self.rng.next());
        let first = random as u32 as usize % count;
        (first..count).chain(0..first).find_map(|at| {
            let runnable = self.servers[at].running.as_ref()?.runnable;
            let turn = (random >> 60) as u32;
            let first = runnable.rotate_right(turn).trailing_zeros();
            (runnable != 0).then(|| (at, 1 << ((first + turn) % 16)))
        })
    }

    fn step(&mut self, at: usize, bit: u16) -> CheckResult {
        self.steps += 1;
        if self.steps >= self.most_steps {
            return violation("the steps are over", self.steps);
        }
        let task = TASKS.get(bit.trailing_zeros() as usize).copied();
        let polled = task.map(|task| self.poll(at, task));
        if task == Some(Task::Send) {
            self.check_promises(at)?;
        }
        let work = match polled {
            None => self.take_answers(at)?,
            Some(Ok(work)) => work,
            Some(Err(fault)) => return self.on_fault(at, &fault),
        };
        self.standstill.check(self.now_us, work, || match task {
            Some(task) => format!("{task:?} of s{at}"),
            None => format!("the clients of s{at}"),
        })?;
        if work > 0 && task == Some(Task::Send) {
            self.counts.add_occasion(names::PROMISES, false);
        }
        if work > 0 {
            self.count_poll(at);
            self.observe(at)?;
        }
        if let Some(task) = task {
            self.check_raft(at, (task, work))?;
        }
        let running = self.servers[at].running.as_mut().expect("it runs");
        if work == 0 {
            running.runnable &= !bit;
            return match running.runnable {
                0 => self.sleep(at),
                _ => Ok(()),
            };
        }
        running.runnable |= task.map_or(CLIENT, Task::wakes);
        running.spins.reset();
        let event = self.now_us << 24 ^ (work as u64) << 16 ^ u64::from(bit) << 4 ^ at as u64;
        self.trace.note(event);
        Ok(())
    }

    /// Promises hold in any history, and before the first one.
    fn check_promises(&self, at: usize) -> CheckResult {
        let process = self.servers[at].process();
        // The core knows the term of an entry that a snapshot has replaced.
        let of_core = |index| Some(process.core().term_upto(index));
        let term_of = |index| term_in(&process.reader, index).or_else(|| of_core(index));
        promises::check_sent(&self.network, process, term_of)
    }

    /// All tasks were polled without progress: the node sleeps, unless it reports work.
    fn sleep(&mut self, at: usize) -> CheckResult {
        let server = &mut self.servers[at];
        let running = server.running.as_mut().expect("it runs");
        let (deadline_us, process) = (running.deadline_us(), &mut running.process);
        let done_us = || self.now_us + self.rng.around(self.plan.flush_us);
        process.schedule_flush(process.stages.append.flushing(), &server.dir.disk, done_us);
        if process.has_work() {
            running.runnable = ALL_TASKS;
        }
        running.wake_us = deadline_us;
        if running.runnable != 0 || deadline_us <= self.now_us {
            running.spins.count(format_args!("s{at} cannot sleep"))?;
        }
        Ok(())
    }

    fn inject_fault(&mut self) -> CheckResult {
        let at = self.rng.below(self.servers.len() as u64) as usize;
        let name = match (self.rng.below(6), self.servers[at].running.is_some()) {
            (0, _) => {
                let side = self.rng.below(1 << self.servers.len());
                trace!(self, "partition {side:09b}");
                self.network.state().partition(side);
                "fault: partition"
            }
            (1, _) => {
                self.network.state().partition(0);
                "fault: partition ended"
            }
            (_, false) => return Ok(()),
            (2, _) => {
                self.cut_power(at)?;
                "fault: power cut"
            }
            (3, _) => {
                self.arm(at, 20);
                "fault: power cut inside a disk operation"
            }
            _ => {
                self.stop(at)?;
                self.servers[at].start_us = self.now_us + self.rng.around(200_000);
                "fault: crash"
            }
        };
        trace!(self, "{name}");
        self.counts.add(name);
        Ok(())
    }

    /// Writes a line about each server that runs.
    fn trace_servers(&mut self) {
        for at in 0..self.servers.len() {
            let server = &self.servers[at];
            let Some(running) = server.running.as_ref().filter(|_| self.trace.listens()) else {
                continue;
            };
            let (status, history) = (running.process.node.status(), server.dir.history);
            let refusals = status.refusals.iter();
            let refusals = refusals.map(|one| format!("{}: {:.60}", one.peer, one.reason));
            let line = format!(
                "s{at} of {:x}/{:x}, history {history:?}: {} in term {}, applied {} of {}, members {} of entry {}, list {}; healing {}, \
                 removed {}, excluded {:?}, problem {:?}, refusals {:?}",
                status.cluster,
                status.founding,
                status.role,
                status.term,
                status.applied,
                status.last,
                show(&status.members.list),
                status.members.index,
                show(&server.list),
                status.healing,
                status.removed,
                status.excluded.map(|exclusion| exclusion.cause),
                status.list_problem,
                refusals.collect::<Vec<_>>(),
            );
            trace!(self, "{line}");
        }
    }
}

impl EventLoop for Site<'_> {
    fn now_us(&self) -> u64 {
        self.now_us
    }

    fn poll_next(&mut self) -> Result<bool, Violation> {
        let Some((at, bit)) = self.pick() else {
            return Ok(false);
        };
        self.step(at, bit).map(|()| true)
    }

    fn next_us(&self) -> u64 {
        let mut network = self.network.state();
        let others = [network.next_us(), self.clients.next_us, self.fault_us];
        let servers = self.servers.iter().enumerate();
        let servers = servers.map(|(at, server)| match &server.running {
            Some(_) if network.has_input(at) => self.now_us,
            Some(running) => {
                let flush_us = running.process.flush_done_us.unwrap_or(u64::MAX);
                running.wake_us.min(flush_us)
            }
            None => server.start_us,
        });
        servers.chain(others).min().expect("there are some")
    }

    fn advance_to(&mut self, now_us: u64) -> CheckResult {
        self.now_us = now_us;
        let mut network = self.network.state();
        network.tick(now_us);
        network.link_events.clear(); // Only `world` traces these.
        drop(network);
        for at in 0..self.servers.len() {
            let server = &mut self.servers[at];
            let Some(running) = &mut server.running else {
                if server.start_us <= now_us {
                    self.start(at)?;
                }
                continue;
            };
            let process = &mut running.process;
            process.clock.set(now_us);
            if process.release_flush(&server.dir.disk, now_us) {
                running.runnable |= Task::FinishFlush.bit();
            }
            if running.wake_us <= now_us {
                running.runnable = ALL_TASKS;
            } else if self.network.state().has_input(at) {
                running.runnable |= RECEIVE;
            }
        }
        if self.clients.next_us <= now_us {
            self.on_client_time();
        }
        if self.fault_us <= now_us {
            self.fault_us = now_us + self.rng.around(500_000);
            if self.plan.has_faults && !self.is_calm {
                self.inject_fault()?;
            }
        }
        Ok(())
    }
}

/// A list in a line of the trace. A learner has a question mark.
fn show(list: &[Member]) -> String {
    let lines = list.iter().map(|line| {
        let mark = if line.votes { "" } else { "?" };
        format!("{}={}{mark}", line.id, line.addr)
    });
    format!("[{}]", lines.collect::<Vec<_>>().join(" "))
}
