//! The settings that turn on a login or TLS in Nacos. Each is honoured, or the server does not
//! start. Any other setting is only logged, whatever its name.
//!
//! A switch that any source turns on is on. [`Options`] has no field for most switches, so it lists
//! them as ignored until [`Options::take_protection`].

use std::collections::BTreeMap;
use std::path::Path;

use super::sources::{Rank, Setting, Sources, environment, letters};
use super::{LoginScope, Options, TokenKey};

/// Makes clients and operators log in.
pub(super) const LOGIN: &str = "nacos.core.auth.enabled";
/// Since Nacos 3, these make only operators log in.
const ADMIN_LOGIN: &str = "nacos.core.auth.admin.enabled";
const CONSOLE_LOGIN: &str = "nacos.core.auth.console.enabled";
/// The variable of [`ADMIN_LOGIN`] in Nacos's container image.
const ADMIN_VARIABLE: &str = "NACOS_AUTH_ADMIN_ENABLE";
/// Marks options that open the routes for operators.
const NO_ADMIN_LOGIN: &str = "nacos.core.auth.admin.enabled=false";
/// Each login with its variable in Nacos's container image.
const LOGINS: [(&str, &str); 3] = [
    (LOGIN, "NACOS_AUTH_ENABLE"),
    (ADMIN_LOGIN, ADMIN_VARIABLE),
    (CONSOLE_LOGIN, "NACOS_AUTH_CONSOLE_ENABLE"),
];
/// Names the source of the users.
pub(super) const LOGIN_SYSTEM: &str = "nacos.core.auth.system.type";
pub(super) const TOKEN_KEY: &str = "nacos.core.auth.plugin.nacos.token.secret.key";

const HTTPS: &str = "server.ssl.enabled";
/// Each of these turns HTTPS on, unless its switch is off.
const HTTPS_KEYS: [&str; 3] = [
    "server.ssl.key-store",
    "server.ssl.certificate",
    "server.ssl.bundle",
];

/// The options for one kind of Nacos's connections with TLS.
struct Tls {
    prefix: &'static str,
    /// The switches for TLS, and for certificates of the dialing side.
    switches: [&'static str; 2],
    is_of_clients: bool,
}

const TLS: [Tls; 4] = [
    Tls {
        prefix: "server.ssl",
        switches: [HTTPS, "server.ssl.client-auth"],
        is_of_clients: true,
    },
    Tls {
        prefix: "nacos.remote.server.rpc.tls",
        switches: [
            "nacos.remote.server.rpc.tls.enableTls",
            "nacos.remote.server.rpc.tls.mutualAuthEnable",
        ],
        is_of_clients: true,
    },
    Tls {
        prefix: "nacos.remote.peer.rpc.tls",
        switches: [
            "nacos.remote.peer.rpc.tls.enableTls",
            "nacos.remote.peer.rpc.tls.mutualAuthEnable",
        ],
        is_of_clients: false,
    },
    Tls {
        prefix: "tls",
        switches: ["tls.enable", "tls.server.authClient"],
        is_of_clients: false,
    },
];

/// Reads all sources again, for a running server. Returns the scope that their switches turn on.
///
/// # Errors
/// The outer error: a source cannot be read. The inner error: a switch is not understood.
pub(crate) fn read_login_switches(file: &Path) -> Result<Result<LoginScope, String>, String> {
    let variables = environment();
    let sources = Sources::read(Some(file), &variables)?;
    let mut settings = sources.settings.iter();
    let spelled = settings.try_for_each(|it| is_login_switch(it, &sources).map(drop));
    let logins = spelled.and_then(|()| logins_on(&sources));
    Ok(logins.map(|logins| match logins[..] {
        [] => LoginScope::Nobody,
        [LOGIN, ..] => LoginScope::Everybody,
        _ => LoginScope::Operators,
    }))
}

/// Whether a setting has the exact name of a login switch.
///
/// # Errors
/// Its name only resembles one, and its value may turn the login on.
fn is_login_switch(setting: &Setting, sources: &Sources<'_>) -> Result<bool, String> {
    let key = &*setting.key;
    let Some((login, _)) = LOGINS.iter().find(|(login, _)| resembles(key, login)) else {
        return Ok(false);
    };
    if key == *login || (setting.source.0 == Rank::Variable && letters(key) == letters(login)) {
        return Ok(true);
    }
    if sources
        .value(setting)
        .is_ok_and(|it| switch(key, &it) == Ok(false))
    {
        return Ok(false);
    }
    Err(setting.error(format!(
        "{key:?} may turn the login on, and is not understood. Write {login}=true or false, in UTF-8"
    )))
}

/// The login switches that the sources turn on, in the order of [`LOGINS`].
fn logins_on(sources: &Sources<'_>) -> Result<Vec<&'static str>, String> {
    let mut all = Vec::new();
    for (login, variable) in LOGINS {
        let mut is_wanted = is_on(sources, login)?;
        for name in sources
            .variables
            .keys()
            .filter(|it| resembles(it, variable))
        {
            is_wanted |= sources
                .variable(name)
                .map_or(Ok(false), |value| switch(name, value))?;
        }
        all.extend(is_wanted.then_some(login));
    }
    Ok(all)
}

/// The switches that the sources turn on. `implies_https`: a certificate asks for HTTPS without its
/// switch.
fn switched_on(sources: &Sources<'_>, implies_https: bool) -> Result<Vec<&'static str>, String> {
    let mut all = logins_on(sources)?;
    for Tls {
        switches: [tls, mutual],
        ..
    } in TLS
    {
        if is_on(sources, tls)? || (tls == HTTPS && implies_https) {
            all.push(tls);
            all.extend(is_on(sources, mutual)?.then_some(mutual));
        }
    }
    Ok(all)
}

/// Whether any source turns a switch on. Within a source the last line counts.
fn is_on(sources: &Sources<'_>, name: &str) -> Result<bool, String> {
    let last = BTreeMap::from_iter(sources.named(name).map(|it| ((it.source, &it.key), it)));
    last.values().try_fold(false, |is_on, setting| {
        let value = sources.value(setting)?;
        let turns_on = match &*value.to_ascii_lowercase() {
            // A value that is not known asks for certificates, like `need`.
            value if name.ends_with("client-auth") => !matches!(value, "" | "none" | "want"),
            _ => switch(&setting.key, &value).map_err(|error| setting.error(error))?,
        };
        Ok(is_on || turns_on)
    })
}

/// Whether a source opens the routes for operators to other machines. Only the exact switch does.
fn opens_operator_routes(sources: &Sources<'_>) -> bool {
    let setting = sources.effective(ADMIN_LOGIN).next_back();
    let value = setting.and_then(|it| sources.value(it).ok());
    let mut values = value
        .as_deref()
        .into_iter()
        .chain(sources.variable(ADMIN_VARIABLE));
    values.any(|value| switch(ADMIN_LOGIN, value) == Ok(false))
}

impl Options {
    /// Notes the switches that are on.
    pub(super) fn read_protection(&mut self, sources: &Sources<'_>) -> Result<(), String> {
        let has = |name| {
            sources
                .named(name)
                .any(|it| sources.value(it).as_deref() != Ok(""))
        };
        for name in switched_on(sources, !has(HTTPS) && HTTPS_KEYS.into_iter().any(has))? {
            match name {
                LOGIN => self.auth = true,
                _ => self.ignore(name, true),
            }
        }
        self.ignore(NO_ADMIN_LOGIN, opens_operator_routes(sources));
        Ok(())
    }

    /// Lists a setting that has no effect, or refuses it if it protects something. Follows
    /// [`Self::read_protection`].
    pub(super) fn ignore_or_refuse(
        &mut self,
        setting: &Setting,
        sources: &Sources<'_>,
    ) -> Result<(), String> {
        let (key, name) = (&*setting.key, letters(&setting.key));
        let value = sources
            .value(setting)
            .unwrap_or_else(|_| setting.text.clone());
        if is_login_switch(setting, sources)? {
            return Ok(());
        }
        if TLS
            .iter()
            .flat_map(|it| it.switches)
            .any(|it| letters(it) == name)
        {
            return Ok(());
        }
        // YAML that is read as properties falls apart into single words.
        let has_switch = || {
            let names = [
                "enable",
                "enabled",
                "enableTls",
                "key-store",
                "certificate",
                "bundle",
            ];
            let mut found = names.into_iter().flat_map(|it| sources.named(it));
            found.any(|it| switch(&it.key, &it.text) != Ok(false))
        };
        if ["auth", "ssl", "tls"].contains(&key) && setting.text.is_empty() && has_switch() {
            return Err(setting.error(format!(
                "{key:?} has no value. If this file is YAML, give it the extension .yml"
            )));
        }
        if let Some(protection) = self.missing_protection(&name, &value, sources) {
            return Err(setting.error(format!(
                "{key} asks for {protection}, and this server cannot honour it. Remove it"
            )));
        }
        self.ignore(key, true);
        Ok(())
    }

    /// The protection that the option with these letters turns on in Nacos, and not here.
    fn missing_protection(
        &self,
        name: &str,
        value: &str,
        sources: &Sources<'_>,
    ) -> Option<&'static str> {
        if value.is_empty() {
            return None;
        }
        if let Some(option) = name.strip_prefix("management") {
            let enabled = sources.text("management.server.ssl.enabled");
            let is_on = HTTPS_KEYS.iter().any(|it| letters(it) == option)
                && sources.text("management.server.port").is_some()
                && enabled.is_none_or(|it| switch(name, &it) != Ok(false));
            return (is_on && !self.ignores(HTTPS)).then_some("TLS on a port for the actuator");
        }
        let mut used = TLS.iter().filter(|tls| self.ignores(tls.switches[0]));
        let (tls, detail) =
            used.find_map(|tls| Some((tls, name.strip_prefix(&letters(tls.prefix))?)))?;
        match detail.trim_end_matches(char::is_numeric) {
            "ciphers" => Some("a restriction of the cipher suites"),
            // Clients may use TLS 1.2 and 1.3, and peers use 1.3.
            list @ ("protocols" | "enabledprotocols") if tls.is_of_clients => {
                // Each item may be a setting of its own, with an index.
                let list = letters(tls.prefix) + list;
                let mut items = sources
                    .settings
                    .iter()
                    .filter(|it| letters(&it.key).starts_with(&list));
                let has_12 = value.contains("TLSv1.2")
                    || name != list && items.any(|it| it.text == "TLSv1.2");
                (value.contains("TLSv1.3") && !has_12).then_some("TLS 1.3 alone")
            }
            _ => None,
        }
    }

    pub(super) fn operators_log_in(&self) -> bool {
        self.auth || self.ignores(ADMIN_LOGIN) || self.ignores(CONSOLE_LOGIN)
    }

    fn clients_need_certificates(&self) -> bool {
        // The third file has the authorities.
        self.client_tls
            .as_ref()
            .is_some_and(|tls| tls.files().len() > 2)
    }

    /// Refuses options that protect less than their settings ask for. A program may have made the
    /// options by itself, so the `environment` counts again.
    pub(super) fn check_protection(&self, environment: &Sources<'_>) -> Result<(), String> {
        let asked = switched_on(environment, false)?;
        for Tls {
            switches,
            is_of_clients,
            ..
        } in TLS
        {
            let needs = if is_of_clients {
                [
                    (
                        self.client_tls.is_some(),
                        "--client-tls-cert and --client-tls-key",
                    ),
                    (self.clients_need_certificates(), "--client-tls-ca"),
                ]
            } else {
                [(
                    !self.guard.certificates().is_empty(),
                    "--tls-cert, --tls-key and --tls-ca",
                ); 2]
            };
            for (name, (is_met, flags)) in switches.into_iter().zip(needs) {
                if !is_met && (self.ignores(name) || asked.contains(&name)) {
                    return Err(format!(
                        "{name} is on, and this server does not read the files of Nacos's options for TLS. Start it with {flags} (in PEM), or \
                         set {}=false",
                        switches[0]
                    ));
                }
            }
        }
        if self.operators_log_in() && self.ignores(LOGIN_SYSTEM) {
            return Err(format!(
                "{LOGIN_SYSTEM} or NACOS_AUTH_SYSTEM_TYPE: this server knows only its own users. \
                 Set it to nacos, and create them"
            ));
        }
        let is_met = |login| self.auth || (login != LOGIN && self.operators_log_in());
        match LOGINS
            .into_iter()
            .find(|(login, _)| asked.contains(login) && !is_met(*login))
        {
            Some((login, variable)) => Err(format!(
                "{variable} or {login} in the environment asks for a login, and this server would answer everybody. Start it with \
                 --auth, so that all clients log in"
            )),
            None => Ok(()),
        }
    }

    /// Drops a key that everybody knows. The servers then agree on one.
    pub(super) fn drop_published_key(&mut self) {
        if self
            .token_key
            .take_if(|key| TokenKey::is_published(key))
            .is_some()
        {
            self.ignore(TOKEN_KEY, true);
        }
    }

    /// Removes the switches, which are checked by now, from the ignored options. Returns the scope
    /// of the login.
    pub(crate) fn take_protection(&mut self) -> LoginScope {
        // A program may have made the options by itself, so the environment counts again.
        let is_open = self.ignores(NO_ADMIN_LOGIN)
            || Sources::of_variables(&environment()).is_ok_and(|it| opens_operator_routes(&it));
        let scope = if self.auth {
            LoginScope::Everybody
        } else if self.operators_log_in() {
            LoginScope::Operators
        } else if is_open {
            LoginScope::Nobody
        } else {
            LoginScope::RemoteOperators
        };
        for name in TLS.iter().flat_map(|it| it.switches).chain([
            ADMIN_LOGIN,
            CONSOLE_LOGIN,
            NO_ADMIN_LOGIN,
        ]) {
            self.ignore(name, false);
        }
        self.drop_published_key();
        scope
    }

    /// Says what is protected, for the log.
    pub(crate) fn describe_protection(&self, login: LoginScope) -> String {
        let clients = match self.client_tls {
            Some(_) if self.clients_need_certificates() => "mutual TLS",
            Some(_) => "TLS",
            None => "plain text",
        };
        let peers = if !self.guard.certificates().is_empty() {
            "mutual TLS"
        } else if self.guard.files().is_empty() {
            "plain text without a key"
        } else {
            "a shared key"
        };
        format!("{login}; HTTP and gRPC use {clients}; peers and administration use {peers}")
    }
}

/// On or off, in the words that Spring knows.
fn switch(key: &str, value: &str) -> Result<bool, String> {
    match &*value.to_ascii_lowercase() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!(
            "{key} is {value:?}, which is not understood. Write true or false, in UTF-8"
        )),
    }
}

/// Whether two names differ in at most one letter, like `enable` and `enabled`.
fn resembles(key: &str, name: &str) -> bool {
    strsim::osa_distance(&letters(key), &letters(name)) <= 1
}
