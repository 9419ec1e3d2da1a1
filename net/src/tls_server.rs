//! TLS for a server's other ports, which carry no connections between nodes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use mio::net::TcpStream;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::version::{TLS12, TLS13};
use rustls::{Error, RootCertStore, ServerConfig, SupportedProtocolVersion};

use crate::secrets::GuardError;
use crate::stream::Stream;
use crate::tls::{Identity, Session};
use crate::tls_check;

/// The versions that clients may speak: many of those that are in use speak no other than 1.2.
const VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

/// TLS 1.3 and 1.2 for a server whose clients are no nodes. Clones share the certificate.
#[derive(Clone, Debug)]
pub struct TlsServer(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// `None`: the certificate came from no file.
    files: Option<Files>,
    loaded: RwLock<Loaded>,
}

#[derive(Clone, Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    /// The certificates that `config` presents, in DER.
    chain: Arc<[Vec<u8>]>,
}

#[derive(Debug)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    authorities: Option<PathBuf>,
}

impl Files {
    fn load(&self) -> Result<Loaded, GuardError> {
        let identity = Identity::read(&self.certificate, &self.key, self.authorities.as_deref())?;
        checked_config(identity).map_err(|problem| GuardError::new(&self.certificate, problem))
    }
}

fn checked_config(identity: Identity) -> Result<Loaded, String> {
    tls_check::of_server(&identity.certificates)?;
    let chain = identity
        .certificates
        .iter()
        .map(|der| der.to_vec())
        .collect();
    let config = identity
        .config(VERSIONS)
        .map_err(|error| error.to_string())?;
    Ok(Loaded { config, chain })
}

impl TlsServer {
    /// Presents this certificate (PEM, followed by those between it and the authority). With
    /// `authorities`, clients have to present one of theirs.
    ///
    /// # Errors
    /// A file cannot be read or used. The certificate has expired, is not valid yet, or its key
    /// usage is not that of a server.
    pub fn load(
        certificate: &Path,
        key: &Path,
        authorities: Option<&Path>,
    ) -> Result<Self, GuardError> {
        let files = Files {
            certificate: certificate.into(),
            key: key.into(),
            authorities: authorities.map(Into::into),
        };
        Ok(Self(Arc::new(Inner {
            loaded: RwLock::new(files.load()?),
            files: Some(files),
        })))
    }

    /// Creates a server from certificates in DER and a private key in PKCS #8, for example from a
    /// key store in another format.
    ///
    /// # Errors
    /// The certificate and the key cannot be used, as in [`load`](TlsServer::load), or do not
    /// belong together.
    pub fn from_der(
        certificates: Vec<Vec<u8>>,
        key: Vec<u8>,
        authorities: Option<Vec<Vec<u8>>>,
    ) -> Result<Self, GuardError> {
        let roots = |authorities: Vec<Vec<u8>>| {
            let mut roots = RootCertStore::empty();
            for authority in authorities {
                roots.add(authority.into())?;
            }
            Ok::<_, Error>(Arc::new(roots))
        };
        let identity = Identity {
            certificates: certificates.into_iter().map(Into::into).collect(),
            key: PrivatePkcs8KeyDer::from(key).into(),
            authorities: authorities
                .map(roots)
                .transpose()
                .map_err(GuardError::without_file)?,
        };
        let loaded = checked_config(identity).map_err(GuardError::without_file)?;
        Ok(Self(Arc::new(Inner {
            files: None,
            loaded: RwLock::new(loaded),
        })))
    }

    /// TLS as the program has configured it with rustls. `certificates`: those that `config`
    /// presents, in DER.
    ///
    /// # Errors
    /// The certificate has expired, is not valid yet, or its key usage is not that of a server.
    pub fn from_config(
        config: Arc<ServerConfig>,
        certificates: Vec<Vec<u8>>,
    ) -> Result<Self, GuardError> {
        let chain: Vec<_> = certificates.iter().map(|der| der[..].into()).collect();
        tls_check::of_server(&chain).map_err(GuardError::without_file)?;
        let chain = certificates.into();
        Ok(Self(Arc::new(Inner {
            files: None,
            loaded: RwLock::new(Loaded { config, chain }),
        })))
    }

    /// Reads the files again, for connections that begin from now on. Without files, nothing
    /// changes.
    ///
    /// # Errors
    /// As [`load`](TlsServer::load). The certificate stays as it was.
    pub fn reload(&self) -> Result<(), GuardError> {
        if let Some(files) = &self.0.files {
            self.set(files.load()?);
        }
        Ok(())
    }

    /// Takes over the certificate and the authorities of `other`, for connections that begin from
    /// now on. This is the reload of a server that was made by [`from_der`](TlsServer::from_der) or
    /// [`from_config`](TlsServer::from_config).
    pub fn replace(&self, other: &Self) {
        self.set(other.loaded());
    }

    /// The files that [`reload`](TlsServer::reload) reads.
    pub fn files(&self) -> Vec<PathBuf> {
        let files = self.0.files.iter();
        let files = files.flat_map(|of| {
            [&of.certificate, &of.key]
                .into_iter()
                .chain(&of.authorities)
        });
        files.cloned().collect()
    }

    /// The chain of certificates that new connections present, in DER.
    pub fn certificates(&self) -> Vec<Vec<u8>> {
        self.loaded().chain.to_vec()
    }

    /// Returns the configuration for the next connection, for servers that use rustls themselves.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.loaded().config
    }

    fn loaded(&self) -> Loaded {
        let loaded = self.0.loaded.read();
        loaded.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, loaded: Loaded) {
        let current = self.0.loaded.write();
        *current.unwrap_or_else(PoisonError::into_inner) = loaded;
    }

    /// Protects a connection that was accepted.
    pub fn accept(&self, socket: TcpStream) -> Stream {
        Stream::protected(socket, Session::accept(self.config(), None))
    }
}
