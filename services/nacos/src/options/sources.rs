//! Collects settings from all places in which Nacos, as a program of Spring Boot, looks for them:
//! files, variables, and the options that its start scripts pass to Java.
//!
//! [`Sources::effective`] is the merged view, from which every option comes. A switch for a login
//! or for TLS also counts where it is overridden. A source that cannot be read is an error if it
//! may have such a switch.
//!
//! An earlier source wins:
//!
//! 1. `--name=value`, `SPRING_APPLICATION_JSON` and `-Dname=value`. The arguments are read from the
//!    `SCRIPT_VARIABLES`, from Java's own variables, and from their `@FILE`s.
//! 2. A variable with the option's name, also in the form `NACOS_MEMBER_LIST`. Those that
//!    Kubernetes sets for services are ignored.
//! 3. The files that `spring.profiles.*` names, then those of `spring.config.*`, as properties or
//!    YAML. A document for a profile applies if that profile is active, or if its expression has
//!    parentheses. If no mode is set, those for both `standalone` and `!standalone` apply.
//! 4. The main file: the one on the command line.
//! 5. `application.*` and `custom.*` beside the main file, in `../init.d` and in the `conf` of
//!    `nacos.home`; then in the working directory and its `config`. These files cannot set the
//!    port, address, context path or data directory. If the main file has another name,
//!    `application.*` cannot set the member list either.
//!
//! A variable of the image, such as `NACOS_APPLICATION_PORT` or `NACOS_AUTH_TOKEN`, counts if no
//! source sets its option. Those for the login switches also override the file, but never turn off
//! a login that it turns on.
//!
//! There are three exceptions, and the server warns of each:
//!
//! - `SERVER_PORT` and `SERVER_ADDRESS` are ignored, because they may be meant for another program.
//! - For the member list and the server's own host, the main file takes precedence.
//! - A server that has data in `./data`, or in the directory that its main file names, keeps using
//!   it if another source sets `nacos.data.dir`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use common::service_links::is_service_link;
use common::{java, properties, text};
use serde_json::Value;
use yaml_rust2::parser::Parser;
use yaml_rust2::{Event, Yaml, YamlLoader};

use super::placeholders::resolve;
use super::profiles;

/// The variables that Nacos's start scripts put on Java's command line, in this order.
const SCRIPT_VARIABLES: [&str; 4] = [
    "JAVA_OPT_EXT_FIX",
    "JAVA_OPT",
    "CUSTOM_NACOS_MEMORY",
    "JAVA_OPT_EXT",
];
/// A variable in capitals is a setting only if its [`letters`] begin like this.
const VARIABLE_PREFIXES: &[&str] = &[
    "addressserver",
    "nacosconsole",
    "nacoscoremember",
    "nacosdatadir",
    "nacosinetutils",
    "nacosmemberlist",
    "nacosservercontextpath",
    "nacosservermainport",
    "nacosstandalone",
    "serveraddress",
    "serverport",
    "nacoscoreauth",
    "nacoscoreprotocolraftdatacatchupbytes",
    "nacoscoreprotocolraftdataelectiontimeout",
    "nacoscoreprotocolraftdatasnapshotbytes",
    "nacosremote",
    "nacossecurity",
    "nacospluginauth",
    "serverssl",
    "managementserver",
    "managementsecurity",
    "springapplicationjson",
    "springconfig",
    "springprofiles",
    "springsecurity",
    "springssl",
];
/// The [`letters`] of options that every program of Spring has. They are not effective in capitals,
/// where they are likely to be another program's.
const AMBIGUOUS: [&str; 3] = ["serverport", "serveraddress", "serverservletcontextpath"];
/// The beginnings of the [`letters`] of the options that place a server in a cluster.
const MEMBERSHIP: [&str; 6] = [
    "addressserver",
    "nacoscoremember",
    "nacosinetutils",
    "nacosmemberlist",
    "nacosserverip",
    "nacosstandalone",
];
pub(super) const STANDALONE: &str = "nacos.standalone";
/// The [`letters`] of the options that tie their document to profiles.
const CONDITIONS: [&str; 2] = ["springconfigactivateonprofile", "springprofiles"];
/// The extensions of Spring's files. A later one overrides an earlier one.
const EXTENSIONS: [&str; 4] = ["yaml", "yml", "xml", "properties"];

/// The variables of the environment.
pub(super) type Variables = BTreeMap<String, String>;

/// A kind of source. A later kind overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// A file in the working directory, which may be another program's.
    WorkingDirectory,
    /// A file in one of Nacos's directories.
    NearbyFile,
    /// The file that the server is started with.
    MainFile,
    /// A file that a setting names.
    NamedFile,
    ProfileFile,
    Variable,
    SystemProperty,
    Json,
    Argument,
}

#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) key: String,
    /// The value with its placeholders.
    pub(super) text: String,
    /// The file and the line, or the variable.
    origin: String,
    /// The kind and the number of the source.
    pub(super) source: (Rank, usize),
    /// The profiles of its file and of its document.
    conditions: Vec<String>,
    /// Its conditions hold, and it is not taken for another program's.
    pub(super) is_effective: bool,
}

/// A file that Spring would look for.
struct Candidate {
    path: PathBuf,
    rank: Rank,
    profile: Option<String>,
}

impl Setting {
    /// The key with its origin, for the log.
    pub(super) fn describe(&self) -> String {
        format!("{} ({})", self.key, self.origin)
    }

    /// Puts the origin before an error.
    pub(super) fn error(&self, error: impl AsRef<str>) -> String {
        format!("{}: {}", self.origin, error.as_ref())
    }
}

#[derive(Debug)]
pub(super) struct Sources<'a> {
    /// Sorted by their sources, so a later setting overrides an earlier one.
    pub(super) settings: Vec<Setting>,
    pub(super) variables: &'a Variables,
    /// The canonical paths of the files that were read.
    files: HashSet<PathBuf>,
    source_count: usize,
    /// The sources that were not read, for the log.
    pub(super) skipped: BTreeSet<String>,
}

impl<'a> Sources<'a> {
    /// Reads the variables, but no file of settings.
    pub(super) fn of_variables(variables: &'a Variables) -> Result<Self, String> {
        let mut sources = Self {
            settings: Vec::new(),
            variables,
            files: HashSet::new(),
            source_count: 0,
            skipped: BTreeSet::new(),
        };
        sources.add_variables().map(|()| sources)
    }

    pub(super) fn read(file: Option<&Path>, variables: &'a Variables) -> Result<Self, String> {
        let mut sources = Self::of_variables(variables)?;
        if let Some(file) = file {
            sources.add_file(file, Rank::MainFile)?;
        }
        // Each file may name further files and profiles.
        loop {
            let count = sources.files.len();
            for candidate in sources.candidates(file)? {
                let path = &candidate.path;
                if !matches!(path.try_exists(), Ok(false))
                    && path.parent().is_some_and(Path::is_dir)
                {
                    sources.add_candidate(&candidate, file)?;
                }
            }
            if sources.files.len() == count {
                sources.apply_profiles();
                return Ok(sources);
            }
        }
    }

    /// The settings with this name in any spelling. The last one overrides the others.
    pub(super) fn named(&self, name: &str) -> impl DoubleEndedIterator<Item = &Setting> + use<'_> {
        let name = letters(name);
        self.settings
            .iter()
            .filter(move |it| letters(&it.key) == name)
    }

    /// Those of [`named`](Self::named) that are effective.
    pub(super) fn effective(
        &self,
        name: &str,
    ) -> impl DoubleEndedIterator<Item = &Setting> + use<'_> {
        self.named(name).filter(|it| it.is_effective)
    }

    /// The value of an option, unless it is empty. A placeholder without a value stays in it.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        let setting = self.effective(name).next_back()?;
        Some(self.value(setting).unwrap_or_else(|_| setting.text.clone()))
            .filter(|it| !it.is_empty())
    }

    /// The value of a variable that is not blank.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        Some(self.variables.get(name)?.trim())
            .filter(|it| !it.is_empty() && !is_service_link(name, it))
    }

    /// Whether the mode is standalone, if one is set. Nacos takes it only from a system property,
    /// which its image makes from `MODE`.
    pub(super) fn is_standalone(&self) -> Option<bool> {
        let property = self
            .named(STANDALONE)
            .rfind(|it| it.source.0 == Rank::SystemProperty);
        let property = property.map(|it| it.text.eq_ignore_ascii_case("true"));
        match self.variable("MODE") {
            Some("standalone") => Some(true),
            Some("cluster") => property.or(Some(false)),
            _ => property,
        }
    }

    /// The arguments in `JAVA_OPTS`. Many images of Java programs read it, but not that of Nacos.
    pub(super) fn unread_arguments(&self) -> Vec<String> {
        java::arguments(self.variable("JAVA_OPTS").unwrap_or_default()).unwrap_or_default()
    }

    /// The value of a setting, with its placeholders replaced. One that is not effective may refer
    /// to others of its kind.
    pub(super) fn value(&self, setting: &Setting) -> Result<String, String> {
        let find = |name: &str| {
            // Spring also finds `my.port` as `MY_PORT`.
            let in_capitals = name.replace(['.', '-'], "_").to_ascii_uppercase();
            let variable = self
                .variables
                .get(name)
                .or(self.variables.get(&in_capitals))
                // The image's file has `${NACOS_CONSOLE_PORT:8080}`, which a service may set.
                .filter(|value| !(value.contains("://") && is_service_link(&in_capitals, value)));
            match self
                .settings
                .iter()
                .rfind(|it| it.key == name && (it.is_effective || !setting.is_effective))
            {
                Some(found) if variable.is_none() || found.source.0 > Rank::Variable => {
                    Some(found.text.clone())
                }
                _ => variable.cloned(),
            }
        };
        match resolve(&setting.text, &find) {
            Ok(value) => Ok(value.trim().into()),
            Err(error) => Err(setting.error(format!("{} {error}", setting.key))),
        }
    }

    /// Adds a setting to the current source.
    fn add(&mut self, rank: Rank, origin: &str, key: &str, text: &str) {
        let source = (rank, self.source_count);
        let at = self.settings.partition_point(|it| it.source <= source);
        let may_be_foreign = rank == Rank::Variable && !key.contains('.');
        let setting = Setting {
            key: key.into(),
            text: text.into(),
            origin: origin.into(),
            source,
            conditions: Vec::new(),
            is_effective: !(may_be_foreign && AMBIGUOUS.contains(&&*letters(key))),
        };
        self.settings.insert(at, setting);
    }

    fn add_variables(&mut self) -> Result<(), String> {
        for (name, value) in self.variables {
            if self.variable(name).is_some() && (name.contains('.') || has_own_prefix(name)) {
                self.source_count += 1;
                self.add(Rank::Variable, &format!("variable {name}"), name, value);
            }
        }
        let names = [
            &java::VARIABLES_BEFORE[..],
            &SCRIPT_VARIABLES,
            &java::VARIABLES_AFTER,
        ];
        for name in names.concat() {
            self.source_count += 1;
            let origin = format!("variable {name}");
            let arguments = java::arguments(self.variable(name).unwrap_or_default());
            for argument in arguments.map_err(|error| format!("{origin}: {error}"))? {
                if let Some((key, text)) = java::property(&argument) {
                    self.add(Rank::SystemProperty, &origin, key, text);
                } else if let Some(option) = argument.strip_prefix("--") {
                    let (key, text) = option.split_once('=').unwrap_or((option, ""));
                    self.add(Rank::Argument, &origin, key, text);
                }
            }
        }
        for json in Vec::from_iter(self.named("spring.application.json").cloned()) {
            let object = serde_json::from_str(&json.text).map(Value::Object);
            let object = object.map_err(|error| {
                json.error(format!(
                    "this is no object in JSON, at column {}",
                    error.column()
                ))
            })?;
            self.source_count += 1;
            self.add_json(&json.origin, "", &object);
        }
        Ok(())
    }

    fn add_json(&mut self, origin: &str, key: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.add_json(origin, &joined(key, name), value);
                }
            }
            Value::Array(items) => {
                let items = items
                    .iter()
                    .map(|it| it.as_str().map_or_else(|| it.to_string(), Into::into));
                self.add(Rank::Json, origin, key, &Vec::from_iter(items).join(","));
            }
            Value::String(text) => self.add(Rank::Json, origin, key, text),
            other => self.add(Rank::Json, origin, key, &other.to_string()),
        }
    }

    fn add_yaml(&mut self, rank: Rank, origin: &str, key: &str, value: &Yaml) {
        match value {
            Yaml::Hash(fields) => {
                for (name, value) in fields {
                    match (&*yaml_text(name), value) {
                        ("<<", Yaml::Array(merged)) => merged
                            .iter()
                            .for_each(|it| self.add_yaml(rank, origin, key, it)),
                        ("<<", merged) => self.add_yaml(rank, origin, key, merged),
                        (name, _) => self.add_yaml(rank, origin, &joined(key, name), value),
                    }
                }
            }
            _ => {
                // Documents and merges count side by side.
                self.source_count += 1;
                self.add(rank, origin, key, &yaml_text(value));
            }
        }
    }

    fn add_candidate(
        &mut self,
        Candidate {
            path,
            rank,
            profile,
        }: &Candidate,
        main: Option<&Path>,
    ) -> Result<(), String> {
        let before = self.source_count;
        if let Err(error) = self.add_file(path, *rank) {
            // A file that no setting names may be another program's.
            let is_foreign = |text: String| !text.contains("nacos") && !text.contains("ssl");
            if *rank > Rank::NearbyFile || !text::read(path).is_ok_and(is_foreign) {
                return Err(error);
            }
            self.skipped.insert(format!("file ({error})"));
        }
        self.restrict(before, profile.as_ref());
        // Beside a main file of another name, this may be the main file of another server.
        let is_application = |file: &Path| file.file_stem().is_some_and(|it| it == "application");
        if *rank <= Rank::NearbyFile && is_application(path) && !main.is_none_or(is_application) {
            for setting in self.settings.iter_mut().filter(|it| it.source.1 > before) {
                let name = letters(&setting.key);
                setting.is_effective &= !MEMBERSHIP.iter().any(|it| name.starts_with(it));
            }
        }
        Ok(())
    }

    /// Applies the condition of the document that begins after the source `before`.
    fn end_document(&mut self, before: usize) {
        let mut own = self.settings.iter().filter(|it| it.source.1 > before);
        let condition = own.find(|it| CONDITIONS.contains(&&*letters(&it.key)));
        self.restrict(before, condition.map(|it| it.text.clone()).as_ref());
    }

    /// Adds a condition to the sources after `before`.
    fn restrict(&mut self, before: usize, condition: Option<&String>) {
        for setting in self.settings.iter_mut().filter(|it| it.source.1 > before) {
            setting.conditions.extend(condition.cloned());
        }
    }

    /// Puts the settings of inactive profiles out of force.
    fn apply_profiles(&mut self) {
        let items = |name: &str| self.items(&[&letters(name)]).unwrap_or_default();
        // A later source replaces the whole list.
        let last = |name: &str| {
            let items = items(name);
            let source = items.last().map(|(it, _)| it.source);
            let items = items
                .into_iter()
                .filter(|(it, _)| Some(it.source) == source);
            Vec::from_iter(items.map(|(_, item)| item))
        };
        let mut active = last("spring.profiles.active");
        active.extend(items("spring.profiles.include").into_iter().map(|it| it.1));
        if active.is_empty() {
            active = last("spring.profiles.default");
        }
        active.extend(active.is_empty().then(|| "default".into()));
        // Without a mode the server may be alone or not, so the documents for both count.
        let modes = [false, true].map(|assumed| {
            let mut active = active.clone();
            active.extend(
                self.is_standalone()
                    .unwrap_or(assumed)
                    .then(|| "standalone".into()),
            );
            let mut groups = active.clone();
            while let Some(group) = groups.pop() {
                let mut members = last(&format!("spring.profiles.group.{group}"));
                members.retain(|it| !active.contains(it));
                active.extend_from_slice(&members);
                groups.extend(members);
            }
            active
        });
        for setting in &mut self.settings {
            setting.is_effective &= modes.iter().any(|active| {
                setting
                    .conditions
                    .iter()
                    .all(|it| profiles::holds(it, active))
            });
        }
    }

    fn add_file(&mut self, file: &Path, rank: Rank) -> Result<(), String> {
        let name = file.display().to_string();
        if !self
            .files
            .insert(file.canonicalize().unwrap_or_else(|_| file.into()))
        {
            return Ok(());
        }
        self.source_count += 1;
        match file
            .extension()
            .unwrap_or_default()
            .to_ascii_lowercase()
            .to_str()
        {
            Some("xml") => {
                return Err(format!(
                    "{name}: this server reads no settings in XML. Write them as properties"
                ));
            }
            Some("yml" | "yaml") => {
                let text = text::read(file).map_err(|error| format!("{name}: {error}"))?;
                check_yaml(&text).map_err(|why| format!("{name}, {why}"))?;
                for document in
                    YamlLoader::load_from_str(&text).map_err(|error| format!("{name}: {error}"))?
                {
                    match document {
                        Yaml::Hash(_) => {
                            let before = self.source_count;
                            self.add_yaml(rank, &name, "", &document);
                            self.end_document(before);
                        }
                        Yaml::Null | Yaml::BadValue => {}
                        _ => {
                            return Err(format!(
                                "{name}: settings in YAML have the form `name: value`"
                            ));
                        }
                    }
                }
            }
            _ => {
                let entries = properties::read(file)?;
                // With conditions each line is a source, so none turns a protection off.
                let has_conditions = entries
                    .iter()
                    .any(|it| letters(&it.key).starts_with("springconfigactivate"));
                // The file may be a pipe, so it is read again only for its separators.
                let text = has_conditions.then(|| text::read(file).ok()).flatten();
                let lines = (1..).zip(text.iter().flat_map(|it| it.lines()));
                let mut separators = lines
                    .filter(|(_, it)| matches!(it.trim_end(), "#---" | "!---"))
                    .peekable();
                let mut before = self.source_count;
                for entry in entries {
                    while separators.next_if(|(line, _)| *line < entry.line).is_some() {
                        self.end_document(before);
                        before = self.source_count;
                    }
                    self.source_count += usize::from(has_conditions);
                    let origin = format!("{name}, line {}", entry.line);
                    self.add(rank, &origin, &entry.key, &entry.value.unwrap_or_default());
                }
                self.end_document(before);
            }
        }
        Ok(())
    }

    /// The items of the lists whose names begin with these letters, from all sources.
    fn items(&self, prefixes: &[&str]) -> Result<Vec<(&Setting, String)>, String> {
        let mut items = Vec::new();
        for setting in &self.settings {
            if prefixes
                .iter()
                .any(|it| letters(&setting.key).starts_with(it))
            {
                let value = match self.value(setting) {
                    Err(_) if setting.source.0 == Rank::WorkingDirectory => continue,
                    value => value?,
                };
                let parts = value
                    .split([',', ';'])
                    .map(str::trim)
                    .filter(|it| !it.is_empty());
                items.extend(parts.map(|part| (setting, part.into())));
            }
        }
        Ok(items)
    }

    /// The files that Spring would look for, by the settings so far.
    fn candidates(&mut self, main: Option<&Path>) -> Result<Vec<Candidate>, String> {
        let texts = |prefixes| Ok::<_, String>(self.items(prefixes)?.into_iter().map(|it| it.1));
        // The images of Nacos 1 read `init.d/custom.properties`.
        let mut names = vec!["application".to_owned(), "custom".into()];
        names.extend(texts(&["springconfigname"][..])?);
        let mut profiles = Vec::from_iter(texts(&["springprofiles"][..])?);
        profiles.extend(profiles.is_empty().then(|| "default".into()));
        profiles.extend((self.variable("MODE") != Some("cluster")).then(|| "standalone".into()));
        let mut files = Vec::new();
        for (location, rank) in self.locations(main)? {
            if location.is_dir() {
                let names = names
                    .iter()
                    .flat_map(|name| EXTENSIONS.map(|it| format!("{name}.{it}")));
                files.extend(names.map(|name| (location.join(name), rank)));
            } else {
                files.push((location, rank));
            }
        }
        let plain = |(path, rank)| Candidate {
            path,
            rank,
            profile: None,
        };
        let mut all = Vec::from_iter(files.iter().cloned().map(plain));
        for profile in profiles {
            all.extend(files.iter().filter_map(|(file, _)| {
                let name = format!(
                    "{}-{profile}.{}",
                    file.file_stem()?.display(),
                    file.extension()?.display()
                );
                Some(Candidate {
                    path: file.with_file_name(name),
                    rank: Rank::ProfileFile,
                    profile: Some(profile.clone()),
                })
            }));
        }
        Ok(all)
    }

    /// The directories and files in which Spring looks.
    fn locations(&mut self, main: Option<&Path>) -> Result<Vec<(PathBuf, Rank)>, String> {
        let (here, mut all) = (Path::new("."), Vec::new());
        let prefixes = [
            "springconfiglocation",
            "springconfigadditionallocation",
            "springconfigimport",
        ];
        let mut skipped = Vec::new();
        for (setting, location) in self.items(&prefixes)? {
            let path = location.trim_start_matches("optional:");
            let is_optional = path != location || setting.source.0 == Rank::WorkingDirectory;
            if path.starts_with("classpath:") {
                continue; // Within Nacos's own archive.
            }
            let path = path.trim_start_matches("file:");
            if path.contains([':', '*', '[']) {
                let start = path
                    .trim_start_matches("configtree:")
                    .split(['*', '['])
                    .next();
                let exists = |base: &Path| base.join(start.unwrap_or_default()).exists();
                let mut bases = self.files.iter().filter_map(|it| it.parent()).chain([here]);
                if is_optional && !path.starts_with("http") && !bases.any(exists) {
                    skipped.push(format!("{} (a source that is no file)", setting.key));
                    continue;
                }
                return Err(setting.error(format!("{} names more than plain files and directories, which this server cannot read. Name each file", setting.key)));
            }
            // An import is relative to the file that has it.
            let bases = self.files.iter().filter_map(|it| it.parent()).chain([here]);
            let mut found = Vec::from_iter(
                bases
                    .map(|it| it.join(path))
                    .filter(|it| !matches!(it.try_exists(), Ok(false))),
            );
            if found.is_empty() && !is_optional {
                return Err(setting.error(format!(
                    "{path} does not exist. Create it, or write optional: before it"
                )));
            }
            found.sort();
            all.extend(found.into_iter().map(|it| (it, Rank::NamedFile)));
        }
        self.skipped.extend(skipped);
        let mut nearby = Vec::new();
        if let Some(home) = self.named("nacos.home").next_back() {
            nearby.push((here.join(self.value(home)?).join("conf"), Rank::NearbyFile));
        }
        if let Some(main) = main.map(|it| here.join(it)) {
            nearby.extend(["../init.d", ""].map(|it| (main.with_file_name(it), Rank::NearbyFile)));
            let config = here.join("config");
            let below = config.read_dir().into_iter().flatten().flatten();
            let working = [here.into(), config]
                .into_iter()
                .chain(below.map(|it| it.path()));
            nearby.extend(working.map(|it| (it, Rank::WorkingDirectory)));
            all.push((main, Rank::MainFile));
        }
        // The server's user may have no access to its working directory.
        all.extend(nearby.into_iter().filter(|(it, _)| it.join(".").is_dir()));
        Ok(all)
    }
}

pub(super) fn environment() -> Variables {
    let variables = std::env::vars_os();
    variables
        .map(|(name, value)| {
            (
                name.to_string_lossy().into(),
                value.to_string_lossy().into(),
            )
        })
        .collect()
}

/// A name without case and punctuation, which Spring ignores.
pub(crate) fn letters(name: &str) -> String {
    let letters = name.chars().filter(char::is_ascii_alphanumeric);
    letters.map(|letter| letter.to_ascii_lowercase()).collect()
}

/// Whether a setting only names further sources.
pub(super) fn names_sources(key: &str) -> bool {
    ["springconfig", "springprofiles", "springapplicationjson"]
        .iter()
        .any(|it| letters(key).starts_with(it))
}

fn has_own_prefix(name: &str) -> bool {
    VARIABLE_PREFIXES
        .iter()
        .any(|it| letters(name).starts_with(it))
}

fn joined(key: &str, name: &str) -> String {
    format!("{key}.{name}").trim_start_matches('.').into()
}

/// Refuses a name or a value that has not decoded. The loader reports the errors of syntax.
fn check_yaml(yaml: &str) -> Result<(), String> {
    let mut parser = Parser::new_from_str(yaml);
    loop {
        match parser.next_token() {
            Ok((Event::Scalar(scalar, ..), start)) => text::check_line(start.line(), &scalar)?,
            Ok((Event::StreamEnd, _)) | Err(_) => return Ok(()),
            Ok(_) => {}
        }
    }
}

fn yaml_text(value: &Yaml) -> String {
    match value {
        Yaml::String(text) | Yaml::Real(text) => text.clone(),
        Yaml::Integer(number) => number.to_string(),
        Yaml::Boolean(is_on) => is_on.to_string(),
        Yaml::Array(items) => Vec::from_iter(items.iter().map(yaml_text)).join(","),
        Yaml::Null => String::new(),
        other => format!("{other:?}"),
    }
}
