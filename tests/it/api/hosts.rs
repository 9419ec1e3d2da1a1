//! Many groups in one process: they share a host, and nothing that happens to one of them affects
//! another.

use std::assert_matches;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use ringraft::error::{ProposeError, ShutdownError};
use ringraft::options::{Flush, Group};
use ringraft::status::Role;
use ringraft::{Batch, Builder, Consistency, Host, Index, Member, Node, NodeId, StateMachine};

use super::harness::small_group;
use super::{DEADLINE, Journal, Machine, PLANS, Places, Rig, answer, number, three_members, until};

const CLUSTER: &str = "tests";

/// # Hosts and their groups
impl Rig {
    /// Three hosts without a group.
    pub(super) fn three_hosts() -> Self {
        let mut hosts = Self::new();
        hosts.start_hosts(CLUSTER);
        hosts
    }

    /// Starts a host for each of the members in `places`. Earlier hosts must have been shut down.
    pub(super) fn start_hosts(&mut self, cluster: &str) {
        let start = |member: &Member| {
            let builder = Host::builder(member.id, self.path(member.id.0), &member.addr, cluster);
            builder.start().expect("the host starts")
        };
        self.hosts = self.places.members.iter().map(start).collect();
    }

    pub(super) fn group_dir(&self, at: usize, id: u32) -> PathBuf {
        self.path(at as u32 + 1).join(format!("group-{id}"))
    }

    /// The builder of a group on the host `at`, with all hosts as its members.
    pub(super) fn group(&self, at: usize, id: u32) -> Builder<Group> {
        group_on(&self.hosts[at], id, &self.places.members)
    }

    fn open(&self, at: usize, id: u32) -> Node {
        let opened = self.group(at, id).start(Machine::default());
        opened.expect("the group opens")
    }

    /// Opens a group on all hosts.
    fn open_all(&self, id: u32) -> Vec<Node> {
        (0..3).map(|at| self.open(at, id)).collect()
    }
}

pub(super) fn host_builder(member: &Member, path: PathBuf) -> Builder<Host> {
    Host::builder(member.id, path, &member.addr, CLUSTER)
}

pub(super) fn group_on(host: &Host, id: u32, members: &[Member]) -> Builder<Group> {
    // Long, so that a slow machine causes no elections.
    small_group(host.group(id, members.to_vec())).election_timeout(Duration::from_secs(1))
}

/// Proposes a command until it is applied, and returns the number of commands so far.
pub(super) fn commit(node: &Node, command: &[u8]) -> u64 {
    node.wait_for_leader(DEADLINE).expect("a leader");
    loop {
        match node.propose(command).and_then(answer) {
            Ok(reply) => return number(&reply),
            Err(error) if error.definitely_not_applied() => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// The append thread of this plan is not woken by the end of a flush, so it has to know that a
/// direct write runs.
#[test]
fn a_busy_node_flushes_by_direct_writes_and_its_journal_ends_with_it() {
    use storage::backend::file_system::FileSystem;

    let dir = tempfile::tempdir().expect("a temporary directory");
    let has_io_uring = storage::Env::start(dir.path(), storage::FlushBackend::Uring).is_ok();
    if !has_io_uring || !FileSystem::of(dir.path()).has_durable_direct_writes {
        let reason = "the temporary directory has no direct writes through io_uring";
        return test_support::skip::skip(reason);
    }
    let (mut listeners, members) = three_members();
    let host = host_builder(&members[0], dir.path().into())
        .threads(PLANS[2].clone())
        .flush(Flush::IoUring)
        .listener(listeners.remove(0))
        .start()
        .expect("the host starts");
    let open = |id| group_on(&host, id, &members[..1]).start(Machine::default());
    let groups: Vec<Node> = (0..16).map(|id| open(id).expect("it opens")).collect();
    groups.iter().for_each(|node| _ = commit(node, b"first"));
    // A single group gets a journal only at a certain rate of flushes. Groups that flush together
    // get one at any speed.
    until("the host has a journal", || {
        let propose = |node: &Node| node.propose(b"short").expect("it is taken");
        for pending in groups.iter().map(propose).collect::<Vec<_>>() {
            answer(pending).expect("done");
        }
        dir.path().join("journal-run").exists()
    });
    let mut commands = 0..5000;
    while groups[0].status().direct_flushes < 100 {
        assert!(commands.next().is_some(), "{:?}", groups[0].status());
        commit(&groups[0], b"short");
    }
    assert!(dir.path().join("journal-0").exists());
    host.shutdown().expect("it ends");
    assert!(!dir.path().join("journal-0").exists());
}

#[test]
fn a_group_that_was_copied_without_its_journal_recovers_its_data_from_its_peers() {
    let mut hosts = Rig::three_hosts();
    let groups: Vec<Vec<Node>> = (0..8).map(|id| hosts.open_all(id)).collect();
    groups
        .iter()
        .for_each(|group| _ = commit(&group[0], b"first"));
    let (folder, copy) = (hosts.group_dir(2, 0), hosts.file("copy"));
    until("the copy needs the journal", || {
        let propose = |group: &Vec<Node>| group[0].propose(b"x").ok();
        let pending: Vec<_> = groups.iter().filter_map(propose).collect();
        pending.into_iter().for_each(|one| drop(answer(one)));
        let _ = std::fs::remove_dir_all(&copy);
        let mut cp = std::process::Command::new("cp");
        let is_copied = cp.arg("-R").args([&folder, &copy]).output();
        let is_missing = |line: &String| line.contains("the journal of its host is missing");
        is_copied.expect("it runs").status.success()
            && storage::inspect::inspect(&copy).is_ok_and(|it| it.damage().iter().any(is_missing))
    });
    let count = commit(&groups[0][0], b"last");
    drop(groups);
    for host in &hosts.hosts {
        host.shutdown().expect("it ends");
    }
    let after_clean_stop = storage::inspect::inspect(&folder).expect("read");
    assert_eq!(after_clean_stop.damage(), [""; 0]);
    std::fs::remove_dir_all(&folder).expect("removed");
    std::fs::rename(&copy, &folder).expect("moved");

    hosts.start_hosts(CLUSTER);
    let copied = hosts.open(2, 0);
    assert!(copied.status().healing);
    let _others = [0, 1].map(|at| hosts.open(at, 0));
    until("it has healed", || !copied.status().healing);
    assert_eq!(commit(&copied, b"again"), count + 1);
}

#[test]
fn a_state_machine_that_panics_ends_its_group_and_no_other() {
    let hosts = Rig::three_hosts();
    let groups: Vec<Vec<Node>> = (0..4).map(|id| hosts.open_all(id)).collect();
    for group in &groups {
        assert_eq!(commit(&group[0], b"x"), 1);
    }
    let fatal = groups[2][0].propose(b"panic");
    drop(fatal);
    // A leader that fails before the others know of the commit leaves them without a majority.
    until("the group has failed", || {
        groups[2].iter().any(|node| node.status().error.is_some())
    });
    for node in &groups[2] {
        let _ = node.shutdown();
    }
    for (id, group) in groups.iter().enumerate().filter(|(id, _)| *id != 2) {
        for n in 2..20 {
            assert_eq!(commit(&group[n as usize % 3], b"x"), n, "group {id}");
        }
        assert!(group.iter().all(|node| node.status().error.is_none()));
    }
    until("the hosts forget it", || {
        hosts.hosts.iter().all(|host| host.groups() == [0, 1, 3])
    });
}

#[test]
fn a_group_opens_and_closes_while_the_others_run() {
    let hosts = Rig::three_hosts();
    let steady = hosts.open_all(1);
    for round in 1..=5 {
        let nodes = hosts.open_all(7);
        assert_eq!(commit(&nodes[0], b"x"), round, "the log is there again");
        assert_eq!(commit(&steady[0], b"x"), round);
        for node in &nodes {
            node.shutdown().expect("an orderly shutdown");
        }
        let late = nodes[0].propose(b"x");
        assert_eq!(late.expect_err("it is closed"), ProposeError::Stopped);
    }
    for host in &hosts.hosts {
        host.shutdown().expect("an orderly shutdown");
    }
    let late = hosts.group(0, 8).start(Machine::default());
    let late = late.expect_err("the host has ended").to_string();
    assert!(late.contains("has been shut down"), "{late}");
    // Directory and address are free.
    for member in &hosts.places.members {
        let path = hosts.path(member.id.0);
        host_builder(member, path).start().expect("it starts again");
    }
}

#[test]
fn a_shutdown_returns_when_the_state_machine_is_dropped() {
    struct Slow {
        _held: Arc<()>,
    }
    impl StateMachine for Slow {
        fn apply(&mut self, _: &mut Batch<'_>) -> io::Result<()> {
            Ok(())
        }
        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }
    impl Drop for Slow {
        fn drop(&mut self) {
            std::thread::sleep(Duration::from_millis(300));
        }
    }
    let (hosts, held) = (Rig::three_hosts(), Arc::new(()));
    let machine = Slow {
        _held: held.clone(),
    };
    let node = hosts.group(0, 1).start(machine);
    node.expect("it opens")
        .shutdown()
        .expect("an orderly shutdown");
    assert_eq!(Arc::strong_count(&held), 1);
}

#[test]
fn many_groups_flush_through_a_journal_that_a_clean_end_removes() {
    let mut hosts = Rig::three_hosts();
    let groups: Vec<Vec<Node>> = (0..8).map(|id| hosts.open_all(id)).collect();
    let journal = |host| hosts.path(host).join("journal-0");
    let mut last = [0; 8];
    until("the groups flush at the same time", || {
        std::thread::scope(|scope| {
            for (group, last) in groups.iter().zip(&mut last) {
                scope.spawn(|| *last = commit(&group[0], b"x"));
            }
        });
        (1..=3).any(|host| journal(host).exists())
    });
    for host in &hosts.hosts {
        host.shutdown().expect("an orderly shutdown");
    }
    assert!((1..=3).all(|host| !journal(host).exists()));
    hosts.start_hosts(CLUSTER);
    for (id, last) in (0..).zip(last) {
        assert_eq!(commit(&hosts.open_all(id)[0], b"x"), last + 1);
    }
}

#[test]
fn a_group_needs_only_a_majority_of_the_hosts_that_have_it_open() {
    let hosts = Rig::three_hosts();
    let [first, second] = [0, 1].map(|at| {
        let group = hosts.group(at, 3).found_with_all(false);
        group.start(Machine::default()).expect("the group opens")
    });
    assert_eq!(commit(&first, b"x"), 1);
    let third = hosts.open(2, 3);
    let reply = third.until_applied(2).and_then(answer);
    reply.expect("it learns of the group's entries");
    // The leader closes the group, and its host stays connected: the others hear of it at once.
    let nodes = [first, second, third];
    let leader = nodes
        .iter()
        .position(|node| node.status().role == Role::Leader);
    let leader = leader.expect("one of them leads");
    nodes[leader].shutdown().expect("an orderly shutdown");
    assert_eq!(commit(&nodes[(leader + 1) % 3], b"x"), 2);
}

#[test]
fn a_blocked_state_machine_with_its_own_thread_delays_no_other_group() {
    let hosts = Rig::three_hosts();
    let steady = hosts.open_all(1);
    assert_eq!(commit(&steady[0], b"x"), 1);
    let journal = Journal::default();
    let open = |at: usize| {
        let builder = hosts.group(at, 2).own_apply_thread(true);
        let machine = Machine::new(&journal);
        builder.start(machine).expect("it opens")
    };
    let blocked: Vec<Node> = (0..3).map(open).collect();
    blocked[0].wait_for_leader(DEADLINE).expect("a leader");
    let gate = journal.shut();
    let pending = blocked[0].propose(b"x").expect("it is taken");
    gate.until_apply_blocks();
    for n in 2..50 {
        assert_eq!(commit(&steady[n as usize % 3], b"x"), n);
        let read = steady[0].read(b"", Consistency::Linearizable);
        read.and_then(answer).expect("it is answered");
    }
    gate.open();
    answer(pending).expect("it goes on");
}

/// The two may share the thread, which would wait for itself until the time limit of the request.
#[test]
fn user_code_cannot_wait_for_another_group_of_its_host() {
    let hosts = Rig::three_hosts();
    let (one, other) = (hosts.open_all(1), hosts.open_all(2));
    assert_eq!(commit(&other[0], b"x"), 1);
    one[0].wait_for_leader(DEADLINE).expect("a leader");
    let (sender, receiver) = std::sync::mpsc::channel();
    let node = other[0].clone();
    let pending = one[0].propose(b"x").expect("it is taken");
    pending.on_complete(move |_| {
        let _ = sender.send(node.propose(b"x").and_then(answer));
    });
    let refused = receiver.recv_timeout(DEADLINE).expect("the callback runs");
    assert_eq!(refused.map(drop), Err(ProposeError::WouldDeadlock));
}

/// The groups block the thread that they share, so each of them is still running when the time is
/// up.
#[test]
fn a_host_with_stuck_groups_gives_up_and_ends_with_them() {
    let places = Places::new();
    let member = places.members[0].clone();
    let start = || host_builder(&member, places.path(1)).start();
    let host = start().expect("the host starts");
    let journal = Journal::default();
    let nodes: Vec<Node> = (0..3)
        .map(|id| {
            let builder = group_on(&host, id, std::slice::from_ref(&member))
                .election_timeout(Duration::from_millis(300))
                .proposal_timeout(Duration::from_millis(600));
            let machine = Machine::new(&journal);
            builder.start(machine).expect("it opens")
        })
        .collect();
    for node in &nodes {
        node.wait_for_leader(DEADLINE).expect("a leader");
    }
    let gate = journal.shut();
    for node in &nodes {
        drop(node.propose(b"x").expect("it is taken"));
    }
    gate.until_apply_blocks();
    let error = host.shutdown().expect_err("apply does not return");
    assert_matches!(error, ShutdownError::StillRunning { .. }, "{error}");
    gate.open();
    until("a second call succeeds", || host.shutdown().is_ok());
    start().expect("directory and address are free");
}

/// A state machine whose state is on a disk that does not answer for a while.
struct Unreachable(Receiver<()>);

impl StateMachine for Unreachable {
    fn open(&mut self) -> io::Result<Index> {
        let _ = self.0.recv(); // Ends with the sender.
        Ok(0)
    }
    fn apply(&mut self, _: &mut Batch<'_>) -> io::Result<()> {
        Ok(())
    }
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

#[test]
fn a_host_gives_up_on_a_state_machine_that_hangs_in_open() {
    let hosts = Rig::three_hosts();
    let host = &hosts.hosts[0];
    let steady = hosts.open(0, 1);
    let group = hosts.group(0, 2).proposal_timeout(Duration::from_secs(1));
    let (release, blocked) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let opener = scope.spawn(|| group.start(Unreachable(blocked)));
        until("it is being opened", || host.groups() == [1, 2]);
        let error = host.shutdown().expect_err("open does not return");
        let ShutdownError::StillRunning { stages, .. } = &error else {
            panic!("{error}");
        };
        assert_eq!(stages, &["open"], "{error}");
        let late = steady.propose(b"x").expect_err("the others have ended");
        assert_eq!(late, ProposeError::Stopped);
        let in_use = host_builder(&hosts.places.members[0], hosts.path(1)).start();
        let in_use = in_use.expect_err("one of its groups is being opened");
        assert!(in_use.to_string().contains("in use"), "{in_use}");
        drop(release);
        let _ = opener.join().expect("no panic"); // The group closes with its last handle.
    });
    until("a second call succeeds", || host.shutdown().is_ok());
    let path = hosts.path(1);
    host_builder(&hosts.places.members[0], path)
        .start()
        .expect("directory and address are free");
}

/// Groups are opened until the host refuses; none of them may keep it from ending.
#[test]
fn a_host_shuts_down_while_groups_are_being_opened() {
    let hosts = Rig::three_hosts();
    let host = &hosts.hosts[0];
    std::thread::scope(|scope| {
        let openers: Vec<_> = (0..2)
            .map(|opener| {
                let members = &hosts.places.members;
                scope.spawn(move || {
                    let open = |id| group_on(host, id, members).start(Machine::default());
                    let mut nodes = Vec::new(); // A group closes with its last handle.
                    loop {
                        match open(2 * nodes.len() as u32 + opener) {
                            Ok(node) => nodes.push(node),
                            Err(error) => return error.to_string(),
                        }
                    }
                })
            })
            .collect();
        until("some are open", || host.groups().len() > 4);
        host.shutdown().expect("an orderly shutdown");
        for opener in openers {
            let error = opener.join().expect("no panic");
            assert!(error.contains("shut down"), "{error}");
        }
    });
    assert!(host.groups().is_empty());
}

#[test]
fn a_host_refuses_what_would_mix_groups_or_clusters() {
    let hosts = Rig::three_hosts();
    let _open = hosts.open(0, 5);
    let refused = |group: Builder<Group>| {
        group
            .start(Machine::default())
            .expect_err("it is refused")
            .to_string()
    };
    let twice = refused(hosts.group(0, 5));
    assert!(twice.contains("group 5 is open on this host"), "{twice}");

    let other = hosts.places.members[1..].to_vec();
    let not_a_member = refused(group_on(&hosts.hosts[0], 6, &other));
    assert!(not_a_member.contains("not in the list"), "{not_a_member}");
    assert_eq!(hosts.hosts[0].groups(), [5], "the number is free again");

    let member = &hosts.places.members[0];
    let path = || hosts.path(1);
    let unnamed = Host::builder(member.id, path(), &member.addr, "");
    let unnamed = unnamed.start().expect_err("it has no name").to_string();
    assert!(unnamed.contains("a name in common"), "{unnamed}");
    let in_use = host_builder(member, path())
        .start()
        .expect_err("it is in use");
    assert!(in_use.to_string().contains("in use"), "{in_use}");

    hosts.hosts[0].shutdown().expect("an orderly shutdown");
    let foreign = host_builder(member, path())
        .cluster("another")
        .start()
        .expect_err("it belongs to another")
        .to_string();
    assert!(foreign.contains("cluster"), "{foreign}");
}

/// For example, a backup was unpacked in the wrong place.
#[test]
fn a_host_refuses_the_directory_of_another_group_or_node() {
    let hosts = Rig::three_hosts();
    let steady = hosts.open_all(1);
    let nodes = hosts.open_all(2);
    assert_eq!(commit(&nodes[0], b"x"), 1);
    for node in &nodes {
        node.shutdown().expect("an orderly shutdown");
    }
    let path = |id: u32, group: &str| hosts.path(id).join(group);
    let rename = |from: &PathBuf, to: &PathBuf| std::fs::rename(from, to).expect("renamed");
    let refused = |group: u32| {
        let opened = hosts.group(0, group).start(Machine::default());
        opened.expect_err("it belongs to another").to_string()
    };

    rename(&path(1, "group-2"), &path(1, "group-3"));
    let other_group = refused(3);
    assert!(other_group.contains("belongs to group 2"), "{other_group}");
    rename(&path(1, "group-3"), &path(1, "kept"));
    rename(&path(2, "group-2"), &path(1, "group-2"));
    let other_node = refused(2);
    assert!(other_node.contains("belongs to node 2"), "{other_node}");
    rename(&path(1, "group-2"), &path(2, "group-2"));
    rename(&path(1, "kept"), &path(1, "group-2"));

    let nodes = hosts.open_all(2);
    assert_eq!(commit(&nodes[0], b"x"), 2, "nothing was lost");
    assert_eq!(commit(&steady[0], b"x"), 1, "the others continue");

    hosts.hosts[0].shutdown().expect("an orderly shutdown");
    let fourth = Member::voter(NodeId(4), &hosts.places.members[0].addr);
    let builder = host_builder(&fourth, hosts.path(1));
    let other_node = builder.start().expect_err("it is node 1").to_string();
    assert!(other_node.contains("belongs to node 1"), "{other_node}");
}

/// The other groups have the right address of that node, and it dials them as well.
#[test]
fn a_member_whose_name_does_not_resolve_costs_only_its_own_group_that_member() {
    let mut hosts = Rig::three_hosts();
    let steady = hosts.open_all(1);
    let mut members = hosts.places.members.clone();
    members[2] = Member::voter(NodeId(3), "no-such-host.invalid:7100");
    let open = |at: usize| {
        let group = group_on(&hosts.hosts[at], 9, &members).found_with_all(false);
        group.start(Machine::default())
    };
    let two = [0, 1].map(|at| open(at).expect("the name may resolve later"));
    assert_eq!(commit(&two[0], b"x"), 1);

    hosts.hosts[2].shutdown().expect("an orderly shutdown");
    assert_eq!(commit(&steady[0], b"x"), 1);
    let path = hosts.path(3);
    let restarted = host_builder(&hosts.places.members[2], path).start();
    hosts.hosts[2] = restarted.expect("directory and address are free");
    let back = hosts.open(2, 1);
    let reply = back.until_applied(2).and_then(answer);
    reply.expect("it is connected again");
}

/// The second bootstrap has the same cluster and group, but other members.
#[test]
fn a_group_that_was_bootstrapped_twice_does_not_mix() {
    let hosts = Rig::three_hosts();
    let steady = hosts.open_all(2);
    let three = [0, 1].map(|at| {
        let group = hosts.group(at, 1).found_with_all(false);
        group.start(Machine::default()).expect("the group opens")
    });
    assert_eq!(commit(&three[0], b"x"), 1);
    let other = [
        hosts.places.members[0].clone(),
        hosts.places.members[2].clone(),
    ];
    let stray = group_on(&hosts.hosts[2], 1, &other).start(Machine::default());
    let stray = stray.expect("its directory is empty");
    // It has no entries, and the other side has: it gives up its own bootstrap.
    until("it has dropped its own members", || {
        stray.status().members.list.len() != other.len()
    });
    assert!([0, three[0].status().founding].contains(&stray.status().founding));
    assert_eq!(commit(&three[1], b"x"), 2);
    assert_eq!(commit(&steady[2], b"x"), 1, "the others continue");
}
