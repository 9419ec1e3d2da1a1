//! Where options come from. A later source replaces an earlier one, as in ZooKeeper:
//!
//! 1. `-D` properties in `SERVER_JVMFLAGS`, in `JVMFLAGS`, and on the command line
//! 2. the configuration file, or else the `ZOO_*` variables of ZooKeeper's official image
//! 3. the file that `dynamicConfigFile` names

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use super::options::Options;

/// The properties that are options although their name does not begin with `zookeeper.`.
const UNPREFIXED: [&str; 5] = [
    "znode.container.maxNeverUsedIntervalMs",
    "jute.maxbuffer",
    "readonlymode.enabled",
    "java.security.auth.login.config",
    "java.net.preferIPv4Stack",
];
/// The variables of the image that stand for one option each.
const VARIABLES: [(&str, &str); 11] = [
    ("ZOO_DATA_DIR", "dataDir"),
    ("ZOO_DATA_LOG_DIR", "dataLogDir"),
    ("ZOO_TICK_TIME", "tickTime"),
    ("ZOO_INIT_LIMIT", "initLimit"),
    ("ZOO_SYNC_LIMIT", "syncLimit"),
    ("ZOO_MAX_CLIENT_CNXNS", "maxClientCnxns"),
    ("ZOO_STANDALONE_ENABLED", "standaloneEnabled"),
    ("ZOO_ADMINSERVER_ENABLED", "admin.enableServer"),
    ("ZOO_AUTOPURGE_PURGEINTERVAL", "autopurge.purgeInterval"),
    ("ZOO_AUTOPURGE_SNAPRETAINCOUNT", "autopurge.snapRetainCount"),
    ("ZOO_4LW_COMMANDS_WHITELIST", "4lw.commands.whitelist"),
];
/// Its other variables that configure a server.
const LISTS: [&str; 2] = ["ZOO_SERVERS", "ZOO_CFG_EXTRA"];
const OTHERS: [&str; 2] = ["ZOO_MY_ID", "ZOO_CONF_DIR"];
/// Other images have variables that turn on a protection, with one of these in their name.
const PROTECTIONS: [&str; 3] = ["_AUTH", "_TLS", "_SSL"];

/// What a server is configured by.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Sources {
    /// A configuration file.
    pub file: Option<PathBuf>,
    /// Java's properties from a command line, each `NAME=VALUE` without the `-D`.
    pub defined: Vec<String>,
    /// The variables of the environment.
    pub variables: BTreeMap<String, String>,
    /// The data directory, unless a file or `ZOO_DATA_DIR` names one.
    pub data: PathBuf,
    /// The address for clients of a server without a file. It turns the `ZOO_*` variables off. Default: 127.0.0.1:2181.
    pub listen: Option<String>,
}

/// The main source.
#[derive(Clone, Debug)]
pub(super) enum Base {
    File(PathBuf),
    Variables,
    Flags { data: PathBuf, listen: String },
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => file.display().fmt(f),
            Self::Variables => f.write_str("the ZOO_* variables"),
            Self::Flags { .. } => f.write_str("the -D properties"),
        }
    }
}

impl Sources {
    /// A file alone.
    pub fn file(file: &Path) -> Self {
        Self {
            file: Some(file.into()),
            ..Self::default()
        }
    }

    /// All of Java's properties, from the variables and the command line.
    pub fn properties(&self) -> BTreeMap<String, String> {
        let flags = ["SERVER_JVMFLAGS", "JVMFLAGS"].map(|name| self.variable(name));
        let flags = flags.into_iter().flatten().flat_map(str::split_whitespace);
        let defined = flags.filter_map(|flag| flag.strip_prefix("-D"));
        let defined = defined.chain(self.defined.iter().map(String::as_str));
        let pairs = defined.map(|text| text.split_once('=').unwrap_or((text, "")));
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    /// `None` also if it is empty.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let value = self.variables.get(name).map(|value| value.trim());
        value.filter(|value| !value.is_empty())
    }

    pub(super) fn options(&self) -> Result<(Options, Base), String> {
        let (mut options, base) = (Options::default(), self.base());
        // Those images write a file from their variables.
        if !matches!(base, Base::File(_)) {
            self.refuse_foreign_protections()?;
        }
        if let Base::Flags { .. } = base {
            options.set("4lw.commands.whitelist", "*");
            options.set("admin.enableServer", "false");
            options.set("extendedTypesEnabled", "true");
        }
        for (name, value) in &self.properties() {
            let unprefixed = UNPREFIXED.contains(&&**name).then_some(&**name);
            if let Some(key) = name.strip_prefix("zookeeper.").or(unprefixed) {
                options.set(key, value);
            }
        }
        match &base {
            Base::File(file) => options.extend(Options::read(file)?),
            Base::Variables => options.extend(self.of_variables()?),
            Base::Flags { .. } => {}
        }
        if let Some(file) = options.take("dynamicConfigFile") {
            options.extend(
                Options::read(file.as_ref()).map_err(|why| format!("dynamicConfigFile: {why}"))?,
            );
            options.take("version");
        }
        Ok((options, base))
    }

    fn base(&self) -> Base {
        if let Some(file) = &self.file {
            return Base::File(file.clone());
        }
        let mut names = VARIABLES
            .map(|(name, _)| name)
            .into_iter()
            .chain(LISTS)
            .chain(OTHERS);
        if self.listen.is_some() || names.all(|name| self.variable(name).is_none()) {
            let listen = self.listen.clone().unwrap_or("127.0.0.1:2181".into());
            return Base::Flags {
                data: self.data.clone(),
                listen,
            };
        }
        let file = Path::new(self.variable("ZOO_CONF_DIR").unwrap_or("/conf")).join("zoo.cfg");
        match file.exists() {
            true => Base::File(file),
            false => Base::Variables,
        }
    }

    fn refuse_foreign_protections(&self) -> Result<(), String> {
        let is_off =
            |value: &str| ["", "no", "false", "0"].contains(&&*value.trim().to_ascii_lowercase());
        for (name, value) in &self.variables {
            if name.starts_with("ZOO_")
                && PROTECTIONS.iter().any(|part| name.contains(part))
                && !is_off(value)
            {
                return Err(format!(
                    "{name} is no variable of ZooKeeper's official image, and this server would run without that protection. Remove it, \
                     and put the options into ZOO_CFG_EXTRA or a configuration file"
                ));
            }
        }
        Ok(())
    }

    fn of_variables(&self) -> Result<Options, String> {
        let mut options = Options::default();
        options.set("dataDir", &self.data.to_string_lossy());
        for (name, key) in VARIABLES {
            self.variable(name)
                .into_iter()
                .for_each(|value| options.set(key, value));
        }
        // In Kubernetes, a service with the name `zoo` sets this variable to a URL.
        let port = self
            .variable("ZOO_PORT")
            .filter(|port| !port.contains("://"));
        if let Some(port) = port.or(self.variable("ZOO_SERVERS").is_none().then_some("2181")) {
            options.set("clientPort", port);
        }
        for name in LISTS {
            for line in self.variable(name).unwrap_or_default().split_whitespace() {
                let pair = line
                    .split_once('=')
                    .ok_or(format!("{line:?} is not NAME=VALUE"));
                let added = pair.and_then(|(key, value)| options.add_line(key, value));
                added.map_err(|why| format!("{name}: {why}"))?;
            }
        }
        Ok(options)
    }
}
