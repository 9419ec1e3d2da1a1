//! Compares a host with the names in a certificate, by ZooKeeper's rules (RFC 2818, section 3.1).
//!
//! The rules of rustls are narrower: it ignores the common name, which is the only name in a
//! certificate that `keytool` makes by default.
//!
//! Alternative names count, with wildcards, or the common name if there are none.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;

/// Whether a certificate in DER is valid for a host name or an IP address.
pub(crate) fn matches(certificate: &[u8], host: &str) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(certificate) else {
        return false;
    };
    let Ok(extension) = certificate.subject_alternative_name() else {
        return false;
    };
    let octets = host.parse().ok().map(|ip| match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    });
    let alternatives = extension.iter().flat_map(|it| &it.value.general_names);
    let outcomes = alternatives.filter_map(|name| match name {
        GeneralName::DNSName(pattern) => Some(octets.is_none() && fits(pattern, host)),
        GeneralName::IPAddress(ip) => Some(octets.as_deref() == Some(*ip)),
        _ => None,
    });
    outcomes
        .reduce(|one, other| one || other)
        .unwrap_or_else(|| {
            let common_name = certificate.subject().iter_common_name().last();
            common_name.is_some_and(|name| name.as_str().is_ok_and(|name| fits(name, host)))
        })
}

/// A `*` stands for a label, or for a part of one.
fn fits(pattern: &str, host: &str) -> bool {
    let [pattern, host] = [pattern, host].map(|it| it.trim_end_matches('.').to_ascii_lowercase());
    let Some((before, after)) = pattern.split_once('*') else {
        return pattern == host;
    };
    let middle = host
        .strip_prefix(before)
        .and_then(|it| it.strip_suffix(after));
    middle.is_some_and(|middle| !middle.contains('.'))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    #[test]
    fn the_common_name_counts_only_without_alternative_names() {
        let key = KeyPair::generate().expect("a key");
        for (alternatives, right, wrong) in [
            ("", "Common.test", "other.test"),
            ("a.test b.test", "b.test.", "common.test"),
            ("*.zk.test", "a.zk.test", "a.b.zk.test"),
            ("zk-*.test", "zk-0.test", "web-0.test"),
            ("127.0.0.1 ::1", "0:0::1", "127.0.0.2"),
            ("*.0.0.1 127.0.0.2", "127.0.0.2", "127.0.0.1"),
        ] {
            let names = Vec::from_iter(alternatives.split_whitespace().map(String::from));
            let mut params = CertificateParams::new(names).expect("valid names");
            params
                .distinguished_name
                .push(DnType::CommonName, "common.test");
            let certificate = params.self_signed(&key).expect("a certificate");
            let found = [right, wrong].map(|host| super::matches(certificate.der(), host));
            assert_eq!(found, [true, false], "{alternatives}");
        }
    }
}
