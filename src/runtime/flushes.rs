//! The flushes of all logs, on a thread that does not sleep in the poll of the connections.

use std::time::{Duration, Instant};

use ringbuf::Sleeper;
use storage::Env;
use storage::backend::completion_event::CompletionEvent;

use crate::error::Fault;
use crate::runtime::scheduler::{Agent, Common};

/// The append thread's access to the flushes of all groups.
pub(crate) struct Flushes {
    env: Env,
    /// `None` if a thread flushes, which wakes the append stages itself.
    event: Option<CompletionEvent>,
}

impl Flushes {
    /// Also returns the sleeper of the append thread.
    pub(super) fn new(env: Env) -> (Self, Sleeper) {
        let event = env.completion_event();
        let sleeper = match event.clone() {
            Some(event) => Sleeper::new(move || event.signal()),
            None => Sleeper::parking(),
        };
        (Self { env, event }, sleeper)
    }

    /// Sleeps until a flush ends or the thread is woken.
    fn sleep(&self, timeout: Duration) {
        match &self.event {
            Some(event) => event.wait(timeout),
            None => std::thread::park_timeout(timeout),
        }
    }
}

impl<A: Agent> Common<A> for Flushes {
    fn reap(&mut self) {
        self.env.reap();
    }

    fn submit(&mut self) {
        self.env.submit();
    }

    fn poll_until(&mut self, until: Option<Instant>) {
        self.env.poll_until(until);
    }

    fn wait(&mut self, timeout: Duration) -> Result<bool, Fault> {
        if !timeout.is_zero() {
            self.sleep(timeout);
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::{FlushBackend, FlushState, Log, Options, Proposer};

    use super::*;
    use crate::entry::KIND_COMMAND;
    use crate::types::NodeId;

    const WAKE_UP_TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn a_flush_ends_one_sleep_however_long_it_takes() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env::start(dir.path(), FlushBackend::Auto).expect("a flusher");
        let (flushes, sleeper) = Flushes::new(env.clone());
        let (waker, mut options) = (sleeper.waker(), Options::default());
        options.on_complete = Some(Arc::new(move || waker.wake()));
        let opened = Log::open(env.disk(dir.path().join("log")), options, 1, 1, NodeId(1));
        let (mut log, _) = opened.expect("a new log");
        // The flush of this entry takes milliseconds.
        let mut writer = storage::entries::EntryWriter::new(1, 1, 1, Proposer(1));
        let mut records = Vec::new();
        writer.push(&mut records, KIND_COMMAND, 0, &vec![1; 512 << 10]);
        writer.finish(&mut records);
        log.append(&records, 1, 1).expect("there is room");
        log.start_flush().expect("the disk works");

        let (begin, mut sleeps) = (Instant::now(), 0);
        let mut is_durable = || log.poll_flush().expect("the disk works") == FlushState::Done;
        while sleeper.sleep(&mut is_durable, || flushes.sleep(WAKE_UP_TIMEOUT)) {
            env.reap();
            sleeps += 1;
        }
        // The opening may have left a signal, and the flush may have two files.
        assert!(sleeps <= 3, "{sleeps} sleeps");

        sleeper.announce();
        sleeper.waker().wake();
        flushes.sleep(WAKE_UP_TIMEOUT);
        assert!(begin.elapsed() < WAKE_UP_TIMEOUT, "a wake-up was lost");
    }
}
