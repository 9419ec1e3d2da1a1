//! The load generator of the benchmarks.

#[allow(dead_code)] // The benchmarks use the rest.
#[path = "../../benches/three_nodes/mod.rs"]
mod three_nodes;

use three_nodes::{Cluster, Shape};

use crate::until;

#[test]
fn the_load_goes_on_after_a_change_of_the_leader() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start(dir.path(), &Shape::default());
    let mut load = cluster.load(16, 64);
    for rate in [None, Some(2000)] {
        if let Some(rate) = rate {
            load.set_rate(rate);
        }
        let leader = cluster.leader().clone();
        let term = leader.status().term;
        until("another node leads", || {
            load.poll();
            // A transfer that fails is tried again.
            let _ = leader.transfer_leadership(None).and_then(|it| it.wait());
            leader.status().term > term
        });
        let end = load.done + 200;
        until("more commands are committed", || {
            load.poll();
            load.done >= end
        });
    }
    load.finish();
    cluster.shutdown();
}
