//! Most members of a group are permanently lost, and the last one goes on alone.

use std::path::Path;
use std::time::Duration;

use ringraft::error::ResetError;
use ringraft::feed::Position;
use ringraft::status::{ExclusionCause, Role};
use ringraft::{Member, NodeId};
use storage::inspect::inspect;
use storage::{Disk, Log, Options};

use crate::api::{Rig, answer, commit};
use crate::{until, until_some};

/// Three nodes with ten commands, of which 2 and 3 are lost. Their directories are left.
fn two_of_three_lost() -> Rig {
    let mut rig = Rig::named();
    rig.start_all("1 2 3", "1 2 3");
    for n in 0..10 {
        commit(rig.leader(), format!("old {n}").as_bytes());
    }
    rig.until_agreed(&[1, 2, 3]);
    for id in [2, 3] {
        rig.kill(id);
    }
    rig
}

/// Resets the members as `ringraft repair --unsafe-reset-members` does.
fn repair(group: &Path) {
    let inspection = inspect(group).expect("it can be read");
    let id = inspection.identity.value().expect("it is intact").identity;
    let (dir, options) = (Disk::new(group), Options::default());
    let opened = Log::open(dir, options, id.cluster_id, id.group_id, id.node_id);
    let (mut log, recovered) = opened.expect("it opens");
    log.reset_members(&recovered).expect("it is a member");
    log.close().expect("closed");
}

/// 1 leads alone, has everything, and takes two new nodes. Then the old majority comes back, and
/// disturbs nobody.
fn grows_again_and_refuses_the_others(rig: &mut Rig) {
    commit(rig.leader(), b"alone");
    for id in [4, 5] {
        rig.start(id, "");
        rig.add(id);
    }
    rig.until_agreed(&[1, 4, 5]);
    let term = rig.leader().status().term;

    for id in [2, 3] {
        rig.start(id, "1 2 3");
    }
    // Among themselves they are a majority of the old group.
    for id in [2, 3] {
        let exclusion = until_some("an old member stops", || rig.status(id).excluded);
        assert_eq!(exclusion.cause, ExclusionCause::Reset);
    }
    commit(rig.node(1), b"in the new group");
    rig.until_agreed(&[1, 4, 5]);

    // A restart in between makes no difference.
    for id in [1, 4, 5] {
        rig.stop(id);
        rig.start(id, "");
    }
    let leader = until_some("a leader", || {
        let mut new = [1, 4, 5].into_iter();
        new.find(|id| rig.status(*id).role == Role::Leader)
    });
    commit(rig.node(leader), b"last");
    rig.until_agreed(&[1, 4, 5]);
    assert!(rig.status(leader).term <= term + 20, "no endless elections");
    let expected: Vec<Vec<u8>> = (0..10)
        .map(|n| format!("old {n}").into_bytes())
        .chain([&b"alone"[..], b"in the new group", b"last"].map(<[u8]>::to_vec))
        .collect();
    for id in [1, 4, 5] {
        assert_eq!(rig.journal(id).commands(), expected, "node {id}");
    }

    // An old member joins without its directory, while the other one still runs.
    rig.wipe(3);
    rig.start(3, "");
    rig.add(3);
    rig.until_agreed(&[1, 3, 4, 5]);
}

#[test]
fn the_last_node_of_three_goes_on_alone_while_it_runs() {
    let mut rig = two_of_three_lost();
    let node = rig.node(1).clone();
    let position = node
        .subscribe_at(Position::at(1))
        .expect("it runs")
        .position();
    until("1 hears no leader any more", || {
        let reset = node.unsafe_reset_members().map(answer);
        match reset.expect("it is taken") {
            Ok(_) => true,
            Err(ResetError::HasLeader { .. }) => false,
            Err(error) => panic!("{error}"),
        }
    });
    assert_eq!(node.status().role, Role::Leader);
    assert_eq!(node.members().list.len(), 1);
    let resumed = node.subscribe_at(position).map(drop);
    assert_eq!(resumed, Err(ringraft::feed::SubscribeError::OtherHistory));
    grows_again_and_refuses_the_others(&mut rig);
}

#[test]
fn the_last_node_of_three_goes_on_alone_after_a_repair() {
    let mut rig = two_of_three_lost();
    rig.stop(1);
    repair(&rig.path(1).join("group-0"));
    rig.start(1, "1 2 3");
    grows_again_and_refuses_the_others(&mut rig);
}

/// A node that starts asks each peer for the time, also one that it would not lead.
#[test]
fn a_former_member_does_not_recruit_a_waiting_node_by_asking_for_the_time() {
    let mut rig = Rig::named();
    for id in [1, 2] {
        rig.start(id, "1 2");
    }
    let learner = Member::learner(NodeId(3), rig.addr(3));
    rig.edit_members(|list| {
        list.retain(|member| member.votes);
        list.push(learner.clone());
    });
    until("2 knows the address of 3", || {
        rig.node(2).members().list.len() == 3
    });
    for id in [1, 2] {
        rig.stop(id);
    }
    repair(&rig.path(1).join("group-0"));

    // 2 does not campaign, so its question is all that 3 gets from it.
    rig.start(3, "");
    rig.set_election_timeout(Duration::from_secs(600));
    rig.start(2, "1 2");
    // 3 drops the frames of a new peer until it has that peer on disk, so 2 has to ask again.
    until("3 knows 2", || {
        let mut events = rig.status(3).events.into_iter();
        events.any(|event| event.name == "peer_up" && event.count > 0)
    });
    rig.stop(2);
    rig.start(2, "1 2");
    rig.untune();
    until("3 has the second connection", || {
        let mut events = rig.status(3).events.into_iter();
        events.any(|event| event.name == "peer_up" && event.count > 1)
    });
    until("2 has sent its question", || {
        let rings = rig.status(2).rings;
        let bulk = rings.iter().find(|ring| ring.name == "send_bulk");
        bulk.is_some_and(|ring| ring.sent > 0 && ring.depth == 0)
    });
    rig.stop(2);
    until("3 has taken all that 2 has sent", || {
        let mut events = rig.status(3).events.into_iter();
        events.any(|event| event.name == "peer_down" && event.count > 1)
    });
    rig.stop(3);
    rig.start(3, "");
    // Only this file names the group of a node without entries (docs/file_format.md).
    let peers = std::fs::read(rig.path(3).join("group-0/peers")).expect("it knows 2");
    let len = usize::from(u16::from_le_bytes([peers[14], peers[15]]));
    let known = storage::Membership::decode(&peers[16..][..len]).expect("sound");
    assert!(known.history.is_none(), "it still waits");

    rig.start(1, "1 2");
    rig.add(3);
    rig.until_agreed(&[1, 3]);
}
