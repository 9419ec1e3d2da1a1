//! Decides on the settings that nothing has read. The log names them. One stops the start only if
//! it asks for a protection that is off (`refused.rs`), or for an ensemble that is missing.
//!
//! No message has a value: that may be a password.

use std::fs::File;
use std::path::Path;

use common::{properties, text};

use super::Setup;
use super::images::option_of;
use super::options::{Setting, letters};
use super::refused::RULES;
use super::security::java_path;
use super::sources::Found;

/// The beginnings of the names that configure only Java's logging. The log leaves them out.
const OF_LOGGING: [&str; 4] = ["log4j", "logback", "org.slf4j", "ZOO_LOG_DIR"];

pub(super) fn check(found: &Found, setup: &mut Setup) -> Result<(), String> {
    for Setting {
        source,
        name,
        value,
    } in found.unread.iter().chain(&security_properties(found)?)
    {
        let mut rules = RULES.iter();
        if let Some(rule) =
            rules.find(|it| it.refuses(option_of(name), value, setup, &found.options))
        {
            return Err(format!(
                "{source}: {name} asks for {}, and this server would run without that. {}",
                rule.protection, rule.remedy
            ));
        }
    }
    setup.settings.unread_list = unread_list(&found.unread);
    setup.settings.empty_list.clone_from(&found.empty_list);
    // A file that cannot be read stops the start later.
    let jaas = setup.settings.auth.jaas.as_ref();
    let jaas = jaas
        .and_then(|file| text::read(file).ok())
        .unwrap_or_default();
    for Setting { name, .. } in &found.unread {
        if jaas.contains(&format!("${{{name}}}"))
            || OF_LOGGING.iter().any(|one| name.starts_with(one))
        {
            continue;
        }
        if letters(name).ends_with("requireclientauthscheme") {
            // Images write it, and their clients without a login work with ZooKeeper.
            let remark =
                "ZooKeeper ignores it too; sessionRequireClientSASLAuth=true demands a login";
            setup.config.ignored.push(format!("{name} ({remark})"));
        } else if !setup.config.ignored.contains(name) {
            setup.config.ignored.push(name.clone());
        }
    }
    Ok(())
}

/// The settings in the file `java.security.properties`. Java skips a file that it cannot open.
fn security_properties(found: &Found) -> Result<Vec<Setting>, String> {
    let mut settings = Vec::new();
    for named in found
        .unread
        .iter()
        .filter(|it| it.name == "java.security.properties")
    {
        let file = java_path(&named.value);
        let path = Path::new(&file);
        if !path.is_file() || File::open(path).is_err() {
            continue;
        }
        for line in properties::read(path)? {
            settings.push(Setting::new(
                &file,
                &line.key,
                &line.value.unwrap_or_default(),
            ));
        }
    }
    Ok(settings)
}

/// The source and the name of the setting that lists a second server, or names a file of servers.
fn unread_list(unread: &[Setting]) -> Option<String> {
    // A list for clients has only one port for each host.
    let has_two_ports = |address: &&str| {
        let after_host = address
            .rsplit(']')
            .next()
            .unwrap_or_default()
            .split(':')
            .skip(1);
        after_host.filter(|it| it.parse::<u16>().is_ok()).count() >= 2
    };
    let mut servers = std::collections::BTreeSet::new();
    let setting = unread.iter().find(|setting| {
        let name = letters(option_of(&setting.name));
        if matches!(
            name.trim_end_matches(char::is_numeric),
            "server" | "servers"
        ) {
            servers.extend(setting.value.split([',', ';', ' ']).filter(has_two_ports));
        }
        servers.len() > 1 || name == "dynamicconfigfile"
    })?;
    Some(format!("{}: {}", setting.source, setting.name))
}
