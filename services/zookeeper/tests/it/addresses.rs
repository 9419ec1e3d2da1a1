//! Servers that listen elsewhere than the others dial.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use ringraft::admin::{Answer, Client, Command, Request};
use ringraft::options::Guard;
use test_support::zookeeper::{GET, Session};

use crate::{Ports, Processes, Servers, path};

/// Three servers on one host of the loopback interface. The server at place `n` has the id `n + 1`.
struct Site {
    servers: Servers,
    host: &'static str,
    peer_ports: Vec<u16>,
}

impl Site {
    fn new(host: &'static str) -> Self {
        let mut ports = Ports::claim();
        let peer_ports = (0..3).map(|_| ports.next()).collect();
        let servers = Servers {
            processes: Processes::new(),
            client_ports: (0..3).map(|_| ports.next()).collect(),
            ports,
        };
        Self {
            servers,
            host,
            peer_ports,
        }
    }

    fn addr(&self, at: usize) -> String {
        format!("{}:{}", self.host, self.peer_ports[at])
    }

    fn line(&self, at: usize, host: &str) -> String {
        let (peers, clients) = (self.peer_ports[at], self.servers.client_ports[at]);
        format!("server.{}={host}:{peers}:1;127.0.0.1:{clients}", at + 1)
    }

    /// Starts or restarts a server with this host in its own line, and the first `count` lines.
    fn start(&mut self, at: usize, own: &str, count: usize, more: &str) {
        self.servers.kill(at);
        let data = self.servers.processes.path(at);
        fs::create_dir_all(&data).expect("a directory");
        fs::write(data.join("myid"), (at + 1).to_string()).expect("written");
        let line = |other| self.line(other, if other == at { own } else { self.host });
        let lines = (0..count).map(line).collect::<Vec<_>>().join("\n");
        let data = data.display();
        let text = format!("admin.enableServer=false\ndataDir={data}\n{lines}\n{more}\n");
        fs::write(self.servers.config(at), text).expect("written");
        self.servers.restart(at);
    }

    /// The addresses of the members that a server has.
    fn members(&self, at: usize) -> Option<Vec<String>> {
        members_at(&self.addr(at))
    }

    /// Waits until these servers have the addresses that the others dial, as members and in
    /// `/zookeeper/config`.
    fn until_ensemble(&self, places: &[usize]) {
        let addrs: Vec<String> = (0..3).map(|at| self.addr(at)).collect();
        let lines: Vec<String> = (0..3).map(|at| self.line(at, self.host)).collect();
        for &at in places {
            self.servers.until("the same members", || {
                self.members(at).filter(|members| *members == addrs)
            });
            self.servers.until("the same lines", || {
                let mut client = self.servers.connect(at, Session::default(), 30_000);
                let read = client.call(GET, path("/zookeeper/config").bool(false));
                let text = read.ok()?.1.next_text().replace(":participant", "");
                text.starts_with(&lines.join("\n")).then_some(())
            });
        }
    }
}

fn members_at(addr: &str) -> Option<Vec<String>> {
    let limit = Duration::from_secs(10);
    let mut client = Client::connect(addr, &Guard::default(), limit).ok()?;
    let request = Request::new(Command::Status { detail: false }).of_group(0);
    let Answer::Status(mut host) = client.ask(&request).ok()? else {
        return None;
    };
    let members = host.groups.pop()?.members.list.into_iter();
    Some(members.map(|member| member.addr).collect())
}

#[test]
fn a_server_without_a_line_logs_its_raft_address_and_gets_a_fixed_one_from_a_line() {
    let mut site = Site::new("127.0.0.1");
    let port = site.servers.client_ports[0];
    let clients = format!("clientPortAddress=127.0.0.1\nclientPort={port}");
    site.start(0, "", 0, &clients);
    let mut client = site.servers.connect(0, Session::default(), 30_000);
    assert_eq!(client.create("/kept", 0).expect("a reply"), 0);
    let logged = site.servers.until("it logs the address", || {
        let log = site.servers.processes.log();
        let (_, rest) = log.split_once("`backup`: ")?;
        Some(rest.split_once(". ")?.0.to_owned())
    });
    site.servers
        .until("it answers there", || members_at(&logged));

    site.start(0, "127.0.0.1", 1, "");
    site.servers.until("it has the address of its line", || {
        site.members(0).filter(|members| *members == [site.addr(0)])
    });
    let mut client = site.servers.connect(0, Session::default(), 30_000);
    assert!(client.exists("/kept").expect("a reply"));
}

#[test]
fn servers_that_name_themselves_by_a_wildcard_take_the_address_that_the_others_dial() {
    let mut site = Site::new("127.0.0.1");
    site.start(0, "0.0.0.0", 3, "");
    site.servers.until("it waits", || {
        let log = site.servers.processes.log();
        log.contains("own address not known yet").then_some(())
    });
    // One asks a server that waits, and the last one asks servers that run.
    site.start(1, "0.0.0.0", 3, "");
    site.servers
        .until("both run", || site.members(0).and(site.members(1)));
    site.start(2, "[::]", 3, "");
    site.until_ensemble(&[0, 1, 2]);

    // Without the others, the directory knows the address.
    (0..3).for_each(|at| site.servers.kill(at));
    site.servers.restart(2);
    let members = site.servers.until("it runs alone", || site.members(2));
    assert_eq!(members[2], site.addr(2));
}

#[test]
fn the_old_machine_of_a_server_with_a_wildcard_does_not_take_its_new_address() {
    let mut site = Site::new("127.0.0.1");
    (0..3).for_each(|at| site.start(at, "0.0.0.0", 3, ""));
    site.until_ensemble(&[0, 1, 2]);
    site.servers.kill(2);
    let (old_addr, data) = (site.addr(2), site.servers.processes.path(2));
    let left = data.with_extension("left");
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([&data, &left])
        .status();
    assert!(copied.expect("cp runs").success());
    let old_config = fs::read_to_string(site.servers.config(2)).expect("it was written");
    site.peer_ports[2] = site.servers.ports.next();
    let old_port = std::mem::replace(&mut site.servers.client_ports[2], site.servers.ports.next());
    for at in 0..3 {
        // The last one learns its address from the others.
        site.start(at, "0.0.0.0", 3, "");
        site.servers.until("it answers", || site.members(at));
    }
    site.servers.until("it has moved", || {
        site.members(0).filter(|it| it[2] == site.addr(2))
    });

    site.servers.client_ports.push(old_port);
    let old_config = old_config.replace(&data.display().to_string(), &left.display().to_string());
    fs::write(site.servers.config(3), old_config).expect("written");
    site.servers.restart(3);
    site.servers.until("it is refused at its old address", || {
        let log = site.servers.processes.log();
        let line = format!("reach this one at {old_addr}");
        (log.matches(&line).count() == 2 && log.contains("two processes use the same node id"))
            .then_some(())
    });
}

#[test]
fn a_single_server_with_a_wildcard_grows_into_an_ensemble() {
    let mut site = Site::new("127.0.0.1");
    site.start(0, "0.0.0.0", 1, "");
    let mut client = site.servers.connect(0, Session::default(), 30_000);
    assert_eq!(client.create("/kept", 0).expect("a reply"), 0);
    (0..3).for_each(|at| site.start(at, "0.0.0.0", 3, ""));
    site.until_ensemble(&[0, 1, 2]);
    let mut client = site.servers.connect(2, Session::default(), 30_000);
    assert!(client.exists("/kept").expect("a reply"));
}

#[test]
fn servers_on_ipv6_listen_on_other_addresses_only_if_asked_to() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        test_support::skip::skip("this machine has no IPv6");
        return;
    }
    let mut site = Site::new("[::1]");
    site.start(0, "[::1]", 3, "");
    site.start(1, "[::1]", 3, "quorumListenOnAllIPs=true");
    site.start(2, "0.0.0.0", 3, "");
    site.until_ensemble(&[0, 1, 2]);
    let has_ipv4 = |at: usize| TcpStream::connect(("127.0.0.1", site.peer_ports[at])).is_ok();
    assert_eq!([0, 1, 2].map(has_ipv4), [false, true, true]);
}
