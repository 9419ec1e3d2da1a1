//! Finds out whether the settings belong to a Nacos that has its configurations in a database.

use std::path::Path;

use super::Options;
use super::sources::{Rank, Sources};

/// Each names the kind of database. `derby` is the embedded one.
const PLATFORMS: [&str; 2] = ["spring.sql.init.platform", "spring.datasource.platform"];
const URLS: [&str; 2] = ["db.url.0", "db.url"];
/// The variables of Nacos's container image for the same.
const VARIABLES: [&str; 2] = ["SPRING_DATASOURCE_PLATFORM", "MYSQL_SERVICE_DB_NAME"];
/// The folder of the embedded database, in Nacos's `data`.
const EMBEDDED: &str = "derby-data";
/// Marks the ignored option that names a database.
const UNREAD: &str = " (its database is not read)";

impl Options {
    /// Notes the first setting that names a database. `file` is the main file.
    pub(super) fn read_database(&mut self, file: Option<&Path>, sources: &Sources<'_>) {
        // The image's file has `""` for no platform, and a URL whose placeholders have no values.
        let names_one = |value: &str| !matches!(value.trim_matches('"'), "" | "derby");
        let is_set = |name: &&str| {
            let setting = sources.effective(name).next_back();
            let setting = setting.filter(|it| it.source.0 > Rank::WorkingDirectory);
            setting.is_some_and(|it| sources.value(it).is_ok_and(|value| names_one(&value)))
        };
        let is_given = |name: &&str| sources.variable(name).is_some_and(names_one);
        let setting = PLATFORMS.into_iter().chain(URLS).find(is_set);
        let embedded = file.map(|it| it.with_file_name("../data").join(EMBEDDED));
        if let Some(name) = setting.or_else(|| VARIABLES.into_iter().find(is_given)) {
            self.ignore(name, false);
            self.ignore(&format!("{name}{UNREAD}"), true);
        } else if let Some(folder) = embedded.filter(|it| it.is_dir()) {
            self.ignore(&format!("{}{UNREAD}", folder.display()), true);
        }
    }

    /// The setting or the folder of a database.
    pub(crate) fn database(&self) -> Option<String> {
        let noted = self.ignored.iter().find_map(|it| it.strip_suffix(UNREAD));
        let embedded = Some(self.data_dir.join(EMBEDDED)).filter(|it| it.is_dir());
        noted
            .map(String::from)
            .or(embedded.map(|it| it.display().to_string()))
    }
}
