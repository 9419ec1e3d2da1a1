//! Fuzzes the members of a group as stored on disk.
//!
//! Checked: arbitrary bytes are decoded or refused without a panic, and a decoded membership is
//! encoded as the same bytes.

use ringraft::NodeId;
use storage::{HistoryId, Incarnation, Member, Membership};

pub(super) fn check(data: &[u8]) {
    if let Ok(membership) = Membership::decode(data) {
        assert_eq!(membership.encode(), data, "{membership}");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let initial_members = (1..=3).map(|id| Member::voter(NodeId(id), format!("n{id}:7100")));
    let initial_members: Vec<Member> = initial_members.collect();
    let mut changed = initial_members.clone();
    changed[0].incarnation = Incarnation(0xA1);
    changed[0].priority = Some(100);
    changed[1].outgoing = true;
    changed[2].voter = false;
    changed[2].learner = true;
    let mut later = initial_members.clone();
    later[1].later = vec![7];
    let mut joint = Membership::new(HistoryId(0xF0), 17, changed).expect("valid");
    joint.joint = true;
    joint.forced = true;
    let initial = Membership::new(HistoryId(0xF0), 0, initial_members).expect("valid");
    let later = Membership::new(HistoryId(0xF0), 18, later).expect("valid");
    let all = [Membership::default(), initial, joint, later];
    all.iter().map(Membership::encode).collect()
}
