//! The handle of a host. A host runs any number of groups, and owns the resources that they share.

mod admin;
mod open_files;
mod ports;
mod replicas;
mod roster;
mod space;
mod spread;
mod stored;
#[cfg(test)]
mod thread_tests;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::{Duration, Instant};
use std::{fmt, io};

use ringbuf::Notify;
use storage::lock::{Condvar, Mutex};

use crate::admin::server::{Nodes, Server};
use crate::config::Config;
use crate::config::host::HostConfig;
use crate::error::{ShutdownError, StartError};
use crate::flow::links::shared::Stop;
use crate::host::open_files::OpenFiles;
use crate::host::ports::Ports;
use crate::host::replicas::Replicas;
use crate::host::roster::{StoredRoster, check_zone};
use crate::host::space::SpaceBudget;
use crate::host::spread::Spreader;
use crate::node::Node;
use crate::request::completion_queue::CompletionQueue;
use crate::request::host_queue::QueueInbox;
use crate::request::sinks::MAX_QUEUES;
use crate::runtime::build::{self, Surroundings};
use crate::runtime::connections::OnClient;
use crate::runtime::driver::{self, Driven, Driver};
use crate::runtime::group::Handles;
use crate::runtime::listen::listen;
use crate::runtime::threads::HostThreads;
use crate::runtime::worker::MAX_GROUPS;
use crate::state_machine::StateMachine;
use crate::status::Status;
use crate::util::sweep::Sweep;

/// The most connections from nodes that no group has as a member, and from others.
const NON_PEERS: usize = 64;

/// The longest single wait on the condition variable; a later deadline is checked again after it.
const LONGEST_WAIT: Duration = Duration::from_secs(3600);

/// One process of a cluster, which runs any number of Raft groups (Multi-Raft): cheap to clone,
/// `Send` and `Sync`.
///
/// All groups share the directory lock, the listener, one connection to each other host, and the
/// threads. Each has its own log, state machine, leader and limits, and fails alone. Groups open
/// and close while the host runs.
///
/// The groups take turns on the threads. A slow state machine delays the state machines of other
/// groups, unless it has a thread of its own
/// ([`own_apply_thread`](crate::Builder::own_apply_thread)). User code cannot wait for a request to
/// any group of the same host ([`WouldDeadlock`](crate::error::ProposeError::WouldDeadlock)).
///
/// ```no_run
/// # use ringraft::{Builder, Host, Member, NodeId};
/// # fn run(machine: impl Fn() -> Counter) -> Result<(), Box<dyn std::error::Error>> {
/// let host = Host::builder(NodeId(1), "/var/lib/orders", "10.0.0.1:7100", "orders").start()?;
/// let members = vec![
///     Member::voter(NodeId(1), "10.0.0.1:7100"),
///     Member::voter(NodeId(2), "10.0.0.2:7100"),
///     Member::voter(NodeId(3), "10.0.0.3:7100"),
/// ];
/// let shard = |id| (host.group(id, members.clone()).one_of_many(), machine());
/// let shards: Result<Vec<_>, _> = Builder::start_all((0..16).map(shard)).into_iter().collect();
/// let shards = shards?; // A group closes with its last handle.
/// shards[7].propose(b"buy")?.wait()?;
/// # Ok(()) }
/// # struct Counter;
/// # impl ringraft::StateMachine for Counter {
/// #     fn apply(&mut self, _: &mut ringraft::Batch<'_>) -> std::io::Result<()> { Ok(()) }
/// #     fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
/// # }
/// ```
///
/// A process with a single group starts it with [`Node::builder`], which makes a host that ends
/// with it.
///
/// Dropping the last `Host` handle leaves the open groups running, and the host ends with the last
/// of them. [`shutdown`](Host::shutdown) ends all of them.
#[derive(Clone)]
#[doc(alias("multiraft", "shard", "multi_raft"))]
pub struct Host {
    inner: Arc<Inner>,
}

struct Inner {
    config: HostConfig,
    threads: HostThreads,
    /// The groups as administration clients reach them.
    nodes: Arc<Nodes>,
    groups: Mutex<OpenGroups>,
    /// A group has been opened, or could not be.
    opened: Condvar,
    spreader: Mutex<Option<Spreader>>,
    open_files: OpenFiles,
    ports: Ports,
    replicas: Replicas,
    space: SpaceBudget,
    roster: StoredRoster,
    /// See [`Builder::zone`](crate::Builder::zone).
    zone: Option<String>,
}

/// The open groups, and those that are being opened.
#[derive(Default)]
struct OpenGroups {
    by_id: BTreeMap<u32, Box<OpenGroup>>,
    sweep: Sweep,
    /// Numbers below `highest` that no group has.
    free: Vec<usize>,
    highest: usize,
    /// The host was asked to shut down: it opens no further groups.
    is_closing: bool,
    /// The completion queues that serve all groups.
    queues: Vec<Weak<QueueInbox>>,
}

struct OpenGroup {
    /// The group's number on the threads.
    number: usize,
    /// `None` while it is being opened.
    handles: Option<Handles>,
    /// How long a shutdown of the host waits while it is being opened.
    limit: Duration,
}

impl OpenGroup {
    /// Whether the group has ended. Its number is then added to the free ones.
    fn release_if_over(&self, free: &mut Vec<usize>) -> bool {
        let is_over = self.handles.as_ref().is_some_and(|it| it.ending.is_over());
        free.extend(is_over.then_some(self.number));
        is_over
    }
}

impl OpenGroups {
    /// Forgets the groups that have ended.
    fn prune(&mut self) {
        let Self { by_id, free, .. } = self;
        by_id.retain(|_, group| !group.release_if_over(free));
    }

    /// Prunes this group and a few others, and all only if no number is left.
    fn prune_for(&mut self, id: u32) {
        let Self {
            by_id, free, sweep, ..
        } = self;
        if by_id.get(&id).is_some_and(|it| it.release_if_over(free)) {
            by_id.remove(&id);
        }
        sweep.retain(by_id, |group| !group.release_if_over(free));
        if by_id.len() == MAX_GROUPS {
            self.prune();
        }
    }

    /// Finds a number for a group that is about to be opened.
    fn reserve(&mut self, id: u32, limit: Duration) -> Result<usize, StartError> {
        let refused = |problem: String| StartError::Config {
            option: "group",
            problem,
        };
        if self.is_closing {
            return Err(refused("this host has been shut down".into()));
        }
        self.prune_for(id);
        if self.by_id.contains_key(&id) {
            return Err(refused(format!("group {id} is open on this host")));
        }
        let number = match self.free.pop() {
            Some(number) => number,
            None if self.highest < MAX_GROUPS => {
                self.highest += 1;
                self.highest
            }
            None => {
                return Err(refused(format!(
                    "this host has {MAX_GROUPS} open groups, the maximum"
                )));
            }
        };
        let group = OpenGroup {
            number,
            handles: None,
            limit,
        };
        self.by_id.insert(id, Box::new(group));
        Ok(number)
    }

    /// Ends the reservation: the group is open, or could not be opened.
    fn opened(&mut self, id: u32, handles: Option<Handles>) {
        let group = self.by_id.get_mut(&id).expect("it was reserved");
        match handles {
            Some(handles) => {
                if self.is_closing {
                    handles.shared.request_stop(Stop::Drain);
                }
                group.handles = Some(handles);
            }
            None => {
                self.free.push(group.number);
                self.by_id.remove(&id);
            }
        }
    }

    /// The longest time for which a shutdown waits for a group that is being opened. `None`: there
    /// is none.
    fn opening_limit(&self) -> Option<Duration> {
        let groups = self.by_id.values();
        let opening = groups.filter(|group| group.handles.is_none());
        opening.map(|group| group.limit).max()
    }
}

/// A group that is being opened, restored or deleted. Dropping it reports how that ended, also
/// after a panic of the state machine.
struct Opening<'a> {
    host: &'a Inner,
    id: u32,
    /// `None`: it could not be opened.
    handles: Option<Handles>,
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.host.nodes.opening().remove(&self.id);
        self.host.groups().opened(self.id, self.handles.take());
        self.host.opened.notify_all();
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, groups) = (self.inner.config.id, self.groups());
        write!(f, "Host {{ node {id}, groups {groups:?} }}")
    }
}

/// # Open groups, status and shutdown
impl Host {
    pub(crate) fn launch(
        listener: Option<TcpListener>,
        config: HostConfig,
        zone: Option<String>,
    ) -> Result<Self, StartError> {
        check_zone(zone.as_deref())?;
        let (config, nodes) = (checked(config)?, Arc::<Nodes>::default());
        let listener = || listen(listener, &config);
        let threads = build::start_host(listener, &config, surroundings(&config, &nodes))?;
        Self::new(config, zone, threads, nodes)
    }

    pub(crate) fn launch_driven(
        listener: Option<TcpListener>,
        config: HostConfig,
        zone: Option<String>,
    ) -> Result<(Self, Driver), StartError> {
        check_zone(zone.as_deref())?;
        let (config, nodes) = (checked(config)?, Arc::<Nodes>::default());
        let listener = || listen(listener, &config);
        let surroundings = surroundings(&config, &nodes);
        let (threads, thread) = build::start_driven_host(listener, &config, surroundings)?;
        let host = Self::new(config, zone, threads, nodes)?;
        Ok((host.clone(), Driver::new(thread, host)))
    }

    fn new(
        config: HostConfig,
        zone: Option<String>,
        threads: HostThreads,
        nodes: Arc<Nodes>,
    ) -> Result<Self, StartError> {
        let roster = StoredRoster::read(
            &*threads.directory()?,
            threads.allowlist(),
            nodes.uid.clone(),
        );
        let roster = roster.inspect_err(|_| threads.end())?;
        let inner = Inner {
            config,
            threads,
            nodes,
            groups: Mutex::default(),
            opened: Condvar::new(),
            spreader: Mutex::default(),
            open_files: OpenFiles::default(),
            ports: Ports::default(),
            replicas: Replicas::default(),
            space: SpaceBudget::default(),
            roster,
            zone,
        };
        let inner = Arc::new(inner);
        inner.nodes.set_host(Arc::<Inner>::downgrade(&inner));
        Ok(Self { inner })
    }

    pub(crate) fn config(&self) -> &HostConfig {
        &self.inner.config
    }

    pub(crate) fn open_group(
        &self,
        config: &Config,
        machine: Box<dyn StateMachine>,
    ) -> Result<Node, StartError> {
        config.check_group()?;
        let id = config.group.id;
        let limit = ShutdownError::limit(config.group.proposal_timeout);
        let (number, mut opening) = self.inner.reserve(id, limit)?;
        let count = || {
            let unopened = self.inner.nodes.opening().len();
            (self.inner.groups().by_id.len(), unopened)
        };
        let (threads, space) = (&self.inner.threads, &self.inner.space);
        if !threads.directory()?.group_path(id).exists() {
            self.inner
                .check_not_deleted(&*threads.directory()?, &config.group)?;
            open_files::check_new_group(id, count().0)?;
        }
        let _permit = self.inner.open_files.admit(id, count)?;
        let (root, log_bytes) = (&self.inner.config.data_dir, config.group.log_space_bytes());
        space.admit(&*threads.directory()?, root, id, log_bytes)?;
        let handles = build::open_group(threads, Some(number), config, machine);
        let handles = handles.inspect_err(|_| space.forget(id))?;
        opening.handles = Some(handles.clone());
        drop(opening);
        // A queue that is opened from now on finds the group by itself.
        let queues = self.inner.groups().queues.clone();
        for queue in queues.iter().filter_map(Weak::upgrade) {
            // A new group has capacity for all of them.
            queue.add(number, id, &handles.shared.requests.table);
        }
        let node = Node::new(handles, config, None);
        self.inner.nodes.add(id, &node);
        self.inner.ports.offer(&node);
        Ok(node)
    }

    /// Opens one queue for the answers of all groups, also of those that open later: every [`Node`]
    /// of this host accepts its id, and [`Completion::group`](crate::queue::Completion::group)
    /// tells the answers apart. The groups take turns in [`drain`](CompletionQueue::drain), and an
    /// idle one costs no time. `notify` is as for [`Node::completion_queue`], and is also called by
    /// a thread that opens a group.
    ///
    /// It counts as one of the 15 queues of each group. `None` while one of them has no capacity.
    pub fn completion_queue(&self, notify: impl Notify + 'static) -> Option<CompletionQueue> {
        let threads = &self.inner.threads;
        let (number, driving) = (threads.number(), threads.driving().cloned());
        let (queue, inbox) = CompletionQueue::of_host(number, driving, MAX_GROUPS, notify);
        let mut groups = self.inner.groups();
        groups.prune();
        groups.queues.retain(|queue| queue.strong_count() > 0);
        let add = |id: u32, group: &OpenGroup| {
            let handles = group.handles.as_ref();
            handles.is_none_or(|it| inbox.add(group.number, id, &it.shared.requests.table))
        };
        if groups.queues.len() == MAX_QUEUES
            || !groups.by_id.iter().all(|(id, group)| add(*id, group))
        {
            return None;
        }
        groups.queues.push(Arc::downgrade(&inbox));
        Some(queue)
    }

    /// The ids of the open groups.
    pub fn groups(&self) -> Vec<u32> {
        let mut groups = self.inner.groups();
        groups.prune();
        groups.by_id.keys().copied().collect()
    }

    /// Turns leader balancing on or off: this host transfers leaderships to hosts that have fewer.
    /// Default: off. Call it on every host.
    ///
    /// Among the groups with the same voters, each voter then leads the same number, give or take
    /// one. With priorities, only the voters with the highest one take part. A node that has got
    /// its leadership by [`Node::transfer_leadership`] keeps it. A thread compares once per second,
    /// and moves one group at a time. It ends with the last `Host` handle.
    ///
    /// Only a member that is ready gets a leadership: it has the log, installs no snapshot, and has
    /// applied what its leader had applied 200 ms before. A group that cannot move is passed over.
    ///
    /// # Errors
    /// The thread cannot be started.
    #[doc(alias = "rebalance")]
    pub fn spread_leaders(&self, enabled: bool) -> io::Result<()> {
        self.inner.spread_leaders(enabled)
    }

    /// The status of each open group, as from [`Node::status`], by id.
    pub fn status(&self) -> Vec<Status> {
        let open = self.inner.open_groups();
        open.values().map(|group| group.shared.status()).collect()
    }

    /// Shuts all groups down as [`Node::shutdown`] does, at the same time, and then the host.
    /// Blocks until all have ended. After `Ok` the directory and the address are free.
    ///
    /// # Errors
    /// [`ShutdownError`] of the first group that did not end in order. The host ends with the last
    /// group then. A group that had ended before the call, for example because of a fault, causes
    /// no error. If the start of a group does not return on another thread, this call gives up
    /// after the same time as for a running group, and names that thread `open`.
    pub fn shutdown(&self) -> Result<(), ShutdownError> {
        let begin = Instant::now();
        let open = self.inner.close();
        let driving = self.inner.threads.driving();
        if self.inner.threads.number().runs_here() || driving.is_some_and(|it| it.is_this_thread())
        {
            self.inner.threads.end_with_last_group();
            return Err(ShutdownError::WouldDeadlock);
        }
        let opened = self.inner.wait_for_openings(begin);
        // Groups that were being opened have only now been asked to end.
        let (mut late, late_begin) = (self.inner.open_groups(), Instant::now());
        late.retain(|id, _| !open.contains_key(id));
        let ended = open.values().map(|group| (group, begin));
        let ended = ended.chain(late.values().map(|group| (group, late_begin)));
        let ended = ended.map(|(group, begin)| group.ending.wait_for_end(begin));
        let ended = ended.chain([opened]);
        let mut errors: Vec<ShutdownError> = ended.filter_map(Result::err).collect();
        errors.extend(self.inner.wait_for_driver().err());
        let is_running =
            |error: &ShutdownError| matches!(error, ShutdownError::StillRunning { .. });
        if errors.iter().any(is_running) {
            self.inner.threads.end_with_last_group();
        } else {
            self.inner.threads.end();
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }
}

impl Driven for Host {
    fn drain(&self) -> Vec<Handles> {
        let open = self.inner.close();
        self.inner.threads.end_with_last_group();
        open.into_values().collect()
    }

    fn groups_ended(&self) {
        // A group that another thread is opening needs the directory until it is refused.
        if self.inner.wait_for_openings(Instant::now()).is_ok() {
            self.inner.threads.end();
        }
    }
}

fn surroundings(config: &HostConfig, nodes: &Arc<Nodes>) -> Surroundings {
    Surroundings {
        unnamed_cluster_id: 0, // It has a name.
        non_peers: NON_PEERS,
        on_client: serve_clients(config, nodes),
        uid: Some(nodes.uid.clone()),
    }
}

/// Serves administration clients, unless the host is configured not to.
pub(crate) fn serve_clients(config: &HostConfig, nodes: &Arc<Nodes>) -> Option<OnClient> {
    let server = config
        .admin
        .then(|| Server::new(config.id, nodes.clone()))?;
    Some(Box::new(move |client, allowlist| {
        server.accept(client, allowlist)
    }))
}

/// The checked configuration of a host, which has no member list to derive a cluster id from.
fn checked(config: HostConfig) -> Result<HostConfig, StartError> {
    if config.cluster.is_empty() {
        Err(StartError::Config {
            option: "cluster",
            problem: "the hosts of a cluster need a name in common".into(),
        })
    } else {
        config.checked()
    }
}

impl Inner {
    fn groups(&self) -> MutexGuard<'_, OpenGroups> {
        self.groups.lock()
    }

    /// Keeps others from opening, restoring or deleting a group. Returns its number on the threads.
    fn reserve(&self, id: u32, limit: Duration) -> Result<(usize, Opening<'_>), StartError> {
        let number = self.groups().reserve(id, limit)?;
        self.nodes.opening().insert(id);
        let (host, handles) = (self, None);
        Ok((number, Opening { host, id, handles }))
    }

    fn is_open(&self, id: u32) -> bool {
        let groups = self.groups();
        let handles = groups.by_id.get(&id).and_then(|it| it.handles.as_ref());
        handles.is_some_and(|it| !it.ending.is_over())
    }

    fn spread_leaders(&self, enabled: bool) -> io::Result<()> {
        let mut spreader = self.spreader.lock();
        if enabled != spreader.is_some() {
            let start = || Spreader::start(self.config.id, Arc::downgrade(&self.nodes));
            *spreader = enabled.then(start).transpose()?;
        }
        Ok(())
    }

    /// Opens no further group, and shuts the open ones down. Returns them by id.
    fn close(&self) -> BTreeMap<u32, Handles> {
        self.groups().is_closing = true;
        self.ports.end_with_last_group();
        let _ = self.spread_leaders(false); // Only a start can fail.
        self.threads.env().begin_close();
        let open = self.open_groups();
        for group in open.values() {
            group.shared.request_stop(Stop::Drain);
        }
        open
    }

    fn open_groups(&self) -> BTreeMap<u32, Handles> {
        let mut groups = self.groups();
        groups.prune();
        let groups = groups.by_id.iter();
        let open = groups.filter_map(|(id, group)| Some((*id, group.handles.clone()?)));
        open.collect()
    }

    /// Lets the driver end with the last group, if the host has one, and waits for that.
    fn wait_for_driver(&self) -> Result<(), ShutdownError> {
        let Some(driving) = self.threads.driving() else {
            return Ok(());
        };
        self.threads.end_with_last_group();
        let (stages, limit) = (vec![driver::NAME], ShutdownError::limit(Duration::ZERO));
        if driving.wait_for_end(limit) {
            Ok(())
        } else {
            Err(ShutdownError::StillRunning { stages, limit })
        }
    }

    /// Waits until no group is being opened, as long as for the end of a group.
    fn wait_for_openings(&self, begin: Instant) -> Result<(), ShutdownError> {
        let mut groups = self.groups();
        while let Some(limit) = groups.opening_limit() {
            let left = limit.saturating_sub(begin.elapsed());
            if left.is_zero() {
                let stages = vec!["open"];
                return Err(ShutdownError::StillRunning { stages, limit });
            }
            groups = self.opened.wait_timeout(groups, left.min(LONGEST_WAIT)).0;
        }
        Ok(())
    }
}
