//! The server's options, also from Nacos's own files: `application.properties`, and the `cluster.conf` beside it.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use common::properties::{self, Property};
use net::TlsServer;
use ringraft::{Guard, Member, NodeId};

/// How long a change waits for a leader and for room. Clients give up after a few seconds more.
pub(crate) const LIMIT: Duration = Duration::from_secs(5);

/// As in Nacos, the port between the servers is that for clients, less this.
const RAFT_PORT_OFFSET: u16 = 1_000;

/// The host by which the list names this server. The first of these counts.
pub(crate) const OWN_HOST_KEYS: [&str; 2] = ["nacos.server.ip", "nacos.inetutils.ip-address"];

/// Makes clients log in.
const LOGIN: &str = "nacos.core.auth.enabled";
/// In Nacos 3, these make only operators log in.
const PARTIAL_LOGINS: [&str; 2] = [
    "nacos.core.auth.admin.enabled",
    "nacos.core.auth.console.enabled",
];
/// Where the users come from.
const LOGIN_SYSTEM: &str = "nacos.core.auth.system.type";
/// The variables that make clients of Nacos log in: that of its container image, and Spring's name for the option.
const LOGIN_VARIABLES: [&str; 2] = ["NACOS_AUTH_ENABLE", "NACOS_CORE_AUTH_ENABLED"];
/// Makes Nacos use HTTPS.
const HTTPS: &str = "server.ssl.enabled";
/// So does each of these, unless that option is off.
const HTTPS_KEYS: [&str; 3] = [
    "server.ssl.key-store",
    "server.ssl.keyStore",
    "server.ssl.certificate",
];

/// The options of a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where the server stores its data.
    pub data_dir: PathBuf,
    /// Where it listens for clients.
    pub listen: Address,
    /// The path before those of all requests.
    pub context_path: String,
    /// All servers; empty if there is only this one.
    pub servers: Vec<Server>,
    /// This server's data is lost for good, and it begins again with an empty directory.
    pub rejoin: bool,
    /// Protects the connections between the servers.
    pub guard: Guard,
    /// Clients have to use HTTPS, with this certificate.
    pub client_tls: Option<TlsServer>,
    /// Whether clients have to log in.
    pub auth: bool,
    /// Signs their tokens. Without it, the servers agree on one.
    pub token_key: Option<TokenKey>,
    /// How long a token is valid.
    pub token_seconds: u64,
    /// Options of the file that have no effect.
    pub ignored: Vec<String>,
}

/// `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address; an IPv6 address in brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// A line of `cluster.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The server for its whole life. Without `?id=` its place in the list, from 1; a start gives a server that has
    /// another id already that one.
    pub id: u32,
    /// Its address for clients.
    pub clients: Address,
    /// Its port for the other servers: `?raft_port=`, or 1,000 less than that for clients.
    pub raft_port: u16,
}

/// A key that signs tokens. It is not printed.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenKey(Vec<u8>);

impl TokenKey {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey")
    }
}

impl FromStr for TokenKey {
    type Err = &'static str;

    /// From Base64, as in Nacos's files.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match STANDARD.decode(text) {
            Ok(key) if key.len() >= 32 => Ok(Self(key)),
            Ok(_) => Err("is too short: it must have 32 bytes, or more, in Base64"),
            Err(_) => Err("is not Base64"),
        }
    }
}

impl Default for Options {
    /// One server on 127.0.0.1:8848/nacos with its data in `./data`.
    fn default() -> Self {
        Self {
            data_dir: "data".into(),
            listen: Address {
                host: "127.0.0.1".into(),
                port: 8848,
            },
            context_path: "/nacos".into(),
            servers: Vec::new(),
            rejoin: false,
            guard: Guard::default(),
            client_tls: None,
            auth: false,
            token_key: None,
            token_seconds: 18_000,
            ignored: Vec::new(),
        }
    }
}

impl Options {
    /// Reads Nacos's `application.properties`, and the `cluster.conf` in the same directory if there is one.
    ///
    /// # Errors
    /// Names the file and the line.
    pub fn read(file: &Path) -> Result<Self, String> {
        Self::from_file(file, &properties::read(file)?)
    }

    /// [`read`](Self::read) with the entries of the file.
    pub(crate) fn from_file(file: &Path, entries: &[Property]) -> Result<Self, String> {
        let mut options = Self::default();
        options.listen.host = "0.0.0.0".into(); // As Nacos does.
        let (mut wants_https, mut has_key_store) = (None, false);
        for entry in entries {
            let wrong = |error| format!("{}, line {}: {error}", file.display(), entry.line);
            let (key, value) = (&*entry.key, entry.value.as_deref().unwrap_or_default());
            has_key_store |= HTTPS_KEYS.contains(&key);
            match key {
                HTTPS => wants_https = Some(switch(key, value).map_err(wrong)?),
                _ => options.set(key, value).map_err(wrong)?,
            }
        }
        if wants_https.unwrap_or(has_key_store) {
            options.ignored.push(HTTPS.into());
        }
        let cluster = file.with_file_name("cluster.conf");
        match properties::read_text(&cluster) {
            Ok(text) => {
                let lines = text.lines();
                let lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim());
                let lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty());
                options
                    .set_lines(lines.map(|(number, line)| (format!("line {number}"), line)))
                    .map_err(|error| format!("{}: {error}", cluster.display()))?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(format!("{}: {error}", cluster.display())),
        }
        Ok(options)
    }

    /// The host by which the list names this server, if the file has `nacos.server.ip` or `nacos.inetutils.ip-address`.
    /// [`Setup::read`](crate::Setup::read) returns it together with the options.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read_server_ip(file: &Path) -> Result<Option<String>, String> {
        Ok(server_ip(&properties::read(file)?))
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "server.port" => {
                self.listen.port = value
                    .parse()
                    .map_err(|_| format!("server.port is {value}, and must be a port"))?;
            }
            "server.address" => self.listen.host = bracketed(value),
            "server.servlet.contextPath" | "server.servlet.context-path" => {
                let path = value.trim_matches('/');
                self.context_path = match path {
                    "" => String::new(),
                    path => format!("/{path}"),
                };
            }
            LOGIN => self.auth = switch(key, value)?,
            key if PARTIAL_LOGINS.contains(&key) => {
                if switch(key, value)? {
                    self.ignored.push(key.into());
                }
            }
            // With the names of Nacos 2 as well.
            "nacos.core.auth.default.token.secret.key"
            | "nacos.core.auth.plugin.nacos.token.secret.key" => {
                self.token_key = match value {
                    "" => None,
                    value => Some(value.parse().map_err(|error| format!("{key} {error}"))?),
                }
            }
            "nacos.core.auth.default.token.expire.seconds"
            | "nacos.core.auth.plugin.nacos.token.expire.seconds" => {
                let wrong = |_| format!("{key} is {value}, and must be a number of seconds");
                self.token_seconds = value.parse().map_err(wrong)?;
            }
            LOGIN_SYSTEM if value.is_empty() || value.eq_ignore_ascii_case("nacos") => {}
            "nacos.data.dir" => self.data_dir = value.into(),
            other if may_be_login(other) && switch(other, value) != Ok(false) => {
                return Err(format!(
                    "{other:?} may turn the login on, and is not understood. Write {LOGIN}=true or false, in UTF-8"
                ));
            }
            other => self.ignored.push(other.into()),
        }
        Ok(())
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
                "server.servlet.contextPath is {path:?}, and must be a plain path like /nacos"
            ));
        }
        let is_ignored = |key: &str| self.ignored.iter().any(|ignored| ignored == key);
        if is_ignored(HTTPS) && self.client_tls.is_none() {
            return Err(format!(
                "server.ssl.* asks for HTTPS, and this server does not read these options. Start it with --client-tls-cert and \
                 --client-tls-key, or set {HTTPS}=false"
            ));
        }
        if self.auth {
            return match is_ignored(LOGIN_SYSTEM) {
                true => Err(format!(
                    "{LOGIN_SYSTEM}: this server knows only its own users. Set it to nacos, and create them"
                )),
                false => Ok(()),
            };
        }
        let is_on = |name: &&str| {
            variable(name)
                .is_some_and(|value| !value.is_empty() && switch(name, &value) != Ok(false))
        };
        let of_file = PARTIAL_LOGINS.into_iter().find(|key| is_ignored(key));
        match of_file.or_else(|| LOGIN_VARIABLES.into_iter().find(is_on)) {
            Some(name) => Err(format!(
                "{name} asks for a login, and this server would answer everybody. Set {LOGIN}=true or start it with --auth, so that \
                 all clients log in; or set {name}=false"
            )),
            None => Ok(()),
        }
    }

    /// Sets the list of all servers, each as in `cluster.conf`: `host:port`, with `?raft_port=…&id=…` if needed.
    ///
    /// # Errors
    /// Names the server that is wrong.
    pub fn set_servers<'a>(
        &mut self,
        lines: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), String> {
        let lines = (1..).zip(lines);
        self.set_lines(lines.map(|(place, line)| (format!("server {place} of the list"), line)))
    }

    /// Each line comes with its name for an error.
    fn set_lines<'a>(
        &mut self,
        lines: impl Iterator<Item = (String, &'a str)>,
    ) -> Result<(), String> {
        let mut earlier: Vec<(String, Server, bool)> = Vec::new();
        for (place, (name, line)) in (1..).zip(lines) {
            let new = server(place, line).map_err(|error| format!("{name}: {error}"))?;
            let (name, has_id) = (format!("{name} ({line})"), line.contains("id="));
            for (other_name, other, other_has_id) in &earlier {
                let is_same_host = other.clients.host.eq_ignore_ascii_case(&new.clients.host);
                let is_same_port =
                    other.clients.port == new.clients.port || other.raft_port == new.raft_port;
                let is_same_id = has_id && *other_has_id && other.id == new.id;
                let what = match (is_same_host && is_same_port, is_same_id) {
                    (true, _) => "address",
                    (_, true) => "id",
                    _ => continue,
                };
                return Err(format!(
                    "{other_name} and {name} have the same {what}; correct one of them"
                ));
            }
            earlier.push((name, new, has_id));
        }
        self.servers = earlier.into_iter().map(|(_, server, _)| server).collect();
        Ok(())
    }

    /// This server in the list of all: the one with its address for clients. If it listens on all addresses, its port must be enough.
    pub(crate) fn own(&self) -> Result<Server, String> {
        let is_any = ["0.0.0.0", "[::]", ""].contains(&self.listen.host.as_str());
        if self.servers.is_empty() {
            // Only `ringraft` on this machine connects to a server that is alone.
            let host = if is_any {
                "127.0.0.1"
            } else {
                &self.listen.host
            };
            return server(1, &format!("{host}:{}", self.listen.port));
        }
        let same_port: Vec<&Server> = self
            .servers
            .iter()
            .filter(|server| server.clients.port == self.listen.port)
            .collect();
        let same_host = same_port
            .iter()
            .find(|server| server.clients.host == self.listen.host);
        match (same_host, &same_port[..]) {
            (Some(own), _) => Ok((*own).clone()),
            (None, [own]) if is_any => Ok((*own).clone()),
            (None, [_, ..]) if is_any => Err(format!(
                "{} servers of the list have port {}, so it is not clear which of them this is. Set nacos.inetutils.ip-address, or \
                 --server-ip, to its host in the list",
                same_port.len(),
                self.listen.port
            )),
            (None, _) => Err(format!(
                "{} is not in the list of servers (cluster.conf, or --servers). Name the address of this server there; if it was \
                 removed, do not start it",
                self.listen
            )),
        }
    }

    pub(crate) fn members(&self, own: &Server) -> Vec<Member> {
        if self.servers.is_empty() {
            return vec![own.member()];
        }
        self.servers.iter().map(Server::member).collect()
    }
}

/// The host by which the list names this server, if these entries have one.
pub(crate) fn server_ip(entries: &[Property]) -> Option<String> {
    let last = |key| entries.iter().rfind(|it| it.key == key)?.value.clone();
    let mut hosts = OWN_HOST_KEYS.into_iter().filter_map(last);
    hosts.find(|host| !host.is_empty())
}

/// A host as it stands before a port.
pub(crate) fn bracketed(host: &str) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]"),
        false => host.into(),
    }
}

/// On or off, in the words that Spring knows.
fn switch(key: &str, value: &str) -> Result<bool, String> {
    match &*value.to_ascii_lowercase() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{key} is {value:?}, and must be true or false")),
    }
}

/// Whether Nacos may take this name for that of the login: Spring ignores case and punctuation.
fn may_be_login(key: &str) -> bool {
    let letters = |text: &str| {
        text.to_ascii_lowercase()
            .replace(|char: char| !char.is_ascii_alphanumeric(), "")
    };
    let (name, login) = (letters(key), letters(LOGIN));
    // Also without its last letter, as the variable of the container image has it.
    name == login || name == login[..login.len() - 1]
}

fn server(place: u32, line: &str) -> Result<Server, String> {
    let (clients, options) = line.split_once('?').unwrap_or((line, ""));
    // Nacos's default port.
    let clients: Address = match clients.parse() {
        Err(_) if !clients.contains(':') || clients.ends_with(']') => {
            format!("{clients}:8848").parse()?
        }
        address => address?,
    };
    if clients.host != bracketed(&clients.host) {
        return Err(format!(
            "{line}: an IPv6 address needs brackets, as in [fd00::1]:8848"
        ));
    }
    let (mut id, mut raft_port) = (place, clients.port.checked_sub(RAFT_PORT_OFFSET));
    for option in options.split('&').filter(|option| !option.is_empty()) {
        let wrong = || format!("{line}: {option} is not a known option with a number");
        match option.split_once('=') {
            Some(("raft_port", port)) => raft_port = Some(port.parse().map_err(|_| wrong())?),
            Some(("id", number)) => id = number.parse().map_err(|_| wrong())?,
            _ => return Err(wrong()),
        }
    }
    Ok(Server {
        id,
        raft_port: raft_port.filter(|port| *port > 0).ok_or_else(|| {
            format!(
                "{line}: the port for the other servers would be below 1. Name it with ?raft_port="
            )
        })?,
        clients,
    })
}

impl Server {
    pub(crate) fn member(&self) -> Member {
        let address = Address {
            host: self.clients.host.clone(),
            port: self.raft_port,
        };
        Member::voter(NodeId(self.id), address.to_string())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
        match port.parse() {
            Ok(port) if !host.is_empty() => Ok(Self {
                host: host.into(),
                port,
            }),
            _ => Err(format!("{text} is not an address like 127.0.0.1:8848")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn nacos_own_files_name_the_servers() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("application.properties");
        let text = "# Port\nserver.port=8858\nserver.servlet.contextPath=/nacos\nnacos.core.auth.enabled=true\nspring.x=y\n";
        fs::write(&file, text).expect("a file");
        let cluster = "#it is ip\n127.0.0.1:8848\n127.0.0.1:8858 # second\n127.0.0.1:8868?raft_port=7000&id=9\n";
        fs::write(dir.path().join("cluster.conf"), cluster).expect("a file");
        let options = Options::read(&file).expect("both are right");
        assert_eq!(
            (&*options.ignored, options.auth),
            (&["spring.x".to_owned()][..], true)
        );
        let own = options.own().expect("it is in the list");
        assert_eq!((own.id, own.raft_port), (2, 7858));
        let members = options.members(&own);
        assert_eq!((members[2].id.0, &*members[2].addr), (9, "127.0.0.1:7000"));
    }

    #[test]
    fn a_file_names_the_own_host_apart_from_where_the_server_listens() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("application.properties");
        for (text, expected) in [
            ("nacos.inetutils.ip-address=", None),
            (
                "nacos.inetutils.ip-address=a\r\nnacos.inetutils.ip-address: b",
                Some("b"),
            ),
            (
                "\u{feff}nacos.server.ip=::2\nnacos.inetutils.ip-address=b",
                Some("::2"),
            ),
        ] {
            fs::write(&file, format!("{text}\nserver.address=::1")).expect("a file");
            let host = Options::read_server_ip(&file).expect(text);
            assert_eq!(host.as_deref(), expected);
            assert_eq!(Options::read(&file).expect(text).listen.host, "[::1]");
        }
    }

    #[test]
    fn a_weak_key_for_tokens_is_refused_and_no_key_is_printed() {
        let mut options = Options::default();
        let name = "nacos.core.auth.default.token.secret.key";
        let error = options.set(name, "c2hvcnQ=").expect_err("it is short");
        assert!(error.contains("32 bytes"), "{error}");
        let key = STANDARD.encode([b'k'; 32]);
        options.set(name, &key).expect("it is long enough");
        assert!(options.token_key.is_some() && !format!("{options:?}").contains("107"));
    }

    #[test]
    fn a_server_outside_of_the_list_is_refused_with_what_to_do() {
        let mut options = Options::default();
        assert_eq!(options.own().expect("alone").raft_port, 7848);
        options.set_servers(["10.0.0.1:8848"]).expect("a server");
        let error = options.own().expect_err("another host");
        assert!(error.contains("127.0.0.1:8848"), "{error}");
        options.listen.host = "0.0.0.0".into();
        assert_eq!(options.own().expect("the port is enough").id, 1);
        options.set_servers(["a:8848", "b:8848"]).expect("servers");
        let error = options.own().expect_err("two with this port");
        assert!(error.contains("2 servers"), "{error}");
        assert!(options.set_servers(["10.0.0.1:8848?site=x"]).is_err());
        assert!(options.set_servers(["10.0.0.1:900"]).is_err());
    }

    #[test]
    fn a_server_that_is_listed_twice_is_refused_with_its_lines() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("application.properties");
        fs::write(&file, "").expect("a file");
        for (list, says) in [
            (
                "\u{feff}# all\ra\r\n\nA:8848",
                "line 2 (a) and line 4 (A:8848) have the same address",
            ),
            ("a:8848\na:8858?raft_port=7848", "have the same address"),
            ("a?id=2\nb?id=2", "line 2 (b?id=2) have the same id"),
            ("a\nb:x", "line 2: b:x is not an address"),
        ] {
            fs::write(dir.path().join("cluster.conf"), list).expect("a file");
            let error = Options::read(&file).expect_err(list);
            assert!(error.contains(says), "{error}");
        }
    }

    /// The options from a file, if a server would start with them.
    fn checked(text: &str) -> Result<Options, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("application.properties");
        fs::write(&file, text).expect("a file");
        let options = Options::read(&file)?;
        options.check(|_| None).map(|()| options)
    }

    #[test]
    fn a_login_switch_that_is_not_understood_is_never_off() {
        for (text, is_on) in [
            ("KEY=TRUE", true),
            ("KEY = yes\r\n", true),
            ("KEY true", true),
            ("KEY=\\\n  true", true),
            ("nacos.core.\\\n  auth.enabled=true", true),
            ("# C:\\users\n\\u006eacos.core.auth.enabled=true\\", true),
            ("KEY\t: 1", true),
            ("\u{feff}KEY=true", true),
            ("# Login\rKEY=on\r", true),
            ("KEY=true\nnacos.core.auth.admin.enabled=true", true),
            (
                "urls=/a,\\\n  /**,\\\n  /b\nNACOS_CORE_AUTH_ENABLED=false",
                false,
            ),
            ("KEY=False\nnacos.core.auth.system.type=ldap", false),
            (
                "#KEY=true\nnacos.core.auth.enable.userAgentAuthWhite=true",
                false,
            ),
            (
                "server.ssl.key-store=a.jks\nserver.ssl.enabled=false",
                false,
            ),
        ] {
            let options = checked(&text.replace("KEY", LOGIN));
            assert_eq!(options.map(|it| it.auth), Ok(is_on), "{text:?}");
        }
        let utf16: String = "KEY=true"
            .replace("KEY", LOGIN)
            .chars()
            .flat_map(|it| [it, '\0'])
            .collect();
        for (text, says) in [
            ("a=b\nKEY=${NACOS_AUTH_ENABLE:false}", "line 2"),
            ("KEY=", "true or false"),
            ("KEY=ture", "true or false"),
            ("KEY=true # for all", "true or false"),
            ("NACOS_CORE_AUTH_ENABLED=true", "not understood"),
            ("nacos.core.auth.enable=true", "not understood"),
            ("a=b\n\u{feff}KEY=true", "not understood"),
            (&utf16, "not understood"),
            ("nacos.core.auth.console.enabled=true", "--auth"),
            ("KEY=true\nnacos.core.auth.system.type=ldap", "own users"),
            ("server.ssl.enabled=true", "--client-tls-cert"),
            ("server.ssl.key-store=a.jks", "--client-tls-cert"),
        ] {
            let error = checked(&text.replace("KEY", LOGIN)).expect_err(text);
            assert!(error.contains(says), "{text:?}: {error}");
        }
        let with = |value: &str| Options::default().check(|_| Some(value.into()));
        assert!(with("true").is_err() && with("maybe").is_err());
        assert_eq!((with("false"), with("")), (Ok(()), Ok(())));
    }

    /// The router panics at such a path, or takes it for a pattern.
    #[test]
    fn a_context_path_is_plain() {
        let with = |path| checked(&format!("server.servlet.contextPath={path}"));
        for path in ["${ROOT:/nacos}", "/{a", "/*", "/a/:b", "/a//b"] {
            assert!(with(path).expect_err(path).contains("plain path"));
        }
        assert!(with("/").is_ok() && with("/a/b.c/").is_ok());
    }
}
