//! The commands `RAFT …` that a server executes for its own node, whatever the others do: the
//! latest events, and the reset of the members after most of them were lost.

use std::collections::VecDeque;
use std::time::Duration;

use ringraft::{Node, NodeId};

use crate::members::MAY_LOSE_WRITES;
use crate::reply::Reply;

/// The latest events, `count` at most, the last one at the end.
pub fn events(node: &Node, count: usize) -> Reply {
    let (mut events, mut latest) = (node.events(), VecDeque::new());
    while let Ok(event) = events.wait(Duration::ZERO) {
        latest.push_back(format!("{} {}", event.number, event.kind));
        if latest.len() > count {
            latest.pop_front();
        }
    }
    Reply::Lines(latest.into())
}

/// Makes this node the only member, if the operator knows what may be lost.
pub fn reset_members(node: &Node, id: NodeId, is_confirmed: bool) -> Reply {
    let status = node.status();
    if id != status.id {
        return Reply::Error(format!(
            "ERR this server is node {}, not {id}: only the node that stays can reset the members. Nothing was changed",
            status.id
        ));
    }
    if !is_confirmed {
        let others = status.members.list.iter().filter(|member| member.id != id);
        let others: Vec<String> = others.map(|member| member.id.to_string()).collect();
        return Reply::Error(format!(
            "ERR nothing was changed. Node {id} would be the only member, and refuse the others: {}. Acknowledged writes \
             that it lacks would be LOST: choose the node with the latest log (ringraft log info). If most of the others still \
             run, there would be two clusters: stop them first. To go on: RAFT UNSAFE-RESET-MEMBERS {id} {MAY_LOSE_WRITES}",
            others.join(", "),
        ));
    }
    match node
        .unsafe_reset_members()
        .and_then(|pending| pending.wait())
    {
        Ok(_) => Reply::Done,
        Err(error) => Reply::Error(format!("ERR {error}")),
    }
}
