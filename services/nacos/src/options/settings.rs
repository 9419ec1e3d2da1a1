//! Nacos's own settings: `application.properties`, the `cluster.conf` beside it, and the variables of its container image.
//!
//! The server never protects less than Nacos does with the same settings: a login that one of them asks for is on, or the server
//! does not start.

use std::io;
use std::path::Path;

use common::properties::{self, Property};

use super::placeholders::{Variables, resolve};
use super::{OWN_HOST_KEYS, Options, bracketed};

/// Makes clients and operators log in.
pub(super) const LOGIN: &str = "nacos.core.auth.enabled";
/// Since Nacos 3, these make only operators log in.
const ADMIN_LOGIN: &str = "nacos.core.auth.admin.enabled";
const CONSOLE_LOGIN: &str = "nacos.core.auth.console.enabled";
/// Where the users come from.
const LOGIN_SYSTEM: &str = "nacos.core.auth.system.type";
/// The variables that turn a login on: those of Nacos's container image, and Spring's names for the options.
const LOGIN_VARIABLES: [(&str, &str); 6] = [
    ("NACOS_AUTH_ENABLE", LOGIN),
    ("NACOS_CORE_AUTH_ENABLED", LOGIN),
    ("NACOS_AUTH_ADMIN_ENABLE", ADMIN_LOGIN),
    ("NACOS_CORE_AUTH_ADMIN_ENABLED", ADMIN_LOGIN),
    ("NACOS_AUTH_CONSOLE_ENABLE", CONSOLE_LOGIN),
    ("NACOS_CORE_AUTH_CONSOLE_ENABLED", CONSOLE_LOGIN),
];
/// The key for tokens in the files of Nacos 1.2 to 2.2. Whoever knows a key can sign tokens, so this one is never used.
const SHIPPED_KEY: &str = "SecretKey012345678901234567890123456789012345678901234567890123456789";
/// Makes Nacos use HTTPS.
const HTTPS: &str = "server.ssl.enabled";
/// So does each of these, unless that option is off.
const HTTPS_KEYS: [&str; 2] = ["server.ssl.key-store", "server.ssl.certificate"];
/// Where Nacos finds the other servers.
const LOOKUP: &str = "nacos.core.member.lookup.type";
const LIST: &str = "nacos.member.list";

const PORT: &str = "server.port";
const ADDRESS: &str = "server.address";
const PATH: &str = "server.servlet.contextPath";
const TOKEN_KEY: &str = "nacos.core.auth.plugin.nacos.token.secret.key";
const TOKEN_SECONDS: &str = "nacos.core.auth.plugin.nacos.token.expire.seconds";
const DATA: &str = "nacos.data.dir";

/// The options that have an effect, each with its names in all versions of Nacos. If a file has several, the first name counts, but for
/// tokens the last line. Then the variable of the image, which counts if the file has none of them.
const SETTINGS: [(&[&str], Option<&str>); 12] = [
    (
        &[PORT, "nacos.server.main.port"],
        Some("NACOS_APPLICATION_PORT"),
    ),
    (&[ADDRESS], None),
    (
        &[PATH, "nacos.server.contextPath"],
        Some("SERVER_SERVLET_CONTEXTPATH"),
    ),
    (&[LOGIN], None),
    (&[ADMIN_LOGIN], None),
    (&[CONSOLE_LOGIN], None),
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
    (&[HTTPS], None),
    (&[LOOKUP], None),
];

impl Options {
    /// Reads Nacos's `application.properties`, the `cluster.conf` in the same directory if there is one, and the variables of Nacos's
    /// container image.
    ///
    /// # Errors
    /// Names the file and the line, or the variable.
    pub fn read(file: &Path) -> Result<Self, String> {
        Self::from_sources(Some(file), &properties::read(file)?, &environment)
    }

    /// The default options, changed by the variables of Nacos's container image.
    ///
    /// # Errors
    /// Names the variable.
    pub fn from_variables() -> Result<Self, String> {
        Self::from_sources(None, &[], &environment)
    }

    /// The host by which the list names this server, if the file has `nacos.server.ip` or `nacos.inetutils.ip-address`.
    /// [`Setup::read`](crate::Setup::read) returns it together with the options.
    ///
    /// # Errors
    /// The file cannot be read, or a placeholder has no value.
    pub fn read_server_ip(file: &Path) -> Result<Option<String>, String> {
        let entries = properties::read(file)?;
        for entry in OWN_HOST_KEYS.iter().filter_map(|key| last(&entries, key)) {
            let host = value(entry, &entries, &environment);
            let host = host.map_err(|error| in_line(Some(file), entry, &error))?;
            if !host.is_empty() {
                return Ok(Some(host));
            }
        }
        Ok(None)
    }

    pub(super) fn from_sources(
        file: Option<&Path>,
        entries: &[Property],
        variables: Variables<'_>,
    ) -> Result<Self, String> {
        let mut options = Self::default();
        if file.is_some() {
            options.listen.host = "0.0.0.0".into(); // As Nacos does.
        }
        for entry in entries {
            let noted = options.note_if_unknown(entry);
            noted.map_err(|error| in_line(file, entry, &error))?;
        }
        if HTTPS_KEYS.iter().any(|key| last(entries, key).is_some()) {
            options.ignore(HTTPS, true);
        }
        let given = |name| variables(name).filter(|value| !value.trim().is_empty());
        for (names, variable) in SETTINGS {
            let mut found = names.iter().filter_map(|name| last(entries, name));
            let entry = match names[0] {
                TOKEN_KEY | TOKEN_SECONDS => found.max_by_key(|entry| entry.line),
                _ => found.next(),
            };
            if let Some(entry) = entry {
                let set = match value(entry, entries, variables) {
                    // The file of the image has `${NACOS_AUTH_TOKEN}`. Without a key the servers agree on one.
                    Err(_) if names[0] == TOKEN_KEY => options.set(TOKEN_KEY, SHIPPED_KEY),
                    value => value.and_then(|value| options.set(names[0], &value)),
                };
                set.map_err(|error| in_line(file, entry, &error))?;
            } else if let Some((name, value)) = variable.and_then(|it| Some((it, given(it)?))) {
                let set = options.set(names[0], value.trim());
                set.map_err(|error| format!("variable {name}: {error}"))?;
            }
        }
        for (name, key) in LOGIN_VARIABLES {
            if let Some(value) = given(name)
                && switch(name, value.trim())?
            {
                options.set(key, "true")?;
            }
        }
        let is_alone = given("MODE").is_some_and(|mode| mode == "standalone");
        match (given("NACOS_SERVERS").filter(|_| !is_alone), file) {
            (Some(list), _) => {
                let set = options.set_list(&list);
                set.map_err(|error| format!("variable NACOS_SERVERS: {error}"))?;
            }
            (None, Some(file)) => options.read_list(file, entries, variables)?,
            (None, None) => {}
        }
        Ok(options)
    }

    /// As in Nacos, `cluster.conf` goes before `nacos.member.list`.
    fn read_list(
        &mut self,
        file: &Path,
        entries: &[Property],
        variables: Variables<'_>,
    ) -> Result<(), String> {
        let cluster = file.with_file_name("cluster.conf");
        let set = match properties::read_text(&cluster) {
            Ok(text) => self.set_list(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        set.map_err(|error| format!("{}: {error}", cluster.display()))?;
        let Some(entry) = last(entries, LIST).filter(|_| self.servers.is_empty()) else {
            return Ok(());
        };
        self.ignored.retain(|key| !is_same(key, LIST));
        let set = value(entry, entries, variables)
            .and_then(|list| self.set_servers(list.split([',', ' ']).filter(|it| !it.is_empty())));
        set.map_err(|error| in_line(Some(file), entry, &error))
    }

    /// Lists an option that has no effect.
    fn note_if_unknown(&mut self, entry: &Property) -> Result<(), String> {
        let (key, value) = (&*entry.key, entry.value.as_deref().unwrap_or_default());
        let mut names = SETTINGS.iter().flat_map(|(names, _)| *names);
        if names.any(|name| is_same(key, name)) {
            return Ok(());
        }
        if let Some(login) = resembled_login(key)
            && switch(key, value) != Ok(false)
        {
            return Err(format!(
                "{key:?} may turn the login on, and is not understood. Write {login}=true or false, in UTF-8"
            ));
        }
        self.ignore(key, true);
        Ok(())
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
            LOGIN => self.auth = switch(key, value)?,
            TOKEN_KEY if value.is_empty() => {}
            TOKEN_KEY if value == SHIPPED_KEY => self.ignore(key, true),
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
            // Switches without a field. `check` and `take_operator_login` look for them.
            _ => self.ignore(key, switch(key, value)?),
        }
        Ok(())
    }

    fn ignore(&mut self, key: &str, is_ignored: bool) {
        self.ignored.retain(|other| other != key);
        self.ignored.extend(is_ignored.then(|| key.into()));
    }

    fn ignores(&self, key: &str) -> bool {
        self.ignored.iter().any(|ignored| ignored == key)
    }

    fn operators_log_in(&self) -> bool {
        self.auth || self.ignores(ADMIN_LOGIN) || self.ignores(CONSOLE_LOGIN)
    }

    /// Whether operators have to log in. The options that say so have no field, and are no longer listed as ignored afterwards.
    pub(crate) fn take_operator_login(&mut self) -> bool {
        let operators_log_in = self.operators_log_in();
        self.ignore(ADMIN_LOGIN, false);
        self.ignore(CONSOLE_LOGIN, false);
        operators_log_in
    }

    /// Refuses options with which the server would fail later, or protect less than Nacos does with the same file and `variable`s.
    pub(crate) fn check(&self, variable: impl Fn(&str) -> Option<String>) -> Result<(), String> {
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
        let wants_cluster = match variable("MODE").as_deref() {
            Some("cluster") => Some("MODE=cluster"),
            Some("standalone") => None,
            _ => self.ignores(LOOKUP).then_some(LOOKUP),
        };
        if let Some(name) = wants_cluster.filter(|_| self.servers.is_empty()) {
            return Err(format!(
                "{name} asks for a cluster, and there is no list of servers. Name them in cluster.conf, NACOS_SERVERS or --servers"
            ));
        }
        if self.ignores(HTTPS) && self.client_tls.is_none() {
            return Err(format!(
                "server.ssl.* asks for HTTPS, and this server does not read these options. Start it with --client-tls-cert and \
                 --client-tls-key, or set {HTTPS}=false"
            ));
        }
        if self.operators_log_in() && self.ignores(LOGIN_SYSTEM) {
            return Err(format!(
                "{LOGIN_SYSTEM}: this server knows only its own users. Set it to nacos, and create them"
            ));
        }
        // For a program that has made its options by itself.
        let is_unmet = |(name, key): &(&str, &str)| {
            let is_met = self.auth || (*key != LOGIN && self.operators_log_in());
            let value = variable(name).unwrap_or_default();
            !is_met && !value.trim().is_empty() && switch(name, value.trim()) != Ok(false)
        };
        match LOGIN_VARIABLES.into_iter().find(is_unmet) {
            Some((name, _)) => Err(format!(
                "{name} asks for a login, and this server would answer everybody. Set {LOGIN}=true or start it with --auth, so that \
                 all clients log in; or set {name}=false"
            )),
            None => Ok(()),
        }
    }
}

fn environment(name: &str) -> Option<String> {
    Some(std::env::var_os(name)?.to_string_lossy().into())
}

/// The entry that sets an option: as in Java, the last one.
fn last<'a>(entries: &'a [Property], name: &str) -> Option<&'a Property> {
    entries.iter().rfind(|entry| is_same(&entry.key, name))
}

fn value(
    entry: &Property,
    entries: &[Property],
    variables: Variables<'_>,
) -> Result<String, String> {
    match resolve(
        entry.value.as_deref().unwrap_or_default(),
        entries,
        variables,
    ) {
        Ok(value) => Ok(value.trim().into()),
        Err(error) => Err(format!("{} {error}", entry.key)),
    }
}

fn in_line(file: Option<&Path>, entry: &Property, error: &str) -> String {
    let file = file.unwrap_or(Path::new("")).display();
    format!("{file}, line {}: {error}", entry.line)
}

/// On or off, in the words that Spring knows.
fn switch(key: &str, value: &str) -> Result<bool, String> {
    match &*value.to_ascii_lowercase() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{key} is {value:?}, and must be true or false")),
    }
}

/// Whether a key names an option. Spring ignores case and punctuation. A login has one spelling, so that no other one overrides it.
fn is_same(key: &str, name: &str) -> bool {
    match [LOGIN, ADMIN_LOGIN, CONSOLE_LOGIN].contains(&name) {
        true => key == name,
        false => letters(key) == letters(name),
    }
}

/// The login for whose name Nacos may take this one.
fn resembled_login(key: &str) -> Option<&'static str> {
    let key = letters(key);
    // Also with one wrong letter: the variables of the container image lack the last one.
    let resembles = |login: &&str| strsim::osa_distance(&key, &letters(login)) <= 1;
    [LOGIN, ADMIN_LOGIN, CONSOLE_LOGIN]
        .into_iter()
        .find(resembles)
}

fn letters(text: &str) -> String {
    let letters = text.chars().filter(char::is_ascii_alphanumeric);
    letters.map(|letter| letter.to_ascii_lowercase()).collect()
}
