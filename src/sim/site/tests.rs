//! Scripted runs of a site, and tests of its checks.

use storage::Incarnation;
use storage::simulated::memory::Fault;

use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::CheckResult;
use crate::sim::node::task::{ALL_TASKS, TASKS, Task};
use crate::sim::site::{ELECTION_US, OWN, Plan, Site, names};
use crate::sim::{Counts, Options, Report, Violation, run};
use crate::status::Role;
use crate::types::NodeId;

fn options(seed: u64) -> Options {
    Options {
        erring_operator: true,
        ..Options::new(seed)
    }
}

/// A site with such a plan, and with three wanted servers that have not started yet.
pub(super) fn site_of_three(fits: impl Fn(&Plan) -> bool) -> Site<'static> {
    let mut sites = (0..100).map(|seed| Site::new(&options(seed), None));
    let site = sites.find(|site| fits(&site.plan));
    let mut site = site.expect("many plans are such");
    site.wanted = vec![0, 1, 2];
    site
}

#[test]
fn a_few_seeds_pass_and_no_check_is_mostly_exempt() {
    let mut total = Counts::default();
    for seed in 0..4 {
        let Report {
            counts, failure, ..
        } = run(&options(seed));
        assert_eq!(failure, None, "seed {seed}");
        assert!(counts.of("answers") > 0, "seed {seed}");
        total.merge(&counts);
    }
    assert_eq!(total.mostly_exempt_checks().next(), None, "{total}");
    for check in [names::RAFT, names::NODES_AGREE, names::NO_WRITE_LOST] {
        assert!(total.occasions_of(check).judged >= 100, "{total}");
    }
}

#[test]
fn a_new_node_at_a_reused_address_that_has_joined_the_former_cluster_is_brought_back() -> CheckResult
{
    let mut site = site_of_three(|plan| plan.follows && !plan.is_named);
    site.restart_all(&[0, 1, 2], &site.wanted_list())?;
    site.run_for(3_000_000)?;
    site.stop(0)?;
    site.servers[OWN].address = std::mem::replace(&mut site.servers[0].address, "s0:2".into());
    let beside = [OWN, OWN + 1, OWN + 2];
    let list = beside.map(|at| site.servers[at].line());
    // The new cluster is bootstrapped without the node, which then meets the former one first.
    site.restart_all(&beside[1..], &list)?;
    site.run_for(5_000_000)?;
    site.network.state().partition(0b110 << OWN);
    site.restart_all(&beside[..1], &list)?;
    site.run_for(5_000_000)?;
    site.converge(false, true)?;
    let remedy = "remedy: node beside taken out of the site's group";
    assert!(site.counts.of(remedy) > 0);
    Ok(())
}

/// The listed nodes are up again before the consensus stage has finished the reset.
#[test]
fn the_members_follow_the_list_after_a_reset_that_consensus_is_slow_to_finish() -> CheckResult {
    let mut site = site_of_three(|plan| plan.follows);
    site.calm_down()?;
    site.restart_all(&[0, 1, 2], &site.wanted_list())?;
    site.converge(true, true)?;
    site.stop(1)?;
    site.stop(2)?;
    site.wanted = vec![0, 3, 4];
    site.restart_all(&[3, 4, 0], &site.wanted_list())?;
    site.run_for(10 * ELECTION_US)?;

    (site.histories.iter_mut()).for_each(|history| history.was_reset = true);
    let running = site.servers[0].running.as_ref().expect("it runs");
    let node = running.process.node.clone();
    let _pending = node.unsafe_reset_members().expect("it has room");
    site.poll(0, Task::Consensus).expect("no fault");
    for _ in 0..100 {
        for (at, task) in [0, 3, 4]
            .into_iter()
            .flat_map(|at| TASKS.map(|it| (at, it)))
        {
            if (at, task) != (0, Task::Consensus) {
                site.poll(at, task).expect("no fault");
            }
        }
        site.advance_to(site.now_us + ELECTION_US / 100)?;
    }
    let running = site.servers[0].running.as_ref().expect("it runs");
    assert!(running.process.stages.consensus.is_resetting());

    for running in site.servers.iter_mut().filter_map(|it| it.running.as_mut()) {
        running.runnable = ALL_TASKS;
    }
    site.run_for(50 * ELECTION_US)?;
    assert_eq!(node.members().list, site.wanted_list());
    Ok(())
}

/// Server 2 starts with an empty directory. Its power fails at each step of its disk in turn, up to
/// the first one after it has become a voter.
fn returns_after_any_power_cut(fits: fn(&Plan) -> bool, rejoins: bool) -> CheckResult {
    for step in 0..1000 {
        let mut site = site_of_three(fits);
        site.calm_down()?;
        site.restart_all(&[0, 1, 2], &site.wanted_list())?;
        site.converge(true, true)?;
        site.empty_directory(2)?;
        site.servers[2].dir.rejoins = rejoins;
        site.start(2)?;
        let disk = &site.servers[2].dir.disk;
        disk.fail_at(disk.steps() + step, Fault::PowerOff);
        site.servers[2].is_armed = true;
        let until_us = site.now_us + 30_000_000;
        while site.servers[2].is_armed {
            let status = site.status(2).expect("it runs");
            if status.applied > 0 && status.is_member && status.role == Role::Follower {
                assert!(step > 20, "{step} steps");
                return Ok(());
            }
            assert!(site.now_us < until_us, "it has not become a voter");
            site.run_for(10_000)?;
        }
        site.converge(true, true)?;
    }
    panic!("it has never become a voter before the power cut");
}

#[test]
fn a_node_that_rejoins_becomes_a_voter_after_any_power_cut() -> CheckResult {
    returns_after_any_power_cut(|plan| !plan.follows && plan.is_named, true)
}

#[test]
fn an_empty_listed_node_becomes_a_voter_after_any_power_cut() -> CheckResult {
    returns_after_any_power_cut(|plan| plan.follows && !plan.is_named, false)
}

/// Only server 2 runs. It announces the history of its reset, but its log has the former members.
fn site_with_an_interrupted_reset() -> Result<Site<'static>, Violation> {
    for step in 0..20 {
        let mut site = site_of_three(|plan| plan.follows && !plan.is_named);
        site.plan.config.group.snapshot_every_entries = Some(10);
        site.restart_all(&[0, 1, 2], &site.wanted_list())?;
        site.run_for(3_000_000)?;
        site.stop(0)?;
        site.stop(1)?;
        site.run_for(2_000_000)?;
        let disk = &site.servers[2].dir.disk;
        disk.fail_at(disk.steps() + step, Fault::PowerOff);
        site.servers[2].is_armed = true;
        site.reset_on(2, 0)?;
        site.restart_all(&[2], &site.wanted_list())?;
        site.run_for(1_000_000)?;
        site.servers[2].look();
        let dir = &site.servers[2].dir;
        if dir.history == Some(1) && dir.members.history == site.histories[0].key.1 {
            return Ok(site);
        }
    }
    panic!("no power cut has interrupted the reset");
}

#[test]
fn a_node_whose_reset_was_interrupted_stops_for_that_of_another_member() -> CheckResult {
    let mut site = site_with_an_interrupted_reset()?;
    site.empty_directory(0)?;
    site.empty_directory(2)?;
    site.restart_all(&[1, 0, 2], &site.wanted_list())?;
    site.run_for(3_000_000)?;
    site.reset_on(1, 0)?;
    site.run_for(3_000_000)?;
    let path = "path: excluded, members reset elsewhere";
    assert_eq!(site.counts.of(path), 0);
    site.mount(2, 0)?;
    site.restart_all(&[2], &site.wanted_list())?;
    site.run_for(3_000_000)?;
    assert!(site.counts.of(path) > 0);
    assert!(site.status(2).is_some_and(|it| it.excluded.is_some()));
    site.converge(false, true).map(drop)
}

/// The only voter returns from a copy that was made between the restore and its first start.
#[test]
fn a_copy_of_a_restored_directory_that_has_never_run_is_an_earlier_copy() -> CheckResult {
    let mut site = Site::new(&options(0), None);
    site.plan.config.group.snapshot_every_entries = Some(10);
    site.wanted = vec![0];
    let serve = |site: &mut Site<'_>| {
        site.restart_all(&[0], &site.wanted_list())?;
        site.run_for(3_000_000)
    };
    serve(&mut site)?;
    let backup = site.back_up(0).expect("it has taken a snapshot");
    let restored = site.restore(0, &backup).expect("no fault is armed");
    site.swap_directory(0, restored)?;
    site.copy_volume(0);
    serve(&mut site)?;
    assert_eq!(site.counts.of("exempt: history rolled back"), 0);
    site.mount(0, 0)?;
    assert_eq!(site.counts.of("exempt: history rolled back"), 1);
    serve(&mut site)
}

/// Three steady members. Server 1 has the machine beside server 0 in its list, as node 1.
fn site_that_lists_a_copy() -> Result<Site<'static>, Violation> {
    let mut site = site_of_three(|plan| !plan.follows && plan.is_named);
    site.restart_all(&[0, 1, 2], &site.wanted_list())?;
    site.run_for(2_000_000)?;
    site.restart_all(&[1], &site.list_with(OWN))?;
    site.run_for(1_000_000)?;
    assert!(site.is_steady());
    Ok(site)
}

#[test]
fn a_copy_forms_no_majority_with_a_member_that_lists_its_address() -> CheckResult {
    let mut site = site_that_lists_a_copy()?;
    site.stop(0)?;
    site.stop(2)?;
    let copy = site.copy_beside(0);
    site.restart_all(&[copy], &site.list_with(copy))?;
    let since_us = site.now_us;
    site.run_for(3_000_000)?;
    assert_eq!(site.clients.served(1, since_us), None);
    Ok(())
}

/// The leader alone has the move, so the third member would still elect the old machine.
#[test]
fn a_cluster_beside_gets_back_an_open_voter_record_that_a_node_of_the_site_has_taken() -> CheckResult
{
    let mut site = site_of_three(|plan| !plan.follows && plan.is_named);
    site.plan.config.group.found_with_all = false;
    let outdated = site.wanted_list();
    site.servers[OWN + 2].address = std::mem::replace(&mut site.servers[2].address, "s2:2".into());
    let list = [OWN, OWN + 1, OWN + 2].map(|at| site.servers[at].line());
    site.restart_all(&[OWN, OWN + 2], &list)?;
    site.run_for(5_000_000)?;
    // The empty node reaches only the reused address, so the leader has to be there.
    for _ in 0..20 {
        if site
            .status(OWN + 2)
            .is_some_and(|it| it.role == Role::Leader)
        {
            break;
        }
        site.restart_all(&[OWN, OWN + 2], &list)?;
        site.run_for(1_000_000)?;
    }
    site.restart_all(&[1], &outdated)?;
    site.run_for(3_000_000)?;
    assert_eq!(
        second_voter_record_beside(&mut site),
        site.servers[1].dir.incarnation
    );
    site.restart_all(&[OWN + 1], &list)?;
    site.converge(false, true)?;
    let remedy = "remedy: node beside removed and added again";
    assert!(site.counts.of(remedy) > 0);
    assert_eq!(
        second_voter_record_beside(&mut site),
        site.servers[OWN + 1].dir.incarnation
    );
    Ok(())
}

/// The directory that holds the voter record of node 2 in the cluster beside.
fn second_voter_record_beside(site: &mut Site<'_>) -> Incarnation {
    site.servers[OWN].look();
    let voter_record = site.servers[OWN].dir.members.member(NodeId(2));
    voter_record.expect("it is a member").incarnation
}

/// The node has its voter record in the new cluster, but no entry, when the former cluster takes
/// it.
#[test]
fn a_cluster_beside_that_serves_gets_back_a_node_that_has_joined_the_site() -> CheckResult {
    let mut site = site_of_three(|plan| plan.follows && !plan.is_named);
    let (stray, outdated) = (OWN + 1, site.wanted_list());
    site.restart_all(&[0, 1, 2], &outdated)?;
    site.run_for(3_000_000)?;
    (0..3).try_for_each(|at| site.stop(at))?;
    site.servers[stray].address = std::mem::replace(&mut site.servers[1].address, "s1:2".into());
    let list = [OWN, stray, OWN + 2].map(|at| site.servers[at].line());
    // A copy from before the bootstrap stands for a node that no entry has reached.
    site.restart_all(&[stray], &list)?;
    site.stop(stray)?;
    site.copy_volume(stray);
    site.restart_all(&[OWN, stray, OWN + 2], &list)?;
    site.run_for(5_000_000)?;
    site.mount(stray, 0)?;
    assert_eq!(
        second_voter_record_beside(&mut site),
        site.servers[stray].dir.incarnation
    );
    site.network.state().partition(0b101 << OWN);
    site.restart_all(&[stray], &list)?;
    site.restart_all(&[0, 2], &outdated)?;
    site.run_for(5_000_000)?;
    assert_eq!(site.servers[stray].dir.history, Some(0));
    site.converge(false, true)?;
    let remedy = "remedy: node beside taken out of the site's group";
    assert!(site.counts.of(remedy) > 0);
    assert_eq!(site.counts.of("remedy: cluster beside resumed"), 0);
    Ok(())
}

/// The leader can commit only an entry that gives the voter record, and cannot append a second one
/// before.
#[test]
fn a_late_initial_member_gets_its_voter_record_although_the_second_one_has_just_stopped()
-> CheckResult {
    // Only in some schedules is the leader's review faster than its file of peers.
    (0..20).try_for_each(exchange_initial_members)
}

fn exchange_initial_members(seed: u64) -> CheckResult {
    let mut site = Site::new(&options(seed), None);
    site.plan.config.group.found_with_all = false;
    site.wanted = vec![0, 1, 2];
    site.restart_all(&[0, 1], &site.wanted_list())?;
    site.run_for(3_000_000)?;
    let leads = |at: &usize| site.status(*at).is_some_and(|it| it.role == Role::Leader);
    let leader = (0..2).find(leads).expect("two founders elect one");
    site.network.state().partition(1 << 2);
    site.restart_all(&[2], &site.wanted_list())?;
    site.network.state().partition(0);
    for _ in 0..50_000 {
        if site.network.state().have_met(leader, 2) {
            break;
        }
        site.run_for(20)?;
    }
    let last = site.status(leader).expect("it runs").last;
    // In steps beyond the network's delay, so that the leader hears of both initial members in one
    // turn.
    for step in 0..3 {
        if step == seed % 2 {
            site.stop(1 - leader)?;
        }
        site.advance_to(site.now_us + 10_000)?;
        site.run_for(1)?;
    }
    site.run_for(500_000)?;
    for status in [leader, 2].map(|at| site.status(at).expect("it runs")) {
        assert!(
            status.open_seats.is_empty() && last < status.applied,
            "seed {seed}"
        );
    }
    Ok(())
}

/// A site of three servers that have elected a leader. Returns that server too.
fn serving_site() -> Result<(Site<'static>, usize), Violation> {
    let mut site = site_of_three(|_| true);
    site.restart_all(&[0, 1, 2], &site.wanted_list())?;
    site.run_for(3_000_000)?;
    let leader = (0..3).find(|at| site.servers[*at].process().core().is_leader());
    Ok((site, leader.expect("all three run")))
}

/// Lets the newest checks believe that a server beside the site has led all later terms, and
/// restarts the leader. Returns the check that fails.
fn elect_a_second_leader(site: &mut Site<'_>, leader: usize) -> Result<&'static str, Violation> {
    let term = site.servers[leader].process().core().term();
    let history = site.checked.last_mut().expect("a group was founded");
    let checks = history.checks.as_mut().expect("nothing was rolled back");
    assert!(checks.leadership.committed() > checks.inherited());
    for later in term + 1..term + 20 {
        checks.leadership.on_election(OWN, later)?;
    }
    let restarted = site.restart_all(&[leader], &site.wanted_list());
    let outcome = restarted.and_then(|()| site.run_for(3_000_000));
    Ok(outcome.err().map_or("nothing", |violation| violation.check))
}

#[test]
fn two_leaders_of_one_term_are_found() -> CheckResult {
    let (mut site, leader) = serving_site()?;
    assert_eq!(elect_a_second_leader(&mut site, leader)?, "election safety");
    Ok(())
}

#[test]
fn the_checks_follow_a_reset_into_its_history() -> CheckResult {
    let (mut site, _) = serving_site()?;
    site.stop(1)?;
    site.stop(2)?;
    site.run_for(10 * ELECTION_US)?;
    site.reset_on(0, 0)?;
    site.run_for(10 * ELECTION_US)?;
    assert_eq!(site.checked.len(), 2);
    assert_eq!(elect_a_second_leader(&mut site, 0)?, "election safety");
    Ok(())
}
