//! A cluster for Criterion, which is in its steady state before the first sample.
//!
//! A new cluster changes its speed twice: when its hosts have filled their journals, and when its
//! logs begin to reuse segments. Criterion's own warm-up is too short for both.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ringraft::StateMachine;
use tempfile::TempDir;

use crate::cluster::{Cluster, temp_dir};
use crate::count::Count;
use crate::load::{Clients, Load};
use crate::shape::Shape;

/// Cleared once a cluster has waited for direct flushes in vain. The next has the same disk.
static EXPECTS_DIRECT_FLUSHES: AtomicBool = AtomicBool::new(true);

/// A warm cluster with a load on its leader. It stops when it is dropped.
pub struct WarmCluster {
    pub load: Load,
    pub cluster: Cluster,
    _dir: TempDir,
}

impl WarmCluster {
    /// Starts nodes that count their commands.
    pub fn new(shape: &Shape, clients: Clients) -> Self {
        let mut cluster = Self::with_any_commands(shape, Count::default);
        cluster.load.change(clients);
        cluster
    }

    /// Starts nodes whose state machine takes any bytes as a command.
    pub fn with_any_commands<M: StateMachine>(
        shape: &Shape,
        machine: impl Fn() -> M + Sync,
    ) -> Self {
        let mut cluster = Self::start(shape, machine);
        cluster.warm_up(shape);
        cluster
    }

    /// Starts nodes with your state machine, which gets only the commands of your generator:
    /// see [`Load::generate_commands`]. Choose the clients with [`set_in_flight`].
    ///
    /// [`set_in_flight`]: Self::set_in_flight
    pub fn with_machine<M: StateMachine>(
        shape: &Shape,
        machine: impl Fn() -> M + Sync,
        generator: impl FnMut(u64, &mut Vec<u8>) + 'static,
    ) -> Self {
        let mut cluster = Self::start(shape, machine);
        cluster.load.generate_commands(generator);
        cluster.warm_up(shape);
        cluster
    }

    /// Keeps this many commands in flight from now on.
    pub fn set_in_flight(&mut self, count: usize) {
        self.load.change(Clients::writers(count, 0));
    }

    fn start<M: StateMachine>(shape: &Shape, machine: impl Fn() -> M + Sync) -> Self {
        let parent = std::env::var_os("BENCH_DATA").map(PathBuf::from);
        let dir = temp_dir(parent.as_deref()).expect("BENCH_DATA names a directory");
        let mut cluster = shape.start_with(dir.path(), machine);
        let none = Clients::writers(0, 0);
        let load = if shape.sessions {
            Load::in_session(cluster.leader(), none)
        } else {
            cluster.load(none)
        };
        Self {
            load,
            cluster,
            _dir: dir,
        }
    }

    fn warm_up(&mut self, shape: &Shape) {
        if is_rough(&Vec::from_iter(std::env::args())) {
            return;
        }
        if EXPECTS_DIRECT_FLUSHES.load(Relaxed)
            && !self.cluster.run_until_flushes_are_direct(&mut self.load)
        {
            EXPECTS_DIRECT_FLUSHES.store(false, Relaxed);
            eprintln!("The nodes make no direct flushes here: see docs/tuning.md#short-flushes");
        }
        // Like `load`, which does not fill the logs of many groups.
        if shape.groups == 1
            && let Err(error) = self.cluster.run_until_segments_are_reused(&mut self.load)
        {
            eprintln!(
                "The warm-up saw {error}, so the logs still create segments. Implement \
                 StateMachine::snapshot, or lower snapshot_every_bytes."
            );
        }
    }
}

impl Drop for WarmCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.load.finish();
            self.load.driver = None;
            self.cluster.stop_all().expect("the nodes stop in order");
        }
    }
}

/// Whether Criterion's arguments ask only for a test, or for rough figures.
fn is_rough(args: &[String]) -> bool {
    let mut words = args.iter().flat_map(|it| it.split('='));
    let has = |name: &str| args.iter().any(|it| it == name);
    let warm_up = words.find(|it| *it == "--warm-up-time").and(words.next());
    let warm_up = warm_up.and_then(|it| Duration::try_from_secs_f64(it.parse().ok()?).ok());
    let is_short = warm_up.is_some_and(|it| it < Duration::from_secs(1));
    !has("--bench") || has("--test") || has("--quick") || is_short
}
