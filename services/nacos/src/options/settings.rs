//! Makes the options from Nacos's settings (`sources.rs`) and its `cluster.conf`. `protection.rs` has the switches of login and TLS.

use std::io;
use std::path::Path;

use common::properties;

use super::protection::{LOGIN_SYSTEM, TOKEN_KEY};
use super::sources::{Rank, Setting, Sources, Variables, environment, letters, names_sources};
use super::{OWN_HOST_KEYS, Options, bracketed};

/// Where Nacos finds the other servers.
const LOOKUP: &str = "nacos.core.member.lookup.type";
const LIST: &str = "nacos.member.list";

const PORT: &str = "server.port";
const ADDRESS: &str = "server.address";
const PATH: &str = "server.servlet.contextPath";
const TOKEN_SECONDS: &str = "nacos.core.auth.plugin.nacos.token.expire.seconds";
const DATA: &str = "nacos.data.dir";

/// The options that have an effect, each with its names in all versions of Nacos. If a source has several, the first name counts, but for
/// tokens the last line. Then the variable of the image, which counts if no source has any of them.
const SETTINGS: [(&[&str], Option<&str>); 8] = [
    (
        &[PORT, "nacos.server.main.port"],
        Some("NACOS_APPLICATION_PORT"),
    ),
    (&[ADDRESS], None),
    (
        &[PATH, "nacos.server.contextPath"],
        Some("SERVER_SERVLET_CONTEXTPATH"),
    ),
    (&[LOGIN_SYSTEM], Some("NACOS_AUTH_SYSTEM_TYPE")),
    (
        &[TOKEN_KEY, "nacos.core.auth.default.token.secret.key"],
        Some("NACOS_AUTH_TOKEN"),
    ),
    (
        &[
            TOKEN_SECONDS,
            "nacos.core.auth.default.token.expire.seconds",
        ],
        Some("NACOS_AUTH_TOKEN_EXPIRE_SECONDS"),
    ),
    (&[DATA], None),
    (&[LOOKUP], None),
];

impl Options {
    /// Reads Nacos's `application.properties`, the `cluster.conf` in the same directory if there is one, and the variables and
    /// further files that Nacos reads.
    ///
    /// # Errors
    /// Names the file and the line, or the variable.
    pub fn read(file: &Path) -> Result<Self, String> {
        Self::from_sources(Some(file), &environment())
    }

    /// The default options, changed by the variables that Nacos and its container image read.
    ///
    /// # Errors
    /// Names the variable.
    pub fn from_variables() -> Result<Self, String> {
        Self::from_sources(None, &environment())
    }

    /// The host by which the list names this server, if the file has `nacos.server.ip` or `nacos.inetutils.ip-address`.
    /// [`Setup::read`](crate::Setup::read) returns it together with the options.
    ///
    /// # Errors
    /// The file cannot be read, or a placeholder has no value.
    pub fn read_server_ip(file: &Path) -> Result<Option<String>, String> {
        let variables = environment();
        let sources = Sources::read(Some(file), &variables)?;
        for setting in OWN_HOST_KEYS
            .iter()
            .filter_map(|key| sources.in_main_file(key))
        {
            let host = sources.value(setting)?;
            if !host.is_empty() {
                return Ok(Some(host));
            }
        }
        Ok(None)
    }

    pub(super) fn from_sources(file: Option<&Path>, variables: &Variables) -> Result<Self, String> {
        Self::from_settings(file, &Sources::read(file, variables)?)
    }

    pub(super) fn from_settings(
        file: Option<&Path>,
        sources: &Sources<'_>,
    ) -> Result<Self, String> {
        let mut options = Self::default();
        if file.is_some() {
            options.listen.host = "0.0.0.0".into(); // As Nacos does.
        }
        options.read_protection(sources)?;
        for setting in sources.settings.iter().filter(|it| !names_sources(&it.key)) {
            if SETTINGS
                .iter()
                .all(|(names, _)| precedence(setting, names).is_none())
            {
                options.ignore_or_refuse(setting, sources)?;
            }
        }
        let given = |name: &str| sources.variable(name);
        for (names, variable) in SETTINGS {
            let found = sources
                .settings
                .iter()
                .filter_map(|it| Some((it, precedence(it, names)?)));
            if let Some((setting, _)) =
                found.max_by_key(|(it, precedence)| (it.source, *precedence))
            {
                let differs = |name: &&str| {
                    given(name).is_some_and(|it| sources.value(setting).as_deref() != Ok(it))
                };
                if let Some(name) = variable.filter(differs) {
                    if name.starts_with("NACOS_AUTH") && options.operators_log_in() {
                        return Err(setting.error(format!(
                            "{} differs from the variable {name}. Remove one of the two",
                            setting.key
                        )));
                    }
                    options.ignore(name, true);
                }
                match sources.value(setting) {
                    // The file of the image has `${NACOS_AUTH_TOKEN}`. Without a key the servers agree on one.
                    Err(_) if names[0] == TOKEN_KEY => options.ignore(TOKEN_KEY, true),
                    value => options
                        .set(names[0], &value?)
                        .map_err(|error| setting.error(error))?,
                }
            } else if let Some((name, value)) = variable.and_then(|it| Some((it, given(it)?))) {
                let set = options.set(names[0], value);
                set.map_err(|error| format!("variable {name}: {error}"))?;
            }
        }
        options.drop_published_key();
        let is_alone = given("MODE").is_some_and(|mode| mode == "standalone");
        match (given("NACOS_SERVERS").filter(|_| !is_alone), file) {
            (Some(list), _) => {
                let set = options.set_list(list);
                set.map_err(|error| format!("variable NACOS_SERVERS: {error}"))?;
            }
            (None, Some(file)) => options.read_list(file, sources)?,
            (None, None) => {}
        }
        Ok(options)
    }

    /// As in Nacos, `cluster.conf` goes before `nacos.member.list`.
    fn read_list(&mut self, file: &Path, sources: &Sources<'_>) -> Result<(), String> {
        let cluster = file.with_file_name("cluster.conf");
        let set = match properties::read_text(&cluster) {
            Ok(text) => self.set_list(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        set.map_err(|error| format!("{}: {error}", cluster.display()))?;
        let Some(setting) = sources
            .in_main_file(LIST)
            .filter(|_| self.servers.is_empty())
        else {
            return Ok(());
        };
        self.ignore(&setting.key, false);
        let list = sources.value(setting)?;
        let set = self.set_servers(list.split([',', ' ']).filter(|it| !it.is_empty()));
        set.map_err(|error| setting.error(error))
    }

    /// Sets an option by its first name in [`SETTINGS`].
    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            PORT => {
                let wrong = |_| format!("the port is {value:?}, and must be a port like 8848");
                self.listen.port = value.parse().map_err(wrong)?;
            }
            ADDRESS if value.is_empty() => {}
            ADDRESS => self.listen.host = bracketed(value),
            PATH => {
                self.context_path = match value.trim_matches('/') {
                    "" => String::new(),
                    path => format!("/{path}"),
                };
            }
            TOKEN_KEY if value.is_empty() => {}
            TOKEN_KEY => {
                let wrong = |error| format!("the key for tokens {error}");
                self.token_key = Some(value.parse().map_err(wrong)?);
            }
            TOKEN_SECONDS => {
                let wrong =
                    |_| format!("tokens expire after {value:?}, which must be a number of seconds");
                self.token_seconds = value.parse().map_err(wrong)?;
            }
            DATA => self.data_dir = value.into(),
            LOGIN_SYSTEM => self.ignore(key, !matches!(&*value.to_lowercase(), "" | "nacos")),
            LOOKUP => self.ignore(key, !matches!(&*value.to_lowercase(), "" | "file")),
            _ => self.ignore(key, true),
        }
        Ok(())
    }

    pub(super) fn ignore(&mut self, key: &str, is_ignored: bool) {
        self.ignored.retain(|other| other != key);
        self.ignored.extend(is_ignored.then(|| key.into()));
    }

    pub(super) fn ignores(&self, key: &str) -> bool {
        self.ignored.iter().any(|ignored| ignored == key)
    }

    /// Refuses options with which the server would fail later, or protect less than Nacos does with the same settings.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.check_with(&environment())
    }

    pub(super) fn check_with(&self, variables: &Variables) -> Result<(), String> {
        let environment = Sources::of_variables(variables)?;
        let path = &self.context_path;
        let is_plain = |part: &str| {
            !part.is_empty() && !part.starts_with([':', '*']) && !part.contains(['{', '}'])
        };
        let parts = path.strip_prefix('/').map(|rest| rest.split('/'));
        if !path.is_empty() && !parts.is_some_and(|mut parts| parts.all(is_plain)) {
            return Err(format!(
                "{PATH} is {path:?}, and must be a plain path like /nacos"
            ));
        }
        let wants_cluster = match environment.variable("MODE") {
            Some("cluster") => Some("MODE=cluster"),
            Some("standalone") => None,
            _ => self.ignores(LOOKUP).then_some(LOOKUP),
        };
        if let Some(name) = wants_cluster.filter(|_| self.servers.is_empty()) {
            return Err(format!(
                "{name} asks for a cluster, and there is no list of servers. Name them in cluster.conf, NACOS_SERVERS or --servers"
            ));
        }
        self.check_protection(&environment)
    }
}

/// The precedence of a setting within its source, if it sets the option with these names.
fn precedence(setting: &Setting, names: &[&str]) -> Option<usize> {
    let key = letters(&setting.key);
    let place = names.iter().rev().position(|name| letters(name) == key)?;
    match names[0] {
        TOKEN_KEY | TOKEN_SECONDS | LOGIN_SYSTEM => Some(0),
        DATA => (setting.source.0 == Rank::MainFile).then_some(place),
        _ => (setting.source.0 != Rank::NearbyFile).then_some(place),
    }
}
