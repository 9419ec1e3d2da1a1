//! A few seeds of the erring operator, for the ordinary test suite.

use crate::sim::invariants::CheckResult;
use crate::sim::site::{OWN, Site};
use crate::sim::{Options, Report, run, run_traced};

fn options(seed: u64) -> Options {
    Options {
        erring_operator: true,
        ..Options::new(seed)
    }
}

fn passes(seed: u64) -> Report {
    let report = run(&options(seed));
    assert_eq!(report.failure, None, "seed {seed}");
    report
}

#[test]
fn a_few_seeds_pass() {
    for seed in 0..4 {
        assert!(passes(seed).counts.of("answers") > 0, "seed {seed}");
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let traced = run_traced(&options(1), &mut |_| ());
    assert_eq!(passes(1).trace_hash, traced.trace_hash);
    assert_ne!(passes(2).trace_hash, traced.trace_hash);
}

/// A second peer outranks the node before its consensus stage has finished giving up for the first.
#[test]
fn an_empty_node_that_is_outranked_twice_still_waits_to_join() {
    assert!(passes(684).counts.of("path: node gave up founding") > 0);
}

#[test]
fn a_new_node_at_a_reused_address_that_has_joined_the_former_cluster_is_brought_back() -> CheckResult
{
    let mut sites = (0..100).map(|seed| Site::new(&options(seed), None));
    let site = sites.find(|site| site.plan.follows && !site.plan.is_named);
    let mut site = site.expect("many plans are such");
    site.wanted = vec![0, 1, 2];
    site.restart_all(&[0, 1, 2], &site.wanted_list())?;
    site.run_for(3_000_000)?;
    site.stop(0)?;
    site.servers[OWN].address = std::mem::replace(&mut site.servers[0].address, "s0:2".into());
    let beside = [OWN, OWN + 1, OWN + 2];
    let list = beside.map(|at| site.servers[at].line());
    // The new cluster is founded without the node, which then meets the former one first.
    site.restart_all(&beside[1..], &list)?;
    site.run_for(5_000_000)?;
    site.network.state().partition(0b110 << OWN);
    site.restart_all(&beside[..1], &list)?;
    site.run_for(5_000_000)?;
    site.settle(false, true)?;
    let remedy = "remedy: node beside taken out of the site's group";
    assert!(site.counts.of(remedy) > 0);
    Ok(())
}

#[test]
fn a_node_whose_reset_was_interrupted_stops_for_that_of_another_member() {
    let path = "path: excluded, members reset elsewhere";
    assert!(passes(318_310_406).counts.of(path) > 0);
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

#[test]
fn a_cluster_beside_gets_back_an_open_seat_that_a_node_of_the_site_has_taken() {
    let remedy = "remedy: node beside removed and added again";
    assert!(passes(449_236_800).counts.of(remedy) > 0);
}

/// The node has its seat in the new cluster, but no entry, when the former cluster takes it.
#[test]
fn a_cluster_beside_that_serves_gets_back_a_node_that_has_joined_the_site() {
    let remedy = "remedy: node beside taken out of the site's group";
    assert!(passes(3_006_916_269).counts.of(remedy) > 0);
}
