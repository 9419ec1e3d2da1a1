//! Starts a host, and opens its groups.

use net::{Listener, Net, OwnUid};
use storage::backend::file_system::FileSystem;
use storage::{Disk, Env, FlushBackend, HostDirectory};

use crate::config::Config;
use crate::config::group::LONGEST_ENTRY;
use crate::config::host::{Flush, HostConfig, Threads};
use crate::config::open_ports::Port;
use crate::error::StartError;
use crate::flow::links::context::{Context, MemberStart};
use crate::flow::links::shared::Stop;
use crate::flow::network::body::Body;
use crate::flow::network::outbox::LANE_BYTES;
use crate::runtime::connections::{OnClient, RaftPort};
use crate::runtime::driver::{DrivenThread, Driver};
use crate::runtime::group::log::{open_log, with_stored_members};
use crate::runtime::group::member_start::HostCluster;
use crate::runtime::group::migration::migrate;
use crate::runtime::group::restore::restore_state;
use crate::runtime::group::rings::RingSizes;
use crate::runtime::group::stored;
use crate::runtime::group::{Group, Handles, generation, service};
use crate::runtime::layout::{self, Layout};
use crate::runtime::threads::{self, HostParts, HostThreads};
use crate::state_machine::call::at_start;
use crate::state_machine::forwarding;
use crate::state_machine::{StateMachine, format_of};

/// The only group of a node that has its host for itself.
const ONLY: usize = 1;

/// Frames in the bulk lane to one peer. Further ones wait in its outbox.
const BULK_QUEUE_FRAMES: usize = 4096;
/// The longest request of an administration client: a piece of a roster.
const MAX_REQUEST_BYTES: usize = 2 << 20;

/// The inputs that a host needs besides its configuration.
pub(crate) struct Surroundings {
    /// The id of a new cluster without a name.
    pub(crate) unnamed_cluster_id: u64,
    /// The most connections of others than members.
    pub(crate) non_peers: usize,
    /// `None`: the host accepts no clients.
    pub(crate) on_client: Option<OnClient>,
    /// `None` for a node with a host of its own, whose cluster has no uid.
    pub(crate) uid: Option<OwnUid>,
}

impl Surroundings {
    /// The surroundings of a node with a host of its own.
    fn of(config: &Config, on_client: Option<OnClient>) -> Self {
        Self {
            unnamed_cluster_id: config.unnamed_cluster_id(),
            non_peers: config.max_non_peers(storage::descriptor_limit()),
            on_client,
            uid: None,
        }
    }
}

/// Starts a host with one group, and ends with it.
pub(crate) fn start(
    listener: impl FnOnce() -> Result<Listener, StartError>,
    config: &Config,
    machine: Box<dyn StateMachine>,
    on_client: Option<OnClient>,
) -> Result<(Handles, HostThreads), StartError> {
    prepare(config)?;
    let host = start_host(listener, &config.host, Surroundings::of(config, on_client))?;
    let opened = open_group(&host, None, config, machine);
    host.end_with_last_group();
    let handles = opened.inspect_err(|_| host.end())?;
    Ok((handles, host))
}

/// Like [`start`], for a host whose stages the embedder polls.
pub(crate) fn start_driven(
    listener: impl FnOnce() -> Result<Listener, StartError>,
    config: &Config,
    machine: Box<dyn StateMachine>,
    on_client: Option<OnClient>,
) -> Result<(Handles, HostThreads, Driver), StartError> {
    prepare(config)?;
    let surroundings = Surroundings::of(config, on_client);
    let (host, thread) = start_driven_host(listener, &config.host, surroundings)?;
    let opened = open_group(&host, None, config, machine);
    host.end_with_last_group();
    match opened {
        Ok(handles) => {
            let driver = Driver::of_node(thread, handles.clone());
            Ok((handles, host, driver))
        }
        Err(error) => {
            drop(thread);
            host.end();
            Err(error)
        }
    }
}

/// Checks the descriptor limit and, if asked to, renumbers the node, before its own host opens.
fn prepare(config: &Config) -> Result<(), StartError> {
    config.check_descriptors(storage::raise_descriptor_limit())?;
    if config.group.renumber {
        stored::renumber(config)
    } else {
        Ok(())
    }
}

/// Starts a host without groups.
pub(crate) fn start_host(
    listener: impl FnOnce() -> Result<Listener, StartError>,
    config: &HostConfig,
    surroundings: Surroundings,
) -> Result<HostThreads, StartError> {
    let layout = Layout::of(&config.threads, config.idle)?;
    let parts = open_host(listener, config, layout, surroundings)?;
    let host = HostThreads::start(parts, layout, config)?;
    let threads = match (layout, &config.threads) {
        (Layout::PerStage, Threads::PerStage { cores }) if !cores.is_empty() => {
            format!("consensus append network apply reply, on cores {cores:?}")
        }
        (Layout::PerStage, _) => "consensus append network apply reply".to_owned(),
        (Layout::SeparateApply, _) => "node (consensus, append, network) apply reply".to_owned(),
        (Layout::Shared, _) => "one for all stages".to_owned(),
    };
    report_host(&host, config, &threads);
    threads::warn_of_misconfiguration(config, layout);
    Ok(host)
}

/// Like [`start_host`], for a host whose stages the embedder polls.
pub(crate) fn start_driven_host(
    listener: impl FnOnce() -> Result<Listener, StartError>,
    config: &HostConfig,
    surroundings: Surroundings,
) -> Result<(HostThreads, DrivenThread), StartError> {
    let parts = open_host(listener, config, Layout::Shared, surroundings)?;
    let (host, thread) = HostThreads::start_driven(parts, config)?;
    report_host(&host, config, "driven");
    Ok((host, thread))
}

fn report_host(host: &HostThreads, config: &HostConfig, threads: &str) {
    let (flush, file_system) = (host.env().flush_backend(), FileSystem::of(&config.data_dir));
    let direct_writes = match (file_system.has_durable_direct_writes, flush) {
        (false, _) => "no: not known to be durable on this file system",
        (true, "io_uring") => "yes: known to be durable on this file system",
        (true, _) => "only for snapshots: the log needs io_uring for them",
    };
    tracing::info!(
        node = config.id.0,
        cluster = format_args!("{:#x}", host.cluster_id()),
        threads,
        cores = layout::cores(),
        idle = ?config.idle,
        flush,
        file_system = file_system.name,
        direct_writes,
        "host started"
    );
    if file_system.ignores_flushes && config.flush != Flush::Never {
        tracing::warn!(
            node = config.id.0,
            file_system = file_system.name,
            "file system ignores flushes: a power failure may lose acknowledged entries"
        );
    }
}

/// Opens what a process has once. The directory before the port: "in use by another process" is the
/// more helpful error for the directory.
fn open_host(
    listener: impl FnOnce() -> Result<Listener, StartError>,
    config: &HostConfig,
    layout: Layout,
    surroundings: Surroundings,
) -> Result<HostParts, StartError> {
    let certified = config.guard.check_for_node(config.id.to_u64());
    certified.map_err(|error| StartError::Config {
        option: "guard",
        problem: error.to_string(),
    })?;
    storage::raise_descriptor_limit();
    let identity = config.identity(surroundings.unnamed_cluster_id);
    let sync = config.flush != Flush::Never;
    let directory = HostDirectory::open(Disk::new(&config.data_dir), &identity, sync)?;
    if !sync {
        tracing::warn!(
            node = config.id.0,
            "flushes are off: a power failure may lose acknowledged entries"
        );
    }
    let flush = match config.flush {
        Flush::Auto | Flush::Never => FlushBackend::Auto,
        Flush::IoUring => FlushBackend::Uring,
        Flush::Thread => FlushBackend::Thread,
    };
    let env = Env::start(&config.data_dir, flush);
    let env = env.map_err(io_error("starting the flusher"))?;
    let cluster_id = directory.identity().cluster_id;
    let mut net = open_net(listener()?, config, cluster_id, &surroundings)?;
    if let Some(fd) = env.completion_fd()
        && layout.appends_on_network_thread()
    {
        net.watch(fd)
            .map_err(io_error("watching io_uring completions"))?;
    }
    let stored_groups = storage::groups_in(&config.data_dir);
    let stored_groups = stored_groups.map_err(io_error("listing the data directory"))?;
    Ok(HostParts {
        directory,
        env,
        port: RaftPort {
            net,
            on_client: surroundings.on_client,
            stored_groups,
            uid: surroundings.uid,
        },
    })
}

/// The limits and times of the connections to peers.
pub(crate) fn net_settings(config: &HostConfig, cluster_id: u64, nonce: u64) -> net::Config {
    let mut settings = net::Config::new(cluster_id, config.id, nonce);
    settings.address = config.addr.clone();
    settings.guard = config.guard.clone();
    let longest_record = storage::record::encoded_len(LONGEST_ENTRY);
    let longest = config.max_message_bytes.max(longest_record);
    settings.max_frame_bytes = longest + net::HEADER_BYTES + net::MAX_HEAD_BYTES;
    settings.bulk_queue_bytes = LANE_BYTES + settings.max_frame_bytes;
    settings.bulk_queue_frames = BULK_QUEUE_FRAMES;
    settings.stall_timeout = config.connection_timeout;
    settings.keepalive = config.connection_timeout / 6;
    settings.backoff_max = (config.connection_timeout / 6).max(settings.backoff_min);
    settings.seed = nonce;
    settings
}

fn open_net(
    listener: Listener,
    config: &HostConfig,
    cluster_id: u64,
    surroundings: &Surroundings,
) -> Result<Net<Body>, StartError> {
    let mut settings = net_settings(config, cluster_id, random()?);
    let is_open = Port::Raft.is_open(&config.guard);
    settings.is_open = is_open.map_err(|problem| StartError::Config {
        option: "guard",
        problem,
    })?;
    if settings.is_open && !config.guard.has_secret() {
        tracing::info!(node = config.id.0, "the raft port admits anybody");
    }
    settings.uid = surroundings.uid.clone().unwrap_or_default();
    settings.max_unlisted = surroundings.non_peers / 2;
    settings.max_unidentified = surroundings.non_peers - settings.max_unlisted;
    if surroundings.on_client.is_some() {
        settings.max_client_message_bytes = MAX_REQUEST_BYTES;
    }
    Net::with_listener(settings, listener).map_err(io_error("setting up the network"))
}

/// Opens the log and the state of a group, and hands the group to the threads under this number.
/// `None`: it is the only group of the host.
pub(crate) fn open_group(
    host: &HostThreads,
    number: Option<usize>,
    config: &Config,
    mut machine: Box<dyn StateMachine>,
) -> Result<Handles, StartError> {
    service::check_name(machine.as_ref())?;
    let reached = forwarding::check(machine.as_ref())?;
    let mut config = config.clone();
    config.group = config.group.or_environment(std::env::var_os)?;
    let bootstraps = !config.group.members.is_empty() && !config.group.rejoin_with_empty_dir;
    let wanted = config.group.generation;
    let generation = generation::begin(&*host.directory()?, config.group.id, wanted, bootstraps)?;
    config.group.generation = Some(generation);
    let config = &config;
    let place = host.place(number.unwrap_or(ONLY), config)?;
    let wakers = place.wakers();
    let (format, disk) = (format_of(machine.as_ref()), host.disk(config.group.id));
    migrate(config, format, (host.cluster_id(), &disk))?;
    let cluster = HostCluster {
        id: host.cluster_id(),
        is_named: host.is_cluster_named(),
        is_own: number.is_none(),
    };
    let (append, clock) = (wakers.append.clone(), host.clock());
    let (log, recovered) = open_log(config, format, cluster, disk, append, &clock)?;
    host.disk(config.group.id)
        .keep_free(config.group.log_space_bytes());
    let housekeeping = at_start("housekeeping", || Ok(machine.housekeeping()))?;
    let mut member = MemberStart::read(config, cluster, &log, &recovered, housekeeping)?;
    member.alias = crate::runtime::group::member_start::alias(config, &recovered);
    if member.member_status.replaces && wanted.is_none() {
        member.set_generation = Some(generation::setter(&host.directory()?, config.group.id));
    }
    let config = &with_stored_members(config, &recovered);
    let state = restore_state(machine.as_mut(), reached, &log, &recovered, config)?;
    host.check()?;
    let context = Context {
        config,
        log,
        recovered: &recovered,
        member,
        nonce: random()?,
        wakers,
        host: host.number(),
        budgets: host.budgets(),
        clock,
        rejected: host.rejected(),
        allowlist: host.allowlist().clone(),
    };
    let sizes = RingSizes::on_host(&config.group, number.unwrap_or(ONLY));
    let group = Group::new(context, sizes, machine, state);
    report(&group, config);
    let handles = group.handles.clone();
    if let Some(driving) = host.driving() {
        handles.shared.requests.table.set_driving(driving);
    }
    place.add(group);
    // Threads that have ended meanwhile run no part of it, and the others are to end theirs.
    let checked = host.check();
    checked.inspect_err(|_| handles.shared.request_stop(Stop::Now))?;
    Ok(handles)
}

fn random() -> Result<u64, StartError> {
    getrandom::u64().map_err(|error| StartError::Io {
        what: "taking a random number".into(),
        source: std::io::Error::other(error.to_string()),
    })
}

fn io_error(what: &str) -> impl FnOnce(std::io::Error) -> StartError {
    let what = what.to_owned();
    move |source| StartError::Io { what, source }
}

/// Logs the sizes of a group's rings.
fn report(group: &Group, config: &Config) {
    let rings = group.handles.shared.rings.iter();
    let rings: Vec<String> = rings
        .map(|ring| format!("{}:{}", ring.name(), ring.capacity()))
        .collect();
    let (node, group) = (config.host.id.0, config.group.id);
    tracing::info!(node, group, rings = rings.join(" "), "group open");
    if config.group.members.is_empty() {
        tracing::info!(
            node,
            group,
            "waiting to join: a leader of this group has to add this node"
        );
    }
}
