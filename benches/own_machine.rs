//! The benchmark to copy for your own state machine: replace `Store` and `generate`.
//!
//! Three durable nodes run in this process, and talk over loopback. Set `BENCH_DATA` to put their
//! directories on another disk.

use std::collections::HashMap;
use std::io::{self, Read};

use benches::{Shape, WarmCluster};
use criterion::{Criterion, Throughput};
use ringraft::{Batch, CapturedState, StateMachine};

/// Writes the command with this number into an empty buffer: here a key and a value.
fn generate(number: u64, command: &mut Vec<u8>) {
    command.extend_from_slice(&(number % 100_000).to_le_bytes());
    command.extend_from_slice(&number.to_le_bytes());
}

fn main() {
    let shape = Shape {
        segment_bytes: 16 << 20,
        snapshot_every_bytes: 64 << 20,
        sessions: false, // With true, the machine runs inside `Sessions`.
        ..Shape::default()
    };
    let start = || WarmCluster::with_machine(&shape, Store::default, generate);
    let (mut criterion, mut cluster) = (Criterion::default().configure_from_args(), None);
    // With one command in flight, `time` is the mean latency. With many, read `thrpt`.
    for (figure, in_flight) in [("latency", 1), ("rate", 1024)] {
        let mut group = criterion.benchmark_group(format!("own_machine_{figure}"));
        group.sample_size(10);
        if in_flight > 1 {
            group.throughput(Throughput::Elements(1));
        }
        group.bench_function(format!("{in_flight}_in_flight"), |bencher| {
            let cluster = cluster.get_or_insert_with(start);
            cluster.set_in_flight(in_flight);
            bencher.iter_custom(|count| cluster.load.time(count));
        });
    }
    criterion.final_summary();
}

/// Sets a key, and replies with its previous value.
#[derive(Default)]
struct Store(HashMap<[u8; 8], [u8; 8]>);

impl StateMachine for Store {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            if let ([key, value], []) = entry.command.as_chunks() {
                reply.extend(self.0.insert(*key, *value).into_iter().flatten());
            }
        }
        Ok(())
    }

    fn query(&self, key: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.0.get(key).into_iter().flatten());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let pairs = Vec::from_iter(self.0.iter().flat_map(|(key, value)| [*key, *value]));
        Ok(Box::new(move |to| to.write_all(pairs.as_flattened())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let (pairs, _) = bytes.as_chunks::<8>().0.as_chunks();
        self.0 = pairs.iter().map(|&[key, value]| (key, value)).collect();
        Ok(())
    }
}
