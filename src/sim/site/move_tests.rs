//! When a node counts at its new address.

use crate::admin::member_change::MemberChange;
use crate::node::Node;
use crate::sim::Violation;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::node::task::{ALL_TASKS, TASKS, Task};
use crate::sim::site::tests::site_of_three;
use crate::sim::site::{ELECTION_US, Site};
use crate::status::Role;
use crate::types::Member;

/// A site of three, and its servers with the leader first.
fn started() -> Result<(Site<'static>, [usize; 3]), Violation> {
    let mut site = site_of_three(|plan| !plan.follows && plan.is_named);
    site.restart_all(&[0, 1, 2], &site.wanted_list())?;
    site.run_for(2_000_000)?;
    let leads = |at: &usize| site.status(*at).is_some_and(|it| it.role == Role::Leader);
    let leader = (0..3).find(leads).expect("one leads");
    Ok((site, [0, 1, 2].map(|step| (leader + step) % 3)))
}

fn wake(site: &mut Site<'_>, at: usize) {
    site.servers[at].running.as_mut().expect("it runs").runnable = ALL_TASKS;
}

/// Starts the server at another address.
fn relocate(site: &mut Site<'_>, at: usize) -> CheckResult {
    site.stop(at)?;
    site.servers[at].address = "moved:1".into();
    site.restart_all(&[at], &site.wanted_list())?;
    site.run_for(1_000_000)
}

/// Asks for one change that records the present addresses, and makes a voter a learner.
fn move_and_demote(site: &mut Site<'_>, leader: usize, demoted: usize) -> Node {
    let mut list = site.wanted_list();
    let (id, addr) = (site.servers[demoted].id, &site.servers[demoted].address);
    *list.iter_mut().find(|it| it.id == id).expect("listed") = Member::learner(id, addr);
    ask(site, leader, &list)
}

/// Begins a change to these members, and returns the leader's node.
fn ask(site: &mut Site<'_>, leader: usize, list: &[Member]) -> Node {
    wake(site, leader);
    let node = site.servers[leader].process().node.clone();
    let index = node.members().index;
    drop(node.change_members(list, index).expect("it has room"));
    for history in &mut site.histories {
        history.asked.insert(index);
    }
    node
}

#[test]
fn a_moved_node_does_not_commit_its_own_move() -> CheckResult {
    let (mut site, [leader, mover, third]) = started()?;
    relocate(&mut site, mover)?;
    site.network.state().partition(1 << third);
    let (node, addr) = (site.servers[mover].id, "moved:1".into());
    site.administer(None, &MemberChange::Move { node, addr })?;
    let status = site.status(leader).expect("it runs");
    assert_eq!(
        status.members.list,
        site.wanted_list(),
        "the move is in its log"
    );
    assert!(status.applied < status.members.index);
    site.network.state().partition(0);
    site.converge(false, true).map(drop)
}

/// The second move needs the first mover, which does not have its own move yet. The leader's stored
/// commit index is before both moves.
#[test]
fn a_moved_node_that_lags_counts_during_the_next_move() -> CheckResult {
    let (mut site, [leader, first, second]) = started()?;
    for at in [first, second] {
        site.stop(at)?;
        site.servers[at].address = format!("moved:{}", at + 1);
        let list = site.wanted_list();
        ask(&mut site, leader, &list);
        site.run_for(ELECTION_US / 3)?;
    }
    let status = site.status(leader).expect("it runs");
    assert_eq!(status.members.list, site.wanted_list());
    assert!(status.applied < status.members.index);
    site.cut_power(leader)?;
    site.restart_all(&[0, 1, 2], &site.wanted_list())?;
    site.converge(true, true).map(drop)
}

/// The entry that takes the change back keeps the new address.
#[test]
fn a_moved_node_does_not_commit_a_change_that_is_taken_back() -> CheckResult {
    let (mut site, [leader, mover, third]) = started()?;
    relocate(&mut site, mover)?;
    site.network.state().partition(1 << third);
    let node = move_and_demote(&mut site, leader, mover);
    site.run_for(ELECTION_US / 10)?;
    assert!(node.members().changing);
    let _pending = node.take_back_change().expect("it has room");
    wake(&mut site, leader);
    site.run_for(20 * ELECTION_US)?;
    let status = site.status(leader).expect("it runs");
    assert_eq!(status.members.list, site.wanted_list());
    assert!(!status.members.changing);
    assert!(status.applied < status.members.index);
    Ok(())
}

/// The leader's stored commit index is before the joint entry.
#[test]
fn the_end_of_a_change_proves_its_move_after_a_restart() -> CheckResult {
    let (mut site, [leader, mover, third]) = started()?;
    relocate(&mut site, mover)?;
    move_and_demote(&mut site, leader, mover);
    site.run_for(ELECTION_US / 3)?;
    site.stop(third)?;
    site.cut_power(leader)?;
    site.restart_all(&[leader], &site.wanted_list())?;
    site.run_for(2_000_000)?;
    let process = site.servers[leader].process();
    let effective = process.shared.report.members.read().clone();
    assert!(!effective.members.joint);
    assert!(process.core().highest_commit_ever() < effective.members.index - 1);
    assert!(effective.moving.is_empty());
    Ok(())
}

/// The leader's disk hangs before the entry that ends the change, so only its heartbeats go on.
#[test]
fn a_moved_node_counts_once_its_joint_entry_is_committed() -> CheckResult {
    let (mut site, [leader, mover, third]) = started()?;
    relocate(&mut site, mover)?;
    let node = move_and_demote(&mut site, leader, mover);
    let until_us = site.now_us + ELECTION_US;
    for is_changing in [true, false] {
        while node.members().changing != is_changing {
            assert!(!site.turn(until_us)?, "the change goes on");
        }
    }
    for _ in 0..50 {
        for (at, task) in (0..3).flat_map(|at| TASKS.map(|it| (at, it))) {
            if (at, task) != (leader, Task::Write) {
                site.poll(at, task).expect("no fault");
            }
        }
        site.advance_to(site.now_us + ELECTION_US / 100)?;
    }
    let process = site.servers[third].process();
    let effective = process.shared.report.members.read().clone();
    assert!(effective.members.joint);
    assert_eq!(process.core().commit(), effective.members.index);
    assert!(effective.moving.is_empty());
    Ok(())
}
