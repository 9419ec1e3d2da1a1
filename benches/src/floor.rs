//! The latency of a flush when the logs of all nodes are on one disk.

use std::io;
use std::path::Path;
use std::time::Duration;

/// Mean of the p50 flush latencies of `nodes` threads that flush at the same time, each in its own
/// folder below `dir`.
pub fn of_concurrent_flushes(dir: &Path, nodes: u32) -> io::Result<Duration> {
    let floors: io::Result<Vec<Duration>> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..nodes)
            .map(|id| {
                scope.spawn(move || {
                    let dir = dir.join(format!("floor-{id}"));
                    std::fs::create_dir_all(&dir)?;
                    storage::flush_floor(dir, 1000)
                })
            })
            .collect();
        let floors = threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"));
        floors.collect()
    });
    Ok(floors?.iter().sum::<Duration>() / nodes)
}
