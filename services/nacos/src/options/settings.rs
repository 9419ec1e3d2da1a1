//! Makes the options from Nacos's settings (`sources.rs`). `members.rs` finds the servers, and
//! `protection.rs` has the switches of login and TLS.

use std::path::Path;

use common::java;

use super::protection::{LOGIN_SYSTEM, TOKEN_KEY};
use super::sources::{Rank, Setting, Sources, Variables, environment, letters, names_sources};
use super::{OWN_HOST_KEYS, Options, bracketed};

const PORT: &str = "server.port";
const ADDRESS: &str = "server.address";
const PATH: &str = "server.servlet.contextPath";
const TOKEN_SECONDS: &str = "nacos.core.auth.plugin.nacos.token.expire.seconds";
const DATA: &str = "nacos.data.dir";

/// The options that have an effect, each with its names in all versions of Nacos. If a source has
/// several, the first name counts, but for tokens the last line. Then the variable of the image,
/// which counts if no source has any of them.
const SETTINGS: [(&[&str], Option<&str>); 7] = [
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
];

impl Options {
    /// Reads Nacos's `application.properties`, the `cluster.conf` in the same directory if there is
    /// one, and the variables and further files that Nacos reads.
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

    /// The host by which the list names this server, if a source has `nacos.server.ip` or
    /// `nacos.inetutils.ip-address`. [`Setup::read`](crate::Setup::read) returns it together with
    /// the options.
    ///
    /// # Errors
    /// The file cannot be read, or a placeholder has no value.
    pub fn read_server_ip(file: &Path) -> Result<Option<String>, String> {
        server_ip(&Sources::read(Some(file), &environment())?)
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
                    options.ignore(name, true);
                }
                match sources.value(setting) {
                    // The file of the image has `${NACOS_AUTH_TOKEN}`. Without a key the servers
                    // agree on one.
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
        options.keep_data_dir(sources);
        options.read_members(file, sources)?;
        options.read_database(file, sources);
        options.ignored.extend(sources.skipped.iter().cloned());
        for (key, _) in sources
            .unread_arguments()
            .iter()
            .filter_map(|it| java::property(it))
        {
            options.ignore(&format!("{key} in JAVA_OPTS (Nacos reads JAVA_OPT)"), true);
        }
        Ok(options)
    }

    /// Releases took the data directory only from the main file. A server that has its data there
    /// does not move to the directory that another source names.
    fn keep_data_dir(&mut self, sources: &Sources<'_>) {
        let setting = sources
            .named(DATA)
            .rfind(|it| it.source.0 == Rank::MainFile);
        let former = setting.and_then(|it| sources.value(it).ok());
        let former = former.map_or(Self::default().data_dir, Into::into);
        let has_node = |dir: &Path| ["host", "group-0"].iter().any(|it| dir.join(it).exists());
        if has_node(&former) && former.canonicalize().ok() != self.data_dir.canonicalize().ok() {
            self.ignore(
                &format!("{DATA} (the data is in {})", former.display()),
                true,
            );
            self.data_dir = former;
        }
    }

    /// Returns the setting that counts for an option, and takes it off the list of ignored ones.
    pub(super) fn take_setting<'a>(
        &mut self,
        name: &str,
        sources: &'a Sources<'_>,
    ) -> Option<&'a Setting> {
        let setting = sources.effective(name).next_back()?;
        self.ignore(&setting.key, false);
        Some(setting)
    }

    /// Sets an option by its first name in [`SETTINGS`].
    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        // Files were checked with their lines. This value may come from a variable.
        common::text::check_setting(value)?;
        match key {
            PORT => {
                let wrong = |_| format!("the port is {value:?}, and must be a port like 8848");
                self.listen.port = value.parse().map_err(wrong)?;
            }
            ADDRESS if value.is_empty() => {}
            ADDRESS => self.listen.host = bracketed(value),
            PATH => self.context_path = context_path(value),
            TOKEN_KEY if value.is_empty() => {}
            TOKEN_KEY => match value.parse() {
                Ok(key) => self.token_key = Some(key),
                // The default of Nacos's chart is `nil`. The servers agree on a strong key instead.
                Err(error) => self.ignore(&format!("{key} (it {error})"), true),
            },
            TOKEN_SECONDS => {
                let wrong =
                    |_| format!("tokens expire after {value:?}, which must be a number of seconds");
                self.token_seconds = value.parse().map_err(wrong)?;
            }
            DATA => self.data_dir = value.into(),
            LOGIN_SYSTEM => self.ignore(key, !matches!(&*value.to_lowercase(), "" | "nacos")),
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

    /// Refuses options with which the server would fail later, or protect less than Nacos does with
    /// the same settings.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.check_with(&environment())
    }

    pub(super) fn check_with(&self, variables: &Variables) -> Result<(), String> {
        let environment = Sources::of_variables(variables)?;
        let path = &self.context_path;
        if !is_plain_path(path) {
            return Err(format!(
                "{PATH} is {path:?}, and must be a plain path like /nacos"
            ));
        }
        self.check_members(&environment)?;
        self.check_protection(&environment)
    }
}

/// The precedence of a setting within its source, if it sets the option with these names.
fn precedence(setting: &Setting, names: &[&str]) -> Option<usize> {
    let key = letters(&setting.key);
    let index = names.iter().rev().position(|name| letters(name) == key)?;
    match names[0] {
        _ if !setting.is_effective => None,
        TOKEN_KEY | TOKEN_SECONDS | LOGIN_SYSTEM => Some(0),
        // A file that no setting names may be another server's.
        _ => (setting.source.0 > Rank::NearbyFile).then_some(index),
    }
}

/// The host by which the list names this server. As for the list, the main file goes first.
pub(super) fn server_ip(sources: &Sources<'_>) -> Result<Option<String>, String> {
    let main = OWN_HOST_KEYS.map(|key| {
        sources
            .effective(key)
            .rfind(|it| it.source.0 == Rank::MainFile)
    });
    let any = OWN_HOST_KEYS.map(|key| sources.effective(key).next_back());
    for setting in main.into_iter().chain(any).flatten() {
        let host = sources.value(setting)?;
        if !host.is_empty() {
            return Ok(Some(host));
        }
    }
    Ok(None)
}

pub(super) fn context_path(value: &str) -> String {
    match value.trim_matches('/') {
        "" => String::new(),
        path => format!("/{path}"),
    }
}

/// The router panics at another path, or takes it for a pattern.
pub(super) fn is_plain_path(path: &str) -> bool {
    let is_plain = |part: &str| {
        !part.is_empty() && !part.starts_with([':', '*']) && !part.contains(['{', '}'])
    };
    path.is_empty()
        || path
            .strip_prefix('/')
            .is_some_and(|it| it.split('/').all(is_plain))
}
