//! Files with keys and certificates: PEM, PKCS #12 and JKS. The content tells the format, since
//! Java's tools give any of them any name.

use std::fmt::Display;
use std::fs;
use std::path::PathBuf;

use p12_keystore::error::Error;
use p12_keystore::{KeyStore as Pkcs12, Pkcs12Archive, Pkcs12ImportPolicy};
use rustls::pki_types::PrivateKeyDer;

use super::content::{Content, WRONG_PASSWORD};
use super::{jks, pem};

/// The first bytes of a Java key store in the format JCEKS.
const JCEKS: [u8; 4] = [0xce; 4];

/// A file with certificates, or with a key and its certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyStore {
    /// Where it is.
    pub path: PathBuf,
    /// Protects the store, or the key in a PEM file.
    pub password: String,
}

impl KeyStore {
    /// The private key, and its certificates.
    pub(super) fn identity(&self) -> Result<(PrivateKeyDer<'static>, Vec<Vec<u8>>), String> {
        let found = self.read()?.key;
        let (key, chain) = found.ok_or_else(|| self.wrong("it has no private key"))?;
        Ok((key.try_into().map_err(|why| self.wrong(why))?, chain))
    }

    /// The trusted certificates. As in Java, the certificate of a key is among them.
    pub(super) fn authorities(&self) -> Result<Vec<Vec<u8>>, String> {
        let Content { key, mut trusted } = self.read()?;
        trusted.extend(key.and_then(|(_, chain)| chain.into_iter().next()));
        if trusted.is_empty() {
            Err(self.wrong("it contains no certificate"))
        } else {
            Ok(trusted)
        }
    }

    pub(super) fn wrong(&self, why: impl Display) -> String {
        format!("{}: {why}", self.path.display())
    }

    fn read(&self) -> Result<Content, String> {
        let bytes = fs::read(&self.path).map_err(|error| {
            self.wrong(format_args!(
                "the key store or trust store cannot be read: {error}"
            ))
        })?;
        decode(&bytes, &self.password).map_err(|why| match &*why {
            WRONG_PASSWORD if self.password.is_empty() => self
                .wrong("it needs a password. Set the store's option `password` or `passwordPath`"),
            _ => self.wrong(why),
        })
    }
}

pub(crate) fn decode(bytes: &[u8], password: &str) -> Result<Content, String> {
    if jks::is(bytes) {
        jks::read(bytes, password)
    } else if bytes.starts_with(&JCEKS) {
        Err("the format JCEKS is not supported. Convert it: keytool -importkeystore -srcstoretype JCEKS -deststoretype PKCS12".into())
    } else if pem::is(bytes) {
        pem::read(bytes, password)
    } else {
        pkcs12(bytes, password).map_err(|error| match error {
            Error::MacError(_) | Error::Pkcs5Error(_) | Error::UnpadError => WRONG_PASSWORD.into(),
            other => format!("it cannot be read as PEM, JKS or PKCS12: {other}"),
        })
    }
}

fn pkcs12(bytes: &[u8], password: &str) -> Result<Content, Error> {
    let archive = Pkcs12Archive::from_pkcs12(bytes, password)?;
    let mut content = Content::default();
    if !archive.keys.is_empty() {
        let store = Pkcs12::from_pkcs12(bytes, password, Pkcs12ImportPolicy::Strict)?;
        content.key = store.private_key_chain().map(|(_, entry)| {
            let chain = entry.certs().iter().map(|one| one.as_der().to_vec());
            (entry.key().as_der().to_vec(), chain.collect())
        });
    }
    // `openssl pkcs12 -nokeys` does not mark its certificates as trusted.
    let trusted = archive.certs.iter();
    let trusted = trusted.filter(|bag| bag.trusted || archive.keys.is_empty());
    content.trusted = trusted.map(|bag| bag.cert.as_der().to_vec()).collect();
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stores/");

    fn store(name: &str, password: &str) -> KeyStore {
        let (path, password) = (format!("{DIR}{name}").into(), password.into());
        KeyStore { path, password }
    }

    #[test]
    fn every_format_gives_the_same_key_and_certificates() {
        let expected = store("plain.pem", "").identity().expect("a key");
        assert_eq!(expected.1.len(), 2);
        for name in [
            "aes.pem",
            "3des.pem",
            "openssl.p12",
            "legacy.p12",
            "keytool.p12",
            "keytool.jks",
        ] {
            let (key, chain) = store(name, "secret").identity().expect(name);
            let public = |key| {
                let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(key).expect(name);
                key.public_key().map(|public| public.to_vec())
            };
            assert_eq!(
                (public(&key), &chain),
                (public(&expected.0), &expected.1),
                "{name}"
            );
            let error = store(name, "Secret").identity().expect_err(name);
            assert!(
                error.contains(name) && error.contains("password is wrong"),
                "{error}"
            );
        }
        let trusted = store("trust.p12", "secret");
        assert_eq!(trusted.authorities().as_deref(), Ok(&expected.1[1..]));
        assert!(
            trusted
                .identity()
                .is_err_and(|why| why.contains("no private key"))
        );
    }

    #[test]
    fn a_file_that_is_no_store_is_named() {
        for name in ["README.md", "missing.p12"] {
            let error = store(name, "").authorities().expect_err(name);
            assert!(error.contains(name), "{error}");
        }
    }
}
