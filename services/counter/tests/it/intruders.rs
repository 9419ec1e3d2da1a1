//! Tests of a cluster's defences against garbage on the ports, a second process on a data
//! directory, a changed member list, a node of another cluster, and wiped nodes.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

use test_support::counters::{Cluster, Outcome, incr};

use crate::load::Load;
use crate::{DEADLINE, until};

/// Pseudorandom bytes, the same in every run.
fn garbage(len: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    })
    .take(len)
    .collect()
}

fn dial(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
    stream
        .set_read_timeout(Some(DEADLINE))
        .expect("a read timeout");
    stream
        .set_write_timeout(Some(DEADLINE))
        .expect("a write timeout");
    stream
}

/// Sends bytes and reads until the server closes the connection; returns what it sent.
fn send_until_closed(port: u16, bytes: &[u8]) -> String {
    let mut stream = dial(port);
    // The server may close the connection before it has read everything.
    let _ = stream.write_all(bytes);
    until_closed(&mut stream)
}

fn until_closed(stream: &mut TcpStream) -> String {
    let mut output = Vec::new();
    match stream.read_to_end(&mut output) {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
        Err(error) => panic!("the server neither replies nor closes the connection: {error}"),
    }
    String::from_utf8_lossy(&output).into_owned()
}

#[test]
fn malformed_commands_close_only_their_own_connection() {
    let cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let port = cluster.client_port(leader);
    let load = Load::start(&cluster, "a", 2);
    load.until_more(20);

    for bytes in [
        &b"*2\r\n$3\r\nGET\r\n$999999999\r\n"[..],
        b"*1000000000\r\n",
        b"*2\r\n$3\r\nGET\r\n$-5\r\n",
        b"*2\r\n$3\r\nGET\r\n:5\r\n",
        b"*99999999999999999999999\r\n",
        b"*1\r\n$4\r\nPINGxx",
        &[
            &b"*2\r\n$4\r\nINCR\r\n$1048577000\r\n"[..],
            &[b'x'; 200_000],
        ]
        .concat(),
        &[b'x'; 300_000],
    ] {
        let output = send_until_closed(port, bytes);
        let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]).into_owned();
        assert!(
            output.is_empty() || output.starts_with("-ERR Protocol error"),
            "{shown:?}: {output:?}"
        );
    }

    // A key over the length limit gets an error, and the connection stays usable.
    let mut stream = dial(port);
    let key = "k".repeat(70_000);
    write!(stream, "*2\r\n$4\r\nINCR\r\n$70000\r\n{key}\r\nPING\r\n").expect("sent");
    let output = until_line(&mut stream, "+PONG\r\n");
    assert!(output.starts_with("-ERR"), "{output:?}");

    // An incomplete command waits for its rest, whatever other clients do.
    let mut half = dial(port);
    half.write_all(b"*2\r\n$4\r\nINCR\r\n$4\r\nha")
        .expect("sent");
    // Random bytes may form an unknown inline command: either a reply or a close is fine.
    let mut noise = dial(port);
    let _ = noise.write_all(&garbage(50_000));
    let _ = noise.shutdown(Shutdown::Write);
    load.until_more(50);
    half.write_all(b"lf\r\n").expect("sent");
    assert_eq!(until_line(&mut half, "\r\n"), ":1\r\n");

    // Clients that disconnect in the middle of a command, and many silent ones.
    let silent: Vec<TcpStream> = (0..200).map(|_| dial(port)).collect();
    for cut in 1..20 {
        let mut stream = dial(port);
        stream
            .write_all(&b"*2\r\n$4\r\nINCR\r\n$4\r\ncut!\r\n"[..cut])
            .expect("sent");
    }
    load.until_more(50);
    drop(silent);

    load.stop_and_check(&cluster);
    assert_eq!(
        cluster.get(leader, "cut!"),
        0,
        "an incomplete command must not be executed"
    );
    assert_undisturbed(&cluster);
}

#[test]
fn a_client_that_closes_its_sending_side_still_gets_all_replies() {
    let cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let port = cluster.client_port(leader);
    for iteration in 0..20 {
        let mut stream = dial(port);
        let mut requests = b"INCR last\r\n".repeat(50);
        requests.extend(b"GET last\r\nINCR las");
        stream.write_all(&requests).expect("sent");
        stream.shutdown(Shutdown::Write).expect("connected");
        let output = until_closed(&mut stream);
        let (before, last) = (iteration * 50, iteration * 50 + 50);
        let mut expected: String = (before + 1..=last).map(|n| format!(":{n}\r\n")).collect();
        expected += &format!("${}\r\n{last}\r\n", last.to_string().len());
        assert_eq!(output, expected, "round {iteration}");
    }
    until("closed connections are released", || {
        send_until_closed(port, b"INFO clients\r\nQUIT\r\n").contains("connected_clients:1\r")
    });
}

/// Reads until the received bytes end with `end`.
fn until_line(stream: &mut TcpStream, end: &str) -> String {
    let mut output = Vec::new();
    let mut byte = [0];
    while !output.ends_with(end.as_bytes()) {
        stream.read_exact(&mut byte).unwrap_or_else(|error| {
            panic!("{error} after {:?}", String::from_utf8_lossy(&output));
        });
        output.push(byte[0]);
    }
    String::from_utf8_lossy(&output).into_owned()
}

/// Every server runs without an error, and none has panicked.
fn assert_undisturbed(cluster: &Cluster) {
    cluster.until_leader();
    for id in cluster.ids() {
        let info = cluster.info(id).expect("the server answers");
        assert_eq!(info.text("error"), "", "server {id}");
        assert!(
            !cluster.log(id).contains("panicked"),
            "server {id} panicked"
        );
    }
}

#[test]
fn garbage_on_the_raft_port_does_no_harm() {
    let cluster = Cluster::start(3);
    let load = Load::start(&cluster, "a", 2);
    load.until_more(20);
    let noise = garbage(100_000);
    let mut nonsense: Vec<&[u8]> = [1, 7, 8, 64, 4096, noise.len()]
        .map(|len| &noise[..len])
        .to_vec();
    nonsense.extend([
        &[0xff; 4096][..],
        &[0; 4096],
        b"GET / HTTP/1.1\r\nHost: raft\r\n\r\n",
    ]);
    let mut talking = Vec::new();
    for id in cluster.ids() {
        for bytes in &nonsense {
            let mut stream = dial(cluster.raft_port(id));
            let _ = stream.write_all(bytes); // The server may close the connection first.
            talking.push(stream);
        }
    }
    // Silent connections must not lock out peers.
    let silent: Vec<TcpStream> = cluster
        .ids()
        .flat_map(|id| (0..50).map(move |_| id))
        .map(|id| dial(cluster.raft_port(id)))
        .collect();
    load.until_more(50);
    for mut stream in talking {
        until_closed(&mut stream);
    }
    load.until_more(50);
    load.stop_and_check(&cluster);
    drop(silent);
    assert_undisturbed(&cluster);
}

#[test]
fn a_node_whose_directory_was_wiped_is_refused() {
    let mut cluster = Cluster::start(3);
    let wiped = cluster.until_leader() % 3 + 1;
    let others: Vec<usize> = cluster.ids().filter(|&id| id != wiped).collect();
    assert_eq!(cluster.incr(wiped, "a"), 1);
    cluster.until_caught_up();
    for id in cluster.ids() {
        cluster.kill(id);
    }
    let directory = cluster.data(wiped);
    let kept = directory.with_extension("kept");
    std::fs::rename(&directory, &kept).expect("moved away");

    // With only the wiped node as its peer, a node must not become leader: the wiped one may have
    // voted otherwise before.
    cluster.start_node(others[0]);
    cluster.start_node(wiped);
    until("the wiped node is refused", || {
        cluster.log(wiped).contains("has another directory")
    });
    let info = cluster.info(others[0]).expect("the server answers");
    assert_eq!(info.number("leader"), 0);
    // The other two form a majority without it.
    cluster.start_node(others[1]);
    let leader = cluster.until_leader_of(&others);
    assert_eq!(cluster.incr(leader, "a"), 2);

    // With its own directory, it is accepted again.
    cluster.kill(wiped);
    std::fs::remove_dir_all(&directory).expect("removed");
    std::fs::rename(&kept, &directory).expect("moved back");
    cluster.start_node(wiped);
    cluster.until_leader();
    cluster.until_caught_up();
    assert_eq!(cluster.get(wiped, "a"), 2);
}

#[test]
fn two_nodes_whose_directories_were_wiped_do_not_elect_each_other() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(1, "a"), 1);
    cluster.until_caught_up();
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in [2, 3] {
        cluster.remove_data(id);
    }
    let is_excluded = |cluster: &Cluster, id| {
        let info = cluster.info(id)?;
        info.find("excluded").map(|why| {
            assert!(why.contains("takes no part"), "{why}");
            assert_eq!(info.number("leader"), 0, "{info}");
        })
    };
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    for id in [2, 3] {
        until("a wiped node is excluded", || {
            is_excluded(&cluster, id).is_some()
        });
        cluster.until_logs(id, "its volume is not mounted");
    }
    // The exclusion is durable: it holds when the node that detected it is down.
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in [2, 3] {
        cluster.start_node(id);
    }
    for id in [2, 3] {
        cluster.until_answers(id);
        assert!(
            is_excluded(&cluster, id).is_some(),
            "excluded from the start"
        );
    }
}

#[test]
fn a_second_process_on_a_directory_is_refused() {
    let cluster = Cluster::start(3);
    let data = cluster.data(1);
    let path = data.display().to_string();
    // With other addresses, so that only the directory conflicts.
    let other = Cluster::prepare(3);
    let (code, output) = cluster.run_to_end(1, &data, &other.members);
    assert_eq!(code, Some(1), "{output}");
    assert!(
        output.contains(&path) && output.contains("in use by another process"),
        "{output}"
    );
    // With an identical command line, the error names the directory, not the ports.
    let (code, output) = cluster.run_to_end(1, &data, &cluster.members);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains(&path), "{output}");
    assert!(output.contains("in use by another process"), "{output}");
    assert_eq!(cluster.incr(1, "a"), 1, "the first process keeps serving");
}

#[test]
fn a_changed_member_list_is_ignored_and_another_node_id_refused() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.incr(1, "a"), 1);
    cluster.kill(1);
    let data = cluster.data(1);
    let shorter = cluster
        .members
        .rsplit_once(',')
        .expect("three members")
        .0
        .to_owned();
    // The list bootstraps an empty directory, and no other.
    cluster.start_with(1, &shorter);
    cluster.until_logs(1, "list of members ignored");
    assert_eq!(cluster.incr(1, "a"), 2, "all three are members");
    cluster.kill(1);
    let (code, output) = cluster.run_to_end(3, &data, &cluster.members);
    assert_eq!(code, Some(1), "{output}");
    let path = data.display().to_string();
    assert!(
        output.contains(&path) && output.contains("node"),
        "{output}"
    );
    // The refused start changed nothing, and the order of the list does not matter.
    let mut turned: Vec<&str> = cluster.members.split(',').collect();
    turned.reverse();
    let turned = turned.join(",");
    cluster.start_with(1, &turned);
    cluster.until_leader();
    assert_eq!(cluster.incr(1, "a"), 3);
}

#[test]
fn a_node_of_another_cluster_is_refused_by_its_peers() {
    let cluster = Cluster::start(3);
    assert_eq!(cluster.incr(1, "a"), 1);
    // It considers itself a member of a cluster of two, with this cluster's node 2.
    let mut stranger = Cluster::prepare(1);
    let second = cluster.members.split(',').nth(1).expect("three members");
    let members = format!("{},{second}", stranger.members);
    stranger.start_with(1, &members);
    for (log_of, id) in [(&stranger, 1), (&cluster, 2)] {
        until(
            format_args!("server {id} logs that the cluster ids differ"),
            || {
                log_of
                    .log(id)
                    .lines()
                    .any(|line| line.contains("is not cluster 0x"))
            },
        );
    }
    let mut client = stranger.client(1);
    assert_eq!(
        incr(&mut client, "a"),
        Outcome::Refused,
        "the foreign node has neither a leader nor a quorum"
    );
    for n in 2..=10 {
        assert_eq!(cluster.incr(n as usize % 3 + 1, "a"), n);
    }
    assert_eq!(
        stranger.info(1).expect("the server answers").text("leader"),
        "0"
    );
    assert_undisturbed(&cluster);
}
