//! A server as one of numbered replicas, such as the pods of a StatefulSet: its id comes from its
//! name, and its list from a count.
//!
//! Pod `NAME-N` is node `N + 1`, and the list has the pods from `NAME-0` up to the count. The count
//! is `spec.replicas` of the StatefulSet (`api.rs`), or `--replicas`. Kubernetes restarts no pod
//! when that field changes, so each pod reads it again and again, and gives its node the new list
//! (`scaler.rs`). The members follow the lists.
//!
//! Invariants: only a count removes a member, never a pod or a DNS record that is missing. Only all
//! pods together found a cluster.

mod api;
mod name;
mod scaler;

use std::path::Path;

use clap::Args;
use ringraft::offline::StoredNode;
use ringraft::options::Deployment;
use ringraft::{Builder, Node};

use self::name::{MAX_REPLICAS, PodName};
pub use self::scaler::Scaler;

/// The longest name of a cluster, in bytes.
const MAX_CLUSTER_NAME: usize = 64;
/// The only group of a server.
const GROUP: u32 = 0;

/// The options of a command line for a [`Pod`].
#[derive(Clone, Debug, Args)]
#[command(about = None, long_about = None)]
pub struct PodOptions {
    /// The host name of this pod of a StatefulSet, instead of an id and a member list:
    /// NAME-N.SERVICE.NAMESPACE.svc is server N+1, and the members follow the replicas of the
    /// StatefulSet
    #[arg(long, value_name = "HOST", value_parser = PodName::parse)]
    pod: Option<PodName>,
    /// With --pod, outside of Kubernetes: the number of servers, from NAME-0 on
    #[arg(long, value_name = "COUNT", requires = "pod", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_REPLICAS)))]
    replicas: Option<u32>,
}

/// A server's place among its replicas, as of its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    name: PodName,
    replicas: u32,
    /// The count is that of a StatefulSet, and may change while the server runs.
    is_scalable: bool,
}

impl PodOptions {
    /// Finds the number of replicas. While Kubernetes does not answer, that is the length of the
    /// last list of the node in `node_dir`. `None` without `--pod`.
    ///
    /// # Errors
    /// The number is unknown, or this pod is beyond it.
    pub fn load(&self, node_dir: &Path) -> Result<Option<Pod>, String> {
        let Some(name) = self.pod.clone() else {
            return Ok(None);
        };
        let replicas = match self.replicas {
            Some(replicas) => replicas,
            None => (name.api()?.replicas_at_start()).or_else(|why| last_count(node_dir, &why))?,
        };
        if name.ordinal >= replicas {
            return Err(format!(
                "--pod {} is not among the {replicas} replicas, which are numbered from 0. Raise their number, or do not start it",
                name.host(name.ordinal)
            ));
        }
        Ok(Some(Pod {
            name,
            replicas,
            is_scalable: self.replicas.is_none(),
        }))
    }
}

/// An unchanged list asks for no change of the members. A new directory has none, and must not
/// guess.
fn last_count(node_dir: &Path, why: &str) -> Result<u32, String> {
    let stored = StoredNode::read(node_dir, GROUP);
    match stored.map_or(0, |stored| stored.last_list.len()) {
        0 => Err(format!(
            "replicas unknown, and {} has no list of an earlier start: {why}",
            node_dir.display()
        )),
        count => {
            tracing::warn!("replicas unknown, so the {count} of the last start count: {why}");
            Ok(count as u32)
        }
    }
}

impl Pod {
    /// The id of this server.
    pub fn id(&self) -> u32 {
        self.name.ordinal + 1
    }

    /// The host at which the others reach it.
    pub fn host(&self) -> String {
        self.name.host(self.name.ordinal)
    }

    /// The id and the host of each server of the list.
    pub fn hosts(&self) -> impl Iterator<Item = (u32, String)> {
        self.name.hosts(self.replicas)
    }

    /// `NAME.NAMESPACE`, for `Builder::cluster`. The address of a deleted pod may go to a pod of
    /// another cluster while DNS still has it, and only clusters with different names never take
    /// each other for their own past.
    pub fn cluster_name(&self) -> String {
        let mut name = self.name.set.clone();
        if let Some(namespace) = self.name.namespace() {
            name = format!("{name}.{namespace}");
        }
        name.truncate(MAX_CLUSTER_NAME); // It is ASCII.
        name
    }

    /// How its node starts.
    pub fn apply(&self, node: Builder) -> Builder {
        node.follow_list(true).deployment(self.deployment())
    }

    fn deployment(&self) -> Deployment {
        if self.is_scalable {
            Deployment::StatefulSet
        } else {
            Deployment::Machines
        }
    }

    /// Lets the members of `node` follow the replicas of the StatefulSet, until the result is
    /// dropped. All servers have `raft_port`. `None` with `--replicas`, which only a restart
    /// changes.
    ///
    /// # Errors
    /// The process has no thread left.
    pub fn follow(&self, node: &Node, raft_port: u16) -> Result<Option<Scaler>, String> {
        let start = || Scaler::start(node.clone(), self.name.clone(), self.replicas, raft_port);
        self.is_scalable.then(start).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(host: &str, replicas: u32) -> Result<Pod, String> {
        let options = PodOptions {
            pod: Some(PodName::parse(host)?),
            replicas: Some(replicas),
        };
        Ok(options.load(Path::new("unused"))?.expect("it has a name"))
    }

    #[test]
    fn a_name_and_a_count_give_the_id_the_list_and_the_cluster() {
        let own = pod("zk-2-1.peers.shop.svc", 2).unwrap();
        assert_eq!((own.id(), &*own.cluster_name()), (2, "zk-2.shop"));
        let hosts = [(1, "zk-2-0.peers.shop.svc".into()), (2, own.host())];
        assert!(own.hosts().eq(hosts));
        assert_eq!(pod("zk-0", 1).unwrap().cluster_name(), "zk");
        let long = format!("{0}-0.peers.{0}.svc", "x".repeat(50));
        assert_eq!(pod(&long, 1).unwrap().cluster_name().len(), 64);
    }

    #[test]
    fn a_name_without_a_place_among_the_replicas_is_refused() {
        let wrong =
            "zk zk- -0 zk-01 zk-+1 zk-0. zk-0.a/b.c $(POD)-0 zk-0.a.$(NS).svc zk-4294967296";
        for host in wrong.split(' ') {
            assert!(pod(host, 3).unwrap_err().contains("no host name"), "{host}");
        }
        assert!(pod("zk-3", 3).unwrap_err().contains("not among the 3"));
    }
}
