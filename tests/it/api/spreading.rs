//! Leaders are spread, by the hosts and by the tool, while one host's state machines are behind in
//! most groups.

use std::io::{self, Read};
use std::process::Command;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use ringraft::{Batch, CapturedState, Node, NodeId, StateMachine};
use test_support::programs::ringraft;

use super::hosts::commit;
use super::{Rig, answer, until};

/// Neither applies nor restores while the test holds the lock.
#[derive(Clone, Default)]
struct Gated(Arc<RwLock<()>>);

impl StateMachine for Gated {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        drop(self.0.read());
        while let Some((_, reply)) = batch.next() {
            reply.extend_from_slice(&[0; 8]);
        }
        Ok(())
    }
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }
    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        drop(self.0.read());
        Ok(())
    }
}

/// The third host never campaigns by itself.
fn open(hosts: &Rig, at: usize, id: u32, machine: Gated) -> Node {
    let group = hosts.hosts[at]
        .group(id, hosts.places.members.clone())
        .one_of_many();
    let timeout = Duration::from_secs([1, 3, 600][at]);
    let group = group
        .election_timeout(timeout)
        .heartbeat(Duration::from_millis(100))
        .proposal_timeout(timeout * 30)
        .own_apply_thread(true);
    let group = group
        .trailing_entries(0)
        .max_entry_bytes(8192)
        .segment_bytes(65536);
    group.start(machine).expect("it opens")
}

/// `spread` learns whether the leaders can become even.
fn only_ready_members_lead(spread: impl Fn(&Rig, bool)) {
    const READY: u32 = 11;
    let (hosts, gate) = (Rig::three_hosts(), Gated::default());
    let machine = |at, id| {
        if at == 2 && id != READY {
            gate.clone()
        } else {
            Gated::default()
        }
    };
    let open_all = |id| [0, 1, 2].map(|at| open(&hosts, at, id, machine(at, id)));
    let mut groups: Vec<[Node; 3]> = (0..=READY).map(open_all).collect();
    for nodes in &groups {
        commit(&nodes[0], b"x");
        until("each seat is held", || {
            nodes[0].status().open_seats.is_empty()
        });
        commit(&nodes[2], b"x");
    }
    // In group 0 the third host needs a snapshot. In the others it only has to apply a command.
    groups[0][2].shutdown().expect("it ends");
    let last = groups[0][2].status().last;
    until("the log is compacted", || {
        (0..10).for_each(|_| _ = commit(&groups[0][0], &[0; 8000]));
        groups[0][..2]
            .iter()
            .all(|node| node.snapshot().and_then(answer).is_ok() && node.status().first > last + 1)
    });
    let closed = gate.0.write().expect("not poisoned");
    groups[0][2] = open(&hosts, 2, 0, gate.clone());
    until("it installs the snapshot", || {
        groups[0][2].status().snapshot.installing.is_some()
    });
    for node in groups.iter().flat_map(|nodes| &nodes[..2]) {
        commit(node, b"x");
    }
    // The tool passes over a member that its leader does not report as active.
    until("each leader reports that its followers answer", || {
        let reports = |node: &Node| node.status().peers.iter().filter(|it| it.active).count() == 2;
        groups.iter().all(|nodes| nodes.iter().any(reports))
    });
    let led_by = |host| {
        let ids = (0..=READY).filter(|id| groups[*id as usize][0].leader() == Some(NodeId(host)));
        ids.collect::<Vec<_>>()
    };

    spread(&hosts, false);
    until("the groups that can move have moved", || {
        assert!(led_by(3).iter().all(|id| *id == READY), "{:?}", led_by(3));
        matches!(
            [1, 2, 3].map(|host| led_by(host).len()),
            [5, 6, 1] | [6, 5, 1]
        )
    });

    drop(closed);
    groups.iter().for_each(|nodes| _ = commit(&nodes[2], b"x"));
    spread(&hosts, true);
    until("the leaders are even", || {
        (1..=3).all(|host| led_by(host).len() == 4)
    });
}

#[test]
fn hosts_spread_leaders_only_to_members_that_are_ready() {
    only_ready_members_lead(|hosts, _| {
        for host in &hosts.hosts {
            host.spread_leaders(true).expect("a thread");
        }
    });
}

#[test]
fn the_tool_spreads_leaders_only_to_members_that_are_ready() {
    only_ready_members_lead(|hosts, can_be_even| {
        let mut command = Command::new(ringraft());
        command.args([
            "admin",
            "--peers",
            &hosts.places.members[0].addr,
            "rebalance",
        ]);
        command.args((!can_be_even).then_some("--timeout=3"));
        let output = command.output().expect("it runs");
        assert_eq!(
            output.status.code(),
            Some((!can_be_even).into()),
            "{output:?}"
        );
        let text = String::from_utf8_lossy(&output.stderr);
        for reason in [
            "group 0 cannot move: node 3 is installing",
            "group 1 cannot move: node 3 has not applied",
        ] {
            assert_eq!(text.contains(reason), !can_be_even, "{text}");
        }
    });
}
