//! A server that has moved with its directory returns by itself, also if only its own list has the
//! new address.
//!
//! The others do not count a directory at another address, since it may be a copy. So the server
//! makes the request of `ringraft admin move`, if its list no longer has the member's address, and
//! no other process of the member answers there.

use std::sync::Arc;
use std::time::Duration;

use common::peer;
use ringraft::admin::{Hosts, MemberChange};
use ringraft::options::Guard;
use ringraft::status::Status;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::app::App;
use crate::ids::{self, GROUP};
use crate::options::Options;

/// Between two attempts, and before the first one: servers that have the new list need no request.
const PAUSE: Duration = Duration::from_secs(3);

/// Ends when the members have this server at its listed address.
pub(crate) async fn move_voter_record(app: Arc<App>) {
    let mut logged = None;
    loop {
        sleep(PAUSE).await;
        let (app, status) = (app.clone(), app.node.status());
        let Some((old, new)) = addresses(&app.options, &status) else {
            return;
        };
        // A list that has not changed has no problem, and undoes no move.
        if status.leader.is_some() || status.list_problem.is_none() {
            continue;
        }
        let asked = spawn_blocking(move || ask(&app, &status, &old, new)).await;
        if let Ok(Err(why)) = asked
            && logged.replace(why.clone()).as_ref() != Some(&why)
        {
            tracing::warn!("this server's address is not changed yet: {why}");
        }
    }
}

/// This server's address among the members and in its list, if the list no longer has the former.
fn addresses(options: &Options, status: &Status) -> Option<(String, String)> {
    let member = status.members.list.iter().find(|it| it.id == status.id)?;
    let mut listed = options.servers.iter().map(|server| server.member().addr);
    let own = options.own().ok()?.member().addr;
    listed
        .all(|addr| addr != member.addr)
        .then(|| (member.addr.clone(), own))
}

/// Blocks.
fn ask(app: &App, status: &Status, old: &str, new: String) -> Result<(), String> {
    let (node, options, guard) = (status.id, &app.options, &app.node.guard());
    if has_original(status, old, &new, guard)? {
        return Err(format!(
            "a server with this id still runs at {old}. If this server is a copy of that one, stop the copy"
        ));
    }
    let listed = options.servers.iter().map(|server| server.member().addr);
    let others = Vec::from_iter(listed.filter(|addr| *addr != new));
    let mut hosts = Hosts::new(&others, guard.clone(), ids::PEER_TIMEOUT);
    let Some((_, leader)) = hosts.leader(GROUP).map_err(|error| error.to_string())? else {
        return Ok(());
    };
    // The directory of another history, or one that was left behind after a move, asks for nothing.
    let is_same_history = leader.founding == format!("{:x}", status.founding);
    let (members, peers) = (&leader.members.list, &leader.peers);
    let is_at_old = members.iter().any(|it| it.id == node.0 && it.addr == old);
    let is_active = peers.iter().any(|it| it.id == node.0 && it.active);
    if is_same_history && is_at_old && !is_active {
        let moved = format!("this server has moved from {old} to {new}");
        let change = MemberChange::Move { node, addr: new };
        let changed = hosts.change_members(GROUP, &change, Some(leader.members.index));
        changed.map_err(|error| error.to_string())?;
        tracing::info!("{moved}");
    }
    Ok(())
}

/// Whether another process of this member runs at the old address. Blocks.
fn has_original(status: &Status, old: &str, new: &str, guard: &Guard) -> Result<bool, String> {
    let found = peer::find(status.id, old, guard, ids::PEER_TIMEOUT);
    let Some(mut client) = found.filter(|it| it.cluster() == status.cluster) else {
        return Ok(false);
    };
    let report = ids::report_of(&mut client).map_err(|why| format!("asking {old}: {why}"))?;
    // The old address may still lead to this very process, which has itself at the new one.
    let mut lines = report.listed.iter().chain(&report.members.list);
    let own = lines.find(|line| line.id == status.id.0);
    Ok(own.is_none_or(|line| line.addr != new))
}

#[cfg(test)]
mod tests {
    use ringraft::machine::Election;
    use ringraft::{Member, Node, NodeId};
    use test_support::ports::Ports;

    use super::*;

    #[test]
    fn only_another_process_of_this_member_is_its_original() {
        let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::claim());
        let port = ports.next();
        let (addr, respelled) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:0{port}"));
        let node = Node::builder(NodeId(1), dir.path(), vec![Member::voter(NodeId(1), &addr)]);
        let node = node.start(Election::new(drop, drop)).expect("it starts");
        let (cluster, elsewhere) = (node.status().cluster, "127.0.0.1:1");
        for (case, id, cluster, new, expected) in [
            ("a copy", 1, cluster, elsewhere, true),
            ("the process itself", 1, cluster, &addr, false),
            ("another member", 2, cluster, elsewhere, false),
            ("another cluster", 1, !cluster, elsewhere, false),
        ] {
            let mut asker = node.status();
            asker.id = NodeId(id);
            asker.cluster = cluster;
            let found = has_original(&asker, &respelled, new, &Guard::default());
            assert_eq!(found, Ok(expected), "{case}");
        }
    }
}
