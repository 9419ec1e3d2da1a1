//! Shared keys and TLS at the port for clients.

use std::assert_matches;
use std::path::{Path, PathBuf};

use ringraft::ServeOptions;
use ringraft::options::{Guard, TlsFiles};
use ringraft_client::{Client, Cluster, Consistency, Error, Options};
use test_support::authority::Authority;

use super::{Rig, count, echo, outcome, total};

fn file(dir: &Path, text: String) -> PathBuf {
    let path = dir.join(dir.read_dir().expect("a directory").count().to_string());
    std::fs::write(&path, text).expect("written");
    path
}

fn key(dir: &Path, letter: &str) -> Guard {
    Guard::shared_key(file(dir, letter.repeat(32))).expect("a key")
}

fn tls(dir: &Path, name: &str, issuer: &Authority, trusted: &Authority, cluster: &str) -> Guard {
    let (certificate, key) = issuer.certify(name, |_| ());
    let [certificate, key, authorities] = [
        certificate.pem(),
        key.serialize_pem(),
        trusted.certificate.pem(),
    ]
    .map(|pem| file(dir, pem));
    Guard::tls(TlsFiles {
        certificate,
        key,
        authorities,
        cluster: Some(cluster.into()),
    })
    .expect("valid files")
}

fn assert_refused(service: &Rig, guard: Guard, says: &str) {
    assert_client_refused(&service.client_with(Options::new().guard(guard)), says);
}

fn assert_client_refused(client: &Client, says: &str) {
    let result = outcome(client.propose(b"+"));
    assert_matches!(&result, Err(Error::Refused(why)) if why.contains(says), "{says}: {result:?}");
}

#[test]
fn clients_have_a_key_of_their_own() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (peers, clients, authority) =
        (key(dir.path(), "p"), key(dir.path(), "c"), Authority::new());
    let service = Rig::serving(
        1,
        &ServeOptions::new().guard(clients.clone()),
        echo,
        |builder| builder.guard(peers.clone()),
    );
    assert_refused(&service, peers, "wrong shared key");
    assert_refused(
        &service,
        Guard::default(),
        "protected by a shared key, and the client by nothing",
    );
    assert_refused(
        &service,
        tls(dir.path(), "ada", &authority, &authority, "shop"),
        "does not use TLS",
    );
    assert_refused(
        &Rig::serving_one(&ServeOptions::new()),
        clients.clone(),
        "protected by nothing",
    );
    assert_eq!(
        count(
            service
                .client_with(Options::new().guard(clients))
                .propose(b"+")
        ),
        1
    );
}

#[test]
fn with_tls_both_sides_check_the_certificate_of_the_other() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (dir, ours, other) = (dir.path(), Authority::new(), Authority::new());
    let service =
        Rig::serving_one(&ServeOptions::new().guard(tls(dir, "node-1.shop", &ours, &ours, "shop")));
    assert_refused(
        &service,
        tls(dir, "ada", &other, &ours, "shop"),
        "does not know the authority",
    );
    assert_refused(
        &service,
        tls(dir, "ada", &ours, &other, "shop"),
        "from an authority",
    );
    assert_refused(
        &service,
        tls(dir, "ada", &ours, &ours, "bank"),
        "does not name node-1",
    );
    assert_refused(&service, key(dir, "c"), "protected by TLS");
    // More than the buffers of TLS and of the sockets hold, in both directions.
    let client = service.client_with(Options::new().guard(tls(dir, "ada", &ours, &ours, "shop")));
    let pending: Vec<_> = (0..150).map(|_| client.propose(&[7; 60_000])).collect();
    assert_eq!(
        outcome(client.read(b"9000000", Consistency::Stale))
            .expect("a reply")
            .bytes
            .len(),
        9_000_000
    );
    assert!(pending.into_iter().map(count).eq(1..=150));
    assert_eq!(total(&client), 150);
}

#[test]
fn the_groups_of_a_cluster_share_one_connection_with_tls() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (dir, ours, other) = (dir.path(), Authority::new(), Authority::new());
    let options = ServeOptions::new().guard(tls(dir, "node-1.shop", &ours, &ours, "shop"));
    let shards = Rig::shards([1], &options);
    let _nodes = [1, 2].map(|id| shards.open_on(id, &[0]));
    let cluster_with = |guard: Guard| {
        Cluster::new(&shards.addresses, &Options::new().guard(guard)).expect("a client")
    };

    // The frames of both groups alternate, and overfill the buffers of TLS in both directions.
    let cluster = cluster_with(tls(dir, "ada", &ours, &ours, "shop"));
    let clients = [1, 2].map(|id| cluster.group(id));
    let pending = clients
        .each_ref()
        .map(|client| Vec::from_iter((0..20).map(|_| client.propose(&[7; 60_000]))));
    let reads = clients
        .each_ref()
        .map(|client| client.read(b"1000000", Consistency::Linearizable));
    for of_group in pending {
        assert!(of_group.into_iter().map(count).eq(1..=20));
    }
    for read in reads {
        assert_eq!(outcome(read).expect("a reply").bytes.len(), 1_000_000);
    }
    assert_eq!(shards.servers[0].connections(), 1);

    for (guard, says) in [
        (
            tls(dir, "ada", &other, &ours, "shop"),
            "does not know the authority",
        ),
        (tls(dir, "ada", &ours, &other, "shop"), "from an authority"),
        (
            tls(dir, "ada", &ours, &ours, "bank"),
            "does not name node-1",
        ),
        (key(dir, "c"), "protected by TLS"),
    ] {
        let refused = cluster_with(guard);
        assert_client_refused(&refused.group(1), says);
    }
    assert_eq!(clients.each_ref().map(total), [20, 20]);
}
