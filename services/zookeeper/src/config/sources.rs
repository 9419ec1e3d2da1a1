//! The sources of options. A later source replaces an earlier one, as in ZooKeeper:
//!
//! 1. `-D` properties in the variables for Java's flags, also as the scripts beside the file set
//!    them, and on the command line
//! 2. the configuration file, or else the `ZOO_*` variables of ZooKeeper's official image
//! 3. the file that `dynamicConfigFile` names
//!
//! `-Dzookeeper.NAME=VALUE` is the option `NAME`; those in `UNPREFIXED` have no such prefix. The
//! properties are read from `JAVA_TOOL_OPTIONS`, `JDK_JAVA_OPTIONS`, the variables in `FLAGS`, the
//! command line and `_JAVA_OPTIONS`, in this order. A variable may name an `@FILE`, and
//! `JVMFLAGS_FILE` replaces `JVMFLAGS`. Other flags of Java are skipped.
//!
//! The `SCRIPTS` are read from `ZOOCFGDIR` and from beside the file. With a file below
//! `/etc/zookeeper`, `/etc/default/zookeeper` counts too.
//!
//! The image's variables are the main source if one is set, and there is neither a file nor
//! `--listen`. `VARIABLES` has those that stand for one option each. These are the others:
//!
//! - `ZOO_SERVERS` and `ZOO_CFG_EXTRA` have lines of a file, with spaces between them. Without
//!   servers, one server listens on port 2181, or on `ZOO_PORT`.
//! - `ZOO_MY_ID` is the id if there is no `myid`, also beside a file.
//! - If `ZOO_CONF_DIR`, by default `/conf`, has a `zoo.cfg`, that file counts instead.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use common::java;

use super::options::{Options, Setting};
use super::script::{Shell, UNKNOWN};
use super::{default_words, is_loopback};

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
/// The official image's other variables that configure a server.
const LISTS: [&str; 2] = ["ZOO_SERVERS", "ZOO_CFG_EXTRA"];
const OTHERS: [&str; 2] = ["ZOO_MY_ID", "ZOO_CONF_DIR"];
/// The variables that start scripts put on Java's command line: those of Kafka and Confluent's
/// image, of Debian, and of ZooKeeper.
const FLAGS: [&str; 9] = [
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "JAVA_OPTS",
    "SERVER_JVMFLAGS",
    "JVMFLAGS",
];
/// The scripts beside the configuration file that set such variables. The first is Debian's.
const SCRIPTS: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];
const DEBIAN_DIR: &str = "/etc/zookeeper";
const DEBIAN_DEFAULTS: &str = "/etc/default/zookeeper";
const COMMAND_LINE: &str = "the command line";

/// The sources of a server's configuration.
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
    /// The address for clients of a server without a file. It turns the `ZOO_*` variables off.
    /// Default: 127.0.0.1:2181.
    pub listen: Option<String>,
}

/// The main source.
#[derive(Clone, Debug)]
pub(super) enum Base {
    File(PathBuf),
    Variables,
    Flags { data: PathBuf, listen: String },
}

/// The content of all sources.
pub(super) struct Found {
    pub(super) base: Base,
    pub(super) options: Options,
    pub(super) properties: BTreeMap<String, String>,
    /// The settings that have no effect (`unread.rs`).
    pub(super) unread: Vec<Setting>,
    /// The file that `dynamicConfigFile` names, if no source has a server.
    pub(super) empty_list: Option<String>,
}

impl Found {
    /// Records options that have no effect.
    pub(super) fn pass_over(&mut self, source: &str, options: &Options) {
        for (name, value) in options.iter() {
            let is_property = self.properties.get(&format!("zookeeper.{name}")) == Some(value);
            let source = if is_property {
                "the -D properties"
            } else {
                source
            };
            self.unread.push(Setting::new(source, name, value));
        }
    }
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

    /// All of Java's properties, from the variables, the scripts and the command line. Empty if one
    /// of those cannot be read, which [`Setup::load`](super::Setup::load) reports.
    pub fn properties(&self) -> BTreeMap<String, String> {
        self.find_properties(self.base())
            .map(|found| found.properties)
            .unwrap_or_default()
    }

    /// Whether a variable has a meaning beside this main source.
    pub(super) fn reads(name: &str, base: &Base) -> bool {
        let is_option = VARIABLES.iter().any(|(own, _)| *own == name)
            || LISTS.contains(&name)
            || name == "ZOO_PORT";
        OTHERS.contains(&name) || is_option && matches!(base, Base::Variables)
    }

    fn run_scripts(&self, base: &Base) -> Result<Shell, String> {
        let mut shell = Shell::new(self.variables.clone());
        // Bitnami's image takes the value of a variable from such a file.
        if let Some(file) = self.variable("JVMFLAGS_FILE") {
            shell
                .variables
                .insert("JVMFLAGS".into(), format!("\"@{file}\""));
        }
        let beside = match base {
            Base::File(file) => file.parent(),
            _ => None,
        };
        let named = self.variable("ZOOCFGDIR").or(self.variable("ZOO_CONF_DIR"));
        let mut dirs: Vec<&Path> = named.map(Path::new).into_iter().chain(beside).collect();
        dirs.dedup();
        for dir in dirs {
            shell
                .variables
                .insert("ZOOCFGDIR".into(), dir.join(".").display().to_string());
            SCRIPTS
                .iter()
                .try_for_each(|name| shell.read(&dir.join(name)))?;
            if dir.starts_with(DEBIAN_DIR) {
                shell.read(DEBIAN_DEFAULTS.as_ref())?;
            }
        }
        Ok(shell)
    }

    fn find_properties(&self, base: Base) -> Result<Found, String> {
        let (mut shell, mut all) = (self.run_scripts(&base)?, BTreeMap::new());
        let sources = [
            &java::VARIABLES_BEFORE[..],
            &FLAGS,
            &[COMMAND_LINE],
            &java::VARIABLES_AFTER,
        ];
        for source in sources.concat() {
            let arguments = match source {
                COMMAND_LINE => self
                    .defined
                    .iter()
                    .map(|text| format!("-D{text}"))
                    .collect(),
                _ => shell
                    .arguments(source)
                    .map_err(|why| format!("{source}: {why}"))?,
            };
            for (name, value) in arguments.iter().filter_map(|it| java::property(it)) {
                all.insert(name.to_owned(), Setting::new(source, name, value));
            }
        }
        let is_certain = |doubt: &Setting| {
            all.get(&doubt.name)
                .is_some_and(|set| set.source == COMMAND_LINE || set.value == doubt.value)
        };
        let unread = shell
            .doubtful
            .into_iter()
            .filter(|doubt| !is_certain(doubt))
            .collect();
        let mut found = Found {
            base,
            options: Options::default(),
            properties: BTreeMap::new(),
            unread,
            empty_list: None,
        };
        for (name, mut setting) in all {
            if setting.value.contains(UNKNOWN) {
                setting.source += ", where a script computes the value";
                found.unread.push(setting);
                continue;
            }
            found.properties.insert(name.clone(), setting.value.clone());
            let unprefixed = UNPREFIXED.contains(&&*name).then_some(&*name);
            match name.strip_prefix("zookeeper.").or(unprefixed) {
                Some(key) => found.options.set(key, &setting.value),
                // `main` hands it to Kerberos.
                None if name == "java.security.krb5.conf" => {}
                None => found.unread.push(setting),
            }
        }
        Ok(found)
    }

    /// `None` also if it is empty.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let value = self.variables.get(name).map(|value| value.trim());
        value.filter(|value| !value.is_empty())
    }

    pub(super) fn find(&self) -> Result<Found, String> {
        let (mut options, mut found) = (Options::default(), self.find_properties(self.base())?);
        if let Base::Flags { listen, .. } = &found.base {
            let is_local = is_loopback(listen) && found.options.get("secureClientPort").is_none();
            options.set("4lw.commands.whitelist", &default_words(is_local).join(","));
            options.set("admin.enableServer", "false");
            options.set("extendedTypesEnabled", "true");
        }
        options.extend(found.options);
        match &found.base {
            Base::File(file) => options.extend(Options::read(file)?),
            Base::Variables => options.extend(self.of_variables()?),
            Base::Flags { .. } => {}
        }
        if let Some(file) = options.take("dynamicConfigFile") {
            options.extend(
                Options::read(file.as_ref()).map_err(|why| format!("dynamicConfigFile: {why}"))?,
            );
            options.take("version");
            let has_no_server = options.clone().take_prefixed("server.").is_empty();
            found.empty_list = has_no_server.then_some(file);
        }
        Ok(Found { options, ..found })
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
        if file.exists() {
            Base::File(file)
        } else {
            Base::Variables
        }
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
                let pair = line.split_once('=').ok_or(format!(
                    "{line:?} is not NAME=VALUE, like server.1=HOST:2888:3888;2181"
                ));
                let added = pair.and_then(|(key, value)| options.add_line(key, value));
                added.map_err(|why| format!("{name}: {why}"))?;
            }
        }
        Ok(options)
    }
}
