//! The runs of a shared session that have been sent, and those that can be used again.
//!
//! Each thread has a list of its own (up to [`STRIPES`] threads), whose last run is the one to
//! join. So the workers of a runtime do not contend for a run, and a steady load allocates none.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard, OnceLock};

use ringbuf::{Line, STRIPES, own_stripe};
use storage::lock::Mutex;

use crate::session::client::run::Run;

type Runs = VecDeque<Arc<Run>>;

#[derive(Default)]
pub(super) struct Pool(OnceLock<Box<[Line<Mutex<Runs>>; STRIPES]>>);

/// The runs of this thread, oldest first. Other threads wait for them until this value is dropped.
pub(super) struct OwnRuns<'a>(MutexGuard<'a, Runs>);

impl Pool {
    #[inline]
    pub(super) fn own(&self) -> OwnRuns<'_> {
        OwnRuns(self.0.get_or_init(Box::default)[own_stripe()].0.lock())
    }

    /// Forgets the runs that have ended, and returns the others.
    pub(super) fn sweep(&self) -> Vec<Arc<Run>> {
        let mut in_flight = Vec::new();
        for stripe in self.0.get().into_iter().flat_map(|all| all.iter()) {
            let mut runs = stripe.0.lock();
            runs.retain(|run| run.is_in_flight());
            runs.shrink_to_fit();
            in_flight.extend(runs.iter().cloned());
        }
        in_flight
    }
}

impl OwnRuns<'_> {
    #[inline]
    pub(super) fn last(&self) -> Option<&Arc<Run>> {
        self.0.back()
    }

    /// Takes the oldest run, unless something still refers to it. A run that is in use goes to the
    /// end, so that a run which hangs does not keep the others from being used again.
    pub(super) fn take_unused(&mut self) -> Option<Arc<Run>> {
        let unused = self.0.pop_front_if(|run| Arc::get_mut(run).is_some());
        if unused.is_none() && !self.0.is_empty() {
            self.0.rotate_left(1);
        }
        unused
    }

    pub(super) fn push(&mut self, run: Arc<Run>) {
        self.0.push_back(run);
    }
}
