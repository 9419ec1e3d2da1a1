//! Operators edit the `server.N` lines, and restart the servers in turn.

use std::fs;
use std::time::Duration;

use ringraft::NodeId;
use ringraft::admin::{self, Answer, Command, Hosts, MemberChange, Request};
use ringraft::options::Guard;
use test_support::zookeeper::{Client, GET, PING, Packet, Session};

use crate::{Ports, Processes, Servers, path};

/// Machines with fixed ports. The server at place `n` has the id `n`.
struct Site {
    servers: Servers,
    peer_ports: Vec<u16>,
    more: &'static str,
}

impl Site {
    fn new(more: &'static str) -> Self {
        let mut ports = Ports::claim();
        let peer_ports = (0..6).map(|_| ports.next()).collect();
        let servers = Servers {
            processes: Processes::new(),
            client_ports: (0..6).map(|_| ports.next()).collect(),
            ports,
        };
        Self {
            servers,
            peer_ports,
            more,
        }
    }

    fn line(&self, id: usize) -> String {
        let (peers, clients) = (self.peer_ports[id], self.servers.client_ports[id]);
        format!("server.{id}=127.0.0.1:{peers}:1;127.0.0.1:{clients}")
    }

    /// Starts or restarts these servers with this list.
    fn start(&mut self, ids: &[usize], list: &[usize]) {
        for &id in ids {
            self.servers.kill(id);
            let (data, port) = (
                self.servers.processes.path(id),
                self.servers.client_ports[id],
            );
            fs::create_dir_all(&data).expect("a directory");
            fs::write(data.join("myid"), id.to_string()).expect("written");
            let lines: Vec<String> = list.iter().map(|id| self.line(*id)).collect();
            let text = format!(
                "admin.enableServer=false\n4lw.commands.whitelist=*\nreadonlymode.enabled=true\nclientPortAddress=127.0.0.1\n\
                 clientPort={port}\ndataDir={}\n{}\n{}\n",
                data.display(),
                lines.join("\n"),
                self.more
            );
            fs::write(self.servers.config(id), text).expect("written");
            self.servers.restart(id);
        }
    }

    fn client(&self, id: usize) -> Client {
        self.servers.connect(id, Session::default(), 30_000)
    }

    /// Waits until each of these servers has `/kept`, and names all of them in `/zookeeper/config`.
    fn until_ensemble(&self, list: &[usize]) {
        let lines: Vec<String> = list.iter().map(|id| self.line(*id)).collect();
        for &id in list {
            self.servers.until(&format!("{id} has {list:?}"), || {
                let mut client = self.client(id);
                let read = client.call(GET, path("/zookeeper/config").bool(false));
                let text = read.ok()?.1.next_text().replace(":participant", "");
                let is_right = text.starts_with(&(lines.join("\n") + "\nversion="));
                (is_right && client.exists("/kept").ok()?).then_some(())
            });
        }
    }

    fn until_says(&self, id: usize, word: &str, says: &str) {
        let ask = || self.servers.ask(id, word).filter(|it| it.contains(says));
        self.servers.until(says, ask);
    }

    fn admin(&self, id: usize) -> Hosts {
        let addr = format!("127.0.0.1:{}", self.peer_ports[id]);
        Hosts::new(&[addr], Guard::default(), Duration::from_secs(30))
    }
}

#[test]
fn only_a_server_that_has_run_alone_starts_with_a_list_that_was_left_empty() {
    let mut site = Site::new("");
    site.start(&[4], &[]);
    assert_eq!(site.client(4).create("/kept", 0).expect("a reply"), 0);
    let file = site.servers.processes.path("dynamic");
    fs::write(&file, "").expect("written");
    let more = format!(
        "standaloneEnabled=false\ndynamicConfigFile={}",
        file.display()
    );
    site.more = more.leak();
    site.start(&[4], &[]);
    assert!(site.client(4).exists("/kept").expect("a reply"));

    let refuse = |site: &mut Site, id, why| {
        site.start(&[id], &[]);
        assert!(!site.servers.processes.until_exit(id).success());
        site.servers.until_logged(why);
    };
    refuse(&mut site, 1, "would begin alone and empty");
    // A server that has only waited for the others has a directory, and no data.
    site.start(&[2], &[1, 2]);
    site.until_says(2, "ruok", "imok");
    refuse(&mut site, 2, "would begin alone and empty");

    site.start(&[1, 2], &[1, 2]);
    assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
    refuse(&mut site, 1, "belongs to an ensemble");
    site.start(&[1], &[1, 2]);
    site.until_ensemble(&[1, 2]);
}

#[test]
fn a_member_whose_file_has_lost_its_list_does_not_serve_alone() {
    let mut site = Site::new("");
    site.start(&[1, 2], &[1, 2]);
    assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
    site.until_ensemble(&[1, 2]);
    site.start(&[1, 2], &[]);
    assert!(!site.servers.processes.until_exit(2).success());
    site.until_says(1, "isro", "ro");
    site.start(&[1, 2], &[1, 2]);
    site.until_ensemble(&[1, 2]);
}

#[test]
fn a_single_server_grows_and_shrinks_by_its_list() {
    let mut site = Site::new("");
    site.start(&[2], &[]);
    assert_eq!(site.client(2).create("/kept", 0).expect("a reply"), 0);
    site.start(&[2, 1, 3], &[1, 2, 3]);
    site.until_ensemble(&[1, 2, 3]);

    // Server 4 replaces one that runs, and has a client.
    let mut client = site.client(1);
    site.start(&[4], &[2, 3, 4]);
    site.until_says(4, "srvr", "waits to be added");
    assert_eq!(site.servers.ask(4, "isro").as_deref(), Some("null"));
    site.start(&[2, 3], &[2, 3, 4]);
    site.until_ensemble(&[2, 3, 4]);
    site.until_says(1, "ruok", "was removed");
    site.servers.kill(1);
    site.servers.restart(1);
    site.until_says(1, "ruok", "not a member");
    assert!(client.call(PING, Packet::default()).is_err());
    assert!(Client::connect(site.servers.client_ports[1], Session::default(), 30_000).is_err());

    // One loses its directory, and then another one moves.
    site.servers.kill(3);
    fs::remove_dir_all(site.servers.processes.path(3)).expect("it was there");
    site.start(&[3], &[2, 3, 4]);
    site.until_says(3, "srvr", "Mode: follower");
    // While the change is joint, it needs the server that is about to move.
    let addr = format!("127.0.0.1:{}", site.peer_ports[3]);
    site.servers.until("the change has ended", || {
        let limit = Duration::from_secs(10);
        let mut client = admin::Client::connect(&addr, &Guard::default(), limit).ok()?;
        let request = Request::new(Command::Status { detail: false }).of_group(0);
        let Answer::Status(mut host) = client.ask(&request).ok()? else {
            return None;
        };
        let group = host.groups.pop()?;
        (!group.members.changing && group.members.index <= group.applied).then_some(())
    });
    site.peer_ports[4] = site.servers.ports.next();
    site.start(&[4, 2, 3], &[2, 3, 4]);
    site.until_ensemble(&[2, 3, 4]);
}

#[test]
fn an_administrator_has_the_last_word_over_a_reconfig_and_over_an_unchanged_list() {
    let mut site = Site::new(
        "reconfigEnabled=true\nDigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=",
    );
    site.start(&[0, 1], &[0, 1]);
    let mut client = site.client(0);
    assert_eq!(client.create("/kept", 0).expect("a reply"), 0);
    site.until_ensemble(&[0, 1]);
    assert_eq!(crate::add_auth(&mut client, "digest", "super:test"), 0);
    // These servers never start.
    let mut add = |ids: &[usize]| {
        let lines: Vec<String> = ids.iter().map(|id| site.line(*id)).collect();
        client
            .call(16, path(&lines.join(",")).int(-1).int(-1).long(-1))
            .expect("a reply")
            .0
    };
    assert_eq!(add(&[2, 3]), -13, "two of four are no majority");
    site.until_ensemble(&[0, 1]);
    assert_eq!(add(&[2]), 0);
    let mut admin = site.admin(1);
    let count = |admin: &mut Hosts| Some(admin.leader(0).ok()??.1.members.list.len());
    let is_added = || (count(&mut admin)? == 3).then_some(());
    site.servers.until("it is a learner", is_added);
    let removed = admin.change_members(0, &MemberChange::Remove(NodeId(2)), None);
    removed.expect("it is a member");
    site.until_ensemble(&[0, 1]);
    site.start(&[0, 1], &[0, 1]);
    site.until_ensemble(&[0, 1]);
    let mut admin = site.admin(1);
    assert_eq!(site.servers.until("a leader", || count(&mut admin)), 2);
}

#[test]
fn a_reconfig_removes_a_server_although_a_new_one_does_not_run_yet() {
    let mut site = Site::new(
        "reconfigEnabled=true\nDigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=",
    );
    site.start(&[0, 1, 2], &[0, 1, 2]);
    let mut client = site.client(0);
    assert_eq!(client.create("/kept", 0).expect("a reply"), 0);
    site.until_ensemble(&[0, 1, 2]);
    assert_eq!(crate::add_auth(&mut client, "digest", "super:test"), 0);
    let change = path(&site.line(3)).text("2").int(-1).long(-1);
    assert_eq!(client.call(16, change).expect("a reply").0, 0);
    let until_voters = |site: &Site, expected: usize| {
        let mut admin = site.admin(1);
        site.servers.until("the voters have changed", || {
            let members = admin.leader(0).ok()??.1.members.list;
            let voters = members.iter().filter(|member| member.votes).count();
            (members.iter().all(|member| member.id != 2) && voters == expected).then_some(())
        });
    };
    until_voters(&site, 2);
    site.start(&[3], &[0, 1, 3]);
    until_voters(&site, 3);
}

/// Three servers, and the super user on the leader or on a follower. Returns its server first, and
/// then the other two.
fn prepare_reconfig(on_leader: bool) -> (Site, Client, [usize; 3]) {
    let mut site = Site::new(
        "reconfigEnabled=true\nDigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=",
    );
    let mut ids = [0, 1, 2];
    site.start(&ids, &ids);
    assert_eq!(site.client(0).create("/kept", 0).expect("a reply"), 0);
    site.until_ensemble(&ids);
    let leads =
        |id: &usize| (site.servers.ask(*id, "srvr")).is_some_and(|it| it.contains("leader"));
    let leader = site.servers.until("a leader", || (0..3).find(leads));
    ids.sort_by_key(|id| (*id == leader) != on_leader);
    let mut client = site.client(ids[0]);
    assert_eq!(crate::add_auth(&mut client, "digest", "super:test"), 0);
    (site, client, ids)
}

#[test]
fn servers_may_be_killed_as_soon_as_a_reconfig_has_removed_them() {
    for (on_leader, stays) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut site, mut client, mut ids) = prepare_reconfig(on_leader);
        ids.rotate_left(usize::from(!stays));
        let [last, first, second] = ids;
        let change = path("").text(&format!("{first},{second}")).int(-1).long(-1);
        assert_eq!(client.call(16, change).expect("a reply").0, 0);
        site.servers.kill(first);
        site.servers.kill(second);
        site.until_ensemble(&[last]);
    }
}

#[test]
fn a_new_server_that_runs_is_a_voter_when_the_reconfig_answers() {
    let (mut site, mut client, ids) = prepare_reconfig(false);
    site.start(&[3], &[0, 1, 2, 3]);
    site.until_says(3, "srvr", "waits to be added");
    let change = path(&site.line(3)).int(-1).int(-1).long(-1);
    assert_eq!(client.call(16, change).expect("a reply").0, 0);
    let mut admin = site.admin(ids[0]);
    let leader = admin.leader(0).expect("it answers").expect("a leader");
    let members = leader.1.members;
    let voters = members.list.iter().filter(|member| member.votes).count();
    assert_eq!((voters, members.changing), (4, false));
}

/// The tests of kazoo add such an observer.
#[test]
fn a_reconfig_does_not_wait_for_an_observer_without_an_address() {
    let (_site, mut client, _) = prepare_reconfig(false);
    let add = path("server.100=0.0.0.0:1:2:observer").int(-1);
    for change in [add, path("").text("100")] {
        assert_eq!(
            client.call(16, change.int(-1).long(-1)).expect("a reply").0,
            0
        );
    }
}

#[test]
fn a_line_that_leads_to_another_ensemble_changes_neither() {
    let (mut site, mut other) = (Site::new(""), Site::new(""));
    for site in [&mut site, &mut other] {
        site.start(&[1, 2], &[1, 2]);
        assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
    }
    // If it dialed in first, nobody would dial the wrong address.
    site.servers.kill(2);
    let right = std::mem::replace(&mut site.peer_ports[2], other.peer_ports[2]);
    site.start(&[1], &[1, 2]);
    let wrong = format!("127.0.0.1:{}", site.peer_ports[2]);
    let is_named = |log: &String| {
        let mut warnings = log.lines().filter(|line| line.contains("WARN"));
        log.contains("refuse") && warnings.any(|line| line.contains(&wrong))
    };
    let log = || Some(site.servers.processes.log()).filter(is_named);
    site.servers.until("the refusal is logged", log);
    site.peer_ports[2] = right;
    site.start(&[1, 2], &[1, 2]);
    site.until_ensemble(&[1, 2]);
    other.until_ensemble(&[1, 2]);
}

#[test]
fn initial_members_may_spell_their_addresses_differently() {
    let mut site = Site::new("");
    site.start(&[1, 2], &[1, 2]);
    for id in [1, 2] {
        site.servers.kill(id);
        let data = site.servers.processes.path(id).join("ringraft");
        drop(fs::remove_dir_all(data)); // It may not be there yet.
        let path = site.servers.config(id);
        let text = fs::read_to_string(&path).expect("the file");
        let own = |host| format!("server.{id}={host}");
        fs::write(path, text.replace(&own("127.0.0.1"), &own("localhost"))).expect("written");
    }
    for id in [1, 2] {
        site.servers.restart(id);
    }
    assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
}

#[test]
fn a_server_that_was_killed_before_its_directory_had_an_owner_bootstraps_the_ensemble() {
    let mut site = Site::new("");
    let node_dir = site.servers.processes.path(1).join("ringraft");
    fs::create_dir_all(&node_dir).expect("a directory");
    fs::write(node_dir.join("LOCK"), "").expect("written");
    site.start(&[1, 2], &[1, 2]);
    assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
}

#[test]
fn an_empty_folder_of_its_own_does_not_let_a_server_begin_without_zookeepers_data() {
    let mut site = Site::new("");
    let data = site.servers.processes.path(1);
    for folder in ["ringraft", "version-2"] {
        fs::create_dir_all(data.join(folder)).expect("a directory");
    }
    fs::write(data.join("version-2/snapshot.0"), "").expect("written");
    site.start(&[1], &[1]);
    site.servers.until_logged("Import it first");
}

#[test]
fn a_server_whose_myid_was_corrected_bootstraps_the_ensemble() {
    let mut site = Site::new("");
    site.start(&[2], &[1, 2]);
    (site.servers).until("it runs", || site.servers.ask(2, "ruok"));
    site.servers.kill(2);
    let [wrong, right] = [2, 1].map(|id| site.servers.processes.path(id));
    fs::rename(wrong, right).expect("it was there");
    site.start(&[1, 2], &[1, 2]);
    assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
}

#[test]
fn a_changed_list_changes_nothing_if_it_is_not_to_be_followed() {
    let mut site = Site::new("followServerList=false");
    site.start(&[1], &[1]);
    assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
    site.start(&[1, 2], &[1, 2]);
    site.until_says(2, "srvr", "waits to be added");
    site.until_ensemble(&[1]);
    let log = site.servers.processes.log();
    assert!(
        log.contains("list of members ignored") && !log.contains("has no effect"),
        "{log}"
    );
}

#[test]
fn the_node_with_the_servers_has_the_client_addresses_that_listen() {
    let mut site = Site::new("reconfigEnabled=true\nskipACL=yes");
    site.start(&[1, 2], &[1, 2]);
    assert_eq!(site.client(1).create("/kept", 0).expect("a reply"), 0);
    let former = site.line(2);
    site.servers.client_ports.swap(1, 3);
    site.servers.client_ports.swap(2, 4);
    site.start(&[1, 2], &[1, 2]);
    site.until_ensemble(&[1, 2]);

    let back = Packet::default().text(&former).text("").text("").long(-1);
    assert_eq!(site.client(1).call(16, back).expect("a reply").0, -8);
    site.servers
        .until_logged("server.2 does not listen for clients on");
    let (peers, taken) = (site.peer_ports[2], site.servers.client_ports[1]);
    let line = format!("server.2=127.0.0.1:{peers}:1;{taken}");
    let shared = path(&line).text("").text("").long(-1);
    assert_eq!(site.client(1).call(16, shared).expect("a reply").0, -8);
    site.until_ensemble(&[1, 2]);
}

#[test]
fn a_reconfig_adds_a_client_address_to_a_line_only_if_the_server_listens_there() {
    let mut servers = Servers::start_with(1, |_| "reconfigEnabled=true\nskipACL=yes".into());
    let mut client = servers.connect(0, Session::default(), 30_000);
    let text = crate::get(&mut client, "/zookeeper/config").expect("the servers");
    let line = text.lines().next().expect("a line");
    let (open, closed) = (servers.client_ports[0], servers.ports.next());
    for (addrs, code) in [
        (format!("{closed}"), -8),
        (format!("127.0.0.1:{open};127.0.0.1:{closed}"), -8),
        (format!("127.0.0.1:{open}"), 0),
    ] {
        let change = path(&format!("{line};{addrs}")).int(-1).int(-1).long(-1);
        assert_eq!(client.call(16, change).expect("a reply").0, code, "{addrs}");
    }
}

#[test]
fn a_reconfig_moves_the_client_port_of_a_stopped_server() {
    let mut site = Site::new("reconfigEnabled=true\nskipACL=yes");
    let ids = [1, 2, 3];
    site.start(&ids, &ids);
    site.servers
        .until("a node", || site.client(3).create("/kept", 0).ok());
    site.until_ensemble(&ids);
    site.servers.kill(3);
    site.servers.client_ports.swap(3, 4);
    let change = path(&site.line(3)).text("").text("").long(-1);
    let code = site.servers.until("a reply", || {
        let (code, _) = site.client(1).call(16, change.clone()).ok()?;
        (code != -13).then_some(code)
    });
    assert_eq!(code, 0);
    site.start(&[3], &ids);
    site.until_ensemble(&ids);
}

#[test]
fn a_reconfig_may_repeat_the_lines_of_all_servers() {
    let mut site = Site::new("reconfigEnabled=true\nskipACL=yes");
    let ids = [1, 2, 3, 4, 5];
    site.start(&ids, &ids);
    let all = path("")
        .text("")
        .text(&ids.map(|id| site.line(id)).join(","))
        .long(-1);
    // An election closes the connection, and servers that still start are no majority.
    let code = site.servers.until("a reply", || {
        let (code, _) = site.client(1).call(16, all.clone()).ok()?;
        (code != -13).then_some(code)
    });
    assert_eq!(code, 0);
}
