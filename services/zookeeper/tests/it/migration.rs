//! Data of ZooKeeper's own server, 3.8.0, moves in and out. `tests/golden/zookeeper-3.8` says what
//! it has.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::zookeeper::{Client, DELETE, GET, GET_ACL, Packet, Session};

use crate::{NO_NODE, Servers, path};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/zookeeper-3.8");
/// The session that was open when the server stopped.
const OPEN: Session = Session {
    id: 0x0100_0236_7f36_0000,
    password: 0x4838_d2a9_35d8_074c_6678_735a_0630_0049_u128.to_be_bytes(),
};

/// A node with a time limit. Whether it has expired depends on the date, so this test deletes it.
/// `src/migration/tests.rs` compares it and its parent, without a clock.
const LIMITED: &str = "/limited";

/// Runs a command in place of a server.
fn run(servers: &Servers, at: usize, verb: &str, option: &str, dir: &Path) -> String {
    let done = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"))
        .args([verb, option])
        .arg(dir)
        .arg(servers.config(at))
        .output()
        .expect("the server's program");
    let errors = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{errors}");
    String::from_utf8(done.stdout).expect("text")
}

fn assert_same_nodes(client: &mut Client) {
    let proof = Packet::default()
        .int(0)
        .text("digest")
        .text("user:password");
    let mut auth = Packet::default().int(-4).int(100);
    auth.0.extend(proof.0);
    client.send(&auth).expect("sent");
    client.receive().expect("a reply");
    let (code, _) = client.call(DELETE, path(LIMITED).int(-1)).expect("a reply");
    assert_matches!(code, 0 | NO_NODE, "{code}");
    let nodes = fs::read_to_string(Path::new(GOLDEN).join("nodes.txt"));
    for line in nodes.expect("a text").lines() {
        let [node, data, acl] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        if matches!(node, LIMITED | "/") {
            continue;
        }
        let mut read = |operation, body| {
            let (code, reply) = client.call(operation, body).expect("a reply");
            assert_eq!(code, 0, "{node}");
            reply
                .0
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        };
        assert_eq!(read(GET, path(node).bool(false)), data, "{node}");
        assert_eq!(read(GET_ACL, path(node)), acl, "{node}");
    }
}

#[test]
fn data_of_zookeeper_moves_in_and_out() {
    let mut servers = Servers::start(3);
    servers.leader();
    servers.kill(0);
    let moved = run(&servers, 0, "import", "--from", Path::new(GOLDEN));
    assert_eq!(moved, "imported 24 nodes and 1 sessions, up to zxid 0x32\n");
    servers.restart(0);
    let mut client = servers.connect(1, OPEN, 4000);
    assert_eq!(client.session, OPEN, "the session goes on");
    assert_same_nodes(&mut client);

    servers.kill(0);
    let exported = tempfile::tempdir().expect("a directory");
    let moved = run(&servers, 0, "export", "--to", exported.path());
    assert!(
        moved.starts_with("exported 24 nodes and 1 sessions"),
        "{moved}"
    );

    let mut other = Servers::start(1);
    other.leader();
    other.kill(0);
    run(&other, 0, "import", "--from", exported.path());
    other.restart(0);
    assert_same_nodes(&mut other.connect(0, Session::default(), 4000));
}

/// The files and folders at and below `path` on which other users have a right.
fn exposed(path: &Path) -> Vec<PathBuf> {
    let mode = path.metadata().expect("it exists").permissions().mode();
    let children = path.read_dir().into_iter().flatten().flatten();
    let below = children.flat_map(|it| exposed(&it.path()));
    below
        .chain((mode & 0o077 != 0).then(|| path.into()))
        .collect()
}

#[test]
fn imported_and_exported_data_is_private_whatever_the_umask() {
    let dir = tempfile::tempdir().expect("a directory");
    for arguments in [["import", "--from", GOLDEN], ["export", "--to", "export"]] {
        let mut shell = Command::new("sh");
        shell.args(["-c", "umask 0 && exec \"$0\" \"$@\""]);
        shell.arg(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
        let done = shell.args(arguments).current_dir(&dir).output();
        let done = done.expect("a shell");
        assert!(done.status.success(), "{done:?}");
    }
    for name in ["data/ringraft", "export"] {
        let exposed = exposed(&dir.path().join(name));
        assert!(exposed.is_empty(), "{exposed:?}");
    }
}

#[test]
fn an_import_that_was_killed_before_its_first_entry_lets_no_server_begin_empty() {
    let mut servers = Servers::start(2);
    servers.leader();
    for at in [0, 1] {
        servers.kill(at);
        fs::remove_dir_all(servers.processes.path(at).join("ringraft")).expect("it has run");
    }
    let data = servers.processes.path(0);
    fs::create_dir(data.join("version-2")).expect("a new directory");
    for file in fs::read_dir(Path::new(GOLDEN).join("version-2")).expect("a directory") {
        let file = file.expect("a file");
        fs::copy(file.path(), data.join("version-2").join(file.file_name())).expect("a copy");
    }
    let mut import = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
    import
        .args(["import", "--from"])
        .arg(&data)
        .arg(servers.config(0));
    servers.processes.start(0, &mut import);
    servers.until_logged("no leader yet: a majority");
    servers.kill(0);
    servers.restart(0);
    assert!(!servers.processes.until_exit(0).success());
    servers.until_logged("Import it first");

    servers.restart(1);
    run(&servers, 0, "import", "--from", &data);
    servers.restart(0);
    assert_same_nodes(&mut servers.connect(0, Session::default(), 30_000));

    // A server starts if its import is refused, because another one has come first.
    servers.kill(0);
    fs::write(data.join("ringraft-needs-import"), "").expect("written");
    servers.processes.start(0, &mut import);
    assert!(!servers.processes.until_exit(0).success());
    servers.until_logged("has sessions or nodes already");
    servers.restart(0);
    servers.connect(0, Session::default(), 30_000);
}

#[test]
fn an_import_reads_the_log_directory_of_the_configuration() {
    let old = tempfile::tempdir().expect("a directory");
    for file in fs::read_dir(Path::new(GOLDEN).join("version-2")).expect("a directory") {
        let file = file.expect("a file");
        let name = file.file_name().into_string().expect("text");
        let (kind, _) = name.split_once('.').expect("a kind and a number");
        let dir = old.path().join(kind).join("version-2");
        fs::create_dir_all(&dir).expect("a new directory");
        fs::copy(file.path(), dir.join(&name)).expect("a copy");
    }
    let logs = old.path().join("log");
    let mut servers = Servers::start_with(1, |_| format!("dataLogDir={}", logs.display()));
    servers.leader();
    servers.kill(0);
    let moved = run(
        &servers,
        0,
        "import",
        "--from",
        &old.path().join("snapshot"),
    );
    assert_eq!(moved, "imported 24 nodes and 1 sessions, up to zxid 0x32\n");
}

#[test]
fn an_import_warns_of_nodes_that_nobody_could_read() {
    let provider = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
    let mut servers = Servers::start_with(1, |_| provider.into());
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(
        crate::create_for(&mut client, "/kafka", ("sasl", "kafka")),
        0
    );
    servers.kill(0);
    let exported = servers.processes.path("exported");
    run(&servers, 0, "export", "--to", &exported);
    let warnings = |data: &str, more: &[&str]| {
        let mut import = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
        import.args(["import", "--from"]).arg(&exported).args(more);
        let done = import
            .arg("--data")
            .arg(servers.processes.path(data))
            .output()
            .expect("the server's program");
        assert!(done.status.success(), "{done:?}");
        String::from_utf8_lossy(&done.stderr).into_owned()
    };
    assert!(
        warnings("one", &[])
            .contains("nodes that nobody could read: 1 such as /kafka are for the scheme sasl")
    );
    assert!(
        !warnings("other", &["-Djava.security.auth.login.config=jaas.conf"])
            .contains("nobody could read")
    );
}
