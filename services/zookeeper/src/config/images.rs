//! The variables of images that this server does not follow: Bitnami's (`ZOO_*`), Confluent's
//! (`ZOOKEEPER_*`), and those of the official image beside a configuration file.
//!
//! An image's script may have written that file from them. So a variable is in order if the server
//! has the setting that it asks for.

use std::path::Path;

use common::properties;
use common::service_links::is_service_link;

use super::Setup;
use super::options::{Setting, letters};
use super::sources::{Base, Found, Sources};

const ANONYMOUS: &str = "ALLOW_ANONYMOUS_LOGIN";
/// The prefixes of the variables. The remainder is the name of an option, if the variable stands
/// for one.
const PREFIXES: [&str; 3] = ["ZOO_CFG_", "ZOO_", "ZOOKEEPER_"];
/// The beginnings of the variables that ask for SASL.
const FOR_SASL: [&str; 7] = [
    ANONYMOUS,
    "ZOO_ENABLE_AUTH",
    "ZOO_SERVER_USERS",
    "ZOO_SERVER_PASSWORDS",
    "ZOO_CLIENT_",
    "ZOOKEEPER_SASL_ENABLED",
    "ZOOKEEPER_JAAS_AUTH",
];

/// The name of the option that a variable stands for. Any other name stays as it is.
pub(super) fn option_of(name: &str) -> &str {
    let option = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix));
    // Bitnami's image takes the value of a variable from such a file.
    option.unwrap_or(name).trim_end_matches("_FILE")
}

/// Adds the variables without an effect to the unread settings.
pub(super) fn check(sources: &Sources, found: &mut Found, setup: &mut Setup) -> Result<(), String> {
    let has_file = matches!(found.base, Base::File(_));
    for (name, value) in &sources.variables {
        let option = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix));
        let Some(option) = option.or((name == ANONYMOUS).then_some(name)) else {
            continue;
        };
        if value.is_empty() || Sources::reads(name, &found.base) || is_service_link(name, value) {
            continue;
        }
        let is_met = match name.trim_end_matches("_FILE") {
            "ZOO_CFG_EXTRA" | "ZOO_SERVERS" => {
                let lines = value
                    .split_whitespace()
                    .map(|line| line.split_once('=').unwrap_or((name, line)));
                lines.for_each(|(key, value)| compare(found, name, key, value));
                true
            }
            "ZOO_TLS_CLIENT_ENABLE" => setup.has_client_tls(),
            "ZOO_TLS_QUORUM_ENABLE" => setup.config.peer_tls.is_some(),
            // The image sets these details also while TLS is off, and prefers a file to them.
            name if has_file && (name.starts_with("ZOO_TLS_") || name.starts_with("ZOO_4LW_")) => {
                setup.config.ignored.push(name.into());
                true
            }
            name if FOR_SASL.iter().any(|one| name.starts_with(one)) => {
                setup.settings.auth.jaas.is_some()
            }
            _ => has_option(found, option, value),
        };
        if !is_met {
            found
                .unread
                .push(Setting::new("the environment", name, value));
        }
    }
    if !has_file {
        compare_named_file(sources, found)?;
    }
    Ok(())
}

/// Looks into the file that ZooKeeper's scripts would have used.
fn compare_named_file(sources: &Sources, found: &mut Found) -> Result<(), String> {
    let dir = sources
        .variable("ZOOCFGDIR")
        .or(sources.variable("ZOO_CONF_DIR"));
    let name = sources
        .variable("ZOOCFG")
        .or(sources.variable("ZOO_CONF_FILE"));
    let file = Path::new(dir.unwrap_or_default()).join(name.unwrap_or("zoo.cfg"));
    if dir.or(name).is_some() && file.exists() {
        let source = format!("{}, which the command line does not name", file.display());
        for line in properties::read(&file)? {
            compare(found, &source, &line.key, &line.value.unwrap_or_default());
        }
    }
    Ok(())
}

fn compare(found: &mut Found, source: &str, name: &str, value: &str) {
    if !has_option(found, name, value) {
        found.unread.push(Setting::new(source, name, value));
    }
}

fn has_option(found: &Found, name: &str, value: &str) -> bool {
    found
        .options
        .iter()
        .any(|(key, set)| letters(key) == letters(name) && set == value.trim())
}
