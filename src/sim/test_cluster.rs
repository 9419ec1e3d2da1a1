//! A cluster that a test controls: production nodes with a simulated network, disks and clocks, and
//! no faults but those that the test makes.

mod final_states;
mod upgrades;

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use storage::simulated::memory::Loss;

use crate::builder::{Builder, Group};
use crate::error::ChangeError;
use crate::flow::links::shared::Stop;
use crate::node::Node;
use crate::request::own_thread::{Current, Entered};
use crate::sim::MAX_GROUPS;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::Violation;
use crate::sim::nodes::Replica;
use crate::sim::plan::{RunPlan, Workload};
use crate::sim::rng::Rng;
use crate::sim::service::MachineSource;
use crate::sim::tasks::{JoinHandle, Tasks, Time, Woken};
use crate::sim::world::World;
use crate::sim::world::restart::ProcessEnd;
use crate::state_machine::StateMachine;
use crate::status::Role;
use crate::types::{Member, NodeId};
use crate::util::clock::micros;

/// The most nodes, including those that were removed.
const MAX_NODES: usize = 9;

/// How long a future may take, in simulated time.
const LONGEST_WAIT: Duration = Duration::from_secs(600);

/// A cluster in one thread, for fast and repeatable tests of a whole service.
///
/// The nodes are those of [`Node::builder`], with their own log and all of their stages. Only the
/// network, the disks and the clocks are simulated, so a test opens no port and no file, and a
/// minute passes at once. Time passes only in [`block_on`](Self::block_on),
/// [`run_for`](Self::run_for) and the other methods that say so. The same seed gives the same run.
///
/// ```
/// # use std::io;
/// # use ringraft::{Batch, StateMachine};
/// # #[derive(Default)]
/// # struct Sum(u64);
/// # impl StateMachine for Sum {
/// #     fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
/// #         while let Some((entry, reply)) = batch.next() {
/// #             self.0 += entry.command.len() as u64;
/// #             reply.push(self.0 as u8);
/// #         }
/// #         Ok(())
/// #     }
/// #     fn query(&self, _: &[u8], reply: &mut Vec<u8>) { reply.push(self.0 as u8) }
/// # }
/// use ringraft::Consistency;
/// use ringraft::sim::TestCluster;
///
/// let mut cluster = TestCluster::new(1, 3, Sum::default); // Seed 1, three nodes.
/// let first = cluster.leader();
/// let reply = cluster.block_on(cluster.node(first).propose(b"abc")?)?;
/// assert_eq!(reply.bytes, [3]);
///
/// cluster.kill(first);
/// let second = cluster.leader();
/// let next = cluster.node(second);
/// let read = cluster.block_on(next.read(b"", Consistency::Linearizable)?)?;
/// assert_eq!(read.bytes, [3]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Await each request: a call that blocks, such as [`Pending::wait`](crate::Pending::wait), would
/// wait for ever on the thread that runs the nodes, and returns an error that says so.
///
/// Async code runs in the same simulated time: sessions with their limits and leases, the tasks of
/// [`spawn`](Self::spawn), and the sleeps of [`time`](Self::time). The timers and sockets of a
/// runtime do not, so pass your code a function with which it sleeps.
///
/// The states of a typed service, or of another machine that
/// [captures its digests](StateMachine::capture_digest), are compared while the test runs, and once
/// more when the cluster is dropped. So the test fails if the state depends on a clock or on the
/// order of a `HashSet`, or if its clones share a lock.
///
/// # Panics
/// Each method that lets time pass panics if a node fails, for example because its state machine
/// does, or if one of the simulator's checks does. Only the failure of a node that
/// [runs another release](Self::restart_with) is a value.
pub struct TestCluster {
    /// Dropped first, since they may have handles of the nodes.
    tasks: Tasks,
    pub(super) world: World<'static>,
    /// By node: whether it is cut off from the others.
    is_cut: Vec<bool>,
    /// The ids of sender and receiver.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    _own_thread: Entered,
    /// Keeps the cluster on the thread that it has marked.
    _not_send: PhantomData<*const ()>,
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TestCluster, {:?} after its begin", self.elapsed())
    }
}

impl TestCluster {
    /// Starts `nodes` nodes, with the ids 1, 2 and so on, and waits for a leader.
    ///
    /// # Panics
    /// If `nodes` is not between 1 and 9.
    pub fn new<M: StateMachine>(
        seed: u64,
        nodes: usize,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Self {
        Self::configured(seed, nodes, machine, |node| node)
    }

    /// As [`new`](Self::new), with the options that `options` adds to a [`Builder`]. Pass the
    /// function that your program uses:
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use ringraft::machine::Election;
    /// # use ringraft::sim::TestCluster;
    /// # fn machine() -> Election { Election::new(|_| (), |_| ()) }
    /// # use ringraft::{Builder, Member, Node, NodeId, error::StartError};
    /// fn options(node: Builder) -> Builder {
    ///     node.cluster("jobs").election_only().election_timeout(Duration::from_secs(8))
    /// }
    ///
    /// fn start(id: NodeId, members: Vec<Member>) -> Result<Node, StartError> {
    ///     options(Node::builder(id, "/var/lib/jobs", members)).start(machine())
    /// }
    ///
    /// let mut cluster = TestCluster::configured(1, 3, machine, options);
    /// let (first, before) = (cluster.leader(), cluster.elapsed());
    /// cluster.disconnect(first);
    /// assert_ne!(cluster.leader(), first);
    /// assert!(cluster.elapsed() - before > Duration::from_secs(4));
    /// ```
    ///
    /// The options of a group apply to every node, with these exceptions:
    ///
    /// - The simulation provides the hosts and their disks. So the options of a host have no
    ///   effect, and neither have `generation`, `renumber`, the options of a backup, and the
    ///   environment variables.
    /// - The default of [`segment_bytes`](Builder::segment_bytes) is 4 MiB, or more if
    ///   `max_entry_bytes` needs more.
    ///
    /// # Panics
    /// If `nodes` is not between 1 and 9, or an option is not valid.
    pub fn configured<M: StateMachine>(
        seed: u64,
        nodes: usize,
        machine: impl Fn() -> M + Send + Sync + 'static,
        options: impl FnOnce(Builder) -> Builder,
    ) -> Self {
        Self::start(seed, nodes, 1, move |_| machine(), options)
    }

    /// As [`configured`](Self::configured), with a member of each of `groups` groups on every node,
    /// as on a [`Host`](crate::Host). The groups are numbered from 0, and `machine` gets that
    /// number. Methods without a group mean group 0, and faults hit all groups of a node.
    ///
    /// `options` gets a builder like that of [`Host::group`](crate::Host::group), and its result
    /// applies to all groups:
    ///
    /// ```
    /// # use ringraft::machine::Election;
    /// # use ringraft::sim::TestCluster;
    /// # fn machine() -> Election { Election::new(|_| (), |_| ()) }
    /// # use ringraft::{Builder, Host, Member, Node, error::StartError, options::Group};
    /// fn options(group: Builder<Group>) -> Builder<Group> {
    ///     group.election_only().follow_list(true)
    /// }
    ///
    /// fn open(host: &Host, id: u32, members: Vec<Member>) -> Result<Node, StartError> {
    ///     options(host.group(id, members)).start(machine())
    /// }
    ///
    /// let mut cluster = TestCluster::with_groups(1, 3, 4, |_| machine(), options);
    /// let first = cluster.leader_of(2);
    /// cluster.kill(first);
    /// assert_ne!(cluster.leader_of(2), first);
    /// ```
    ///
    /// # Panics
    /// As `configured`, and if `groups` is not between 1 and [`MAX_GROUPS`].
    pub fn with_groups<M: StateMachine>(
        seed: u64,
        nodes: usize,
        groups: usize,
        machine: impl Fn(usize) -> M + Send + Sync + 'static,
        options: impl FnOnce(Builder<Group>) -> Builder<Group>,
    ) -> Self {
        Self::start(seed, nodes, groups, machine, options)
    }

    fn start<M: StateMachine, T>(
        seed: u64,
        nodes: usize,
        groups: usize,
        machine: impl Fn(usize) -> M + Send + Sync + 'static,
        options: impl FnOnce(Builder<T>) -> Builder<T>,
    ) -> Self {
        let mut cluster = Self::prepare(seed, nodes, groups, machine, options);
        (0..groups).for_each(|group| _ = cluster.leader_of(group));
        cluster
    }

    /// A cluster in which no time has passed, so no node has started.
    pub(super) fn prepare<M: StateMachine, T>(
        seed: u64,
        nodes: usize,
        groups: usize,
        machine: impl Fn(usize) -> M + Send + Sync + 'static,
        options: impl FnOnce(Builder<T>) -> Builder<T>,
    ) -> Self {
        assert!(
            (1..=MAX_NODES).contains(&nodes),
            "{nodes} nodes: 1 to {MAX_NODES} are possible"
        );
        assert!(
            (1..=MAX_GROUPS).contains(&groups),
            "{groups} groups: 1 to {MAX_GROUPS} are possible"
        );
        let machine = Arc::new(machine);
        let workload = |group| {
            let machine = machine.clone();
            Workload {
                embedded: Some(MachineSource(Arc::new(move || Box::new(machine(group))))),
                ..Workload::default()
            }
        };
        let mut plan = RunPlan::undisturbed(nodes, (0..groups).map(workload).collect(), options);
        plan.hosts = MAX_NODES;
        let mut world = World::of(plan, &mut Rng::new(seed), None);
        world.fault_free = true;
        Self {
            _own_thread: Current::of(world.number, true).enter(),
            tasks: Tasks::default(),
            world,
            is_cut: vec![false; nodes],
            cut_links: BTreeSet::new(),
            _not_send: PhantomData,
        }
    }

    /// The node with this id.
    ///
    /// # Panics
    /// If it does not run now.
    pub fn node(&self, id: NodeId) -> Node {
        self.node_of(0, id)
    }

    /// The member of a group on the node with this id.
    ///
    /// # Panics
    /// If it does not run now, or there is no such group.
    pub fn node_of(&self, group: usize, id: NodeId) -> Node {
        self.check_group(group);
        let at = Replica {
            group,
            ..self.replica(id)
        };
        self.check_no_failure(at);
        let process = self.world.nodes[at].process.as_ref();
        let process = process.unwrap_or_else(|| panic!("node {id} does not run"));
        process.node.with_framing(false)
    }

    fn check_group(&self, group: usize) {
        let count = self.world.groups.len();
        assert!(
            group < count,
            "there is no group {group}: they are 0 to {}",
            count - 1
        );
    }

    /// The node that leads. Time passes until a majority of the voters follows one that is
    /// connected.
    pub fn leader(&mut self) -> NodeId {
        self.leader_of(0)
    }

    /// As [`leader`](Self::leader), for one of several groups.
    pub fn leader_of(&mut self, group: usize) -> NodeId {
        self.check_group(group);
        let (is_cut, cut_links) = (self.is_cut.clone(), self.cut_links.clone());
        self.until("a majority follows a leader", |world| {
            let connected = |id: NodeId| {
                let at = Replica::of(group, id);
                world.nodes[at]
                    .process
                    .as_ref()
                    .filter(|_| !is_cut[at.host])
            };
            let leads = |id: &NodeId| {
                let role = world.nodes[Replica::of(group, *id)].seen.role.0;
                let Some(process) = connected(*id).filter(|_| role == Role::Leader) else {
                    return false;
                };
                let follows = |&&voter: &&NodeId| {
                    let is_linked =
                        !cut_links.contains(&(*id, voter)) && !cut_links.contains(&(voter, *id));
                    is_linked && connected(voter).and_then(|it| it.shared.leader()) == Some(*id)
                };
                let voters = &process.core().membership().1.voters;
                let has_voter_records = !process.shared.life_cycle.flags().is_tentative;
                has_voter_records && 2 * voters.iter().filter(follows).count() > voters.len()
            };
            (1..=is_cut.len() as u32).map(NodeId).find(leads)
        })
    }

    /// Starts a node with the next id and an empty disk, and makes it a voter of each group. Time
    /// passes until it is one.
    ///
    /// # Panics
    /// If the cluster has had nine nodes.
    pub fn add_node(&mut self) -> NodeId {
        assert!(
            self.is_cut.len() < MAX_NODES,
            "a cluster can have {MAX_NODES} nodes in all"
        );
        self.is_cut.push(false);
        self.apply_cuts();
        let id = NodeId(self.is_cut.len() as u32);
        self.restart(id);
        for votes in [false, true] {
            self.change_members(|members| {
                members.retain(|member| member.id != id);
                members.push(Member {
                    votes,
                    ..Member::voter(id, format!("sim:{id}"))
                });
            });
        }
        id
    }

    /// Removes a node from the members of each group, and then ends its process. Time passes
    /// meanwhile.
    ///
    /// # Panics
    /// If it is the last voter.
    pub fn remove_node(&mut self, id: NodeId) {
        self.replica(id);
        self.change_members(|members| members.retain(|member| member.id != id));
        self.kill(id);
    }

    /// Makes the same change in each group, and tries again until it is committed.
    fn change_members(&mut self, change: impl Fn(&mut Vec<Member>)) {
        let last = self.elapsed() + LONGEST_WAIT;
        for group in 0..self.world.groups.len() {
            loop {
                let leader = self.leader_of(group);
                let node = self.node_of(group, leader);
                let mut members = node.members();
                change(&mut members.list);
                let pending = node.change_members(&members.list, members.index);
                match pending.and_then(|pending| self.block_on(pending)) {
                    Ok(_) => break,
                    Err(error)
                        if matches!(error, ChangeError::Invalid(_)) || self.elapsed() > last =>
                    {
                        panic!("the members of group {group} cannot be changed: {error}")
                    }
                    Err(_) => self.run_for(Duration::from_millis(50)),
                }
            }
        }
    }

    /// Lets time pass until the future is ready, and returns its result. It passes only while the
    /// future waits, so a loop of stale reads never sees a later state.
    ///
    /// # Panics
    /// If it takes more than ten minutes of simulated time.
    pub fn block_on<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        let woken = Woken::new();
        let waker = Waker::from(woken.clone());
        self.until("the future is ready", |world| {
            if !woken.take() {
                return None;
            }
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            world.notice_requests(); // It may have made some.
            match polled {
                Poll::Ready(output) => Some(output),
                Poll::Pending => None,
            }
        })
    }

    /// Lets this time pass.
    pub fn run_for(&mut self, time: Duration) {
        let until_us = self.world.now_us + time.as_micros() as u64;
        self.world.notice_requests();
        while !self.turn(until_us) {}
    }

    /// Starts a task, which runs whenever time passes. Tasks that are ready together run in the
    /// order of their starts. Dropping the handle does not end the task.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use ringraft::machine::Election;
    /// # use ringraft::sim::TestCluster;
    /// # let mut cluster = TestCluster::new(1, 1, || Election::new(|_| (), |_| ()));
    /// let (time, begin) = (cluster.time(), cluster.elapsed());
    /// let task = cluster.spawn(async move {
    ///     time.sleep(Duration::from_secs(60)).await;
    ///     time.elapsed()
    /// });
    /// assert_eq!(cluster.block_on(task), Some(begin + Duration::from_secs(60)));
    /// ```
    pub fn spawn<T: 'static>(&mut self, task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        self.tasks.spawn(None, task)
    }

    /// As [`spawn`](Self::spawn), for a task in the process of a node: it stands still while that
    /// is [paused](Self::pause), and is dropped when it ends.
    ///
    /// # Panics
    /// If the node does not run now.
    pub fn spawn_on<T: 'static>(
        &mut self,
        id: NodeId,
        task: impl Future<Output = T> + 'static,
    ) -> JoinHandle<T> {
        let host = self.running_host(id);
        self.tasks.spawn(Some(host), task)
    }

    /// The simulated clock, for tasks.
    pub fn time(&self) -> Time {
        self.tasks.time()
    }

    /// Stops the process of a node for the next `time`, as `SIGSTOP` does. Its clocks go on. No
    /// time passes in this call.
    ///
    /// # Panics
    /// If the node does not run now.
    pub fn pause(&mut self, id: NodeId, time: Duration) {
        let host = self.running_host(id);
        let until_us = self.world.now_us.saturating_add(micros(time));
        self.world.hosts[host].paused_until_us = Some(until_us);
        self.world.network.state().set_paused(host, true);
    }

    fn running_host(&self, id: NodeId) -> usize {
        let host = self.replica(id).host;
        let runs = self.world.hosts[host].process.is_some();
        assert!(runs, "node {id} does not run");
        host
    }

    /// Simulated time since the cluster was made.
    pub fn elapsed(&self) -> Duration {
        Duration::from_micros(self.world.now_us)
    }

    /// Ends the process of a node at once. Its disk keeps what was written.
    pub fn kill(&mut self, id: NodeId) {
        self.end(id, ProcessEnd::Killed);
    }

    /// Turns a node's machine off. Its disk keeps what was flushed.
    pub fn power_off(&mut self, id: NodeId) {
        self.end(id, ProcessEnd::PowerCut(Loss::All));
    }

    fn end(&mut self, id: NodeId, how: ProcessEnd) {
        let at = self.replica(id);
        let nodes = self.world.nodes.on_host(at.host).iter();
        let ended =
            Vec::from_iter(nodes.filter_map(|it| Some(it.process.as_ref()?.shared.clone())));
        sound(self.world.end_host(at.host, how));
        for at in self.world.nodes.replicas(at.host) {
            self.world.nodes[at].start_us = u64::MAX;
        }
        self.tasks.end_host(at.host);
        // The test may keep a subscription of the node, which would wait forever.
        for shared in ended {
            shared.request_stop(Stop::Now);
        }
    }

    /// Starts a node again, with what its disk has and with the release that it had. Time passes
    /// until it runs.
    pub fn restart(&mut self, id: NodeId) {
        let host = self.replica(id).host;
        self.start_host(host);
        for at in self.world.nodes.replicas(host) {
            self.check_no_failure(at);
        }
    }

    /// Lets time pass until each group on a node runs, or has failed with its release.
    fn start_host(&mut self, host: usize) {
        for at in self.world.nodes.replicas(host) {
            self.check_no_failure(at);
            self.world.nodes[at].start_us = self.world.now_us;
            self.until("the node runs", |world| {
                let node = &world.nodes[at];
                (node.process.is_some() || node.failure().is_some()).then_some(())
            });
        }
    }

    /// Cuts a node off from the others.
    pub fn disconnect(&mut self, id: NodeId) {
        self.cut(id, true);
    }

    /// Connects a node with the others again.
    pub fn reconnect(&mut self, id: NodeId) {
        self.cut(id, false);
    }

    /// Cuts the link between two nodes. Both still reach the others.
    pub fn cut_link(&mut self, a: NodeId, b: NodeId) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Blocks what one node sends to another.
    ///
    /// # Panics
    /// If both are the same.
    pub fn cut_one_way(&mut self, from: NodeId, to: NodeId) {
        assert_ne!(from, to, "a link has two nodes");
        self.cut_links
            .insert((self.replica(from).id(), self.replica(to).id()));
        self.apply_cuts();
    }

    /// Restores the link between two nodes, in both directions. A node that is
    /// [disconnected](Self::disconnect) stays so.
    pub fn restore_link(&mut self, a: NodeId, b: NodeId) {
        let (a, b) = (self.replica(a).id(), self.replica(b).id());
        self.cut_links
            .retain(|link| *link != (a, b) && *link != (b, a));
        self.apply_cuts();
    }

    fn cut(&mut self, id: NodeId, is_cut: bool) {
        let host = self.replica(id).host;
        self.is_cut[host] = is_cut;
        self.apply_cuts();
    }

    fn apply_cuts(&mut self) {
        let mut network = self.world.network.state();
        for (from, from_is_cut) in self.is_cut.iter().enumerate() {
            for (to, to_is_cut) in self.is_cut.iter().enumerate().filter(|(to, _)| *to != from) {
                let is_cut = self
                    .cut_links
                    .contains(&(NodeId(from as u32 + 1), NodeId(to as u32 + 1)));
                network.cut(to, from, is_cut || *from_is_cut || *to_is_cut);
            }
        }
    }

    fn replica(&self, id: NodeId) -> Replica {
        let count = self.is_cut.len();
        let host = (id.0 as usize).wrapping_sub(1);
        assert!(
            host < count,
            "there is no node {id}: the ids are 1 to {count}"
        );
        Replica { group: 0, host }
    }

    /// Lets time pass until `check` has a result.
    fn until<T>(
        &mut self,
        what: &str,
        mut check: impl FnMut(&mut World<'static>) -> Option<T>,
    ) -> T {
        let last_us = self.world.now_us + LONGEST_WAIT.as_micros() as u64;
        loop {
            if let Some(found) = check(&mut self.world) {
                return found;
            }
            let is_over = self.turn(last_us);
            if is_over {
                self.check_no_failures(); // That may be the cause.
                panic!("{LONGEST_WAIT:?} have passed, and not yet: {what}");
            }
        }
    }

    /// Polls the tasks that are ready, or makes a step of the nodes. Returns whether nothing is
    /// left to do before `until_us`.
    fn turn(&mut self, until_us: u64) -> bool {
        let hosts = &self.world.hosts;
        let has_polled = self.tasks.poll(|host| hosts[host].runs());
        if has_polled {
            self.world.notice_requests();
        }
        let is_idle = sound(self.world.turn(until_us.min(self.tasks.next_us())));
        for host in self.world.failed_hosts.drain(..) {
            if self.world.hosts[host].process.is_none() {
                self.tasks.end_host(host);
            }
        }
        let has_woken = self.tasks.advance_to(self.world.now_us);
        is_idle && !has_polled && !has_woken && self.world.now_us >= until_us
    }
}

impl World<'_> {
    /// Lets every node look for requests. The simulation does not see calls of a [`Node`].
    fn notice_requests(&mut self) {
        self.standstill.restart();
        (0..self.hosts.len()).for_each(|host| self.schedule_all(host));
    }
}

/// Unwraps the result of a step of the simulation, and panics if a check has failed.
fn sound<T>(result: Result<T, Violation>) -> T {
    result.unwrap_or_else(|Violation { check, facts }| panic!("{check}: {facts}"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io;

    use ringraft_session::Position;

    use super::*;
    use crate::builder::HasGroup;
    use crate::error::ProposeError;
    use crate::node::Consistency;
    use crate::state_machine::{Batch, CapturedState};

    #[derive(Default)]
    struct Sum(u64);

    impl StateMachine for Sum {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
            while let Some((entry, reply)) = batch.next() {
                if entry.command == b"fail" {
                    return Err(io::Error::other("as it was told"));
                }
                self.0 += entry.command.len() as u64;
                reply.extend_from_slice(&self.0.to_le_bytes());
            }
            Ok(())
        }

        fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
            reply.extend_from_slice(&self.0.to_le_bytes());
        }

        fn snapshot(&mut self) -> io::Result<CapturedState> {
            let bytes = self.0.to_le_bytes();
            Ok(Box::new(move |out| out.write_all(&bytes)))
        }

        fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
            let mut bytes = [0; 8];
            from.read_exact(&mut bytes)?;
            self.0 = u64::from_le_bytes(bytes);
            Ok(())
        }
    }

    /// Proposes `bytes` bytes on a node, and returns the sum after them.
    fn add(cluster: &mut TestCluster, at: NodeId, bytes: usize) -> u64 {
        let pending = cluster
            .node(at)
            .propose(&vec![0; bytes])
            .expect("it takes commands");
        let reply = cluster.block_on(pending).expect("it is applied");
        u64::from_le_bytes(reply.bytes.try_into().expect("a number"))
    }

    fn read(cluster: &mut TestCluster, at: NodeId, consistency: Consistency) -> u64 {
        let pending = cluster
            .node(at)
            .read(b"", consistency)
            .expect("it takes queries");
        let reply = cluster.block_on(pending).expect("it is answered");
        u64::from_le_bytes(reply.bytes.try_into().expect("a number"))
    }

    /// The log time of a node's last entry, which is a command.
    fn last_time_us(node: &Node) -> u64 {
        let feed = node.subscribe_at(Position::at(node.status().last));
        let batch = feed.and_then(|mut feed| feed.try_next());
        let batch = batch.expect("it is in the log").expect("it is applied");
        batch.items().next().expect("a command").time_us
    }

    /// The options of a program, for nodes and for groups on a host.
    fn options<T: HasGroup>(group: Builder<T>) -> Builder<T> {
        group
            .max_entry_bytes(2 << 20)
            .follow_list(true)
            .quick_restart(true)
            .max_batch_interval(Duration::from_millis(1))
            .snapshot_every_entries(5)
    }

    #[test]
    fn one_function_gives_its_options_to_a_node_and_to_several_groups() {
        let starts: [fn() -> TestCluster; 2] = [
            || TestCluster::configured(1, 3, Sum::default, options),
            || TestCluster::with_groups(1, 3, 2, |_| Sum::default(), options),
        ];
        for start in starts {
            let mut cluster = start();
            let leader = cluster.leader();
            assert_eq!(add(&mut cluster, leader, 3 << 19), 3 << 19);
            (0..10).for_each(|_| _ = add(&mut cluster, leader, 0));
            cluster.run_for(Duration::from_secs(1));
            assert!(cluster.node(leader).status().snapshot.taken > 0);
            let added = cluster.add_node();
            cluster.power_off(leader);
            cluster.restart(leader);
            cluster.leader();
            assert_eq!(
                read(&mut cluster, added, Consistency::Linearizable),
                3 << 19
            );
        }
    }

    #[test]
    #[should_panic(expected = "max_pending: 100 is not a power of two")]
    fn an_invalid_option_is_named() {
        TestCluster::configured(1, 3, Sum::default, |node| node.max_pending(100));
    }

    #[test]
    #[should_panic(expected = "the builder belongs to a TestCluster")]
    fn the_options_cannot_start_a_group() {
        let start = |group: Builder<Group>| panic!("{:?}", group.start(Sum::default()));
        TestCluster::with_groups(1, 3, 2, |_| Sum::default(), start);
    }

    #[test]
    fn a_node_that_starts_with_a_wrong_clock_continues_log_time_when_it_leads() {
        const YEAR_US: i64 = 365 * 86_400_000_000;
        for error_us in [YEAR_US, -YEAR_US] {
            let mut cluster = TestCluster::new(1, 3, Sum::default);
            let first = cluster.leader();
            let wrong = NodeId(first.0 % 3 + 1);
            cluster.kill(wrong);
            let host = &mut cluster.world.hosts[wrong.0 as usize - 1];
            host.wall_offset_us = error_us;
            cluster.run_for(Duration::from_secs(30));
            cluster.restart(wrong);
            cluster.run_for(Duration::from_secs(5));
            let moved = cluster.node(first).transfer_leadership(Some(wrong));
            cluster.block_on(moved.expect("it runs")).expect("moved");
            add(&mut cluster, wrong, 1);
            let time_us = last_time_us(&cluster.node(wrong));
            let right_us = crate::sim::node::clock::true_unix_us(cluster.world.now_us);
            // The first leader's clock is off by up to a second.
            assert!(time_us.abs_diff(right_us) < 1_100_000, "{time_us}");
        }
    }

    /// How far the log time of a new entry of the leader is from the true time.
    fn log_time_error_us(cluster: &mut TestCluster) -> u64 {
        let leader = cluster.leader();
        add(cluster, leader, 1);
        let time_us = last_time_us(&cluster.node(leader));
        let right_us = crate::sim::node::clock::true_unix_us(cluster.world.now_us);
        time_us.abs_diff(right_us)
    }

    /// Stops three nodes for a while, and starts some, of which only the one with the wrong clock
    /// can lead.
    fn restart_with_a_wrong_clock(seed: u64, error_us: i64, count: u32) -> TestCluster {
        let mut cluster = TestCluster::new(seed, 3, Sum::default);
        let wrong = cluster.leader();
        let others = [1, 2].map(|step| NodeId((wrong.0 + step - 1) % 3 + 1));
        add(&mut cluster, wrong, 1);
        others.into_iter().for_each(|id| cluster.kill(id));
        let _longer_log = cluster.node(wrong).propose(b"").expect("it leads");
        cluster.run_for(Duration::from_secs(600));
        cluster.kill(wrong);
        cluster.world.hosts[wrong.0 as usize - 1].wall_offset_us = error_us;
        cluster.cut_link(others[0], others[1]);
        cluster.restart(wrong);
        (others.into_iter().take(count as usize - 1)).for_each(|id| cluster.restart(id));
        assert_eq!(cluster.leader(), wrong);
        cluster
    }

    #[test]
    fn one_wrong_clock_does_not_decide_log_time_after_all_nodes_were_down() {
        const YEAR_US: i64 = 365 * 86_400_000_000;
        for (seed, (error_us, count)) in (1..).zip([(YEAR_US, 3), (-YEAR_US, 3), (YEAR_US, 2)]) {
            let mut cluster = restart_with_a_wrong_clock(seed, error_us, count);
            let off_us = log_time_error_us(&mut cluster);
            // The other clocks are off by up to a second.
            assert!(off_us < 1_100_000, "{off_us} with {error_us} among {count}");
        }
    }

    /// Sets the wall clock of a running node.
    fn set_clock(cluster: &mut TestCluster, id: NodeId, error_us: i64) {
        let host = &mut cluster.world.hosts[id.0 as usize - 1];
        host.wall_offset_us = error_us;
        host.worst_wall_us = host.worst_wall_us.max(error_us.unsigned_abs());
        host.set_clock_back();
    }

    /// Appends an entry each second, and returns how much log time has gained on the true time.
    fn gain_us(cluster: &mut TestCluster, seconds: u32) -> i64 {
        let lead_us = |cluster: &mut TestCluster| {
            let leader = cluster.leader();
            let pending = cluster.node(leader).propose(b"").expect("it leads");
            let now_us = cluster.world.now_us;
            cluster.block_on(pending).expect("it is applied");
            last_time_us(&cluster.node(leader)) as i64 - now_us as i64
        };
        let before_us = lead_us(cluster);
        for _ in 0..seconds {
            cluster.run_for(Duration::from_secs(1));
            lead_us(cluster);
        }
        lead_us(cluster) - before_us
    }

    #[test]
    fn lifetimes_keep_their_length_whatever_the_wall_clocks_do() {
        const HOUR_US: i64 = 3_600_000_000;
        // The errors of the clocks from the leader's on, and the direction in which log time moves.
        let cases: [(&[i64], i64); 5] = [
            (&[HOUR_US, 0, 0], 0),
            (&[-HOUR_US, 0, 0], 0),
            (&[HOUR_US, HOUR_US, 0], 1),
            (&[-HOUR_US; 3], -1),
            (&[HOUR_US], 1),
        ];
        for (errors, direction) in cases {
            let count = errors.len() as u32;
            let mut cluster = TestCluster::new(1, count as _, Sum::default);
            let first = cluster.leader();
            let ahead_us = cluster.node(first).log_time_us() as i64
                - crate::sim::node::clock::true_unix_us(cluster.world.now_us) as i64;
            let id = |step: u32| NodeId((first.0 - 1 + step) % count + 1);
            for (step, error_us) in (0..).zip(errors) {
                set_clock(&mut cluster, id(step), ahead_us + error_us);
            }
            let gained_us = gain_us(&mut cluster, 80);
            let off_us = gained_us.abs_diff(direction * 40_000);
            assert!(off_us < 10_000, "{gained_us} with {errors:?}");
            for (step, error_us) in (0..).zip(errors) {
                let skew = cluster.node(id(step)).status().log_time_skew;
                let seconds = skew.as_secs_f64().round() as i64;
                assert_eq!(seconds, error_us.abs() / 1_000_000, "{errors:?}");
            }
            // So a change of the leader makes log time jump neither way.
            let times = (0..count).map(|step| cluster.node(id(step)).log_time_us());
            let times = Vec::from_iter(times);
            assert!(
                times.iter().all(|it| it.abs_diff(times[0]) < 20_000),
                "{times:?}"
            );
        }
    }

    #[test]
    fn a_follower_that_was_paused_asks_for_log_time_on_its_next_connection() {
        for is_leader_lost in [false, true] {
            let mut cluster = TestCluster::new(1, 3, Sum::default);
            let first = cluster.leader();
            let paused = NodeId(first.0 % 3 + 1);
            cluster.run_for(Duration::from_secs(5));
            cluster.disconnect(paused);
            cluster.run_for(Duration::from_secs(60));
            let at = cluster.replica(paused);
            let process = cluster.world.nodes[at].running_mut();
            process.stages.consensus.miss_time(60_000_000);
            if is_leader_lost {
                cluster.kill(first);
            }
            cluster.reconnect(paused);
            cluster.run_for(Duration::from_secs(20));
            let leader = cluster.leader();
            if leader != paused {
                let moved = cluster.node(leader).transfer_leadership(Some(paused));
                cluster.block_on(moved.expect("it runs")).expect("moved");
            }
            let off_us = log_time_error_us(&mut cluster);
            assert!(off_us < 1_100_000, "{off_us}");
        }
    }

    /// The commit index that a node finds at a restart.
    fn stored_commit(cluster: &mut TestCluster, id: NodeId) -> u64 {
        cluster.restart(id);
        let process = cluster.world.nodes[cluster.replica(id)].process.as_ref();
        process.expect("it runs").stages.append.log().committed()
    }

    #[test]
    fn an_idle_node_has_its_commit_index_after_a_power_failure() {
        let mut cluster = TestCluster::new(1, 3, Sum::default);
        let leader = cluster.leader();
        add(&mut cluster, leader, 1);
        let last = cluster.node(leader).status().last;
        cluster.run_for(Duration::from_secs(1));
        (1..=3).for_each(|id| cluster.power_off(NodeId(id)));
        for id in (1..=3).map(NodeId) {
            assert_eq!(stored_commit(&mut cluster, id), last);
            cluster.kill(id);
        }
    }

    #[test]
    fn a_node_that_is_killed_under_load_has_a_recent_commit_index() {
        let mut cluster = TestCluster::new(1, 3, Sum::default);
        let leader = cluster.leader();
        let mut run_for_a_second = || {
            let end = cluster.elapsed() + Duration::from_secs(1);
            while cluster.elapsed() < end {
                cluster.run_for(Duration::from_millis(10));
                add(&mut cluster, leader, 1);
            }
            cluster.node(leader).status().last
        };
        let earlier = run_for_a_second();
        run_for_a_second();
        (1..=3).for_each(|id| cluster.kill(NodeId(id)));
        assert!(earlier < stored_commit(&mut cluster, leader));
    }

    #[test]
    fn the_status_shows_a_new_voter_as_active_at_once() {
        for seed in 0..10 {
            let mut cluster = TestCluster::new(seed, 3, Sum::default);
            let (leader, added) = (cluster.leader(), cluster.add_node());
            let peers = cluster.node(leader).status().peers;
            let is_active = peers.iter().any(|peer| peer.id == added && peer.active);
            assert!(is_active, "seed {seed}: {peers:?}");
        }
    }

    #[test]
    fn acknowledged_commands_survive_each_node() {
        let snapshots = |node: Builder| node.snapshot_every_entries(10);
        let mut cluster = TestCluster::configured(1, 3, Sum::default, snapshots);
        for round in 0..30 {
            let id = cluster.leader();
            assert_eq!(add(&mut cluster, id, 2), 2 * round + 2);
            if round % 5 == 4 {
                match round % 2 {
                    0 => cluster.kill(id),
                    _ => cluster.power_off(id),
                }
                let next = cluster.leader();
                assert_ne!(next, id);
                assert_eq!(
                    read(&mut cluster, next, Consistency::Linearizable),
                    2 * round + 2
                );
                cluster.restart(id);
            }
        }
        cluster.run_for(Duration::from_secs(5));
        for id in 1..=3 {
            assert_eq!(read(&mut cluster, NodeId(id), Consistency::Stale), 60);
        }
    }

    #[test]
    fn a_leader_without_the_others_acknowledges_nothing() {
        let mut cluster = TestCluster::new(2, 3, Sum::default);
        let cut_off = cluster.leader();
        cluster.disconnect(cut_off);
        let lost = cluster
            .node(cut_off)
            .propose(b"lost")
            .expect("it still leads");
        let next = cluster.leader();
        assert_eq!(add(&mut cluster, next, 1), 1);
        let outcome = cluster.block_on(lost);
        assert!(outcome.is_err(), "{outcome:?}");
        cluster.reconnect(cut_off);
        cluster.run_for(Duration::from_secs(2));
        assert_eq!(read(&mut cluster, cut_off, Consistency::Stale), 1);
    }

    /// The leader goes on, so no election tells what has become of the command.
    #[test]
    fn a_command_that_is_lost_on_its_way_to_the_leader_is_given_up_soon() {
        let mut lost = 0;
        for seed in 0..20 {
            let mut cluster = TestCluster::new(seed, 3, Sum::default);
            let leader = cluster.leader();
            let follower = NodeId(leader.0 % 3 + 1);
            cluster.run_for(Duration::from_secs(1)); // It learns who leads.
            if seed % 2 == 1 {
                cluster.cut_one_way(follower, leader);
            }
            let pending = cluster.node(follower).propose(b"a");
            let pending = pending.expect("it takes commands");
            cluster.run_for(Duration::from_micros(5 * seed));
            let [a, b] = [leader, follower].map(|id| cluster.replica(id).host);
            cluster.world.network.state().disconnect(a, b);
            cluster.restore_link(follower, leader);
            let begin = cluster.elapsed();
            match cluster.block_on(pending) {
                Ok(_) => {}
                Err(ProposeError::Unknown) => lost += 1,
                Err(other) => panic!("{other}"),
            }
            let took = cluster.elapsed() - begin;
            assert!(took < Duration::from_secs(2), "seed {seed}: {took:?}");
            assert_eq!(cluster.leader(), leader, "seed {seed}: it leads on");
        }
        assert!(lost > 0, "no command was lost");
    }

    #[test]
    fn the_same_seed_is_the_same_run_and_time_passes_at_once() {
        let run = |seed| {
            let mut cluster = TestCluster::new(seed, 3, Sum::default);
            let leader = cluster.leader();
            add(&mut cluster, leader, 1);
            cluster.run_for(Duration::from_secs(60));
            (leader, cluster.elapsed(), cluster.world.steps)
        };
        assert_eq!(run(3), run(3));
        assert_ne!(run(3), run(4));
    }

    #[test]
    fn all_nodes_of_several_groups_are_replaced() {
        let mut cluster = TestCluster::with_groups(1, 3, 4, |group| Sum(group as u64), |it| it);
        let leader = cluster.leader();
        add(&mut cluster, leader, 10);
        for old in 1..=3 {
            assert_eq!(cluster.add_node(), NodeId(old + 3));
            cluster.remove_node(NodeId(old));
        }
        for (group, sum) in [10_u64, 1, 2, 3].into_iter().enumerate() {
            let leader = cluster.leader_of(group);
            let node = cluster.node_of(group, leader);
            assert!(
                node.members()
                    .list
                    .iter()
                    .map(|member| member.id.0)
                    .eq(4..=6)
            );
            let pending = node
                .read(b"", Consistency::Linearizable)
                .expect("it takes queries");
            assert_eq!(
                cluster.block_on(pending).expect("answered").bytes,
                sum.to_le_bytes()
            );
        }
    }

    #[test]
    fn a_cut_link_starves_one_follower_and_leaves_the_leader() {
        let mut cluster = TestCluster::new(1, 3, Sum::default);
        let leader = cluster.leader();
        let follower = NodeId(leader.0 % 3 + 1);
        cluster.cut_link(leader, follower);
        add(&mut cluster, leader, 1);
        cluster.run_for(Duration::from_secs(10));
        assert_eq!(cluster.leader(), leader);
        assert_eq!(read(&mut cluster, follower, Consistency::Stale), 0);
        cluster.restore_link(follower, leader);
        cluster.run_for(Duration::from_secs(10));
        assert_eq!(read(&mut cluster, follower, Consistency::Stale), 1);
    }

    /// Until its disk has replaced the log, a former leader still has its own entries where the
    /// snapshot has others.
    #[test]
    fn entries_that_a_snapshot_replaces_are_never_applied() {
        let mut cluster = TestCluster::configured(1, 3, Sum::default, |node| {
            node.trailing_entries(0)
                .max_entry_bytes(8192)
                .segment_bytes(65536)
        });
        let former = cluster.leader();
        cluster.disconnect(former);
        for _ in 0..100 {
            drop(
                cluster
                    .node(former)
                    .propose(b"fail")
                    .expect("it still leads"),
            );
        }
        let leader = cluster.leader();
        // The log is compacted up to the older of two snapshots. The commit index is beyond the
        // newer one.
        for commands in [40, 1] {
            (0..commands).for_each(|_| _ = add(&mut cluster, leader, 8000));
            let taken = cluster.node(leader).snapshot().expect("it runs");
            cluster.block_on(taken).expect("taken");
        }
        let sum = add(&mut cluster, leader, 1);
        // The connections close, with the appends in them that would truncate the old log.
        cluster.run_for(Duration::from_secs(10));
        cluster.reconnect(former);
        let at = cluster.replica(former);
        let until_us = cluster.world.now_us + 3_000_000;
        cluster.world.hosts[at.host].stalled =
            Some((crate::sim::node::task::Task::Write.bit(), until_us));
        cluster.run_for(Duration::from_secs(2));
        let status = cluster.node(former).status();
        assert_eq!(
            (status.snapshot.restored, status.durable),
            (1, 102),
            "{status:?}"
        );
        cluster.run_for(Duration::from_secs(5));
        assert_eq!(read(&mut cluster, former, Consistency::Stale), sum);
    }

    #[test]
    fn a_call_that_blocks_is_refused() {
        let cluster = TestCluster::new(1, 1, Sum::default);
        let node = cluster.node(NodeId(1));
        let refused = node.propose(b"a").expect("it takes commands").wait();
        assert_matches!(refused, Err(ProposeError::WouldDeadlock));
    }

    #[test]
    #[should_panic(expected = "as it was told")]
    fn a_node_that_fails_fails_the_test() {
        let mut cluster = TestCluster::new(1, 3, Sum::default);
        let leader = cluster.leader();
        let pending = cluster
            .node(leader)
            .propose(b"fail")
            .expect("it takes commands");
        let _ = cluster.block_on(pending);
    }

    #[test]
    #[should_panic(expected = "and not yet: the future is ready")]
    fn a_future_that_is_never_ready_ends_the_test() {
        TestCluster::new(1, 1, Sum::default).block_on(std::future::pending::<()>());
    }
}
