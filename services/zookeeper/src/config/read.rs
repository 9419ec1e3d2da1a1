//! Makes a [`Setup`] of options.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::text;

use super::options::Options;
use super::sources::{Base, Sources};
use super::{Config, DEFAULT_NAME, Settings, Setup, images, security, unread};
use crate::auth::jaas;
use crate::protocol::server_line::{ServerLine, is_wildcard};
use crate::tls::Versions;

const PROMETHEUS: &str = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";

impl Setup {
    /// Reads a file, the one with the servers that it may name, and the id of the server from
    /// `myid` in the data directory.
    ///
    /// # Errors
    /// A text that says what is wrong, and in which line.
    pub fn read(file: &Path) -> Result<Self, String> {
        Self::load(&Sources::file(file))
    }

    /// [`read`](Self::read), with Java's properties and the variables of the environment.
    ///
    /// # Errors
    /// A text that says what is wrong, and where.
    pub fn load(sources: &Sources) -> Result<Self, String> {
        let mut found = sources.find()?;
        let (mut options, base) = (found.options.clone(), found.base.clone());
        let wrong = |why: String| format!("{base}: {why}");
        // Files were checked with their lines. These options may come from variables.
        for (name, value) in options.iter() {
            text::check_setting(value).map_err(|why| format!("{name}: {why}"))?;
        }
        let mut setup = Self::from_options(&mut options, &base).map_err(wrong)?;
        setup.settings.auth.properties = found.properties.clone();
        setup.locate_jaas(sources.variable("HOME"))?;
        found.pass_over(&base.to_string(), &options);
        images::check(sources, &mut found, &mut setup)?;
        unread::check(&found, &mut setup)?;
        setup.take_id(sources.variable("ZOO_MY_ID"), &wrong)?;
        let config = &setup.config;
        config.check().map_err(wrong)?;
        // The option is left over if the port comes from the server's line.
        if let Some(host) = options.get("clientPortAddress")
            && !["", "0.0.0.0", "::", "[::]"].contains(&host)
            && config.client_addr.as_deref().is_some_and(is_wildcard)
        {
            return Err(wrong(format!(
                "clientPortAddress is {host} and clientPort is not set, so this server would take \
                 clients on all addresses. Set clientPort too"
            )));
        }
        if config.client_addr.is_none() && config.tls.is_none() {
            Err(wrong(
                "clientPort is missing: set it, or end this server's line with `;PORT`".into(),
            ))
        } else {
            Ok(setup)
        }
    }

    fn from_options(options: &mut Options, base: &Base) -> Result<Self, String> {
        let mut setup = Self::from(Config::from_options(options, base)?);
        setup.follows_list = options.switch("followServerList")? != Some(false);
        setup.cluster_name = options.take_or("clusterName", DEFAULT_NAME);
        setup.listens_on_all_addresses = options.flag("quorumListenOnAllIPs", false);
        setup.settings.take(options)?;
        if let Some(bytes) = options.number::<usize>("maxClientMemory")? {
            let least = setup.min_client_memory();
            if bytes < least {
                return Err(format!(
                    "maxClientMemory: {bytes} is too little. It is in bytes, and at least {least} with this jute.maxbuffer"
                ));
            }
            setup.settings.client_memory = Some(bytes);
        }
        security::take(options, &mut setup)?;
        for prefix in ["group.", "weight."] {
            // Kafka's `group.id` and the like have no number.
            let is_numbered = |key: &str| {
                let key = key.to_ascii_lowercase();
                key.strip_prefix(prefix)
                    .is_some_and(|it| it.parse::<u64>().is_ok())
            };
            if let Some((key, _)) = options.iter().find(|(key, _)| is_numbered(key)) {
                return Err(format!(
                    "{key}: every server has one vote here. Remove it; an observer has none"
                ));
            }
        }
        let config = &mut setup.config;
        for (key, value) in options.take_prefixed("server.") {
            let line = format!("{}={value}", key.to_ascii_lowercase());
            config.servers.push(ServerLine::parse(&line)?);
        }
        config.servers.sort_by_key(|server| server.id);
        refuse_duplicates(&config.servers)?;
        Ok(setup)
    }

    /// As in Java, the name of the JAAS file may have properties, and the default is a file in the
    /// home directory.
    fn locate_jaas(&mut self, home: Option<&str>) -> Result<(), String> {
        let auth = &mut self.settings.auth;
        let named = auth
            .jaas
            .as_ref()
            .map(|file| jaas::expand(&file.to_string_lossy(), &auth.properties));
        let named = named
            .transpose()
            .map_err(|why| format!("java.security.auth.login.config: {why}"))?;
        let home = auth
            .properties
            .get("user.home")
            .map(String::as_str)
            .or(home);
        let default = home.map(|home| Path::new(home).join(".java.login.config"));
        auth.jaas = named
            .map(Into::into)
            .or(default.filter(|file| file.exists()));
        Ok(())
    }

    /// Finds this server among those of the list. `variable` stands in for a missing `myid`.
    fn take_id(
        &mut self,
        variable: Option<&str>,
        wrong: &impl Fn(String) -> String,
    ) -> Result<(), String> {
        let config = &mut self.config;
        let myid = config.data_dir.join("myid");
        let (id, source) = match (&config.servers[..], text::read(&myid), variable) {
            ([], ..) => return Ok(()),
            // As in ZooKeeper, such a server has no use for `myid`.
            ([only], ..) if self.settings.may_stand_alone => (only.id.to_string(), String::new()),
            (_, Ok(id), _) => (id, myid.display().to_string()),
            (_, Err(error), Some(id)) if error.kind() == std::io::ErrorKind::NotFound => {
                (id.into(), "ZOO_MY_ID".into())
            }
            (_, Err(error), _) => {
                return Err(format!(
                    "{}: {error}. It has to hold the N of this server's line server.N",
                    myid.display()
                ));
            }
        };
        let id = id.trim();
        config.id =
            (id.parse()).map_err(|_| format!("{source}: {id:?} is not the id of a server"))?;
        let own = config.servers.iter().find(|server| server.id == config.id);
        let own = own.cloned().ok_or_else(|| {
            wrong(format!(
                "there is no server.{id}, which is this server according to {source}. Add its line; if it was removed, do not start it"
            ))
        })?;
        config.take_client_addrs(&own).map_err(wrong)
    }
}

impl Config {
    /// As [`Setup::read`]. The options that only a [`Setup`] holds are among the
    /// [ignored](Self::ignored) ones.
    ///
    /// # Errors
    /// A text that says what is wrong, and in which line. Also if the file asks for a protection
    /// that only a [`Setup`] holds.
    pub fn read(file: &Path) -> Result<Self, String> {
        let setup = Setup::read(file)?;
        setup.check_ensemble()?;
        let Setup {
            mut config,
            settings,
            ..
        } = setup;
        let needs_setup = [
            (!settings.auth.required.is_empty(), "a required login"),
            (settings.admin.is_https_forced, "admin.forceHttps"),
            (
                settings.admin.gives_snapshots == Some(false),
                "admin.snapshot.enabled",
            ),
            (
                settings.admin.restores == Some(false),
                "admin.restore.enabled",
            ),
            (settings.audits, "audit.enable"),
            (
                settings.tls.verified_hosts.is_some(),
                "ssl.quorum.hostnameVerification",
            ),
            (
                settings.tls.versions == Versions::Only13,
                "ssl.enabledProtocols",
            ),
            (!settings.tls.suites.0.is_empty(), "ssl.ciphersuites"),
            (
                !settings.tls.peer_suites.0.is_empty(),
                "ssl.quorum.ciphersuites",
            ),
        ];
        if let Some((_, what)) = needs_setup.iter().find(|(is_set, _)| *is_set) {
            return Err(format!(
                "{}: a Config cannot hold {what}. Use Setup::read and serve_with",
                file.display()
            ));
        }
        if settings.tls.peer_mode == Some(net::TlsMode::Allowed) {
            config.peer_tls = None;
        }
        let mut options = Options::read(file)?;
        Self::from_options(&mut options, &Base::File(file.into()))?;
        let is_held = |key: &String| {
            let key = key.to_ascii_lowercase();
            let held = ["server.", "ssl", "secureclientport", "dynamicconfigfile"];
            held.iter().any(|held| key.starts_with(held))
                || config
                    .ignored
                    .iter()
                    .any(|known| known.eq_ignore_ascii_case(&key))
        };
        let rest = options.take_prefixed("").into_iter().map(|(key, _)| key);
        let rest: Vec<String> = rest.filter(|key| !is_held(key)).collect();
        config.ignored.extend(rest);
        Ok(config)
    }

    /// The `dataLogDir` of a file, where ZooKeeper's own server keeps its transactions. Only an
    /// import has a use for it.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read_log_dir(file: &Path) -> Result<Option<PathBuf>, String> {
        let dir = Options::read(file)?.take("dataLogDir");
        Ok(dir.filter(|dir| !dir.is_empty()).map(Into::into))
    }

    fn from_options(options: &mut Options, base: &Base) -> Result<Self, String> {
        let mut config = Self::alone("", "");
        if let Base::Flags { data, listen } = base {
            (config.data_dir, config.client_addr) = (data.clone(), Some(listen.clone()));
        } else {
            config.client_addr = options.addr("clientPort", "clientPortAddress", None)?;
            let dir = options.take("dataDir").filter(|dir| !dir.is_empty());
            config.data_dir = dir.ok_or("dataDir is missing")?.into();
        }
        config.admin_addr = options.addr("admin.serverPort", "admin.serverAddress", Some(8080))?;
        if !options.flag("admin.enableServer", true) {
            config.admin_addr = None;
        }
        let has_prometheus =
            options.take_if("metricsProvider.className", |class| class == PROMETHEUS);
        let (port, host) = ("metricsProvider.httpPort", "metricsProvider.httpHost");
        config.metrics_addr = options.addr(port, host, has_prometheus.then_some(7000))?;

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
        if let Some(count) = options.number::<i64>("maxClientCnxns")? {
            config.max_connections = count.try_into().unwrap_or(0);
        }
        config.max_memory = options.number("maxMemory")?;

        let words = options.list("4lw.commands.whitelist");
        let words = words.map(|words| words.iter().map(|word| word.to_ascii_lowercase()).collect());
        config.words = words.unwrap_or_else(|| vec!["srvr".into()]);
        config.read_only_mode = options.flag("readonlymode.enabled", false);
        config.may_reconfigure = options.flag("reconfigEnabled", false);
        config.enforces_quotas = options.flag("enforceQuota", false);
        config.has_time_limits = options.flag("extendedTypesEnabled", false);
        config.super_digest = options.take("DigestAuthenticationProvider.superDigest");
        config.super_certificate = options.take("X509AuthenticationProvider.superUser");
        Ok(config)
    }

    /// As in ZooKeeper, an address in the server's line narrows the wildcard of an option with the
    /// same port.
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
}

impl Settings {
    fn take(&mut self, options: &mut Options) -> Result<(), String> {
        self.may_stand_alone = options.flag("standaloneEnabled", true);
        if let Some(ms) = options.lenient_number("nio.sessionlessCnxnTimeout") {
            self.silence = Duration::from_millis(ms);
        }
        let unused_ms = options.lenient_number("znode.container.maxNeverUsedIntervalMs");
        self.max_unused_container_ms = unused_ms.filter(|ms| *ms > 0).map(|ms| ms as i64);
        self.trusts_log_alone = options.flag("snapshot.trust.empty", false);
        // Releases have started with any value, so one that is no count is only logged as ignored.
        if let Some(count) = options.get("snapCount").and_then(|it| it.parse().ok()) {
            self.snap_count = count;
            options.take("snapCount");
        }
        self.max_command_version = options.number("maxCommandVersion")?;
        self.audits = options.is_on("audit.enable")?;
        self.prefers_ipv4 = options.flag("java.net.preferIPv4Stack", false);
        self.limits = ["initLimit", "syncLimit"].map(|key| {
            let ticks = options.get(key).and_then(|ticks| ticks.parse().ok());
            ticks.unwrap_or(0)
        });
        if let Some(text) = options.take("electionTimeoutMs") {
            let set = self.timing.set_election_timeout(&text);
            set.map_err(|why| format!("electionTimeoutMs: {why}"))?;
        }
        if let Some(text) = options.take("snapshotBytesPerSecond") {
            let set = self.timing.set_snapshot_rate(&text);
            set.map_err(|why| format!("snapshotBytesPerSecond: {why}"))?;
        }
        if let Some(text) = options.take("catchUpBytes") {
            let bytes = common::timing::parse_catch_up_bytes(&text);
            self.timing.catch_up_bytes = Some(bytes.map_err(|why| format!("catchUpBytes: {why}"))?);
        }
        let admin = &mut self.admin;
        let prefix = options.take("admin.commandURL");
        admin.prefix = prefix.map(|prefix| prefix.trim_end_matches('/').to_owned());
        admin.allows_remote = options.flag("admin.allowRemote", false);
        admin.gives_snapshots = options.switch("admin.snapshot.enabled")?;
        admin.restores = options.switch("admin.restore.enabled")?;
        admin.interval = Duration::from_millis(
            options
                .lenient_number("admin.rateLimiterIntervalInMS")
                .unwrap_or(0),
        );
        Ok(())
    }
}

fn refuse_duplicates(servers: &[ServerLine]) -> Result<(), String> {
    for (at, one) in servers.iter().enumerate() {
        let is_same = |other: &&ServerLine| {
            other.member().id == one.member().id || other.addr.eq_ignore_ascii_case(&one.addr)
        };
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
