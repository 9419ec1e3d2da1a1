//! Members get in although their connections come from addresses that nobody lists, and strangers
//! at the same addresses do not.

use std::{fs, io};

use ringraft::admin::{Hosts, MemberChange};
use ringraft::options::Guard;
use ringraft::{Batch, Builder, Member, Node, NodeId, ServeOptions, StateMachine};
use test_support::network::{self, Network, visit};
use test_support::sandbox::repeat_test_inside;
use test_support::wait::{DEADLINE, until};

use super::{Impostor, STRANGER, administers};
use crate::api::Rig;

#[derive(Default)]
pub(super) struct Sum(u64);

impl StateMachine for Sum {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            self.0 += 1;
        }
        Ok(())
    }

    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.to_le_bytes());
    }
}

fn addr(id: u32) -> String {
    format!("{}:7100", network::addr(id as usize))
}

fn voter(id: u32) -> Member {
    Member::voter(NodeId(id), addr(id))
}

/// # Machines that are network namespaces
impl Rig {
    /// Four machines, whose connections all come from second addresses.
    fn on_machines() -> Option<Self> {
        repeat_test_inside().then(|| {
            Network::create(4).expect("a network");
            for host in 1..=4 {
                network::dial_from(host, &network::addr(100 + host)).expect("an address");
            }
            let mut site = Self::new();
            site.addrs = (1..=4).map(|id| (id, addr(id))).collect();
            site
        })
    }

    /// Starts an initial member if `id` is one of the first three, and otherwise a node that joins.
    fn start_on_machine(&mut self, id: u32, change: impl FnOnce(Builder) -> Builder) -> Node {
        let members = self.list(if id <= 3 { "1 2 3" } else { "" });
        let builder = Node::builder(NodeId(id), self.path(id), members).cluster("site");
        let builder = change(builder.addr(addr(id)).segment_bytes(4 << 20));
        visit(id as usize, || self.start_exactly(id, builder));
        self.node(id).clone()
    }

    fn bootstrap_on_machines(&mut self) -> [Node; 3] {
        let nodes = [1, 2, 3].map(|id| self.start_on_machine(id, |it| it));
        nodes.iter().for_each(write);
        nodes
    }
}

/// Nobody can dial a node that is built like this.
fn hidden(builder: Builder<Node>) -> Builder<Node> {
    builder.listen("127.0.0.1:7100")
}

fn write(node: &Node) {
    until(
        format_args!("node {} takes a write", node.status().id),
        || node.propose(&[0]).and_then(|it| it.wait()).is_ok(),
    );
}

fn change(by: &Node, change: &MemberChange) {
    visit(by.status().id.0 as usize, || {
        let mut hosts = Hosts::new(&[addr(by.status().id.0)], by.guard(), DEADLINE);
        hosts.change_members(0, change, None).expect("changed");
    });
}

#[test]
fn nodes_that_can_dial_each_other_found_a_group_and_replace_a_lost_directory() {
    let Some(mut site) = Rig::on_machines() else {
        return;
    };
    let [_first, _second, third] = site.bootstrap_on_machines();
    third.shutdown().expect("it ends");
    fs::remove_dir_all(site.path(3)).expect("removed");
    write(&site.start_on_machine(3, |it| it.rejoin_with_empty_dir(true)));
}

#[test]
fn a_member_that_nobody_can_dial_gets_in_and_a_stranger_beside_it_does_not() {
    let Some(mut site) = Rig::on_machines() else {
        return;
    };
    let [first, _second, third] = site.bootstrap_on_machines();
    third.shutdown().expect("it ends");
    visit(3, || assert!(!Impostor::dial(&addr(1), 3).gets_in()));
    let third = site.start_on_machine(3, hidden);
    write(&third);
    visit(3, || {
        assert!(administers(&addr(1), &third.guard()));
        assert!(!administers(&addr(1), &Guard::default()));
        assert!(!Impostor::dial(&addr(1), STRANGER).gets_in());
    });

    // The members of another group prove nothing.
    let members = vec![Member::voter(NodeId(3), "127.0.0.1:7200")];
    let other = Node::builder(NodeId(3), site.file("other"), members);
    let other = other.start(Sum::default()).expect("it starts");
    write(&other);
    visit(3, || assert!(!administers(&addr(1), &other.guard())));
    write(&first);
}

#[test]
fn a_member_follows_a_leader_whose_addition_it_has_missed() {
    let Some(mut site) = Rig::on_machines() else {
        return;
    };
    let [first, second, third] = site.bootstrap_on_machines();
    third.shutdown().expect("it ends");
    let fourth = site.start_on_machine(4, |it| it);
    change(&first, &MemberChange::Add(voter(4)));
    until("node 4 leads", || {
        for node in [&first, &second] {
            let _ = node
                .transfer_leadership(Some(NodeId(4)))
                .map(|it| it.wait());
        }
        fourth.leader() == Some(NodeId(4))
    });
    let third = site.start_on_machine(3, |it| it);
    write(&third);
    assert_eq!(third.leader(), Some(NodeId(4)));
}

#[test]
fn a_node_that_waits_to_be_added_drops_strangers_before_it_has_data() {
    let Some(mut site) = Rig::on_machines() else {
        return;
    };
    let [first, _second, _third] = site.bootstrap_on_machines();
    let fourth = site.start_on_machine(4, |it| it);
    let mut impostor = Impostor::dial(&addr(4), STRANGER);
    impostor.until(|event| matches!(event, net::Event::Frame { .. }).then_some(()));
    let mut session = super::connect(&addr(4), &Guard::default());
    let status = ringraft::admin::Request::new(ringraft::admin::Command::ListGroups);
    let mut is_refused = || format!("{:?}", session.ask(&status)).contains("OPEN_PORTS");
    assert!(!is_refused());

    change(&first, &MemberChange::Add(voter(4)));
    write(&fourth);
    let history = first.status().founding.to_le_bytes();
    impostor.until(|event| match event {
        net::Event::Frame { head, .. } => {
            assert!(head.windows(8).all(|it| it != history), "it has leaked");
            None
        }
        net::Event::Down { .. } => Some(()),
        _ => None,
    });
    assert!(!impostor.gets_in());
    assert!(is_refused());
}

#[test]
fn a_key_is_introduced_one_node_at_a_time() {
    let Some(mut site) = Rig::on_machines() else {
        return;
    };
    let mut nodes = site.bootstrap_on_machines();
    let key = "k".repeat(32);
    for lines in [format!("none\n{key}"), format!("{key}\nnone"), key.clone()] {
        for (at, id) in (1..=3).enumerate() {
            nodes[at].shutdown().expect("it ends");
            let file = site.file(&format!("key-{id}"));
            fs::write(&file, &lines).expect("written");
            let guard = Guard::shared_key(file).expect("a key");
            nodes[at] = site.start_on_machine(id, |it| it.guard(guard));
            nodes.iter().for_each(write);
        }
    }
    assert!(administers(&addr(1), &nodes[1].guard()));
    let without = || ringraft::admin::Client::connect(&addr(1), &Guard::default(), DEADLINE);
    visit(1, without).expect_err("not even its own machine gets in now");
}

#[test]
fn a_node_with_a_key_opens_a_port_without_one_only_if_it_is_told_to() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("key"), "k".repeat(32)).expect("written");
    let guard = Guard::shared_key(dir.path().join("key")).expect("a key");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("bound").to_string();
    let members = vec![Member::voter(NodeId(1), addr)];
    let builder = Node::builder(NodeId(1), dir.path().join("data"), members).guard(guard);
    let node = builder.listener(listener).start(Sum::default());
    let node = node.expect("it starts");
    let refused = node.serve("127.0.0.1:0", &ServeOptions::new());
    let error = refused.expect_err("it has no guard").to_string();
    assert!(error.contains("ServeOptions::guard"), "{error}");
    let open = ServeOptions::new().guard(Guard::open());
    drop(node.serve("127.0.0.1:0", &open).expect("it opens"));
}
