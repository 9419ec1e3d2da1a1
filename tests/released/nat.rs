//! Upgrades a cluster of each server from the last release, across network namespaces and without
//! a key. No node's connections come from the address at which the others list it:
//!
//! | node | network |
//! |---|---|
//! | 1 | is a pod: it has another address after each restart, and its name follows late |
//! | 2 | dials from a second interface |
//! | 3 | is behind NAT, where nobody can dial it |
//!
//! Empty nodes cannot prove that they are members, so the cluster is bootstrapped with open raft
//! ports. Every later start has the default, which admits only members.

use std::fs;
use std::process::Command;

use test_support::network::{self, Network, ip, visit};
use test_support::processes::{Processes, Signal};
use test_support::sandbox::repeat_test_inside;
use test_support::tools::{missing_program, run, run_with};

use crate::cluster::{Outcome, Server};
use crate::counter::Counter;
use crate::nacos::Nacos;
use crate::release::Build;
use crate::zookeeper::ZooKeeper;

const ROUTER: usize = 4;
const HIDDEN: &str = "192.168.7.3";

#[test]
#[ignore = "tests/released/run upgrade"]
fn counter() {
    upgrade::<Counter>(6379, 7100, |id| {
        format!(
            "counter serve --id {id} --data data --segment-mib 4 --listen 0.0.0.0:7100 \
             --listen-clients 127.0.0.1:6379 --members 1=n1:7100/n1:6379,2=n2:7100/n2:6379,3=n3:7100/n3:6379"
        )
    });
}

#[test]
#[ignore = "tests/released/run upgrade"]
fn zookeeper() {
    upgrade::<ZooKeeper>(2181, 2888, |_| "ringraft-zookeeper zoo.cfg".into());
}

#[test]
#[ignore = "tests/released/run upgrade"]
fn nacos() {
    upgrade::<Nacos>(8848, 7848, |id| {
        format!(
            "ringraft-nacos --data data --listen 0.0.0.0:8848 --server-ip n{id} --servers n1:8848,n2:8848,n3:8848"
        )
    });
}

/// Moves host 3 to a network of its own, behind a router that translates its address.
fn hide_third_host() -> test_support::error::Fallible<()> {
    ip(3, "link del eth0")?;
    ip(
        3,
        &format!("link add eth0 type veth peer name eth1 netns n{ROUTER}"),
    )?;
    for (host, link, addr) in [(3, "eth0", HIDDEN), (ROUTER, "eth1", "192.168.7.1")] {
        ip(host, &format!("addr add {addr}/24 dev {link}"))?;
        ip(host, &format!("link set {link} up"))?;
    }
    ip(3, "route add default via 192.168.7.1")?;
    visit(ROUTER, || fs::write("/proc/sys/net/ipv4/ip_forward", "1"))?;
    let mut nft = network::on(ROUTER);
    nft.args(["nft", "-f", "-"]);
    let chain = "type nat hook postrouting priority 100; oifname eth0 masquerade;";
    run_with(
        nft,
        &format!("table ip nat {{ chain out {{ {chain} }}; }}\n"),
    )
    .map(drop)
}

/// `line`: the command line of a node.
fn upgrade<S: Server>(client_port: u16, raft_port: u16, line: impl Fn(usize) -> String) {
    let (old, new) = (&Build::released(), Build::current());
    if let Some(reason) = missing_program(&["nft"]) {
        return test_support::skip::skip(reason);
    }
    if !repeat_test_inside() {
        return;
    }
    let _network = Network::create(ROUTER).expect("a network");
    hide_third_host().expect("NAT");
    network::dial_from(2, &network::addr(102)).expect("a second address");
    let mut processes = Processes::new();
    let hosts = processes.path("hosts");
    let name_first = |addr: &str| {
        let lines = format!("127.0.0.1 localhost\n{addr} n1\n10.99.0.2 n2\n{HIDDEN} n3\n");
        fs::write(&hosts, lines).expect("written");
    };
    name_first(&network::addr(1));
    run(&["mount", "--bind", &hosts.to_string_lossy(), "/etc/hosts"]).expect("mounted");

    let start = |processes: &mut Processes, build: &Build, id: usize, is_open: bool| {
        let (dir, line) = (processes.path(id), line(id));
        fs::create_dir_all(dir.join("data")).expect("a directory");
        if S::NAME == ZooKeeper::NAME {
            let config = "dataDir=data\nclientPort=2181\nquorumListenOnAllIPs=true\n\
                          server.1=n1:2888:3888\nserver.2=n2:2888:3888\nserver.3=n3:2888:3888\n";
            fs::write(dir.join("zoo.cfg"), config).expect("written");
            fs::write(dir.join("data/myid"), id.to_string()).expect("written");
        }
        let (program, args) = line.split_once(' ').expect("a program");
        let mut command = network::on(id);
        command.arg(build.command(program).get_program());
        if is_open {
            command.env("RINGRAFT_OPEN_PORTS", "raft");
        }
        processes.start(id, command.args(args.split(' ')).current_dir(dir));
    };
    let until = |processes: &Processes, id, ask: &(dyn Fn(S) -> Outcome<bool> + Sync)| {
        let try_it = || S::connect(client_port).and_then(ask).ok().filter(|it| *it);
        processes.until(&format!("node {id} serves"), || visit(id, try_it));
    };
    let mut keys = Vec::new();
    let mut write_on_all = |processes: &Processes| {
        for id in 1..=3 {
            let key = format!("key-{}", keys.len());
            // A write that has failed may have been applied.
            until(processes, id, &|mut it| {
                Ok(it.has(&key)? || it.put(&key).is_ok())
            });
            keys.push(key);
        }
    };
    (1..=3).for_each(|id| start(&mut processes, old, id, true));
    write_on_all(&processes);

    // A restart that closes the ports, the upgrade, and a restart of the upgraded cluster.
    let rounds = [(old, [2, 1, 3]), (new, [1, 3, 2]), (new, [1, 3, 2])];
    let restarts = rounds.map(|(build, ids)| ids.map(|id| (build, id)));
    for (step, (build, id)) in restarts.into_iter().flatten().enumerate() {
        processes.signal(id, Signal::TERM);
        assert!(processes.until_exit(id).success(), "{}", processes.log());
        let pod = network::addr(10 + step);
        if id == 1 {
            ip(1, "addr flush dev eth0").expect("removed");
            ip(1, &format!("addr add {pod}/24 dev eth0")).expect("added");
        }
        start(&mut processes, build, id, false);
        if id == 1 {
            // Until its name follows, it meets only node 2, which may not lead.
            let listens = || std::net::TcpStream::connect(("127.0.0.1", client_port)).ok();
            processes.until("node 1 has started", || visit(1, listens));
            name_first(&pod);
        }
        write_on_all(&processes);
    }
    for id in 1..=3 {
        for key in &keys {
            until(&processes, id, &|mut it| it.has(key));
        }
    }

    // The router's address is that of node 3's connections, and gets no backup.
    let mut tool: Command = network::on(ROUTER);
    tool.arg(new.command("ringraft").get_program());
    tool.args(["backup", "--peers", &format!("n2:{raft_port}")]);
    let output = tool.arg(processes.path("backup")).output();
    let said = String::from_utf8_lossy(&output.expect("it runs").stderr).into_owned();
    assert!(said.contains("not the machine of a member"), "{said}");
    assert!(!processes.path("backup").exists());
}
