//! Clients with TLS, and nodes for those with a certain certificate.

use std::cell::Cell;
use std::fs;
use std::net::TcpStream;
use std::sync::Arc;

use rcgen::{Certificate, DnType, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};
use test_support::authority::Authority;
use test_support::zookeeper::{CREATE, Client, GET, Packet, Session};

use crate::{Servers, path};

const WHO_AM_I: i32 = 107;
const NO_AUTH: i32 = -102;

/// A certificate for `localhost`, and its key. The name is that of its owner.
fn certify(authority: &Authority, name: &str) -> (Certificate, KeyPair) {
    authority.certify("localhost", |params| {
        params.distinguished_name.push(DnType::CommonName, name);
    })
}

fn connect(
    authority: &Authority,
    port: u16,
    name: Option<&str>,
    version: &'static SupportedProtocolVersion,
) -> std::io::Result<Client> {
    let mut roots = RootCertStore::empty();
    let trusted = authority.certificate.der().clone();
    roots.add(trusted).expect("a certificate");
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[version])
        .expect("a version")
        .with_root_certificates(roots);
    let config = match name {
        None => config.with_no_client_auth(),
        Some(name) => {
            let (certificate, key) = certify(authority, name);
            let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
            let config = config.with_client_auth_cert(vec![certificate.der().clone()], key);
            config.expect("a certificate with its key")
        }
    };
    let server = ServerName::try_from("localhost").expect("a name");
    let tls = ClientConnection::new(Arc::new(config), server).expect("a configuration");
    let stream = StreamOwned::new(tls, TcpStream::connect(("127.0.0.1", port))?);
    Client::begin(Box::new(stream), Session::default(), 0, 10_000)
}

#[test]
fn a_certificate_says_who_a_client_is() {
    let (authority, dir) = (Authority::new(), tempfile::tempdir().expect("a directory"));
    let (certificate, key) = certify(&authority, "server");
    let (keys, trusted) = (dir.path().join("keys.pem"), dir.path().join("trusted.pem"));
    fs::write(&keys, certificate.pem() + &key.serialize_pem()).expect("written");
    fs::write(&trusted, authority.certificate.pem()).expect("written");
    let secure_port = Cell::new(0);
    let servers = Servers::start_with(1, |port| {
        secure_port.set(port);
        format!(
            "secureClientPort={port}\nssl.keyStore.location={}\nssl.trustStore.location={}",
            keys.display(),
            trusted.display()
        )
    });
    let port = secure_port.get();
    let mut client = servers.until("a connection with TLS", || {
        connect(&authority, port, Some("client"), &TLS13).ok()
    });

    let (code, who) = client.call(WHO_AM_I, Packet::default()).expect("a reply");
    let expected = Packet::default()
        .int(2)
        .text("ip")
        .text("127.0.0.1")
        .text("x509")
        .text("CN=client");
    assert_eq!((code, &who), (0, &expected));
    let secret = path("/secret").text("data").int(1).int(31);
    let secret = secret.text("x509").text("CN=client").int(0);
    assert_eq!(client.call(CREATE, secret).expect("a reply").0, 0);
    // The same client with an earlier version of TLS.
    let get = || path("/secret").bool(false);
    let mut same = connect(&authority, port, Some("client"), &TLS12).expect("a connection");
    assert_eq!(same.call(GET, get()).expect("a reply").0, 0);

    let mut other = connect(&authority, port, Some("other"), &TLS13).expect("a connection");
    assert_eq!(other.call(GET, get()).expect("a reply").0, NO_AUTH);
    let mut plain = servers.connect(0, Session::default(), 10_000);
    assert_eq!(plain.call(GET, get()).expect("a reply").0, NO_AUTH);
    assert!(
        connect(&authority, port, None, &TLS13).is_err(),
        "without a certificate"
    );
    assert!(
        connect(&Authority::new(), port, Some("client"), &TLS13).is_err(),
        "of another authority"
    );
}
