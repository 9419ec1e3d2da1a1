//! The values of the options (`builder/options.rs`), their defaults and their checks. `host.rs` has
//! the options of a host, `group.rs` those of a group, `environment.rs` the defaults from
//! environment variables.

pub(crate) mod check;
mod environment;
pub(crate) mod group;
pub(crate) mod host;
pub(crate) mod open_ports;

use std::path::PathBuf;

use storage::HostDirectory;

use crate::config::check::{hash, refuse};
use crate::config::group::GroupConfig;
use crate::config::host::HostConfig;
use crate::error::StartError;
use crate::types::{Member, NodeId};
use crate::util::memory_limit::memory_of_machine;

/// The options of a group, with those of its host.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) host: HostConfig,
    pub(crate) group: GroupConfig,
}

impl Config {
    /// The defaults for node `id` of a group with these members.
    pub(crate) fn new(id: NodeId, data_dir: impl Into<PathBuf>, members: Vec<Member>) -> Self {
        let own = members.iter().find(|member| member.id == id);
        let addr = own.map_or_else(String::new, |member| member.addr.clone());
        Self {
            host: HostConfig::new(id, data_dir, addr),
            group: GroupConfig::new(0, members),
        }
    }

    /// The defaults for node `id`, reached at `addr` (`host:port`), that joins a group of
    /// `cluster`.
    pub(crate) fn joining(
        id: NodeId,
        data_dir: impl Into<PathBuf>,
        addr: impl Into<String>,
        cluster: impl Into<String>,
    ) -> Self {
        let mut config = Self {
            host: HostConfig::new(id, data_dir, addr),
            group: GroupConfig::new(0, Vec::new()),
        };
        config.host.cluster = cluster.into();
        config
    }

    /// Checks each option and how they relate. The directory becomes an absolute path.
    pub(crate) fn checked(mut self) -> Result<Self, StartError> {
        self.group.check(self.host.id)?;
        let is_unknown =
            self.host.cluster.is_empty() && !HostDirectory::exists(&self.host.data_dir);
        if self.group.members.is_empty() && is_unknown {
            let problem =
                "a node that joins needs the name or the id of the cluster; each start logs the id";
            refuse("cluster", problem)?;
        }
        let longest = self.group.longest_message();
        self.host.max_message_bytes = self.host.max_message_bytes.max(longest);
        self.host = self.host.checked()?;
        self.check_memory(memory_of_machine())?;
        Ok(self)
    }

    /// Checks the options of a group that is to run on a host with others.
    pub(crate) fn check_group(&self) -> Result<(), StartError> {
        self.group.check(self.host.id)?;
        let (longest, most) = (self.group.longest_message(), self.host.max_message_bytes);
        if longest > most {
            let problem = format!(
                "a group whose messages have up to {longest} bytes (max_entry_bytes, max_batch_bytes, max_append_bytes) needs as \
                 much on every host, and this one has {most}"
            );
            return refuse("max_message_bytes", problem);
        }
        self.check_memory(memory_of_machine())
    }

    /// The id of a cluster without a name.
    pub(crate) fn unnamed_cluster_id(&self) -> u64 {
        let members = self.group.members.iter();
        let mut list: Vec<String> = members
            .map(|member| format!("{}={}", member.id, member.addr))
            .collect();
        list.sort();
        hash(&list.join(","))
    }

    /// The ids that c85b340 gave a cluster with these members: without its option `cluster_id`, and
    /// with the id of this cluster there.
    pub(crate) fn old_cluster_ids(&self) -> Vec<u64> {
        let members = &self.group.members;
        if members.iter().any(|member| !member.votes) {
            return Vec::new(); // It had no learners.
        }
        let id_of = |option: Option<u64>| {
            let item = |member: &Member| match option {
                Some(_) => member.id.to_string(),
                None => format!("{}={}", member.id, member.addr),
            };
            let mut list: Vec<String> = members.iter().map(item).collect();
            list.sort();
            hash(&format!("{option:?} {}", list.join(",")))
        };
        vec![id_of(None), id_of(self.host.cluster_id())]
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::check::{address_problem, is_same_address};
    use crate::config::group::Lease;
    use crate::util::clock::COUNTS_SUSPENSION;

    fn three() -> Config {
        let member = |id| Member::voter(NodeId(id), format!("127.0.0.1:{}", 7100 + id));
        Config::new(NodeId(1), "/nowhere", vec![member(1), member(2), member(3)])
    }

    #[test]
    fn defaults_agree_with_each_other() {
        let config = three().checked().expect("the defaults are right");
        assert_eq!(
            config.group.heartbeat_interval(),
            Duration::from_millis(100)
        );
    }

    #[test]
    fn an_impossible_option_is_refused_with_its_name_and_value() {
        let refused = |change: fn(&mut Config)| {
            let mut config = three();
            change(&mut config);
            config.checked().expect_err("should be refused").to_string()
        };
        assert!(refused(|c| c.host.id = NodeId(9)).contains("9, is not in the list"));
        assert!(refused(|c| c.group.members[1].id = NodeId(1)).contains("listed twice"));
        let alone = refused(|c| {
            c.group.rejoin_with_empty_dir = true;
            c.group.members.truncate(2);
        });
        assert!(alone.contains("in a group of 2"), "{alone}");
        assert!(
            refused(|c| c.group.heartbeat = Some(Duration::from_millis(600)))
                .contains("more than half")
        );
        let lease = |drift| Some(Lease::with_max_clock_drift_ppm(drift));
        let mut leased = three();
        leased.group.lease = lease(499_999);
        assert_eq!(leased.checked().is_ok(), COUNTS_SUSPENSION);
        leased = three();
        leased.group.lease = lease(500_000);
        let error = leased
            .checked()
            .expect_err("no time is certain")
            .to_string();
        assert!(error.contains("500000 ppm"), "{error}");
        for (change, says) in [
            (
                (|c| c.group.election_timeout = Duration::MAX) as fn(&mut Config),
                "election_timeout",
            ),
            (|c| c.group.heartbeat = Some(Duration::MAX), "heartbeat"),
            (
                |c| c.group.proposal_timeout = Duration::MAX,
                "over the maximum of 365 days",
            ),
            (
                |c| c.group.snapshot_every = Some(Duration::MAX),
                "snapshot_every",
            ),
            (|c| c.group.scrub_every = Some(Duration::MAX), "scrub_every"),
            (
                |c| c.group.snapshot_every = Some(Duration::ZERO),
                "None: not by time",
            ),
            (
                |c| c.group.scrub_every = Some(Duration::ZERO),
                "None: never",
            ),
            (|c| c.group.heartbeat = Some(Duration::ZERO), "heartbeat: 0"),
            (
                |c| c.group.snapshot_every_bytes = Some(0),
                "None turns it off",
            ),
            (
                |c| c.group.snapshot_window_bytes = usize::MAX,
                "snapshot_window_bytes",
            ),
            (|c| c.group.segment_bytes = u64::MAX, "segment_bytes"),
            (
                |c| c.group.max_append_bytes = usize::MAX,
                "max_append_bytes",
            ),
            (|c| c.group.max_batch_bytes = usize::MAX, "max_batch_bytes"),
            (
                |c| c.group.max_inflight_messages = usize::MAX,
                "max_inflight_messages",
            ),
            (|c| c.host.listen = Some("0.0.0.0".into()), "listen"),
            (|c| c.host.listen = Some("0.0.0.0:0".into()), "listen"),
            (
                |c| c.host.data_dir = PathBuf::new(),
                "data_dir: it is empty",
            ),
            (
                |c| c.group.members.clear(),
                "a node that joins needs the name",
            ),
            (
                |c| c.group.members.iter_mut().for_each(|one| one.votes = false),
                "no member votes",
            ),
            (
                |c| c.group.members[2].addr = "127.0.0.1:7101".into(),
                "node 1 and node 3 have the same address",
            ),
        ] {
            let error = refused(change);
            assert!(error.contains(says), "{error}");
        }
        assert!(refused(|c| c.group.max_pending = 100).contains("max_pending: 100"));
        assert!(refused(|c| c.group.max_pending = 1 << 25).contains("maximum of 16777216"));
        assert!(refused(|c| c.group.segment_bytes = 1 << 20).contains("four times"));
        assert!(refused(|c| c.group.max_inflight_bytes = 1).contains("not one full message"));
    }

    #[test]
    fn an_address_is_one_that_others_can_connect_to() {
        for addr in ["10.0.0.1:1", "[fd00::1]:7101", "host-1:7101", "a.b.c:65535"] {
            assert_eq!(address_problem(addr), None, "{addr}");
        }
        for (addr, says) in [
            ("", "host:port"),
            ("host", "port is missing"),
            ("127.0.0.1", "port is missing"),
            (":7101", "host:port"),
            ("host:", "host:port"),
            ("host:0", "host:port"),
            ("host:70000", "host:port"),
            ("host name:7101", "host:port"),
            ("http://host:7101", "brackets"),
            ("fd00::1:7101", "brackets"),
            ("127.0.0.1:0", "which port"),
            ("0.0.0.0:7101", "every interface"),
            ("[::]:7101", "every interface"),
        ] {
            let problem = address_problem(addr).expect(addr);
            assert!(problem.contains(says), "{addr}: {problem}");
        }
        for listen in ["0.0.0.0:7101", "[::]:7101", "host-1:7101"] {
            let mut config = three();
            config.host.listen = Some(listen.into());
            assert!(config.checked().is_ok(), "{listen}");
        }
        assert!(is_same_address("Host:1", "host:1"));
        assert!(is_same_address("[fd00:0::1]:1", "[fd00::1]:1"));
        assert!(!is_same_address("host:1", "host:2"));
    }

    #[test]
    fn a_relative_directory_is_resolved_when_the_node_starts() {
        let mut config = three();
        config.host.data_dir = "data/one".into();
        let dir = config.checked().expect("relative is fine").host.data_dir;
        let here = std::env::current_dir().expect("there is a working directory");
        assert_eq!(dir, here.join("data/one"));
        // Checked twice, it is still the same.
        let mut again = three();
        again.host.data_dir = dir.clone();
        assert_eq!(
            again.checked().expect("absolute is fine").host.data_dir,
            dir
        );
    }

    #[test]
    fn the_initial_list_has_a_number_that_does_not_depend_on_its_order() {
        let history = |config: &Config| config.group.initial_membership().history;
        let mut turned = three();
        turned.group.members.reverse();
        assert_eq!(history(&three()), history(&turned));
        assert_eq!(three().unnamed_cluster_id(), turned.unnamed_cluster_id());
        // A node that rejoins with an empty directory may know the others under new addresses.
        turned.group.members[0].addr.push('1');
        assert_eq!(history(&three()), history(&turned));
        assert_ne!(three().unnamed_cluster_id(), turned.unnamed_cluster_id());
        turned.group.members[0].id = NodeId(4);
        assert_ne!(history(&three()), history(&turned));
    }

    #[test]
    fn clusters_are_told_apart_by_name() {
        let mut named = three();
        named.host.cluster = "orders".into();
        let id = named.host.cluster_id().expect("it has a name");
        named.host.cluster = format!("{id:#x}");
        assert_eq!(named.host.cluster_id(), Some(id), "the id is as good");
        named.host.cluster = "o".repeat(65);
        let error = named.checked().expect_err("too long").to_string();
        assert!(error.contains("cluster: it has 65 bytes"), "{error}");
    }
}
