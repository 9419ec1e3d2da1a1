//! The flushes of all logs, on a thread that does not sleep in the poll of the connections.

use std::time::Duration;

use storage::Env;

use crate::error::Fault;
use crate::runtime::scheduler::{Agent, Common};

/// The longest sleep while a flush may be running: its end does not wake the thread.
const FLUSH_POLL: Duration = Duration::from_micros(20);

/// The append thread's access to the flushes of all groups.
pub(crate) struct Flushes(pub(super) Env);

impl<A: Agent> Common<A> for Flushes {
    fn reap(&mut self) {
        self.0.reap();
    }

    fn submit(&mut self) {
        self.0.submit();
    }

    fn wait(&mut self, timeout: Duration) -> Result<bool, Fault> {
        if !timeout.is_zero() {
            let is_flushing = self.0.is_flushing();
            std::thread::park_timeout(if is_flushing {
                timeout.min(FLUSH_POLL)
            } else {
                timeout
            });
        }
        Ok(false)
    }
}
