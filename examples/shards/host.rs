//! A host of the service: it opens the groups that it has, takes those that an operator gives it,
//! and serves all of them on one port.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use monitoring::{Endpoint, Metrics, Registry};
use ringraft::error::StartError;
use ringraft::options::Group;
use ringraft::session::{Answer, Request, SessionLimits, Sessions};
use ringraft::{Builder, Consistency, Host, Member, Node, NodeId, ServeOptions};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::DEFAULT_GROUPS;
use crate::store::{GROUPS_KEY, NOT_STORED, Store, value_of};

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

#[derive(clap::Args)]
pub(crate) struct HostArgs {
    /// The id of this host.
    #[arg(long)]
    id: u32,
    /// The data directory.
    #[arg(long)]
    data: PathBuf,
    /// The address at which the other hosts and the tool reach this one.
    #[arg(long)]
    addr: String,
    /// The address for clients.
    #[arg(long)]
    listen: String,
    /// The address for Prometheus.
    #[arg(long)]
    metrics: Option<String>,
    /// The failure domain of this host.
    #[arg(long)]
    zone: Option<String>,
    /// Only for the first start of the cluster: its hosts, as ID=ADDRESS, which found all groups.
    #[arg(long, value_delimiter = ',', value_parser = member)]
    founders: Vec<Member>,
}

fn member(text: &str) -> Result<Member, &'static str> {
    let parsed = text
        .split_once('=')
        .and_then(|(id, addr)| Some((id.parse().ok()?, addr)));
    let (id, addr) = parsed.ok_or("write ID=ADDRESS")?;
    Ok(Member::voter(NodeId(id), addr))
}

/// A group with its options and its state machine, whether it is bootstrapped, restarted or moved
/// here.
fn shard(group: Builder<Group>, groups: Option<u32>) -> (Builder<Group>, Sessions<Store>) {
    // The sessions of a client that was killed end after ten minutes.
    let limits = SessionLimits::default().with_expire_after(Duration::from_secs(600));
    (
        group.one_of_many(),
        Sessions::new(Store::new(groups), limits),
    )
}

/// Runs until SIGTERM or SIGINT, and then transfers its leaderships.
pub(crate) fn run(args: HostArgs, groups: Option<u32>) -> Fallible<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let mut host = Host::builder(NodeId(args.id), args.data, args.addr, "shards");
    if let Some(zone) = args.zone {
        host = host.zone(zone);
    }
    let host = host.start()?;
    // Only an initial member uses the default: at a later start it says nothing about the cluster.
    let groups = groups.or((!args.founders.is_empty()).then_some(DEFAULT_GROUPS));
    // A group closes with its last handle, and a handle keeps the space of a deleted log in use.
    let open = Arc::new(Mutex::new(open_groups(&host, &args.founders, groups)?));
    if let Some(groups) = groups {
        let open = open.clone();
        thread::spawn(move || store_count_in_all(&open, groups));
    }
    host.on_replica_removed(move |id| {
        open.lock().expect("no panic with the lock").remove(&id);
        Ok(())
    });
    host.accept_replicas(move |_, group| {
        let (group, machine) = shard(group, groups);
        Ok(group.start(machine)?)
    });
    let _server = host.serve(args.listen, &ServeOptions::new(), |_| true)?;
    let endpoint = args.metrics.as_deref().map(Endpoint::start).transpose()?;
    if let Some(endpoint) = &endpoint {
        let (mut registry, host) = (Registry::default(), host.clone());
        registry.register_collector(Box::new(Metrics::aggregated(move || host.status())));
        endpoint.report(registry, || Ok(())); // One group in trouble does not make a host unready.
    }
    signals.forever().next();
    Ok(host.shutdown()?)
}

/// Opens the stored groups, and with `initial_members` also those that this host has never had.
fn open_groups(
    host: &Host,
    initial_members: &[Member],
    groups: Option<u32>,
) -> Fallible<BTreeMap<u32, Node>> {
    let stored = host.stored_groups()?;
    let new =
        (0..groups.unwrap_or(0)).filter(|id| !initial_members.is_empty() && !stored.contains(id));
    let ids = Vec::from_iter(stored.iter().copied().chain(new));
    let group = |id: &u32| {
        let members = if stored.contains(id) {
            &[]
        } else {
            initial_members
        };
        shard(host.group(*id, members.to_vec()), groups)
    };
    let mut open = BTreeMap::new();
    for (id, started) in ids.iter().zip(Builder::start_all(ids.iter().map(group))) {
        // The replica of a deleted group has moved to another host.
        if !matches!(started, Err(StartError::GroupDeleted { .. })) {
            open.insert(*id, started?);
        }
    }
    Ok(open)
}

/// Stores the number of groups in each open group that lacks it, as soon as the group has a leader.
fn store_count_in_all(open: &Mutex<BTreeMap<u32, Node>>, groups: u32) {
    let open = || open.lock().expect("no panic with the lock");
    let mut left = Vec::from_iter(open().keys().copied());
    while !left.is_empty() {
        left.retain(|id| {
            let node = open().get(id).cloned();
            node.is_some_and(|node| store_count(&node, groups).is_err())
        });
        thread::sleep(Duration::from_millis(200));
    }
}

/// It needs no session, since a repetition does no harm.
fn store_count(node: &Node, groups: u32) -> Fallible<()> {
    let node = node.framed();
    let plain = |text: &str| {
        let mut request = Vec::new();
        Request::Plain.encode(&mut request);
        [&request, text.as_bytes()].concat()
    };
    let reply = (node.read(&plain(GROUPS_KEY), Consistency::Linearizable)?).wait()?;
    if let Answer::Applied(reply) = Answer::decode(&reply.bytes)
        && value_of(reply)?.ends_with(NOT_STORED)
    {
        let command = plain(&format!("set {GROUPS_KEY} {groups}"));
        node.propose(&command)?.wait()?;
    }
    Ok(())
}
