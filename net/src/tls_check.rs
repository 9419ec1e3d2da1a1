//! Checks of the certificate that this side presents, at the start and before each reload.
//!
//! Connections outlive their certificates, so a bad one would show only at the next restart of a
//! peer. The checks are those that the other side makes: rustls verifies the certificate as if it
//! had come over a connection.

use std::sync::Arc;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};

/// The peers' expected decision on the certificate of a node, which both accepts and dials.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    Trusted,
    /// The node's own authorities have not signed it. The peers may have others.
    UnknownAuthority,
    /// rustls refuses certificates of its kind, for this reason.
    Unsupported(String),
}

/// Checks the certificate of a node: dates, key usage, and the `name` that it must have.
pub(crate) fn of_node(
    chain: &[CertificateDer<'_>],
    roots: &Arc<RootCertStore>,
    name: Option<&ServerName<'_>>,
) -> Result<Trust, String> {
    let mut trust = Trust::Trusted;
    for (verified, usage) in [
        (as_server(chain, roots), "serverAuth"),
        (as_client(chain, roots), "clientAuth"),
    ] {
        match verified {
            Ok(()) => {}
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => {
                trust = Trust::UnknownAuthority;
            }
            Err(error) => {
                let unsupported = Trust::Unsupported(format!(
                    "peers would refuse the certificate ({error}). A node needs one of X.509 version 3 with \
                     basicConstraints=CA:FALSE"
                ));
                return dates_or_usage(&error, usage).map_or(Ok(unsupported), Err);
            }
        }
    }
    let is_named = |name| {
        split(chain)
            .and_then(|(own, _)| verify_server_name(&ParsedCertificate::try_from(own)?, name))
            .is_ok()
    };
    match name.filter(|name| !is_named(name)) {
        Some(name) => Err(format!(
            "the certificate is not for this node. Use one with subjectAltName=DNS:{}",
            name.to_str()
        )),
        None => Ok(trust),
    }
}

/// Checks the certificate of a port for clients: dates and key usage. Only the clients know which
/// authorities and names they accept.
pub(crate) fn of_server(chain: &[CertificateDer<'_>]) -> Result<(), String> {
    // Dates and usage are verified before the search for an authority, which always fails here.
    let error = as_server(chain, &RootCertStore::empty()).err();
    error
        .and_then(|error| dates_or_usage(&error, "serverAuth"))
        .map_or(Ok(()), Err)
}

fn as_server(chain: &[CertificateDer<'_>], roots: &RootCertStore) -> Result<(), Error> {
    let (own, intermediates) = split(chain)?;
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let own = ParsedCertificate::try_from(own)?;
    verify_server_cert_signed_by_trust_anchor(
        &own,
        roots,
        intermediates,
        UnixTime::now(),
        algorithms.all,
    )
}

fn as_client(chain: &[CertificateDer<'_>], roots: &Arc<RootCertStore>) -> Result<(), Error> {
    let (own, intermediates) = split(chain)?;
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider).build();
    let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
    verifier
        .verify_client_cert(own, intermediates, UnixTime::now())
        .map(drop)
}

fn split<T>(chain: &[T]) -> Result<(&T, &[T]), Error> {
    chain.split_first().ok_or(Error::NoCertificatesPresented)
}

/// Describes the problem and its remedy, if the error is about the dates or the key usage.
fn dates_or_usage(error: &Error, usage: &str) -> Option<String> {
    let Error::InvalidCertificate(error) = error else {
        return None;
    };
    let dates = |what: String| {
        format!(
            "the certificate, or one after it in the chain, {what}. Replace it, or correct this machine's clock"
        )
    };
    Some(match error {
        CertificateError::ExpiredContext { time, not_after } => {
            dates(format!("expired {} ago", between(*not_after, *time)))
        }
        CertificateError::NotValidYetContext { time, not_before } => dates(format!(
            "is not valid for another {}",
            between(*time, *not_before)
        )),
        CertificateError::Expired => dates("has expired".into()),
        CertificateError::NotValidYet => dates("is not valid yet".into()),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!(
                "the extendedKeyUsage of the certificate lacks {usage}. Use one that has it, or one without an extendedKeyUsage"
            )
        }
        _ => return None,
    })
}

fn between(earlier: UnixTime, later: UnixTime) -> String {
    match later.as_secs().saturating_sub(earlier.as_secs()) {
        seconds @ ..7_200 => format!("{seconds} s"),
        seconds @ ..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
