//! Finds the list of servers in the settings. A server whose settings ask for a cluster in a way
//! that gives no list does not start, since it would serve alone.

use std::io;
use std::path::{Path, PathBuf};

use common::{java, properties};

use super::Options;
use super::sources::{Rank, Sources};

const LIST: &str = "nacos.member.list";
const LOOKUP: &str = "nacos.core.member.lookup.type";
const STANDALONE: &str = "nacos.standalone";
const ADDRESS_SERVER: &str = "address.server.domain";
/// Nacos's chart sets all of these for its peer finder, which lists the pods of a service by DNS.
const PEER_FINDER: [&str; 4] = [
    "SERVICE_NAME",
    "DOMAIN_NAME",
    "POD_NAMESPACE",
    "PREFER_HOST_MODE",
];
/// Marks an ignored option that asks for a cluster. A flag may still give the list.
const NEEDS_LIST: &str = " (to find the other servers)";

impl Options {
    /// Takes the first list that has a server. `file` is the main file.
    pub(super) fn read_members(
        &mut self,
        file: Option<&Path>,
        sources: &Sources<'_>,
    ) -> Result<(), String> {
        if sources.variable("MODE") != Some("standalone") {
            self.list_from_variable("NACOS_SERVERS", sources)?;
        }
        // Releases have formed a cluster from the main file and the list beside it in any mode.
        self.list_from_file(file.map(|it| it.with_file_name("cluster.conf")))?;
        let is_alone = is_standalone(sources);
        if !is_alone {
            self.list_from_file(sources.variable("CLUSTER_CONF").map(Into::into))?;
            let home = sources.text("nacos.home");
            self.list_from_file(home.map(|it| Path::new(&it).join("conf/cluster.conf")))?;
            self.list_from_variable("MEMBER_LIST", sources)?;
        }
        // Nacos's scripts always pass the option, mostly empty. That hides no other list.
        for setting in sources.in_force(LIST).rev() {
            if self.servers.is_empty() && (!is_alone || setting.source.0 == Rank::MainFile) {
                self.ignore(&setting.key, false);
                let list = sources.value(setting)?;
                let set = self.set_servers(list.split([',', ' ']).filter(|it| !it.is_empty()));
                set.map_err(|error| setting.error(error))?;
            }
        }
        self.take_setting(STANDALONE, sources);
        if !has_other_lookup(sources) {
            self.take_setting(LOOKUP, sources);
        }
        if let Some(name) = cluster_request(sources).filter(|_| self.servers.is_empty()) {
            self.ignore(name, false);
            self.ignore(&format!("{name}{NEEDS_LIST}"), true);
        }
        Ok(())
    }

    /// A program may have made the options by itself, so the `environment` counts again.
    pub(super) fn check_members(&self, environment: &Sources<'_>) -> Result<(), String> {
        let noted = self
            .ignored
            .iter()
            .find_map(|it| it.strip_suffix(NEEDS_LIST));
        match noted.or(cluster_request(environment)) {
            Some(name) if self.servers.is_empty() => Err(format!(
                "{name} asks for a cluster, and there is no list of servers. Name them in \
                 cluster.conf, {LIST}, NACOS_SERVERS or --servers, or use --pod in a StatefulSet. \
                 For a single server, set MODE=standalone"
            )),
            _ => Ok(()),
        }
    }

    fn list_from_variable(&mut self, name: &str, sources: &Sources<'_>) -> Result<(), String> {
        let Some(list) = sources.variable(name).filter(|_| self.servers.is_empty()) else {
            return Ok(());
        };
        self.set_list(list)
            .map_err(|error| format!("variable {name}: {error}"))
    }

    fn list_from_file(&mut self, file: Option<PathBuf>) -> Result<(), String> {
        let Some(file) = file.filter(|_| self.servers.is_empty()) else {
            return Ok(());
        };
        let set = match properties::read_text(&file) {
            Ok(text) => self.set_list(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        set.map_err(|error| format!("{}: {error}", file.display()))
    }
}

fn is_standalone(sources: &Sources<'_>) -> bool {
    sources.variable("MODE") == Some("standalone")
        || sources
            .text(STANDALONE)
            .is_some_and(|it| it.eq_ignore_ascii_case("true"))
}

fn has_other_lookup(sources: &Sources<'_>) -> bool {
    sources
        .text(LOOKUP)
        .is_some_and(|it| !it.eq_ignore_ascii_case("file"))
}

/// The setting that asks for a cluster.
fn cluster_request(sources: &Sources<'_>) -> Option<&'static str> {
    let replicas = sources
        .variable("NACOS_REPLICAS")
        .and_then(|it| it.parse::<u32>().ok());
    let unread = sources.unread_arguments();
    let mut unread = unread.iter().filter_map(|it| java::property(it));
    let requests = [
        (
            "SERVICE_NAME, for the peer finder of Nacos's chart,",
            PEER_FINDER.iter().all(|it| sources.variable(it).is_some()),
        ),
        (LOOKUP, has_other_lookup(sources)),
        (ADDRESS_SERVER, sources.text(ADDRESS_SERVER).is_some()),
        ("NACOS_REPLICAS", replicas > Some(1)),
        ("MODE=cluster", sources.variable("MODE") == Some("cluster")),
        (STANDALONE, sources.text(STANDALONE).is_some()),
        (
            "JAVA_OPTS, which is not read,",
            unread.any(|(key, value)| key == LIST && !value.is_empty()),
        ),
    ];
    let (name, _) = requests.into_iter().find(|(_, is_set)| *is_set)?;
    (!is_standalone(sources)).then_some(name)
}
