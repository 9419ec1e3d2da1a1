//! Everything a nemesis can act on (hosts, disks, nodes), and how faults are ended.

use std::path::PathBuf;

use tempfile::TempDir;
use test_support::error::{Error, Fallible};
use test_support::history::Record;
use test_support::network::Network;

use crate::cluster::WatchedCluster;
use crate::disks::{Disks, Storage, check_utf8};

/// Largest cluster. One more host is reserved for a node that is not a member.
pub(crate) const MAX_NODES: usize = 5;
/// The host without a member of the cluster.
pub(crate) const OUTSIDER: usize = MAX_NODES + 1;

/// The cluster a nemesis needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Groups on each node.
    pub(crate) groups: usize,
    pub(crate) storage: Storage,
    pub(crate) follows_list: bool,
    /// Log time stays wrong after a clock was, so the other nemeses get a new cluster.
    pub(crate) has_true_clocks: bool,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) network: Network,
    // Dropped before its disks: a mount in use cannot be removed.
    cluster: Option<WatchedCluster>,
    pub(crate) disks: Disks,
    setup: Option<Setup>,
    cluster_count: usize,
    round_count: u64,
    /// Observations of the counter that spans all rounds of this cluster.
    pub(crate) global_counter: Vec<Record>,
    args: Vec<String>,
    pub(crate) clients: usize,
    dir: TempDir,
}

impl World {
    pub(crate) fn create(clients: u64, args: Vec<String>) -> Fallible<Self> {
        let dir = tempfile::Builder::new()
            .prefix("ringraft-chaos-")
            .tempdir()?;
        check_utf8(dir.path())?;
        Ok(Self {
            network: Network::create(OUTSIDER)?,
            cluster: None,
            disks: Disks::none(),
            setup: None,
            cluster_count: 0,
            round_count: 0,
            global_counter: Vec::new(),
            args,
            clients: clients as usize,
            dir,
        })
    }

    /// Reuses the current cluster if it has this setup and plain storage; otherwise starts a new
    /// one.
    pub(crate) fn prepare(&mut self, setup: Setup) -> Fallible<()> {
        if self.cluster.is_some() && self.setup == Some(setup) && setup.storage == Storage::Plain {
            return self.cluster().wait_until_ready();
        }
        self.tear_down_cluster()?;
        self.cluster_count += 1;
        let dir = self.dir();
        std::fs::create_dir_all(&dir)?;
        self.disks = Disks::create(&dir, setup)?;
        let data: Vec<PathBuf> = (1..=setup.nodes).map(|id| self.disks.data(id)).collect();
        let mut args = self.args.clone();
        if self.cluster_count.is_multiple_of(2) {
            args.push("--lease".into()); // Without it, lease reads are confirmed by a quorum.
        }
        if setup.follows_list {
            args.push("--follow-list".into());
        }
        // A cluster that does not become ready stays for its logs, and is not reused.
        self.setup = None;
        self.cluster = Some(WatchedCluster::start(data, setup.groups, &args)?);
        self.cluster().wait_until_ready()?;
        self.setup = Some(setup);
        Ok(())
    }

    /// The directory of the current cluster: disks, scratch files and the logs of outsiders.
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir
            .path()
            .join(format!("cluster-{}", self.cluster_count))
    }

    /// A number unique to this run; it names the keys of a round.
    pub(crate) fn next_round(&mut self) -> u64 {
        self.round_count += 1;
        self.round_count
    }

    /// Stops the nodes and removes their disks.
    pub(crate) fn tear_down_cluster(&mut self) -> Fallible<()> {
        self.network.heal()?;
        self.cluster = None;
        self.global_counter.clear();
        let old = std::mem::replace(&mut self.disks, Disks::none());
        old.remove()
    }

    pub(crate) fn cluster(&mut self) -> &mut WatchedCluster {
        self.cluster.as_mut().expect("a cluster is running")
    }

    /// Ends all faults and waits until every node accepts a write.
    pub(crate) fn end_faults(&mut self) -> Fallible<()> {
        self.network.heal()?;
        self.cluster().restore()?;
        self.cluster().wait_until_ready()
    }

    /// Saves the history and all node logs for later inspection; returns the directory.
    pub(crate) fn save_artifacts(&self, name: &str, history: &str) -> Fallible<PathBuf> {
        let pid = std::process::id();
        let mut dir = std::env::temp_dir().join(format!("ringraft-chaos-kept-{name}"));
        for number in 1.. {
            if !dir.exists() {
                break;
            }
            dir.set_file_name(format!("ringraft-chaos-kept-{name}-{pid}-{number}"));
        }
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("history.txt"), history)?;
        if let Some(cluster) = &self.cluster {
            for id in cluster.ids() {
                std::fs::write(dir.join(format!("node-{id}.log")), cluster.log(id))?;
            }
        }
        let logs = self.dir();
        let entries = std::fs::read_dir(logs).map_err(|error| Error::Harness(error.to_string()))?;
        for entry in entries {
            let path = entry?.path();
            if let (Some("log"), Some(name)) =
                (path.extension().and_then(|e| e.to_str()), path.file_name())
            {
                std::fs::copy(&path, dir.join(name))?;
            }
        }
        Ok(dir)
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let _ = self.tear_down_cluster(); // The sandbox removes what is left.
    }
}
