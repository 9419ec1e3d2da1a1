//! A pod reads the replicas of its StatefulSet, and gives its node the list that follows from them.
//! The leader changes the members when a majority of the voters has the new list, as it does for
//! any server.
//!
//! An empty node bootstraps its group with the list of its start. So a pod without entries starts
//! its process again.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringraft::{Member, Node, NodeId};

use super::api::Api;
use super::name::{MAX_REPLICAS, PodName};

/// Between two requests to the API server.
const PAUSE: Duration = Duration::from_secs(1);

/// The thread that reads the replicas. Drop it after the node's shutdown: that waits for a request
/// to the API server.
#[derive(Debug)]
pub struct Scaler(Option<(Sender<()>, JoinHandle<()>)>);

/// A node whose list has `replicas` lines.
struct Scaled {
    node: Node,
    name: PodName,
    replicas: u32,
    raft_port: u16,
}

impl Scaler {
    pub(super) fn start(
        node: Node,
        name: PodName,
        replicas: u32,
        raft_port: u16,
    ) -> Result<Self, String> {
        let mut api = name.api()?;
        let mut scaled = Scaled {
            node,
            name,
            replicas,
            raft_port,
        };
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let mut reported = None;
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                let problem = scaled.follow(&mut api).err();
                if let Some(problem) = problem.as_ref().filter(|_| problem != reported) {
                    tracing::warn!("members do not follow the replicas: {problem}");
                }
                reported = problem;
            }
        };
        let thread = thread::Builder::new().name("scaler".into()).spawn(run);
        let thread = thread.map_err(|error| format!("following the replicas: {error}"))?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Scaler {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join(); // A panic has printed itself.
        }
    }
}

impl Scaled {
    fn follow(&mut self, api: &mut Api) -> Result<(), String> {
        let replicas = api.replicas()?;
        // Kubernetes is about to delete a pod beyond the count.
        if replicas == self.replicas || replicas <= self.name.ordinal {
            return Ok(());
        }
        if replicas > MAX_REPLICAS {
            return Err(format!(
                "{replicas} are over the maximum of {MAX_REPLICAS}. Scale down"
            ));
        }
        if self.node.status().last == 0 {
            tracing::info!(
                "starting again: the volume is empty, and the replicas are {replicas} now"
            );
            return Err(format!("starting again: {}", restart()));
        }
        let line = |(id, host)| Member::voter(NodeId(id), format!("{host}:{}", self.raft_port));
        let list = Vec::from_iter(self.name.hosts(replicas).map(line));
        let taken = self.node.set_list(&list).and_then(|pending| pending.wait());
        taken.map_err(|error| error.to_string())?;
        tracing::info!("list changed for {replicas} replicas");
        self.replicas = replicas;
        Ok(())
    }
}

/// Replaces this process by a new one with the same arguments. For the node that is a crash, which
/// loses nothing. Returns only on failure.
fn restart() -> std::io::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(args).exec(),
        Err(error) => error,
    }
}
