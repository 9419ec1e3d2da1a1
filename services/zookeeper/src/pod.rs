//! The configuration of a server that is a pod: its id and the `server.N` lines come from its name.

use common::pod::PodOptions;

use crate::config::{DEFAULT_NAME, POD_PORT, Setup};
use crate::protocol::server_line::ServerLine;

impl Setup {
    /// Takes the id and the servers from `--pod`, if that was given.
    ///
    /// # Errors
    /// The configuration has servers of its own, or the number of replicas is unknown.
    pub fn take_pod(&mut self, options: &PodOptions) -> Result<(), String> {
        let Some(pod) = options.load(&self.config.node_dir())? else {
            return Ok(());
        };
        if !self.config.servers.is_empty() || !self.follows_list || self.config.may_reconfigure {
            return Err(
                "with --pod the servers are the replicas. Remove server.N, followServerList and reconfigEnabled from the configuration"
                    .into(),
            );
        }
        // Without a port for clients, so that one that follows `/zookeeper/config` stays with the
        // address of the service.
        let line = |(id, host)| ServerLine::parse(&format!("server.{id}={host}:{POD_PORT}:3888"));
        self.config.servers = pod.hosts().map(line).collect::<Result<_, _>>()?;
        self.config.id = pod.id();
        self.listens_on_all_addresses = true;
        if self.cluster_name == DEFAULT_NAME {
            self.cluster_name = pod.cluster_name();
        }
        self.pod = Some(pod);
        Ok(())
    }
}
