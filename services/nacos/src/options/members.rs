//! Finds the list of servers in the settings. A server whose settings ask for a cluster in a way
//! that gives no list does not start, since it would serve alone. With a file that lists no server,
//! only a server that has data starts.
//!
//! The first of these sources that has a list counts:
//!
//! 1. `--pod`, then `--servers`.
//! 2. `NACOS_SERVERS`, unless `MODE=standalone`.
//! 3. The `cluster.conf` beside the main file, then that file's `nacos.member.list`.
//! 4. Unless the mode is standalone: `CLUSTER_CONF`, `conf/cluster.conf` in `nacos.home`,
//!    `MEMBER_LIST`, and `nacos.member.list` in other sources.
//!
//! Line ends, commas or spaces separate the members. A member without a port has the port of the
//! main file, or 8848 if another member is listed with that port.

use std::io;
use std::path::Path;

use common::{java, text};

use super::Options;
use super::sources::{Rank, STANDALONE, Setting, Sources};

const LIST: &str = "nacos.member.list";
const LOOKUP: &str = "nacos.core.member.lookup.type";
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
/// Marks a file for the list that has no server. A flag may still give the list.
const EMPTY_LIST: &str = " (it lists no server)";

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
        let beside = file.map(|it| it.with_file_name("cluster.conf"));
        self.list_from_file(beside.as_deref())?;
        let (main, others): (Vec<_>, Vec<_>) = sources
            .effective(LIST)
            .rev()
            .partition(|it| it.source.0 == Rank::MainFile);
        self.list_from_settings(&main, sources)?;
        if sources.is_standalone() != Some(true) {
            let named = sources.variable("CLUSTER_CONF").map(Path::new);
            self.list_from_file(named)?;
            let home = sources.text("nacos.home");
            let in_home = home.map(|it| Path::new(&it).join("conf/cluster.conf"));
            self.list_from_file(in_home.as_deref())?;
            self.list_from_variable("MEMBER_LIST", sources)?;
            self.list_from_settings(&others, sources)?;
            if self.servers.is_empty() {
                // A link to a missing file counts too.
                let found = [beside.as_deref(), in_home.as_deref()]
                    .into_iter()
                    .flatten();
                for file in found
                    .filter(|it| it.symlink_metadata().is_ok())
                    .chain(named)
                {
                    self.ignore(&format!("{}{EMPTY_LIST}", file.display()), true);
                }
            }
        }
        if sources
            .named(STANDALONE)
            .all(|it| it.source.0 == Rank::SystemProperty)
        {
            self.take_setting(STANDALONE, sources);
        }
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

    /// Takes the files without a server off the ignored options. Returns them if there is no list.
    pub(crate) fn take_empty_lists(&mut self) -> Vec<String> {
        let files = self
            .ignored
            .iter()
            .filter_map(|it| it.strip_suffix(EMPTY_LIST));
        let files = Vec::from_iter(files.filter(|_| self.servers.is_empty()).map(String::from));
        self.ignored.retain(|it| !it.ends_with(EMPTY_LIST));
        files
    }

    /// Takes the list that `set` gives, unless there is one. The log names one that differs.
    fn offer_list(
        &mut self,
        name: &str,
        set: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        if self.servers.is_empty() {
            return set(self);
        }
        let mut other = self.clone();
        if set(&mut other).is_err() || !other.servers.is_empty() && other.servers != self.servers {
            self.ignore(&format!("{name}, a second list of servers,"), true);
        }
        Ok(())
    }

    /// Nacos's scripts always pass the option, mostly empty. That hides no other list.
    fn list_from_settings(
        &mut self,
        settings: &[&Setting],
        sources: &Sources<'_>,
    ) -> Result<(), String> {
        settings.iter().try_for_each(|setting| {
            self.offer_list(&setting.describe(), |options| {
                options.ignore(&setting.key, false);
                let list = sources.value(setting)?;
                let set = options.set_servers(list.split([',', ' ']).filter(|it| !it.is_empty()));
                set.map_err(|error| setting.error(error))
            })
        })
    }

    fn list_from_variable(&mut self, name: &str, sources: &Sources<'_>) -> Result<(), String> {
        let Some(list) = sources.variable(name) else {
            return Ok(());
        };
        self.offer_list(name, |options| options.set_list(list))
            .map_err(|error| format!("variable {name}: {error}"))
    }

    fn list_from_file(&mut self, file: Option<&Path>) -> Result<(), String> {
        let Some(file) = file else {
            return Ok(());
        };
        let name = file.display().to_string();
        let set = self.offer_list(&name, |options| match text::read(file) {
            Ok(text) => options.set_list(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        });
        set.map_err(|error| format!("{name}: {error}"))
    }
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
        (
            STANDALONE,
            sources
                .text(STANDALONE)
                .is_some_and(|it| it.eq_ignore_ascii_case("false")),
        ),
        (
            "JAVA_OPTS, which is not read,",
            unread.any(|(key, value)| key == LIST && !value.is_empty()),
        ),
    ];
    let (name, _) = requests.into_iter().find(|(_, is_set)| *is_set)?;
    (sources.is_standalone() != Some(true)).then_some(name)
}
