//! Verifies the certificate of the other side against a trust store.
//!
//! rustls does that. It does not support two kinds of certificates that Java accepts: those of
//! X.509 version 1, and that of an authority as a side's own, as `openssl req -x509` makes it. With
//! the feature `openssl`, OpenSSL verifies these. Names are compared later (`host_name.rs`).

use std::sync::Arc;

use common::clients::due;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use super::subject;

/// The role of the other side of a connection.
#[derive(Clone, Copy, Debug)]
enum Side {
    Client,
    Server,
}

#[derive(Debug)]
pub(super) struct Verifier {
    authorities: Vec<Vec<u8>>,
    roots: Arc<RootCertStore>,
    of_clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    is_optional: bool,
}

impl Verifier {
    /// `is_optional`: a client may present no certificate.
    pub(super) fn new(authorities: Vec<Vec<u8>>, is_optional: bool) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        (authorities.iter()).try_for_each(|der| roots.add(der[..].into()))?;
        let (roots, provider) = (Arc::new(roots), aws_lc_rs::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let of_clients =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.into());
        Ok(Self {
            of_clients: (of_clients.build()).map_err(|error| Error::General(error.to_string()))?,
            authorities,
            roots,
            algorithms,
            is_optional,
        })
    }

    pub(super) fn authorities(&self) -> &[Vec<u8>] {
        &self.authorities
    }

    /// Logs it if a server like this one cannot verify this chain.
    pub(super) fn warn_if_unsupported(&self, chain: &[Vec<u8>]) {
        let chain: Vec<CertificateDer<'_>> = chain.iter().map(|der| der[..].into()).collect();
        if let Some((own, intermediates)) = chain.split_first() {
            // The guard reports other errors.
            let _ = self.verify(Side::Client, own, intermediates, UnixTime::now());
        }
    }

    fn verify(
        &self,
        side: Side,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let verified = match side {
            Side::Client => (self.of_clients.verify_client_cert(own, intermediates, now)).map(drop),
            Side::Server => ParsedCertificate::try_from(own).and_then(|own| {
                let all = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(
                    &own,
                    &self.roots,
                    intermediates,
                    now,
                    all,
                )
            }),
        };
        let Some(kind) = verified.as_ref().err().and_then(unsupported_kind) else {
            return verified;
        };
        let Err(why) = verify_with_openssl(&self.authorities, side, own, intermediates) else {
            return Ok(());
        };
        if let Some(suppressed) = due("certificate") {
            let subject = subject::of(own).unwrap_or_default();
            tracing::warn!(
                subject,
                suppressed,
                "certificate refused: {kind}, and {why}"
            );
        }
        verified
    }

    /// The key of a certificate that rustls cannot parse.
    fn bare_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
        ParsedCertificate::try_from(certificate).err()?;
        subject::public_key(certificate).map(Into::into)
    }
}

fn unsupported_kind(error: &Error) -> Option<&'static str> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else {
        return None;
    };
    match other.0.downcast_ref()? {
        webpki::Error::UnsupportedCertVersion => Some("it is of X.509 version 1"),
        webpki::Error::CaUsedAsEndEntity => Some("it is that of an authority (CA:TRUE)"),
        _ => None,
    }
}

#[cfg(feature = "openssl")]
fn verify_with_openssl(
    authorities: &[Vec<u8>],
    side: Side,
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), String> {
    use openssl::x509::store::X509StoreBuilder;
    use openssl::x509::verify::{X509VerifyFlags, X509VerifyParam};
    use openssl::x509::{X509, X509PurposeId, X509StoreContext};

    let refusal = || {
        let (mut store, mut rules) = (X509StoreBuilder::new()?, X509VerifyParam::new()?);
        (authorities.iter()).try_for_each(|der| store.add_cert(X509::from_der(der)?))?;
        // Each certificate of the trust store is an anchor. Level 2 refuses SHA-1 and short keys,
        // as rustls does.
        rules.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
        rules.set_auth_level(2);
        rules.set_purpose(match side {
            Side::Client => X509PurposeId::SSL_CLIENT,
            Side::Server => X509PurposeId::SSL_SERVER,
        })?;
        store.set_param(&rules)?;
        let mut chain = openssl::stack::Stack::new()?;
        (intermediates.iter()).try_for_each(|der| chain.push(X509::from_der(der)?))?;
        X509StoreContext::new()?.init(&store.build(), &*X509::from_der(own)?, &chain, |context| {
            Ok((!context.verify_cert()?).then(|| context.error()))
        })
    };
    match refusal() {
        Ok(None) => Ok(()),
        Ok(Some(refusal)) => Err(format!("OpenSSL says: {refusal}")),
        Err(error) => Err(format!("OpenSSL says: {error}")),
    }
}

#[cfg(not(feature = "openssl"))]
fn verify_with_openssl(
    _: &[Vec<u8>],
    _: Side,
    _: &CertificateDer<'_>,
    _: &[CertificateDer<'_>],
) -> Result<(), String> {
    Err("this server was built without the feature `openssl`. Build it with that, or issue a certificate of version 3 with \
         basicConstraints=CA:FALSE"
        .into())
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.of_clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(Side::Client, own, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = Self::bare_key(certificate) else {
            return crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms);
        };
        let key = webpki::RawPublicKeyEntity::try_from(&key)
            .map_err(|_| CertificateError::BadEncoding)?;
        let of_scheme = self.algorithms.mapping.iter();
        let of_scheme = of_scheme.filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        if algorithms.any(|one| {
            key.verify_signature(*one, message, signed.signature())
                .is_ok()
        }) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.algorithms;
        match Self::bare_key(certificate) {
            None => crypto::verify_tls13_signature(message, certificate, signed, algorithms),
            Some(key) => {
                crypto::verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
            }
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(Side::Server, own, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
