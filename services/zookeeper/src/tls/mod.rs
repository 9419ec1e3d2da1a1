//! TLS for clients and between servers, from the key stores that ZooKeeper's configuration names.

mod content;
pub(crate) mod host_name;
mod jks;
pub(crate) mod key_store;
mod pem;
pub(crate) mod subject;
mod verifier;

use std::path::PathBuf;
use std::sync::Arc;

use common::secrets::Secrets;
use net::{Guard, TlsConfigs, TlsMode, TlsServer};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

pub use self::key_store::KeyStore;
use self::verifier::Verifier;

/// The TLS options for clients (`secureClientPort` and `ssl.*`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The address for clients that use TLS, as `host:port`.
    pub addr: String,
    /// The certificate of this server, with its key.
    pub key_store: KeyStore,
    /// The authorities that certify clients. `None`: clients need no certificate
    /// (`ssl.clientAuth=none`).
    pub trust_store: Option<KeyStore>,
}

/// The versions of TLS that a port accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Versions {
    #[default]
    Both,
    Only12,
    Only13,
}

/// The TLS settings of a port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Protection {
    pub(crate) key_store: KeyStore,
    /// `None`: the other side is not asked for a certificate.
    pub(crate) trust_store: Option<KeyStore>,
    /// The other side may present no certificate. One that it does present has to be valid.
    pub(crate) is_certificate_optional: bool,
    pub(crate) versions: Versions,
    pub(crate) suites: Suites,
}

/// The cipher suites that a port accepts, by their standard names. Empty: all of rustls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Suites(pub(crate) Vec<String>);

impl Suites {
    /// Whether a handshake in one of these versions is possible.
    pub(crate) fn fit(&self, versions: Versions) -> bool {
        let builder = ServerConfig::builder_with_provider(self.provider());
        builder.with_protocol_versions(&versions.list()).is_ok()
    }

    fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites.retain(|suite| {
            let name = suite
                .suite()
                .as_str()
                .unwrap_or_default()
                .replace("TLS13_", "TLS_");
            self.0.is_empty() || self.0.iter().any(|one| one.eq_ignore_ascii_case(&name))
        });
        provider.into()
    }
}

impl Versions {
    fn list(self) -> Vec<&'static SupportedProtocolVersion> {
        match self {
            Self::Both => vec![&TLS13, &TLS12],
            Self::Only12 => vec![&TLS12],
            Self::Only13 => vec![&TLS13],
        }
    }
}

/// The keys and certificates that were read from the stores.
struct Loaded {
    key: Arc<SingleCertAndKey>,
    certificates: Vec<Vec<u8>>,
    verifier: Option<Arc<Verifier>>,
}

impl Protection {
    /// Loads the stores for a port for clients, and lets `secrets` load them again.
    pub(crate) fn load_into(&self, secrets: &mut Secrets) -> Result<TlsServer, String> {
        let server = self.server()?;
        let (own, running) = (self.clone(), server.clone());
        secrets.add(self.files(), move || {
            own.server().map(|new| running.replace(&new))
        });
        Ok(server)
    }

    /// Loads the stores for the connections between the servers.
    pub(crate) fn guard(self, mode: TlsMode) -> Result<Guard, String> {
        let guard = Guard::tls_with(self.files(), mode, move || self.for_peers());
        guard.map_err(|error| error.to_string())
    }

    fn files(&self) -> Vec<PathBuf> {
        let stores = [&self.key_store].into_iter().chain(&self.trust_store);
        stores.map(|store| store.path.clone()).collect()
    }

    fn server(&self) -> Result<TlsServer, String> {
        let loaded = self.load()?;
        let server = TlsServer::from_config(self.accepting(&loaded)?, loaded.certificates);
        server.map_err(|error| self.key_store.wrong(error))
    }

    fn for_peers(&self) -> Result<TlsConfigs, String> {
        let loaded = self.load()?;
        let verifier = loaded.verifier.clone();
        let verifier = verifier.ok_or("ssl.quorum.trustStore.location is missing")?;
        verifier.warn_if_unsupported(&loaded.certificates);
        let mut client = ClientConfig::builder_with_provider(self.suites.provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(loaded.key.clone());
        client.enable_sni = false;
        Ok(TlsConfigs {
            client: client.into(),
            server: self.accepting(&loaded)?,
            certificates: loaded.certificates,
            authorities: verifier.authorities().to_vec(),
        })
    }

    fn accepting(&self, loaded: &Loaded) -> Result<Arc<ServerConfig>, String> {
        let builder = ServerConfig::builder_with_provider(self.suites.provider())
            .with_protocol_versions(&self.versions.list())
            .map_err(|error| error.to_string())?;
        let builder = match &loaded.verifier {
            None => builder.with_no_client_auth(),
            Some(verifier) => builder.with_client_cert_verifier(verifier.clone()),
        };
        Ok(builder.with_cert_resolver(loaded.key.clone()).into())
    }

    fn load(&self) -> Result<Loaded, String> {
        let store = &self.key_store;
        let (key, certificates) = store.identity()?;
        let key = aws_lc_rs::sign::any_supported_type(&key).map_err(|error| store.wrong(error))?;
        // rustls compares the two only for certificates of version 3.
        let own = certificates
            .first()
            .and_then(|own| subject::public_key(own));
        let own = own.ok_or_else(|| store.wrong("it has no certificate for its key"))?;
        if key.public_key().is_some_and(|public| *public != *own) {
            return Err(store.wrong("its key does not belong to its first certificate"));
        }
        let verifier = self.trust_store.as_ref().map(|store| {
            let verifier = Verifier::new(store.authorities()?, self.is_certificate_optional);
            verifier.map(Arc::new).map_err(|error| store.wrong(error))
        });
        let chain = certificates.iter().cloned().map(Into::into).collect();
        Ok(Loaded {
            key: Arc::new(CertifiedKey::new(chain, key).into()),
            verifier: verifier.transpose()?,
            certificates,
        })
    }
}
