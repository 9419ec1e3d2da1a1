//! Decides on the settings that nothing has read. One about login, rights or TLS stops the start, unless it is known to protect nothing
//! here. The log names the others.
//!
//! The name alone tells what a setting is about, so a later version's option is refused as well. No message has a value: that may be a
//! password.

use common::properties;
use strsim::osa_distance;

use super::Setup;
use super::options::{Setting, letters};
use super::sources::Found;

/// Parts of the names of protections, with spaces between them.
const PROTECTIONS: &str = "acl allowlist audit auth cert cipher credential crl encrypt https jaas kerberos keystore keytab krb5 login \
    ocsp password permission revocation sasl secret secur ssl superdigest superuser tls truststore unification _users whitelist x509";
/// Words that have such a part by chance.
const LOOKALIKES: [&str; 4] = ["oracle", "classl", "accessl", "addressl"];
/// Parts of the names of settings whose loss opens nothing, in their letters alone.
const HARMLESS: [&str; 5] = [
    // Only clients read them.
    "saslclient clientsecure sslhostnameverification javaxnetssl httpsproxy httpsnonproxy httpsprotocols",
    // The server does that anyway, or is stricter.
    "certreload reloadcertfiles rejectclientinitiated sslprotocol sslquorumprotocol sslquorumenabledprotocols sslquorumclientauth \
     eageraclcheck requirekerberosconfig",
    // They tune parts that do not exist here.
    "jmxremote securityegd securerandom sslprovider handshake ephemeraldhkeysize loginrenew relogin canonicalize krb5kdc jgssnative \
     usesubjectcredsonly",
    // Details of SASL between the servers, whose switches are refused.
    "sasllogincontext quorumauthkerberos",
    // They concern the log.
    "debug logger auditlog auditfile auditthreshold",
];
/// The beginnings of the names that configure only Java's logging. The log leaves them out.
const OF_LOGGING: [&str; 4] = ["log4j", "logback", "org.slf4j", "ZOO_LOG_DIR"];

pub(super) fn check(found: &Found, setup: &mut Setup) -> Result<(), String> {
    // A file that cannot be read stops the start later.
    let jaas = setup
        .settings
        .auth
        .jaas
        .as_ref()
        .and_then(|file| properties::read_text(file).ok())
        .unwrap_or_default();
    for setting @ Setting { source, name, .. } in &found.unread {
        if jaas.contains(&format!("${{{name}}}"))
            || OF_LOGGING.iter().any(|one| name.starts_with(one))
        {
            continue;
        }
        if letters(name).ends_with("requireclientauthscheme") {
            // Images write it, and their clients without a login work with ZooKeeper.
            let note =
                "ZooKeeper ignores it too; sessionRequireClientSASLAuth=true demands a login";
            setup.config.ignored.push(format!("{name} ({note})"));
        } else if protects(setting) && !is_dormant(name, found, setup) {
            return Err(format!(
                "{source}: {name} is about login, rights or TLS, and this server would run without it. Remove it, or set an option of \
                 docs/zookeeper/security.md in its place: in the configuration file, or as -Dzookeeper.OPTION on the command line"
            ));
        } else if !setup.config.ignored.contains(name) {
            setup.config.ignored.push(name.clone());
        }
    }
    Ok(())
}

fn protects(Setting { name, value, .. }: &Setting) -> bool {
    let has = |name: &str, parts: &str| parts.split(' ').any(|part| name.contains(part));
    let plain = LOOKALIKES
        .iter()
        .fold(name.to_ascii_lowercase(), |name, word| {
            name.replace(word, " ")
        });
    let without_effect: &[&str] = match has(&plain, "allow skip disable") {
        true => &["", "true", "yes", "1"],
        false => &["", "false", "no", "none", "off", "0"],
    };
    let letters = letters(name);
    (has(&plain, PROTECTIONS) || osa_distance(&letters, "secureclientport") <= 2)
        && !without_effect.contains(&&*value.trim().to_ascii_lowercase())
        && !HARMLESS.iter().any(|parts| has(&letters, parts))
}

/// Whether an option is a detail of something that is off, so that ZooKeeper would not use it either.
fn is_dormant(name: &str, found: &Found, setup: &Setup) -> bool {
    let name = name.to_ascii_lowercase();
    let is_detail = |prefix| {
        let details = "keystore. truststore. clientauth ciphersuites enabledprotocols crl ocsp hostnamever clienthostnamever";
        name.strip_prefix(prefix)
            .is_some_and(|rest| details.split(' ').any(|one| rest.starts_with(one)))
    };
    let is_decided =
        found.options.get("enforce.auth.enabled").is_some() || setup.settings.auth.requires_sasl();
    is_detail("ssl.") && !setup.has_client_tls()
        || is_detail("ssl.quorum.") && setup.config.peer_tls.is_none()
        || name.starts_with("jdk.tls.")
            && !setup.has_client_tls()
            && setup.config.peer_tls.is_none()
            && setup.settings.admin.https.is_none()
        || name.starts_with("admin.") && setup.config.admin_addr.is_none()
        || name == "enforce.auth.schemes" && is_decided
}
