//! Command line options of servers and tools with protected connections.

use std::path::PathBuf;

use clap::Args;

use crate::guard::Guard;
use crate::secrets::GuardError;
use crate::tls::TlsFiles;
use crate::tls_server::TlsServer;

/// Options for a [`Guard`].
#[derive(Clone, Debug, Args)]
pub struct GuardOptions {
    /// Accept only nodes and administrators with the same shared key: a file with a line of at
    /// least 32 characters, such as `openssl rand -hex 32` prints
    #[arg(long, value_name = "FILE", conflicts_with = "tls_cert")]
    key_file: Option<PathBuf>,
    /// Protect the connections between nodes and administrators with TLS: the certificate to
    /// present (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_key", requires = "tls_ca")]
    tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// The certificates of the authorities that have signed those of the others
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
}

impl GuardOptions {
    /// Reads the files. `cluster` is [`TlsFiles::cluster`].
    ///
    /// # Errors
    /// A file cannot be read or used.
    pub fn load(&self, cluster: Option<&str>) -> Result<Guard, GuardError> {
        match (&self.key_file, &self.tls_cert, &self.tls_key, &self.tls_ca) {
            (Some(file), ..) => Guard::shared_key(file),
            (None, Some(certificate), Some(key), Some(authorities)) => Guard::tls(TlsFiles {
                certificate: certificate.clone(),
                key: key.clone(),
                authorities: authorities.clone(),
                cluster: cluster.map(Into::into),
            }),
            _ => Ok(Guard::default()),
        }
    }
}

/// Options for a [`TlsServer`].
#[derive(Clone, Debug, Args)]
pub struct TlsServerOptions {
    /// Clients have to use TLS: the certificate that this server presents (PEM)
    #[arg(long, value_name = "FILE", requires = "client_tls_key")]
    client_tls_cert: Option<PathBuf>,
    /// The private key of --client-tls-cert
    #[arg(long, value_name = "FILE", requires = "client_tls_cert")]
    client_tls_key: Option<PathBuf>,
    /// Clients have to present a certificate of one of these authorities
    #[arg(long, value_name = "FILE", requires = "client_tls_cert")]
    client_tls_ca: Option<PathBuf>,
}

impl TlsServerOptions {
    /// Reads the files, if the options name some.
    ///
    /// # Errors
    /// A file cannot be read or used.
    pub fn load(&self) -> Result<Option<TlsServer>, GuardError> {
        let (Some(certificate), Some(key)) = (&self.client_tls_cert, &self.client_tls_key) else {
            return Ok(None);
        };
        TlsServer::load(certificate, key, self.client_tls_ca.as_deref()).map(Some)
    }
}
