//! TLS for clients, from the key stores that ZooKeeper's configuration names: PEM files, or those of Java's `keytool`.

mod jks;
pub(crate) mod subject;

use std::fs;
use std::path::{Path, PathBuf};

use common::secrets::Secrets;
use net::TlsServer;

/// A file with certificates, or with a key and its certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyStore {
    /// Where it is.
    pub path: PathBuf,
    /// Protects a key store of Java; without use for a PEM file.
    pub password: String,
}

/// What clients are served with (`secureClientPort` and `ssl.*`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The address for clients that use TLS, as `host:port`.
    pub addr: String,
    /// The certificate of this server, with its key.
    pub key_store: KeyStore,
    /// The authorities that certify clients. `None`: clients need no certificate (`ssl.clientAuth=none`).
    pub trust_store: Option<KeyStore>,
}

/// The content of a key store, in DER.
#[derive(Debug, Default, PartialEq, Eq)]
struct Content {
    /// A private key in PKCS #8, and the certificates from its own to that of an authority.
    key: Option<(Vec<u8>, Vec<Vec<u8>>)>,
    trusted: Vec<Vec<u8>>,
}

impl Tls {
    /// Loads the stores, and lets `secrets` load them again.
    pub(crate) fn load_into(&self, secrets: &mut Secrets) -> Result<TlsServer, String> {
        let stores = [&self.key_store].into_iter().chain(&self.trust_store);
        let files = stores.map(|store| store.path.clone()).collect();
        let server = self.load()?;
        let (tls, running) = (self.clone(), server.clone());
        secrets.add(files, move || tls.load().map(|new| running.replace(&new)));
        Ok(server)
    }

    pub(crate) fn load(&self) -> Result<TlsServer, String> {
        let (keys, trusted) = (&self.key_store, self.trust_store.as_ref());
        let stores = [Some(keys), trusted];
        let is_pem = |store: &KeyStore| has_extension(&store.path, "pem");
        if stores.into_iter().flatten().all(is_pem) {
            // One file has both the key and the certificates.
            let trusted = trusted.map(|store| &*store.path);
            let loaded = TlsServer::load(&keys.path, &keys.path, trusted);
            return loaded.map_err(|error| error.to_string());
        }
        let Some((key, certificates)) = keys.read()?.key else {
            return Err(format!("{}: it has no private key", keys.path.display()));
        };
        let trusted = trusted.map(|store| Ok::<_, String>(store.read()?.trusted));
        TlsServer::from_der(certificates, key, trusted.transpose()?)
            .map_err(|error| format!("{}: {error}", keys.path.display()))
    }
}

impl KeyStore {
    fn read(&self) -> Result<Content, String> {
        let wrong = |why: &dyn std::fmt::Display| format!("{}: {why}", self.path.display());
        let bytes = fs::read(&self.path).map_err(|error| wrong(&error))?;
        if !jks::is(&bytes) {
            return Err(wrong(
                &"it is no key store in the format JKS. Convert both stores to PEM files, with names that end with .pem: \
                  openssl pkcs12 -in STORE -nodes -out STORE.pem",
            ));
        }
        jks::read(&bytes, &self.password).map_err(|why| wrong(&why))
    }
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
}
