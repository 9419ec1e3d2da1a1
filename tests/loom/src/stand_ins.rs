//! The other imports of the included files. None orders memory more than its original does.

/// The ring of the reply stage, with capacity for one answer, so that models also find it full.
pub(crate) mod ring {
    use std::sync::{Arc, Mutex};

    use loom::sync::atomic::AtomicUsize;
    use loom::sync::atomic::Ordering::{Acquire, Relaxed, Release};

    use crate::Waker;

    pub(crate) const STRIPES: usize = 1;

    pub(crate) fn own_stripe() -> usize {
        0
    }

    #[derive(Default)]
    pub(crate) struct Line<T>(pub(crate) T);

    const EMPTY: usize = 0;
    const CLAIMED: usize = 1;
    const PUBLISHED: usize = 2;

    pub(crate) struct Ring<T> {
        state: AtomicUsize,
        slot: Mutex<T>,
        reader: Waker,
    }

    pub(crate) type ManySender<T> = Arc<Ring<T>>;
    pub(crate) type Receiver<T> = Arc<Ring<T>>;

    pub(crate) fn ring_many<T>(
        _name: &str,
        _capacity: usize,
        make: fn() -> T,
        reader: Waker,
    ) -> (ManySender<T>, Receiver<T>) {
        let ring = Arc::new(Ring {
            state: AtomicUsize::new(EMPTY),
            slot: Mutex::new(make()),
            reader,
        });
        (ring.clone(), ring)
    }

    impl<T> Ring<T> {
        pub(crate) fn try_send(&self, fill: impl FnOnce(&mut T)) -> Result<(), usize> {
            self.state
                .compare_exchange(EMPTY, CLAIMED, Acquire, Relaxed)?;
            fill(&mut self.slot.try_lock().unwrap());
            self.state.store(PUBLISHED, Release);
            self.reader.wake();
            Ok(())
        }

        pub(crate) fn drain(&self, _limit: usize, each: impl FnOnce(&T)) -> usize {
            if self.is_empty() {
                return 0;
            }
            each(&self.slot.try_lock().unwrap());
            self.state.store(EMPTY, Release);
            1
        }

        pub(crate) fn is_empty(&self) -> bool {
            self.state.load(Acquire) != PUBLISHED
        }

        pub(crate) fn preallocate(&self, _: &mut Receiver<T>) {}

        pub(crate) fn release_slots(&self) {}
    }
}

/// A thread that is not woken waits forever, which loom reports as a deadlock.
pub(crate) mod park {
    use std::sync::Arc;
    use std::task::{Wake, Waker};
    use std::time::Instant;

    struct Unpark(loom::sync::Notify);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.notify();
        }
    }

    pub(crate) fn park_until<T>(
        _deadline: Option<Instant>,
        mut check: impl FnMut(&Waker) -> Option<T>,
    ) -> Option<T> {
        let unpark = Arc::new(Unpark(loom::sync::Notify::new()));
        loop {
            if let Some(value) = check(&unpark.clone().into()) {
                return Some(value);
            }
            unpark.0.wait();
        }
    }
}

pub(crate) mod clock {
    use std::time::{Duration, Instant};

    pub(crate) fn deadline(_limit: Duration) -> Option<Instant> {
        None
    }
}

/// A panic in a waker or a callback has to fail the model.
pub(crate) mod panic {
    pub(crate) fn contain(_what: &str, run: impl FnOnce()) {
        run();
    }
}

pub(crate) mod failure {
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) enum Failure {
        AnswerLost,
        Busy,
        Dropped,
        Installing,
        Interrupted,
        Stopped,
        TimedOut,
        WouldDeadlock,
    }

    impl Failure {
        pub(crate) fn of_request(self, _is_read: bool) -> Self {
            self
        }
    }

    #[derive(Default)]
    pub(crate) struct FailureCounts;

    impl FailureCounts {
        pub(crate) fn count(&self, _: &Failure, _is_read: bool) {}
    }
}

pub(crate) mod error {
    pub(crate) use super::failure::{Failure as ProposeError, Failure as RequestError};
}

pub(crate) mod types {
    pub(crate) type Index = u64;

    pub(crate) struct NodeId(pub(crate) u32);

    pub(crate) struct NewLeader {
        pub(crate) id: NodeId,
        pub(crate) term: u64,
    }
}

/// No command is timed.
pub(crate) mod latency {
    pub(crate) struct Hops;

    impl Hops {
        pub(crate) fn answered(&self, _token: u64) {}
    }
}

/// No node is driven.
pub(crate) mod driving {
    pub(crate) enum Driving {}

    impl Driving {
        pub(crate) fn is_this_thread(&self) -> bool {
            match *self {}
        }

        pub(crate) fn would_stall(&self, _limit: std::time::Duration) -> bool {
            match *self {}
        }
    }
}

/// No thread polls: that could only hide a lost wake-up.
pub(crate) mod steps {
    #[derive(Default)]
    pub(crate) struct Steps;

    #[derive(Default)]
    pub(crate) struct SeenStep(());

    impl Steps {
        pub(crate) fn since(&self, _: &mut SeenStep, _answers: bool) -> Option<()> {
            None
        }

        pub(crate) fn poll_for_answer<T>(
            &self,
            _is_read: bool,
            _deadline: Option<std::time::Instant>,
            _look: impl FnMut() -> Option<T>,
        ) -> Option<T> {
            None
        }
    }
}

/// No task waits for capacity.
pub(crate) mod waiting_tasks {
    use crate::Waker;

    pub(crate) struct WaitingTasks;

    impl WaitingTasks {
        pub(crate) fn new(_limits: Waker, _reply: Waker) -> Self {
            Self
        }

        pub(crate) fn has_released(&self) -> bool {
            false
        }

        pub(crate) fn wake_released(&self) -> usize {
            0
        }

        pub(crate) fn end(&self) {}
    }
}

/// No task watches the node.
pub(crate) mod event {
    pub(crate) mod notifier {
        pub(crate) struct Changes;

        impl Changes {
            pub(crate) fn has_news_for_tasks(&self) -> bool {
                false
            }

            pub(crate) fn wake_tasks(&self) -> usize {
                0
            }
        }
    }
}
