//! Apply lag: the time from the leader's answer to a command until a follower has applied it. A
//! stale read, a watch or a feed on that follower misses the command for so long.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringraft::machine::Wrapper;
use ringraft::{Batch, StateMachine};

use crate::count::Count;
use crate::load::Load;
use crate::stats::RequestStats;
use crate::wait::until;

/// The silence after a burst. It is several flushes long, so that each burst finds an idle cluster.
const PAUSE: Duration = Duration::from_millis(5);

/// The last apply of each node of one group, in the order in which the nodes were started.
#[derive(Default)]
pub struct ApplyLag(Arc<Mutex<Vec<LastApply>>>);

#[derive(Clone, Copy)]
struct LastApply {
    command_count: u64,
    time: Instant,
}

/// A [`Count`] that notes the time of each apply, so that no thread has to poll the followers.
struct TimedCount {
    count: Count,
    applies: Arc<Mutex<Vec<LastApply>>>,
    at: usize,
}

impl ApplyLag {
    /// Creates the state machine of the next node.
    pub fn machine(&self) -> impl StateMachine + use<> {
        let mut applies = self.0.lock().expect("no panic");
        applies.push(LastApply {
            command_count: 0,
            time: Instant::now(),
        });
        TimedCount {
            count: Count::default(),
            applies: self.0.clone(),
            at: applies.len() - 1,
        }
    }

    /// Sends bursts for this long, in which each writer has `burst` commands answered in a row.
    /// Returns the lag of the last command of each burst on each follower. A follower that is
    /// quicker than the answer has a lag of zero.
    pub fn measure(&self, load: &mut Load, burst: u32, time: Duration) -> RequestStats {
        let leader_at = load.status()[0].id.0 as usize - 1;
        let (begin, mut lags) = (Instant::now(), RequestStats::default());
        load.writes = RequestStats::default();
        while begin.elapsed() < time {
            for _ in 0..burst {
                load.poll();
                load.finish();
            }
            let answered = Instant::now();
            std::thread::sleep(PAUSE);
            let mut applies = self.wait_until_equal();
            applies.remove(leader_at);
            for follower in applies {
                let lag = follower.time.saturating_duration_since(answered);
                lags.latency.saturating_record(lag.as_nanos() as u64);
            }
        }
        lags
    }

    /// Waits until all nodes have applied the same commands.
    fn wait_until_equal(&self) -> Vec<LastApply> {
        let mut applies = Vec::new();
        let waited = until("apply on all followers", || {
            applies.clone_from(&self.0.lock().expect("no panic"));
            let first = applies[0].command_count;
            applies.iter().all(|it| it.command_count == first)
        });
        waited.expect("the followers keep up");
        applies
    }
}

impl Wrapper for TimedCount {
    type Inner = Count;

    fn inner(&self) -> &Count {
        &self.count
    }

    fn inner_mut(&mut self) -> &mut Count {
        &mut self.count
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.count.apply(batch)?;
        self.applies.lock().expect("no panic")[self.at] = LastApply {
            command_count: self.count.0,
            time: Instant::now(),
        };
        Ok(())
    }
}
