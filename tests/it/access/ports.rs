//! The table of all ports in SECURITY.md: who gets in by default, and with the setting that opens
//! the port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use ringraft::options::Guard;
use ringraft::{Member, Node, NodeId, ServeOptions};
use test_support::network::{self, Network, visit};
use test_support::processes::Processes;
use test_support::sandbox::repeat_test_inside;
use test_support::wait::{DEADLINE, until, until_some};
use test_support::zookeeper::{self, Session};

use super::members::Sum;
use super::{Impostor, STRANGER, administers};

/// The machines: the servers' own, another member's, and one without a member.
const OWN: usize = 1;
const MEMBER: usize = 2;
const NEIGHBOUR: usize = 3;
const SERVER: &str = "10.99.0.1";

/// The farthest machine from which somebody without a secret gets in.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Reach {
    Own,
    Members,
    Anybody,
}

/// A port, whether a client there gets in, and its reach by default and when it is opened.
type Row = (&'static str, fn() -> bool, Reach, Reach);

#[rustfmt::skip]
const PORTS: [Row; 19] = {
    use Reach::{Anybody, Members, Own};
    [
        ("counter: raft, as an administrator", || as_administrator(7100), Members, Anybody),
        ("counter: raft, as a node", || as_node(7100), Members, Anybody),
        ("counter: data", || redis("GET a"), Own, Anybody),
        ("counter: members", || redis("RAFT TAKEBACK"), Own, Own),
        ("counter: metrics", || http(9101, "/metrics"), Anybody, Anybody),
        ("ZooKeeper: raft, as an administrator", || as_administrator(2888), Members, Anybody),
        ("ZooKeeper: raft, as a node", || as_node(2888), Members, Anybody),
        ("ZooKeeper: clients", znode, Anybody, Anybody),
        ("ZooKeeper: admin server, data", || http(8080, "/commands/dump"), Own, Anybody),
        ("ZooKeeper: admin server, probes", || http(8080, "/commands/ruok"), Anybody, Anybody),
        ("ZooKeeper: metrics", || http(9102, "/metrics"), Anybody, Anybody),
        ("Nacos: raft, as an administrator", || as_administrator(7848), Members, Anybody),
        ("Nacos: raft, as a node", || as_node(7848), Members, Anybody),
        ("Nacos: clients", || http(8848, "/nacos/v1/ns/instance/list?serviceName=a"), Anybody, Anybody),
        ("Nacos: operators", || http(8848, "/nacos/v1/console/namespaces"), Own, Anybody),
        ("Nacos: metrics", || http(9103, "/metrics"), Anybody, Anybody),
        ("library: raft, as an administrator", || as_administrator(7200), Members, Anybody),
        ("library: raft, as a node", || as_node(7200), Members, Anybody),
        ("library: Node::serve", served, Members, Anybody),
    ]
};

fn as_administrator(port: u16) -> bool {
    administers(&format!("{SERVER}:{port}"), &Guard::default())
}

fn as_node(port: u16) -> bool {
    Impostor::dial(&format!("{SERVER}:{port}"), STRANGER).gets_in()
}

/// Sends a request, and returns all that comes back.
fn exchange(port: u16, request: &str) -> String {
    let mut stream = until_some(format_args!("port {port} is open"), || {
        TcpStream::connect((SERVER, port)).ok()
    });
    stream.set_read_timeout(Some(DEADLINE)).expect("a socket");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer); // A refusal may end with a reset.
    String::from_utf8_lossy(&answer).into()
}

fn redis(command: &str) -> bool {
    let reply = until_some(command, || {
        let reply = exchange(6379, &format!("{command}\r\nQUIT\r\n"));
        (!reply.is_empty()).then_some(reply)
    });
    !reply.starts_with("-DENIED") && !reply.starts_with("-NOPERM")
}

fn http(port: u16, path: &str) -> bool {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    until_some(path, || match exchange(port, &request).get(9..12)? {
        "200" => Some(true),
        "401" | "403" => Some(false),
        _ => None,
    })
}

fn znode() -> bool {
    until_some("ZooKeeper serves", || {
        let addr = format!("{SERVER}:2181");
        let client = zookeeper::Client::connect_to(&addr, Session::default(), 0, 30_000);
        client.ok()?.exists("/zookeeper").ok()
    })
}

fn served() -> bool {
    let options = ringraft_client::Options::new().timeout(Duration::from_secs(1));
    until_some("the port answers", || {
        let client = ringraft_client::Client::new(&[format!("{SERVER}:8200")], &options).ok()?;
        match client.propose(&[0]).and_then(|it| it.wait()) {
            Ok(_) => Some(true),
            Err(error) => error
                .to_string()
                .contains("OPEN_PORTS=serve")
                .then_some(false),
        }
    })
}

/// Starts the three servers on a machine, each as one of two.
fn start_servers(processes: &mut Processes, id: usize, is_opened: bool) {
    let (programs, dir) = (test_support::programs::servers(), processes.path(id));
    fs::create_dir_all(dir.join("zookeeper")).expect("a directory");
    fs::write(dir.join("zookeeper/myid"), id.to_string()).expect("written");
    let config = format!(
        "dataDir=zookeeper\nclientPort=2181\nadmin.allowRemote={is_opened}\n\
         server.1=10.99.0.1:2888:3888\nserver.2=10.99.0.2:2888:3888\n"
    );
    fs::write(dir.join("zoo.cfg"), config).expect("written");
    let lines = [
        format!(
            "ringraft-counter serve --id {id} --data counter --segment-mib 4 --metrics 0.0.0.0:9101 \
             --members 1=10.99.0.1:7100/10.99.0.1:6379,2=10.99.0.2:7100/10.99.0.2:6379"
        ),
        "ringraft-zookeeper zoo.cfg --metrics 0.0.0.0:9102".into(),
        format!(
            "ringraft-nacos --data nacos --listen 10.99.0.{id}:8848 --metrics 0.0.0.0:9103 \
             --servers 10.99.0.1:8848,10.99.0.2:8848"
        ),
    ];
    for (at, line) in lines.iter().enumerate() {
        let (program, args) = line.split_once(' ').expect("a program");
        let mut command: Command = network::on(id);
        command.arg(programs.join(program)).args(args.split(' '));
        if is_opened {
            command.env("RINGRAFT_OPEN_PORTS", "raft");
            command.env("RINGRAFT_PROTECTED_MODE", "no");
            command.env("NACOS_AUTH_ADMIN_ENABLE", "false");
        }
        processes.start(10 * id + at, command.current_dir(&dir));
    }
}

/// Starts a program of the library, with a learner that never runs.
fn start_library(dir: &Path, guard: &Guard) -> (Node, ringraft::Server) {
    let members = vec![
        Member::voter(NodeId(1), "10.99.0.1:7200"),
        Member::learner(NodeId(2), "10.99.0.2:7200"),
    ];
    let builder = Node::builder(NodeId(1), dir, members).guard(guard.clone());
    let node = builder.start(Sum::default()).expect("it starts");
    let server = node.serve((SERVER, 8200), &ServeOptions::new().guard(guard.clone()));
    until("it leads", || node.leader().is_some());
    (node, server.expect("the port opens"))
}

fn check_all_ports(is_opened: bool) {
    // Before the sandbox, which has no way to a registry.
    test_support::programs::servers();
    if !repeat_test_inside() {
        return;
    }
    let _network = Network::create(NEIGHBOUR).expect("a network");
    let mut processes = Processes::new();
    start_servers(&mut processes, OWN, is_opened);
    start_servers(&mut processes, MEMBER, is_opened);
    let guard = if is_opened {
        Guard::open()
    } else {
        Guard::default()
    };
    let _library = visit(OWN, || start_library(&processes.path("library"), &guard));
    // A server knows its members once it serves.
    visit(OWN, || {
        until("the counter serves", || {
            exchange(6379, "GET a\r\nQUIT\r\n").starts_with('$')
        });
        assert!(znode() && http(9103, "/readyz"));
    });

    let machines = [
        (OWN, Reach::Own),
        (MEMBER, Reach::Members),
        (NEIGHBOUR, Reach::Anybody),
    ];
    thread::scope(|scope| {
        for (port, gets_in, by_default, opened) in PORTS {
            let reach = if is_opened { opened } else { by_default };
            scope.spawn(move || {
                for (machine, distance) in machines {
                    let expected = distance <= reach;
                    assert_eq!(
                        visit(machine, gets_in),
                        expected,
                        "{port} from {distance:?}"
                    );
                }
            });
        }
    });
}

#[test]
fn by_default_a_neighbour_is_only_a_client_of_zookeeper_and_nacos() {
    check_all_ports(false);
}

#[test]
fn one_setting_opens_each_port() {
    check_all_ports(true);
}
