//! The options that this server cannot honour, and with which it does not start. Its README lists each of them.

use super::Setup;
use super::options::Options;

const ONE_VOTE: &str = "every server has one vote here. Remove it; an observer has none";
const NO_JAVA: &str = "this server runs no classes of Java. Remove it";
const NO_REVOCATION: &str = "this server does not check whether certificates are revoked. Remove it, and use certificates with a short life";
const NO_QUORUM_SASL: &str =
    "the servers do not use SASL with each other. Remove it, and set sslQuorum=true";

/// Switches that may not be on.
pub(super) const SWITCHES: [(&str, &str); 4] = [
    ("quorum.auth.enableSasl", NO_QUORUM_SASL),
    ("quorum.auth.serverRequireSasl", NO_QUORUM_SASL),
    ("quorum.auth.learnerRequireSasl", NO_QUORUM_SASL),
    (
        "IPAuthenticationProvider.usexforwardedfor",
        "the address of a client is always that of its connection. Remove it",
    ),
];
/// Options with the only values that they may have.
pub(super) const VALUES: [(&str, &[&str], &str); 8] = [
    ("oraclePath", &[""], ONE_VOTE),
    ("ssl.authProvider", &["x509"], NO_JAVA),
    ("ssl.context.supplier.class", &[""], NO_JAVA),
    ("ssl.quorum.context.supplier.class", &[""], NO_JAVA),
    (
        "audit.impl.class",
        &[
            "org.apache.zookeeper.audit.Slf4jAuditLogger",
            "org.apache.zookeeper.audit.Log4jAuditLogger",
        ],
        NO_JAVA,
    ),
    (
        "DigestAuthenticationProvider.digestAlg",
        &["SHA1", "SHA-1"],
        "the scheme digest always uses SHA1 here. Remove it, and set the access lists again",
    ),
    (
        "DigestAuthenticationProvider.enabled",
        &["true"],
        "the scheme digest cannot be turned off. Remove it; enforce.auth.schemes demands another one",
    ),
    (
        "letAnySaslUserDoX",
        &[""],
        "no name stands for all users of SASL here. Remove it, and name the users in the access lists",
    ),
];

pub(super) fn check(options: &mut Options, setup: &Setup) -> Result<(), String> {
    let has_tls = setup.has_client_tls();
    let has_peer_tls = setup.config.peer_tls.is_some() || setup.settings.admin.https.is_some();
    let revocation = [
        ("ssl.crl", has_tls),
        ("ssl.ocsp", has_tls),
        ("ssl.quorum.crl", has_peer_tls),
        ("ssl.quorum.ocsp", has_peer_tls),
    ];
    let revocation = revocation.into_iter().filter(|(_, is_used)| *is_used);
    for (key, why) in revocation
        .map(|(key, _)| (key, NO_REVOCATION))
        .chain(SWITCHES)
    {
        if options.is_on(key)? {
            return Err(format!("{key}: {why}"));
        }
    }
    for (key, allowed, why) in VALUES {
        let is_allowed = |value: &str| allowed.iter().any(|one| one.eq_ignore_ascii_case(value));
        if let Some(value) = options.take(key).filter(|value| !is_allowed(value)) {
            return Err(format!("{key}={value}: {why}"));
        }
    }
    // The providers that exist here are taken by now.
    for (prefix, why) in [
        ("group.", ONE_VOTE),
        ("weight.", ONE_VOTE),
        ("authProvider.", NO_JAVA),
    ] {
        if let Some((key, value)) = options.take_prefixed(prefix).first() {
            return Err(format!("{key}={value}: {why}"));
        }
    }
    Ok(())
}
