//! The settings that turn on a protection in ZooKeeper, in Java or in an image. If such a setting
//! has no effect here and its protection is off, the server does not start.
//!
//! The list follows ZooKeeper 3.9. `docs/zookeeper/security.md` names the protections that this
//! server lacks. A setting for one that it has is refused if it is only a variable of an image,
//! stands under a condition in a script, has one wrong letter or a wrong prefix, or is a switch
//! whose value is not understood. A detail of TLS, the audit, the metrics or the admin server
//! counts only while that feature is on.

use strsim::osa_distance;

use super::Setup;
use super::options::{Options, is_off, letters};
use crate::tls::Versions;

/// The remedy for a protection that this server has.
macro_rules! write_out {
    ($option:literal) => {
        concat!(
            "It has no effect in this place or spelling. Set ",
            $option,
            " in the configuration file (docs/zookeeper/security.md)"
        )
    };
}

const NO_JAVA: &str = "This server runs no classes of Java. Remove it";
const SHORT_LIVES: &str = "Remove it, and use certificates with a short life";
const REMOVE: &str = "This server does not support that. Remove it";
const LIMIT_TLS: &str = "Remove it, and set ssl.enabledProtocols or ssl.ciphersuites in the file";
/// A shorter name with one wrong letter is likely to be another name.
const MIN_MISSPELLED_LETTERS: usize = 7;
/// The letters of an option that is one letter away from a listed name.
const LOOKALIKE: &str = "metricsproviderhttpport";
/// rustls refuses shorter keys of RSA.
const MIN_RSA_BITS: u32 = 2048;

pub(super) struct Rule {
    /// The names of the settings, separated by spaces. A final `.` stands for any ending.
    pub(super) names: &'static str,
    pub(super) protection: &'static str,
    pub(super) remedy: &'static str,
    /// Whether a value, in lower case, asks for more than this server does.
    is_unmet: fn(&str, &Setup, &Options) -> bool,
}

pub(super) const RULES: &[Rule] = &[
    Rule {
        names: "sessionRequireClientSASLAuth",
        protection: "a required login",
        remedy: write_out!("sessionRequireClientSASLAuth=true"),
        is_unmet: |value, setup, _| is_on(value) && setup.settings.auth.required != ["sasl"],
    },
    Rule {
        names: "enforce.auth.enabled",
        protection: "a required login",
        remedy: write_out!("enforce.auth.enabled=true and enforce.auth.schemes"),
        is_unmet: |value, setup, _| is_on(value) && setup.settings.auth.required.is_empty(),
    },
    Rule {
        names: "java.security.auth.login.config login.config.url. ZOO_ENABLE_AUTH",
        protection: "logins with SASL",
        remedy: write_out!("java.security.auth.login.config"),
        is_unmet: |value, setup, _| is_on(value) && setup.settings.auth.jaas.is_none(),
    },
    Rule {
        names: "ALLOW_ANONYMOUS_LOGIN",
        protection: "logins with SASL",
        remedy: write_out!("java.security.auth.login.config"),
        is_unmet: |value, setup, _| !is_on(value) && setup.settings.auth.jaas.is_none(),
    },
    Rule {
        names: "skipACL",
        protection: "the check of access lists",
        remedy: write_out!("skipACL=no"),
        is_unmet: |value, setup, _| value != "yes" && setup.settings.auth.skips_acl,
    },
    Rule {
        names: "ensembleAuthName",
        protection: "the check of the ensemble's name",
        remedy: write_out!("ensembleAuthName"),
        is_unmet: |_, setup, _| {
            setup
                .settings
                .auth
                .ensembles
                .as_ref()
                .is_some_and(Vec::is_empty)
        },
    },
    Rule {
        names: "secureClientPort ZOO_TLS_CLIENT_ENABLE",
        protection: "TLS for clients",
        remedy: write_out!("secureClientPort"),
        is_unmet: |value, setup, _| is_on(value) && value != "-1" && !setup.has_client_tls(),
    },
    Rule {
        names: "ssl.clientAuth",
        protection: "certificates of clients",
        remedy: write_out!("ssl.clientAuth=need"),
        is_unmet: |value, setup, options| {
            let is_lax = |mode: &str| has_word("none want", mode);
            setup.has_client_tls()
                && !is_lax(value)
                && options.get("ssl.clientAuth").is_some_and(is_lax)
        },
    },
    Rule {
        names: "sslQuorum ZOO_TLS_QUORUM_ENABLE",
        protection: "TLS between the servers",
        remedy: write_out!("sslQuorum=true"),
        is_unmet: |value, _, options| is_on(value) && !has(options, "sslQuorum", "true"),
    },
    Rule {
        names: "ssl.quorum.hostnameVerification ssl.quorum.clientHostnameVerification",
        protection: "the verification of the servers' host names",
        remedy: write_out!("ssl.quorum.hostnameVerification=true"),
        is_unmet: |value, setup, _| {
            is_on(value)
                && setup.config.peer_tls.is_some()
                && setup.settings.tls.verified_hosts.is_none()
        },
    },
    Rule {
        names: "admin.forceHttps",
        protection: "TLS for the admin server",
        remedy: write_out!("admin.forceHttps=true"),
        is_unmet: |value, setup, _| {
            is_on(value)
                && setup.config.admin_addr.is_some()
                && !setup.settings.admin.is_https_forced
        },
    },
    Rule {
        names: "admin.needClientAuth",
        protection: "certificates of the admin server's clients",
        remedy: write_out!("admin.needClientAuth=true"),
        is_unmet: |value, setup, _| {
            let https = setup.settings.admin.https.as_ref();
            is_on(value) && https.is_some_and(|it| it.trust_store.is_none())
        },
    },
    Rule {
        names: "audit.enable",
        protection: "the audit log",
        remedy: write_out!("audit.enable=true"),
        is_unmet: |value, setup, _| is_on(value) && !setup.settings.audits,
    },
    Rule {
        names: "quorum.auth.serverRequireSasl quorum.auth.learnerRequireSasl ZOO_ENABLE_QUORUM_AUTH",
        protection: "logins with SASL between the servers",
        remedy: "Remove it, and set sslQuorum=true",
        is_unmet: |value, _, _| is_on(value),
    },
    Rule {
        names: "ssl.crl ssl.ocsp com.sun.net.ssl.checkRevocation",
        protection: "the refusal of revoked certificates",
        remedy: SHORT_LIVES,
        is_unmet: |value, setup, _| is_on(value) && setup.has_client_tls(),
    },
    Rule {
        names: "ssl.quorum.crl ssl.quorum.ocsp com.sun.net.ssl.checkRevocation",
        protection: "the refusal of revoked certificates",
        remedy: SHORT_LIVES,
        is_unmet: |value, setup, _| is_on(value) && uses_quorum_stores(setup),
    },
    Rule {
        names: "ssl.clientHostnameVerification",
        protection: "the verification of the clients' host names",
        remedy: REMOVE,
        is_unmet: |value, setup, options| {
            is_on(value)
                && setup.has_client_tls()
                && !has(options, "ssl.hostnameVerification", "false")
        },
    },
    Rule {
        names: "ssl.enabledProtocols jdk.tls.server.protocols",
        protection: "TLS 1.3 alone",
        remedy: LIMIT_TLS,
        is_unmet: |value, setup, options| {
            let is_decided = setup.settings.tls.versions == Versions::Only13
                || options.get("ssl.enabledProtocols").is_some();
            let is_strict = value == "tlsv1.3" || value.contains(super::script::UNKNOWN);
            is_strict && setup.has_client_tls() && !is_decided
        },
    },
    Rule {
        names: "ssl.ciphersuites jdk.tls.server.cipherSuites",
        protection: "a restriction of the cipher suites",
        remedy: LIMIT_TLS,
        is_unmet: |_, setup, _| setup.has_client_tls() && setup.settings.tls.suites.0.is_empty(),
    },
    Rule {
        names: "jdk.tls.disabledAlgorithms jdk.certpath.disabledAlgorithms",
        protection: "a ban of algorithms that this server accepts",
        remedy: LIMIT_TLS,
        is_unmet: |value, setup, _| {
            (setup.has_client_tls() || uses_quorum_stores(setup))
                && value.split(',').any(bans_own_algorithm)
        },
    },
    Rule {
        names: "metricsProvider.httpsPort",
        protection: "TLS for the metrics",
        remedy: REMOVE,
        is_unmet: |value, setup, _| value != "-1" && setup.config.metrics_addr.is_some(),
    },
    Rule {
        names: "authProvider.",
        protection: "a custom check of logins",
        remedy: NO_JAVA,
        is_unmet: |value, _, _| {
            let scheme = value.strip_prefix(super::security::PROVIDERS);
            let scheme = scheme.and_then(|it| it.strip_suffix("authenticationprovider"));
            !scheme.is_some_and(|it| has_word("sasl x509 digest ip", it))
        },
    },
    Rule {
        names: "ssl.authProvider ssl.context.supplier.class",
        protection: "a custom check of certificates",
        remedy: NO_JAVA,
        is_unmet: |value, setup, _| value != "x509" && setup.has_client_tls(),
    },
    Rule {
        names: "ssl.quorum.context.supplier.class",
        protection: "a custom check of certificates",
        remedy: NO_JAVA,
        is_unmet: |_, setup, _| setup.config.peer_tls.is_some(),
    },
    Rule {
        names: "audit.impl.class",
        protection: "a custom audit log",
        remedy: NO_JAVA,
        is_unmet: |value, setup, _| {
            setup.settings.audits && !value.starts_with("org.apache.zookeeper.audit.")
        },
    },
    Rule {
        names: "DigestAuthenticationProvider.digestAlg",
        protection: "another hash of passwords than SHA1",
        remedy: "Remove it, and set the access lists again",
        is_unmet: |value, _, _| !has_word("sha sha1 sha-1", value),
    },
    Rule {
        names: "DigestAuthenticationProvider.enabled",
        protection: "a ban of the scheme digest",
        remedy: "Remove it; enforce.auth.schemes demands another one",
        is_unmet: |value, _, _| value != "true",
    },
    Rule {
        names: "IPAuthenticationProvider.usexforwardedfor",
        protection: "the check of addresses behind a proxy of the admin server",
        remedy: REMOVE,
        is_unmet: |value, setup, _| is_on(value) && setup.config.admin_addr.is_some(),
    },
];

impl Rule {
    /// Whether a setting without an effect leaves this protection off. `options` are the effective
    /// ones.
    pub(super) fn refuses(
        &self,
        name: &str,
        value: &str,
        setup: &Setup,
        options: &Options,
    ) -> bool {
        let name = letters(name);
        let is_named = self.names.split(' ').any(|listed| {
            let own = letters(super::images::option_of(listed));
            let tolerance = usize::from(own.len() >= MIN_MISSPELLED_LETTERS && name != LOOKALIKE);
            listed.ends_with('.') && name.starts_with(&own)
                || osa_distance(&name, &own) <= tolerance
        });
        let value = value.trim().to_ascii_lowercase();
        is_named && !value.is_empty() && (self.is_unmet)(&value, setup, options)
    }
}

/// A value that is not understood is not off.
fn is_on(value: &str) -> bool {
    !is_off(value)
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it.eq_ignore_ascii_case(word))
}

fn has(options: &Options, key: &str, value: &str) -> bool {
    options
        .get(key)
        .is_some_and(|it| it.eq_ignore_ascii_case(value))
}

fn uses_quorum_stores(setup: &Setup) -> bool {
    setup.config.peer_tls.is_some() || setup.settings.admin.https.is_some()
}

/// Whether an item of Java's disabled algorithms concerns rustls, which lacks the usual ones.
fn bans_own_algorithm(item: &str) -> bool {
    let item = item.replace(' ', "");
    if let Some(bits) = item.strip_prefix("rsakeysize<") {
        return !bits.parse().is_ok_and(|bits: u32| bits <= MIN_RSA_BITS);
    }
    let has_other_exchange = item.contains("_with_") && !item.contains("ecdhe");
    has_word("tlsv1.2 tlsv1.3 rsa ec ecdsa ecdhe sha256", &item)
        || (item.contains("gcm") || item.contains("chacha")) && !has_other_exchange
}
