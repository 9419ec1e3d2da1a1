//! `roster.tar.gz`: four hosts of the example `shards`, which were ended by SIGKILL. Their roster
//! has zones from the program and from the tool, the drained host 2, a group that was taken off the
//! list, and one that the hosts have deleted. `roster.json` shows the content of that file.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ringraft::admin::{self, Answer, HostReport, HostState, Request};
use ringraft_client::{Consistency, Guard, Options};
use serde_json::Value;
use test_support::processes::{DEADLINE, Processes};
use test_support::programs::example;

use crate::release::{Build, Release, claim_ports, run};

const PORTS: u16 = 11_520;
/// The hosts that have stayed, with their zones.
const HOSTS: [(u16, &str); 3] = [(1, "a"), (3, "b"), (4, "c")];
/// The groups that have stayed. Each has its number in the key `key`.
const GROUPS: [u32; 3] = [0, 2, 4];
/// The offset of the JSON in the file `roster` (`docs/file_format.md`).
const ROSTER_HEAD_BYTES: usize = 22;

#[test]
fn the_hosts_read_the_roster_and_the_groups_that_each_release_stored() {
    example("shards");
    let _ports = claim_ports(PORTS);
    for release in Release::since("d9c46c38") {
        let golden = release.unpack("roster");
        let mut processes = Processes::new();
        for (id, _) in HOSTS {
            start(&mut processes, Build::current(), golden.path(), id, &[]);
            check_roster(&processes.until("the host reports", || report(id)));
        }
        processes.until("the hosts have one uid", || {
            let [first, second, third] = HOSTS.map(|(id, _)| report(id).map(|it| it.uid()));
            first.filter(|uid| uid.anchor() == Some(0) && first == second && first == third)
        });
        for group in GROUPS {
            let reply = processes.until("the group answers", || {
                let client = client().group(group);
                let pending = client.read(b"key", Consistency::Linearizable);
                pending.ok()?.wait().ok()
            });
            assert_eq!(reply.bytes, format!("ok {group}").as_bytes());
        }
        // No host has a zone from its program now, and the tool misses no host or group.
        let mut hosts = admin::Hosts::new(&[addr(3)], Guard::default(), DEADLINE);
        let survey = hosts.survey(false).expect("a survey");
        assert_eq!(survey.groups(), GROUPS);
        for (id, zone) in HOSTS {
            assert_eq!(survey.zone(id.into()), Some(zone));
        }
        admin(Build::current(), "--all snapshot");
        // A command stores the roster in the present version.
        admin(Build::current(), "rebalance-replicas --drain 2");
        processes.kill(1);
        start(&mut processes, Build::current(), golden.path(), 1, &[]);
        let host = processes.until("the host reports", || report(1));
        check_roster(&host);
        assert!(host.uid().is_same(survey.uid()));
    }
}

fn check_roster(host: &HostReport) {
    let roster = host.roster.as_ref().expect("it is a host");
    let hosts = roster
        .hosts()
        .map(|(id, addr)| (id, addr.to_owned(), roster.zone(id)));
    let expected = HOSTS.map(|(id, zone)| (id.into(), addr(id), Some(zone)));
    assert_eq!(Vec::from_iter(hosts), expected);
    assert_eq!(roster.state(2), Some(HostState::Removed));
    assert_eq!(roster.addr(2), Some(&*addr(2)));
    assert!(
        roster.lists_groups() && roster.groups().eq(GROUPS),
        "{roster:?}"
    );
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let (release, build) = (Release::last(), Build::released());
    let _ports = claim_ports(PORTS);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut processes = Processes::new();
    let initial_members = [1, 2, 3].map(|id| format!("{id}={}", addr(id))).join(",");
    let bootstrap = ["--groups", "5", "--founders", &initial_members];
    for id in 1..=3 {
        start(&mut processes, &build, dir.path(), id, &bootstrap);
    }
    start(&mut processes, &build, dir.path(), 4, &["--zone", "c"]);
    for id in 1..=4 {
        processes.until("the host reports", || report(id));
    }
    for group in 0..5 {
        processes.until("the group takes a command", || {
            let command = format!("set key {group}");
            let client = client().group(group);
            client.propose(command.as_bytes()).ok()?.wait().ok()
        });
    }
    let moves = format!("--add 4={} --drain 2 --zone a=1 --zone b=3", addr(4));
    admin(&build, &format!("rebalance-replicas {moves}"));
    processes.kill(2);
    admin(&build, "--group 1 delete-group --close --yes");
    for (id, _) in HOSTS {
        let delete = format!("--group 3 delete-group --close --yes --node {id}");
        admin(&build, &delete);
    }
    // Each host has recorded only its own deletion so far.
    admin(&build, "rebalance");
    check_roster(&processes.until("the host reports", || report(1)));
    drop(processes);

    let stored = fs::read(dir.path().join("1/roster")).expect("read");
    let roster: Value = serde_json::from_slice(&stored[ROSTER_HEAD_BYTES..]).expect("JSON");
    fs::write(dir.path().join("roster.json"), format!("{roster:#}\n")).expect("written");
    release.pack("roster", dir.path());
}

fn addr(id: u16) -> String {
    format!("127.0.0.1:{}", PORTS + 5 + id)
}

fn client_addr(id: u16) -> String {
    format!("127.0.0.1:{}", PORTS + id)
}

fn start(processes: &mut Processes, build: &Build, dir: &Path, id: u16, more: &[&str]) {
    let mut host = build.command("shards");
    host.args(["host", "--id", &id.to_string(), "--addr", &addr(id)]);
    host.args(["--listen", &client_addr(id)]).args(more);
    host.arg("--data").arg(dir.join(id.to_string()));
    processes.start(id.into(), &mut host);
}

fn client() -> ringraft_client::Cluster {
    let addrs = HOSTS.map(|(id, _)| client_addr(id));
    ringraft_client::Cluster::new(addrs, &Options::new()).expect("a client")
}

fn admin(build: &Build, command: &str) {
    run(build
        .command("ringraft")
        .args(["admin", "--peers", &addr(3)])
        .args(command.split(' ')));
}

/// `None` until the host has opened its groups.
fn report(id: u16) -> Option<HostReport> {
    let limit = Duration::from_secs(5);
    let mut client = admin::Client::connect(&addr(id), &Guard::default(), limit).ok()?;
    let request = Request::new(admin::Command::Status { detail: false });
    match client.ask(&request).ok()? {
        Answer::Status(host) if host.accepts_replicas => Some(host),
        _ => None,
    }
}
