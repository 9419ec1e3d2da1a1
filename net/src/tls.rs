//! TLS 1.3 on a connection. Both sides present a certificate of the same authorities.
//!
//! The certificate may also name the node: then no other node can pose as it. See
//! [`TlsFiles::cluster`].

use std::fmt;
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringraft_session::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Connection,
    DigitallySignedStruct, Error, RootCertStore, ServerConfig, ServerConnection, SignatureScheme,
    SupportedProtocolVersion,
};

use crate::body::RawSlice;
use crate::event::TlsProblem;
use crate::gather;
use crate::secrets::{self, GuardError};
use crate::tls_check::{self, Trust};

/// Rustls accepts no more in one write.
const MAX_PLAINTEXT_BYTES: usize = 64 << 10;

/// The files for TLS, all in PEM format.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The certificate of this node or client, followed by those between it and the authority.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The certificates of the authorities whose certificates are accepted.
    pub authorities: PathBuf,
    /// If set, a certificate is accepted only from the node that it names: `node-3.CLUSTER` among
    /// its alternative names (DNS) for node 3, and `admin.CLUSTER` for an administrator. A client
    /// of the port for clients needs no name. `None`: any certificate of the authorities is
    /// accepted from any node.
    pub cluster: Option<String>,
}

/// TLS as a program has configured it with rustls, for [`Guard::tls_with`](crate::Guard::tls_with).
#[derive(Clone, Debug)]
pub struct TlsConfigs {
    /// The TLS configuration for outbound connections. Its verifier gets no usable name of the
    /// other side.
    pub client: Arc<ClientConfig>,
    /// The TLS configuration for inbound connections. It has to require a client certificate.
    pub server: Arc<ServerConfig>,
    /// The certificates that both configurations present, in DER.
    pub certificates: Vec<Vec<u8>>,
    /// The certificate authorities that both configurations accept, in DER.
    pub authorities: Vec<Vec<u8>>,
}

/// The configuration for new TLS sessions.
#[derive(Debug)]
pub(crate) struct Tls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    /// The file of the certificate, and what it contained.
    file: PathBuf,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    cluster: Option<Arc<str>>,
    /// The program verifies certificates, and may accept some that rustls does not.
    has_own_verifier: bool,
}

impl Tls {
    /// `file`: that of the certificate.
    pub(crate) fn of(configs: TlsConfigs, file: &Path) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(configs.authorities.into_iter().map(Into::into));
        Self {
            client: configs.client,
            server: configs.server,
            file: file.into(),
            chain: configs.certificates.into_iter().map(Into::into).collect(),
            roots: Arc::new(roots),
            cluster: None,
            has_own_verifier: true,
        }
    }

    pub(crate) fn load(files: &TlsFiles) -> Result<Self, GuardError> {
        let unusable = |error: &dyn fmt::Display| GuardError::new(&files.certificate, error);
        if let Some(cluster) = &files.cluster {
            name_of(1, cluster).ok_or_else(|| {
                unusable(&format!(
                    "{cluster:?} cannot be a part of a name in a certificate"
                ))
            })?;
        }
        // Each file is read once, so that what is checked is what is used.
        let (chain, key) = (certificates(&files.certificate)?, private_key(&files.key)?);
        let roots = roots(&files.authorities)?;
        let identity = Identity {
            certificates: chain.clone(),
            key: key.clone_key(),
            authorities: Some(roots.clone()),
        };
        let server = identity
            .config(&[&TLS13])
            .map_err(|error| unusable(&error))?;
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = Arc::new(AnyOfTheAuthorities {
            roots: roots.clone(),
            provider: provider.clone(),
        });
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| unusable(&error))?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(chain.clone(), key)
            .map_err(|error| unusable(&error))?;
        client.enable_sni = false;
        Ok(Self {
            client: Arc::new(client),
            server,
            file: files.certificate.clone(),
            chain,
            roots,
            cluster: files.cluster.as_deref().map(Arc::from),
            has_own_verifier: false,
        })
    }

    /// Checks that peers would accept the certificate from this node.
    pub(crate) fn check(&self, node: u64) -> Result<(), GuardError> {
        let name = self
            .cluster
            .as_ref()
            .and_then(|cluster| name_of(node, cluster));
        let trust = tls_check::of_node(&self.chain, &self.roots, name.as_ref());
        let unusable = |problem| GuardError::new(&self.file, problem);
        match trust.map_err(unusable)? {
            Trust::Unsupported(problem) if !self.has_own_verifier => return Err(unusable(problem)),
            Trust::Trusted | Trust::Unsupported(_) => {}
            Trust::UnknownAuthority => {
                tracing::warn!(target: crate::event::LOG_TARGET, node, file = %self.file.display(), "certificate not signed by an authority of this node: peers with the same authorities refuse it");
            }
        }
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn configs(self) -> TlsConfigs {
        TlsConfigs {
            client: self.client,
            server: self.server,
            certificates: self.chain.iter().map(|der| der.to_vec()).collect(),
            authorities: Vec::new(),
        }
    }

    pub(crate) fn dial(&self) -> Session {
        let name = ServerName::try_from("ringraft").expect("a valid name, which is not sent");
        let connection = ClientConnection::new(self.client.clone(), name);
        let connection = connection.expect("the configuration was used to load the certificate");
        Session {
            partial_bytes: 0,
            sent_bytes: 0,
            plaintext: Vec::new(),
            connection: connection.into(),
            cluster: self.cluster.clone(),
        }
    }

    pub(crate) fn accept(&self) -> Session {
        Session::accept(self.server.clone(), self.cluster.clone())
    }
}

/// An accepting side's certificates and key, and the authorities that it trusts. Without
/// `authorities` the other side needs no certificate.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) authorities: Option<Arc<RootCertStore>>,
}

impl Identity {
    pub(crate) fn read(
        certificate: &Path,
        key: &Path,
        authorities: Option<&Path>,
    ) -> Result<Self, GuardError> {
        Ok(Self {
            certificates: certificates(certificate)?,
            key: private_key(key)?,
            authorities: authorities.map(roots).transpose()?,
        })
    }

    pub(crate) fn config(
        self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<Arc<ServerConfig>, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?;
        let builder = match self.authorities {
            None => builder.with_no_client_auth(),
            Some(roots) => {
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
                let verifier = verifier.build();
                let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let config = builder.with_single_cert(self.certificates, self.key)?;
        Ok(Arc::new(config))
    }
}

fn roots(path: &Path) -> Result<Arc<RootCertStore>, GuardError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(path)? {
        roots
            .add(authority)
            .map_err(|error| GuardError::new(path, error))?;
    }
    Ok(Arc::new(roots))
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, GuardError> {
    PrivateKeyDer::from_pem_slice(&secrets::read(path)?)
        .map_err(|error| GuardError::new(path, error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, GuardError> {
    let pem = secrets::read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let found = found.map_err(|error| GuardError::new(path, error))?;
    if found.is_empty() {
        Err(GuardError::new(path, "it contains no certificate"))
    } else {
        Ok(found)
    }
}

/// The name that the certificate of a node has; 0 stands for a client.
fn name_of(node: u64, cluster: &str) -> Option<ServerName<'static>> {
    let name = match node {
        0 => format!("admin.{cluster}"),
        node => format!("node-{node}.{cluster}"),
    };
    ServerName::try_from(name).ok()
}

/// Accepts every certificate of the authorities. Which node it may belong to is checked when the
/// node has said which one it is.
#[derive(Debug)]
struct AnyOfTheAuthorities {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AnyOfTheAuthorities {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("only TLS 1.3 is used".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

/// TLS on one connection, whose socket the caller keeps. The calls behave like those of the socket:
/// without blocking, or with.
#[derive(Debug)]
pub(crate) struct Session {
    /// The bytes that have arrived since a read last returned any.
    partial_bytes: usize,
    /// The bytes that the socket has accepted. The count wraps.
    sent_bytes: u32,
    /// The buffer of `write_raw`, which its first call allocates.
    plaintext: Vec<u8>,
    connection: Connection,
    cluster: Option<Arc<str>>,
}

/// The socket as rustls wants it.
struct Io<'a, S>(&'a S);

impl<'a, S> Read for Io<'a, S>
where
    &'a S: Read,
{
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.0.read(to)
    }
}

impl<S: AsFd> Write for Io<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        gather::write(self.0, &[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        gather::write(self.0, slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Session {
    pub(crate) fn accept(config: Arc<ServerConfig>, cluster: Option<Arc<str>>) -> Self {
        let connection = ServerConnection::new(config);
        let connection = connection.expect("the configuration was used to load the certificate");
        Self {
            partial_bytes: 0,
            sent_bytes: 0,
            plaintext: Vec::new(),
            connection: connection.into(),
            cluster,
        }
    }

    /// Reads decrypted bytes. 0: the other side has closed the connection. Frames say where they
    /// end, so it does not matter whether TLS was ended in order.
    pub(crate) fn read<S: AsFd>(&mut self, socket: &S, to: &mut [u8]) -> io::Result<usize>
    where
        for<'a> &'a S: Read,
    {
        loop {
            match self.connection.reader().read(to) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                read => {
                    self.partial_bytes = 0;
                    return read;
                }
            }
            // The other side may be waiting for this.
            match self.flush(socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                flushed => flushed?,
            }
            match self.connection.read_tls(&mut Io(socket))? {
                0 => return Ok(0),
                count => self.partial_bytes = self.partial_bytes.saturating_add(count),
            }
            if let Err(error) = self.connection.process_new_packets() {
                let _ = self.flush(socket); // Tells the other side why.
                return Err(io::Error::other(problem_of(&error)));
            }
        }
    }

    /// Encrypts some of the bytes, and writes what the socket accepts.
    pub(crate) fn write<S: AsFd>(
        &mut self,
        socket: &S,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        match self.flush(socket) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            flushed => flushed?,
        }
        let count = self.connection.writer().write_vectored(slices)?;
        match self.flush(socket) {
            // The bytes were accepted; `has_unsent` tells that some still have to be written.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && count > 0 => Ok(count),
            Ok(()) if count == 0 => Err(io::ErrorKind::WouldBlock.into()),
            flushed => flushed.map(|()| count),
        }
    }

    /// Like [`Session::write`], for bytes that may change meanwhile. Rustls takes references, so it
    /// gets a copy.
    pub(crate) fn write_raw<S: AsFd>(
        &mut self,
        socket: &S,
        slices: &[RawSlice<'_>],
    ) -> io::Result<usize> {
        let mut plaintext = std::mem::take(&mut self.plaintext);
        if plaintext.is_empty() {
            plaintext = vec![0; MAX_PLAINTEXT_BYTES];
        }
        let mut len = 0;
        for slice in slices {
            len += slice.copy_to(&mut plaintext[len..]);
        }
        let written = self.write(socket, &[IoSlice::new(&plaintext[..len])]);
        self.plaintext = plaintext;
        written
    }

    /// Writes all encrypted bytes.
    pub(crate) fn flush<S: AsFd>(&mut self, socket: &S) -> io::Result<()> {
        while self.connection.wants_write() {
            let count = self.connection.write_tls(&mut Io(socket))?;
            self.sent_bytes = self.sent_bytes.wrapping_add(count as u32);
        }
        Ok(())
    }

    pub(crate) fn partial_bytes(&self) -> usize {
        self.partial_bytes
    }

    pub(crate) fn sent_bytes(&self) -> u32 {
        self.sent_bytes
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.connection.wants_write()
    }

    /// The certificate of the other side, if it has presented one, in DER.
    pub(crate) fn certificate(&self) -> Option<&[u8]> {
        let certificates = self.connection.peer_certificates()?;
        certificates.first().map(|certificate| &**certificate)
    }

    /// Whether the other side's certificate may be that of this node. `NodeId::NONE` stands for a
    /// client.
    pub(crate) fn is_named(&self, node: NodeId) -> bool {
        let Some(cluster) = &self.cluster else {
            return true;
        };
        let certificate = self.connection.peer_certificates();
        let certificate = certificate.and_then(<[_]>::first);
        let certificate = certificate.and_then(|found| ParsedCertificate::try_from(found).ok());
        let valid = certificate.zip(name_of(node.to_u64(), cluster));
        valid.is_some_and(|(found, name)| verify_server_name(&found, &name).is_ok())
    }
}

impl TlsProblem {
    /// The problem that an error of a [`Stream`](crate::Stream), or of another stream on rustls,
    /// stands for. `None`: TLS is not its cause.
    pub fn of(error: &io::Error) -> Option<Self> {
        let cause = error.get_ref()?;
        let known = cause.downcast_ref().copied();
        known.or_else(|| cause.downcast_ref().map(problem_of))
    }
}

fn problem_of(error: &Error) -> TlsProblem {
    use CertificateError as Certificate;
    match error {
        Error::InvalidCertificate(Certificate::Expired | Certificate::ExpiredContext { .. }) => {
            TlsProblem::Expired
        }
        Error::InvalidCertificate(
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. },
        ) => TlsProblem::NotValidYet,
        Error::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature) => {
            TlsProblem::UnknownAuthority
        }
        Error::InvalidCertificate(_) => TlsProblem::BadCertificate,
        Error::NoCertificatesPresented => TlsProblem::NoCertificate,
        Error::InvalidMessage(_) => TlsProblem::NotTls,
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => TlsProblem::ExpiredHere,
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                TlsProblem::UnknownAuthorityHere
            }
            _ => TlsProblem::RefusedHere,
        },
        _ => TlsProblem::Other,
    }
}
