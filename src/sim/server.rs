//! The simulated server, which all simulations share.
//!
//! A *server* is the process of one host, from its start to its end. It has one clock, one set of
//! connections, the wakers of its threads, and a node of each open group. This file starts a server
//! and its nodes, passes the received frames to the nodes, and ends the server.
//!
//! A simulation supplies the disks and the state machines, and decides when each step happens:
//!
//! | file | what it adds |
//! |---|---|
//! | `world/restart.rs` | faults during a start, and the checks of what a restart must preserve |
//! | `site/server.rs` | the lists and directories that the operator changes |
//! | `capacity/server.rs` | the time that disks and state machines take |

use std::sync::Arc;

use ringbuf::Waker;
use storage::Log;
use storage::backend::OnComplete;

use crate::config::Config;
use crate::flow::links::context::{Context, MemberStart};
use crate::flow::links::wakers::Wakers;
use crate::flow::network::multiplexer::OpenGroups;
use crate::request::own_thread::HostNumber;
use crate::runtime::group::Group;
use crate::runtime::group::member_start::{self, HostCluster};
use crate::runtime::group::restore::restore_state;
use crate::runtime::group::rings::RingSizes;
use crate::runtime::group::service;
use crate::sim::connections::SimConnections;
use crate::sim::driver::SimDriver;
use crate::sim::invariants::wakes::Threads;
use crate::sim::network::SimNetwork;
use crate::sim::node::clock::NodeClock;
use crate::sim::node::disk::{self, SimDisk};
use crate::sim::node::{Process, StartFailure, Started};
use crate::sim::nodes::Replica;
use crate::state_machine::{EntryStamp, StateMachine, format_of, forwarding};
use crate::util::clock::Clock;
use crate::util::rate_limit::Budgets;

/// The parameters of a server.
pub(crate) struct ServerSetup {
    /// The position of the host in the network.
    pub(crate) host: usize,
    /// The same number for all servers of a run, because they run on one thread.
    pub(crate) number: HostNumber,
    pub(crate) clock: NodeClock,
    pub(crate) group_count: usize,
    /// One worker polls the stages on the path of an entry, for all groups.
    pub(crate) is_driven: bool,
}

/// The parameters of a node.
pub(crate) struct NodeSetup<'a> {
    pub(crate) config: &'a Config,
    pub(crate) dir: SimDisk,
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) nonce: u64,
    /// The last entry of a state on disk without checkpoints, if the node is to compare that entry
    /// with the log as it does the entry of a checkpoint.
    pub(crate) last_applied: Option<(u64, EntryStamp)>,
    pub(crate) cluster: HostCluster,
    /// The time that a new directory records.
    pub(crate) created_us: u64,
    pub(crate) rings: RingSizes,
    pub(crate) budgets: Arc<Budgets>,
    /// The directory records the machine's service, and refuses another one. The simulator's own
    /// machines need no such check.
    pub(crate) checks_service: bool,
    /// Called when a flush has ended in the journal.
    pub(crate) on_complete: Option<OnComplete>,
    /// Wakes the thread `disk`, if there is one.
    pub(crate) disk: Waker,
    /// Wakes the background stages, if they share one thread.
    pub(crate) background: Option<Waker>,
}

impl<'a> NodeSetup<'a> {
    /// A node of [`disk::CLUSTER`], with the rings and the budgets of its configuration.
    pub(crate) fn new(
        config: &'a Config,
        dir: SimDisk,
        machine: Box<dyn StateMachine>,
        nonce: u64,
    ) -> Self {
        Self {
            config,
            dir,
            machine,
            nonce,
            last_applied: None,
            cluster: disk::CLUSTER,
            created_us: 0,
            rings: RingSizes::of(&config.group),
            budgets: config.host.budgets(),
            checks_service: false,
            on_complete: None,
            disk: Waker::none(),
            background: None,
        }
    }
}

/// A running server. The simulation owns the [`Process`] of each node.
pub(crate) struct SimServer {
    host: usize,
    number: HostNumber,
    network: SimNetwork,
    pub(crate) clock: NodeClock,
    pub(crate) connections: SimConnections,
    pub(crate) threads: Threads,
    /// The worker of a driven server.
    pub(crate) driver: Option<SimDriver>,
}

impl SimServer {
    /// Starts a server without nodes.
    pub(crate) fn start(setup: ServerSetup, network: &SimNetwork) -> Self {
        let ServerSetup { host, clock, .. } = setup;
        network.state().host_started(host);
        Self {
            host,
            number: setup.number,
            network: network.clone(),
            driver: setup.is_driven.then(|| SimDriver::new(clock.clone())),
            clock,
            connections: SimConnections::new(host, network.clone()),
            threads: Threads::new(setup.group_count, setup.is_driven),
        }
    }

    /// Recovers a node from its directory, as a real start does. The node meets no peer before
    /// [`SimServer::add_node`], so the simulation can check the recovery first.
    pub(crate) fn open_node(
        &self,
        group: usize,
        setup: NodeSetup<'_>,
    ) -> Result<Started, StartFailure> {
        let NodeSetup {
            config,
            cluster,
            mut machine,
            ..
        } = setup;
        let reached = forwarding::check(machine.as_ref())?;
        let mut options = disk::options(config, setup.created_us);
        options.on_complete = setup.on_complete;
        if setup.checks_service {
            service::check_name(machine.as_ref())?;
            options.machine = format_of(machine.as_ref());
        }
        let (id, node) = (config.group.id, config.host.id);
        let open = |cluster| Log::open(setup.dir.clone(), options.clone(), cluster, id, node);
        let (log, recovered) = member_start::open_log(config, cluster, open)?;
        if setup.checks_service {
            service::check(config, options.machine, &recovered)?;
        }
        let housekeeping = machine.housekeeping();
        let member = MemberStart::read(config, cluster, &log, &recovered, housekeeping)?;
        let mut state = restore_state(machine.as_mut(), reached, &log, &recovered, config)?;
        if let Some((_, stamp)) = setup.last_applied.filter(|it| it.0 == state.meta.index) {
            match state.gap.as_mut().and_then(Arc::get_mut) {
                Some(gap) => gap.stamp = Some(stamp),
                None => state.meta.time_us = stamp.time_us,
            }
        }
        let mut wakers = self.wakers(group);
        if let Some(waker) = setup.background {
            wakers.limits = waker.clone();
            wakers.background = waker.clone();
            wakers.transfer = waker;
        }
        let reader = log.reader();
        let context = Context {
            config,
            log,
            recovered: &recovered,
            member,
            nonce: setup.nonce,
            wakers,
            host: self.number,
            budgets: setup.budgets,
            clock: Clock::Simulated(self.clock.clone()),
            rejected: Arc::default(),
            allowlist: net::Allowlist::default(),
        };
        let parts = Group::new(context, setup.rings, machine, state);
        let (clock, is_driven) = (self.clock.clone(), self.driver.is_some());
        let process = Process::new(parts, config, reader, clock, setup.disk, is_driven);
        Ok((process, recovered))
    }

    /// Lets an opened node run: the server dials the node's peers, and the driver polls the node.
    pub(crate) fn add_node(&mut self, group: usize, process: &Process) {
        self.connections.open(&process.stages.network);
        if let Some(driver) = &self.driver {
            driver.add(group, &process.shared);
        }
    }

    /// Removes a node that has ended. The nodes of the other groups continue.
    pub(crate) fn remove_node(&mut self, group: usize, config: &Config) {
        self.connections.close(config.group.id);
        self.threads.remove(self.replica(group).number());
        if let Some(driver) = &mut self.driver {
            driver.remove(group);
        }
    }

    /// The wakers of a group's stages.
    pub(crate) fn wakers(&self, group: usize) -> Wakers {
        let of_threads = self.threads.wakers(self.replica(group).number());
        let Some(driver) = &self.driver else {
            return of_threads;
        };
        Wakers {
            consensus: driver.waker(group),
            append: driver.waker(group),
            network: driver.waker(group),
            apply: driver.waker(group),
            reply: driver.waker(group),
            ..of_threads
        }
    }

    /// Passes the frames that have arrived to the nodes, and then exchanges the heartbeats of the
    /// hosts, so that no peer with a waiting frame counts as silent. Returns the amount of work.
    /// `is_running`: the thread of the consensus stages is not descheduled.
    pub(crate) fn receive(&mut self, nodes: &mut impl OpenGroups, is_running: bool) -> usize {
        let (connections, now_us) = (&mut self.connections, self.clock.now_us());
        let received = connections.receive(nodes);
        received + usize::from(connections.exchange_heartbeats(now_us, is_running, nodes))
    }

    /// The true time at which the connections or the driver are polled without any input.
    pub(crate) fn deadline_us(&self) -> u64 {
        self.clock.true_time_of(self.own_deadline_us())
    }

    /// Whether the server's own clock has reached that deadline.
    pub(crate) fn is_due(&self) -> bool {
        self.own_deadline_us() <= self.clock.now_us()
    }

    /// Ends the server. Its peers notice after a short delay, or, if `silently`, only by a timeout.
    ///
    /// Drop the nodes afterwards if they were added to [`SimServer::threads`]: the last handle of a
    /// node waits until no thread has a part of the node.
    pub(crate) fn end(self, silently: bool) {
        self.network.state().host_ended(self.host, silently);
    }

    fn own_deadline_us(&self) -> u64 {
        match &self.driver {
            Some(driver) => driver.wake_us(),
            None => self.connections.deadline_us(),
        }
    }

    fn replica(&self, group: usize) -> Replica {
        let host = self.host;
        Replica { group, host }
    }
}
