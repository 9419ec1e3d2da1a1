//! Clients with TLS, and nodes for those with a certain certificate.

use std::cell::Cell;
use std::fs;
use std::net::TcpStream;
use std::sync::Arc;

use rcgen::{Certificate, DnType, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};
use test_support::authority::Authority;
use test_support::zookeeper::{CREATE, Client, GET, Packet, Session};

use crate::{NO_AUTH, Servers, path, who_am_i};

const WHO_AM_I: i32 = 107;
const STORES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stores");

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
    begin(config, port)
}

/// With the key and the certificates of this file among the stores.
fn connect_as(
    file: Option<&str>,
    port: u16,
    version: &'static SupportedProtocolVersion,
) -> std::io::Result<Client> {
    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_file(format!("{STORES}/ca.pem"));
    roots
        .add(authority.expect("a file"))
        .expect("a certificate");
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[version])
        .expect("a version")
        .with_root_certificates(roots);
    let Some(file) = file.map(|file| format!("{STORES}/{file}")) else {
        return begin(config.with_no_client_auth(), port);
    };
    let key = PrivateKeyDer::from_pem_file(&file).expect("a key");
    let key = aws_lc_rs::sign::any_supported_type(&key).expect("a usable key");
    let chain = vec![CertificateDer::from_pem_file(&file).expect("a certificate")];
    let own = SingleCertAndKey::from(CertifiedKey::new(chain, key));
    begin(config.with_client_cert_resolver(Arc::new(own)), port)
}

fn stores(prefix: &str, keys: &str) -> String {
    format!(
        "{prefix}.keyStore.location={STORES}/{keys}\n{prefix}.keyStore.password=secret\n\
         {prefix}.trustStore.location={STORES}/trust.p12\n{prefix}.trustStore.password=secret\n"
    )
}

fn begin(config: ClientConfig, port: u16) -> std::io::Result<Client> {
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

#[test]
fn one_port_takes_clients_with_a_certificate_without_one_and_without_tls() {
    let more = stores("ssl", "3des.pem") + "ssl.clientAuth=want\nclient.portUnification=true";
    let servers = Servers::start_with(1, |_| more.clone());
    let (mut plain, port) = (
        servers.connect(0, Session::default(), 10_000),
        servers.client_ports[0],
    );
    assert_eq!(who_am_i(&mut plain), ["ip:127.0.0.1"]);
    let ids = |file, version| {
        connect_as(file, port, version)
            .map(|mut client| who_am_i(&mut client).join(" "))
            .ok()
    };
    for version in [&TLS12, &TLS13] {
        assert_eq!(ids(None, version).as_deref(), Some("ip:127.0.0.1"));
        assert_eq!(
            ids(Some("plain.pem"), version).as_deref(),
            Some("ip:127.0.0.1 x509:CN=server")
        );
        let expected = cfg!(feature = "openssl").then_some("ip:127.0.0.1 x509:CN=old");
        assert_eq!(ids(Some("version-1.pem"), version).as_deref(), expected);
    }
    if !cfg!(feature = "openssl") {
        servers.until_logged(
            "it is of X.509 version 1, and this server was built without the feature `openssl`",
        );
    }
}

#[test]
fn a_certificate_of_version_1_from_another_authority_is_refused() {
    let (authority, trusted) = (
        Authority::new(),
        tempfile::NamedTempFile::new().expect("a file"),
    );
    fs::write(&trusted, authority.certificate.pem()).expect("written");
    let more = stores("ssl", "plain.pem")
        + &format!(
            "client.portUnification=true\nssl.trustStore.location={}",
            trusted.path().display()
        );
    let servers = Servers::start_with(1, |_| more.clone());
    servers.connect(0, Session::default(), 10_000);
    for version in [&TLS12, &TLS13] {
        assert!(connect_as(Some("version-1.pem"), servers.client_ports[0], version).is_err());
    }
    servers.until_logged("certificate refused");
}

#[test]
fn an_ensemble_turns_on_tls_between_its_servers_by_restarts_in_turn() {
    let mut servers = Servers::start(2);
    let steps = [
        stores("ssl.quorum", "keytool.p12") + "portUnification=true",
        "sslQuorum=true".into(),
        "portUnification=false".into(),
    ];
    for step in &steps {
        for at in 0..2 {
            servers.restart_with(at, step);
            // A new session needs both servers.
            servers.connect(at, Session::default(), 10_000);
        }
    }
    servers.restart_with(0, "sslQuorum=false");
    servers.until_logged("refuse");
    assert!(Client::connect(servers.client_ports[0], Session::default(), 10_000).is_err());
}

#[test]
fn with_host_name_verification_the_certificate_of_another_host_is_refused() {
    let (authority, dir) = (Authority::new(), tempfile::tempdir().expect("a directory"));
    let store = |kind: &str, name: &str, text: String| {
        let file = dir.path().join(name);
        fs::write(&file, text).expect("written");
        format!("ssl.quorum.{kind}.location={}\n", file.display())
    };
    let [own, other] = ["127.0.0.1", "shop.invalid"].map(|host| {
        let (certificate, key) = authority.certify(host, |_| {});
        store("keyStore", host, key.serialize_pem() + &certificate.pem())
    });
    let trusted = store("trustStore", "authority", authority.certificate.pem());
    let mut servers = Servers::start_with(2, |_| {
        format!("{own}{trusted}sslQuorum=true\nssl.quorum.hostnameVerification=true")
    });
    // A new session needs both servers.
    servers.connect(0, Session::default(), 10_000);
    servers.restart_with(1, &other);
    servers.until_logged("with host name verification: the host of that node");
    servers.restart_with(0, "ssl.quorum.hostnameVerification=false");
    servers.connect(0, Session::default(), 10_000);
}

#[test]
fn only_the_named_cipher_suites_are_accepted() {
    let more = stores("ssl", "plain.pem") + "ssl.clientAuth=none\nclient.portUnification=true";
    let servers = Servers::start_with(1, |_| {
        format!("{more}\nssl.ciphersuites=TLS_AES_256_GCM_SHA384")
    });
    let connect = |version| connect_as(None, servers.client_ports[0], version);
    servers.until("a client with that suite", || connect(&TLS13).ok());
    assert!(connect(&TLS12).is_err());
    servers.until_logged(
        "protection: login not required, SASL off, access lists checked, clientPort with or",
    );
}
