//! Tests of protected connections: with a shared key, and with TLS.

use std::fs;
use std::io::{ErrorKind, IoSlice, Read, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use ringraft_session::NodeId;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::version::TLS12;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use test_support::authority::Authority;
use test_support::rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use test_support::rcgen::{BasicConstraints, CertificateParams, IsCa, date_time_ymd};

use super::harness::{Raw, World, assert_same, frame, hello, hello_frame, listener};
use crate::hello::PROOF;
use crate::{
    Client, Config, Guard, HostCheck, Lane, Reason, Refusal, Resolver, TlsFiles, TlsMode,
    TlsProblem, TlsServer,
};

/// Files that are removed at the end.
struct Files(PathBuf);

impl Files {
    fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("ringraft-guards-{}-{count}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        fs::create_dir(&dir).expect("a new directory");
        Self(dir)
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, text).expect("written");
        path
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn key(seed: char) -> String {
    format!("{}\n", seed.to_string().repeat(64))
}

/// The files of a node with this name.
fn certify(
    authority: &Authority,
    files: &Files,
    name: &str,
    change: fn(&mut CertificateParams),
) -> TlsFiles {
    let (certificate, key) = authority.certify(name, change);
    TlsFiles {
        certificate: files.write(&format!("{name}.pem"), &certificate.pem()),
        key: files.write(&format!("{name}.key"), &key.serialize_pem()),
        authorities: files.write(&format!("{name}.ca"), &authority.certificate.pem()),
        cluster: Some("test".into()),
    }
}

fn tls(authority: &Authority, files: &Files, name: &str) -> Guard {
    let files = certify(authority, files, name, |_| {});
    Guard::tls(files).expect("valid files")
}

/// Two nodes, each with a guard of its own.
fn nodes(one: &Guard, two: &Guard) -> World {
    let guards = [one.clone(), two.clone()];
    World::of(2, move |config| {
        config.guard = guards[config.node_id.0 as usize - 1].clone();
        config.max_client_message_bytes = 1000;
    })
}

/// Why node 1 cannot connect to node 2. It dials first.
fn refusal(one: &Guard, two: &Guard) -> Reason {
    let mut world = nodes(one, two);
    let mut found = None;
    world.until("node 1 knows why", |world| {
        let stats = world.node(1).net.stats(NodeId(2)).expect("a peer");
        assert_eq!(stats.connects, 0, "connected");
        found = stats.last_reason;
        found.is_some()
    });
    found.expect("until says so")
}

/// Node 1, which dials, and node 2, in different clusters and each with an introduction.
fn foreign_nodes(one: &Guard, two: &Guard) -> World {
    let mut world = nodes(one, two);
    for id in [1, 2] {
        let net = &mut world.node(id).net;
        net.set_cluster(10 * u64::from(id));
        net.set_introduction(vec![id as u8; 685]);
    }
    world
}

#[test]
fn nodes_of_different_clusters_show_each_other_their_introductions_and_can_become_peers() {
    let (files, authority) = (Files::new(), Authority::new());
    let shared = Guard::shared_key(files.write("key", &key('a'))).expect("a key");
    let certified = ["node-1.test", "node-2.test"].map(|name| tls(&authority, &files, name));
    for [one, two] in [Default::default(), [shared.clone(), shared], certified] {
        let mut world = foreign_nodes(&one, &two);
        world.until("both have a note", |world| {
            world.nodes.iter().all(|node| !node.net.foreign.is_empty())
        });
        for (id, peer) in [(1, 2), (2, 1)] {
            let net = &mut world.node(id).net;
            let foreign = net.next_foreign().expect("until says so");
            assert_eq!(
                (foreign.peer, foreign.cluster),
                (NodeId(peer), 10 * u64::from(peer))
            );
            assert_eq!(foreign.introduction, [peer as u8; 685]);
            assert!(!net.connected(NodeId(peer)));
        }
        world.node(1).net.set_cluster(20);
        world.until("they are peers", |world| {
            world.node(1).net.connected(NodeId(2))
        });
    }
}

#[test]
fn an_introduction_counts_only_from_a_node_that_the_guard_accepts() {
    let (files, authority) = (Files::new(), Authority::new());
    let keys = ['a', 'b'].map(|seed| files.write(&seed.to_string(), &key(seed)));
    let keys = keys.map(|path| Guard::shared_key(path).expect("a key"));
    let misnamed = ["node-3.test", "node-2.test"].map(|name| tls(&authority, &files, name));
    for [one, two] in [keys, misnamed] {
        let mut world = foreign_nodes(&one, &two);
        world.until("node 1 has failed", |world| {
            let stats = world.node(1).net.stats(NodeId(2)).expect("a peer");
            stats.last_reason.is_some()
        });
        assert_eq!(world.node(2).net.next_foreign(), None);
    }
}

/// Lets all kinds of frames pass in both directions.
fn exchange(world: &mut World) {
    let counts = [1, 2].map(|id| world.node(id).frames().count());
    let body: Vec<u8> = (0..3_000_000u32)
        .map(|at| (at.wrapping_mul(at) >> 8) as u8)
        .collect();
    for (from, to) in [(1, 2), (2, 1)] {
        let net = &mut world.node(from).net;
        net.send(NodeId(to), Lane::Bulk, 8, 0, b"long", Some(body.clone()))
            .expect("room");
        net.send(NodeId(to), Lane::Small, 9, 0, b"short", None)
            .expect("room");
    }
    world.until("all frames have arrived", |world| {
        [1, 2].map(|id| world.node(id).frames().count()) == counts.map(|count| count + 2)
    });
    for id in [1, 2] {
        let long = world.node(id).frames().filter(|(_, kind, _)| *kind == 8);
        assert_same(long.last().expect("received").2, &body, "a long frame");
    }
}

fn until_connected(world: &mut World) {
    world.until("the nodes are connected", |world| {
        world.node(1).net.connected(NodeId(2)) && world.node(2).net.connected(NodeId(1))
    });
}

/// Connects a client to node 2, and exchanges a message.
fn ask_as_client(world: &mut World, guard: &Guard) -> std::io::Result<()> {
    let (addr, guard) = (world.node(2).addr, guard.clone());
    let soon = || Instant::now() + Duration::from_secs(20);
    let asking = thread::spawn(move || {
        let (mut client, _) = Client::connect(addr, &guard, 1000, Duration::from_secs(20))?;
        client.send(b"ping", soon())?;
        let answer = client.receive(soon())?;
        assert_eq!(answer.as_deref(), Some(&b"pong"[..]));
        Ok(())
    });
    let mut serving = None;
    world.until("the client is done", |world| {
        if let Some(mut client) = world.node(2).net.next_client() {
            serving = Some(thread::spawn(move || {
                let message = client.receive(soon()).expect("received");
                assert_eq!(message.as_deref(), Some(&b"ping"[..]));
                client.send(b"pong", soon()).expect("answered");
            }));
        }
        asking.is_finished()
    });
    let asked = asking.join().expect("no panic");
    if asked.is_ok() {
        serving
            .expect("it was handed over")
            .join()
            .expect("no panic");
    }
    asked
}

#[test]
fn nodes_and_clients_with_the_same_key_connect() {
    let files = Files::new();
    let guard = Guard::shared_key(files.write("key", &key('a'))).expect("valid");
    let other = Guard::shared_key(files.write("other", &key('b'))).expect("valid");
    let mut world = nodes(&guard, &guard);
    until_connected(&mut world);
    exchange(&mut world);
    ask_as_client(&mut world, &guard).expect("it knows the key");
    let error = ask_as_client(&mut world, &other).expect_err("another key");
    assert!(error.to_string().contains("does not accept"), "{error}");
    assert_eq!(refusal(&guard, &other), Reason::KeyRefused);
}

/// The key is replaced in three steps, on one node after the other.
#[test]
fn a_key_is_replaced_without_an_interruption() {
    let (a, b) = (key('a'), key('b'));
    let files = [Files::new(), Files::new()];
    let guards =
        [0, 1].map(|at: usize| Guard::shared_key(files[at].write("key", &a)).expect("valid"));
    for step in [format!("{a}{b}"), format!("{b}{a}"), b] {
        for (files, guard) in files.iter().zip(&guards) {
            files.write("key", &step);
            guard.reload().expect("valid");
            until_connected(&mut nodes(&guards[0], &guards[1]));
        }
    }
}

#[test]
fn without_the_key_nothing_is_learned() {
    let files = Files::new();
    let guard = Guard::shared_key(files.write("key", &key('a'))).expect("valid");
    let mut world = nodes(&guard, &guard);
    until_connected(&mut world);
    let guarded = crate::hello::Hello {
        guard: 1,
        ..hello(1, 2)
    };
    let mut raw = Raw::connect(world.node(2).addr);
    raw.write(&hello_frame(guarded));
    let (kind, challenge) = raw.until_next(&mut world);
    assert_eq!((kind, challenge.len()), (0xF5, 32), "only a random number");
    raw.write(&frame(PROOF.kind, &[7; 32], &[]));
    raw.until_ended(&mut world);
    assert_eq!(raw.next(), None);
    assert_eq!(world.node(2).downs(1), [], "the peer is not disturbed");
}

#[test]
fn nodes_with_different_guards_say_so() {
    let files = Files::new();
    let authority = Authority::new();
    let key = Guard::shared_key(files.write("key", &key('a'))).expect("valid");
    let guards = [
        [Guard::default(), Guard::default()],
        [key.clone(), key],
        ["node-1.test", "node-2.test"].map(|name| tls(&authority, &files, name)),
    ];
    for (ours, [one, _]) in (0u64..).zip(&guards) {
        for (theirs, [_, two]) in (0u64..).zip(&guards) {
            if ours == theirs {
                until_connected(&mut nodes(one, two));
                continue;
            }
            let told = match ours {
                2 => Reason::Tls(TlsProblem::NotTls),
                _ => Reason::RefusedByPeer(Refusal::Guard {
                    ours: theirs,
                    theirs: ours,
                }),
            };
            assert_eq!(refusal(one, two), told, "{ours} to {theirs}");
        }
    }
}

#[test]
fn nodes_and_clients_connect_with_tls() {
    let (files, authority) = (Files::new(), Authority::new());
    let [one, two, admin] =
        ["node-1.test", "node-2.test", "admin.test"].map(|name| tls(&authority, &files, name));
    let mut world = nodes(&one, &two);
    until_connected(&mut world);
    exchange(&mut world);
    ask_as_client(&mut world, &admin).expect("it has a certificate");
    let error = ask_as_client(&mut world, &one).expect_err("a node is no client");
    assert!(error.to_string().contains("admin.CLUSTER"), "{error}");
    exchange(&mut world);

    // Both get new certificates of another authority. The connection stays, and later ones use
    // them.
    let next = Authority::new();
    for (guard, name) in [(&one, "node-1.test"), (&two, "node-2.test")] {
        certify(&next, &files, name, |_| {});
        guard.reload().expect("valid files");
    }
    exchange(&mut world);
    assert_eq!((world.node(1).ups(2), world.node(2).ups(1)), (1, 1));
    until_connected(&mut nodes(&one, &two));
}

#[test]
fn a_certificate_that_cannot_be_trusted_is_refused() {
    let (files, authority) = (Files::new(), Authority::new());
    let one = tls(&authority, &files, "node-1.test");
    let with = |change| {
        let files = certify(&authority, &files, "node-2.test", change);
        Guard::tls(files).expect("valid files")
    };
    let expired = with(|params| params.not_after = date_time_ymd(2020, 1, 1));
    let early = with(|params| params.not_before = date_time_ymd(2200, 1, 1));
    let foreign = tls(&Authority::new(), &files, "node-2.test");
    let misnamed = tls(&authority, &files, "node-3.test");
    for (two, problem) in [
        (expired, Reason::Tls(TlsProblem::Expired)),
        (early, Reason::Tls(TlsProblem::NotValidYet)),
        (foreign, Reason::Tls(TlsProblem::UnknownAuthority)),
        (
            misnamed,
            Reason::Refused(Refusal::Name {
                ours: NodeId(1),
                theirs: NodeId(2),
            }),
        ),
    ] {
        // Node 1 dials, and sees the certificate first.
        let mut world = nodes(&one, &two);
        world.until("node 1 refuses node 2", |world| {
            let stats = world.node(1).net.stats(NodeId(2)).expect("a peer");
            stats.last_reason == Some(problem)
        });
        assert!(!world.node(1).net.connected(NodeId(2)));
    }
}

type Flaw = fn(&mut CertificateParams);

/// Flawed certificates: the flaw, the text of its error, and whether the certificate is good enough
/// for a port for clients.
const FLAWS: [(Flaw, &str, bool); 6] = [
    (
        |it| it.not_after = date_time_ymd(2020, 1, 1),
        "expired",
        false,
    ),
    (
        |it| it.not_before = date_time_ymd(2200, 1, 1),
        "not valid for another",
        false,
    ),
    (
        |it| it.extended_key_usages = vec![ClientAuth],
        "lacks serverAuth",
        false,
    ),
    (
        |it| it.extended_key_usages = vec![ServerAuth],
        "lacks clientAuth",
        true,
    ),
    (|it| it.subject_alt_names.clear(), "DNS:node-2.test", true),
    (
        |it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
        "CA:FALSE",
        true,
    ),
];

#[test]
fn a_node_checks_its_own_certificate_and_keeps_it_if_the_next_is_bad() {
    let (files, authority) = (Files::new(), Authority::new());
    let [one, two] = ["node-1.test", "node-2.test"].map(|name| tls(&authority, &files, name));
    two.check_for_node(3).expect_err("another node");
    two.check_for_node(2).expect("its own");
    for (flaw, says, _) in FLAWS {
        let fresh = Guard::tls(certify(&authority, &files, "node-2.test", flaw));
        let at_start = fresh.expect("readable").check_for_node(2);
        let error = two.reload().expect_err(says);
        assert_eq!(at_start.as_ref(), Err(&error));
        let error = error.to_string();
        assert!(
            error.contains(says) && error.contains("node-2.test.pem"),
            "{error}"
        );
        until_connected(&mut nodes(&one, &two));
    }
    certify(&authority, &files, "node-2.test", |it| {
        it.extended_key_usages = vec![ServerAuth, ClientAuth]
    });
    two.reload().expect("both usages");
    // Only the peers know whom they trust.
    certify(&Authority::new(), &files, "node-2.test", |_| {});
    files.write("node-2.test.ca", &authority.certificate.pem());
    two.reload().expect("a warning");
}

#[test]
fn a_port_for_clients_checks_its_certificate_and_keeps_it_if_the_next_is_bad() {
    let (files, authority) = (Files::new(), Authority::new());
    let good = certify(&authority, &files, "localhost", |_| {});
    let load = || TlsServer::load(&good.certificate, &good.key, None);
    let server = load().expect("valid files");
    for (flaw, says, is_good) in FLAWS {
        certify(&authority, &files, "localhost", flaw);
        let (certificate, key) = authority.certify("localhost", flaw);
        let from_der =
            TlsServer::from_der(vec![certificate.der().to_vec()], key.serialize_der(), None);
        let before = server.config();
        for result in [load().map(drop), from_der.map(drop), server.reload()] {
            assert_eq!(result.is_ok(), is_good, "{says}: {result:?}");
            assert!(
                result
                    .err()
                    .is_none_or(|error| error.to_string().contains(says))
            );
        }
        assert_eq!(Arc::ptr_eq(&before, &server.config()), !is_good, "{says}");
    }
}

#[test]
fn a_byte_order_mark_hides_no_certificate_and_no_key() {
    let (files, authority) = (Files::new(), Authority::new());
    let good = certify(&authority, &files, "localhost", |_| {});
    for path in [&good.certificate, &good.key] {
        let pem = std::fs::read_to_string(path).expect("readable");
        std::fs::write(path, format!("\u{feff}{pem}")).expect("written");
    }
    TlsServer::load(&good.certificate, &good.key, None).expect("valid files");
}

#[test]
fn files_that_cannot_be_used_are_named() {
    let (files, authority) = (Files::new(), Authority::new());
    let good = certify(&authority, &files, "node-1.test", |_| {});
    let other = certify(&authority, &files, "node-2.test", |_| {});
    let empty = files.write("empty", "");
    type Change = fn(&mut TlsFiles, PathBuf);
    let cases: [(Change, PathBuf, &str); 4] = [
        (
            |files, path| files.certificate = path,
            empty.clone(),
            "no certificate",
        ),
        (|files, path| files.key = path, empty.clone(), "empty"),
        (
            |files, path| files.authorities = path,
            empty,
            "no certificate",
        ),
        (|files, path| files.key = path, other.key, "node-1.test.pem"),
    ];
    for (change, path, says) in cases {
        let mut files = good.clone();
        change(&mut files, path);
        let error = Guard::tls(files).expect_err("refused").to_string();
        assert!(error.contains(says), "{error}");
    }
}

/// The configuration that the tests of other files use.
#[test]
fn connections_are_not_protected_by_default() {
    assert_eq!(Config::new(1, NodeId(1), 1).guard.loaded().kind(), 0);
}

/// A server with an event loop of its own, whose clients are no nodes.
#[test]
fn another_server_learns_the_certificate_of_its_client() {
    let authority = Authority::new();
    let certify = || {
        let (certificate, key) = authority.certify("localhost", |_| {});
        (certificate.der().to_vec(), key.serialize_der())
    };
    let ((own, own_key), (others, others_key)) = (certify(), certify());
    let trusted = authority.certificate.der().to_vec();
    let server = TlsServer::from_der(vec![own.clone()], own_key, Some(vec![trusted.clone()]));
    let server = server.expect("a certificate with its key");
    TlsServer::from_der(vec![own], others_key.clone(), None).expect_err("the key of another");

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("an address");
    let certificate = others.clone();
    let client = thread::spawn(move || {
        let mut roots = RootCertStore::empty();
        roots.add(trusted.into()).expect("a certificate");
        let key = PrivatePkcs8KeyDer::from(others_key);
        // Versions that only speak 1.2 are still in use.
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&TLS12])
            .expect("a version")
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.into()], key.into())
            .expect("a certificate with its key");
        let name = ServerName::try_from("localhost").expect("a name");
        let tls = ClientConnection::new(Arc::new(config), name).expect("a configuration");
        let mut stream = StreamOwned::new(tls, std::net::TcpStream::connect(addr)?);
        stream.write_all(b"hello")?;
        stream.read_exact(&mut [0; 5])
    });
    let (socket, _) = listener.accept().expect("a connection");
    socket.set_nonblocking(true).expect("a socket");
    let mut stream = server.accept(TcpStream::from_std(socket));
    let mut received = [0; 8];
    let count = loop {
        match stream.read(&mut received) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::yield_now(),
            read => break read.expect("a protected connection"),
        }
    };
    assert_eq!(&received[..count], b"hello");
    assert_eq!(stream.certificate(), Some(&*others));
    stream.write(&[IoSlice::new(b"hello")]).expect("room");
    client.join().expect("no panic").expect("an answer");
}

#[test]
fn tls_is_turned_on_one_mode_at_a_time() {
    let (files, authority) = (Files::new(), Authority::new());
    let guard = |name, mode| {
        let mut files = certify(&authority, &files, name, |_| {});
        files.cluster = None;
        let load = move || {
            crate::tls::Tls::load(&files)
                .map(|tls| tls.configs())
                .map_err(|error| error.to_string())
        };
        Guard::tls_with(Vec::new(), mode, load).expect("valid files")
    };
    let modes = [TlsMode::Allowed, TlsMode::Preferred, TlsMode::Required];
    let [allowed, preferred, required] = modes.map(|mode| guard("node", mode));
    let steps = [Guard::default(), allowed, preferred, required];
    for pair in steps.windows(2) {
        for (one, two) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
            let mut world = nodes(one, two);
            until_connected(&mut world);
            exchange(&mut world);
        }
    }
}

#[test]
fn with_host_name_verification_a_certificate_names_the_listed_host() {
    let (files, authority) = (Files::new(), Authority::new());
    let guard = |name, includes_accepted| {
        let mut files = certify(&authority, &files, name, |_| {});
        files.cluster = None;
        let guard = Guard::tls(files).expect("valid files");
        guard.verify_hosts(HostCheck {
            matches: |der, host| {
                let der = rustls::pki_types::CertificateDer::from(der);
                let certificate = (&der).try_into().expect("a certificate");
                let host = host.try_into().expect("a host");
                rustls::client::verify_server_name(&certificate, &host).is_ok()
            },
            includes_accepted,
        });
        guard
    };
    // Only node 1 reaches the other one, since the lists have a name that does not resolve.
    let world = |names: [&'static str; 2], includes_accepted, is_listed| {
        let guards = names.map(|name| guard(name, includes_accepted));
        let mut world = World::of(2, move |config| {
            config.guard = guards[config.node_id.0 as usize - 1].clone();
            config.max_client_message_bytes = 1000;
            config.max_unlisted = 1;
            let declared = ["elsewhere.test", "nowhere.test"]
                .into_iter()
                .find(|it| *it == names[0]);
            config.address = format!("{}:1", declared.unwrap_or("declared.test"));
            config.resolver = Resolver::new(|name| {
                let name = name
                    .replace("two.test", "127.0.0.1")
                    .replace("declared.test", "127.0.0.1")
                    .replace("elsewhere.test", "127.0.0.2");
                Ok(Vec::from_iter(name.parse()))
            });
        });
        let two = format!("two.test:{}", world.node(2).addr.port());
        world.node(1).net.set_named_peers(&[(NodeId(2), two)]);
        let list = [(NodeId(1), "one.test:1".into())];
        world
            .node(2)
            .net
            .set_named_peers(if is_listed { &list } else { &[] });
        world
    };
    let by_one = Some(Reason::Refused(Refusal::Name {
        ours: NodeId(1),
        theirs: NodeId(2),
    }));
    let by_two = Some(Reason::RefusedByPeer(Refusal::Name {
        ours: NodeId(2),
        theirs: NodeId(1),
    }));
    for (names, includes_accepted, is_listed, refusal) in [
        (["one.test", "two.test"], true, true, None),
        (["127.0.0.1", "127.0.0.1"], true, true, None),
        (["one.test", "one.test"], true, true, by_one),
        (["one.test", "declared.test"], false, true, by_one),
        (["declared.test", "two.test"], true, true, by_two),
        (["other.test", "two.test"], false, true, None),
        (["declared.test", "two.test"], true, false, None),
        (["other.test", "two.test"], true, false, by_two),
        (["elsewhere.test", "two.test"], true, false, by_two),
        (["nowhere.test", "two.test"], true, false, by_two),
    ] {
        world(names, includes_accepted, is_listed).until(&format!("{names:?}"), |world| {
            let stats = world.node(1).net.stats(NodeId(2)).expect("a peer");
            assert!(refusal.is_none() || stats.connects == 0, "{names:?}");
            stats.connects > 0 || refusal.is_some() && stats.last_reason == refusal
        });
    }
    let mut world = world(["one.test", "two.test"], true, true);
    for (name, is_accepted) in [
        ("one.test", true),
        ("127.0.0.1", true),
        ("other.test", false),
    ] {
        let asked = ask_as_client(&mut world, &guard(name, true));
        assert_eq!(asked.is_ok(), is_accepted, "{name}: {asked:?}");
    }
}

/// A node that joins without a list dials nobody.
#[test]
fn the_listed_address_is_dialed_while_a_contested_process_elsewhere_is_connected() {
    let (files, authority) = (Files::new(), Authority::new());
    let shared = Guard::shared_key(files.write("key", &key('a'))).expect("a key");
    let certified = ["node-1.test", "node-2.test"].map(|name| tls(&authority, &files, name));
    for [one, two] in [Default::default(), [shared.clone(), shared], certified] {
        let mut world = nodes(&one, &two);
        world.until("they are connected", |w| w.node(1).ups(2) == 1);
        let vacant = listener();
        let list = [(NodeId(2), vacant.local_addr().expect("it is bound"))];
        world.node(1).net.set_peers(&list);
        world.node(1).net.contest(NodeId(2));
        for _ in 0..2 {
            drop(Raw::accept(&vacant, &mut world));
        }
        assert_eq!(
            world.node(1).downs(2),
            [],
            "a search that fails costs nothing"
        );
        world.start(2, vacant, 201);
        world.until("the listed one is connected", |w| {
            w.node(1).net.peers[0].nonce == Some(201)
        });
        world.node(1).net.contest(NodeId(2));
        assert!(!world.node(1).net.peers[0].is_sought());
    }
}

/// At 4 KB/s, a socket stays full and a record of TLS incomplete for longer than the timeout.
#[test]
fn a_slow_link_is_neither_stalled_nor_silent() {
    let (authority, files) = (Authority::new(), Files::new());
    let protected = ["node-1.test", "node-2.test"].map(|name| tls(&authority, &files, name));
    for [one, two] in [[Guard::default(), Guard::default()], protected] {
        let (mut world, proxy) = (nodes(&one, &two), listener());
        world.frozen = true;
        let shrunk = socket2::SockRef::from(&proxy).set_recv_buffer_size(2048);
        shrunk.expect("a socket");
        world
            .node(1)
            .net
            .set_peers(&[(NodeId(2), proxy.local_addr().expect("bound"))]);
        let near = Raw::accept(&proxy, &mut world);
        let far = Raw::connect(world.node(2).addr);
        let carry = |from: &Raw, to: &Raw, most: usize| {
            let mut bytes = vec![0; most];
            let count = (&from.stream).read(&mut bytes).unwrap_or(0);
            to.stream.set_nodelay(true).expect("a socket");
            (&to.stream).write_all(&bytes[..count]).expect("room");
            count
        };
        world.until("they are connected", |world| {
            carry(&near, &far, 4000);
            carry(&far, &near, 4000);
            world.node(1).net.connected(NodeId(2)) && world.node(2).net.connected(NodeId(1))
        });
        world.node(1).bulk(2, 1, 1 << 20).expect("room");
        for _ in 0..12 {
            let mut left = 4000;
            world.until("the bytes of a second have passed", |_| {
                carry(&far, &near, 4000);
                left -= carry(&near, &far, left);
                left == 0
            });
            world.pass(Duration::from_secs(1));
            assert_eq!(world.node(1).downs(2), []);
            assert_eq!(world.node(2).downs(1), []);
        }
    }
}
