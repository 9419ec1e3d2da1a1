//! Servers that answer and do not work.

use std::io::{Read, Write};
use std::net::TcpStream;

use test_support::counters::{Cluster, Outcome, incr};
use test_support::hangs::{self, Hung, Part};
use test_support::processes::Signal;

use crate::{DEADLINE, until_some};

#[test]
fn no_hung_thread_of_the_leader_stops_the_others() {
    for threads in ["--threads=separate-apply", "--threads=per-stage"] {
        let cluster = Cluster::start_with_args(3, &[threads]);
        let find_leader = || {
            cluster.until_caught_up();
            cluster.until_leader()
        };
        hangs::each_part_of_the_leader(&cluster.processes, find_leader, |hung, _| {
            let (writer, reader) = (hung % 3 + 1, (hung + 1) % 3 + 1);
            let written = until_some("a write succeeds", || {
                match incr(&mut cluster.client(writer), "a") {
                    Outcome::Done(value) => Some(value),
                    Outcome::Refused | Outcome::Unknown => None,
                }
            });
            assert!(cluster.get(reader, "a") >= written);
        });
    }
}

#[test]
fn clients_do_not_wait_for_the_shutdown_of_the_node() {
    let mut cluster = Cluster::start_with_args(1, &["--threads=separate-apply"]);
    cluster.until_leader();
    cluster.incr(1, "a");
    let addr = ("127.0.0.1", cluster.client_port(1));
    let mut client = TcpStream::connect(addr).expect("it listens");
    client.set_read_timeout(Some(DEADLINE)).expect("a socket");
    client.write_all(b"*1\r\n$4\r\nPING\r\n").expect("sent");
    client.read_exact(&mut [0; 7]).expect("a reply");
    // The node cannot end without this thread.
    let Some(hung) = Hung::of(&cluster.processes, 1, Part::Machine) else {
        return;
    };
    cluster.processes.signal(1, Signal::TERM);
    assert_eq!(client.read(&mut [0]).expect("it is closed"), 0);
    TcpStream::connect(addr).expect_err("the port is closed");
    drop(hung);
    assert!(cluster.until_exit(1).success());
}

#[test]
fn the_last_server_does_not_wait_for_a_write_without_a_quorum() {
    let mut cluster = Cluster::start(3);
    cluster.until_caught_up();
    let last = cluster.until_leader();
    let addr = ("127.0.0.1", cluster.client_port(last));
    let mut client = TcpStream::connect(addr).expect("it listens");
    for id in cluster.ids().filter(|id| *id != last) {
        assert!(cluster.terminate(id).success());
    }
    let write = b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n";
    client.write_all(write).expect("sent");
    cluster.until_info(last, "leader", "0");
    assert!(cluster.terminate(last).success());
    let log = cluster.log(last);
    assert!(!log.contains("shutdown has timed out"), "{log}");
}
