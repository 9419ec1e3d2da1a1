//! The event loop does not wait for the file system.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use test_support::zookeeper::Session;

use crate::Servers;

/// Fails, and does not hang, if the server does not answer.
fn ask(port: u16, question: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .expect("a socket");
    stream.write_all(question.as_bytes()).expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect(question);
    answer
}

#[test]
fn monitors_and_clients_are_answered_while_listing_a_directory_hangs() {
    if !cfg!(all(target_os = "linux", target_env = "gnu")) {
        return test_support::skip::skip("needs LD_PRELOAD");
    }
    let admin = Cell::new(0);
    let mut servers = Servers::start_with(1, |free| {
        admin.set(free);
        format!(
            "tickTime=100000\nadmin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={free}"
        )
    });
    servers.kill(0);
    let [library, hang] = ["hung_listing.so", "hang"].map(|it| servers.processes.path(it));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/hung_listing.c");
    let mut compiler = Command::new("cc");
    compiler.arg("-std=gnu23");
    compiler
        .args(["-shared", "-fPIC", source, "-ldl", "-o"])
        .arg(&library);
    assert!(compiler.status().expect("cc runs").success());
    let mut server = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
    server
        .arg(servers.config(0))
        .env("LD_PRELOAD", library)
        .env("HANG_FILE", &hang);
    servers.processes.start(0, &mut server);
    let mut client = servers.connect(0, Session::default(), 600_000);
    let port = servers.client_ports[0];
    let size = || -> Option<u64> {
        ask(port, "dirs")
            .lines()
            .next()?
            .strip_prefix("datadir_size: ")?
            .parse()
            .ok()
    };

    File::create(&hang).expect("a writable directory");
    let added_bytes = 1 << 32;
    let sparse = File::create(servers.processes.path("0/ringraft/added"));
    sparse
        .and_then(|it| it.set_len(added_bytes))
        .expect("a sparse file");
    assert!((1..added_bytes).contains(&servers.until("it serves", size)));
    for word in ["conf", "dirs", "mntr", "srvr", "stat"] {
        assert!(!ask(port, word).is_empty(), "{word}");
        let answer = ask(
            admin.get(),
            &format!("GET /commands/{word} HTTP/1.1\r\n\r\n"),
        );
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    assert!(client.exists("/").expect("a reply"));

    fs::remove_file(hang).expect("it exists");
    servers.until("the size is current", || {
        size().filter(|it| added_bytes < *it)
    });
}
