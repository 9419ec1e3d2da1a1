//! The configuration, in ZooKeeper's own format (`zoo.cfg`), so that an existing file can be used.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use common::properties::{self, Property};
use ringraft::{Guard, TlsFiles};

use crate::protocol::server_line::{ServerLine, is_wildcard};
use crate::tls::{KeyStore, Tls};

/// The options of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Where the data is.
    pub data_dir: PathBuf,
    /// The address for clients without TLS, as `host:port`.
    pub client_addr: Option<String>,
    /// For clients with TLS.
    pub tls: Option<Tls>,
    /// The name in the certificate of one who may do everything.
    pub super_certificate: Option<String>,
    /// The id of this server.
    pub id: u32,
    /// All servers; empty for one that is alone.
    pub servers: Vec<ServerLine>,
    /// The unit of other times, in milliseconds.
    pub tick_time: i32,
    /// The shortest timeout of a session, in milliseconds.
    pub min_session_timeout: i32,
    /// The longest timeout of a session, in milliseconds.
    pub max_session_timeout: i32,
    /// The longest request, in bytes.
    pub max_request: usize,
    /// Connections from one address; 0: any number.
    pub max_connections: usize,
    /// The four-letter words that are answered; `*` for all.
    pub words: Vec<String>,
    /// Whether clients may change the servers (`reconfigEnabled`).
    pub may_reconfigure: bool,
    /// Whether the server answers queries of clients that accept that, while it is cut off from the others (`readonlymode.enabled`).
    pub read_only_mode: bool,
    /// Whether quotas refuse requests, or are only kept up to date (`enforceQuota`).
    pub enforces_quotas: bool,
    /// Clients may create nodes with a time limit (`extendedTypesEnabled`).
    pub has_time_limits: bool,
    /// Bytes that nodes and their data may take, about; more are refused. `None`: no limit (`maxMemory`).
    pub max_memory: Option<u64>,
    /// The address for operators and their tools, as `host:port` (`admin.serverPort`).
    pub admin_addr: Option<String>,
    /// The address for metrics, as `host:port` (`metricsProvider.httpPort`).
    pub metrics_addr: Option<String>,
    /// Protects the connections between the servers with TLS (`sslQuorum`).
    pub peer_tls: Option<PeerTls>,
    /// `user:hash` of one who may do everything.
    pub super_digest: Option<String>,
    /// What was in the file and has no effect here.
    pub ignored: Vec<String>,
}

/// All options of a server: a [`Config`], and those that came after its fields were fixed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setup {
    /// Most of them.
    pub config: Config,
    /// The members follow the `server.N` lines, and a lost directory heals by itself (`followServerList`). On by default.
    pub follows_list: bool,
    /// The name of the ensemble (`clusterName`). Servers of ensembles with different names refuse each other at once.
    pub cluster_name: String,
    /// The server listens for the others on all addresses, and not only on that of its line (`quorumListenOnAllIPs`).
    pub listens_on_all_addresses: bool,
    /// The port on which it does so, for either reason. A start sets it (`own_address.rs`).
    pub(crate) wildcard_port: Option<u16>,
    /// The server is a pod (`pod.rs`).
    pub(crate) pod: Option<common::pod::Pod>,
}

impl From<Config> for Setup {
    fn from(config: Config) -> Self {
        Self {
            config,
            follows_list: true,
            cluster_name: DEFAULT_NAME.into(),
            listens_on_all_addresses: false,
            wildcard_port: None,
            pod: None,
        }
    }
}

/// The PEM files for the connections between the servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTls {
    /// The certificate of this server and its key.
    pub keys: PathBuf,
    /// The certificates of the authorities that certify the servers.
    pub authorities: PathBuf,
}

/// The longest request unless `jute.maxbuffer` says otherwise.
const MAX_REQUEST: usize = 0xf_ffff;
/// The most that `jute.maxbuffer` may say: an entry of the log has up to 16 MiB, and holds more than the request.
const LONGEST_REQUEST: usize = (16 << 20) - (64 << 10);
const FOLLOWS_LIST: &str = "followServerList";
const LISTENS_ON_ALL: &str = "quorumListenOnAllIPs";
const CLUSTER_NAME: &str = "clusterName";
/// The name of an ensemble without that option. The addresses cannot serve as one: each server may spell them in its own way.
pub(crate) const DEFAULT_NAME: &str = "zookeeper";
/// The port at which pods reach each other.
pub(crate) const POD_PORT: u16 = 2888;
/// Without SASL, these would let everybody in.
const SASL_SWITCHES: [&str; 5] = [
    "sessionRequireClientSASLAuth",
    "enforce.auth.enabled",
    "quorum.auth.enableSasl",
    "quorum.auth.serverRequireSasl",
    "quorum.auth.learnerRequireSasl",
];

impl Setup {
    /// As [`Config::read`].
    ///
    /// # Errors
    /// A text that says what is wrong, and in which line.
    pub fn read(file: &Path) -> Result<Self, String> {
        let wrong = |why: String| format!("{}: {why}", file.display());
        let mut options = Options::read(file)?;
        let mut config = Config::from_file(file, options.clone())?;
        let is_own =
            |key: &String| [FOLLOWS_LIST, CLUSTER_NAME, LISTENS_ON_ALL].contains(&key.as_str());
        config.ignored.retain(|key| !is_own(key));
        Ok(Self {
            config,
            follows_list: options.switch(FOLLOWS_LIST).map_err(wrong)? != Some(false),
            cluster_name: options.take_or(CLUSTER_NAME, DEFAULT_NAME),
            listens_on_all_addresses: options.is_on(LISTENS_ON_ALL).map_err(wrong)?,
            wildcard_port: None,
            pod: None,
        })
    }
}

impl Config {
    /// A server that is alone.
    pub fn alone(data_dir: impl Into<PathBuf>, client_addr: impl Into<String>) -> Self {
        Self {
            data_dir: data_dir.into(),
            client_addr: Some(client_addr.into()),
            tls: None,
            super_certificate: None,
            id: 1,
            servers: Vec::new(),
            tick_time: 2000,
            min_session_timeout: 4000,
            max_session_timeout: 40_000,
            max_request: MAX_REQUEST,
            max_connections: 60,
            words: vec!["*".into()],
            may_reconfigure: false,
            read_only_mode: false,
            enforces_quotas: false,
            has_time_limits: true,
            max_memory: None,
            admin_addr: None,
            metrics_addr: None,
            peer_tls: None,
            super_digest: None,
            ignored: Vec::new(),
        }
    }

    /// Where this server keeps its data: in the folder `ringraft` of the data directory. A node that was restored one level above or
    /// below is used there, so that the server does not begin empty beside it.
    pub(crate) fn node_dir(&self) -> PathBuf {
        let usual = self.data_dir.join("ringraft");
        let places = [usual.clone(), self.data_dir.clone(), usual.join("ringraft")];
        let found = places.into_iter().find(|dir| dir.join("host").is_file());
        found.unwrap_or(usual)
    }

    /// Reads a file, the one with the servers that it may name, and the id of the server from `myid` in the data directory.
    ///
    /// # Errors
    /// A text that says what is wrong, and in which line.
    pub fn read(file: &Path) -> Result<Self, String> {
        Self::from_file(file, Options::read(file)?)
    }

    fn from_file(file: &Path, mut options: Options) -> Result<Self, String> {
        let wrong = |why: String| format!("{}: {why}", file.display());
        if let Some(dynamic) = options.take("dynamicConfigFile") {
            options.0.extend(Options::read(dynamic.as_ref())?.0);
        }
        let mut config = Self::from_options(options).map_err(wrong)?;
        if !config.servers.is_empty() {
            let myid = config.data_dir.join("myid");
            let id = properties::read_text(&myid)
                .map_err(|error| format!("{}: {error}", myid.display()))?;
            let id = id.trim();
            config.id = id
                .parse()
                .map_err(|_| format!("{}: {id:?} is not the id of a server", myid.display()))?;
            let own = config.servers.iter().find(|server| server.id == config.id);
            let own = own.ok_or_else(|| {
                let myid = myid.display();
                wrong(format!(
                    "there is no server.{id}, which is this server according to {myid}. Add its line; if it was removed, do not start it"
                ))
            })?;
            config.take_client_addrs(&own.clone()).map_err(wrong)?;
        }
        config.check().map_err(wrong)?;
        match config.client_addr.is_none() && config.tls.is_none() {
            true => Err(wrong("clientPort is missing".into())),
            false => Ok(config),
        }
    }

    /// As in ZooKeeper, an address in the server's line narrows the wildcard of an option with the same port.
    fn take_client_addrs(&mut self, own: &ServerLine) -> Result<(), String> {
        let [plain, secure] = own.client_addrs();
        if secure.is_some() && self.tls.is_none() {
            return Err(format!(
                "server.{} has a port for clients with TLS; set secureClientPort to it too",
                own.id
            ));
        }
        self.client_addr = self.client_addr.take().or_else(|| plain.clone());
        let secure_option = self.tls.as_mut().map(|tls| &mut tls.addr);
        for (option, listed) in [(self.client_addr.as_mut(), plain), (secure_option, secure)] {
            let (Some(option), Some(listed)) = (option, listed) else {
                continue;
            };
            let is_same_port = option.rsplit(':').next() == listed.rsplit(':').next();
            if !is_same_port || !is_wildcard(option) && !is_wildcard(&listed) && *option != listed {
                self.ignored
                    .push(format!("\";{listed}\" in server.{}", own.id));
            } else if !is_wildcard(&listed) {
                *option = listed;
            }
        }
        Ok(())
    }

    /// What protects the connections between the servers.
    pub(crate) fn peer_guard(&self) -> Result<Guard, String> {
        let Some(PeerTls { keys, authorities }) = &self.peer_tls else {
            return Ok(Guard::default());
        };
        let guard = Guard::tls(TlsFiles {
            certificate: keys.clone(),
            key: keys.clone(),
            authorities: authorities.clone(),
            cluster: None,
        });
        guard.map_err(|error| error.to_string())
    }

    /// The `dataLogDir` of a file, where ZooKeeper's own server keeps its transactions. Only an import has a use for it.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read_log_dir(file: &Path) -> Result<Option<PathBuf>, String> {
        Ok(Options::read(file)?
            .take("dataLogDir")
            .filter(|dir| !dir.is_empty())
            .map(Into::into))
    }

    /// Refuses values with which the server would fail later.
    pub(crate) fn check(&self) -> Result<(), String> {
        let (tick, min, max) = (
            self.tick_time,
            self.min_session_timeout,
            self.max_session_timeout,
        );
        if tick <= 0 {
            return Err(format!(
                "tickTime: {tick} is no time; it is in milliseconds, from 1 on"
            ));
        }
        if !(1..=max).contains(&min) {
            return Err(format!(
                "minSessionTimeout is {min} and maxSessionTimeout is {max}: the first has to be from 1 up to the second. Unless they \
                 are set, they are 2 and 20 times tickTime"
            ));
        }
        let mut others = self.servers.iter().filter(|line| line.id != self.id);
        if let Some(ServerLine { id, addr, .. }) = others.find(|line| is_wildcard(&line.addr)) {
            return Err(format!(
                "server.{id}: nobody can connect to {addr}. Only the line of this server, which is {} according to myid, may have a \
                 wildcard; write the address of server {id}",
                self.id
            ));
        }
        if self.max_request > LONGEST_REQUEST {
            return Err(format!(
                "jute.maxbuffer: {} is over the maximum of {LONGEST_REQUEST}",
                self.max_request
            ));
        }
        Ok(())
    }

    fn from_options(mut options: Options) -> Result<Self, String> {
        let mut config = Self::alone("", "");
        config.data_dir = options.require("dataDir")?.into();
        config.client_addr = options.addr("clientPort", "clientPortAddress", None)?;
        config.tls = Self::tls(&mut options)?;
        config.peer_tls = PeerTls::from_options(&mut options)?;
        config.admin_addr = options.addr("admin.serverPort", "admin.serverAddress", Some(8080))?;
        if options.switch("admin.enableServer")? == Some(false) {
            config.admin_addr = None;
        }
        let (port, host) = ("metricsProvider.httpPort", "metricsProvider.httpHost");
        config.metrics_addr = options.addr(port, host, None)?;

        config.tick_time = options.number("tickTime")?.unwrap_or(config.tick_time);
        let timeout = |ms: Option<i32>, ticks| {
            let ms = ms.filter(|ms| *ms > 0);
            ms.unwrap_or(config.tick_time.saturating_mul(ticks))
        };
        let (min, max) = ("minSessionTimeout", "maxSessionTimeout");
        config.min_session_timeout = timeout(options.number(min)?, 2);
        config.max_session_timeout = timeout(options.number(max)?, 20);
        if let Some(bytes) = options.number::<usize>("jute.maxbuffer")? {
            config.max_request = bytes.max(1024);
        }
        if let Some(count) = options.number::<usize>("maxClientCnxns")? {
            config.max_connections = count;
        }
        config.max_memory = options.number("maxMemory")?;

        let words = options.take_or("4lw.commands.whitelist", "srvr"); // As in ZooKeeper.
        config.words = words
            .split(',')
            .map(|word| word.trim().to_owned())
            .collect();
        config.read_only_mode = options.is_on("readonlymode.enabled")?;
        config.may_reconfigure = options.is_on("reconfigEnabled")?;
        config.enforces_quotas = options.is_on("enforceQuota")?;
        config.has_time_limits = options.is_on("extendedTypesEnabled")?;
        if options.take("skipACL").as_deref() == Some("yes") {
            return Err("skipACL: this server always checks access lists".into());
        }
        config.super_digest = options.take("DigestAuthenticationProvider.superDigest");
        config.super_certificate = options.take("X509AuthenticationProvider.superUser");
        config.refuse_unsupported(&mut options)?;
        for (key, value) in options.0 {
            if key.starts_with("group.") || key.starts_with("weight.") {
                return Err(format!("{key}: every server has one vote here"));
            }
            match key.starts_with("server.") {
                true => config
                    .servers
                    .push(ServerLine::parse(&format!("{key}={value}"))?),
                false => config.ignored.push(key),
            }
        }
        config.servers.sort_by_key(|server| server.id);
        refuse_duplicates(&config.servers)?;
        Ok(config)
    }

    /// Refuses a protection that this server does not have, if it is on for a port that is in use.
    fn refuse_unsupported(&self, options: &mut Options) -> Result<(), String> {
        for key in SASL_SWITCHES {
            if options.is_on(key)? {
                return Err(format!("{key}: this server does not support SASL"));
            }
        }
        let revocation = "this server does not check whether certificates are revoked";
        let https = "the admin server has no HTTPS; admin.enableServer=false turns it off";
        for (key, is_used, why) in [
            ("ssl.crl", self.tls.is_some(), revocation),
            ("ssl.ocsp", self.tls.is_some(), revocation),
            ("ssl.quorum.crl", self.peer_tls.is_some(), revocation),
            ("ssl.quorum.ocsp", self.peer_tls.is_some(), revocation),
            ("admin.forceHttps", self.admin_addr.is_some(), https),
        ] {
            if is_used && options.is_on(key)? {
                return Err(format!("{key}: {why}"));
            }
        }
        Ok(())
    }

    fn tls(options: &mut Options) -> Result<Option<Tls>, String> {
        let addr = options.addr("secureClientPort", "secureClientPortAddress", None)?;
        let needs_certificate = match options.take("ssl.clientAuth").as_deref() {
            None | Some("need") => true,
            Some("none") => false,
            Some(other) => {
                return Err(format!(
                    "ssl.clientAuth: {other:?} is neither need nor none"
                ));
            }
        };
        let keys = options.key_store("keyStore")?;
        let trusted = options.key_store("trustStore")?;
        let Some(addr) = addr else {
            return Ok(None);
        };
        let missing = |name| format!("secureClientPort: ssl.{name}.location is missing");
        if needs_certificate && trusted.is_none() {
            return Err(missing("trustStore"));
        }
        Ok(Some(Tls {
            addr,
            key_store: keys.ok_or_else(|| missing("keyStore"))?,
            trust_store: trusted.filter(|_| needs_certificate),
        }))
    }
}

impl PeerTls {
    fn from_options(options: &mut Options) -> Result<Option<Self>, String> {
        let is_on = options.is_on("sslQuorum")?;
        let mut file = |key: &str| {
            let file = options.take(key).map(PathBuf::from);
            let is_pem = |file: &PathBuf| file.extension().is_some_and(|own| own == "pem");
            let file = file.filter(|file| !is_on || is_pem(file));
            let wrong = || format!("sslQuorum: {key} has to name a PEM file, which ends with .pem");
            file.map_or_else(|| is_on.then(wrong).map_or(Ok(PathBuf::new()), Err), Ok)
        };
        let own = Self {
            keys: file("ssl.quorum.keyStore.location")?,
            authorities: file("ssl.quorum.trustStore.location")?,
        };
        Ok(is_on.then_some(own))
    }
}

fn refuse_duplicates(servers: &[ServerLine]) -> Result<(), String> {
    for (at, one) in servers.iter().enumerate() {
        let is_same =
            |other: &&ServerLine| other.id == one.id || other.addr.eq_ignore_ascii_case(&one.addr);
        if let Some(other) = servers[..at].iter().find(is_same) {
            let what = if other.id == one.id { "id" } else { "address" };
            return Err(format!(
                "\"server.{}={}\" and \"server.{}={}\" have the same {what}; correct one of the lines",
                other.id, other.text, one.id, one.text
            ));
        }
    }
    Ok(())
}

/// The options of a file that were not taken yet.
#[derive(Clone, Debug)]
struct Options(BTreeMap<String, String>);

impl Options {
    fn read(file: &Path) -> Result<Self, String> {
        let mut options = BTreeMap::new();
        for Property {
            line, key, value, ..
        } in properties::read(file)?
        {
            let wrong = |why: String| format!("{}, line {line}: {why}", file.display());
            let value = value.ok_or_else(|| wrong(format!("{key:?} is no option")))?;
            // As in Java, the last line counts. But a server that is left out would be removed.
            if let Some(first) = options.insert(key.clone(), value.clone())
                && key.starts_with("server.")
                && first != value
            {
                return Err(wrong(format!(
                    "\"{key}={first}\" and \"{key}={value}\" have the same id; correct one of the lines"
                )));
            }
        }
        Ok(Self(options))
    }

    fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    fn take_or(&mut self, key: &str, default: &str) -> String {
        self.take(key).unwrap_or_else(|| default.into())
    }

    fn require(&mut self, key: &str) -> Result<String, String> {
        self.take(key).ok_or_else(|| {
            match self.0.keys().find(|other| other.eq_ignore_ascii_case(key)) {
                Some(other) => format!("{other:?} is no option; write {key}"),
                None => format!("{key} is missing"),
            }
        })
    }

    /// `true` or `false`, in any case. Another value is refused, and so is another spelling of the name unless it says `false`: neither
    /// may pass for "off".
    fn switch(&mut self, key: &str) -> Result<Option<bool>, String> {
        let value = self.take(key).map(|value| {
            let word = value.to_ascii_lowercase();
            word.parse()
                .map_err(|_| format!("{key}: {value:?} is neither true nor false"))
        });
        let letters = |name: &str| {
            let name = name.strip_prefix("zookeeper.").unwrap_or(name);
            name.to_ascii_lowercase()
                .replace(|char: char| !char.is_ascii_alphanumeric(), "")
        };
        // A space in a name moves the rest of the name into the value.
        let lines = self
            .0
            .iter()
            .map(|(other, value)| match value.split_once('=') {
                Some((rest, value)) => (format!("{other} {rest}"), value.trim()),
                None => (other.clone(), value.as_str()),
            });
        let mut on = lines.filter(|(_, value)| !value.eq_ignore_ascii_case("false"));
        match on.find(|(other, _)| letters(other) == letters(key)) {
            Some((other, _)) if value.is_none() => {
                Err(format!("{other:?} is no option; write {key}"))
            }
            _ => value.transpose(),
        }
    }

    fn is_on(&mut self, key: &str) -> Result<bool, String> {
        Ok(self.switch(key)? == Some(true))
    }

    fn number<T: FromStr>(&mut self, key: &str) -> Result<Option<T>, String> {
        let value = self.take(key).map(|value| {
            value
                .parse()
                .map_err(|_| format!("{key}: {value:?} is no number"))
        });
        value.transpose()
    }

    fn addr(
        &mut self,
        port: &str,
        host: &str,
        default: Option<i32>,
    ) -> Result<Option<String>, String> {
        let host = self.take_or(host, "0.0.0.0");
        match self.number::<i32>(port)?.or(default) {
            None | Some(-1) => Ok(None),
            Some(number @ 0..=0xffff) if host.contains(':') && !host.starts_with('[') => {
                Ok(Some(format!("[{host}]:{number}")))
            }
            Some(number @ 0..=0xffff) => Ok(Some(format!("{host}:{number}"))),
            Some(number) => Err(format!("{port}: {number} is no port; -1 turns it off")),
        }
    }

    fn key_store(&mut self, name: &str) -> Result<Option<KeyStore>, String> {
        let path = self.take(&format!("ssl.{name}.location"));
        let mut password = self.take_or(&format!("ssl.{name}.password"), "");
        if let Some(file) = self.take(&format!("ssl.{name}.passwordPath")) {
            password = fs::read_to_string(&file)
                .map_err(|error| format!("{file}: {error}"))?
                .trim_end_matches(['\r', '\n'])
                .to_owned();
        }
        Ok(path.map(|path| KeyStore {
            path: path.into(),
            password,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, more: &[(&str, &str)]) -> Result<Config, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let text = text.replace("DIR", &dir.path().display().to_string());
        for (name, content) in [("zoo.cfg", &*text)].iter().chain(more) {
            fs::write(dir.path().join(name), content).expect("a writable directory");
        }
        Config::read(&dir.path().join("zoo.cfg"))
    }

    #[test]
    fn a_client_address_in_the_own_line_narrows_that_of_the_options() {
        for (options, clients, expected, ignored) in [
            ("", "2181", "0.0.0.0:2181", 0),
            ("", "[::1]:2181;", "[::1]:2181", 0),
            ("clientPort=2181", "a:2181", "a:2181", 0),
            (
                "clientPort=2181\nclientPortAddress=::1",
                "2181",
                "[::1]:2181",
                0,
            ),
            (
                "clientPort=2181\nclientPortAddress=b",
                "a:2181",
                "b:2181",
                1,
            ),
            ("clientPort=2182", "a:2181", "0.0.0.0:2182", 1),
        ] {
            let text = format!("dataDir=DIR\n{options}\nserver.1=a:1:2;{clients}");
            let config = read(&text, &[("myid", "1")]).expect(&text);
            let found = (config.client_addr.as_deref(), config.ignored.len());
            assert_eq!(found, (Some(expected), ignored), "{text}");
        }
        let secure = "dataDir=DIR\nserver.1=a:1:2;;a:2281";
        let error = read(secure, &[("myid", "1")]).expect_err("no TLS");
        assert!(error.contains("set secureClientPort"), "{error}");
        let tls = "secureClientPort=2281\nssl.clientAuth=none\nssl.keyStore.location=a.pem";
        let config = read(&format!("{secure}\n{tls}"), &[("myid", "1")]).expect("TLS");
        assert_eq!(
            (config.client_addr, &*config.tls.expect("TLS").addr),
            (None, "a:2281")
        );
    }

    #[test]
    fn only_the_own_line_may_have_a_wildcard() {
        let text = "dataDir=DIR\nclientPort=1\nserver.1=0.0.0.0:1:2\nserver.2=b:1:2";
        read(text, &[("myid", "1")]).expect("its own line");
        let error = read(text, &[("myid", "2")]).expect_err("that of another");
        assert!(error.contains("server.1: nobody can connect"), "{error}");
    }

    #[test]
    fn a_node_that_was_restored_one_level_off_is_used_there() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = Config::alone(dir.path(), "127.0.0.1:0");
        assert_eq!(config.node_dir(), dir.path().join("ringraft"));
        for place in ["ringraft/ringraft", "", "ringraft"] {
            let place = dir.path().join(place);
            std::fs::create_dir_all(&place).expect("created");
            std::fs::write(place.join("host"), "").expect("written");
            assert_eq!(config.node_dir(), place);
        }
    }

    #[test]
    fn a_file_of_zookeeper_is_read() {
        let config = read(
            "# comment\ntickTime=2000\ndataDir=DIR\nclientPort=2181\ninitLimit=5\n\
             server.1=zoo1:2888:3888\nserver.2=[::1]:2888:3888:observer;2181\n4lw.commands.whitelist=ruok, stat\n",
            &[("myid", "2\n")],
        );
        let config = config.expect("valid");
        assert_eq!(
            (config.id, config.client_addr.as_deref()),
            (2, Some("0.0.0.0:2181"))
        );
        assert_eq!(config.servers[0].addr, "zoo1:2888");
        assert_eq!(
            (&*config.servers[1].addr, config.servers[1].votes),
            ("[::1]:2888", false)
        );
        assert_eq!(config.words, ["ruok", "stat"]);
        assert_eq!(
            (config.min_session_timeout, config.max_session_timeout),
            (4000, 40_000)
        );
        assert_eq!(config.admin_addr.as_deref(), Some("0.0.0.0:8080"));
        assert_eq!(config.ignored, ["initLimit"]);
    }

    #[test]
    fn a_file_may_use_all_of_the_syntax_of_java() {
        // `Properties.store` escapes each colon.
        let text = "! comment\ndataDir DIR\nclientPort: 2181\nserver.1=a\\:1\\:2\n4lw.commands.whitelist=ruok,\\\n  stat";
        let config = read(text, &[("myid", "\u{feff}1\r\n")]).expect("valid");
        assert_eq!(config.client_addr.as_deref(), Some("0.0.0.0:2181"));
        assert_eq!(config.servers[0].addr, "a:1");
        assert_eq!(config.words, ["ruok", "stat"]);
        let error = read("dynamicConfigFile=DIR/more", &[("more", "a")]).expect_err("no option");
        assert!(error.contains("more, line 1"), "{error}");
    }

    #[test]
    fn the_servers_may_be_in_another_file() {
        let config = read(
            "dataDir=DIR\ndynamicConfigFile=DIR/zoo.cfg.dynamic.100000000\nadmin.enableServer=false\n",
            &[
                ("myid", "1"),
                (
                    "zoo.cfg.dynamic.100000000",
                    "server.1=a:1:2:participant;127.0.0.1:2181\n",
                ),
            ],
        );
        let config = config.expect("valid");
        assert_eq!(config.client_addr.as_deref(), Some("127.0.0.1:2181"));
        assert_eq!((config.servers.len(), config.admin_addr), (1, None));
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, says) in [
            ("clientPort=1", "dataDir is missing"),
            ("datadir=DIR", "\"datadir\" is no option; write dataDir"),
            ("dataDir=DIR", "clientPort is missing"),
            (
                "dataDir=DIR\nclientPort=x",
                "clientPort: \"x\" is no number",
            ),
            (
                "dataDir=DIR\nsecureClientPort=1\nssl.clientAuth=none",
                "ssl.keyStore.location is missing",
            ),
            (
                "dataDir=DIR\nsslQuorum=true",
                "ssl.quorum.keyStore.location",
            ),
            ("dataDir=DIR\nenforce.auth.enabled=true", "SASL"),
            ("dataDir=DIR\nskipACL=yes", "always checks"),
            ("dataDir=DIR\nweight.1=2", "one vote"),
            ("dataDir=DIR\nserver.0=a:1:2", "from 1 on"),
            ("dataDir=DIR\nserver.1=a", "is not server.ID=host:port"),
            ("\nnonsense", "zoo.cfg, line 2: \"nonsense\" is no option"),
            ("dataDir=DIR\nssl Quorum=true", "write sslQuorum"),
            (
                "server.2=a:1:2\nserver.2=b:1:2",
                "\"server.2=b:1:2\" have the same id",
            ),
            (
                "dataDir=DIR\nserver.2=a:1:2\nserver.02=b:1:2",
                "have the same id",
            ),
            (
                "dataDir=DIR\nserver.1=a:1:2\nserver.2=A:1:3",
                "\"server.2=A:1:3\" have the same address",
            ),
        ] {
            let error = read(text, &[]).expect_err(text);
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn a_switch_that_is_not_understood_is_never_off() {
        let with = |line: &str| read(&format!("{line}\ndataDir=DIR\nclientPort=1"), &[]);
        let config = with("\u{feff}enforceQuota=TRUE\radmin.enableServer=False\nssl.crl=true")
            .expect("valid");
        assert_eq!((config.enforces_quotas, config.admin_addr), (true, None));
        let switches = [
            "sslQuorum",
            "readonlymode.enabled",
            "reconfigEnabled",
            "enforceQuota",
            "extendedTypesEnabled",
            "admin.enableServer",
            "admin.forceHttps",
        ];
        for key in switches.into_iter().chain(SASL_SWITCHES) {
            with(&format!("{key}=false")).expect(key);
            let values = ["yes", "1", "", "ture", "true # on", "${ON}"];
            let wrong = values.map(|value| format!("{key}={value}"));
            let misspelled = [
                format!("{}=true", key.to_uppercase()),
                format!("zookeeper.{key}=true"),
            ];
            for line in wrong.iter().chain(&misspelled) {
                let error = with(line).expect_err(line);
                assert!(error.contains(key), "{line}: {error}");
            }
        }
        let tls = "secureClientPort=2\nssl.clientAuth=none\nssl.keyStore.location=a.pem";
        for (line, says) in [
            ("\u{feff}sessionRequireClientSASLAuth=True", "SASL"),
            ("admin.forceHttps=true", "no HTTPS"),
            (&format!("{tls}\nssl.ocsp=true"), "revoked"),
            ("secureClientPort=-2281", "no port"),
            ("admin.serverPort=80800", "no port"),
        ] {
            let error = with(line).expect_err(line);
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn numbers_with_which_the_server_would_fail_are_refused() {
        let with = |line: &str| read(&format!("dataDir=DIR\nclientPort=1\n{line}"), &[]);
        for line in [
            "maxSessionTimeout=3000",
            "minSessionTimeout=40001",
            "tickTime=0",
            "tickTime=-2000",
            "jute.maxbuffer=16777216",
            "jute.maxbuffer=18446744073709551615",
        ] {
            let error = with(line).expect_err(line);
            let (key, _) = line.split_once('=').expect("an option");
            assert!(error.contains(key), "{error}");
        }
        let config = with("tickTime=2147483647").expect("valid");
        assert_eq!(config.max_session_timeout, i32::MAX);
        // An embedder sets the fields itself.
        let config = Config {
            max_session_timeout: 1,
            ..Config::alone("", "")
        };
        let error = crate::serve(config, &true.into()).expect_err("refused");
        assert!(error.contains("maxSessionTimeout"), "{error}");
    }
}
