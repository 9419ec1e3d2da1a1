//! Reads the options for TLS and for logins.

use common::text;
use net::TlsMode;

use super::options::Options;
use super::{PeerTls, Setup, VerifiedHosts};
use crate::auth;
use crate::tls::{KeyStore, Protection, Suites, Tls, Versions};

pub(super) const PROVIDERS: &str = "org.apache.zookeeper.server.auth.";
const PEER_KEYS: &str = "ssl.quorum.keyStore.location";
const SCHEMES: [&str; 4] = ["sasl", "digest", "x509", "ip"];

pub(super) fn take(options: &mut Options, setup: &mut Setup) -> Result<(), String> {
    take_for_clients(options, setup)?;
    let has_peer_keys = options.get(PEER_KEYS).is_some();
    take_for_peers(options, setup)?;
    if has_peer_keys && setup.config.peer_tls.is_none() && setup.settings.admin.https.is_none() {
        setup.config.ignored.push(PEER_KEYS.into());
    }
    setup.settings.auth = logins(options)?;
    // ZooKeeper takes only `yes` for on, and files with `true` rely on their access lists.
    match options
        .take_or("skipACL", "no")
        .to_ascii_lowercase()
        .as_str()
    {
        "yes" => setup.settings.auth.skips_acl = true,
        "no" | "false" => {}
        other => {
            let remark = format!("skipACL={other} (only `yes` turns it on)");
            setup.config.ignored.push(remark);
        }
    }
    Ok(())
}

/// The key store and the trust store below a prefix, as far as they are named. An error counts
/// only if its store is used.
struct Stores {
    prefix: &'static str,
    keys: Result<Option<KeyStore>, String>,
    trusted: Result<Option<KeyStore>, String>,
}

impl Stores {
    fn take(options: &mut Options, prefix: &'static str) -> Self {
        Self {
            prefix,
            keys: key_store(options, &format!("{prefix}.keyStore")),
            trusted: key_store(options, &format!("{prefix}.trustStore")),
        }
    }

    /// Without keys, a unified port of ZooKeeper serves only plain text.
    fn has_keys(&self) -> bool {
        self.keys != Ok(None)
    }

    /// For the option `user`.
    fn protection(&self, user: &str, verifies: bool) -> Result<Protection, String> {
        let need = |store: &Result<Option<KeyStore>, String>, name| {
            store
                .clone()?
                .ok_or_else(|| format!("{user}: {}.{name}.location is missing", self.prefix))
        };
        Ok(Protection {
            key_store: need(&self.keys, "keyStore")?,
            trust_store: verifies
                .then(|| need(&self.trusted, "trustStore"))
                .transpose()?,
            ..Protection::default()
        })
    }
}

fn key_store(options: &mut Options, name: &str) -> Result<Option<KeyStore>, String> {
    let path = options.take(&format!("{name}.location"));
    let mut password = options.take_or(&format!("{name}.password"), "");
    let password_file = options.take(&format!("{name}.passwordPath"));
    let format = options.take_or(&format!("{name}.type"), "");
    let Some(path) = path.filter(|path| !path.is_empty()) else {
        return Ok(None);
    };
    if !["", "JKS", "PEM", "PKCS12"].contains(&&*format.to_ascii_uppercase()) {
        return Err(format!(
            "{name}.type: {format:?} is none of JKS, PEM and PKCS12. Convert the store with keytool -importkeystore"
        ));
    }
    if let Some(file) = password_file.filter(|file| !file.is_empty()) {
        let text = text::read(file.as_ref());
        let text = text.map_err(|error| format!("{name}.passwordPath: {file}: {error}"))?;
        for (number, line) in (1..).zip(text.lines()) {
            let checked = text::check_line(number, line);
            checked.map_err(|why| format!("{name}.passwordPath: {file}, {why}"))?;
        }
        password = text.trim_end_matches('\n').to_owned();
    }
    Ok(Some(KeyStore {
        path: path.into(),
        password,
    }))
}

fn take_for_clients(options: &mut Options, setup: &mut Setup) -> Result<(), String> {
    let addr = options.addr("secureClientPort", "secureClientPortAddress", None)?;
    let has_keys = options
        .get("ssl.keyStore.location")
        .is_some_and(|it| !it.is_empty());
    let is_unified = has_keys && options.is_on("client.portUnification")?;
    if addr.is_none() && !is_unified {
        return Ok(());
    }
    let (stores, settings) = (Stores::take(options, "ssl"), &mut setup.settings.tls);
    let (verifies, is_optional) = match options
        .take_or("ssl.clientAuth", "need")
        .to_ascii_lowercase()
        .as_str()
    {
        "need" => (true, false),
        "want" => (true, true),
        "none" => (false, false),
        other => {
            return Err(format!(
                "ssl.clientAuth: {other:?} is none of need, want and none"
            ));
        }
    };
    (settings.is_certificate_optional, settings.versions) = (is_optional, versions(options)?);
    settings.suites = suites(options, settings.versions)?;
    if is_unified {
        settings.unified = Some(Protection {
            is_certificate_optional: is_optional,
            versions: settings.versions,
            suites: settings.suites.clone(),
            ..stores.protection("client.portUnification", verifies)?
        });
    }
    if let Some(addr) = addr {
        let Protection {
            key_store,
            trust_store,
            ..
        } = stores.protection("secureClientPort", verifies)?;
        setup.config.tls = Some(Tls {
            addr,
            key_store,
            trust_store,
        });
    }
    Ok(())
}

fn versions(options: &mut Options) -> Result<Versions, String> {
    let Some(names) = options
        .list("ssl.enabledProtocols")
        .filter(|names| !names.is_empty())
    else {
        let is_only_13 =
            options.take_if("ssl.protocol", |name| name.eq_ignore_ascii_case("TLSv1.3"));
        return Ok(if is_only_13 {
            Versions::Only13
        } else {
            Versions::Both
        });
    };
    let has = |version: &str| names.iter().any(|name| name.eq_ignore_ascii_case(version));
    match (has("TLSv1.2"), has("TLSv1.3")) {
        (true, true) => Ok(Versions::Both),
        (true, false) => Ok(Versions::Only12),
        (false, true) => Ok(Versions::Only13),
        // The server is stricter than these versions.
        (false, false) if has("TLSv1") || has("TLSv1.1") => {
            options.set("ssl.enabledProtocols", &names.join(","));
            Ok(Versions::Both)
        }
        (false, false) => Err(
            "ssl.enabledProtocols: this server has only TLSv1.2 and TLSv1.3; name one of them"
                .into(),
        ),
    }
}

fn suites(options: &mut Options, versions: Versions) -> Result<Suites, String> {
    let key = "ssl.ciphersuites";
    let suites = Suites(options.list(key).unwrap_or_default());
    let example = match versions {
        Versions::Only12 => "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        _ => "TLS_AES_256_GCM_SHA384",
    };
    if suites.fit(versions) {
        Ok(suites)
    } else {
        Err(format!(
            "{key}: this server can use none of them there. Add one such as {example}"
        ))
    }
}

/// As in ZooKeeper, the admin server uses these stores too.
fn take_for_peers(options: &mut Options, setup: &mut Setup) -> Result<(), String> {
    let stores = Stores::take(options, "ssl.quorum");
    let (is_on, is_unified) = (
        options.is_on("sslQuorum")?,
        stores.has_keys() && options.is_on("portUnification")?,
    );
    if is_on || is_unified {
        let protection = stores.protection(
            if is_on {
                "sslQuorum"
            } else {
                "portUnification"
            },
            true,
        )?;
        let (keys, trusted) = (
            protection.key_store,
            protection.trust_store.unwrap_or_default(),
        );
        setup.config.peer_tls = Some(PeerTls {
            keys: keys.path,
            authorities: trusted.path,
        });
        let mode = if is_on {
            TlsMode::Preferred
        } else {
            TlsMode::Allowed
        };
        let suites = Suites(options.list("ssl.quorum.ciphersuites").unwrap_or_default());
        if suites.fit(Versions::Only13) {
            setup.settings.tls.peer_suites = suites;
        } else {
            let remark = "ssl.quorum.ciphersuites (it names no suite of TLS 1.3, which peers use)";
            setup.config.ignored.push(remark.into());
        }
        setup.settings.tls.verified_hosts = verified_hosts(options)?;
        setup.settings.tls.peer_mode = is_unified.then_some(mode);
        setup.settings.tls.peer_passwords = [keys.password, trusted.password];
    }
    if setup.config.admin_addr.is_none() {
        return Ok(());
    }
    let admin = &mut setup.settings.admin;
    admin.is_https_forced = options.is_on("admin.forceHttps")?;
    let is_unified = stores.has_keys() && options.is_on("admin.portUnification")?;
    let verifies =
        (admin.is_https_forced || is_unified) && options.is_on("admin.needClientAuth")?;
    if admin.is_https_forced {
        admin.https = Some(stores.protection("admin.forceHttps", verifies)?);
    } else if is_unified {
        admin.https = Some(stores.protection("admin.portUnification", verifies)?);
    }
    Ok(())
}

/// Unlike in ZooKeeper the default is off, since releases have accepted certificates of any host.
fn verified_hosts(options: &mut Options) -> Result<Option<VerifiedHosts>, String> {
    let any = options.switch("ssl.quorum.hostnameVerification")?;
    let accepted = options.switch("ssl.quorum.clientHostnameVerification")?;
    let hosts = if accepted == Some(false) {
        VerifiedHosts::Dialed
    } else {
        VerifiedHosts::All
    };
    Ok((any.or(accepted) == Some(true)).then_some(hosts))
}

/// The file that a property names. Java takes a URL too, and a second `=` for "only this file".
pub(super) fn java_path(value: &str) -> String {
    let file = value.trim_start_matches('=');
    file.strip_prefix("file://")
        .or(file.strip_prefix("file:"))
        .map_or(file.to_owned(), |path| path.replace("%20", " "))
}

fn logins(options: &mut Options) -> Result<auth::Options, String> {
    let jaas = options.take("java.security.auth.login.config");
    let jaas = jaas.as_deref().map(java_path);
    let mut logins = auth::Options {
        jaas: jaas.filter(|file| !file.is_empty()).map(Into::into),
        section: options.take("sasl.serverconfig"),
        removes_host: options.flag("kerberos.removeHostFromPrincipal", false),
        removes_realm: options.flag("kerberos.removeRealmFromPrincipal", false),
        rules: options.take("security.auth_to_local"),
        super_password: options.take("SASLAuthenticationProvider.superPassword"),
        super_users: options.take("superUser").into_iter().collect(),
        keeps_failed: options.flag("allowSaslFailedClients", false),
        required: required_schemes(options)?,
        ..auth::Options::default()
    };
    if logins.super_password.as_deref() == Some("") {
        return Err(
            "SASLAuthenticationProvider.superPassword is empty, so anybody could log in as the user \
             super. Set a password, or remove the option"
                .into(),
        );
    }
    let more = options.take_prefixed("superUser.").into_iter();
    logins.super_users.extend(more.map(|(_, name)| name));
    for (key, class) in options.take_prefixed("authProvider.") {
        match class
            .strip_prefix(PROVIDERS)
            .and_then(|name| name.strip_suffix("AuthenticationProvider"))
        {
            Some("SASL") => logins.has_provider = true,
            Some("Ensemble") => {
                let names = options.list("ensembleAuthName").unwrap_or_default();
                logins.ensembles.get_or_insert(names);
            }
            Some("X509" | "Digest" | "IP") => {}
            _ => options.set(&key, &class),
        }
    }
    Ok(logins)
}

/// The schemes of which a client has to have an id. Empty: it needs none.
fn required_schemes(options: &mut Options) -> Result<Vec<String>, String> {
    let is_enforced = options.is_on("enforce.auth.enabled")?;
    if options.is_on("sessionRequireClientSASLAuth")? {
        return Ok(vec!["sasl".into()]);
    }
    if !is_enforced {
        return Ok(Vec::new());
    }
    let schemes = options.list("enforce.auth.schemes").unwrap_or_default();
    let schemes: Vec<String> = schemes
        .iter()
        .map(|scheme| scheme.to_ascii_lowercase())
        .collect();
    if !schemes.is_empty() && schemes.iter().all(|scheme| SCHEMES.contains(&&**scheme)) {
        Ok(schemes)
    } else {
        Err(format!(
            "enforce.auth.enabled: enforce.auth.schemes has to name some of {}",
            SCHEMES.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_has_neither_the_byte_order_mark_nor_the_line_end_of_its_file() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "\u{feff} sécret\r\n").expect("written");
        let mut options = Options::default();
        options.set("store.location", "a.jks");
        options.set("store.passwordPath", &file.path().display().to_string());
        let store = key_store(&mut options, "store").expect("valid");
        assert_eq!(store.expect("it has a location").password, " sécret");
    }
}
