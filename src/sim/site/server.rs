//! The configuration and the directory of each server of a site, which the operator changes. The
//! running server is in `sim/server.rs`.

use std::sync::Arc;

use storage::simulated::memory::{self, Loss};
use storage::{HistoryId, Incarnation, Membership, Memory, StorageError};

use crate::config::Config;
use crate::error::Fault;
use crate::flow::network;
use crate::flow::network::multiplexer::OpenGroups;
use crate::node::backup::term_step;
use crate::runtime::group::member_start::HostCluster;
use crate::session::{SessionLimits, Sessions};
use crate::sim::invariants::seen::SeenNode;
use crate::sim::invariants::standstill::Spins;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::node::clock::{NodeClock, TRUE_RATE};
use crate::sim::node::task::{ALL_TASKS, Task};
use crate::sim::node::{Process, StartFailure, disk};
use crate::sim::server::{NodeSetup, ServerSetup, SimServer};
use crate::sim::site::ledger::{Ledger, State, States};
use crate::sim::site::{MAX_SLOW_START_US, Site, names};
use crate::sim::world::trace;
use crate::state_machine::StateMachine;
use crate::types::{Member, NodeId};

/// The promises of a directory: its term and its last entry.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Position {
    pub(super) term: u64,
    /// Term and index of the last entry.
    pub(super) entry: (u64, u64),
}

/// A volume with a data directory, and what the checks know of its content.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    pub(super) disk: Memory,
    /// The values that the file `host` would record: the cluster, and whether that has a name.
    /// `None`: the directory is empty.
    pub(super) host: Option<(u64, bool)>,
    pub(super) incarnation: Incarnation,
    /// When the directory first ran.
    pub(super) first_run_us: u64,
    /// The history of which the directory's node has applied something last.
    pub(super) history: Option<usize>,
    /// The history of which it has applied something first.
    pub(super) first_history: Option<usize>,
    /// The last history in which Raft's invariants were checked for its log, and what they saw.
    pub(super) checked: Option<usize>,
    pub(super) seen: SeenNode,
    /// The highest count of a state that it has had.
    pub(super) applied: u64,
    /// A rollback may have undone its states after this count.
    pub(super) safe_count: u64,
    /// The directory is the volume of its server, which runs with another directory because it is
    /// not mounted.
    pub(super) is_unmounted: bool,
    /// The directory's first start has `GroupConfig::rejoin_with_empty_dir`.
    pub(super) rejoins: bool,
    /// The fields `durable`, `written` and `members` are as of [`Server::look`], or of the restore.
    pub(super) durable: Position,
    pub(super) written: Position,
    pub(super) members: Arc<Membership>,
    /// The list of the last start.
    pub(super) list: Option<Vec<Member>>,
    /// The lists that have differed from the one before, each with the time at which it has stopped
    /// to ask for a change.
    pub(super) desired_lists: Vec<(Vec<Member>, u64)>,
    /// The lists of the earlier starts, each with the time at which it was replaced.
    pub(super) earlier_lists: Vec<(Vec<Member>, u64)>,
}

impl Directory {
    pub(super) fn empty(seed: u64) -> Self {
        Self {
            disk: Memory::new(seed),
            host: None,
            incarnation: Incarnation::NONE,
            first_run_us: u64::MAX,
            history: None,
            first_history: None,
            checked: None,
            seen: SeenNode::default(),
            applied: 0,
            safe_count: u64::MAX,
            is_unmounted: false,
            rejoins: false,
            durable: Position::default(),
            written: Position::default(),
            members: Arc::default(),
            list: None,
            desired_lists: Vec::new(),
            earlier_lists: Vec::new(),
        }
    }
}

pub(super) struct Running {
    pub(super) process: Process,
    server: SimServer,
    pub(super) states: States,
    /// The version of the members that the checks have seen.
    pub(super) members_version: u64,
    pub(super) is_excluded: bool,
    /// An earlier process has stored the exclusion.
    pub(super) was_excluded_before: bool,
    /// Bits of the tasks that may have work. None: it sleeps until `wake_us` at the latest.
    pub(super) runnable: u16,
    pub(super) wake_us: u64,
    pub(super) spins: Spins,
    /// The checks of Raft's invariants have read the log of this process.
    pub(super) is_followed: bool,
}

impl Running {
    pub(super) fn deadline_us(&self) -> u64 {
        self.process.deadline_us().min(self.server.deadline_us())
    }

    /// The id of its history. The network stage is the last to learn the one that was drawn.
    pub(super) fn history_id(&self) -> HistoryId {
        let history = self.process.stages.network.announcement().history;
        if history.is_tentative {
            self.process.shared.report.members.get().history
        } else {
            history.id
        }
    }
}

pub(super) struct Server {
    pub(super) id: NodeId,
    pub(super) address: String,
    /// The name of its cluster; empty without one.
    pub(super) cluster: String,
    /// Empty: it is to join.
    pub(super) list: Vec<Member>,
    pub(super) dir: Directory,
    /// Earlier volumes, and copies of them.
    pub(super) copies: Vec<Directory>,
    pub(super) running: Option<Running>,
    /// The last state of its state machine.
    pub(super) state: State,
    /// While it is down: when it starts. `u64::MAX`: when the operator starts it.
    pub(super) start_us: u64,
    /// The power will fail during an operation of its disk.
    pub(super) is_armed: bool,
    /// When it last ran with a directory that had no history with a client's write.
    pub(super) ran_without_data_us: Option<u64>,
}

impl Server {
    /// Whether it runs, or will by itself.
    pub(super) fn is_on(&self) -> bool {
        self.running.is_some() || self.start_us != u64::MAX
    }

    /// The process of a server that runs.
    pub(super) fn process(&self) -> &Process {
        &self.running.as_ref().expect("it runs").process
    }

    pub(super) fn line(&self) -> Member {
        Member::voter(self.id, &self.address)
    }

    /// Brings up to date what the checks know of the directory.
    pub(super) fn look(&mut self) {
        let Some(Running { process, .. }) = &self.running else {
            return;
        };
        let (core, durable) = (process.core(), process.durable_state());
        let position = |term, index| Position {
            term,
            entry: (core.term_upto(index), index),
        };
        self.dir.durable = position(durable.vote.term, durable.durable.min(core.last_index()));
        self.dir.written = position(core.term(), core.last_index());
        self.dir.members = process.shared.report.members.get();
    }
}

/// The only group of a server.
struct OnlyGroup<'a>(&'a mut network::Network);

impl OpenGroups for OnlyGroup<'_> {
    fn ids(&self) -> Vec<u32> {
        vec![0]
    }

    fn with<T>(&mut self, _: u32, run: impl FnOnce(&mut network::Network) -> T) -> Option<T> {
        Some(run(self.0))
    }

    fn poll_next(&mut self, _: u32) {}
}

impl Site<'_> {
    /// The configuration of a server, with limits that differ from start to start.
    pub(super) fn config_of(&mut self, at: usize) -> Config {
        let (server, mut config) = (&self.servers[at], self.plan.config.clone());
        config.host.id = server.id;
        config.host.addr.clone_from(&server.address);
        config.host.cluster.clone_from(&server.cluster);
        config.group.members.clone_from(&server.list);
        config.group.follow_list = self.plan.follows;
        config.group.rejoin_with_empty_dir =
            server.dir.rejoins && server.dir.host.is_none() && server.list.len() > 2;
        config.group.max_entry_bytes = self.rng.pick(&[1 << 10, 8 << 10]);
        config
    }

    /// Why a server does not start with its list.
    fn refusal(&self, at: usize, config: &Config) -> Option<String> {
        let server = &self.servers[at];
        if let Err(error) = config.group.check(server.id) {
            return Some(error.to_string());
        }
        if server.list.is_empty() {
            let is_unknown = server.cluster.is_empty() && server.dir.host.is_none();
            return is_unknown.then(|| "it joins, and knows no cluster".into());
        }
        let is_own = |line: &Member| (line.id, &line.addr) == (server.id, &server.address);
        (!server.list.iter().any(is_own)).then(|| "it cannot listen on its line".into())
    }

    /// Starts the process of a server, unless its list is refused.
    pub(super) fn start(&mut self, at: usize) -> CheckResult {
        let config = self.config_of(at);
        self.servers[at].start_us = u64::MAX;
        if let Some(refusal) = self.refusal(at, &config) {
            trace!(self, "s{at} does not start: {refusal}");
            self.counts.add("path: list refused at the start");
            self.counts.add_occasion(names::NODE_STARTS, true);
            return Ok(());
        }
        let dir = &mut self.servers[at].dir;
        if let Some(history) = dir.history.filter(|_| dir.safe_count < u64::MAX) {
            let safe_count = std::mem::replace(&mut dir.safe_count, u64::MAX);
            self.roll_back(history, safe_count, "exempt: history rolled back");
        }
        let server = &mut self.servers[at];
        if let Some((cluster, _)) = server.dir.host
            && !self.is_calm
            && self.rng.chance(100_000)
        {
            trace!(self, "s{at} listens, and takes long to read its log");
            self.counts.add("fault: slow start");
            let id = server.id;
            self.network
                .state()
                .listen(at, id, &server.address, cluster);
            server.start_us = self.now_us + self.rng.below(MAX_SLOW_START_US);
            return Ok(());
        }
        if !self.is_calm && !self.servers[at].is_armed {
            let copied = disk::copy_journal(&self.servers[at].dir.disk, self.rng.chance(250_000));
            let has_returned = copied.expect("no fault is armed");
            self.counts
                .add_many("operator: an old journal returns", has_returned.into());
        }
        if !self.is_calm && self.plan.has_faults && self.rng.chance(50_000) {
            self.arm(at, 60);
        }
        self.counts
            .add_occasion(names::NODE_STARTS, self.servers[at].is_armed);
        // The wall clock of each server is off by another amount.
        let offset_us = (at as i64 * 7 % 5 - 2) * self.plan.skew_us + at as i64;
        let setup = ServerSetup {
            host: at,
            number: self.number,
            clock: NodeClock::new(self.now_us, TRUE_RATE, offset_us),
            group_count: 1,
            is_driven: false,
        };
        let (started, states) = (SimServer::start(setup, &self.network), States::default());
        let (process, last) = match self.open(at, &started, &config, &states) {
            Ok(started) => started,
            Err(_) if self.servers[at].is_armed => {
                self.note_list(at);
                self.counts.add("path: power cut during recovery");
                return self.cut_power(at);
            }
            Err(error) => return violation(names::NODE_STARTS, format!("s{at}: {error}")),
        };
        let (server, cluster) = (&mut self.servers[at], process.shared.network.cluster());
        let id = server.id;
        self.network
            .state()
            .listen(at, id, &server.address, cluster);
        let was_excluded_before = process.shared.report.exclusion().is_some();
        let running = server.running.insert(Running {
            process,
            server: started,
            states,
            members_version: u64::MAX,
            is_excluded: false,
            was_excluded_before,
            runnable: ALL_TASKS,
            wake_us: u64::MAX,
            spins: Spins::default(),
            is_followed: false,
        });
        running.server.add_node(0, &running.process);
        let group = &mut running.process.stages.network;
        group.tell_member_status(&mut running.server.connections);
        server.dir.incarnation = group.announcement().incarnation;
        let (address, incarnation) = (server.address.clone(), server.dir.incarnation);
        self.directories.insert((at, incarnation));
        server.look();
        let list = super::show(&server.list);
        trace!(
            self,
            "s{at} starts as {id}={address} of {cluster:x}: directory {incarnation:x}, {last} entries, list {list}"
        );
        self.counts.add("node starts");
        self.note_list(at);
        self.observe(at)?;
        self.follow_history(at).map(drop)
    }

    /// Returns the process and the last entry of its log.
    fn open(
        &mut self,
        at: usize,
        server: &SimServer,
        config: &Config,
        states: &States,
    ) -> Result<(Process, u64), StartFailure> {
        let dir = &mut self.servers[at].dir;
        let named = config.host.cluster_id();
        let new = (
            named.unwrap_or(config.unnamed_cluster_id()),
            named.is_some(),
        );
        let (id, is_named) = *dir.host.get_or_insert(new);
        dir.disk.hold_flushes(true);
        let ledger = Ledger::new(states.clone());
        let limits = SessionLimits::DEFAULT.with_sessions(self.rng.pick(&[1, 3, 100]));
        let machine: Box<dyn StateMachine> = if self.plan.has_sessions {
            Box::new(Sessions::new(ledger, limits))
        } else {
            Box::new(ledger)
        };
        let journaled = disk::with_own_journal(&dir.disk, config.host.id.0)?;
        let setup = NodeSetup {
            cluster: HostCluster {
                id,
                is_named,
                is_own: true,
            },
            created_us: server.clock.unix_us(),
            ..NodeSetup::new(config, journaled, machine, self.rng.next())
        };
        match server.open_node(0, setup) {
            // The file `host` follows the identity of the only group (`storage/src/files/host.rs`).
            Err(StartFailure::Storage(StorageError::Foreign {
                kind: "cluster",
                found,
                path,
                ..
            })) if !is_named && path.ends_with("identity") && found != id => {
                dir.host = Some((found, false));
                self.open(at, server, config, states)
            }
            started => started.map(|(process, recovered)| (process, recovered.last_index)),
        }
    }

    /// Polls one task of a server.
    pub(super) fn poll(&mut self, at: usize, task: Task) -> Result<usize, Fault> {
        let running = self.servers[at].running.as_mut().expect("it runs");
        let (process, server) = (&mut running.process, &mut running.server);
        if task != Task::Receive {
            return process.poll(task, &mut server.connections);
        }
        let group = &mut process.stages.network;
        let work = server.receive(&mut OnlyGroup(group), true);
        Ok(work + group.finish()?)
    }

    /// The power of a server will fail within so many operations of its disk.
    pub(super) fn arm(&mut self, at: usize, within: u64) {
        let server = &mut self.servers[at];
        let step = server.dir.disk.steps() + self.rng.below(within);
        server.dir.disk.fail_at(step, memory::Fault::PowerOff);
        server.is_armed = true;
    }

    /// Ends the process of a server, which stays down. Its disk keeps what was written, unless its
    /// power was about to fail.
    pub(super) fn stop(&mut self, at: usize) -> CheckResult {
        if self.servers[at].is_armed {
            self.cut_power(at)?;
        } else {
            self.end(at, false)?;
        }
        self.servers[at].start_us = u64::MAX;
        Ok(())
    }

    /// The server starts again by itself.
    pub(super) fn cut_power(&mut self, at: usize) -> CheckResult {
        let loss = Loss::Random(self.rng.next());
        let left = self.servers[at].dir.disk.power_cut(loss);
        let silently = self.rng.chance(500_000);
        self.end(at, silently)?;
        let server = &mut self.servers[at];
        (server.dir.disk, server.is_armed) = (left, false);
        server.start_us = self.now_us + self.rng.around(200_000);
        Ok(())
    }

    fn end(&mut self, at: usize, silently: bool) -> CheckResult {
        if self.servers[at].running.is_none() {
            // A server whose start is slow, or has failed, is on the network without a node.
            self.network.state().host_ended(at, silently);
            return Ok(());
        }
        self.observe(at)?;
        self.take_answers(at)?;
        self.servers[at].look();
        self.keep_log(at);
        let running = self.servers[at].running.take().expect("it runs");
        running.server.end(silently);
        trace!(self, "s{at} ends");
        Ok(())
    }

    /// Replaces the directory of a stopped server by one that begins with a backup, as
    /// [`restore`](crate::Builder::restore) does with files.
    pub(super) fn restore(
        &mut self,
        at: usize,
        backup: &Backup,
    ) -> Result<Directory, StorageError> {
        let config = self.config_of(at);
        let named = config.host.cluster_id();
        let cluster = named.unwrap_or(config.unnamed_cluster_id());
        let mut dir = Directory::empty(self.rng.next());
        let digest = crate::sim::rng::digest(&backup.state);
        let initial_membership = config.group.membership_from_backup(digest);
        let created_us = NodeClock::new(self.now_us, TRUE_RATE, 0).unix_us();
        let mut options = disk::options(&config, created_us);
        options.initial_membership = Some(initial_membership.clone());
        let id = config.host.id;
        let (mut log, _) = storage::Log::open(dir.disk.clone(), options, cluster, 0, id)?;
        self.note_restore(initial_membership.history);
        dir.members = Arc::new(initial_membership.clone());
        let meta = storage::SnapshotMeta {
            membership: initial_membership,
            ..backup.meta.clone()
        };
        let mut file = log.snapshots().create(&meta)?;
        // `finish` returns the error of the disk.
        let _ = std::io::Write::write_all(&mut file, &backup.state);
        file.finish()?;
        log.reset_to(meta.index, meta.term)?;
        let term = meta.term + term_step(created_us.saturating_sub(meta.time_us));
        log.save_vote(storage::Vote {
            term,
            voted_for: None,
        })?;
        log.start_flush()?;
        log.wait_flush()?;
        log.close()?;
        // The directory belongs to its history before its first start, and so does a copy that is
        // made by then.
        dir.written = Position {
            term,
            entry: (meta.term, meta.index),
        };
        dir.durable = dir.written;
        dir.host = Some((cluster, named.is_some()));
        dir.list = Some(config.group.members);
        Ok(dir)
    }

    /// The newest snapshot of a running server.
    pub(super) fn back_up(&self, at: usize) -> Option<Backup> {
        let process = &self.servers[at].running.as_ref()?.process;
        let snapshots = process.stages.append.log().snapshots();
        let mut reader = snapshots.open(snapshots.newest()?).ok()?;
        let mut state = Vec::new();
        std::io::Read::read_to_end(&mut reader, &mut state).ok()?;
        let meta = reader.meta().clone();
        Some(Backup { meta, state })
    }
}

pub(super) struct Backup {
    meta: storage::SnapshotMeta,
    state: Vec<u8>,
}
