//! Three durable nodes in this process: the latency of one commit, undisturbed and while the leader
//! takes one snapshot after the other. Set `BENCH_DATA` to put the data directories on another
//! disk.

use std::io::{self, Read};
use std::time::Duration;

use benches::{Shape, WarmCluster};
use criterion::{Criterion, criterion_group};
use ringraft::{Batch, CapturedState, StateMachine};

const STATE_MIB: usize = 128;

/// A state that is generated while it is written.
struct Large;

impl StateMachine for Large {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|out| {
            let block = vec![0x5a; 1 << 20];
            (0..STATE_MIB).try_for_each(|_| out.write_all(&block))
        }))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        io::copy(from, &mut io::sink()).map(drop)
    }
}

fn commit_beside(c: &mut Criterion) {
    let mut group = c.benchmark_group("commit_latency_beside");
    group.sample_size(10);
    for (name, takes_snapshots) in [("nothing", false), ("snapshot", true)] {
        let start = || WarmCluster::with_any_commands(&Shape::default(), || Large);
        let (mut cluster, mut snapshot) = (None, None);
        group.bench_function(name, |bencher| {
            let leader = cluster.get_or_insert_with(start).cluster.leader();
            bencher.iter(|| {
                if takes_snapshots {
                    let begin = || leader.snapshot().expect("the node runs");
                    let running = snapshot.take().unwrap_or_else(begin);
                    snapshot = running.wait_timeout(Duration::ZERO).err();
                }
                let pending = leader.propose(&[0; 16]).expect("there is room");
                pending.wait().expect("committed")
            });
        });
    }
    group.finish();
}

criterion_group!(cases, commit_beside);

fn main() {
    benches::announce("snapshot");
    cases();
    Criterion::default().configure_from_args().final_summary();
}
